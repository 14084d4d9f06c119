//! Work on large tables is done in steps. The limits are set so low here that a hundred records are many.

use jumpgate_types::base::rule::with_broken;

use super::reserve::{LATE, LEARNER, SUCCESSOR};
use super::*;
use crate::store::Record;

const KEYS: usize = 100;
const STEP: usize = 2;

fn name(nth: usize) -> String {
    format!("k{nth:03}")
}

fn is_chunk(message: &Message) -> bool {
    matches!(message, Message::ScanChunk { .. })
}

impl Net {
    /// Slots 0 and 1 are in sync, with [`KEYS`] records. A chunk has one of them.
    fn large() -> Self {
        let mut net = Self::new(4, &[0, 1], 2);
        net.set_options(|options| (options.large_table_bytes, options.scan_chunk_bytes) = (0, 1));
        net.set_options(|options| options.step_records = STEP);
        net.write_all(0, (0..KEYS).map(|nth| put(&name(nth), "old")), |_, _| true);
        net.settle();
        net
    }

    fn write_all(&mut self, slot: usize, writes: impl Iterator<Item = Operation>, arrives: fn(u8, &Message) -> bool) {
        for write in writes {
            self.write(slot, 0, write);
            self.deliver_if(arrives);
        }
        assert!(self.replies().iter().all(|(_, result)| result.is_ok()));
    }

    /// Makes slot 2 a learner. Its first chunk is under way.
    fn add_learner(&mut self) {
        self.change(|record| record.learners = set(&[2]));
        self.tell_all();
        while !self.wire.front().is_some_and(|(_, _, message)| is_chunk(message)) {
            self.deliver_one();
        }
    }

    fn deliver_one(&mut self) {
        let (from, to, message) = self.wire.pop_front().expect("a message is under way");
        self.message(from.slot.0, to.slot.index(), message);
    }

    /// Permits chunks while the primary has some. Returns how many are under way.
    fn fill_window(&mut self) -> usize {
        while self.replicas[0].waits_to_scan().is_some() {
            self.run(0, |replica, now, out| replica.go_on_scanning(now, out));
        }
        self.wire.iter().filter(|(_, _, message)| is_chunk(message)).count()
    }

    /// Delivers the chunks under way and their acks. Returns how many chunks follow.
    fn round_trip(&mut self) -> usize {
        (0..self.wire.len()).for_each(|_| self.deliver_one());
        (0..self.wire.len()).for_each(|_| self.deliver_one());
        self.fill_window()
    }
}

#[test]
fn a_scan_sends_several_chunks_at_once_but_only_one_after_a_loss() {
    let mut net = Net::large();
    net.add_learner();
    assert_eq!((net.fill_window(), net.round_trip(), net.replicas[2].status().records), (8, 8, 8));
    net.wire.remove(2);
    assert_eq!((net.round_trip(), net.round_trip(), net.replicas[2].status().records), (2, 0, 10));
    net.pass(Duration::from_millis(150));
    assert_eq!((net.fill_window(), net.round_trip()), (1, 8));
    net.deliver();
    assert_eq!((net.replicas[2].table.digest(), net.proposals.len()), (net.replicas[0].table.digest(), 1));
    assert_eq!(net.replicas[0].scans_under_way(), 0);
}

#[test]
fn late_chunks_advance_a_scan_though_their_resends_end_at_other_keys() {
    let mut net = Net::large();
    net.add_learner();
    net.fill_window();
    let late = std::mem::take(&mut net.wire);
    net.write_all(0, (0..4).map(|nth| delete(&name(2 * nth))), |_, _| true);
    net.pass(Duration::from_millis(150));
    net.wire = late.into_iter().chain(std::mem::take(&mut net.wire)).collect();
    net.deliver();
    assert_eq!((net.replicas[2].table.digest(), net.proposals.len()), (net.replicas[0].table.digest(), 1));
}

#[test]
fn a_learner_catches_up_with_more_effects_than_its_tail_takes_a_few_at_a_time() {
    let mut net = Net::large();
    net.add_learner();
    net.deliver_if(|_, message| !is_chunk(message));
    net.write_all(0, (0..1200).map(|nth| put(&name(nth % KEYS), "new")), |to, _| to != 2);
    net.pass(Duration::from_millis(150));
    while !net.wire.is_empty() {
        let count = |message: &Message| if let Message::Prepare { effects, .. } = message { effects.len() } else { 0 };
        assert!(net.wire.iter().map(|(_, _, message)| count(message)).sum::<usize>() <= 16);
        net.deliver_one();
    }
    assert_eq!(net.replicas[2].following.attach().1, AttachId(1), "it has started over");
    assert_eq!((net.replicas[2].table.digest(), net.proposals.len()), (net.replicas[0].table.digest(), 1));
}

