//! What a node asks another about its Redis clients and scripts, so that all nodes act as one Redis server. Since level 7.
//!
//! The asking node has parsed its client's command, and checked the client's token.

use bincode::{Decode, Encode};

use super::redis::{Digest, Reply};
use crate::base::Blob;

/// The part of a Redis command that concerns another node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RedisQuestion {
    /// The token of the client that has sent the command.
    pub caller: Caller,
    /// What the node is to do.
    pub command: RemoteCommand,
    /// The [`RedisAnswer::next`] of the previous page; `None` for the first.
    pub cursor: Option<u64>,
}

/// Names a token without any part of its secret. The asked node looks it up in its own tokens file.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Caller {
    /// `None` if the asking node needs no tokens.
    pub name: Option<String>,
    /// The number of tokens with that name.
    pub namesakes: u32,
    /// Which of those it is, in the order of their hashes.
    pub position: u32,
    /// Whether it has the role `admin` at the asking node.
    pub is_admin: bool,
}

/// What the asked node does. It replies with nil if it has nothing for the caller.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RemoteCommand {
    /// Replies with the lines of the clients that meet all these conditions.
    ListClients(Vec<ClientFilter>),
    /// Closes the connections that meet all these conditions, and replies with their number.
    KillClients(Vec<ClientFilter>),
    /// Ends a client's blocking command, and replies with 1 if there was one.
    Unblock {
        /// The client's id.
        client: u64,
        /// Whether the command gets an error. Otherwise it times out.
        with_error: bool,
    },
    /// Tells a client of each changed key until its connection closes. Replies with `OK` once the node hears of them all.
    Track {
        /// The client's id.
        client: u64,
        /// The prefixes of those keys.
        prefixes: Vec<Blob>,
    },
    /// Replies with the texts of those scripts that the node knows, as far as they fit into a page.
    FindScripts {
        /// The scripts' digests.
        digests: Vec<Digest>,
        /// The number of flushes of the cluster's loaded scripts. The node may not have noticed the last one yet.
        generation: i64,
    },
    /// Forgets all scripts.
    FlushScripts,
    /// Replies with so many entries of the slow log, the newest first.
    SlowCommands(u64),
    /// Replies with the length of the slow log.
    CountSlowCommands,
    /// Empties the slow log.
    ResetSlowLog,
}

/// A condition of `CLIENT LIST` or `CLIENT KILL`.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum ClientFilter {
    /// The client has one of these ids, which are sorted.
    Ids(Vec<u64>),
    /// It has this address.
    Peer(Blob),
    /// It has connected to this address.
    Local(Blob),
    /// Its token has this name.
    User(Blob),
    /// It has subscriptions, or none.
    Subscribes(bool),
    /// It is a replica or a master. No client is, because replication doesn't use the Redis ports.
    Replica,
    /// Its connection is at least so old.
    SecondsOld(u64),
}

/// One page of a node's reply.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct RedisAnswer {
    /// See [`RemoteCommand`].
    pub reply: Reply,
    /// The cursor for the next page, if there is one.
    pub next: Option<u64>,
}

impl RemoteCommand {
    /// Whether it ends a client's connection or wait. A paused node may still do that after it was declared down.
    #[must_use]
    pub const fn interrupts_clients(&self) -> bool {
        matches!(self, Self::KillClients(_) | Self::Unblock { .. })
    }

    /// Whether its client must learn that a silent node may have executed it.
    #[must_use]
    pub const fn is_change(&self) -> bool {
        self.interrupts_clients() || matches!(self, Self::FlushScripts | Self::ResetSlowLog)
    }
}

impl From<Reply> for RedisAnswer {
    fn from(reply: Reply) -> Self {
        Self { reply, next: None }
    }
}
