//! The messages and key events of a draft, in the order of its commands. Undoing a step takes back its publications, too.

use std::ops::Bound;

use jumpgate_types::api::{self, Database, Key};
use jumpgate_types::base::{Blob, Feature};
use jumpgate_types::redis::{ChannelScope, EventClass, Failure, Message, Publication, Reply, TopicKind};

use super::{Draft, denied};
use crate::edit::Edit;
use crate::events;
use crate::source::{Found, Query};
use crate::topics::{matches, work_to_match};

/// A run gets the memory for one event of each step, up to this many. Rings keep that memory.
const EVENTS_EXPECTED_MAX: usize = 7;

/// Listeners of keyspace notifications hear those of all databases, whichever they have selected.
fn is_for_events_of_another_database(channel: &[u8], own: Database) -> bool {
    let number = [b"__keyspace@", b"__keyevent@"].into_iter().find_map(|start| channel.strip_prefix(start));
    number.is_some_and(|number| !number.starts_with(format!("{}__:", own.number()).as_bytes()))
}

impl Draft<'_> {
    /// Notes what a command has done to `key`, under Redis' name for it in keyspace notifications.
    pub(crate) fn notify(&mut self, class: EventClass, name: &'static str, key: &Key) {
        self.add_publication(match (Publication::of_key(class, name, key), self.author) {
            (Publication::KeyEvent(event), Some(author)) => Publication::KeyEvent(event.by(author)),
            (publication, _) => publication,
        });
    }

    /// Like [`Self::edit`], with the events of the command that this edit stands for.
    pub(crate) fn edit_and_notify(&mut self, key: &Key, edit: &Edit) -> Result<Reply, Failure> {
        let changes = self.totals.own_changes();
        let reply = self.edit(key, edit)?;
        if self.totals.own_changes() > changes {
            for (class, name) in events::of_edit(edit, self.entries[key].state.record.as_ref()) {
                self.notify(*class, name, key);
            }
        }
        Ok(reply)
    }

    /// Publishes `message` if the step is committed. Returns the number of matching subscriptions that the primary knows of.
    pub(crate) fn publish(&mut self, message: Message) -> Result<u64, Failure> {
        self.check_may_write()?;
        self.check_reaches(&message.channel)?;
        if let ChannelScope::Confined(own) = self.run.access.scope
            && is_for_events_of_another_database(&message.channel, own)
        {
            return Err(denied("this token doesn't reach the database of this channel"));
        }
        if message.is_large() && self.environment.level.has(Feature::LargeMessages) {
            self.check_large_message(message.payload.len())?;
        } else {
            self.check_size(message.payload.len())?;
        }
        let is_sharded = message.is_sharded;
        let channel = message.channel.clone();
        let publication = Publication::Message(message);
        self.spend(1, publication.bytes())?;
        let count = self.count_receivers(is_sharded, &channel)?;
        self.add_publication(publication);
        self.totals.changes += 1;
        Ok(count)
    }

    /// A large message has the limit of a string. Each copy holds it for a moment, so it needs the room of an overwrite.
    #[cold]
    fn check_large_message(&self, bytes: usize) -> Result<(), Failure> {
        self.check_string(bytes)?;
        if (self.totals.published_bytes + bytes) as u64 > self.environment.room.written_bytes {
            return Err(api::Error::MemoryFull { bytes_max: 0 }.into());
        }
        Ok(())
    }

    /// Counts the subscriptions that match `channel`. The draft matches the patterns and spends the work, so that a run with
    /// many patterns moves to a turn, where it holds no lock.
    fn count_receivers(&mut self, is_sharded: bool, channel: &Blob) -> Result<u64, Failure> {
        let mut all = 0;
        let mut after = None;
        loop {
            let query = Query::Receivers { is_sharded, channel: channel.clone(), after, scope: self.run.access.scope };
            let found = self.source.ask(query).map_err(|halt| self.halt(halt))?;
            let Found::Receivers { count, patterns, reached } = found else { return Ok(all) };
            all += count;
            for (pattern, subscribers) in patterns {
                self.spend(work_to_match(&pattern, channel), 0)?;
                all += if matches(&pattern, channel) { u64::from(subscribers) } else { 0 };
            }
            if reached.is_none() {
                return Ok(all);
            }
            after = reached;
        }
    }

    /// Up to `count` channels or patterns from `start` on, with the numbers of those of their subscribers at all nodes that the
    /// client shares channels with.
    pub(crate) fn topics(
        &mut self,
        kind: TopicKind,
        start: Bound<Blob>,
        count: usize,
    ) -> Result<Vec<(Blob, u64)>, Failure> {
        let query = Query::Topics { kind, start, count, scope: self.run.access.scope };
        let found = self.source.ask(query).map_err(|halt| self.halt(halt))?;
        let Found::Topics(page) = found else { return Ok(Vec::new()) };
        // The names are shared with the source, but a script copies them.
        let bytes = page.iter().map(|(name, _)| size_of::<Reply>() + name.len()).sum();
        self.spend(1 + page.len(), bytes)?;
        Ok(page)
    }

    #[inline]
    fn add_publication(&mut self, publication: Publication) {
        if self.published.capacity() == 0 {
            self.published = Vec::with_capacity(self.run.steps.len().min(EVENTS_EXPECTED_MAX) + 1);
        }
        self.totals.published_bytes += publication.bytes();
        self.published.push(publication);
        self.totals.published = self.published.len();
    }
}
