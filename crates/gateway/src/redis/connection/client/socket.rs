//! Reads from the socket and sends what waits, within their time limits.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use socket2::SockRef;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, timeout_at};
use tokio_util::either::Either;

use super::memory::MEMORY_PAUSE;
use super::{Client, READ_BYTES};
use crate::redis::connection::outgoing::BYTES_PER_SECOND_MIN;
use crate::redis::execution::TimeSlice;
use crate::shared::Arrival;
use crate::tcp_state::stream_of;

/// What a client's task waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// The client has sent more.
    Received,
    /// The client has sent more while a blocking command waits. The time limit for an incomplete command doesn't run.
    ReceivedWhileBlocked,
    /// There is memory for more answers.
    Room,
    /// All answers have left.
    Sent,
    /// The goal is never reached: messages are sent until the caller stops waiting.
    Never,
}

impl Client {
    /// The deadline for the next bytes, during a command and before authentication. Otherwise there is none, because
    /// connection pools keep idle connections.
    fn deadline(&mut self) -> Option<Instant> {
        let options = &self.shared.options;
        if self.buffer.is_empty() && self.skipping.is_none() {
            return (!self.session.is_authenticated()).then(|| Instant::now() + options.idle_timeout);
        }
        if self.skipping.is_some() {
            return Some(Instant::now() + options.body_timeout);
        }
        let begun = *self.begun.get_or_insert_with(Instant::now);
        let at_this_pace = Duration::from_secs(self.buffer.len() as u64 / BYTES_PER_SECOND_MIN);
        Some((begun + options.body_timeout + at_this_pace).min(Instant::now() + options.body_timeout))
    }

    /// Reads more commands, and returns the number of bytes.
    pub(super) async fn read(&mut self) -> io::Result<usize> {
        if self.buffer.is_empty() {
            self.reuse_buffer();
        } else {
            Box::pin(self.make_room()).await?;
        }
        let mut count = self.wait(Goal::Received).await?;
        if self.buffer.len() == self.buffer.capacity()
            && self.buffer.len() < READ_BYTES
            && self.has_spare_memory()
            && self.try_reserve(READ_BYTES).is_ok()
        {
            // More of a pipeline may be waiting. Commands that are executed together wait for one commit, not several.
            self.buffer.reserve(READ_BYTES - self.buffer.len());
            count += self.read_arrived();
        }
        self.count_received(count);
        Ok(count)
    }

    /// Reads what has arrived, without waiting. Returns the number of bytes. An error shows at the next read.
    pub(super) fn read_arrived(&mut self) -> usize {
        let Some(socket) = &mut self.socket else { return 0 };
        socket.read_buf(&mut self.buffer).now_or_never().and_then(Result::ok).unwrap_or(0)
    }

    pub(super) fn count_received(&mut self, count: usize) {
        self.outgoing.on_received(count);
        self.shared.options.traffic.redis.on_bytes(count, 0);
        self.burst_bytes += count;
    }

    /// Sends answers until the goal is reached. Returns the number of received bytes.
    pub(super) async fn wait(&mut self, goal: Goal) -> io::Result<usize> {
        // Usually the goal is reached at once, or there is no time limit. Neither needs a timer.
        let (mut is_first, mut for_command) = (true, None);
        let untimed = poll_fn(|context| match self.poll(goal, context) {
            Poll::Pending if std::mem::take(&mut is_first) => {
                // The time limit of an incomplete command runs only while this waits for the rest of it.
                self.begun = self.begun.filter(|_| goal == Goal::Received);
                for_command = if goal == Goal::Received { self.deadline() } else { None };
                if for_command.is_some() || self.outgoing.is_waiting() { Poll::Ready(None) } else { Poll::Pending }
            }
            polled => polled.map(Some),
        });
        match untimed.await {
            Some(done) => done,
            None => Box::pin(self.wait_within_limits(goal, for_command)).await,
        }
    }

