//! Large collections: drops, scans that overtake rows, commits in slices, and the reserve. The trees are tiny.

use jumpgate_collections::{Collection, List, Rows, Typed, with_tiny_trees};
use jumpgate_commands::source::{DraftSource, Environment, Found, Halt, MemoryQuota, Query};
use jumpgate_types::api::{BatchPart, Change, CollectionId, CollectionKind};
use jumpgate_types::base::limits;
use jumpgate_types::base::rule::with_broken;
use jumpgate_types::redis::{Access, Attempt, Failure, Protocol, Run, Step, Words};

use super::learners::with_learner;
use super::reserve::{LATE, LEARNER, SUCCESSOR, THIRD};
use super::*;

/// Three slices with the options of [`Net::with_lists`].
const LARGE_PUSH: &str = "RPUSH a f g h i j k l m n o p q r s t";
const AFTER_LARGE_PUSH: [&str; 2] = ["a: abcdefghijklmnopqrst", "b: vwxyz"];
const BEFORE: [&str; 2] = ["a: abcde", "b: vwxyz"];
const SLICE_EVERY: Duration = Duration::from_micros(100);

/// A primary under a draft.
struct Drafted<'a>(&'a mut Replica, Reads);

impl DraftSource for Drafted<'_> {
    fn check(&mut self, _: &Key) -> Result<(), Failure> {
        Ok(())
    }

    fn ask(&mut self, query: Query) -> Result<Found, Halt> {
        self.0.query(&query, &mut self.1).map_err(|NotServing| Halt::Refused(Error::Busy("damaged".to_owned())))
    }

    fn lend_rows(&mut self, id: CollectionId) -> Option<Rows> {
        self.0.rows_for_draft(id, true, &self.1).ok()?
    }

    fn spend(&mut self, _: usize, _: usize) -> Result<(), Halt> {
        Ok(())
    }

    fn should_yield(&mut self) -> bool {
        false
    }
}

impl Net {
    /// The copies `in_sync` have the lists [`BEFORE`] in database 0. The first one leads. A slice ends after four rows.
    pub(super) fn with_lists(in_sync: &[u8]) -> Self {
        let mut net = Self::with_accounts(Level::THIRD, in_sync);
        net.set_options(|options| (options.step_records, options.tail_effects_max) = (1, 100));
        net.order(in_sync[0], "RPUSH a a b c d e; RPUSH b v w x y z");
        net.settle();
        net.replies();
        net
    }

    /// Lets `slot` order a transaction in database 0, whose commands are separated by semicolons. Returns false if it can't
    /// read its keys.
    pub(super) fn order(&mut self, slot: u8, commands: &str) -> bool {
        let calls = commands.split("; ").map(|line| line.split(' ').collect::<Words>().into()).collect();
        let steps = vec![Step::Exec { watches: Vec::new(), calls }];
        let replica = &mut self.replicas[usize::from(slot)];
        let number = replica.next_collection_number();
        let run = Run { key: key("0:a"), steps, access: Access::ALL, protocol: Protocol::Resp2, settled: number };
        let environment = Environment {
            level: Level::NEWEST,
            unix_micros: CLOCK,
            random: 0,
            value_bytes_max: limits::VALUE_BYTES_MAX,
            string_bytes_max: limits::VALUE_BYTES_MAX,
            packing: None,
            key_bytes_max: 1024,
            run_bytes_max: limits::RUN_BYTES_MAX,
            reply_bytes_max: usize::MAX,
            script_bytes_max: 0,
            collection_number: Some(number),
            room: MemoryQuota::ANY,
            is_followed: false,
        };
        let mut drafted =
            Drafted(replica, Reads::new(RunClock { now: self.now, unix_micros: CLOCK }, ReadView::Ordered));
        let Ok(outcome) = with_tiny_trees(|| jumpgate_commands::run::execute(&run, environment, &mut drafted, None))
        else {
            return false;
        };
        let (request, once, reads) = (RequestId(number), Some(Idempotency::of_gateway(slot.into(), number)), drafted.1);
        let finished = FinishedRun { request, attempt: Attempt::First, once, run: &run, reads, outcome };
        self.run(usize::from(slot), |replica, now, out| replica.finish_run(now, CLOCK, finished, out));
        true
    }

