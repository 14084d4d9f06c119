//! Says where keys are when a command finds none. The main key space and the databases have different keys, which would
//! otherwise look like lost data.

use std::time::Duration;

use futures_util::future::join_all;
use jumpgate_client::client::Client;
use jumpgate_types::api::{Database, Scope};

use super::key_options::{is_reached, space_name};
use super::output::{note, one_line};

/// The command has its result already, and scripts wait for its exit code.
const HINT_WITHIN: Duration = Duration::from_millis(500);

/// Which keys a command has looked for.
#[derive(Clone, Copy)]
pub(super) enum Sought<'a> {
    Key(&'a [u8]),
    Prefix(&'a [u8]),
}

/// Names on stderr the key spaces other than `searched` that have such keys, as far as the token reaches them. Returns
/// whether there are any.
pub(super) async fn note_other_spaces(client: &Client, searched: Scope, sought: Sought<'_>) -> bool {
    let found = tokio::time::timeout(HINT_WITHIN, spaces_with(client, searched, sought)).await.unwrap_or_default();
    let Some(first) = found.first() else { return false };
    let step = first.space().database().map_or("leave out --db".to_owned(), |db| format!("add --db {db}"));
    let what = match sought {
        Sought::Key(_) => "a key of this name is",
        Sought::Prefix([]) => "other keys are",
        Sought::Prefix(_) => "other keys with this prefix are",
    };
    let places: Vec<String> = found.iter().map(|scope| space_name(scope.space())).collect();
    note(&one_line(&format!("this is {}; {what} in {}: {step}", space_name(searched.space()), places.join(" and "))));
    true
}

async fn spaces_with(client: &Client, searched: Scope, sought: Sought<'_>) -> Vec<Scope> {
    let Ok(limits) = client.write_limits().await else { return Vec::new() };
    // The status names the databases that have keys, so that most needn't be asked.
    let used = client.full_status().await.map(|status| status.databases).unwrap_or_default();
    let databases = used.iter().filter_map(|used| Database::new(used.db)).map(Scope::Database);
    let others = databases
        .chain([Scope::Text])
        .filter(|scope| scope.space() != searched.space())
        .filter(|scope| is_reached(limits.databases.as_deref(), scope.space()));
    // A listing, because a read would count as a use of the key.
    let has_it = async |scope: Scope| {
        let (Sought::Key(start) | Sought::Prefix(start)) = sought;
        let page = client.pages_in(scope, start, 1, false).next_keyed().await.ok()??;
        page.first().filter(|first| matches!(sought, Sought::Prefix(_)) || first.name() == start).map(|_| scope)
    };
    join_all(others.map(has_it)).await.into_iter().flatten().collect()
}
