//! Counters of requests ([`traffic`], [`redis`]), and the text format of Prometheus ([`metrics`]).

pub mod metrics;
pub mod redis;
pub mod traffic;
