//! The part of `jumpgate status` about databases, and the ports at which Redis clients find them.

use std::collections::BTreeMap;

use comfy_table::{CellAlignment, Table, presets};
use indicatif::BinaryBytes;
use jumpgate_types::api::{DatabaseStatus, FullStatus, RedisPorts, Role};

use crate::output::printable;

/// A new copy of a database of this size takes seconds. With two copies, a single one is left for that long.
const LARGE_BYTES: u64 = 512 << 20;

/// A row for each database that has keys or isn't served, and advice below them. `None` if there is no such database.
pub(super) fn table(answer: &FullStatus, for_people: bool) -> Option<String> {
    let unserved = answer.damage.iter().flat_map(|damage| &damage.databases).map(|&db| (db, unserved_row(db, answer)));
    let counted = answer.databases.iter().map(|database| (database.db, row(database, answer)));
    let rows: BTreeMap<_, _> = unserved.chain(counted).collect();
    if rows.is_empty() {
        return None;
    }
    let mut table = Table::new();
    table.load_style(if for_people { presets::UTF8_FULL_CONDENSED } else { presets::NOTHING });
    table.set_header(["DATABASE", "KEYS", "EXPIRING", "SIZE", "PRIMARY", "COPIES"]);
    table.add_rows(rows.into_values());
    table.column_iter_mut().skip(1).take(3).for_each(|column| column.set_cell_alignment(CellAlignment::Right));
    let rows = table.lines().map(|line| line.trim_end().to_owned());
    Some(rows.chain(advice(answer)).collect::<Vec<_>>().join("\n"))
}

fn row(database: &DatabaseStatus, answer: &FullStatus) -> [String; 6] {
    let settings = answer.database_settings.iter().find(|it| it.db == database.db).cloned().unwrap_or_default();
    let name = settings.name.map(|name| format!(" ({})", printable(&name))).unwrap_or_default();
    let limit = settings.limit_bytes.map(|bytes| format!(" of {}", BinaryBytes(bytes))).unwrap_or_default();
    let is_dead = |name: &str| answer.status.nodes.iter().any(|node| node.name == name && node.role == Role::Dead);
    let primary =
        database.primary.as_deref().map(|name| format!("{name}{}", if is_dead(name) { " (dead)" } else { "" }));
    let mut copies = database.in_sync.join(", ");
    if !answer.status.quorum && !copies.is_empty() {
        copies += " before the outage";
    } else if !database.learners.is_empty() {
        copies += &format!("; filling {}", database.learners.join(", "));
    }
    [
        format!("{}{name}", database.db),
        database.keys.to_string(),
        database.expiring.to_string(),
        format!("{}{limit}", BinaryBytes(database.bytes)),
        printable(primary.as_deref().unwrap_or("-")).into_owned(),
        printable(&copies).into_owned(),
    ]
}

/// No primary can count the keys of such a database.
fn unserved_row(db: u8, answer: &FullStatus) -> [String; 6] {
    let [name, ..] = row(&DatabaseStatus { db, ..DatabaseStatus::default() }, answer);
    [&name, "?", "?", "?", "-", "UNAVAILABLE"].map(str::to_owned)
}

fn advice(FullStatus { status, databases, .. }: &FullStatus) -> Option<String> {
    let largest = databases.iter().max_by_key(|database| database.bytes)?;
    (status.replicas == 2 && status.nodes.len() >= 3 && largest.bytes >= LARGE_BYTES).then(|| {
        format!(
            "database {} is large: when a node fails, one copy is left until another is filled. Consider [cluster] replicas = 3",
            largest.db
        )
    })
}

/// What each Redis port of the answering node is for. An application at the wrong port gets no error, only other keys.
pub(super) fn port_lines(FullStatus { redis_ports, databases, .. }: &FullStatus, has_tls: bool) -> Vec<String> {
    let Some(RedisPorts { standalone, sentinel, cluster, cluster_clients, .. }) = redis_ports else {
        return Vec::new();
    };
    let mut lines = Vec::new();
    if let Some(address) = standalone {
        let sentinel = sentinel.as_ref().map(|address| format!(", or the Sentinel at {address}")).unwrap_or_default();
        let scheme = if has_tls { "rediss" } else { "redis" };
        lines.push(format!("Redis clients: the databases are at {scheme}://{address}{sentinel}"));
    }
    if let Some(address) = cluster {
        let others = if standalone.is_some() {
            "only for Redis Cluster clients, and has separate keys"
        } else {
            "a Redis Cluster"
        };
        let mut line = format!("Redis clients: {address} is {others}");
        if *cluster_clients > 0 && !databases.is_empty() {
            line += &format!(". Its connections ({cluster_clients}) don't see the keys of the databases above");
        }
        lines.push(line);
    }
    lines.iter().map(|line| printable(line).into_owned()).collect()
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::{ClusterStatus, KeptStatus, NodeStatus};

    use super::*;

    fn shown(nodes: usize, replicas: u8, bytes: u64) -> String {
        let status = ClusterStatus {
            nodes: vec![NodeStatus::default(); nodes],
            replicas,
            quorum: true,
            ..ClusterStatus::default()
        };
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let (primary, in_sync, learners) = (Some("n2".to_owned()), names(&["n1", "n2"]), names(&["n3"]));
        let database =
            DatabaseStatus { db: 7, keys: 30, expiring: 4, bytes, primary, in_sync, learners, ..Default::default() };
        table(&FullStatus::new(status, KeptStatus::default(), vec![database]), false).expect("a table")
    }

    #[test]
    fn a_database_is_shown_with_its_size_and_copies() {
        assert_eq!(table(&FullStatus::default(), false), None);
        let shown = shown(3, 2, 2048);
        let rows: Vec<String> =
            shown.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(rows, ["DATABASE KEYS EXPIRING SIZE PRIMARY COPIES", "7 30 4 2.00 KiB n2 n1, n2; filling n3"]);
    }

    #[test]
    fn clients_at_the_cluster_port_are_told_where_the_databases_are() {
        let (mut answer, mut ports) = (FullStatus::default(), RedisPorts::default());
        assert_eq!(port_lines(&answer, false), [""; 0]);
        (ports.standalone, ports.cluster, ports.cluster_clients) = (Some("a:6380".into()), Some("a:6379".into()), 3);
        (answer.redis_ports, answer.databases) = (Some(ports), vec![DatabaseStatus::default()]);
        let expected = [
            "Redis clients: the databases are at redis://a:6380",
            "Redis clients: a:6379 is only for Redis Cluster clients, and has separate keys. Its connections (3) don't see the \
             keys of the databases above",
        ];
        assert_eq!(port_lines(&answer, false), expected);
        assert!(port_lines(&answer, true)[0].ends_with("rediss://a:6380"));
    }

    #[test]
    fn a_third_copy_is_suggested_only_for_a_large_database_and_enough_nodes() {
        assert!(shown(3, 2, LARGE_BYTES).ends_with("replicas = 3"));
        for (nodes, replicas, bytes) in [(3, 2, LARGE_BYTES - 1), (3, 3, LARGE_BYTES), (2, 2, LARGE_BYTES)] {
            assert!(!shown(nodes, replicas, bytes).contains("replicas"), "{nodes} {replicas} {bytes}");
        }
    }
}
