//! Redis' commands and replies, as they travel between nodes. The crate `jumpgate-commands` gives them their meaning.
//!
//! | file | what it holds |
//! |---|---|
//! | `words` | [`Words`]: a command as the client has sent it |
//! | `quotes` | [`unquote`]: words in quotes, as people type them |
//! | `run` | [`Run`]: commands that the primary executes |
//! | `reply` | [`Reply`] and [`Failure`] |
//! | `blocking` | [`Blocking`]: the steps of a command that waits; [`Hold`] |
//! | `pubsub` | [`Publication`]: messages and keyspace notifications |
//! | `channel_scope` | [`ChannelScope`]: which subscribers get a publisher's messages |
//! | `persistence` | [`JournalActivity`] and [`SaveTimes`]: figures for `INFO` |

mod blocking;
mod channel_scope;
mod persistence;
mod pubsub;
mod quotes;
mod reply;
mod run;
mod words;

pub use blocking::{BlockedClient, Blocking, Hold, Settlement, Ticket, TicketId, Tried};
pub use channel_scope::ChannelScope;
pub use persistence::{JournalActivity, SaveTimes};
pub use pubsub::{Coverage, Delivery, EventClass, KeyEvent, Message, Publication, TopicCount, TopicKind};
pub use quotes::{unquote, unquoted_words};
pub use reply::{ErrorCode, Failure, Protocol, REPLY_DEPTH_MAX, Reply};
pub use run::{Access, Attempt, Call, Digest, Run, RunReplies, Script, Seen, Step, Watch};
pub use words::Words;
