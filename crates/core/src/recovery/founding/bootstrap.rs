//! The first step of a founding: all processes agree on a new cluster, or discover that one exists.
//!
//! Membership isn't stored on disk, so a single process can't know whether a cluster with data is running. Only *all*
//! processes together can rule that out. So founding is unanimous, in two steps:
//!
//! ```text
//! BLANK ──heard BLANK or ACCEPTED from every slot──▶ ACCEPTED(id) ──heard ACCEPTED(id) from every slot──▶ member(id)
//!   ▲                                                    │                 (or "member of id" from any node)
//!   └────────── gives up, with a new incarnation ◀───────┘ timeout, or another process has restarted
//!
//! BLANK ──hears "member of id": waits for that cluster's leader to address it──▶ learner(id)
//! ```
//!
//! The cluster's id is derived from all incarnations, so processes that see the same incarnations propose the same
//! cluster. A process that has accepted has promised nothing yet. It may give up and take a new incarnation at any
//! time. A majority isn't enough: the others could be the survivors of a cluster with data.
//!
//! That changes if the processes hold [promises](crate::control::Promise). Then the founders are the slots of the
//! electorate, and a majority of holders may leave out the nodes that they don't [all hear](super::Hearing).
//! Each of those gets a *placeholder*: a voter that never answers, until a process of its slot takes the vote over.
//!
//! If a configured node is gone for good, an operator says so ([`Bootstrap::force`]). Announcements spread the named
//! slots, and every process leaves them out unless it hears one of them. Only the operator can know that these nodes
//! aren't running a cluster elsewhere. A process also leaves out the silent slots that its files name as no members;
//! `founding_wait` says why that is safe.
//!
//! A process announces itself to every peer each [`ANNOUNCE_EVERY`], and at once when its phase changes. Only
//! announcements are accepted from outside the cluster.

use std::time::Duration;

use bincode::{Decode, Encode};
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{ClusterId, Generation, Incarnation, Instant, NodeId, Rng, Slot, SlotSet};

use super::standing::Promises;

/// How often a process without a cluster announces itself. Founding takes a few of these intervals, and each costs one
/// small datagram a peer.
pub(super) const ANNOUNCE_EVERY: Duration = Duration::from_millis(50);
/// Older announcements are ignored: the sender may have died.
const HEARD_FOR: Duration = Duration::from_secs(1);
/// How long a process that has accepted a cluster waits for the others to accept it. A random time of up to the same
/// length is added, so that the processes don't all give up together again and again.
const ACCEPT_FOR: Duration = Duration::from_secs(2);
/// The same, once a founder has accepted another cluster. That happens if a node starts just as the others leave it
/// out.
const DISAGREE_FOR: Duration = Duration::from_millis(300);

/// Whether `node` is no process, but stands for a slot that was absent at the founding.
pub(crate) fn is_placeholder(node: NodeId) -> bool {
    node.incarnation == Incarnation::default()
}

/// What a process says about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Announcement {
    /// The process knows no cluster.
    Blank {
        /// The slots that the founding doesn't wait for; see [`Bootstrap::force`].
        without: SlotSet,
    },
    /// The process has accepted this cluster, and waits until the others have, too.
    Accepted {
        /// The id that follows from the incarnations it has heard.
        cluster: ClusterId,
        /// The slots that the founding doesn't wait for; see [`Bootstrap::force`].
        without: SlotSet,
    },
    /// The process belongs to a cluster. A member answers announcements with this, and also sends it when it has heard
    /// no leader for long.
    Member {
        /// The cluster's id.
        cluster: ClusterId,
        /// Its generation.
        generation: Generation,
    },
}

/// The result of an input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BootstrapOutput {
    /// Send this announcement.
    Announce {
        /// The receiver.
        to: Slot,
        /// The announcement.
        announcement: Announcement,
    },
    /// The cluster is founded.
    Founded {
        /// Its id.
        cluster: ClusterId,
        /// Its founders and placeholders, sorted by slot.
        founders: Vec<NodeId>,
    },
    /// This process has a new incarnation and is BLANK again.
    Reborn {
        /// Its new identity.
        me: NodeId,
    },
}

