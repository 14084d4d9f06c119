//! The loop of one connection: reads commands, has them executed, and writes the answers in order.
//!
//! ```text
//! read ─▶ parse ─▶ Session::admit ─┬─ a command on keys ─▶ Group, with the others of the same read ─┐
//!   ▲                              └─ any other ─▶ the group before it, then the command ───────────┤
//!   └───────────────── write ◀── answers, as soon as they are ready ◀───────────────────────────────┘
//! ```
//!
//! While answers wait for a slow reader, further commands are executed if there is memory for their answers ([`Outgoing`]).
//!
//! | file | job |
//! |---|---|
//! | `socket` | reads and sends, within the time limits |
//! | `memory` | reserves memory for long commands, transactions and long answers |
//! | `dispatch` | passes commands to the executor or the session |
//! | `direct_reads` | answers `GET` and `MGET` straight from the table |
//! | `pipelining` | takes as much of a pipeline as possible into one group |
//! | `transaction` | `WATCH` and `EXEC` |
//! | `wait_aof` | the command that waits for disks |
//! | `process` | `SAVE`, `SHUTDOWN` and `SYNC`; renamed commands, and those during a load |
//! | `http_request` | a client without a socket, for the commands of one HTTP request |
//! | `blocked` | a blocking command |
//! | `subscribed` | a subscriber |
//! | `tracking` | a client that caches keys |
//! | `replies` | writes replies |
//! | `metrics` | counts commands |
//! | `inspected` | `SLOWLOG` and `MONITOR` |
//! | `closing` | the end of the connection |

mod blocked;
mod closing;
mod direct_reads;
mod dispatch;
mod http_request;
mod inspected;
mod memory;
mod metrics;
mod pipelining;
mod process;
mod replies;
mod socket;
mod subscribed;
mod tracking;
mod transaction;
mod wait_aof;

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use jumpgate_commands::command::Command;
use jumpgate_commands::table::{self, Spec};
use jumpgate_types::api::KeySpace;
use jumpgate_types::base::limits::COMMAND_BYTES_MAX;
use jumpgate_types::redis::Failure;
use tokio::time::Instant;

use self::direct_reads::DirectReads;
use self::http_request::HttpRequest;
use self::memory::READ_BYTES;
use self::socket::Goal;
use super::outgoing::Outgoing;
use super::receipts::Receipts;
use super::session::{Admission, ReplyMode, Session, no_token};
use crate::pool::{Charge, Purpose};
use crate::redis::execution::{
    Executor, Group, Refusal, ServerState, TimeSlice, WindowPlace, can_name_author, no_quorum, not_tried,
};
use crate::redis::inspection::{Batch, Listed, Monitor};
use crate::redis::protocol::{Parser, ProtocolError};
use crate::redis::pubsub::{Subscriber, Tracker};
use crate::redis::{Port, Role};
use crate::shared::Shared;
use crate::shared::tls::Socket;
use crate::tcp_state::stream_of;
use crate::telemetry::redis::CommandResult;
use crate::telemetry::traffic::Verb;
use crate::workers::RareEvent;

/// The longest command that a client without a token may begin. A buffer of this size needs no reservation.
const UNAUTHENTICATED_BYTES_MAX: usize = 16 << 10;
/// A pipeline of at least this many bytes may arrive in pieces, with pauses of up to [`PIPELINE_PAUSE_MAX`] between
/// them.
const PACKET_BYTES: usize = 1000;
const PIPELINE_PAUSE_MAX: Duration = Duration::from_secs(1);

