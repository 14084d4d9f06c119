//! `PUBSUB`. At the standalone port it describes all nodes. At the cluster port it describes the answering node, as in Redis
//! Cluster, whose clients add up the answers of all nodes.

use std::ops::Bound;

use jumpgate_commands::glob::{Pattern, literal_prefix};
use jumpgate_commands::pubsub::{CHANNEL_BYTES_MAX, HELP, PubSubQuery};
use jumpgate_commands::topics::work_to_match;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{Access, ChannelScope, Reply, TopicKind};
use tokio::sync::Semaphore;

use super::matching::{is_long, select};
use crate::redis::Port;
use crate::service::Core;

/// So many names are read under one hold of a shard's lock.
const PAGE_NAMES: usize = 1000;
/// The threads that match for `PUBSUB`. More would only take processor time from the workers.
static THREADS: Semaphore = Semaphore::const_new(2);

/// The answer for a client at `port`. Names that its token doesn't reach are left out, or have no subscribers. Only
/// subscribers that it shares channels with count.
pub(crate) async fn answer(core: &dyn Core, port: Port, access: &Access, query: PubSubQuery) -> Reply {
    let is_local = port == Port::Cluster;
    match query {
        PubSubQuery::Names(kind, pattern) => {
            let names = names(core, kind, is_local, access.scope, |name| access.reaches(name)).await;
            let names = if let Some(pattern) = pattern { matching(&pattern, names).await } else { names };
            Reply::List(names.into_iter().map(Reply::Text).collect())
        }
        PubSubQuery::Patterns => {
            let is_counted = |name: &Blob| access.reaches(&literal_prefix(name));
            Reply::number(names(core, TopicKind::Pattern, is_local, access.scope, is_counted).await.len())
        }
        PubSubQuery::Subscribers(kind, names) => {
            let mut pairs = Vec::new();
            for name in names {
                let next = core.topics(kind, Bound::Included(&name), 1, is_local, access.scope).pop();
                let count = next.filter(|(found, _)| *found == name && access.reaches(&name)).map_or(0, |it| it.1);
                pairs.extend([Reply::Text(name), Reply::number(count)]);
                tokio::task::coop::consume_budget().await;
            }
            Reply::List(pairs)
        }
        PubSubQuery::Help => Reply::List(HELP.map(Reply::status).into()),
    }
}

async fn matching(text: &Blob, names: Vec<Blob>) -> Vec<Blob> {
    let work = names.iter().try_fold(0, |work, name| Some(work + work_to_match(text, name)).filter(|it| !is_long(*it)));
    let _thread = if work.is_none() { THREADS.acquire().await.ok() } else { None };
    let (pattern, is_empty) = (Pattern::for_keys_of(CHANNEL_BYTES_MAX, text), text.is_empty());
    // As in Redis, not even `*` matches the empty name.
    let matches = move |name: &Blob| is_empty == name.is_empty() && pattern.matches(name);
    select(names, work.unwrap_or(usize::MAX), matches).await.unwrap_or_default()
}

async fn names(
    core: &dyn Core,
    kind: TopicKind,
    is_local: bool,
    scope: ChannelScope,
    is_wanted: impl Fn(&Blob) -> bool,
) -> Vec<Blob> {
    let (mut names, mut start) = (Vec::new(), Bound::Unbounded);
    loop {
        let page = core.topics(kind, start.as_ref(), PAGE_NAMES, is_local, scope);
        let last = page.get(PAGE_NAMES - 1).map(|(name, _)| name.clone());
        names.extend(
            page.into_iter().filter(|(_, subscribers)| *subscribers > 0).map(|(name, _)| name).filter(&is_wanted),
        );
        let Some(last) = last else { return names };
        start = Bound::Excluded(last);
        tokio::task::yield_now().await;
    }
}
