//! Clusters of real processes with real sockets and signals.
//!
//! | file | tests |
//! |---|---|
//! | `access` | HTTPS and tokens from files, with `jumpgate cert` and `jumpgate token`, up to a revoked token |
//! | `start` | starting, and refusing to start |
//! | `bench` | `jumpgate bench` reports what it did |
//! | `service` | a healthy cluster: relayed requests, listings, the feed, expiry |
//! | `failures` | the data after processes were killed and have returned |
//! | `traffic` | acknowledged writes while processes are killed under load |
//! | `hostile` | attacks and mistakes that must do no harm |
//! | `faults` | a bad network, and a paused leader, as clients see them |
//! | `operations` | operators' requests: a command returns when it is done |
//! | `pauses` | writes that have waited for a paused node, in every gateway |
//! | `secrets` | secrets that are replaced under load, and many connections without a secret |
//! | `keep` | a planned stop of all nodes, which loses nothing |
//! | `stops` | stopping nodes that have the last copies |
//! | `viewers` | a viewer of the feed that reads too slowly |
//!
//! `weather`, `relay`, `load`, `history` and `statistics` are shared with `examples/faults`, which measures the same.
//! Their own tests run here.
//!
//! No test asserts how long something takes. Each waits until it has happened.

#[path = "processes/access.rs"]
mod access;
#[path = "processes/bench.rs"]
mod bench;
#[path = "processes/failures.rs"]
mod failures;
#[path = "processes/faults.rs"]
mod faults;
#[path = "support/feed.rs"]
mod feed;
#[path = "support/history.rs"]
#[allow(dead_code, reason = "what measures is used by examples/faults")]
mod history;
#[path = "processes/hostile.rs"]
mod hostile;
#[path = "support/http.rs"]
mod http;
#[path = "processes/keep.rs"]
mod keep;
#[path = "support/load.rs"]
#[allow(dead_code, reason = "what measures is used by examples/faults")]
mod load;
#[path = "processes/operations.rs"]
mod operations;
#[path = "processes/pauses.rs"]
mod pauses;
#[path = "support/processes.rs"]
#[allow(dead_code, reason = "what measures is used by examples/faults")]
mod processes;
#[path = "support/relay.rs"]
#[allow(dead_code, reason = "what measures is used by examples/faults")]
mod relay;
#[path = "processes/secrets.rs"]
mod secrets;
#[path = "processes/service.rs"]
mod service;
#[path = "processes/start.rs"]
mod start;
#[path = "support/statistics.rs"]
#[allow(dead_code, reason = "what measures is used by examples/faults")]
mod statistics;
#[path = "processes/stops.rs"]
mod stops;
#[path = "processes/traffic.rs"]
mod traffic;
#[path = "processes/viewers.rs"]
mod viewers;
#[path = "support/weather.rs"]
mod weather;
