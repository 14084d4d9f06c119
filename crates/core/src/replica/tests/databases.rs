//! Databases: their flush, and their long keys.

use jumpgate_types::base::Reserve;
use jumpgate_types::base::rule::with_broken;
use jumpgate_types::codec::encoded_bytes;

use super::learners::with_learner;
use super::reserve::{LATE, LEARNER, SUCCESSOR, THIRD};
use super::*;
use crate::store::{BucketSet, RecordHash};

fn flush() -> Operation {
    delete("0:*")
}

/// The keys of a copy, as [`key`] takes them.
fn held(net: &Net, slot: u8) -> Vec<String> {
    let keys = net.replicas[usize::from(slot)].table.scan(&[], None).map(Stored::key);
    let name = |key: Key| match key.space().database() {
        Some(database) => format!("{database}:{}", key.as_str()),
        None => key.to_string(),
    };
    keys.map(name).collect()
}

impl Net {
    /// Lets `slot` write these keys, and all copies hear of it.
    fn fill(&mut self, slot: u8, names: &[&str]) {
        for name in names {
            self.write(usize::from(slot), 0, put(name, "old"));
            self.deliver();
        }
        self.settle();
        self.replies();
    }

    /// Two copies with two databases, and a third replica.
    fn with_databases() -> Self {
        let mut net = Self::new(3, &[0, 1], 2);
        net.fill(0, &["a", "0:a", "0:b", "1:a"]);
        net
    }
}

#[test]
fn writes_behind_an_uncommitted_flush_find_the_database_empty() {
    let run = || {
        let mut net = Net::with_databases();
        net.write(0, 1, put("0:b", "new"));
        net.write(0, 2, flush());
        [create("0:a"), create("0:a"), delete("0:b"), create("1:a")].into_iter().for_each(|it| net.write(0, 3, it));
        assert_eq!(net.read(0, "0:b"), Some(b"old".to_vec()), "nothing is committed");
        net.settle();
        let is_done = |result| matches!(result, Ok(Response::Written { .. } | Response::Deleted { .. }));
        (net.replies().into_iter().map(|(_, result)| is_done(result)).collect::<Vec<_>>(), held(&net, 1))
    };
    // The refusal in the other database waits for nothing.
    assert_eq!(run().0, [false, true, true, true, false, false]);
    assert_eq!(run().1, ["a", "0:a", "1:a"]);
    assert_eq!(with_broken(Rule::PendingFlushesCount, run).1, ["a", "1:a"]);
}

#[test]
fn a_backup_shows_nothing_that_an_uncommitted_flush_removes() {
    let mut net = Net::with_databases();
    [put("0:c", "v"), flush(), put("0:b", "new")].into_iter().for_each(|it| net.write(0, 1, it));
    net.deliver();
    let (backup, now) = (&net.replicas[1], net.now);
    let is_read = |name| [backup.read_backup(now, &key(name)).is_ok(), backup.read_stale(now, &key(name)).is_ok()];
    assert_eq!(["0:a", "1:a", "a"].map(is_read), [[false; 2], [true; 2], [true; 2]]);
    assert_eq!(with_broken(Rule::PendingFlushesCount, || is_read("0:a")), [true; 2]);
    let is_there = |name| backup.read_degraded(now, &key(name)).expect("it is in sync").is_some();
    assert_eq!(["0:a", "0:b", "0:c", "1:a"].map(is_there), [false, true, false, true]);
    assert_eq!(backup.uncommitted_records(now).into_keys().collect::<Vec<_>>(), ["0:b", "0:*"].map(key));
    let kept = backup.clone().take_copy().expect("it has a copy").table;
    assert_eq!(kept.scan(&[], None).map(Stored::key).collect::<Vec<_>>(), ["a", "0:b", "1:a"].map(key));
}

#[test]
fn a_chunk_that_was_read_before_a_flush_brings_nothing_back() {
    let run = || {
        let mut net = with_learner(Net::with_databases());
        let chunk = net.wire.pop_front().expect("a chunk");
        net.write(0, 1, flush());
        net.deliver();
        net.pass(Duration::from_millis(5));
        net.deliver();
        net.wire.push_back(chunk);
        net.deliver();
        held(&net, 2)
    };
    assert_eq!(run(), ["a", "1:a"]);
    assert_eq!(with_broken(Rule::ScansRememberFlushes, run), ["a", "0:a", "0:b", "1:a"]);
}

