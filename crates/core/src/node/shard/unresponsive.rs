//! Nodes that a primary in this shard wants to expel, because they have left a message unanswered for too long. The
//! shard's other primaries needn't wait for such a node again, until it answers.
//!
//! A node that was cut off takes all others for unresponsive, and may get no answer that proves it wrong before it is a
//! primary again. So a primary uses only what was noticed after it took over, and only about the same incarnation.
//!
//! An entry also lapses after a while without requests, because a node can't answer if it isn't asked:
//!
//! 1. A primary is cut off from n3 and expels it. The link is repaired, and nothing needs n3 for a while.
//! 2. Now the primary can only send, and not receive. It writes to a partition where n3 is in sync.
//! 3. If n3 still counted as unresponsive, the primary would expel it at once, while the leader still takes the primary's
//!    own stream for working. The last in-sync copy would then be on a node that can't fill others.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::base::{Instant, NodeId, Slot, SlotSet};

/// The unresponsive nodes, by slot.
#[derive(Debug, Default)]
pub(super) struct Unresponsive(BTreeMap<Slot, Silence>);

/// How long a node stays unresponsive without new requests: a little over three resend intervals.
const LAPSES_AFTER: Duration = Duration::from_millis(500);

#[derive(Debug)]
struct Silence {
    node: NodeId,
    since: Instant,
    /// When the node was last sent a message that it has to answer.
    asked_at: Instant,
}

impl Unresponsive {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes the nodes in `slots`, which a primary wants to expel. A node that is unresponsive already keeps its
    /// earlier time.
    pub(super) fn note(&mut self, now: Instant, slots: SlotSet, registered: impl Fn(Slot) -> Option<NodeId>) {
        for (slot, node) in slots.iter().filter_map(|slot| Some((slot, registered(slot)?))) {
            if self.0.get(&slot).is_none_or(|known| known.node != node || known.has_lapsed(now)) {
                self.0.insert(slot, Silence { node, since: now, asked_at: now });
            }
        }
    }

    /// Notes that the node in `slot` was sent something that it has to answer.
    pub(super) fn asked(&mut self, now: Instant, slot: Slot) {
        let Some(silence) = self.0.get_mut(&slot) else { return };
        if silence.has_lapsed(now) {
            self.0.remove(&slot);
        } else {
            silence.asked_at = now;
        }
    }

    /// Notes that the node in `slot` has answered.
    pub(super) fn answered(&mut self, slot: Slot) {
        self.0.remove(&slot);
    }

    /// The nodes that count as unresponsive now for a primary that took over at `since`.
    pub(super) fn known(&self, now: Instant, since: Instant, registered: impl Fn(Slot) -> Option<NodeId>) -> SlotSet {
        let counts = |slot: Slot, silence: &Silence| {
            silence.since >= since && registered(slot) == Some(silence.node) && !silence.has_lapsed(now)
        };
        self.0.iter().filter(|(slot, silence)| counts(**slot, silence)).map(|(slot, _)| *slot).collect()
    }
}

impl Silence {
    fn has_lapsed(&self, now: Instant) -> bool {
        now.since(self.asked_at) > LAPSES_AFTER
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Incarnation;

    use super::*;

    const SLOT: Slot = Slot(2);

    fn node(life: u128) -> NodeId {
        NodeId::new(SLOT, Incarnation(life))
    }

    fn at(ms: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(ms)
    }

    fn noted_at(ms: u64) -> Unresponsive {
        let mut unresponsive = Unresponsive::default();
        unresponsive.note(at(ms), SlotSet::from_iter([SLOT]), |_| Some(node(1)));
        unresponsive
    }

    fn knows(unresponsive: &Unresponsive, now_ms: u64, since_ms: u64, life: u128) -> bool {
        unresponsive.known(at(now_ms), at(since_ms), |_| Some(node(life))).contains(SLOT)
    }

    #[test]
    fn a_node_stays_unresponsive_until_it_answers() {
        let mut unresponsive = noted_at(1000);
        for ms in (1150..4000).step_by(150) {
            unresponsive.asked(at(ms), SLOT);
            assert!(knows(&unresponsive, ms, 0, 1), "at {ms} ms");
        }
        unresponsive.answered(SLOT);
        assert!(!knows(&unresponsive, 4000, 0, 1));
    }

    #[test]
    fn without_requests_a_node_stops_counting_as_unresponsive() {
        let mut unresponsive = noted_at(1000);
        assert!(knows(&unresponsive, 1500, 0, 1));
        assert!(!knows(&unresponsive, 1501, 0, 1));
        unresponsive.asked(at(3000), SLOT);
        assert!(!knows(&unresponsive, 3000, 0, 1));
    }

    #[test]
    fn silence_counts_only_for_the_same_incarnation_and_for_primaries_that_took_over_before_it() {
        let unresponsive = noted_at(1000);
        assert!(knows(&unresponsive, 1000, 1000, 1));
        assert!(!knows(&unresponsive, 1000, 1001, 1) && !knows(&unresponsive, 1000, 0, 2));
    }

    #[test]
    fn a_new_incarnation_is_unresponsive_only_from_its_own_first_note() {
        let mut unresponsive = noted_at(1000);
        unresponsive.note(at(1200), SlotSet::from_iter([SLOT]), |_| Some(node(2)));
        assert!(knows(&unresponsive, 1200, 1200, 2) && !knows(&unresponsive, 1200, 1201, 2));
    }
}
