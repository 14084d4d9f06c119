//! The inputs that other threads send to the control core's thread.

use std::collections::BTreeMap;
use std::sync::Arc;

use jumpgate_core::journal::Files;
use jumpgate_core::keep::{Folder, Offer};
use jumpgate_core::node::message::{ControlMessage, SetAside};
use jumpgate_core::placement::Layout;
use jumpgate_types::api::{AdminReport, AdminRequest, ClusterStatus, Error, LayoutStatus};
use jumpgate_types::base::InSyncChange;
use jumpgate_types::codec::{Envelope, Keyring};
use tokio::sync::oneshot;

/// An input for the control core from another thread.
#[derive(Debug)]
pub enum ControlInput {
    /// A message of the stream plane.
    Message(Box<(Envelope, ControlMessage)>),
    /// Changes that this node's primaries propose.
    Proposals(Vec<InSyncChange>),
    /// The new secrets.
    Keyring(Arc<Keyring>),
    /// A request for the cluster's state.
    Status(oneshot::Sender<ClusterStatus>),
    /// A request for counters.
    Counts(oneshot::Sender<ControlCounts>),
    /// An operator's request.
    Admin(AdminRequest, oneshot::Sender<Result<AdminReport, Error>>),
    /// A request to hand over what the node leads, and to report when it may stop.
    PrepareStop(oneshot::Sender<Result<AdminReport, Error>>),
    /// The node ends and keeps its data. The answer is the node's last knowledge of the cluster, or `None` if it has no
    /// data worth keeping.
    End(oneshot::Sender<Option<Offer>>),
    /// The node stops.
    Stop,
    /// The process was told to stop.
    Signal,
    /// Like [`Self::Signal`], for a process without Redis clients.
    ClientlessSignal,
    /// A Redis client has connected since [`Self::ClientlessSignal`].
    LateClient,
    /// The kept files that the process has found in its folder, in answer to the core's request.
    Folder(Box<Folder>),
    /// The files that are set aside.
    SetAside(SetAside),
    /// Like [`Self::Folder`], from a process with a journal.
    Files(Box<Files>),
    /// The layout in this node's file.
    Layout(Layout),
    /// A request for the layout in force.
    LayoutStatus(oneshot::Sender<Option<LayoutStatus>>),
    /// A client has begun to wait for the disks.
    SyncWanted,
    /// The journal has synced a checkpoint for which clients may wait.
    Checkpoint,
}

/// The control core's counters.
#[derive(Clone, Debug, Default)]
pub struct ControlCounts {
    /// Elections in which this node was a candidate since its process started.
    pub elections: u64,
    /// Rejected datagrams and messages in them, by reason.
    pub pulse: BTreeMap<&'static str, u64>,
    /// Rejected control messages of the stream plane, by reason.
    pub stream: BTreeMap<&'static str, u64>,
}
