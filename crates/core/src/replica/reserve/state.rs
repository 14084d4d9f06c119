//! What a copy sets aside when it leaves the in-sync set, in case it is called back as primary.

use jumpgate_types::api::Key;
use jumpgate_types::base::rule::{Rule, forbids};
use jumpgate_types::base::{Epoch, Position, Seq, Version};

use crate::replica::effect_log::EffectLog;
use crate::replica::following::Following;
use crate::replica::tail::Entry;
use crate::replica::{History, ReplicaRole};
use crate::store::{Effect, Table};

/// The state that a copy needs as a member of the reserve.
#[derive(Clone, Debug, Default)]
pub(in crate::replica) struct Reserve {
    /// Set from when the copy leaves the in-sync set until it is in sync again.
    tail: Option<Box<ReserveTail>>,
    /// The first epoch in which this copy was primary since it last followed another primary.
    leads_since: Option<Epoch>,
    /// The last effect of a packed run that this copy had committed as primary, and not applied when it stepped down.
    committed_own: Position,
}

/// The uncommitted effects that a copy has set aside, and what it needs to judge them later.
#[derive(Clone, Debug, Default)]
struct ReserveTail {
    /// The copy's table has every acknowledged effect up to this version.
    through: Version,
    /// The newest history that the copy had followed when it set effects aside.
    history: History,
    /// The effects that weren't known to be committed when the copy left the in-sync set. If one of them was
    /// acknowledged, all copies of that set had it.
    in_sync: Vec<Uncommitted>,
    /// Effects that weren't known to be committed when a filling ended early. A write may have been acknowledged
    /// because this copy, as a counting learner, acked it.
    learnt: Vec<Uncommitted>,
}

/// An effect that has left the tail without being applied.
#[derive(Clone, Debug)]
pub(super) struct Uncommitted {
    pub(super) position: Position,
    pub(super) entry: Entry,
    /// Whether a later filling has brought the primary's state of the effect's key.
    pub(super) is_refilled: bool,
}

impl Uncommitted {
    fn of(seq: Seq, entry: &Entry) -> Self {
        Self { position: Position::new(entry.epoch, seq), entry: entry.clone(), is_refilled: false }
    }

    pub(super) fn is_dropped_by(&self, history: &History) -> bool {
        forbids(Rule::ReserveKeepsOneHistory, history.contains(self.position) == Some(false))
    }
}

impl Reserve {
    pub(in crate::replica) const fn has_tail(&self) -> bool {
        self.tail.is_some()
    }

    /// Drops what was set aside, because the copy is in sync again or its old data no longer counts.
    pub(in crate::replica) fn drop_tail(&mut self) {
        self.tail = None;
    }

    /// Notes that the copy becomes the primary of `epoch`.
    pub(in crate::replica) fn note_leading(&mut self, epoch: Epoch) {
        self.leads_since.get_or_insert(epoch);
    }

    /// Notes that the copy follows another primary.
    pub(in crate::replica) const fn note_following(&mut self) {
        self.leads_since = None;
    }

    /// Notes that a primary which steps down has committed its effects up to `position`, without applying all of them.
    pub(in crate::replica) const fn note_committed(&mut self, position: Position) {
        self.committed_own = position;
    }

