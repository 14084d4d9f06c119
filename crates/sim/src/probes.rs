//! Probes: scripted faults whose expected result must come about within a time limit.
//!
//! Each probe begins with a complete and quiet cluster, so that nothing else can cause its result.

mod calling_back;
mod demoting;
mod draining;
mod expelling;
mod forcing;
mod stalling;
mod stopping;
mod viewing;

use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_core::raft::Raft;
use jumpgate_types::api::{AdminAction, Key, Request};
use jumpgate_types::base::{PartitionId, PartitionRecord, Rng, Slot, SlotSet, Term};

use super::network::Cut;
use super::requests::node_name;
use super::scenario::put;
use super::world::{Answer, World};

/// How soon another node must lead if the leader can't. An election takes a fifth of a second. The rest is for times
/// that have adapted.
const ELECTED_WITHIN: Duration = Duration::from_secs(3);
/// How long a probe waits for a failover or an answer. Silent nodes still have their votes then.
const PATIENCE: Duration = Duration::from_secs(1);
/// How long it waits for a complete cluster, so that the next fault doesn't count on one in vain.
const WHOLE_WITHIN: Duration = Duration::from_secs(20);
/// The steps of [`run_closely`]. A new copy is in sync within some milliseconds.
const STEP: Duration = Duration::from_micros(250);

/// The kinds of probes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probe {
    /// A leader that is completely cut off steps down, and another node leads.
    LostLeader,
    /// The same if only its datagrams are lost.
    LeaderWithoutPulse,
    /// The leader's datagrams are lost, and its entries arrive but get no answer. What it has appended before it steps
    /// down is in its successor's log.
    LeaderWithoutAnswers,
    /// A leader that is heard but hears no node steps down. Otherwise no other node would ever campaign.
    DeafLeader,
    /// A leader that isn't heard is replaced.
    MuteLeader,
    /// A leader whose entries don't arrive steps down, even if its heartbeats do.
    LeaderWithoutStream,
    /// A paused leader is replaced. A follower that hears only this leader answers an old heartbeat just when it
    /// continues. No read may be wrong.
    SleepingLeader,
    /// Two leaders are lost one after the other, and the first returns when the second is lost. Its log has entries
    /// that the third leader has replaced.
    LeadersInTurn,
    /// The leader and one follower don't hear each other, and all others hear both. No other node may become leader
    /// because of that.
    Bridge,
    /// A follower that returns after it was cut off doesn't disturb the cluster.
    LostFollower,
    /// A follower with a dead stream plane, in both directions or only towards the leader, is declared down although
    /// its pulse is good.
    FollowerWithoutStream,
    /// A primary that can send on the stream plane and not receive takes healthy nodes for dead. They must get its
    /// partitions.
    DeafPrimary,
    /// One copy of a record is damaged. It is repaired within two sync intervals.
    Corruption,
    /// A follower that hears the leader and isn't heard doesn't disturb the cluster, nor does one that hears no node.
    HalfLostFollower,
    /// Followers that were silent until they lost their votes get them back when they return in the same term. Of three
    /// nodes, an absent one keeps its vote and makes up for another one that restarts.
    Demotion,
    /// A node is drained, and soon holds nothing.
    Drain,
    /// The same with long times. While the node gives its partitions away, it learns late of decisions, and leadership
    /// may be transferred.
    DrainDisturbed,
    /// Viewers of the feed disconnect and return. They see every change, whatever happens meanwhile.
    Viewers,
    /// A majority is lost at once, and the survivors continue by force.
    Recover,
    /// A copy with uncommitted batches is cut off, its successor dies, and it is called back. No batch is torn.
    CallBack,
    /// A backup is expelled, doesn't hear of it, and still has its lease. It returns no old value.
    OutdatedBackup,
    /// A primary reaches no node but the leader. Its copies don't replace each other as fast as the log can.
    UnreachableCopies,
    /// The proposal of a filled learner arrives after that has restarted. The empty process isn't taken for in sync.
    LateProposal,
    /// The writes of a primary arrive after it was replaced. No copy takes them.
    LateWrites,
    /// A node is told to stop. It is let go, and no partition fails over.
    Stop,
    /// The nodes of an earlier release are stopped like this and replaced, and the level rises. It isn't drawn, because
    /// only some seeds have such nodes.
    Upgrade,
}

