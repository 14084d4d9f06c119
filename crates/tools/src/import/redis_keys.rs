//! Makes records of the keys of a Redis, whether they come from a server or from its file.
//!
//! A reader reports a series of [`Found`]: a key, then its string or its members, then its end. Members become lines of
//! the size that an export has, so no collection is in memory as a whole. Anything that can't be imported is reported
//! by name.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use jumpgate_client::client::PutOptions;
use jumpgate_rdb::{Expiry, Found};
use jumpgate_types::api::members::{Member, PAGE_BYTES_MAX};
use jumpgate_types::api::{CollectionKind, Database, Key, KeySpace};
use jumpgate_types::base::limits;

use super::collections::Chunk;
use super::lines::{Content, Outlet};
use super::record::Record;
use crate::Failure;
use crate::clock::unix_ms;
use crate::key_options::space_name;
use crate::members::PAGE_MEMBERS;

/// Of a key that is too long, a message shows so many bytes.
const NAME_BYTES_SHOWN: usize = 100;

/// Which databases of a Redis the user wants, and where.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Choice {
    pub(super) from: Option<u64>,
    pub(super) into: Option<KeySpace>,
    /// Fields of hashes that have ended are passed on, too: `--relative-ttl`.
    pub(super) revives_fields: bool,
    /// The keys of a cluster go to database 0, too.
    pub(super) is_standalone: bool,
}

impl Choice {
    /// The place for each wanted one of these databases.
    fn places(self, databases: impl Iterator<Item = u64>, is_cluster: bool) -> Result<BTreeMap<u64, KeySpace>, String> {
        let wanted: Vec<u64> = databases.filter(|number| self.from.is_none_or(|from| from == *number)).collect();
        if self.into.is_some() && wanted.len() > 1 {
            let numbers: Vec<String> = wanted.iter().map(u64::to_string).collect();
            return Err(format!("it has keys in the databases {}; choose one with --from-db", numbers.join(", ")));
        }
        let place = |number: u64| match (self.into, Database::new(number)) {
            (Some(space), _) => Ok((number, space)),
            (None, _) if is_cluster && number == 0 && !self.is_standalone => Ok((number, KeySpace::Main)),
            (None, Some(database)) => Ok((number, KeySpace::Database(database))),
            (None, None) => Err(format!(
                "it has keys in database {number}, and jumpgate's are 0 to 15; import each by itself, such as with \
                 --from-db {number} --db 15"
            )),
        };
        wanted.into_iter().map(place).collect()
    }
}

/// The name of a key space in messages.
/// The keys of one source, on their way to the import.
pub(super) struct RedisKeys<'a> {
    outlet: &'a mut Outlet,
    places: BTreeMap<u64, KeySpace>,
    /// `None` between keys, and for one that isn't stored.
    open: Option<OpenKey>,
    /// The key that has begun is not wanted, or was left out.
    is_skipping: bool,
    revives_fields: bool,
}

/// A key whose end hasn't come yet.
struct OpenKey {
    key: Key,
    /// How messages name it.
    db: u64,
    value: Option<Bytes>,
    /// The members that aren't passed on yet, and their size.
    chunk: Option<Chunk>,
    bytes: usize,
    has_ended_fields: bool,
}

impl<'a> RedisKeys<'a> {
    /// Says where the keys go. `counts` has the number of keys in each database of the source.
    pub(super) fn begin(
        outlet: &'a mut Outlet,
        counts: &BTreeMap<u64, u64>,
        is_cluster: bool,
        choice: Choice,
    ) -> Result<Self, Failure> {
        let places = choice.places(counts.keys().copied(), is_cluster).map_err(Failure::Usage)?;
        outlet.tell(Content::Keys { keys: places.keys().map(|number| counts[number]).sum() });
        for (number, keys) in counts {
            outlet.tell(Content::Note(match places.get(number) {
                Some(space) => format!("database {number} has {keys} keys, for {}", space_name(*space)),
                None => format!("database {number} has {keys} keys, which were not asked for"),
            }));
        }
        outlet.flush();
        Ok(Self { outlet, places, open: None, is_skipping: false, revives_fields: choice.revives_fields })
    }

