//! The messages that wait for one subscriber. The hub never waits for a mailbox: one that is full is closed.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use futures_util::task::AtomicWaker;
use jumpgate_types::api::Key;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{Reply, TopicKind};

use crate::redis::Port;

/// The most that may wait for one subscriber. It is Redis' default.
const MAILBOX_BYTES_MAX: usize = 32 << 20;

/// A message that all its receivers share.
pub(super) struct Posted {
    pub(super) channel: Blob,
    pub(super) payload: Blob,
    /// The key, if it is a keyspace notification.
    pub(super) key: Option<Key>,
    /// The memory of all messages of the node, and its own part of that.
    total: Arc<AtomicUsize>,
    bytes: usize,
}

impl Posted {
    /// Counts the message, and its places in the mailboxes of its `receivers`, in `total` until it is dropped.
    pub(super) fn new(message: (Blob, Blob), key: Option<Key>, receivers: usize, total: &Arc<AtomicUsize>) -> Self {
        let (channel, payload) = message;
        let bytes = size_of::<Self>() + channel.len() + payload.len() + receivers * size_of::<Letter>();
        total.fetch_add(bytes, Ordering::Relaxed);
        Self { channel, payload, key, total: Arc::clone(total), bytes }
    }
}

impl Drop for Posted {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// A message for one subscription.
pub(crate) struct Letter {
    pub(super) kind: TopicKind,
    /// The channel or pattern of the subscription.
    pub(super) topic: Blob,
    pub(super) message: Arc<Posted>,
}

impl Letter {
    /// The name that the subscriber's token must reach.
    pub(crate) fn guarded_name(&self) -> &[u8] {
        self.message.key.as_ref().map_or(&self.message.channel, Key::name)
    }

    /// What the client gets.
    pub(crate) fn into_reply(self) -> Reply {
        let (word, pattern) = match self.kind {
            TopicKind::Channel => ("message", None),
            TopicKind::Pattern => ("pmessage", Some(self.topic)),
            TopicKind::ShardChannel => ("smessage", None),
        };
        let texts = pattern.into_iter().chain([self.message.channel.clone(), self.message.payload.clone()]);
        Reply::Push([Reply::fixed(word)].into_iter().chain(texts.map(Reply::Text)).collect())
    }

    fn bytes(&self) -> usize {
        size_of::<Self>() + self.message.channel.len() + self.message.payload.len()
    }
}

/// Why a subscriber is disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Cut {
    #[error("the subscriber reads too slowly")]
    TooSlow,
    #[error("this node may have missed messages")]
    Gap,
    #[error("the subscriber has left")]
    Left,
}

/// The queue of one subscriber.
pub(super) struct Mailbox {
    /// The port of its client, which decides whose key events it gets.
    pub(super) port: Port,
    queue: Mutex<Queue>,
    waker: AtomicWaker,
}

#[derive(Default)]
struct Queue {
    letters: VecDeque<Letter>,
    bytes: usize,
    cut: Option<Cut>,
}

impl Mailbox {
    pub(super) fn new(port: Port) -> Self {
        Self { port, queue: Mutex::default(), waker: AtomicWaker::new() }
    }

    /// Adds a message, or closes the mailbox if it is full. Returns whether it was open.
    pub(super) fn post(&self, letter: Letter) -> bool {
        let mut queue = self.lock();
        if queue.cut.is_some() {
            return false;
        }
        queue.bytes += letter.bytes();
        queue.letters.push_back(letter);
        let (is_first, is_full) = (queue.letters.len() == 1, queue.bytes > MAILBOX_BYTES_MAX);
        drop(queue);
        if is_full {
            self.close(Cut::TooSlow);
        } else if is_first {
            self.waker.wake();
        }
        true
    }

    /// Drops its messages, and takes no more.
    pub(super) fn close(&self, why: Cut) {
        let mut queue = self.lock();
        *queue = Queue { cut: queue.cut.or(Some(why)), ..Queue::default() };
        drop(queue);
        self.waker.wake();
    }

    /// Wakes `waker` when it is closed, or gets a message while it is empty.
    pub(super) fn watch(&self, waker: &Waker) {
        self.waker.register(waker);
    }

    /// Why it is closed, if it is.
    pub(super) fn cut(&self) -> Option<Cut> {
        self.lock().cut
    }

    /// Takes the next message.
    pub(super) fn take(&self) -> Option<Letter> {
        let mut queue = self.lock();
        let letter = queue.letters.pop_front()?;
        queue.bytes -= letter.bytes();
        jumpgate_types::base::shrink_if_sparse(&mut queue.letters);
        Some(letter)
    }

    /// Drops the messages for which `is_wanted` is false.
    pub(super) fn retain(&self, is_wanted: impl Fn(&Letter) -> bool) {
        let mut queue = self.lock();
        queue.letters.retain(is_wanted);
        queue.bytes = queue.letters.iter().map(Letter::bytes).sum();
    }

    /// The size of its messages.
    pub(super) fn bytes(&self) -> usize {
        self.lock().bytes
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
