//! Delivers messages to simulated nodes. Messages that arrive damaged, twice, late or at the wrong node must have no
//! effect.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use jumpgate_core::node::message::{PeerMessage, PulseMessage};
use jumpgate_core::node::{HOLD_WORK_MAX, Node, ShardCore, View};
use jumpgate_core::raft;
use jumpgate_core::raft::RaftRole;
use jumpgate_types::base::{
    ClusterId, Incarnation, Instant, LogIndex, NodeId, PartitionId, ShardId, Slot, Term, limits,
};
use jumpgate_types::codec::NameHash;
use jumpgate_types::codec::datagram::Datagram;
use jumpgate_types::codec::fragments;
use jumpgate_types::codec::frame::{self, FrameDecoder};

use super::process::all_living;
use super::world::{NAME, World};

/// The most work under one hold of a shard's lock: the drafts, the changes of one turn, and what else a tail has.
const HOLD_WORK_BOUND: usize = HOLD_WORK_MAX + limits::RUN_KEYS_MAX + 512;

/// The part of a node's state that an invalid message must not change.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    me: NodeId,
    cluster: ClusterId,
    consensus: Option<Standing>,
}

#[derive(Debug, PartialEq, Eq)]
struct Standing {
    role: RaftRole,
    term: Term,
    leader: Option<NodeId>,
    voted_for: Option<NodeId>,
    last: LogIndex,
    commit: LogIndex,
    heard_at: Option<Instant>,
    timeout: Instant,
}

impl Fingerprint {
    fn of(node: &Node) -> Self {
        let consensus = node.control().raft().map(|raft| Standing {
            role: raft.role(),
            term: raft.term(),
            leader: raft.leader(),
            voted_for: raft.voted_for(),
            last: raft.last_index(),
            commit: raft.commit_index(),
            heard_at: raft.leader_heard_at(),
            timeout: raft.poll_timeout(),
        });
        Self { me: node.control().me(), cluster: node.view().cluster, consensus }
    }
}

impl World {
    pub(super) fn deliver_datagram(&mut self, slot: Slot, local: Instant, bytes: &[u8], is_damaged: bool) {
        let digest = self.trace.bytes(bytes);
        if let Some(level_max) = self.node(slot).map(|node| node.control().options().speaks) {
            self.check_levels(slot, level_max, bytes);
        }
        let process = &mut self.nodes[slot.index()];
        let Some(node) = &mut process.node else { return };
        let is_known = !process.handed.insert(digest);
        let decoded = node.control().decode(bytes);
        let me = node.control().me();
        let why_idle = match &decoded {
            _ if is_damaged => Some("damaged"),
            Err(_) => Some("undecodable"),
            Ok(datagram) => {
                let envelope = datagram.envelope;
                let to_slot = envelope.cluster == ClusterId::NONE && envelope.to.incarnation == Incarnation::default();
                let is_another_cluster = node.control().raft().is_some()
                    && envelope.cluster != ClusterId::NONE
                    && envelope.cluster != node.view().cluster;
                if envelope.to.slot != slot || envelope.to != me && !to_slot {
                    Some("meant for another node")
                } else if is_another_cluster {
                    Some("from another cluster")
                } else if is_known && (!process.keyring.is_empty() || datagram.payload.iter().all(is_numbered)) {
                    Some("doubled")
                } else if envelope.cluster != ClusterId::NONE && envelope.generation < node.view().generation {
                    Some("from an earlier generation")
                } else {
                    None
                }
            }
        };
        // A process can't tell whether the hello of one that it doesn't know is old.
        let names_me = decoded.as_ref().is_ok_and(|datagram| datagram.envelope.to == me);
        let is_replay = is_known && names_me && !process.keyring.is_empty();
        let Some(why_idle) = why_idle else {
            node.handle_decoded(local, decoded);
            return self.settle(slot);
        };
        // First do what is due, so that it doesn't look like an effect of the message.
        node.handle_timeout(local);
        // Some checks have no timer, and run at any input. Without secrets, a datagram that says nothing is such an input.
        if let Ok(Datagram { envelope, sequence, .. }) = decoded
            && process.keyring.is_empty()
        {
            node.handle_decoded(local, Ok(Datagram { envelope, sequence, payload: Vec::new() }));
        }
        self.settle(slot);
        let Some(node) = &mut self.nodes[slot.index()].node else { return };
        let before = Fingerprint::of(node);
        node.handle_decoded(local, decoded);
        let after = Fingerprint::of(node);
        self.count(why_idle);
        if before != after {
            let words = format!("a datagram that was {why_idle} changed {slot} from {before:?} to {after:?}");
            self.complain(words);
        }
        let sent = self.datagrams_sent;
        self.settle(slot);
        if is_replay && self.datagrams_sent > sent {
            self.complain(format!("{slot} answers a datagram that was signed, and that it has had before"));
        }
    }

