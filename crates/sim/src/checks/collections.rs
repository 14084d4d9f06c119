//! Checks that the heads and the rows of collections fit together.
//!
//! | copy | when |
//! |---|---|
//! | a primary | whenever it serves, so that it never shows half of a run |
//! | any other complete copy | whenever it has applied all that it was sent |
//! | a primary after a loss | once it has salvaged the remaining rows |

use std::collections::BTreeSet;

use jumpgate_collections::{Collection, Head, LongString};
use jumpgate_core::replica::Replica;
use jumpgate_core::store::{Stored, Table};
use jumpgate_types::api::{CollectionId, Key};
use jumpgate_types::base::{Feature, PartitionId, Slot};

use crate::world::World;

/// The rows that a record names.
pub(crate) fn rows_of(stored: &Stored) -> Option<CollectionId> {
    Head::rows_of(stored.key().space(), stored.content_type().as_ref(), stored.value()).map(|(id, _)| id)
}

/// The collection of a record; `None` for a string, and for a head that doesn't fit its rows.
pub(crate) fn collection(table: &Table, stored: &Stored) -> Option<Collection> {
    let kind = stored.content_type()?.collection()?;
    Collection::read(kind, &stored.to_blob(), rows_of(stored).and_then(|id| table.rows(id).cloned()))
}

/// The same for the head of a long string.
pub(crate) fn long_string(table: &Table, stored: &Stored) -> Option<LongString> {
    stored.content_type().filter(|it| it.is_long_string())?;
    LongString::read(&stored.to_blob(), table.rows(rows_of(stored)?).cloned())
}

/// Checks that each head has its rows, and all rows have one head.
fn check_rows(table: &Table) -> Result<(), String> {
    let mut headless: BTreeSet<CollectionId> = table.collection_ids().collect();
    for stored in table.scan(&[], None).filter(|it| it.content_type().is_some_and(|it| it.is_head())) {
        let key: Key = stored.key();
        if collection(table, stored).is_none() && long_string(table, stored).is_none() {
            return Err(format!("the head of {key:?} doesn't fit its rows, {:?}", rows_of(stored)));
        } else if rows_of(stored).is_some_and(|id| !headless.remove(&id)) {
            return Err(format!("{key:?} shares its rows with another head"));
        }
    }
    headless.first().map_or(Ok(()), |id| Err(format!("the rows of {id:?} have no head")))
}

impl World {
    /// Whether a fault may have taken acknowledged writes of `partition`.
    pub(crate) fn may_have_lost(&self, partition: PartitionId) -> bool {
        self.data.is_void() || self.clients.is_void(partition)
    }

    /// Checks the copies that `slot` has changed since the last check.
    pub(crate) fn check_collections(&mut self, slot: Slot) -> Result<(), String> {
        let process = &self.nodes[slot.index()];
        let Some(node) = process.node.as_ref().filter(|node| node.view().level.has(Feature::Collections)) else {
            return Ok(());
        };
        let shards = node.shards().iter().zip(&process.use_counts_seen);
        for copy in shards.flat_map(|(shard, seen)| shard.used_since(*seen)) {
            let (partition, state) = (copy.partition(), (process.lives, copy.committed()));
            if self.rows_checked.get(&(slot, partition)) != Some(&state) && self.must_fit(copy) {
                self.rows_checked.insert((slot, partition), state);
                check_rows(copy.table()).map_err(|words| format!("Collections: in {partition} at {slot} {words}"))?;
            }
        }
        Ok(())
    }

    fn must_fit(&self, copy: &Replica) -> bool {
        let is_settled = copy.holds_all() && copy.uncommitted() == 0;
        match self.may_have_lost(copy.partition()) {
            _ if self.decayed.contains(&copy.partition()) => false,
            true => copy.is_serving() && is_settled && !copy.is_salvaging(),
            false => copy.is_serving() || is_settled,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use jumpgate_types::api::{AdminAction, AdminRequest};
    use jumpgate_types::base::rule::{Rule, with_broken};

    use super::*;
    use crate::checks::replica;
    use crate::scenario::{Outcome, is_whole, outcome_of};
    use crate::world::WorldOptions;

    const PATIENCE: Duration = Duration::from_secs(5);

    /// Both copies of a list die while the third node has some of its rows. An operator lets that one go on.
    fn after_a_forced_recovery() -> Outcome {
        let options = WorldOptions { partitions: 2, has_tiny_steps: true, ..WorldOptions::default() };
        outcome_of(World::new(options, 1), |world| {
            assert!(world.run_until(PATIENCE, is_whole));
            let key: Key = "list".parse().expect("a key");
            let (primary, backups) = world.copies_of(&key).expect("it has a primary");
            let (third, partition) = (Slot(3 - primary.0 - backups[0].0), world.partition_of(&key));
            let push = world.run_of(&key, &format!("RPUSH list{}", " job".repeat(300)));
            assert!(matches!(world.ask(primary, push), Some(Ok(_))));
            world.network.bytes_per_second = Some(200_000);
            world.kill(backups[0]);
            let copy = |world: &World| {
                world.node(third).and_then(|node| replica(node, partition)).map(Replica::table).map(Table::has_rows)
            };
            assert!(world.run_until(PATIENCE, |world| copy(world) == Some(true)));
            (0..2).for_each(|number| world.forgive(PartitionId(number)));
            world.kill(primary);
            world.run(PATIENCE);
            let recovered =
                world.request(third, &AdminRequest { action: AdminAction::UnsafeRecover, dry_run: false }, PATIENCE);
            assert!(matches!(recovered, Some(Ok(_))) || world.is_broken(), "{recovered:?}");
            [primary, backups[0]].into_iter().for_each(|slot| world.start(slot));
            world.run(PATIENCE);
            0
        })
    }

    #[test]
    fn a_list_that_a_forced_recovery_leaves_in_part_is_named_and_whole_again() {
        let outcome = after_a_forced_recovery();
        assert_eq!((outcome.complaints, outcome.counts.get("collection salvaged")), (Vec::new(), Some(&1)));
        let complaints = with_broken(Rule::PartialCollectionsAreNamed, after_a_forced_recovery).complaints;
        assert!(complaints.first().is_some_and(|words| words.contains("doesn't fit its rows")), "{complaints:?}");
    }
}
