//! One connection: reads commands, executes them, and writes the answers in order. `transaction` has `WATCH` and `EXEC`.
//!
//! ```text
//! read ─▶ parse ─▶ Session::judge ─┬─ a command on keys ─▶ Group, with the others of the same read ─┐
//!   ▲                              └─ any other ─▶ the group before it, then the command ─────────┤
//!   └───────────────── write ◀── answers, as soon as they are ready ◀───────────────────────────────┘
//! ```
//!
//! While answers wait for a slow reader, further commands are executed if there is memory for their answers ([`Outgoing`]).

mod transaction;

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::{Buf as _, BytesMut};
use futures_util::FutureExt as _;
use jumpgate_types::base::Rng;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout, timeout_at};

use super::Common;
use super::budget::{Charge, Refusal};
use super::cluster;
use super::command::{Command, LocalCommand, SessionCommand, Words};
use super::group::{Asker, Group, not_tried};
use super::info;
use super::outgoing::{BYTES_PER_SECOND_MIN, Outgoing};
use super::parse::{Parser, ProtocolError};
use super::reply::{Failure, Reply};
use super::scan;
use super::session::{Judged, Session, no_token};
use super::together::Joint;
use super::turn::Turn;
use crate::shared::connection::Connection;
use crate::shared::memory::{Reservation, on_its_way};
use crate::shared::tls::Socket;
use crate::shared::{Arrival, STATUS_TIMEOUT, Shared};
use crate::telemetry::traffic::{Route, Verb};

/// The buffer of an idle connection.
const IDLE_BYTES: usize = 4 << 10;
/// Bytes read at once from a pipeline. A longer command gets a larger buffer.
const READ_BYTES: usize = 64 << 10;
/// The largest allocation for an announced length of which little has arrived.
const UNPROVEN_BYTES_MAX: usize = 1 << 20;
/// The largest command, as a multiple of the largest value. At least [`COMMAND_BYTES_MIN`].
const COMMAND_VALUES: usize = 4;
const COMMAND_BYTES_MIN: usize = 16 << 20;
/// The longest command that a client without a token may begin. Its buffer then needs no reservation.
const STRANGER_BYTES_MAX: usize = 16 << 10;
/// The memory of a parsed command, or of one of its keys, with its answer.
const PART_BYTES: usize = 192;
/// Limits of a group: parts, bytes of commands, and bytes that they announce to build.
const GROUP_PARTS_MAX: usize = 1000;
const GROUP_BYTES_MAX: usize = 1 << 20;
const GROUP_ANNOUNCED_BYTES_MAX: usize = 16 << 20;
/// Answers of this length are sent before the following ones are ready.
const OUTPUT_BYTES: usize = 256 << 10;
/// How long a client may take to close after its last answer.
const PARTING: Duration = Duration::from_secs(1);
/// The pause between attempts to reserve memory.
const MEMORY_PAUSE: Duration = Duration::from_millis(10);

/// A client and its connection.
pub(super) struct Client {
    shared: Arc<Shared>,
    socket: Socket,
    session: Session,
    asker: Asker,
    parser: Parser,
    buffer: BytesMut,
    /// The memory reserved for a long `buffer`.
    reserved: Option<Reservation>,
    /// The memory reserved for the commands of a transaction.
    queued: Vec<Reservation>,
    outgoing: Outgoing,
    command_bytes_max: usize,
    /// Since when a command is incomplete.
    begun: Option<Instant>,
    /// An empty group, kept for its memory.
    group: Group,
    /// A command got no answer in time. Those that arrived with it aren't tried.
    gave_up: bool,
    /// All commands that the client has sent are read.
    is_idle: bool,
    turn: Turn,
}

/// What a client's task waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    /// The client has sent more.
    Received,
    /// There is memory for more answers.
    Room,
    /// All answers have left.
    Sent,
}

/// Whether the connection stays open.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stay {
    Yes,
    No,
}

