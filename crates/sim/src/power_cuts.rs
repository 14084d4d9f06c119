//! A cluster with journals that loses its power at any instant: in a rewrite, a move, a rolling restart, a founding, and again
//! right after it. `journal_checks` watches each founding.
//!
//! In a *gentle* round the disks are healthy, and at most one node is away before the cut. Then the cluster must start
//! by itself, lose at most two seconds, and set no file aside. It may ask the operator only about a partition that no disk can have yet:
//! one that has just gone on from survivors' memory, one of a new cluster whose state no majority has synced, or one whose new
//! holder died while it filled a survivor. The first may also lose more. `disk_checks` tells them from the synced bytes.
//!
//! In the other rounds disks stall, fill up, are damaged and vanish. Then the cluster must serve, or say what it waits
//! for.
//!
//! Some clusters are in an upgrade from level 4 or 5. Their nodes start as either release, until the operator finishes the
//! upgrade.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_core::journal::{Disk as _, Journal};
use jumpgate_core::keep::FileName;
use jumpgate_types::api::{AdminAction, Database, Key, KeySpace, Operation, Request};
use jumpgate_types::base::{Feature, Level, LogIndex, Rng, Slot, SlotSet};
use jumpgate_types::redis::Step;

use super::disk::Disk;
use super::redis::command;
use super::requests::node_name;
use super::restarts::{follow_advice, serves, start_if_ended};
use super::scenario::{Outcome, outcome_of, put, why_not_whole};
use super::world::{World, WorldOptions};

/// How long a cluster may take to serve, or to say why it doesn't.
pub(super) const ANSWERS_WITHIN: Duration = Duration::from_secs(20);
/// The most things that the operator does after one round.
const CURES_MAX: usize = 6;
const ROUNDS: usize = 2;
/// One of this many seeds begins with an earlier release.
const SEEDS_FOR_AN_UPGRADE: u64 = 3;
/// In one of this many seeds the nodes object to a promise.
const SEEDS_WITHOUT_PROMISE: u64 = 4;
/// The levels of the earlier releases with journals.
const EARLIER: [Level; 4] = [Level::FOURTH, Level::FIFTH, Level::SIXTH, Level::SEVENTH];
/// The longest pause between two writes.
const WRITE_EVERY: Duration = Duration::from_millis(60);

/// The scenario.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct PowerCuts {
    /// The options of the world.
    pub world: WorldOptions,
}

impl PowerCuts {
    /// The scenario for a cluster of `nodes` nodes.
    #[must_use]
    pub fn of(nodes: usize) -> Self {
        Self { world: WorldOptions { nodes, partitions: 6, keeps: true, journals: true, ..WorldOptions::default() } }
    }

    /// Runs the scenario with everything drawn from `seed`. A panic counts as an error.
    #[must_use]
    pub fn run(&self, seed: u64) -> Outcome {
        let mut rng = Rng::new(seed ^ 0x90_3e4c);
        let options = WorldOptions { has_tiny_steps: rng.below(3) > 0, ..self.world.clone() };
        let mut options = WorldOptions { replicas: options.replicas.or((rng.below(3) == 0).then_some(2)), ..options };
        options.restarts_need_all |= seed.is_multiple_of(SEEDS_WITHOUT_PROMISE);
        let mut upgrade = Rng::new(seed ^ 0x07_9ade);
        let is_upgraded = upgrade.below(SEEDS_FOR_AN_UPGRADE) == 0 && options.releases.is_empty();
        let earlier = EARLIER[(seed / SEEDS_WITHOUT_PROMISE) as usize % EARLIER.len()];
        if is_upgraded {
            options.releases = vec![earlier; 1 + upgrade.below(options.nodes as u64) as usize];
        }
        outcome_of(World::new(options, seed), |world| {
            world.expect_restores();
            let upgrade = is_upgraded.then_some((earlier, upgrade));
            let keeps_in_memory = rng.below(3) == 0;
            let mut operator = Operator { keeps_in_memory, upgrade, ..Operator::new(world, rng) };
            let scans_slowly = operator.rng.below(2) == 0;
            for process in &mut operator.world.nodes {
                process.journal.disk.sync_takes = operator.rng.duration(Duration::from_millis(40));
                process.journal.scans_slowly = scans_slowly;
            }
            for _ in 0..ROUNDS {
                operator.round();
            }
            0
        })
    }
}

/// Runs clients, causes faults, and follows the cluster's advice.
pub(super) struct Operator<'a> {
    pub(super) world: &'a mut World,
    pub(super) rng: Rng,
    /// Whether nodes that were removed are added again.
    pub(super) wants_all_members: bool,
    /// Whether a power cut takes the kept files.
    keeps_in_memory: bool,
    drained: Option<Slot>,
    written: u64,
    /// The earlier release while nodes may still start as that, and a generator of its own for this choice.
    upgrade: Option<(Level, Rng)>,
}

impl<'a> Operator<'a> {
    pub(super) const fn new(world: &'a mut World, rng: Rng) -> Self {
        Self { world, rng, wants_all_members: false, keeps_in_memory: false, drained: None, written: 0, upgrade: None }
    }

    pub(super) fn slots(&self) -> Vec<Slot> {
        (0..self.world.options.nodes).map(|slot| Slot(slot as u8)).collect()
    }

    pub(super) fn any_slot(&mut self) -> Slot {
        Slot(self.rng.below(self.world.options.nodes as u64) as u8)
    }

