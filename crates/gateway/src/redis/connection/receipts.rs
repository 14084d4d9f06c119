//! Tracks replies that carry a popped job until the client's TCP stack has acknowledged them. If the acknowledgement
//! never comes, the jobs are put back and the connection ends. Once it has come, [`Unconfirmed`] decides when a job is
//! confirmed.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use jumpgate_requests::blocking::Unconfirmed;
use jumpgate_types::base::Instant;
use jumpgate_types::redis::Settlement;
use socket2::{SockRef, TcpKeepalive};
use tokio::time::{Sleep, sleep};

use crate::redis::execution::Settlements;
use crate::shared::clock::now;
use crate::shared::tls::Socket;
use crate::tcp_state::{TcpState, has_dropped_bytes, is_unix_socket, stream_of, unacknowledged};

/// No event tells of an acknowledgement, so the socket is asked: first after this time, and then less and less often. A quick
/// job needs no timer, because the connection's next blocking command asks.
const ASKED_AFTER_MIN: Duration = Duration::from_millis(50);
const ASKED_AFTER_MAX: Duration = Duration::from_millis(250);
/// A delivery has failed if nothing more is acknowledged for so long. Below level 5 the primary puts the job back after 10 s, and
/// by then the connection must have ended, or it could get the job again.
const STALLED_FOR_MAX: Duration = Duration::from_secs(8);
/// A worker's connection is probed after this silence, and then every second. So when a delivery fails, all workers that have
/// vanished with that one are known to be [silent](TcpState::is_silent), and their times don't add up.
const PROBED_AFTER: Duration = Duration::from_secs(5);
/// The most that Linux allows. A silent connection does no harm until there is a job for it.
const PROBES_MAX: u32 = 127;
/// How long a connection that ends waits for the last acknowledgement.
const LAST_AWAITED_FOR: Duration = Duration::from_millis(500);
const LAST_ASKED_EVERY: Duration = Duration::from_millis(2);

/// The held jobs of one connection.
pub(super) struct Receipts {
    settlements: Settlements,
    /// The jobs whose replies aren't acknowledged, in the order of the replies.
    open: VecDeque<Receipt>,
    /// How many jobs of `open` have their replies written to the outgoing answers, and how many of these replies the
    /// socket has taken.
    written: usize,
    sent: usize,
    /// The acknowledged and the unacknowledged bytes, and since when there have been so many.
    progress: ((Option<u64>, u64), Instant),
    unconfirmed: Unconfirmed,
    timer: Pin<Box<Sleep>>,
    /// When the timer ends; [`Instant::FAR`] if it has.
    timer_at: Instant,
    /// When the socket is asked next, and the pause before that.
    ask_at: Instant,
    pause: Duration,
    is_unix: bool,
}

struct Receipt {
    settlement: Settlement,
    popped_at: Instant,
    /// The job is delivered once this many bytes of the connection are acknowledged. The bytes of later replies may
    /// never be.
    mark: Option<u64>,
}

impl Receipts {
    /// For a connection that begins to wait for jobs.
    pub(super) fn new(socket: &Socket, settlements: Settlements) -> Self {
        let probes =
            TcpKeepalive::new().with_time(PROBED_AFTER).with_interval(Duration::from_secs(1)).with_retries(PROBES_MAX);
        if let Err(error) = SockRef::from(stream_of(socket)).set_tcp_keepalive(&probes) {
            tracing::debug!(%error, "a worker's connection can't be probed");
        }
        Self {
            settlements,
            open: VecDeque::new(),
            written: 0,
            sent: 0,
            progress: ((None, 0), Instant::ZERO),
            unconfirmed: Unconfirmed::default(),
            timer: Box::pin(sleep(Duration::ZERO)),
            timer_at: Instant::FAR,
            ask_at: Instant::FAR,
            pause: ASKED_AFTER_MIN,
            is_unix: is_unix_socket(socket),
        }
    }

    /// The client goes on with another blocking command, which confirms the jobs that it has got.
    pub(super) fn on_blocking_command(&mut self, now: Instant, socket: &Socket) {
        if self.sent > 0 {
            self.check(now, socket);
        }
        self.unconfirmed.on_blocking_command().for_each(|settlement| self.settlements.send(now, settlement));
    }

    /// Adds the hold of a job whose reply is written next. A hold without a reply is settled at once.
    pub(super) fn expect(&mut self, popped_at: Instant, settlement: Settlement) {
        if settlement.delivered.is_none() {
            return self.settlements.send(popped_at, settlement);
        }
        self.settlements.hold(popped_at, &settlement.hold);
        if self.open.is_empty() {
            self.progress.1 = popped_at;
        }
        self.open.push_back(Receipt { settlement, popped_at, mark: None });
        (self.ask_at, self.pause) = (popped_at + ASKED_AFTER_MIN, ASKED_AFTER_MIN);
    }

