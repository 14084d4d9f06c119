//! `XREAD` and `XREADGROUP`. A handler never waits: for `BLOCK`, the gateway sends the command again when a stream has grown.

use std::borrow::Cow;
use std::ops::Range;
use std::time::Duration;

use jumpgate_collections::{Group, Pending, Stream, StreamId};
use jumpgate_types::api::Key;
use jumpgate_types::base::{Feature, limits};
use jumpgate_types::redis::{Failure, Reply, Words};

use super::groups::{self, Visit};
use super::lag::Counters;
use super::{count_at, entry_reply, id_reply, ids, now_ms};
use crate::args::Args;
use crate::draft::Draft;
use crate::spec::{Demand, Wants};

/// About what it takes to replicate a pending entry.
const PENDING_BYTES: usize = 128;
/// In a full node, a consumer with so many pending entries gets no new ones.
const PENDING_WHEN_FULL_MAX: usize = 1000;
const IN_READ: &str = " in XREADGROUP with GROUP option";

/// The options of either command.
#[derive(Default)]
struct Read<'a> {
    /// The names of the group and the consumer.
    group: Option<(&'a [u8], &'a [u8])>,
    /// 0 is no limit.
    count: usize,
    block_ms: Option<u64>,
    no_ack: bool,
    /// The positions of the keys. As many IDs follow.
    keys: Range<usize>,
}

/// How much more a reply may hold. A reader asks again anyway, so a long backlog comes in parts, and isn't refused.
struct Room {
    entries_per_stream: usize,
    bytes: usize,
}

impl<'a> Read<'a> {
    fn parse(args: Args<'a>, has_group: bool, now_ms: i64) -> Result<Self, Failure> {
        let (mut read, mut nth) = (Self::default(), 1);
        let only_with_group = |option| {
            let detail = || format!("The {option} option is only supported by XREADGROUP. You called XREAD instead.");
            if has_group { Ok(()) } else { Err(Failure::generic(detail())) }
        };
        while !args.is(nth, "streams") || nth + 1 == args.count() {
            let values = args.count().saturating_sub(nth + 1);
            if args.is(nth, "block") && values > 0 {
                (read.block_ms, nth) = (Some(timeout_ms(args, nth + 1, now_ms)?), nth + 2);
            } else if args.is(nth, "count") && values > 0 {
                (read.count, nth) = (count_at(args, nth + 1)?, nth + 2);
            } else if args.is(nth, "group") && values > 1 {
                only_with_group("GROUP")?;
                (read.group, nth) = (Some((args.get(nth + 1), args.get(nth + 2))), nth + 3);
            } else if args.is(nth, "noack") {
                only_with_group("NOACK")?;
                (read.no_ack, nth) = (true, nth + 1);
            } else {
                return Err(Failure::syntax());
            }
        }
        let words = args.count() - nth - 1;
        if !words.is_multiple_of(2) {
            let (name, sign) = if has_group { ("xreadgroup", '>') } else { ("xread", '$') };
            return Err(Failure::generic(format!(
                "Unbalanced '{name}' list of streams: for each stream key an ID or '{sign}' must be specified."
            )));
        }
        if has_group && read.group.is_none() {
            return Err(Failure::generic("Missing GROUP option for XREADGROUP"));
        }
        Ok(Self { keys: nth + 1..nth + 1 + words / 2, ..read })
    }

    /// The ID after which `stream` is read; `None` for what is new to the group.
    fn start(&self, stream: &Stream, key: &Key, id: &[u8]) -> Result<Option<StreamId>, Failure> {
        self.group.map(|(name, _)| groups::find(stream, key, name, IN_READ)).transpose()?;
        match (id, self.group) {
            (b"$", None) => Ok(Some(stream.state().last_id)),
            (b">", Some(_)) => Ok(None),
            (b"$", Some(_)) => Err(Failure::generic(
                "The $ ID is meaningless in the context of XREADGROUP: > reads new entries, and an ID pending ones",
            )),
            (b">", None) => Err(Failure::generic(
                "The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
            )),
            // Redis takes the largest ID for `>`.
            _ => Ok(Some(ids::exact(id)?).filter(|id| *id != StreamId::MAX || self.group.is_none())),
        }
    }

