//! The one task that takes publications from the core's queue and has the hub post them, strictly in order.
//!
//! The task holds the hub's lock for one page of patterns or one subscribed name at a time, and never while it matches
//! patterns.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::topics::{Candidates, matches, work_to_match};
use jumpgate_types::api::KeySpace;
use jumpgate_types::base::Slot;
use jumpgate_types::redis::{KeyEvent, Publication, TopicKind};
use tokio::task::yield_now;
use tokio::time::sleep;

use super::hub::Hub;
use super::mailbox::{Cut, Origin, Posted};
use super::matching::select;
use crate::redis::backlog::Backlog;
use crate::redis::execution::TimeSlice;
use crate::redis::own_slots;
use crate::service::{Delivered, Deliveries};
use crate::shared::Shared;
use crate::telemetry::redis::PubSubCounts;
use crate::workers::client_tasks::ClientTask;

/// A subscriber keeps up as long as no message has waited longer for it.
const LAG_MAX: Duration = Duration::from_millis(250);
/// The pause between two looks at a backlog that is too large.
const PAUSE: Duration = Duration::from_millis(5);

struct Dispatcher<'a> {
    hub: &'a Hub,
    shared: &'a Shared,
    deliveries: &'a Deliveries,
    counts: &'a PubSubCounts,
    backlog: Arc<Backlog>,
    slice: TimeSlice,
}

/// Posts all publications. It goes on during a shutdown: a subscriber that is still answered must miss no message.
pub(super) async fn drive(hub: Arc<Hub>, shared: Arc<Shared>) {
    let Some(deliveries) = shared.core.deliveries() else { return };
    let (counts, backlog) = (&shared.options.traffic.redis.pubsub, Backlog::new(&shared.pool));
    let dispatcher = Dispatcher { hub: &hub, shared: &shared, deliveries, counts, backlog, slice: TimeSlice::begin() };
    shared.abort.run_until_cancelled(dispatcher.drive()).await;
}

impl Dispatcher<'_> {
    /// Ends only with the runtime.
    async fn drive(mut self) -> Option<()> {
        loop {
            self.deliveries.arrival().await;
            self.slice = TimeSlice::begin();
            while let Some((number, delivered)) = self.hub.begin_next(self.deliveries) {
                self.post(number, delivered).await?;
                self.hub.finish(number);
                self.make_room().await;
                self.maybe_let_subscribers_write().await;
            }
            self.let_subscribers_write().await;
        }
    }

    async fn post(&mut self, number: u64, delivered: Option<Delivered>) -> Option<()> {
        match delivered {
            Some(Delivered { publication: Publication::Message(it), .. }) => {
                let message = Posted::new(number, (it.channel, it.payload), Origin::Publisher(it.scope), &self.backlog);
                self.post_message(it.is_sharded, message).await?;
            }
            Some(Delivered { publication: Publication::KeyEvent(event), primary }) => {
                self.post_event(number, event, primary).await?;
            }
            None => self.hub.cut_at_gap(number),
        }
        Some(())
    }

    async fn post_event(&mut self, number: u64, mut event: KeyEvent, primary: Option<Slot>) -> Option<()> {
        let author = event.take_author();
        self.hub.trackers.on_event(number, &event, author);
        // Redis has no notification for a flush.
        let flags = self.hub.flags_for_subscribers().filter(|_| event.key.whole_database().is_none());
        let flags = flags.filter(|_| event.key.space() != KeySpace::Main || self.announces_for(primary));
        for message in flags.into_iter().flat_map(|flags| flags.messages(&event)).collect::<Vec<_>>() {
            self.post_message(false, Posted::new(number, message, Origin::Key(event.key.clone()), &self.backlog))
                .await?;
        }
        Some(())
    }

    /// Whether this node tells the subscribers of its cluster port of an event that `primary` has sent.
    ///
    /// The map of hash slots can't decide that. While a partition moves, the maps of two nodes differ, and both might leave an
    /// event to the other.
    fn announces_for(&self, primary: Option<Slot>) -> bool {
        own_slots::servers(self.shared).zip(primary).is_none_or(|(servers, primary)| servers.contains(primary))
    }

    /// Posts it for its channel, and then for the patterns that match.
    async fn post_message(&mut self, is_sharded: bool, message: Posted) -> Option<()> {
        let (message, mut after) = (Arc::new(message), None);
        let kind = if is_sharded { TopicKind::ShardChannel } else { TopicKind::Channel };
        self.hub.post(kind, &message.channel, &message, &self.backlog, self.counts);
        if is_sharded {
            return Some(());
        }
        loop {
            let Candidates { patterns, reached, .. } = self.hub.candidates(&message.channel, after.as_ref());
            if !patterns.is_empty() {
                let channel = message.channel.clone();
                let work = patterns.iter().map(|(pattern, ())| work_to_match(pattern, &channel)).sum();
                for (pattern, ()) in select(patterns, work, move |(pattern, ())| matches(pattern, &channel)).await? {
                    self.hub.post(TopicKind::Pattern, &pattern, &message, &self.backlog, self.counts);
                    self.maybe_let_subscribers_write().await;
                }
            }
            if reached.is_none() {
                return Some(());
            }
            after = reached;
            self.maybe_let_subscribers_write().await;
        }
    }

    /// While the backlog is too large, it disconnects the subscriber with the oldest message, or waits for one that keeps up.
    async fn make_room(&mut self) {
        while self.backlog.is_too_large()
            && let Some((since, mailbox)) = self.hub.furthest_behind()
        {
            // If the core's queue overflowed meanwhile, all subscribers would be disconnected.
            let lag_max = if self.deliveries.is_half_full() { PAUSE } else { LAG_MAX };
            if since.elapsed() < lag_max {
                sleep(PAUSE).await;
                continue;
            }
            // It may only have lacked its turn.
            self.let_subscribers_write().await;
            if self.backlog.is_too_large() && mailbox.oldest() == Some(since) {
                mailbox.close(Cut::TooSlow);
            }
        }
    }

    async fn maybe_let_subscribers_write(&mut self) {
        if self.slice.is_used_up() {
            self.let_subscribers_write().await;
        }
    }

    async fn let_subscribers_write(&mut self) {
        if self.backlog.is_large() {
            // Waits in line with the clients. Otherwise it would outrun thousands that read.
            ClientTask::new(yield_now()).await;
        } else {
            yield_now().await;
        }
        self.slice = TimeSlice::begin();
    }
}
