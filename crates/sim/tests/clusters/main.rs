//! Tests of single nodes and of simulated clusters. They are one program, because linking each of them would take long.
//!
//! `cargo test --test clusters simulation::` runs the tests of one file.

mod anti_entropy;
mod backups;
mod database_limits;
mod databases;
mod deadlines;
mod eviction;
mod expiring_fields;
mod expiry;
mod feed;
mod following;
mod half_down;
mod idempotency;
mod jobs;
mod journal;
mod keep;
mod killing_seeds;
mod large_partitions;
mod large_runs;
mod locks;
mod membership;
mod memory;
mod model;
mod outcasts;
mod paths;
mod patience;
mod runs;
mod short_scripts;
mod simulation;
mod stopping;
mod support;
mod targets;
mod timing;
mod upgrades;

/// The simulator allocates much, which this does faster than the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
mod write_queues;
