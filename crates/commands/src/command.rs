//! A command as a gateway sees it: checked, with its keys, and ready to be sent to a primary.

use std::collections::BTreeSet;

use jumpgate_types::api::{Key, KeySpace};
use jumpgate_types::base::{Level, hash_slot};
use jumpgate_types::redis::{Call, ErrorCode, Failure, Words};
use smallvec::SmallVec;

use crate::args::Args;
use crate::flags::CommandFlags;
pub use crate::spec::{ANSWER_BYTES_MAX, Fold};
use crate::spec::{ConnectionCommand, Handler, KeyspaceCommand, LocalCommand, SessionCommand, Spec, TWO, Wants};
use crate::{pubsub, table};

/// A known command with the right number of arguments.
#[derive(Debug)]
pub enum Command {
    /// A command on keys.
    Data(DataCommand),
    /// A command that the node answers itself.
    Local(LocalCommand),
    /// A command that changes the session.
    Session(SessionCommand),
}

/// A command on keys. The primary parses its words; below level 3 the gateway does.
#[derive(Clone, Debug)]
pub struct DataCommand {
    /// Its row.
    pub spec: &'static Spec,
    /// Its words. The caller adds the script that they name.
    pub call: Call,
    /// The keys that it names.
    pub keys: SmallVec<[Key; 1]>,
    /// Their key space.
    pub space: KeySpace,
}

/// The error for a command that has no row.
#[must_use]
pub fn unknown(name: &[u8]) -> Failure {
    let shown = String::from_utf8_lossy(&name[..name.len().min(64)]).into_owned();
    // Libraries compare the first two words.
    Failure::generic(match table::alternative(name) {
        Some(instead) => format!("unknown command '{shown}': {instead}"),
        None => format!("unknown command '{shown}'; COMMAND LIST has the known ones"),
    })
}

/// Parses a command with the row `spec`.
///
/// # Errors
/// If the number of arguments or a key is invalid. For a command without keys, if any argument is.
#[inline(always)]
pub fn parse(spec: &'static Spec, args: Args<'_>) -> Result<Command, Failure> {
    if !spec.takes(args.count()) {
        return Err(Failure::wrong_arity(spec.name));
    }
    match spec.handler {
        Handler::Connection(parse) => Ok(match parse(args)? {
            ConnectionCommand::Local(command) => Command::Local(command),
            ConnectionCommand::Session(command) => Command::Session(command),
        }),
        _ if spec.has(CommandFlags::STATS_OF_NODE) && args.count() == 2 && args.is(1, "stats") => {
            Ok(Command::Local(LocalCommand::MemoryStats))
        }
        _ => DataCommand::new(spec, args).map(Command::Data),
    }
}

fn keys_of(spec: &Spec, args: Args<'_>) -> Result<SmallVec<[Key; 1]>, Failure> {
    spec.key_positions(args)?.map(|nth| args.key(nth)).collect()
}

impl DataCommand {
    /// A command with the row `spec`. The caller has checked the number of arguments.
    ///
    /// # Errors
    /// If a key is invalid.
    #[inline(always)]
    pub fn new(spec: &'static Spec, args: Args<'_>) -> Result<Self, Failure> {
        let keys = match spec.has_one_key(args) {
            true => SmallVec::from_buf([args.key(1)?]),
            false => keys_of(spec, args)?,
        };
        Ok(Self { spec, call: args.to_words().into(), keys, space: args.space })
    }

    /// The command that `call` was taken from.
    #[must_use]
    pub fn of_call(call: &Call, space: KeySpace) -> Option<Self> {
        let args = Args::of(&call.words, space);
        Some(Self { call: call.clone(), ..Self::new(table::find(args.get(0))?, args).ok()? })
    }