/// A client and its connection.
pub(super) struct Client {
    shared: Arc<Shared>,
    /// `None` if the client is a `request`.
    socket: Option<Socket>,
    request: Option<Box<HttpRequest>>,
    session: Session,
    executor: Executor,
    parser: Parser,
    buffer: BytesMut,
    /// The memory reserved for a long `buffer`.
    reserved: Charge,
    /// Set while the bytes of a refused command are dropped as they arrive. The failure is that command's answer.
    skipping: Option<Failure>,
    /// The memory reserved for the commands of a transaction.
    queued: Charge,
    outgoing: Outgoing,
    /// Since when the connection has waited for the rest of a command.
    begun: Option<Instant>,
    /// An empty group, kept for its memory.
    group: Option<Box<Group>>,
    /// The place of the current group. It is given up before any wait for the client.
    place: Option<WindowPlace>,
    /// Whether all commands that the client has sent are read.
    is_idle: bool,
    /// The bytes that the client has sent since the connection was last idle.
    burst_bytes: usize,
    /// Bytes that arrive before this time may be the rest of the last pipeline.
    may_go_on_until: Option<Instant>,
    /// Whether the client was told that this node can't serve it. The connection then closes, so that the client
    /// connects anew.
    is_sent_away: bool,
    /// Whether the client was told that nothing of its pipeline was executed. The further writes of that pipeline are
    /// then refused.
    is_refused: bool,
    time_slice: TimeSlice,
    direct_reads: DirectReads,
    subscriber: Option<Box<Subscriber>>,
    tracker: Option<Box<Tracker>>,
    receipts: Option<Box<Receipts>>,
    monitor: Option<Monitor>,
    /// For `SLOWLOG`: the commands under way, and those queued in a transaction.
    untimed: Batch,
    untimed_queued: Batch,
    /// How long commands have waited for the client to read, or have blocked. `SLOWLOG` doesn't count this time.
    waited: Duration,
    /// Whether the client has named itself in a `CLIENT KILL`.
    has_killed_itself: bool,
    /// Whether commands may be renamed or come over HTTP, or the data may still be loading.
    is_screened: bool,
    /// What the client has said with `REPLCONF`.
    takes_end_mark: bool,
    wants_only_rdb: bool,
}

/// Whether the connection stays open.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeepOpen {
    Yes,
    No,
}

impl Client {
    /// Adds a client to the node's list. `waker` wakes the task that serves it.
    pub(super) fn connected(
        shared: Arc<Shared>,
        server: Arc<ServerState>,
        socket: Socket,
        addresses: [SocketAddr; 2],
        port: (Port, Role),
        waker: Waker,
    ) -> Self {
        let mut client = Self::new(shared, server, addresses, port, waker);
        client.executor.clients().add(&client.session.listed);
        client.executor.patience.watch(Some(stream_of(&socket).as_raw_fd()), &client.session.listed);
        client.socket = Some(socket);
        client
    }

    fn new(
        shared: Arc<Shared>,
        server: Arc<ServerState>,
        [peer, local]: [SocketAddr; 2],
        (port, role): (Port, Role),
        waker: Waker,
    ) -> Self {
        let options = &shared.options;
        let executor = Executor::new(server, (port, role), peer.ip(), options.value_bytes_max);
        let listed = Arc::new(Listed::new(executor.client, peer, local, waker));
        let session = Session::new(Arc::clone(&shared), listed, (port, role), COMMAND_BYTES_MAX);
        Self {
            socket: None,
            request: None,
            session,
            executor,
            parser: Parser::new(COMMAND_BYTES_MAX),
            buffer: BytesMut::new(),
            reserved: shared.pool.charge(Purpose::Request),
            skipping: None,
            queued: shared.pool.charge(Purpose::Request),
            outgoing: Outgoing::new(&shared.pool),
            begun: None,
            group: None,
            place: None,
            is_idle: true,
            burst_bytes: 0,
            may_go_on_until: None,
            is_sent_away: false,
            is_refused: false,
            time_slice: TimeSlice::begin(),
            direct_reads: DirectReads::default(),
            subscriber: None,
            tracker: None,
            receipts: None,
            monitor: None,
            untimed: Batch::default(),
            untimed_queued: Batch::default(),
            waited: Duration::ZERO,
            has_killed_itself: false,
            is_screened: process::needs_screening(&shared.process),
            takes_end_mark: false,
            wants_only_rdb: false,
            shared,
        }
    }

