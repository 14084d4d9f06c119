//! Counts the cluster's keys, by asking all shards of all nodes.
//!
//! As with a listing, each shard covers the partitions whose reads it may answer, and the others are asked for again.
//! Unlike a listing, a census never fails: when its time is over, it returns what it has.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::api::{CensusScope, ClusterCensus, Database, DatabaseStatus, KeyCounts, KeySpace};
use jumpgate_types::base::{Instant, Level, PartitionId, RequestId, Slot, SlotSet};

use super::{SWEEP_EVERY, ShardCore, ShardOutput};
use crate::node::message::{CensusPart, DatabasePart, NodeMessage, PartitionSet};
use crate::replica::Replica;

/// How long a census waits for missing answers before it asks again.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// A census that is being collected.
#[derive(Debug)]
pub(super) struct Round {
    scope: CensusScope,
    deadline: Instant,
    ask_again_at: Instant,
    /// How many partitions it counts.
    partitions: u16,
    /// The partitions whose part of the main key space is missing.
    wanted: PartitionSet,
    main: Option<KeyCounts>,
    databases: BTreeMap<Database, DatabasePart>,
}

impl Round {
    fn new(scope: CensusScope, partitions: u16, deadline: Instant) -> Self {
        let wanted = PartitionSet::first(if scope == CensusScope::Main { partitions } else { 0 });
        Self { scope, deadline, ask_again_at: Instant::FAR, partitions, wanted, main: None, databases: BTreeMap::new() }
    }

    /// Takes the answer of one shard. Returns whether the census is complete.
    fn handle_part(&mut self, part: CensusPart) -> bool {
        let mut counted_before = part.covered.clone();
        counted_before.remove_all(&self.wanted);
        // A late answer may cover a partition again. Its other partitions are asked for once more.
        if counted_before.is_empty() && self.wanted.remove_all(&part.covered) {
            self.main = Some(self.main.unwrap_or_default().and(part.main));
        }
        for part in part.databases {
            if part.is_primary || !self.databases.contains_key(&part.database) {
                self.databases.insert(part.database, part);
            }
        }
        let mut databases = Database::all().map(|database| self.databases.get(&database));
        match self.scope {
            CensusScope::Main => self.wanted.is_empty(),
            CensusScope::Databases => databases.all(|part| part.is_some_and(|part| part.is_primary)),
            CensusScope::DatabasesAtAnyCopy => databases.all(|part| part.is_some()),
        }
    }

    /// The main key space, as if missing partitions were like the others.
    fn main(&self) -> Option<KeyCounts> {
        let (counts, all) = (self.main?, u64::from(self.partitions));
        let scaled = |count: u64| count.saturating_mul(all) / (all - self.wanted.count() as u64);
        let [keys, expiring, bytes] = [counts.keys, counts.expiring, counts.bytes].map(scaled);
        Some(KeyCounts { keys, expiring, bytes, ..counts })
    }
}

impl ShardCore {
    /// Begins a census. After `wait` at the latest, its result is a [`ShardOutput::Census`] with the returned number.
    /// `None` without a cluster, and below level 3.
    pub fn handle_census(&mut self, now: Instant, scope: CensusScope, wait: Duration) -> Option<RequestId> {
        let settings = self.view.settings.filter(|_| self.view.level >= Level::THIRD)?;
        Some(self.begin_census(now, Round::new(scope, settings.partitions, now + wait)))
    }

    /// The same for the keys of the main key space whose hash slots the nodes in `servers` have.
    pub fn handle_census_of(&mut self, now: Instant, servers: SlotSet, wait: Duration) -> Option<RequestId> {
        let settings = self.view.settings.filter(|_| self.view.level >= Level::THIRD)?;
        let mut round = Round::new(CensusScope::Main, 0, now + wait);
        for partition in (0..settings.partitions).map(PartitionId) {
            if servers.contains(self.view.server_of(partition)) {
                round.wanted.insert(partition);
                round.partitions += 1;
            }
        }
        Some(self.begin_census(now, round))
    }

    fn begin_census(&mut self, now: Instant, round: Round) -> RequestId {
        let id = self.new_id();
        self.censuses.insert(id, round);
        self.sweep_at = self.sweep_at.min(now + SWEEP_EVERY).max(now);
        self.ask_for_census(now, id);
        id
    }

    fn ask_for_census(&mut self, now: Instant, id: RequestId) {
        // This node may have joined another cluster since.
        let Some(round) = self.censuses.get_mut(&id).filter(|_| self.view.level >= Level::THIRD) else { return };
        round.ask_again_at = now + ASK_AGAIN_AFTER;
        let message = NodeMessage::AskCensus { id, wanted: round.wanted.clone() };
        self.tell(self.view.up, message);
    }

