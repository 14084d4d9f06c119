//! Starts, signals, kills, pauses, cuts off and restarts nodes. `jumpgate drill`, the shell drills, the tests of
//! processes and `tests/drills/faults` all do that through this module.
//!
//! | file | what it holds |
//! |---|---|
//! | `nodes` | [`Nodes`]: faults and their repair, for processes and for the containers of a Compose project |
//! | `process` | [`Process`]: a child process with its output in files |
//! | `network` | [`Network`]: a network namespace for each process |

mod network;
mod nodes;
mod process;

pub use network::Network;
pub use nodes::{Containers, Fault, Nodes, Processes};
pub use process::{Process, run};
pub use rustix::process::Signal;
