//! The rules of filling a learner, and invalid messages of all kinds.

use jumpgate_types::api::{self, IdempotencyKey};

use super::*;
use crate::store::{Aged, BucketSet, Digest, RecordHash};

/// A learner in slot 2 that waits for its first chunk. Only that is under way.
fn net_with_learner() -> Net {
    let mut net = Net::new(3, &[0, 1], 2);
    for (request, name) in ["a", "b", "c"].into_iter().enumerate() {
        net.write(0, request as u64, put(name, "old"));
    }
    with_learner(net)
}

pub(super) fn with_learner(mut net: Net) -> Net {
    net.settle();
    net.change(|record| record.learners = set(&[2]));
    net.tell_all();
    net.replies();
    while !matches!(net.wire.front(), Some((_, _, Message::ScanChunk { .. }))) {
        let (from, to, message) = net.wire.pop_front().expect("a chunk comes");
        net.message(from.slot.0, to.slot.index(), message);
    }
    assert_eq!(net.wire.len(), 1);
    net
}

#[test]
fn dedup_entries_count_among_a_scans_bytes_under_way() {
    let mut net = Net::new(3, &[0, 1], 2);
    for nth in 0..100 {
        let once = Idempotency { key: IdempotencyKey(u128::from(nth).to_le_bytes()), request: api::Fingerprint(nth) };
        net.run(0, |replica, now, out| {
            replica.handle_idempotent_write(now, CLOCK, RequestId(nth), Some(once), put("a", "v"), out);
        });
        net.deliver();
    }
    let under_way = with_learner(net).replicas[0].scans_under_way();
    let marks = 100 * size_of::<Aged>() as u64;
    assert!(under_way > CHUNK_COSTS + marks, "{under_way} bytes, {marks} of them for a hundred marks");
}

#[test]
fn a_key_deleted_during_a_scan_never_comes_back() {
    let mut net = net_with_learner();
    let chunk = net.wire.pop_front().expect("a chunk");
    net.write(0, 10, delete("b"));
    net.deliver();
    net.pass(Duration::from_millis(5));
    net.deliver();
    assert_eq!(net.replicas[2].status().applied, net.replicas[0].status().applied);
    net.wire.push_back(chunk);
    net.deliver();
    let keys: Vec<_> = net.replicas[2].table.scan(&[], None).map(|stored| stored.key().to_string()).collect();
    assert_eq!(keys, ["a", "c"]);
}

#[test]
fn a_learner_that_has_caught_up_is_proposed_and_its_acks_are_required_until_the_record_decides() {
    let mut net = net_with_learner();
    let chunk = net.wire.pop_front().expect("a chunk");
    net.write(0, 10, put("d", "live"));
    net.wire.retain(|(_, to, _)| to.slot == Slot(1));
    net.deliver();
    net.wire.push_back(chunk);
    net.deliver();
    assert_eq!((net.replies().len(), net.proposals.len()), (1, 0), "commit doesn't wait for it, it lacks an effect");
    net.pass(Duration::from_millis(150));
    net.deliver();
    let add = set(&[2]);
    assert!(
        matches!(net.proposals[..], [InSyncChange { add: proposed, change: ChangeNumber(2), .. }] if proposed == add)
    );
    net.write(0, 11, put("e", "v"));
    net.wire.retain(|(_, to, _)| to.slot != Slot(2));
    net.deliver();
    for _ in 0..10 {
        net.pass(Duration::from_secs(1));
        net.wire.clear();
    }
    assert!(net.proposals.len() > 5, "it is proposed again");
    assert_eq!(net.replies(), [], "and no time-out makes the primary forget it");
    // Another change came first, so the proposal is dropped and made again with the new number.
    net.change(|record| record.learners = set(&[]));
    net.tell(0);
    assert_eq!(net.replies(), [(11, written(CLOCK + 4, true, 2))]);
}

#[test]
fn a_learner_that_became_in_sync_is_a_backup_like_others() {
    let mut net = net_with_learner();
    net.deliver();
    assert_eq!(net.proposals.len(), 1);
    net.change(|record| (record.in_sync, record.learners) = (set(&[0, 1, 2]), set(&[])));
    net.tell_all();
    net.write(0, 10, put("d", "v"));
    net.settle();
    assert_eq!(net.replies(), [(10, written(CLOCK + 3, true, 3))]);
    net.promote(2, &[2]);
    net.tell(2);
    assert_eq!(net.read(2, "a"), Some(b"old".to_vec()));
    net.replicas[2].check_invariants();
}

