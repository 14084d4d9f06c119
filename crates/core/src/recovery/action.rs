//! [`Action`]: what recovery asks of the control core.

use std::time::Duration;

use jumpgate_types::base::{NodeId, SlotSet};

use super::founding::{KeptEvent, Promises};
use super::host_action::HostAction;
use super::journal_event::JournalEvent;
use super::message::Message;
use crate::control::Command;

/// An output of [`Recovery`](super::Recovery). The core carries out the actions of one call in order, before the next
/// call.
#[derive(Debug)]
pub(crate) enum Action {
    Send {
        to: NodeId,
        message: Message,
    },
    /// Propose this for the control log. If the log takes it, call `handle_proposed`.
    Propose(Command),
    /// Pass this order on to the process.
    Host(HostAction),
    Log(Event),
    /// Make a new view, because something that it shows of recovery has changed.
    PublishView,
    /// Send this process's pulses to all peers now, because its standing has changed.
    Announce,
    /// Call `handle_status` with the status of the cluster.
    FetchStatus,
    /// Pass this to `Bootstrap::note_promises`.
    NotePromises {
        promises: Promises,
        group: Option<SlotSet>,
        may_leave_out: bool,
    },
    /// Let the bootstrap accept no cluster that counts on one of these slots.
    HoldFoundingFor(SlotSet),
    /// Let the bootstrap found a cluster without these slots.
    FoundWithout(SlotSet),
    /// Leave the cluster, and send nothing more until the files are loaded again.
    FallSilent,
    /// Leave the cluster, and look for another one under a new incarnation.
    StartAnew,
}

/// The variants of [`ControlEvent`](crate::node::ControlEvent) that recovery logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Kept(KeptEvent),
    Journal(JournalEvent),
    QuorumLost { missing: SlotSet, advice: String },
    QuorumRegained { leader: NodeId, after: Duration },
    PartitionsLost { count: usize, keys: String },
    Rivals(String),
}
