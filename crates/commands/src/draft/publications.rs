//! The messages and key events of a draft, in the order of its commands. Undoing a step takes back its publications, too.

use jumpgate_types::api::Key;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{EventClass, Failure, Message, Publication, Reply};

use super::Draft;
use crate::edit::Edit;
use crate::events;
use crate::source::{Found, Query};
use crate::topics::{matches, work_to_match};

/// A run gets the memory for one event of each step, up to this many. Rings keep that memory.
const EVENTS_EXPECTED_MAX: usize = 7;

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
        self.check_size(message.payload.len())?;
        let is_sharded = message.is_sharded;
        let channel = message.channel.clone();
        let publication = Publication::Message(message);
        self.spend(1, publication.bytes())?;
        let count = self.count_receivers(is_sharded, &channel)?;
        self.add_publication(publication);
        self.totals.changes += 1;
        Ok(count)
    }

    /// Counts the subscriptions that match `channel`. The draft matches the patterns and spends the work, so that a run with
    /// many patterns moves to a turn, where it holds no lock.
    fn count_receivers(&mut self, is_sharded: bool, channel: &Blob) -> Result<u64, Failure> {
        let mut all = 0;
        let mut after = None;
        loop {
            let query = Query::Receivers { is_sharded, channel: channel.clone(), after };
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
