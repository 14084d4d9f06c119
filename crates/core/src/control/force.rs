//! [`Force`]: the record that a cluster, or one of its ancestors, was founded on an operator's word.

use bincode::{Decode, Encode};
use jumpgate_types::base::{NodeId, SlotSet};

/// A founding that left nodes out without proof that they run no cluster: `jumpgate init --force`.
///
/// Ancestors and run numbers can't show it. A node that is forced with old files descends from the healthy cluster,
/// and two forced clusters have the same leap. So each founding hands the last force on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Force {
    /// The process that led the founding. It identifies the force, because a process founds at most one cluster.
    pub leader: NodeId,
    /// The slots that took part.
    pub founders: SlotSet,
    /// The `leader` of the force before this one.
    pub earlier: Option<NodeId>,
}
