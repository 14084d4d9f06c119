//! Reads a stream from a Redis server. One reply has the stream's state, its groups, and its first entries and pending
//! entries, all of one moment. The remaining entries follow in pages.

use std::collections::BTreeMap;

use jumpgate_rdb::{Found, PRODUCERS, RELEASED};
use jumpgate_types::api::members::Member;
use jumpgate_types::api::stream_members::{
    ConsumerMember, GroupMember, Name, PendingMember, StreamMember, StreamState,
};
use jumpgate_types::api::{CollectionKind, StreamId};
use redis::Value;

use super::connection::{Stop, array, bytes, first, number, pairs, text, unexpected};
use super::values::{DatabaseReader, PAGE_MEMBERS, on_key};
use crate::clock::unix_ms;

/// A reply with names and values in turn. Earlier servers lack some names, which are nil then.
struct Fields(BTreeMap<String, Value>);

impl Fields {
    fn of(reply: Value) -> Result<Self, Stop> {
        pairs(reply)?.map(|(name, value)| Ok((text(name)?, value))).collect::<Result<_, _>>().map(Self)
    }

    fn take(&mut self, name: &str) -> Value {
        self.0.remove(name).unwrap_or(Value::Nil)
    }

    fn number(&mut self, name: &str) -> Result<Option<i64>, Stop> {
        number(self.take(name))
    }
}

impl DatabaseReader<'_, '_> {
    /// Tells all of a stream, and returns how it ends. `end` is as of its first reply.
    pub(super) fn read_stream(&mut self, name: &[u8], first_reply: Value, mut end: Found) -> Result<Found, Stop> {
        let mut info = Fields::of(first_reply)?;
        let (last_id, length) = (id(info.take("last-generated-id"))?, info.number("length")?.unwrap_or(0));
        let max_deleted_id = id(info.take("max-deleted-entry-id")).unwrap_or(StreamId::MIN).min(last_id);
        let entries_added = info.number("entries-added")?.unwrap_or(length);
        self.tell(StreamMember::State(StreamState { last_id, max_deleted_id, entries_added }));
        let mut next = self.tell_entries(info.take("entries"))?;
        let is_long = next.is_some();
        while let Some(start) = next {
            let mut command = on_key("XRANGE", name);
            command.arg(start.to_string()).arg(last_id.to_string()).arg("COUNT").arg(PAGE_MEMBERS);
            let page = self.connection.ask(&command)?;
            next = self.tell_entries(page)?;
        }
        for group in array(info.take("groups"))? {
            self.read_group(name, Fields::of(group)?)?;
        }
        if info.number("pids-tracked")? > Some(0) {
            self.keys.take(Found::Remark(PRODUCERS.to_owned()));
        }
        if is_long {
            end = self.read_end(name)?;
        }
        Ok(end)
    }

    /// Returns where the next page begins, if there may be one.
    fn tell_entries(&mut self, page: Value) -> Result<Option<StreamId>, Stop> {
        let mut ids = Vec::new();
        for entry in array(page)? {
            let [entry_id, fields] = first(entry)?;
            let fields = pairs(fields)?.map(|(field, value)| Ok((bytes(field)?.into(), bytes(value)?.into())));
            let entry_id = id(entry_id)?;
            ids.push(entry_id);
            self.tell(StreamMember::Entry(entry_id, fields.collect::<Result<_, Stop>>()?));
        }
        Ok(after(&ids))
    }

    fn read_group(&mut self, stream: &[u8], mut info: Fields) -> Result<(), Stop> {
        let (group, last_id) = (Name(bytes(info.take("name"))?.into()), id(info.take("last-delivered-id"))?);
        let entries_read = info.number("entries-read")?.filter(|count| *count >= 0);
        self.tell(StreamMember::Group(GroupMember { name: group.clone(), last_id, entries_read }));
        for consumer in array(info.take("consumers"))? {
            let mut consumer = Fields::of(consumer)?;
            let name = Name(bytes(consumer.take("name"))?.into());
            let seen_ms = consumer.number("seen-time")?.unwrap_or(0);
            let active_ms = consumer.number("active-time")?.or(Some(seen_ms)).filter(|ms| *ms >= 0);
            self.tell(StreamMember::Consumer(ConsumerMember { group: group.clone(), name, seen_ms, active_ms }));
        }
        if info.number("nacked-count")? > Some(0) {
            self.keys.take(Found::Remark(RELEASED.to_owned()));
        }
        let mut next = self.tell_pending(&group, info.take("pending"), |delivered_ms| delivered_ms)?;
        while let Some(start) = next {
            let mut command = on_key("XPENDING", stream);
            command.arg(&group.0[..]).arg(start.to_string()).arg("+").arg(PAGE_MEMBERS);
            let (page, now_ms) = (self.connection.ask(&command)?, unix_ms().cast_signed());
            next = self.tell_pending(&group, page, |idle_ms| if idle_ms < 0 { 0 } else { now_ms - idle_ms })?;
        }
        Ok(())
    }

    /// Returns where the next page begins, if there may be one. `delivered_ms` reads the time that the page has.
    fn tell_pending(
        &mut self,
        group: &Name,
        page: Value,
        delivered_ms: impl Fn(i64) -> i64,
    ) -> Result<Option<StreamId>, Stop> {
        let mut ids = Vec::new();
        for pending in array(page)? {
            let [entry_id, consumer, time, deliveries] = first(pending)?;
            let pending = PendingMember {
                group: group.clone(),
                consumer: Name(bytes(consumer)?.into()),
                id: id(entry_id)?,
                delivered_ms: delivered_ms(number(time)?).max(0),
                deliveries: number::<i64>(deliveries)?.max(0),
            };
            ids.push(pending.id);
            self.tell(StreamMember::Pending(pending));
        }
        Ok(after(&ids))
    }

    fn tell(&mut self, member: StreamMember) {
        self.keys.take(Found::Member(CollectionKind::Stream, Member::Stream(Box::new(member))));
    }
}

fn id(reply: Value) -> Result<StreamId, Stop> {
    StreamId::parse(&bytes(reply)?, 0).ok_or_else(unexpected)
}

/// The ID after those of a full page. Redis 6.0 has no ranges that exclude their start.
fn after(page: &[StreamId]) -> Option<StreamId> {
    page.last().filter(|_| page.len() >= PAGE_MEMBERS)?.0.checked_add(1).map(StreamId)
}
