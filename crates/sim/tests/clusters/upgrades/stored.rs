//! Records lie where release 0.3.0 looks for them, and have the bytes and hashes that it expects.
//!
//! Its code wrote both files in `tests/upgrades/0.3.0`, with the functions here.
//!
//! | file | a line is |
//! |---|---|
//! | `places.txt` | a stored key, and its partition among 4, 256 and 4096: first with XXH3, then with CRC-16 |
//! | `records.txt` | a stored key, its content type, its value, its hash, and its hash if it expires |

use jumpgate_collections::{
    Consumer, End, Group, Hash, List, NameHash, Pending, Set, SortedSet, Stream, StreamId, StreamState, Typed,
    with_tiny_trees,
};
use jumpgate_core::placement::KeyPlaces;
use jumpgate_core::store::{Record, RecordHash};
use jumpgate_types::api::{CollectionId, CollectionKind, ContentType, Database, Key, KeySpace};
use jumpgate_types::base::{Instant, KeyHash, Version};
use jumpgate_types::redis::TicketId;

use super::released::read;

const TICKET: TicketId = TicketId { gateway: 7, number: 300 };

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

fn key(space: KeySpace, name: &[u8]) -> Key {
    Key::in_space(space, name).expect("it is short")
}

fn database(number: u8) -> KeySpace {
    KeySpace::Database(Database::new(number).expect("there are 16"))
}

fn assert_is_released(name: &str, lines: &[String]) {
    let released = read("0.3.0", name);
    released.lines().zip(lines).for_each(|(released, line)| assert_eq!(line, released, "in {name}"));
    assert_eq!(lines.len(), released.lines().count(), "lines in {name}");
}

fn places() -> Vec<String> {
    let names: [&[u8]; 7] = [b"jobs", b"{cart}a", b"a{}b", b"", b"\xff\x00", b"\xfe{cart}", b"{\xc3}x"];
    let mut keys = Vec::from(names.map(|name| key(KeySpace::Main, name)));
    keys.extend(Database::all().map(|it| key(KeySpace::Database(it), b"{cart}a")));
    keys.extend(keys.clone().iter().take(10).map(|list| Key::of_hold(list, TICKET)));
    keys.push(key(KeySpace::Database(Database::SCRIPTS), b"g"));
    keys.push(Key::all_of(Database::new(9).expect("there are 16")));
    keys.push(Key::of_row(CollectionId { space: database(9), kind: CollectionKind::Set, number: 300 }, b"address"));
    let clusters = [KeyHash::Xxh3, KeyHash::Crc16].map(|hash| [4, 256, 4096].map(|count| KeyPlaces::new(hash, count)));
    let line = |key: &Key| {
        let partitions = clusters.iter().flatten().map(|places| places.partition_of(key.as_bytes()).0.to_string());
        format!("{} {}", hex(key.as_bytes()), partitions.collect::<Vec<_>>().join(" "))
    };
    keys.iter().map(line).collect()
}

#[test]
fn keys_are_placed_as_in_0_3_0() {
    assert_is_released("places.txt", &places());
}

fn record(key: &Key, content_type: Option<&ContentType>, value: &[u8]) -> String {
    let [lasting, expiring] = [None, Some(Instant::ZERO)].map(|expires_at| {
        let record =
            Record { value: value.into(), content_type: content_type.cloned(), version: Version(1000), expires_at };
        RecordHash::of(key, &record).0
    });
    let kind = content_type.map_or_else(|| "-".to_owned(), |kind| hex(kind.stored_bytes()));
    format!("{} {kind} {} {lasting:014x} {expiring:014x}", hex(key.as_bytes()), hex(value))
}

/// The head and the rows of a collection that `fill` has filled.
fn collection<T: Typed>(space: KeySpace, fill: impl FnOnce(&mut T)) -> Vec<String> {
    let mut typed = T::default();
    fill(&mut typed);
    let (head, changed) = typed.into_collection().finish(|| 300);
    let mut lines = vec![record(&key(space, T::KIND.name().as_bytes()), Some(&T::KIND.content_type()), &head)];
    if let Some(changed) = changed {
        let id = CollectionId { space, kind: T::KIND, number: changed.number };
        let rows = changed.rows.range(0..changed.rows.len());
        lines.extend(rows.map(|row| record(&Key::of_row(id, row.address), None, &row.value)));
    }
    lines
}

fn all_but_streams(space: KeySpace) -> Vec<String> {
    let members: [(&[u8], f64); 4] = [(b"b", 1.5), (b"", -2.0), (b"\xff\x00", f64::INFINITY), (b"a", 0.0)];
    [
        collection(space, |hash: &mut Hash| members.iter().for_each(|(field, _)| _ = hash.insert(field, b"value"))),
        collection(space, |set: &mut Set| members.iter().for_each(|(member, _)| _ = set.insert(member))),
        collection(space, |set: &mut SortedSet| members.iter().for_each(|(it, score)| _ = set.insert(it, *score))),
        collection(space, |list: &mut List| {
            members.iter().for_each(|(member, _)| list.push(End::Right, member));
            list.push(End::Left, b"first");
            list.insert(2, b"between");
        }),
    ]
    .concat()
}

fn fill_stream(stream: &mut Stream) {
    let id = |ms: u128, number: u128| StreamId(ms << 64 | number);
    let (group, consumer) = (NameHash::of(b"group"), NameHash::of(b"consumer"));
    stream.append(id(5, 1), [&b"field"[..], b"value", b"", b"\xff"]);
    stream.set_state(StreamState { last_id: id(7, 2), max_deleted_id: id(6, 3), entries_added: 4 });
    stream.put_group(&Group { hash: group, name: b"group"[..].into(), last_id: id(5, 1), entries_read: Some(1) });
    let name = b"consumer"[..].into();
    stream.put_consumer(group, &Consumer { hash: consumer, name, seen_ms: 2000, active_ms: Some(1000) });
    stream.put_pending(group, Pending { id: id(5, 1), consumer, delivered_ms: 1000, deliveries: 2 });
}

fn records() -> Vec<String> {
    let keys = [key(KeySpace::Main, b"text"), key(KeySpace::Main, b"\xff"), key(database(15), b"text")];
    let hold = Key::of_hold(&keys[2], TICKET);
    [
        keys.iter().chain([&hold]).map(|key| record(key, None, b"value")).collect(),
        all_but_streams(database(0)),
        // So few members then need rows.
        with_tiny_trees(|| all_but_streams(KeySpace::Main)),
        collection(database(15), fill_stream),
    ]
    .concat()
}

#[test]
fn heads_and_rows_are_written_and_hashed_as_in_0_3_0() {
    assert_is_released("records.txt", &records());
}
