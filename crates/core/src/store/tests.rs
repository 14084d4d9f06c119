//! Tests of a table.

use std::time::Duration;

use jumpgate_types::api::{ContentType, Database, Key, KeySpace, RESERVED};
use jumpgate_types::base::{Blob, Instant, Level, Mover, Version, expiry_size};

use super::*;

/// `3:a` is in database 3, `3:*` is all of it, and `binary:a` is no text.
pub(crate) fn key(text: &str) -> Key {
    match text.split_once(':') {
        Some((number, "*")) => Key::all_of(database(number)),
        Some(("binary", name)) => Key::in_space(KeySpace::Main, &[b"\x80", name.as_bytes()].concat()).expect("a key"),
        Some((number, name)) => Key::in_space(KeySpace::Database(database(number)), name.as_bytes()).expect("a key"),
        None => text.parse().expect("a key"),
    }
}

fn database(number: &str) -> Database {
    number.parse::<u8>().ok().and_then(Database::new).expect("a database")
}

fn put(name: &str, version: u64, ttl_ms: Option<u64>) -> Effect {
    let value = Blob::from_static(b"value");
    Effect::Put { key: key(name), value, content_type: None, version: Version(version), ttl_ms, marked: None }
}

fn delete(name: &str, version: u64) -> Effect {
    Effect::Delete { key: key(name), version: Version(version), expired: false, marked: None }
}

fn at(milliseconds: u64) -> Instant {
    Instant::ZERO + Duration::from_millis(milliseconds)
}

/// Keys and versions, in order.
fn contents(table: &Table) -> Vec<(String, u64)> {
    table.check_invariants();
    table.scan(&[], None).map(|stored| (stored.key().to_string(), stored.version().0)).collect()
}

fn table_of(effects: &[Effect]) -> Table {
    let mut table = Table::default();
    for effect in effects {
        table.apply(at(0), effect);
        table.check_invariants();
    }
    table
}

#[test]
fn applied_effects_update_the_records_and_the_accounted_bytes() {
    let mut table = table_of(&[
        put("b", 1, None),
        put("a", 2, None),
        put("b", 3, None),
        Effect::EpochStart { version: Version(4) },
    ]);
    assert_eq!(contents(&table), [("a".to_owned(), 2), ("b".to_owned(), 3)]);
    assert_eq!((table.len(), table.bytes()), (2, 2 * (1 + 5 + RECORD_OVERHEAD_BYTES)));
    table.apply(at(0), &delete("a", 4));
    table.apply(at(0), &delete("a", 5));
    assert_eq!(contents(&table), [("b".to_owned(), 3)]);
    table.clear();
    assert_eq!((table.is_empty(), table.bytes()), (true, 0));
}

#[test]
fn defragmenting_in_steps_moves_each_record_of_each_key_space_once() {
    let mut table = Table::default();
    for nth in 0..3000 {
        let (name, value) = (format!("{}{nth}", ["k", "3:", "5:"][nth % 3]), vec![nth as u8; 10 + nth % 2 * 2000]);
        let record = Record { value: value.into(), content_type: None, version: Version(1), expires_at: None };
        table.insert_newer(&key(&name), record);
    }
    let addresses = |table: &Table| table.scan(&[], None).map(|it| it.value().as_ptr()).collect::<Vec<_>>();
    let (digest, mut moves, mut place, mut steps) = (table.digest(), vec![0; 3000], Some(Bookmark::default()), 0);
    while let Some(start) = place {
        let before = addresses(&table);
        (place, steps) = (table.defragment(start, &mut Mover::new(&|_| true, 2000)), steps + 1);
        moves
            .iter_mut()
            .zip(addresses(&table).iter().zip(&before))
            .for_each(|(it, (now, then))| *it += u8::from(now != then));
    }
    assert!(moves == [1; 3000] && steps > 20, "{steps} steps");
    table.check_invariants();
    assert!(table.digest() == digest && table.scan(&[], None).all(Stored::is_sound));
}

