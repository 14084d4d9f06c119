//! The table of commands. Each family's file has the rows of its commands, and a row holds its handler.

use std::ops::Range;
use std::sync::LazyLock;

use jumpgate_types::base::Level;
use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::blocking::Wants;
use crate::command::Fold;
use crate::connection::ConnectionCommand;
use crate::draft::Draft;
use crate::edit::Edit;
use crate::flags::CommandFlags;
use crate::keyspace::KeyspaceCommand;

/// A row of the table.
#[derive(Debug)]
pub struct Spec {
    /// In lower case. It finds the row and appears in replies, but decides nothing.
    pub name: &'static str,
    /// The level of the cluster from which it exists.
    pub level: Level,
    /// The number of arguments, with the name. A negative number is a minimum.
    pub arity: i8,
    /// Redis' flags, and those that only this program asks for.
    pub flags: CommandFlags,
    /// The position of the first key, that of the last one (from the end if negative), and the step. Zeros without keys.
    pub keys: [i8; 3],
    /// Keys after those, whose positions depend on the arguments.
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

/// Where a command with the flag `movablekeys` has keys. If its arguments are wrong, it has none, and its handler says why.
#[derive(Clone, Copy, Debug)]
pub enum MoreKeys {
    /// Nowhere.
    None,
    /// After their number, which is at this position.
    Counted(u8),
    /// At the positions that this finds.
    Found(fn(Args<'_>) -> Range<usize>),
}

/// What a command does. The number of its arguments is checked before.
#[derive(Clone, Copy, Debug)]
pub enum Handler {
    /// It reads or changes its one key.
    Edit(fn(Args<'_>) -> Result<Edit, Failure>),
    /// It treats each of its keys alone. The function gets the key's position.
    Each(Fold, fn(Args<'_>, usize) -> Edit),
    /// It reads and changes any keys of one partition.
    Draft(fn(Args<'_>, &mut Draft<'_>) -> Result<Reply, Failure>),
    /// It concerns all keys of its key space.
    Keyspace(fn(Args<'_>) -> Result<KeyspaceCommand, Failure>),
    /// It calls a script.
    Script,
    /// The client's own node answers it.
    Connection(fn(Args<'_>) -> Result<ConnectionCommand, Failure>),
}

impl Spec {
    /// Whether the command may have this many arguments.
    pub const fn takes(&self, args: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { args >= arity } else { args == arity }
    }

    /// Whether it has one of these flags.
    pub const fn has(&self, flags: CommandFlags) -> bool {
        self.flags.intersects(flags)
    }

    /// Whether it may change a key, or publishes.
    pub const fn is_write(&self) -> bool {
        self.has(CommandFlags::WRITE.union(CommandFlags::PUBLISHES))
    }

    /// Whether it sends a message to the channel in its second argument.
    pub const fn publishes(&self) -> bool {
        self.has(CommandFlags::PUBLISHES)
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
            _ => None,
        }
    }

    /// Whether it may need more memory, so that a full node refuses it.
    pub const fn is_denyoom(&self) -> bool {
        self.has(CommandFlags::DENYOOM)
    }

    /// The positions of the keys.
    ///
    /// # Errors
    /// If the arguments don't have the keys that they should.
    pub fn key_positions(&self, args: Args<'_>) -> Result<impl Iterator<Item = usize> + use<>, Failure> {
        if let Handler::Script = self.handler {
            let is_function = self.has(CommandFlags::CALLS_FUNCTION);
            let count = args
                .integer(2)
                .map_err(|it| if is_function { Failure::generic("Bad number of keys provided") } else { it })?;
            let count = usize::try_from(count).map_err(|_| Failure::generic("Number of keys can't be negative"))?;
            if count > args.count().saturating_sub(3) {
                return Err(Failure::generic("Number of keys can't be greater than number of args"));
            }
            return Ok((0..0).step_by(1).chain(3..3 + count));
        }
        let [first, last, step] = self.keys.map(isize::from);
        let (end, step) = (if last < 0 { args.count() as isize + last } else { last } + 1, step.max(1));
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
            MoreKeys::Found(find) => find(args),
        };
        // `XINFO HELP` ends before its key.
        Ok((first.max(1) as usize..args.count().min(end as usize)).step_by(step as usize).chain(more))
    }
}

/// The rows of each family.
#[rustfmt::skip]
static FAMILIES: &[&[Spec]] = &[
    crate::bitmaps::COMMANDS,
    crate::blocking::COMMANDS,
    crate::connection::COMMANDS,
    crate::dump::COMMANDS,
    crate::geo::COMMANDS,
    crate::hashes::COMMANDS,
    crate::hashes::expiry::COMMANDS,
    crate::hyperloglog::COMMANDS,
    crate::keys::COMMANDS,
    crate::keyspace::COMMANDS,
    crate::lcs::COMMANDS,
    crate::lists::COMMANDS,
    crate::object::COMMANDS,
    crate::pubsub::COMMANDS,
    crate::scripting::COMMANDS,
    crate::sets::COMMANDS,
    crate::sort::COMMANDS,
    crate::sorted_sets::COMMANDS,
    crate::streams::COMMANDS,
    crate::strings::COMMANDS,
];

/// The rows of all families, sorted by name.
static ALL: LazyLock<Vec<&'static Spec>> = LazyLock::new(|| {
    let mut all: Vec<&Spec> = FAMILIES.iter().copied().flatten().collect();
    all.sort_by_key(|spec| spec.name);
    all
});

/// The names of [`ALL`] as numbers in the same order, which are quick to compare.
static NAMES: LazyLock<Vec<u128>> = LazyLock::new(|| ALL.iter().map(|spec| sort_key(spec.name.as_bytes())).collect());

/// The first 16 bytes of a name, in lower case.
fn sort_key(name: &[u8]) -> u128 {
    let mut bytes = [0; 16];
    bytes.iter_mut().zip(name).for_each(|(byte, letter)| *byte = letter.to_ascii_lowercase());
    u128::from_be_bytes(bytes)
}

/// All commands, sorted by name.
pub fn all() -> &'static [&'static Spec] {
    &ALL
}

/// Finds a command, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    position(name).map(|position| ALL[position])
}

/// The position of a command in [`all`].
pub fn position(name: &[u8]) -> Option<usize> {
    let is_whole =
        |position: &usize| ALL.get(*position).is_some_and(|it| it.name.as_bytes().eq_ignore_ascii_case(name));
    let found = NAMES.binary_search(&sort_key(name)).ok()?;
    // Two long names may begin alike.
    [found, found + 1, found.wrapping_sub(1)].into_iter().find(is_whole)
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

pub(crate) const NO_KEYS: [i8; 3] = [0; 3];
pub(crate) const ONE: [i8; 3] = [1, 1, 1];
pub(crate) const TWO: [i8; 3] = [1, 2, 1];
pub(crate) const EVERY: [i8; 3] = [1, -1, 1];
pub(crate) const PAIRS: [i8; 3] = [1, -1, 2];

pub(crate) const READ: &str = "readonly fast";
pub(crate) const WRITE: &str = "write fast";
pub(crate) const GROW: &str = "write denyoom fast";
pub(crate) const FILL: &str = "write denyoom";

/// Alternatives to commands of Redis that don't exist here. A name that ends with a dot stands for those of a module.
#[rustfmt::skip]
const ALTERNATIVES: &[(&str, &str)] = &[
    ("json.", "there are no modules; store JSON as a string, and change it with cjson in a script"),
    ("ft.", "there are no modules; sets and sorted sets can be indices"),
    ("bf. cf. cms. topk. tdigest.", "there are no modules; sets, sorted sets, bit commands and HyperLogLog count, too"),
    ("ts.", "there are no modules; a stream or a sorted set can hold a series"),
    ("digest", "SET with IFEQ and DELIFEQ compare whole values"),
    ("migrate", "nodes connect to no other servers; DUMP and RESTORE copy a key, and `jumpgate export` all of them"),
    ("save",
     "no command stops a node for its disk; WAITAOF waits for the journal, and `jumpgate backup` saves all keys"),
    ("psync replconf sync",
     "nodes replicate by themselves; `jumpgate backup` saves all keys, and `jumpgate export --format rdb` writes an RDB file"),
    ("failover replicaof slaveof",
     "nodes replicate by themselves; `jumpgate status` shows how"),
    ("move swapdb", "nothing crosses databases, because they lie on different nodes; read the key, and write it in the other one"),
    ("debug module shutdown lolwut",
     "`jumpgate status`, /metrics and the tokens file are for operators"),
];

/// The alternative to a missing command of Redis.
pub fn alternative(name: &[u8]) -> Option<&'static str> {
    let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
    let is_named = |known: &str| known == name || known.ends_with('.') && name.starts_with(known);
    ALTERNATIVES.iter().find(|(names, _)| names.split(' ').any(is_named)).map(|(_, instead)| *instead)
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::KeySpace;
    use jumpgate_types::redis::Words;

    use super::*;

    #[test]
    fn commands_are_found_in_whatever_case_and_have_keys_where_they_say() {
        for spec in all() {
            assert_eq!(find(spec.name.to_uppercase().as_bytes()).map(|found| found.name), Some(spec.name));
            assert!(alternative(spec.name.as_bytes()).is_none(), "{} is there", spec.name);
        }
        assert!(find(b"psync").is_none() && find(b"").is_none() && find(b"get\0").is_none());
        assert!(alternative(b"PSYNC").is_some_and(|it| it.contains("replicate")) && alternative(b"foo").is_none());
        let keys = |line: &str| {
            let words: Words = line.split(' ').collect();
            let args = Args::of(&words, KeySpace::Main);
            find(args.get(0)).expect("a command").key_positions(args).ok().map(Vec::from_iter)
        };
        assert_eq!((keys("mset a 1 b 2"), keys("mset a 1 b")), (Some(vec![1, 3]), None));
        assert_eq!((keys("del a b"), keys("copy a b replace")), (Some(vec![1, 2]), Some(vec![1, 2])));
        assert_eq!((keys("eval x 1 a b"), keys("eval x 2 a"), keys("ping a")), (Some(vec![3]), None, Some(vec![])));
    }
}
