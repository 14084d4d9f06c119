//! `CONFIG`.

use jumpgate_commands::glob::Pattern;
use jumpgate_types::redis::{Failure, Reply};

use super::describe::check_count;
use super::executor::Executor;
use super::info::policy;
use crate::shared::Shared;

/// The settings that libraries and tools read.
pub(super) async fn answer(
    shared: &Shared,
    _executor: &Executor,
    words: &[String],
    _may_write: bool,
) -> Result<Reply, Failure> {
    let options = &shared.options;
    let Some((subcommand, patterns)) = words.split_first() else { return Err(Failure::wrong_arity("config")) };
    if !subcommand.eq_ignore_ascii_case("get") {
        return Err(Failure::generic("settings are in cluster.toml; there is CONFIG GET"));
    }
    if patterns.is_empty() {
        return Err(Failure::wrong_arity("config|get"));
    }
    let settings = [
        ("appendonly", "no".to_owned()),
        ("databases", "1".to_owned()),
        ("maxclients", options.connections_max.to_string()),
        ("maxmemory-policy", policy(options).to_owned()),
        ("notify-keyspace-events", String::new()),
        ("proto-max-bulk-len", options.value_bytes_max.to_string()),
        ("save", String::new()),
        ("timeout", "0".to_owned()),
    ];
    check_count(patterns.len())?;
    let mut is_asked_for = settings.each_ref().map(|_| false);
    for pattern in patterns.iter().map(|pattern| Pattern::new(pattern.to_ascii_lowercase().as_bytes())) {
        settings.iter().zip(&mut is_asked_for).for_each(|((name, _), is)| *is |= pattern.matches(name.as_bytes()));
    }
    let found = settings.into_iter().zip(is_asked_for).filter_map(|(setting, is)| is.then_some(setting));
    Ok(Reply::Map(found.map(|(name, value)| (Reply::fixed(name), Reply::text(value))).collect()))
}
