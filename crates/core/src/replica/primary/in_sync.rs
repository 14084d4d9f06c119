//! When a primary proposes that copies enter or leave its in-sync set; the control log decides. This file also
//! schedules the scans of learners.
//!
//! While a proposal is undecided, commits need the copies of both sets, because either may be in force.

use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Feature, Instant, PartitionRecord, Slot, SlotSet};

use super::{Primary, PrimaryState};
use crate::replica::peer_copies::{PeerCopy, ScanPermit, ScanWaits, StreamContext};
use crate::replica::{Output, Replica};

impl Primary {
    /// Whether this primary proposes no change.
    pub(crate) const fn proposes_nothing(&self) -> bool {
        self.proposal.is_empty() && !self.handback.is_under_way()
    }

    /// Proposes to expel the `unresponsive` copies whose acks are needed and missing. Returns whether the proposal has
    /// grown. All other unresponsive learners are expelled with them, so that none becomes the next counting learner.
    /// Otherwise two unresponsive learners could replace each other thousands of times a second.
    fn expel(&mut self, context: StreamContext<'_>, record: &PartitionRecord, unresponsive: SlotSet) -> bool {
        let last = context.tail.last().seq;
        let needed = record.in_sync.union(record.counting).intersection(unresponsive);
        let late = needed.iter().filter(|slot| self.member(*slot).is_some_and(|member| member.matched < last));
        let late: SlotSet = late.collect();
        let is_news = !late.is_subset(self.proposal.expelled());
        if is_news {
            // End a handback: its successor may be among the late copies, and the handback waits for commits that need
            // their acks.
            self.handback.give_up(context.now);
            let useless = record.learners.intersection(unresponsive).difference(self.proposal.added());
            self.proposal.set_expelled(context, self.proposal.expelled().union(late).union(useless));
        }
        is_news
    }

    /// The learner whose scan continues with the next permit. Scans that have begun come first.
    fn next_to_fill(&self, shut_out: SlotSet) -> Option<usize> {
        let waiting = (0..self.members.len()).filter(|place| self.members[*place].1.waits_for_room(shut_out));
        waiting.min_by_key(|place| self.members[*place].1.waits_to_be_greeted())
    }
}

impl Replica {
    /// The primary's state, unless all its other copies are in sync, as they nearly always are.
    #[inline]
    fn with_learners(&self) -> Option<&Primary> {
        self.primary.as_deref().filter(|primary| primary.has_learners)
    }

    /// Proposes to add the learners that have caught up to the in-sync set. From then on commits need their acks.
    ///
    /// A serving primary also proposes a change that adds no learner, so that the leader renews the partition's record: if the record
    /// still names a former primary or a reserve that was called back, or if too few copies count and an expelled copy answers again.
    pub(super) fn maybe_propose(&mut self, now: Instant, out: &mut Vec<Output>) {
        if !self.is_serving() {
            return;
        }
        let Some(PrimaryState { primary, context, partition, record, applied, .. }) = self.primary_state(now) else {
            return;
        };
        let ready = primary.members.iter().filter(|(_, member)| member.is_caught_up(record, applied.seq));
        let ready: SlotSet = ready.map(|(slot, _)| *slot).collect();
        // An expelled copy doesn't count towards `min_copies`, and filling it may take minutes. If writes are refused
        // for lack of copies and it answers again, propose an empty change: any change without an expulsion makes it a
        // counting learner.
        let is_short = context.level.has(Feature::ExpelledCopiesReturn)
            && record.copies() < usize::from(context.options.min_copies);
        let answers_again = |(slot, member): &(Slot, PeerCopy)| {
            let is_current = member.stands_under(record.change) && member.matched >= context.tail.last().seq;
            member.is_filled() && is_current && !record.counting.contains(*slot)
        };
        let recounts = forbids(Rule::LateReplacementsReturn, is_short && primary.members.iter().any(answers_again));
        let dismisses = recounts || record.former.is_some() || record.reserve.is_called_back;
        if primary.proposal.add(context, ready, dismisses) {
            primary.proposal.send(context, partition, out);
        }
    }

    /// Proposes to expel the copies on `unresponsive` nodes, if a commit here waits for their acks. These nodes have
    /// left a message of another partition unanswered for too long. Without this, the first write to each partition
    /// would wait out the same dead connection.
    pub fn handle_unresponsive(&mut self, now: Instant, unresponsive: SlotSet, out: &mut Vec<Output>) {
        if self.uncommitted() == 0 {
            return;
        }
        let Some(PrimaryState { primary, context, partition, record, .. }) = self.primary_state(now) else { return };
        // If all candidates are unresponsive, they would replace each other without end. So each replacement gets some
        // time to respond.
        let is_too_soon = forbids(Rule::ReplacementsGetTime, now < primary.may_expel_unresponsive_at);
        if !is_too_soon && primary.expel(context, record, unresponsive) {
            primary.may_expel_unresponsive_at = now + context.options.resend_after;
            primary.proposal.send(context, partition, out);
        }
    }