    /// The lists of a copy with their members, and what doesn't fit together.
    fn lists(&self, slot: u8) -> Vec<String> {
        lists_in(&self.replicas[usize::from(slot)].table)
    }

    /// Lets these copies hear of all commits and apply them. The others get no message.
    fn settle_among(&mut self, slots: &[u8]) {
        for _ in 0..8 {
            self.deliver_if(|to, _| slots.contains(&to));
            self.pass(Duration::from_millis(5));
        }
    }
}

fn lists_in(table: &Table) -> Vec<String> {
    let mut headless: Vec<_> = table.collection_ids().collect();
    let heads = table.scan(&[], None).filter(|it| it.content_type() == Some(CollectionKind::List.content_type()));
    let list = |head: &Stored| {
        let id = head.rows().map(|(id, _)| id);
        headless.retain(|other| Some(*other) != id);
        let list = Collection::read(CollectionKind::List, &head.to_blob(), id.and_then(|id| table.rows(id).cloned()));
        let members = list.map(List::of).map(|it| it.range(0..it.len()).map(|member| char::from(member[0])).collect());
        format!("{}: {}", head.key().as_str(), members.unwrap_or_else(|| "torn".to_owned()))
    };
    let mut lists: Vec<String> = heads.map(list).collect();
    lists.extend(headless.iter().map(|_| "headless".to_owned()));
    lists
}

#[test]
fn pending_rows_that_a_draft_has_borrowed_in_vain_are_made_again() {
    let mut net = Net::with_lists(&[0, 1]);
    for commands in ["RPUSH a f", "LPOP a", "LPOP a 0", "RPUSH a g", "LTRIM a 0 -1", "RPUSH a h"] {
        net.order(0, commands);
    }
    net.settle();
    assert_eq!(net.lists(1), ["a: bcdefgh", "b: vwxyz"]);
}

#[test]
fn a_draft_continues_with_the_rows_of_uncommitted_runs() {
    let run = || {
        let mut net = Net::with_lists(&[0, 1]);
        for commands in ["RPUSH a f; LPOP a", "RENAME a c; RPUSH c g", "LMOVE c b LEFT RIGHT"] {
            net.order(0, commands);
        }
        net.settle();
        net.lists(1)
    };
    assert_eq!(run(), ["b: vwxyzb", "c: cdefg"]);
    assert_ne!(with_broken(Rule::DraftsSeePendingRows, run), run());
}

#[test]
fn whatever_replaces_a_head_drops_its_rows() {
    let in_batch = |net: &mut Net| {
        let part = BatchPart { key: key("0:a"), change: Some(Change::Delete), precondition: Precondition::NONE };
        net.write(0, 1, Operation::Batch(vec![part]));
    };
    let ways: [fn(&mut Net); 8] = [
        |net| net.write(0, 1, put("0:a", "text")),
        |net| net.write(0, 1, delete("0:a")),
        in_batch,
        |net| _ = net.order(0, "PEXPIRE a 20"),
        |net| _ = net.order(0, "LPOP a 5"),
        |net| _ = net.order(0, "RENAME a c; SET c text"),
        |net| _ = net.order(0, "RENAME b a; COPY a b; DEL a"),
        |net| {
            net.set_options(|options| options.evict_in_databases = EvictInDatabases::All);
            net.run(0, |replica, now, out| _ = replica.evict(now, CLOCK, Level::THIRD, key("0:a"), out));
        },
    ];
    for (nth, way) in ways.into_iter().enumerate() {
        let run = || {
            let mut net = Net::with_lists(&[0, 1]);
            way(&mut net);
            net.settle();
            net.lists(1)
        };
        assert_eq!(run(), ["b: vwxyz"], "way {nth}");
        assert_eq!(with_broken(Rule::ReplacedHeadsDropTheirRows, run)[..2], ["b: vwxyz", "headless"], "way {nth}");
    }
}

