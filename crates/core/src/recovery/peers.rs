//! What other processes have said lately about themselves and their files, whether or not they are in a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::base::{ClusterId, Instant, NodeId, Slot, SlotSet};

use super::founding::Announcement;
use super::message::FolderNote;

/// Older announcements are ignored. A process without a cluster sends twenty in this time.
pub(super) const ANNOUNCED_FOR: Duration = Duration::from_secs(1);
/// Older notes are ignored. Members repeat theirs every two seconds.
const NOTED_FOR: Duration = Duration::from_secs(5);

/// The last announcement, folder note and list of outsiders from each slot.
#[derive(Debug, Default)]
pub(super) struct Peers {
    announced: BTreeMap<Slot, Announced>,
    notes: BTreeMap<Slot, (FolderNote, Instant)>,
    outsiders: BTreeMap<Slot, (SlotSet, Instant)>,
}

/// The last announcement from a slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Announced {
    pub(super) node: NodeId,
    pub(super) announcement: Announcement,
    /// Since when the slot has been heard without a break, and has neither joined nor left a cluster.
    pub(super) since: Instant,
    at: Instant,
}

impl Announced {
    pub(super) const fn is_member(&self) -> bool {
        matches!(self.announcement, Announcement::Member { .. })
    }
}

impl Peers {
    pub(super) fn handle_announcement(&mut self, now: Instant, node: NodeId, announcement: Announcement) {
        let mut announced = Announced { node, announcement, since: now, at: now };
        // A process that waits in vain takes a new incarnation every few seconds, and is still the same obstacle.
        if let Some(known) = self.announced.get(&node.slot)
            && known.is_member() == announced.is_member()
            && now.since(known.at) < ANNOUNCED_FOR
        {
            announced.since = known.since;
        }
        self.announced.insert(node.slot, announced);
    }

    pub(super) fn handle_note(&mut self, now: Instant, from: NodeId, note: FolderNote) {
        self.notes.insert(from.slot, (note, now));
    }

    pub(super) fn handle_outsiders(&mut self, now: Instant, from: NodeId, slots: SlotSet) {
        self.outsiders.insert(from.slot, (slots, now));
    }

    /// The slots that the files of some process without a cluster name as no members.
    pub(super) fn outsiders(&self, now: Instant) -> SlotSet {
        let recent = self.outsiders.values().filter(|(_, at)| now.since(*at) < NOTED_FOR);
        recent.fold(SlotSet::EMPTY, |all, (slots, _)| all.union(*slots))
    }

    /// The recent announcements.
    pub(super) fn announced(&self, now: Instant) -> impl Iterator<Item = &Announced> {
        self.announced.values().filter(move |announced| now.since(announced.at) < ANNOUNCED_FOR)
    }

    /// The slots whose recent announcement meets `condition`.
    pub(super) fn slots_where(&self, now: Instant, condition: impl Fn(&Announced) -> bool) -> SlotSet {
        self.announced(now).filter(|announced| condition(announced)).map(|announced| announced.node.slot).collect()
    }

    /// The slots with a recent announcement.
    pub(super) fn heard(&self, now: Instant) -> SlotSet {
        self.slots_where(now, |_| true)
    }

    /// Since when this process has heard some member of a cluster without a break; `None` if it hears none.
    pub(super) fn member_heard_since(&self, now: Instant) -> Option<Instant> {
        self.announced(now).filter(|announced| announced.is_member()).map(|announced| announced.since).min()
    }

    /// The recent note from `slot`.
    pub(super) fn note(&self, now: Instant, slot: Slot) -> Option<FolderNote> {
        self.notes.get(&slot).filter(|(_, at)| now.since(*at) < NOTED_FOR).map(|(note, _)| *note)
    }

    /// The cluster and the ended process whose files the process in `slot` offers for a founding.
    pub(super) fn loaded(&self, now: Instant, slot: Slot) -> Option<(ClusterId, NodeId)> {
        self.note(now, slot)?.loaded
    }
}