/// A process that knows no cluster.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    me: NodeId,
    cluster_name: String,
    heard: Vec<Option<Heard>>,
    accepted: Option<Accepted>,
    /// The slots that the founding doesn't wait for; see [`Bootstrap::force`].
    without: SlotSet,
    /// The promises of this process and of those that it hears.
    promises: Promises,
    /// Whether a majority of holders has waited long enough for the others.
    may_leave_out: bool,
    /// The majority of holders that this process would found a cluster with; `None` if it knows none.
    group: Option<SlotSet>,
    has_founded: bool,
    /// See [`Bootstrap::hold`].
    is_held: bool,
    began_at: Instant,
    announce_at: Instant,
    /// After it has taken a new incarnation, the process accepts no cluster before this time, so that all peers hear of
    /// the incarnation first. A peer that had accepted reacts with a new incarnation of its own. Without the pause, the
    /// processes would restart each other as fast as datagrams travel.
    rests_until: Instant,
    outputs: Vec<BootstrapOutput>,
    rng: Rng,
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    incarnation: Incarnation,
    announcement: Announcement,
    at: Instant,
}

impl Heard {
    const fn is_member(&self) -> bool {
        matches!(self.announcement, Announcement::Member { .. })
    }
}

#[derive(Clone, Debug)]
struct Accepted {
    cluster: ClusterId,
    /// The voters of that cluster, sorted by slot.
    founders: Vec<NodeId>,
    gives_up_at: Instant,
}

impl Bootstrap {
    /// A BLANK process in a configuration of `slots` slots.
    #[must_use]
    pub fn new(me: NodeId, slots: usize, cluster_name: &str, now: Instant, rng: Rng) -> Self {
        Self {
            me,
            cluster_name: cluster_name.to_owned(),
            heard: vec![None; slots],
            accepted: None,
            without: SlotSet::EMPTY,
            promises: Promises::default(),
            may_leave_out: false,
            group: None,
            has_founded: false,
            is_held: false,
            began_at: now,
            announce_at: now,
            rests_until: now,
            outputs: Vec::new(),
            rng,
        }
    }

    /// Handles a peer's announcement.
    pub fn handle_announcement(&mut self, now: Instant, from: NodeId, announcement: Announcement) {
        if self.has_founded || from.slot == self.me.slot || from.slot.index() >= self.heard.len() {
            return;
        }
        let before =
            self.heard[from.slot.index()].replace(Heard { incarnation: from.incarnation, announcement, at: now });
        let is_other_life = before.is_some_and(|before| before.incarnation != from.incarnation);
        let is_left_out = |accepted: &Accepted| {
            self.group.is_some()
                && !accepted.founders.iter().any(|node| node.slot == from.slot && !is_placeholder(*node))
        };
        if let Some(accepted) = self.accepted.as_mut().filter(|accepted| !is_left_out(accepted)) {
            // The peer has restarted or belongs to another cluster, so the accepted cluster can't be founded.
            let is_elsewhere =
                matches!(announcement, Announcement::Member { cluster, .. } if cluster != accepted.cluster);
            if is_other_life || is_elsewhere {
                self.give_up(now);
                return;
            }
            let disagrees =
                matches!(announcement, Announcement::Accepted { cluster, .. } if cluster != accepted.cluster);
            if disagrees && self.promises.electorate.is_in_force() {
                accepted.gives_up_at = accepted.gives_up_at.min(now + DISAGREE_FOR);
            }
        }
        self.heed_operator(now, from.slot, announcement);
        self.maybe_accept(now);
        self.maybe_begin(now);
    }

    /// The slots that were not heard lately, except this process's own.
    #[must_use]
    pub fn silent(&self, now: Instant) -> SlotSet {
        let all_slots = SlotSet::first(self.heard.len());
        all_slots.iter().filter(|&slot| slot != self.me.slot && !self.is_heard(now, slot)).collect()
    }

    /// How long this process has looked for a cluster.
    pub(crate) fn waited(&self, now: Instant) -> Duration {
        now.since(self.began_at)
    }

    /// Founds without the slots in `without`: an operator knows that they are gone for good, or the loaded files name
    /// them as no members of their cluster.
    pub fn force(&mut self, now: Instant, without: SlotSet) {
        self.without = without.without(self.me.slot);
        if self.accepted.is_some() {
            // The accepted id stands for all founders, including those now left out.
            self.give_up(now);
        }
        self.announce(now);
        self.maybe_accept(now);
        self.maybe_begin(now);
    }

    /// While `is_held` is true, this process accepts no cluster, which blocks the founding. A process with a file uses
    /// this to avoid founding with a release that is too old for the file.
    pub const fn hold(&mut self, is_held: bool) {
        self.is_held = is_held;
    }

