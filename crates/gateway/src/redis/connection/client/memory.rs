//! The memory of a connection: for its buffer, its parsed and queued commands, and its long answers.

use std::io;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use jumpgate_commands::command::{Command, DataCommand};
use jumpgate_commands::connection::{LocalCommand, PersistenceCommand};
use jumpgate_commands::table;
use jumpgate_types::base::Blob;
use jumpgate_types::base::limits::COMMAND_BYTES_MAX;
use jumpgate_types::redis::{ErrorCode, Failure, Reply, Watch};
use tokio::time::Instant;
use tokio_util::either::Either;

use super::{Client, Goal};
use crate::pool::{Charge, Purpose, Refusal};
use crate::redis::execution::{CommandCharge, GROUP_PARTS_MAX, Group};
use crate::redis::protocol::{ARGUMENTS_MAX, OPTIONS_BYTES, Parser, ProtocolError};
use crate::shared::unread::reserve_lasting;

/// The buffer of an idle connection.
const IDLE_BYTES: usize = 4 << 10;
/// Bytes read at once from a pipeline. A longer command gets a larger buffer.
pub(super) const READ_BYTES: usize = 64 << 10;
/// The largest buffer for a command that has announced its length and sent little of it: this many bytes, and at most 1
/// / [`UNPROVEN_PART_MAX`] of the pool.
const UNPROVEN_BYTES_MAX: usize = 1 << 20;
const UNPROVEN_PART_MAX: usize = 256;
/// Buffers grow ahead of their bytes only while requests use less than this fraction of the pool.
const SPARE_PART_MAX: usize = 8;
/// A command takes its bytes once in the buffer, and again as values or as a message to its primary.
const COPIES: usize = 2;
/// The memory of a parsed command, or of one of its keys, with its answer.
const PART_BYTES: usize = 192;
/// The memory of an argument of a command that has one key.
const ARGUMENT_BYTES: usize = 16;
/// The memory of a key that a command waits for, beside the copies of its name.
const AWAITED_KEY_BYTES: usize = 256;
/// How often the words of a waiting command are in memory.
const WAITING_COPIES: usize = 4;
/// A waiting command with this charge, of about 64 keys, is never refused. Celery waits for four keys per queue.
const ASSURED_WAITING_BYTES: usize = 16 << 10;
/// The memory of an HTTP request that waits, with its client.
const WAITING_REQUEST_BYTES: usize = 16 << 10;
/// The largest record of TLS. It is in memory twice, encrypted and plain.
const TLS_RECORD_BYTES: usize = 18 << 10;
/// The pause between attempts to reserve memory.
pub(super) const MEMORY_PAUSE: Duration = Duration::from_millis(10);
/// How long a transaction waits for room: enough for freed memory to return. It keeps its own meanwhile, so after a longer wait
/// transactions would block each other.
const QUEUE_WAIT_MAX: Duration = Duration::from_millis(500);

impl Client {
    /// Makes the empty buffer small. Usually that only reclaims the space of executed commands, without an allocation.
    pub(super) fn reuse_buffer(&mut self) {
        self.reserved.release();
        self.buffer.reserve(IDLE_BYTES);
        if self.buffer.capacity() > IDLE_BYTES {
            self.buffer = BytesMut::with_capacity(IDLE_BYTES);
        }
        if self.shared.pool.has_many_connections() {
            self.release_spare_memory();
        }
    }

    /// Frees what finished commands have left for the next ones.
    #[cold]
    fn release_spare_memory(&mut self) {
        if self.skipping.is_none() {
            self.parser = Parser::new(COMMAND_BYTES_MAX);
        }
        self.group = None;
        self.session.watched.shrink_to_fit();
        self.untimed.release();
        // The commands of an open transaction would be copied again after each read.
        if self.untimed_queued.is_empty() {
            self.untimed_queued.release();
        }
    }

    /// Frees what the commands before it have left, if `command` can wait for long. `group` must be done.
    pub(super) fn release_before(&mut self, command: &Command, group: &mut Group) {
        let can_wait = || match command {
            Command::Data(command) => command.wants().is_some(),
            Command::Local(command) => matches!(command, LocalCommand::Persistence(PersistenceCommand::WaitAof { .. })),
            Command::Session(_) => false,
        };
        if self.shared.pool.has_many_connections() && can_wait() {
            *group = Group::default();
            self.release_spare_memory();
        }
    }

