//! Explores everything that can happen to one small partition, by the rules under "Copies" in `docs/internals/protocol.md`.
//!
//! The simulator takes random runs. This test takes every run within a bound. Three nodes use the real state machines:
//! a [`Replica`] each, and one [`ControlState`], whose entries they learn as late as they like. After the partition has
//! settled, there are two writes on any node that serves, and as many deaths, evictions and in-sync changes as the
//! bound allows. Each step is one of these:
//!
//! | step | is |
//! |---|---|
//! | deliver | any message under way arrives, perhaps before earlier ones |
//! | tell | a node learns the next entry of the control log, or skips to a later one |
//! | write | a client's write begins on a node that serves, even if it was replaced as primary |
//! | down | a copy is declared down. It may be alive and continue; a dead one just does nothing more |
//! | unresponsive | the primary takes a copy for unresponsive and proposes its eviction |
//! | change | the control log applies or refuses a proposed in-sync change, now or later |
//! | ring | a node's clock advances by a second, and it does what is due (in the larger bound) |
//!
//! The search is breadth first, so it finds the shortest error first. Two states are equal if the `Debug` forms of all
//! machines and messages have the same hash of 128 bits. No state is left out or simplified.
//!
//! Left out: leases (the primary of the newest record answers reads), restarts, expiry, comparison of copies.
//!
//! `cargo test --release -p jumpgate-sim larger_bounds -- --ignored --nocapture` explores more, for a quarter of an hour.

use std::collections::{HashSet, VecDeque};
use std::fmt::{self, Debug, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant as WallClock};

use jumpgate_core::control::{Command, ControlState, Settings};
use jumpgate_core::replica::{Message, Output, Replica, ReplicaOptions};
use jumpgate_types::api::{Key, Operation, Precondition, PutMode, Response};
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::base::{
    Blob, InSyncChange, Incarnation, Instant, LogIndex, NodeId, PartitionId, PartitionRecord, RequestId, Slot, SlotSet,
    Version,
};
use xxhash_rust::xxh3::Xxh3;

const NODES: usize = 3;
const PARTITION: PartitionId = PartitionId(0);

/// The bound of a search.
#[derive(Clone, Copy, Debug)]
struct Bound {
    replicas: u8,
    min_copies: u8,
    writes: u8,
    deaths: u8,
    mutes: u8,
    changes: u8,
    rings: u8,
}

const NOTHING: Bound = Bound { replicas: 2, min_copies: 2, writes: 0, deaths: 0, mutes: 0, changes: 0, rings: 0 };
/// Two copies on three nodes. Writes need both, so after a death a learner counts, is filled, and becomes in-sync.
const TWO_COPIES: Bound = Bound { writes: 2, deaths: 1, changes: 1, ..NOTHING };
/// The same, but first a copy is evicted. Learners come and go while the primary learns only some records.
const EVICTED: Bound = Bound { writes: 1, deaths: 1, mutes: 1, changes: 2, ..NOTHING };
/// Three copies, of which one is enough. A primary dies, and the others have all or some of its effects.
const THREE_COPIES: Bound = Bound { replicas: 3, min_copies: 1, writes: 2, deaths: 1, ..NOTHING };
/// The same, but one copy is evicted, filled again, and returns.
const COMING_BACK: Bound = Bound { replicas: 3, min_copies: 1, writes: 1, mutes: 1, changes: 2, ..NOTHING };

/// The hash of a `Debug` form, without creating the text.
fn print_of(value: &impl Debug) -> u128 {
    struct Sink(Xxh3);
    impl fmt::Write for Sink {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            self.0.update(text.as_bytes());
            Ok(())
        }
    }
    let mut sink = Sink(Xxh3::new());
    write!(sink, "{value:?}").expect("a hash takes everything");
    sink.0.digest128()
}

/// An unchanging value with its hash.
#[derive(Clone)]
struct Known<T>(Arc<T>, u128);

impl<T: Debug> Debug for Known<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl<T: Debug> Known<T> {
    fn of(value: T) -> Self {
        let print = print_of(&value);
        Self(Arc::new(value), print)
    }
}

#[derive(Clone)]
struct Node {
    replica: Known<Replica>,
    /// The entries of the control log that it knows.
    seen: usize,
    now: Instant,
}