    fn round(&mut self) {
        if self.world.is_broken() {
            return;
        }
        if !self.await_disks(|_| true) && !self.world.is_broken() {
            return self.world.complain("journal: the disks are healthy, and don't catch up".to_owned());
        }
        let is_gentle = self.rng.below(2) == 0;
        let histories = &mut self.world.histories;
        (histories.is_gentle, histories.is_blind, histories.has_accepted_loss) = (is_gentle, false, false);
        (histories.has_harmed_files, histories.has_full_disk) = (false, false);
        let (set_aside, applied) = (self.set_aside(), self.applied());
        self.work_for(700);
        self.maybe_upgrade();
        for _ in 0..if is_gentle { 1 } else { 1 + self.rng.below(3) } {
            if is_gentle || self.rng.below(3) == 0 { self.operate() } else { self.harm() }
        }
        self.maybe_upgrade();
        self.world.check_disks();
        let has_changed = self.applied() != applied || self.drained.is_some();
        self.end_all();
        // A new generation begins with a snapshot, which doesn't show that no loss was accepted. So a node keeps its files
        // for the operator if their partitions have just changed hands.
        let may_set_aside = has_changed && !self.world.running().is_empty();
        if !is_gentle {
            self.harm_files();
        }
        self.start_all();
        if self.rng.below(2) == 0 {
            self.world.count("cut again");
            let most = [300, 500, 1000, 3000][self.rng.below(4) as usize];
            self.work_for(most);
            self.maybe_upgrade();
            self.cut_again();
        }
        self.cure();
        if self.world.histories.is_gentle && !may_set_aside && self.set_aside() > set_aside && !self.world.is_broken() {
            self.world.complain("journal: files are set aside, although they have no lost write".to_owned());
        }
    }

    /// Writes until all disks have caught up, each has had a single file, and `condition` holds. Returns whether that has
    /// happened.
    pub(super) fn await_disks(&mut self, condition: impl Fn(&World) -> bool) -> bool {
        let oldest_files = |world: &World| -> Vec<Option<u64>> {
            world.nodes.iter().map(|it| it.journal.disk.list().ok()?.numbers.into_iter().min()).collect()
        };
        let before = oldest_files(self.world);
        let mut tidy = TidyNodes::default();
        if self.work_until(ANSWERS_WITHIN, |world| tidy.note(world) && journals_keep_up(world) && condition(world)) {
            return true;
        }
        // The wait may have ended while an entry of the control log was on its way to the other nodes.
        let keeps_up = |world: &mut World| world.run_until(Duration::from_millis(5), journals_keep_up);
        if !condition(self.world) || !keeps_up(self.world) {
            return false;
        }
        if self.world.nodes.iter().all(|it| it.journal.scans_slowly) {
            // One rewrite may follow the other while clients write. The journals must then finish their rewrites, and come to
            // rest with the clients.
            if oldest_files(self.world).into_iter().zip(before).any(|(now, before)| now <= before) {
                return false;
            }
            tidy = TidyNodes::default();
            self.world.run_until(ANSWERS_WITHIN, |world| tidy.note(world) && journals_keep_up(world));
        }
        // Checkpoints alone call for a rewrite of the simulator's small files, so some journal may be in one at every instant.
        tidy.has_seen_all(self.world) && keeps_up(self.world)
    }

    /// The last entry that each node has applied.
    fn applied(&self) -> Vec<Option<LogIndex>> {
        self.slots().into_iter().map(|slot| Some(self.world.node(slot)?.view().applied)).collect()
    }

    /// The number of files that are set aside on disks without any lost write.
    pub(super) fn set_aside(&self) -> u64 {
        let disks = self.world.nodes.iter().map(|process| &process.journal.disk);
        disks.filter(|disk| !disk.may_have_lost_writes).map(|disk| disk.set_aside).sum()
    }

    // ---- clients -----------------------------------------------------------------------------------------------

    /// Writes for a random time up to `most_ms`.
    pub(super) fn work_for(&mut self, most_ms: u64) {
        let time = self.rng.duration(Duration::from_millis(most_ms));
        self.work_until(time, |_| false);
    }

    pub(super) fn work_until(&mut self, most: Duration, condition: impl Fn(&World) -> bool) -> bool {
        let end = self.world.now + most;
        while self.world.now < end && !self.world.is_broken() && !condition(self.world) {
            let (slot, request) = (self.any_slot(), self.next_write());
            let is_awake = self.world.nodes[slot.index()].paused_until <= self.world.now;
            if is_awake && self.world.node(slot).is_some_and(|node| node.view().settings.is_some()) {
                self.world.note_confirmations(slot);
                self.world.submit(slot, request);
            }
            // Some rounds end between two slices of a write.
            let most = if self.rng.below(4) == 0 { Duration::from_millis(2) } else { WRITE_EVERY };
            let pause = self.rng.duration(most).min(end.since(self.world.now));
            self.world.run(pause);
        }
        condition(self.world)
    }

    fn next_write(&mut self) -> Request {
        self.written += 1;
        let (number, tag) = (self.written, self.rng.below(5));
        let members: String = (0..7).map(|nth| format!(" {nth} m{}-{nth}", number % 2)).collect();
        let lines = match self.rng.below(10) {
            0..=2 => return put(&format!("value-{}", self.rng.below(24)), &number.to_string()),
            3 => vec![format!("SET {{{tag}}}lease {number} PX {}", 200 + self.rng.below(20_000))],
            4 | 5 => vec![
                format!("DECR {{{tag}}}from"),
                format!("RPUSH {{{tag}}}log{members}"),
                format!("LTRIM {{{tag}}}log -12 -1"),
                format!("INCR {{{tag}}}to"),
            ],
            6 => {
                vec![format!("DEL {{{tag}}}set"), format!("ZADD {{{tag}}}set{members}"), format!("LPOP {{{tag}}}log 7")]
            }
            7 => vec![format!("RENAME {{{tag}}}log {{{tag}}}old"), format!("DEL {{{tag}}}from")],
            8 => vec![format!("HSET hash{tag}{members}"), format!("SET last {number}")],
            _ if tag == 0 => vec!["FLUSHDB".to_owned()],
            _ => vec![format!("DEL hash{tag}"), format!("SET last {number}")],
        };
        let key = match lines[0].contains('{') {
            true => Key::in_space(KeySpace::Main, format!("{{{tag}}}").as_bytes()),
            false => Key::in_space(KeySpace::Database(Database::default()), b"last"),
        };
        let mut request = self.world.run_of(&key.expect("it is short"), &lines[0]);
        if let (Operation::Run(_, run), 2..) = (&mut request.operation, lines.len()) {
            let calls = lines.iter().map(|line| command(line)).collect();
            Arc::make_mut(run).steps = vec![Step::Exec { watches: Vec::new(), calls }];
        }
        request
    }

    // ---- before the end ----------------------------------------------------------------------------------------