    /// This shard's part of a census.
    pub(super) fn census_part(&self, now: Instant, wanted: &PartitionSet) -> CensusPart {
        let mut part = CensusPart::default();
        for partition in wanted.iter().filter(|&partition| self.owns(partition) && now < self.serves_until(partition)) {
            part.covered.insert(partition);
            part.main = part.main.and(count(now, &self.replicas[self.index(partition)], KeySpace::Main));
        }
        let of_database = |database: Database| {
            let partition = self.view.partition_of(&database.prefix())?;
            let replica =
                self.replica(partition).filter(|replica| replica.holds_all() && self.holds_in_sync(partition))?;
            let counts = count(now, replica, KeySpace::Database(database));
            Some(DatabasePart { database, counts, is_primary: now < self.serves_until(partition) })
        };
        part.databases = Database::all().filter_map(of_database).collect();
        part
    }

    pub(super) fn on_census_part(&mut self, id: RequestId, part: CensusPart) {
        if self.censuses.get_mut(&id).is_some_and(|round| round.handle_part(part)) {
            self.finish_census(id);
        }
    }

    /// Ends overdue censuses, and asks again for the missing parts of others.
    pub(super) fn sweep_censuses(&mut self, now: Instant) {
        let rounds = self.censuses.iter().map(|(id, round)| (*id, round.deadline, round.ask_again_at));
        for (id, deadline, ask_again_at) in rounds.collect::<Vec<_>>() {
            if now >= deadline {
                self.finish_census(id);
            } else if now >= ask_again_at {
                self.ask_for_census(now, id);
            }
        }
    }

    fn finish_census(&mut self, request: RequestId) {
        let Some(round) = self.censuses.remove(&request) else { return };
        let used = round.databases.values().filter(|part| part.counts.keys > 0 && part.database != Database::SCRIPTS);
        let databases = used.filter_map(|part| self.database_status(part)).collect();
        self.outputs
            .push_back(ShardOutput::Census { request, census: ClusterCensus { main: round.main(), databases } });
    }

    fn database_status(&self, part: &DatabasePart) -> Option<DatabaseStatus> {
        let partition = self.view.partition_of(&part.database.prefix())?;
        let record = self.view.record(partition)?;
        let name = |slot: Slot| self.options.name(slot).to_owned();
        let names = |slots: SlotSet| slots.iter().map(name).collect();
        let KeyCounts { keys, expiring, average_ttl_ms, bytes } = part.counts;
        Some(DatabaseStatus {
            db: part.database.number(),
            keys,
            expiring,
            average_ttl_ms,
            bytes,
            partition: partition.0,
            primary: record.primary.map(name),
            in_sync: names(record.in_sync),
            learners: names(record.learners),
        })
    }
}

fn count(now: Instant, replica: &Replica, space: KeySpace) -> KeyCounts {
    let census = replica.table().census(space);
    let average_ttl_ms = census.average_ttl(now).as_millis() as u64;
    KeyCounts { keys: census.keys, expiring: census.expiring, average_ttl_ms, bytes: census.bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(keys: u64) -> KeyCounts {
        KeyCounts { keys, ..KeyCounts::default() }
    }

    fn of_main(partitions: &[u16], main: KeyCounts) -> CensusPart {
        let mut covered = PartitionSet::default();
        partitions.iter().for_each(|partition| covered.insert(PartitionId(*partition)));
        CensusPart { covered, main, databases: Vec::new() }
    }

    fn of_databases(count: u64, is_primary: bool) -> CensusPart {
        let databases = Database::all().map(|database| DatabasePart { database, counts: keys(count), is_primary });
        CensusPart { databases: databases.collect(), ..CensusPart::default() }
    }

    #[test]
    fn each_partition_counts_once_and_missing_ones_are_estimated() {
        let mut round = Round::new(CensusScope::Main, 4, Instant::FAR);
        assert!(!round.handle_part(of_main(&[], keys(0))));
        assert_eq!(round.main(), None);
        assert!(!round.handle_part(of_main(&[0, 1], KeyCounts { expiring: 1, average_ttl_ms: 100, ..keys(10) })));
        assert!(!round.handle_part(of_main(&[1, 2], keys(7))));
        assert_eq!(round.main().map(|main| main.keys), Some(20));
        assert!(round.handle_part(of_main(&[2, 3], KeyCounts { expiring: 3, average_ttl_ms: 500, ..keys(3) })));
        assert_eq!(round.main(), Some(KeyCounts { expiring: 4, average_ttl_ms: 400, ..keys(13) }));
    }

    #[test]
    fn a_backup_only_stands_in_for_the_primary() {
        let mut round = Round::new(CensusScope::Databases, 4, Instant::FAR);
        assert!(!round.handle_part(of_databases(2, false)));
        assert!(round.handle_part(of_databases(3, true)));
        assert!(round.handle_part(of_databases(2, false)));
        assert!(round.databases.values().all(|part| part.counts.keys == 3));
        assert!(Round::new(CensusScope::DatabasesAtAnyCopy, 4, Instant::FAR).handle_part(of_databases(2, false)));
    }
}
