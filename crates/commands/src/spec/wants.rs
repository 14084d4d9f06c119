//! What a [blocking command](crate::blocking) waits for.

use std::time::Duration;

use jumpgate_collections::End;
use jumpgate_types::api::CollectionKind;
use jumpgate_types::base::Blob;
use jumpgate_types::redis::{Failure, Words};

use crate::args::Args;
use crate::draft::Draft;

/// What a command waits for, and how long.
#[derive(Clone, Debug)]
pub struct Wants {
    /// Zero is for ever.
    pub timeout: Duration,
    /// What the client waits for. Clients with the same key and demand share a queue.
    pub demand: Demand,
    /// The end from which it pops, if its reply is all that is left of the jobs.
    pub end: Option<End>,
    /// Rewrites words that mean "from now on", after the first try.
    pub(crate) resolve: Option<Resolve>,
}

/// Gives the words for further tries, if they are others.
type Resolve = fn(Args<'_>, &mut Draft<'_>) -> Result<Option<Words>, Failure>;

/// What clients want of a key. Those with the same demand stand in one queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// Entries of a stream. They take nothing from each other.
    Entries,
    /// The entries of a stream that are new to this consumer group. The first takes them.
    Group(Blob),
    /// Members of such a collection. Each takes at least one.
    Members(CollectionKind),
}

impl Wants {
    /// A command that waits for this long, and needs neither a hold nor other words.
    pub(crate) const fn new(timeout: Duration, demand: Demand) -> Self {
        Self { timeout, demand, end: None, resolve: None }
    }
}