#[derive(Clone)]
struct State {
    nodes: Vec<Node>,
    log: Vec<Known<ControlState>>,
    /// The messages under way, with sender and receiver, in no order.
    letters: Vec<(Slot, Slot, Known<Message>)>,
    proposals: Vec<InSyncChange>,
    /// The versions of acknowledged writes.
    acked: Vec<Version>,
    /// The highest acknowledged version when each write began.
    begun: Vec<Version>,
    left: Bound,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Deliver(usize),
    Tell(usize, usize),
    Write(usize),
    Down(Slot),
    Unresponsive(usize, Slot),
    Change(usize),
    Ring(usize),
}

fn key() -> Key {
    "k".parse().expect("a key")
}

fn node_id(slot: usize) -> NodeId {
    NodeId::new(Slot(slot as u8), Incarnation(slot as u128 + 1))
}

impl State {
    /// A founded cluster whose partition serves.
    fn settled(bound: Bound) -> Self {
        let mut control = ControlState::default();
        let settings = Settings { partitions: 1, replicas: bound.replicas, min_copies: bound.min_copies };
        let founders = (0..NODES).map(node_id).collect();
        control.apply(LogIndex(1), &Command::Found { settings, slots: SlotSet::first(NODES), founders });
        let nodes = (0..NODES).map(|slot| {
            let options = ReplicaOptions { min_copies: bound.min_copies, ..ReplicaOptions::new(node_id(slot)) };
            let replica = Known::of(Replica::new(PARTITION, &Arc::new(options)));
            Node { replica, seen: 0, now: Instant(1_000_000_000) }
        });
        let (nodes, log) = (nodes.collect(), vec![Known::of(control)]);
        let (letters, proposals, acked, begun) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let mut state = Self { nodes, log, letters, proposals, acked, begun, left: bound };
        let quiet =
            |state: &Self| state.steps().into_iter().find(|step| matches!(step, Step::Deliver(_) | Step::Tell(..)));
        while let Some(step) = quiet(&state) {
            state = state.after(step).expect("nothing goes wrong in peace");
        }
        assert!(state.nodes.iter().any(|node| node.replica.0.is_serving()));
        state
    }

    fn record(&self) -> PartitionRecord {
        self.log.last().expect("the cluster was founded").0.table()[0]
    }

    fn print(&self) -> u128 {
        let mut hash = Xxh3::new();
        let mut add = |print: u128| hash.update(&print.to_le_bytes());
        for Node { replica, seen, now } in &self.nodes {
            [replica.1, *seen as u128, u128::from(now.0)].into_iter().for_each(&mut add);
        }
        self.log.iter().for_each(|entry| add(entry.1));
        let mut letters: Vec<u128> = self
            .letters
            .iter()
            .map(|(from, to, letter)| letter.1.wrapping_add(u128::from(from.0) << 64 | u128::from(to.0) << 72))
            .collect();
        letters.sort_unstable();
        letters.into_iter().for_each(&mut add);
        add(print_of(&(&self.proposals, &self.acked, &self.begun, self.left)));
        hash.digest128()
    }

    /// All possible next steps.
    fn steps(&self) -> Vec<Step> {
        let mut steps: Vec<Step> = (0..self.letters.len()).map(Step::Deliver).collect();
        let (record, left) = (self.record(), self.left);
        for (slot, node) in self.nodes.iter().enumerate() {
            steps.extend((node.seen + 1..=self.log.len()).map(|entry| Step::Tell(slot, entry)));
            let replica = &node.replica.0;
            if left.writes > 0 && replica.is_serving() {
                steps.push(Step::Write(slot));
            }
            if left.mutes > 0 && replica.is_primary() {
                let others = replica.record().in_sync.without(Slot(slot as u8));
                steps.extend(others.iter().map(|other| Step::Unresponsive(slot, other)));
            }
            if left.rings > 0 && replica.next_deadline() != Instant::FAR {
                steps.push(Step::Ring(slot));
            }
        }
        if left.deaths > 0 {
            steps.extend(record.members().iter().map(Step::Down));
        }
        if left.changes > 0 {
            steps.extend((0..self.proposals.len()).map(Step::Change));
        }
        steps
    }

