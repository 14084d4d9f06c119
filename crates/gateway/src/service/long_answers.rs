//! Answers that are long enough to count against the [`Pool`].
//!
//! Only the primary knows how long an answer gets. So each node on the answer's way charges it on arrival, and drops it
//! at once if it doesn't fit. The gateway then reserves memory and asks again: a read is executed anew, and a write is
//! answered from its stored reply.

use std::sync::Arc;

use jumpgate_types::api::cause::Cause;
use jumpgate_types::api::{Error, Response};
use jumpgate_types::redis::Reply;

use crate::pool::{Charge, Pool, Purpose, Refusal};

/// The memory of a connection covers an answer of this size, so most never touch the pool.
pub(crate) const SHORT_BYTES_MAX: usize = 4 << 10;
const IN_USE: &str = "the memory for long answers is in use";

/// The size of an answer that isn't short.
#[derive(Clone, Copy, Debug)]
pub struct LongAnswer {
    pub(crate) bytes: usize,
    /// Whether the request has changed something. A client loses more if such an answer is refused.
    pub(crate) is_of_write: bool,
}

/// The room that a node has for a long answer, by its reports.
#[derive(Clone, Copy, Debug)]
pub enum ReceiverRoom {
    /// The answer may be sent now.
    Enough,
    /// The answer fits, but another one has just been sent.
    AfterOthers,
    /// The answer doesn't fit, but would have fitted lately.
    TooLittleNow,
    /// The answer wouldn't have fitted lately either.
    TooLittleAtRest,
}

impl LongAnswer {
    /// `None` for a short answer, and for a page of a listing, whose memory is reserved beforehand.
    #[inline]
    #[must_use]
    pub fn of(response: &Response) -> Option<Self> {
        let (bytes, is_of_write) = match response {
            Response::Value(value) => (value.bytes.len(), false),
            Response::Changed { value: Some(value), .. } => (value.bytes.len(), true),
            Response::Run(run) => (run.replies.iter().map(Reply::bytes).sum(), run.copies > 0),
            _ => return None,
        };
        (bytes > SHORT_BYTES_MAX).then_some(Self { bytes, is_of_write })
    }

    /// Charges the answer until this node's gateway has taken it.
    ///
    /// # Errors
    /// The error to answer instead, if the pool has no room.
    pub fn charge(self, pool: &Arc<Pool>) -> Result<Charge, Error> {
        match reserve(pool, self.bytes) {
            Err(_) if self.must_stay(pool) => Ok(pool.force(Purpose::Answer, self.bytes)),
            result => result.map_err(|refusal| self.error_at_receiver(refusal)),
        }
    }

    /// Charges the answer until it is queued for another node. It counts twice, because its receiver needs that much to decode
    /// it, and can't refuse it before. The answer to a write is never refused, because its partition stores it anyway.
    ///
    /// # Errors
    /// The error to answer instead, if the pool has no room.
    pub fn charge_for_peer(self, pool: &Arc<Pool>) -> Result<Charge, Error> {
        let bytes = if self.is_of_write { 0 } else { 2 * self.bytes };
        reserve(pool, bytes).map_err(|refusal| match refusal {
            Refusal::InUse { .. } if !self.is_of_write && pool.is_idle_beside(0) => Cause::AnswerTooLong.error(),
            _ => self.error(refusal),
        })
    }

    /// The answer's size, if it is that of a read. A read can be refused and repeated.
    #[must_use]
    pub const fn bytes_of_read(self) -> Option<usize> {
        if self.is_of_write { None } else { Some(self.bytes) }
    }

    /// Whether most of `response`, which is this answer, is one value.
    #[must_use]
    pub fn is_one_value(self, response: &Response) -> bool {
        let is_most = |reply: &Reply| matches!(reply, Reply::Text(text) if text.len() > self.bytes / 2);
        if let Response::Run(run) = response { run.replies.iter().any(is_most) } else { true }
    }

    /// Asks for the `room` that the receiving node has for so many bytes. For a write, its primary has asked before.
    ///
    /// # Errors
    /// The error to answer instead, if that node can't take the answer now.
    pub fn check_receiver(self, room: impl FnOnce(usize) -> ReceiverRoom) -> Result<(), Error> {
        if self.is_of_write {
            return Ok(());
        }
        match room(self.bytes) {
            ReceiverRoom::Enough => Ok(()),
            ReceiverRoom::AfterOthers => Err(self.error(Refusal::InUse { bytes: self.bytes })),
            ReceiverRoom::TooLittleNow => Err(Cause::ReceiverLacksRoom.error()),
            ReceiverRoom::TooLittleAtRest => Err(Cause::AnswerTooLong.error()),
        }
    }

    /// Whether the answer is kept although the pool has refused it. The reply to a pop has the only copy of its job.
    pub(crate) fn must_stay(self, pool: &Pool) -> bool {
        let fits_pool = self.bytes <= pool.small_bytes() || pool.counted_bytes() + self.bytes <= pool.size();
        self.is_of_write && (fits_pool || pool.process_has_room(self.bytes))
    }

    /// Like [`Self::error`], at a node that has received the answer.
    pub(crate) fn error_at_receiver(self, refusal: Refusal) -> Error {
        match refusal {
            Refusal::InUse { .. } if !self.is_of_write => Cause::ReceiverLacksRoom.error(),
            _ => self.error(refusal),
        }
    }

    /// The error that replaces a refused answer. A gateway repeats its request after these errors, except for a read
    /// that can never fit.
    fn error(self, refusal: Refusal) -> Error {
        match refusal {
            _ if self.is_of_write => Error::OutcomeUnknown(format!("it was executed, but {IN_USE}")),
            Refusal::InUse { .. } => Error::Busy(IN_USE.to_owned()),
            Refusal::TooLarge { .. } => Error::BadRequest(format!(
                "an answer of {} bytes needs more memory than a node has for it; ask for less at once",
                self.bytes
            )),
        }
    }
}

/// A charge for an answer on its way. One at a time may exceed the pool, or a flood of uploads would block them all.
fn reserve(pool: &Arc<Pool>, bytes: usize) -> Result<Charge, Refusal> {
    match pool.reserve(Purpose::Answer, bytes) {
        Err(refusal @ Refusal::InUse { .. }) => {
            let mut overdraft = pool.overdraft(Purpose::Answer).ok_or(refusal)?;
            overdraft.add(bytes).map(|()| overdraft)
        }
        result => result,
    }
}