    /// For each learner with a scan under way: the bytes of the table that the learner has acked, and about how many it
    /// still lacks.
    pub fn fillings(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let table_bytes = self.table.bytes() as u64;
        let members = self.primary.iter().flat_map(|primary| primary.members.iter());
        let fillings = members.filter_map(|(_, member)| member.filling.as_ref()).filter(|filling| !filling.done);
        fillings.map(|filling| filling.window.acked_bytes()).map(move |done| (done, table_bytes.saturating_sub(done)))
    }

    /// The bytes of scans under way to learners, with an overhead for each chunk.
    #[must_use]
    #[inline]
    pub fn scans_under_way(&self) -> u64 {
        self.with_learners()
            .map_or(0, |primary| primary.members.iter().map(|(_, member)| member.scan_under_way()).sum())
    }

    /// The number of learners that get nothing because their nodes are short of memory.
    #[must_use]
    pub fn shut_out(&self) -> usize {
        let members = self.primary.iter().flat_map(|primary| &primary.members).map(|(_, member)| member);
        let shut_out = self.scan_permit.shut_out;
        members.filter(|member| member.waits_to_scan() && shut_out.contains(member.node.slot)).count()
    }

    /// The learners that lack a part of the table, each with the bytes that it has, and whether it waits after it
    /// was [emptied](Self::empty_learners).
    pub(crate) fn unfinished_learners(&self) -> impl Iterator<Item = (Slot, u64, bool)> + '_ {
        self.primary.iter().flat_map(|primary| &primary.members).filter_map(|(slot, member)| {
            let filling = member.filling.as_ref().filter(|filling| !filling.done)?;
            Some((*slot, filling.window.acked_bytes(), filling.was_emptied && member.waits_to_be_greeted()))
        })
    }

    /// Lets the unfinished learners in `slots` drop what they have, unless writes need them. They then wait for a permit
    /// like new ones, and get no effects meanwhile.
    pub(crate) fn empty_learners(&mut self, now: Instant, slots: SlotSet, out: &mut Vec<Output>) {
        let Some(PrimaryState { primary, context, record, applied, version_max, .. }) = self.primary_state(now) else {
            return;
        };
        let slots = slots.difference(record.counting);
        for place in 0..primary.members.len() {
            let (slot, member) = &primary.members[place];
            let is_unfinished = member.filling.as_ref().is_some_and(|filling| !filling.done);
            if !slots.contains(*slot) || !is_unfinished || member.waits_to_be_greeted() {
                continue;
            }
            // A learner drops its data when a filling begins. That filling is ended at once, so its answers are ignored.
            let emptying = primary.next_attach();
            let waiting = primary.next_attach();
            let (_, member) = &mut primary.members[place];
            member.attach_anew(emptying, applied);
            member.greet(context, record.change, version_max, out);
            member.await_permit(waiting, applied);
        }
        self.release_retained();
    }

    /// The nodes that must store new writes: in-sync copies, and learners that get all new effects.
    #[must_use]
    #[inline]
    pub fn holders(&self) -> SlotSet {
        let Some(primary) = self.with_learners() else { return self.record.in_sync };
        let streaming =
            primary.members.iter().filter(|(_, member)| !member.waits_to_be_greeted()).map(|(slot, _)| *slot);
        streaming.collect::<SlotSet>().union(self.record.in_sync)
    }

    /// The next scan that waits for a permit. Learners that are shut out don't count.
    #[must_use]
    #[inline]
    pub fn waits_to_scan(&self) -> Option<ScanWaits> {
        let primary = self.with_learners()?;
        let (_, member) = &primary.members[primary.next_to_fill(self.scan_permit.shut_out)?];
        let acked_bytes = member.filling.as_ref().map_or(0, |filling| filling.window.acked_bytes());
        let bytes = (self.table.bytes() as u64).saturating_sub(acked_bytes);
        Some(ScanWaits { has_begun: !member.waits_to_be_greeted(), bytes })
    }

    /// Whether the table is so large that its scans have several chunks under way.
    #[must_use]
    pub fn is_large(&self) -> bool {
        self.options.is_large(&self.table)
    }

    /// Sets whether another chunk may be sent.
    pub const fn set_scan_permit(&mut self, permit: ScanPermit) {
        self.scan_permit = permit;
    }

    /// Uses a new permit: sends the next chunk of a scan that waits, or begins to fill a learner that waits.
    pub fn go_on_scanning(&mut self, now: Instant, out: &mut Vec<Output>) {
        let Some(PrimaryState { primary, context, table, record, applied, version_max, .. }) = self.primary_state(now)
        else {
            return;
        };
        let attach = primary.next_attach();
        let shut_out = context.scan_permit.shut_out;
        let Some(place) = primary.next_to_fill(shut_out) else { return };
        let (_, member) = &mut primary.members[place];
        if !member.waits_to_be_greeted() {
            member.send_chunk(context, table, out);
            return;
        }
        if member.begin_filling(context, false, attach, applied) {
            member.greet(context, record.change, version_max, out);
        }
    }
}
