//! Which answers wait for disks under `sync = "always"`, and for how long.
//!
//! | answer to a write | waits for the sync |
//! |---|---|
//! | a transient error, an unknown outcome, a blocking pop that found nothing | no |
//! | data, such as a popped job, from a write that has changed a key | as [`SyncWait::WithData`] |
//! | any other, also a failed condition or the answer to a repeat | as [`SyncWait::Ordinary`] |
//!
//! A failed condition and a repeat change nothing. They wait because they tell the client of an earlier write, which may
//! be on no disk yet.
//!
//! An executed write can't be taken back, so a late success is of more use than a timely unknown outcome. This is how
//! long an answer may wait beyond its deadline:
//!
//! | outlook | ordinary | with data |
//! |---|---|---|
//! | the disks work, however slowly | 30 s | no limit |
//! | the disks have failed | no time | no limit |
//! | the node has no quorum | no time | 10 s |
//! | one of the last two, and the node stops | no time | no time |

use std::time::Duration;

use jumpgate_commands::flags::CommandFlags;
use jumpgate_commands::table;
use jumpgate_types::api::{Error, Operation, Response, Retry, SyncedSpaces};
use jumpgate_types::redis::{Blocking, Call, Reply, Step, Tried};

/// A working disk needs less for two syncs, or for the scan of a large new copy.
const OVERTIME_MAX: Duration = Duration::from_secs(30);
/// An election, or the restart of a node, takes less. After that, the client should look for another node.
const OVERTIME_WITHOUT_QUORUM: Duration = Duration::from_secs(10);

/// How an answer waits for the sync of its partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncWait {
    /// The answer promises nothing, and leaves at once.
    None,
    /// If the sync is too late, an unknown outcome replaces the answer.
    Ordinary,
    /// The answer has data that the write may have removed from the store. An error in its place would lose that data.
    WithData,
}

/// What a node can expect of a sync that hasn't ended yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outlook {
    /// The disks work, though they may be slow, or may have to write a new copy first.
    DisksWork,
    /// The sync can't end until a disk is mended.
    DisksFailed,
    /// The sync can't end until the node has a quorum again.
    NoQuorum,
}

impl SyncWait {
    /// How long beyond its deadline the answer waits for its sync.
    #[must_use]
    pub const fn overtime(self, outlook: Outlook, node_stops: bool) -> Duration {
        match (self, outlook) {
            (Self::Ordinary, Outlook::DisksWork) => OVERTIME_MAX,
            (Self::WithData, Outlook::DisksWork) => Duration::MAX,
            (Self::WithData, Outlook::DisksFailed) if !node_stops => Duration::MAX,
            (Self::WithData, Outlook::NoQuorum) if !node_stops => OVERTIME_WITHOUT_QUORUM,
            _ => Duration::ZERO,
        }
    }
}

/// Whether `operation` may change a key of `spaces` for a client.
#[must_use]
pub fn needs_sync(operation: &Operation, spaces: SyncedSpaces) -> bool {
    if !operation.is_write() || !operation.key().is_some_and(|key| spaces.contains(key.space())) {
        return false;
    }
    match operation {
        Operation::Run(_, run) => run.steps.iter().flat_map(Step::calls).any(may_change_keys),
        _ => true,
    }
}

/// How the `answer` to an `operation` that [needs a sync](needs_sync) waits for it.
#[must_use]
pub fn wait_of(operation: &Operation, answer: &Result<Response, Error>) -> SyncWait {
    match (operation, answer) {
        (_, Err(Error::PartitionLost(_))) => SyncWait::None,
        (_, Err(error)) if error.retry() != Retry::Never => SyncWait::None,
        (_, Ok(Response::Changed { value: Some(_), .. })) => SyncWait::WithData,
        (Operation::Run(_, run), Ok(Response::Run(answer))) => {
            let has_changes = answer.copies > 0;
            let mut answered = run.steps.iter().zip(answer.replies.iter());
            if answered.clone().next().is_some_and(|(step, reply)| has_found_nothing(step, reply)) {
                SyncWait::None
            } else if has_changes
                && answered.any(|(step, reply)| has_data(reply) && step.calls().iter().any(may_change_keys))
            {
                SyncWait::WithData
            } else {
                SyncWait::Ordinary
            }
        }
        _ => SyncWait::Ordinary,
    }
}

/// `PUBLISH` travels as a write, but stores nothing. The steps that settle popped jobs have no command and no client.
pub(crate) fn may_change_keys(call: &Call) -> bool {
    // The gateway's internal commands may have no row.
    let spec = call.words.iter().next().and_then(table::find);
    spec.is_none_or(|spec| spec.has(CommandFlags::WRITE))
}

/// Whether `step` is a try of a blocking command that goes on waiting, so that its client hears nothing.
fn has_found_nothing(step: &Step, reply: &Reply) -> bool {
    let is_try = matches!(step, Step::Blocking(step) if matches!(**step, Blocking::Try { .. }));
    is_try && Tried::waits_since(reply).is_some()
}

