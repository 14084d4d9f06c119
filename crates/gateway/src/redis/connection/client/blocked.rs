//! A connection with a blocking command. While the command waits, earlier answers are sent, and the socket is watched
//! for a close.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use jumpgate_commands::command::DataCommand;
use jumpgate_requests::blocking::{Action, Waiter};
use jumpgate_requests::lane::TIMEOUT;
use jumpgate_types::api::{Error, Request, Response};
use jumpgate_types::base;
use jumpgate_types::redis::{Failure, Reply};
use tokio::time::{Instant, sleep};

use super::super::receipts::Receipts;
use super::super::session::no_token;
use super::{Client, Goal, KeepOpen};
use crate::redis::execution::{Registration, UnreadReplies, is_cut_off, no_quorum};
use crate::service::Answer;
use crate::shared::clock::now;
use crate::shared::{Arrival, GRACE};
use crate::tcp_state::TcpState;
use crate::telemetry::traffic::Verb;

/// Stands for no time limit, which tokio's clock can't hold.
const ALARM_MAX: Duration = Duration::from_secs(50 * 365 * 24 * 60 * 60);

/// A client that closes its sending side this soon after a blocking command may still read. It gets what is there.
const CLOSES_WITH_COMMAND: Duration = Duration::from_millis(50);

/// Why a command stops waiting without an answer from the store.
enum Interruption {
    /// The client has left, or the node stops.
    Close,
    TimeOver,
    /// Another client has unblocked it.
    Reply(Reply),
}

impl Client {
    /// Whether `command` is to wait if there is nothing for it.
    pub(super) async fn may_block(&mut self, command: &DataCommand) -> bool {
        let Some(wants) = command.wants() else { return false };
        if !wants.timeout.is_zero() && self.shared.core.key_hash().is_none() {
            self.executor.patience.limit(wants.timeout);
        }
        // A node that has just started doesn't know the level yet.
        self.executor.require_cluster(&self.shared).await.is_ok()
            && !self.executor.gave_up
            && self.shared.core.level() >= command.spec.level
    }

    /// Executes a blocking command, and writes its answer.
    pub(super) async fn block(&mut self, command: DataCommand) -> io::Result<KeepOpen> {
        self.wait(Goal::Room).await?;
        self.shrink_buffer();
        let (spec, begun) = (Some(command.spec), now());
        if let Some(receipts) = &mut self.receipts
            && let Some(socket) = &self.socket
        {
            receipts.on_blocking_command(begun, socket);
        }
        let reserved = self.reserve_waiting(&command);
        let new_waiter = |charge| Ok((self.executor.new_waiter(begun, &self.shared, &command)?, charge));
        let (mut waiter, _charge) = match reserved.and_then(new_waiter) {
            Ok(both) => both,
            Err(failure) => {
                self.write_counted(spec, failure.into(), Verb::Other, Duration::ZERO).await?;
                return Ok(KeepOpen::Yes);
            }
        };
        if waiter.holds()
            && self.receipts.is_none()
            && let Some(socket) = &self.socket
        {
            self.receipts = Some(Box::new(Receipts::new(socket, self.executor.settlements(&self.shared))));
        }
        let mut unread = UnreadReplies::default();
        let mut reply = self.drive_waiter(begun, &mut waiter, &command, &mut unread).await;
        // Nil would say that the keys are empty.
        if matches!(reply, Ok(Some(Reply::NullList)))
            && waiter.has_failed_try()
            && !is_cut_off(&*self.shared.core)
            && let Some(refusal) = self.shared.refusal_by_disks(waiter.key())
        {
            reply = Ok(Some(Failure::from(refusal).into()));
        }
        let ended = now();
        // A library may have been replaced during the wait.
        self.executor.libraries = None;
        // The time of waiting is no latency.
        let mut took = ended.since(begun);
        if waiter.has_waited() {
            self.waited += std::mem::take(&mut took);
        }
        self.session.listed.description().unblock();
        if let Some((settlement, receipts)) =
            self.executor.end_waiter(ended, &self.shared, waiter).zip(self.receipts.as_mut())
        {
            // Linux delays the acknowledgement of one small segment by 40 ms, and a reset meanwhile drops it. Two
            // segments are acknowledged as soon as the client has read them, so the reply is sent in two.
            if settlement.delivered.is_some() {
                self.outgoing.output.send_next_list_head_apart();
            }
            receipts.expect(ended, settlement);
        }
        let Some(mut reply) = reply? else { return Ok(KeepOpen::No) };
        let is_in_vain = matches!(reply, Reply::NullList) && is_cut_off(&*self.shared.core);
        if self.executor.patience.on_wait_ended(took, is_in_vain) {
            reply = no_quorum().into();
        }
        self.write_counted(spec, reply, if command.is_read() { Verb::Get } else { Verb::Put }, took).await?;
        self.receipts.iter_mut().for_each(|receipts| receipts.on_written());
        Ok(KeepOpen::Yes)
    }

