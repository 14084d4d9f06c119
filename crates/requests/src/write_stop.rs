//! When a lone node stops taking writes, because its disk doesn't take them.
//!
//! In a larger cluster other nodes have each write, too. A lone node's memory would be the only place, and one crash
//! would take all that it has acknowledged since the disk failed. The rules are those of Redis:
//!
//! | settings | writes stop |
//! |---|---|
//! | `appendonly yes`, or a journal outside of `redis-server` | while the journal has failed. No setting turns that off |
//! | `save` with `stop-writes-on-bgsave-error yes` | the same; without a journal, from a failed save to the next good one |
//! | any other | never |

use std::sync::Arc;

use jumpgate_commands::table::{self, Handler};
use jumpgate_types::api::{Error, Operation, SyncedSpaces};
use jumpgate_types::base::PartitionId;
use jumpgate_types::redis::{Call, ErrorCode, Failure, Step};

use crate::durable::{may_change_keys, needs_sync};

/// How a node was told to keep its data, and whether its saves work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Persistence {
    /// `appendonly`
    pub is_append_only: bool,
    /// Whether `save` has times, and `stop-writes-on-bgsave-error` is on.
    pub stops_for_saves: bool,
    /// Whether the last save has failed, and there is no journal that has the writes instead.
    pub lacks_save: bool,
}

impl Persistence {
    /// That of a node that isn't `redis-server`.
    pub const JOURNAL: Self = Self { is_append_only: true, stops_for_saves: false, lacks_save: false };
    /// Writes never stop.
    pub const NONE: Self = Self { is_append_only: false, ..Self::JOURNAL };

    /// Why a lone node whose journal has this `disk_error` takes no writes; `None` if it takes them.
    #[must_use]
    pub fn write_stop(self, disk_error: Option<&str>) -> Option<WriteStop> {
        match disk_error {
            Some(error) if self.is_append_only => Some(WriteStop::Journal(error.to_owned())),
            Some(error) if self.stops_for_saves => Some(WriteStop::Saves(error.to_owned())),
            None if self.stops_for_saves && self.lacks_save => {
                Some(WriteStop::Saves("the last save has failed, as the log says".to_owned()))
            }
            _ => None,
        }
    }
}

/// Why a node takes no writes. Each variant has the disk's error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteStop {
    /// The node has promised to log each write.
    Journal(String),
    /// The node has promised to save its data from time to time.
    Saves(String),
}

impl WriteStop {
    /// The reply for a Redis client. Libraries compare its beginning.
    #[must_use]
    pub fn failure(&self) -> Failure {
        let text = match self {
            Self::Journal(error) => format!("MISCONF Errors writing to the AOF file: {error}"),
            Self::Saves(error) => format!(
                "MISCONF Redis is configured to save RDB snapshots, but it's currently unable to persist to disk: {error}. \
                 With stop-writes-on-bgsave-error no, the server takes writes all the same"
            ),
        };
        // A folder's name may have line breaks.
        Failure::new(ErrorCode::Custom, text.replace(['\r', '\n'], " "))
    }

    /// Lets an `operation` for `partition` pass if it changes no key. As in Redis, a script may run until its first write.
    ///
    /// # Errors
    /// For any other write.
    pub fn admit(&self, partition: PartitionId, operation: &mut Operation) -> Result<(), Error> {
        if !needs_sync(operation, SyncedSpaces::ALL) {
            return Ok(());
        }
        if let Operation::Run(_, run) = operation
            && run.steps.iter().flat_map(Step::calls).all(|call| is_script(call) || !may_change_keys(call))
        {
            Arc::make_mut(run).access.may_write = false;
            return Ok(());
        }
        let (Self::Journal(error) | Self::Saves(error)) = self;
        let detail = format!("the only node takes no writes until its disk works again: {error}");
        Err(Error::Unavailable { partition, detail })
    }
}

fn is_script(call: &Call) -> bool {
    let spec = call.words.iter().next().and_then(table::find);
    spec.is_some_and(|spec| matches!(spec.handler, Handler::Script))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_stop_for_saves_has_a_setting() {
        let saving = Persistence { stops_for_saves: true, ..Persistence::NONE };
        let cases = [
            (Persistence::JOURNAL, None, "none"),
            (Persistence::JOURNAL, Some("full"), "journal"),
            (Persistence { stops_for_saves: true, ..Persistence::JOURNAL }, Some("full"), "journal"),
            (saving, None, "none"),
            (saving, Some("full"), "saves"),
            (Persistence { lacks_save: true, ..saving }, None, "saves"),
            (Persistence { lacks_save: true, ..Persistence::NONE }, Some("full"), "none"),
        ];
        for (persistence, disk_error, expected) in cases {
            let found = match persistence.write_stop(disk_error) {
                Some(WriteStop::Journal(_)) => "journal",
                Some(WriteStop::Saves(_)) => "saves",
                None => "none",
            };
            assert_eq!(found, expected, "{persistence:?}, {disk_error:?}");
        }
    }
}