    /// Serves the client until the connection ends.
    pub(super) fn serve(mut self) -> impl Future<Output = io::Result<()>> {
        let long_work = self.executor.long_work.clone();
        // An `async fn` would keep the space of its argument, in every idle connection.
        let serving = Box::pin(async move {
            let served = self.serve_commands().await;
            if served.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionReset) {
                self.receipts.iter_mut().for_each(|receipts| receipts.on_reset());
            }
            self.settle_receipts().await;
            if served.is_err() {
                self.discard_unsent_messages();
            }
            served
        });
        async move { long_work.drive(serving).await.unwrap_or(Ok(())) }
    }

    async fn serve_commands(&mut self) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let mut shutdown_signal = RareEvent::new(shared.shutdown.cancelled());
        let mut reads_until = None;
        loop {
            self.executor.long_work.end();
            let read = tokio::select! {
                // The signal comes first, or a client that sends all the time would hide it.
                biased;
                () = &mut shutdown_signal => {
                    // The rest of the time is for the last answers.
                    let until = *reads_until.get_or_insert(Instant::now() + shared.options.drain_timeout * 4 / 5);
                    match Box::pin(self.read_during_shutdown(until)).await? {
                        Some(read) => read,
                        None => return Box::pin(self.close_for_shutdown()).await,
                    }
                }
                read = self.read() => read?,
            };
            if read == 0 {
                return self.wait(Goal::Sent).await.map(|_| ());
            }
            match self.take_commands().await {
                Ok(KeepOpen::Yes) => {}
                Ok(KeepOpen::No) => return self.close().await,
                Err(Disconnect::Connection(error)) => return Err(error),
                // HTTP here comes from a web page, which gets no answer.
                Err(Disconnect::Protocol(ProtocolError::Http)) => return self.wait(Goal::Sent).await.map(|_| ()),
                Err(Disconnect::Protocol(error)) => {
                    let failure = Failure::generic(format!("Protocol error: {error}"));
                    self.write_item(&failure.into());
                    return self.close().await;
                }
            }
        }
    }

    /// Executes all complete commands and sends the answers.
    async fn take_commands(&mut self) -> Result<KeepOpen, Disconnect> {
        if self.skipping.is_some() && !self.skip().map_err(Disconnect::Protocol)? {
            return Ok(KeepOpen::Yes);
        }
        // A long command that is still arriving causes no work yet, so it doesn't wait for a round.
        if self.parser.awaited() <= self.buffer.len() {
            self.executor.join_round(self.buffer.len()).await;
        }
        let mut group = self.group.take().unwrap_or_default();
        // Commands that have waited behind those of a patient client have used up their patience, too. And a synced
        // pipeline must have no hole.
        if self.executor.gave_up {
            self.executor.gave_up = self.executor.patience.is_set() || self.shared.is_synced(self.executor.space);
        }
        (self.time_slice, self.executor.libraries) = (TimeSlice::begin(), None);
        let read_at = Instant::from_std(self.time_slice.begun());
        let mut taken_bytes = self.buffer.len();
        loop {
            let length = match self.parser.next(&self.buffer) {
                Ok(Some(length)) => length,
                Ok(None) if self.may_read_on(&group, taken_bytes) => {
                    let count @ 1.. = self.read_on(taken_bytes) else { break };
                    taken_bytes += count;
                    self.executor.join_round(count).await;
                    if !self.place.as_mut().is_some_and(|place| place.try_grow(&self.buffer)) {
                        self.run_timed_group(&mut group, 0).await?;
                    }
                    continue;
                }
                Ok(None) => break,
                Err(error) => {
                    self.run_timed_group(&mut group, 0).await?;
                    if self.skip_oversized(error).map_err(Disconnect::Protocol)? {
                        continue;
                    }
                    break;
                }
            };
            self.begun = None;
            if group.is_done() && self.direct_read().is_some_and(|spec| self.read_directly(spec, length)) {
                if self.buffer.is_empty() {
                    break;
                }
                self.flush_if_full().await?;
                self.time_slice.maybe_yield().await;
                continue;
            }
            if group.is_done() && self.needs_place() {
                self.enter_window(&mut group).await;
            }
            self.prepare_for_command(length).await;
            let parts = self.charge_parts();
            let refusal = parts.as_ref().and_then(|parts| self.refusal_of(parts));
            if let Some(alone) = self.take_command(&mut group, length, refusal)
                && let Some((spec, command)) = Box::pin(self.run_group_before(&mut group, *alone)).await?
            {
                self.release_before(&command, &mut group);
                if self.run_timed_command(spec, command).await? == KeepOpen::No {
                    return Ok(KeepOpen::No);
                }
            }
            if self.session.replies != ReplyMode::On {
                self.count_skipped(&mut group).await?;
            }
            if group.is_full() {
                self.run_timed_group(&mut group, 0).await?;
            }
        }
        self.session.describe(self.time_slice.begun());
        self.run_timed_group(&mut group, 0).await?;
        self.group = Some(group);
        if self.parser.awaited().max(self.buffer.len()) > UNAUTHENTICATED_BYTES_MAX
            && !self.session.is_still_authenticated()
        {
            self.write_counted(None, no_token().into(), Verb::Other, Duration::ZERO).await?;
            return Ok(KeepOpen::No);
        }
        if self.tracker.is_some() {
            Box::pin(self.confirm_tracked()).await;
            self.session.listed.invalidations.set_busy(false);
        }
        // Once the answers have left, the client's next command couldn't be told from the rest of this pipeline.
        self.is_idle |= self.executor.gave_up && self.has_read_all();
        self.write_invalidations()?;
        self.wait(Goal::Room).await?;
        if self.burst_bytes >= PACKET_BYTES {
            self.may_go_on_until = Some(read_at + PIPELINE_PAUSE_MAX);
        }
        // The rest of a refused pipeline must not be executed. A long pipeline arrives in several reads, and a pause between them
        // can't be told from its end. So the connection is closed.
        self.is_sent_away |= self.is_refused && self.burst_bytes >= READ_BYTES;
        Ok(if self.is_sent_away { KeepOpen::No } else { KeepOpen::Yes })
    }

    /// Moves `CLIENT REPLY SKIP` on by one command.
    async fn count_skipped(&mut self, group: &mut Group) -> io::Result<()> {
        if self.session.replies == ReplyMode::SkipNext {
            self.session.replies = ReplyMode::Skip;
        } else if self.session.replies == ReplyMode::Skip {
            Box::pin(self.run_timed_group(group, 0)).await?;
            self.session.replies = ReplyMode::On;
        }
        Ok(())
    }

    /// Takes the command in the first `length` bytes of the buffer into `group`. Returns the command if it must be executed
    /// by itself.
    fn take_command(
        &mut self,
        group: &mut Group,
        length: usize,
        refusal: Option<Refusal>,
    ) -> Option<Box<(&'static Spec, Command)>> {
        let admission = self.next_command(length, refusal)?;
        self.join(group, admission, length)
    }

    // Inlined like the functions that it calls, so that the command isn't copied from one to the next.
    #[inline(always)]
    fn join(
        &mut self,
        group: &mut Group,
        admission: Admission,
        length: usize,
    ) -> Option<Box<(&'static Spec, Command)>> {
        self.executor.gave_up |= self.is_refused && admission.may_write();
        self.track(&admission);
        let reply = match admission {
            Admission::Queued(_, parts) => self.reserve_queued(length, parts),
            Admission::Reply(spec, reply) => {
                self.count_command(spec, CommandResult::Rejected, Duration::ZERO, 1);
                self.release_ended_transaction();
                reply
            }
            Admission::Execute(_, Command::Data(_)) if self.executor.gave_up => not_tried().into(),
            Admission::Execute(spec, Command::Data(command))
                if command.is_read() && self.executor.refuses_reads(&self.shared) =>
            {
                self.count_command(Some(spec), CommandResult::Rejected, Duration::ZERO, 1);
                no_quorum().into()
            }
            Admission::Execute(spec, Command::Data(command)) => {
                let is_alone = group.keeps_order && command.space == KeySpace::Main && !group.may_go_with(&command)
                    || self.executor.author.is_some() && !command.is_read() && can_name_author(&command);
                let alone =
                    if is_alone { Some(command) } else { group.add(&*self.shared.core, &self.executor, command) };
                return alone.map(|command| Box::new((spec, Command::Data(command))));
            }
            Admission::Execute(spec, command) => {
                return self.join_keyless(group, spec, command).map(|command| Box::new((spec, command)));
            }
        };
        group.add_reply(reply);
        None
    }

    /// The command in the first `length` bytes of the buffer. `None` for an empty line.
    #[inline]
    fn next_command(&mut self, length: usize, refusal: Option<Refusal>) -> Option<Admission> {
        if let Some(refusal) = refusal {
            let spec = table::find(self.parser.args(&self.buffer).get(0));
            self.buffer = BytesMut::from(&self.buffer[length..]);
            return Some(Admission::Reply(None, self.session.refuse_command(spec, refusal.into())));
        }
        if self.is_screened
            && let Some(admission) = self.screen(length)
        {
            self.buffer.advance(length);
            return Some(admission);
        }
        // A long command takes the buffer with it, so that its values aren't copied. The bytes after it move to a new
        // buffer.
        let whole = (length >= READ_BYTES).then(|| self.buffer.split_to(length).freeze());
        let (bytes, args) = match &whole {
            Some(whole) => (&whole[..], self.parser.shared_args(whole)),
            None => (&self.buffer[..length], self.parser.args(&self.buffer)),
        };
        let admission = if args.count() > 0 { Some(self.session.admit(args, length)) } else { None };
        if let Some(admission @ (Admission::Execute(spec, _) | Admission::Queued(spec, _))) = &admission {
            let batch =
                if let Admission::Queued(..) = admission { &mut self.untimed_queued } else { &mut self.untimed };
            batch.push(bytes, args);
            self.executor.monitors().on_command(spec, args.in_space(self.session.space), &self.session.listed.peer);
        }
        match whole {
            Some(_) => self.buffer = BytesMut::from(&self.buffer[..]),
            None => self.buffer.advance(length),
        }
        admission
    }
}

/// Why the connection ends.
enum Disconnect {
    Connection(io::Error),
    Protocol(ProtocolError),
}

impl From<io::Error> for Disconnect {
    fn from(error: io::Error) -> Self {
        Self::Connection(error)
    }
}
