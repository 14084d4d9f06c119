//! Numbers the datagrams that a node sends, and refuses repeated ones that it receives.
//!
//! A valid signature shows that a node of this cluster made a datagram, not when. An attacker could record it and send
//! it again. So with a secret, each datagram counts once. A node numbers its datagrams to each receiver. The receiver
//! keeps the highest number from each incarnation, and which of the [`WINDOW`] numbers before it have arrived. So
//! datagrams may be reordered within the window, and older ones are refused.
//!
//! Only datagrams to this incarnation are checked here. All of them were made after this process started, so it needn't
//! know earlier ones. The first accepted number of a sender begins its window, and lower numbers are refused.
//!
//! Invariants:
//! - A number of an incarnation is accepted at most once.
//! - Memory is bounded. An incarnation that [`LIVES_MAX`] later ones in its slot have replaced is never accepted again,
//!   unless [`ENDED_MAX`] more have ended since.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{ClusterId, Generation, Incarnation, Level, NodeId, Slot};
use jumpgate_types::codec::{Envelope, Keyring, NameHash, datagram};

use crate::node::message::PulseMessage;

/// How far a datagram may be behind the newest one: some seconds of a busy leader's datagrams to one peer.
const WINDOW: u64 = 1024;
const WORDS: usize = (WINDOW / u64::BITS as u64) as usize;
/// Incarnations that are accepted from one slot at the same time. Usually there is one. There are more when a process
/// restarts while its last datagrams are under way, or if two processes use the same slot by mistake.
const LIVES_MAX: usize = 8;
/// Ended incarnations that are remembered for each slot.
const ENDED_MAX: usize = 1024;

/// The datagrams from all peers.
#[derive(Debug)]
pub(crate) struct ReplayGuard {
    slots: Vec<Peer>,
}

/// The datagrams from one slot.
#[derive(Debug, Default)]
struct Peer {
    /// The incarnations, the last heard at the end.
    lives: Vec<Window>,
    ended: VecDeque<Incarnation>,
}

/// The datagrams from one incarnation.
#[derive(Debug)]
struct Window {
    incarnation: Incarnation,
    highest: u64,
    /// For each number in the window, a bit that says whether it has arrived.
    seen: [u64; WORDS],
}

impl ReplayGuard {
    pub(crate) fn new(slots: usize) -> Self {
        Self { slots: (0..slots).map(|_| Peer::default()).collect() }
    }

    /// Whether a datagram from this incarnation was accepted, and later ones still can be.
    pub(crate) fn knows(&self, from: NodeId) -> bool {
        self.slots
            .get(from.slot.index())
            .is_some_and(|peer| peer.lives.iter().any(|life| life.incarnation == from.incarnation))
    }

    /// Whether the datagram with this number is new. It counts as seen from now on.
    pub(crate) fn accept(&mut self, from: NodeId, sequence: u64) -> bool {
        self.slots.get_mut(from.slot.index()).is_some_and(|peer| peer.accept(from.incarnation, sequence))
    }
}

impl Peer {
    fn accept(&mut self, incarnation: Incarnation, sequence: u64) -> bool {
        if let Some(at) = self.lives.iter().position(|life| life.incarnation == incarnation) {
            let is_new = self.lives[at].accept(sequence);
            if is_new {
                self.lives[at..].rotate_left(1);
            }
            return is_new;
        }
        if self.ended.contains(&incarnation) {
            return false;
        }
        if self.lives.len() == LIVES_MAX {
            self.ended.push_back(self.lives.remove(0).incarnation);
            if self.ended.len() > ENDED_MAX {
                self.ended.pop_front();
            }
        }
        // Mark all lower numbers as seen. Some of them may have been answered as hellos, which aren't recorded here.
        self.lives.push(Window { incarnation, highest: sequence, seen: [u64::MAX; WORDS] });
        true
    }
}

impl Window {
    fn accept(&mut self, sequence: u64) -> bool {
        if sequence > self.highest {
            // Numbers that enter the window weren't seen. Their bits still belong to numbers that leave it.
            let entering = (sequence - self.highest).min(WINDOW);
            (0..entering).for_each(|back| self.set(sequence - back, false));
            self.highest = sequence;
        }
        let is_new = self.highest - sequence < WINDOW && !self.is_set(sequence);
        if is_new {
            self.set(sequence, true);
        }
        is_new
    }

    fn is_set(&self, sequence: u64) -> bool {
        let (word, bit) = place(sequence);
        self.seen[word] & bit != 0
    }

    fn set(&mut self, sequence: u64, seen: bool) {
        let (word, bit) = place(sequence);
        if seen {
            self.seen[word] |= bit;
        } else {
            self.seen[word] &= !bit;
        }
    }
}

/// The word and bit of a number.
const fn place(sequence: u64) -> (usize, u64) {
    ((sequence % WINDOW / u64::BITS as u64) as usize, 1 << (sequence % u64::BITS as u64))
}

// ---- sending --------------------------------------------------------------------------------------------------------
// Collects pulse messages, so that those of one level for one node share a datagram.

