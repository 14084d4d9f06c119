//! The reserve: copies that left the in-sync set and still count, and how one of them becomes primary.
//!
//! ```text
//!  complete copy, to become primary           another copy of the reserve, perhaps incomplete
//!    │ AskHistory(epoch) ────────────────────▶ │ fences every lower epoch                      (from level 3 on)
//!    │ ◀─────────────────────────── History ── │
//!    │ … from all of them; the one with the last epoch counts
//!    │ AskNewerIn(epoch, above, history) ────▶ │
//!    │ ◀──── Newer(records, deletes, dedup) ── │ its data above that version, by key, until the end
//!    │ … from all of them
//!    │ adds its own uncommitted effects that the history contains
//!    │ becomes primary; numbers continue after all earlier ones
//! ```
//!
//! For committed data, the higher version is the newer one. Uncommitted effects are harder: the next primary may have
//! dropped one, and decided later writes without it. Applying it after all would tear a batch, or let a write land
//! whose condition no longer holds. So only the effects of the newest history count, and the result is a prefix of that
//! history. That prefix has every acknowledged write, because one of the asked copies has acked an effect of the
//! write's epoch.
//!
//! At level 2 the copies can't compare histories, so each goes by its own. That is exact for the effects that a copy
//! has ordered itself. An effect from another primary counts only if no other copy knows another version of its key.
//!
//! | file | has |
//! |---|---|
//! | `state` | what a copy sets aside when it leaves the in-sync set |
//! | `reconciliation` | the future primary's side: it asks for newer data, and merges it |
//! | `newer` | the other copies' side: they search for newer data |

mod newer;
mod reconciliation;
mod state;

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Epoch, Instant, NodeId, Position, Version};

use self::newer::NewerSearch;
pub(super) use self::reconciliation::{Newer, Reconciliation};
pub(super) use self::state::Reserve;
use super::message::Message;
use super::{History, Output, Replica, ReplicaRole, first_after_loss};

/// What a copy that will be primary asks for.
pub(super) struct Wanted {
    /// Only higher versions.
    pub(super) above: Version,
    /// Only later keys.
    pub(super) after: Option<Key>,
    /// Only uncommitted effects that this history hasn't dropped.
    pub(super) history: History,
}

impl Replica {
    /// Handles a record that makes this copy of the reserve the primary. Before it takes over, the copy asks the other
    /// copies for newer data.
    pub(super) fn reconcile(&mut self, now: Instant, nodes: &[Option<NodeId>], out: &mut Vec<Output>) {
        self.reserve.keep_uncommitted(self.role, &mut self.log, &mut self.following);
        self.role = ReplicaRole::Reserve;
        let reconciliation = self.reconciliation.get_or_insert_with(|| {
            self.reserve.note_refilled(&self.table);
            self.table.end_refill();
            self.table.begin_scan();
            self.following.abandon_scan();
            Box::new(Reconciliation::new(&self.reserve, &self.log, self.level))
        });
        reconciliation.set_sources(self.record.reserve.sources, nodes, &mut self.table);
        self.ask_again(now, out);
        self.maybe_become_primary(now, out);
    }

    /// Whether the record of this copy's epoch names it as the primary. While its node is declared down, the record
    /// doesn't, and the reconciliation pauses.
    fn is_named_primary(&self) -> bool {
        self.record.epoch == self.epoch && self.record.primary == Some(self.options.me.slot)
    }

    /// Handles the timers of a copy that will be primary.
    pub(super) fn go_on_reconciling(&mut self, now: Instant, out: &mut Vec<Output>) {
        if self.following.nudge_at() <= now {
            self.ask_again(now, out);
        }
        if self.reconciliation.as_ref().is_some_and(|reconciliation| reconciliation.merge_at() <= now) {
            self.merge_step(now, out);
        }
    }

    /// Interrupts the reconciliation, because this copy won't become primary in its epoch. Others may read its table
    /// now, so the table must not hold only a part of another copy's data: the rest is merged at once, however long
    /// that takes. Incomplete data is kept only if the reconciliation `may_resume`.
    pub(super) fn interrupt_reconciliation(&mut self, may_resume: bool, out: &mut Vec<Output>) {
        if is_enforced(Rule::ReserveMergesWholeCopies) {
            self.merge(usize::MAX, out);
        }
        if let Some(reconciliation) = self.reconciliation.take_if(|_| !may_resume) {
            reconciliation.discard(&mut self.table);
        }
    }

