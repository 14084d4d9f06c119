//! The slow hash of a password that a person has chosen: Argon2id, in the PHC string format.

use std::fmt;

use argon2::{ARGON2ID_IDENT, Argon2, Params, PasswordHasher as _, PasswordVerifier as _, Version};

/// The prefix of an Argon2 hash.
pub(super) const PREFIX: &str = "$argon2";
/// The highest costs that a node accepts: the memory of RFC 9106's second recommendation, and three times its passes.
const MEMORY_KIB_MAX: u32 = 64 << 10;
const PASSES_MAX: u32 = 9;

/// A hash that can be verified within the limits of memory and time.
#[derive(PartialEq, Eq)]
pub(super) struct PasswordHash(argon2::PasswordHash);

impl PasswordHash {
    /// The text of a new hash, with the library's default costs: 19 MiB and two passes.
    pub(super) fn text_of(password: &[u8], salt: [u8; 16]) -> Result<String, String> {
        let hash = Argon2::default().hash_password_with_salt(password, &salt);
        hash.map(|hash| hash.to_string()).map_err(|error| format!("the password can't be hashed: {error}"))
    }

    /// Parses a hash. The error quotes nothing of `text`, which may be a secret.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let is_whole = |hash: &argon2::PasswordHash| {
            let is_known = hash.algorithm == ARGON2ID_IDENT && hash.version == Some(Version::V0x13.into());
            is_known && hash.salt.is_some() && hash.hash.is_some()
        };
        let hash = argon2::PasswordHash::new(text).ok().filter(is_whole);
        match hash.and_then(|hash| Some((Params::try_from(&hash).ok()?, hash))) {
            Some((costs, hash)) if costs.m_cost() <= MEMORY_KIB_MAX && costs.t_cost() <= PASSES_MAX => Ok(Self(hash)),
            Some(_) => Err(format!("its hash costs too much; at most m={MEMORY_KIB_MAX},t={PASSES_MAX} is allowed")),
            None => Err("its third word is no whole hash of the form $argon2id$v=19$…; \
                `jumpgate token --password-stdin` makes one"
                .to_owned()),
        }
    }

    /// Whether it is the hash of `password`. This takes tens of milliseconds.
    pub(super) fn matches(&self, password: &[u8]) -> bool {
        Argon2::default().verify_password(password, &self.0).is_ok()
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a password")
    }
}