    /// Whether the import still takes keys of this database.
    pub(super) fn wants(&self, db: u64) -> bool {
        self.outlet.is_wanted && self.places.contains_key(&db)
    }

    pub(super) fn take(&mut self, found: Found) {
        match found {
            Found::Key(db, name) => self.open(db, &name),
            Found::Library(code) => self.outlet.push_library(code),
            Found::End(_) | Found::Gone | Found::LeftOut(_) if self.is_skipping => self.is_skipping = false,
            _ if self.is_skipping => {}
            Found::String(value) if value.len() > limits::STRING_BYTES_MAX => self.skip(&too_large(value.len())),
            Found::String(value) => {
                if let Some(open) = &mut self.open {
                    open.value = Some(value.into());
                }
            }
            Found::Member(kind, member) => self.add(kind, member, None),
            Found::ExpiringField(_, Expiry { at_ms, .. }) if at_ms <= unix_ms() && !self.revives_fields => {
                self.open.iter_mut().for_each(|open| open.has_ended_fields = true);
            }
            Found::ExpiringField(member, expiry) => self.add(CollectionKind::Hash, member, Some(expiry)),
            Found::End(expiry) => self.close(expiry),
            Found::Gone => self.void(),
            Found::LeftOut(reason) => {
                self.skip(&reason);
                self.is_skipping = false;
            }
            Found::Lost(text) => self.outlet.tell(Content::Lost(self.about(&text))),
            Found::Remark(text) => self.outlet.tell(Content::Note(self.about(&text))),
        }
    }

    fn about(&self, text: &str) -> String {
        self.open.as_ref().map_or_else(|| text.to_owned(), |open| format!("{} (db {}): {text}", open.key, open.db))
    }

    fn open(&mut self, db: u64, name: &[u8]) {
        self.is_skipping = true;
        let Some(&space) = self.places.get(&db) else { return };
        let reason = match Key::in_space(space, name) {
            Ok(key) if key.is_text() && key.is_reserved() => {
                "keys that begin with U+10FFFF are jumpgate's own".to_owned()
            }
            Ok(key) => {
                self.open = Some(OpenKey { key, db, value: None, chunk: None, bytes: 0, has_ended_fields: false });
                return self.is_skipping = false;
            }
            Err(error) => error.to_string(),
        };
        let (shown, more) = name.split_at(name.len().min(NAME_BYTES_SHOWN));
        let dots = if more.is_empty() { "" } else { "…" };
        self.outlet.tell(Content::Lost(format!("{}{dots} (db {db}): left out: {reason}", shown.escape_ascii())));
    }

    /// Leaves the key out, with all that still follows of it.
    fn skip(&mut self, reason: &str) {
        self.outlet.tell(Content::Lost(self.about(&format!("left out: {reason}"))));
        self.void();
        self.is_skipping = true;
    }

    /// Takes back the lines that were passed on, as an export does.
    fn void(&mut self) {
        if let Some(OpenKey { key, chunk: Some(Chunk { kind, offset: 1.., .. }), .. }) = self.open.take() {
            let chunk = Chunk::new(kind, 0, false, Vec::new());
            self.outlet.push_key(record(key, Bytes::new(), Some(chunk)));
        }
    }

    fn add(&mut self, kind: CollectionKind, member: Member, expiry: Option<Expiry>) {
        if let Err(reason) = check_member(&member) {
            return self.skip(&reason);
        }
        let Some(open) = &mut self.open else { return };
        let chunk = open.chunk.get_or_insert(Chunk::new(kind, 0, false, Vec::new()));
        let (count, bytes) = (chunk.members.len(), member.bytes());
        if count > 0 && (count >= PAGE_MEMBERS as usize || open.bytes + bytes > PAGE_BYTES_MAX) {
            let next = Chunk::new(kind, chunk.offset + count as u64, false, Vec::new());
            let full = Chunk { more: true, ..std::mem::replace(chunk, next) };
            self.outlet.push_key(record(open.key.clone(), Bytes::new(), Some(full)));
            open.bytes = 0;
        }
        open.bytes += bytes;
        if expiry.is_some() || !chunk.deadlines.is_empty() {
            chunk.deadlines.resize(chunk.members.len(), None);
            chunk.deadlines.push(expiry.map(|it| it.at_ms));
            chunk.read_at_ms = chunk.read_at_ms.or(expiry.and_then(|it| it.read_at_ms));
        }
        chunk.members.push(member);
    }