    /// Makes the buffer large enough for a command of which a part has arrived.
    pub(super) async fn make_room(&mut self) -> io::Result<()> {
        let (length, capacity) = (self.buffer.len(), self.buffer.capacity());
        if self.skipping.is_some() {
            self.buffer.reserve(IDLE_BYTES);
            return Ok(());
        }
        if self.parser.awaited() <= capacity && length < capacity {
            return Ok(());
        }
        let wanted = self.larger_capacity();
        if wanted <= capacity {
            return Ok(());
        }
        let mut reserved = self.try_reserve(wanted);
        if let Err(Refusal::InUse { .. }) = reserved {
            // Send the answers first: getting the memory may take long, and nothing is sent meanwhile.
            self.wait(Goal::Sent).await?;
            let ends = Instant::now() + self.shared.options.body_timeout;
            // While waiting, keep only the reservation for the buffer itself. The memory that this frees may let
            // another command finish.
            self.reserved.force(self.reserved.bytes().min(capacity));
            reserved = self.reserved.resize_by(COPIES * wanted, ends).await;
        }
        // An inline command has no lengths to skip it by, but it is short.
        if let Err(refusal) = reserved
            && self.parser.is_within_array()
        {
            self.skipping = Some(match refusal {
                Refusal::TooLarge { bytes_max } => Failure::generic(format!(
                    "this node has memory for commands of at most {} bytes; send less at once",
                    bytes_max / COPIES
                )),
                Refusal::InUse { .. } => Failure::new(ErrorCode::Unavailable, "the memory for long commands is in use"),
            });
            self.skip().map_err(io::Error::other)?;
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.buffer.reserve(IDLE_BYTES);
            self.reserved.release();
            return Ok(());
        }
        self.grow_buffer(wanted);
        Ok(())
    }

    /// Makes room for more of a pipeline of which `taken_bytes` are in memory, if the pool can spare it.
    pub(super) fn try_make_room(&mut self, taken_bytes: usize) -> bool {
        let capacity = self.buffer.capacity();
        let has_room = self.parser.awaited() <= capacity && self.buffer.len() < capacity;
        let wanted = if has_room { capacity } else { self.larger_capacity() };
        let is_granted = self.has_spare_memory() && self.try_reserve(taken_bytes + wanted).is_ok();
        if is_granted && wanted > capacity {
            self.grow_buffer(wanted);
        }
        is_granted
    }

    fn grow_buffer(&mut self, capacity: usize) {
        let mut larger = BytesMut::with_capacity(capacity);
        larger.extend_from_slice(&self.buffer);
        self.buffer = larger;
    }

    /// The next size of the buffer. It stays near the command's size, because it is charged, and a long value keeps all of it.
    fn larger_capacity(&self) -> usize {
        let length = self.buffer.len();
        let unproven = UNPROVEN_BYTES_MAX.min(self.shared.pool.bytes_max() / UNPROVEN_PART_MAX);
        // In a busy pool, reserve the whole argument at once. Otherwise the beginnings of many commands would leave
        // no room to finish any.
        let is_stepwise = length < unproven && self.has_spare_memory();
        let announced = if is_stepwise { unproven } else { self.parser.awaited() + OPTIONS_BYTES };
        let expected = self.parser.expected().filter(|bytes| *bytes > length).unwrap_or(2 * length);
        expected.min(announced.max(2 * length)).clamp(READ_BYTES, COMMAND_BYTES_MAX + READ_BYTES)
    }

    /// Whether a buffer may be larger than it has to be.
    pub(super) fn has_spare_memory(&self) -> bool {
        self.shared.pool.used_bytes_for(Purpose::Request) < self.shared.pool.bytes_max() / SPARE_PART_MAX
    }

    /// Keeps only what has arrived, for a client that begins to wait.
    pub(super) fn shrink_buffer(&mut self) {
        if self.reserved.bytes() > 0 {
            self.buffer = BytesMut::from(&self.buffer[..]);
            self.reserved.force(self.reserved.bytes().min(COPIES * self.buffer.len()));
        }
    }

    /// Whether the buffer may take more of the commands behind one that waits. Otherwise they stay in the socket.
    pub(super) fn may_read_ahead(&mut self) -> bool {
        let length = self.buffer.len();
        length < IDLE_BYTES || length < READ_BYTES && self.has_spare_memory() && self.try_reserve(length).is_ok()
    }

