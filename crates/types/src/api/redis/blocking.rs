//! The steps of a blocking command such as `BLPOP`, and *holds*. A hold is a record that keeps popped jobs until their
//! client has received them, so that they can be put back if the delivery fails.

use bincode::{Decode, Encode};

use super::{Call, Reply, Words};
use crate::api::{Database, Key, KeySpace};
use crate::base::{Blob, NodeId, limits};

/// The bytes of a hold's key before the name of its route: the database of holds, the route's key space, and the ticket.
const HOLD_PREFIX_BYTES: usize = 3 + size_of::<TicketId>();

/// Names one blocking command of one client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct TicketId {
    /// The gateway's process: a random number.
    pub gateway: u64,
    /// The command's number at that gateway.
    pub number: u64,
}

/// A client's place in the queue of blocked clients. The gateway keeps the ticket, so the place outlasts a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Ticket {
    /// When a primary first had nothing for the command, in microseconds since 1970. Until then the value is
    /// [`Self::NEW`].
    pub since: u64,
    /// The command.
    pub id: TicketId,
}

/// One step of a blocking command. Such a step is alone in its run, except that from level 5 on a `Settle` may follow a `Try`.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Blocking {
    /// Executes the command once. Answered by [`Tried::into_reply`], or by an error.
    Try {
        /// The command and its client.
        client: BlockedClient,
        /// The number of this try of the command, from 0.
        number: u32,
        /// Whether jobs that the command pops from a list are kept in a [`Hold`].
        holds: bool,
    },
    /// Changes nothing. Answered by 1 when the command should be tried again, or by 0 after `ms`.
    ///
    /// From level 5 on, a command may begin with a wait, whose ticket is [new](Ticket::NEW). If the command has had to wait, a
    /// second reply is its [`Ticket::since`].
    Wait {
        /// The command and its client.
        client: BlockedClient,
        /// The longest wait.
        ms: u32,
        /// Whether the client's own time-out ends with this wait.
        is_last: bool,
    },
    /// The client has stopped waiting.
    Leave(TicketId),
    /// Ends holds. Answered by the number of holds that could not be ended.
    Settle(Vec<Settlement>),
}

/// A client with a blocking command.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct BlockedClient {
    /// The command.
    pub call: Call,
    /// The client's place in the queue.
    pub ticket: Ticket,
    /// The node that has its connection.
    pub node: NodeId,
}

/// Ends a hold: its jobs were delivered, or go back to their list.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Settlement {
    /// From [`Key::of_hold`].
    pub hold: Key,
    /// The [`Hold::try_number`] whose reply the client has received. With `None` the jobs go back to their list.
    pub delivered: Option<u32>,
}

/// The value of a hold's record.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Hold {
    /// The node that has to deliver the jobs. This field and the next come first, so that they can be decoded alone.
    pub node: NodeId,
    /// The try that has made the hold. A confirmation names the try, because a late try may make another hold with the
    /// same key.
    pub try_number: u32,
    /// When the jobs were popped, in microseconds since 1970.
    pub popped_at: u64,
    /// The list.
    pub list: Key,
    /// When the list was to expire, in milliseconds since 1970.
    pub expires_at: Option<u64>,
    /// Whether the jobs came from the list's left end.
    pub is_left: bool,
    /// The jobs, the outermost first.
    pub jobs: Vec<Blob>,
}

/// The result of [`Blocking::Try`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Tried {
    /// The command is done.
    Served {
        /// For the client.
        reply: Reply,
        /// The [`Hold::try_number`], if a hold keeps the jobs of the reply.
        held: Option<u32>,
    },
    /// The command has found nothing yet, and has to wait.
    NotYet {
        /// The command's [`Ticket::since`].
        since: u64,
        /// The command to send in further tries, if it differs from the original.
        words: Option<Words>,
    },
}

impl Ticket {
    /// The [`Self::since`] of a command that hasn't waited yet. It sorts behind all other tickets.
    pub const NEW: u64 = u64::MAX;
}

