//! Charges the pool for replies that have arrived from primaries, until their connection has written them.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::cause::Cause;
use jumpgate_types::api::{Error, Response};
use jumpgate_types::redis::Reply;
use tokio::time::Instant;

use super::command_charge::{FREE_BYTES, own_bytes};
use crate::pool::{AwaitedAnswer, Charge, PAUSE, Pool, Purpose, Refusal};
use crate::service::{LongAnswer, SHORT_BYTES_MAX};

/// A read that finds no room in an idle pool is repeated for this long, because freed memory returns only after a moment. With a
/// last pause and attempt, its client has the error within two seconds.
const IDLE_REFUSALS_FOR: Duration = Duration::from_millis(1200);

/// The replies of one pipeline or blocking command. See [`LongAnswer`].
#[derive(Debug, Default)]
pub(crate) struct UnreadReplies {
    bytes: usize,
    /// At least `bytes`, unless those are few. More while room is reserved for an answer.
    charge: Option<Charge>,
    /// Set while `charge` has such room.
    awaited: Option<AwaitedAnswer>,
    /// The first answer that was dropped since the last wait.
    dropped: Option<LongAnswer>,
    /// Since when answers have lacked room although the pool was idle.
    refused_idle_since: Option<Instant>,
}

impl UnreadReplies {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether an answer was dropped, so that [`Self::reserve`] should come before the next request.
    pub(crate) const fn has_dropped(&self) -> bool {
        self.dropped.is_some()
    }

    /// Charges `answer`, or replaces it by an error if the pool has no room. An answer that `is_local` may share its
    /// values with the store, and those aren't charged.
    #[inline]
    pub(crate) fn admit(
        &mut self,
        pool: &Arc<Pool>,
        mut answer: Result<Response, Error>,
        is_local: bool,
    ) -> Result<Response, Error> {
        if let Ok(response) = &answer
            && let Some(long) = LongAnswer::of(response)
            && let Err(error) = self.admit_long(pool, response, long, is_local)
        {
            answer = Err(error);
        }
        if answer.is_ok() {
            self.refused_idle_since = None;
        }
        answer.map_err(|error| self.judge_refusal(pool, error))
    }

    /// Turns the `error` of a read whose answer lacks room into a final one, if no other client has taken that room for a while.
    #[cold]
    fn judge_refusal(&mut self, pool: &Pool, error: Error) -> Error {
        let cause = Cause::of(&error);
        if !matches!(cause, Some(Cause::ReceiverLacksRoom | Cause::AnswerTooLong)) {
            return error;
        }
        // Replies that have arrived count as those of others, because they leave in time.
        let reserved_bytes = self.charge.as_ref().map_or(0, Charge::bytes).saturating_sub(self.bytes);
        if !pool.is_idle_beside(reserved_bytes) {
            self.refused_idle_since = None;
            return error;
        }
        if self.refused_idle_since.get_or_insert_with(Instant::now).elapsed() < IDLE_REFUSALS_FOR {
            // After `AnswerTooLong` the lane could give up first, with an error that invites a repeat.
            return if cause == Some(Cause::AnswerTooLong) { Cause::MemoryInUse.error() } else { error };
        }
        self.refused_idle_since = None;
        self.dropped = None;
        Error::BadRequest(Cause::AnswerTooLong.message().to_owned())
    }

    fn admit_long(
        &mut self,
        pool: &Arc<Pool>,
        response: &Response,
        mut long: LongAnswer,
        is_local: bool,
    ) -> Result<(), Error> {
        match response {
            Response::Value(value) if is_local => long.bytes = own_bytes(&value.bytes),
            Response::Run(run) if is_local => long.bytes = run.replies.iter().map(own_reply_bytes).sum(),
            _ => {}
        }
        self.awaited = None;
        let total = self.bytes + long.bytes;
        if total > SHORT_BYTES_MAX {
            let charge = self.charge.get_or_insert_with(|| pool.charge(Purpose::Unread));
            match grow(charge, total) {
                Ok(()) => {}
                Err(_) if long.bytes <= SHORT_BYTES_MAX || long.must_stay(pool) => charge.force(total),
                Err(refusal) => {
                    let may_fit = long.bytes <= pool.charge_bytes_max(Purpose::Request);
                    self.dropped = self.dropped.or(may_fit.then_some(long));
                    return Err(long.error_at_receiver(if may_fit {
                        Refusal::InUse { bytes: total }
                    } else {
                        refusal
                    }));
                }
            }
        }
        self.bytes = total;
        Ok(())
    }