    /// Like [`Self::hold`], if the founding would count on any of `slots`.
    pub(crate) fn hold_for(&mut self, slots: SlotSet) {
        self.hold(slots.iter().any(|slot| self.counts_on(slot)));
    }

    /// Notes which nodes hold promises, which `group` of them hears each other, and whether it may now found a cluster
    /// without the others.
    pub(crate) const fn note_promises(&mut self, promises: Promises, group: Option<SlotSet>, may_leave_out: bool) {
        self.promises = promises;
        self.group = group;
        self.may_leave_out = may_leave_out;
    }

    /// Whether the founding would count on the process in `slot`, if that is heard.
    fn counts_on(&self, slot: Slot) -> bool {
        self.electorate().is_none() || self.group.is_none_or(|group| group.contains(slot))
    }

    /// The slots that the founding needs by the promises; `None` if no promise is in force, or an operator has
    /// overruled it.
    pub(crate) fn electorate(&self) -> Option<SlotSet> {
        let slots = self.promises.electorate.slots();
        (self.promises.electorate.is_in_force() && slots.intersection(self.without).is_empty()).then_some(slots)
    }

    fn is_heard(&self, now: Instant, slot: Slot) -> bool {
        self.heard[slot.index()].is_some_and(|heard| now.since(heard.at) < HEARD_FOR)
    }

    /// Adopts the missing slots from a peer's announcement, because the operator has told only one process. It doesn't
    /// if it is one of those slots, or has heard one of them lately.
    fn heed_operator(&mut self, now: Instant, from: Slot, announcement: Announcement) {
        if self.accepted.is_some() {
            return;
        }
        self.without.remove(from);
        if let Announcement::Blank { without } | Announcement::Accepted { without, .. } = announcement
            && !without.contains(self.me.slot)
            && without.iter().all(|slot| slot.index() < self.heard.len() && !self.is_heard(now, slot))
        {
            self.without = self.without.union(without);
        }
    }

