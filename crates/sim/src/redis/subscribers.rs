//! The subscribers of each node, and checks that they get the committed messages.
//!
//! | promise | check |
//! |---|---|
//! | a message follows its commit | the ledger has replayed its run before any node delivers it |
//! | once, and in order | each message is the next of its partition |
//! | every message after the subscription arrives, or the subscribers are disconnected | no message is skipped at the start, and none is missing in the end |
//! | no cache stays stale | a node that gets key events has heard of each key after its last change, or was cut |
//! | only the kinds that are wanted | a node that never asked for key events gets none |

use std::collections::BTreeMap;

use jumpgate_types::api::Key;
use jumpgate_types::base::{Blob, ClusterId, Feature, PartitionId, Slot};
use jumpgate_types::redis::{ChannelScope, Coverage, Delivery, Publication, TopicCount, TopicKind};

use super::caches::CachingClient;
use crate::world::World;

/// The committed messages. No two have the same payload.
#[derive(Debug, Default)]
pub(super) struct Messages {
    /// The partition of each, and its number there.
    places: BTreeMap<Blob, (PartitionId, usize)>,
    counts: BTreeMap<PartitionId, usize>,
    /// The number of changes of keys, and for each key that of its last one.
    pub(super) changes: u64,
    pub(super) changed: BTreeMap<Key, (PartitionId, u64)>,
}

impl Messages {
    pub(super) fn commit(&mut self, partition: PartitionId, payload: Blob) {
        let count = self.counts.entry(partition).or_default();
        self.places.insert(payload, (partition, *count));
        *count += 1;
    }

    /// Notes a committed change of `key`.
    pub(super) fn change(&mut self, partition: PartitionId, key: &Key) {
        self.changes += 1;
        self.changed.insert(key.clone(), (partition, self.changes));
    }
}

/// All clients of one node that subscribe.
#[derive(Debug, Default)]
pub(super) struct Subscriber {
    has_wanted_key_events: bool,
    /// How many messages each partition had committed when the subscription was confirmed.
    live_from: Option<BTreeMap<PartitionId, usize>>,
    /// The number of the next message, once one has come.
    next: BTreeMap<PartitionId, usize>,
    /// Its clients cache all keys: the number of changes when they began, and when they last dropped each key.
    cache: Option<(u64, BTreeMap<Key, u64>)>,
    /// One of them caches single keys, as long as the node gets key events.
    pub(super) caching_client: Option<CachingClient>,
}

impl Subscriber {
    fn take(&mut self, partition: PartitionId, number: usize) -> Result<(), String> {
        match (self.next.insert(partition, number + 1), self.owed_from(partition)) {
            (Some(next), _) if next != number => {
                Err(format!("message {number} of {partition} comes in place of {next}"))
            }
            (None, Some(first)) if number > first => Err(format!("message {first} of {partition} is passed over")),
            _ => Ok(()),
        }
    }

    /// The first message that it must get.
    fn owed_from(&self, partition: PartitionId) -> Option<usize> {
        self.live_from.as_ref().map(|counts| counts.get(&partition).copied().unwrap_or(0))
    }
}

impl World {
    /// Now and then, lets the clients of some node subscribe, or change their mind about key events.
    pub(super) fn maybe_subscribe(&mut self) {
        let Some(redis) = &mut self.redis else { return };
        let drawn = redis.rng.below(16 * self.nodes.len() as u64) as usize;
        let Some(process) = self.nodes.get_mut(drawn).filter(|it| it.paused_until <= self.now) else { return };
        let (slot, local) = (Slot(drawn as u8), process.clock.show(self.now));
        let Some(node) = process.node.as_mut().filter(|node| node.view().level.has(Feature::PubSub)) else { return };
        // Those of one node keep their caches.
        let wants_key_events = redis.rng.below(4) == 0 || drawn == 1;
        redis.subscribers.entry(slot).or_default().has_wanted_key_events |= wants_key_events;
        let all = TopicCount {
            kind: TopicKind::Pattern,
            name: Blob::from_static(b"*"),
            subscribers: 1,
            scope: ChannelScope::Everywhere,
        };
        node.handle_subscriptions(local, vec![all], wants_key_events);
        self.settle(slot);
    }

