//! What the handlers [`Connection`](super::Handler::Connection) and [`Keyspace`](super::Handler::Keyspace) return.
//!
//! These handlers only parse, because the gateway executes all commands on the connection, and lists the main key space.

use jumpgate_types::api::{Key, KeySpace};
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{Failure, Protocol, TopicKind};

use crate::glob;

/// A command that the client's own node answers.
#[derive(Debug, PartialEq)]
pub enum ConnectionCommand {
    /// The command leaves the connection's state as it is.
    Local(LocalCommand),
    /// The command changes the connection's state.
    Session(SessionCommand),
}

/// A command that the node answers itself. A variant with a list has the arguments after the command's name.
#[derive(Debug, PartialEq)]
pub enum LocalCommand {
    /// `PING`
    Ping(Option<Blob>),
    /// `ECHO`
    Echo(Blob),
    /// `TIME`
    Time,
    /// `ROLE`
    Role,
    /// `WAIT`, which returns the number of backups that have the client's last write.
    Wait,
    /// A command about the data on disk.
    Persistence(PersistenceCommand),
    /// A command for the node's process.
    Process(ProcessCommand),
    /// `INFO`, with the names of sections.
    Info(Vec<String>),
    /// `CONFIG`
    Config(Vec<String>),
    /// `SLOWLOG`
    Slowlog(Vec<String>),
    /// `LATENCY`
    Latency(Vec<String>),
    /// `COMMAND`
    Describe(Vec<Vec<u8>>),
    /// `CLUSTER`
    Cluster(Vec<Vec<u8>>),
    /// `SCRIPT`
    Script(Vec<Blob>),
    /// `FUNCTION`
    Function(Vec<Blob>),
    /// `MODULE LIST`
    Modules,
    /// `MEMORY STATS`
    MemoryStats,
    /// `PUBSUB`
    PubSub(PubSubQuery),
    /// A command of a transaction with a wrong argument. It fails when its turn comes.
    Invalid(Failure),
}

/// A command that the node's process carries out. It needs an admin, and can't be a part of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessCommand {
    /// `SAVE`
    Save,
    /// `SHUTDOWN`
    Shutdown(Shutdown),
    /// `REPLCONF capa eof`: the client takes a file that ends with a mark.
    TakesEndMark,
    /// `REPLCONF rdb-only 1`: the client wants a file, and no commands after it.
    WantsOnlyRdb,
    /// `SYNC`
    Sync,
}

/// The options of `SHUTDOWN`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shutdown {
    /// `SAVE` or `NOSAVE`; `None` leaves it to the settings.
    pub saves: Option<bool>,
    /// `FORCE`: the server ends even if it can't save.
    pub is_forced: bool,
}

/// A command about the data on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersistenceCommand {
    /// `LASTSAVE`
    LastSave,
    /// `BGSAVE`
    BgSave {
        /// `SCHEDULE`: the save may wait for a rewrite.
        may_wait: bool,
    },
    /// `BGREWRITEAOF`
    BgRewriteAof,
    /// `WAITAOF`
    WaitAof {
        /// 1 to wait for a first disk.
        local: u64,
        /// How many more disks to wait for.
        replicas: u64,
        /// 0 for no limit.
        timeout_ms: u64,
    },
}

/// A command that changes the state of its connection.
#[derive(Debug, PartialEq)]
pub enum SessionCommand {
    /// `AUTH`, with the token.
    Auth(Blob),
    /// `HELLO`
    Hello {
        /// `None` keeps the version.
        protocol: Option<Protocol>,
        /// The password of the option `AUTH`.
        token: Option<Blob>,
        /// The option `SETNAME`.
        name: Option<String>,
    },
    /// `SELECT`
    Select(KeySpace),
    /// `ASKING`, `READONLY` and `READWRITE`. Only clients of Redis Cluster send these, and they understand redirections.
    Redirect,
    /// `CLIENT`, with the arguments after its name.
    Client(Vec<Blob>),
    /// `ACL`, with the arguments after its name.
    Acl(Vec<String>),
    /// `MONITOR`
    Monitor,
    /// `MULTI`
    Multi,
    /// `EXEC`
    Exec,
    /// `DISCARD`
    Discard,
    /// `WATCH`
    Watch(Vec<Key>),
    /// `UNWATCH`
    Unwatch,
    /// `SUBSCRIBE`, `UNSUBSCRIBE` and their variants.
    Subscriptions(SubscriptionChange),
    /// `RESET`
    Reset,
    /// `QUIT`
    Quit,
}

/// A change of a client's subscriptions.
#[derive(Debug, PartialEq, Eq)]
pub struct SubscriptionChange {
    /// `false` if the client unsubscribes.
    pub subscribes: bool,
    /// Whether the names are channels, patterns or shard channels.
    pub kind: TopicKind,
    /// Without names, the client unsubscribes from all topics of that kind.
    pub names: Vec<Blob>,
}

/// A subcommand of `PUBSUB`.
#[derive(Debug, PartialEq, Eq)]
pub enum PubSubQuery {
    /// `CHANNELS` and `SHARDCHANNELS`, with their pattern.
    Names(TopicKind, Option<Blob>),
    /// `NUMSUB` and `SHARDNUMSUB`, with their channels.
    Subscribers(TopicKind, Vec<Blob>),
    /// `NUMPAT`
    Patterns,
    /// `HELP`
    Help,
}

/// A command on all keys.
#[derive(Debug, PartialEq, Eq)]
pub enum KeyspaceCommand {
    /// `SCAN`
    Scan(Scan),
    /// `KEYS`, with its pattern.
    Keys(Vec<u8>),
    /// `DBSIZE`
    Count,
    /// `RANDOMKEY`
    Random,
    /// `FLUSHDB`
    Flush,
    /// `FLUSHALL`
    FlushAll,
}

/// The arguments of `SCAN`.
#[derive(Debug, PartialEq, Eq)]
pub struct Scan {
    /// 0 begins a listing.
    pub cursor: u64,
    /// The option `MATCH`.
    pub pattern: Option<Vec<u8>>,
    /// The option `COUNT`: how many keys to look at.
    pub count: Option<u32>,
    /// The option `TYPE`, in lower case.
    pub type_name: Option<String>,
    /// Upstash's option `WITHTYPE`: each name is followed by its key's type.
    pub with_type: bool,
}

impl KeyspaceCommand {
    /// The common prefix of all names that the command concerns.
    #[must_use]
    pub fn prefix(&self) -> Vec<u8> {
        match self {
            Self::Scan(Scan { pattern: Some(pattern), .. }) | Self::Keys(pattern) => glob::literal_prefix(pattern),
            _ => Vec::new(),
        }
    }
}

pub(crate) const fn local(command: LocalCommand) -> Result<ConnectionCommand, Failure> {
    Ok(ConnectionCommand::Local(command))
}
