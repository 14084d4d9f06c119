//! Answers to clients that wait for a commit. A write is acknowledged in [`WaitingAnswers::send_through`].

use std::collections::VecDeque;

use jumpgate_types::api::{Done, Error, Response, Value};
use jumpgate_types::base::{PartitionId, RequestId, Seq, Version};
use jumpgate_types::redis::{Reply, RunReplies};

use crate::replica::Output;

/// The answers that a primary holds back, in the order of the effects that they depend on.
#[derive(Clone, Debug, Default)]
pub(super) struct WaitingAnswers {
    queue: VecDeque<Waiting>,
    /// The sum of [`Answer::read_bytes`].
    read_bytes: usize,
}

/// An answer to a client that depends on an uncommitted effect.
#[derive(Clone, Debug)]
struct Waiting {
    seq: Seq,
    request: RequestId,
    answer: Answer,
}

/// A response without its number of copies, which is known only at the commit.
#[derive(Clone, Debug)]
pub(in crate::replica) enum Answer {
    Written {
        version: Version,
        created: bool,
    },
    Deleted {
        version: Version,
    },
    Changed {
        version: Version,
        done: Done,
        value: Option<Value>,
    },
    Batch(Vec<Option<(Version, Done)>>),
    /// The replies of a run that was ordered, now or by an earlier attempt.
    Run(RunReplies),
    Refused(Result<Response, Error>),
}

impl Answer {
    /// The size of the replies of a run that has only read. Those of a write are stored, and count as data.
    fn read_bytes(&self) -> usize {
        if let Self::Refused(Ok(Response::Run(run))) = self { run.replies.iter().map(Reply::bytes).sum() } else { 0 }
    }
}

impl WaitingAnswers {
    pub(super) const fn read_bytes(&self) -> usize {
        self.read_bytes
    }

    /// Holds `answer` back until the effect `seq` is committed.
    pub(super) fn push(&mut self, seq: Seq, request: RequestId, answer: Answer) {
        self.read_bytes += answer.read_bytes();
        self.queue.push_back(Waiting { seq, request, answer });
    }

    /// Sends the answers that depend on no effect after `point`. `copies` is the number of copies that have these
    /// effects.
    pub(super) fn send_through(&mut self, point: Seq, copies: u8, out: &mut Vec<Output>) {
        while self.queue.front().is_some_and(|waiting| waiting.seq <= point)
            && let Some(waiting) = self.queue.pop_front()
        {
            self.read_bytes -= waiting.answer.read_bytes();
            let result = match waiting.answer {
                Answer::Written { version, created } => Ok(Response::Written { version, created, copies }),
                Answer::Deleted { version } => Ok(Response::Deleted { version, copies }),
                Answer::Changed { version, done, value } => Ok(Response::Changed { version, done, copies, value }),
                Answer::Batch(parts) => Ok(Response::Batch { parts, copies }),
                Answer::Run(replies) => Ok(Response::Run(RunReplies { copies, ..replies })),
                Answer::Refused(result) => result,
            };
            out.push(Output::Reply { request: waiting.request, result });
        }
    }

    /// Fails all answers, because the primary steps down. Its successor may still commit the writes, so their outcome
    /// is unknown.
    pub(super) fn fail_all(self, partition: PartitionId, out: &mut Vec<Output>) {
        for waiting in self.queue {
            let error = match waiting.answer {
                Answer::Written { .. }
                | Answer::Deleted { .. }
                | Answer::Changed { .. }
                | Answer::Batch(_)
                | Answer::Run(_) => Error::OutcomeUnknown(format!("{partition} got another primary meanwhile")),
                // This is a retry whose first attempt is still uncommitted. The next primary may commit that attempt.
                Answer::Refused(Ok(Response::Replayed { .. })) => {
                    Error::OutcomeUnknown(format!("{partition} got another primary before the first attempt was done"))
                }
                Answer::Refused(_) => {
                    Error::Unavailable { partition, detail: "it got another primary meanwhile".to_owned() }
                }
            };
            out.push(Output::Reply { request: waiting.request, result: Err(error) });
        }
    }

    /// Panics if the answers are out of order.
    pub(super) fn check_invariants(&self) {
        assert!(self.queue.iter().is_sorted_by_key(|waiting| waiting.seq), "answers wait out of order");
    }
}
