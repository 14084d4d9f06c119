//! What one node's gateway asks of all nodes' gateways, for an operator. Since level 6.
//!
//! The questions travel over the stream plane, which is authenticated. The asking gateway has checked the operator's
//! token.

use bincode::{Decode, Encode};

use super::{Database, MemoryOverride, NodeSettings};
use crate::base::Blob;

/// A question for every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum NodeQuestion {
    /// How the node's settings differ from its file.
    Settings,
    /// The same, after the node has read its file again.
    Reload,
    /// The same, after the node has taken these values.
    Override(MemoryOverride),
    /// The keys that the node's Redis clients name most often.
    BusiestKeys {
        /// `None` for the main key space.
        database: Option<Database>,
        /// How long the node counts.
        millis: u32,
    },
}

/// One node's answer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum NodeAnswer {
    /// To the questions about settings.
    Settings(Box<NodeSettings>),
    /// The names of keys, each with the number of its commands.
    BusiestKeys(Vec<(Blob, u64)>),
}

/// Why a node's answer is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// The node is down, or isn't in the cluster.
    Down,
    /// The cluster's level has no questions.
    LevelTooLow,
    /// The node was asked, but no answer came in time.
    Silent,
}

impl Unanswered {
    /// The reason, for an operator.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Down => "it is down",
            Self::LevelTooLow => "other nodes can ask it only after `jumpgate upgrade --finish`",
            Self::Silent => "it did not answer in time",
        }
    }
}