    /// Handles the passing of time.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.accepted.as_ref().is_some_and(|accepted| now >= accepted.gives_up_at) {
            self.give_up(now);
        }
        self.maybe_accept(now);
        self.maybe_begin(now);
        if now >= self.announce_at {
            self.announce(now);
        }
    }

    /// The process heard in `slot` lately.
    #[must_use]
    pub fn heard(&self, now: Instant, slot: Slot) -> Option<NodeId> {
        let heard = self.heard.get(slot.index())?.as_ref()?;
        (now.since(heard.at) < HEARD_FOR).then(|| NodeId::new(slot, heard.incarnation))
    }

    /// When the process in `slot` said that it belongs to a cluster, if that was lately.
    #[must_use]
    pub fn member_heard_at(&self, now: Instant, slot: Slot) -> Option<Instant> {
        let heard = self.heard.get(slot.index())?.as_ref()?;
        (heard.is_member() && now.since(heard.at) < HEARD_FOR).then_some(heard.at)
    }

    /// When [`Bootstrap::handle_timeout`] is due next.
    #[must_use]
    pub fn poll_timeout(&self) -> Instant {
        self.accepted.as_ref().map_or(self.announce_at, |accepted| self.announce_at.min(accepted.gives_up_at))
    }

    /// The next output, until there is none.
    pub fn poll_output(&mut self) -> Option<BootstrapOutput> {
        (!self.outputs.is_empty()).then(|| self.outputs.remove(0))
    }

    /// What this process says about itself.
    #[must_use]
    pub fn announcement(&self) -> Announcement {
        let without = self.without;
        self.accepted.as_ref().map_or(Announcement::Blank { without }, |&Accepted { cluster, .. }| {
            Announcement::Accepted { cluster, without }
        })
    }

    fn announce(&mut self, now: Instant) {
        let announcement = self.announcement();
        let peers = (0..self.heard.len()).map(|slot| Slot(slot as u8)).filter(|&slot| slot != self.me.slot);
        self.outputs.extend(peers.map(|to| BootstrapOutput::Announce { to, announcement }));
        self.announce_at = now + ANNOUNCE_EVERY;
    }

    /// BLANK → ACCEPTED, once the founders are heard and none belongs to a cluster.
    fn maybe_accept(&mut self, now: Instant) {
        if self.accepted.is_some() || self.is_held || now < self.rests_until {
            return;
        }
        let founders = match self.electorate() {
            Some(slots) => self.founders_by_promise(now, slots),
            None => self.every_peer(now, |heard| !heard.is_member()).then(|| self.all_founders()),
        };
        let Some(founders) = founders else { return };
        let cluster = cluster_id(&self.cluster_name, &founders);
        let gives_up_at = now + ACCEPT_FOR + self.rng.duration(ACCEPT_FOR);
        self.accepted = Some(Accepted { cluster, founders, gives_up_at });
        self.announce(now);
    }

    /// A process or a placeholder for each of the `slots`; `None` if these processes may not found a cluster yet.
    fn founders_by_promise(&self, now: Instant, slots: SlotSet) -> Option<Vec<NodeId>> {
        let process = |slot: Slot| {
            if slot == self.me.slot {
                Some(self.me)
            } else if self.counts_on(slot) {
                self.heard(now, slot)
            } else {
                None
            }
        };
        let hears_member = SlotSet::first(self.heard.len())
            .iter()
            .any(|slot| self.counts_on(slot) && self.member_heard_at(now, slot).is_some());
        let present: SlotSet = slots.iter().filter(|slot| process(*slot).is_some()).collect();
        let is_majority = self.promises.electorate.is_majority(self.promises.slots.intersection(present));
        let are_enough = present == slots || self.may_leave_out && is_majority;
        let placeholder =
            |slot| is_enforced(Rule::AbsentFoundersGetPlaceholders).then(|| NodeId::new(slot, Incarnation::default()));
        let founders = slots.iter().filter_map(|slot| process(slot).or_else(|| placeholder(slot)));
        (slots.contains(self.me.slot) && are_enough && !hears_member).then(|| founders.collect())
    }

    /// ACCEPTED → member, once all founders have accepted the same cluster or one has begun it.
    fn maybe_begin(&mut self, now: Instant) {
        if self.has_founded {
            return;
        }
        let Some(Accepted { cluster, founders, .. }) = self.accepted.clone() else { return };
        let has_begun = |heard: &Heard| matches!(heard.announcement, Announcement::Member { cluster: theirs, .. } if theirs == cluster);
        let has_accepted = |heard: &Heard| {
            matches!(heard.announcement, Announcement::Accepted { cluster: theirs, .. } if theirs == cluster)
                || has_begun(heard)
        };
        let agrees = |founder: &NodeId| {
            let heard = self.heard.get(founder.slot.index()).copied().flatten();
            *founder == self.me
                || is_placeholder(*founder)
                || heard.is_some_and(|heard| now.since(heard.at) < HEARD_FOR && has_accepted(&heard))
        };
        let have_all = if is_enforced(Rule::FoundingNeedsAll) {
            founders.iter().all(agrees)
        } else {
            self.every_peer(now, has_accepted)
        };
        if have_all || self.heard.iter().flatten().any(has_begun) {
            // Announce once more, so that the others needn't wait for the next interval.
            self.announce(now);
            self.has_founded = true;
            self.outputs.push(BootstrapOutput::Founded { cluster, founders });
        }
    }

    /// Withdraws this process's acceptance by taking a new incarnation, which leads to another cluster id.
    fn give_up(&mut self, now: Instant) {
        self.me.incarnation = Incarnation(self.rng.bits_128());
        self.accepted = None;
        self.rests_until = now + ANNOUNCE_EVERY + self.rng.duration(ANNOUNCE_EVERY);
        self.outputs.push(BootstrapOutput::Reborn { me: self.me });
        self.announce(now);
    }

    /// Whether every peer that isn't declared missing was heard lately, and its announcement meets `condition`.
    fn every_peer(&self, now: Instant, condition: impl Fn(&Heard) -> bool) -> bool {
        if !is_enforced(Rule::FoundingNeedsAll) {
            let fresh = self.heard.iter().flatten().filter(|heard| now.since(heard.at) < HEARD_FOR && condition(heard));
            return (fresh.count() + 1) * 2 > self.heard.len();
        }
        self.heard.iter().enumerate().all(|(slot, heard)| {
            slot == self.me.slot.index()
                || self.without.contains(Slot(slot as u8))
                || heard.as_ref().is_some_and(|heard| now.since(heard.at) < HEARD_FOR && condition(heard))
        })
    }

    fn all_founders(&self) -> Vec<NodeId> {
        let there = SlotSet::first(self.heard.len()).difference(self.without);
        let founders = there.iter().map(|slot| {
            let incarnation = self.heard[slot.index()].map_or(Incarnation::default(), |heard| heard.incarnation);
            if slot == self.me.slot { self.me } else { NodeId::new(slot, incarnation) }
        });
        founders.collect()
    }
}

