//! Turns the commands that a Redis sends to a replica into [batches](jumpgate_commands::follow), one for each database.
//!
//! ```text
//! commands ─▶ Follower::take ─▶ gathered by database ─▶ Follower::round ─▶ batches ─▶ Follower::on_mark
//! ```
//!
//! A *round* has all commands up to a place between two transactions. Its batches are applied independently, so after a fault
//! the databases may be at different places. The stream is then read again from the earliest, and each database skips the
//! commands that its mark counts.

use std::collections::BTreeMap;

use jumpgate_commands::follow::Batch;
use jumpgate_rdb::commands::describe;
use jumpgate_types::api::Database;
use jumpgate_types::api::follow::{Mark, Position};
use jumpgate_types::base::Blob;
use jumpgate_types::redis::Words;

/// A round ends after this many commands or bytes, unless a transaction is open.
const ROUND_COMMANDS: usize = 2000;
const ROUND_BYTES: usize = 1 << 20;
/// A batch is split into this many parts. Halves would often fail again, and each failure takes seconds.
const PARTS: usize = 16;

/// What the caller has to do about a command that went into no batch.
#[derive(Debug, PartialEq, Eq)]
pub enum Aside {
    /// Store the library of functions with this code.
    Library(Blob),
    /// Tell the user that a transaction wrote to several databases. Its parts are applied one by one.
    SplitTransaction,
    /// Tell the source as soon as the next round is applied, because a client waits for that.
    Acknowledge,
}

/// The state of one process that follows a Redis, or replays its append-only file.
#[derive(Debug)]
pub struct Follower {
    source: String,
    id: u64,
    serial: u64,
    /// The only wanted database of the source, and where its keys go. `None` if each goes to that with its number.
    only: Option<(u64, Database)>,
    /// The marks that the cluster has confirmed.
    marks: BTreeMap<Database, Mark>,
    /// The replication ID. Without one, the marks allow no later process to go on.
    stream: Option<String>,
    /// The offset and the selected database after the last command, and after the last one outside of a transaction.
    read: (u64, u64),
    settled: (u64, u64),
    /// The commands of the open transaction.
    transaction: Option<Vec<(Database, Words)>>,
    /// The next batches, still without their marks.
    gathered: BTreeMap<Database, Batch>,
    gathered_bytes: usize,
    /// The offset after the last command that no expiry can have caused, and that command.
    last_write: Option<(u64, Words)>,
}

impl Follower {
    /// A follower of the source with this name. `id` is a random number.
    #[must_use]
    pub fn new(source: String, id: u64, only: Option<(u64, Database)>) -> Self {
        let (marks, gathered, read, settled) = Default::default();
        let (stream, transaction, last_write) = (None, None, None);
        Self {
            source,
            id,
            serial: 0,
            only,
            marks,
            stream,
            read,
            settled,
            transaction,
            gathered,
            gathered_bytes: 0,
            last_write,
        }
    }

    /// The database that gets the keys of the source's database `number`; `None` if they aren't wanted.
    ///
    /// # Errors
    /// If there is no such database.
    pub fn place_of(&self, number: u64) -> Result<Option<Database>, String> {
        match self.only {
            Some((wanted, place)) => Ok((number == wanted).then_some(place)),
            None => Database::new(number).map(Some).ok_or_else(|| {
                format!("it uses database {number}, and jumpgate's are 0 to 15; import each by itself, such as with --from-db {number} --db 15")
            }),
        }
    }

    /// The databases that may follow this source.
    pub fn candidates(&self) -> impl Iterator<Item = Database> + use<> {
        let only = self.only.map(|(_, place)| place);
        Database::all().filter(move |database| only.is_none_or(|only| only == *database))
    }

    /// The databases that follow, with their marks.
    #[must_use]
    pub const fn marks(&self) -> &BTreeMap<Database, Mark> {
        &self.marks
    }

    /// Whether `mark` is of this source, and whether this process has written it.
    #[must_use]
    pub fn recognizes(&self, mark: &Mark) -> (bool, bool) {
        (mark.source == self.source, mark.follower == self.id)
    }

    /// Notes the mark that `database` has now, by an answer of its primary.
    pub fn on_mark(&mut self, database: Database, mark: Option<Mark>) {
        _ = if let Some(mark) = mark { self.marks.insert(database, mark) } else { self.marks.remove(&database) };
    }