#[test]
fn a_learner_whose_scan_is_ahead_of_a_flush_gets_the_newer_records_again() {
    let mut net = with_learner(Net::with_databases());
    net.wire.clear();
    [flush(), put("0:b", "new")].into_iter().for_each(|it| net.write(0, 1, it));
    net.deliver_if(|to, _| to != 2);
    net.pass(Duration::from_millis(150));
    net.deliver_if(|_, message| matches!(message, Message::ScanChunk { .. }));
    assert_eq!(held(&net, 2), ["a", "0:b", "1:a"]);
    assert!(net.replicas[2].log.applied() < net.replicas[0].log.applied());
    net.pass(Duration::from_secs(1));
    net.deliver();
    assert_eq!(net.replicas[2].log.applied(), net.replicas[0].log.applied());
    assert_eq!(net.replicas[2].table.digest(), net.replicas[0].table.digest());
}

/// The copies `in_sync` have two databases. The first one leads.
fn before_failures(in_sync: &[u8]) -> Net {
    let mut net = Net::with_accounts(Level::THIRD, in_sync);
    net.fill(in_sync[0], &["0:a", "0:b", "1:a"]);
    net
}

fn after_call_back(net: &mut Net) -> Vec<String> {
    net.values_after_call_back(["a"]);
    held(net, LATE).split_off(3)
}

#[test]
fn a_late_copy_gets_the_flush_that_it_has_missed() {
    let mut net = before_failures(&[LATE, SUCCESSOR]);
    net.fail_over(LEARNER);
    // The learner has applied the first two, and doesn't know that the last one is committed.
    [put("0:c", "v"), flush(), put("0:b", "new")].into_iter().for_each(|it| net.acknowledge(it));
    assert_eq!(after_call_back(&mut net), ["0:b", "1:a"]);

    let mut net = before_failures(&[LATE, SUCCESSOR]);
    net.fail_over(LEARNER);
    [put("0:c", "v"), flush()].into_iter().for_each(|it| net.acknowledge(it));
    assert_eq!(after_call_back(&mut net), ["1:a"]);
}

#[test]
fn a_flush_that_only_the_late_copy_has_leaves_newer_records() {
    let run = |is_committed: bool| {
        let mut net = before_failures(&[THIRD, LATE, SUCCESSOR]);
        net.write(usize::from(THIRD), 1, flush());
        net.deliver_if(|to, _| is_committed || to == LATE);
        net.pass(Duration::from_millis(5));
        net.deliver_if(|to, _| to == SUCCESSOR);
        net.fail_over(LEARNER);
        net.acknowledge(put("0:c", "new"));
        after_call_back(&mut net)
    };
    assert_eq!(run(true), ["0:c", "1:a"]);
    assert_eq!(run(false), ["0:a", "0:b", "0:c", "1:a"], "the successor has dropped the flush");
    assert_eq!(with_broken(Rule::NewerRecordsOutliveFlushes, || run(true)), ["1:a"]);
}

/// The late copy takes an unacknowledged flush from the learner. Then the successor returns, without it.
#[test]
fn a_flush_that_a_failover_dropped_keeps_no_records_out() {
    let run = || {
        let mut net = before_failures(&[LATE, SUCCESSOR]);
        let (now, successor) = (net.now, net.replicas[usize::from(SUCCESSOR)].version_max);
        let late = &mut net.replicas[usize::from(LATE)];
        late.version_max = successor.next();
        late.table.begin_scan();
        late.table
            .merge(now, &Effect::Delete { key: key("0:*"), version: late.version_max, expired: false, marked: None });
        net.fail_over(LATE);
        assert_ne!(net.record.reserve, Reserve::default());
        net.deliver();
        held(&net, LATE).split_off(3)
    };
    assert_eq!(run(), ["0:a", "0:b", "1:a"]);
    assert_eq!(with_broken(Rule::RefillsReplaceFlushes, run), ["1:a"]);
}

#[test]
fn the_repair_of_a_rotten_record_does_not_undo_a_flush() {
    let mut net = Net::with_databases();
    net.run(0, |replica, _, out| {
        assert!(replica.rot(&key("0:a")));
        replica.handle_rotten(replica.table().scrub(None, u64::MAX).rotten, out);
    });
    let (_, _, fetch) = net.wire.pop_front().expect("it asks the backup");
    net.message(0, 1, fetch);
    let fetched = net.wire.pop_front().expect("the backup answers");
    net.write(0, 1, flush());
    net.deliver();
    net.wire.push_back(fetched);
    net.deliver();
    net.run(0, |replica, _, out| replica.chase_rotten(out));
    assert_eq!((net.read(0, "0:a"), net.replicas[0].rotten()), (None, 0));
}

