//! The gateway's side of blocking commands. [`jumpgate_commands::blocking`] has the protocol, and the primary's side.
//!
//! | file | job |
//! |---|---|
//! | `waiter` | the requests for one blocking command |
//! | `unconfirmed` | decides whether a delivered job is confirmed or put back |
//! | `settler` | the requests that confirm jobs, put them back, or renew their holds |

mod settler;
mod unconfirmed;
mod waiter;

pub use settler::Settler;
pub use unconfirmed::{Doubts, Faults, Unconfirmed, Verdict, is_refusal};
pub use waiter::{Action, Ending, Gateway, Waiter};