    /// Notes that replies of `bytes` were taken. They count until [`Self::settle`], when the caller has written them.
    pub(super) const fn take(&mut self, bytes: usize) {
        self.bytes -= bytes;
    }

    /// Releases what no reply needs any more.
    pub(super) fn settle(&mut self) {
        if let Some(charge) = self.charge.as_mut().filter(|charge| charge.bytes() > self.bytes) {
            charge.force(self.bytes);
            self.awaited = None;
        }
    }

    /// Waits until there is room for the answer that was dropped, or `deadline` has come, and keeps that room.
    pub(crate) async fn reserve(&mut self, deadline: Option<Instant>) {
        self.settle();
        let Some((dropped, charge)) = self.dropped.take().zip(self.charge.as_mut()) else { return };
        let bytes = self.bytes + dropped.bytes;
        let idle_ends = self.refused_idle_since.map(|since| since + IDLE_REFUSALS_FOR);
        let deadline = deadline.into_iter().chain(idle_ends).min();
        while grow(charge, bytes).is_err() && deadline.is_none_or(|at| Instant::now() + PAUSE < at) {
            if dropped.must_stay(charge.pool()) {
                charge.force(bytes);
                break;
            }
            let _claim = if deadline.is_none() { charge.claim(bytes) } else { None };
            tokio::time::sleep(PAUSE).await;
        }
        self.awaited = Some(charge.pool().await_answer(charge.bytes().saturating_sub(self.bytes)));
    }

    /// Lets the next request go without a reservation.
    pub(super) const fn forget_dropped(&mut self) {
        self.dropped = None;
    }
}

/// Grows `charge` to at least `bytes`. One reply may be larger than the share of all unread ones: it counts as a request then.
fn grow(charge: &mut Charge, bytes: usize) -> Result<(), Refusal> {
    let (pool, more) = (Arc::clone(charge.pool()), bytes.saturating_sub(charge.bytes()));
    if bytes <= pool.charge_bytes_max(Purpose::Unread) {
        return charge.add(more);
    }
    // The parts of a reply are copied into the output at the end, so the process needs their room once more.
    if charge.bytes() > more && !pool.process_has_room(bytes + more) {
        return Err(Refusal::InUse { bytes });
    }
    charge.resize_for(Purpose::Request, charge.bytes() + more)
}