#[test]
fn released_messages_have_level_3_if_a_key_in_them_is_no_text() {
    let messages = |name| {
        let (epoch, attach, version, buckets) = (Epoch(1), AttachId(1), Version(1), BucketSet(1));
        let (key, hash) = (key(name), RecordHash(1));
        let some = || Some(key.clone());
        let record =
            ScannedRecord { key: key.clone(), value: Blob::default(), content_type: None, version, ttl_ms: None, hash };
        let chunk = |after, records| Message::ScanChunk { epoch, attach, after, records, last: true, recent: vec![] };
        let newer = |after, records, deleted, reached| {
            let (after, reached) = (Box::new(after), Box::new(reached));
            Message::Newer { epoch, after, records, deleted, reached, recent: vec![] }
        };
        let prepare = |effect| {
            let effects = vec![(epoch, Arc::new(effect))];
            Message::Prepare { epoch, previous: Position::ZERO, commit: Seq::ZERO, effects }
        };
        let check = |check| Message::Check { epoch, seq: Seq::ZERO, check: Box::new(check) };
        let keys = |after, through, entries| check(Check::Keys { buckets, after, through, entries });
        let finding = |finding| Message::Finding { epoch, finding: Box::new(finding) };
        [
            prepare(Effect::Delete { key: key.clone(), version, expired: false, marked: None }),
            prepare(Effect::Evict { key: key.clone(), version }),
            chunk(some(), vec![]),
            chunk(None, vec![record.clone()]),
            Message::ScanAck { epoch, attach, heard: ChangeNumber(1), after: some(), done: false },
            keys(some(), None, vec![]),
            keys(None, some(), vec![]),
            keys(None, None, vec![Fingerprint { key: key.clone(), version, hash }]),
            check(Check::Records { buckets, reached: some(), records: vec![] }),
            check(Check::Records { buckets, reached: None, records: vec![(key.clone(), None)] }),
            finding(Finding::Keys { buckets, keys: vec![key.clone()], reached: None }),
            finding(Finding::Keys { buckets, keys: vec![], reached: some() }),
            finding(Finding::Done { buckets, reached: some() }),
            Message::Fetch { epoch, key: key.clone(), version },
            Message::Fetched { epoch, record: Box::new(record.clone()) },
            Message::AskNewer { epoch, above: version, after: some() },
            newer(some(), vec![], vec![], None),
            newer(None, vec![record], vec![], None),
            newer(None, vec![], vec![(key.clone(), version)], None),
            newer(None, vec![], vec![], some()),
        ]
    };
    for name in ["a", "binary:a", "0:a", "0:*"] {
        for message in messages(name) {
            assert_eq!(message.level() == Level::THIRD, name != "a", "{message:?}");
        }
    }
}

#[test]
fn copies_with_the_longest_keys_are_compared_in_small_messages() {
    let mut net = Net::new(2, &[0, 1], 2);
    let names: Vec<String> = (0..80).map(|nth| format!("0:{}{nth:02}", "k".repeat((64 << 10) - 2))).collect();
    net.fill(0, &names.iter().map(String::as_str).collect::<Vec<_>>());
    names.iter().step_by(2).for_each(|name| net.replicas[1].forge(&key(name), None));
    let (epoch, seq, digest, _) = net.replicas[0].to_compare().expect("it serves");
    net.run(1, |replica, now, out| replica.handle_digest(now, node(0), (epoch, seq), digest, out));
    net.deliver_if(|_, message| {
        let bytes = encoded_bytes(message).expect("it encodes");
        assert!(bytes < 3 << 19 && (bytes < 64 << 10 || message.level() == Level::THIRD), "{bytes} bytes");
        true
    });
    assert_eq!(net.replicas[1].table.digest(), digest);
}

#[test]
fn the_simulation_notices_flushes_that_are_overlooked() {
    for rule in [Rule::ScansRememberFlushes, Rule::PendingFlushesCount] {
        let outcome = with_broken(rule, || std::panic::catch_unwind(|| simulation::run_all(0..200)));
        assert!(outcome.is_err(), "nothing went wrong without {rule:?}");
    }
}