#[test]
fn an_older_copy_drops_what_the_primary_lacks_a_few_records_at_a_time() {
    let mut net = Net::large();
    net.fail_over(LEARNER);
    let stays = |nth: &usize| [0, 50, 51].contains(nth);
    net.write_all(1, (0..KEYS).filter(|nth| !stays(nth)).map(|nth| delete(&name(nth))), |to, _| to != LATE);
    net.change(|record| record.learners = set(&[LATE, LEARNER]));
    net.tell_all();
    while !net.wire.is_empty() {
        let before = net.replicas[0].status().records;
        net.deliver_one();
        assert!(before - net.replicas[0].status().records <= STEP + 1);
    }
    assert_eq!((net.replicas[0].table.digest(), net.replicas[0].table.len()), (net.replicas[1].table.digest(), 3));
}

#[test]
fn a_comparison_reads_a_few_records_for_each_message() {
    let mut net = Net::large();
    net.set_options(|options| options.scan_chunk_bytes = 1 << 20);
    let surplus = Record { value: Blob::default(), content_type: None, version: Version(1), expires_at: None };
    (0..40).for_each(|nth| net.replicas[1].forge(&key(&format!("k050-{nth}")), Some(surplus.clone())));
    net.replicas[1].forge(&key(&name(KEYS - 1)), None);
    net.tell_digests();
    let mut lists = 0;
    while let Some((_, _, message)) = net.wire.front() {
        lists += usize::from(matches!(message, Message::Check { check, .. } if matches!(**check, Check::Keys { .. })));
        net.deliver_one();
    }
    assert!(lists >= KEYS / STEP + 40 / (2 * STEP) - 2, "{lists} lists of keys");
    assert_eq!((net.damage.len(), net.replicas[1].table.digest()), (41, net.replicas[0].table.digest()));
}

#[test]
fn a_wrong_digest_is_counted_again_while_the_table_changes() {
    let mut net = Net::large();
    net.write(0, 0, delete(&name(7)));
    net.deliver();
    net.now = net.now + Duration::from_millis(5);
    net.run(0, |replica, now, out| replica.handle_timeout(now, CLOCK, out));
    with_broken(Rule::DigestsDropDeleted, || {
        let (from, _, commit) = net.wire.pop_front().expect("the commit point");
        net.replicas[1].handle_message(net.now, from, commit, &mut Vec::new());
    });
    let (epoch, seq, digest, _) = net.replicas[0].to_compare().expect("it serves");
    let (mut out, mut steps) = (Vec::new(), 0);
    let backup = &mut net.replicas[1];
    backup.handle_digest(net.now, node(0), (epoch, seq), digest, &mut out);
    while backup.next_deadline() != Instant::FAR {
        // On both sides of the place that it has reached, and right there.
        [0, 2 * steps, 2 * steps + 1, KEYS - 1].into_iter().for_each(|nth| {
            let version = Version(steps as u64);
            let record = Record { value: Blob::default(), content_type: None, version, expires_at: None };
            backup.forge(&key(&name(nth)), (steps % 3 > 0).then_some(record));
        });
        backup.handle_timeout(backup.next_deadline(), CLOCK, &mut out);
        steps += 1;
    }
    assert!(steps > KEYS / STEP / 2, "{steps} steps");
    assert!(matches!(out.last(), Some(Output::Damage(Damage { fault: Fault::Sums, .. }))));
    backup.check_invariants();
}

/// The successor has replaced the last fifth of the values and deleted the first one. The late copy has got all that from the
/// learner, and merged the first part. Returns the number of the learner's messages, too.
fn called_back() -> (Net, usize) {
    let mut net = Net::large();
    net.set_options(|options| options.scan_chunk_bytes = 1000);
    net.fail_over(LEARNER);
    let writes = (0..20).flat_map(|nth| [delete(&name(nth)), put(&name(KEYS - 1 - nth), "new")]);
    net.write_all(usize::from(SUCCESSOR), writes, |to, _| to != LATE);
    net.decide_call_back();
    net.tell(usize::from(LEARNER));
    net.tell(usize::from(LATE));
    let parts = std::cell::Cell::new(0);
    net.deliver_if(|to, message| {
        parts.set(parts.get() + usize::from(matches!(message, Message::Newer { .. })));
        to != SUCCESSOR
    });
    (net, parts.get())
}

/// The records of the late copy, and how many of them are new.
fn merged(net: &Net) -> (usize, usize) {
    let table = &net.replicas[usize::from(LATE)].table;
    (table.len(), table.scan(&[], None).filter(|stored| stored.value() == b"new").count())
}