    /// The entries of one stream; `None` if the reply leaves it out.
    fn serve(
        &self,
        draft: &mut Draft<'_>,
        key: &Key,
        start: Option<StreamId>,
        room: &mut Room,
    ) -> Result<Option<Vec<Reply>>, Failure> {
        let mut stream: Stream = draft.open(key)?;
        let Some((group, consumer)) = self.group else {
            let entries = stream.entries(start.unwrap_or_default().later());
            let replies = room.fill(entries, |entry| entry_reply(draft, entry))?;
            return Ok(Some(replies).filter(|replies| !replies.is_empty()));
        };
        let group = groups::find(&stream, key, group, IN_READ)?;
        let mut visit = Visit::begin(draft, &stream, group.hash, consumer)?;
        let replies = match start {
            Some(start) => Some(deliver_again(draft, &mut stream, &visit, start, room)?),
            None => Some(self.deliver(draft, &mut stream, &mut visit, group, room)?).filter(|it| !it.is_empty()),
        };
        visit.end(draft, key, stream)?;
        Ok(replies)
    }

    /// Gives a consumer entries that are new to its group.
    fn deliver(
        &self,
        draft: &mut Draft<'_>,
        stream: &mut Stream,
        visit: &mut Visit,
        mut group: Group,
        room: &mut Room,
    ) -> Result<Vec<Reply>, Failure> {
        // A full node lets consumers read, so that they can drain it. A consumer that acknowledges nothing would only fill
        // the node further.
        if !self.no_ack && stream.count_pending(group.hash, Some(visit.consumer.hash)) >= PENDING_WHEN_FULL_MAX {
            draft.deny_oom();
        }
        let (before, counters) = (stream.clone(), Counters::of(stream));
        let replies = room.fill(before.entries(group.last_id.later()), |entry| {
            counters.advance(&mut group, entry.id);
            if !self.no_ack {
                draft.spend(2, 0)?;
                let (id, consumer) = (entry.id, visit.consumer.hash);
                stream.put_pending(group.hash, Pending { id, consumer, delivered_ms: visit.now_ms, deliveries: 1 });
                visit.is_active = true;
            }
            entry_reply(draft, entry)
        })?;
        if !replies.is_empty() {
            stream.put_group(&group);
        }
        Ok(replies)
    }
}

/// Gives a consumer its pending entries after `start` once more.
fn deliver_again(
    draft: &mut Draft<'_>,
    stream: &mut Stream,
    visit: &Visit,
    start: StreamId,
    room: &mut Room,
) -> Result<Vec<Reply>, Failure> {
    let before = stream.clone();
    room.fill(before.pending(visit.group, Some(visit.consumer.hash), start.later()), |pending| {
        draft.spend(3, PENDING_BYTES)?;
        let Some(entry) = before.entry(pending.id) else {
            return Ok(Reply::List(vec![id_reply(pending.id), Reply::NullList]));
        };
        let deliveries = pending.deliveries.saturating_add(1);
        stream.put_pending(visit.group, Pending { delivered_ms: visit.now_ms, deliveries, ..pending });
        entry_reply(draft, entry)
    })
}

impl Room {
    /// The replies for as many items as fit. The first one always does, because an empty list says that there are none.
    fn fill<T>(
        &mut self,
        items: impl Iterator<Item = T>,
        mut reply_of: impl FnMut(T) -> Result<Reply, Failure>,
    ) -> Result<Vec<Reply>, Failure> {
        let mut replies = Vec::new();
        for item in items.take(self.entries_per_stream) {
            let reply = reply_of(item)?;
            self.bytes = self.bytes.saturating_sub(reply.bytes() + PENDING_BYTES);
            replies.push(reply);
            if self.bytes == 0 {
                break;
            }
        }
        Ok(replies)
    }
}

