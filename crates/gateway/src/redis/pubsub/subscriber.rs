//! The channels and patterns of one client. Dropping its [`Subscriber`] ends these subscriptions.

use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use futures_util::future::OptionFuture;
use jumpgate_commands::pubsub::SubscriptionChange;
use jumpgate_commands::topics::Topics;
use jumpgate_types::api::KeySpace;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{ChannelScope, Coverage, ErrorCode, Failure, Reply, TopicKind};
use tokio::time::{Instant, sleep, timeout};

use super::hub::Hub;
use super::key_events::covers_key_events;
use super::mailbox::{Cut, Letter, Mailbox};
use crate::pool::{Charge, Purpose};
use crate::redis::Port;
use crate::shared::Shared;
use crate::shared::waiting_clients::Counted;
use crate::workers::client_tasks;

/// Subscriptions change in steps of so many, with a pause between them. Each step holds a worker of every node.
pub(super) const STEP_NAMES: usize = 1000;
pub(super) const STEP_PAUSE: Duration = Duration::from_millis(1);
/// What a subscription takes besides its name: here, in the hub, and in the core.
const SUBSCRIPTION_BYTES: usize = 640;

/// A client that subscribes, or has done so.
pub(crate) struct Subscriber {
    shared: Arc<Shared>,
    hub: Arc<Hub>,
    /// Its number in the hub. After `RESET` a client gets a new one, because its old subscriptions may still be ending.
    number: u64,
    mailbox: Arc<Mailbox>,
    topics: Topics<()>,
    /// For the subscriptions that the hub has, by [`TopicKind`].
    charges: [Charge; 3],
    _counted: Counted,
}

impl Subscriber {
    pub(crate) fn new(shared: Arc<Shared>, hub: Arc<Hub>, port: Port, space: KeySpace) -> Self {
        let (_counted, number) = (shared.subscribers.count(space), hub.next_number());
        let charges = TopicKind::ALL.map(|_| shared.pool.charge(Purpose::Connection));
        Self {
            shared,
            hub,
            number,
            mailbox: Arc::new(Mailbox::new(port)),
            topics: Topics::default(),
            charges,
            _counted,
        }
    }

    /// The number of its subscriptions, by [`TopicKind`].
    pub(crate) fn counts(&self) -> [usize; 3] {
        TopicKind::ALL.map(|kind| self.topics[kind].len())
    }

    /// Changes the subscriptions, and returns a confirmation for each name. What is published afterwards arrives. The
    /// other nodes have `time` to confirm that. New subscriptions are counted in `scope`.
    pub(crate) async fn change(
        &mut self,
        change: SubscriptionChange,
        scope: ChannelScope,
        mut time: Duration,
    ) -> Result<Vec<Reply>, Failure> {
        let SubscriptionChange { subscribes, kind, mut names } = change;
        if names.is_empty() {
            names.extend(self.topics[kind].keys().cloned());
        }
        if subscribes && names.iter().any(|name| covers_key_events(kind, name)) {
            // A node that has just started would select the events by its file, which the others may have overridden.
            let deadline = Instant::now() + time;
            if !self.shared.has_overrides_by(deadline).await {
                let why = "this node hasn't yet learned from the others which key events are selected";
                return Err(Failure::new(ErrorCode::Unavailable, why));
            }
            time = deadline.saturating_duration_since(Instant::now());
        }
        let word = match (subscribes, kind) {
            (true, TopicKind::Channel) => "subscribe",
            (true, TopicKind::Pattern) => "psubscribe",
            (true, TopicKind::ShardChannel) => "ssubscribe",
            (false, TopicKind::Channel) => "unsubscribe",
            (false, TopicKind::Pattern) => "punsubscribe",
            (false, TopicKind::ShardChannel) => "sunsubscribe",
        };
        let (mut replies, mut added) = (Vec::new(), Vec::new());
        for (nth, step) in names.chunks(STEP_NAMES).enumerate() {
            if nth > 0 {
                sleep(STEP_PAUSE).await;
            }
            let mut changed = Vec::new();
            for name in step {
                if self.set(kind, name, subscribes) {
                    changed.push(name.clone());
                }
                replies.push(self.confirmation(word, kind, Reply::Text(name.clone())));
            }
            if changed.is_empty() {
                continue;
            }
            if !subscribes {
                self.end(kind, &changed);
            } else if let Err(failure) = self.begin(kind, scope, changed, &mut added, time).await {
                self.undo(kind, &added).await;
                return Err(failure);
            }
        }
        if replies.is_empty() {
            replies.push(self.confirmation(word, kind, Reply::Null));
        }
        Ok(replies)
    }

    /// Wakes `waker` for the next message.
    ///
    /// # Errors
    /// If the client must be disconnected.
    pub(crate) fn watch(&self, waker: &Waker) -> Result<(), Cut> {
        self.mailbox.watch(waker);
        self.check()
    }

    /// # Errors
    /// If the client must be disconnected.
    pub(crate) fn check(&self) -> Result<(), Cut> {
        self.mailbox.cut().map_or(Ok(()), Err)
    }

