//! Tells the other nodes which layout this node's file has, and at the leader puts the agreed one in force.
//! `node/layout_reports.rs` makes the decisions.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{ChosenPrimary, LayoutStatus, ZoneStatus};
use jumpgate_types::base::{Feature, Instant, NodeId, SlotSet, Term};

use super::{ControlCore, ControlOutput, Phase};
use crate::control::{Command, ControlState};
use crate::node::ControlEvent;
use crate::node::layout_reports::{LayoutReport, LayoutReports, Sizes};
use crate::node::message::ControlMessage;
use crate::placement::Layout;

/// How often a node repeats its report. Sizes change, and new nodes know nothing.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// The same before the founding, which waits for the reports.
const FOUNDERS_TELL_EVERY: Duration = Duration::from_millis(100);
/// A node that has been up for this long has its copies from files, and has heard the sizes of the other nodes' data.
const SIZES_KNOWN_AFTER: Duration = Duration::from_millis(1500);
/// How often the leader compares the reports with the layout in force.
const DECIDE_EVERY: Duration = Duration::from_millis(100);
/// A refusal is logged once it has lasted this long. The files disagree for a moment at every reload.
const REFUSALS_LOGGED_AFTER: Duration = Duration::from_secs(3);
const NEEDS_LEVEL: &str = "zones and chosen primaries take effect after `jumpgate upgrade --finish`";

/// This node's layout, and what the others have told.
#[derive(Debug, Default)]
pub(super) struct LayoutWatch {
    own: Layout,
    pub(super) reports: Arc<LayoutReports>,
    /// When the next report is due, and the term of the last one.
    tells_at: Instant,
    told_in: Term,
    /// The first report since this node was last declared up.
    up_since: Option<Instant>,
    decides_at: Instant,
    /// When the present refusals are logged; [`Instant::FAR`] once they are. `None` without any, and after a file has changed.
    logs_at: Option<Instant>,
}

impl ControlCore {
    /// Takes the layout in this node's file. It comes into force once all nodes that are up have the same.
    pub fn handle_layout(&mut self, layout: Layout) {
        let watch = &mut self.layouts;
        if layout != watch.own {
            Arc::make_mut(&mut watch.reports).are_needed = true;
            (watch.own, watch.tells_at, watch.logs_at) = (layout, Instant::ZERO, None);
        }
    }

