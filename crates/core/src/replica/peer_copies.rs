//! What a primary knows about one other copy, and how it sends effects to it.

use std::borrow::Cow;
use std::time::Duration;

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, forbids, requires};
use jumpgate_types::base::{
    ChangeNumber, Epoch, Instant, Level, NodeId, PartitionRecord, Position, Seq, SlotSet, Version, limits,
};

use super::message::{AttachId, Message, ScannedRecord};
use super::scan_window::ScanWindow;
use super::tail::Tail;
use super::verify::Verifying;
use super::{History, Output, ReplicaOptions};
use crate::store::{Aged, Effect, Table};

/// While clients write to a large table, only one chunk is under way, and it is this many times smaller than usual. The
/// filling then takes twice as long. Otherwise each write would wait 10 ms behind the chunks, and clients would queue
/// up for seconds.
const SHORT_CHUNKS: usize = 4;
/// Chunks stay short for this long after a write.
const WRITTEN_LATELY: Duration = Duration::from_millis(100);
/// The overhead of a scan's chunk, besides its records. Small partitions have many such chunks.
pub const CHUNK_COSTS: u64 = 4 << 10;
/// The most chunks of a large table that are under way to one learner. The shard limits their bytes.
const CHUNKS_UNDER_WAY_MAX: usize = 8;
/// Without answers, each resend waits twice as long as the one before, up to this factor. If the link is just full,
/// repeats would make it worse.
const RESEND_SLOWED_MAX: u32 = 4;
/// A long Prepare is sent again after this time. The link drops the repeat if the original is still in its queue.
const LONG_RESEND_AFTER: Duration = Duration::from_secs(1);
/// How long a copy may take to ack a long Prepare. At 1 Gbit/s the longest Prepare takes a second, and it may wait
/// behind two others.
const LONG_ACK_WITHIN: Duration = Duration::from_secs(5);
/// The most effects that a message allocates room for in advance. Few messages have more.
const EFFECTS_USUAL: u64 = 256;
/// A scan that waits for a permit tries again after this time, even if no permit was announced.
const WAITS_AT_MOST: Duration = Duration::from_secs(1);

/// The fields of [`Message::ScanAck`].
pub(super) struct ScanAck {
    pub epoch: Epoch,
    pub attach: AttachId,
    pub heard: ChangeNumber,
    pub after: Option<Key>,
    pub done: bool,
}

/// Another copy, as the primary of an epoch sees it.
///
/// Invariant: `matched ≤ sent` while effects are being sent, and neither is higher than the primary's last effect.
#[derive(Clone, Debug)]
pub(super) struct PeerCopy {
    /// The node. Answers from another process in its slot are dropped.
    pub node: NodeId,
    /// The number of the copy's filling; 0 for a copy that was in sync when the epoch began.
    pub attach: AttachId,
    /// How effects are sent to the copy at the moment.
    pub stream: Stream,
    /// The last effect that the copy has acked in this epoch.
    pub matched: Seq,
    /// The last effect that was sent to the copy.
    pub sent: Seq,
    /// The last commit point that was sent to the copy.
    pub told: Seq,
    /// When the greeting or the unacked effects are sent again, unless an answer comes first.
    pub resend_at: Instant,
    /// How often effects were sent again since the copy last acked a new one.
    pub resends: u32,
    /// The state of a learner's filling; `None` for an in-sync copy.
    pub filling: Option<Filling>,
    /// When the copy became a learner or entered the in-sync set, as far as this primary knows.
    pub since: Instant,
    /// The last effect of the last long Prepare.
    long_through: Seq,
    /// The copy doesn't count as late before this time, because a long Prepare takes longer to arrive.
    excused_until: Instant,
}

/// The state of the stream to a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stream {
    /// The copy hasn't answered the first message (`NewEpoch`, `AttachLearner`), so nothing else is sent.
    Greeting,
    /// Something got lost, or a long Prepare is under way. One message is sent at a time, until the copy acks a new
    /// effect.
    Probing,
    /// Effects are sent without waiting.
    Flowing,
}