    /// The state after a step, or the error that it shows.
    fn after(&self, step: Step) -> Result<Self, String> {
        let mut next = self.clone();
        match step {
            Step::Deliver(nth) => {
                let (from, to, letter) = next.letters.swap_remove(nth);
                let message = letter.0.as_ref().clone();
                next.input(to.index(), |replica, now, out| {
                    replica.handle_message(now, node_id(from.index()), message, out);
                })?;
            }
            Step::Tell(slot, entry) => {
                next.nodes[slot].seen = entry;
                let control = Arc::clone(&next.log[entry - 1].0);
                let nodes: Vec<_> = control.nodes().iter().map(|entry| entry.node).collect();
                next.input(slot, |replica, now, out| replica.handle_record(now, &control.table()[0], &nodes, out))?;
            }
            Step::Write(slot) => {
                next.left.writes -= 1;
                let number = next.begun.len() as u64;
                next.begun.push(next.acked.iter().copied().max().unwrap_or_default());
                let (mode, precondition) = (PutMode::Upsert, Precondition::NONE);
                let value = Blob::from(format!("write {number}").into_bytes());
                let put = Operation::Put { key: key(), value, content_type: None, ttl_ms: None, mode, precondition };
                next.input(slot, |replica, now, out| replica.handle_write(now, 1, RequestId(number), put, out))?;
            }
            Step::Down(slot) => {
                next.left.deaths -= 1;
                let witnesses = SlotSet::first(NODES).without(slot);
                next.decide(&Command::NodeDown { node: node_id(slot.index()), witnesses });
            }
            Step::Unresponsive(slot, other) => {
                next.left.mutes -= 1;
                next.input(slot, |replica, now, out| {
                    replica.handle_unresponsive(now, SlotSet::EMPTY.with(other), out)
                })?;
            }
            Step::Change(nth) => {
                let proposal = next.proposals.remove(nth);
                if next.decide(&Command::ChangeInSync(vec![proposal])) {
                    next.left.changes -= 1;
                }
            }
            Step::Ring(slot) => {
                next.left.rings -= 1;
                next.nodes[slot].now = next.nodes[slot].now + Duration::from_secs(1);
                next.input(slot, |replica, now, out| replica.handle_timeout(now, 1, out))?;
            }
        }
        next.check()?;
        Ok(next)
    }

    /// Adds an entry to the control log, if it changes anything.
    fn decide(&mut self, command: &Command) -> bool {
        let mut control = self.log.last().expect("the cluster was founded").0.as_ref().clone();
        let changes = control.apply(LogIndex(self.log.len() as u64 + 1), command);
        if changes {
            self.log.push(Known::of(control));
        }
        changes
    }

    fn input(&mut self, slot: usize, act: impl FnOnce(&mut Replica, Instant, &mut Vec<Output>)) -> Result<(), String> {
        let (mut out, mut replica) = (Vec::new(), self.nodes[slot].replica.0.as_ref().clone());
        act(&mut replica, self.nodes[slot].now, &mut out);
        replica.flush(self.nodes[slot].now, &mut out);
        replica.check_invariants();
        self.nodes[slot].replica = Known::of(replica);
        for output in out {
            match output {
                Output::Send { to, message } => self.letters.push((Slot(slot as u8), to.slot, Known::of(message))),
                Output::Propose(proposal) if !self.proposals.contains(&proposal) => self.proposals.push(proposal),
                Output::Reply { request, result: Ok(Response::Written { version, copies, .. }) } => {
                    self.on_acknowledged(slot, self.begun[request.0 as usize], version, copies)?;
                }
                Output::Propose(_) | Output::Reply { .. } => {}
                Output::Verified | Output::Damage(_) => unreachable!("no copies are compared here"),
            }
        }
        Ok(())
    }