#[test]
fn a_tap_passes_on_whole_writes_only() {
    let run = || {
        let mut net = Net::with_lists(&[0, 1]);
        let (mut table, mut seen) = (net.replicas[1].table.clone(), Vec::new());
        net.replicas[1].tap_restored(Position::ZERO);
        net.order(0, LARGE_PUSH);
        for _ in 0..100 {
            net.deliver();
            net.pass(SLICE_EVERY);
            net.replicas[1].take_changes(|change| {
                if let crate::replica::Change::Applied { effect, .. } = change {
                    table.apply(net.now, &effect);
                }
            });
            seen.push(table.digest());
        }
        seen.dedup();
        (seen.len(), lists_in(&table))
    };
    assert_eq!(run(), (2, AFTER_LARGE_PUSH.map(str::to_owned).to_vec()));
    assert_ne!(with_broken(Rule::JournalsHaveWholeWrites, run), run());
}

#[test]
fn a_copy_that_was_just_filled_has_no_journal_snapshot_until_it_has_applied_its_tail() {
    let run = || {
        let mut net = with_learner(Net::with_lists(&[0, 1]));
        net.deliver();
        net.order(0, "RPUSH a f");
        net.deliver_if(|to, _| to == 2);
        net.change(|record| (record.in_sync, record.learners) = (set(&[0, 1, 2]), SlotSet::EMPTY));
        net.tell_all();
        let at_first = net.replicas[2].read_journal_snapshot(net.now, true, None).is_some();
        net.settle();
        (at_first, net.replicas[2].read_journal_snapshot(net.now, true, None).is_some())
    };
    assert_eq!(run(), (false, true));
    assert_eq!(with_broken(Rule::JournalSnapshotsAwaitTheFill, run), (true, true));
}

#[test]
fn a_new_primary_that_has_the_delete_of_a_head_has_its_drop() {
    let run = || {
        let mut net = Net::with_lists(&[0, 1]);
        net.set_options(|options| options.prepare_bytes = 1);
        net.write(0, 1, delete("0:a"));
        net.wire.truncate(1);
        net.deliver_if(|to, _| to == 1);
        net.promote(1, &[1]);
        net.tell(1);
        net.lists(1)
    };
    assert_eq!(run(), ["b: vwxyz"]);
    assert_eq!(with_broken(Rule::DropsTravelWithTheirHeads, run), ["b: vwxyz", "headless"]);
}

/// The lists of a learner whose chunk arrives after the effects of `commands`, and was read before them.
fn after_a_late_chunk(commands: &str) -> Vec<String> {
    let mut net = with_learner(Net::with_lists(&[0, 1]));
    let chunk = net.wire.pop_front().expect("a chunk");
    net.order(0, commands);
    net.settle_among(&[0, 1, 2]);
    net.wire.push_back(chunk);
    net.deliver();
    net.lists(2)
}

#[test]
fn a_late_chunk_brings_no_deleted_rows_back() {
    let cases = [
        ("LPOP a", Rule::ScansRememberDeletedRows, &["a: bcde", "b: vwxyz"][..]),
        ("DEL a", Rule::DroppedRowsStayAway, &["b: vwxyz"]),
        ("FLUSHDB; RPUSH a x y z", Rule::ScansRememberFlushes, &["a: xyz"]),
    ];
    for (commands, rule, expected) in cases {
        assert_eq!(after_a_late_chunk(commands), expected);
        assert_ne!(with_broken(rule, || after_a_late_chunk(commands)), expected);
    }
}

#[test]
fn no_draft_reads_a_collection_with_a_row_that_is_known_to_be_rotten() {
    let mut net = Net::with_lists(&[0, 1]);
    let row = net.replicas[0].table.walk(None).map(|stored| stored.key()).find(|key| key.row().is_some());
    net.run(0, |replica, _, out| {
        assert!(replica.rot(&row.expect("it has rows")));
        replica.handle_rotten(replica.table().scrub(None, u64::MAX).rotten, out);
    });
    assert!(!net.order(0, "COPY a c") && net.order(0, "LPOP b"));
    net.settle();
    assert!(net.order(0, "COPY a c"));
    net.settle();
    assert_eq!(net.lists(1), ["a: abcde", "b: wxyz", "c: abcde"]);
}