    /// Moves the uncommitted effects out of `log` and sets them aside, because the copy leaves the in-sync set or its
    /// filling starts over. `role` is the role that the copy had until now.
    pub(in crate::replica) fn keep_uncommitted(
        &mut self,
        role: ReplicaRole,
        log: &mut EffectLog,
        following: &mut Following,
    ) {
        let was_in_sync = matches!(role, ReplicaRole::Backup | ReplicaRole::Primary);
        if !was_in_sync && role != ReplicaRole::Learner {
            return;
        }
        // Leave out the uncommitted effects that this copy has ordered as primary. Only a successor can have
        // acknowledged them, and then the successor's counting learners have them.
        let leads_since = self.leads_since.take();
        let is_own = |seq: Seq, entry: &Entry| {
            let is_committed = entry.epoch <= self.committed_own.epoch && seq <= self.committed_own.seq;
            leads_since.is_some_and(|epoch| entry.epoch >= epoch) && !is_committed
        };
        let uncommitted = log.uncommitted_entries();
        let uncommitted =
            uncommitted.filter(|(seq, entry)| !forbids(Rule::ReserveKeepsOneHistory, is_own(*seq, entry)));
        let mut uncommitted: Vec<Uncommitted> = uncommitted.map(|(seq, entry)| Uncommitted::of(seq, entry)).collect();
        let history = self.newest_history(log);
        let has_only_leftovers = log.last().epoch < following.attach().0 && following.scan_is_at(None);
        log.truncate_after(log.applied().seq);
        log.cancel_slices();
        following.detach(log.applied().seq);
        let is_filled = following.take_is_filled();
        let kept = self.tail.get_or_insert_default();
        if was_in_sync {
            **kept = ReserveTail { through: log.applied_version(), history, in_sync: uncommitted, learnt: Vec::new() };
            return;
        }
        if is_filled {
            // The filling was completed, so the table is whole again. The copy may even have entered the in-sync set
            // and left it again, by records that it missed.
            let before_tail =
                uncommitted.first().map(|first| Version(first.entry.effect.first_version().0.saturating_sub(1)));
            kept.through = before_tail.map_or(log.applied_version(), |before| before.min(log.applied_version()));
            kept.in_sync.clear();
            // This copy's table now covers the effects from earlier fillings. They stay only for other copies that ask.
            kept.learnt.iter_mut().for_each(|learnt| learnt.is_refilled = true);
        }
        if forbids(Rule::LateCopiesRepeatAllOrNothing, has_only_leftovers) {
            // The primary has only repeated effects that this copy's table already has, along with later ones. Don't
            // keep them: a later effect may be a delete, which has left no tombstone, and applying them again would
            // undo it.
            uncommitted.retain(|leftover| leftover.entry.effect.version() > kept.through);
        }
        kept.history = history;
        kept.learnt.append(&mut uncommitted);
    }

    /// Notes which set-aside effects a refill of `table` has already overtaken. Call it before the refill ends early.
    pub(in crate::replica) fn note_refilled(&mut self, table: &Table) {
        let kept = self.tail.as_mut().filter(|_| table.is_refilled());
        for uncommitted in kept.into_iter().flat_map(|kept| &mut kept.in_sync) {
            let key = match &*uncommitted.entry.effect {
                Effect::Rows { id, changes, .. } => changes.iter().last().map(|(address, _)| Key::of_row(*id, address)),
                Effect::Packed { pack, .. } => pack.bounds().map(|[_, last]| last.clone()),
                effect => effect.key().cloned(),
            };
            uncommitted.is_refilled |= key.is_some_and(|key| !table.is_old(&key));
        }
    }

    /// The newest history that the copy has followed: that of `log`, or the one that was set aside.
    pub(in crate::replica) fn newest_history(&self, log: &EffectLog) -> History {
        let mut history = log.history_with_tail();
        self.tail.iter().for_each(|kept| history.keep_newer(kept.history.clone()));
        history
    }

    /// The copy's table has every acknowledged effect up to this version.
    pub(super) fn complete_through(&self) -> Version {
        self.tail.as_ref().map_or(Version::ZERO, |kept| kept.through)
    }

    /// The keys of the effects that were uncommitted when the copy left the in-sync set.
    pub(super) fn in_sync_keys(&self) -> impl Iterator<Item = &Key> {
        self.tail.iter().flat_map(|kept| &kept.in_sync).filter_map(|uncommitted| uncommitted.entry.effect.key())
    }

    /// The effects above `above` that the copy got as a learner and hasn't applied, unless `history` has dropped them.
    /// Those in the tail of `log` count only if the copy `is_learner` now.
    pub(super) fn learnt(&self, log: &EffectLog, is_learner: bool, history: &History, above: Version) -> Vec<Entry> {
        // The copy that asks was in sync, too, so it has every acknowledged effect that this copy got while in sync.
        let in_tail = log.uncommitted_entries().filter(|_| is_learner).map(|(seq, entry)| Uncommitted::of(seq, entry));
        let learnt = self.tail.iter().flat_map(|kept| kept.learnt.iter().cloned()).chain(in_tail);
        let entries = learnt.filter(|learnt| !learnt.is_dropped_by(history)).map(|learnt| learnt.entry);
        // Leave out older effects: the copy that asks may have applied a later delete of their keys.
        entries.filter(|entry| entry.effect.version() > above).collect()
    }

    /// Takes the effects that were set aside: first those from the in-sync set, then those that came to it as a learner.
    pub(super) fn take_effects(&mut self) -> (Vec<Uncommitted>, Vec<Uncommitted>) {
        self.tail.take().map(|kept| (kept.in_sync, kept.learnt)).unwrap_or_default()
    }
}