/// The state of a learner's filling.
#[derive(Clone, Debug, Default)]
pub(super) struct Filling {
    /// The scan covers the effects up to this one. The learner gets all later effects in Prepares.
    pub previous: Position,
    /// The scan begins only when the learner has acked this effect.
    pub scan_after: Option<Seq>,
    /// The chunks under way.
    pub window: ScanWindow,
    /// The primary's last effect when the last chunk was read, and until when chunks stay short because of recent
    /// writes.
    pub written: (Option<Seq>, Instant),
    /// When the unacked chunks, or the question whether the filling is still valid, are sent again. This needs its own
    /// timer, because the acks of new effects say nothing about the scan.
    pub resend_at: Option<Instant>,
    /// How often chunks were sent again since the scan last made progress.
    pub resends: u32,
    /// Whether the next chunk, or the whole filling, waits for a permit.
    pub waits: bool,
    /// Whether the learner had to drop the part that it had, and hasn't begun again.
    pub was_emptied: bool,
    /// Whether the next chunk needs no new permit: the first message had one, or the chunk is sent again.
    pub has_permit: bool,
    /// When the scan read its last record. Dedup entries that are newer reach the learner only with their effects.
    /// Otherwise the scan might never end.
    pub records_ended_at: Instant,
    /// Whether the learner has the whole table.
    pub done: bool,
    /// The change number of the last record under which the learner has confirmed that it still has its data.
    pub confirmed: ChangeNumber,
    /// A damaged record at which the scan has stopped, with its version.
    pub met_rotten: Option<(Key, Version)>,
    /// Whether the learner is so far behind that the primary has dropped effects that it lacks. The filling must start
    /// over.
    pub lapsed: bool,
}

/// What a primary needs for sending.
#[derive(Clone, Copy)]
pub(super) struct StreamContext<'a> {
    /// The present time.
    pub now: Instant,
    pub options: &'a ReplicaOptions,
    /// The primary's epoch.
    pub epoch: Epoch,
    /// The commit point.
    pub committed: Seq,
    /// The primary's tail.
    pub tail: &'a Tail,
    /// The primary's history of epochs, for learners; `None` below level 3, which has no message for it.
    pub history: Option<&'a History>,
    /// Whether the primary's collections may have lost rows.
    pub may_be_partial: bool,
    /// The cluster's level.
    pub level: Level,
    /// The damaged records.
    pub verifying: &'a Verifying,
    /// Whether more of a scan may be sent now.
    pub scan_permit: ScanPermit,
}

/// Whether a primary may send more to its learners.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanPermit {
    /// Whether another chunk may be sent.
    pub may_send: bool,
    /// Whether the learner replaces a copy that was lost. If not, the learner isn't even contacted without a permit,
    /// because it would get all new effects from then on.
    pub is_hurried: bool,
    /// The nodes that get nothing because they are short of memory.
    pub shut_out: SlotSet,
}

/// A scan that waits for a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanWaits {
    /// Whether the scan has begun. If not, its learner hasn't been contacted.
    pub has_begun: bool,
    /// About how many bytes of the table are still to be sent.
    pub bytes: u64,
}

impl Filling {
    /// Returns whether the partition was written lately. Chunks should be short then, because each write waits behind
    /// the chunks that were sent before it.
    fn note_writes(&mut self, context: StreamContext<'_>) -> bool {
        let (last, (seen, lately_until)) = (context.tail.last().seq, &mut self.written);
        if seen.replace(last).is_some_and(|seen| seen != last) {
            *lately_until = context.now + WRITTEN_LATELY;
        }
        context.now < *lately_until
    }

    /// The records of the chunk that begins after `after`, and whether they are the last ones.
    fn read_chunk(
        &mut self,
        context: StreamContext<'_>,
        table: &Table,
        after: Option<&Key>,
    ) -> (Vec<ScannedRecord>, bool) {
        let (mut records, mut bytes) = (Vec::new(), 0);
        let is_short = context.options.is_large(table) && self.note_writes(context);
        let bytes_max = context.options.scan_chunk_bytes.div_ceil(if is_short { SHORT_CHUNKS } else { 1 });
        for stored in table.walk(after).chain(table.stored_replies(after).map(Cow::Owned)) {
            if bytes >= bytes_max {
                return (records, false);
            }
            // Stop at a damaged record until it is repaired, because another copy probably has it undamaged. It must
            // never get a new hash, which would hide the damage.
            let is_sound = requires(Rule::ScansSendSoundRecords, stored.is_sound());
            if !is_sound && context.verifying.is_awaited(&stored.key(), stored.version()) {
                self.met_rotten = Some((stored.key(), stored.version()));
                return (records, false);
            }
            bytes += stored.key_bytes().len() + stored.value().len() + size_of::<ScannedRecord>();
            records.push(ScannedRecord::of(context.now, &stored));
        }
        (records, true)
    }