    /// The earliest and the latest place of the databases. `None` if they need a snapshot: one has no place, or has lost its mark.
    #[must_use]
    pub fn places(&self) -> Option<(Position, Position)> {
        let is_missing = self.marks.values().any(|mark| mark.databases & !self.bits() != 0);
        let places: Vec<&Position> = self.marks.values().map(|mark| mark.position.as_ref()).collect::<Option<_>>()?;
        let (first, last) = (places.iter().min_by_key(|it| it.offset)?, places.iter().max_by_key(|it| it.offset)?);
        (!is_missing).then(|| ((*first).clone(), (*last).clone()))
    }

    /// Forgets all commands that aren't applied. The next command follows `offset`, and belongs to the database `selected`.
    pub fn begin_at(&mut self, stream: Option<String>, offset: u64, selected: u64) {
        (self.stream, self.read, self.settled) = (stream, (offset, selected), (offset, selected));
        (self.transaction, self.gathered_bytes, self.last_write) = (None, 0, None);
        self.gathered.clear();
    }

    /// Notes the stream's new ID after a restart or a failover of the source. The offsets go on.
    pub fn rename_stream(&mut self, stream: String) {
        self.stream = Some(stream);
    }

    /// The offset up to which the next round has the commands.
    #[must_use]
    pub const fn offset(&self) -> u64 {
        self.settled.0
    }

    /// Whether a transaction has begun and not ended.
    #[must_use]
    pub const fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    /// The last write that no expiry can have caused, and the offset after it.
    #[must_use]
    pub const fn last_write(&self) -> Option<&(u64, Words)> {
        self.last_write.as_ref()
    }