const ALL: [Probe; 26] = [
    Probe::LostLeader,
    Probe::LeaderWithoutPulse,
    Probe::LeaderWithoutAnswers,
    Probe::DeafLeader,
    Probe::MuteLeader,
    Probe::LeaderWithoutStream,
    Probe::SleepingLeader,
    Probe::LeadersInTurn,
    Probe::Bridge,
    Probe::LostFollower,
    Probe::HalfLostFollower,
    Probe::FollowerWithoutStream,
    Probe::DeafPrimary,
    Probe::Demotion,
    Probe::Drain,
    Probe::DrainDisturbed,
    Probe::Viewers,
    Probe::Recover,
    Probe::Corruption,
    Probe::OutdatedBackup,
    Probe::UnreachableCopies,
    Probe::LateProposal,
    Probe::LateWrites,
    Probe::Stop,
    // Twice, because it has many variants.
    Probe::CallBack,
    Probe::CallBack,
];

impl Probe {
    pub(super) fn draw(rng: &mut Rng, nodes: usize) -> Self {
        let probe = ALL[rng.below(ALL.len() as u64) as usize];
        match probe {
            // If the leader and one other node can't vote, too few are left to elect another leader.
            Self::LeaderWithoutStream if nodes < 4 => Self::DeafLeader,
            Self::SleepingLeader if nodes < 5 => Self::DeafLeader,
            // The leader needs a majority without the primary and the restarted node.
            Self::LateProposal if nodes < 5 => Self::OutdatedBackup,
            // The leader is one of the primary's two others, and it is reached.
            Self::UnreachableCopies if nodes < 4 => Self::Stop,
            probe => probe,
        }
    }

    /// Runs the probe on a complete and quiet cluster. Returns false if there is no leader.
    pub(super) fn run(self, world: &mut World, rng: &mut Rng) -> bool {
        let Some(leader) = world.leader() else { return false };
        world.note(|| format!("probe {self:?}, {leader} leads"));
        let nodes = world.options.nodes as u8;
        let other = world.draw_other(rng, leader);
        let others: Vec<Slot> = (0..nodes).map(Slot).filter(|slot| *slot != leader).collect();
        let one_way = |from, to| Cut { from, to, pulse: true, stream: true };
        match self {
            Self::LostLeader => world.network.isolate(leader, true, true),
            Self::LeaderWithoutPulse => world.network.isolate(leader, true, false),
            Self::LeaderWithoutAnswers => {
                world.network.isolate(leader, true, false);
                let answers = others.iter().map(|other| Cut { from: *other, to: leader, pulse: false, stream: true });
                world.network.cuts.extend(answers);
            }
            Self::DeafLeader => world.network.cuts.extend(others.iter().map(|other| one_way(*other, leader))),
            Self::MuteLeader => world.network.cuts.extend(others.iter().map(|other| one_way(leader, *other))),
            Self::LeaderWithoutStream => {
                world.network.isolate(leader, false, true);
                // The leader proposes the paused node's death. This is the entry that waits.
                world.pause(other, Duration::from_millis(400));
            }
            Self::SleepingLeader => return sleep(world, rng, leader, other),
            Self::LeadersInTurn => return self.lose_leaders(world, rng, leader, other),
            Self::FollowerWithoutStream => return self.lose_stream(world, rng, leader, other),
            Self::DeafPrimary => return self.deafen(world, rng),
            Self::Drain | Self::DrainDisturbed => return draining::drain(self, world, rng, leader, other),
            Self::Demotion => return demoting::demote(world, rng, leader, other),
            Self::Viewers => return viewing::view(world, rng),
            Self::Recover => return forcing::recover(world, rng),
            Self::CallBack => return calling_back::call_back(world, rng),
            Self::OutdatedBackup => return expelling::outdate_backup(world, rng, leader),
            Self::UnreachableCopies => return expelling::cut_off_copies(world, leader, other),
            Self::LateProposal => return stalling::stall_proposal(world, rng, leader),
            Self::LateWrites => return stalling::stall_writes(world, rng),
            Self::Stop => return stopping::restart(self, world, if rng.below(2) == 0 { leader } else { other }),
            Self::Upgrade => return stopping::upgrade(world),
            Self::Corruption => return world.probe_decay(rng),
            Self::LostFollower | Self::HalfLostFollower | Self::Bridge => {
                return self.lose_follower(world, rng, leader, other);
            }
        }
        if matches!(self, Self::LostLeader | Self::DeafLeader | Self::LeaderWithoutPulse | Self::LeaderWithoutAnswers) {
            self.expect_step_down(world, leader);
        }
        let has_another = |world: &World| world.leader().is_some_and(|slot| slot != leader);
        // A node that was paused waits longer and votes late. The leader waits longer each time before it campaigns
        // again.
        let within = if self == Self::LeaderWithoutStream { ELECTED_WITHIN * 3 } else { ELECTED_WITHIN };
        if !world.run_until(within, has_another) && !world.is_broken() {
            world.complain(format!("{self:?}: no other node leads within {within:?}"));
        }
        if matches!(self, Self::LeaderWithoutPulse | Self::LeaderWithoutAnswers) {
            self.expect_up(world, &others);
        }
        // If it doesn't hear of its successor, it notices by itself that it has lost its quorum.
        let leads_on = |world: &World| {
            let raft = world.node(leader).and_then(|node| node.control().raft());
            raft.is_some_and(|raft| raft.is_leader())
        };
        if !world.run_until(Duration::from_secs(1), |world| !leads_on(world)) && !world.is_broken() {
            world.complain(format!("{self:?}: {leader} still takes itself for the leader"));
        }
        world.network.calm();
        true
    }

