//! Nodes that share a secret, and attackers that don't have it.
//!
//! | file | tests |
//! |---|---|
//! | `pulses` | the pulse plane of a simulated cluster, with access to every state |
//! | `cores` | three control cores in a loop: a million votes, and invalid log entries |
//! | `servers` | servers in this process on real sockets |
//! | `corruption` | the same on a network that flips bits |
//! | `bombs` | small inputs that ask for much memory |
//!
//! Real processes are in `tests/processes/secrets.rs`.

mod bombs;
mod cores;
mod corruption;
mod pulses;
mod servers;
