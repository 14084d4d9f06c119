//! Decodes the messages of stream frames and passes them to the shards.

use std::cell::Cell;

use jumpgate_core::node::message::{ControlMessage, PeerMessage};
use jumpgate_core::node::{Destination, HOLD_WORK_MAX};
use jumpgate_types::base::{NodeId, ShardId, Slot};
use jumpgate_types::codec::{CodecError, Frame, frame};

use super::Engine;
use super::outputs::Writes;
use super::shard::hand_over;
use crate::runtime::control_input::ControlInput;
use crate::runtime::sweeps;

/// Messages decoded and passed on together, few enough for the processor's cache.
const MESSAGES_AT_ONCE: usize = 128;
/// After a frame of at least this size, a process that lacks the room for so many more gives its freed memory back.
const LONG_FRAME_BYTES: usize = 1 << 20;
const LONG_FRAMES_AHEAD: usize = 8;

thread_local! {
    /// Reused buffers that sort a frame's messages by shard. Most frames have one message, and allocating would take as
    /// long as handling it.
    static SORTED: Cell<Vec<Vec<PeerMessage>>> = const { Cell::new(Vec::new()) };
}

impl Engine {
    /// Handles a frame of the stream plane.
    pub fn handle_frame(&self, frame: &Frame) {
        let accepted = self.view.load().accept(&frame.envelope);
        let mut messages = frame::messages(&frame.payload).peekable();
        let mut for_shards = SORTED.take();
        for_shards.resize_with(self.shards.len(), Vec::new);
        while messages.peek().is_some() {
            for message in messages.by_ref().take(MESSAGES_AT_ONCE) {
                self.sort(frame, accepted, message, &mut for_shards);
            }
            let from = frame.envelope.from;
            for (shard, messages) in
                (0..).map(ShardId).zip(&mut for_shards).filter(|(_, messages)| !messages.is_empty())
            {
                self.hand_over_all(shard, from, messages);
            }
        }
        SORTED.set(for_shards);
        self.transport.flush();
        // A node can't refuse these frames, and on a busy machine they come faster than the sweeps return what they leave behind.
        if frame.payload.len() >= LONG_FRAME_BYTES
            && !self.pool.process_has_room(LONG_FRAMES_AHEAD * frame.payload.len())
        {
            sweeps::purge();
        }
    }

    /// A connection to or from the node in `slot` has broken.
    pub(crate) fn handle_broken_stream(&self, slot: Slot) {
        for shard in (0..self.options.shards).map(ShardId) {
            self.with_shard(shard, |state, now| state.shard.handle_broken_stream(now, slot));
        }
    }

    /// Passes messages to a shard in their order, and releases the lock in between if they cause much work.
    fn hand_over_all(&self, shard: ShardId, from: NodeId, messages: &mut Vec<PeerMessage>) {
        let mut messages = messages.drain(..);
        while messages.len() > 0 {
            self.with_shard_and(Writes::Send, shard, |state, now| {
                if messages.len() > 1 {
                    state.shard.prefetch_messages(messages.as_slice());
                }
                for message in messages.by_ref() {
                    hand_over(&mut state.shard, now, from, message);
                    if state.shard.hold_work() >= HOLD_WORK_MAX / 2 {
                        break;
                    }
                }
            });
        }
    }

    /// Passes a message to the control core, which checks the sender itself, or to the gateway.
    fn hand_over_control(&self, frame: &Frame, accepted: Result<(), &'static str>, message: ControlMessage) {
        let from = frame.envelope.from;
        match (message, accepted) {
            (ControlMessage::Question { id, question }, Ok(())) => self.handle_question(from, id, question),
            (ControlMessage::Answer { id, answer }, Ok(())) => self.questions.handle_answer(from, id, answer),
            (message, _) => self.tell_control(ControlInput::Message(Box::new((frame.envelope, message)))),
        }
    }

    /// Decodes one message, and adds it to the list of its shard or passes it to the control core.
    fn sort(
        &self,
        frame: &Frame,
        accepted: Result<(), &'static str>,
        message: Result<&[u8], CodecError>,
        for_shards: &mut [Vec<PeerMessage>],
    ) {
        // The message arrived undamaged from a peer of this cluster, so it comes from another version of the program.
        // The rest of the frame is readable.
        let message = match message.and_then(|message| PeerMessage::of_frame(frame, message)) {
            Ok(message) => message,
            Err(error) => return self.rejections.add(error.reason()),
        };
        match (Destination::of(&message, self.options.shards), accepted) {
            (Destination::Control, _) => {
                if let PeerMessage::Control(message) = message {
                    self.hand_over_control(frame, accepted, *message);
                }
            }
            (_, Err(reason)) => self.rejections.add(reason),
            (Destination::Shard(shard), Ok(())) => for_shards[shard.index()].push(message),
            (Destination::EveryShard, Ok(())) => for_shards.iter_mut().for_each(|shard| shard.push(message.clone())),
        }
    }
}
