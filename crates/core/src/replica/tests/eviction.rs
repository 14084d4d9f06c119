//! Eviction: which values a primary may remove to make room, and when they disappear.

use jumpgate_commands::source::Query;
use jumpgate_types::api::{Database, KeySpace};
use jumpgate_types::base::Level;
use jumpgate_types::base::rule::{Rule, with_broken};

use super::*;
use crate::store::{LastUse, Record};

/// Whether the eviction of `key` was ordered.
fn evict(net: &mut Net, name: &str, level: Level) -> bool {
    let mut bytes = None;
    net.run(0, |replica, now, out| bytes = replica.evict(now, CLOCK, level, key(name), out));
    bytes.is_some()
}

/// The keys that may be evicted, of a sample that has all.
fn evictable(net: &Net) -> Vec<String> {
    let mut keys: Vec<String> = net.replicas[0].evictable(7, 100).map(|stored| stored.key().to_string()).collect();
    keys.sort_unstable();
    keys
}

#[test]
fn a_value_is_readable_until_its_eviction_is_committed() {
    for (level, kind) in [(Level::FIRST, EventKind::Expire), (Level::SECOND, EventKind::Evict)] {
        let mut net = Net::new(2, &[0, 1], 2);
        net.write(0, 1, put("k", "v"));
        net.settle();
        assert!(evict(&mut net, "k", level));
        assert_eq!(net.read(0, "k"), Some(b"v".to_vec()));
        assert!(!evict(&mut net, "k", level), "it is on its way");
        assert!(net.wire.iter().all(|(_, _, message)| message.level() == level));
        net.settle();
        assert_eq!((net.read(0, "k"), net.replicas[1].status().records), (None, 0));
        assert_eq!(net.events.last().map(|event| event.kind), Some(kind));
    }
}

#[test]
fn files_and_values_with_uncommitted_writes_are_not_evicted() {
    let mut net = Net::new(2, &[0, 1], 2);
    let chunk = format!("{}files/1/0", api::RESERVED);
    for (request, name) in ["a", "b", "files/a.txt", &chunk].into_iter().enumerate() {
        net.write(0, request as u64, put(name, "old"));
    }
    net.settle();
    assert_eq!(evictable(&net), ["a", "b"]);
    assert!(!evict(&mut net, "files/a.txt", Level::SECOND) && !evict(&mut net, &chunk, Level::SECOND));
    net.write(0, 9, put("a", "new"));
    assert_eq!(evictable(&net), ["b"]);
    assert!(!evict(&mut net, "a", Level::SECOND));
    with_broken(Rule::PendingValuesStay, || assert!(evict(&mut net, "a", Level::SECOND)));
    net.settle();
    assert_eq!(net.read(0, "a"), None, "the rule saves what was just written");
}

/// The eviction would be ordered before the run, whose reply names the key.
#[test]
fn no_key_is_evicted_for_a_run_that_has_counted_it_and_fits() {
    let expires_at = Some(Instant(u64::MAX / 2));
    let is_evicted = |fits| {
        let mut net = Net::new(2, &[0, 1], 2);
        let record = Record { value: Blob::default(), content_type: None, version: Version(1), expires_at };
        net.replicas[0].forge(&key("0:k"), Some(record));
        let mut reads = Reads::new(RunClock { now: net.now, unix_micros: CLOCK }, ReadView::Ordered);
        net.replicas[0].query(&Query::Count(Database::new(0).expect("a database")), &mut reads).expect("it is sound");
        net.replicas[0].pin(&reads, fits);
        evict(&mut net, "0:k", Level::THIRD)
    };
    assert!(!is_evicted(true));
    assert!(is_evicted(false), "a run that needs the room is executed again");
}

#[test]
fn eviction_finds_the_only_value_among_many_files() {
    for name in ["a", "files", "files0", "z", "binary:a"] {
        let mut net = Net::new(2, &[0, 1], 2);
        for nth in 0..200 {
            let folder = if nth % 2 == 0 { api::FILES } else { api::RESERVED };
            net.write(0, nth, put(&format!("{folder}{nth}"), "v"));
            net.settle();
        }
        assert!(net.replicas[0].first_evictable().is_none());
        net.write(0, 200, put(name, "v"));
        assert!(net.replicas[0].first_evictable().is_none() && net.replicas[0].has_pending_values());
        net.settle();
        assert_eq!(net.replicas[0].first_evictable().map(Stored::key), Some(key(name)));
    }
}

#[test]
fn reads_count_as_use_and_the_leader_reports_them_now_and_then() {
    let mut net = Net::new(2, &[0, 1], 2);
    net.write(0, 1, put("k", "v"));
    net.settle();
    let at = |seconds: u64| LastUse::at(CLOCK + seconds * 1_000_000);
    let (name, used) = (key("k"), |net: &Net| net.replicas[0].evictable(0, 1).next().map(Stored::used));
    assert_eq!(used(&net), Some(at(0)), "a write is a use");
    net.replicas[0].note_use(&name, at(50));
    assert_eq!(used(&net), Some(at(50)));
    let backup = &mut net.replicas[1];
    let mut reports = |second: u64, idle| {
        backup.version_max = Version(CLOCK + second * 1_000_000);
        backup.reports_use(&name, idle)
    };
    let reported: Vec<u64> = (0..1000).filter(|second| reports(*second, None)).collect();
    assert!((15..40).contains(&reported.len()), "by the age of the value: {reported:?}");
    let idle = LastUse::at(0).steps_until(LastUse::at(400_000_000));
    let reported = (1000..2000).filter(|second| reports(*second, Some(idle))).count();
    assert!((9..=11).contains(&reported), "every 100 s, if values go after 400 s: {reported}");
    assert!(!backup.reports_use(&key("other"), None));
}

#[test]
fn the_few_expiring_keys_of_a_database_are_in_every_sample_and_no_others() {
    let mut net = Net::new(2, &[0, 1], 2);
    let mut store = |key: &Key, expires_at| {
        let record = Record { value: Blob::default(), content_type: None, version: Version(1), expires_at };
        net.replicas[0].forge(key, Some(record));
    };
    (0..5000).for_each(|nth| store(&key(&format!("0:{nth}")), None));
    let script = Key::in_space(KeySpace::Database(Database::SCRIPTS), b"sha").expect("a key");
    let expiring = ["0:17", "0:4242"].map(key);
    expiring.iter().chain([&script]).for_each(|key| store(key, Some(Instant(u64::MAX / 2))));
    for bits in [0, 1 << 40, u64::MAX] {
        let sample: std::collections::BTreeSet<Key> = net.replicas[0].evictable(bits, 16).map(Stored::key).collect();
        assert_eq!(sample, expiring.clone().into());
    }
    assert_eq!(net.replicas[0].first_evictable().map(Stored::key), Some(key("0:17")));
    assert!(!evict(&mut net, "0:1", Level::THIRD) && net.replicas[0].read_evictable(&script).is_none());
    net.write(0, 1, put("0:job", "v"));
    assert!(!net.replicas[0].has_pending_values(), "no write should wait for this one's memory");
    net.write(0, 2, delete("0:*"));
    assert!(net.replicas[0].first_evictable().is_none() && net.replicas[0].has_pending_values());
}