    /// A leader that hears no node must not declare the healthy others down before it steps down.
    fn expect_up(self, world: &mut World, others: &[Slot]) {
        let is_down = |world: &World| {
            let view = world.leader().and_then(|slot| world.node(slot)).map(|node| node.view())?;
            others.iter().copied().find(|slot| !view.up.contains(*slot))
        };
        // The successor needs this time to commit the earlier leader's entries.
        if world.run_until(Duration::from_millis(100), |world| is_down(world).is_some())
            && !world.is_broken()
            && let Some(down) = is_down(world)
        {
            world.complain(format!("{self:?}: {down} was declared down, and it was healthy"));
        }
    }

    fn lose_stream(self, world: &mut World, rng: &mut Rng, leader: Slot, follower: Slot) -> bool {
        match rng.below(2) {
            0 => world.network.isolate(follower, false, true),
            _ => world.network.cuts.push(Cut { from: follower, to: leader, pulse: false, stream: true }),
        }
        let is_down = |world: &World| {
            let led = world.leader().and_then(|slot| world.node(slot)).map(|node| node.view());
            led.is_some_and(|view| !view.up.contains(follower))
        };
        if !run_within_timeouts(world, leader, is_down) {
            world.complain(format!("{self:?}: {leader} leads and {follower} is not declared down"));
        }
        world.network.calm();
        true
    }

    /// On slow links the times are long. So a primary evicts others before it is itself declared down.
    fn deafen(self, world: &mut World, rng: &mut Rng) -> bool {
        widen(world);
        let Some(leader) = world.leader() else { return false };
        let nodes = world.options.nodes as u8;
        let deaf = world.draw_other(rng, leader);
        let others = (0..nodes).map(Slot).filter(|slot| *slot != deaf);
        world.network.cuts.extend(others.map(|from| Cut { from, to: deaf, pulse: false, stream: true }));
        // It accepts writes, and no acks for them arrive.
        for nth in 0..40 {
            let _ = world.submit(deaf, put(&format!("probe-{nth}"), "written by the deaf one"));
        }
        let has_moved = |world: &World| {
            let view = world.leader().and_then(|slot| world.node(slot)).map(|node| node.view());
            view.is_some_and(|view| {
                view.table.iter().all(|record| record.is_lost() || record.primary.is_some_and(|slot| slot != deaf))
            })
        };
        if !run_within_timeouts(world, leader, has_moved) {
            world.complain(format!("{self:?}: {deaf} hears no node, and no other node serves its partitions"));
        }
        world.network.calm();
        true
    }

