//! What release 0.4.0 added to `api` and `client`, and the new items of `cli` and `config`.
//!
//! Methods that only our own crates need are left out, also where their type is public. Its new types are non-exhaustive, so
//! they may get more fields and variants.

mod api {
    use std::fmt::Debug;

    use jumpgate::api::members::{ExpiringPart, Part};
    use jumpgate::api::{FullStatus, JournalStatus, LastBackup, LossAtStart, MemoryLimits, NodeJournal};
    use serde::Serialize;
    use serde::de::DeserializeOwned;

    fields! {
        ExpiringPart { part: Part, fields_expire_at_ms: Vec<Option<u64>> };
        FullStatus { journal: JournalStatus, backup: Option<LastBackup> };
        JournalStatus { nodes: Vec<NodeJournal>, behind_ms: Vec<u64>, loss_at_start: Option<LossAtStart>,
            has_lost_nothing: bool };
        LastBackup { began_at_ms: u64, age_ms: u64, keys: u64, bytes: u64 };
        LossAtStart { complete_until_ms: Option<u64> };
        MemoryLimits { node: String, data_bytes: u64, data_bytes_after_upgrade: Option<u64>, pool_bytes: u64,
            process_bytes: Option<u64>, warning: Option<String> };
        NodeJournal { node: String, bytes: u64, behind_ms: Option<u64>, is_rewriting: bool, trouble: Option<String>,
            lost_partitions: u32 };
    }

    // Its type has no path here, but users can read it.
    const _: fn(FullStatus) -> Option<(u32, Vec<u8>)> =
        |status| status.damage.map(|damage| (damage.partitions, damage.databases));

    functions! { ExpiringPart:
        const fn new(part: Part, fields_expire_at_ms: Vec<Option<u64>>) -> ExpiringPart;
    }

    functions! { FullStatus:
        fn with_journal(this: FullStatus, journal: JournalStatus) -> FullStatus;
        fn with_backup(this: FullStatus, backup: Option<LastBackup>) -> FullStatus;
    }

    functions! { JournalStatus:
        fn is_empty(this: &JournalStatus) -> bool;
        fn aged(this: JournalStatus, elapsed_ms: u64) -> JournalStatus;
    }

    functions! { LastBackup:
        const fn new(began_at_ms: u64, keys: u64, bytes: u64) -> LastBackup;
        const fn at(this: LastBackup, unix_ms: u64) -> LastBackup;
    }

    functions! { LossAtStart:
        const fn new(complete_until_ms: Option<u64>) -> LossAtStart;
    }

    functions! { MemoryLimits:
        const fn new(node: String, data_bytes: u64, pool_bytes: u64, process_bytes: Option<u64>, warning: Option<String>)
            -> MemoryLimits;
        fn with_limit_in_force(this: MemoryLimits, data_bytes: u64) -> MemoryLimits;
    }

    functions! { NodeJournal:
        fn new(node: String) -> NodeJournal;
    }

    implementations! {
        [Clone + Debug + DeserializeOwned + From<Part> + PartialEq + Send + Serialize + Sync] ExpiringPart;
        [Clone + Debug + Default + DeserializeOwned + Eq + Send + Serialize + Sync] JournalStatus, MemoryLimits,
            NodeJournal;
        [Copy + Debug + Default + DeserializeOwned + Eq + Send + Serialize + Sync] LastBackup, LossAtStart;
    }
}

mod client {
    use std::fmt::Debug;

    use bytes::Bytes;
    use jumpgate::api::batch::BatchOpJson;
    use jumpgate::api::held::HeldJson;
    use jumpgate::api::json::Keyed;
    use jumpgate::api::members::{ExpiringPart, Part, PartResult};
    use jumpgate::api::{Key, KeySpace, MemoryLimits, Scope, Value};
    use jumpgate::client::{
        BatchOptions, Client, ClientError, HeldJobs, ListEnd, MemberPages, PutOptions, WriteLimits,
    };
    use serde::de::DeserializeOwned;

    const _: [ListEnd; 2] = [ListEnd::Left, ListEnd::Right];

    fields! {
        HeldJobs { items: Vec<HeldJson>, is_degraded: bool };
        WriteLimits { key_bytes: usize, value_bytes: usize, string_bytes: usize, may_write: bool };
    }

    functions! { Client:
        async fn atomic_batch_in(this: &Client, scope: Scope, ops: &[Keyed<BatchOpJson>], options: &BatchOptions)
            -> Result<(), ClientError>;
        async fn libraries(this: &Client) -> Result<Vec<(String, Bytes)>, ClientError>;
        async fn store_library(this: &Client, code: Bytes, replaces: bool) -> Result<bool, ClientError>;
        async fn held_jobs_in(this: &Client, space: KeySpace, prefix: &[u8]) -> Result<HeldJobs, ClientError>;
        async fn merge(this: &Client, scope: Scope, parts: &[Part], end: ListEnd) -> Result<Vec<PartResult>, ClientError>;
        async fn restore_expiring(this: &Client, scope: Scope, parts: &[ExpiringPart], end: Option<ListEnd>)
            -> Result<Vec<PartResult>, ClientError>;
        async fn memory_limits(this: &Client) -> Result<Option<MemoryLimits>, ClientError>;
        fn of_gateway(this: &Client, url: &str) -> Option<Client>;
        async fn read_string(this: &Client, key: &Key, bytes: usize) -> Result<Option<Value>, ClientError>;
        async fn restore_string(this: &Client, key: &Key, value: &[u8], options: &PutOptions) -> Result<(), ClientError>;
        async fn write_limits(this: &Client) -> Result<WriteLimits, ClientError>;
    }

    functions! { MemberPages:
        fn fields_expire_at_ms(this: &MemberPages) -> &[Option<u64>];
    }

    functions! { WriteLimits:
        fn prefixes(this: &WriteLimits) -> Vec<Vec<u8>>;
    }

    implementations! {
        [Clone + Debug + Default + Send + Sync] HeldJobs;
        [Copy + Debug + Default + Eq + Send + Sync] ListEnd;
        [Clone + Debug + DeserializeOwned + Eq + Send + Sync] WriteLimits;
    }
}

mod cli {
    use jumpgate::cli::{Backup, ClientCommand, CommandLine, Kubernetes, Single};

    variants! {
        ClientCommand: Backup;
        CommandLine: Single Command Kubernetes;
    }

    members! {
        CommandLine: of_process run;
        Single: run;
    }
}

mod config {
    use jumpgate::config::{Config, LimitsConfig, Memory, NodeConfig};

    variants! {
        Memory: Auto Percent Bytes;
    }

    members! {
        Config: journal_folder;
        LimitsConfig: memory set_memory;
        Memory: AUTO_BYTES_MAX;
        NodeConfig: redis_replica_address;
    }
}
