//! All decisions of a jumpgate node, without sockets, clocks, threads or randomness of its own.
//!
//! The caller passes time and input in. So the same code runs under tokio and in the simulator, where a seed repeats a
//! run exactly. To read the code, begin with [`replica`] and [`control`].
//!
//! | module | contents |
//! |---|---|
//! | [`raft`] | elections and the control log |
//! | [`placement`] | the partition of a key, and the nodes of a partition |
//! | [`store`] | the records of one partition |
//! | [`control`] | the state that the control log builds; leases |
//! | [`replica`] | one copy of one partition, as primary or backup |
//! | [`keep`] | the files that nodes write when all of them stop |
//! | [`journal`] | the files that they append to while they run |
//! | [`recovery`] | how a cluster begins, which copies continue, and when files are deleted |
//! | [`node`] | all of these together: a node's control core and its shards |

pub mod control;
pub mod journal;
pub mod keep;
pub mod node;
pub mod placement;
pub mod raft;
pub mod recovery;
mod released;
pub mod replica;
pub mod store;
