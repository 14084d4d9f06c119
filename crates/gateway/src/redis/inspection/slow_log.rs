//! `SLOWLOG`: the last commands that took long at this node.
//!
//! A command's duration is known only after its words have been passed on, so each connection keeps a copy of them in a
//! [`Batch`]. The copy is parsed again only if the command turns out to be slow.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use jumpgate_commands::args::Args;
use jumpgate_commands::number;
use jumpgate_types::api::RedisAnswer;
use jumpgate_types::base::Slot;
use jumpgate_types::base::text::shortened;
use jumpgate_types::redis::{Failure, Reply};

use super::client_list::{Listed, NAME_CHARS_MAX};
use super::excerpt::excerpt;
use crate::redis::other_nodes::id_at;
use crate::redis::protocol::Parser;
use crate::shared::client_report::SlowCommand;
use crate::shared::clock::micros_now;

/// An entry has as many words as in Redis, and as much of each.
const WORDS_MAX: usize = 32;
const WORD_BYTES_MAX: usize = 128;
/// How much of a command the dashboard shows.
const COMMAND_CHARS_MAX: usize = 200;
/// A command up to this length is quicker to copy than to shorten.
const COPIED_BYTES_MAX: usize = 2 << 10;
/// A batch keeps this many commands, enough for a whole group. Later commands of a longer transaction aren't logged.
const PENDING_MAX: usize = 1024;
/// An empty batch keeps the memory for so many commands and bytes.
const IDLE_COMMANDS: usize = 16;
const IDLE_BYTES: usize = 2 << 10;
/// The unit of [`Entry::tick`]. With it, ids stay below 2^53 until the year 2112, so JavaScript can hold them.
const TICK_MICROS: u64 = 32;
const HELP: [&str; 4] = [
    "SLOWLOG <subcommand>. Subcommands are:",
    "GET [<count>]: the newest entries; 10 by default, and all with -1.",
    "LEN: the number of entries.",
    "RESET: removes them.",
];

/// What `CONFIG SET` can change of the log.
#[derive(Clone, Copy)]
pub(crate) enum SlowLogSetting {
    /// Microseconds. -1 logs nothing.
    SlowerThan,
    Length,
}

/// A subcommand of `SLOWLOG`.
#[derive(Clone, Copy)]
pub(crate) enum SlowLogCommand {
    /// At most so many entries.
    Get(usize),
    Len,
    Reset,
    Help,
}

/// The log of a node.
pub(crate) struct SlowLog {
    /// By [`SlowLogSetting`].
    settings: [AtomicI64; 2],
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    newest_first: VecDeque<Arc<Entry>>,
    next_id: u64,
    last_tick: u64,
}

struct Entry {
    id: u64,
    /// Its time, which no other entry of this node has. Among all nodes' entries its id is made of this, because monitoring
    /// programs expect a newer entry to have a higher id.
    tick: u64,
    unix_seconds: u64,
    micros: u64,
    words: Vec<Vec<u8>>,
    peer: SocketAddr,
    name: String,
}

/// The commands of one connection whose duration isn't known yet.
#[derive(Default)]
pub(crate) struct Batch {
    copies: Vec<u8>,
    pending: VecDeque<PendingCommand>,
    /// The number of commands, including those beyond [`PENDING_MAX`].
    count: usize,
}

/// A command whose duration isn't known yet.
enum PendingCommand {
    /// The range of its bytes in [`Batch::copies`].
    Raw(Range<usize>),
    /// The shortened words of a long command.
    Excerpt(Vec<Vec<u8>>),
}

impl SlowLogSetting {
    pub(crate) const ALL: [Self; 2] = [Self::SlowerThan, Self::Length];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::SlowerThan => "slowlog-log-slower-than",
            Self::Length => "slowlog-max-len",
        }
    }

    pub(crate) const fn range(self) -> RangeInclusive<i64> {
        match self {
            Self::SlowerThan => -1..=i64::MAX,
            // About 60 MiB at worst.
            Self::Length => 0..=10_000,
        }
    }
}