    /// The next page of dedup entries, which follow the last record. If more pages follow, also the key at which this
    /// page ends.
    fn read_dedup_entries(
        &mut self,
        context: StreamContext<'_>,
        table: &Table,
        after: Option<&Key>,
    ) -> (Vec<Aged>, Option<Key>) {
        if after.and_then(Key::gateway_write).is_none() {
            self.records_ended_at = context.now;
        }
        let count_max = context.options.dedup_entries_max(context.level);
        table.recent().map(|it| it.page(context.now, after, self.records_ended_at, count_max)).unwrap_or_default()
    }
}

impl PeerCopy {
    /// A copy that hasn't been contacted.
    pub(super) const fn new(node: NodeId, attach: AttachId, filling: Option<Filling>, since: Instant) -> Self {
        Self {
            node,
            attach,
            stream: Stream::Greeting,
            matched: Seq::ZERO,
            sent: Seq::ZERO,
            told: Seq::ZERO,
            resend_at: Instant::FAR,
            resends: 0,
            filling,
            since,
            long_through: Seq::ZERO,
            excused_until: Instant::ZERO,
        }
    }

    /// Whether the copy is a learner.
    pub(super) const fn is_learner(&self) -> bool {
        self.filling.is_some()
    }

    /// Whether the copy is a learner with a filling that is under way or complete.
    pub(super) fn is_filled(&self) -> bool {
        self.filling.as_ref().is_some_and(|filling| !filling.lapsed) && !self.waits_to_be_greeted()
    }

    /// Whether the copy's acks count under the record with this change number. A learner must have confirmed its data
    /// under that record; an in-sync copy needn't.
    pub(super) fn stands_under(&self, change: ChangeNumber) -> bool {
        self.filling.as_ref().is_none_or(|filling| filling.confirmed >= change)
    }

    /// When the copy will have left a message unanswered for too long; [`Instant::FAR`] if nothing is unanswered.
    pub(super) fn late_at(&self, context: StreamContext<'_>) -> Instant {
        let waits_since = match self.stream {
            Stream::Greeting if self.waits_to_be_greeted() => None,
            Stream::Greeting => Some(self.since),
            Stream::Probing | Stream::Flowing => {
                context.tail.entry(self.matched.next()).map(|entry| entry.received.max(self.since))
            }
        };
        waits_since.map_or(Instant::FAR, |since| (since + context.options.evict_after).max(self.excused_until))
    }

    /// The effect after which the primary must keep its tail for this learner, even applied effects; `None` if the copy
    /// needs none kept.
    pub(super) fn retained_from(&self) -> Option<Seq> {
        let filling = self.filling.as_ref().filter(|filling| !filling.lapsed && !self.waits_to_be_greeted())?;
        Some(if self.stream == Stream::Greeting { filling.previous.seq } else { self.matched })
    }

    /// Gives up on a learner that is too far behind, so that no effects are kept for it. Its filling starts over after
    /// `resend_after`, not at once, because the cause of the delay is probably still there.
    pub(super) fn lapse(&mut self, context: StreamContext<'_>) {
        self.reset();
        self.filling = Some(Filling { lapsed: true, ..Filling::default() });
        self.resend_at = context.now + context.options.resend_after;
    }

    /// Begins to fill the learner from the primary's present table.
    pub(super) fn attach_anew(&mut self, attach: AttachId, previous: Position) {
        self.reset();
        self.attach = attach;
        self.filling = Some(Filling { previous, ..Filling::default() });
    }

