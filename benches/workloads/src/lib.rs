//! Operations of the core that Criterion's benchmarks time, and whose instructions `benches/instructions.sh` counts.

pub mod pieces;
pub mod trio;