/// The first of the copies `in_sync` has committed [`LARGE_PUSH`], and applied one slice of it.
fn within_slices(in_sync: &[u8]) -> Net {
    let mut net = Net::with_lists(in_sync);
    net.order(in_sync[0], LARGE_PUSH);
    net.deliver();
    assert_eq!((net.lists(in_sync[0])[0].as_str(), net.replies().len()), ("a: torn", 0));
    net
}

#[test]
fn a_primary_serves_again_after_the_last_slice() {
    let mut net = within_slices(&[0, 1]);
    assert!(!net.replicas[0].is_serving() && with_broken(Rule::SlicesAreNotServed, || net.replicas[0].is_serving()));
    (0..2).for_each(|_| net.pass(SLICE_EVERY));
    assert!(net.replicas[0].is_serving() && matches!(net.replies()[..], [(_, Ok(_))]));
    net.settle();
    assert_eq!([net.lists(0), net.lists(1)], [AFTER_LARGE_PUSH; 2]);
}

#[test]
fn a_slice_has_fewer_rows_if_they_cost_more() {
    let first_slice = |command: &str, before_member: &str| {
        let mut net = Net::with_lists(&[0, 1]);
        net.set_options(|options| options.step_records = 12);
        let before = net.replicas[0].table.row_count();
        net.order(0, &(0..45).fold(command.to_owned(), |line, nth| format!("{line} {before_member}{nth}")));
        net.deliver();
        net.replicas[0].table.row_count() - before
    };
    let long = "x".repeat(2000);
    assert_eq!([first_slice("RPUSH c", ""), first_slice("ZADD c", "1 "), first_slice("RPUSH c", &long)], [45, 12, 6]);
}

#[test]
fn a_backup_applies_no_slices_for_messages_and_slices_the_writes_that_have_piled_up() {
    let mut net = within_slices(&[0, 1]);
    // Only the primary's timers run.
    let pass = |net: &mut Net, duration| {
        net.now = net.now + duration;
        net.run(0, |replica, now, out| replica.handle_timeout(now, CLOCK, out));
    };
    (0..2).for_each(|_| pass(&mut net, SLICE_EVERY));
    for nth in 0..20 {
        net.order(0, &format!("MSET x {nth} y {nth}"));
        net.deliver();
    }
    pass(&mut net, Duration::from_millis(5));
    net.deliver();
    assert_eq!(net.lists(1)[0], "a: torn");
    while net.replicas[1].log.applied() != net.replicas[0].log.applied() {
        let before = net.replicas[1].log.applied().seq;
        net.pass(SLICE_EVERY);
        let backup = &net.replicas[1];
        assert!(
            (1..=6).contains(&(backup.log.applied().seq.0 - before.0)),
            "from {before} to {}",
            backup.log.applied()
        );
        let [x, y] = ["0:x", "0:y"].map(|name| backup.table.read(&key(name)).map(|stored| stored.to_blob()));
        assert_eq!(x, y, "a run is applied in part");
    }
    assert_eq!(net.lists(1), AFTER_LARGE_PUSH);
}

#[test]
fn a_primary_that_is_replaced_between_two_slices_has_the_whole_run_when_it_is_called_back() {
    let run = || {
        let mut net = within_slices(&[LATE, SUCCESSOR]);
        net.wire.clear();
        net.promote(SUCCESSOR, &[SUCCESSOR]);
        net.change(|record| record.reserve.complete = set(&[LATE]));
        net.tell(usize::from(LATE));
        net.called_back()
    };
    assert_eq!(run(), AFTER_LARGE_PUSH);
    assert_eq!(with_broken(Rule::PrimariesEndTheirSlices, run)[0], "a: torn");
}

