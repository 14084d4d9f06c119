//! Degraded reads after restarts: too few nodes run to found a cluster, but their journals have the data.
//!
//! The processes without a leader tell each other which copies they have, and judge them as a founding would. A process
//! without a cluster gives its shards a view of their own, in which its loaded copies answer reads like those of a survivor.
//! Nothing is written, and the copies go unchanged into the next founding.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{
    ChangeNumber, Instant, Level, NodeId, PartitionId, PartitionRecord, Position, Slot, SlotSet,
};

use super::{ControlCore, ControlOutput, Phase};
use crate::control::Settings;
use crate::founding::Activity;
use crate::journal::{Evidence, Holdings, LoadedCopy, Provenance, RecordedState, Spare, readable_copies};
use crate::node::message::ControlMessage;
use crate::node::{Readers, View};
use crate::placement::{KeyPlaces, PlacementMap};

/// How often a process checks which others it hears.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// How often it repeats its copies. The message is large, and is lost only with a connection.
const TELL_EVERY: Duration = Duration::from_secs(3);
/// A restarted node answers from its copies only this long after it has told them. By then the others have said whether they
/// know those copies to be outdated.
const ANSWERS_AFTER: Duration = Duration::from_millis(500);

/// What a process knows about the copies of other processes without a leader.
#[derive(Debug, Default)]
pub(super) struct ReaderWatch {
    told: BTreeMap<Slot, (NodeId, Holdings)>,
    has_news: bool,
    looks_at: Instant,
    tells_at: Instant,
    /// Since when this process has taken part.
    since: Option<Instant>,
    pub(super) readers: Option<Arc<Readers>>,
    /// Whether the shards have yet to learn of `readers`.
    pub(super) has_changed: bool,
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
}

impl ControlCore {
    /// Begins, updates or ends the reads with restarted nodes.
    pub(super) fn advance_readers(&mut self, now: Instant) {
        if now < self.readers.looks_at || !self.has_journal() {
            return;
        }
        self.readers.looks_at = now + LOOK_EVERY;
        if !self.should_read_together(now) {
            self.readers.has_changed |= self.readers.readers.take().is_some();
            self.readers.since = None;
            return self.readers.told.retain(|_, _| self.view.leader.is_none());
        }
        let is_new = |node: &NodeId| self.levels_of(*node).newest >= Level::SIXTH;
        let nodes: BTreeMap<_, _> =
            self.unled(now).map(|(node, _)| node).filter(is_new).map(|node| (node.slot, node)).collect();
        let is_same_group = self.readers.readers.as_ref().is_some_and(|readers| readers.nodes == nodes);
        let is_due = !is_same_group || now >= self.readers.tells_at;
        let is_early = now.since(*self.readers.since.get_or_insert(now)) < ANSWERS_AFTER;
        if !is_due && !self.readers.has_news {
            return;
        }
        let Some(own) = self.readable_holdings() else { return };
        if is_due {
            self.readers.tells_at = now + TELL_EVERY;
            let message = ControlMessage::Readable(Box::new((own.clone(), own.evidence.clone())));
            let others = nodes.values().filter(|node| **node != self.me);
            self.outputs.extend(others.map(|&to| ControlOutput::Stream { to, message: message.clone() }));
        }
        // A process that has fallen silent answers nothing, but what it knew about the last sets still holds.
        let heard = |(node, holdings): &(NodeId, Holdings)| {
            let is_there = nodes.get(&node.slot) == Some(node);
            let copies = if is_there { holdings.copies.clone() } else { vec![None; holdings.copies.len()] };
            (node.slot, Holdings { copies, ..holdings.clone() })
        };
        let all: BTreeMap<_, _> = self.readers.told.values().map(heard).chain([(self.me.slot, own)]).collect();
        let told = all.keys().copied().filter(|slot| nodes.contains_key(slot)).collect();
        let waits = is_early && self.member().is_none() && nodes.keys().any(|slot| !all.contains_key(slot));
        let readable = if waits { Vec::new() } else { readable_copies(all, self.me.slot) };
        let readers = Some(Arc::new(Readers { nodes, told, readable }));
        self.readers.has_changed |= readers != self.readers.readers;
        self.readers.readers = readers;
        self.readers.has_news = waits;
    }