fn timeout_ms(args: Args<'_>, nth: usize, now_ms: i64) -> Result<u64, Failure> {
    let ms = args.integer(nth).map_err(|_| Failure::generic("timeout is not an integer or out of range"))?;
    ms.checked_add(now_ms).ok_or_else(|| Failure::generic("timeout is out of range"))?;
    u64::try_from(ms).map_err(|_| Failure::generic("timeout is negative"))
}

/// `XREAD`, or `XREADGROUP` if it `has_group`.
pub(super) fn read(args: Args<'_>, draft: &mut Draft<'_>, has_group: bool) -> Result<Reply, Failure> {
    let (read, mut starts) = (Read::parse(args, has_group, now_ms(draft))?, Vec::new());
    for nth in read.keys.clone() {
        let key = args.key(nth)?;
        let (stream, id) = (draft.view(&key)?, args.get(nth + read.keys.len()));
        let is_last = id == b"+" && !has_group && draft.environment().level.has(Feature::Redis7Options);
        starts.push((if is_last { Some(before_last(&stream)) } else { read.start(&stream, &key, id)? }, key));
    }
    let entries_per_stream = if read.count == 0 { usize::MAX } else { read.count };
    let mut room = Room { entries_per_stream, bytes: reply_bytes_enough(draft) };
    let mut pairs = Vec::new();
    // Nothing of the first streams is pending if a later one fails.
    draft.attempt(|draft| {
        for (start, key) in &starts {
            let entries = read.serve(draft, key, *start, &mut room)?;
            pairs.extend(entries.map(|entries| (Reply::Text(key.name().into()), Reply::List(entries))));
        }
        Ok(())
    })?;
    Ok(if pairs.is_empty() { Reply::NullList } else { Reply::ByKey(pairs) })
}

/// The ID after which only the last entry follows, for `+`.
fn before_last(stream: &Stream) -> StreamId {
    let last = stream.entries(StreamId::MIN.later()).next_back();
    last.map_or(stream.state().last_id, |entry| StreamId(entry.id.0 - 1))
}

/// A reply with entries ends after this size. With one more entry it can still be stored.
pub(super) fn reply_bytes_enough(draft: &Draft<'_>) -> usize {
    draft.environment().run_bytes_max.min(limits::STORED_REPLY_BYTES_MAX) / 3
}

/// The positions of the keys; none if the options are wrong.
pub(super) fn keys(args: Args<'_>, has_group: bool) -> Range<usize> {
    Read::parse(args, has_group, 0).map_or(0..0, |read| read.keys)
}

/// What the command waits for, if it is valid and has `BLOCK`.
pub(super) fn wants(args: Args<'_>, has_group: bool) -> Option<Wants> {
    let read = Read::parse(args, has_group, 0).ok()?;
    let demand = read.group.map_or(Demand::Entries, |(group, _)| Demand::Group(group.into()));
    let resolve = if has_group { with_last_ids::<true> } else { with_last_ids::<false> };
    Some(Wants { resolve: Some(resolve), ..Wants::new(Duration::from_millis(read.block_ms?), demand) })
}

/// The same command with an ID for each `$`, and each `+` of an empty stream, so that it finds what comes from now on.
fn with_last_ids<const HAS_GROUP: bool>(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Option<Words>, Failure> {
    let (keys, mut words) = (keys(args, HAS_GROUP), args.iter_from(0).map(Cow::Borrowed).collect::<Vec<_>>());
    for (key, id) in keys.clone().zip(keys.end..).filter(|(_, id)| args.is(*id, "$") || args.is(*id, "+")) {
        let stream: Stream = draft.open(&args.key(key)?)?;
        if let Reply::Text(last) = id_reply(stream.state().last_id)
            && (args.is(id, "$") || stream.is_empty())
        {
            words[id] = Cow::Owned(last.to_vec());
        }
    }
    Ok(words.iter().any(|word| matches!(word, Cow::Owned(_))).then(|| words.iter().collect()))
}
