//! What connects the pure core to the world: sockets, threads, the clock, memory, logs and metrics.

#[cfg(feature = "mimalloc")]
pub mod allocator;
pub mod net;
pub mod runtime;
pub mod service;
pub mod telemetry;
