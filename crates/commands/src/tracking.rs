//! `CLIENT TRACKING`: its options, and which clients of a node have to hear that a key has changed.
//!
//! As in Redis, only a key's name counts, whichever database it is in.
//!
//! Replies and key events reach a node by different ways, so an event may arrive after a read that has seen its change. A read is
//! therefore *confirmed*: its node asks the primary [what is committed](committed_step), and waits for the events up to there.
//!
//! ```text
//! add ─▶ unconfirmed ─ confirm ─▶ confirmed ─ an event ─▶ removed
//!          ↺ an event
//! ```
//!
//! Invariant: only an event that is newer than a client's last read of a key removes its entry.

use std::collections::{BTreeMap, BTreeSet};

use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{Blob, Feature, Seq};
use jumpgate_types::redis::{Failure, Reply, Step, Words};

use crate::number;
use crate::spec::{Handler, NO_KEYS, READ, Spec, row};

/// This command isn't in the [table](crate::table), so neither clients nor scripts can call it.
#[rustfmt::skip]
static COMMITTED: Spec = row("jumpgate.committed", Feature::TrackingBarrier.level(), 1, READ, NO_KEYS, "", "", "", "",
    Handler::Draft(|_, draft| draft.committed().map(Reply::number)));

/// The most prefixes of one client. Each new one is compared with all others.
const PREFIXES_MAX: usize = 1000;

/// The options of `CLIENT TRACKING ON`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The id of the client that gets the invalidations.
    pub redirect: Option<u64>,
    /// With `BCAST`, the prefixes of the keys that it hears of. Otherwise it hears once of each key that it has read.
    pub prefixes: Option<Vec<Blob>>,
    /// `OPTIN`
    pub opt_in: bool,
    /// `OPTOUT`
    pub opt_out: bool,
    /// `NOLOOP`
    pub no_loop: bool,
}

impl Options {
    /// Parses the arguments after `CLIENT TRACKING`, for a client that may track with the `present` options. `None` for `OFF`.
    ///
    /// # Errors
    /// If the arguments are invalid, or conflict with the `present` options.
    pub fn parse(args: &[Blob], present: Option<&Self>) -> Result<Option<Self>, Failure> {
        let (switch, mut rest) = args.split_first().ok_or_else(|| Failure::wrong_arity("client|tracking"))?;
        let (mut new, mut prefixes) = (Self::default(), Vec::new());
        while let [word, after @ ..] = rest {
            rest = after;
            match (word.to_ascii_uppercase().as_slice(), after) {
                (b"BCAST", _) => new.prefixes = Some(Vec::new()),
                (b"OPTIN", _) => new.opt_in = true,
                (b"OPTOUT", _) => new.opt_out = true,
                (b"NOLOOP", _) => new.no_loop = true,
                (b"PREFIX", [prefix, after @ ..]) => {
                    prefixes.push(prefix.clone());
                    rest = after;
                }
                (b"REDIRECT", [_, ..]) if new.redirect.is_some() => {
                    return Err(Failure::generic("A client can only redirect to a single other client"));
                }
                (b"REDIRECT", [id, after @ ..]) => {
                    (new.redirect, rest) =
                        (Some(number::integer(id).ok_or_else(number::no_integer)?.cast_unsigned()), after);
                }
                _ => return Err(Failure::syntax()),
            }
        }
        match switch.to_ascii_uppercase().as_slice() {
            b"OFF" => Ok(None),
            b"ON" => new.check(present, !prefixes.is_empty()).and_then(|()| new.with(present, prefixes)).map(Some),
            _ => Err(Failure::syntax()),
        }
    }

    fn check(&self, present: Option<&Self>, has_prefixes: bool) -> Result<(), Failure> {
        const FIRST: &str = "before disabling tracking for this client, and then re-enabling it with a different mode.";
        let is_broadcast = self.prefixes.is_some();
        Err(Failure::generic(if has_prefixes && !is_broadcast {
            "PREFIX option requires BCAST mode to be enabled".to_owned()
        } else if present.is_some_and(|it| it.prefixes.is_some() != is_broadcast) {
            format!("You can't switch BCAST mode on/off {FIRST}")
        } else if is_broadcast && (self.opt_in || self.opt_out) {
            "OPTIN and OPTOUT are not compatible with BCAST".to_owned()
        } else if self.opt_in && self.opt_out {
            "You can't use OPTIN and OPTOUT at the same time".to_owned()
        } else if present.is_some_and(|it| it.opt_in && self.opt_out || it.opt_out && self.opt_in) {
            format!("You can't switch OPTIN/OPTOUT mode {FIRST}")
        } else {
            return Ok(());
        }))
    }

    /// With the prefixes that the client has, and the `new` ones. Without any, that is the empty one.
    fn with(mut self, present: Option<&Self>, mut new: Vec<Blob>) -> Result<Self, Failure> {
        let Some(all) = &mut self.prefixes else { return Ok(self) };
        *all = present.and_then(|it| it.prefixes.clone()).unwrap_or_default();
        if all.len() + new.len() > PREFIXES_MAX {
            return Err(Failure::generic(format!("a client has at most {PREFIXES_MAX} prefixes")));
        } else if new.is_empty() {
            all.clear();
            new.push(Blob::default());
        }
        for prefix in new {
            if let Some(other) = all.iter().find(|other| other.starts_with(&prefix) || prefix.starts_with(other)) {
                let [prefix, other] = [&prefix, other].map(|it| String::from_utf8_lossy(it));
                return Err(Failure::generic(format!(
                    "Prefix '{prefix:.64}' overlaps with an existing prefix '{other:.64}'. Prefixes for a single client must not overlap."
                )));
            }
            all.push(prefix);
        }
        Ok(self)
    }
}

