//! Publish and subscribe: the rows and their syntax. A primary publishes, and the client's own node keeps its subscriptions.

use std::ops::Bound;

use jumpgate_types::api::{Key, KeySpace};
use jumpgate_types::base::{Blob, Feature, Level, limits};
use jumpgate_types::redis::{Failure, Message, Reply, TopicKind};

use crate::args::Args;
use crate::draft::Draft;
use crate::flags::CommandFlags;
use crate::glob::literal_prefix;
use crate::spec::{
    ConnectionCommand, EVERY, Handler, L1, L3, LocalCommand, NO_KEYS, ONE, SessionCommand, Spec, local, row,
};
pub use crate::spec::{PubSubQuery, SubscriptionChange};
use crate::topics::{matches, work_to_match};

/// The longest name of a channel. That of a key's notifications fits.
pub const CHANNEL_BYTES_MAX: usize = limits::DATABASE_KEY_BYTES_MAX + 1024;
/// The longest pattern. Matching may take this many comparisons for each byte of a channel.
pub const PATTERN_BYTES_MAX: usize = 4096;
/// The lines of `PUBSUB HELP`.
pub const HELP: [&str; 6] = [
    "PUBSUB <subcommand> [<arg> ...]. Subcommands are:",
    "CHANNELS [<pattern>]: the channels that have subscribers",
    "NUMPAT: the number of different patterns that have subscribers",
    "NUMSUB [<channel> ...]: the number of subscribers of each channel",
    "SHARDCHANNELS [<pattern>]: the shard channels that have subscribers",
    "SHARDNUMSUB [<channel> ...]: the number of subscribers of each shard channel",
];

/// A script reads so many names under one hold of a shard's lock.
const PAGE_NAMES: usize = 256;

const PUBLISH: &str = "pubsub loading stale fast";
const SUBSCRIBE: &str = "pubsub noscript loading stale";

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("psubscribe", L3, -2, SUBSCRIBE, NO_KEYS, "pubsub slow", "pubsub", "2.0.0", "Listens to the channels that match patterns",
        Handler::Connection(|args| parse_subscribe(args, TopicKind::Pattern)))
        .flagged(CommandFlags::ALLOW_SUBSCRIBED.union(CommandFlags::SENTINEL)),
    row("publish", L3, 3, PUBLISH, NO_KEYS, "pubsub fast", "pubsub", "2.0.0", "Sends a message to a channel",
        Handler::Draft(|args, draft| publish(args, draft, false))).flagged(CommandFlags::PUBLISHES),
    row("pubsub", L1, -2, "", NO_KEYS, "slow", "pubsub", "2.8.0", "Lists channels and counts their subscribers",
        Handler::Connection(|args| local(LocalCommand::PubSub(parse_pubsub(args)?)))),
    row("punsubscribe", L1, -1, SUBSCRIBE, NO_KEYS, "pubsub slow", "pubsub", "2.0.0", "Stops listening to patterns",
        Handler::Connection(|args| parse_unsubscribe(args, TopicKind::Pattern)))
        .flagged(CommandFlags::ALLOW_SUBSCRIBED.union(CommandFlags::SENTINEL)),
    row("spublish", L3, 3, PUBLISH, ONE, "pubsub fast", "pubsub", "7.0.0", "Sends a message to a shard channel",
        Handler::Draft(|args, draft| publish(args, draft, true))).flagged(CommandFlags::PUBLISHES),
    row("ssubscribe", L3, -2, SUBSCRIBE, EVERY, "pubsub slow", "pubsub", "7.0.0", "Listens to shard channels",
        Handler::Connection(|args| parse_subscribe(args, TopicKind::ShardChannel)))
        .flagged(CommandFlags::ALLOW_SUBSCRIBED),
    row("subscribe", L3, -2, SUBSCRIBE, NO_KEYS, "pubsub slow", "pubsub", "2.0.0", "Listens to channels",
        Handler::Connection(|args| parse_subscribe(args, TopicKind::Channel)))
        .flagged(CommandFlags::ALLOW_SUBSCRIBED.union(CommandFlags::SENTINEL)),
    row("sunsubscribe", L1, -1, SUBSCRIBE, EVERY, "pubsub slow", "pubsub", "7.0.0", "Stops listening to shard channels",
        Handler::Connection(|args| parse_unsubscribe(args, TopicKind::ShardChannel)))
        .flagged(CommandFlags::ALLOW_SUBSCRIBED),
    row("unsubscribe", L1, -1, SUBSCRIBE, NO_KEYS, "pubsub slow", "pubsub", "2.0.0", "Stops listening to channels",
        Handler::Connection(|args| parse_unsubscribe(args, TopicKind::Channel)))
        .flagged(CommandFlags::ALLOW_SUBSCRIBED.union(CommandFlags::SENTINEL)),
];

