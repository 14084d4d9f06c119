//! What release 0.5.0 added to `api`, and the new items of `cli` and `config`.
//!
//! Items that only our own crates need are left out: the client's hidden methods, and the parser of Redis' settings.

mod api {
    use jumpgate::api::{FullStatus, JournalStatus, MemoryLimits};

    fields! {
        JournalStatus { majority_suffices: bool };
        MemoryLimits { data_bytes_min: Option<u64>, budget_bytes: Option<u64> };
    }

    /// The types of these fields have no path here, but users can read them.
    fn read(status: FullStatus) {
        for database in status.database_settings {
            let _: (u8, Option<String>) = (database.db, database.name);
            let _: (Option<u64>, bool) = (database.limit_bytes, database.evicts);
        }
        if let Some(ports) = status.redis_ports {
            let _: [Option<String>; 3] = [ports.standalone, ports.sentinel, ports.cluster];
            let _: u64 = ports.cluster_clients;
        }
    }
}

mod cli {
    use jumpgate::cli::{ClientCommand, CommandLine, Recover, RedisName};

    variants! {
        ClientCommand: Recover;
        CommandLine: RedisName;
    }
}

mod config {
    use std::path::PathBuf;

    use jumpgate::base::WhenFull;
    use jumpgate::config::{ClusterConfig, Config, DatabaseConfig, GatewayConfig};

    fields! {
        ClusterConfig { restarts_need_all: bool, trust_folders: bool, databases: [DatabaseConfig; 16] };
        DatabaseConfig { name: Option<String>, queues: Vec<String> };
        GatewayConfig { own_slots_only: bool, socket: Option<PathBuf>, socket_mode: Option<u32> };
    }

    const _: fn(DatabaseConfig) -> (Option<u64>, Option<WhenFull>) =
        |database| (database.limit.memory_bytes, database.limit.when_full);

    members! {
        Config: redis_socket;
    }
}
