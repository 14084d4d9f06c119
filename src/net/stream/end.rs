//! The reasons why a connection between nodes ends.

use std::io;

use jumpgate_types::codec::CodecError;
use thiserror::Error;

/// Why a connection ended.
#[derive(Debug, Error)]
pub(in crate::net) enum End {
    /// The peer closed it between two frames.
    #[error("the peer closed it")]
    Closed,
    /// The peer closed it within a frame or a long message: it died or gave up.
    #[error("the peer closed it within a frame")]
    CutOff,
    /// The connection broke.
    #[error("it broke: {0}")]
    Broken(io::Error),
    /// The peer sent an invalid frame.
    #[error("refused: {0}")]
    Refused(CodecError),
    /// The first header didn't arrive in time.
    #[error("no frame came in time")]
    NoFirstFrame,
    /// The peer didn't authenticate in time.
    #[error("the peer did not authenticate in time")]
    NoProof,
    /// The connection was unauthenticated, and a newer one needed its place.
    #[error("it was unauthenticated, and another connection needed its place")]
    Displaced,
    /// The peer's credentials aren't valid, or no longer.
    #[error("{words}")]
    Untrusted {
        /// The reason as a label of metrics.
        reason: &'static str,
        /// The reason in a sentence.
        words: String,
    },
    /// The peer refused this node's credentials.
    #[error("the peer refused it: {0}")]
    RefusedByPeer(String),
    /// The connection's secret was removed.
    #[error("its secret is no longer valid")]
    SecretRemoved,
    /// Too many peers are connected.
    #[error("too many connections are open already")]
    OverCap,
    /// An incomplete frame made no progress.
    #[error("a frame stood still for too long")]
    HalfFrame,
}

impl End {
    /// The reason as a label of metrics, if the peer is responsible.
    pub(in crate::net) const fn rejection(&self) -> Option<&'static str> {
        match self {
            Self::Closed | Self::CutOff | Self::Broken(_) | Self::RefusedByPeer(_) | Self::OverCap => None,
            Self::Refused(error) => Some(error.reason()),
            Self::Untrusted { reason, .. } => Some(reason),
            Self::NoFirstFrame => Some("no_first_frame"),
            Self::NoProof => Some("no_proof"),
            Self::Displaced => Some("displaced"),
            Self::SecretRemoved => Some("secret_removed"),
            Self::HalfFrame => Some("half_frame"),
        }
    }
}