#[test]
fn defragmenting_in_steps_moves_each_key_of_the_expiry_index_once() {
    let name = |nth: u64| format!("{nth:040}").repeat(if nth.is_multiple_of(5) { 10 } else { 1 });
    let effects: Vec<Effect> = (0..200).map(|nth| put(&name(nth), nth + 1, Some(1000 + nth % 7))).collect();
    let mut table = table_of(&effects);
    let keys = |table: &Table| table.main.expiry.keys().map(|key| (key.to_vec(), key.as_ptr())).collect::<Vec<_>>();
    let (mut moves, mut place) = (vec![0; 200], Some(Bookmark::default()));
    while let Some(start) = place {
        let before = keys(&table);
        place = table.defragment(start, &mut Mover::new(&|_| true, 50));
        for (count, (now, then)) in moves.iter_mut().zip(keys(&table).iter().zip(&before)) {
            assert_eq!(now.0, then.0);
            *count += u8::from(now.1 != then.1);
        }
    }
    table.check_invariants();
    assert_eq!(moves, [1; 200]);
}

/// The figures of earlier levels are those of release 0.6.0.
#[test]
fn a_deadline_counts_as_in_earlier_releases_until_the_level_is_raised() {
    let mut table = table_of(&[put("a", 1, Some(9)), put("b", 2, None), put("3:c", 3, Some(9))]);
    for (level, deadline_bytes) in [(Level::FIRST, 104), (Level::SIXTH, 104), (Level::SEVENTH, 40)] {
        table.set_level(level);
        let sizes: Vec<_> = table.scan(&[], None).map(|stored| table.bytes_of(stored)).collect();
        assert_eq!(sizes, [66 + 1 + deadline_bytes, 66, 68 + 3 + deadline_bytes]);
        assert_eq!(sizes[2], 68 + expiry_size::added_bytes(level, 3));
        assert_eq!(table.bytes(), sizes.iter().sum::<usize>());
        assert_eq!(table.census(KeySpace::Database(database("3"))).bytes, sizes[2] as u64);
        let mut cleared = table.clone();
        cleared.clear();
        cleared.apply(at(0), &put("a", 4, Some(9)));
        assert_eq!(cleared.bytes(), sizes[0]);
    }
}

#[test]
fn a_record_that_replaces_another_is_like_one_in_an_empty_table() {
    let kinds = [None, Some("text/plain"), Some("application/json"), Some("a/b"), Some("c/d")];
    let values: [&[u8]; 4] = [b"", b"one", b"two", b"longer and longer"];
    let shapes = || {
        kinds
            .iter()
            .flat_map(|kind| values.iter().flat_map(move |value| [None, Some(9)].map(|ttl_ms| (*kind, *value, ttl_ms))))
    };
    let put = |(kind, value, ttl_ms): (Option<&str>, &[u8], Option<u64>), version| {
        let content_type = kind.and_then(ContentType::new);
        Effect::Put {
            key: key("k"),
            value: value.into(),
            content_type,
            version: Version(version),
            ttl_ms,
            marked: None,
        }
    };
    let state = |table: Table| {
        (table.read(&key("k")).map(Stored::to_record), table.is_sound(&key("k")), table.digest(), table.bytes())
    };
    for (first, second) in shapes().flat_map(|first| shapes().map(move |second| (first, second))) {
        // The last version is too high for a packed record.
        for version in [2, 1 << 60] {
            let replaced = table_of(&[put(first, 1), put(second, version)]);
            assert_eq!(state(replaced), state(table_of(&[put(second, version)])), "{first:?}, then {second:?}");
        }
    }
}

#[test]
fn a_page_begins_after_a_key_and_ends_with_the_prefix() {
    let names = ["a", "a/1", "a/2", "a/3", "b"];
    let table = table_of(&names.map(|name| put(name, 1, None)));
    let page = |prefix: &str, after: Option<&str>| {
        let after = after.map(key);
        let keys: Vec<_> =
            table.scan(prefix.as_bytes(), after.as_ref()).map(|stored| stored.key().to_string()).collect();
        keys.join(" ")
    };
    assert_eq!(page("", None), "a a/1 a/2 a/3 b");
    assert_eq!(page("", Some("a/2")), "a/3 b");
    assert_eq!(page("a/", None), "a/1 a/2 a/3");
    assert_eq!(page("a/", Some("a/1")), "a/2 a/3");
    assert_eq!(page("a/", Some("0")), "a/1 a/2 a/3", "a cursor before the prefix changes nothing");
    assert_eq!(page("a/", Some("b")), "", "one behind it ends the listing");
    assert_eq!(page("c", None), "");
}