    /// Begins to fill a learner that was never contacted, and returns whether to greet it now. An urgent learner is
    /// greeted at once. Any other waits while its node is short of memory, and also for a permit unless it replaces a
    /// lost copy. While a learner waits, nothing is sent to it and no effects are kept for it.
    pub(super) fn begin_filling(
        &mut self,
        context: StreamContext<'_>,
        is_urgent: bool,
        attach: AttachId,
        previous: Position,
    ) -> bool {
        self.attach_anew(attach, previous);
        self.since = context.now;
        let ScanPermit { may_send, is_hurried, shut_out } = context.scan_permit;
        let is_unhurried = !is_urgent && !is_hurried;
        // Counting learners get new effects even if short of memory. Without their acks, clients could delete nothing.
        let is_shut_out = !is_urgent && shut_out.contains(self.node.slot);
        let Some(filling) = &mut self.filling else { return true };
        filling.waits = is_shut_out || is_unhurried && !may_send;
        filling.has_permit = is_unhurried && !filling.waits;
        !filling.waits
    }

    /// Ends the learner's filling. The next one [waits](Self::waits_to_be_greeted) for a permit.
    pub(super) fn await_permit(&mut self, attach: AttachId, previous: Position) {
        self.attach_anew(attach, previous);
        self.filling = Some(Filling { previous, waits: true, was_emptied: true, ..Filling::default() });
        self.resend_at = Instant::FAR;
    }

    /// Whether the copy is a learner that wasn't contacted yet, because it has no permit.
    pub(super) fn waits_to_be_greeted(&self) -> bool {
        self.stream == Stream::Greeting && self.waits_to_scan()
    }

    fn reset(&mut self) {
        self.stream = Stream::Greeting;
        (self.matched, self.sent, self.told) = (Seq::ZERO, Seq::ZERO, Seq::ZERO);
        (self.long_through, self.excused_until) = (Seq::ZERO, Instant::ZERO);
    }

    /// Sends the first message of the epoch: `NewEpoch` to an in-sync copy, `AttachLearner` to a learner.
    pub(super) fn greet(
        &mut self,
        context: StreamContext<'_>,
        change: ChangeNumber,
        version_max: Version,
        out: &mut Vec<Output>,
    ) {
        let (epoch, attach) = (context.epoch, self.attach);
        let message = match (self.filling.as_ref().map(|filling| filling.previous), context.history) {
            (None, _) => Message::NewEpoch { epoch, change },
            (Some(previous), None) => Message::AttachLearner { epoch, change, attach, previous, version_max },
            (Some(previous), Some(history)) => {
                let (history, may_be_partial) = (Box::new(history.clone()), context.may_be_partial);
                Message::AttachWithHistory { epoch, change, attach, previous, version_max, history, may_be_partial }
            }
        };
        out.push(Output::Send { to: self.node, message });
        let again_at = context.now + context.options.resend_after;
        match &mut self.filling {
            Some(filling) if self.stream != Stream::Greeting => filling.resend_at = Some(again_at),
            _ => self.resend_at = again_at,
        }
    }

    /// Begins to send the effects after `matched`, the last effect that the copy shares with the primary.
    pub(super) fn begin_streaming(&mut self, context: StreamContext<'_>, matched: Seq, out: &mut Vec<Output>) {
        self.stream = Stream::Flowing;
        self.matched = matched;
        self.sent = matched;
        self.told = Seq::ZERO;
        self.advance(context, out);
    }

    /// Sends the effects that the copy wasn't sent yet, unless the stream waits for an answer.
    pub(super) fn advance(&mut self, context: StreamContext<'_>, out: &mut Vec<Output>) {
        // A learner may lack far more than a backup can. Sending or applying all these effects at once would hold up
        // the shards of both nodes.
        let unacked_max = if self.is_learner() { context.options.tail_effects_max as u64 } else { u64::MAX };
        while self.stream == Stream::Flowing
            && self.sent < context.tail.last().seq
            && self.sent.0 - self.matched.0 < unacked_max
            && self.send_batch(context, out)
        {}
        self.rest(context, false);
    }

    /// Handles the copy's ack of all effects up to `seq`. Returns whether it has acked a new effect.
    pub(super) fn on_matched(&mut self, context: StreamContext<'_>, seq: Seq, out: &mut Vec<Output>) -> bool {
        if seq <= self.matched || seq > context.tail.last().seq {
            return false;
        }
        self.note_matched(context, seq);
        self.resends = 0;
        self.sent = self.sent.max(seq);
        if self.stream == Stream::Probing {
            self.stream = Stream::Flowing;
        }
        self.rest(context, true);
        self.advance(context, out);
        true
    }

