//! A planned stop, as the stopping process sees it. `supervisor/stopping.rs` has the leader's side.
//!
//! A leader first hands over leadership, so that another node can decide the rest. Then the process tells the leader
//! that it stops, until the log says so. Its shards give their partitions away, and the leader declares it down while
//! it still acknowledges writes. So no node waits for it after it has ended.
//!
//! The process also says whether it has Redis clients, and tells the leader again when it gets its first one. Their
//! connections end with it, which casts [doubt](crate::node::View::clientless) on jobs at other nodes.
//!
//! If all nodes that are up stop, there is no node to hand over to. The leader then holds still, and all write kept files.

use std::time::Duration;

use jumpgate_types::api::Error;
use jumpgate_types::base::rule::{Rule, forbids, requires};
use jumpgate_types::base::{Feature, Instant, Options};

use super::Member;
use crate::control::is_settled;
use crate::node::ControlOutput;
use crate::node::message::ControlMessage;
use crate::recovery::Liveness;

/// How often a node repeats that it stops, until that is committed.
const TELL_EVERY: Duration = Duration::from_millis(100);
/// How long a stopping node waits for a leader. An election takes less.
const LEADER_AWAITED_FOR: Duration = Duration::from_secs(1);
/// A stopping node that has been silent for this long counts as ended.
pub(super) const ENDED_AFTER: Duration = Duration::from_secs(1);

impl Member {
    /// Whether this process was told to stop.
    pub(super) const fn stops(&self) -> bool {
        self.stops_told_at.is_some()
    }

    pub(in crate::node) fn begin_stopping(&mut self, now: Instant) {
        if !self.stops() {
            self.stops_told_at = Some(now);
            self.abdicate_at = now;
        }
    }

    /// Notes whether this process has had no Redis client since it was told to stop.
    pub(in crate::node) fn set_clientless(&mut self, now: Instant, is_clientless: bool) {
        if std::mem::replace(&mut self.is_clientless, is_clientless) && !is_clientless && self.stops() {
            self.stops_told_at = Some(now);
        }
    }

    /// When this node must next tell the leader that it stops.
    pub(super) fn stopping_deadline(&self) -> Instant {
        self.stops_told_at.filter(|_| self.has_to_tell()).unwrap_or(Instant::FAR)
    }

    /// Whether there is a leader, and the log doesn't say yet that this node stops, or that it has got a client.
    fn has_to_tell(&self) -> bool {
        let entry = self.state.node(self.me.slot);
        let is_up = entry.node == Some(self.me) && entry.up && !entry.stopping;
        let is_wrongly_clientless =
            entry.node == Some(self.me) && !self.is_clientless && self.state.clientless().contains(self.me.slot);
        let has_news = is_up || forbids(Rule::LateClientsCastDoubt, is_wrongly_clientless);
        // The first leader must not count on the kept copies of a founder that is about to end.
        self.raft.leader().is_some() && (has_news || self.state.settings().is_none())
    }

    pub(super) fn advance_stopping(&mut self, now: Instant, out: &mut Vec<ControlOutput>) {
        if self.stops_told_at.is_none_or(|at| now < at) || !self.has_to_tell() {
            return;
        }
        self.stops_told_at = Some(now + TELL_EVERY);
        let is_clientless = self.is_clientless && self.state.level().has(Feature::ClientlessStops);
        match self.raft.leader() {
            Some(leader) if leader != self.me => {
                let message = if is_clientless { ControlMessage::StoppingClientless } else { ControlMessage::Stopping };
                out.push(ControlOutput::Stream { to: leader, message });
            }
            // A leader that is handing over waits, because the log accepts no entries during a transfer, so it could
            // give no partition away. A leader without a successor records its own stop, and ends together with the
            // others.
            Some(_) if self.state.settings().is_none() || self.handover.is_none() && self.successor(now).is_none() => {
                self.supervisor.handle_stopping(self.me, is_clientless);
                self.supervise_at = now;
            }
            _ => {}
        }
    }

    /// Whether this leader must propose nothing more, because it stops together with all nodes that are up, and they
    /// will write kept files. The first node to end must not be declared down: it has to stay in its in-sync sets for its
    /// file to count as complete. A stopping leader that was just elected also holds still, until it knows all
    /// committed entries.
    ///
    /// The log doesn't say whether this process stops: a node that is down can't record that, and may still lead.
    pub(super) fn all_end(&self, options: &Options) -> bool {
        let up = self.state.up();
        let all_stop = !up.is_empty() && up == self.state.stopping() && is_settled(self.state.table());
        let is_new = self.state.is_going(self.me) && !self.raft.is_ready_leader();
        options.keeps && (all_stop && requires(Rule::RunningLeadersKeepDeciding, self.stops()) || is_new)
    }

    /// Whether this leader must propose nothing, because the last nodes that were up have stopped with writes that no
    /// other node has. Without a journal only a founding reads their kept files, so a cluster that resumed would lose
    /// those writes.
    pub(super) fn awaits_kept_files(&self, now: Instant, options: &Options) -> bool {
        self.are_last_copies_kept(now, options, self.raft.timing().down)
    }

    /// Whether no staying node is up, and some partition depends on stopping nodes that have been `silent_for` so long.
    pub(super) fn are_last_copies_kept(&self, now: Instant, options: &Options, silent_for: Duration) -> bool {
        let stopping = self.state.stopping();
        if !options.keeps || options.journal_queue_bytes.is_some() || self.state.up() != stopping {
            return false;
        }
        let ended = stopping.union(self.state.let_go()).intersection(self.silent_voters(now, silent_for));
        forbids(Rule::LastKeptCopiesAwaitFounding, stopping.is_subset(ended) && self.state.depends_on(ended))
    }

    /// Whether this process, which was told to stop at `since`, may end: `Ok` if the leader has let it go, an error if
    /// that can't happen at present, and `None` while it should wait.
    pub(in crate::node) fn let_go(&self, now: Instant, since: Instant) -> Option<Result<(), Error>> {
        let voters = self.raft.membership();
        let conflict = |why: &str| Some(Err(Error::Conflict(why.to_owned())));
        if !voters.is_quorum(|node| node != self.me) {
            return conflict("without this node the others would have no majority");
        }
        if !self.is_leader() && self.state.is_gone(self.me) {
            return Some(Ok(()));
        }
        let up = self.state.up();
        if !up.is_empty() && up == self.state.stopping() {
            return conflict("every node was told to stop");
        }
        if self.raft.leader().is_none() && now.since(since) > LEADER_AWAITED_FOR {
            return Some(Err(Error::NoQuorum("there is no leader to hand over to".to_owned())));
        }
        None
    }
}
