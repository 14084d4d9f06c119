//! A *run* is a batch of Redis commands: the next commands of one connection for one partition. The partition's primary
//! executes them in order.

use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::{Blocking, ChannelScope, Protocol, Reply, Words};
use crate::api::Key;
use crate::base::{Blob, Epoch, Version};

/// The SHA-1 hash of a script's text.
pub type Digest = [u8; 20];

/// Steps for the primary of one partition. The primary executes at least the first step, and replicates the changes of
/// the executed steps as a whole.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Run {
    /// Any key of the partition, by which the run is routed. The commands name keys of this key's key space.
    pub key: Key,
    /// The steps, in the client's order.
    pub steps: Vec<Step>,
    /// What the client may do. Only the primary sees which keys a script uses.
    pub access: Access,
    /// The client's protocol, for the results of scripts.
    pub protocol: Protocol,
    /// The gateway will never again send a run with a lower number than this, so the primary needn't keep the replies
    /// of those runs.
    pub settled: u64,
}

/// Tells the primary whether a run is a read, a first attempt or a repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Attempt {
    /// The run only reads, and has no idempotency key.
    Read,
    /// No earlier attempt was executed, or ever will be.
    First,
    /// An earlier attempt may have been executed, or may still arrive.
    Repeat,
    /// Like [`Self::Repeat`], but only asks for the stored replies: the run must not be executed now, because it may
    /// have killed the last primary. If it wasn't executed before, it never will be, and has no replies.
    LookUp,
    /// A node without a quorum asks a surviving copy for [`Self::Read`].
    Degraded,
}

/// A part of a run that is done wholly or not at all, and has one reply.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Step {
    /// One command or script.
    Call(Call),
    /// The commands between `MULTI` and `EXEC`.
    Exec {
        /// If one of these keys has changed, nothing is executed.
        watches: Vec<Watch>,
        /// The commands.
        calls: Vec<Call>,
    },
    /// `WATCH`. The reply is a list of [`Seen::to_reply`].
    Watch(Vec<Key>),
    /// A part of a command that may wait.
    Blocking(Box<Blocking>),
}

/// A command.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Call {
    /// Its name and arguments.
    pub words: Words,
    /// For `EVAL` and its variants.
    pub script: Option<Arc<Script>>,
}

/// A script. It travels with each call, so that a new primary needn't know it.
#[derive(Debug, PartialEq, Eq, Encode, Decode)]
pub struct Script {
    /// The digest of the text.
    pub digest: Digest,
    /// The source code.
    pub text: Blob,
}

/// A watched key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Watch {
    /// The key.
    pub key: Key,
    /// Its state at `WATCH`.
    pub seen: Seen,
}

/// The state of a key at `WATCH`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Seen {
    /// The key had a value of this version.
    Version(Version),
    /// The key was missing. A missing key has no version, so the primary records deletes to notice a key that came and
    /// went.
    Missing {
        /// The epoch of that primary.
        epoch: Epoch,
        /// The partition's highest version then.
        after: Version,
    },
}

/// The permissions of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// Whether the client may change keys.
    pub may_write: bool,
    /// Whether the client may empty a database.
    pub may_flush: bool,
    /// The client may use only keys whose names begin with one of these. Empty if it may use all keys.
    pub prefixes: Vec<Blob>,
    /// Decides which subscribers get this client's messages, and which its `PUBSUB` counts.
    pub scope: ChannelScope,
}

/// The answer to a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct RunReplies {
    /// The replies of the first steps. The remaining steps weren't executed, and the gateway sends them in its next
    /// run.
    pub replies: Arc<Vec<Reply>>,
    /// The number of nodes that hold the run's changes; 0 without changes.
    pub copies: u8,
    /// Reads that have found their key.
    pub hits: u32,
    /// Reads that haven't found their key.
    pub misses: u32,
    /// There is no quorum, and a surviving copy has answered. `replies` is empty if the first step is too long for such
    /// a read.
    pub degraded: bool,
}

impl Run {
    /// The size of its steps in memory.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        self.steps.iter().map(Step::bytes).sum()
    }
}

