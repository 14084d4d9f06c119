//! Reads frames from one incoming connection.

use std::sync::Arc;

use bytes::{BufMut as _, BytesMut};
use jumpgate_types::base::Slot;
use jumpgate_types::codec::frame::SHORT_PAYLOAD_BYTES_MAX;
use jumpgate_types::codec::{FrameDecoder, fragments};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout_at};

use super::connection_limits::{FrameSink, ListenerOptions};
use super::end::End;
use super::long_messages::Incoming;
use crate::net::Counters;

/// The size of reads, except within long frames. A long frame never fits into the read with its header, so it gets
/// its own buffer.
const READ_BYTES: usize = SHORT_PAYLOAD_BYTES_MAX;
/// The largest read at the beginning of a long frame: two full chunks.
const READ_BYTES_MAX: usize = 256 << 10;
/// A long frame gets a buffer of its full length once `1 / OWN_BUFFER_PART` of it has arrived: for a value of 1 MiB,
/// after the first read. Untouched memory costs nothing.
const OWN_BUFFER_PART: usize = 32;

/// Reads frames from `stream` with `decoder`, and passes them to `sink` until the connection ends. A peer that
/// `is_proven` may stay idle.
pub(in crate::net) async fn drive_reader<S: FrameSink>(
    stream: impl AsyncRead + Unpin,
    decoder: FrameDecoder,
    is_proven: bool,
    sink: &Arc<S>,
    counters: &Counters,
    options: &ListenerOptions,
) -> End {
    let mut sender = None;
    let end = read_frames(stream, decoder, is_proven, sink, counters, options, &mut sender).await;
    if let Some(sender) = sender.filter(|_| !matches!(end, End::Closed)) {
        sink.handle_broken(sender);
    }
    end
}

async fn read_frames<S: FrameSink>(
    mut stream: impl AsyncRead + Unpin,
    mut decoder: FrameDecoder,
    is_proven: bool,
    sink: &Arc<S>,
    counters: &Counters,
    options: &ListenerOptions,
    sender: &mut Option<Slot>,
) -> End {
    let mut is_known = is_proven;
    let (mut buffer, mut long) = (BytesMut::new(), Incoming::new(sink.pool()));
    let first_deadline = Instant::now() + options.first_frame;
    loop {
        let room = make_room(&mut buffer, &decoder);
        let deadline = match (is_known, decoder.is_within_frame(buffer.len())) {
            (false, _) => Some((first_deadline, End::NoFirstFrame)),
            (true, true) => Some((Instant::now() + options.half_frame, End::HalfFrame)),
            (true, false) => None,
        };
        let mut place = (&mut buffer).limit(room);
        let reading = stream.read_buf(&mut place);
        let read = match deadline {
            None => reading.await,
            Some((at, end)) => match timeout_at(at, reading).await {
                Ok(read) => read,
                Err(_) => return end,
            },
        };
        match read {
            Ok(0) if decoder.is_within_frame(buffer.len()) || long.is_within_message() => return End::CutOff,
            Ok(0) => return End::Closed,
            Ok(bytes) => counters.stream_bytes_received.add(bytes as u64),
            Err(error) => return End::Broken(error),
        }
        loop {
            match decoder.decode(&mut buffer) {
                Ok(Some(frame)) => {
                    counters.frames_received.add(1);
                    *sender = Some(frame.envelope.from.slot);
                    if !fragments::is_fragment(&frame) {
                        sink.handle_frame(frame);
                    } else if let Err(error) = long.add(&frame, sink).await {
                        return End::Refused(error);
                    }
                    is_known = true;
                }
                Ok(None) => break,
                Err(error) => return End::Refused(error),
            }
        }
        // A valid header of this cluster is enough to end the first time-out, because a large first frame may take
        // longer.
        is_known |= decoder.has_header();
    }
}

/// Makes room for the next read, and returns how much of it to use.
///
/// A buffer grows with the received bytes, not with the announced length: at most to twice of what has arrived, until
/// a long frame gets its own buffer.
fn make_room(buffer: &mut BytesMut, decoder: &FrameDecoder) -> usize {
    if !decoder.is_long() {
        buffer.reserve(READ_BYTES);
        return READ_BYTES;
    }
    let wanted = decoder.bytes_wanted(buffer.len());
    let whole = buffer.len() + wanted;
    if buffer.len() < whole / OWN_BUFFER_PART {
        let room = wanted.clamp(READ_BYTES, READ_BYTES_MAX.max(buffer.len()));
        buffer.reserve(room);
        return room;
    }
    if buffer.capacity() != whole {
        let mut own = BytesMut::with_capacity(whole);
        own.extend_from_slice(buffer);
        *buffer = own;
    }
    wanted
}