    /// Whether the next round should be sent before more commands are taken.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.gathered_bytes >= ROUND_BYTES
            || self.gathered.values().map(|batch| batch.commands.len()).sum::<usize>() >= ROUND_COMMANDS
    }

    /// Takes the next command, which has this many `bytes` in the stream.
    ///
    /// # Errors
    /// If the command can't be applied to one database.
    pub fn take(&mut self, words: Words, bytes: usize) -> Result<Option<Aside>, String> {
        self.read.0 += bytes as u64;
        let word = |nth| words.iter().nth(nth).unwrap_or_default();
        let refusal = |why: &str| format!("{} can't be applied: {why}", describe(&words));
        let mut aside = None;
        match word(0).to_ascii_uppercase().as_slice() {
            b"REPLCONF" if word(1).eq_ignore_ascii_case(b"GETACK") => aside = Some(Aside::Acknowledge),
            // Messages have no subscribers here yet, and clients load their scripts again.
            b"PING" | b"REPLCONF" | b"PUBLISH" | b"SPUBLISH" | b"SCRIPT" => {}
            b"SELECT" => {
                let number = str::from_utf8(word(1)).ok().and_then(|digits| digits.parse().ok());
                self.read.1 = number.ok_or_else(|| refusal("it names no database"))?;
            }
            b"MULTI" => _ = self.transaction.get_or_insert_default(),
            b"EXEC" => {
                let commands = self.transaction.take().unwrap_or_default();
                aside = commands.windows(2).any(|pair| pair[0].0 != pair[1].0).then_some(Aside::SplitTransaction);
                commands.into_iter().for_each(|(database, words)| self.add(database, words));
            }
            b"FUNCTION" if word(1).eq_ignore_ascii_case(b"LOAD") => {
                aside = words.iter().last().map(|code| Aside::Library(code.into()))
            }
            b"FUNCTION" => return Err(refusal("of the changes to libraries, only FUNCTION LOAD is followed")),
            b"FLUSHALL" => {
                let open = self.transaction.iter().flatten().map(|(database, _)| database);
                let mut databases: Vec<Database> =
                    self.marks.keys().chain(self.gathered.keys()).chain(open).copied().collect();
                databases.sort_unstable();
                databases.dedup();
                databases.into_iter().for_each(|database| self.add(database, ["FLUSHDB"].iter().collect()));
            }
            // These write to another database than the selected one, which may be wanted even if that isn't.
            name @ (b"MOVE" | b"SWAPDB" | b"COPY") if name != b"COPY" || self.copies_elsewhere(&words) => {
                return Err(refusal("nothing crosses databases here"));
            }
            name => {
                if let Some(database) = self.place_of(self.read.1)? {
                    if !matches!(name, b"DEL" | b"UNLINK" | b"HDEL") {
                        self.last_write = Some((self.read.0, words.clone()));
                    }
                    self.add(database, if name == b"COPY" { without_database(&words) } else { words });
                }
            }
        }
        if self.transaction.is_none() {
            self.settled = self.read;
        }
        Ok(aside)
    }

    /// Whether a `COPY` names another database than the selected one.
    fn copies_elsewhere(&self, words: &Words) -> bool {
        let mut options = words.iter().skip(3).skip_while(|word| !word.eq_ignore_ascii_case(b"DB"));
        options.nth(1).is_some_and(|number| number != self.read.1.to_string().as_bytes())
    }

    fn add(&mut self, database: Database, words: Words) {
        if let Some(transaction) = &mut self.transaction {
            return transaction.push((database, words));
        }
        if self.place_in(database).is_none_or(|place| place.offset < self.read.0) {
            self.gathered_bytes += words.bytes().len();
            let batch = self.gathered.entry(database).or_default();
            batch.commands.push(words);
            batch.ends.push(self.read);
        }
    }

    fn place_in(&self, database: Database) -> Option<&Position> {
        self.marks.get(&database)?.position.as_ref()
    }

    /// The databases that have gathered commands and no mark. Each needs a [claim](Self::claim) before the next round.
    #[must_use]
    pub fn unclaimed(&self) -> Vec<Database> {
        self.gathered.keys().filter(|database| !self.marks.contains_key(database)).copied().collect()
    }

    /// The batch by which an empty database begins to follow. It is at the earliest place of the others, because no command for
    /// it lies before that.
    pub fn claim(&mut self, database: Database) -> Batch {
        let position = self.places().map(|(first, _)| first);
        self.batch(database, position, Vec::new())
    }

    /// The batch that empties `database` for a snapshot.
    pub fn empty(&mut self, database: Database) -> Batch {
        self.batch(database, None, vec![["FLUSHDB"].iter().collect()])
    }

    /// The batch after which `database` keeps its keys, but a later process begins with a snapshot.
    pub fn forget_place(&mut self, database: Database) -> Batch {
        self.batch(database, None, Vec::new())
    }

    /// The batch that changes nothing but the mark's serial, and so shows that this process runs.
    pub fn sign_of_life(&mut self, database: Database) -> Batch {
        self.batch(database, self.place_in(database).cloned(), Vec::new())
    }

    /// The batches with the gathered commands. With `moves_all`, the databases without commands get one, too. Otherwise the
    /// source would soon no longer have the commands after their places.
    pub fn round(&mut self, moves_all: bool) -> Vec<(Database, Batch)> {
        let mut gathered = std::mem::take(&mut self.gathered);
        self.marks.keys().filter(|_| moves_all).for_each(|database| _ = gathered.entry(*database).or_default());
        self.gathered_bytes = 0;
        let (offset, selected) = self.settled;
        let here = self.stream.clone().map(|stream| Position { stream, offset, selected });
        let batch = |(database, Batch { commands, ends, .. })| {
            let ahead = self.place_in(database).filter(|place| place.offset > offset).cloned();
            (database, Batch { ends, ..self.batch(database, ahead.or_else(|| here.clone()), commands) })
        };
        gathered.into_iter().map(batch).collect()
    }

    /// Splits a batch that is too much for one step, between its transactions. `None` if it has only one.
    ///
    /// The first part expects the same mark as the whole, so only one of the two can be applied.
    pub fn split(&mut self, whole: &Batch) -> Option<Vec<Batch>> {
        let last = whole.next.as_ref().filter(|_| can_split(whole))?;
        let transactions: Vec<_> = whole.ends.chunk_by(PartialEq::eq).collect();
        let mut commands = whole.commands.iter().cloned();
        let mut parts: Vec<Batch> = Vec::new();
        for ends in transactions.chunks(transactions.len().div_ceil(PARTS)).map(<[_]>::concat) {
            self.serial += 1;
            let (offset, selected) = *ends.last()?;
            let position = last.position.clone().map(|position| Position { offset, selected, ..position });
            parts.push(Batch {
                expected: parts.last().map_or(&whole.expected, |previous| &previous.next).clone(),
                next: Some(Mark { serial: self.serial, position, ..last.clone() }),
                commands: commands.by_ref().take(ends.len()).collect(),
                ends,
            });
        }
        parts.last_mut()?.next = Some(last.clone());
        Some(parts)
    }

    fn batch(&mut self, database: Database, position: Option<Position>, commands: Vec<Words>) -> Batch {
        self.serial += 1;
        // While another database lacks its mark, no place is valid: the next mark wouldn't show that it is missing.
        let position = position.filter(|_| self.marks.values().all(|mark| mark.databases & !self.bits() == 0));
        let databases = self.bits() | 1 << database.number();
        let next = Mark { source: self.source.clone(), follower: self.id, serial: self.serial, databases, position };
        Batch { expected: self.marks.get(&database).cloned(), next: Some(next), commands, ends: Vec::new() }
    }

    fn bits(&self) -> u16 {
        self.marks.keys().fold(0, |bits, database| bits | 1 << database.number())
    }
}

