//! Checks that two nodes never answer reads of one partition at the same time.
//!
//! This check is stronger than any history of clients: it notices a second reader at once, even if no client asks that
//! node, and it uses the world's time instead of the nodes' clocks. It also checks the precondition that no lease
//! outlasts an election.

use std::collections::BTreeMap;

use jumpgate_types::base::{ClusterId, Generation, Instant, PartitionId, Slot, Term};

/// The partitions whose reads each node may answer, and until when in the world's time if it hears nothing more.
#[derive(Debug)]
pub(crate) struct Readers {
    by_slot: Vec<Vec<Instant>>,
    /// The generation of each node. Two generations that were forced independently are two clusters.
    generations: Vec<Generation>,
    /// The last term that had a leader.
    last_terms: BTreeMap<(ClusterId, Generation), Term>,
}

impl Readers {
    pub(crate) fn new(slots: usize, partitions: u16) -> Self {
        Self {
            by_slot: vec![vec![Instant::ZERO; usize::from(partitions)]; slots],
            generations: vec![Generation::ZERO; slots],
            last_terms: BTreeMap::new(),
        }
    }

    /// Notes that the node in `slot` leads `term`. Returns an error if it was just elected and another node may still
    /// answer reads: the new leader knows nothing of its lease, and could move its partitions.
    pub(crate) fn check_leader(
        &mut self,
        now: Instant,
        slot: Slot,
        cluster: (ClusterId, Generation),
        term: Term,
    ) -> Result<(), String> {
        let last = self.last_terms.entry(cluster).or_default();
        if term <= *last {
            return Ok(());
        }
        *last = term;
        let others = self.by_slot.iter().enumerate();
        let others = others.filter(|(other, _)| *other != slot.index() && self.generations[*other] == cluster.1);
        match others.filter_map(|(other, theirs)| Some((*theirs.iter().max()?, Slot(other as u8)))).max() {
            Some((until, other)) if now < until => {
                Err(format!("at {now} {slot} is elected in term {term}, and the lease of {other} runs until {until}"))
            }
            _ => Ok(()),
        }
    }

    /// The process of `slot` has died.
    pub(crate) fn handle_death(&mut self, slot: Slot) {
        self.by_slot[slot.index()].fill(Instant::ZERO);
    }

    /// Notes that the node in `slot` may answer reads of `partition` until `until`. Returns an error if another node
    /// may, too.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        slot: Slot,
        generation: Generation,
        partition: PartitionId,
        until: Instant,
    ) -> Result<(), String> {
        self.generations[slot.index()] = generation;
        let known = &mut self.by_slot[slot.index()][partition.index()];
        if *known == until {
            return Ok(());
        }
        *known = until;
        if until <= now {
            return Ok(());
        }
        let is_beside = |other: Generation| other != generation && other.number() == generation.number();
        let others = self.by_slot.iter().enumerate();
        let others = others.filter(|(other, _)| *other != slot.index() && !is_beside(self.generations[*other]));
        let second = others.map(|(other, theirs)| (other, theirs[partition.index()])).find(|(_, theirs)| now < *theirs);
        match second {
            Some((other, theirs)) => {
                let other = Slot(other as u8);
                Err(format!("at {now} {slot} answers reads of {partition} until {until}, and {other} until {theirs}"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_reader_is_found_even_if_the_first_is_paused() {
        let mut readers = Readers::new(2, 8);
        let mut update = |now, slot, until| {
            readers.update(Instant(now), Slot(slot), Generation::ZERO, PartitionId(3), Instant(until))
        };
        assert_eq!(update(10, 0, 50), Ok(()));
        assert_eq!(update(50, 1, 90), Ok(()));
        assert_eq!(update(60, 0, 50), Ok(()));
        assert!(update(89, 0, 120).is_err());
    }
}
