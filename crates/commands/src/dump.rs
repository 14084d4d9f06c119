//! `DUMP` and `RESTORE`: a key's value in [Redis' format](jumpgate_rdb), for tools that copy keys between servers.

use jumpgate_collections::Collection;
use jumpgate_rdb::{Flaw, Found, Receiver, Value, payload};
use jumpgate_types::api::CollectionKind;
use jumpgate_types::api::members::Member;
use jumpgate_types::redis::{ErrorCode, Failure, Reply};

use crate::args::Args;
use crate::draft::Draft;
use crate::edit::{Edit, ExpireCondition, Expiry};
use crate::events::EventClass;
use crate::internal::{add_member, expire_member};
use crate::spec::{FILL, Handler, L4, ONE, Spec, row};

const RESTORES: &str = "keyspace write slow dangerous";
/// So many bytes of a payload are read or written in the time of a search for a key.
const BYTES_PER_WORK: usize = 64;

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("dump", L4, 2, "readonly", ONE, "keyspace read slow", "generic", "2.6.0", "Returns a value in Redis' format",
        Handler::Draft(dump)),
    row("restore", L4, -4, FILL, ONE, RESTORES, "generic", "2.6.0", "Stores a value that is in Redis' format",
        Handler::Draft(restore)),
    row("restore-asking", L4, -4, FILL, ONE, RESTORES, "server", "3.0.0", "RESTORE, as a node of Redis Cluster sends it for MIGRATE",
        Handler::Draft(restore)),
];

fn dump(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let key = args.key(1)?;
    let record = draft.read(&key)?.cloned();
    draft.count_lookup(record.is_some());
    let Some(record) = record else { return Ok(Reply::Null) };
    let bytes = record.string_bytes().max(record.row_bytes());
    draft.spend(bytes / BYTES_PER_WORK, bytes)?;
    let collection = draft.collection(&key)?;
    let string = if collection.is_none() { draft.string_part(&key, 0..usize::MAX)? } else { record.value };
    Ok(Reply::Text(payload::write(collection.as_ref().map_or(Value::String(&string), Value::Collection)).into()))
}

fn restore(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (key, Options { replaces, is_absolute }) = (args.key(1)?, Options::parse(args)?);
    if !replaces && draft.has(&key)? {
        return Err(Failure::new(ErrorCode::Custom, "BUSYKEY Target key name already exists."));
    }
    let expiry = match u64::try_from(args.integer(2)?) {
        Ok(0) => Expiry::Forever,
        Ok(ms) if is_absolute => Expiry::Until(ms),
        Ok(ms) => Expiry::For(ms),
        Err(_) => return Err(Failure::generic("Invalid TTL value, must be >= 0")),
    };
    draft.spend(args.get(3).len() / BYTES_PER_WORK, 0)?;
    let mut restoring = Restoring { draft, string: None, collection: None };
    payload::read(args.get(3), &mut restoring)?;
    let Restoring { draft, string, collection } = restoring;
    let has_expired =
        expiry.ttl(None, draft.context()).is_err() || collection.as_ref().is_some_and(Collection::is_empty);
    match (string, collection) {
        (None, None) => return Err(payload::bad_format()),
        _ if has_expired => {
            if draft.edit(&key, &Edit::DELETE)? == Reply::Number(1) {
                draft.notify(EventClass::Generic, "del", &key);
            }
            return Ok(Reply::OK);
        }
        (Some(string), _) => {
            draft.edit(&key, &Edit::DELETE)?;
            draft.put_string(&key, string.into())?;
        }
        (None, Some(collection)) => draft.store_any(&key, collection)?,
    }
    if expiry != Expiry::Forever {
        draft.edit(&key, &Edit::Expire { expiry, condition: ExpireCondition::default() })?;
    }
    draft.notify(EventClass::Generic, "restore", &key);
    Ok(Reply::OK)
}

#[derive(Default)]
struct Options {
    replaces: bool,
    is_absolute: bool,
}