#[test]
fn a_learner_that_left_and_returned_unnoticed_is_filled_again_and_not_proposed() {
    let mut net = net_with_learner();
    let chunk = net.wire.pop_front().expect("a chunk");
    net.message(0, 2, chunk.2);
    // The last answer of the filling is under way while the learner leaves and returns.
    let answer = net.wire.pop_front().expect("the end of the scan");
    net.change(|record| record.learners = set(&[]));
    net.tell(2);
    net.change(|record| record.learners = set(&[2]));
    net.tell(2);
    assert_eq!(net.replicas[2].status().records, 0);
    // The primary skips to the newest record.
    net.tell(0);
    net.message(2, 0, answer.2);
    assert_eq!(net.proposals, [], "its data may be gone");
    net.deliver();
    assert_eq!((net.replicas[2].status().records, net.proposals.len()), (3, 1));
}

#[test]
fn answers_to_an_earlier_filling_say_nothing_of_the_present_one() {
    let mut net = net_with_learner();
    let attach = AttachId(1);
    net.message(2, 0, Message::Detached { epoch: Epoch(10), attach });
    net.wire.clear();
    let (seq, heard) = (net.replicas[0].status().last.seq, net.record.change);
    for _ in 0..2 {
        net.message(2, 0, Message::ScanAck { epoch: Epoch(10), attach, heard, after: None, done: true });
        net.message(2, 0, Message::Ack { epoch: Epoch(10), attach, seq, commit: seq });
    }
    assert_eq!((net.proposals.len(), net.wire.len()), (0, 0));
    net.settle_until_proposed();
    assert_eq!(net.replicas[2].status().records, 3);
}

#[test]
fn a_learner_that_knew_of_a_change_before_its_primary_is_not_asked_about_it_for_ever() {
    let mut net = net_with_learner();
    net.deliver();
    let after = Some(key("c"));
    net.change(|record| record.in_sync = set(&[0]));
    let (heard, attach) = (net.record.change, AttachId(1));
    net.message(2, 0, Message::ScanAck { epoch: Epoch(10), attach, heard, after, done: true });
    net.tell(0);
    assert!(matches!(net.wire.pop_front(), Some((_, _, Message::AttachLearner { .. }))), "the primary still asks");
    // The question gets lost.
    net.wire.clear();
    net.pass(Duration::from_millis(150));
    net.wire.clear();
    net.pass(Duration::from_millis(150));
}

#[test]
fn a_misdirected_filling_does_not_empty_an_in_sync_copy() {
    let mut net = net_with_learner();
    let attach = |attach, change| Message::AttachLearner {
        epoch: Epoch(10),
        change: ChangeNumber(change),
        attach: AttachId(attach),
        previous: Position::ZERO,
        version_max: Version::ZERO,
    };
    net.deliver();
    net.change(|record| (record.in_sync, record.learners) = (set(&[0, 1, 2]), set(&[])));
    net.tell_all();
    for (number, change) in [(1, 2), (1, 1), (2, 2), (2, 3)] {
        net.message(0, 2, attach(number, change));
        assert_eq!(net.replicas[2].status().records, 3, "filling {number} under change {change}");
    }
}

#[test]
fn an_unresponsive_learner_starts_over_instead_of_filling_the_memory() {
    let mut net = net_with_learner();
    net.set_options(|options| options.tail_bytes_max = 16 * size_of::<Effect>());
    net.wire.clear();
    for request in 0..40 {
        net.write(0, 100 + request, put("k", "v"));
        net.wire.retain(|(_, to, _)| to.slot != Slot(2));
        net.deliver();
        assert!(net.replicas[0].log.tail().len() <= 9, "{} effects are kept", net.replicas[0].log.tail().len());
    }
    net.settle_until_proposed();
    assert_eq!(net.replicas[2].status().records, 4);
}