#[test]
fn expired_records_are_handed_out_once_and_soonest_first() {
    let mut table = table_of(&[put("late", 1, Some(30)), put("soon", 2, Some(10)), put("never", 3, None)]);
    assert_eq!((table.next_deadline(), table.poll_expired(at(9), 9)), (at(10), vec![]));
    assert!(table.read(&key("soon")).is_some_and(|record| record.is_expired(at(10)) && !record.is_expired(at(9))));
    assert_eq!(table.poll_expired(at(50), 1), [(key("soon"), Version(2))]);
    assert_eq!(table.poll_expired(at(50), 9), [(key("late"), Version(1))]);
    assert_eq!((table.next_deadline(), table.poll_expired(at(50), 9)), (Instant::FAR, vec![]));
    table.rearm_expiry();
    assert_eq!(table.next_deadline(), at(10));
    assert_eq!(table.poll_expired(at(50), 1), [(key("soon"), Version(2))]);
    for effect in [delete("soon", 4), delete("late", 5)] {
        table.apply(at(50), &effect);
    }
    assert_eq!((contents(&table), table.next_deadline()), (vec![("never".to_owned(), 3)], Instant::FAR));
}

#[test]
fn a_put_takes_its_predecessors_deadline_away() {
    let mut table = table_of(&[put("k", 1, Some(10)), put("k", 2, None)]);
    assert_eq!(table.next_deadline(), Instant::FAR);
    table.apply(at(0), &put("k", 3, Some(10)));
    assert_eq!(table.poll_expired(at(10), 9).len(), 1);
    table.apply(at(0), &put("k", 4, Some(10)));
    table.check_invariants();
    assert_eq!(table.poll_expired(at(10), 9), [(key("k"), Version(4))], "the same deadline again, of a new value");
}

#[test]
fn time_to_live_counts_from_when_the_effect_came() {
    let mut table = Table::default();
    table.apply(at(1000), &put("k", 1, Some(50)));
    let record = table.read(&key("k")).expect("it is there");
    assert_eq!((record.expires_at(), record.ttl_ms(at(1010))), (Some(at(1050)), Some(40)));
    assert_eq!(record.ttl_ms(Instant(at(1010).0 + 1)), Some(40), "rounded up: no copy lets go early");
    table.apply(at(1000), &put("far", 2, Some(u64::MAX)));
    assert_eq!(table.read(&key("far")).and_then(Stored::expires_at), Some(Instant::FAR));
}

#[test]
fn a_scanning_table_takes_only_newer_versions() {
    let scanned = |version| Record {
        value: Blob::from_static(b"scanned"),
        content_type: None,
        version: Version(version),
        expires_at: None,
    };
    let mut table = Table::default();
    table.begin_scan();
    table.apply(at(0), &put("live", 5, None));
    table.apply(at(0), &delete("gone", 6));
    assert!(!table.insert_newer(&key("live"), scanned(4)) && !table.insert_newer(&key("live"), scanned(5)));
    assert!(!table.insert_newer(&key("gone"), scanned(3)), "a scanned entry brought a deleted key back");
    assert!(table.insert_newer(&key("gone"), scanned(9)));
    assert!(table.insert_newer(&key("ahead"), scanned(8)));
    // The live stream reaches a key that the scan has already brought.
    table.apply(at(0), &put("ahead", 7, None));
    table.apply(at(0), &delete("ahead", 7));
    let expected = [("ahead", 8), ("gone", 9), ("live", 5)].map(|(name, version)| (name.to_owned(), version));
    assert_eq!(contents(&table), expected);
    table.end_scan();
    table.apply(at(0), &delete("gone", 10));
    assert!(table.insert_newer(&key("gone"), scanned(3)), "no tombstones are kept once nothing older can come");
}

