//! Priorities of messages between nodes.

/// The priority of a message to a peer. Each priority is a queue that keeps its order. Messages of different priorities
/// may overtake each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// The control log: few messages, always first. If log entries waited behind values, a leader would lose its
    /// followers whenever clients read a lot.
    Control,
    /// Replication, requests and answers: clients wait for them.
    Live,
    /// Records for new copies, which are long and not urgent. Other messages wait for at most one such message, and
    /// over QUIC for none.
    Bulk,
}

impl Priority {
    /// All priorities, the most urgent first.
    pub const ALL: [Self; 3] = [Self::Control, Self::Live, Self::Bulk];
}
