//! The stream plane: ordered frames of messages between every two nodes, independent of the transport.
//!
//! ```text
//!  cores ──push──▶ Outbox ──take──▶ writer ═══ one connection ═══▶ reader ──handle_frame──▶ cores of the peer
//!                  (one a peer)     (one a peer)                   (one a connection)
//! ```
//!
//! A connection carries frames in one direction: the node that dials writes, the node that accepts reads. So two
//! nodes have two connections, and needn't agree which of them dials.
//!
//! The transports are [`crate::net::tcp`] and [`crate::net::quic`]. They differ in how two ends connect and
//! authenticate each other.
//!
//! | file | what it holds |
//! |---|---|
//! | `chunk` | [`Chunk`]: the messages that form one frame |
//! | `outbox` | [`Outbox`]: the bounded queue of messages for one peer |
//! | `answer_pace` | whether the answer to a read would leave that queue in time |
//! | `long_messages` | messages that travel in several frames, as bulk data |
//! | `writer` | [`Link`]: connects, writes, and reconnects |
//! | `direct` | how other threads write to an idle connection |
//! | `reader` | reads frames from one connection |
//! | `end` | why a connection ends |
//! | `connection_limits` | [`ListenerOptions`], [`FrameSink`]: limits for incoming connections, and the receiver of frames |
//!
//! There are three priorities ([`Priority`](jumpgate_types::base::Priority)): the cluster's log, other urgent messages, and bulk data
//! such as tables. Over TCP they share a connection in turns. Over QUIC bulk data has its own stream, so neither
//! waits for the other's lost packets or full window. Long answers to reads wait apart from these, and in no order with them.
//!
//! Messages on one connection and priority arrive in order, complete and unchanged, or the connection breaks. When it
//! breaks, messages that were being written are lost. Data in the buffers of an old connection may arrive after the
//! first messages of the new one.
//!
//! A message gets its [`jumpgate_types::codec::Envelope`] when it is queued. So a message for one process of a peer never
//! reaches a later one, however long it waits.
//!
//! Invariant: an unauthenticated connection costs a few kilobytes and its socket over TCP, some tens of kilobytes
//! over QUIC. It never takes the place of an authenticated one.

mod answer_pace;
mod chunk;
mod connection_limits;
mod direct;
mod end;
mod long_messages;
mod outbox;
mod reader;
mod writer;

#[cfg(test)]
pub(in crate::net) mod testing;
#[cfg(test)]
mod tests;

pub use chunk::{Chunk, PushError};
pub(in crate::net) use connection_limits::{ConnectionLimits, Entry, Unauthenticated, read_until_shutdown};
pub use connection_limits::{FrameSink, ListenerOptions};
pub(in crate::net) use direct::{DIRECT_BYTES_MAX, DirectWriter};
pub(in crate::net) use end::End;
pub use outbox::Outbox;
pub(in crate::net) use reader::drive_reader;
pub(in crate::net) use writer::{Carrier, DialError, Dialed, FrameWriter, LINGER, run};
pub use writer::{Link, LinkEvent, LinkOptions};