    pub(crate) fn on_delivery(&mut self, slot: Slot, delivery: Delivery) {
        self.note(|| format!("subscribers at {slot} get {delivery:?}"));
        let takes_subscribers = self.node(slot).is_some_and(|node| node.view().level.has(Feature::PubSub));
        let Some(redis) = self.redis.as_mut().filter(|redis| redis.cluster != ClusterId::NONE) else { return };
        let (Some(subscriber), messages) = (redis.subscribers.get_mut(&slot), &redis.ledger.messages) else { return };
        let checked = match delivery {
            Delivery::Live(Coverage::Nothing) => Err("the feed ends although it has subscribers".to_owned()),
            Delivery::Live(coverage) => {
                let cache = subscriber.cache.take().unwrap_or((messages.changes, BTreeMap::new()));
                subscriber.cache = Some(cache).filter(|_| coverage == Coverage::KeyEvents);
                let client = subscriber.caching_client.take().unwrap_or_default();
                subscriber.caching_client = (coverage == Coverage::KeyEvents).then_some(client);
                subscriber.live_from.get_or_insert_with(|| messages.counts.clone());
                Ok(())
            }
            // A node that has left its cluster refuses the clients that connect again.
            Delivery::Cut if !takes_subscribers => return drop(redis.subscribers.remove(&slot)),
            Delivery::Cut => {
                (subscriber.live_from, subscriber.next, subscriber.cache) = Default::default();
                subscriber.caching_client = None;
                return self.count("subscribers disconnected");
            }
            Delivery::Publication(Publication::KeyEvent(event)) if subscriber.has_wanted_key_events => {
                if let Some(client) = &mut subscriber.caching_client {
                    client.on_event(&event.key, &redis.ledger);
                }
                subscriber
                    .cache
                    .iter_mut()
                    .for_each(|(_, dropped)| _ = dropped.insert(event.key.clone(), messages.changes));
                Ok(())
            }
            Delivery::Publication(Publication::KeyEvent(event)) => Err(format!("no client wants {event:?}")),
            Delivery::Publication(Publication::Message(message)) => {
                let checked = match messages.places.get(&message.payload) {
                    Some((partition, _)) if self.clients.is_void(*partition) => Ok(()),
                    Some((partition, number)) => subscriber.take(*partition, *number),
                    None if redis.spaces.iter().any(|it| self.clients.is_void(redis.ledger.partition_of(*it))) => {
                        Ok(())
                    }
                    None => Err(format!("{message:?} isn't committed")),
                };
                self.count("message delivered");
                checked
            }
        };
        if let Err(words) = checked {
            self.complain(format!("subscribers at {slot}: {words}"));
        }
    }

    /// Checks that every subscriber has all its messages, when the faults are over.
    pub(crate) fn check_subscribers(&mut self) {
        let Some(redis) = self.redis.as_ref().filter(|redis| redis.cluster != ClusterId::NONE) else { return };
        let counts = || redis.ledger.messages.counts.iter().filter(|(partition, _)| !self.clients.is_void(**partition));
        let lack = |(slot, subscriber): (&Slot, &Subscriber)| {
            let next = |partition| subscriber.next.get(partition).copied().or(subscriber.owed_from(*partition));
            match counts().find(|(partition, count)| next(partition) != Some(**count)) {
                _ if subscriber.live_from.is_none() => Some(format!("subscribers at {slot} are never confirmed")),
                missing => missing.map(|(partition, _)| format!("subscribers at {slot} lack messages of {partition}")),
            }
        };
        let stale = |(slot, subscriber): (&Slot, &Subscriber)| {
            let (since, dropped) = subscriber.cache.as_ref()?;
            let mut changed =
                redis.ledger.messages.changed.iter().filter(|(_, (partition, _))| !self.clients.is_void(*partition));
            let (key, _) = changed.find(|(key, (_, last))| last > dropped.get(*key).unwrap_or(since))?;
            Some(format!("caches at {slot} never hear that {key:?} has changed"))
        };
        let kept = |(slot, subscriber): (&Slot, &Subscriber)| {
            let mut keys = subscriber.caching_client.as_ref()?.stale_keys(&redis.ledger);
            let key = keys.find(|key| !self.clients.is_void(redis.ledger.partition_of(key.space())))?;
            Some(format!("a caching client at {slot} keeps an old value of {key:?}"))
        };
        if let Some(words) = redis.subscribers.iter().find_map(|it| lack(it).or_else(|| stale(it)).or_else(|| kept(it)))
        {
            self.complain(words);
        }
    }
}
