//! Priorities of messages between nodes.

/// A queue of messages to a peer. Each priority keeps its order. Messages of different priorities may overtake each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// The control log: few messages, always first. If log entries waited behind values, a leader would lose its
    /// followers whenever clients read a lot.
    Control,
    /// Replication, requests and answers: clients wait for them.
    Live,
    /// Parts of tables, which are long and not urgent. Other messages wait for at most one of them, and over QUIC for
    /// none.
    Bulk,
}

impl Priority {
    /// All priorities, the most urgent first.
    pub const ALL: [Self; 3] = [Self::Control, Self::Live, Self::Bulk];
}