    /// Reserves memory for the rest of a TLS record, which is in this process although the connection reads no more.
    pub(super) fn reserve_unread_record(&mut self) -> io::Result<()> {
        if let Some(Either::Right(_)) = self.socket {
            let reserved = self.try_reserve(self.buffer.len() + TLS_RECORD_BYTES);
            reserved.map_err(|_| io::Error::new(io::ErrorKind::OutOfMemory, "the memory for commands is in use"))?;
        }
        Ok(())
    }

    /// Reserves memory for a blocking command with many or long words. A usual one is a part of the connection.
    pub(super) fn reserve_waiting(&self, command: &DataCommand) -> Result<Option<Charge>, Failure> {
        let word_bytes: usize = command.args().iter_from(1).map(<[u8]>::len).sum();
        let bytes = command.keys.len() * AWAITED_KEY_BYTES + WAITING_COPIES * word_bytes;
        if self.request.is_some() && self.shared.options.pool.is_some() {
            // One connection of HTTP/2 can have hundreds of waiting requests.
            let charge = reserve_lasting(&self.shared.pool, bytes + WAITING_REQUEST_BYTES);
            return charge.map(Some).map_err(|_| no_room_to_wait());
        }
        let Some(bytes) = bytes.checked_sub(IDLE_BYTES) else { return Ok(None) };
        let (pool, is_assured) = (&self.shared.pool, bytes <= ASSURED_WAITING_BYTES);
        // The pushes that would end the wait must still find room.
        if !is_assured && !pool.has_room_to_spare(Purpose::Request, bytes) {
            return Err(no_room_to_wait());
        }
        let mut charge = pool.charge(if is_assured { Purpose::Connection } else { Purpose::Request });
        charge.force(bytes);
        Ok(Some(charge))
    }

    /// Asks the pool for a buffer of `bytes`. The short commands of a client without a token get no part of it.
    pub(super) fn try_reserve(&mut self, bytes: usize) -> Result<(), Refusal> {
        if self.session.is_authenticated() { self.reserved.resize(COPIES * bytes) } else { Ok(()) }
    }

    /// Begins to skip a command that the parser has refused for its size. Returns whether all of it has arrived.
    ///
    /// # Errors
    /// With any other `error`, and if the client hasn't logged in.
    pub(super) fn skip_oversized(&mut self, error: ProtocolError) -> Result<bool, ProtocolError> {
        let detail = match error {
            _ if !self.parser.is_within_array() || !self.session.is_authenticated() => return Err(error),
            ProtocolError::TooLong => format!("a command has at most {COMMAND_BYTES_MAX} bytes; send less at once"),
            ProtocolError::Arguments => format!("a command has at most {ARGUMENTS_MAX} arguments; send fewer at once"),
            _ => return Err(error),
        };
        self.skipping = Some(Failure::generic(detail));
        self.skip()
    }

    /// Drops what has arrived of a refused command. Once that is all of it, answers it and returns true.
    pub(super) fn skip(&mut self) -> Result<bool, ProtocolError> {
        let (bytes, is_complete) = self.parser.skip(&self.buffer)?;
        self.buffer.advance(bytes);
        if let Some(failure) = self.skipping.take_if(|_| is_complete) {
            let reply = self.session.refuse(failure);
            self.write_item(&reply);
            self.begun = None;
        }
        Ok(is_complete)
    }

    /// Reserves memory for a command of a transaction with `length` bytes and `parts`, and returns the answer.
    pub(super) fn reserve_queued(&mut self, length: usize, parts: usize) -> Reply {
        let mut reply = Reply::status("QUEUED");
        if self.session.can_exec() {
            let Err(refusal) = self.queued.add(self.queued_bytes(length, parts)) else { return reply };
            reply = self.session.refuse(no_room_for_transaction(refusal));
        }
        // A broken transaction keeps no commands.
        self.release_ended_transaction();
        reply
    }

    /// The memory of a further command of the transaction, with its copy for the slow log.
    fn queued_bytes(&self, length: usize, parts: usize) -> usize {
        length + parts * PART_BYTES + self.untimed_queued.bytes_for(length)
    }

