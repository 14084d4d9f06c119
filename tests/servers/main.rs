//! The tests of gateways, the command line, and nodes with real sockets in this process. They are one program, because
//! linking each of them would take long.
//!
//! `cargo test --test servers gateway::` runs the tests of one file.

mod authentication;
mod cli;
mod clock;
mod cluster;
mod config;
mod ftp;
mod gateway;
mod hanging;
mod metrics;
mod quic;
mod redis;
