//! Why bytes were refused.

use thiserror::Error;

/// Why bytes were refused or could not be encoded. Receivers drop datagrams and close connections with invalid
/// frames, and count them by [`CodecError::reason`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CodecError {
    /// It is shorter than its header, or than the length in its header.
    #[error("{bytes} bytes are too few: {bytes_min} were expected")]
    TooShort {
        /// Its length.
        bytes: usize,
        /// The shortest possible length.
        bytes_min: usize,
    },
    /// It doesn't begin with the four bytes of this protocol.
    #[error("this is not jumpgate's protocol")]
    BadMagic,
    /// It has another version of the format, or an unknown flag.
    #[error("format version {version} with flags {flags:#04x} is not supported")]
    OtherVersion {
        /// Its version.
        version: u8,
        /// Its flags.
        flags: u8,
    },
    /// A bit was flipped.
    #[error("the checksum does not match")]
    BadChecksum,
    /// It has no keyed code, and this node requires one.
    #[error("it has no keyed code, and this node requires one")]
    Unauthenticated,
    /// Its keyed code fits none of this node's secrets.
    #[error("it was not signed with a secret of this node")]
    BadCode,
    /// It has a keyed code, and this node has no secret.
    #[error("it was signed with a secret, and this node has none")]
    NoSecret,
    /// It begins a connection to another slot.
    #[error("it is meant for another node")]
    OtherSlot,
    /// It comes from another slot than the one that dialed, or a node dialed itself.
    #[error("it doesn't come from the node that dialed")]
    OtherSender,
    /// Its cluster has another name.
    #[error("it comes from a cluster of another name")]
    OtherCluster,
    /// It is too long.
    #[error("it is larger than {bytes_max} bytes")]
    TooLarge {
        /// The limit.
        bytes_max: usize,
    },
    /// It has bytes after its end.
    #[error("bytes are left over after its end")]
    TrailingBytes,
    /// The header is valid, but the payload doesn't fit its type.
    #[error("malformed: {0}")]
    Malformed(&'static str),
    /// The value has no encoding.
    #[error("the value can't be encoded")]
    Unencodable,
}

impl CodecError {
    /// The reason as a label of metrics, the same for all errors of a kind.
    #[must_use]
    pub const fn reason(&self) -> &'static str {
        match self {
            Self::TooShort { .. } => "too_short",
            Self::BadMagic => "bad_magic",
            Self::OtherVersion { .. } => "other_version",
            Self::BadChecksum => "bad_checksum",
            Self::Unauthenticated => "unauthenticated",
            Self::BadCode => "bad_code",
            Self::NoSecret => "no_secret",
            Self::OtherSlot => "other_slot",
            Self::OtherSender => "other_sender",
            Self::OtherCluster => "other_cluster",
            Self::TooLarge { .. } => "too_large",
            Self::TrailingBytes => "trailing_bytes",
            Self::Malformed(_) => "malformed",
            Self::Unencodable => "unencodable",
        }
    }
}