    /// Handles the copy's report that it has the effects up to `seq` but lacks the next ones, and sends those again.
    pub(super) fn on_gap(&mut self, context: StreamContext<'_>, seq: Seq, out: &mut Vec<Output>) {
        if seq > context.tail.last().seq {
            return;
        }
        let is_news = seq > self.matched;
        self.note_matched(context, self.matched.max(seq));
        // After a lost message, the copy rejects all later ones. Only the first rejection says something new.
        if is_news || self.stream == Stream::Flowing {
            self.resends = 0;
            self.resend(context, out);
        }
    }

    /// Notes that the copy has the effects up to `seq`. If that completes a long Prepare, the effects that have waited
    /// behind it get the usual time for their acks from now on.
    fn note_matched(&mut self, context: StreamContext<'_>, seq: Seq) {
        if self.matched < self.long_through && self.long_through <= seq {
            self.excused_until = context.now + context.options.evict_after;
        }
        self.matched = seq;
    }

    /// Sends one batch after the last acked effect, and nothing more until it is acked.
    fn resend(&mut self, context: StreamContext<'_>, out: &mut Vec<Output>) {
        self.sent = self.matched;
        if self.sent < context.tail.last().seq {
            self.stream = Stream::Probing;
            self.send_batch(context, out);
        }
        self.resend_at = context.now + self.resend_after(context);
    }

    /// Begins the scan if it has waited for the effects that are acked now.
    pub(super) fn maybe_begin_scan(&mut self, context: StreamContext<'_>, table: &Table, out: &mut Vec<Output>) {
        if self.filling.as_ref().and_then(|filling| filling.scan_after).is_some_and(|seq| seq <= self.matched) {
            self.send_chunk(context, table, out);
        }
    }

    /// Sends the next chunk of the scan. If the window has room for a further chunk, the scan then waits for another
    /// permit.
    pub(super) fn send_chunk(&mut self, context: StreamContext<'_>, table: &Table, out: &mut Vec<Output>) {
        let ScanPermit { may_send, shut_out, .. } = context.scan_permit;
        let may_send = may_send && !shut_out.contains(self.node.slot);
        let Some(filling) = &mut self.filling else { return };
        filling.scan_after.take_if(|seq| *seq <= self.matched);
        if filling.scan_after.is_some() {
            filling.resend_at = Some(context.now + context.options.resend_after);
            return;
        }
        let is_wide = context.options.is_large(table) && !filling.note_writes(context);
        let chunks_max = if is_wide { CHUNKS_UNDER_WAY_MAX } else { 1 };
        let (is_open, is_first) = (filling.window.is_open(chunks_max), filling.window.is_empty());
        filling.waits = is_open && !may_send && !filling.has_permit;
        if filling.waits && is_first {
            filling.resend_at = Some(context.now + WAITS_AT_MOST);
        }
        if filling.waits || !is_open {
            return;
        }
        let after = filling.window.after().cloned();
        let (records, last) = filling.read_chunk(context, table, after.as_ref());
        if records.is_empty() && !last {
            filling.resend_at = Some(context.now + context.options.resend_after);
            return;
        }
        let (recent, through) = match last {
            true => filling.read_dedup_entries(context, table, after.as_ref()),
            false => (Vec::new(), records.last().map(|record| record.key.clone())),
        };
        let last = through.is_none();
        let message = Message::ScanChunk { epoch: context.epoch, attach: self.attach, after, records, last, recent };
        filling.window.push(through, message.filling_bytes());
        (filling.has_permit, filling.waits) = (false, filling.window.is_open(chunks_max));
        out.push(Output::Send { to: self.node, message });
        if is_first {
            filling.resend_at = Some(context.now + slowed(context, filling.resends));
        }
    }