    fn on_acknowledged(&mut self, slot: usize, begun: Version, version: Version, copies: u8) -> Result<(), String> {
        if self.acked.contains(&version) || version <= begun {
            return Err(format!("version {version} was given after {begun}, and {:?}", self.acked));
        }
        self.acked.push(version);
        if copies < self.left.min_copies {
            return Err(format!("version {version} was acknowledged with {copies} copies"));
        }
        // By an older record, a copy may count that is gone since.
        let (known, newest) = (*self.nodes[slot].replica.0.record(), self.record());
        let needed = if known == newest { known.in_sync.union(known.counting) } else { SlotSet::EMPTY };
        match needed.iter().find(|slot| self.newest(slot.index()) < version) {
            Some(slot) => Err(format!("version {version} was acknowledged, and {slot}, which counts, lacks it")),
            None => Ok(()),
        }
    }

    /// The newest version of the key on a node, committed or not.
    fn newest(&self, slot: usize) -> Version {
        let Node { replica, now, .. } = &self.nodes[slot];
        let stored = Replica::scans(&[&replica.0], *now, b"", None).into_iter().flatten();
        let stored = stored.map(|stored| stored.version()).max();
        let uncommitted = replica.0.uncommitted_records(*now);
        let uncommitted = uncommitted.into_values().flatten().map(|stored| stored.version()).max();
        stored.max(uncommitted).unwrap_or_default()
    }

    /// Checks what must always hold.
    fn check(&self) -> Result<(), String> {
        let (record, acked) = (self.record(), self.acked.iter().copied().max().unwrap_or_default());
        for slot in record.in_sync.iter() {
            let newest = self.newest(slot.index());
            if newest < acked {
                return Err(format!("{acked} was acknowledged, and {slot}, which is in sync, has {newest}"));
            }
            let member = &self.nodes[slot.index()].replica.0;
            for (other, node) in self.nodes.iter().enumerate() {
                let applied = node.replica.0.status().applied;
                if !member.holds(applied) {
                    return Err(format!("{applied} is committed at n{other}, and {slot}, which is in sync, lacks it"));
                }
            }
        }
        let Some(primary) = record.primary else { return Ok(()) };
        let Node { replica, now, .. } = &self.nodes[primary.index()];
        if replica.0.status().epoch == record.epoch
            && let Ok(value) = replica.0.read(*now, &key())
        {
            let read = value.map_or(Version::ZERO, |value| value.version);
            if read < acked {
                return Err(format!("{primary} reads {read}, and {acked} was acknowledged"));
            }
        }
        Ok(())
    }
}

/// The result of a search.
#[derive(Debug, Default)]
struct Explored {
    states: usize,
    steps: usize,
    depth: usize,
    /// States in which all writes were acknowledged, another node served, or a learner became in-sync.
    all_acked: usize,
    promoted: usize,
    admitted: usize,
    /// The first error, and the steps that led to it.
    wrong: Option<(String, Vec<Step>)>,
}

/// Explores all reachable states, or stops at the first error.
fn explore(first: State) -> Explored {
    let bound = first.left;
    let (epoch, mut explored) = (first.record().epoch, Explored::default());
    let mut known = HashSet::from([first.print()]);
    // How each state was reached: the previous state and the step.
    let mut ways: Vec<(usize, Step)> = vec![(0, Step::Ring(0))];
    let mut queue = VecDeque::from([(first, 0, 0)]);
    while let Some((state, place, depth)) = queue.pop_front() {
        explored.states += 1;
        explored.depth = depth;
        let (is_acked, record) = (state.acked.len() == usize::from(bound.writes), state.record());
        let is_promoted = record.epoch != epoch
            && record.primary.is_some_and(|slot| {
                let replica = &state.nodes[slot.index()].replica.0;
                replica.is_serving() && replica.status().epoch == record.epoch
            });
        explored.all_acked += usize::from(is_acked);
        explored.promoted += usize::from(is_promoted);
        explored.admitted += usize::from(state.left.changes < bound.changes && record.learners.is_empty());
        for step in state.steps() {
            explored.steps += 1;
            let next = catch_unwind(AssertUnwindSafe(|| state.after(step)));
            let next = next.unwrap_or_else(|panic| {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                Err(format!("an assertion: {}", text.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default()))
            });
            let next = match next {
                Ok(next) => next,
                Err(wrong) => {
                    let mut steps = vec![step];
                    let mut at = place;
                    while at != 0 {
                        steps.push(ways[at].1);
                        at = ways[at].0;
                    }
                    steps.reverse();
                    explored.wrong = Some((wrong, steps));
                    return explored;
                }
            };
            if known.insert(next.print()) {
                ways.push((place, step));
                queue.push_back((next, ways.len() - 1, depth + 1));
            }
        }
    }
    explored
}