impl SlowLogCommand {
    /// Parses the arguments after `SLOWLOG`.
    pub(crate) fn parse(args: &[String]) -> Result<Self, Failure> {
        let subcommand = args.first().map(|word| word.to_ascii_lowercase()).unwrap_or_default();
        match (subcommand.as_str(), args) {
            ("get", [_] | [_, _]) => {
                let count = args.get(1).map_or(Some(10), |count| number::integer(count.as_bytes()));
                let count = count.filter(|count| *count >= -1);
                let count = count.ok_or_else(|| Failure::generic("count should be greater than or equal to -1"))?;
                Ok(Self::Get(usize::try_from(count).unwrap_or(usize::MAX)))
            }
            ("len", [_]) => Ok(Self::Len),
            ("reset", [_]) => Ok(Self::Reset),
            ("help", [_]) => Ok(Self::Help),
            ("get" | "len" | "reset" | "help", _) => Err(Failure::wrong_arity(&format!("slowlog|{subcommand}"))),
            _ => Err(Failure::generic(format!("unknown subcommand '{subcommand:.64}'. Try SLOWLOG HELP."))),
        }
    }
}

impl Default for SlowLog {
    /// With Redis' defaults.
    fn default() -> Self {
        Self { settings: [10_000, 128].map(AtomicI64::new), entries: Mutex::default() }
    }
}

impl SlowLog {
    pub(crate) fn setting(&self, setting: SlowLogSetting) -> i64 {
        self.settings[setting as usize].load(Ordering::Relaxed)
    }

    /// Whether `count` commands that took `took` together are slow on average.
    #[inline]
    pub(crate) fn is_slow(&self, took: Duration, count: usize) -> bool {
        u128::try_from(self.setting(SlowLogSetting::SlowerThan))
            .is_ok_and(|least| took.as_micros() >= least * count as u128)
    }

    /// `value` is in the setting's range.
    pub(crate) fn set(&self, setting: SlowLogSetting, value: i64) {
        self.settings[setting as usize].store(value, Ordering::Relaxed);
        self.lock().newest_first.truncate(self.setting(SlowLogSetting::Length) as usize);
    }