/// Whether [`Follower::split`] can split `batch`.
#[must_use]
pub fn can_split(batch: &Batch) -> bool {
    batch.ends.first() != batch.ends.last()
}

/// A `COPY` without its option `DB`, whose number may mean another database here.
fn without_database(words: &Words) -> Words {
    let is_kept = |(nth, word): &(usize, &[u8])| *nth < 3 || word.eq_ignore_ascii_case(b"REPLACE");
    words.iter().enumerate().filter(is_kept).map(|(_, word)| word).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn database(number: u64) -> Database {
        Database::new(number).expect("it is below 16")
    }

    /// A follower whose databases 0, 1, … are at these offsets. Its stream is read from the earliest.
    fn at(offsets: &[u64]) -> Follower {
        let mut follower = Follower::new("source".to_owned(), 1, None);
        for (number, offset) in (0..).zip(offsets) {
            let position = Some(Position { stream: "stream".to_owned(), offset: *offset, selected: 0 });
            let databases = (1 << offsets.len()) - 1;
            let mark = Mark { source: "source".to_owned(), follower: 0, serial: 0, databases, position };
            follower.on_mark(database(number), Some(mark));
        }
        follower.begin_at(Some("stream".to_owned()), offsets.iter().copied().min().unwrap_or(0), 0);
        follower
    }

    /// Takes commands of one byte each. Returns each batch of the round as its database, its offset and its commands' last words.
    fn round_after(follower: &mut Follower, commands: &str) -> Result<String, String> {
        commands.split(", ").try_for_each(|line| follower.take(line.split(' ').collect(), 1).map(drop))?;
        let show = |(database, batch): (Database, Batch)| {
            let offset = batch.next.and_then(|mark| mark.position).map(|place| place.offset);
            let words = batch.commands.iter().filter_map(|words| words.iter().last());
            let words: String = words.map(|word| format!(" {}", word.escape_ascii())).collect();
            format!("{} at {}:{words}", database.number(), offset.unwrap_or_default())
        };
        Ok(follower.round(true).into_iter().map(show).collect::<Vec<_>>().join("; "))
    }

    #[test]
    fn a_database_that_is_ahead_skips_what_it_has_and_keeps_its_place() {
        let mut follower = at(&[10, 15]);
        assert_eq!(round_after(&mut follower, "INCR a, SELECT 1, INCR b").as_deref(), Ok("0 at 13: a; 1 at 15:"));
        assert_eq!(round_after(&mut follower, "INCR c, INCR d, INCR e").as_deref(), Ok("0 at 16:; 1 at 16: e"));
    }

    #[test]
    fn a_round_ends_before_an_open_transaction() {
        let mut follower = at(&[0, 0]);
        assert_eq!(round_after(&mut follower, "INCR a, MULTI, INCR b").as_deref(), Ok("0 at 1: a; 1 at 1:"));
        let rest = round_after(&mut follower, "SELECT 1, FLUSHALL, INCR c, EXEC");
        assert_eq!(rest.as_deref(), Ok("0 at 7: b FLUSHDB; 1 at 7: FLUSHDB c"));
    }

    #[test]
    fn a_batch_is_split_only_between_transactions() {
        let mut follower = at(&[0]);
        for line in ["INCR a", "MULTI", "INCR b", "INCR c", "EXEC", "INCR d", "PING"] {
            follower.take(line.split(' ').collect(), 1).expect("it can be applied");
        }
        let (_, whole) = follower.round(true).remove(0);
        let parts = follower.split(&whole).expect("it has three transactions");
        let size_and_offset = |part: &Batch| Some((part.commands.len(), part.next.clone()?.position?.offset));
        assert_eq!(parts.iter().filter_map(size_and_offset).collect::<Vec<_>>(), [(1, 1), (2, 5), (1, 7)]);
        assert_eq!(follower.split(&parts[1]), None);
    }

    #[test]
    fn what_crosses_databases_is_named_with_its_key() {
        for command in ["MOVE job 1", "COPY job other DB 1"] {
            let error = round_after(&mut at(&[0]), command).expect_err("it is refused");
            assert!(error.contains(&command[..4]) && error.contains("job"), "{error}");
        }
        assert_eq!(round_after(&mut at(&[0]), "COPY a b DB 0").as_deref(), Ok("0 at 1: b"));
    }

    #[test]
    fn a_database_that_has_lost_its_mark_leaves_no_place_to_go_on_from() {
        let mut follower = at(&[3, 5]);
        assert!(follower.places().is_some());
        follower.on_mark(database(1), None);
        assert_eq!(follower.places(), None);
        assert_eq!(follower.sign_of_life(database(0)).next.and_then(|mark| mark.position), None);
    }
}