    /// Takes another node's report. Returns the reason for a refusal, as metrics name it.
    pub(super) fn on_layout_report(&mut self, from: NodeId, report: LayoutReport) -> Result<(), &'static str> {
        if !report.layout.is_sound() {
            return Err("malformed");
        }
        if Arc::make_mut(&mut self.layouts.reports).note(from, report) {
            self.layouts.logs_at = None;
        }
        Ok(())
    }

    pub(super) fn advance_layout(&mut self, now: Instant) {
        if !self.layouts.reports.are_needed && !self.view.targets.layout().is_empty() {
            Arc::make_mut(&mut self.layouts.reports).are_needed = true;
        }
        if !self.layouts.reports.are_needed || !self.options.speaks.has(Feature::Layouts) || self.member().is_none() {
            return;
        }
        if now >= self.layouts.tells_at || self.layouts.told_in != self.view.term {
            self.tell_layout(now);
        }
        if self.view.is_leader() && now >= self.layouts.decides_at {
            self.layouts.decides_at = now + DECIDE_EVERY;
            self.decide_layout(now);
        }
    }

    fn tell_layout(&mut self, now: Instant) {
        let view = &self.view;
        let is_up = view.up.contains(self.me.slot) && view.registered(self.me.slot) == Some(self.me);
        self.layouts.up_since = is_up.then(|| self.layouts.up_since.unwrap_or(now));
        let knows_sizes = self.layouts.up_since.is_some_and(|since| now.since(since) >= SIZES_KNOWN_AFTER);
        let report = LayoutReport {
            term: view.term,
            layout: self.layouts.own.clone(),
            sizes: knows_sizes.then(|| self.sizes()),
        };
        // A node without a vote is no peer, but may be up.
        let registered = view.up.iter().filter_map(|slot| view.registered(slot).filter(|_| view.peer(slot).is_none()));
        for to in view.peers.iter().copied().flatten().chain(registered) {
            if to != self.me && self.releases.of(to).newest.has(Feature::Layouts) {
                self.outputs
                    .push_back(ControlOutput::Stream { to, message: ControlMessage::Layout(Box::new(report.clone())) });
            }
        }
        let watch = &mut self.layouts;
        watch.tells_at = now + if view.settings.is_some() { TELL_EVERY } else { FOUNDERS_TELL_EVERY };
        watch.told_in = view.term;
        Arc::make_mut(&mut watch.reports).note(self.me, report);
    }

    fn sizes(&self) -> Sizes {
        let (view, load) = (&self.view, self.load.load());
        let by_limit = view.memory_limit(&self.options).with_spare_copies(load.memory_bytes, false);
        let by_process = load.memory_bytes.saturating_add(view.rooms.copy_bytes_max(self.me.slot, false));
        Sizes {
            database_bytes: load.database_bytes,
            data_bytes: load.memory_bytes,
            data_bytes_max: by_limit.min(by_process),
            evicts: self.options.when_full.evicts(),
        }
    }

    fn decide_layout(&mut self, now: Instant) {
        let Some((layout, refusals)) = self.state().and_then(|state| self.next_layout(state)) else { return };
        let logs_at = self.layouts.logs_at.unwrap_or(now + REFUSALS_LOGGED_AFTER);
        self.layouts.logs_at = (!refusals.is_empty()).then_some(if now >= logs_at { Instant::FAR } else { logs_at });
        if now >= logs_at {
            self.outputs
                .extend(refusals.into_iter().map(|why| ControlOutput::Event(ControlEvent::LayoutRefused { why })));
        }
        if let Phase::Member(member) = &mut self.phase
            && layout != **member.state().layout()
        {
            // A second entry with the same layout does no harm.
            member.propose(now, &Command::SetLayout(layout));
        }
    }

    /// See [`LayoutReports::next`]. `None` before the founding, too.
    fn next_layout(&self, state: &ControlState) -> Option<(Layout, Vec<String>)> {
        state.settings()?;
        if !state.level().has(Feature::Layouts) {
            let refusal = (!self.layouts.own.is_empty()).then(|| NEEDS_LEVEL.to_owned());
            return Some((Layout::default(), Vec::from_iter(refusal)));
        }
        self.layouts.reports.next(state, self.view.term, &self.options)
    }

    /// The layout in force, as this node knows it; `None` if there is none, and no file has one.
    #[must_use]
    pub fn layout_status(&self, now: Instant) -> Option<LayoutStatus> {
        let state = self.state().filter(|_| self.layouts.reports.are_needed)?;
        let (layout, next) = (state.layout(), self.next_layout(state));
        let mut status = LayoutStatus::default();
        status.zones = layout.zones.iter().map(|(name, slots)| self.zone_status(now, name, slots)).collect();
        let chosen = layout.chosen().map(|(database, slot)| (database.number(), self.options.name(slot).to_owned()));
        status.primaries = chosen.map(|(db, node)| ChosenPrimary { db, node }).collect();
        status.is_changing = next.as_ref().is_none_or(|(next, _)| *next != **layout);
        status.refusals = next.map(|(_, refusals)| refusals).unwrap_or_default();
        Some(status).filter(|status| *status != LayoutStatus::default())
    }

    fn zone_status(&self, now: Instant, name: &str, slots: SlotSet) -> ZoneStatus {
        let view = &self.view;
        let (inside, outside) = (view.up.intersection(slots), view.up.difference(slots));
        let is_sole =
            |in_sync: SlotSet| !in_sync.intersection(inside).is_empty() && in_sync.intersection(outside).is_empty();
        let sole_copies = view.table.iter().filter(|record| is_sole(record.in_sync)).count() as u32;
        let stays = |node: NodeId| outside.contains(node.slot) && view.registered(node.slot) == Some(node);
        let leaves_majority =
            self.has_quorum(now) && self.raft().is_some_and(|raft| raft.membership().is_quorum(stays));
        let nodes = slots.iter().filter_map(|slot| self.options.names.get(slot.index()).cloned());
        let mut status = ZoneStatus::new(name.to_owned(), nodes.collect(), sole_copies, leaves_majority);
        status.stops_writes = self.state().is_some_and(|state| self.layouts.reports.stop_writes_without(slots, state));
        status
    }
}