/// The keys that clients have read, and the prefixes that they follow. Clients are numbers, and keys are hashes of their names.
#[derive(Debug, Default)]
pub struct TrackingTable {
    /// Whether the client's last read of the key is confirmed.
    by_key: BTreeMap<(u64, u64), bool>,
    by_client: BTreeSet<(u64, u64)>,
    prefixes: BTreeMap<Blob, BTreeSet<u64>>,
    /// The number of different keys in `by_key`.
    key_count: usize,
}

impl TrackingTable {
    /// About the memory for one key of one client.
    pub const KEY_BYTES: usize = 64;

    /// Notes that `client` is about to read `key`. Returns whether that is new.
    pub fn add(&mut self, client: u64, key: u64) -> bool {
        self.key_count += usize::from(!self.is_tracked(key));
        self.by_key.insert((key, client), false).is_none() && self.by_client.insert((client, key))
    }

    /// The number of different keys that clients have read.
    #[must_use]
    pub const fn key_count(&self) -> usize {
        self.key_count
    }

    fn is_tracked(&self, key: u64) -> bool {
        self.by_key.range((key, 0)..=(key, u64::MAX)).next().is_some()
    }

    /// Notes that all further events of `key` are newer than the last read of `client`.
    pub fn confirm(&mut self, client: u64, key: u64) {
        self.by_key.entry((key, client)).and_modify(|is_confirmed| *is_confirmed = true);
    }

    /// Whether `client` has an entry for `key`.
    #[must_use]
    pub fn has(&self, client: u64, key: u64) -> bool {
        self.by_key.contains_key(&(key, client))
    }

    /// Notes that `client` is told of an event of `key`. Returns whether that has removed its entry.
    pub fn on_told(&mut self, client: u64, key: u64) -> bool {
        // With the entry gone, this would leave a value in a cache for ever:
        // 1. A client reads the key, and the event of an earlier write arrives.
        // 2. Its library handles the invalidation, and then stores the reply.
        // 3. The key changes, and nobody tells the client.
        let is_confirmed = self.by_key.get(&(key, client)) == Some(&true);
        requires(Rule::OldEventsLeaveEntries, is_confirmed) && self.remove(client, key)
    }

    /// Returns whether `client` had read `key`.
    pub fn remove(&mut self, client: u64, key: u64) -> bool {
        let had_read = self.by_key.remove(&(key, client)).is_some() && self.by_client.remove(&(client, key));
        self.key_count -= usize::from(had_read && !self.is_tracked(key));
        had_read
    }

    /// Removes up to `count` keys of `client`. Returns whether it may have more.
    pub fn remove_some(&mut self, client: u64, count: usize) -> bool {
        let keys: Vec<u64> =
            self.by_client.range((client, 0)..=(client, u64::MAX)).take(count).map(|it| it.1).collect();
        keys.iter().for_each(|key| _ = self.remove(client, *key));
        keys.len() == count
    }

    /// Lets `client` follow these prefixes, or no longer.
    pub fn follow(&mut self, client: u64, prefixes: &[Blob], follows: bool) {
        for prefix in prefixes {
            let clients = self.prefixes.entry(prefix.clone()).or_default();
            _ = if follows { clients.insert(client) } else { clients.remove(&client) };
            if clients.is_empty() {
                self.prefixes.remove(prefix);
            }
        }
    }

    /// The clients that have read `key`, or follow a prefix of its `name`.
    #[must_use]
    pub fn concerned(&self, key: u64, name: &[u8]) -> Vec<u64> {
        let readers = self.by_key.range((key, 0)..=(key, u64::MAX)).map(|((_, client), _)| *client);
        let followers = self.prefixes.iter().filter(|(prefix, _)| name.starts_with(prefix)).flat_map(|it| it.1);
        readers.chain(followers.copied()).collect()
    }
}

/// The step that asks a primary for the number of its last committed effect. It needs level 5.
#[must_use]
pub fn committed_step() -> Step {
    Step::Call(Words::from_iter([COMMITTED.name]).into())
}

/// The number in the reply to a [`committed_step`]; `None` if that has failed.
#[must_use]
pub const fn committed_in(reply: &Reply) -> Option<Seq> {
    if let Reply::Number(seq) = reply { Some(Seq(seq.cast_unsigned())) } else { None }
}

/// The row of that step's command, if it has this name.
pub(crate) fn find(name: &[u8]) -> Option<&'static Spec> {
    (COMMITTED.name.as_bytes() == name).then_some(&COMMITTED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_event_after_the_confirmation_of_the_last_read_removes_an_entry() {
        let mut table = TrackingTable::default();
        assert!(table.add(1, 7));
        assert!(!table.on_told(1, 7));
        table.confirm(1, 7);
        assert!(!table.add(1, 7));
        assert!(!table.on_told(1, 7));
        table.confirm(1, 7);
        assert!(table.on_told(1, 7));
        table.confirm(1, 7);
        assert!(table.concerned(7, b"k").is_empty());
    }
}