    /// Goes on with a [wait](Self::wait) while a command is incomplete until `for_command`, or answers wait.
    async fn wait_within_limits(&mut self, goal: Goal, mut for_command: Option<Instant>) -> io::Result<usize> {
        // A client that doesn't read its replies must not delay the confirmations of other clients' jobs, or their pipelines.
        self.session.listed.on_replied();
        self.place = None;
        let write_timeout = self.shared.options.write_timeout;
        loop {
            // While answers wait, their deadline counts. It moves as the client accepts them.
            let for_answers = self.outgoing.deadline(write_timeout);
            let again = self.outgoing.is_short().then(|| Instant::now() + MEMORY_PAUSE);
            let Some(until) = for_answers.or(for_command).into_iter().chain(again).min() else {
                return poll_fn(|context| self.poll(goal, context)).await;
            };
            if let Ok(done) = timeout_at(until, poll_fn(|context| self.poll(goal, context))).await {
                return done;
            }
            let deadline = self.outgoing.deadline(write_timeout);
            if for_answers.is_some() && deadline.is_none() {
                // The client was busy reading answers, so the time limit of its command starts again.
                self.begun = None;
                for_command = if goal == Goal::Received { self.deadline() } else { None };
            } else if deadline.or(for_command).is_some_and(|deadline| deadline <= Instant::now()) {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }

    fn poll(&mut self, goal: Goal, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        self.check_killed()?;
        let has_news = self.subscriber.is_some()
            || self.monitor.is_some()
            || self.receipts.is_some()
            || self.session.listed.invalidations.has_any();
        let is_sent = match has_news {
            true => self.poll_send_with_news(goal, context)?,
            false => self.outgoing.is_sent() || self.poll_send(context)?,
        };
        if !is_sent && (!self.outgoing.has_room(self.session.is_authenticated()) || goal == Goal::Sent) {
            return Poll::Pending;
        }
        match goal {
            Goal::Received => self.poll_read(context),
            Goal::ReceivedWhileBlocked => self.poll_read_ahead(context),
            Goal::Room | Goal::Sent => Poll::Ready(Ok(0)),
            Goal::Never => Poll::Pending,
        }
    }

    /// Sends what the socket takes. Returns whether that was all.
    fn poll_send(&mut self, context: &mut Context<'_>) -> io::Result<bool> {
        let Some(socket) = &mut self.socket else { return Ok(true) };
        let is_sent = self.outgoing.poll_send(socket, context)?.is_ready();
        self.shared.options.traffic.redis.on_bytes(0, std::mem::take(&mut self.outgoing.sent_bytes));
        Ok(is_sent)
    }

    /// The same for a client that also gets messages, invalidations or a monitor's lines, or whose jobs need receipts.
    #[inline(never)]
    fn poll_send_with_news(&mut self, goal: Goal, context: &mut Context<'_>) -> io::Result<bool> {
        let is_between_answers = matches!(goal, Goal::Received | Goal::ReceivedWhileBlocked | Goal::Never);
        let mut slice = None;
        let is_sent = loop {
            let has_more = self.poll_messages(context, is_between_answers)?
                || is_between_answers && self.write_invalidations()?
                || is_between_answers && self.monitor.is_some() && self.write_monitored()?;
            if let Some(receipts) = &mut self.receipts
                && let Some(socket) = &self.socket
                && self.outgoing.len() > 0
            {
                receipts.before_sending(socket);
            }
            let is_sent = self.poll_send(context)?;
            if !(has_more && is_sent) {
                break is_sent;
            }
            // With many clients this task isn't polled again soon, so a subscriber uses its whole time slice.
            if slice.get_or_insert_with(TimeSlice::begin).is_used_up() {
                context.waker().wake_by_ref();
                break true;
            }
        };
        if let Some(receipts) = &mut self.receipts
            && let Some(socket) = &self.socket
        {
            receipts.poll(socket, is_sent, context)?;
        }
        Ok(is_sent)
    }

    /// Whether no byte of the client waits, here or in the kernel.
    pub(super) fn has_read_all(&self) -> bool {
        let Some(socket) = &self.socket else { return false };
        let is_decrypted = matches!(socket, Either::Right(secured) if !secured.get_ref().1.wants_read());
        let peeked = SockRef::from(stream_of(socket)).peek(&mut [MaybeUninit::uninit()]);
        self.buffer.is_empty() && self.skipping.is_none() && !is_decrypted && peeked.is_err()
    }

    /// Lets the connection of a subscriber among many end with a reset. After a plain close the kernel would keep its unsent
    /// messages for minutes, and cgroups v2 would count them against the container's limit.
    pub(super) fn discard_unsent_messages(&self) {
        if let Some(socket) = &self.socket
            && self.subscriber.is_some()
            && self.shared.pool.has_many_connections()
        {
            let _ = stream_of(socket).set_zero_linger();
        }
    }

    pub(super) fn check_killed(&self) -> io::Result<()> {
        if self.session.listed.is_killed() {
            return Err(io::Error::other(
                "CLIENT KILL has named it, it is a monitor that reads too slowly, or its cache may be stale",
            ));
        }
        Ok(())
    }

    /// Reads into the buffer. Many clients close their sending side without TLS' own notice, and still wait for their replies.
    /// RESP shows by itself whether a command is whole.
    pub(super) fn poll_socket(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let Some(socket) = &mut self.socket else { return Poll::Pending };
        match pin!(socket.read_buf(&mut self.buffer)).poll(context) {
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(0)),
            read => read,
        }
    }

    /// Reads from the socket. If the connection was idle, the bytes begin a new pipeline, and their time of arrival is
    /// noted.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let read = self.poll_socket(context);
        if read.is_pending() {
            // A task that has used up its tokio budget reads nothing, even if more has arrived.
            self.is_idle |=
                self.buffer.is_empty() && self.skipping.is_none() && tokio::task::coop::has_budget_remaining();
        } else if std::mem::take(&mut self.is_idle) {
            self.note_unconfirmed_writes();
            (self.executor.arrival, self.executor.gave_up, self.is_refused) = (Arrival::now(), false, false);
            if self.may_go_on_until.take().is_none_or(|until| until < Instant::now()) {
                self.executor.has_written = false;
            }
            self.burst_bytes = 0;
        }
        read
    }
}
