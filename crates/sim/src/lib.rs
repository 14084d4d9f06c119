//! A simulated cluster in one thread, with a virtual clock and faults drawn from a seed.
//!
//! The [`World`] runs the real state machines ([`jumpgate_core::node::Node`]) and their real encoding: every datagram and frame
//! is encoded, delivered and decoded. Only the outside is replaced: time, network, processes that die, and clients.
//! Everything follows from the seed, so a run can be repeated exactly. Its [`World::trace`] hash shows this.
//!
//! | file | has |
//! |---|---|
//! | `world`, `process` | [`World`]: nodes, clocks, events in the order of time |
//! | `deliver` | messages that arrive, and invalid ones that must have no effect |
//! | `requests` | requests of clients, tests and operators |
//! | `network`, `firewall` | delays, losses, damage, cuts, broken connections; rules that drop packets by port |
//! | `clients`, `counters` | clients with their keys and counters |
//! | `transactions` | clients' atomic batches: transfers that keep their sum, and writes that depend on a lock |
//! | `redis` | Redis clients, scripts and their turns; a model on which the committed runs are replayed |
//! | `history`, `linear` | checks of everything that clients were told about a key |
//! | `checks` | checks after every input, which see all nodes at once |
//! | `faults`, `probes` | faults, and definite results that some of them must have |
//! | `planned_stop` | orderly stops: signals, and each node's folder for kept files |
//! | `resident` | the resident size of a process |
//! | `kept_checks`, `restarts` | the rules of kept data; [`Restarts`]: stops, kills and starts at any instant |
//! | `disk`, `journals` | a disk that loses what wasn't synced; each slot's journal |
//! | `disk_ledger`, `disk_checks` | which copies are on disks, by the synced bytes, and whether they get there in time |
//! | `journal_checks`, `power_cuts` | checks of a founding from journals; [`PowerCuts`]: all nodes die at any instant |
//! | `failed_syncs` | [`FailedSyncs`]: syncs fail, and the nodes start without a reboot before the power fails |
//! | `majorities` | [`Majorities`]: a majority with journals goes on while the other nodes are absent |
//! | `recovery_checks`, `overlaps` | the promise of journals, write by write; [`Overlaps`]: independent faults during slow fills |
//! | `recover` | what a majority with journals must serve, and an operator that runs `jumpgate recover` for the rest |
//! | `forced` | [`Forced`]: an operator forces a second cluster behind a cut, and later chooses one of the two |
//! | `layouts` | [`Layouts`]: zones and chosen primaries change amid power cuts, and zones are lost |
//! | `backups` | a backup that reads snapshots while faults happen |
//! | `evictions` | values that full nodes evict |
//! | `bit_rot`, `loss` | damaged copies; partitions that lose their last copy |
//! | `scenario` | [`Scenario`]: faults for a while, then a quiet time, then everything must be well |
//! | `bandwidth` | large tables and slow links |
//! | `jobs` | a job queue with blocking workers, and where each job is |
//! | `releases` | nodes of different releases |
//! | `viewers` | clients of the feed that disconnect and resume |
//! | `trace` | the record of a run, as a hash and as text |
//!
//! After every input, the node's own invariants and the rules of `checks` are tested. At the end, without faults, there
//! must be one leader. Every partition must be complete and usable, every acknowledged value must be there, and all
//! copies must be equal. An order of all operations on each key must explain every answer.

#![cfg(feature = "sim")]

mod backups;
mod bandwidth;
mod bit_rot;
mod checks;
mod clients;
mod counters;
mod deliver;
mod disk;
mod disk_checks;
mod disk_ledger;
mod evictions;
mod failed_syncs;
mod faults;
mod firewall;
mod forced;
mod held_replies;
mod history;
mod jobs;
mod journal_checks;
mod journals;
mod kept_checks;
mod layouts;
mod linear;
mod loss;
mod majorities;
mod network;
mod overlaps;
mod planned_stop;
mod power_cuts;
mod probes;
mod process;
mod recover;
mod recovery_checks;
mod redis;
mod releases;
mod requests;
mod resident;
mod restarts;
mod rolling_restarts;
mod scenario;
#[cfg(test)]
mod stories;
mod synced_writers;
mod trace;
mod transactions;
mod viewers;
mod world;

pub use bit_rot::Corruption;
pub use clients::Clients;
pub use failed_syncs::FailedSyncs;
pub use firewall::{Chain, FirewallRule, Passage, Plane, PortMatch};
pub use forced::Forced;
pub use layouts::Layouts;
pub use majorities::Majorities;
pub use network::{Cut, Network};
pub use overlaps::Overlaps;
pub use planned_stop::KeptFile;
pub use power_cuts::PowerCuts;
pub use redis::{ScriptBudget, command, script};
pub use resident::Footprint;
pub use restarts::Restarts;
pub use rolling_restarts::RollingRestarts;
pub use scenario::{Outcome, Scenario, check_data, check_linearizability, is_whole, misplaced};
pub use viewers::Viewer;
pub use world::{NAME, World, WorldOptions};