/// The backup [`LATE`] has applied one slice of [`LARGE_PUSH`].
fn with_a_backup_within_slices() -> Net {
    let mut net = within_slices(&[SUCCESSOR, LATE]);
    while net.lists(LATE) == BEFORE {
        net.pass(SLICE_EVERY);
        net.deliver();
    }
    assert_eq!(net.lists(LATE)[0], "a: torn");
    net
}

#[test]
fn a_backup_that_takes_over_between_two_slices_serves_the_whole_run() {
    let mut net = with_a_backup_within_slices();
    net.promote(LATE, &[LATE]);
    net.tell(usize::from(LATE));
    while !net.replicas[usize::from(LATE)].is_serving() {
        net.pass(SLICE_EVERY);
    }
    assert_eq!(net.lists(LATE), AFTER_LARGE_PUSH);
}

#[test]
fn a_backup_that_leaves_between_two_slices_keeps_the_whole_run() {
    let mut net = with_a_backup_within_slices();
    net.change(|record| (record.in_sync, record.reserve.complete) = (set(&[SUCCESSOR]), set(&[LATE])));
    net.tell(usize::from(LATE));
    assert_eq!(net.called_back(), AFTER_LARGE_PUSH);
}

#[test]
fn a_learner_that_begins_between_two_slices_gets_the_whole_run() {
    let mut net = within_slices(&[0, 1]);
    net.change(|record| record.learners = set(&[2]));
    net.tell_all();
    net.settle_among(&[0, 1, 2]);
    assert_eq!(net.lists(2), AFTER_LARGE_PUSH);
}

// ---- salvage --------------------------------------------------------------------------------------------------------

/// A learner has got the heads and the rows of "a" up to "c", and an operator makes it the primary. It has not looked yet.
fn after_a_loss() -> Net {
    let mut net = Net::with_lists(&[0, 1]);
    net.set_options(|options| options.scan_chunk_bytes = 1);
    net = with_learner(net);
    while net.replicas[2].table.walk(None).filter(|stored| stored.key().row().is_some()).count() < 3 {
        let (from, to, message) = net.wire.pop_front().expect("the scan goes on");
        net.message(from.slot.0, to.slot.index(), message);
    }
    net.wire.clear();
    net.change(|record| record.learners = SlotSet::EMPTY);
    net.promote(2, &[2]);
    net.record.epoch = Epoch(10 + Epoch::RECOVERY_GAP);
    net.change(|record| (record.learners, record.counting) = (set(&[3]), set(&[3])));
    net.tell(3);
    net.tell(2);
    net
}

impl Net {
    /// Lets `slot` and `other` finish their work. Returns the lists of `other`, and the keys that `slot` has named.
    fn salvaged(&mut self, slot: u8, other: u8) -> (Vec<String>, Vec<String>) {
        (0..3).for_each(|_| self.settle_among(&[slot, other]));
        let partial =
            self.damage.iter().filter(|(at, damage)| *at == usize::from(slot) && damage.fault == Fault::Partial);
        (self.lists(other), partial.filter_map(|(_, damage)| Some(damage.key.as_ref()?.as_str().to_owned())).collect())
    }
}

fn texts<const N: usize>(texts: [&str; N]) -> Vec<String> {
    texts.map(str::to_owned).into()
}

#[test]
fn after_a_loss_each_collection_that_lacks_rows_is_named_and_keeps_the_others() {
    let run = || after_a_loss().salvaged(2, 3);
    assert_eq!(run(), (texts(["a: abc"]), texts(["a", "b"])));
    assert_eq!(with_broken(Rule::PartialCollectionsAreNamed, run), (texts(["a: torn", "b: torn"]), texts([])));
}

#[test]
fn rows_whose_head_was_lost_are_dropped() {
    let mut net = after_a_loss();
    net.replicas[2].forge(&key("0:a"), None);
    assert_eq!(net.salvaged(2, 3), (texts([]), texts(["b"])));
}