/// The key whose partition orders the messages to `channel`, unless they belong to a transaction or script with keys.
/// Channels without a tag share one partition, so that a client's messages keep their order.
#[must_use]
pub fn route(space: KeySpace, channel: &[u8], is_sharded: bool, level: Level) -> Option<Key> {
    let name = &channel[..channel.len().min(limits::KEY_BYTES_MAX)];
    let is_common = level.has(Feature::OrderedChannels) && !is_sharded && !name.contains(&b'{');
    Key::in_space(space, if is_common { b"channels" } else { name }).ok()
}

fn publish(args: Args<'_>, draft: &mut Draft<'_>, is_sharded: bool) -> Result<Reply, Failure> {
    check_length(TopicKind::Channel, args.get(1))?;
    let scope = draft.run().access.scope;
    draft.publish(Message { is_sharded, channel: args.value(1), payload: args.value(2), scope }).map(Reply::number)
}

/// `PUBSUB` in a script. Like `PUBLISH`, it counts the subscribers of all nodes, at either port. Names that the token doesn't
/// reach are left out, or have no subscribers.
pub(crate) fn answer_in_script(query: PubSubQuery, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let access = &draft.run().access;
    let mut items = Vec::new();
    match query {
        PubSubQuery::Subscribers(kind, names) => {
            for name in names {
                let count = match draft.topics(kind, Bound::Included(name.clone()), 1)?.pop() {
                    Some((found, count)) if found == name && access.reaches(&name) => count,
                    _ => 0,
                };
                items.extend([Reply::Text(name), Reply::number(count)]);
            }
        }
        PubSubQuery::Names(kind, pattern) => {
            for name in all_names(kind, draft)?.into_iter().filter(|name| access.reaches(name)) {
                if let Some(pattern) = &pattern {
                    draft.spend(work_to_match(pattern, &name), 0)?;
                    // As in Redis, not even `*` matches the empty name.
                    if pattern.is_empty() != name.is_empty() || !matches(pattern, &name) {
                        continue;
                    }
                }
                items.push(Reply::Text(name));
            }
        }
        PubSubQuery::Patterns => {
            let patterns = all_names(TopicKind::Pattern, draft)?;
            return Ok(Reply::number(patterns.iter().filter(|name| access.reaches(&literal_prefix(name))).count()));
        }
        PubSubQuery::Help => items.extend(HELP.map(Reply::status)),
    }
    Ok(Reply::List(items))
}

fn all_names(kind: TopicKind, draft: &mut Draft<'_>) -> Result<Vec<Blob>, Failure> {
    let mut names = Vec::new();
    let mut start = Bound::Unbounded;
    loop {
        let page = draft.topics(kind, start, PAGE_NAMES)?;
        let last = page.get(PAGE_NAMES - 1).map(|(name, _)| name.clone());
        names.extend(page.into_iter().filter(|(_, subscribers)| *subscribers > 0).map(|(name, _)| name));
        let Some(last) = last else { return Ok(names) };
        start = Bound::Excluded(last);
    }
}

fn parse_subscribe(args: Args<'_>, kind: TopicKind) -> Result<ConnectionCommand, Failure> {
    args.iter_from(1).try_for_each(|name| check_length(kind, name))?;
    Ok(change(args, true, kind))
}

fn parse_unsubscribe(args: Args<'_>, kind: TopicKind) -> Result<ConnectionCommand, Failure> {
    Ok(change(args, false, kind))
}

fn change(args: Args<'_>, subscribes: bool, kind: TopicKind) -> ConnectionCommand {
    let names = args.iter_from(1).map(Blob::from).collect();
    ConnectionCommand::Session(SessionCommand::Subscriptions(SubscriptionChange { subscribes, kind, names }))
}

fn check_length(kind: TopicKind, name: &[u8]) -> Result<(), Failure> {
    let (what, most) =
        if kind == TopicKind::Pattern { ("pattern", PATTERN_BYTES_MAX) } else { ("channel", CHANNEL_BYTES_MAX) };
    let refusal = || Failure::generic(format!("the {what} has {} bytes; at most {most} are allowed", name.len()));
    if name.len() > most { Err(refusal()) } else { Ok(()) }
}

fn parse_pubsub(args: Args<'_>) -> Result<PubSubQuery, Failure> {
    let (subcommand, mut names) = (args.text(1).to_ascii_lowercase(), args.iter_from(2).map(Blob::from));
    let kind = if subcommand.starts_with("shard") { TopicKind::ShardChannel } else { TopicKind::Channel };
    match (subcommand.as_str(), args.count()) {
        ("channels" | "shardchannels", 2 | 3) => {
            check_length(TopicKind::Pattern, args.get(2)).map(|()| PubSubQuery::Names(kind, names.next()))
        }
        ("numsub" | "shardnumsub", _) => Ok(PubSubQuery::Subscribers(kind, names.collect())),
        ("numpat", 2) => Ok(PubSubQuery::Patterns),
        ("help", 2) => Ok(PubSubQuery::Help),
        ("numpat" | "help", _) => Err(Failure::wrong_arity(&format!("pubsub|{subcommand}"))),
        _ => Err(Failure::generic(format!(
            "unknown subcommand or wrong number of arguments for '{subcommand:.128}'. Try PUBSUB HELP."
        ))),
    }
}