    /// The reply for this node alone.
    pub(crate) fn answer(&self, command: SlowLogCommand) -> Reply {
        match command {
            SlowLogCommand::Get(count) => {
                Reply::List(self.entries(count).iter().map(|entry| entry.reply(entry.id)).collect())
            }
            SlowLogCommand::Len => Reply::number(self.len()),
            SlowLogCommand::Reset => {
                self.lock().newest_first = VecDeque::new();
                Reply::OK
            }
            SlowLogCommand::Help => Reply::List(HELP.map(Reply::status).into()),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().newest_first.len()
    }

    /// About `bytes_max` of the newest `count` entries, from `cursor` on. Their ids name this node's `slot`.
    pub(crate) fn page(&self, slot: Slot, count: usize, cursor: Option<u64>, bytes_max: usize) -> RedisAnswer {
        let mut page = Vec::new();
        let mut bytes = 0;
        for entry in self.entries(count).iter().filter(|entry| entry.tick <= cursor.unwrap_or(u64::MAX)) {
            if bytes >= bytes_max {
                return RedisAnswer { reply: Reply::List(page), next: Some(entry.tick) };
            }
            let reply = entry.reply(id_at(slot, entry.tick));
            bytes += reply.bytes();
            page.push(reply);
        }
        Reply::List(page).into()
    }

    /// The newest `count` entries.
    fn entries(&self, count: usize) -> Vec<Arc<Entry>> {
        self.lock().newest_first.iter().take(count).cloned().collect()
    }

    /// The newest `count` entries, for the dashboard.
    pub(crate) fn newest(&self, count: usize) -> Vec<SlowCommand> {
        let shown = |entry: &Arc<Entry>| {
            let words: Vec<String> = entry.words.iter().map(|word| word.escape_ascii().to_string()).collect();
            let client =
                if entry.name.is_empty() { entry.peer.to_string() } else { shortened(&entry.name, NAME_CHARS_MAX) };
            let command = shortened(&words.join(" "), COMMAND_CHARS_MAX);
            SlowCommand { unix_seconds: entry.unix_seconds, micros: entry.micros, command, client }
        };
        self.entries(count).iter().map(shown).collect()
    }

    fn add(&self, words: Vec<Vec<u8>>, micros: u64, client: &Listed) {
        let name = client.description().name.clone();
        let mut entries = self.lock();
        let now = micros_now();
        let tick = (now / TICK_MICROS).max(entries.last_tick + 1);
        let unix_seconds = now / 1_000_000;
        let entry = Entry { id: entries.next_id, tick, unix_seconds, micros, words, peer: client.peer, name };
        entries.last_tick = tick;
        entries.next_id += 1;
        entries.newest_first.push_front(Arc::new(entry));
        entries.newest_first.truncate(self.setting(SlowLogSetting::Length) as usize);
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    fn reply(&self, id: u64) -> Reply {
        Reply::List(vec![
            Reply::number(id),
            Reply::number(self.unix_seconds),
            Reply::number(self.micros),
            Reply::List(self.words.iter().map(|word| Reply::Text(word.as_slice().into())).collect()),
            Reply::text(self.peer.to_string()),
            Reply::text(self.name.clone()),
        ])
    }
}

impl Batch {
    /// Frees the memory that no command uses.
    pub(crate) fn release(&mut self) {
        let mut kept = Vec::new();
        for command in &mut self.pending {
            if let PendingCommand::Raw(range) = command {
                let start = kept.len();
                kept.extend_from_slice(&self.copies[range.clone()]);
                *range = start..kept.len();
            }
        }
        self.copies = kept;
        self.pending.shrink_to_fit();
    }

    /// The memory for a command of `length` bytes at the batch's end. It counts twice, because vectors double.
    pub(crate) fn bytes_for(&self, length: usize) -> usize {
        if self.count > PENDING_MAX { 0 } else { 2 * (size_of::<PendingCommand>() + length.min(COPIED_BYTES_MAX)) }
    }

    pub(crate) const fn len(&self) -> usize {
        self.count
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Adds the command that has arrived as `bytes`.
    #[inline]
    pub(crate) fn push(&mut self, bytes: &[u8], args: Args<'_>) {
        self.count += 1;
        if self.pending.len() == PENDING_MAX {
            return;
        }
        self.pending.push_back(if bytes.len() <= COPIED_BYTES_MAX {
            self.copies.extend_from_slice(bytes);
            PendingCommand::Raw(self.copies.len() - bytes.len()..self.copies.len())
        } else {
            PendingCommand::Excerpt(excerpt(args, WORDS_MAX, WORD_BYTES_MAX))
        });
    }

    /// Like [`Self::push`], for a command that has arrived under another name. That name may be a secret.
    pub(crate) fn push_renamed(&mut self, args: Args<'_>) {
        self.count += 1;
        if self.pending.len() < PENDING_MAX {
            self.pending.push_back(PendingCommand::Excerpt(excerpt(args, WORDS_MAX, WORD_BYTES_MAX)));
        }
    }

    /// Removes the first `count` commands, which took `took` together. Logs them if their average duration is slow.
    pub(crate) fn finish(&mut self, count: usize, took: Duration, log: &SlowLog, client: &Listed) {
        if count == 0 {
            return;
        }
        let finished = count.min(self.pending.len());
        if log.is_slow(took, count) {
            let micros = (took.as_micros() / count as u128) as u64;
            self.pending.range(..finished).for_each(|command| log.add(self.words(command), micros, client));
        }
        self.count -= count;
        if self.count == 0 { self.clear() } else { drop(self.pending.drain(..finished)) }
    }

    /// Removes the last command, which was executed by itself. Logs it if it was slow.
    pub(crate) fn finish_last(&mut self, took: Duration, log: &SlowLog, client: &Listed) {
        if let Some(command) = self.pop().filter(|_| log.is_slow(took, 1)) {
            log.add(self.words(&command), took.as_micros() as u64, client);
        }
        if self.count == 0 {
            self.clear();
        }
    }

    /// Puts the commands of `queued` in place of the last one, which is their `EXEC`.
    pub(crate) fn replace_last(&mut self, queued: &mut Self) {
        self.pop();
        for mut command in queued.pending.drain(..).take(PENDING_MAX - self.pending.len()) {
            if let PendingCommand::Raw(range) = &mut command {
                self.copies.extend_from_slice(&queued.copies[range.clone()]);
                *range = self.copies.len() - range.len()..self.copies.len();
            }
            self.pending.push_back(command);
        }
        self.count += queued.count;
        queued.clear();
    }

    fn pop(&mut self) -> Option<PendingCommand> {
        self.count = self.count.saturating_sub(1);
        if self.pending.len() > self.count { self.pending.pop_back() } else { None }
    }

    pub(crate) fn clear(&mut self) {
        self.count = 0;
        self.pending.clear();
        if self.pending.capacity() > IDLE_COMMANDS {
            self.pending.shrink_to(IDLE_COMMANDS);
        }
        self.copies.clear();
        self.copies.shrink_to(IDLE_BYTES);
    }

    #[cold]
    fn words(&self, command: &PendingCommand) -> Vec<Vec<u8>> {
        match command {
            PendingCommand::Excerpt(words) => words.clone(),
            PendingCommand::Raw(range) => {
                let (mut parser, bytes) = (Parser::new(usize::MAX), &self.copies[range.clone()]);
                // This can't fail, because the same bytes were parsed before.
                let _ = parser.next(bytes);
                excerpt(parser.args(bytes), WORDS_MAX, WORD_BYTES_MAX)
            }
        }
    }
}

/// The newest `count` of these `entries` from the [pages](SlowLog::page) of several nodes.
pub(crate) fn newest_first(mut entries: Vec<Reply>, count: usize) -> Vec<Reply> {
    // The ticks of a node that logs very many commands run ahead of its clock, so the seconds come first.
    entries.sort_by_key(|entry| {
        if let Reply::List(fields) = entry
            && let [Reply::Number(id), Reply::Number(seconds), ..] = fields[..]
        {
            return Some(Reverse((seconds, id)));
        }
        None
    });
    entries.truncate(count);
    entries
}

/// `LATENCY`, with the arguments after its name. Exporters ask for it, and get the answers of a Redis that measures none.
pub(crate) fn latency(args: &[String]) -> Result<Reply, Failure> {
    match args.first().map(|word| word.to_ascii_lowercase()).as_deref() {
        Some("latest" | "history") => Ok(Reply::List(Vec::new())),
        Some("histogram") => Ok(Reply::Map(Vec::new())),
        Some("reset") => Ok(Reply::Number(0)),
        _ => Err(Failure::generic("there is no latency monitor; SLOWLOG has slow commands, and /metrics histograms")),
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn commands_that_were_executed_together_share_their_time() {
        let address = ([127, 0, 0, 1], 9).into();
        let (log, client) = (SlowLog::default(), Listed::new(1, address, address, Waker::noop().clone()));
        let mut batch = Batch::default();
        for key in ["a", "b", "c", "d", "e"] {
            batch.push(format!("get {key}\r\n").as_bytes(), Args::new(b"", &[]));
        }
        for (count, micros) in [(2, 19_999), (0, 50_000), (2, 20_000), (1, 30_000)] {
            batch.finish(count, Duration::from_micros(micros), &log, &client);
        }
        let logged: Vec<_> = log.lock().newest_first.iter().map(|it| (it.id, it.words[1][0], it.micros)).collect();
        assert_eq!(logged, [(2, b'e', 30_000), (1, b'd', 10_000), (0, b'c', 10_000)]);
        assert!(batch.copies.is_empty());
    }

    #[test]
    fn a_command_that_waits_keeps_no_copies_of_those_before_it() {
        let address = ([127, 0, 0, 1], 9).into();
        let (log, client) = (SlowLog::default(), Listed::new(1, address, address, Waker::noop().clone()));
        let mut batch = Batch::default();
        for command in [["get key\r\n"; 100].as_slice(), &["blpop jobs 0\r\n"]].concat() {
            batch.push(command.as_bytes(), Args::new(b"", &[]));
        }
        batch.finish(100, Duration::ZERO, &log, &client);
        batch.release();
        assert!(batch.copies.capacity() < 100 && batch.pending.capacity() < 10);
        batch.finish(1, Duration::from_secs(1), &log, &client);
        assert_eq!(log.lock().newest_first[0].words, [b"blpop".as_slice(), b"jobs", b"0"]);
    }
}
