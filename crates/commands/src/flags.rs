//! The flags of a command, as bits. Code that treats some commands differently asks for a flag, never for a name.

/// A set of flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandFlags(u64);

/// The flags that `COMMAND INFO` shows, in its order. The position of a name is its bit.
const NAMES: [&str; 11] = [
    "write",
    "readonly",
    "denyoom",
    "admin",
    "pubsub",
    "noscript",
    "blocking",
    "loading",
    "stale",
    "fast",
    "movablekeys",
];

impl CommandFlags {
    /// The command may change a key.
    pub const WRITE: Self = Self::parse("write");
    /// The command may need more memory, so a full node refuses it.
    pub const DENYOOM: Self = Self::parse("denyoom");
    /// The command is for operators.
    pub const ADMIN: Self = Self::parse("admin");
    /// Scripts may not call the command.
    pub const NOSCRIPT: Self = Self::parse("noscript");
    /// The command works while the data is loaded.
    pub const LOADING: Self = Self::parse("loading");

    /// The command sends a message to the channel in its second argument.
    pub const PUBLISHES: Self = Self::hidden(0);
    /// A subscriber may send the command in RESP2.
    pub const ALLOW_SUBSCRIBED: Self = Self::hidden(1);
    /// `MONITOR` leaves the command out, although it isn't [`Self::ADMIN`].
    pub const SKIP_MONITOR: Self = Self::hidden(2);
    /// A transaction never queues the command, not even as an error.
    pub const NEVER_QUEUED: Self = Self::hidden(3);
    /// The command's argument names the database for later commands.
    pub const SELECTS_DATABASE: Self = Self::hidden(4);
    /// The command empties the selected database, and no other.
    pub const FLUSHES_DATABASE: Self = Self::hidden(5);
    /// A client that has sent the command gets no more redirections.
    pub const ENDS_REDIRECTS: Self = Self::hidden(6);
    /// Without options, the command only reads.
    pub const READS_WITHOUT_OPTIONS: Self = Self::hidden(7);
    /// Without options, the command's reply is a status, and has no value.
    pub const STATUS_WITHOUT_OPTIONS: Self = Self::hidden(8);
    /// With one key, the command is `SETNX`.
    pub const SETNX_FOR_ONE_KEY: Self = Self::hidden(9);
    /// The command copies its first key to its second, which may have another hash slot.
    pub const COPIES: Self = Self::hidden(10);
    /// The command names its script by the digest.
    pub const BY_DIGEST: Self = Self::hidden(11);
    /// The reply has the popped members in a nested list.
    pub const POPS_MANY: Self = Self::hidden(12);
    /// The command blocks only with the option `BLOCK`, which scripts may not give.
    pub const BLOCK_OPTION: Self = Self::hidden(13);
    /// The command stops waiting when its key is deleted.
    pub const UNBLOCKS_ON_DELETE: Self = Self::hidden(14);
    /// A Sentinel has the command, too.
    pub const SENTINEL: Self = Self::hidden(15);
    /// Each of its arguments may be a password.
    pub const SECRET_ARGUMENTS: Self = Self::hidden(16);
    /// Its option `AUTH` has a password.
    pub const SECRET_OPTION: Self = Self::hidden(17);
    /// The command takes names and values of settings, some of which are passwords.
    pub const SECRET_SETTINGS: Self = Self::hidden(18);
    /// The command names a function in place of a script.
    pub const CALLS_FUNCTION: Self = Self::hidden(19);
    /// Its subcommand `STATS` describes the client's own node.
    pub const STATS_OF_NODE: Self = Self::hidden(20);
    /// All its arguments are keys, and its reply is their strings.
    pub const RETURNS_STRINGS: Self = Self::hidden(21);
    /// The command ends a transaction, even if it is refused.
    pub const ENDS_TRANSACTION: Self = Self::hidden(22);

    /// A flag that `COMMAND INFO` doesn't show.
    const fn hidden(nth: usize) -> Self {
        Self(1 << (NAMES.len() + nth))
    }

    /// Redis' flags, separated by spaces. Rows are constants, so a flag that is unknown or out of order doesn't compile.
    pub(crate) const fn parse(text: &str) -> Self {
        let (mut rest, mut bits, mut nth) = (text.as_bytes(), 0, 0);
        while nth < NAMES.len() {
            if let Some((word, after)) = rest.split_at_checked(NAMES[nth].len())
                && word.eq_ignore_ascii_case(NAMES[nth].as_bytes())
                && let [b' ', after @ ..] | after @ [] = after
            {
                (rest, bits) = (after, bits | 1 << nth);
            }
            nth += 1;
        }
        assert!(rest.is_empty(), "a flag is unknown or out of order");
        Self(bits)
    }

    /// The flags of both sets.
    #[must_use]
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether the sets have a flag in common.
    #[must_use]
    pub const fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }

    /// What `COMMAND INFO` shows of them.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        NAMES.into_iter().enumerate().filter_map(move |(nth, name)| self.intersects(Self(1 << nth)).then_some(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_flags_of_redis_are_shown_and_in_their_order() {
        for text in ["", "readonly", "write denyoom fast", "admin noscript loading stale", &NAMES.join(" ")] {
            let flags = CommandFlags::parse(text).union(CommandFlags::PUBLISHES);
            assert_eq!(flags.names().collect::<Vec<_>>().join(" "), text);
        }
    }

    #[test]
    #[should_panic = "out of order"]
    fn flags_in_another_order_are_refused() {
        CommandFlags::parse("fast write");
    }
}
