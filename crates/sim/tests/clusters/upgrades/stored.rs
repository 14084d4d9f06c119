//! Records are in the partitions where releases 0.3.0 and 0.4.0 look for them, and have the bytes and hashes that those
//! releases expect.
//!
//! The code of those releases wrote the files in `tests/upgrades`, with the functions here.
//!
//! | file | a line is |
//! |---|---|
//! | `places.txt` | a stored key, and its partition among 4, 256 and 4096: first with XXH3, then with CRC-16 |
//! | `records.txt` | a stored key, its content type, its value, its hash, and its hash if it expires |

use jumpgate_collections::{
    Collection, Consumer, End, Group, Hash, List, LongString, NameHash, Pending, Set, SortedSet, Stream, StreamId,
    StreamState, Typed, with_tiny_trees,
};
use jumpgate_core::placement::KeyPlaces;
use jumpgate_core::store::{Record, RecordHash};
use jumpgate_types::api::{CollectionId, CollectionKind, ContentType, Database, Key, KeySpace};
use jumpgate_types::base::{Blob, Instant, KeyHash, Version};
use jumpgate_types::redis::TicketId;

use super::released::{on_the_wire, read};

const TICKET: TicketId = TicketId { gateway: 7, number: 300 };

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat()
}

fn key(space: KeySpace, name: &[u8]) -> Key {
    Key::in_space(space, name).expect("it is short")
}

fn database(number: u8) -> KeySpace {
    KeySpace::Database(Database::new(number).expect("there are 16"))
}

pub(super) fn assert_is_released(release: &str, name: &str, lines: &[String]) {
    let released = read(release, name);
    released
        .lines()
        .zip(lines)
        .for_each(|(released, line)| assert_eq!(on_the_wire(line), on_the_wire(released), "in {name}"));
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
    assert_is_released("0.3.0", "places.txt", &places());
}

pub(super) fn record(key: &Key, content_type: Option<&ContentType>, value: &[u8]) -> String {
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
    head_and_rows(space, &T::KIND.content_type(), typed.into_collection())
}

fn head_and_rows(space: KeySpace, content_type: &ContentType, collection: Collection) -> Vec<String> {
    let kind = collection.kind();
    let (head, changed) = collection.finish(|| 300);
    let mut lines = vec![record(&key(space, kind.name().as_bytes()), Some(content_type), &head)];
    if let Some(changed) = changed {
        let id = CollectionId { space, kind, number: changed.number };
        let rows = changed.rows.iter().flat_map(|rows| rows.range(0..rows.len()));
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
    assert_is_released("0.3.0", "records.txt", &records());
}

fn fill_with_deadlines(hash: &mut Hash) {
    for (field, deadline) in
        [(&b"b"[..], Some(1_800_000_000_000)), (b"", None), (b"\xff\x00", Some(1)), (b"a", Some(1))]
    {
        hash.insert(field, b"value");
        hash.set_deadline(field, deadline);
    }
}

/// A string with a piece of zeros, which has no row, and with writes across two pieces and beyond its end.
fn long_string(space: KeySpace, piece_bytes: usize) -> Vec<String> {
    let bytes = [vec![1; piece_bytes], vec![0; piece_bytes], vec![2]].concat();
    let mut string = LongString::new(&Blob::from(bytes));
    string.write(3 * piece_bytes - 1, b"ab");
    string.write(1000 * piece_bytes + 1, b"c");
    head_and_rows(space, &ContentType::LONG_STRING, string.into_collection())
}

#[test]
fn long_strings_and_hashes_with_deadlines_are_written_and_hashed_as_in_0_4_0() {
    let lines = [
        collection(database(0), fill_with_deadlines),
        with_tiny_trees(|| collection(KeySpace::Main, fill_with_deadlines)),
        // A write finds its piece by this size, so it is a part of the format.
        long_string(database(15), 4096),
        with_tiny_trees(|| long_string(KeySpace::Main, 3)),
    ];
    assert_is_released("0.4.0", "records.txt", &lines.concat());
}
