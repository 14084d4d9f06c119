//! Clusters of real processes with real sockets and signals.
//!
//! | file | tests |
//! |---|---|
//! | `access` | HTTPS and tokens from files, with `jumpgate cert` and `jumpgate token`, up to a revoked token |
//! | `start` | starting, and refusing to start |
//! | `in_one_process` | `single`, the variables of `dev`, and `--url local` |
//! | `advice` | what nodes and commands say when nodes or data are missing |
//! | `bench` | `jumpgate bench` reports what it did |
//! | `service` | a healthy cluster: relayed requests, listings, the feed, expiry |
//! | `failures` | the data after processes were killed and have returned |
//! | `traffic` | acknowledged writes while processes are killed under load |
//! | `commands_over_http` | Redis commands as JSON, while their primary is killed |
//! | `held_jobs` | popped jobs whose workers close, vanish, or can't note them |
//! | `hangup` | SIGHUP in every kind of server, and a closed terminal |
//! | `hostile` | attacks and mistakes that must do no harm |
//! | `memory_returns` | the resident size after deletes, and under large scripts |
//! | `faults` | a bad network, and a paused leader, as clients see them |
//! | `operations` | operators' requests: a command returns when it is done |
//! | `patience` | Redis commands that wait through an outage |
//! | `pauses` | writes that have waited for a paused node, in every gateway |
//! | `secrets` | secrets that are replaced under load, and many connections without a secret |
//! | `keep` | a planned stop of all nodes, which loses nothing |
//! | `journal` | all nodes are killed, and go on with their journals; disks in trouble |
//! | `forced` | a node is forced behind a firewall, and an operator chooses one of the two clusters |
//! | `disks` | full, slow and shared disks, swapped folders, a wrong clock |
//! | `sync_always` | writes that wait for a disk that hangs, in every protocol |
//! | `memory_limit` | nodes find their limit of memory, and warn of a setting that doesn't fit |
//! | `spared` | what Redis' eviction policies and flushes leave alone |
//! | `stops` | stopping nodes that have the last copies |
//! | `threads` | busy clients of nodes with 1, 2 and 8 worker threads |
//! | `transactions` | transfers by Redis clients under overlapping faults |
//! | `viewers` | a viewer of the feed that reads too slowly |
//!
//! No test asserts how long something takes. Each waits until it has happened.

mod access;
mod advice;
mod bench;
mod commands_over_http;
mod disks;
mod failures;
mod faults;
mod forced;
mod hangup;
mod held_jobs;
mod hostile;
mod in_one_process;
mod journal;
mod keep;
mod keep_expiry;
mod memory_limit;
mod memory_returns;
mod operations;
mod patience;
mod pauses;
mod secrets;
mod service;
mod spared;
mod start;
mod stops;
mod sync_always;
mod threads;
mod traffic;
mod transactions;
mod viewers;
