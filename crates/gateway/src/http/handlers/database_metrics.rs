//! The metrics of each database that has keys, settings or waiting clients.

use jumpgate_types::api::{CensusScope, Database, KeySpace};
use jumpgate_types::base::DatabaseLimit;

use crate::shared::Shared;
use crate::telemetry::metrics::{Family, Labels};

/// Keys and bytes are those of the whole cluster, and are left out while no copy of the database answers.
pub(super) async fn families(shared: &Shared) -> Vec<Family> {
    let counted = shared.census(CensusScope::DatabasesAtAnyCopy).await.unwrap_or_default().databases;
    let mut families = vec![
        Family::gauge("jumpgate_database_keys", "Keys of a database that has any. Every node reports the same."),
        Family::gauge("jumpgate_database_bytes", "The memory of one copy of a database that has keys."),
        Family::gauge("jumpgate_database_limit_bytes", "The limit for jumpgate_database_bytes: `[database.N] memory`."),
        Family::gauge("jumpgate_database_blocked_clients", "Clients of this node that wait in a database."),
    ];
    for (database, name) in Database::all().zip(&shared.options.database_names) {
        let (space, counts) = (KeySpace::Database(database), counted.iter().find(|it| it.db == database.number()));
        let (limit, blocked) = (shared.options.databases.of(space), shared.blocked.of(space));
        if counts.is_none() && name.is_none() && limit == DatabaseLimit::default() && blocked == 0 {
            continue;
        }
        let labels: Labels =
            vec![("db", database.to_string().into()), ("name", name.clone().unwrap_or_default().into())];
        let values = [counts.map(|it| it.keys), counts.map(|it| it.bytes), limit.memory_bytes, Some(blocked)];
        let add = |(family, value): (Family, Option<u64>)| {
            value.into_iter().fold(family, |it, value| it.with(labels.clone(), value))
        };
        families = families.into_iter().zip(values).map(add).collect();
    }
    families
}