    fn lose_leaders(self, world: &mut World, rng: &mut Rng, first: Slot, other: Slot) -> bool {
        let mut lost = first;
        for _ in 0..2 {
            world.network.calm();
            world.network.isolate(lost, true, true);
            if lost == first && rng.below(2) == 0 {
                // An entry that no other node gets.
                world.admin(first, AdminAction::Drain { node: node_name(other) });
                match deafen_successor(world, first) {
                    Some(second) => lost = second,
                    None if world.is_broken() => {}
                    None => world.complain(format!("{self:?}: no other node leads within {ELECTED_WITHIN:?}")),
                }
                continue;
            }
            let has_another = |world: &World| world.leader().is_some_and(|slot| slot != lost);
            if !world.run_until(ELECTED_WITHIN, has_another) && !world.is_broken() {
                world.complain(format!("{self:?}: no other node leads within {ELECTED_WITHIN:?}"));
            }
            let time = rng.duration(Duration::from_millis(150));
            world.run(time);
            lost = world.leader().unwrap_or(lost);
        }
        world.network.calm();
        true
    }

    /// A leader without answers from a quorum must notice this by itself.
    fn expect_step_down(self, world: &mut World, leader: Slot) {
        let Some(raft) = world.node(leader).and_then(|node| node.control().raft()) else { return };
        let (mut promise, term) = (raft.timing().election, raft.term());
        let leads_on = |world: &World| {
            let raft = world.node(leader).and_then(|node| node.control().raft())?;
            (raft.is_leader() && raft.term() == term).then(|| raft.timing().election)
        };
        world.run(promise * 3 / 2);
        // Earlier faults may have lengthened its times.
        while let Some(now) = leads_on(world).filter(|now| *now > promise) {
            promise = now;
            world.run(promise * 3 / 2);
        }
        if leads_on(world).is_some() && !world.is_broken() {
            world.complain(format!("{self:?}: {leader} gets no answers and still takes itself for the leader"));
        }
    }

    fn lose_follower(self, world: &mut World, rng: &mut Rng, leader: Slot, follower: Slot) -> bool {
        let before = term(world, leader);
        match self {
            Self::HalfLostFollower => {
                let is_deaf = rng.below(2) == 0;
                let cut = |other| {
                    let (from, to) = if is_deaf { (other, follower) } else { (follower, other) };
                    Cut { from, to, pulse: true, stream: true }
                };
                let others = (0..world.options.nodes).map(|slot| Slot(slot as u8)).filter(|slot| *slot != follower);
                world.network.cuts.extend(others.map(cut));
            }
            Self::Bridge => world.network.cut_both_ways(leader, follower, true, true),
            _ => world.network.isolate(follower, true, true),
        }
        let time = Duration::from_millis(200) + rng.duration(Duration::from_millis(600));
        // It keeps accepting writes for its partitions, as long as it may.
        let end = world.now + time;
        keep_writing(world, follower, "written by the lost one", 40, Duration::from_millis(5));
        world.run(end.since(world.now));
        world.network.calm();
        world.run(Duration::from_millis(400));
        let after = term(world, leader);
        if (before, Some(leader)) != (after, world.leader()) && !world.is_broken() {
            let now = world.leader();
            world.complain(format!(
                "{self:?}: {follower} was cut off for {time:?} and unseated {leader} of term {before:?}: now {now:?} leads, term {after:?}"
            ));
        }
        true
    }
}

/// Waits for the leader after `lost`, and lets its first entry arrive without an answer. So it appends no other one.
fn deafen_successor(world: &mut World, lost: Slot) -> Option<Slot> {
    let slots = SlotSet::first(world.options.nodes).without(lost);
    let successor = |world: &World| {
        slots.iter().find(|slot| world.node(*slot).and_then(|node| node.control().raft()).is_some_and(Raft::is_leader))
    };
    world.network.delay_min = STEP * 2;
    run_closely(world, ELECTED_WITHIN, |world| successor(world).is_some());
    let to = successor(world)?;
    world.network.cuts.extend(slots.iter().map(|from| Cut { from, to, pulse: true, stream: true }));
    world.run(STEP * 4);
    Some(to)
}

