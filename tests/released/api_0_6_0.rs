//! What release 0.6.0 added to `api` and `client`, and the new items of `cli` and `config`.
//!
//! Most of its types have no path here, but users can read their fields.

mod api {
    use jumpgate::api::{FullStatus, JournalStatus};

    fields! {
        JournalStatus { revived: Vec<String>, in_doubt_ms: Option<u64> };
    }

    fn read_journal(journal: JournalStatus) {
        for node in journal.nodes {
            let _: bool = node.has_newer_files;
        }
        if let Some(waiting) = journal.waiting {
            let _: (String, u32) = (waiting.describe(), waiting.partitions);
            let _: [Vec<String>; 3] = [waiting.awaited, waiting.reading, waiting.without_copy];
        }
    }

    fn read_layout(status: FullStatus) {
        let Some(layout) = status.layout else { return };
        let _: (Vec<String>, bool) = (layout.refusals, layout.is_changing);
        for zone in layout.zones {
            let _: [bool; 3] = [zone.can_be_lost(), zone.leaves_majority, zone.stops_writes];
            let _: (String, Vec<String>, u32) = (zone.name, zone.nodes, zone.sole_copies);
        }
        for primary in layout.primaries {
            let _: (u8, String) = (primary.db, primary.node);
        }
    }
}

mod client {
    use std::time::Duration;

    use jumpgate::api::{CollectionKind, Scope};
    use jumpgate::client::{Client, ClientError, WriteLimits};

    fields! {
        WriteLimits { databases: Option<Vec<u8>> };
    }

    async fn read_settings(client: &Client) -> Result<(), ClientError> {
        for node in [client.settings().await?, client.reload().await?].into_iter().flat_map(|cluster| cluster.nodes) {
            let _: (String, bool, Option<String>, Vec<String>) = (node.node, node.is_down, node.failure, node.warnings);
            for change in [node.taken, node.needs_restart, node.overridden].into_iter().flatten() {
                let _: (String, Option<String>, Option<String>) = (change.setting, change.from, change.to);
            }
        }
        Ok(())
    }

    async fn read_key_usage(
        client: &Client,
        scope: Scope,
        prefix: &[u8],
        cursor: Option<&str>,
    ) -> Result<(), ClientError> {
        let usage = client.key_usage(scope, prefix, cursor).await?;
        let _: (u64, u64, Option<String>) = (usage.keys, usage.bytes, usage.cursor);
        for key in usage.largest {
            let _: (String, u64, Option<CollectionKind>, Option<u64>) = (key.key, key.bytes, key.kind, key.length);
        }
        for prefix in usage.prefixes {
            let _: (String, u64, u64) = (prefix.prefix, prefix.keys, prefix.bytes);
        }
        Ok(())
    }

    async fn read_busiest_keys(
        client: &Client,
        scope: Scope,
        prefix: &[u8],
        time: Duration,
    ) -> Result<(), ClientError> {
        let busiest = client.busiest_keys(scope, prefix, time).await?;
        let _: (f64, Vec<String>) = (busiest.seconds, busiest.without);
        for key in busiest.keys {
            let _: (String, u64) = (key.key, key.commands);
        }
        Ok(())
    }
}

mod cli {
    use std::path::PathBuf;

    use jumpgate::cli::{CommandLine, Plan, Reload, Top};

    variants! {
        CommandLine: Reload Top;
    }

    fields! {
        Plan { config: Option<PathBuf>, zone: Option<String> };
    }
}

mod config {
    use std::path::PathBuf;
    use std::time::Duration;

    use jumpgate::config::{ClusterConfig, DatabaseConfig, GatewayConfig, NodeConfig};

    fields! {
        ClusterConfig { accept_loss_up_to: Option<Duration>, zone_file: Option<PathBuf>, watches_config: bool };
        ClusterConfig { log_level: Option<tracing::Level> };
        DatabaseConfig { primary: Option<String> };
        GatewayConfig { primary: Option<String>, standalone_reads_without_quorum: bool };
        NodeConfig { zone: Option<String> };
    }
}
