//! The subscriptions of a node's clients.
//!
//! ```text
//! core ─▶ Deliveries ─▶ Dispatcher ─▶ Hub ─▶ a Mailbox for each subscriber ─▶ its connection
//!   ▲                                  ▲
//!   └─ counts ─────────────────────────┴─── Subscriber
//! ```
//!
//! A node with subscribers gets all messages and filters them here. So once its feed is live, `SUBSCRIBE` needs no other node.
//!
//! | file | job |
//! |---|---|
//! | `dispatcher` | posts publications in their order, and makes room for them |
//! | `matching` | keeps long comparisons with patterns off the workers |
//! | `hub` | the subscribers of each channel and pattern |
//! | `mailbox` | what waits for one subscriber, up to a limit |
//! | `subscriber` | the channels and patterns of one client |
//! | `key_events` | the channels of keyspace notifications, and `notify-keyspace-events` |
//! | `trackers` | the clients that cache keys, and their invalidations |
//! | `redirect_targets` | the connections that get invalidations for clients of other nodes |
//! | `query` | `PUBSUB` |
//!
//! Invariant: a subscriber gets every publication that the core delivers while it subscribes, or its connection ends.

mod dispatcher;
mod hub;
mod key_events;
mod mailbox;
mod matching;
mod query;
mod redirect_targets;
mod subscriber;
mod trackers;

pub(super) use hub::Hub;
pub use key_events::EventFlags;
pub(super) use key_events::names_key_events;
pub(super) use query::answer;
pub(super) use redirect_targets::{RedirectTargets, no_such_target};
pub(super) use subscriber::Subscriber;
pub(super) use trackers::{Invalidations, Tracker, Tracking};