impl Blocking {
    /// The client, unless the step has no command.
    #[must_use]
    pub const fn client(&self) -> Option<&BlockedClient> {
        match self {
            Self::Try { client, .. } | Self::Wait { client, .. } => Some(client),
            Self::Leave(_) | Self::Settle(_) => None,
        }
    }
}

impl Hold {
    /// The [`Self::node`] in an encoded hold.
    #[must_use]
    pub fn node_in(value: &[u8]) -> Option<NodeId> {
        crate::codec::decode_start(value)
    }

    /// The [`Self::try_number`] in an encoded hold.
    #[must_use]
    pub fn try_number_in(value: &[u8]) -> Option<u32> {
        crate::codec::decode_start::<(NodeId, u32)>(value).map(|(_, try_number)| try_number)
    }
}

impl Tried {
    /// The [`Ticket::since`] in the reply for [`Self::NotYet`].
    #[must_use]
    pub fn waits_since(reply: &Reply) -> Option<u64> {
        let Reply::List(items) = reply else { return None };
        if let [Reply::NullList, Reply::Number(since), ..] = items[..] { Some(since as u64) } else { None }
    }

    /// Encodes this result as one of the replies of a run.
    #[must_use]
    pub fn into_reply(self) -> Reply {
        Reply::List(match self {
            Self::Served { reply, held } => vec![held.map_or(Reply::Null, Reply::number), reply],
            Self::NotYet { since, words } => {
                let words = words.iter().flat_map(Words::iter).map(|word| Reply::Text(word.into()));
                [Reply::NullList, Reply::Number(since as i64)].into_iter().chain(words).collect()
            }
        })
    }

    /// The reverse of [`Self::into_reply`]. An error is the reply of a command that is done.
    #[must_use]
    pub fn of_reply(reply: Reply) -> Self {
        let since = Self::waits_since(&reply);
        let Reply::List(mut items) = reply else { return Self::Served { reply, held: None } };
        if let (Some(since), [_, _, words @ ..]) = (since, &items[..]) {
            let texts =
                words.iter().filter_map(|word| if let Reply::Text(text) = word { Some(&text[..]) } else { None });
            return Self::NotYet { since, words: (!words.is_empty()).then(|| texts.collect()) };
        }
        let held = if let Some(Reply::Number(number)) = items.first() { u32::try_from(*number).ok() } else { None };
        Self::Served { reply: items.pop().unwrap_or(Reply::Null), held }
    }
}

impl Key {
    /// The key of the hold of `ticket`. It lies in [`Database::HOLDS`], in the partition of the key `route`.
    #[must_use]
    pub fn of_hold(route: &Self, ticket: TicketId) -> Self {
        let name = if route.space() == KeySpace::Main { route.name() } else { &[] };
        let mut prefix = [0; HOLD_PREFIX_BYTES];
        prefix[..3].copy_from_slice(&Self::holds_of(route.space()));
        prefix[3..].copy_from_slice(&(u128::from(ticket.gateway) << 64 | u128::from(ticket.number)).to_be_bytes());
        Self::joined(&prefix, name)
    }

    /// The stored bytes with which the keys of all holds for lists in `space` begin.
    #[must_use]
    pub fn holds_of(space: KeySpace) -> [u8; 3] {
        let [form, database] = Database::HOLDS.prefix();
        [form, database, space.database().map_or(0, |database| database.number() + 1)]
    }

    /// Whether it is in [`Database::HOLDS`].
    #[must_use]
    #[inline]
    pub fn is_hold(&self) -> bool {
        self.as_bytes().starts_with(&Database::HOLDS.prefix())
    }

    /// A key of the same partition and key space as the list, if these are the stored bytes of [`Self::of_hold`].
    #[must_use]
    pub fn route_of_hold(bytes: &[u8]) -> Option<Self> {
        let (prefix, name) = bytes.split_at_checked(HOLD_PREFIX_BYTES)?;
        let space = if prefix[2] == 0 { KeySpace::Main } else { KeySpace::Database(Database::new(prefix[2] - 1)?) };
        let is_hold = prefix.starts_with(&Database::HOLDS.prefix()) && name.len() <= limits::KEY_BYTES_MAX;
        Self::in_space(space, name).ok().filter(|_| is_hold)
    }
}