    /// Whether some process without a leader has restarted, and no founding is about to serve its copies.
    fn should_read_together(&self, now: Instant) -> bool {
        let level = match &self.phase {
            Phase::Member(_) if self.view.is_degraded(now) => self.view.level,
            Phase::Bootstrapping(_) => self.keeper.holdings().map_or(Level::FIRST, |holdings| holdings.state.level),
            Phase::Member(_) | Phase::Ended => return false,
        };
        let is_asked = self.readers.told.values().any(|(node, _)| self.unled(now).any(|(other, _)| other == *node));
        let is_due =
            self.readers.since.is_some() || !self.is_founding_near(now) && (is_asked || self.has_awaited_absent(now));
        level >= Level::SIXTH
            && is_due
            && is_enforced(Rule::LoadedCopiesAnswerReads)
            && !self.hears_led_member(now)
            && self.unled(now).any(|(_, standing)| standing.activity == Activity::Searching)
    }

    /// This process's copies: the loaded ones, or a member's in-sync copies.
    fn readable_holdings(&self) -> Option<Holdings> {
        let Some(member) = self.member() else { return self.keeper.holdings().cloned() };
        let (offer, level, last_sets) = member.offer(&self.options)?;
        let origin = member.state().origin().cloned().unwrap_or_default();
        let copy = LoadedCopy { cluster: offer.cluster, last: Position::ZERO, is_whole: true, checkpoint: None };
        let spare = Spare {
            copy,
            provenance: Provenance { survived: Some(offer.index), ..Provenance::default() },
            is_loaded: true,
        };
        let mut holdings = Holdings {
            copies: vec![None; offer.holders.len()],
            recorded: (offer.generation, offer.index),
            evidence: Evidence { last_sets, survivor: Some(self.me), provenances: Vec::new() },
            state: RecordedState { offer, level, origin, ..RecordedState::default() },
            ..Holdings::default()
        };
        let is_registered = self.view.registered(self.me.slot) == Some(self.me);
        for (partition, record) in (0..).map(PartitionId).zip(self.view.table.iter()) {
            if is_registered && record.in_sync.contains(self.me.slot) {
                holdings.set_spare(partition, spare);
            }
        }
        Some(holdings)
    }

    /// The view for the shards and gateways. It differs from the core's own while restarted nodes help with degraded reads.
    pub(super) fn make_shard_view(&self) -> Arc<View> {
        let is_current = |readers: &Arc<Readers>| readers.nodes.get(&self.me.slot) == Some(&self.me);
        let readers = self.readers.readers.clone().filter(is_current);
        match (&self.phase, self.keeper.holdings()) {
            _ if readers.is_none() || self.view.leader.is_some() => Arc::clone(&self.view),
            (Phase::Member(_), _) if self.view.settings.is_some() => {
                Arc::new(View { readers, ..View::clone(&self.view) })
            }
            (Phase::Bootstrapping(_), Some(holdings)) => Arc::new(View { readers, ..self.view_of_loaded(holdings) }),
            _ => Arc::clone(&self.view),
        }
    }

    /// A view without a cluster in which this process has its whole loaded copies in sync.
    fn view_of_loaded(&self, holdings: &Holdings) -> View {
        let own = SlotSet::EMPTY.with(self.me.slot);
        let partitions = holdings.copies.len() as u16;
        let record = |copy: &Option<LoadedCopy>| PartitionRecord {
            in_sync: if copy.is_some_and(|copy| copy.is_whole) { own } else { SlotSet::EMPTY },
            change: ChangeNumber::ZERO.next(),
            ..PartitionRecord::default()
        };
        View {
            registered: SlotSet::first(self.options.slots)
                .iter()
                .map(|slot| own.contains(slot).then_some(self.me))
                .collect(),
            up: own,
            degraded_from: Some(Instant::ZERO),
            level: holdings.state.level,
            settings: Some(Settings {
                partitions,
                replicas: self.options.replicas,
                min_copies: self.options.min_copies,
            }),
            keys: Some(KeyPlaces::new(holdings.state.offer.key_hash, partitions)),
            targets: PlacementMap::derive(partitions, own, 1),
            table: holdings.copies.iter().map(record).collect(),
            goes_on: true,
            ..View::clone(&self.view)
        }
    }
}
