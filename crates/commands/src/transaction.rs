//! Commands on several keys that change together. As in Redis Cluster, their keys must have the same hash slot.

use std::collections::BTreeSet;

use jumpgate_types::api::Key;
use jumpgate_types::base::{Blob, hash_slot};
use jumpgate_types::redis::{ErrorCode, Failure};

use crate::edit::Edit;

/// What is done wholly or not at all: one command, a script, or the commands between `MULTI` and `EXEC`.
#[derive(Clone, Debug, PartialEq)]
pub enum Transaction {
    /// `MSETNX`
    CreateAll(Vec<(Key, Blob)>),
    /// `RENAME` and `RENAMENX`
    Rename(Transfer),
    /// `COPY`
    Copy(Transfer),
    /// A command on one key.
    One(Key, Edit),
    /// `EVAL` and its variants.
    Script(Script),
    /// The steps of `EXEC`.
    Commands(Vec<Self>),
}

/// The arguments of `RENAME` or `COPY`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transfer {
    /// The source.
    pub from: Key,
    /// The destination, which is another key.
    pub to: Key,
    /// Whether the destination may exist.
    pub replaces: bool,
}

/// A call of a Lua script.
#[derive(Clone, Debug, PartialEq)]
pub struct Script {
    /// The script to run.
    pub source: Source,
    /// `KEYS`. It may use no others.
    pub keys: Vec<Key>,
    /// `ARGV`
    pub arguments: Vec<Blob>,
    /// Whether it may only read.
    pub is_read: bool,
}

/// How a client names a script.
#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// Lua source code.
    Text(Blob),
    /// The SHA-1 digest of a known script, in hexadecimal digits.
    Digest(String),
}

impl Transaction {
    /// The keys that it uses.
    #[must_use]
    pub fn keys(&self) -> BTreeSet<&Key> {
        match self {
            Self::CreateAll(pairs) => pairs.iter().map(|(key, _)| key).collect(),
            Self::Rename(Transfer { from, to, .. }) | Self::Copy(Transfer { from, to, .. }) => [from, to].into(),
            Self::One(key, _) => [key].into(),
            Self::Script(script) => script.keys.iter().collect(),
            Self::Commands(steps) => steps.iter().flat_map(Self::keys).collect(),
        }
    }

    /// Whether it can't change anything.
    #[must_use]
    pub fn is_read(&self) -> bool {
        match self {
            Self::One(_, edit) => edit.is_read(),
            Self::Script(script) => script.is_read,
            Self::Commands(steps) => steps.iter().all(Self::is_read),
            Self::CreateAll(_) | Self::Rename(_) | Self::Copy(_) => false,
        }
    }
}

/// The edits of `key`, if these steps use no other key.
#[must_use]
pub fn edits_of(key: &Key, steps: &[Transaction]) -> Option<Vec<Edit>> {
    let edit = |step: &Transaction| match step {
        Transaction::One(other, edit) if other == key => Some(edit.clone()),
        _ => None,
    };
    steps.iter().map(edit).collect()
}

/// Refuses keys that can't change together: those with different hash slots, and all in a cluster without such slots.
///
/// # Errors
/// With [`ErrorCode::CrossSlot`].
pub fn check_slots(has_slots: bool, keys: &BTreeSet<&Key>) -> Result<(), Failure> {
    let slots: BTreeSet<u16> = keys.iter().map(|key| hash_slot(key.as_bytes())).collect();
    match (keys.len(), slots.len(), has_slots) {
        (0 | 1, ..) | (_, 1, true) => Ok(()),
        (.., false) => Err(cross_slot("keys can't change together in a cluster that was founded by 0.1.0")),
        _ => Err(cross_slot("Keys in request don't hash to the same slot; those with the same {tag} do")),
    }
}

fn cross_slot(detail: &'static str) -> Failure {
    Failure::new(ErrorCode::CrossSlot, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Key {
        text.parse().expect("a key")
    }

    #[test]
    fn only_keys_of_one_slot_change_together() {
        let check = |has_slots, names: [&str; 3]| check_slots(has_slots, &names.map(key).iter().collect()).is_ok();
        assert!(check(true, ["{t}a", "{t}b", "t"]) && check(false, ["a", "a", "a"]));
        assert!(!check(true, ["{t}a", "{t}b", "a"]) && !check(true, ["a", "{t}b", "{t}a"]));
        assert!(!check(false, ["{t}a", "{t}b", "t"]));
    }
}