    /// Does what operators do every day, and doesn't wait for its end.
    fn operate(&mut self) {
        let slot = self.any_slot();
        match self.rng.below(6) {
            0 => {
                self.world.count("rewrite asked for");
                self.world
                    .nodes
                    .iter_mut()
                    .filter_map(|it| it.journal.journal.as_mut())
                    .for_each(|it| it.handle_rewrite());
                return self.work_for(150);
            }
            1 => {
                self.world.signal(slot);
                self.work_until(Duration::from_secs(4), |world| world.node(slot).is_none());
                start_if_ended(self.world, slot);
            }
            2 => {
                self.cut_power(slot);
                self.work_for(1500);
                start_if_ended(self.world, slot);
            }
            3 if self.drained.is_none() => {
                self.drained = Some(slot);
                let leader = self.world.leader();
                leader.into_iter().for_each(|it| self.world.admin(it, AdminAction::Drain { node: node_name(slot) }));
            }
            4 => {
                let other = self.world.draw_other(&mut self.rng, slot);
                self.world.count("streams cut");
                self.world.network.cut_both_ways(slot, other, false, true);
                self.work_for(1500);
                self.world.network.cuts.clear();
                return self.work_for(50);
            }
            _ => {}
        }
        self.work_for(1800);
    }

    /// Finishes the upgrade if all nodes are new. Otherwise it chooses the release of each node's next start.
    fn maybe_upgrade(&mut self) {
        let (slots, world) = (self.slots(), &mut *self.world);
        let Some((earlier, ref mut rng)) = self.upgrade else { return };
        let is_new = |slot: &&Slot| world.node(**slot).is_some_and(|node| node.control().options().speaks > earlier);
        let new_nodes = slots.iter().filter(is_new).count();
        if world.level() > earlier {
            // All files were lost, and only new nodes have founded the cluster.
            self.install_newest();
        } else if let Some(leader) = world.leader().filter(|_| new_nodes == slots.len() && rng.below(2) == 0) {
            // Some cuts come before the new level is on all disks.
            let time = rng.duration(Duration::from_millis(100));
            world.count("upgrade finished with journals");
            world.admin(leader, AdminAction::FinishUpgrade);
            self.install_newest();
            self.work_until(time, |_| false);
        } else {
            if (1..slots.len()).contains(&new_nodes) {
                world.count("releases mixed with journals");
            }
            let is_mixed = rng.below(2) == 0;
            for slot in slots {
                world.install(slot, if is_mixed && rng.below(2) == 0 { earlier } else { Level::NEWEST });
            }
        }
    }

    /// From now on no node starts as the earlier release.
    fn install_newest(&mut self) {
        if self.upgrade.take().is_some() {
            self.slots().into_iter().for_each(|slot| self.world.install(slot, Level::NEWEST));
        }
    }

    fn harm(&mut self) {
        let (slot, time) = (self.any_slot(), self.rng.duration(Duration::from_secs(8)));
        let slots = match self.rng.below(4) {
            0 => self.slots(),
            1 => vec![slot, self.world.draw_other(&mut self.rng, slot)],
            _ => vec![slot],
        };
        let (kind, until) = (self.rng.below(6), self.world.now + time);
        for &slot in &slots {
            let host = &mut self.world.nodes[slot.index()].journal;
            match kind {
                0 | 1 => host.disk.full = Some((self.rng.below(host.disk.bytes() as u64 + 4000) as usize, until)),
                2 => host.disk.stalled_until = until,
                3 => host.hangs_until = until,
                4 if slots.len() == 1 => self.cut_power(slot),
                _ if slots.len() == 1 => self.world.network.isolate(slot, kind == 4, true),
                _ => {}
            }
        }
        self.world
            .count(["disk full", "disk full", "sync stalls", "write hangs", "node away", "streams cut"][kind as usize]);
        self.world.histories.has_full_disk |= kind < 2;
        // A disk that hangs can't say so.
        self.world.histories.is_blind |= matches!(kind, 2 | 3);
        self.work_for(8000);
    }

    // ---- the end, and the start --------------------------------------------------------------------------------

    fn kill_all(&mut self) {
        self.slots().into_iter().for_each(|slot| self.world.kill(slot));
    }

    pub(super) fn cut_power(&mut self, slot: Slot) {
        self.world.kill(slot);
        let process = &mut self.world.nodes[slot.index()];
        process.journal.disk.cut_power(&mut self.rng);
        if self.keeps_in_memory {
            process.host.clear();
            self.world.histories.disks.lose_kept_files();
        } else if process.host.is_rename_unsynced(self.world.now) && self.rng.below(2) == 0 {
            self.world.rename_file(slot, FileName::Used, FileName::Kept);
        }
    }

    fn cut_again(&mut self) {
        self.slots().into_iter().for_each(|slot| self.cut_power(slot));
        self.start_all();
    }

    fn end_all(&mut self) {
        let mut slots = self.slots();
        let first = self.any_slot().index();
        slots.rotate_left(first);
        let spread = [0, 0, 20, 300][self.rng.below(4) as usize];
        let kind = self.rng.below(6);
        self.world.count(
            ["power cut", "power cut", "power cut", "all killed", "majority lost", "all stopped"][kind as usize],
        );
        slots.truncate(if kind == 4 {
            slots.len().div_ceil(2) + self.rng.below(slots.len() as u64 / 2) as usize
        } else {
            9
        });
        for slot in slots {
            match kind {
                3 => self.world.kill(slot),
                5 => self.world.signal(slot),
                _ => self.cut_power(slot),
            }
            self.work_for(spread);
        }
        if kind == 5 {
            self.work_until(Duration::from_secs(8), |world| world.running().is_empty());
            self.kill_all();
        }
        let outage = self.rng.duration(Duration::from_secs(if kind == 4 { 1 } else { 6 }));
        self.world.run(outage);
    }

