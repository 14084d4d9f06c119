//! Redis' commands about persistence, answered from the state of the journals, or of the saves of `redis-server`.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::connection::PersistenceCommand;
use jumpgate_types::api::{JournalStatus, NodeJournal};
use jumpgate_types::redis::{Failure, Reply, SaveTimes};

use super::executor::ServerState;
use crate::shared::Shared;
use crate::shared::clock::micros_now;
use crate::shared::process::{RedisProcess, SaveStatus};

const SAVING: &str = "Background saving started";
const REWRITING: &str = "Background append only file rewriting started";
const NO_JOURNAL: &str =
    "nothing is on disk; `[cluster] journal` turns the journal on, and `jumpgate export` saves keys in a file";

/// Answers a command without waiting.
pub(super) fn answer(shared: &Shared, server: &ServerState, command: PersistenceCommand) -> Result<Reply, Failure> {
    let status = shared.core.journal();
    let rewrite = |started| shared.core.rewrite_journal().then(|| Reply::status(started)).ok_or_else(no_journal);
    match (command, &shared.process.redis_server) {
        (PersistenceCommand::WaitAof { local, .. }, _) if status.nodes.is_empty() => without_journal(local),
        (PersistenceCommand::WaitAof { .. }, _) => Ok(disk_counts(0)),
        (PersistenceCommand::LastSave, Some(server)) => Ok(Reply::number(server.save_status().saved_at_s)),
        // As a Redis that has never saved.
        (PersistenceCommand::LastSave, None) if status.nodes.is_empty() => Ok(Reply::number(server.started_at_s)),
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

/// The reply to `WAITAOF` in a cluster without journals.
///
/// # Errors
/// If a `local` disk is wanted.
pub(crate) fn without_journal(local: u64) -> Result<Reply, Failure> {
    if local > 0 {
        return Err(Failure::generic("WAITAOF cannot be used when numlocal is set but appendonly is disabled."));
    }
    Ok(disk_counts(0))
}

/// The reply to `WAITAOF` for writes that are on so many `disks`: whether they are on one, and on how many more.
pub(crate) fn disk_counts(disks: usize) -> Reply {
    Reply::List([disks.min(1), disks.saturating_sub(1)].map(|count| Reply::Number(count as i64)).into())
}

/// The Unix time in seconds before which every write is on a disk; 0 if there is none.
fn last_save(status: &JournalStatus) -> u64 {
    let behind_ms = status.behind_ms.first().filter(|_| status.waiting.is_none());
    behind_ms.map_or(0, |behind_ms| (micros_now() / 1000).saturating_sub(*behind_ms) / 1000)
}

/// The fields of `INFO persistence` at the node `name`, after `loading`. As in Redis, only `aof_enabled` brings further fields.
pub(super) fn fields(shared: &Shared, server: &ServerState, name: &str) -> Vec<(&'static str, String)> {
    let status = shared.core.journal();
    let own = status.nodes.iter().find(|node| node.node == name);
    let activity = own.map(|own| own.activity).unwrap_or_default();
    let has_trouble = own.is_some_and(|own| own.trouble.is_some());
    let saves = match &shared.process.redis_server {
        Some(server) => server.save_status(),
        None if status.nodes.is_empty() => SaveStatus { saved_at_s: server.started_at_s, ..SaveStatus::default() },
        None => rewrites_as_saves(&status, own),
    };
    let has_failed_rewrite = has_trouble || saves.is_append_only && saves.has_failed;
    let mut fields = vec![
        ("async_loading", flag(false)),
        ("rdb_bgsave_in_progress", flag(saves.has_plain_save)),
        ("rdb_last_save_time", saves.saved_at_s.to_string()),
        ("rdb_last_bgsave_status", health(saves.has_failed)),
        ("rdb_last_bgsave_time_sec", seconds(saves.plain_saves.last_took)),
        ("rdb_current_bgsave_time_sec", running_seconds(saves.has_plain_save, saves.plain_saves)),
        ("rdb_saves", saves.count.to_string()),
        ("aof_enabled", flag(saves.is_append_only)),
        ("aof_rewrite_in_progress", flag(saves.is_rewriting)),
        ("aof_rewrite_scheduled", flag(saves.has_waiting_rewrite)),
        ("aof_last_rewrite_time_sec", seconds(saves.rewrites.last_took)),
        ("aof_current_rewrite_time_sec", running_seconds(saves.is_rewriting, saves.rewrites)),
        ("aof_last_bgrewrite_status", health(has_failed_rewrite)),
        ("aof_rewrites", saves.rewrites.count.to_string()),
        ("aof_last_write_status", health(has_trouble)),
    ];
    if shared.process.redis_server.is_some() {
        fields.push(("rdb_changes_since_last_save", saves.changes.to_string()));
    }
    // `redis-server` also has a journal for its snapshots.
    if saves.is_append_only || own.is_some() {
        let bytes = own.map_or(0, |own| own.bytes);
        fields.extend([
            ("aof_current_size", bytes.to_string()),
            ("aof_base_size", activity.base_bytes.min(bytes).to_string()),
            ("aof_pending_rewrite", flag(saves.has_waiting_rewrite)),
            ("aof_buffer_length", activity.buffered_bytes.to_string()),
            ("aof_pending_bio_fsync", flag(activity.is_syncing)),
            ("aof_delayed_fsync", activity.delayed_syncs.to_string()),
        ]);
    }
    fields
}

/// The saves of a node that isn't `redis-server`. There `BGSAVE` and `BGREWRITEAOF` both rewrite its `own` journal.
fn rewrites_as_saves(status: &JournalStatus, own: Option<&NodeJournal>) -> SaveStatus {
    let Some(own) = own else { return SaveStatus::default() };
    SaveStatus {
        is_rewriting: own.is_rewriting,
        has_plain_save: own.is_rewriting,
        count: own.activity.rewrites.count,
        saved_at_s: last_save(status),
        has_failed: own.trouble.is_some(),
        is_append_only: true,
        plain_saves: own.activity.rewrites,
        rewrites: own.activity.rewrites,
        ..SaveStatus::default()
    }
}

fn flag(is_set: bool) -> String {
    u8::from(is_set).to_string()
}

fn health(has_failed: bool) -> String {
    if has_failed { "err" } else { "ok" }.to_owned()
}

/// Whole seconds, or -1 for none.
fn seconds(time: Option<Duration>) -> String {
    time.map_or_else(|| "-1".to_owned(), |time| time.as_secs().to_string())
}

/// A save that `is_under_way` has a time even if it still waits for its turn.
fn running_seconds(is_under_way: bool, times: SaveTimes) -> String {
    seconds(if is_under_way { Some(times.running_for.unwrap_or_default()) } else { None })
}