    /// Handles the learner's report of its scan, and sends the next chunk. The report also confirms that no partition
    /// record up to the change number `heard` has made the learner drop its data.
    pub(super) fn on_scanned(
        &mut self,
        context: StreamContext<'_>,
        table: &Table,
        record: &PartitionRecord,
        ack: ScanAck,
        out: &mut Vec<Output>,
    ) {
        let ScanAck { heard, after, done, .. } = ack;
        let Some(filling) = self.filling.as_mut().filter(|filling| !filling.lapsed) else { return };
        filling.confirmed = filling.confirmed.max(heard);
        if self.stream == Stream::Greeting {
            let (previous, last) = (filling.previous.seq, context.tail.last().seq);
            // The primary's table lacks its uncommitted effects, and an earlier primary may have acknowledged those. If
            // the learner is a copy of the reserve, the scan would replace them there with older records. So the scan
            // waits until the learner has acked these effects.
            filling.scan_after = forbids(Rule::ScansFollowTheStream, last > previous).then_some(last);
            self.begin_streaming(context, previous, out);
            self.send_chunk(context, table, out);
            return;
        }
        filling.done |= done;
        if filling.done {
            filling.window.rewind();
            (filling.has_permit, filling.waits) = (false, false);
            if filling.confirmed >= record.change {
                filling.resend_at = None;
            }
        } else if filling.window.on_ack(after) {
            // An answer without progress belongs to a repeated chunk. Sending another one for it would double the
            // traffic.
            (filling.resends, filling.has_permit) = (0, false);
            filling.resend_at = Some(context.now + context.options.resend_after);
            self.send_chunk(context, table, out);
        }
    }

    /// When effects, a greeting or chunks must next be sent again.
    pub(super) fn deadline(&self) -> Instant {
        self.resend_at.min(self.scan_deadline())
    }

    /// Sends again what is overdue. The caller repeats a greeting that was never answered.
    pub(super) fn on_deadline(
        &mut self,
        context: StreamContext<'_>,
        table: &Table,
        record: &PartitionRecord,
        version_max: Version,
        out: &mut Vec<Output>,
    ) {
        if self.resend_at <= context.now {
            self.resends += 1;
            self.resend(context, out);
            self.rest(context, true);
        }
        if self.scan_deadline() > context.now {
            return;
        }
        let is_confirmed = |filling: &Filling| filling.confirmed >= record.change;
        match &mut self.filling {
            // The learner has already confirmed this record, because it knew it before the primary.
            Some(filling) if filling.done && is_confirmed(filling) => filling.resend_at = None,
            _ => {}
        }
        if self.filling.as_ref().is_some_and(|filling| !is_confirmed(filling)) {
            self.greet(context, record.change, version_max, out);
        }
        if let Some(filling) = self.filling.as_mut().filter(|filling| !filling.done) {
            if !filling.window.is_empty() {
                filling.window.rewind();
                filling.has_permit = true;
            }
            filling.resends += u32::from(filling.has_permit);
            self.send_chunk(context, table, out);
        }
    }

    /// Whether the copy is a learner that may be proposed: its table is complete, it has all committed effects, and it
    /// is confirmed under `record`.
    pub(super) fn is_caught_up(&self, record: &PartitionRecord, committed: Seq) -> bool {
        self.stream != Stream::Greeting
            && self.matched >= committed
            && self.filling.as_ref().is_some_and(|filling| {
                requires(Rule::LearnersFinishTheirScan, filling.done) && filling.confirmed >= record.change
            })
    }

    /// The bytes of its scan under way.
    pub(super) fn scan_under_way(&self) -> u64 {
        let bytes = |filling: &Filling| filling.window.bytes() + if filling.has_permit { CHUNK_COSTS } else { 0 };
        self.filling.as_ref().map_or(0, bytes)
    }

    /// Whether its scan waits for a permit.
    pub(super) fn waits_to_scan(&self) -> bool {
        self.filling.as_ref().is_some_and(|filling| filling.waits)
    }

    /// Whether its scan waits for a permit, and its node has memory for it.
    pub(super) fn waits_for_room(&self, shut_out: SlotSet) -> bool {
        self.waits_to_scan() && !shut_out.contains(self.node.slot)
    }

    fn scan_deadline(&self) -> Instant {
        self.filling.as_ref().and_then(|filling| filling.resend_at).unwrap_or(Instant::FAR)
    }

