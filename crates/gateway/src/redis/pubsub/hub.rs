//! All subscriptions of a node's clients. It puts each publication into the mailboxes of its subscribers.
//!
//! Publications are taken from the core's queue only under the hub's lock, so they keep their order. A client catches up before
//! it changes its subscriptions, so what has reached the node until then is delivered by the earlier ones.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};

use jumpgate_commands::topics::Topics;
use jumpgate_types::api::{Key, KeySpace};
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{Coverage, Failure, Publication, TopicCount, TopicKind};
use tokio::task::yield_now;

use super::key_events::{EventFlags, covers_key_events, names_key_events};
use super::mailbox::{Cut, Letter, Mailbox, Posted};
use crate::redis::Port;
use crate::redis::execution::TimeSlice;
use crate::service::{Core, Deliveries};
use crate::shared::Shared;
use crate::shared::client_tasks::ClientTask;
use crate::telemetry::redis::PubSubCounts;

/// The most memory for the messages in all mailboxes. Beyond it, the subscriber with the most is disconnected.
const POSTED_BYTES_MAX: usize = 256 << 20;
/// Beyond this, every subscriber has a turn between two steps. Otherwise the hub would outrun thousands that read.
const POSTED_BYTES_AHEAD: usize = POSTED_BYTES_MAX / 4;
/// The most memory for the subscriptions of a node: about a million with short names.
const SUBSCRIPTION_BYTES_MAX: usize = 256 << 20;
/// What a subscription takes besides its name.
const SUBSCRIPTION_BYTES: usize = 224;

/// The subscribers of one node, at both ports.
pub(crate) struct Hub {
    state: Mutex<State>,
    dispatcher: Once,
    numbers: AtomicU64,
}

/// Mailboxes by the numbers of their subscribers.
type Mailboxes = BTreeMap<u64, Arc<Mailbox>>;

#[derive(Default)]
struct State {
    topics: Topics<Mailboxes>,
    /// Those with a subscription.
    mailboxes: Mailboxes,
    /// `None` until a client sets it.
    flags: Option<EventFlags>,
    /// The subscriptions that may get key events, and those of them that are meant for these.
    covering: usize,
    naming: usize,
    subscription_bytes: usize,
    posted_bytes: Arc<AtomicUsize>,
}

impl Default for Hub {
    fn default() -> Self {
        Self { state: Mutex::default(), dispatcher: Once::new(), numbers: AtomicU64::new(0) }
    }
}

impl Hub {
    /// The value of `notify-keyspace-events`.
    pub(crate) fn flags(&self) -> EventFlags {
        self.lock().flags.unwrap_or_default()
    }

    /// Sets `notify-keyspace-events` for this node's subscribers.
    pub(crate) async fn set_flags(&self, shared: &Shared, flags: EventFlags) {
        self.catch_up(shared).await;
        let mut state = self.lock();
        state.flags = Some(flags);
        if !state.topics.is_empty() {
            state.tell(&*shared.core, Vec::new());
        }
    }

    /// The number for a new subscriber.
    pub(super) fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Adds subscriptions that `subscriber` doesn't have yet. Returns what must be live for them.
    pub(super) fn add(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        (subscriber, mailbox): (u64, &Arc<Mailbox>),
        kind: TopicKind,
        names: &[Blob],
    ) -> Result<Coverage, Failure> {
        self.dispatcher.call_once(|| drop(tokio::spawn(Arc::clone(self).drive(Arc::clone(shared)))));
        let mut state = self.lock();
        let bytes: usize = names.iter().map(|name| SUBSCRIPTION_BYTES + name.len()).sum();
        if state.subscription_bytes + bytes > SUBSCRIPTION_BYTES_MAX {
            return Err(Failure::generic("this node has as many subscriptions as it can; use another, or a pattern"));
        }
        state.mailboxes.insert(subscriber, Arc::clone(mailbox));
        let covering = state.covering;
        let counts = names.iter().map(|name| state.change(shared, subscriber, Some(mailbox), kind, name)).collect();
        state.tell(&*shared.core, counts);
        Ok(if state.covering > covering && state.wants_key_events() { Coverage::KeyEvents } else { Coverage::Messages })
    }

    /// Removes subscriptions that `subscriber` has. If `is_last`, it has no others.
    pub(super) fn remove(&self, shared: &Shared, subscriber: u64, kind: TopicKind, names: &[Blob], is_last: bool) {
        let mut state = self.lock();
        if is_last {
            state.mailboxes.remove(&subscriber);
        }
        let counts = names.iter().map(|name| state.change(shared, subscriber, None, kind, name)).collect();
        state.tell(&*shared.core, counts);
    }