#[test]
fn a_partial_collection_is_found_although_it_moves_to_a_key_that_was_read() {
    let run = || {
        let mut net = after_a_loss();
        net.deliver_if(|to, _| to >= 2);
        net.order(2, "SET 1 text");
        net.deliver_if(|to, _| to >= 2);
        // Three records of the main key space, and that one.
        (0..4).for_each(|_| net.pass(Duration::from_millis(1)));
        net.order(2, "RENAME a 0; PEXPIRE b 9000");
        net.salvaged(2, 3)
    };
    assert_eq!(run(), (texts(["0: abc"]), texts(["0", "b"])));
    assert_eq!(with_broken(Rule::SalvageFollowsMovedHeads, run).0, ["0: torn"]);
}

#[test]
fn the_next_primary_repeats_an_unfinished_salvage() {
    let run = || {
        let mut net = after_a_loss();
        net.deliver_if(|to, _| to >= 2);
        net.change(|record| (record.learners, record.counting) = (set(&[1]), set(&[1])));
        net.promote(3, &[3]);
        net.tell(1);
        net.tell(3);
        net.salvaged(3, 1)
    };
    assert_eq!(run(), (texts(["a: abc"]), texts(["a", "b"])));
    assert_eq!(with_broken(Rule::LearnersInheritTheSalvage, run).0, ["a: torn", "b: torn"]);
}

// ---- the reserve, by seeds ------------------------------------------------------------------------------------------
// The simulator of whole clusters calls a copy back in one seed of several, and rarely in the middle of its refill.

/// One to three commands on three lists, and one that always writes.
fn draw_commands(rng: &mut Rng) -> String {
    let count = 1 + rng.below(3);
    let mut command = |_| {
        let [key, other] = [(); 2].map(|()| ["a", "b", "c"][rng.below(3) as usize]);
        let members = format!(" {}", char::from(b'a' + rng.below(26) as u8)).repeat(1 + rng.below(9) as usize);
        match rng.below(20) {
            0 => "FLUSHDB".to_owned(),
            1 => format!("DEL {key}"),
            2 => format!("RENAME {key} {other}"),
            3 => format!("COPY {key} {other} REPLACE"),
            4 => format!("LTRIM {key} 1 4"),
            5..=7 => format!("LMOVE {key} {other} LEFT RIGHT"),
            8..=10 => format!("RPOP {key} 3"),
            11 | 12 => format!("LSET {key} 1 {}", &members[1..2]),
            _ => format!("RPUSH {key}{members}"),
        }
    };
    (0..count).map(&mut command).collect::<Vec<_>>().join("; ") + "; INCR n"
}

impl Net {
    /// Calls the late copy back, and returns its lists when it serves.
    fn called_back(&mut self) -> Vec<String> {
        self.decide_call_back();
        self.tell(usize::from(LEARNER));
        self.tell(usize::from(LATE));
        for _ in 0..1000 {
            self.deliver_if(|to, _| to == LATE || to == LEARNER);
            if self.replicas[usize::from(LATE)].is_serving() {
                return self.lists(LATE);
            }
            self.pass(SLICE_EVERY);
        }
        panic!("it never serves");
    }

    /// Whether `learner` ends up with the table of `primary`, if nothing gets lost any more.
    fn become_equal(&mut self, primary: u8, learner: u8) -> bool {
        (0..200).any(|_| {
            self.deliver_if(|to, _| [primary, learner, LEARNER].contains(&to));
            self.pass(Duration::from_millis(150));
            let [primary, learner] = [primary, learner].map(|slot| &self.replicas[usize::from(slot)]);
            let is_filled = learner.following.is_filled() && learner.log.applied() == primary.log.tail().last();
            is_filled && learner.table.digest() == primary.table.digest()
        })
    }

    /// Delivers or loses one message for one of `slots`, or lets time pass. Chunks are slow.
    fn stumble(&mut self, slots: &[u8], rng: &mut Rng) {
        match self.wire.pop_front() {
            Some(chunk @ (_, _, Message::ScanChunk { .. })) if rng.below(4) > 0 => self.wire.push_back(chunk),
            Some((from, to, message)) if slots.contains(&to.slot.0) && rng.below(12) > 0 => {
                self.message(from.slot.0, to.slot.index(), message);
            }
            Some(_) => {}
            None => self.pass(Duration::from_millis([5, 150][rng.below(2) as usize])),
        }
        if rng.below(4) == 0 {
            self.pass(SLICE_EVERY);
        }
    }