impl Options {
    /// `IDLETIME` and `FREQ` are checked, and have no effect: a key that is written counts as used.
    fn parse(args: Args<'_>) -> Result<Self, Failure> {
        let (mut options, mut nth, mut has_idle_time, mut has_frequency) = (Self::default(), 4, false, false);
        while nth < args.count() {
            let has_number = nth + 1 < args.count();
            match args.upper(nth).as_slice() {
                b"REPLACE" => options.replaces = true,
                b"ABSTTL" => options.is_absolute = true,
                b"IDLETIME" if has_number && !has_frequency => {
                    (nth, has_idle_time) = (nth + 1, true);
                    if args.integer(nth)? < 0 {
                        return Err(Failure::generic("Invalid IDLETIME value, must be >= 0"));
                    }
                }
                b"FREQ" if has_number && !has_idle_time => {
                    (nth, has_frequency) = (nth + 1, true);
                    if u8::try_from(args.integer(nth)?).is_err() {
                        return Err(Failure::generic("Invalid FREQ value, must be >= 0 and <= 255"));
                    }
                }
                _ => return Err(Failure::syntax()),
            }
            nth += 1;
        }
        Ok(options)
    }
}

/// The value in a payload, as far as it is read. The key changes only when it is complete.
struct Restoring<'a, 'b> {
    draft: &'a mut Draft<'b>,
    string: Option<Vec<u8>>,
    collection: Option<Collection>,
}

impl Restoring<'_, '_> {
    fn add(&mut self, kind: CollectionKind, member: &Member) -> Result<(), Failure> {
        let sizes = || member.strings().map(|string| string.len());
        self.draft.check_member(sizes())?;
        self.draft.spend(1 + sizes().count() / 8, sizes().sum())?;
        let is_new = add_member(self.collection.get_or_insert_with(|| Collection::new(kind)), member);
        if is_new { Ok(()) } else { Err(payload::bad_format()) }
    }

    fn add_expiring(&mut self, member: &Member, deadline: u64) -> Result<(), Failure> {
        let is_alive = !self.draft.has_passed(deadline);
        if is_alive {
            self.add(CollectionKind::Hash, member)?;
        }
        let hash = self.collection.get_or_insert_with(|| Collection::new(CollectionKind::Hash));
        if is_alive {
            expire_member(hash, member, deadline);
        }
        Ok(())
    }
}

impl Receiver for Restoring<'_, '_> {
    fn take(&mut self, found: Found) -> Result<(), Flaw> {
        Ok(match found {
            Found::String(string) => self.draft.check_string(string.len()).map(|()| self.string = Some(string)),
            Found::Member(kind, member) => self.add(kind, &member),
            Found::ExpiringField(member, expiry) => self.add_expiring(&member, expiry.at_ms),
            _ => Ok(()),
        }?)
    }

    fn make_room(&mut self, bytes: usize) -> Result<(), Flaw> {
        Ok(self.draft.spend(bytes / BYTES_PER_WORK, bytes)?)
    }
}

#[cfg(test)]
mod tests {
    use crc::{CRC_64_REDIS, Crc};
    use jumpgate_types::redis::{Step, Words};

    use super::*;
    use crate::source::Halt;
    use crate::testing::{Store, show};

    fn sealed(body: &[u8], version: u16) -> Vec<u8> {
        let checked = [body, &version.to_le_bytes()].concat();
        [&checked[..], &Crc::<u64>::new(&CRC_64_REDIS).checksum(&checked).to_le_bytes()].concat()
    }

    fn dumped(store: &mut Store, key: &str) -> Vec<u8> {
        let Reply::Text(payload) = store.reply(&format!("dump {key}")) else { panic!("{key} is missing") };
        payload.to_vec()
    }

    /// `line` has the arguments, with `_` for the payload.
    fn try_restore(store: &mut Store, line: &str, payload: &[u8]) -> Result<String, Halt> {
        let words = ["restore"].into_iter().chain(line.split(' '));
        let words: Words = words.map(|word| if word == "_" { payload } else { word.as_bytes() }).collect();
        store.execute(vec![Step::Call(words.into())]).map(|outcome| show(&outcome.replies[0]))
    }

    fn restored(store: &mut Store, line: &str, payload: &[u8]) -> String {
        try_restore(store, line, payload).expect("it is small")
    }