impl Client {
    pub(super) fn new(connection: &Connection, common: Arc<Common>, socket: Socket, peer: SocketAddr) -> Self {
        let shared = Arc::clone(&connection.shared);
        let options = &shared.options;
        let client = common.next_client();
        let session = Session::new(Arc::clone(&options.guard), peer, client);
        let value_bytes_max = options.value_bytes_max;
        let command_bytes_max = value_bytes_max.saturating_mul(COMMAND_VALUES).max(COMMAND_BYTES_MIN);
        let charge = Charge::new(&common.budget);
        let asker = Asker {
            common,
            client,
            charge,
            random: Rng::new(rand::random()),
            arrival: Arrival::now(),
            value_bytes_max,
        };
        Self {
            socket,
            session,
            asker,
            parser: Parser::new(command_bytes_max),
            buffer: BytesMut::new(),
            reserved: None,
            queued: Vec::new(),
            outgoing: Outgoing::default(),
            command_bytes_max,
            begun: None,
            group: Group::default(),
            gave_up: false,
            is_idle: true,
            turn: Turn::begin(),
            shared,
        }
    }

    /// Serves the client until the connection ends.
    pub(super) async fn serve(mut self) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let mut told = super::cancelled(&shared.shutdown);
        loop {
            let read = tokio::select! {
                biased;
                read = self.read() => read?,
                _ = futures_util::StreamExt::next(&mut told) => {
                    // Commands that have already arrived are still answered.
                    match self.read().now_or_never() {
                        Some(read) => read?,
                        None => {
                            self.wait(Goal::Sent).await?;
                            return self.socket.shutdown().await;
                        }
                    }
                }
            };
            if read == 0 {
                return self.wait(Goal::Sent).await.map(|_| ());
            }
            match self.take_commands().await {
                Ok(Stay::Yes) => {}
                Ok(Stay::No) => return self.part().await,
                Err(Broken::Connection(error)) => return Err(error),
                // HTTP here comes from a web page, which gets no answer.
                Err(Broken::Protocol(ProtocolError::Http)) => return self.wait(Goal::Sent).await.map(|_| ()),
                Err(Broken::Protocol(error)) => {
                    let failure = Failure::wrong(format!("Protocol error: {error}"));
                    self.outgoing.output.write(self.session.protocol, &failure.into());
                    return self.part().await;
                }
            }
        }
    }

    /// The deadline for the next bytes, during a command and before authentication. Otherwise there is none, because
    /// connection pools keep idle connections.
    fn deadline(&mut self) -> Option<Instant> {
        let options = &self.shared.options;
        if self.buffer.is_empty() {
            return (!self.session.is_known()).then(|| Instant::now() + options.idle_timeout);
        }
        let begun = *self.begun.get_or_insert_with(Instant::now);
        let at_this_pace = Duration::from_secs(self.buffer.len() as u64 / BYTES_PER_SECOND_MIN);
        Some((begun + options.body_timeout + at_this_pace).min(Instant::now() + options.body_timeout))
    }

    /// Reads more commands, and returns the number of bytes.
    async fn read(&mut self) -> io::Result<usize> {
        self.make_room().await?;
        let mut count = self.wait(Goal::Received).await?;
        if self.buffer.len() == self.buffer.capacity() && self.buffer.len() < READ_BYTES {
            // More of a pipeline may be waiting. Commands that are executed together wait for one commit, not several.
            self.buffer.reserve(READ_BYTES - self.buffer.len());
            let more = self.socket.read_buf(&mut self.buffer).now_or_never();
            count += more.and_then(Result::ok).unwrap_or(0);
        }
        self.outgoing.on_received(count);
        Ok(count)
    }

    /// Sends answers until the goal is reached. Returns the number of received bytes.
    async fn wait(&mut self, goal: Goal) -> io::Result<usize> {
        // Often it is reached at once, and then needs no timer.
        if let Poll::Ready(done) = poll_fn(|context| Poll::Ready(self.poll(goal, context))).await {
            return done;
        }
        // The time limit of an incomplete command runs only while this waits for the rest of it.
        self.begun = self.begun.filter(|_| goal == Goal::Received);
        let mut for_command = if goal == Goal::Received { self.deadline() } else { None };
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
        let is_sent = match self.outgoing.poll_send(&mut self.socket, context) {
            Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
            sent => sent.is_ready(),
        };
        let shared = &self.shared;
        let bytes_max = if self.session.is_known() { shared.options.bodies_bytes_max } else { 0 };
        if !is_sent && (goal == Goal::Sent || !self.outgoing.has_room(&shared.download_bytes, bytes_max)) {
            return Poll::Pending;
        }
        match goal {
            Goal::Received => self.poll_read(context),
            Goal::Room | Goal::Sent => Poll::Ready(Ok(0)),
        }
    }

    /// Reads, and notes the arrival of commands that follow no others.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let read = pin!(self.socket.read_buf(&mut self.buffer)).poll(context);
        if read.is_pending() {
            // A task that has used up its turn reads nothing, even if more has arrived.
            self.is_idle |= self.buffer.is_empty() && tokio::task::coop::has_budget_remaining();
        } else if std::mem::take(&mut self.is_idle) {
            self.asker.arrival = Arrival::now();
        }
        read
    }

    /// Resizes the buffer: small while idle, and large enough for a long command once a part of it has arrived.
    async fn make_room(&mut self) -> io::Result<()> {
        let (length, capacity) = (self.buffer.len(), self.buffer.capacity());
        if length == 0 {
            self.reserved = None;
            // Reclaims the space of executed commands, without an allocation.
            self.buffer.reserve(IDLE_BYTES);
            if self.buffer.capacity() > IDLE_BYTES {
                self.buffer = BytesMut::with_capacity(IDLE_BYTES);
            }
            return Ok(());
        }
        let awaited = self.parser.awaited();
        let wanted = if awaited > capacity {
            let proven = if length < UNPROVEN_BYTES_MAX { UNPROVEN_BYTES_MAX.max(2 * length) } else { awaited };
            awaited.min(proven).max(READ_BYTES)
        } else if length == capacity {
            (2 * capacity).max(READ_BYTES)
        } else {
            return Ok(());
        };
        if wanted <= capacity {
            return Ok(());
        }
        if wanted > READ_BYTES {
            let bytes_max = self.shared.options.bodies_bytes_max;
            self.reserved = Some(match Reservation::new(&self.shared.body_bytes, wanted, bytes_max) {
                Ok(reservation) => reservation,
                Err(_) => {
                    // Send the answers first: getting the memory may take long, and nothing is sent meanwhile.
                    self.wait(Goal::Sent).await?;
                    self.reserve(wanted).await?
                }
            });
        }
        let mut larger = BytesMut::with_capacity(wanted);
        larger.extend_from_slice(&self.buffer);
        self.buffer = larger;
        Ok(())
    }

    /// Reserves memory, and waits for it if necessary.
    async fn reserve(&self, bytes: usize) -> io::Result<Reservation> {
        let options = &self.shared.options;
        let ends = Instant::now() + options.body_timeout;
        loop {
            match Reservation::new(&self.shared.body_bytes, bytes, options.bodies_bytes_max) {
                Ok(reservation) => return Ok(reservation),
                Err(_) if Instant::now() < ends => tokio::time::sleep(MEMORY_PAUSE).await,
                Err(_) => {
                    return Err(io::Error::new(io::ErrorKind::OutOfMemory, "the memory for long commands is in use"));
                }
            }
        }
    }

    /// Reserves memory for a command of a transaction, and returns the answer.
    fn reserve_queued(&mut self, bytes: usize) -> Reply {
        let shared = &self.shared;
        match Reservation::new(&shared.body_bytes, bytes, shared.options.bodies_bytes_max) {
            Ok(reservation) => {
                self.queued.push(reservation);
                Reply::Word("QUEUED")
            }
            Err(_) => self.session.refuse(Failure::new("UNAVAILABLE", "the memory for transactions is in use")),
        }
    }

    /// Executes all complete commands and sends the answers.
    async fn take_commands(&mut self) -> Result<Stay, Broken> {
        let (mut group, mut bytes) = (std::mem::take(&mut self.group), 0);
        (self.gave_up, self.turn) = (false, Turn::begin());
        loop {
            let length = match self.parser.next(&self.buffer) {
                Ok(Some(length)) => length,
                Ok(None) => break,
                Err(error) => {
                    self.settle(&mut group).await?;
                    return Err(Broken::Protocol(error));
                }
            };
            self.begun = None;
            bytes += length;
            let parts = self.charge_parts();
            let refusal = parts.as_ref().and_then(|parts| parts.check().err());
            match self.next_command(length, refusal).map(|judged| self.redirected(judged)) {
                None => {}
                Some(Judged::Queued(parts)) => group.add_known(self.reserve_queued(length + parts * PART_BYTES)),
                Some(Judged::Known(reply)) => group.add_known(reply),
                Some(Judged::Do(command)) if self.gave_up && command.asks_nodes() => {
                    group.add_known(not_tried().into())
                }
                Some(Judged::Do(Command::One(key, edit))) => group.add_one(key, edit),
                Some(Judged::Do(Command::Many(parts, fold))) => group.add_many(parts, fold),
                Some(Judged::Do(command)) => {
                    self.settle(&mut group).await?;
                    if self.carry_out(command).await? == Stay::No {
                        return Ok(Stay::No);
                    }
                }
            }
            let builds_much = group.announced_bytes() >= GROUP_ANNOUNCED_BYTES_MAX;
            if group.len() >= GROUP_PARTS_MAX || bytes >= GROUP_BYTES_MAX || builds_much {
                self.settle(&mut group).await?;
                bytes = 0;
            }
        }
        self.settle(&mut group).await?;
        self.group = group;
        if self.parser.awaited().max(self.buffer.len()) > STRANGER_BYTES_MAX && !self.session.is_still_known() {
            self.tell(no_token().into(), Verb::Other, Duration::ZERO).await?;
            return Ok(Stay::No);
        }
        self.wait(Goal::Room).await?;
        Ok(Stay::Yes)
    }

    /// Sends long answers before more are written.
    async fn make_way(&mut self) -> io::Result<()> {
        if self.outgoing.len() >= OUTPUT_BYTES {
            self.wait(Goal::Room).await?;
        }
        Ok(())
    }

    /// The charge for parsing the next command, if that has many words. They take much more memory then than as bytes.
    fn charge_parts(&self) -> Option<Charge> {
        (self.parser.count() > GROUP_PARTS_MAX && self.session.is_known()).then(|| {
            let mut charge = Charge::new(&self.asker.common.budget);
            // The charge keeps a refusal.
            let _ = charge.add(self.parser.count() * PART_BYTES);
            charge
        })
    }

    /// The command in the first `length` bytes of the buffer. `None` for an empty line.
    fn next_command(&mut self, length: usize, refusal: Option<Refusal>) -> Option<Judged> {
        if let Some(refusal) = refusal {
            self.buffer = BytesMut::from(&self.buffer[length..]);
            return Some(Judged::Known(self.session.refuse(refusal.into())));
        }
        let is_empty = self.parser.count() == 0;
        // A long value keeps this buffer. The rest moves to a new one.
        if length >= READ_BYTES {
            let whole = self.buffer.split_to(length).freeze();
            self.buffer = BytesMut::from(&self.buffer[..]);
            let words = Words { parser: &self.parser, bytes: &whole, whole: Some(&whole) };
            return (!is_empty).then(|| self.session.judge(words, self.command_bytes_max));
        }
        let words = Words { parser: &self.parser, bytes: &self.buffer[..length], whole: None };
        let judged = (!is_empty).then(|| self.session.judge(words, self.command_bytes_max));
        self.buffer.advance(length);
        judged
    }

    /// Redirects a client of Redis Cluster whose map is outdated.
    fn redirected(&self, judged: Judged) -> Judged {
        let Judged::Do(command) = &judged else { return judged };
        let (shared, is_asked) = (&self.shared, self.session.understands_redirects);
        let redirect = || self.asker.common.redirects.of(&*shared.core, &shared.options, command);
        is_asked.then(redirect).flatten().map_or(judged, |moved| Judged::Known(moved.into()))
    }

    /// Executes a group and writes its answers as they become ready. The group is empty then.
    async fn settle(&mut self, group: &mut Group) -> io::Result<()> {
        if group.is_empty() {
            return Ok(());
        }
        let (shared, begun) = (Arc::clone(&self.shared), Instant::now());
        loop {
            // Answers that are alike are counted together.
            let (mut took, mut alike) = (begun.elapsed(), None::<(Verb, u16, u64)>);
            while let Some((reply, is_write)) = group.next_reply() {
                let verb = if is_write { Verb::Put } else { Verb::Get };
                let reply = if is_write { reply } else { self.reserved_answer(reply) };
                let status = reply.status();
                match reply {
                    Reply::List(_) => self.write(reply).await?,
                    _ => self.outgoing.output.write(self.session.protocol, &reply),
                }
                match &mut alike {
                    Some((of_verb, of_status, count)) if (*of_verb, *of_status) == (verb, status) => *count += 1,
                    _ => self.count(alike.replace((verb, status, 1)), took),
                }
                if self.outgoing.len() >= OUTPUT_BYTES {
                    self.count(alike.take(), took);
                    self.wait(Goal::Room).await?;
                    took = begun.elapsed();
                }
            }
            self.count(alike, took);
            if group.len() > 2 {
                self.turn.maybe_yield().await;
            }
            if group.is_done() {
                self.session.copies = group.copies().or(self.session.copies);
                self.gave_up |= group.gave_up();
                group.clear();
                return Ok(());
            }
            group.proceed(&*shared.core, &mut self.asker).await;
        }
    }

    /// Writes and counts the answer to a command outside of a group, and releases what that has built.
    async fn tell(&mut self, reply: Reply, verb: Verb, took: Duration) -> io::Result<()> {
        self.count(Some((verb, reply.status(), 1)), took);
        self.asker.charge.keep_for(std::slice::from_ref(&reply));
        self.write(reply).await?;
        self.asker.charge.clear();
        self.turn.maybe_yield().await;
        Ok(())
    }

    /// Writes an answer. A list goes item by item as the client reads, because it may name one value many times.
    async fn write(&mut self, reply: Reply) -> io::Result<()> {
        let (mut next, mut lists) = (Some(reply), Vec::new());
        loop {
            match next {
                Some(Reply::List(items)) => {
                    self.outgoing.output.begin_list(items.len());
                    lists.push(items.into_iter());
                }
                Some(reply) => {
                    self.outgoing.output.write(self.session.protocol, &reply);
                    self.make_way().await?;
                }
                None => drop(lists.pop()),
            }
            let Some(items) = lists.last_mut() else { return Ok(()) };
            next = items.next();
        }
    }

    /// Counts answers with the same verb and status.
    fn count(&self, alike: Option<(Verb, u16, u64)>, took: Duration) {
        let Some((verb, status, count)) = alike else { return };
        let route = if verb == Verb::Other { Route::RedisOther } else { Route::Redis };
        self.shared.options.traffic.on_answers(route, verb, Some(status), took, count);
    }

    /// Reserves memory for the long values of an answer, or replaces it by an error.
    fn reserved_answer(&self, reply: Reply) -> Reply {
        let reserve = |text| {
            let text = on_its_way(text, &self.shared.download_bytes, self.shared.options.bodies_bytes_max);
            text.map_err(|_| Failure::new("UNAVAILABLE", "the memory for long answers is in use"))
        };
        match reply {
            Reply::Text(text) => reserve(text).map(Reply::Text).into(),
            Reply::List(items) => {
                let reserved = items.into_iter().map(|item| match item {
                    Reply::Text(text) => reserve(text).map(Reply::Text),
                    item => Ok(item),
                });
                reserved.collect::<Result<_, Failure>>().map(Reply::List).into()
            }
            reply => reply,
        }
    }

    /// Executes a command that can't join a group, and writes the answer.
    async fn carry_out(&mut self, command: Command) -> io::Result<Stay> {
        let begun = Instant::now();
        if let Command::Session(SessionCommand::Discard | SessionCommand::Reset) = command {
            self.queued.clear();
        }
        let reply = match command {
            Command::Session(SessionCommand::Quit) => {
                self.tell(Reply::OK, Verb::Other, begun.elapsed()).await?;
                return Ok(Stay::No);
            }
            Command::Session(SessionCommand::Exec) => {
                let executed = self.execute().await;
                self.queued.clear();
                return executed.map(|()| Stay::Yes);
            }
            command => self.answer(command).await,
        };
        self.tell(reply, Verb::Other, begun.elapsed()).await?;
        Ok(Stay::Yes)
    }

    async fn answer(&mut self, command: Command) -> Reply {
        let shared = Arc::clone(&self.shared);
        match command {
            Command::Joint(joint) => {
                let joint = match joint {
                    Joint::Script(script) => match self.asker.common.scripts.resolve(script) {
                        Ok(script) => Joint::Script(script),
                        Err(failure) => return failure.into(),
                    },
                    joint => joint,
                };
                let replies = self.do_together(&[], &joint).await;
                replies.map(|replies| replies.into_iter().flatten().next().unwrap_or(Reply::Null)).into()
            }
            Command::Store(command) => scan::answer(&shared, &mut self.asker, command).await.into(),
            Command::Local(command) => self.tell_locally(command).await.into(),
            Command::Session(SessionCommand::Watch(keys)) => self.watch(keys).await.into(),
            Command::Session(SessionCommand::Wait) => {
                let copies = match self.session.copies {
                    Some(copies) => copies,
                    None => self.status().await.replicas,
                };
                Reply::Number(i64::from(copies.saturating_sub(1)))
            }
            Command::Session(command) => {
                // Libraries choose their mode by its answer.
                if matches!(command, SessionCommand::Hello { .. }) && self.has_hash_slots().await.is_none() {
                    return cluster::loading("LOADING").into();
                }
                self.session.change(command).into()
            }
            Command::One(..) | Command::Many(..) => Failure::wrong("internal error").into(),
        }
    }

    async fn status(&self) -> jumpgate_types::api::ClusterStatus {
        timeout(STATUS_TIMEOUT, self.shared.core.status()).await.unwrap_or_default()
    }

    async fn tell_locally(&mut self, command: LocalCommand) -> Result<Reply, Failure> {
        match command {
            LocalCommand::Ping(None) => Ok(Reply::Word("PONG")),
            LocalCommand::Ping(Some(text)) | LocalCommand::Echo(text) => Ok(Reply::Text(text)),
            LocalCommand::Script(words) => self.asker.common.scripts.answer(&words, self.session.may_write()),
            LocalCommand::Role => {
                Ok(Reply::List(vec![Reply::fixed("master"), Reply::Number(0), Reply::List(Vec::new())]))
            }
            LocalCommand::Time => {
                let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                let parts = [since.as_secs().to_string(), since.subsec_micros().to_string()];
                Ok(Reply::List(parts.map(Reply::text).to_vec()))
            }
            LocalCommand::Info(sections) => {
                let uptime_s = self.asker.common.begun.elapsed().as_secs();
                let is_cluster = self.has_hash_slots().await;
                Ok(info::info(&self.status().await, &self.shared.options, (uptime_s, is_cluster), &sections))
            }
            LocalCommand::Config(words) => info::config(&words, &self.shared.options),
            LocalCommand::Describe(words) => info::describe(&words),
            LocalCommand::Cluster(words) => cluster::answer(&*self.shared.core, &self.shared.options, &words),
        }
    }

    /// Sends the last answers and waits for the client to close. Closing with unread bytes would reset the connection before
    /// the client has read the last answer.
    async fn part(mut self) -> io::Result<()> {
        self.wait(Goal::Sent).await?;
        self.socket.shutdown().await?;
        let mut thrown_away = [0; 1024];
        let gone = async { while self.socket.read(&mut thrown_away).await.is_ok_and(|count| count > 0) {} };
        let _ = timeout(PARTING, gone).await;
        Ok(())
    }
}

/// Why the connection ends.
enum Broken {
    Connection(io::Error),
    Protocol(ProtocolError),
}

impl From<io::Error> for Broken {
    fn from(error: io::Error) -> Self {
        Self::Connection(error)
    }
}