/// 1. The learner in slot 2 counts, and has acked a write.
/// 2. A record removes it, and it drops everything.
/// 3. Another record makes it count again, and the primary gets only this one. The earlier ack must not count.
#[test]
fn a_learner_that_was_removed_and_counts_again_must_first_confirm_its_data() {
    let mut net = Net::new(3, &[0], 2);
    let counts = |record: &mut PartitionRecord| (record.learners, record.counting) = (set(&[2]), set(&[2]));
    net.change(counts);
    net.tell_all();
    net.settle_until_proposed();
    net.write(0, 1, put("k", "v"));
    let (_, _, prepare) = net.wire.pop_front().expect("the write is sent");
    net.message(0, 2, prepare);
    let (_, _, ack) = net.wire.pop_front().expect("it is acked");
    net.change(|record| (record.learners, record.counting) = (set(&[]), set(&[])));
    net.tell(2);
    net.change(counts);
    net.tell(0);
    net.message(2, 0, ack);
    assert_eq!((net.replies(), net.replicas[2].status().bytes), (vec![], 0), "one copy is not two");
    net.tell(2);
    net.proposals.clear();
    net.settle_until_proposed();
    assert_eq!(net.replies(), [(1, written(CLOCK, true, 2))]);
    let newest = net.replicas[2].status();
    assert_eq!(newest.last, net.replicas[0].status().last);
}

impl Net {
    pub(super) fn settle_until_proposed(&mut self) {
        for _ in 0..50 {
            self.deliver();
            if !self.proposals.is_empty() {
                return;
            }
            self.pass(Duration::from_millis(50));
        }
        panic!("no learner is proposed");
    }
}

#[test]
fn invalid_messages_break_nothing() {
    let mut rng = Rng::new(11);
    let mut net = Net::new(3, &[0, 1], 1);
    net.change(|record| record.learners = set(&[2]));
    net.tell_all();
    net.settle_until_proposed();
    for _ in 0..30_000 {
        let message = nonsense(&mut rng);
        let (from, to) = (rng.below(3) as u8, rng.below(3) as usize);
        net.message(from, to, message);
        net.wire.clear();
        net.write(0, 1, put("k", "v"));
        net.run(to, |replica, now, out| replica.handle_timeout(now + Duration::from_secs(1), CLOCK, out));
    }
}

fn nonsense(rng: &mut Rng) -> Message {
    let number = |rng: &mut Rng| match rng.below(8) {
        0 => u64::MAX,
        1 => u64::MAX / 2,
        _ => rng.below(6),
    };
    // Higher epochs are valid news, after which the other messages wouldn't be invalid any more.
    let epoch = Epoch(10 - rng.below(3) / 2);
    let position = |rng: &mut Rng| Position::new(Epoch(9 + number(rng).min(2)), Seq(number(rng)));
    let (seq, attach) = (Seq(number(rng)), AttachId(number(rng)));
    let change = ChangeNumber(number(rng).min(2));
    let version = Version(number(rng));
    let key: Key = if rng.below(2) == 0 { key("a") } else { key("b") };
    match rng.below(13) {
        0 => Message::NewEpoch { epoch, change },
        1 => Message::NewEpochAck { epoch, applied: position(rng), runs: vec![position(rng), position(rng)] },
        2 | 3 => {
            let delete = Effect::Delete { key, version, expired: false, marked: None };
            let effects = vec![(position(rng).epoch, delete.into()); rng.below(4) as usize];
            Message::Prepare { epoch, previous: position(rng), commit: seq, effects }
        }
        // The primary believes a copy that claims to have more than it has, as far as that is possible.
        4 => Message::Ack { epoch, attach, seq: Seq(number(rng).max(1 << 40)), commit: seq },
        5 => Message::Reject { epoch, attach, seq: Seq(number(rng).max(1 << 40)) },
        6 => Message::Commit { epoch, seq },
        7 => Message::AttachLearner { epoch, change, attach, previous: position(rng), version_max: version },
        8 => {
            let value = Blob::from_static(b"v");
            let record = ScannedRecord {
                key: key.clone(),
                value,
                content_type: None,
                version,
                ttl_ms: Some(version.0),
                hash: RecordHash(0),
            };
            let records = vec![record; rng.below(3) as usize];
            Message::ScanChunk { epoch, attach, after: Some(key), records, last: rng.below(2) == 0, recent: Vec::new() }
        }
        9 => Message::Check { epoch, seq, check: Box::new(nonsensical_check(rng, key, version)) },
        10 => {
            let reached = (rng.below(2) == 0).then(|| key.clone());
            let (buckets, keys) = (BucketSet(u64::MAX), vec![key; rng.below(3) as usize]);
            let finding = match rng.below(3) {
                0 => Finding::Differs,
                1 => Finding::Buckets(buckets),
                _ => Finding::Keys { buckets, keys, reached },
            };
            Message::Finding { epoch, finding: Box::new(finding) }
        }
        11 => Message::Fetch { epoch, key, version },
        _ => match rng.below(2) {
            0 => Message::ScanAck { epoch, attach, heard: change, after: Some(key), done: rng.below(2) == 0 },
            _ => Message::Detached { epoch, attach },
        },
    }
}