    /// Its name and arguments.
    #[must_use]
    pub fn args(&self) -> Args<'_> {
        Args::of(&self.call.words, self.space)
    }

    /// Whether the command can't change a key.
    #[must_use]
    #[inline]
    pub fn is_read(&self) -> bool {
        !self.spec.is_write()
            || self.spec.has(CommandFlags::READS_WITHOUT_OPTIONS) && self.call.words.ranges().len() == 2
    }

    /// For a `PUBLISH`, a key of the partition that orders the message. In a transaction with keys, the partition of those keys does.
    #[must_use]
    pub fn channel_key(&self, level: Level) -> Option<Key> {
        let route = || pubsub::route(self.space, self.args().get(1), self.args().is(0, "spublish"), level);
        if self.keys.is_empty() && self.spec.publishes() { route() } else { None }
    }

    /// Whether the command calls a script.
    #[must_use]
    pub const fn is_script(&self) -> bool {
        matches!(self.spec.handler, Handler::Script)
    }

    /// The parsed form, if it concerns all keys.
    #[must_use]
    #[inline]
    pub fn on_keyspace(&self) -> Option<Result<KeyspaceCommand, Failure>> {
        if let Handler::Keyspace(parse) = self.spec.handler { Some(parse(self.args())) } else { None }
    }

    /// What the command waits for. `None` if it never waits, or has a wrong argument.
    #[must_use]
    #[inline]
    pub fn wants(&self) -> Option<Wants> {
        self.spec.wants.and_then(|wants| wants(self.args()))
    }

    /// The keys that the command waits for, if it [wants](Self::wants) something.
    #[must_use]
    pub fn awaited_keys(&self) -> &[Key] {
        // The second key of a move is its destination.
        if self.spec.keys == TWO { &self.keys[..1] } else { &self.keys }
    }

    /// Checks the arguments, as far as that needs no data.
    ///
    /// # Errors
    /// If one is invalid.
    pub fn check(&self) -> Result<(), Failure> {
        match self.spec.handler {
            Handler::Edit(parse) => parse(self.args())?.check(),
            Handler::Keyspace(parse) => parse(self.args()).map(drop),
            _ => Ok(()),
        }
    }

    /// The same work as one command for each key, and how their replies are combined. `None` if its keys belong together.
    #[must_use]
    pub fn split(&self) -> Option<(Fold, impl Iterator<Item = Self>)> {
        let Handler::Each(fold, _) = self.spec.handler else { return None };
        let args = self.args();
        let width = usize::from(self.spec.keys[2].unsigned_abs());
        // A lone `GET` or `SET` takes a faster path through a node.
        let spec = match fold {
            Fold::List => table::find(b"get")?,
            Fold::Ok => table::find(b"set")?,
            Fold::Sum => self.spec,
        };
        let part = move |(key, nth): (&Key, usize)| {
            let words: Words = [spec.name.as_bytes()].into_iter().chain(args.iter_from(nth).take(width)).collect();
            Self { spec, call: words.into(), keys: [key.clone()].into(), space: self.space }
        };
        Some((fold, self.keys.iter().zip((1..).step_by(width)).map(part)))
    }
}

/// Whether these keys can change together: they are in one database, or have one hash slot. In a cluster without hash slots,
/// each key of the main key space stands alone.
///
/// # Errors
/// With [`ErrorCode::CrossSlot`].
pub fn check_slots<'a>(has_slots: bool, keys: impl IntoIterator<Item = &'a Key>) -> Result<(), Failure> {
    let keys: BTreeSet<&Key> = keys.into_iter().filter(|key| key.space() == KeySpace::Main).collect();
    let slots: BTreeSet<u16> = keys.iter().map(|key| hash_slot(key.name())).collect();
    let why = match (keys.len(), slots.len(), has_slots) {
        (0 | 1, ..) | (_, 1, true) => return Ok(()),
        (.., false) => "keys can't change together in a cluster that was founded by 0.1.0",
        _ => "Keys in request don't hash to the same slot; those with the same {tag} do",
    };
    Err(Failure::new(
        ErrorCode::CrossSlot,
        format!("{why}. At the port of `redis_standalone`, any keys change together"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(line: &str) -> DataCommand {
        DataCommand::of_call(&line.split(' ').collect::<Words>().into(), KeySpace::Main).expect("a command")
    }

    #[test]
    fn only_keys_of_one_slot_change_together() {
        let check = |has_slots, line| check_slots(has_slots, &command(line).keys).is_ok();
        assert!(check(true, "del {t}a {t}b t") && check(false, "del a a a"));
        assert!(!check(true, "del {t}a {t}b a") && !check(false, "del {t}a {t}b t"));
    }

    #[test]
    fn a_command_on_independent_keys_is_split_into_one_for_each() {
        let parts = |line| command(line).split().map(|(_, parts)| parts.map(|part| part.call).collect::<Vec<_>>());
        let calls = |lines: [&str; 2]| Some(lines.map(|line| command(line).call).into());
        assert_eq!(parts("MSET a 1 b 2"), calls(["set a 1", "set b 2"]));
        assert_eq!(parts("unlink a b"), calls(["unlink a", "unlink b"]));
        assert_eq!(parts("msetnx a 1 b 2"), None);
    }
}
