//! Redis' commands about persistence, answered from the state of the journals, or of the saves of `redis-server`.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::connection::PersistenceCommand;
use jumpgate_types::api::{JournalStatus, NodeJournal};
use jumpgate_types::redis::{Failure, Reply};

use crate::shared::Shared;
use crate::shared::clock::micros_now;
use crate::shared::process::{RedisProcess, SaveStatus};

const SAVING: &str = "Background saving started";
const REWRITING: &str = "Background append only file rewriting started";
const NO_JOURNAL: &str =
    "nothing is on disk; `[cluster] journal` turns the journal on, and `jumpgate export` saves keys in a file";

/// Answers a command without waiting.
pub(super) fn answer(shared: &Shared, command: PersistenceCommand) -> Result<Reply, Failure> {
    let status = shared.core.journal();
    let rewrite = |started| shared.core.rewrite_journal().then(|| Reply::status(started)).ok_or_else(no_journal);
    match (command, &shared.process.redis_server) {
        (PersistenceCommand::WaitAof { local, .. }, _) => on_disks(&status, local, Duration::ZERO).map(counts),
        (PersistenceCommand::LastSave, Some(server)) => Ok(Reply::number(server.save_status().saved_at_s)),
        (PersistenceCommand::LastSave, None) if status.nodes.is_empty() => Err(no_journal()),
        (PersistenceCommand::LastSave, None) => Ok(Reply::number(last_save(&status))),
        (PersistenceCommand::BgSave { may_wait }, Some(server)) => save_in_background(server, may_wait),
        (PersistenceCommand::BgSave { .. }, None) => rewrite(SAVING),
        (PersistenceCommand::BgRewriteAof, Some(server)) => {
            let waits = server.save_status().under_way > 0;
            Arc::clone(server).rewrite_in_background();
            shared.core.rewrite_journal();
            Ok(Reply::status(if waits { "Background append only file rewriting scheduled" } else { REWRITING }))
        }
        (PersistenceCommand::BgRewriteAof, None) => rewrite(REWRITING),
    }
}

/// `BGSAVE` at `redis-server`. Libraries compare the texts.
fn save_in_background(server: &Arc<dyn RedisProcess>, may_wait: bool) -> Result<Reply, Failure> {
    let saves = server.save_status();
    if saves.is_saving_in_background {
        return Err(Failure::generic("Background save already in progress"));
    }
    // Without `appendonly`, release 0.6.0 has taken the command during a rewrite.
    if saves.is_rewriting && saves.is_append_only && !may_wait {
        return Err(Failure::generic(
            "Another child process is active (AOF?): can't BGSAVE right now. Use BGSAVE SCHEDULE in order to schedule a BGSAVE \
             whenever possible.",
        ));
    }
    Arc::clone(server).save_in_background();
    Ok(Reply::status(if saves.is_rewriting { "Background saving scheduled" } else { SAVING }))
}

fn no_journal() -> Failure {
    Failure::generic(NO_JOURNAL)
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
pub(super) fn fields(shared: &Shared, name: &str) -> Vec<(&'static str, String)> {
    let status = shared.core.journal();
    let own = status.nodes.iter().find(|node| node.node == name);
    let saves = shared.process.redis_server.as_ref().map(|server| server.save_status());
    let aof_saves = saves.filter(|saves| saves.is_append_only).unwrap_or_default();
    let flag = |is_set: bool| u8::from(is_set).to_string();
    let health = |has_failed| if has_failed { "err" } else { "ok" }.to_owned();
    let is_rewriting = own.is_some_and(|own| own.is_rewriting);
    let mut fields = vec![
        ("async_loading", flag(false)),
        ("rdb_bgsave_in_progress", flag(saves.map_or(is_rewriting, |saves| saves.has_plain_save))),
        ("aof_enabled", flag(saves.map_or(own.is_some(), |saves| saves.is_append_only))),
        ("aof_rewrite_in_progress", flag(saves.map_or(is_rewriting, |saves| saves.is_rewriting))),
    ];
    let of_journal = own.map(|own| (own.trouble.is_some(), last_save(&status)));
    if let Some((has_failed, saved_at_s)) = saves.map(|saves| (saves.has_failed, saves.saved_at_s)).or(of_journal) {
        fields.extend([("rdb_last_bgsave_status", health(has_failed)), ("rdb_last_save_time", saved_at_s.to_string())]);
    }
    if let Some(SaveStatus { changes, count, has_waiting_rewrite, .. }) = saves {
        fields.extend([
            ("rdb_changes_since_last_save", changes.to_string()),
            ("rdb_saves", count.to_string()),
            ("aof_rewrite_scheduled", flag(has_waiting_rewrite)),
        ]);
    }
    if let Some(NodeJournal { bytes, trouble, .. }) = own {
        fields.extend([
            ("aof_last_bgrewrite_status", health(trouble.is_some() || aof_saves.has_failed)),
            ("aof_last_write_status", health(trouble.is_some())),
            ("aof_current_size", bytes.to_string()),
        ]);
    }
    fields
}