/// Whether `reply` contains a string, as opposed to statuses, numbers and errors.
fn has_data(reply: &Reply) -> bool {
    match reply {
        Reply::Text(_) | Reply::Verbatim(..) => true,
        Reply::List(items) | Reply::Set(items) | Reply::Push(items) => items.iter().any(has_data),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => !pairs.is_empty(),
        Reply::Status(_)
        | Reply::Number(_)
        | Reply::Null
        | Reply::NullList
        | Reply::Error(_)
        | Reply::Double(_)
        | Reply::Boolean(_)
        | Reply::BigNumber(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use jumpgate_types::api::{Database, Key, KeySpace};
    use jumpgate_types::base::{NodeId, Version};
    use jumpgate_types::redis::{Access, Attempt, BlockedClient, Protocol, Run, RunReplies, Ticket, TicketId, Words};

    use super::*;

    fn call(command: &str) -> Call {
        Call::from(command.split(' ').collect::<Words>())
    }

    fn run(steps: Vec<Step>) -> Operation {
        let key = Key::in_space(KeySpace::Database(Database::FIRST), b"k").expect("a key");
        let run = Run { key, steps, access: Access::ALL, protocol: Protocol::default(), settled: 0 };
        Operation::Run(Attempt::First, Arc::new(run))
    }

    fn commands(commands: &[&str]) -> Operation {
        run(commands.iter().map(|command| Step::Call(call(command))).collect())
    }

    fn replied(operation: &Operation, replies: Vec<Reply>) -> SyncWait {
        wait_of(
            operation,
            &Ok(Response::Run(RunReplies { replies: Arc::new(replies), copies: 2, ..RunReplies::default() })),
        )
    }

    #[test]
    fn only_what_may_change_a_key_of_a_synced_space_needs_a_sync() {
        for writes in [&["set k v"][..], &["get k", "publish c m", "del k"], &["eval x 0"], &["jumpgate.merge k"]] {
            assert!(needs_sync(&commands(writes), SyncedSpaces::ALL), "{writes:?}");
            assert!(!needs_sync(&commands(writes), SyncedSpaces::from_iter([KeySpace::Main])), "{writes:?}");
        }
        assert!(!needs_sync(&commands(&["get k", "publish c m"]), SyncedSpaces::ALL));
        assert!(!needs_sync(&run(vec![Step::Blocking(Box::new(Blocking::Settle(Vec::new())))]), SyncedSpaces::ALL));
    }

    #[test]
    fn a_failed_condition_waits_and_a_transient_error_does_not() {
        let set = commands(&["set k v nx"]);
        assert_eq!(replied(&set, vec![Reply::Null]), SyncWait::Ordinary);
        assert_eq!(wait_of(&set, &Err(Error::Exists { current: Version(1) })), SyncWait::Ordinary);
        for error in [Error::Busy(String::new()), Error::OutcomeUnknown(String::new())] {
            assert_eq!(wait_of(&set, &Err(error)), SyncWait::None);
        }
    }

    #[test]
    fn the_overtime_follows_the_outlook_and_a_stop_waits_only_for_disks_that_work() {
        let (seconds, unlimited) = (Duration::from_secs, Duration::MAX);
        let cases = [
            (Outlook::DisksWork, false, seconds(30), unlimited),
            (Outlook::DisksWork, true, seconds(30), unlimited),
            (Outlook::DisksFailed, false, seconds(0), unlimited),
            (Outlook::DisksFailed, true, seconds(0), seconds(0)),
            (Outlook::NoQuorum, false, seconds(0), seconds(10)),
            (Outlook::NoQuorum, true, seconds(0), seconds(0)),
        ];
        for (outlook, node_stops, ordinary, with_data) in cases {
            let overtimes = [SyncWait::Ordinary, SyncWait::WithData].map(|wait| wait.overtime(outlook, node_stops));
            assert_eq!(overtimes, [ordinary, with_data], "{outlook:?}, stops: {node_stops}");
        }
    }

    #[test]
    fn only_data_that_a_write_returns_waits_as_data() {
        let job = || Reply::text("job");
        assert_eq!(replied(&commands(&["set a b", "lpop k"]), vec![Reply::OK, job()]), SyncWait::WithData);
        assert_eq!(replied(&commands(&["set a b", "get k"]), vec![Reply::OK, job()]), SyncWait::Ordinary);
        let unchanged = RunReplies { replies: Arc::new(vec![job()]), copies: 0, ..RunReplies::default() };
        assert_eq!(wait_of(&commands(&["eval x 0"]), &Ok(Response::Run(unchanged))), SyncWait::Ordinary);
        let ticket = Ticket { since: Ticket::NEW, id: TicketId { gateway: 1, number: 1 } };
        let client = BlockedClient { call: call("blpop k 0"), ticket, node: NodeId::default() };
        let pop = run(vec![Step::Blocking(Box::new(Blocking::Try { client, number: 0, holds: true }))]);
        let served = Tried::Served { reply: Reply::List(vec![job(), job()]), held: Some(0) };
        assert_eq!(replied(&pop, vec![served.into_reply()]), SyncWait::WithData);
        assert_eq!(replied(&pop, vec![Tried::NotYet { since: 1, words: None }.into_reply()]), SyncWait::None);
    }
}