fn nonsensical_check(rng: &mut Rng, key: Key, version: Version) -> Check {
    let (buckets, hash) = (BucketSet(u64::MAX), RecordHash(rng.bits()));
    match rng.below(4) {
        0 => Check::Digest(Digest { sum: rng.bits(), records: version.0 }),
        1 => Check::Buckets(Box::new([rng.bits(); 64])),
        2 => {
            let entries = vec![Fingerprint { key: key.clone(), version, hash }; rng.below(3) as usize];
            Check::Keys { buckets, after: Some(key.clone()), through: Some(key), entries }
        }
        _ => {
            let record = ScannedRecord {
                key: key.clone(),
                value: Blob::default(),
                content_type: None,
                version,
                ttl_ms: None,
                hash,
            };
            Check::Records { buckets, reached: None, records: vec![(key, Some(record))] }
        }
    }
}

#[test]
fn a_learner_answers_the_primary_before_its_record_comes() {
    let mut net = Net::new(3, &[0, 1], 2);
    net.change(|record| (record.in_sync, record.learners, record.counting) = (set(&[0]), set(&[2]), set(&[2])));
    net.tell(0);
    net.write(0, 1, put("a", "v"));
    net.deliver();
    assert_eq!(net.replies(), [(1, written(CLOCK, true, 2))], "its record hasn't come yet");
}

#[test]
fn a_learner_made_primary_by_a_forced_recovery_serves_its_data() {
    let mut net = net_with_learner();
    net.wire.clear();
    net.write(0, 10, put("d", "live"));
    net.wire.retain(|(_, to, _)| to.slot == Slot(2));
    net.deliver();
    net.wire.clear();
    // For a while there is no primary. The learner keeps its data, because it may have the newest writes.
    net.change(|record| (record.epoch, record.primary) = (Epoch(record.epoch.0 + 10), None));
    net.tell(2);
    net.change(|record| {
        record.epoch = Epoch(record.epoch.0 + Epoch::RECOVERY_GAP);
        (record.primary, record.in_sync, record.learners) = (Some(Slot(2)), set(&[2]), set(&[]));
    });
    net.tell(2);
    assert!(net.replicas[2].is_serving());
    assert_eq!(net.read(2, "a"), None, "no node has sent it this key");
    net.pass(Duration::from_secs(1));
    assert_eq!(net.read(2, "d"), Some(b"live".to_vec()));
}

/// Repeats would only fill a slow link.
#[test]
fn unacked_messages_are_sent_again_less_and_less_often() {
    let mut net = net_with_learner();
    let is_chunk = |message: &Message| matches!(message, Message::ScanChunk { .. });
    assert!(net.wire.iter().any(|(_, _, message)| is_chunk(message)));
    net.write(0, 10, put("d", "live"));
    for _ in 0..20 {
        net.pass(Duration::from_millis(150));
    }
    let count = |wanted: &dyn Fn(&NodeId, &Message) -> bool| {
        net.wire.iter().filter(|(_, to, message)| wanted(to, message)).count()
    };
    let chunks = count(&|_, message| is_chunk(message));
    let prepares = count(&|to, message| to.slot == Slot(1) && matches!(message, Message::Prepare { .. }));
    assert!((4..=7).contains(&chunks) && (4..=7).contains(&prepares), "{chunks} chunks, {prepares} prepares");
    // After an answer, it is as fast as before.
    net.deliver();
    net.write(0, 11, put("e", "live"));
    net.wire.clear();
    net.pass(Duration::from_millis(150));
    assert!(net.wire.iter().any(|(_, to, _)| to.slot == Slot(1)));
}

/// Sets whether a scan that isn't urgent may send.
fn set_permit(net: &mut Net, may_send: bool) {
    net.replicas[0].set_scan_permit(ScanPermit { may_send, ..ScanPermit::default() });
}

/// Whether a scan of the primary's table, which isn't empty, waits for a permit to begin.
fn waits_to_begin(primary: &Replica) -> bool {
    matches!(primary.waits_to_scan(), Some(ScanWaits { has_begun: false, bytes: 1.. }))
}

