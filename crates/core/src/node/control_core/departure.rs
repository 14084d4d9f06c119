//! When and how a process ends after a signal. It tries to hand its partitions over, and writes them to a kept file if
//! it can't. The names at the right are those of [`Ending`].
//!
//! ```text
//! signal ─▶ hands over ─┬─ no cluster is founded ─▶ falls silent ─────────────────────────▶ Unfounded
//!              ▲        ├─ is let go ─▶ lingers ──────────────────────────────────────────▶ LetGo
//!              └────────┼─ has last copies, and waiting may save them
//!                       └─ neither for a while, or every node stops ─┬─ settles ─▶ lingers ─▶ Keep
//!                                                                    └─ has no folder ─────▶ Abandon
//! ```

use std::time::Duration;

use jumpgate_types::api::Prospect;
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Instant, NodeId};

use super::{ControlCore, Phase};
use crate::recovery::{Ending, HostAction};

/// How long a node waits to be let go, unless its last copies are being copied. Handing over takes two seconds. The
/// rest is for a cluster that needs this node's vote until a node that has just restarted has got its own.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node waits for the leader's answer before it judges by its own view.
const ANSWER_AWAITED_FOR: Duration = Duration::from_secs(1);
/// How long a node runs on after it was let go. It acknowledges messages until the others have applied that it is down.
const LINGERS_FOR: Duration = Duration::from_millis(100);
/// How long a node runs on before it writes its file: a few heartbeats, so the others learn that all nodes stop.
const ENDS_AFTER: Duration = Duration::from_millis(200);
/// How long a stopping founder waits for a founding command that the leader may have proposed before it heard of the
/// stop.
const FOUNDING_AWAITED_FOR: Duration = Duration::from_millis(300);
/// The longest wait for primaries from the reserve, which must fetch newer writes from other copies before all nodes
/// can end without a loss.
const SETTLES_WITHIN: Duration = Duration::from_secs(30);
/// The longest wait until the kept file of the previous stop can be deleted. If it stays, the folder needs room for two
/// files.
const DELETION_AWAITED_FOR: Duration = Duration::from_secs(1);
/// How often the next step is considered.
const LOOK_EVERY: Duration = Duration::from_millis(10);
/// How often operators are told that the node keeps running.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// A stop that a signal has begun.
#[derive(Clone, Debug)]
pub(super) struct Departure {
    step: Step,
    /// When the step began.
    since: Instant,
    looks_at: Instant,
    /// The last moment at which running on could still save data. [`HAND_OVER_TIMEOUT`] counts from here.
    useful_at: Instant,
    reports_at: Instant,
    /// Whether the process has had no Redis client since the signal.
    is_clientless: bool,
}

#[derive(Clone, Debug)]
enum Step {
    HandingOver,
    /// The node will write a kept file, once no primary needs writes from other copies. The text says why it wasn't let
    /// go.
    Settling(String),
    /// The node runs on for this time, and then ends in this way.
    Lingering(Duration, Ending),
    Done,
}

impl Departure {
    pub(super) const fn looks_at(&self) -> Instant {
        self.looks_at
    }

    /// Whether this process will write a kept file in a moment.
    pub(super) const fn is_about_to_keep(&self) -> bool {
        matches!(self.step, Step::Settling(_))
    }
}

impl ControlCore {
    /// The process was told to stop. A [`HostAction::Exit`] says when and how it ends.
    pub fn handle_signal(&mut self, now: Instant) {
        self.begin_departure(now, false);
    }

    /// Like [`Self::handle_signal`], for a process without Redis clients. It must call [`Self::handle_late_client`] when
    /// one connects.
    pub fn handle_clientless_signal(&mut self, now: Instant) {
        self.begin_departure(now, true);
    }

    /// A Redis client has connected since the signal.
    pub fn handle_late_client(&mut self, now: Instant) {
        if let Some(departure) = &mut self.departure {
            departure.is_clientless = false;
        }
        if let Phase::Member(member) = &mut self.phase {
            member.set_clientless(now, false);
        }
        self.advance(now);
    }

