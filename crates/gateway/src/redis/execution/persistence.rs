//! Redis' commands about persistence, answered from the state of the journals.

use std::time::Duration;

use jumpgate_commands::connection::PersistenceCommand;
use jumpgate_types::api::{JournalStatus, NodeJournal};
use jumpgate_types::redis::{Failure, Reply};

use crate::service::Core;
use crate::shared::clock::micros_now;

const NO_JOURNAL: &str =
    "nothing is on disk; `[cluster] journal` turns the journal on, and `jumpgate export` saves keys in a file";

/// Answers a command without waiting.
pub(super) fn answer(core: &dyn Core, command: PersistenceCommand) -> Result<Reply, Failure> {
    let status = core.journal();
    let started = match command {
        PersistenceCommand::WaitAof { local, .. } => return on_disks(&status, local, Duration::ZERO).map(counts),
        PersistenceCommand::LastSave if status.nodes.is_empty() => return Err(Failure::generic(NO_JOURNAL)),
        PersistenceCommand::LastSave => return Ok(Reply::Number(last_save(&status) as i64)),
        PersistenceCommand::BgSave => "Background saving started",
        PersistenceCommand::BgRewriteAof => "Background append only file rewriting started",
    };
    if core.rewrite_journal() { Ok(Reply::status(started)) } else { Err(Failure::generic(NO_JOURNAL)) }
}

/// The numbers of `WAITAOF` for the writes that are older than `age`: whether they are on one disk, and on how many more.
///
/// # Errors
/// If a disk is wanted as `local`, and no node has a journal.
pub(crate) fn on_disks(status: &JournalStatus, local: u64, age: Duration) -> Result<[u64; 2], Failure> {
    if local > 0 && status.nodes.is_empty() {
        return Err(Failure::generic("WAITAOF cannot be used when numlocal is set but appendonly is disabled."));
    }
    let disks = status.behind_ms.iter().filter(|behind_ms| Duration::from_millis(**behind_ms) <= age).count() as u64;
    Ok([disks.min(1), disks.saturating_sub(1)])
}

pub(crate) fn counts(counts: [u64; 2]) -> Reply {
    Reply::List(counts.map(|count| Reply::Number(count as i64)).into())
}

/// The Unix time in seconds before which every write is on a disk; 0 if there is none.
fn last_save(status: &JournalStatus) -> u64 {
    let behind_ms = status.behind_ms.first().filter(|_| status.waiting.is_none());
    behind_ms.map_or(0, |behind_ms| (micros_now() / 1000).saturating_sub(*behind_ms) / 1000)
}

/// The fields of `INFO persistence` at the node `name`, after `loading`.
pub(super) fn fields(status: &JournalStatus, name: &str) -> Vec<(&'static str, String)> {
    let own = status.nodes.iter().find(|node| node.node == name);
    let flag = |is_set: bool| u8::from(is_set).to_string();
    let is_rewriting = flag(own.is_some_and(|own| own.is_rewriting));
    let mut fields = vec![
        ("async_loading", flag(false)),
        ("rdb_bgsave_in_progress", is_rewriting.clone()),
        ("aof_enabled", flag(own.is_some())),
        ("aof_rewrite_in_progress", is_rewriting),
    ];
    if let Some(NodeJournal { bytes, trouble, .. }) = own {
        let health = if trouble.is_some() { "err" } else { "ok" };
        let statuses = ["rdb_last_bgsave_status", "aof_last_bgrewrite_status", "aof_last_write_status"];
        fields.extend(statuses.map(|name| (name, health.to_owned())));
        fields.extend([("rdb_last_save_time", last_save(status).to_string()), ("aof_current_size", bytes.to_string())]);
    }
    fields
}