    /// Waits until its mailbox has all messages that have reached this node.
    pub(crate) fn catch_up(&self) -> impl Future<Output = ()> + use<> {
        Arc::clone(&self.hub).catch_up(Arc::clone(&self.shared))
    }

    /// The next message.
    pub(crate) fn take(&self) -> Option<Arc<Letter>> {
        self.mailbox.take()
    }

    /// Registers new subscriptions and moves them to `added`. Then it waits until no message for them is missed.
    async fn begin(
        &mut self,
        kind: TopicKind,
        scope: ChannelScope,
        mut names: Vec<Blob>,
        added: &mut Vec<Blob>,
        time: Duration,
    ) -> Result<(), Failure> {
        if self.charges[kind as usize].add(bytes_of(&names)).is_err() {
            names.iter().for_each(|name| _ = self.set(kind, name, false));
            return Err(Failure::generic("this node has as many subscriptions as it can; use another, or a pattern"));
        }
        let coverage = self.hub.add(&self.shared, (self.number, &self.mailbox), scope, kind, &names);
        added.append(&mut names);
        until_live(&self.shared, coverage, time).await
    }

    /// Removes subscriptions from the hub.
    fn end(&mut self, kind: TopicKind, names: &[Blob]) {
        self.hub.remove(&self.shared, self.number, kind, names, self.topics.is_empty());
        release(&mut self.charges[kind as usize], names);
    }

    /// Ends the subscriptions that a failed command has `added`, and drops their messages.
    async fn undo(&mut self, kind: TopicKind, added: &[Blob]) {
        for step in added.chunks(STEP_NAMES) {
            step.iter().for_each(|name| _ = self.set(kind, name, false));
            self.end(kind, step);
            sleep(STEP_PAUSE).await;
        }
        self.mailbox.retain(|letter| self.topics[letter.kind].contains_key(&letter.topic));
    }

    /// Adds or removes a name. Returns whether that is a change.
    fn set(&mut self, kind: TopicKind, name: &Blob, is_subscribed: bool) -> bool {
        let (was_empty, names) = (self.topics.is_empty(), &mut self.topics[kind]);
        let had_it = if is_subscribed { names.insert(name.clone(), ()) } else { names.remove(name) }.is_some();
        let subscribers = &self.shared.options.traffic.redis.pubsub.subscribers;
        match (was_empty, self.topics.is_empty()) {
            (true, false) => subscribers.add(),
            (false, true) => subscribers.remove(),
            _ => {}
        }
        had_it != is_subscribed
    }

    fn confirmation(&self, word: &'static str, kind: TopicKind, name: Reply) -> Reply {
        let [channels, patterns, shard_channels] = self.counts();
        let count = if kind == TopicKind::ShardChannel { shard_channels } else { channels + patterns };
        Reply::Push(vec![Reply::fixed(word), name, Reply::number(count)])
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        let counts = &self.shared.options.traffic.redis.pubsub;
        match self.mailbox.cut() {
            Some(Cut::TooSlow) => counts.cut_too_slow.add(),
            Some(Cut::Gap) => counts.cut_at_gap.add(),
            // Its subscriptions end in steps, and until then its messages would count against other subscribers.
            Some(Cut::Left) | None => self.mailbox.close(Cut::Left),
        }
        if !self.topics.is_empty() {
            counts.subscribers.remove();
        }
        for kind in TopicKind::ALL {
            let (shared, hub, number) = (Arc::clone(&self.shared), Arc::clone(&self.hub), self.number);
            let mut names = std::mem::take(&mut self.topics[kind]).into_keys();
            let mut charge =
                std::mem::replace(&mut self.charges[kind as usize], shared.pool.charge(Purpose::Connection));
            // Returns whether names are left.
            let mut step = move || {
                let some: Vec<Blob> = names.by_ref().take(STEP_NAMES).collect();
                if !some.is_empty() {
                    hub.remove(&shared, number, kind, &some, true);
                    release(&mut charge, &some);
                }
                names.len() > 0
            };
            if step() {
                client_tasks::spawn(async move {
                    while step() {
                        sleep(STEP_PAUSE).await;
                    }
                });
            }
        }
    }
}

/// Waits for at most `time` until no publication of these kinds is missed.
pub(super) async fn until_live(shared: &Shared, coverage: Coverage, time: Duration) -> Result<(), Failure> {
    let live = shared.core.deliveries().map(|it| timeout(time, it.until_live(coverage)));
    match OptionFuture::from(live.map(|live| shared.shutdown.run_until_cancelled(live))).await {
        Some(Some(Ok(_))) => Ok(()),
        _ => Err(Failure::new(ErrorCode::Unavailable, "not every node has confirmed that it sends its messages")),
    }
}

fn bytes_of(names: &[Blob]) -> usize {
    names.iter().map(|name| SUBSCRIPTION_BYTES + name.len()).sum()
}

fn release(charge: &mut Charge, names: &[Blob]) {
    charge.force(charge.bytes() - bytes_of(names));
}