    /// Asks the copies that haven't sent everything, and sets the timer for asking again.
    fn ask_again(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(reconciliation) = self.reconciliation.as_ref().filter(|_| self.is_named_primary()) else { return };
        reconciliation.ask_all(self.epoch, self.reserve.complete_through(), out);
        self.following.set_nudge_at(now + self.options.resend_after);
    }

    /// Whether `from` may ask as the primary of `epoch`. If so, this copy acks nothing from earlier primaries any more.
    fn yields_to(&mut self, from: NodeId, epoch: Epoch, out: &mut Vec<Output>) -> bool {
        if epoch < self.epoch {
            self.following.reject(from, self.epoch, out);
            return false;
        }
        if self.knows_other_primary(from, epoch) {
            return false;
        }
        if epoch > self.epoch {
            self.fence(epoch, out);
        }
        true
    }

    /// Tells a copy that will be primary which history this one has followed.
    pub(super) fn on_ask_history(&mut self, from: NodeId, epoch: Epoch, out: &mut Vec<Output>) {
        if self.yields_to(from, epoch, out) {
            let history = Box::new(self.reserve.newest_history(&self.log));
            out.push(Output::Send { to: from, message: Message::History { epoch, history } });
        }
    }

    /// Handles the history of another copy. After the last one, asks for their data.
    pub(super) fn on_history(
        &mut self,
        now: Instant,
        from: NodeId,
        epoch: Epoch,
        history: History,
        out: &mut Vec<Output>,
    ) {
        let Some(reconciliation) = self.reconciliation.as_mut().filter(|_| epoch == self.epoch) else { return };
        if reconciliation.on_history(from, history) {
            self.ask_again(now, out);
        }
    }

    /// Sends a copy that will be primary the next part of the newer data.
    pub(super) fn on_ask_newer(
        &mut self,
        now: Instant,
        from: NodeId,
        epoch: Epoch,
        wanted: Wanted,
        out: &mut Vec<Output>,
    ) {
        if self.yields_to(from, epoch, out) {
            let Wanted { above, after, history } = wanted;
            let entries = self.reserve.learnt(&self.log, self.role == ReplicaRole::Learner, &history, above);
            let search = NewerSearch {
                now,
                table: &self.table,
                options: &self.options,
                level: self.level,
                above,
                after: after.as_ref(),
            };
            out.push(Output::Send { to: from, message: search.answer(self.epoch, &entries) });
        }
    }

    /// Handles the newer data of another copy.
    pub(super) fn on_newer(&mut self, now: Instant, from: NodeId, message: Newer, out: &mut Vec<Output>) {
        let Some(reconciliation) = self.reconciliation.as_mut().filter(|_| message.epoch == self.epoch) else { return };
        if reconciliation.on_newer(now, from, message, self.reserve.complete_through(), out) {
            self.merge_step(now, out);
        }
    }

    /// Merges a part of the newer data, and becomes primary after the last part.
    fn merge_step(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.merge(self.options.step_records, out);
        self.reconciliation.iter_mut().for_each(|reconciliation| reconciliation.merge_soon(now));
        self.maybe_become_primary(now, out);
    }

    /// Puts about `count_max` items of the other copies' data into the table.
    fn merge(&mut self, count_max: usize, out: &mut Vec<Output>) {
        let Some(reconciliation) = &mut self.reconciliation else { return };
        let through = self.reserve.complete_through();
        let rotten = reconciliation.merge(count_max, through, &mut self.table, &mut self.version_max);
        self.handle_rotten(rotten, out);
    }

    /// Becomes primary once all other copies have sent everything.
    fn maybe_become_primary(&mut self, now: Instant, out: &mut Vec<Output>) {
        let is_named = self.is_named_primary();
        let complete = self.reconciliation.take_if(|reconciliation| is_named && reconciliation.is_complete());
        let Some(reconciliation) = complete else { return };
        reconciliation.merge_own(now, &mut self.reserve, &mut self.table, &mut self.in_doubt, &mut self.version_max);
        // If this copy goes into the reserve again, it must ask only for versions above the merged ones. Its tombstones
        // are gone by then, so older records would bring deleted keys back.
        self.log.set_applied_version(self.version_max);
        // An operator may have let the partition go on without one of its copies, so collections may lack rows.
        self.may_be_partial = true;
        self.number_from(Position::new(Epoch::ZERO, first_after_loss(self.epoch)));
        self.become_primary(now, &|slot| reconciliation.node(slot), out);
    }
}