#[test]
fn a_copy_of_the_reserve_gets_and_merges_newer_data_in_steps_and_serves_after_the_last() {
    let (mut net, parts) = called_back();
    assert!(parts >= 20 / STEP + 60 / (8 * STEP), "{parts} parts");
    assert_eq!((merged(&net), net.replicas[0].is_primary()), ((KEYS - STEP, 0), false));
    while !net.replicas[0].is_serving() {
        net.pass(Duration::from_millis(1));
        net.deliver_if(|to, _| to != SUCCESSOR);
    }
    assert_eq!(merged(&net), (80, 20));
}

#[test]
fn a_copy_of_the_reserve_that_is_interrupted_keeps_all_newer_data() {
    let interruptions: [fn(&mut Net); 2] = [
        |net| net.message(LEARNER, 0, Message::AskHistory { epoch: Epoch(net.record.epoch.0 + 10) }),
        |net| {
            net.change(|record| record.primary = None);
            net.tell(0);
        },
    ];
    for interrupt in interruptions {
        let run = || {
            let (mut net, _) = called_back();
            interrupt(&mut net);
            merged(&net)
        };
        assert_eq!(run(), (80, 20));
        assert_ne!(with_broken(Rule::ReserveMergesWholeCopies, run), (80, 20));
    }
}

impl Net {
    /// Lets two gateways write through `slot`, and returns their idempotency keys.
    fn write_idempotent(&mut self, slot: usize, numbers: std::ops::Range<u64>) -> Vec<Idempotency> {
        let written: Vec<Idempotency> = numbers.map(|number| Idempotency::of_gateway(9 - number % 2, number)).collect();
        for once in written.iter().copied().map(Some) {
            self.run(slot, |replica, now, out| {
                replica.handle_idempotent_write(now, CLOCK, RequestId(0), once, put("k000", "idempotent"), out);
            });
            self.deliver_if(|to, _| slot == 0 || to != LATE);
        }
        written
    }

    /// Delivers all messages but those to `absent`. Returns the most remembered writes in one, and checks their level.
    fn deliver_dedup_entries(&mut self, level: Level, absent: u8) -> usize {
        let most = std::cell::Cell::new(0);
        self.deliver_if(|to, message| {
            if let Message::ScanChunk { recent, .. } | Message::Newer { recent, .. } = message {
                most.set(most.get().max(recent.len()));
            }
            assert!(message.level() <= level, "{message:?}");
            to != absent
        });
        most.get()
    }

    fn remembers_all(&self, slot: usize, written: &[Idempotency]) -> bool {
        written.iter().all(|once| self.replicas[slot].table.recent().is_some_and(|recent| recent.find(once).is_some()))
    }
}

#[test]
fn dedup_entries_come_in_pages_from_level_3_on() {
    for (level, most) in [(Level::SECOND, 30), (Level::THIRD, 2 * STEP)] {
        let mut net = Net::large();
        net.replicas.iter_mut().for_each(|replica| replica.set_level(level));
        let written = net.write_idempotent(0, 0..30);
        net.add_learner();
        assert_eq!((net.deliver_dedup_entries(level, 3), net.proposals.len()), (most, 1));
        assert!(net.remembers_all(2, &written));

        let mut net = Net::large();
        net.replicas.iter_mut().for_each(|replica| replica.set_level(level));
        net.fail_over(LEARNER);
        net.deliver_if(|to, _| to != LATE);
        let written = net.write_idempotent(usize::from(SUCCESSOR), 0..30);
        net.decide_call_back();
        net.tell(usize::from(LEARNER));
        net.tell(usize::from(LATE));
        assert!((most..=most + 1).contains(&net.deliver_dedup_entries(level, SUCCESSOR)));
        (0..30).for_each(|_| net.pass(Duration::from_millis(1)));
        assert!(net.replicas[0].is_primary() && net.remembers_all(0, &written));
    }
}

#[test]
fn a_scan_ends_though_dedup_entries_arise_faster_than_they_are_sent() {
    let mut net = Net::large();
    net.replicas.iter_mut().for_each(|replica| replica.set_level(Level::THIRD));
    let mut written = net.write_idempotent(0, 0..30);
    net.add_learner();
    while net.replicas[2].following.is_scanning() {
        if net.replicas[2].table.len() == KEYS {
            let (chunks, count) = (std::mem::take(&mut net.wire), written.len() as u64);
            assert!(count < 300, "it doesn't end");
            net.now = net.now + Duration::from_micros(1);
            written.extend(net.write_idempotent(0, count..count + 20));
            net.wire = chunks;
        }
        (0..2).for_each(|_| net.deliver_one());
    }
    net.settle_until_proposed();
    net.pass(Duration::from_millis(5));
    net.deliver();
    assert!(net.remembers_all(2, &written));
}
