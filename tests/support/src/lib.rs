//! What the test programs and `tests/drills/faults` share: clients, clusters, and bad networks.

#![allow(missing_docs, reason = "only tests use it, and its names say enough")]

pub mod bank;
pub mod cluster;
pub mod feed;
pub mod history;
pub mod http;
pub mod load;
pub mod mock_core;
pub mod overlap;
pub mod processes;
pub mod raw_http;
pub mod relay;
pub mod resp;
pub mod scratch;
pub mod statistics;
pub mod wait;
pub mod weather;
