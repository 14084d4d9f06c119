//! All subscriptions of a node's clients. It puts each publication into the mailboxes of its subscribers.
//!
//! Publications are taken from the core's queue only under the hub's lock, so they keep their order. A subscription gets
//! those that reach the node after its start. A client waits for the hub to catch up before it ends one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};

use jumpgate_commands::topics::Topics;
use jumpgate_types::api::{Key, KeySpace};
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{Coverage, Failure, Publication, TopicCount, TopicKind};
use tokio::sync::oneshot;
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
type Mailboxes = BTreeMap<u64, Recipient>;

#[derive(Clone)]
struct Recipient {
    mailbox: Arc<Mailbox>,
    /// The number of the last publication that is too old for it.
    after: u64,
}

/// The mailboxes that get the publication with this number.
fn recipients(mailboxes: &Mailboxes, number: u64) -> impl Iterator<Item = &Mailbox> {
    mailboxes.values().filter(move |recipient| recipient.after < number).map(|recipient| &*recipient.mailbox)
}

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
    /// Clients that wait until the publication with this number is posted, in the order of the numbers.
    waiting: VecDeque<(u64, oneshot::Sender<()>)>,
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
        self.post_arrived(shared).await;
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
        let after = shared.core.deliveries().map_or(0, Deliveries::arrived);
        let recipient = Recipient { mailbox: Arc::clone(mailbox), after };
        state.mailboxes.entry(subscriber).or_insert_with(|| recipient.clone());
        let covering = state.covering;
        let counts = names.iter().map(|name| state.change(shared, subscriber, Some(&recipient), kind, name)).collect();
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

    /// Waits until all that has reached this node so far is posted.
    pub(super) async fn catch_up(self: Arc<Self>, shared: Arc<Shared>) {
        let Some(deliveries) = shared.core.deliveries() else { return };
        let posted = {
            let (mut state, arrived) = (self.lock(), deliveries.arrived());
            // Before the first subscription no task posts.
            if state.topics.is_empty() || deliveries.taken() >= arrived {
                return;
            }
            let (sender, posted) = oneshot::channel();
            state.waiting.push_back((arrived, sender));
            posted
        };
        _ = posted.await;
    }

    /// Posts what has reached this node so far, in steps between which other tasks run.
    async fn post_arrived(&self, shared: &Shared) {
        let Some(deliveries) = shared.core.deliveries() else { return };
        let (arrived, counts) = (deliveries.arrived(), &shared.options.traffic.redis.pubsub);
        while !self.lock().post_some(deliveries, arrived, counts) {
            self.let_subscribers_write().await;
        }
    }

    async fn drive(self: Arc<Self>, shared: Arc<Shared>) {
        let Some(deliveries) = shared.core.deliveries() else { return };
        // It goes on during a shutdown: a subscriber that is still answered must miss no message.
        while shared.abort.run_until_cancelled(deliveries.arrival()).await.is_some() {
            self.post_arrived(&shared).await;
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
                && let Some(fullest) = self
                    .mailboxes
                    .values()
                    .map(|it| &it.mailbox)
                    .filter(|it| it.bytes() > 0)
                    .max_by_key(|it| it.bytes())
            {
                fullest.close(Cut::TooSlow);
                continue;
            }
            let Some((number, publication)) = deliveries.take_among(arrived) else { return true };
            match publication {
                Some(Publication::Message(it)) => {
                    self.post(number, it.is_sharded, (it.channel, it.payload), None, counts)
                }
                Some(Publication::KeyEvent(event)) => {
                    for message in self.flags.unwrap_or_default().messages(&event) {
                        self.post(number, false, message, Some(&event.key), counts);
                    }
                }
                None => recipients(&self.mailboxes, number).for_each(|mailbox| mailbox.close(Cut::Gap)),
            }
            // A client goes on when its sender is dropped.
            self.waiting.drain(..self.waiting.partition_point(|(awaited, _)| *awaited <= number));
        }
        false
    }

    /// Adds a subscription, or without a recipient removes it.
    fn change(
        &mut self,
        shared: &Shared,
        subscriber: u64,
        recipient: Option<&Recipient>,
        kind: TopicKind,
        name: &Blob,
    ) -> TopicCount {
        let subscribers = self.topics[kind].entry(name.clone()).or_default();
        let gauge = &shared.options.traffic.redis.pubsub.subscriptions;
        let step = if let Some(recipient) = recipient {
            subscribers.insert(subscriber, recipient.clone());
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
    fn post(&self, number: u64, is_sharded: bool, message: (Blob, Blob), key: Option<&Key>, counts: &PubSubCounts) {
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
            for mailbox in recipients(mailboxes, number).filter(|mailbox| port.is_none_or(|port| port == mailbox.port))
            {
                if mailbox.post(Letter { kind, topic: topic.clone(), message: Arc::clone(&message) }) {
                    counts.messages.add();
                }
            }
        }
    }
}
