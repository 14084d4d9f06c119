//! Redis' commands and replies, as they travel between nodes. The crate `jumpgate-commands` gives them their meaning.
//!
//! | file | what it holds |
//! |---|---|
//! | `words` | [`Words`]: a command as the client has sent it |
//! | `reply` | [`Reply`] and [`Failure`] |

mod reply;
mod words;

pub use reply::{ErrorCode, Failure, Protocol, REPLY_DEPTH_MAX, Reply};
pub use words::Words;