/// Collects the pulse messages of one input for each receiver.
#[derive(Debug)]
pub(crate) struct PulseOutbox {
    name: NameHash,
    /// The secrets that sign datagrams.
    pub keyring: Arc<Keyring>,
    /// The last number for each receiver. A single count for all would move too fast for the receivers' replay windows.
    sequences: BTreeMap<Slot, u64>,
    waiting: BTreeMap<(ClusterId, NodeId, Level), Vec<PulseMessage>>,
}

impl PulseOutbox {
    pub(crate) fn new(name: NameHash) -> Self {
        Self { name, keyring: Arc::default(), sequences: BTreeMap::new(), waiting: BTreeMap::new() }
    }

    /// Adds `message` for `to`. `cluster` is [`ClusterId::NONE`] for messages from outside of any cluster.
    pub(crate) fn push(&mut self, cluster: ClusterId, to: NodeId, message: PulseMessage) {
        let level = if is_enforced(Rule::MessagesAwaitTheLevel) { message.level() } else { Level::FIRST };
        self.waiting.entry((cluster, to, level)).or_default().push(message);
    }

    /// Passes all datagrams to `send`.
    pub(crate) fn flush(&mut self, from: NodeId, generation: Generation, mut send: impl FnMut(Slot, Vec<u8>)) {
        for ((cluster, to, _), messages) in std::mem::take(&mut self.waiting) {
            let generation = if cluster == ClusterId::NONE { Generation::ZERO } else { generation };
            let envelope = Envelope { cluster, generation, from, to };
            match self.datagram(&envelope, &messages) {
                Some(bytes) => send(to.slot, bytes),
                // Together they are too large, so each gets its own datagram.
                None => messages
                    .chunks(1)
                    .filter_map(|message| self.datagram(&envelope, message))
                    .for_each(|bytes| send(to.slot, bytes)),
            }
        }
    }

    fn datagram(&mut self, envelope: &Envelope, messages: &[PulseMessage]) -> Option<Vec<u8>> {
        let sequence = self.sequences.entry(envelope.to.slot).or_default();
        *sequence += 1;
        let mut bytes = Vec::with_capacity(256);
        datagram::encode(envelope, self.name, *sequence, &messages, &self.keyring, &mut bytes).ok().map(|()| bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use jumpgate_types::base::{Rng, Slot};

    use super::*;

    fn life(incarnation: u128) -> NodeId {
        NodeId::new(Slot(1), Incarnation(incarnation))
    }

    #[test]
    fn each_number_is_accepted_once_in_any_order_within_the_window() {
        let mut guard = ReplayGuard::new(2);
        assert!(!guard.knows(life(1)));
        for sequence in [3, 5, 4, 2000, 1999, 977] {
            assert!(guard.accept(life(1), sequence), "{sequence} is new");
            assert!(!guard.accept(life(1), sequence), "{sequence} has come");
        }
        assert!(!guard.accept(life(1), 2000 - WINDOW), "older than the window");
        assert!(!guard.accept(life(1), 5), "too old, and seen");
        assert!(guard.accept(life(2), 900) && !guard.accept(life(2), 899), "from before its window began");
        assert!(guard.accept(life(1), u64::MAX) && !guard.accept(life(1), u64::MAX));
        assert!(guard.knows(life(1)) && !guard.accept(NodeId::new(Slot(2), Incarnation(1)), 1));
    }

    #[test]
    fn the_replay_window_agrees_with_a_list_of_all_received_numbers() {
        let mut rng = Rng::new(7);
        for _ in 0..200 {
            let (mut guard, mut seen, mut around) = (ReplayGuard::new(2), BTreeSet::new(), 5000);
            let mut first = None;
            for _ in 0..300 {
                if rng.chance(100_000) {
                    around += rng.below(3 * WINDOW);
                }
                let sequence = around + rng.below(2 * WINDOW) - rng.below(2 * WINDOW);
                let first = *first.get_or_insert(sequence);
                let highest = seen.last().copied().unwrap_or(0).max(sequence);
                let expected = sequence >= first && highest - sequence < WINDOW && seen.insert(sequence);
                assert_eq!(guard.accept(life(1), sequence), expected, "{sequence} below {highest}");
            }
        }
    }

    #[test]
    fn a_new_incarnation_has_its_own_window_and_the_earlier_one_is_kept() {
        let mut guard = ReplayGuard::new(2);
        assert!(guard.accept(life(1), 10) && guard.accept(life(2), 1));
        assert!(!guard.accept(life(1), 10) && !guard.accept(life(2), 1));
        assert!(guard.accept(life(1), 11), "two processes in one slot don't silence each other");
    }

    #[test]
    fn ended_incarnations_are_refused_and_memory_is_bounded() {
        let mut guard = ReplayGuard::new(2);
        for incarnation in 0..500 {
            assert!(guard.accept(life(incarnation), 1));
            assert!(
                incarnation == 0 || guard.accept(life(0), 1 + incarnation as u64),
                "an incarnation that is still heard isn't replaced"
            );
        }
        for incarnation in 0..500 {
            assert!(!guard.accept(life(incarnation), 1), "{incarnation}");
        }
        for incarnation in 500..5000 {
            assert!(guard.accept(life(incarnation), 1));
        }
        assert_eq!((guard.slots[1].lives.len(), guard.slots[1].ended.len()), (LIVES_MAX, ENDED_MAX));
    }
}
