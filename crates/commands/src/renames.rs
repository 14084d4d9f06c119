//! The names that Redis' setting `rename-command` has given to commands, and taken from them.
//!
//! Only clients and scripts use the new names. A command gets its own name back before it is parsed.

use std::collections::BTreeMap;
use std::fmt;

use bincode::{Decode, Encode};
use jumpgate_types::api::json::{from_base64, to_base64};
use jumpgate_types::codec;
use jumpgate_types::redis::Words;

use crate::args::Args;

/// Each name whose meaning has changed, with the command that it names now. Both are in lower case.
#[derive(Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Renames(BTreeMap<String, Option<String>>);

/// What the name of a command means.
#[derive(Debug, PartialEq, Eq)]
pub enum Resolved {
    /// It has its usual meaning.
    Usual,
    /// It names no command any more.
    Removed,
    /// It is a new name. This is the same command under its own name.
    Renamed(Words),
}

impl Renames {
    /// The variable by which a server tells its import the names in its append-only file.
    pub const VARIABLE: &str = "JUMPGATE_RENAMED_COMMANDS";

    /// The value of that variable.
    #[must_use]
    pub fn to_variable(&self) -> String {
        let mut bytes = Vec::new();
        codec::encode_into(self, &mut bytes).map(|()| to_base64(&bytes)).unwrap_or_default()
    }

    /// Reads what [`Self::to_variable`] has written.
    #[must_use]
    pub fn of_variable(value: &str) -> Option<Self> {
        codec::decode(&from_base64(value).ok()?).ok()
    }

    /// Whether all commands have their own names.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Gives the command that is called `old` the name `new`, or no name if that is empty. `is_command` knows the usual names.
    ///
    /// # Errors
    /// If `old` names no command, or `new` names one.
    pub fn rename(&mut self, old: &str, new: &str, is_command: fn(&str) -> bool) -> Result<(), &'static str> {
        let [old, new] = [old, new].map(str::to_ascii_lowercase);
        let named = |name: &String| self.0.get(name).cloned().unwrap_or_else(|| is_command(name).then(|| name.clone()));
        let command = named(&old).ok_or("there is no such command")?;
        if new != old && named(&new).is_some() {
            return Err("another command has the new name");
        }
        self.0.insert(old, None);
        if !new.is_empty() {
            self.0.insert(new, Some(command));
        }
        Ok(())
    }

    /// What the first of `args` means.
    #[must_use]
    pub fn resolve(&self, args: Args<'_>) -> Resolved {
        match self.0.iter().find(|(name, _)| args.is(0, name)) {
            None => Resolved::Usual,
            Some((_, None)) => Resolved::Removed,
            Some((_, Some(own))) => Resolved::Renamed([own.as_bytes()].into_iter().chain(args.iter_from(1)).collect()),
        }
    }
}

/// A new name is often a secret.
impl fmt::Debug for Renames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Renames({})", self.0.len())
    }
}
