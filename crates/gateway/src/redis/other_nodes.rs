//! Asks other nodes about their clients and scripts, so that the standalone ports of all nodes act as one server.
//!
//! A client's id names its node. A node that is down has no clients. One that stays silent fails most commands.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use jumpgate_types::api::{Caller, NodeAnswer, NodeQuestion, RedisAnswer, RedisQuestion, RemoteCommand, Unanswered};
use jumpgate_types::base::{Slot, SlotSet, limits};
use jumpgate_types::redis::{ErrorCode, Failure, Reply};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use crate::pool::{Charge, Purpose};
use crate::shared::{Arrival, Shared};

/// A node that takes longer to answer counts as silent.
pub(super) const ANSWERED_WITHIN: Duration = Duration::from_secs(1);
/// The size of an answer. Answers are control messages, and must not hold up those of the consensus.
pub(super) const PAGE_BYTES: usize = 1 << 20;
/// The most ids or digests in one question.
pub(super) const ITEMS_MAX: usize = 1000;
/// The most open questions for one node. Any client can cause questions, so further ones wait for their turn.
const OPEN_MAX: usize = 8;
/// The number of low bits in which an id has its node's slot.
pub(super) const SLOT_BITS: u32 = limits::NODES_MAX.ilog2();

/// An id that is unique in the cluster, for a `number` that is unique at the node in `slot`.
pub(super) const fn id_at(slot: Slot, number: u64) -> u64 {
    number << SLOT_BITS | slot.0 as u64
}

/// The node that has given out `id`.
pub(super) const fn slot_of(id: u64) -> Slot {
    Slot((id % (1 << SLOT_BITS)) as u8)
}

/// The questions of this node's clients, by the slot of the asked node.
pub(super) struct OpenQuestions([Peer; limits::NODES_MAX]);

struct Peer {
    turns: Semaphore,
    /// When a question last ran out of time.
    silent_at: Mutex<Option<Instant>>,
}

impl Default for OpenQuestions {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Peer { turns: Semaphore::new(OPEN_MAX), silent_at: Mutex::default() }))
    }
}

/// The other nodes, for one command of a client.
pub(super) struct OtherNodes<'a> {
    pub(super) shared: &'a Shared,
    pub(super) open: &'a OpenQuestions,
    pub(super) caller: Caller,
    /// When the command has arrived.
    pub(super) arrival: Arrival,
}

impl OtherNodes<'_> {
    /// The slots of all nodes but this one.
    pub(super) fn slots(&self) -> SlotSet {
        SlotSet::first(self.shared.core.node_names().len()).without(self.shared.core.node().slot)
    }

    /// The pages of all nodes' replies, in the order of the nodes.
    pub(super) async fn ask_all(&self, command: &RemoteCommand) -> Result<Vec<Reply>, Failure> {
        let mut all = Vec::new();
        for answered in join_all(self.slots().iter().map(|slot| self.ask_for_pages(slot, command))).await {
            all.extend(answered?.0);
        }
        Ok(all)
    }

    /// The pages of one node's reply. There are none if the node is down, or `slot` is no other node's.
    pub(super) async fn ask(&self, slot: Slot, command: &RemoteCommand) -> Result<Vec<Reply>, Failure> {
        if !self.slots().contains(slot) {
            return Ok(Vec::new());
        }
        Ok(self.ask_for_pages(slot, command).await?.0)
    }

    /// Also returns the charge for the pages, which wait for those of other nodes.
    async fn ask_for_pages(&self, slot: Slot, command: &RemoteCommand) -> Result<(Vec<Reply>, Charge), Failure> {
        let mut charge = self.shared.pool.charge(Purpose::Request);
        let mut pages = Vec::new();
        let mut cursor = None;
        loop {
            let question = RedisQuestion { caller: self.caller.clone(), command: command.clone(), cursor };
            let RedisAnswer { reply, next } = match self.ask_in_turn(slot, question).await {
                Ok(answer) => answer,
                Err(Unanswered::Silent) if self.needs_answer(command) => return Err(self.silence(slot, command)),
                Err(_) => return Ok((Vec::new(), charge)),
            };
            match reply {
                Reply::Error(failure) => return Err(failure),
                Reply::Null => {}
                // A full node must still be able to close connections, and to run its scripts.
                page if command.is_change() || matches!(command, RemoteCommand::FindScripts { .. }) => pages.push(page),
                page => {
                    charge.add(page.bytes())?;
                    pages.push(page);
                }
            }
            if next.is_none() {
                return Ok((pages, charge));
            }
            cursor = next;
        }
    }

    async fn ask_in_turn(&self, slot: Slot, question: RedisQuestion) -> Result<RedisAnswer, Unanswered> {
        let peer = &self.open.0[slot.index()];
        let silent_at = || peer.silent_at.lock().unwrap_or_else(PoisonError::into_inner);
        // The commands of a pipeline must not wait for one silent node one after another.
        if silent_at().is_some_and(|at| at.elapsed() < self.arrival.elapsed().min(ANSWERED_WITHIN)) {
            return Err(Unanswered::Silent);
        }
        let deadline = Instant::now() + ANSWERED_WITHIN;
        let _turn = timeout_at(deadline, peer.turns.acquire()).await.map_err(|_| Unanswered::Silent)?;
        let question = NodeQuestion::Redis(Box::new(question));
        match self.shared.core.ask_node(slot, question, deadline - Instant::now()).await {
            Ok(NodeAnswer::Redis(answer)) => Ok(*answer),
            Ok(_) | Err(Unanswered::Silent) => {
                *silent_at() = Some(Instant::now());
                Err(Unanswered::Silent)
            }
            Err(unanswered) => Err(unanswered),
        }
    }

    /// Whether a silent node fails `command`. Without a quorum no node is declared down, so that would never end. A flush of
    /// scripts reaches the node when it resumes, and a script that it still has does no harm.
    fn needs_answer(&self, command: &RemoteCommand) -> bool {
        !self.shared.core.is_degraded() && !matches!(command, RemoteCommand::FlushScripts)
    }

    fn silence(&self, slot: Slot, command: &RemoteCommand) -> Failure {
        let node = &self.shared.core.node_names()[slot.index()];
        if command.is_change() {
            let detail = format!("node {node} did not answer in time; the command may still take effect there");
            Failure::new(ErrorCode::Unknown, detail)
        } else {
            Failure::new(ErrorCode::Unavailable, format!("node {node} did not answer in time"))
        }
    }
}

/// The sum of the nodes' numbers.
pub(super) fn sum(replies: &[Reply]) -> usize {
    let number = |reply: &Reply| if let Reply::Number(number) = reply { usize::try_from(*number).ok() } else { None };
    replies.iter().filter_map(number).fold(0, usize::saturating_add)
}

/// The items of all pages that are lists.
pub(super) fn items(pages: Vec<Reply>) -> impl Iterator<Item = Reply> {
    pages.into_iter().flat_map(|page| if let Reply::List(items) = page { items } else { Vec::new() })
}
