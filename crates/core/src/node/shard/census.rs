//! Counts the cluster's keys, by asking all shards of all nodes.
//!
//! As with a listing, each shard covers the partitions whose reads it may answer, and missing partitions are asked for
//! again. Unlike a listing, a census never fails: when its time is over, it returns what it has.

use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::api::{CensusScope, ClusterCensus, Database, DatabaseStatus, KeyCounts, KeySpace};
use jumpgate_types::base::{Feature, Instant, PartitionId, RequestId, Slot, SlotSet};

use super::context::Context;
use super::outbox::Outbox;
use super::replicas::Replicas;
use super::{ShardCore, ShardOutput};
use crate::node::message::{CensusPart, DatabasePart, NodeMessage, PartitionSet};
use crate::replica::Replica;

/// How long a census waits for missing answers before it asks again.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// A census that is being collected.
#[derive(Debug)]
struct Round {
    scope: CensusScope,
    deadline: Instant,
    ask_again_at: Instant,
    /// How many partitions the census counts.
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
        // A late answer may cover a partition again. Then its count is dropped, and its other partitions are asked for
        // once more.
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

    /// The counts of the main key space. Missing partitions are assumed to be like the average of the others.
    fn main(&self) -> Option<KeyCounts> {
        let counts = self.main?;
        let all = u64::from(self.partitions);
        let scaled = |count: u64| count.saturating_mul(all) / (all - self.wanted.count() as u64);
        let [keys, expiring, bytes] = [counts.keys, counts.expiring, counts.bytes].map(scaled);
        Some(KeyCounts { keys, expiring, bytes, ..counts })
    }
}

impl ShardCore {
    /// Begins a census. After `wait` at the latest, its result is a [`ShardOutput::Census`] with the returned number.
    /// `None` without a cluster, and below level 3.
    pub fn handle_census(&mut self, now: Instant, scope: CensusScope, wait: Duration) -> Option<RequestId> {
        let settings = self.context.view.settings.filter(|_| self.context.view.level.has(Feature::Census))?;
        Some(self.begin_census(now, Round::new(scope, settings.partitions, now + wait)))
    }

    /// Like [`Self::handle_census`], for the keys of the main key space whose hash slots the nodes in `servers` have.
    pub fn handle_census_of(&mut self, now: Instant, servers: SlotSet, wait: Duration) -> Option<RequestId> {
        let settings = self.context.view.settings.filter(|_| self.context.view.level.has(Feature::Census))?;
        let mut round = Round::new(CensusScope::Main, 0, now + wait);
        for partition in (0..settings.partitions).map(PartitionId) {
            if servers.contains(self.context.view.server_of(partition)) {
                round.wanted.insert(partition);
                round.partitions += 1;
            }
        }
        Some(self.begin_census(now, round))
    }

    fn begin_census(&mut self, now: Instant, round: Round) -> RequestId {
        self.sweep_soon(now);
        self.censuses.begin(now, round, &self.context, &mut self.outbox)
    }
}

/// The censuses that a shard is collecting.
#[derive(Debug, Default)]
pub(super) struct Censuses {
    rounds: BTreeMap<RequestId, Round>,
}

impl Censuses {
    pub(super) fn is_empty(&self) -> bool {
        self.rounds.is_empty()
    }

    fn begin(&mut self, now: Instant, round: Round, context: &Context, outbox: &mut Outbox) -> RequestId {
        let id = outbox.new_id();
        self.rounds.insert(id, round);
        self.ask(now, id, context, outbox);
        id
    }

    fn ask(&mut self, now: Instant, id: RequestId, context: &Context, outbox: &mut Outbox) {
        // Since the census began, this node may have joined a cluster at a lower level.
        let Some(round) = self.rounds.get_mut(&id).filter(|_| context.view.level.has(Feature::Census)) else { return };
        round.ask_again_at = now + ASK_AGAIN_AFTER;
        let message = NodeMessage::AskCensus { id, wanted: round.wanted.clone() };
        let readers = context.view.readers.as_ref().map_or(SlotSet::EMPTY, |readers| readers.told);
        outbox.broadcast(&context.view, context.view.up.union(readers), message);
    }

    /// Takes the answer of one shard.
    pub(super) fn on_part(&mut self, id: RequestId, part: CensusPart, context: &Context, outbox: &mut Outbox) {
        if self.rounds.get_mut(&id).is_some_and(|round| round.handle_part(part)) {
            self.finish(id, context, outbox);
        }
    }

    /// Ends overdue censuses, and asks again for the missing parts of others.
    pub(super) fn sweep(&mut self, now: Instant, context: &Context, outbox: &mut Outbox) {
        let rounds = self.rounds.iter().map(|(id, round)| (*id, round.deadline, round.ask_again_at));
        for (id, deadline, ask_again_at) in rounds.collect::<Vec<_>>() {
            if now >= deadline {
                self.finish(id, context, outbox);
            } else if now >= ask_again_at {
                self.ask(now, id, context, outbox);
            }
        }
    }

    fn finish(&mut self, request: RequestId, context: &Context, outbox: &mut Outbox) {
        let Some(round) = self.rounds.remove(&request) else { return };
        let used = round.databases.values().filter(|part| part.counts.keys > 0 && part.database != Database::SCRIPTS);
        let databases = used.filter_map(|part| database_status(part, context)).collect();
        outbox.push(ShardOutput::Census { request, census: ClusterCensus { main: round.main(), databases } });
    }
}

/// This shard's part of a census: the `wanted` partitions whose reads it may answer, and each database that it has in sync.
pub(super) fn shard_part(now: Instant, wanted: &PartitionSet, context: &Context, replicas: &Replicas) -> CensusPart {
    let serves = |replica: &Replica| now < context.serves_until(replica);
    let mut part = CensusPart::default();
    for replica in wanted.iter().filter_map(|partition| replicas.of(partition)).filter(|replica| serves(replica)) {
        part.covered.insert(replica.partition());
        part.main = part.main.and(count(now, replica, KeySpace::Main));
    }
    let of_database = |database: Database| {
        let partition = context.view.partition_of(&database.prefix())?;
        let replica =
            replicas.of(partition).filter(|replica| replica.holds_all() && context.holds_in_sync(partition))?;
        let counts = count(now, replica, KeySpace::Database(database));
        Some(DatabasePart { database, counts, is_primary: serves(replica) })
    };
    part.databases = Database::all().filter_map(of_database).collect();
    part
}

fn database_status(part: &DatabasePart, context: &Context) -> Option<DatabaseStatus> {
    let partition = context.view.partition_of(&part.database.prefix())?;
    let record = context.view.record(partition)?;
    let name = |slot: Slot| context.options.name(slot).to_owned();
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
    fn a_backups_count_is_used_only_until_the_primary_has_answered() {
        let mut round = Round::new(CensusScope::Databases, 4, Instant::FAR);
        assert!(!round.handle_part(of_databases(2, false)));
        assert!(round.handle_part(of_databases(3, true)));
        assert!(round.handle_part(of_databases(2, false)));
        assert!(round.databases.values().all(|part| part.counts.keys == 3));
        assert!(Round::new(CensusScope::DatabasesAtAnyCopy, 4, Instant::FAR).handle_part(of_databases(2, false)));
    }
}
