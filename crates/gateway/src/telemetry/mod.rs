//! Counters of requests ([`traffic`], [`redis`]) and of the [`process`], and the text format of Prometheus ([`metrics`]).

mod counters;
pub mod metrics;
pub mod process;
pub mod redis;
pub mod traffic;
