//! What the control core asks its runtime to send, show or answer.

use std::sync::Arc;

use jumpgate_types::api::{AdminReport, Error};
use jumpgate_types::base::{Instant, NodeId, Slot};

use super::event::ControlEvent;
use super::message::ControlMessage;
use super::view::View;

/// The outputs of a control core.
#[derive(Clone, Debug)]
pub enum ControlOutput {
    /// Send this to the slot's pulse address.
    Datagram {
        /// The receiver's slot.
        to: Slot,
        /// The whole datagram.
        bytes: Vec<u8>,
    },
    /// Send this over the stream plane.
    Stream {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: ControlMessage,
    },
    /// The cluster changed.
    View(Arc<View>),
    /// This node may answer reads until then.
    Lease(Instant),
    /// A member was heard on the pulse plane after a silence. The caller should try to connect again.
    Reachable(Slot),
    /// An event for operators.
    Event(ControlEvent),
    /// The answer to an operator's request.
    Admin {
        /// The number that came with the request.
        ticket: u64,
        /// What was done or would be done, or the reason for a refusal.
        result: Result<AdminReport, Error>,
    },
}
