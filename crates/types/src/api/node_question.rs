//! What one node's gateway asks of other nodes' gateways. Since level 6.
//!
//! The questions travel over the stream plane, which is authenticated. The asking gateway has checked its client's
//! token.

use bincode::{Decode, Encode};

use super::{
    Database, MemoryOverride, NodeSettings, Override, OverrideStamp, RedisAnswer, RedisQuestion, SettingValue,
    SyncedSpaces,
};
use crate::base::{Blob, Feature};

/// A question for a node.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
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
    /// Which writes wait for disks at the node.
    SyncedSpaces,
    /// About its Redis clients or scripts.
    Redis(Box<RedisQuestion>),
    /// Like [`Self::Settings`], after the node has taken these values of one `CONFIG SET`.
    Set(Vec<SettingValue>, OverrideStamp),
    /// The latest override of each setting.
    Overrides,
}

impl NodeQuestion {
    /// What a cluster needs before its nodes can be asked this.
    #[must_use]
    pub const fn feature(&self) -> Feature {
        match self {
            Self::Settings | Self::Reload | Self::Override(_) | Self::BusiestKeys { .. } => Feature::NodeQuestions,
            Self::SyncedSpaces => Feature::SyncQuestion,
            Self::Redis(_) | Self::Set(..) | Self::Overrides => Feature::OneServer,
        }
    }
}

/// One node's answer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum NodeAnswer {
    /// To the questions about settings.
    Settings(Box<NodeSettings>),
    /// The names of keys, each with the number of its commands.
    BusiestKeys(Vec<(Blob, u64)>),
    /// Which writes wait for disks at the node.
    SyncedSpaces {
        /// The key spaces of those writes.
        spaces: SyncedSpaces,
        /// Whether the node has `accept_loss_up_to`. As the leader, it may then give up writes that others have synced.
        accepts_loss: bool,
    },
    /// To a question about Redis clients or scripts.
    Redis(Box<RedisAnswer>),
    /// The latest override of each setting.
    Overrides(Vec<Override>),
}

impl NodeAnswer {
    /// What a cluster needs before its nodes can answer this.
    #[must_use]
    pub const fn feature(&self) -> Feature {
        match self {
            Self::Settings(_) | Self::BusiestKeys(_) => Feature::NodeQuestions,
            Self::SyncedSpaces { .. } => Feature::SyncQuestion,
            Self::Redis(_) | Self::Overrides(_) => Feature::OneServer,
        }
    }
}

/// Why a node's answer is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unanswered {
    /// The node is down, or isn't in the cluster.
    Down,
    /// The cluster's level doesn't have the question.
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
