//! The messages that wait for one subscriber. The hub never waits for room: a full mailbox is closed.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Instant;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use jumpgate_types::api::{Key, KeySpace};
use jumpgate_types::base::{Blob, limits};
use jumpgate_types::redis::{ChannelScope, Reply, TopicKind};

use crate::access::Reach;
use crate::redis::Port;
use crate::redis::backlog::{Backlog, Share};

/// The most that may wait for one subscriber, besides one large message. It is Redis' default.
const MAILBOX_BYTES_MAX: usize = 32 << 20;
/// What a message counts there besides its channel and payload: about the rest of its reply.
const LETTER_BYTES: usize = 48;

/// A message that all its receivers share.
pub(super) struct Posted {
    /// That of its publication.
    pub(super) number: u64,
    pub(super) channel: Blob,
    payload: Blob,
    pub(super) origin: Origin,
    _share: Share,
}

/// The source of a message, by which the subscribers' node decides which of its clients may get the message.
pub(super) enum Origin {
    /// A client of this scope has published it.
    Publisher(ChannelScope),
    /// It is a keyspace notification for this key.
    Key(Key),
}

impl Origin {
    pub(super) const fn key(&self) -> Option<&Key> {
        if let Self::Key(key) = self { Some(key) } else { None }
    }
}

impl Posted {
    /// A channel and its payload, which count in `backlog` until it is dropped.
    pub(super) fn new(number: u64, message: (Blob, Blob), origin: Origin, backlog: &Arc<Backlog>) -> Self {
        let (channel, mut payload) = message;
        let mut payload_bytes = payload.len();
        if is_large(&payload) {
            // A connection charges nothing for an answer of this size, and may need long to send it.
            let _share = backlog.add(std::mem::take(&mut payload_bytes));
            payload = Blob(Bytes::from_owner(ChargedPayload { payload, _share }));
        }
        let key_bytes = origin.key().map_or(0, |key| key.as_bytes().len());
        let _share = backlog.add(size_of::<Self>() + channel.len() + payload_bytes + key_bytes);
        Self { number, channel, payload, origin, _share }
    }
}

/// A payload that counts in the backlog until the last connection has sent it.
struct ChargedPayload {
    payload: Blob,
    _share: Share,
}

impl AsRef<[u8]> for ChargedPayload {
    fn as_ref(&self) -> &[u8] {
        &self.payload
    }
}

fn is_large(payload: &Blob) -> bool {
    payload.len() > limits::MEMBER_STRING_BYTES_MAX
}

/// A message for the subscribers of one channel or pattern.
pub(crate) struct Letter {
    pub(super) kind: TopicKind,
    /// The channel or pattern.
    pub(super) topic: Blob,
    message: Arc<Posted>,
    posted_at: Instant,
    _share: Share,
}

impl Letter {
    /// It counts in `backlog` with its places in the mailboxes of so many `receivers`, which are up to half empty.
    pub(super) fn new(
        kind: TopicKind,
        topic: Blob,
        message: Arc<Posted>,
        receivers: usize,
        backlog: &Arc<Backlog>,
    ) -> Arc<Self> {
        let _share = backlog.add(size_of::<Self>() + 2 * receivers * size_of::<Arc<Self>>());
        Arc::new(Self { kind, topic, message, posted_at: Instant::now(), _share })
    }

    /// The name that the subscriber's token must reach.
    pub(crate) fn guarded_name(&self) -> &[u8] {
        self.message.origin.key().map_or(&self.message.channel, Key::name)
    }

    /// Whether it is for a client that has selected `space`, and whose token has this `reach`.
    pub(crate) fn is_for(&self, reach: Reach, space: KeySpace) -> bool {
        match &self.message.origin {
            Origin::Publisher(scope) => scope.shares_with(reach.channel_scope(space)),
            Origin::Key(key) => reach.has(key.space()),
        }
    }

    /// What the client gets.
    pub(crate) fn to_reply(&self) -> Reply {
        let (word, pattern) = match self.kind {
            TopicKind::Channel => ("message", None),
            TopicKind::Pattern => ("pmessage", Some(self.topic.clone())),
            TopicKind::ShardChannel => ("smessage", None),
        };
        let texts = pattern.into_iter().chain([self.message.channel.clone(), self.message.payload.clone()]);
        Reply::Push([Reply::fixed(word)].into_iter().chain(texts.map(Reply::Text)).collect())
    }

    fn bytes(&self) -> usize {
        LETTER_BYTES + self.message.channel.len() + self.message.payload.len()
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
    letters: VecDeque<Arc<Letter>>,
    bytes: usize,
    /// The size of the large message that doesn't count against the limit, or 0.
    exempt_bytes: usize,
    cut: Option<Cut>,
}

impl Queue {
    fn push(&mut self, letter: Arc<Letter>) {
        self.bytes += letter.bytes();
        if self.exempt_bytes == 0 && is_large(&letter.message.payload) {
            self.exempt_bytes = letter.bytes();
        }
        self.letters.push_back(letter);
    }
}

impl Mailbox {
    pub(super) fn new(port: Port) -> Self {
        Self { port, queue: Mutex::default(), waker: AtomicWaker::new() }
    }

    /// Adds a message, or closes the mailbox if it is full. Returns whether it was open.
    pub(super) fn post(&self, letter: Arc<Letter>) -> bool {
        let mut queue = self.lock();
        if queue.cut.is_some() {
            return false;
        }
        queue.push(letter);
        let is_first = queue.letters.len() == 1;
        let is_full = queue.bytes - queue.exempt_bytes > MAILBOX_BYTES_MAX;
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
    pub(super) fn take(&self) -> Option<Arc<Letter>> {
        let mut queue = self.lock();
        let letter = queue.letters.pop_front()?;
        queue.bytes -= letter.bytes();
        if letter.bytes() == queue.exempt_bytes {
            queue.exempt_bytes = 0;
        }
        jumpgate_types::base::shrink_if_sparse(&mut queue.letters);
        Some(letter)
    }

    /// Drops the messages for which `is_wanted` is false.
    pub(super) fn retain(&self, is_wanted: impl Fn(&Letter) -> bool) {
        let mut queue = self.lock();
        let letters = std::mem::take(&mut queue.letters);
        *queue = Queue { cut: queue.cut, ..Queue::default() };
        letters.into_iter().filter(|letter| is_wanted(letter)).for_each(|letter| queue.push(letter));
    }

    /// When its first message was posted.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.lock().letters.front().map(|letter| letter.posted_at)
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