    fn begin_departure(&mut self, now: Instant, is_clientless: bool) {
        let step = Step::HandingOver;
        let begun = Departure { step, since: now, looks_at: now, useful_at: now, reports_at: now, is_clientless };
        self.departure.get_or_insert(begun);
        self.advance(now);
    }

    pub(super) fn advance_departure(&mut self, now: Instant) {
        let Some(mut departure) = self.departure.take_if(|departure| now >= departure.looks_at) else { return };
        let waited = now.since(departure.since);
        let next = match departure.step.clone() {
            Step::HandingOver => self.hand_over(now, &mut departure),
            Step::Settling(why) => {
                let settles = !self.view.is_settled() && waited < SETTLES_WITHIN;
                // With a journal, the old file is deleted only after the new journal has all partitions on the disk,
                // which takes longer.
                let patience = DELETION_AWAITED_FOR * if self.options.journal_queue_bytes.is_some() { 3 } else { 1 };
                let waits = settles || self.recovery.awaits_deletion() && waited < patience;
                (!waits).then_some(Step::Lingering(ENDS_AFTER, Ending::Keep(why)))
            }
            Step::Lingering(time, ending) => (waited >= time).then(|| self.exit(ending)),
            Step::Done => None,
        };
        if let Some(step) = next {
            (departure.step, departure.since) = (step, now);
        }
        departure.looks_at = if matches!(departure.step, Step::Done) { Instant::FAR } else { now + LOOK_EVERY };
        self.departure = Some(departure);
    }

    fn exit(&mut self, ending: Ending) -> Step {
        if ending == Ending::Unfounded {
            // If the process took part in a founding from now on, the cluster would count on copies that end with it.
            self.fall_silent();
        }
        self.actions.push_back(HostAction::Exit(ending));
        Step::Done
    }

    /// The step after the hand-over; `None` while it goes on.
    fn hand_over(&mut self, now: Instant, departure: &mut Departure) -> Option<Step> {
        let Phase::Member(member) = &mut self.phase else { return Some(self.exit(Ending::Unfounded)) };
        member.set_clientless(now, departure.is_clientless);
        member.begin_stopping(now);
        let (waited, keeps) = (now.since(departure.since), self.options.keeps);
        if member.state().settings().is_none() && keeps && is_enforced(Rule::StoppedFoundersKeepData) {
            departure.useful_at = now;
            let timeout = if member.is_being_founded() { HAND_OVER_TIMEOUT } else { FOUNDING_AWAITED_FOR };
            return (waited >= timeout).then(|| self.exit(Ending::Unfounded));
        }
        let refusal = match member.let_go(now, departure.since) {
            Some(Ok(())) => return Some(Step::Lingering(LINGERS_FOR, Ending::LetGo)),
            Some(Err(error)) => Some(error),
            None if waited < ANSWER_AWAITED_FOR => return None,
            None => None,
        };
        let view = &self.view;
        let (has_last, prospect) = (view.last_copies().next().is_some(), view.prospect());
        if has_last && prospect == Prospect::Copied {
            let is_copying = view.are_last_copies_copied();
            let staying = view.up.difference(view.stopping).without(self.me.slot);
            let stays = |node: NodeId| staying.contains(node.slot) && view.registered(node.slot) == Some(node);
            // A kept file is read only at the next founding. If the nodes that stay are a majority, the cluster goes on
            // instead, and would lose this node's last copies.
            let file_helps = keeps && !member.raft().membership().is_quorum(stays);
            if is_copying || !(file_helps && is_enforced(Rule::StopsEndWithoutCopying)) {
                departure.useful_at = now;
                if now >= departure.reports_at {
                    departure.reports_at = now + REPORT_EVERY;
                    self.actions.push_back(HostAction::ReportStay { is_copying });
                }
                return None;
            }
        }
        // Keep waiting if the situation may still change: another node may return, or become the leader.
        let may_change = prospect != Prospect::AllStop && (has_last || refusal.is_none());
        if may_change && now.since(departure.useful_at) < HAND_OVER_TIMEOUT {
            return None;
        }
        let why = refusal.map_or_else(|| format!("that took more than {waited:.1?}"), |error| error.to_string());
        Some(if keeps { Step::Settling(why) } else { self.exit(Ending::Abandon(why)) })
    }
}