/// The id of the cluster `name` with these founders; never [`ClusterId::NONE`].
fn cluster_id(name: &str, founders: &[NodeId]) -> ClusterId {
    let mut hasher = blake3::Hasher::new_derive_key("jumpgate cluster id, from the founders' incarnations");
    hasher.update(&(name.len() as u64).to_le_bytes());
    hasher.update(name.as_bytes());
    for founder in founders {
        hasher.update(&[founder.slot.0]);
        hasher.update(&founder.incarnation.0.to_le_bytes());
    }
    let mut bytes = [0; 16];
    hasher.finalize_xof().fill(&mut bytes);
    ClusterId(u128::from_le_bytes(bytes).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_incarnation_accepts_nothing_before_all_peers_have_heard_of_it() {
        let me = NodeId::new(Slot(0), Incarnation(1));
        let mut process = Bootstrap::new(me, 2, "test", Instant::ZERO, Rng::new(1));
        let blank = Announcement::Blank { without: SlotSet::EMPTY };
        let peer = |life| NodeId::new(Slot(1), Incarnation(life));
        let has_accepted = |process: &Bootstrap| matches!(process.announcement(), Announcement::Accepted { .. });
        process.handle_announcement(Instant(1), peer(7), blank);
        assert!(has_accepted(&process));
        process.handle_announcement(Instant(2), peer(8), blank);
        assert!(!has_accepted(&process), "its peer has died, so it starts anew");
        process.handle_announcement(Instant(3), peer(8), blank);
        assert!(!has_accepted(&process), "otherwise one new incarnation causes the next");
        let later = Instant(3) + ANNOUNCE_EVERY * 2;
        process.handle_announcement(later, peer(8), blank);
        assert!(has_accepted(&process));
    }

    /// Several processes, and a network that delivers at once what `delivers` lets through.
    struct World {
        nodes: Vec<Bootstrap>,
        founded: Vec<Option<(ClusterId, Vec<NodeId>)>>,
        now: Instant,
    }

    impl World {
        fn new(count: usize) -> Self {
            let blank = |slot: usize| {
                let me = NodeId::new(Slot(slot as u8), Incarnation(100 + slot as u128));
                Bootstrap::new(me, count, "test", Instant::ZERO, Rng::new(slot as u64))
            };
            Self { nodes: (0..count).map(blank).collect(), founded: vec![None; count], now: Instant::ZERO }
        }

        fn run(&mut self, time: Duration, mut delivers: impl FnMut(usize, usize) -> bool) {
            let end = self.now + time;
            while self.now < end {
                for from in 0..self.nodes.len() {
                    if self.founded[from].is_none() {
                        self.nodes[from].handle_timeout(self.now);
                    }
                    while let Some(output) = self.nodes[from].poll_output() {
                        match output {
                            BootstrapOutput::Announce { to, announcement } if delivers(from, to.index()) => {
                                let me = self.nodes[from].me;
                                let reply = self.founded[to.index()].clone();
                                if let Some((cluster, _)) = reply {
                                    let member = Announcement::Member { cluster, generation: Generation(0) };
                                    let peer = self.nodes[to.index()].me;
                                    if delivers(to.index(), from) {
                                        self.nodes[from].handle_announcement(self.now, peer, member);
                                    }
                                } else {
                                    self.nodes[to.index()].handle_announcement(self.now, me, announcement);
                                }
                            }
                            BootstrapOutput::Founded { cluster, founders } => {
                                self.founded[from] = Some((cluster, founders))
                            }
                            BootstrapOutput::Announce { .. } | BootstrapOutput::Reborn { .. } => {}
                        }
                    }
                }
                self.now = self.now + Duration::from_millis(10);
            }
        }
    }

    #[test]
    fn all_blank_processes_found_one_cluster() {
        let mut world = World::new(5);
        world.run(Duration::from_millis(300), |_, _| true);
        assert!(world.founded[0].is_some());
        assert!(world.founded.iter().all(|founded| *founded == world.founded[0]));
    }

    #[test]
    fn one_silent_slot_keeps_all_from_founding() {
        let mut world = World::new(5);
        world.run(Duration::from_secs(20), |from, _| from != 3);
        assert!(world.founded.iter().enumerate().all(|(slot, founded)| founded.is_none() || slot == 3));
        assert!(world.founded[3].is_none(), "no process accepted the cluster that it sees");
    }

    #[test]
    fn all_processes_found_one_cluster_after_the_announcements_of_one_were_lost() {
        let mut world = World::new(3);
        // Slot 0 hears everything. What it sends after it has accepted gets lost.
        world.run(Duration::from_millis(100), |from, to| to == 0 || from != 0);
        world.run(Duration::from_secs(1), |_, _| true);
        assert!(world.founded[0].is_some());
        assert!(world.founded.iter().all(|founded| *founded == world.founded[0]));
    }

    #[test]
    fn lost_announcements_delay_a_founding_and_never_split_it() {
        for seed in 0..200 {
            let mut world = World::new(4);
            let mut rng = Rng::new(seed);
            world.run(Duration::from_secs(3), |_, _| rng.chance(500_000));
            world.run(Duration::from_secs(30), |_, _| true);
            assert!(world.founded[0].is_some(), "seed {seed}");
            assert!(
                world.founded.iter().all(|founded| *founded == world.founded[0]),
                "seed {seed}: {:?}",
                world.founded
            );
        }
    }

    #[test]
    fn a_restart_in_the_middle_starts_the_founding_anew() {
        let mut bootstrap = Bootstrap::new(NodeId::new(Slot(0), Incarnation(1)), 2, "test", Instant::ZERO, Rng::new(1));
        bootstrap.handle_announcement(
            Instant(1),
            NodeId::new(Slot(1), Incarnation(2)),
            Announcement::Blank { without: SlotSet::EMPTY },
        );
        assert!(bootstrap.accepted.is_some());
        bootstrap.handle_announcement(
            Instant(2),
            NodeId::new(Slot(1), Incarnation(3)),
            Announcement::Blank { without: SlotSet::EMPTY },
        );
        let reborn = std::iter::from_fn(|| bootstrap.poll_output())
            .any(|output| matches!(output, BootstrapOutput::Reborn { me } if me.incarnation != Incarnation(1)));
        assert!(reborn && bootstrap.accepted.is_none(), "the process that it agreed with is gone");
    }

    /// n1 announces itself and dies before it accepts. The others have accepted a cluster with n1 when the operator
    /// leaves it out.
    #[test]
    fn a_process_that_accepted_a_founding_by_all_starts_over_when_a_slot_is_left_out() {
        let mut world = World::new(3);
        // n1 announces itself once to each process, and never again.
        let mut said = 0;
        world.run(Duration::from_millis(1500), |from, _| {
            said += usize::from(from == 0);
            from != 0 || said <= 2
        });
        assert!(world.nodes[1..].iter().all(|node| node.accepted.is_some()) && world.founded[1..] == [None, None]);
        for node in &mut world.nodes[1..] {
            node.force(world.now, SlotSet::EMPTY.with(Slot(0)));
        }
        world.run(Duration::from_secs(10), |from, to| from != 0 && to != 0);
        let (cluster, founders) = world.founded[1].clone().expect("it is founded");
        assert_eq!(world.founded[2], world.founded[1]);
        assert_eq!((cluster, founders.len()), (cluster_id("test", &founders), 2));
    }

    #[test]
    fn an_operator_founds_without_a_node_that_is_gone_and_never_without_one_that_answers() {
        let mut world = World::new(3);
        world.run(Duration::from_secs(1), |from, to| from != 2 && to != 2);
        assert!(world.founded.iter().all(Option::is_none));
        assert_eq!(world.nodes[0].silent(world.now), SlotSet::EMPTY.with(Slot(2)));
        world.nodes[0].force(world.now, SlotSet::EMPTY.with(Slot(2)));
        world.run(Duration::from_millis(300), |from, to| from != 2 && to != 2);
        let founders: Vec<u8> =
            world.founded[0].iter().flat_map(|(_, founders)| founders).map(|node| node.slot.0).collect();
        assert_eq!(founders, [0, 1]);
        assert!(world.founded[0] == world.founded[1] && world.founded[2].is_none());

        // The operator is wrong about n3: it answers n2, which keeps waiting for all.
        let mut world = World::new(3);
        world.run(Duration::from_millis(60), |from, to| from + to != 2);
        world.nodes[0].force(world.now, SlotSet::EMPTY.with(Slot(2)));
        world.run(Duration::from_secs(1), |from, to| from + to != 2);
        assert!(world.founded.iter().all(Option::is_none), "{:?}", world.founded);
    }
}