    /// The replies of all holds are among the outgoing answers.
    pub(super) fn on_written(&mut self) {
        self.written = self.open.len();
    }

    /// Notes where the last reply ends in the socket, before further answers follow it.
    pub(super) fn before_sending(&mut self, socket: &Socket) {
        if self.sent.checked_sub(1).is_some_and(|last| self.open[last].mark.is_none()) {
            self.check(now(), socket);
        }
    }

    /// Asks the socket, and settles jobs, when that is due. If `is_sent`, the socket has taken all outgoing answers.
    ///
    /// # Errors
    /// If a delivery has failed.
    pub(super) fn poll(&mut self, socket: &Socket, is_sent: bool, context: &mut Context<'_>) -> io::Result<()> {
        if is_sent {
            self.sent = self.written;
        }
        loop {
            let due_at = self.unconfirmed.due_at().min(if self.open.is_empty() { Instant::FAR } else { self.ask_at });
            if due_at == Instant::FAR {
                return Ok(());
            } else if due_at < self.timer_at {
                // The timer is never moved to a later time, because ringing too early is cheaper.
                self.timer_at = due_at;
                self.timer.as_mut().reset(tokio::time::Instant::now() + due_at.since(now()));
            }
            if self.timer.as_mut().poll(context).is_pending() {
                return Ok(());
            }
            self.timer_at = Instant::FAR;
            if now() >= due_at {
                self.on_timeout(socket)?;
            }
        }
    }

    fn on_timeout(&mut self, socket: &Socket) -> io::Result<()> {
        if !self.open.is_empty() {
            self.check(now(), socket);
            self.pause = (self.pause * 2).min(ASKED_AFTER_MAX);
            self.ask_at = now() + self.pause;
        }
        self.settlements.judge(&mut self.unconfirmed);
        if self.open.is_empty() || now().since(self.progress.1) < STALLED_FOR_MAX {
            return Ok(());
        }
        // A reset drops the reply, which could otherwise still arrive after its job has gone to another worker.
        SockRef::from(stream_of(socket)).set_linger(Some(Duration::ZERO))?;
        Err(io::Error::new(io::ErrorKind::TimedOut, "the client doesn't acknowledge the reply with its job"))
    }

    /// The client has reset the connection. A Unix socket no longer tells which replies were read, so all open jobs go back.
    pub(super) fn on_reset(&mut self) {
        if self.is_unix {
            (self.written, self.sent) = (0, 0);
        }
    }

    /// Waits a moment for the last acknowledgement. Acknowledged jobs are then confirmed or put back in the background.
    pub(super) async fn finish(mut self, socket: &Socket) {
        let ends = now() + LAST_AWAITED_FOR;
        while self.sent > 0 && self.check(now(), socket) && now() < ends {
            sleep(LAST_ASKED_EVERY).await;
        }
        let settlements = self.settlements.clone();
        settlements.judge_after_close(std::mem::take(&mut self.unconfirmed));
        drop(self);
        settlements.drain().await;
    }

    /// Notes the replies that are acknowledged. Returns whether others still may be.
    fn check(&mut self, now: Instant, socket: &Socket) -> bool {
        // In this order, an acknowledgement between both questions makes a mark too high, which loses no job.
        let under_way = unacknowledged(socket);
        if self.is_unix && has_dropped_bytes(socket) {
            self.on_reset();
        }
        let state = (under_way > 0 || self.sent < self.open.len()).then(|| TcpState::of_socket(socket));
        let acknowledged = state.and_then(|state| state.acknowledged);
        if self.progress.0 != (acknowledged, under_way) {
            self.progress = ((acknowledged, under_way), now);
        }
        for receipt in self.open.range_mut(..self.sent).filter(|receipt| receipt.mark.is_none()) {
            receipt.mark = acknowledged.map(|bytes| bytes + under_way);
        }
        let is_delivered = |it: &&Receipt| under_way == 0 || it.mark.is_some_and(|mark| Some(mark) <= acknowledged);
        let count = self.open.range(..self.sent).take_while(is_delivered).count();
        self.open.drain(..count).for_each(|it| self.unconfirmed.push(now, it.popped_at, it.settlement));
        (self.written, self.sent) = (self.written - count, self.sent - count);
        self.sent > 0 && state.is_some_and(|state| !state.is_broken)
    }
}

impl Drop for Receipts {
    fn drop(&mut self) {
        let open = self.open.drain(..).map(|open| Settlement { delivered: None, ..open.settlement });
        self.unconfirmed.put_back().chain(open).for_each(|settlement| self.settlements.send(now(), settlement));
    }
}
