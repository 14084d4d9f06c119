//! The types of publish and subscribe: messages, keyspace notifications, and subscriptions.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::ChannelScope;
use crate::api::Key;
use crate::base::{Blob, decode_bytes, limits};

/// Names of key events that need no allocation when they are decoded, as a backup does for each write.
const FREQUENT_NAMES: [&[u8]; 10] =
    [b"set", b"new", b"del", b"hset", b"zadd", b"sadd", b"rpop", b"lpush", b"incrby", b"expire"];

/// A message or notification that a write publishes. It is replicated with the write, and delivered after the commit.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Publication {
    /// Of `PUBLISH` or `SPUBLISH`.
    Message(Message),
    /// A keyspace notification.
    KeyEvent(KeyEvent),
}

/// A message for the subscribers of a channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Whether the message is for a shard channel. Shard channels have their own namespace, and no pattern matches
    /// them.
    pub is_sharded: bool,
    /// The channel's name.
    pub channel: Blob,
    /// The content.
    pub payload: Blob,
    /// The publisher's scope.
    pub scope: ChannelScope,
}

/// A keyspace notification: an event that has happened to a key.
#[derive(Clone, Debug, PartialEq, Eq, Encode)]
pub struct KeyEvent {
    /// The class by which `notify-keyspace-events` selects the event.
    pub class: EventClass,
    /// Redis' name for it, such as `lpush`. From level 4 on, a zero byte and the number of its [author](Self::by) may follow.
    pub name: Blob,
    /// The key.
    pub key: Key,
}

/// The kinds of things to which clients subscribe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum TopicKind {
    /// Of `SUBSCRIBE`.
    Channel,
    /// Of `PSUBSCRIBE`.
    Pattern,
    /// Of `SSUBSCRIBE`.
    ShardChannel,
}

/// How many clients of one node and scope subscribe to a channel or pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicCount {
    /// Whether the topic is a channel, a pattern or a shard channel.
    pub kind: TopicKind,
    /// The channel's name, or the pattern.
    pub name: Blob,
    /// The number of subscribers; 0 after the last has left.
    pub subscribers: u32,
    /// Their scope.
    pub scope: ChannelScope,
}

/// Which publications a node gets. Each variant includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Coverage {
    /// None.
    #[default]
    Nothing,
    /// All messages.
    Messages,
    /// Also all key events.
    KeyEvents,
}

/// What a node's core tells its subscribers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// A committed publication. The publications of a partition come once, and in order.
    Publication(Publication),
    /// From now on, no publication within this coverage is missed without a [`Self::Cut`].
    Live(Coverage),
    /// Publications may be missing, so the subscribers must be disconnected. Nothing is live any more.
    Cut,
}

impl Message {
    /// Whether a frame may be too short for it. Such messages exist from level 7 on.
    #[must_use]
    #[inline]
    pub fn is_large(&self) -> bool {
        self.payload.len() > limits::MEMBER_STRING_BYTES_MAX
    }
}

impl Encode for Message {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.scope.encode_beside(self.is_sharded.into(), encoder)?;
        (&self.channel, &self.payload).encode(encoder)
    }
}

impl<Context> Decode<Context> for Message {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (scope, is_sharded) = ChannelScope::decode_beside(&[false, true], decoder)?;
        Ok(Self { is_sharded, channel: Decode::decode(decoder)?, payload: Decode::decode(decoder)?, scope })
    }
}

bincode::impl_borrow_decode!(Message);

impl Encode for TopicCount {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.scope.encode_beside(self.kind as u8, encoder)?;
        (&self.name, self.subscribers).encode(encoder)
    }
}

impl<Context> Decode<Context> for TopicCount {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (scope, kind) = ChannelScope::decode_beside(&TopicKind::ALL, decoder)?;
        Ok(Self { kind, name: Decode::decode(decoder)?, subscribers: Decode::decode(decoder)?, scope })
    }
}

bincode::impl_borrow_decode!(TopicCount);

impl Publication {
    /// Whether it is a [large](Message::is_large) message.
    #[must_use]
    #[inline]
    pub fn is_large(&self) -> bool {
        matches!(self, Self::Message(message) if message.is_large())
    }

    /// The key event with Redis' `name`.
    #[must_use]
    #[inline]
    pub fn of_key(class: EventClass, name: &'static str, key: &Key) -> Self {
        Self::KeyEvent(KeyEvent { class, name: Blob::from_static(name.as_bytes()), key: key.clone() })
    }

    /// The size in memory. On the wire it takes no more.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Message(message) => message.channel.len() + message.payload.len(),
                Self::KeyEvent(event) => event.name.len() + event.key.as_bytes().len(),
            }
    }
}

impl KeyEvent {
    /// The name of an event that is being decoded. A frequent one needs no allocation.
    #[doc(hidden)]
    #[must_use]
    #[inline]
    pub fn name_of(name: &[u8]) -> Blob {
        FREQUENT_NAMES.iter().find(|it| **it == name).map_or_else(|| Blob::from(name), |it| Blob::from_static(it))
    }

    /// Adds the number of the client that has caused the event, for `CLIENT TRACKING … NOLOOP`.
    #[must_use]
    pub fn by(self, author: u64) -> Self {
        Self { name: [&self.name[..], &[0], &author.to_le_bytes()].concat().into(), ..self }
    }

    /// Removes the number that [`Self::by`] has added to the name, and returns it.
    pub fn take_author(&mut self) -> Option<u64> {
        let ([name @ .., 0], author) = self.name.split_last_chunk()? else { return None };
        let author = u64::from_le_bytes(*author);
        self.name = name.into();
        Some(author)
    }
}

impl<Context> Decode<Context> for KeyEvent {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        Ok(Self {
            class: Decode::decode(decoder)?,
            name: decode_bytes(decoder, Self::name_of)?,
            key: Decode::decode(decoder)?,
        })
    }
}

bincode::impl_borrow_decode!(KeyEvent);

impl TopicKind {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];
}

/// The classes of key events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum EventClass {
    /// Of commands for any type, such as `DEL` and `EXPIRE`.
    Generic,
    /// Of commands on strings.
    String,
    /// Of commands on lists.
    List,
    /// Of commands on sets.
    Set,
    /// Of commands on hashes.
    Hash,
    /// Of commands on sorted sets.
    SortedSet,
    /// Of commands on streams.
    Stream,
    /// A key has expired.
    Expired,
    /// A key was evicted.
    Evicted,
    /// A key was added.
    New,
}
