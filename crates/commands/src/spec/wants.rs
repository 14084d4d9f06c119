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
    /// Zero means no limit.
    pub timeout: Duration,
    /// What the client waits for. Clients with the same key and demand share a queue.
    pub demand: Demand,
    /// The end of the list from which the command pops, if the jobs then exist only in its reply and so need a hold.
    pub end: Option<End>,
    /// After the first try, replaces arguments that mean "from now on", such as the `$` of `XREAD`.
    pub(crate) resolve: Option<Resolve>,
}

/// Returns the command's words for further tries, or `None` if they stay the same.
type Resolve = fn(Args<'_>, &mut Draft<'_>) -> Result<Option<Words>, Failure>;

/// What a client waits for at a key. Clients with the same demand wait in one queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// New entries of a stream. Every waiting client gets them.
    Entries,
    /// The entries of a stream that are new to this consumer group. The first waiting client takes them.
    Group(Blob),
    /// Members of a collection of this kind. Each served client takes at least one.
    Members(CollectionKind),
}

impl Wants {
    /// For a command that needs no hold, and whose words stay the same in each try.
    pub(crate) const fn new(timeout: Duration, demand: Demand) -> Self {
        Self { timeout, demand, end: None, resolve: None }
    }
}
