//! Imports a snapshot, and then the commands after it: those of a live Redis for `--follow`, or those of an append-only file.
//!
//! ```text
//! link ─▶ snapshot in a file ─▶ the ordinary import ──────────────────────┐
//!      └▶ spool ─▶ CommandReader ─▶ Follower ─▶ a batch for each database ─┴─▶ the cluster
//! ```
//!
//! [`Follower`] decides what is sent, and [`jumpgate_commands::follow`] applies each command once.
//!
//! | file | job |
//! |---|---|
//! | `databases` | sends the batches, loads the snapshot, and ends the following |
//! | `libraries` | which libraries of functions may be replaced |
//! | `short_strings` | turns the snapshot's short strings into commands |
//! | `replica` | the course of `--follow`, from the first connection to Ctrl-C |
//! | `link` | the connection to the source, with `PSYNC` |
//! | `spool` | receives commands while earlier ones are applied, and connects again |
//! | `append_only` | reads an append-only file |

mod append_only;
mod databases;
mod libraries;
mod link;
mod replica;
mod short_strings;
mod spool;

pub(super) use append_only::{is_append_only, is_snapshot};
use databases::Databases;
pub(super) use databases::unfollow;
use jumpgate_client::client::Client;
use jumpgate_commands::renames::Renames;
use jumpgate_requests::follower::Follower;
use jumpgate_types::api::{Database, KeySpace};

use super::Import;
use super::redis_keys::Choice;
use super::redis_server::{Server, is_url};
use crate::{Failure, MergeUpload};

/// The options that don't go with `--follow`.
pub(super) const CONFLICTS: [&str; 7] =
    ["create", "merge", "dry_run", "relative_ttl", "prefix", "continue_on_error", "main"];

/// Follows the Redis that `import` names, or replays its append-only file.
pub(super) async fn run(import: &Import, client: Client, merge_upload: MergeUpload) -> Result<(), Failure> {
    let source = import.file.as_deref().unwrap_or("".as_ref());
    let server = match (import.follow, is_url(source)) {
        (true, true) => Some(Server::new(source, &import.tls, import.target.timeout)?),
        (true, false) => {
            return Err(Failure::Usage("--follow needs a running Redis, such as redis://HOST:6379".to_owned()));
        }
        (false, _) => None,
    };
    let Import { create, merge, dry_run, relative_ttl, continue_on_error, main, verify, .. } = *import;
    if create || merge || dry_run || relative_ttl || continue_on_error || main || verify || import.prefix.is_some() {
        return Err(Failure::Usage(
            "an append-only file takes only the options --from-db, --db, --replace and --concurrency".to_owned(),
        ));
    }
    let only = chosen(import.from_db.or(server.as_ref().and_then(|server| server.db)), import.db)?;
    let name = server.as_ref().map_or_else(|| source.display().to_string(), |server| server.name.clone());
    let name = only.map_or_else(|| name.clone(), |(from, _)| format!("{name}/{from}"));
    let into = only.map(|(_, into)| KeySpace::Database(into));
    // A later command may still save a field that has expired.
    let choice = Choice { from: only.map(|(from, _)| from), into, revives_fields: true, is_standalone: true };
    let follower = Follower::new(name.clone(), rand::random(), only);
    let mut databases = Databases::new(name, client, follower, choice, (import.concurrency, merge_upload));
    // A node that loads its own files has no other data.
    databases.libraries.replaces_all = import.replace || import.standalone;
    databases.libraries.stops_at_conflict = import.follow;
    match server {
        Some(server) => replica::follow(server, databases).await,
        None => {
            let renames = std::env::var(Renames::VARIABLE).ok().filter(|_| import.standalone);
            databases.renames = renames.as_deref().and_then(Renames::of_variable).unwrap_or_default();
            append_only::replay(source, import.has_commands(), databases).await
        }
    }
}

/// The only wanted database of the source, and where its keys go.
fn chosen(from: Option<u64>, into: Option<Database>) -> Result<Option<(u64, Database)>, Failure> {
    let usage = |text: &str| Failure::Usage(text.to_owned());
    match (from, into) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(usage("with --db, name the source's database too, such as with --from-db 0")),
        (Some(from), into) => {
            let into = into
                .or(Database::new(from))
                .ok_or_else(|| usage("jumpgate's databases are 0 to 15; choose one with --db"))?;
            Ok(Some((from, into)))
        }
    }
}