    fn harm_files(&mut self) {
        for _ in 0..self.rng.below(3) {
            let slot = self.any_slot();
            let (process, histories) = (&mut self.world.nodes[slot.index()], &mut self.world.histories);
            if process.node.is_some() {
                continue;
            }
            histories.has_harmed_files = true;
            histories.writes.forget_confirmations();
            if self.rng.below(2) == 0 {
                process.journal.disk.damage(&mut self.rng);
                histories.has_damaged_files = true;
                self.world.count("file damaged");
            } else {
                process.journal.disk = Disk::default();
                process.host.clear();
                self.world.count("disk lost");
            }
            self.world.distrust_disk(slot, None);
            self.world.synced_writers.iter_mut().for_each(|writers| writers.note_lost_disk(slot));
        }
    }

    pub(super) fn start_all(&mut self) {
        self.world.network.cuts.clear();
        self.drained = None;
        let most = Duration::from_millis([0, 0, 30, 600][self.rng.below(4) as usize]);
        for slot in self.slots() {
            let host = &mut self.world.nodes[slot.index()].journal;
            (host.disk.full, host.disk.stalled_until, host.hangs_until) = Default::default();
            start_if_ended(self.world, slot);
            let pause = self.rng.duration(most);
            self.world.run(pause);
        }
    }

    /// Does what the cluster recommends until it serves.
    pub(super) fn cure(&mut self) {
        let mut has_restarted = false;
        for _ in 0..CURES_MAX {
            let (begun, mut waits_since) = (self.world.now, None);
            let mut filled = (filled_bytes(self.world), begun);
            while !self.world.is_broken() && !serves(self.world) && self.world.now.since(begun) < ANSWERS_WITHIN {
                self.slots().into_iter().for_each(|slot| start_if_ended(self.world, slot));
                if self.wants_all_members {
                    self.add_missing_members();
                }
                self.work_until(Duration::from_millis(100), serves);
                if filled_bytes(self.world) != filled.0 {
                    filled = (filled_bytes(self.world), self.world.now);
                }
                let waits =
                    self.world.why_waiting().is_some_and(|why| why.contains("To go on")) || has_lost(self.world);
                waits_since = waits_since.or(Some(self.world.now)).filter(|_| waits);
                if waits_since.is_some_and(|since| self.world.now.since(since) > Duration::from_secs(1)) {
                    break;
                }
            }
            if has_lost(self.world) && self.world.level().has(Feature::Revivals) {
                let is_served = self.expect_current_copies_served(SlotSet::first(self.world.options.nodes));
                let disks = &self.world.histories.disks;
                let is_excused = |partition| {
                    disks.is_only_in_memory(partition)
                        || disks.is_unrecorded(partition)
                        || disks.is_only_in_unfinished_fill(partition)
                };
                let may_wait = self.world.unserved().into_iter().all(is_excused);
                if !is_served && self.world.histories.is_gentle && !may_wait {
                    return self
                        .world
                        .complain(format!("journal: partitions stay lost: {}", self.world.advice_at(Slot(0))));
                } else if let Some(leader) = self.world.leader().filter(|_| !is_served) {
                    self.world.histories.is_gentle = false;
                    self.recover(leader);
                }
                if self.world.is_broken() {
                    return;
                }
                continue;
            }
            let world = &mut *self.world;
            let unserved = world.unserved();
            let lacks_recent_copy =
                unserved.iter().any(|partition| world.histories.disks.is_only_in_memory(*partition))
                    && world.why_waiting().is_some_and(|why| why.contains("recent copy") && !why.contains("LOST"));
            if lacks_recent_copy || unserved.iter().any(|partition| world.histories.disks.is_unrecorded(*partition)) {
                world.histories.is_gentle = false;
            }
            if world.is_broken() || serves(world) {
                return world.count("served after a cut");
            } else if waits_since.is_none() && world.now.since(filled.1) < Duration::from_secs(1) {
                // With tiny steps a fill rests after each record, and so may take longer than one wait.
                continue;
            } else if world.histories.is_gentle {
                return world
                    .complain(format!("journal: the cluster doesn't start by itself: {:?}", world.why_waiting()));
            } else if has_lost(world) && !std::mem::replace(&mut has_restarted, true) {
                // Below level 6 only a founding takes copies from journals.
                world.count("advice: restart all");
                world.stop_all(Duration::ZERO);
                continue;
            }
            world.histories.has_accepted_loss |= has_lost(world);
            // The advice may be to replace a node that is too old.
            self.install_newest();
            if !follow_advice(self.world) {
                return self.world.complain(format!(
                    "journal: the cluster doesn't serve, and doesn't say why: {}",
                    why_not_whole(self.world)
                ));
            }
        }
        self.world.complain(format!("journal: no advice helps; the last is {:?}", self.world.why_waiting()));
    }
}

/// The bytes that the processes with a quorum have sent to fill new copies. A survivor without one keeps sending to dead
/// processes, which is no progress.
fn filled_bytes(world: &World) -> u64 {
    let with_quorum = |slot: Slot| world.node(slot).filter(|node| node.control().has_quorum(world.clock(slot)));
    world.running().into_iter().filter_map(with_quorum).map(|node| node.load().filling.sent_bytes).sum()
}

fn has_lost(world: &World) -> bool {
    world
        .leader()
        .and_then(|leader| world.node(leader))
        .is_some_and(|node| node.view().table.iter().any(|it| it.is_lost()))
}

/// Whether the cluster serves, each copy is on its disk, and no node has files from before its start.
pub(super) fn is_on_all_disks(world: &World) -> bool {
    journals_keep_up(world) && TidyNodes::default().note(world)
}

/// The nodes that have been [tidy](is_tidy) at some instant of a wait.
#[derive(Default)]
struct TidyNodes(Cell<SlotSet>);

impl TidyNodes {
    /// Notes the nodes that are tidy now. Returns whether all are.
    fn note(&self, world: &World) -> bool {
        let all = SlotSet::first(world.nodes.len());
        let tidy = all.iter().filter(|slot| is_tidy(&world.nodes[slot.index()])).collect();
        self.0.set(self.0.get().union(tidy));
        tidy == all
    }

    fn has_seen_all(&self, world: &World) -> bool {
        self.0.get().len() == world.nodes.len()
    }
}