    #[test]
    fn every_type_comes_back_as_it_was() {
        let many = |word: fn(u32) -> String| (0..300).map(word).collect::<Vec<_>>().join(" ");
        let (plain, pairs) = (many(|nth| format!("m{nth}")), many(|nth| format!("{nth}.5 m{nth}")));
        let entries = (1..300).map(|nth| format!("xadd k {}-{} f{} {nth}", nth * nth, 400 - nth, nth / 7));
        let groups = ["xgroup create k g 0", "xreadgroup group g c count 9 streams k >", "xdel k 4-398"];
        let stream: Vec<String> = entries.chain(groups.map(String::from)).collect();
        for (writes, read) in [
            (vec!["set k value".to_owned()], "get _"),
            (vec!["rpush k a b a".to_owned()], "lrange _ 0 -1"),
            (vec![format!("rpush k {plain}")], "lrange _ 0 -1"),
            (vec![format!("sadd k {plain}")], "smembers _"),
            (vec![format!("hset k {pairs}")], "hgetall _"),
            (vec![format!("hset k {pairs}"), "hexpire k 9 fields 1 7.5".to_owned()], "hpttl _ fields 2 7.5 8.5"),
            (vec![format!("zadd k -inf low {pairs}")], "zrange _ 0 -1 withscores"),
            (vec!["xgroup create k g 7 mkstream".to_owned()], "xinfo groups _"),
            (stream, "xinfo stream _ full count 0"),
        ] {
            let mut store = Store::new();
            writes.iter().for_each(|line| assert!(!matches!(store.reply(line), Reply::Error(_)), "{line}"));
            let payload = dumped(&mut store, "k");
            assert_eq!(restored(&mut store, "copy 0 _", &payload), "OK");
            assert_eq!(store.reply(&read.replace('_', "copy")), store.reply(&read.replace('_', "k")), "{read}");
        }
    }

    #[test]
    fn a_payload_has_the_earliest_version_whose_servers_read_it() {
        let entry = |bytes| format!("xadd k 1 f {}", "x".repeat(bytes));
        for (write, version) in [("sadd k a".to_owned(), 9), (entry(16_377), 10), (entry(16_378), 11)] {
            let mut store = Store::new();
            store.reply(&write);
            assert_eq!(dumped(&mut store, "k").iter().nth_back(9), Some(&version));
        }
    }

    #[test]
    fn a_damaged_payload_changes_nothing() {
        let mut store = Store::new();
        store.check("rpush l a b -> :2\n set k old -> OK");
        let payload = dumped(&mut store, "l");
        let flipped = (0..payload.len() * 8).map(|bit| {
            let mut damaged = payload.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            damaged
        });
        let cut = (0..payload.len()).map(|length| payload[..length].to_vec());
        for damaged in flipped.chain(cut).chain([sealed(b"\0\x01a", 16)]) {
            assert_eq!(
                restored(&mut store, "k 0 _ replace", &damaged),
                "ERR DUMP payload version or checksum are wrong"
            );
        }
        // Cut, empty, a member twice, more behind it, no type.
        for body in [&b"\x01\x02\x01a"[..], b"\x01\0", b"\x02\x02\x01a\x01a", b"\0\x01ab", b"\x63", b""] {
            assert_eq!(restored(&mut store, "k 0 _ replace", &sealed(body, 9)), "ERR Bad data format", "{body:?}");
        }
        store.check("get k -> old");
    }

    #[test]
    fn a_key_is_replaced_only_on_request_and_gets_the_given_expiry() {
        let (mut store, payload) = (Store::new(), sealed(b"\0\x03new", 6));
        store.check("rpush k a -> :1\n expire k 9 -> :1\n dump none -> nil");
        assert!(restored(&mut store, "k 0 _", &payload).starts_with("BUSYKEY"));
        assert_eq!(restored(&mut store, "k 0 _ replace idletime 5", &payload), "OK");
        store.check("get k -> new\n ttl k -> :-1");
        assert_eq!(restored(&mut store, "k 5000 _ replace", &payload), "OK");
        store.check("ttl k -> :5");
        assert_eq!(restored(&mut store, "k 5000 _ replace absttl", &payload), "OK");
        store.check("exists k -> :0");
    }

    #[test]
    fn a_compressed_string_is_paid_for_before_it_is_unpacked() {
        // One byte, and references that repeat it 264 times each. Its last one is bad, which only unpacking would show.
        let packed = [&b"\0a"[..], &b"\xe0\xff\0".repeat(4000), b"\xff"].concat();
        let sizes = [packed.len() as u32, 1 + 264 * 4000].map(|size| [&[0x80][..], &size.to_be_bytes()].concat());
        let (mut store, payload) = (Store::new(), sealed(&[&b"\0\xc3"[..], &sizes.concat(), &packed].concat(), 9));
        store.budget.1 = 1 << 19;
        assert_eq!(try_restore(&mut store, "k 0 _", &payload), Err(Halt::TooLarge));
    }
}
