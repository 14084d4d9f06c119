//! A row of the table of commands: [`Spec`], its [`Handler`], and the shorthands with which a family writes its rows.
//!
//! This module lies below the families and imports none of them. [`crate::table`] lies above them, and lists their rows.
//!
//! | file | contents |
//! |---|---|
//! | `fold` | how the replies for a command's several keys are combined |
//! | `parsed` | the parsed form of commands on the connection and on all keys |
//! | `wants` | what a blocking command waits for |

mod fold;
mod parsed;
mod wants;

use std::ops::Range;

use jumpgate_types::base::Level;
use jumpgate_types::redis::{Failure, Reply};

pub use self::fold::{ANSWER_BYTES_MAX, Fold};
pub(crate) use self::parsed::local;
pub use self::parsed::{
    ConnectionCommand, KeyspaceCommand, LocalCommand, PersistenceCommand, ProcessCommand, PubSubQuery, Scan,
    SessionCommand, Shutdown, SubscriptionChange,
};
pub use self::wants::{Demand, Wants};
use crate::args::Args;
use crate::draft::Draft;
use crate::edit::Edit;
use crate::flags::CommandFlags;
use crate::level;

/// A row of the table.
#[derive(Debug)]
pub struct Spec {
    /// In lower case. The name finds the row and appears in replies; behaviour depends on flags instead.
    pub name: &'static str,
    /// The level of the cluster from which the command exists.
    pub level: Level,
    /// The number of arguments, with the name. A negative number is a minimum.
    pub arity: i8,
    /// Redis' flags, and those that only this program asks for.
    pub flags: CommandFlags,
    /// The position of the first key, that of the last one (from the end if negative), and the step. Zeros without keys.
    pub keys: [i8; 3],
    /// Further keys, whose positions depend on the arguments.
    pub more_keys: MoreKeys,
    /// Redis' ACL categories, separated by spaces.
    pub categories: &'static str,
    /// The group in Redis' documentation.
    pub group: &'static str,
    /// The first release of Redis with this command.
    pub since: &'static str,
    /// For `COMMAND DOCS`.
    pub summary: &'static str,
    /// What the command does.
    pub handler: Handler,
    /// For a command that may block: what it waits for with these arguments.
    pub wants: Option<fn(Args<'_>) -> Option<Wants>>,
}

/// Where a command with the flag `movablekeys` has keys. With wrong arguments the command has no further keys, and its
/// handler reports the error.
#[derive(Clone, Copy, Debug)]
pub enum MoreKeys {
    /// The command has no further keys.
    None,
    /// The argument at this position is the number of keys, and the keys follow it.
    Counted(u8),
    /// The first argument is the number of keys, and each key is followed by its value.
    CountedPairs,
    /// This function finds the positions of the keys.
    Found(fn(Args<'_>) -> Range<usize>),
}

/// What a command does. The number of arguments is checked before a handler is called.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// The command reads or changes its one key.
    Edit(fn(Args<'_>) -> Result<Edit, Failure>),
    /// The command treats each of its keys alone. The function gets the key's position.
    Each(Fold, fn(Args<'_>, usize) -> Edit),
    /// The command reads and changes any keys of one partition.
    Draft(fn(Args<'_>, &mut Draft<'_>) -> Result<Reply, Failure>),
    /// The command concerns all keys of its key space.
    Keyspace(fn(Args<'_>) -> Result<KeyspaceCommand, Failure>),
    /// The command calls a script.
    Script,
    /// The client's own node answers the command.
    Connection(fn(Args<'_>) -> Result<ConnectionCommand, Failure>),
}

impl Spec {
    /// Whether the command may have this many arguments.
    pub const fn takes(&self, args: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { args >= arity } else { args == arity }
    }

    /// Whether the command has one of these flags.
    pub const fn has(&self, flags: CommandFlags) -> bool {
        self.flags.intersects(flags)
    }

    /// Whether the command may change a key, or publishes.
    pub const fn is_write(&self) -> bool {
        self.has(CommandFlags::WRITE.union(CommandFlags::PUBLISHES))
    }

    /// Whether the command sends a message to the channel in its second argument.
    pub const fn publishes(&self) -> bool {
        self.has(CommandFlags::PUBLISHES)
    }

    /// Whether the command waits for members and removes them, so that they then exist only in its reply.
    pub fn is_blocking_pop(&self) -> bool {
        // The second key of a move is its destination.
        self.wants.is_some() && self.keys != TWO && !self.has(CommandFlags::BLOCK_OPTION)
    }

    /// The same row with flags that Redis doesn't show.
    pub(crate) const fn flagged(self, flags: CommandFlags) -> Self {
        Self { flags: self.flags.union(flags), ..self }
    }

    /// The same row for a command that may block.
    pub(crate) const fn blocks(self, wants: fn(Args<'_>) -> Option<Wants>) -> Self {
        Self { wants: Some(wants), ..self }
    }

    /// The same row with more keys.
    pub(crate) const fn with(self, more_keys: MoreKeys) -> Self {
        Self { more_keys, ..self }
    }

    /// The position of the argument that counts the keys after it.
    pub const fn key_count_position(&self) -> Option<usize> {
        match (self.handler, self.more_keys) {
            (Handler::Script, _) => Some(2),
            (_, MoreKeys::Counted(position)) => Some(position as usize),
            (_, MoreKeys::CountedPairs) => Some(1),
            _ => None,
        }
    }

    /// Whether the command may need more memory, so that a full node refuses it.
    pub const fn is_denyoom(&self) -> bool {
        self.has(CommandFlags::DENYOOM)
    }

    /// Whether the command exists at every level, so that a gateway can execute it without a primary's help.
    pub const fn exists_at_every_level(&self) -> bool {
        self.level.0 == Level::FIRST.0
    }

    /// Refuses the command if it doesn't exist at `level`.
    ///
    /// # Errors
    /// With the reply for the client.
    #[inline]
    pub fn check_level(&self, level: Level) -> Result<(), Failure> {
        level::check_command(self.name, self.level, level)
    }

    /// Whether the first argument is the only key, as for most commands.
    #[inline]
    pub(crate) fn has_one_key(&self, args: Args<'_>) -> bool {
        self.keys == ONE
            && args.count() > 1
            && matches!(self.more_keys, MoreKeys::None)
            && !matches!(self.handler, Handler::Script)
    }

    /// The positions of the keys.
    ///
    /// # Errors
    /// If the number of keys is invalid, or doesn't fit the number of arguments.
    pub fn key_positions(&self, args: Args<'_>) -> Result<impl Iterator<Item = usize> + use<>, Failure> {
        if let Handler::Script = self.handler {
            let is_function = self.has(CommandFlags::CALLS_FUNCTION);
            let count = args.integer(2).map_err(|failure| {
                if is_function { Failure::generic("Bad number of keys provided") } else { failure }
            })?;
            let count = usize::try_from(count).map_err(|_| Failure::generic("Number of keys can't be negative"))?;
            if count > args.count().saturating_sub(3) {
                return Err(Failure::generic("Number of keys can't be greater than number of args"));
            }
            return Ok((0..0).step_by(1).chain(3..3 + count));
        }
        let [first, last, step] = self.keys.map(isize::from);
        let end = if last < 0 { args.count() as isize + last } else { last } + 1;
        let step = step.max(1);
        if last < 0 && (end - first) % step != 0 {
            return Err(Failure::wrong_arity(self.name));
        }
        let more = match self.more_keys {
            MoreKeys::None => 0..0,
            MoreKeys::Counted(position) => {
                let first = usize::from(position) + 1;
                let count = args.integer(first - 1).ok().and_then(|count| usize::try_from(count).ok());
                first..first + count.filter(|count| *count <= args.count().saturating_sub(first)).unwrap_or(0)
            }
            MoreKeys::CountedPairs => return Ok((2..args.end_of_pairs().unwrap_or(0)).step_by(2).chain(0..0)),
            MoreKeys::Found(find) => find(args),
        };
        // `XINFO HELP` ends before its key.
        Ok((first.max(1) as usize..args.count().min(end as usize)).step_by(step as usize).chain(more))
    }
}

#[allow(clippy::too_many_arguments, reason = "one row for each command is a table")]
pub(crate) const fn row(
    name: &'static str,
    level: Level,
    arity: i8,
    flags: &'static str,
    keys: [i8; 3],
    categories: &'static str,
    group: &'static str,
    since: &'static str,
    summary: &'static str,
    handler: Handler,
) -> Spec {
    Spec {
        name,
        level,
        arity,
        flags: CommandFlags::parse(flags),
        keys,
        more_keys: MoreKeys::None,
        categories,
        group,
        since,
        summary,
        handler,
        wants: None,
    }
}

pub(crate) const L1: Level = Level::FIRST;
pub(crate) const L3: Level = Level::THIRD;
pub(crate) const L4: Level = Level::FOURTH;
pub(crate) const L5: Level = Level::FIFTH;
pub(crate) const L6: Level = Level::SIXTH;

pub(crate) const NO_KEYS: [i8; 3] = [0; 3];
pub(crate) const ONE: [i8; 3] = [1, 1, 1];
pub(crate) const TWO: [i8; 3] = [1, 2, 1];
pub(crate) const EVERY: [i8; 3] = [1, -1, 1];
pub(crate) const PAIRS: [i8; 3] = [1, -1, 2];

pub(crate) const READ: &str = "readonly fast";
pub(crate) const WRITE: &str = "write fast";
pub(crate) const GROW: &str = "write denyoom fast";
pub(crate) const FILL: &str = "write denyoom";