/// The memory that only the holder of `reply` keeps.
pub(super) fn own_reply_bytes(reply: &Reply) -> usize {
    match reply {
        // Short texts are copied into the output, and there may be millions.
        Reply::Text(text) if text.len() > FREE_BYTES => size_of::<Reply>() + own_bytes(text),
        Reply::List(items) | Reply::Set(items) => size_of::<Reply>() + items.iter().map(own_reply_bytes).sum::<usize>(),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => {
            pairs.iter().map(|(name, value)| own_reply_bytes(name) + own_reply_bytes(value)).sum()
        }
        _ => reply.bytes(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pool::Limits;

    const MIB: usize = 1 << 20;

    const fn limits(is_short: bool) -> Limits {
        let limits = Limits::without_loan(40 * MIB);
        if is_short { limits.when_short() } else { limits }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_read_that_lacks_room_in_an_idle_pool_is_refused_for_good() {
        let is_final_after = async |cause: Cause, others_mib: usize| {
            let (pool, mut unread) = (Pool::new(40 * MIB), UnreadReplies::default());
            let mut others = pool.charge(Purpose::Unread);
            others.force(others_mib * MIB);
            let _own_answer = pool.force(Purpose::PeerMessage, 30 * MIB);
            let mut is_final = || matches!(unread.admit(&pool, Err(cause.error()), false), Err(Error::BadRequest(_)));
            assert!(!is_final(), "freed memory may return");
            tokio::time::sleep(IDLE_REFUSALS_FOR).await;
            is_final()
        };
        for cause in [Cause::ReceiverLacksRoom, Cause::AnswerTooLong] {
            assert!(is_final_after(cause, 1).await, "{cause:?}");
            assert!(!is_final_after(cause, 10).await, "{cause:?}");
        }
        assert!(!is_final_after(Cause::MemoryInUse, 0).await, "the primary may be busy");
    }

    /// A blocked client whose answer of `bytes` has found no room.
    fn without_room(pool: &Arc<Pool>, bytes: usize) -> UnreadReplies {
        let dropped = Some(LongAnswer { bytes, is_of_write: false });
        UnreadReplies { charge: Some(pool.charge(Purpose::Unread)), dropped, ..UnreadReplies::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn blocked_clients_get_room_although_large_requests_take_all_that_is_freed() {
        for is_short in [false, true] {
            let pool = Pool::new(40 * MIB);
            pool.set_limits(limits(is_short));
            let fill = || std::iter::from_fn(|| pool.reserve(Purpose::Request, MIB).ok());
            let mut requests: Vec<Charge> = fill().collect();
            let flood = async {
                for _ in 0..1000 {
                    tokio::time::sleep(PAUSE * 3 / 2).await;
                    requests.remove(0);
                    requests.extend(fill());
                    pool.set_limits(limits(is_short));
                    assert!(pool.reserve(Purpose::Request, pool.small_bytes()).is_ok(), "small requests go on");
                }
            };
            let clients = (0..20).map(|_| async { without_room(&pool, 4 * MIB).reserve(None).await });
            tokio::select! {
                _ = futures_util::future::join_all(clients) => {}
                () = flood => panic!("the clients starve; is the process short? {is_short}"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_client_that_waits_for_slow_readers_keeps_out_nothing_shorter() {
        for (is_short, unread_mebibytes) in [(false, 14), (true, 11)] {
            let pool = Pool::new(40 * MIB);
            pool.set_limits(limits(is_short));
            let _unread = pool.force(Purpose::Unread, unread_mebibytes * MIB);
            let others = async {
                tokio::time::sleep(PAUSE * 3 / 2).await;
                for purpose in [Purpose::Unread, Purpose::Request] {
                    assert!(pool.reserve(purpose, MIB).is_ok(), "{purpose:?}; is the process short? {is_short}");
                }
                tokio::time::timeout(PAUSE * 10, without_room(&pool, MIB).reserve(None)).await
            };
            let mut client = without_room(&pool, 4 * MIB);
            tokio::select! {
                () = client.reserve(None) => panic!("4 MiB don't fit"),
                reserved = others => assert!(reserved.is_ok(), "a shorter reply waits"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reservations_that_fill_a_short_pool_let_their_own_answers_pass() {
        let pool = Pool::new(40 * MIB);
        pool.set_limits(limits(true));
        let mut clients = [(); 3].map(|()| without_room(&pool, 4 * MIB));
        for client in &mut clients {
            client.reserve(None).await;
        }
        let arrive = || LongAnswer { bytes: 4 * MIB, is_of_write: false }.charge(&pool).ok();
        assert_eq!(std::iter::from_fn(arrive).take(5).collect::<Vec<Charge>>().len(), 3);
        drop(clients);
        let _unread = pool.force(Purpose::Unread, 12 * MIB);
        assert!(arrive().is_none(), "no room is reserved any more");
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_client_that_waits_for_slow_uploads_keeps_out_no_request_that_fits() {
        let pool = Pool::new(40 * MIB);
        let _uploads = pool.reserve(Purpose::Request, 28 * MIB).expect("room");
        let mut client = without_room(&pool, 10 * MIB);
        let write = async {
            tokio::time::sleep(PAUSE * 3 / 2).await;
            pool.charge(Purpose::Request).add(800_000)
        };
        tokio::select! {
            () = client.reserve(None) => panic!("10 MiB don't fit"),
            charged = write => assert_eq!(charged, Ok(())),
        }
    }

    #[test]
    fn a_reply_in_parts_grows_as_far_as_a_whole_one_if_the_process_has_room_for_its_copy() {
        let largest = |ceiling: usize| {
            let pool = Pool::new(40 * MIB);
            pool.set_limits(Limits { overdraft: ceiling * MIB, ..limits(false) });
            let mut charge = pool.charge(Purpose::Unread);
            (1..).take_while(|parts| grow(&mut charge, parts * MIB).is_ok()).count()
        };
        assert_eq!([100, 50].map(largest), [32, 25]);
    }
}
