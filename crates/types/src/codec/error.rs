//! [`CodecError`]: why a datagram, frame or message was refused.

use thiserror::Error;

/// Why bytes were refused or could not be encoded. Receivers drop datagrams and close connections with invalid
/// frames, and count them by [`CodecError::reason`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum CodecError {
    /// The input is shorter than its header, or than the length in its header.
    #[error("{bytes} bytes are too few: {bytes_min} were expected")]
    TooShort {
        /// The input's length.
        bytes: usize,
        /// The shortest possible length.
        bytes_min: usize,
    },
    /// The input doesn't begin with the four bytes of this protocol.
    #[error("this is not jumpgate's protocol")]
    BadMagic,
    /// The input has another version of the format, or an unknown flag.
    #[error("format version {version} with flags {flags:#04x} is not supported")]
    OtherVersion {
        /// The input's version.
        version: u8,
        /// The input's flags.
        flags: u8,
    },
    /// The checksum doesn't match.
    #[error("the checksum does not match")]
    BadChecksum,
    /// The input has no keyed code, and this node requires one.
    #[error("it has no keyed code, and this node requires one")]
    Unauthenticated,
    /// The keyed code fits none of this node's secrets.
    #[error("it was not signed with a secret of this node")]
    BadCode,
    /// The input has a keyed code, and this node has no secret.
    #[error("it was signed with a secret, and this node has none")]
    NoSecret,
    /// The connection is meant for another slot.
    #[error("it is meant for another node")]
    OtherSlot,
    /// The frame comes from another slot than the one that dialed, or a node dialed itself.
    #[error("it doesn't come from the node that dialed")]
    OtherSender,
    /// The sender's cluster has another name.
    #[error("it comes from a cluster of another name")]
    OtherCluster,
    /// The input or the encoding is too long.
    #[error("it is larger than {bytes_max} bytes")]
    TooLarge {
        /// The limit.
        bytes_max: usize,
    },
    /// The input has bytes after its end.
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