#[test]
fn equal_tables_have_equal_digests_whatever_the_order() {
    let effects: Vec<Effect> = (0..400).map(|nth| put(&format!("key {nth}"), nth + 1, None)).collect();
    let one = table_of(&effects);
    let mut other = Table::default();
    for (nth, effect) in effects.iter().rev().enumerate() {
        other.apply(at(nth as u64), effect);
    }
    assert_eq!((one.digest(), one.buckets()), (other.digest(), other.buckets()));
    other.apply(at(0), &put("key 7", 1000, None));
    other.apply(at(0), &delete("key 9", 1001));
    other.check_invariants();
    assert_ne!(one.digest(), other.digest());
    let differing = BucketSet::differing(&one.buckets(), &other.buckets());
    assert!(differing.contains(b"key 7") && differing.contains(b"key 9"));
    let seventh = key("key 7");
    let listed: Vec<Key> = one.in_buckets(differing, Some(&seventh)).map(Stored::key).collect();
    assert!(listed.is_sorted() && listed.contains(&key("key 9")) && !listed.contains(&key("key 7")));
    assert!(listed.len() < 40, "two buckets of 64 have a small part of the keys");
    other.clear();
    assert_eq!((other.digest(), other.buckets()), (Digest::default(), [0; BUCKETS]));
}

#[test]
fn a_digest_depends_on_all_that_copies_must_agree_on_and_not_on_when_a_record_runs_out() {
    let stored = |content_type: Option<&str>, value: &'static [u8], version, ttl_ms| {
        let content_type = content_type.map(|text| ContentType::new(text).expect("a content type"));
        let value = Blob::from_static(value);
        let put = Effect::Put { key: key("k"), value, content_type, version: Version(version), ttl_ms, marked: None };
        table_of(&[put]).digest()
    };
    let plain = stored(None, b"value", 1, None);
    let others = [
        stored(None, b"valuf", 1, None),
        stored(None, b"value", 2, None),
        stored(Some("text/plain"), b"value", 1, None),
        stored(None, b"value", 1, Some(10)),
        table_of(&[put("l", 1, None)]).digest(),
    ];
    assert!(others.iter().all(|other| *other != plain), "{plain:?} {others:?}");
    assert_eq!(stored(None, b"value", 1, Some(10)), stored(None, b"value", 1, Some(20)));
    assert_eq!(plain, table_of(&[put("k", 1, None)]).digest());
}

#[test]
fn bits_that_flip_are_found_by_hashing_again_and_leave_the_sums_as_they_were() {
    let names = ["a", "b", "c", "d"];
    let mut table = table_of(&names.map(|name| put(name, 1, None)));
    let before = table.digest();
    assert!(table.rot(&key("c")) && !table.rot(&key("x")));
    assert_eq!((table.digest(), table.is_sound(&key("b")), table.is_sound(&key("c"))), (before, true, false));

    let (mut after, mut found) = (None, Vec::new());
    let mut parts = 0;
    loop {
        let scrubbed = table.scrub(after.as_ref(), 2 * RECORD_OVERHEAD_BYTES as u64);
        assert!(scrubbed.records <= 2 && scrubbed.bytes > 0 || scrubbed.reached.is_none());
        found.extend(scrubbed.rotten);
        after = scrubbed.reached;
        parts += 1;
        if after.is_none() {
            break;
        }
    }
    assert_eq!((found, parts), (vec![(key("c"), Version(1))], 3));
    table.apply(at(0), &delete("c", 2));
    table.check_invariants();
    assert_eq!(table.digest(), table_of(&["a", "b", "d"].map(|name| put(name, 1, None))).digest());

    // A hash may rot, too. Then the sums are wrong once its record is gone.
    assert!(table.rot_hash(&key("a")) && !table.is_sound(&key("a")));
    assert!(table.recount() && !table.recount());
    table.check_invariants();
}

#[test]
fn a_repair_stores_older_records_and_removes_surplus_ones() {
    let mut table = table_of(&[put("a", 5, Some(10)), put("b", 6, None)]);
    let record = Record { value: Blob::from_static(b"old"), content_type: None, version: Version(2), expires_at: None };
    table.repair(&key("a"), Some(record));
    table.repair(&key("b"), None);
    table.repair(&key("c"), None);
    assert_eq!(contents(&table), [("a".to_owned(), 2)]);
    assert_eq!(table.next_deadline(), Instant::FAR);
}

#[test]
fn a_record_that_arrives_rotten_still_counts_as_rotten() {
    let mut table = Table::default();
    let record = Record { value: Blob::from_static(b"x"), content_type: None, version: Version(2), expires_at: None };
    assert!(table.insert_hashed(&key("a"), record, RecordHash(7)));
    table.check_invariants();
    assert_eq!(table.scrub(None, 1 << 20).rotten, [(key("a"), Version(2))]);
}