#[test]
fn a_learner_that_is_not_urgent_is_contacted_when_there_is_room() {
    let mut net = Net::new(3, &[0, 1], 2);
    net.write(0, 1, put("a", "old"));
    net.settle();
    set_permit(&mut net, false);
    net.change(|record| record.learners = set(&[2]));
    net.tell_all();
    assert!(net.wire.is_empty() && waits_to_begin(&net.replicas[0]));
    // Until then nothing is sent to it, nothing is kept for it, and no timer is set.
    for nth in 0..5 {
        net.write(0, 10 + nth, put("b", "live"));
        net.settle();
    }
    let primary = &net.replicas[0];
    assert_eq!(
        (primary.log.tail().len(), primary.next_deadline(), net.replicas[2].status().records),
        (0, Instant::FAR, 0)
    );
    set_permit(&mut net, true);
    net.run(0, |replica, now, out| replica.go_on_scanning(now, out));
    assert!(matches!(net.wire.front(), Some((_, _, Message::AttachLearner { .. }))));
    assert!(net.replicas[0].scans_under_way() > 0, "its scan begins at once");
    net.deliver();
    assert_eq!((net.replicas[2].status().records, net.proposals.len()), (2, 1));
}

#[test]
fn a_counting_learner_is_contacted_without_room() {
    let mut net = Net::new(3, &[0], 1);
    set_permit(&mut net, false);
    net.change(|record| record.learners = set(&[1, 2]));
    net.tell(0);
    assert_eq!(net.wire.len(), 0);
    net.change(|record| record.counting = set(&[2]));
    net.tell(0);
    let greeted: Vec<u8> = net.wire.iter().map(|(_, to, _)| to.slot.0).collect();
    assert_eq!(greeted, [2]);
}

#[test]
fn a_learner_whose_node_is_short_of_memory_gets_nothing_until_there_is_room() {
    let mut net = Net::new(3, &[0, 1], 2);
    net.write(0, 1, put("a", "old"));
    net.settle();
    let shut_out = |net: &mut Net, slots: &[u8]| {
        net.replicas[0].set_scan_permit(ScanPermit { may_send: true, is_hurried: true, shut_out: set(slots) });
    };
    shut_out(&mut net, &[2]);
    net.change(|record| record.learners = set(&[2]));
    net.tell_all();
    let primary = &net.replicas[0];
    assert_eq!((net.wire.len(), primary.shut_out(), primary.waits_to_scan()), (0, 1, None));
    assert_eq!((primary.next_deadline(), primary.holders()), (Instant::FAR, set(&[0, 1])));
    shut_out(&mut net, &[]);
    assert!(waits_to_begin(&net.replicas[0]));
    net.run(0, |replica, now, out| replica.go_on_scanning(now, out));
    // It gets new effects from now on, and its scan stops without a permit.
    shut_out(&mut net, &[2]);
    net.deliver();
    assert_eq!((net.replicas[2].status().records, net.replicas[0].holders()), (0, set(&[0, 1, 2])));
    shut_out(&mut net, &[]);
    net.run(0, |replica, now, out| replica.go_on_scanning(now, out));
    net.deliver();
    assert_eq!((net.replicas[2].status().records, net.proposals.len()), (1, 1));
}

#[test]
fn newer_data_for_a_copy_of_the_reserve_comes_in_parts() {
    let mut net = net_with_learner();
    net.wire.clear();
    let large: &'static str = "v".repeat(200_000).leak();
    for (request, name) in (10..).zip(["d", "e", "f", "g"]) {
        net.write(0, request, put(name, large));
    }
    let to_learner = std::mem::take(&mut net.wire).into_iter().filter(|(_, to, _)| *to == node(2));
    to_learner.for_each(|(_, _, message)| net.message(0, 2, message));
    net.wire.clear();
    let epoch = Epoch(net.record.epoch.0 + 10);
    let (mut after, mut found, mut parts) = (None, Vec::new(), 0);
    loop {
        net.message(1, 2, Message::AskNewer { epoch, above: Version::ZERO, after });
        let Some((_, _, Message::Newer { records, reached, .. })) = net.wire.pop_front() else { panic!("no answer") };
        let reached = *reached;
        assert!(records.len() <= 2, "{} large values in one message", records.len());
        found.extend(records.into_iter().map(|record| record.key.to_string()));
        (after, parts) = (reached, parts + 1);
        if after.is_none() {
            break;
        }
    }
    assert_eq!((found, parts), (["d", "e", "f", "g"].map(str::to_owned).to_vec(), 2));
}