    /// Finds a thread and memory for the next command, of `length` bytes, if that command or its transaction is long.
    #[inline]
    pub(super) async fn prepare_for_command(&mut self, length: usize) {
        self.executor.long_work.begin_for(self.parser.count()).await;
        if self.queued.bytes() > READ_BYTES {
            Box::pin(self.await_queue_room(length)).await;
        }
    }

    async fn await_queue_room(&mut self, length: usize) {
        let (held, ends) = (self.queued.bytes(), Instant::now() + QUEUE_WAIT_MAX);
        // If the wait fails, so does `reserve_queued`.
        let bytes = self.queued_bytes(length, self.parser.count());
        let _ = self.queued.resize_by(held + bytes, ends).await;
        self.queued.force(held);
    }

    /// Reserves memory for further watched keys. A few are a part of the connection.
    pub(super) fn reserve_watched(&mut self, more: &[Watch]) -> Result<(), Failure> {
        let bytes = watched_bytes(self.session.watched.iter().chain(more));
        self.queued.resize(bytes).map_err(no_room_for_transaction)
    }

    /// Frees what a refused command has left of a transaction.
    pub(super) fn release_ended_transaction(&mut self) {
        if !self.session.can_exec() {
            self.untimed_queued.clear();
            self.release_queued();
        }
    }

    /// Keeps only the memory of the keys that are still watched.
    pub(super) fn release_queued(&mut self) {
        self.queued.force(watched_bytes(&self.session.watched));
    }

    /// The charge for parsing the next command, if the command has many arguments. Parsed arguments take much more
    /// memory than their bytes.
    pub(super) fn charge_parts(&self) -> Option<CommandCharge> {
        (self.parser.count() > GROUP_PARTS_MAX && self.session.is_authenticated()).then(|| {
            let mut charge = self.executor.new_charge();
            let args = self.parser.args(&self.buffer);
            let keys = table::find(args.get(0)).and_then(|spec| spec.key_positions(args).ok());
            let bytes_each =
                if keys.is_some_and(|keys| keys.take(2).count() == 1) { ARGUMENT_BYTES } else { PART_BYTES };
            // Growing vectors and a heap of their own can double that. Only near the limit is there no room for it.
            let factor = if self.shared.pool.is_short() { 2 } else { 1 };
            // The charge remembers a refusal, and the caller checks it.
            let _ = charge.add(factor * self.parser.count() * bytes_each);
            charge
        })
    }

    /// Why the pool has refused these `parts`. If only the command's own buffer is in their way, no repeat can succeed.
    pub(super) fn refusal_of(&self, parts: &CommandCharge) -> Option<Refusal> {
        let bytes_max = self.shared.pool.charge_bytes_max(Purpose::Request);
        parts.check().err().map(|refusal| match refusal {
            Refusal::InUse { bytes } if bytes + self.reserved.bytes() > bytes_max => Refusal::TooLarge { bytes_max },
            other => other,
        })
    }

    /// For reads that the gateway has executed itself: reserves memory for the long values that only `reply` holds. Returns an error
    /// in its place if there is none.
    pub(super) fn reserved_answer(&self, reply: Reply) -> Reply {
        let reserve = |text: Blob| {
            if text.len() < READ_BYTES || !text.0.is_unique() {
                return Ok(text);
            }
            let charge = self.shared.pool.reserve(Purpose::Unread, text.len());
            let charge =
                charge.map_err(|_| Failure::new(ErrorCode::Unavailable, "the memory for long answers is in use"))?;
            Ok(Blob(charge.attach_to(text.0)))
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
}

fn watched_bytes<'a>(watches: impl IntoIterator<Item = &'a Watch>) -> usize {
    let bytes: usize = watches.into_iter().map(|watch| size_of::<Watch>() + watch.key.as_bytes().len()).sum();
    bytes.saturating_sub(IDLE_BYTES)
}

fn no_room_to_wait() -> Failure {
    Failure::new(ErrorCode::Unavailable, "the memory for waiting commands is in use")
}

fn no_room_for_transaction(refusal: Refusal) -> Failure {
    let detail = match refusal {
        Refusal::TooLarge { bytes_max } => {
            format!("this node has memory for transactions of at most {bytes_max} bytes; send less at once")
        }
        Refusal::InUse { .. } => "the memory for transactions is in use".to_owned(),
    };
    Failure::new(ErrorCode::Unavailable, detail)
}