    fn close(&mut self, expiry: Option<Expiry>) {
        let Some(OpenKey { key, value, chunk, has_ended_fields, .. }) = self.open.take() else { return };
        if value.is_none() && chunk.is_none() {
            if has_ended_fields {
                // A hash ends with its last field, and is counted like any key that has expired.
                self.outlet.push_key(Record { expires_at_ms: Some(0), ..record(key, Bytes::new(), None) });
            }
            return;
        }
        let mut record = record(key, value.unwrap_or_default(), chunk);
        if let Some(Expiry { at_ms, read_at_ms }) = expiry {
            // Some programs write the year 9999 for "never".
            let at_ms = at_ms.min(unix_ms() + limits::TTL_MS_MAX);
            let ttl_ms = read_at_ms.and_then(|read_at_ms| at_ms.checked_sub(read_at_ms)).filter(|ttl_ms| *ttl_ms > 0);
            record.expires_at_ms = Some(at_ms);
            record.options.ttl = ttl_ms.map(|ttl_ms| Duration::from_millis(ttl_ms.min(limits::TTL_MS_MAX)));
        }
        self.outlet.push_key(record);
    }
}

fn record(key: Key, value: Bytes, chunk: Option<Chunk>) -> Record {
    Record { key, value, options: PutOptions::default(), expires_at_ms: None, chunk, pieces: Vec::new() }
}

/// What `[limits] value` bounds of a member: all of a stream's entry, or else the longest string.
pub(super) fn size_as_value(member: &Member) -> usize {
    let sizes = member.strings().map(|string| string.len());
    if let Member::Stream(_) = member { sizes.sum() } else { sizes.max().unwrap_or(0) }
}

/// Refuses a member that no cluster takes.
pub(super) fn check_member(member: &Member) -> Result<(), String> {
    match (size_as_value(member), member.strings().map(|string| string.len()).sum::<usize>()) {
        (bytes, _) if bytes > limits::MEMBER_STRING_BYTES_MAX => Err(too_large_member(bytes)),
        (_, sum) if sum > limits::MEMBER_BYTES_MAX => Err(format!(
            "a field and its value have {sum} bytes together, and jumpgate takes {} at most",
            limits::MEMBER_BYTES_MAX
        )),
        _ => Ok(()),
    }
}

/// Why no cluster takes a member of this size.
pub(super) fn too_large_member(bytes: usize) -> String {
    format!("a value has {bytes} bytes, and jumpgate takes {} at most in a collection", limits::MEMBER_STRING_BYTES_MAX)
}

/// Why no cluster takes a string of this size.
pub(super) fn too_large(bytes: usize) -> String {
    format!("a value has {bytes} bytes, and jumpgate takes {} at most", limits::STRING_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_and_its_value_are_measured_together() {
        let half = limits::MEMBER_BYTES_MAX / 2;
        let field = |value_bytes| Member::Field(vec![0; half].into(), vec![0; value_bytes].into());
        assert_eq!(check_member(&field(half)), Ok(()));
        assert!(check_member(&field(half + 1)).is_err_and(|reason| reason.contains("together")));
    }

    fn places(from: Option<u64>, into: Option<KeySpace>, databases: &[u64], is_cluster: bool) -> String {
        match (Choice { from, into, ..Choice::default() }).places(databases.iter().copied(), is_cluster) {
            Ok(places) => places.iter().map(|(from, into)| format!("{from} to {};", space_name(*into))).collect(),
            Err(reason) => reason,
        }
    }

    #[test]
    fn each_database_has_a_place_of_its_own() {
        assert_eq!(places(None, None, &[0, 15], false), "0 to database 0;15 to database 15;");
        assert_eq!(places(None, None, &[0, 2], true), "0 to the main key space;2 to database 2;");
        assert_eq!(places(Some(16), Some(KeySpace::Main), &[0, 16], false), "16 to the main key space;");
        assert!(places(None, Some(KeySpace::Main), &[0, 3], false).contains("databases 0, 3; choose one"));
        assert!(places(None, None, &[0, 16], false).contains("--from-db 16"));
    }
}
