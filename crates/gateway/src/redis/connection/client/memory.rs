//! The memory of a connection: for its buffer, its parsed and queued commands, and its long answers.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use jumpgate_commands::table;
use jumpgate_types::base::limits::COMMAND_BYTES_MAX;
use jumpgate_types::redis::{ErrorCode, Failure, Reply};
use tokio::time::Instant;

use super::{Client, Goal};
use crate::redis::execution::{Charge, GROUP_PARTS_MAX};
use crate::shared::memory::{Reservation, count_as_download};

/// The buffer of an idle connection.
const IDLE_BYTES: usize = 4 << 10;
/// Bytes read at once from a pipeline. A longer command gets a larger buffer.
pub(super) const READ_BYTES: usize = 64 << 10;
/// The largest allocation for an announced length of which little has arrived.
const UNPROVEN_BYTES_MAX: usize = 1 << 20;
/// The memory of a parsed command, or of one of its keys, with its answer.
pub(super) const PART_BYTES: usize = 192;
/// The memory of an argument of a command that has one key.
const ARGUMENT_BYTES: usize = 16;
/// The pause between attempts to reserve memory.
pub(super) const MEMORY_PAUSE: Duration = Duration::from_millis(10);

impl Client {
    /// Resizes the buffer: small while idle, and large enough for a long command once a part of it has arrived.
    pub(super) async fn make_room(&mut self) -> io::Result<()> {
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
            (2 * capacity).clamp(READ_BYTES, COMMAND_BYTES_MAX + READ_BYTES)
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
    pub(super) fn reserve_queued(&mut self, bytes: usize) -> Reply {
        let shared = &self.shared;
        match Reservation::new(&shared.body_bytes, bytes, shared.options.bodies_bytes_max) {
            Ok(reservation) => {
                self.queued.push(reservation);
                Reply::status("QUEUED")
            }
            Err(_) => {
                self.session.refuse(Failure::new(ErrorCode::Unavailable, "the memory for transactions is in use"))
            }
        }
    }

    /// The charge for parsing the next command, if that has many arguments. They take much more memory then than as bytes.
    pub(super) fn charge_parts(&self) -> Option<Charge> {
        (self.parser.count() > GROUP_PARTS_MAX && self.session.is_authenticated()).then(|| {
            let mut charge = self.executor.new_charge();
            let args = self.parser.args(&self.buffer);
            let keys = table::find(args.get(0)).and_then(|spec| spec.key_positions(args).ok());
            let bytes_each =
                if keys.is_some_and(|keys| keys.take(2).count() == 1) { ARGUMENT_BYTES } else { PART_BYTES };
            // The charge keeps a refusal.
            let _ = charge.add(self.parser.count() * bytes_each);
            charge
        })
    }

    /// Reserves memory for the long values of an answer, or replaces it by an error.
    pub(super) fn reserved_answer(&self, reply: Reply) -> Reply {
        let reserve = |text| {
            let text = count_as_download(text, &self.shared.download_bytes, self.shared.options.bodies_bytes_max);
            text.map_err(|_| Failure::new(ErrorCode::Unavailable, "the memory for long answers is in use"))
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
