//! Counters of requests ([`traffic`]), and the text format of Prometheus ([`metrics`]).

pub mod metrics;
pub mod traffic;
