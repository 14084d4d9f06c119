//! Degraded reads after restarts: too few nodes run to found a cluster, but their journals have the data.
//!
//! The processes without a leader tell each other which copies they have, and judge them as a founding would. The
//! control core then gives the shards of a process without a cluster a view of their own, in which the loaded copies
//! answer reads like those of a survivor. Nothing is written, and the copies go unchanged into the next founding.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Feature, Instant, Level, NodeId, Position, Slot, SlotSet};

use super::action::Action;
use super::copies::readable_copies;
use super::facts::{Facts, MemberFacts, Phase};
use super::founding::Activity;
use super::majority::MajorityWatch;
use super::message::Message;
use super::recorded_state::Recorded;
use crate::journal::{Evidence, Holdings, LoadedCopy, Provenance, RecordedState, Spare};

/// How often a process checks which others it hears.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How often it repeats its copies. The message is large, and is lost only with a connection.
const TELL_EVERY: Duration = Duration::from_secs(3);
/// A restarted node answers from its copies only this long after it has told them. By then the others have said whether
/// they know those copies to be outdated.
const ANSWERS_AFTER: Duration = Duration::from_millis(500);

/// The processes without a leader that answer degraded reads for each other, whether or not they are in a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readers {
    /// The processes, by slot.
    pub(crate) nodes: BTreeMap<Slot, NodeId>,
    /// The slots that have told which copies they have.
    pub(crate) told: SlotSet,
    /// By partition: those of them whose copies may answer.
    pub(crate) readable: Vec<SlotSet>,
}

/// What a process knows about the copies of other processes without a leader.
#[derive(Debug, Default)]
pub(super) struct ReaderWatch {
    told: BTreeMap<Slot, (NodeId, Holdings)>,
    /// Whether the copies have to be judged again.
    has_news: bool,
    looks_at: Instant,
    tells_at: Instant,
    /// Since when this process has taken part.
    since: Option<Instant>,
    pub(super) readers: Option<Arc<Readers>>,
}

impl ReaderWatch {
    pub(super) fn handle_readable(&mut self, now: Instant, from: NodeId, holdings: Holdings) {
        let known = self.told.get(&from.slot).filter(|(node, _)| *node == from).map(|(_, known)| known);
        if known != Some(&holdings) && holdings.is_sound() {
            if known.is_none() {
                self.tells_at = now;
            }
            self.told.insert(from.slot, (from, holdings));
            self.has_news = true;
        }
    }

    /// Begins, updates or ends the reads with restarted nodes. `loaded` is what this process has from its files.
    pub(super) fn advance(
        &mut self,
        facts: &Facts<'_>,
        majority: &MajorityWatch,
        loaded: Option<&Holdings>,
        out: &mut Vec<Action>,
    ) {
        let now = facts.now;
        if now < self.looks_at || !facts.has_journal() {
            return;
        }
        self.looks_at = now + LOOK_EVERY;
        if !self.should_read_together(facts, majority, loaded) {
            self.since = None;
            if facts.view.leader.is_some() {
                self.told.clear();
            }
            return self.publish(None, out);
        }
        let takes_part = |node: &NodeId| facts.newest_level(*node).has(Feature::ReadsBeforeFounding);
        let unled = majority.unled(facts).map(|(node, _)| node);
        let nodes: BTreeMap<Slot, NodeId> = unled.filter(takes_part).map(|node| (node.slot, node)).collect();
        let is_due = now >= self.tells_at || self.readers.as_ref().is_none_or(|readers| readers.nodes != nodes);
        let is_early = now.since(*self.since.get_or_insert(now)) < ANSWERS_AFTER;
        if !is_due && !self.has_news {
            return;
        }
        let own = match facts.member() {
            Some(member) => in_sync_copies(facts, member),
            None => loaded.cloned(),
        };
        let Some(own) = own else { return };
        if is_due {
            self.tells_at = now + TELL_EVERY;
            for &to in nodes.values().filter(|node| **node != facts.me()) {
                let message = Message::Readable(Box::new((own.clone(), own.evidence.clone())));
                out.push(Action::Send { to, message });
            }
        }
        let mut all = self.copies_of(&nodes);
        all.insert(facts.me().slot, own);
        let told = all.keys().copied().filter(|slot| nodes.contains_key(slot)).collect();
        let awaits_others = is_early && facts.member().is_none() && nodes.keys().any(|slot| !all.contains_key(slot));
        let readable = if awaits_others { Vec::new() } else { readable_copies(all, facts.me().slot) };
        self.has_news = awaits_others;
        self.publish(Some(Arc::new(Readers { nodes, told, readable })), out);
    }

    /// Whether some process without a leader has restarted, and no founding is about to serve its copies.
    fn should_read_together(&self, facts: &Facts<'_>, majority: &MajorityWatch, loaded: Option<&Holdings>) -> bool {
        let level = match &facts.phase {
            Phase::Member(_) if facts.view.is_degraded => facts.view.level,
            Phase::Bootstrapping(_) => loaded.map_or(Level::FIRST, |holdings| holdings.state.level),
            Phase::Member(_) | Phase::Ended => return false,
        };
        let is_asked = self.told.values().any(|(node, _)| majority.unled(facts).any(|(other, _)| other == *node));
        let should_begin = !majority.is_founding_near(facts) && (is_asked || majority.has_awaited_absent(facts.now));
        level.has(Feature::ReadsBeforeFounding)
            && (self.since.is_some() || should_begin)
            && is_enforced(Rule::LoadedCopiesAnswerReads)
            && !majority.hears_led_member(facts)
            && majority.is_any(facts, Activity::Searching)
    }

    /// What the other processes have told. One that isn't among `nodes` any more answers nothing, but what it knew
    /// about the last sets still holds.
    fn copies_of(&self, nodes: &BTreeMap<Slot, NodeId>) -> BTreeMap<Slot, Holdings> {
        let mut all = BTreeMap::new();
        for (node, holdings) in self.told.values() {
            let mut holdings = holdings.clone();
            if nodes.get(&node.slot) != Some(node) {
                holdings.copies.fill(None);
            }
            all.insert(node.slot, holdings);
        }
        all
    }

    fn publish(&mut self, readers: Option<Arc<Readers>>, out: &mut Vec<Action>) {
        if readers != self.readers {
            self.readers = readers;
            out.push(Action::PublishView);
        }
    }
}

/// A member's in-sync copies, in the form that loaded ones have; `None` before its cluster is founded.
fn in_sync_copies(facts: &Facts<'_>, member: &MemberFacts<'_>) -> Option<Holdings> {
    let Recorded { offer, level, last_sets, origin } = Recorded::of(member, facts.options)?;
    let spare = Spare {
        copy: LoadedCopy { cluster: offer.cluster, last: Position::ZERO, is_whole: true, checkpoint: None },
        provenance: Provenance { survived: Some(offer.index), ..Provenance::default() },
        is_loaded: true,
    };
    let mut holdings = Holdings {
        copies: vec![None; offer.holders.len()],
        recorded: (offer.generation, offer.index),
        evidence: Evidence { last_sets, survivor: Some(facts.me()), provenances: Vec::new() },
        state: RecordedState { offer, level, origin, ..RecordedState::default() },
        ..Holdings::default()
    };
    if facts.is_registered() {
        facts.view.in_sync_here().for_each(|partition| holdings.set_spare(partition, spare));
    }
    Some(holdings)
}
