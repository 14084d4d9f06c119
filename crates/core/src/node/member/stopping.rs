//! A planned stop, as the stopping process sees it. `supervisor/stopping.rs` has the leader's side.
//!
//! A leader first hands over leadership, so that another node can decide the rest. Then the process tells the leader
//! that it stops, until the log says so. Its shards give their partitions away, and the leader declares it down while
//! it still acknowledges writes. So no node waits for it after it has ended.

use std::time::Duration;

use jumpgate_types::api::Error;
use jumpgate_types::base::Instant;

use super::Member;
use crate::node::ControlOutput;
use crate::node::message::ControlMessage;

/// How often a node repeats that it stops, until that is committed.
const TELL_EVERY: Duration = Duration::from_millis(100);
/// How long a stopping node waits for a leader. An election takes less.
const LEADER_AWAITED_FOR: Duration = Duration::from_secs(1);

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

    /// When this node must next tell the leader that it stops.
    pub(super) fn stopping_deadline(&self) -> Instant {
        self.stops_told_at.filter(|_| self.has_to_tell()).unwrap_or(Instant::FAR)
    }

    /// Whether there is a leader, and the log doesn't say yet that this node stops.
    fn has_to_tell(&self) -> bool {
        let entry = self.state.node(self.me.slot);
        let is_up = entry.node == Some(self.me) && entry.up && !entry.stopping;
        // The first leader must not count on the kept copies of a founder that is about to end.
        self.raft.leader().is_some() && (is_up || self.state.settings().is_none())
    }

    pub(super) fn advance_stopping(&mut self, now: Instant, out: &mut Vec<ControlOutput>) {
        if self.stops_told_at.is_none_or(|at| now < at) || !self.has_to_tell() {
            return;
        }
        self.stops_told_at = Some(now + TELL_EVERY);
        match self.raft.leader() {
            Some(leader) if leader != self.me => {
                out.push(ControlOutput::Stream { to: leader, message: ControlMessage::Stopping });
            }
            // A leader that is handing over waits, because the log accepts no entries during a transfer, so it could
            // give no partition away. A leader without a successor records its own stop, and ends together with the
            // others.
            Some(_) if self.state.settings().is_none() || self.handover.is_none() && self.successor(now).is_none() => {
                self.supervisor.handle_stopping(self.me);
                self.supervise_at = now;
            }
            _ => {}
        }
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