    pub(super) fn deliver_frame(&mut self, from: Slot, slot: Slot, local: Instant, bytes: Vec<u8>, is_damaged: bool) {
        self.trace.bytes(&bytes);
        let mut buffer = BytesMut::from(Bytes::from(bytes));
        let decoded = FrameDecoder::new(NameHash::of(NAME)).decode(&mut buffer);
        if is_damaged {
            self.count("damaged frame");
            if !matches!(decoded, Err(_) | Ok(None)) {
                self.complain(format!("{slot} accepted a damaged frame from {from}"));
            }
            // The reader closes a connection with invalid bytes.
            return self.network.break_connection(from, slot);
        }
        let Some(node) = &mut self.nodes[slot.index()].node else { return };
        let mut frame = decoded.expect("a frame is sound").expect("a frame is whole");
        if fragments::is_fragment(&frame) {
            let reassembler = self.reassemblers.entry((frame.envelope.from, frame.envelope.to)).or_default();
            let Some(whole) = reassembler.add(&frame).expect("a fragment is sound") else { return };
            frame = whole;
        }
        for message in frame::messages(&frame.payload) {
            let message =
                PeerMessage::of_frame(&frame, message.expect("a message is whole")).expect("a message decodes");
            // A real connection never delivers messages for an earlier incarnation.
            let is_for_me = frame.envelope.to == node.control().me();
            if is_for_me && message.level() > node.control().options().speaks {
                return self.complain(format!("{slot} gets a message that only a later release knows: {message:?}"));
            }
            node.handle_message(local, &frame.envelope, message);
        }
        self.settle(slot);
    }

    /// Checks everything that must hold after an input of `slot`.
    pub(super) fn check(&mut self, slot: Slot) {
        if self.may_fork {
            return self.check_own_cluster(slot).unwrap_or_else(|words| self.complain(words));
        }
        if self.options.evicts || self.options.databases.has_cache() {
            self.note_evictions(slot);
        }
        self.look_at_commits(slot);
        self.follow_histories(slot);
        if let Err(words) = self.check_collections(slot).and_then(|()| self.find_wrong(slot)) {
            self.complain(words);
        }
        (0..self.data.take_given_back()).for_each(|_| self.count("given back"));
        (0..self.data.take_called_back()).for_each(|_| self.note_call_back());
    }

    /// The checks that hold for each of several clusters.
    fn check_own_cluster(&mut self, slot: Slot) -> Result<(), String> {
        let Some(node) = self.nodes[slot.index()].node.as_ref() else { return Ok(()) };
        self.check_own_level(slot)?;
        self.consensus.look(&self.nodes, node).map(|_| ())
    }