    /// Lets `slot` order some runs while messages stumble. Returns its lists after each, with the run's request.
    fn order_some(&mut self, slot: u8, slots: &[u8], rng: &mut Rng) -> Vec<(u64, Vec<String>)> {
        let mut states = Vec::new();
        for _ in 0..rng.below(60) {
            let primary = &self.replicas[usize::from(slot)];
            if primary.check_writable().is_ok() && rng.below(8) == 0 {
                let request = primary.next_collection_number();
                self.order(slot, &draw_commands(rng));
                states.push((request, self.newest_lists(slot)));
            }
            self.stumble(slots, rng);
        }
        states
    }

    /// The lists of a copy with all that it has ordered or received.
    fn newest_lists(&self, slot: u8) -> Vec<String> {
        lists_in(&self.replicas[usize::from(slot)].clone().take_copy().expect("it has a copy").table)
    }
}

/// A copy leaves the in-sync set at any moment, and may be refilled once or twice. It stops at any moment of that. Returns the
/// lists after the last acknowledged run and after each later one.
fn in_the_middle_of_a_refill(seed: u64) -> (Net, Vec<Vec<String>>) {
    let rng = &mut Rng::new(seed);
    let in_sync = [&[LATE, SUCCESSOR][..], &[THIRD, LATE, SUCCESSOR]][rng.below(2) as usize];
    let mut net = Net::with_lists(in_sync);
    let (chunk_bytes, prepare_bytes) = (1 + rng.below(600) as usize, 1 + rng.below(2000) as usize);
    net.set_options(|options| (options.scan_chunk_bytes, options.prepare_bytes) = (chunk_bytes, prepare_bytes));
    let mut states = vec![(0, net.lists(LATE))];
    states.extend(net.order_some(in_sync[0], in_sync, rng));
    let counting = [LEARNER, LEARNER, LATE][rng.below(3) as usize];
    net.fail_over(counting);
    let mut slots = vec![SUCCESSOR, counting];
    for _ in 0..=rng.below(3) {
        states.extend(net.order_some(SUCCESSOR, &slots, rng));
        let is_refilled = net.record.learners.contains(Slot(LATE));
        if counting == LEARNER {
            net.change(|record| record.learners = if is_refilled { set(&[LEARNER]) } else { set(&[LEARNER, LATE]) });
            [LATE, LEARNER, SUCCESSOR].iter().for_each(|slot| net.tell(usize::from(*slot)));
            slots.push(LATE);
        }
    }
    let is_acknowledged = |(request, _): &(u64, _)| net.replies.iter().any(|it| it.0 == *request && it.1.is_ok());
    let acknowledged = states.iter().rposition(is_acknowledged).unwrap_or(0);
    (net, states.into_iter().skip(acknowledged).map(|(_, lists)| lists).collect())
}

/// Whether the late copy has a whole run when it is called back. If it isn't, whether its refill makes it equal.
fn ends_well(seed: u64) -> bool {
    let (mut net, states) = in_the_middle_of_a_refill(seed);
    if seed.is_multiple_of(2) && net.record.learners.contains(Slot(LATE)) {
        return net.become_equal(SUCCESSOR, LATE);
    }
    states.contains(&net.called_back()) && net.become_equal(LATE, LEARNER)
}

#[test]
fn a_late_copy_ends_with_whole_runs_at_whatever_moment_it_is_called_back_or_refilled() {
    let seeds = std::env::var("JUMPGATE_REPLICA_SEEDS").map_or(300, |seeds| seeds.parse().expect("a number"));
    assert_eq!((0..seeds).find(|seed| !ends_well(*seed)), None);
    for rule in [Rule::DroppedRowsStayAway, Rule::ScansRememberDeletedRows] {
        assert!(!with_broken(rule, || (0..300).all(ends_well)), "{rule:?}");
    }
}
