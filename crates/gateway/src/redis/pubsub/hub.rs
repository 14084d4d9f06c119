//! All subscriptions of a node's clients. It puts each publication into the mailboxes of its subscribers.
//!
//! A subscription gets the publications that reach the node after the subscription began. Before a client unsubscribes,
//! it waits for the hub to catch up.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};

use jumpgate_commands::topics::{Candidates, SubscriberCounts, Topics};
use jumpgate_types::api::KeySpace;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{ChannelScope, Coverage, TopicCount, TopicKind};
use tokio::sync::oneshot;

use super::dispatcher;
use super::key_events::{EventFlags, covers_key_events, names_key_events};
use super::mailbox::{Cut, Letter, Mailbox, Posted};
use super::subscriber::until_live;
use super::trackers::Trackers;
use crate::redis::Port;
use crate::redis::backlog::Backlog;
use crate::service::{Core, Delivered, Deliveries};
use crate::shared::Shared;
use crate::telemetry::redis::PubSubCounts;

/// How long new flags wait until the primaries send the events that they switch on.
const EVENTS_LIVE_WITHIN: Duration = Duration::from_secs(1);

/// The subscribers of one node, at both ports.
pub(crate) struct Hub {
    state: Mutex<State>,
    dispatcher: Once,
    numbers: AtomicU64,
    pub(super) trackers: Trackers,
}

/// Mailboxes by the numbers of their subscribers.
type Mailboxes = BTreeMap<u64, Recipient>;

#[derive(Clone)]
struct Recipient {
    mailbox: Arc<Mailbox>,
    /// The number of the last publication that is too old for it.
    after: u64,
    /// The scope in which it is counted.
    scope: ChannelScope,
}

/// The subscribers of a channel or pattern.
#[derive(Default)]
struct Subscribers {
    mailboxes: Mailboxes,
    counts: SubscriberCounts,
}

/// The mailboxes that get the publication with this number.
fn recipients(mailboxes: &Mailboxes, number: u64) -> impl Iterator<Item = &Mailbox> {
    mailboxes.values().filter(move |recipient| recipient.after < number).map(|recipient| &*recipient.mailbox)
}

#[derive(Default)]
struct State {
    topics: Topics<Subscribers>,
    /// Those with a subscription.
    mailboxes: Mailboxes,
    /// `None` until a client or the file sets it.
    flags: Option<EventFlags>,
    /// The subscriptions that may get key events, and those of them that are meant for these.
    covering: usize,
    naming: usize,
    /// The clients that track keys. They need all key events.
    tracking: usize,
    /// Whether the last publication that was taken isn't in all its mailboxes yet.
    is_posting: bool,
    /// Clients that wait until the publication with this number is posted, in the order of the numbers.
    waiting: VecDeque<(u64, oneshot::Sender<()>)>,
}

impl Default for Hub {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            dispatcher: Once::new(),
            numbers: AtomicU64::new(0),
            trackers: Trackers::default(),
        }
    }
}

impl Hub {
    /// The value of `notify-keyspace-events`.
    pub(crate) fn flags(&self) -> EventFlags {
        self.lock().flags.unwrap_or_default()
    }

