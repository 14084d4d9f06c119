//! Paths that the checks treat specially.

use jumpgate_types::api::Scope;

use crate::shared::json_commands::Form;

/// The feed over WebSockets, below the root of a scope.
pub(crate) const FEED: &str = "/feed";
/// The feed as server-sent events.
pub(crate) const EVENTS: &str = "/feed/sse";
/// Batches.
pub(crate) const BATCH: &str = "/batch";
/// A listing whose parameters are too long for a URL.
pub(crate) const LIST: &str = "/list";
/// The keys that match a pattern. POST takes a form as [`LIST`] does.
pub(crate) const SEARCH: &str = "/search";
/// The largest keys, and the memory by prefix. POST takes a form as [`LIST`] does.
pub(crate) const USAGE: &str = "/usage";
/// The keys that Redis clients name most often.
pub(crate) const BUSIEST: &str = "/busiest";
/// The members of a collection. Without a key in the path, it takes a form as [`LIST`] does.
pub(crate) const MEMBERS: &str = "/members";
/// The jobs that were popped but not yet confirmed by their workers.
pub(crate) const HELD: &str = "/held";
/// Stores whole collections.
pub(crate) const RESTORE: &str = "/restore";
/// Merges collections into existing ones.
pub(crate) const MERGE: &str = "/merge";
/// Reads a string of any length.
pub(crate) const READ_STRING: &str = "/strings/read";
/// Stores a string of any length.
pub(crate) const RESTORE_STRING: &str = "/strings/restore";
/// Stores strings in parts.
pub(crate) const STRING_PARTS: &str = "/strings/parts";
/// Applies the commands of a Redis. This route exists only for databases.
pub(crate) const FOLLOW: &str = "/follow";
/// A Redis command as JSON. These three routes don't exist below `/v1/binary`.
const COMMAND: &str = "/redis";
/// Several such commands.
const PIPELINE: &str = "/redis/pipeline";
/// The same as a transaction.
const TRANSACTION: &str = "/redis/multi-exec";
/// The libraries of functions. This route exists only directly below `/v1`.
pub(crate) const FUNCTIONS: &str = "/functions";
/// A part of a partition's snapshot. This route exists only directly below `/v1`.
pub(crate) const BACKUP_PART: &str = "/backup/part";
/// Some keys of a partition's snapshot. This route exists only directly below `/v1`.
pub(crate) const BACKUP_EXCERPT: &str = "/backup/excerpt";
/// Records that a backup is complete. This route exists only directly below `/v1`.
pub(crate) const BACKUP_DONE: &str = "/backup/done";

/// The health checks. They need no certificate of a client.
pub(crate) const HEALTH: [&str; 5] = ["/healthz", "/readyz", "/readyz/copies", "/leaderz", "/servez"];
/// Paths that need no token.
const OPEN: [&str; 7] = ["/", "/healthz", "/readyz", "/readyz/copies", "/leaderz", "/servez", "/openapi.json"];
/// Paths that work under any host name and at the connection limit.
const MONITORING: [&str; 6] = ["/healthz", "/readyz", "/readyz/copies", "/leaderz", "/servez", "/metrics"];

/// The rest of a path after the root of its scope; empty if it has none.
pub(crate) fn route_of(path: &str) -> &str {
    Scope::split(path).map_or("", |(_, route)| route)
}

/// Whether a path is that of [`LIST`], [`MEMBERS`], [`SEARCH`], [`USAGE`], [`READ_STRING`] or a backup. These routes
/// need only the role `read`, although their method is POST.
pub(crate) fn is_posted_listing(path: &str) -> bool {
    matches!(
        Scope::split(path),
        Some(
            (Scope::Binary | Scope::Database(_), LIST)
                | (_, MEMBERS | SEARCH | USAGE | READ_STRING)
                | (Scope::Text, BACKUP_PART | BACKUP_EXCERPT | BACKUP_DONE)
        )
    )
}

/// The form of the Redis commands that a path takes, if it takes any.
pub(crate) fn form_of_commands(path: &str) -> Option<Form> {
    let (Scope::Text | Scope::Database(_), route) = Scope::split(path)? else { return None };
    match route.strip_suffix('/').unwrap_or(route) {
        COMMAND => Some(Form::Single),
        PIPELINE => Some(Form::Pipeline),
        TRANSACTION => Some(Form::Transaction),
        _ => None,
    }
}

/// Whether a path needs no token.
pub(crate) fn is_open(path: &str) -> bool {
    OPEN.contains(&path)
}

/// Whether a path is one of those that operators need at the connection limit.
pub(crate) fn is_for_operators(path: &str) -> bool {
    matches!(path, "/v1/cluster" | "/v1/cluster/settings") || path.starts_with("/v1/admin/")
}

/// Whether a path works under any host name and at the connection limit.
pub(crate) fn is_monitoring(path: &str) -> bool {
    MONITORING.contains(&path)
}