#[test]
fn a_digest_that_still_counts_deleted_records_is_noticed() {
    use jumpgate_types::base::rule::{Rule, with_broken};
    let mut table = table_of(&[put("a", 1, None), put("b", 2, None)]);
    with_broken(Rule::DigestsDropDeleted, || table.apply(at(0), &delete("b", 3)));
    assert_ne!(table.digest(), table_of(&[put("a", 1, None)]).digest());
    assert!(table.recount() && table.digest() == table_of(&[put("a", 1, None)]).digest());
}

#[test]
fn all_key_spaces_are_one_ordered_map_with_one_digest() {
    let names = ["a", "z", "binary:a", "0:", "0:a", "3:a", "3:b", "15:a"];
    let effects: Vec<Effect> = names.iter().rev().zip(1..).map(|(name, version)| put(name, version, None)).collect();
    let table = table_of(&effects);
    let keys = names.map(key);
    let afters = ["1:a", "3:*", "binary:b"].map(key);
    for after in keys.iter().chain(&afters).map(Some).chain([None]) {
        for prefix in [&[][..], b"a", &database("3").prefix(), &database("4").prefix(), &[0xFE], &[0xFF]] {
            let is_wanted = |key: &&Key| Some(*key) > after && key.as_bytes().starts_with(prefix);
            let wanted: Vec<Key> = keys.iter().filter(is_wanted).cloned().collect();
            assert_eq!(table.scan(prefix, after).map(Stored::key).collect::<Vec<_>>(), wanted);
            assert_eq!(Table::scans(&[&table], prefix, after).remove(0).map(Stored::key).collect::<Vec<_>>(), wanted);
        }
    }
    assert!(Table::read_all(&keys.each_ref().map(|key| (&table, key))).iter().all(Option::is_some));
    let sum = table.scan(&[], None).map(|stored| stored.hash().0).fold(0, u64::wrapping_add);
    assert_eq!(table.digest(), Digest { sum, records: 8 });
    assert_eq!(table.buckets(), digest::buckets_of(table.scan(&[], None)));
}

#[test]
fn a_flush_empties_one_database_and_its_census() {
    let chunk = format!("{RESERVED}files/1/0");
    let others = [put("a", 1, Some(9)), put("binary:a", 2, None), put(&chunk, 3, Some(9)), put("1:a", 4, Some(7))];
    let mut table = table_of(&[&others[..], &[put("0:a", 5, Some(5)), put("0:b", 6, None)]].concat());
    let counts = |table: &Table, space| (table.census(space).keys, table.census(space).expiring);
    let first = KeySpace::Database(database("0"));
    assert_eq!((counts(&table, KeySpace::Main), counts(&table, first)), ((2, 1), (2, 1)));
    assert_eq!(table.census(KeySpace::Main).average_ttl(at(2)), Duration::from_millis(7));
    assert_eq!(table.next_deadline(), at(5));
    let left = table.bytes() - table.census(first).bytes as usize;
    table.apply(at(0), &delete("0:*", 7));
    assert_eq!((table.census(first), table.bytes()), (Census::default(), left));
    assert_eq!(table.digest(), table_of(&others).digest());
    assert_eq!(table.poll_expired(at(8), 9), [(key("1:a"), Version(4))]);
}

#[test]
fn large_dropped_data_waits_in_the_garbage() {
    let value = Blob::from(vec![7; 2000]);
    let filled = |count: u64| {
        let mut table = Table::default();
        table.collect_garbage();
        table.begin_scan();
        for nth in 0..count {
            let record = Record { value: value.clone(), content_type: None, version: Version(1), expires_at: None };
            table.insert_newer(&key(&format!("0:{nth}")), record);
            table.apply(at(0), &delete(&format!("gone {nth}"), 2));
        }
        table
    };
    let drops: [fn(&mut Table); 3] = [|table| table.apply(at(0), &delete("0:*", 3)), Table::clear, Table::end_scan];
    for (drop, keeps_records) in drops.into_iter().zip([false, false, true]) {
        for count in [10, 300] {
            let mut table = filled(count);
            drop(&mut table);
            assert_eq!((table.bytes() > 0, table.take_garbage().is_some()), (keeps_records, count > 10));
            assert!(table.take_garbage().is_none());
        }
    }
}