    fn find_wrong(&mut self, slot: Slot) -> Result<(), String> {
        let Some(node) = self.nodes[slot.index()].node.as_ref() else { return Ok(()) };
        self.check_own_level(slot)?;
        self.check_accounts(slot)?;
        if let Some(work) = node.shards().iter().map(ShardCore::hold_work_peak).find(|work| *work > HOLD_WORK_BOUND) {
            return Err(format!("{slot} has done the work of {work} searches under one hold of a shard's lock"));
        }
        let has_applied = self.consensus.look(&self.nodes, node)?;
        let decided = if has_applied { self.consensus.newest_state(node) } else { None };
        let process = &self.nodes[slot.index()];
        let shards = || node.shards().iter().zip(&process.use_counts_seen);
        let used = || shards().flat_map(|(shard, seen)| shard.used_since(*seen));
        self.data.look(&self.nodes, node, decided, used())?;
        shards().filter(|(shard, seen)| shard.use_count() > **seen).for_each(|(shard, _)| shard.check_invariants());
        // The view and lease by which a shard may answer reads.
        let goes_by = |shard: &ShardCore| (Arc::clone(shard.view()), shard.lease_until());
        let is_same = |(seen, until): &(Arc<View>, Instant), shard: &ShardCore| {
            Arc::ptr_eq(seen, shard.view()) && *until == shard.lease_until()
        };
        let is_known =
            |shard: &ShardCore| process.reads_by.get(shard.id().index()).is_some_and(|seen| is_same(seen, shard));
        let (readers, now, clock, generation) = (&mut self.readers, self.now, process.clock, node.view().generation);
        if let Some(raft) = node.control().raft().filter(|raft| raft.is_leader()) {
            readers.check_leader(now, slot, (node.view().cluster, generation), raft.term())?;
        }
        let mut note_reader = |shard: &ShardCore, partition: PartitionId| {
            let until = match shard.serves_until(partition) {
                Instant::ZERO => Instant::ZERO,
                until => clock.world(until),
            };
            readers.update(now, slot, generation, partition, until)
        };
        for (shard, seen) in shards() {
            if is_known(shard) {
                shard.used_since(*seen).try_for_each(|replica| note_reader(shard, replica.partition()))?;
            } else {
                let partitions = (0..self.options.partitions).map(PartitionId);
                let mut own = partitions.filter(|id| ShardId::of(*id, self.options.shards) == shard.id());
                own.try_for_each(|partition| note_reader(shard, partition))?;
            }
        }
        let process = &mut self.nodes[slot.index()];
        let Some(node) = &process.node else { return Ok(()) };
        process.use_counts_seen.iter_mut().zip(node.shards()).for_each(|(seen, shard)| *seen = shard.use_count());
        let is_unchanged = process.reads_by.len() == node.shards().len()
            && process.reads_by.iter().zip(node.shards()).all(|(seen, shard)| is_same(seen, shard));
        if !is_unchanged {
            process.reads_by = node.shards().iter().map(goes_by).collect();
        }
        Ok(())
    }

    /// Whether a quorum remains without `slots`, in every membership that any node has in its log.
    pub(super) fn has_quorum_without(&self, slots: &[Slot]) -> bool {
        let lives =
            |id: NodeId| !slots.contains(&id.slot) && self.node(id.slot).is_some_and(|node| node.control().me() == id);
        let majority = |set: &std::collections::BTreeSet<NodeId>| {
            set.is_empty() || 2 * set.iter().filter(|id| lives(**id)).count() > set.len()
        };
        all_living(&self.nodes).filter_map(|node| node.control().raft()).all(|raft| {
            let members = raft.membership();
            majority(&members.voters) && majority(&members.outgoing)
        })
    }
}

/// Whether the message has a number by which the receiver recognises a repetition.
const fn is_numbered(message: &PulseMessage) -> bool {
    match message {
        PulseMessage::Raft(raft::PulseMessage::Heartbeat { .. } | raft::PulseMessage::HeartbeatAck { .. })
        | PulseMessage::LeaseRequest(_)
        | PulseMessage::LeaseGrant(_)
        | PulseMessage::Report(_)
        | PulseMessage::Speaks(_)
        | PulseMessage::Room(_)
        | PulseMessage::Standing(_)
        | PulseMessage::Hearing(_)
        | PulseMessage::Outsiders(_)
        | PulseMessage::Side(_)
        | PulseMessage::Folder(_) => true,
        PulseMessage::Raft(_)
        | PulseMessage::Gossip(_)
        | PulseMessage::Announce(_)
        | PulseMessage::Removed
        | PulseMessage::Claim(_) => false,
    }
}