    /// Sets `notify-keyspace-events` for this node's subscribers.
    pub(crate) async fn set_flags(&self, shared: &Shared, flags: Option<EventFlags>) {
        self.until_posted(shared).await;
        let switches_on = {
            let mut state = self.lock();
            let wanted_before = state.wants_key_events();
            state.flags = flags;
            if !state.topics.is_empty() {
                state.tell(&*shared.core, Vec::new());
            }
            !wanted_before && state.wants_key_events()
        };
        if switches_on {
            // If a node stays silent, the subscribers are disconnected.
            _ = until_live(shared, Coverage::KeyEvents, EVENTS_LIVE_WITHIN).await;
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
        scope: ChannelScope,
        kind: TopicKind,
        names: &[Blob],
    ) -> Coverage {
        self.start_dispatcher(shared);
        let mut state = self.lock();
        let after = shared.core.deliveries().map_or(0, Deliveries::arrived);
        let recipient = Recipient { mailbox: Arc::clone(mailbox), after, scope };
        state.mailboxes.entry(subscriber).or_insert_with(|| recipient.clone());
        let covering = state.covering;
        let counts = names.iter().map(|name| state.change(shared, subscriber, Some(&recipient), kind, name)).collect();
        state.tell(&*shared.core, counts);
        if state.covering > covering && state.wants_key_events() { Coverage::KeyEvents } else { Coverage::Messages }
    }

    fn start_dispatcher(self: &Arc<Self>, shared: &Arc<Shared>) {
        self.dispatcher.call_once(|| drop(tokio::spawn(dispatcher::drive(Arc::clone(self), Arc::clone(shared)))));
    }

    /// Notes that a client begins to track keys, or stops.
    pub(super) fn count_tracker(self: &Arc<Self>, shared: &Arc<Shared>, begins: bool) {
        self.start_dispatcher(shared);
        let mut state = self.lock();
        state.tracking = if begins { state.tracking + 1 } else { state.tracking - 1 };
        state.tell(&*shared.core, Vec::new());
    }

    /// The number of channels or patterns with a subscriber at this node.
    pub(crate) fn topic_count(&self, kind: TopicKind) -> usize {
        self.lock().topics[kind].len()
    }

    /// The number of different keys that this node's clients track.
    pub(crate) fn tracked_keys(&self) -> usize {
        self.trackers.key_count()
    }

    /// The number of this node's clients that track keys.
    pub(crate) fn tracking_clients(&self) -> usize {
        self.trackers.client_count()
    }

    /// The value of `notify-keyspace-events`, if any subscriber may get key events.
    pub(super) fn flags_for_subscribers(&self) -> Option<EventFlags> {
        let state = self.lock();
        (state.covering > 0).then(|| state.flags.unwrap_or_default())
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
        self.until_posted(&shared).await;
    }

    /// The same for a caller that keeps the hub.
    pub(super) async fn until_posted(&self, shared: &Shared) {
        let Some(deliveries) = shared.core.deliveries() else { return };
        let posted = {
            let (mut state, arrived) = (self.lock(), deliveries.arrived());
            // Before the first subscription no task posts.
            if state.topics.is_empty() && state.tracking == 0 || !state.is_posting && deliveries.taken() >= arrived {
                return;
            }
            let (sender, posted) = oneshot::channel();
            state.waiting.push_back((arrived, sender));
            posted
        };
        _ = posted.await;
    }

    /// Takes the next publication with its number. It counts as posted after [`Self::finish`].
    pub(super) fn begin_next(&self, deliveries: &Deliveries) -> Option<(u64, Option<Delivered>)> {
        let mut state = self.lock();
        deliveries.take().inspect(|_| state.is_posting = true)
    }

    /// Lets the clients go on that wait for the publication with this number.
    pub(super) fn finish(&self, number: u64) {
        let State { is_posting, waiting, .. } = &mut *self.lock();
        *is_posting = false;
        // A client goes on when its sender is dropped.
        waiting.drain(..waiting.partition_point(|(awaited, _)| *awaited <= number));
    }

    /// Disconnects the subscribers that may have missed publications at this number.
    pub(super) fn cut_at_gap(&self, number: u64) {
        recipients(&self.lock().mailboxes, number).for_each(|mailbox| mailbox.close(Cut::Gap));
        self.trackers.cut_at_gap(number);
    }

    /// The next patterns that may match `channel`.
    pub(super) fn candidates(&self, channel: &[u8], after: Option<&Blob>) -> Candidates<()> {
        self.lock().topics.candidates(channel, after, |_| ())
    }

    /// Posts `message` to the subscribers of `topic`. Only clients of its key's port get a keyspace notification.
    pub(super) fn post(
        &self,
        kind: TopicKind,
        topic: &Blob,
        message: &Arc<Posted>,
        backlog: &Arc<Backlog>,
        counts: &PubSubCounts,
    ) {
        let (state, key) = (self.lock(), message.origin.key());
        let Some((topic, Subscribers { mailboxes, .. })) = state.topics[kind].get_key_value(topic) else { return };
        if key.is_some() && state.flags.is_none() && !names_key_events(kind, topic) {
            return;
        }
        let port = key.map(|key| if key.space() == KeySpace::Main { Port::Cluster } else { Port::Standalone });
        let letter = Letter::new(kind, topic.clone(), Arc::clone(message), mailboxes.len(), backlog);
        for mailbox in recipients(mailboxes, message.number).filter(|it| port.is_none_or(|port| port == it.port)) {
            if mailbox.post(Arc::clone(&letter)) {
                counts.messages.add();
            }
        }
    }

    /// The mailbox with the oldest message, and when that was posted.
    pub(super) fn furthest_behind(&self) -> Option<(Instant, Arc<Mailbox>)> {
        let state = self.lock();
        let waiting = state.mailboxes.values().filter_map(|it| Some((it.mailbox.oldest()?, &it.mailbox)));
        waiting.min_by_key(|(since, _)| *since).map(|(since, mailbox)| (since, Arc::clone(mailbox)))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Adds a subscription, or without a recipient removes it.
    fn change(
        &mut self,
        shared: &Shared,
        subscriber: u64,
        recipient: Option<&Recipient>,
        kind: TopicKind,
        name: &Blob,
    ) -> TopicCount {
        let Subscribers { mailboxes, counts } = self.topics[kind].entry(name.clone()).or_default();
        let gauge = &shared.options.traffic.redis.pubsub.subscriptions;
        let (scope, step): (_, fn(usize, usize) -> usize) = if let Some(recipient) = recipient {
            mailboxes.insert(subscriber, recipient.clone());
            gauge.add();
            (recipient.scope, usize::saturating_add)
        } else {
            gauge.remove();
            (mailboxes.remove(&subscriber).map(|removed| removed.scope).unwrap_or_default(), usize::saturating_sub)
        };
        let subscribers = step(counts.of(scope) as usize, 1) as u32;
        counts.set(scope, subscribers);
        if mailboxes.is_empty() {
            self.topics[kind].remove(name);
        }
        self.covering = step(self.covering, covers_key_events(kind, name).into());
        self.naming = step(self.naming, names_key_events(kind, name).into());
        TopicCount { kind, name: name.clone(), subscribers, scope }
    }

    fn wants_key_events(&self) -> bool {
        self.tracking > 0 || self.flags.map_or(self.naming > 0, |flags| flags.is_on() && self.covering > 0)
    }

    /// The caller holds the lock, so the core gets the counts in their order.
    fn tell(&self, core: &dyn Core, counts: Vec<TopicCount>) {
        core.change_subscriptions(counts, self.wants_key_events());
    }
}