    /// Posts what has reached this node so far, in steps between which other tasks run.
    pub(super) async fn catch_up(&self, shared: &Shared) {
        let Some(deliveries) = shared.core.deliveries() else { return };
        let (arrived, counts) = (deliveries.arrived(), &shared.options.traffic.redis.pubsub);
        while !self.lock().post_some(deliveries, arrived, counts) {
            self.let_subscribers_write().await;
        }
    }

    async fn drive(self: Arc<Self>, shared: Arc<Shared>) {
        let Some(deliveries) = shared.core.deliveries() else { return };
        while shared.shutdown.run_until_cancelled(deliveries.arrival()).await.is_some() {
            self.catch_up(&shared).await;
            self.let_subscribers_write().await;
        }
    }

    async fn let_subscribers_write(&self) {
        if self.lock().posted_bytes() > POSTED_BYTES_AHEAD {
            // Waits in line with the clients.
            ClientTask::new(yield_now()).await;
        } else {
            yield_now().await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn posted_bytes(&self) -> usize {
        self.posted_bytes.load(Ordering::Relaxed)
    }

    /// Posts for a [`TimeSlice`], up to the publication that makes the count `arrived`. Returns whether it is done.
    fn post_some(&mut self, deliveries: &Deliveries, arrived: u64, counts: &PubSubCounts) -> bool {
        let slice = TimeSlice::begin();
        while !slice.is_used_up() {
            if self.posted_bytes() > POSTED_BYTES_MAX
                && let Some(fullest) = self.mailboxes.values().filter(|it| it.bytes() > 0).max_by_key(|it| it.bytes())
            {
                fullest.close(Cut::TooSlow);
                continue;
            }
            let Some(publication) = deliveries.take_among(arrived) else { return true };
            match publication {
                Some(Publication::Message(it)) => self.post(it.is_sharded, (it.channel, it.payload), None, counts),
                Some(Publication::KeyEvent(event)) => {
                    for message in self.flags.unwrap_or_default().messages(&event) {
                        self.post(false, message, Some(&event.key), counts);
                    }
                }
                None => self.mailboxes.values().for_each(|mailbox| mailbox.close(Cut::Gap)),
            }
        }
        false
    }

    /// Adds a subscription, or without a mailbox removes it.
    fn change(
        &mut self,
        shared: &Shared,
        subscriber: u64,
        mailbox: Option<&Arc<Mailbox>>,
        kind: TopicKind,
        name: &Blob,
    ) -> TopicCount {
        let subscribers = self.topics[kind].entry(name.clone()).or_default();
        let gauge = &shared.options.traffic.redis.pubsub.subscriptions;
        let step = if let Some(mailbox) = mailbox {
            subscribers.insert(subscriber, Arc::clone(mailbox));
            gauge.add();
            usize::saturating_add
        } else {
            subscribers.remove(&subscriber);
            gauge.remove();
            usize::saturating_sub
        };
        let subscribers = subscribers.len() as u32;
        if subscribers == 0 {
            self.topics[kind].remove(name);
        }
        self.subscription_bytes = step(self.subscription_bytes, SUBSCRIPTION_BYTES + name.len());
        self.covering = step(self.covering, covers_key_events(kind, name).into());
        self.naming = step(self.naming, names_key_events(kind, name).into());
        TopicCount { kind, name: name.clone(), subscribers }
    }

    fn wants_key_events(&self) -> bool {
        self.flags.map_or(self.naming > 0, |flags| flags.is_on() && self.covering > 0)
    }

    /// The caller holds the lock, so the core gets the counts in their order.
    fn tell(&self, core: &dyn Core, counts: Vec<TopicCount>) {
        core.change_subscriptions(counts, self.wants_key_events());
    }

    /// Posts a channel and its payload. With a key it is a keyspace notification, which only clients of that key's port get.
    fn post(&self, is_sharded: bool, message: (Blob, Blob), key: Option<&Key>, counts: &PubSubCounts) {
        let port = key.map(|key| if key.space() == KeySpace::Main { Port::Cluster } else { Port::Standalone });
        let is_for_all = key.is_none() || self.flags.is_some();
        let channel = message.0.clone();
        let topics = self.topics.matching(is_sharded, &channel, |_| true);
        let topics: Vec<_> = topics.filter(|(kind, name, _)| is_for_all || names_key_events(*kind, name)).collect();
        let receivers = topics.iter().map(|(_, _, mailboxes)| mailboxes.len()).sum();
        if receivers == 0 {
            return;
        }
        let message = Arc::new(Posted::new(message, key.cloned(), receivers, &self.posted_bytes));
        for (kind, topic, mailboxes) in topics {
            for mailbox in mailboxes.values().filter(|mailbox| port.is_none_or(|port| port == mailbox.port)) {
                if mailbox.post(Letter { kind, topic: topic.clone(), message: Arc::clone(&message) }) {
                    counts.messages.add();
                }
            }
        }
    }
}