impl Attempt {
    /// Whether it only reads.
    #[must_use]
    pub const fn is_read(self) -> bool {
        matches!(self, Self::Read | Self::Degraded)
    }
}

impl Step {
    /// Its commands.
    #[must_use]
    #[inline]
    pub fn calls(&self) -> &[Call] {
        match self {
            Self::Call(call) => std::slice::from_ref(call),
            Self::Exec { calls, .. } => calls,
            Self::Watch(_) => &[],
            Self::Blocking(step) => step.client().map_or(&[], |client| std::slice::from_ref(&client.call)),
        }
    }

    /// Whether it calls a script.
    #[must_use]
    #[inline]
    pub fn has_script(&self) -> bool {
        self.calls().iter().any(|call| call.script.is_some())
    }

    /// The size in memory. On the wire it takes no more.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        if let Self::Call(Call { words, script: None }) = self { words.size() } else { self.bytes_of_parts() }
    }

    fn bytes_of_parts(&self) -> usize {
        let of_key = |key: &Key| size_of::<Watch>() + key.as_bytes().len();
        let of_call = |call: &Call| call.words.size() + call.script.as_ref().map_or(0, |script| script.text.len() + 32);
        let of_keys: usize = match self {
            Self::Call(_) => 0,
            Self::Exec { watches, .. } => watches.iter().map(|watch| of_key(&watch.key)).sum(),
            Self::Watch(keys) => keys.iter().map(of_key).sum(),
            Self::Blocking(step) => match &**step {
                Blocking::Settle(settlements) => settlements.iter().map(|it| of_key(&it.hold)).sum(),
                _ => size_of::<Blocking>(),
            },
        };
        of_keys + self.calls().iter().map(of_call).sum::<usize>()
    }
}

impl From<Words> for Call {
    fn from(words: Words) -> Self {
        Self { words, script: None }
    }
}

impl Seen {
    /// A missing key of which no primary notes the deletes.
    pub const MISSING: Self = Self::Missing { epoch: Epoch::ZERO, after: Version::ZERO };

    /// The version, if there was a value.
    #[must_use]
    pub const fn version(self) -> Option<Version> {
        if let Self::Version(version) = self { Some(version) } else { None }
    }

    /// Encodes this state for the reply to [`Step::Watch`].
    #[must_use]
    pub fn to_reply(self) -> Reply {
        match self {
            Self::Version(version) => Reply::Number(version.0 as i64),
            Self::Missing { epoch, after } => Reply::List([epoch.0, after.0].map(|it| Reply::Number(it as i64)).into()),
        }
    }

    /// The reverse of [`Self::to_reply`].
    #[must_use]
    pub fn of_reply(reply: &Reply) -> Self {
        match reply {
            Reply::Number(version) => Self::Version(Version(*version as u64)),
            Reply::List(both) => match both[..] {
                [Reply::Number(epoch), Reply::Number(after)] => {
                    Self::Missing { epoch: Epoch(epoch as u64), after: Version(after as u64) }
                }
                _ => Self::MISSING,
            },
            _ => Self::MISSING,
        }
    }
}

impl Access {
    /// Full access, as in a cluster without tokens.
    pub const ALL: Self =
        Self { may_write: true, may_flush: true, prefixes: Vec::new(), scope: ChannelScope::Everywhere };

    /// Whether the client may use the key with this name, and so all keys whose names begin with it.
    #[must_use]
    #[inline]
    pub fn reaches(&self, name: &[u8]) -> bool {
        self.prefixes.is_empty() || self.prefixes.iter().any(|prefix| name.starts_with(prefix))
    }
}

impl Encode for Access {
    #[inline]
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.scope.encode_beside(self.may_write.into(), encoder)?;
        (self.may_flush, &self.prefixes).encode(encoder)
    }
}

impl<Context> Decode<Context> for Access {
    #[inline]
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (scope, may_write) = ChannelScope::decode_beside(&[false, true], decoder)?;
        Ok(Self { may_write, may_flush: Decode::decode(decoder)?, prefixes: Decode::decode(decoder)?, scope })
    }
}

bincode::impl_borrow_decode!(Access);
