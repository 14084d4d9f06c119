//! The vocabulary of jumpgate, which servers and clients share. It uses no socket, clock or thread.
//!
//! | module | contents |
//! |---|---|
//! | [`base`] | ids, counters, time, random numbers, options |
//! | [`codec`] | datagrams, frames and the handshake between nodes |
//! | [`api`] | requests, answers and errors |

pub mod api;
pub mod base;
pub mod codec;
