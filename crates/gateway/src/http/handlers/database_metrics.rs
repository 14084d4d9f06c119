//! The metrics of each database that has keys, settings or clients, and of the queues that the settings name.

use jumpgate_types::api::{CensusScope, Database, DatabaseSettings, KeySpace};
use jumpgate_types::base::DatabaseLimit;

use super::queues;
use crate::access::Grant;
use crate::shared::Shared;
use crate::telemetry::metrics::{Family, Labels};

/// The families for the databases that `grant` reaches. Keys and bytes are left out while no copy of a database answers.
pub(super) async fn families(shared: &Shared, grant: &Grant) -> Vec<Family> {
    let (census, queues) = tokio::join!(shared.census(CensusScope::DatabasesAtAnyCopy), queues::named(shared, grant));
    let (counted, evicted) = (census.unwrap_or_default().databases, shared.core.evicted_in_databases());
    let mut families = vec![
        Family::gauge("jumpgate_database_keys", "Keys of a database that has any. Every node reports the same."),
        Family::gauge("jumpgate_database_bytes", "The memory of one copy of a database that has keys."),
        Family::gauge("jumpgate_database_limit_bytes", "The limit for jumpgate_database_bytes: `[database.N] memory`."),
        Family::gauge("jumpgate_database_evicts", "Whether any keys of a database may be evicted."),
        Family::gauge("jumpgate_database_blocked_clients", "Clients of this node that wait in a database."),
        Family::counter("jumpgate_database_evicted_keys_total", "Keys of a database that this node has evicted."),
        Family::counter("jumpgate_database_hits_total", "Keys that this node's Redis clients have read and found."),
        Family::counter(
            "jumpgate_database_misses_total",
            "Keys that this node's Redis clients have read and not found.",
        ),
    ];
    for database in Database::all().filter(|database| grant.reach().has(KeySpace::Database(*database))) {
        let (space, db) = (KeySpace::Database(database), database.number());
        let (counts, lookups) = (counted.iter().find(|it| it.db == db), shared.options.traffic.redis.lookups_in(space));
        let own = [shared.blocked.of(space), evicted[usize::from(db)], lookups.hits, lookups.misses];
        if counts.is_none() && !has_settings(shared, database) && own == [0; _] {
            continue;
        }
        let DatabaseSettings { limit_bytes, evicts, .. } = settings_of(shared, database);
        let of_all = [counts.map(|it| it.keys), counts.map(|it| it.bytes), limit_bytes, Some(evicts.into())];
        let add = |(family, value): (Family, Option<u64>)| {
            value.into_iter().fold(family, |it, value| it.with(labels(shared, db), value))
        };
        families = families.into_iter().zip(of_all.into_iter().chain(own.map(Some))).map(add).collect();
    }
    let lengths = Family::gauge("jumpgate_queue_length", "The length of a key that `[database.N] queues` names.");
    families.push(queues.into_iter().fold(lengths, |family, queue| {
        family.with([labels(shared, queue.db), vec![("key", queue.key.into())]].concat(), queue.length)
    }));
    families
}

/// Whether the configuration sets anything for `database`.
pub(super) fn has_settings(shared: &Shared, database: Database) -> bool {
    let live = shared.settings.get();
    let index = usize::from(database.number());
    live.databases.of(KeySpace::Database(database)) != DatabaseLimit::default()
        || live.database_names[index].is_some()
        || !live.database_queues[index].is_empty()
}

pub(super) fn settings_of(shared: &Shared, database: Database) -> DatabaseSettings {
    let live = shared.settings.get();
    let space = KeySpace::Database(database);
    let mut settings = DatabaseSettings::default();
    settings.db = database.number();
    settings.name.clone_from(&live.database_names[usize::from(settings.db)]);
    settings.limit_bytes = live.databases.of(space).memory_bytes;
    settings.evicts = live.evictable(space).is_some();
    settings
}

fn labels(shared: &Shared, db: u8) -> Labels {
    let name = shared.settings.get().database_names[usize::from(db)].clone().unwrap_or_default();
    vec![("db", db.to_string().into()), ("name", name.into())]
}