/// Whether the node has a single file, and its journal has no trouble.
fn is_tidy(process: &super::process::Process) -> bool {
    let report = process.journal.journal.as_ref().map(Journal::report);
    process.host.files().all(|(name, _)| name.is_aside())
        && process.journal.disk.list().is_ok_and(|listing| listing.numbers.len() == 1)
        && report.is_some_and(|report| report.has_replaced_inherited && report.trouble.is_none())
}

/// Whether the cluster serves, and all but the last moment's writes are on the disks of all their copies.
fn journals_keep_up(world: &World) -> bool {
    let Some((leader, node)) = world.leader().and_then(|slot| Some((slot, world.node(slot)?))) else { return false };
    let behind_ms = node.control().journal_status(world.clock(leader)).behind_ms;
    let replicas = node.view().settings.map_or(1, |settings| usize::from(settings.replicas));
    serves(world) && behind_ms.get(replicas - 1).is_some_and(|behind_ms| *behind_ms < 1500)
}

/// The rules whose situations chance rarely finds.
#[cfg(test)]
mod tests {
    use jumpgate_types::base::rule::{Rule, with_broken};
    use jumpgate_types::base::{Generation, Instant};

    use super::*;

    /// Runs `story` once all is on the disks of a cluster with two copies. Returns the complaints.
    fn tell(nodes: usize, seed: u64, story: impl Fn(&mut Operator<'_>)) -> Vec<String> {
        tell_in(WorldOptions { replicas: Some(2), ..PowerCuts::of(nodes).world }, seed, story)
    }

    /// The same at level 5, where a lost partition stays lost although a restarted node's journal has it.
    fn tell_without_revivals(story: impl Fn(&mut Operator<'_>)) -> Vec<String> {
        tell_in(WorldOptions { replicas: Some(2), releases: vec![Level::FIFTH; 5], ..PowerCuts::of(5).world }, 0, story)
    }

    fn tell_in(options: WorldOptions, seed: u64, story: impl Fn(&mut Operator<'_>)) -> Vec<String> {
        // `majorities` has the stories with a promise.
        let outcome = outcome_of(
            World::new(WorldOptions { has_tiny_steps: true, restarts_need_all: true, ..options }, seed),
            |world| {
                world.expect_restores();
                let mut operator = Operator::new(world, Rng::new(seed));
                assert!(operator.work_until(ANSWERS_WITHIN, is_on_all_disks));
                operator.work_until(Duration::from_secs(2), |_| false);
                story(&mut operator);
                0
            },
        );
        outcome.complaints
    }

    fn assert_needed(rule: Rule, nodes: usize, story: impl Fn(&mut Operator<'_>)) {
        let seed = (0..60).find(|seed| !with_broken(rule, || tell(nodes, *seed, &story)).is_empty());
        let seed = seed.unwrap_or_else(|| panic!("{rule:?} is broken, and all goes well"));
        assert_eq!(tell(nodes, seed, &story), [""; 0], "{rule:?}, seed {seed}");
    }

    #[test]
    #[ignore = "takes long: run with --include-ignored"]
    fn a_cut_after_long_trouble_with_disks_waits_for_an_operator() {
        let cases = [
            (Rule::LateJournalsAreNoWitnesses, 3, 3),
            (Rule::JournalsNeedMajority, 3, 3),
            (Rule::StaleSnapshotsNeedOperator, 5, 2),
        ];
        for (rule, nodes, full) in cases {
            assert_needed(rule, nodes, |operator| {
                work_with_full_disks(operator, full, Duration::from_secs(8));
                operator.slots().into_iter().for_each(|slot| operator.cut_power(slot));
                operator.start_all();
                operator.cure();
            });
        }
    }

    /// Lets the first `nodes` disks take nothing more, while clients write for `time`.
    fn work_with_full_disks(operator: &mut Operator<'_>, nodes: usize, time: Duration) {
        operator.world.nodes[..nodes].iter_mut().for_each(|it| it.journal.disk.full = Some((0, Instant::FAR)));
        operator.work_until(time, |_| false);
    }

    #[test]
    fn snapshots_from_long_before_a_planned_stop_need_an_operator_if_a_cut_takes_the_kept_files() {
        assert_needed(Rule::UnwitnessedTimeCounts, 5, |operator| {
            operator.keeps_in_memory = true;
            work_with_full_disks(operator, 5, Duration::from_secs(8));
            operator.world.stop_all(Duration::ZERO);
            operator.start_all();
            work_with_full_disks(operator, 2, Duration::from_secs(2));
            operator.cut_again();
            operator.cure();
        });
    }

    /// Lets the cluster be founded and kills all nodes. The journal of `slot` has no word of that run.
    fn run_without_journal_of(operator: &mut Operator<'_>, slot: Slot) {
        operator.slots().into_iter().for_each(|slot| start_if_ended(operator.world, slot));
        operator.world.nodes[slot.index()].journal.hangs_until = Instant::FAR;
        operator.cure();
        operator.work_until(Duration::from_secs(2), |_| false);
        operator.kill_all();
    }

    #[test]
    fn a_journal_that_has_missed_a_founding_is_set_aside_only_if_an_operator_had_to_agree_to_that() {
        for is_agreed in [true, false] {
            let complaints = tell_in(PowerCuts::of(3).world, 0, |operator| {
                let slot = Slot(2);
                if is_agreed {
                    work_with_full_disks(operator, 3, Duration::from_secs(2));
                } else {
                    operator.world.kill(slot);
                    operator.work_until(Duration::from_secs(5), |_| false);
                }
                operator.kill_all();
                operator.world.nodes.iter_mut().for_each(|it| it.journal.disk.full = None);
                run_without_journal_of(operator, slot);
                operator.start_all();
                assert!(operator.work_until(ANSWERS_WITHIN, is_on_all_disks));
                assert_eq!(operator.world.nodes[slot.index()].journal.disk.set_aside > 0, is_agreed);
            });
            assert_eq!(complaints, [""; 0], "{is_agreed}");
        }
    }

    /// Of four nodes, the first gets its copies and can't write them. At once the next two restart, and the others go on.
    fn outlast_restarts_in_memory(operator: &mut Operator<'_>) {
        let (survivor, restarted) = (Slot(0), [Slot(1), Slot(2)]);
        operator.world.signal(survivor);
        assert!(operator.work_until(ANSWERS_WITHIN, |world| world.node(survivor).is_none()));
        operator.world.nodes[survivor.index()].journal.disk = Disk::default();
        start_if_ended(operator.world, survivor);
        operator.world.nodes[survivor.index()].journal.hangs_until = operator.world.now + Duration::from_secs(15);
        operator.world.histories.is_blind = true;
        operator.world.nodes.iter_mut().for_each(|it| it.journal.scans_slowly = true);
        let is_up = |world: &World| world.node(survivor).is_some_and(|it| it.view().up.contains(survivor));
        assert!(operator.work_until(ANSWERS_WITHIN, is_up));
        for (slot, after_ms) in restarted.into_iter().zip([50, 200]) {
            operator.work_until(Duration::from_millis(after_ms), |_| false);
            operator.cut_power(slot);
        }
        restarted.into_iter().for_each(|slot| start_if_ended(operator.world, slot));
        assert!(operator.work_until(ANSWERS_WITHIN, serves));
        operator.work_until(Duration::from_millis(200), |_| false);
    }

    #[test]
    #[ignore = "takes long: run with --include-ignored"]
    fn restarted_nodes_keep_their_journals_in_use_while_a_survivor_has_the_only_other_copy_in_memory() {
        for seed in 0..4 {
            let complaints = tell_in(PowerCuts::of(4).world, seed, |operator| {
                outlast_restarts_in_memory(operator);
                operator.cut_again();
                operator.work_until(ANSWERS_WITHIN / 2, serves);
                operator.recover(Slot(0));
                let journal = operator.world.full_status(Slot(0)).expect("it runs").journal;
                assert!(journal.loss_at_start.is_some_and(|loss| loss.complete_until_ms.is_some()), "{journal:?}");
            });
            assert_eq!(complaints, [""; 0], "seed {seed}");
        }
    }

    #[test]
    #[ignore = "takes long: run with --include-ignored"]
    fn journals_that_wait_to_be_set_aside_are_not_deleted_after_another_restart() {
        let (slot, set_aside) = (Slot(1), Cell::new(0));
        for seed in 0..4 {
            let complaints = tell_in(PowerCuts::of(4).world, seed, |operator| {
                outlast_restarts_in_memory(operator);
                let before = operator.world.nodes[slot.index()].journal.disk.set_aside;
                operator.world.kill(slot);
                operator.world.nodes.iter_mut().for_each(|it| it.journal.scans_slowly = false);
                operator.start_all();
                assert!(operator.work_until(ANSWERS_WITHIN, is_on_all_disks));
                set_aside.set(set_aside.get() + operator.world.nodes[slot.index()].journal.disk.set_aside - before);
            });
            assert_eq!(complaints, [""; 0], "seed {seed}");
        }
        assert!(set_aside.get() > 0);
    }

    #[test]
    fn a_power_cut_right_after_journals_were_set_aside_does_not_set_their_successor_aside() {
        let slot = Slot(1);
        let set_aside = |world: &World| world.nodes[slot.index()].journal.disk.set_aside;
        let was_cut = Cell::new(false);
        // Whether journals are set aside at all depends on the seed.
        for seed in (0..8).take_while(|_| !was_cut.get()) {
            let complaints = tell_in(PowerCuts::of(4).world, seed, |operator| {
                outlast_restarts_in_memory(operator);
                operator.world.nodes[slot.index()].journal.disk.sync_takes = 2 * WRITE_EVERY;
                operator.world.nodes.iter_mut().for_each(|it| it.journal.scans_slowly = false);
                let before = set_aside(operator.world);
                if !operator.work_until(ANSWERS_WITHIN, |world| set_aside(world) > before) {
                    return;
                }
                was_cut.set(true);
                operator.world.kill(slot);
                let disk = &mut operator.world.nodes[slot.index()].journal.disk;
                *disk = disk.synced_part();
                operator.start_all();
                assert!(operator.work_until(ANSWERS_WITHIN, is_on_all_disks));
                assert_eq!(set_aside(operator.world), 0);
            });
            assert_eq!(complaints, [""; 0], "seed {seed}");
        }
        assert!(was_cut.get(), "no seed has set journals aside");
    }

    #[test]
    fn files_do_not_pile_up_if_no_process_lives_long_enough_to_delete_what_it_has_inherited() {
        let complaints = tell_in(PowerCuts::of(3).world, 0, |operator| {
            for life in 0..8 {
                operator.kill_all();
                operator.start_all();
                let has_new_snapshots = |world: &World| {
                    world.nodes[0].journal.journal.as_ref().is_some_and(|it| it.report().has_replaced_inherited)
                };
                assert!(operator.work_until(ANSWERS_WITHIN, |world| serves(world) && has_new_snapshots(world)));
                let files = operator.world.nodes[0].journal.disk.list().expect("the disk works").numbers;
                assert!(files.len() <= 3, "life {life}: {files:?}");
            }
        });
        assert_eq!(complaints, [""; 0]);
    }

    #[test]
    fn survivors_with_full_disks_keep_their_only_journals_in_use() {
        let complaints = tell_in(PowerCuts::of(4).world, 0, |operator| {
            operator.world.nodes.iter_mut().for_each(|it| it.journal.disk.full = Some((0, Instant::FAR)));
            for half in [[Slot(0), Slot(1)], [Slot(2), Slot(3)], [Slot(0), Slot(1)]] {
                half.into_iter().for_each(|slot| operator.world.kill(slot));
                half.into_iter().for_each(|slot| start_if_ended(operator.world, slot));
                assert!(operator.work_until(ANSWERS_WITHIN, serves));
                operator.work_until(Duration::from_secs(3), |_| false);
            }
            assert_eq!(operator.set_aside(), 0);
        });
        assert_eq!(complaints, [""; 0]);
    }

    /// Kills the last three of five nodes, and lets the others go on without their data.
    fn force_recovery(operator: &mut Operator<'_>) {
        force_recovery_with_pauses(operator, [3000; 3]);
    }

    /// The same, with so many milliseconds before `unsafe-recover`, before `accept-loss`, and after it.
    fn force_recovery_with_pauses(operator: &mut Operator<'_>, pauses_ms: [u64; 3]) {
        let view = |world: &World| Arc::clone(world.node(Slot(0)).expect("it runs").view());
        operator.slots().into_iter().skip(2).for_each(|slot| operator.world.kill(slot));
        for (action, pause_ms) in [AdminAction::UnsafeRecover, AdminAction::AcceptLoss].into_iter().zip(pauses_ms) {
            operator.work_until(Duration::from_millis(pause_ms), |_| false);
            let leader = view(operator.world).leader.map_or(Slot(0), |leader| leader.slot);
            operator.world.admin(leader, action);
        }
        operator.work_until(Duration::from_millis(pauses_ms[2]), |_| false);
        assert!(view(operator.world).generation != Generation::ZERO);
        assert!(view(operator.world).table.iter().all(|record| record.primary.is_some()));
    }

    #[test]
    #[ignore = "takes long: run with --include-ignored"]
    fn a_journal_from_before_a_forced_recovery_is_set_aside_although_its_node_dies_while_it_joins() {
        for after_ms in (0..80).step_by(10) {
            let complaints = tell(5, after_ms, |operator| {
                let slot = Slot(2);
                force_recovery(operator);
                start_if_ended(operator.world, slot);
                let knows_cluster = |world: &World| world.node(slot).is_some_and(|it| it.view().settings.is_some());
                assert!(operator.world.run_until(ANSWERS_WITHIN, knows_cluster));
                operator.world.run(Duration::from_millis(after_ms));
                operator.world.kill(slot);
                operator.start_all();
                assert!(operator.work_until(ANSWERS_WITHIN, is_on_all_disks));
                assert!(operator.world.nodes[slot.index()].journal.disk.set_aside > 0);
            });
            assert_eq!(complaints, [""; 0], "after {after_ms} ms");
        }
    }

    /// Starts all nodes after [`force_recovery`]. The files of the last three are a majority, so the operator has to choose.
    fn start_all_and_keep_the_survivors(operator: &mut Operator<'_>) {
        operator.start_all();
        let has_rivals = |world: &World| world.full_status(Slot(0)).is_some_and(|answer| !answer.rivals.is_empty());
        assert!(operator.work_until(ANSWERS_WITHIN, has_rivals));
        let leader = operator.world.leader().expect("the founders have elected one");
        operator.world.admin(leader, AdminAction::InitForce { without: ["n3", "n4", "n5"].map(str::to_owned).into() });
    }

    /// Starts all nodes after `story`, which has a forced recovery. The last three must set their journals aside.
    fn assert_set_aside_at_the_next_founding(survivors_too: bool, story: impl Fn(&mut Operator<'_>)) {
        let complaints = tell(5, 0, |operator| {
            story(operator);
            start_all_and_keep_the_survivors(operator);
            assert!(operator.work_until(ANSWERS_WITHIN, is_on_all_disks));
            let has_set_aside: Vec<_> = operator.world.nodes.iter().map(|it| it.journal.disk.set_aside > 0).collect();
            assert_eq!(has_set_aside, [survivors_too, survivors_too, true, true, true]);
        });
        assert_eq!(complaints, [""; 0]);
    }

    #[test]
    #[ignore = "takes long: run with --include-ignored"]
    fn a_journal_from_before_a_forced_recovery_is_set_aside_after_a_start_of_all_nodes() {
        assert_set_aside_at_the_next_founding(false, |operator| {
            force_recovery(operator);
            operator.kill_all();
        });
    }

    #[test]
    fn a_journal_from_only_a_moment_before_a_forced_recovery_is_set_aside_too() {
        assert_set_aside_at_the_next_founding(false, |operator| {
            force_recovery_with_pauses(operator, [1100, 600, 300]);
            operator.world.stop_all(Duration::ZERO);
        });
    }

    #[test]
    #[ignore = "takes long: run with --include-ignored"]
    fn a_journal_from_before_a_forced_recovery_is_set_aside_although_only_kept_files_know_of_that() {
        for were_stopped in [false, true] {
            assert_set_aside_at_the_next_founding(true, |operator| {
                operator.world.histories.has_full_disk = true;
                work_with_full_disks(operator, 2, Duration::from_secs(2));
                (2..5).map(Slot).filter(|_| were_stopped).for_each(|slot| operator.world.end(slot));
                force_recovery(operator);
                operator.world.stop_all(Duration::ZERO);
            });
        }
    }

    #[test]
    fn a_journal_of_a_lost_partition_is_set_aside_although_only_kept_files_know_that_it_was_given_up() {
        let complaints = tell_without_revivals(|operator| {
            let holders = operator.world.node(Slot(0)).expect("it runs").view().table[0].in_sync;
            (operator.world.histories.has_full_disk, operator.world.histories.has_accepted_loss) = (true, true);
            for slot in operator.slots().into_iter().filter(|slot| !holders.contains(*slot)) {
                operator.world.nodes[slot.index()].journal.disk.full = Some((0, Instant::FAR));
            }
            operator.work_until(Duration::from_secs(2), |_| false);
            holders.iter().for_each(|slot| operator.world.kill(slot));
            holders.iter().for_each(|slot| start_if_ended(operator.world, slot));
            assert!(operator.work_until(ANSWERS_WITHIN, has_lost));
            operator.work_until(Duration::from_secs(3), |_| false);
            holders.iter().for_each(|slot| operator.world.kill(slot));
            operator.work_until(Duration::from_secs(1), |_| false);
            operator.world.admin(operator.world.leader().expect("most nodes run"), AdminAction::AcceptLoss);
            operator.work_until(Duration::from_secs(3), |_| false);
            assert!(!has_lost(operator.world));
            operator.world.stop_all(Duration::ZERO);
            operator.start_all();
            assert!(operator.work_until(ANSWERS_WITHIN, is_on_all_disks));
            assert!(holders.iter().all(|slot| operator.world.nodes[slot.index()].journal.disk.set_aside > 0));
        });
        assert_eq!(complaints, [""; 0]);
    }

    #[test]
    fn the_journals_of_nodes_that_a_founding_went_without_are_set_aside_at_a_later_one() {
        let complaints = tell_in(PowerCuts::of(5).world, 0, |operator| {
            let (survivors, others) = ([Slot(0), Slot(1)], [Slot(2), Slot(3), Slot(4)]);
            force_recovery(operator);
            operator.world.histories.is_blind = true;
            operator.world.histories.has_accepted_loss = true;
            survivors.into_iter().for_each(|slot| operator.world.kill(slot));
            others.into_iter().for_each(|slot| start_if_ended(operator.world, slot));
            operator.work_until(Duration::from_secs(1), |_| false);
            operator.world.admin(Slot(2), AdminAction::InitForce { without: survivors.map(node_name).into() });
            operator.work_until(Duration::from_secs(10), |_| false);
            assert!(operator.world.node(Slot(2)).is_some_and(|node| node.view().settings.is_some()));
            others.into_iter().for_each(|slot| operator.world.kill(slot));
            operator.slots().into_iter().for_each(|slot| start_if_ended(operator.world, slot));
            operator.work_until(Duration::from_secs(10), |_| false);
            // The force had none of the survivors' voters, so an operator has to give their files up.
            assert!(matches!(operator.world.accept_cost(), Some(Ok(_))));
            operator.work_until(Duration::from_secs(10), |_| false);
            assert_eq!(survivors.map(|slot| operator.world.nodes[slot.index()].journal.disk.set_aside > 0), [true; 2]);
        });
        assert_eq!(complaints, [""; 0]);
    }

    #[test]
    fn a_journal_with_data_that_was_given_up_is_set_aside_although_its_kept_file_is_newer() {
        let complaints = tell_without_revivals(|operator| {
            let holders: Vec<_> =
                operator.world.node(Slot(0)).expect("it runs").view().table[0].in_sync.iter().collect();
            holders.iter().for_each(|slot| operator.world.kill(*slot));
            for &slot in &holders {
                operator.world.nodes[slot.index()].journal.disk.full = Some((0, Instant::FAR));
                start_if_ended(operator.world, slot);
            }
            operator.work_until(Duration::from_secs(5), |_| false);
            assert!(has_lost(operator.world));
            (operator.world.histories.has_full_disk, operator.world.histories.has_accepted_loss) = (true, true);
            operator.world.admin(operator.world.leader().expect("all nodes run"), AdminAction::AcceptLoss);
            operator.work_until(Duration::from_secs(3), |_| false);
            operator.world.stop_all(Duration::ZERO);
            operator.start_all();
            assert!(operator.work_until(ANSWERS_WITHIN, is_on_all_disks));
            assert!(holders.iter().all(|slot| operator.world.nodes[slot.index()].journal.disk.set_aside > 0));
        });
        assert_eq!(complaints, [""; 0]);
    }

    #[test]
    fn a_kept_file_with_data_that_was_given_up_is_set_aside_although_its_node_has_no_journal() {
        let complaints = tell(5, 0, |operator| {
            let ended = [Slot(2), Slot(3), Slot(4)];
            for slot in ended {
                operator.world.end(slot);
                operator.world.kill(slot);
                operator.world.nodes[slot.index()].journal.disk = Disk::default();
            }
            force_recovery(operator);
            operator.kill_all();
            start_all_and_keep_the_survivors(operator);
            assert!(operator.work_until(ANSWERS_WITHIN, is_on_all_disks));
            assert!(ended.iter().all(|slot| operator.world.nodes[slot.index()].host.files().next().is_some()));
        });
        assert_eq!(complaints, [""; 0]);
    }

    #[test]
    fn nodes_that_are_stopped_one_after_the_other_set_no_journal_aside() {
        let complaints = tell(3, 0, |operator| {
            for slot in operator.slots() {
                operator.world.signal(slot);
                assert!(operator.work_until(ANSWERS_WITHIN, |world| world.node(slot).is_none()));
                operator.work_until(Duration::from_secs(4), |_| false);
            }
            operator.start_all();
            assert!(operator.work_until(ANSWERS_WITHIN, is_on_all_disks));
            assert_eq!(operator.set_aside(), 0);
        });
        assert_eq!(complaints, [""; 0]);
    }

    #[test]
    fn the_wait_for_the_disks_fails_if_one_node_never_has_a_single_file() {
        let complaints = tell(3, 0, |operator| {
            operator.world.nodes.iter_mut().for_each(|it| it.journal.scans_slowly = false);
            assert!(operator.await_disks(|_| true));
            operator.world.kept_file(Slot(1)).bytes = Some(Vec::new());
            assert!(!operator.await_disks(|_| true));
        });
        assert_eq!(complaints, [""; 0]);
    }

    #[test]
    fn the_operator_waits_for_no_fill_of_a_survivor_without_a_quorum() {
        assert_eq!(PowerCuts::of(4).run(4012).complaints, [""; 0]);
    }

    #[test]
    fn a_kept_file_whose_renaming_is_lost_is_not_called_complete() {
        assert_needed(Rule::LoadedFilesAreOutdated, 3, |operator| {
            operator.world.stop_all(Duration::ZERO);
            operator.start_all();
            operator.world.nodes.iter_mut().for_each(|it| it.journal.disk.stalled_until = Instant::FAR);
            operator.work_until(Duration::from_secs(2), |_| false);
            for slot in operator.slots() {
                operator.world.kill(slot);
                let disk = &mut operator.world.nodes[slot.index()].journal.disk;
                *disk = disk.synced_part();
                operator.world.rename_file(slot, FileName::Used, FileName::Kept);
            }
            operator.start_all();
            operator.cure();
        });
    }

    #[test]
    fn the_snapshots_of_a_copy_that_is_filled_again_are_points_of_its_history() {
        assert_needed(Rule::EndedSnapshotsStayAsTheyAre, 3, |operator| {
            let slot = operator.any_slot();
            operator.world.nodes[slot.index()].journal.scans_slowly = true;
            operator.cut_power(slot);
            start_if_ended(operator.world, slot);
            operator.work_until(ANSWERS_WITHIN, is_on_all_disks);
            operator.world.network.isolate(slot, true, true);
            operator.work_for(1500);
            operator.world.network.cuts.clear();
            for _ in 0..60 {
                operator.work_until(Duration::from_millis(50), |_| false);
                operator.world.check_files(slot);
            }
        });
    }
}
