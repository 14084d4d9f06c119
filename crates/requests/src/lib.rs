//! A gateway's requests to primaries: their order, their retries, and the idempotency keys by which a write is executed once.
//!
//! The crate is pure: it uses no socket, clock, thread or source of randomness. The caller sends each request, and passes in the
//! answer and the time. So the simulator runs the same code as a gateway.
//!
//! | module | contents |
//! |---|---|
//! | [`lane`] | the requests for Redis commands that must keep their order |
//! | [`retry`] | which errors are transient; whether and when a failed write outside of a lane is sent again |
//! | [`blocking`] | the requests for a command that waits, and for confirming the job that it has popped |
//! | [`durable`] | which answers wait for disks under `sync = "always"` |
//! | [`write_stop`] | when a lone node refuses writes, because its disk has failed |
//! | [`uploads`] | the idempotency key of an upload's last part |
//! | [`journal_sync`] | the request to have writes on disks, and its outcome |
//! | [`follower`] | the batches by which `jumpgate import` applies the commands of a Redis |

pub mod blocking;
pub mod durable;
pub mod follower;
pub mod journal_sync;
pub mod lane;
pub mod retry;
pub mod uploads;
pub mod write_stop;
