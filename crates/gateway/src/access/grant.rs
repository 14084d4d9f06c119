//! Roles and permissions.

use std::fmt;
use std::sync::Arc;

use jumpgate_types::redis::Access;
use thiserror::Error;

use super::Reach;

/// The role of a token. Each role includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Reads values, listings, the feed and the cluster's state.
    Read,
    /// Also changes values.
    Write,
    /// Also operates the cluster.
    Admin,
}

impl Role {
    /// All roles, the smallest first.
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Admin];

    /// The role's name in the tokens file.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl std::str::FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|role| role.name() == text);
        found.ok_or_else(|| format!("{text:?} is no role; write read, write or admin"))
    }
}

/// One token of the file. Its debug output has no hash.
#[derive(PartialEq, Eq)]
pub(super) struct Token {
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) reach: Reach,
    /// Empty if the token reaches every key.
    pub(super) prefixes: Vec<Vec<u8>>,
    /// The token's hash. For a password it is derived from the slow hash, so that no token can match it.
    pub(super) hash: blake3::Hash,
}

impl Token {
    fn reaches(&self, key: &[u8]) -> bool {
        self.prefixes.is_empty() || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({}, {} prefixes)", self.name, self.role, self.prefixes.len())
    }
}

/// The permissions of one client: those of its token, or all if there are no tokens. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Grant(pub(super) Permissions);

#[derive(Clone, Debug)]
pub(super) enum Permissions {
    Nothing,
    Everything,
    Token(Arc<Token>),
}

/// Why a client's permissions don't suffice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Denied {
    /// The role is too small.
    #[error("this needs a token with the role {needed}; this one has {held}")]
    Role {
        /// The required role.
        needed: Role,
        /// The token's role.
        held: Role,
    },
    /// The client showed no token.
    #[error("this needs a token")]
    NoToken,
    /// The token is limited to other prefixes.
    #[error("this token is limited to keys with other prefixes")]
    Prefix,
}

impl Grant {
    /// No permissions, for routes that need no token.
    #[must_use]
    pub fn none() -> Self {
        Self(Permissions::Nothing)
    }

    /// Checks the role. For requests about keys use [`Grant::may_key`] or [`Grant::may_below`].
    ///
    /// # Errors
    /// If the role is too small.
    pub fn may(&self, needed: Role) -> Result<(), Denied> {
        match &self.0 {
            Permissions::Everything => Ok(()),
            Permissions::Token(token) if token.role >= needed => Ok(()),
            Permissions::Token(token) => Err(Denied::Role { needed, held: token.role }),
            Permissions::Nothing => Err(Denied::NoToken),
        }
    }

    /// Checks the role and one key, or the path of one file.
    ///
    /// # Errors
    /// If the token doesn't allow it.
    pub fn may_key(&self, needed: Role, key: &[u8]) -> Result<(), Denied> {
        self.may(needed)?;
        match &self.0 {
            Permissions::Token(token) if !token.reaches(key) => Err(Denied::Prefix),
            _ => Ok(()),
        }
    }

    /// Checks the role and every key that begins with `prefix`. A listing of more keys than the token reaches is
    /// denied, not shortened.
    ///
    /// # Errors
    /// If the token doesn't allow it.
    pub fn may_below(&self, needed: Role, prefix: &[u8]) -> Result<(), Denied> {
        // If the token reaches `prefix` itself, it reaches every key below it. If not, some key below it is out of
        // reach.
        self.may_key(needed, prefix)
    }

    /// Checks the role, and whether the token reaches any key that could begin with `prefix`.
    ///
    /// # Errors
    /// If the token doesn't allow it.
    pub fn may_some_below(&self, needed: Role, prefix: &[u8]) -> Result<(), Denied> {
        match &self.0 {
            Permissions::Token(token) if token.prefixes.iter().any(|reached| reached.starts_with(prefix)) => {
                self.may(needed)
            }
            _ => self.may_below(needed, prefix),
        }
    }

    /// The key spaces that the client reaches. The checks of keys look only at names, so callers check this, too.
    #[inline]
    pub(crate) fn reach(&self) -> Reach {
        match &self.0 {
            Permissions::Everything => Reach::EVERYTHING,
            Permissions::Token(token) => token.reach,
            Permissions::Nothing => Reach::NOTHING,
        }
    }

    /// Checks that the client may empty a database that it reaches. A token with the role `write` may if it has databases of its own.
    pub(crate) fn may_flush(&self) -> Result<(), Denied> {
        self.may_below(if self.reach() == Reach::EVERYTHING { Role::Admin } else { Role::Write }, b"")
    }

    /// These permissions in the form that travels with a run to the primary.
    #[must_use]
    pub fn to_access(&self) -> Access {
        let prefixes = match &self.0 {
            Permissions::Token(token) => token.prefixes.iter().map(|prefix| prefix.as_slice().into()).collect(),
            _ => Vec::new(),
        };
        Access {
            may_write: self.may(Role::Write).is_ok(),
            may_flush: self.may_flush().is_ok(),
            prefixes,
            ..Access::ALL
        }
    }

    /// Whether both come from the same token.
    pub(crate) fn has_token_of(&self, other: &Self) -> bool {
        matches!((&self.0, &other.0), (Permissions::Token(one), Permissions::Token(other)) if one.hash == other.hash)
    }

    /// Whether both come from the same token, or both from open access.
    pub(crate) fn is_same_as(&self, other: &Self) -> bool {
        self.has_token_of(other) || matches!((&self.0, &other.0), (Permissions::Everything, Permissions::Everything))
    }

    /// The token's name in the file; `None` without a token.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        match &self.0 {
            Permissions::Token(token) => Some(&token.name),
            _ => None,
        }
    }
}
