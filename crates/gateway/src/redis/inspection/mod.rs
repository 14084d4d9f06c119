//! What operators see of a node's Redis clients, at both ports.
//!
//! | file | job |
//! |---|---|
//! | `client_list` | the open connections: `CLIENT INFO`, `LIST` and `KILL` |
//! | `slow_log` | `SLOWLOG`, and the commands whose duration isn't known yet |
//! | `monitor` | the lines of `MONITOR`, and the commands for a count of keys |
//! | `key_counts` | the busiest keys |
//! | `excerpt` | a command as `SLOWLOG` and `MONITOR` show it: shortened, and without passwords |

mod client_list;
mod excerpt;
mod key_counts;
mod monitor;
mod slow_log;

pub(super) use client_list::{Activity, ClientList, Description, Kill, Listed, list_filters};
pub(super) use monitor::{Monitor, Monitors};
pub(super) use slow_log::{Batch, SlowLog, SlowLogCommand, SlowLogSetting, latency, newest_first};