/// Slows the links for a while, so that the times become longer and stay so.
fn widen(world: &mut World) {
    world.network.delay_jitter = Duration::from_millis(90);
    world.run(Duration::from_millis(1500));
    world.network.calm();
    world.run(Duration::from_millis(500));
}

/// Runs until `is_there`, for as long as the times of `leader` allow. Earlier faults, or this one, may have lengthened
/// them. Returns whether it came about or another check has failed.
fn run_within_timeouts(world: &mut World, leader: Slot, is_there: impl Fn(&World) -> bool) -> bool {
    let begin = world.now;
    loop {
        let raft = world.node(leader).and_then(|node| node.control().raft());
        let end = begin + ELECTED_WITHIN + raft.map_or(Duration::ZERO, |raft| raft.timing().election * 8);
        if world.run_until(end.since(world.now), &is_there) || world.is_broken() {
            return true;
        }
        let raft = world.node(leader).and_then(|node| node.control().raft());
        if raft.is_none_or(|raft| begin + ELECTED_WITHIN + raft.timing().election * 8 <= world.now) {
            return false;
        }
    }
}

/// Lets time pass in small steps until `is_there`, at most `most`. Returns whether it came about.
fn run_closely(world: &mut World, most: Duration, is_there: impl Fn(&World) -> bool) -> bool {
    let end = world.now + most;
    while !is_there(world) && world.now < end && !world.is_broken() {
        world.run(STEP);
    }
    is_there(world)
}

/// Sends a request, and returns as soon as it is answered.
fn ask_closely(world: &mut World, slot: Slot, request: Request) -> Option<Answer> {
    match world.submit(slot, request)? {
        (_, Submitted::Now(answer)) => Some(answer),
        (shard, Submitted::Later(id)) => {
            run_closely(world, PATIENCE, |world| world.has_answer(slot, shard, id));
            world.poll_answer(slot, shard, id)
        }
    }
}

/// A key that no client uses, with its partition, primary and one of its backups.
struct Copies {
    key: String,
    partition: PartitionId,
    primary: Slot,
    backup: Slot,
}

/// Draws a key whose primary and backup aren't `avoided`, in a partition that no fault has taken.
fn draw_copies(world: &World, rng: &mut Rng, avoided: Option<Slot>) -> Option<Copies> {
    (0..40).find_map(|_| {
        let name = format!("probe-{}", 100 + rng.below(900));
        let key: Key = name.parse().ok()?;
        let (partition, (primary, mut backups)) = (world.partition_of(&key), world.copies_of(&key)?);
        backups.retain(|slot| Some(*slot) != avoided);
        let is_fit = Some(primary) != avoided && !backups.is_empty() && !world.clients.is_void(partition);
        is_fit.then(|| Copies {
            key: name,
            partition,
            primary,
            backup: backups[rng.below(backups.len() as u64) as usize],
        })
    })
}

/// The record of `partition` that the node in `slot` knows.
fn record(world: &World, slot: Slot, partition: PartitionId) -> Option<&PartitionRecord> {
    world.node(slot)?.view().record(partition)
}

/// Writes `text` through `slot` several times, with a pause of `every`. The checks judge the results.
fn keep_writing(world: &mut World, slot: Slot, text: &str, times: usize, every: Duration) {
    for nth in 0..times {
        let _ = world.submit(slot, put(&format!("probe-{nth}"), text));
        world.run(every);
    }
}

fn sleep(world: &mut World, rng: &mut Rng, leader: Slot, follower: Slot) -> bool {
    for other in (0..world.options.nodes).map(|slot| Slot(slot as u8)) {
        if other != leader && other != follower {
            world.network.cut_both_ways(follower, other, true, true);
        }
    }
    world.network.lateness = 1_000_000;
    world.run(Duration::from_millis(70));
    world.network.lateness = 0;
    let time = Duration::from_millis(400) + rng.duration(Duration::from_millis(800));
    world.pause(leader, time);
    world.run(time + Duration::from_millis(200));
    world.network.calm();
    true
}

fn term(world: &World, slot: Slot) -> Option<Term> {
    Some(world.node(slot)?.control().raft()?.term())
}