/// The result of each of these steps, as text.
fn story(bound: Bound, steps: &[Step]) -> String {
    let mut state = State::settled(bound);
    let mut story = String::new();
    for step in steps {
        let what = match *step {
            Step::Deliver(nth) => format!("{:?}", state.letters[nth]),
            Step::Change(nth) => format!("{:?}", state.proposals[nth]),
            _ => String::new(),
        };
        let next = catch_unwind(AssertUnwindSafe(|| state.after(*step)));
        let _ = writeln!(story, "{step:?} {what}");
        let Ok(Ok(next)) = next else { break };
        state = next;
        let _ = writeln!(story, "    {:?}", state.record());
        for node in &state.nodes {
            let _ = writeln!(story, "    {:?}", node.replica.0.status());
        }
    }
    story
}

/// Explores everything. There must be no error, and the interesting states must occur.
fn report(name: &str, bound: Bound) {
    let begin = WallClock::now();
    let explored = explore(State::settled(bound));
    let Explored { states, steps, depth, all_acked, promoted, admitted, .. } = explored;
    eprintln!(
        "{name}: {states} states by {steps} steps, {depth} deep, in {:.1?}; all acknowledged in {all_acked}, another primary \
         in {promoted}, a learner let in in {admitted}",
        begin.elapsed()
    );
    if let Some((wrong, steps)) = &explored.wrong {
        panic!("{name}: {}\n{wrong}", story(bound, steps));
    }
    assert!(all_acked > 0, "no write was ever acknowledged");
    assert!(bound.deaths == 0 || promoted > 0, "no copy ever became primary");
    assert!(bound.changes == 0 || admitted > 0, "no learner was ever let in");
}

#[test]
fn two_copies_and_a_learner_that_counts() {
    report("two copies", TWO_COPIES);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn three_copies_and_a_primary_that_dies() {
    report("three copies", THREE_COPIES);
}

#[test]
fn a_member_that_is_evicted_and_comes_back() {
    report("coming back", COMING_BACK);
}

/// It is a test only with `--release`: otherwise `--include-ignored` would take hours.
#[cfg_attr(not(debug_assertions), test, ignore = "takes a quarter of an hour")]
#[cfg_attr(debug_assertions, expect(dead_code))]
fn larger_bounds() {
    report("two copies, one evicted", EVICTED);
    report("two copies, two deaths", Bound { deaths: 2, changes: 2, ..TWO_COPIES });
    report("three copies, one evicted", Bound { deaths: 1, changes: 1, ..COMING_BACK });
    report("two copies, with clocks", Bound { rings: 1, ..TWO_COPIES });
}

/// Broken rules that the search notices, each with the smallest bound that shows it.
const BROKEN: [(Rule, Bound); 9] = [
    (Rule::AckAfterCopies, TWO_COPIES),
    (Rule::CountingLearnersAck, TWO_COPIES),
    (Rule::LearnersFinishTheirScan, TWO_COPIES),
    (Rule::VersionsRise, TWO_COPIES),
    (Rule::ServeAfterEpochStart, THREE_COPIES),
    (Rule::HistoriesMatchByEpoch, THREE_COPIES),
    (Rule::EffectsMatchTheHistory, THREE_COPIES),
    (Rule::ProposedCopiesAck, Bound { writes: 2, ..COMING_BACK }),
    (Rule::EvictedCopiesAckUntilCommitted, COMING_BACK),
];

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn broken_rules_are_found() {
    let mut missed: Vec<Rule> = Vec::new();
    for (rule, bound) in BROKEN {
        let settled = State::settled(bound);
        let explored = with_broken(rule, || explore(settled));
        let Some((wrong, steps)) = explored.wrong else {
            missed.push(rule);
            continue;
        };
        eprintln!("{rule:?}: {wrong}; {} steps, after {} states", steps.len(), explored.states);
    }
    assert!(missed.is_empty(), "not found: {missed:?}");
}