    /// Sends the commit point, unless the copy was already told it.
    pub(super) fn maybe_tell_commit(&mut self, context: StreamContext<'_>, out: &mut Vec<Output>) {
        if self.stream != Stream::Greeting && self.told < context.committed {
            self.told = context.committed;
            let message = Message::Commit { epoch: context.epoch, seq: context.committed };
            out.push(Output::Send { to: self.node, message });
        }
    }

    /// Sends one Prepare with the next effects, and returns whether it did. A long Prepare travels apart and may
    /// overtake or be overtaken. So it waits until all earlier Prepares are acked, and later ones wait for its ack.
    fn send_batch(&mut self, context: StreamContext<'_>, out: &mut Vec<Output>) -> bool {
        let previous = context.tail.position(self.sent);
        let count = context.tail.last().seq.0 - self.sent.0;
        let (mut effects, mut bytes, mut left) = (Vec::with_capacity(count.min(EFFECTS_USUAL) as usize), 0, 0);
        for (seq, entry) in context.tail.range(self.sent.next()..=context.tail.last().seq) {
            // A Prepare never ends inside of a batch or run: a copy with only a part could become primary and commit
            // that part.
            let is_full = bytes >= context.options.prepare_bytes || effects.len() >= context.options.tail_effects_max;
            let is_between = requires(Rule::BatchesTravelWhole, left == 0);
            if is_full && is_between && requires(Rule::DropsTravelWithTheirHeads, !entry.effect.is_drop()) {
                break;
            }
            // A batch may fill a frame by itself, and a run may fill many. Such a write begins a Prepare of its own.
            if let Effect::BatchStart { count, .. } | Effect::Run { count, .. } = *entry.effect
                && !effects.is_empty()
                && context.tail.bytes() > limits::LONG_BYTES.min(limits::BATCH_EFFECTS_BYTES_MAX)
            {
                let batch = context.tail.range(seq..=Seq(seq.0 + u64::from(count)));
                let batch_bytes: usize = batch.map(|(_, entry)| entry.bytes()).sum();
                let is_long_run = matches!(*entry.effect, Effect::Run { .. }) && batch_bytes > limits::LONG_BYTES;
                if is_long_run || bytes + batch_bytes > limits::BATCH_EFFECTS_BYTES_MAX {
                    break;
                }
            }
            left = entry.effect.left_after(left);
            bytes += entry.bytes();
            effects.push((entry.epoch, Effect::aged_shared(&entry.effect, context.now.since(entry.received))));
            self.sent = seq;
        }
        let message = Message::Prepare { epoch: context.epoch, previous, commit: context.committed, effects };
        if bytes <= limits::LONG_BYTES || message.long_bytes().is_none() {
            self.told = self.told.max(context.committed);
        } else if self.matched < previous.seq {
            self.sent = previous.seq;
            return false;
        } else {
            if self.long_through <= self.matched {
                (self.long_through, self.excused_until) = (self.sent, context.now + LONG_ACK_WITHIN);
            }
            (self.stream, self.resend_at) = (Stream::Probing, context.now + LONG_RESEND_AFTER);
        }
        out.push(Output::Send { to: self.node, message });
        true
    }

    /// Sets the timer for sending unacked effects again, or clears it if there are none. A running timer restarts only
    /// if `anew` is set.
    fn rest(&mut self, context: StreamContext<'_>, anew: bool) {
        if self.matched >= context.tail.last().seq || self.waits_to_be_greeted() {
            self.resend_at = Instant::FAR;
        } else if anew || self.resend_at == Instant::FAR {
            self.resend_at = context.now + self.resend_after(context);
        }
    }

    pub(super) fn lacks_long_prepare(&self) -> bool {
        self.matched < self.long_through
    }

    fn resend_after(&self, context: StreamContext<'_>) -> Duration {
        if self.lacks_long_prepare() { LONG_RESEND_AFTER } else { slowed(context, self.resends) }
    }
}

/// The pause before the next resend.
fn slowed(context: StreamContext<'_>, resends: u32) -> Duration {
    let first = context.options.resend_after;
    // This is called for each write, and nearly always for a copy that answers.
    if resends == 0 { first } else { first * 2_u32.saturating_pow(resends).min(RESEND_SLOWED_MAX) }
}