    /// The reply; `None` if the connection is to close without one.
    async fn drive_waiter(
        &mut self,
        mut at: base::Instant,
        waiter: &mut Waiter,
        command: &DataCommand,
        unread: &mut UnreadReplies,
    ) -> io::Result<Option<Reply>> {
        let (shared, begun, mut registration) = (Arc::clone(&self.shared), at, None);
        let mut may_have_left = self.executor.arrival.check(&*shared.core).is_err();
        loop {
            if may_have_left && waiter.can_stop() {
                if self.has_left(waiter) {
                    return Ok(None);
                } else if !self.session.is_still_authenticated() {
                    return Ok(Some(no_token().into()));
                }
                // The client is still there, so it hasn't given up on what it has sent.
                self.executor.arrival = Arrival::now();
            }
            let answer = match self.executor.poll_waiter(at, &shared, waiter) {
                Action::Reply(reply) => return Ok(Some(reply)),
                Action::Try(request) => Ok(self.executor.send_try(at, &shared, request).await),
                Action::Wait(request) => {
                    // Room that was reserved for a reply isn't kept while there is none.
                    *unread = UnreadReplies::default();
                    let answer = self.send_wait(at, request, waiter.deadline(), command, &mut registration).await?;
                    self.executor.patience.begin_again();
                    answer.map(|answer| (answer, false))
                }
            };
            at = now();
            let answer = answer.map(|(answer, is_local)| unread.admit(&shared.pool, answer, is_local));
            let paused = match answer.map(|answer| self.executor.answer_waiter(at, waiter, answer)) {
                Ok(pause) if pause.is_zero() && !unread.has_dropped() => {
                    // A command that was to wait first, and needn't, goes on as if it had begun with its try.
                    may_have_left |= waiter.has_waited() || waiter.has_tried();
                    continue;
                }
                // Many clients may be woken for one long entry. They fetch it as fast as it leaves.
                Ok(_) if unread.has_dropped() && waiter.can_stop() => {
                    self.watch_during(unread.reserve(None), waiter.deadline(), command, &mut registration).await?
                }
                Ok(_) if unread.has_dropped() => {
                    unread.reserve(Some(Instant::now() + TIMEOUT / 2)).await;
                    Ok(())
                }
                Ok(pause) if waiter.can_stop() => {
                    self.watch_during(sleep(pause), waiter.deadline(), command, &mut registration).await?
                }
                Ok(pause) => {
                    sleep(pause).await;
                    Ok(())
                }
                Err(interruption) => Err(interruption),
            };
            match paused {
                Ok(()) => (may_have_left, at) = (true, now()),
                Err(Interruption::Close) if now() < begun + CLOSES_WITH_COMMAND && waiter.try_at_once() => {}
                Err(Interruption::Close) => return Ok(None),
                Err(Interruption::TimeOver) => return Ok(Some(Reply::NullList)),
                Err(Interruption::Reply(reply)) => return Ok(Some(reply)),
            }
        }
    }

    /// Whether nothing more should be taken for the client.
    fn has_left(&self, waiter: &Waiter) -> bool {
        let Some(socket) = &self.socket else { return !self.executor.patience.is_awaited(&self.shared) };
        let state = TcpState::of_socket(socket);
        !state.is_open || state.is_silent && waiter.holds() || self.session.listed.is_killed()
    }

    /// Sends a wait, and returns its answer, unless something ends the command before.
    async fn send_wait(
        &mut self,
        sent_at: base::Instant,
        request: Request,
        deadline: base::Instant,
        command: &DataCommand,
        registration: &mut Option<Registration>,
    ) -> io::Result<Result<Result<Response, Error>, Interruption>> {
        let overdue_at = sent_at + Duration::from_millis(request.timeout_ms.into()) + GRACE;
        let later = match self.shared.core.submit(request) {
            Answer::Now(answer) => return Ok(Ok(answer)),
            Answer::Later(later) => later,
        };
        Ok(match self.watch_during(later, deadline.min(overdue_at), command, registration).await? {
            Err(Interruption::TimeOver) if overdue_at < deadline => {
                Ok(Err(Error::DeadlineBefore("the wait got no answer".to_owned())))
            }
            watched => watched,
        })
    }

    /// Waits for `event`, unless something ends the command before.
    async fn watch_during<T>(
        &mut self,
        event: impl Future<Output = T>,
        deadline: base::Instant,
        command: &DataCommand,
        registration: &mut Option<Registration>,
    ) -> io::Result<Result<T, Interruption>> {
        self.executor.long_work.end();
        let registration = registration.get_or_insert_with(|| {
            self.session.listed.description().is_blocked = true;
            self.executor.register_as_blocked(command, self.shared.blocked.count(self.session.space))
        });
        let (shared, mut alarm) = (Arc::clone(&self.shared), std::mem::take(&mut self.executor.alarm));
        let ends = Instant::now() + deadline.since(now()).min(ALARM_MAX);
        let (event, mut shutdown) = (pin!(event), pin!(shared.shutdown.cancelled()));
        let mut timed = alarm.until(ends, event);
        let watched = loop {
            tokio::select! {
                biased;
                reply = &mut registration.unblocked => break Err(Interruption::Reply(reply.unwrap_or(Reply::NullList))),
                () = &mut shutdown => break Err(Interruption::Close),
                read = self.wait(Goal::ReceivedWhileBlocked) => if read? == 0 {
                    break Err(Interruption::Close);
                },
                done = &mut timed => break done.ok_or(Interruption::TimeOver),
            }
        };
        drop(timed);
        self.executor.alarm = alarm;
        Ok(watched)
    }

    /// Reads the commands that follow a blocking one, to notice when the client closes. A close behind commands that stay
    /// unread shows in the socket's state, before the next try.
    pub(super) fn poll_read_ahead(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if !self.may_read_ahead() {
            self.reserve_unread_record()?;
            return Poll::Pending;
        }
        self.poll_socket(context)
    }

    /// Waits for the acknowledgement of the last popped jobs, before the connection is closed.
    pub(super) async fn settle_receipts(&mut self) {
        if let Some(receipts) = self.receipts.take()
            && let Some(socket) = &self.socket
        {
            receipts.finish(socket).await;
        }
    }
}
