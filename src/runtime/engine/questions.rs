//! Carries a gateway's [`NodeQuestion`] to the gateways of other nodes, and their answers back.
//!
//! A node that is paused or cut off returns with its earlier settings, and may become a primary again. So the asking
//! node keeps each change that such a process has missed, and repeats it once that process is up.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use jumpgate_core::node::message::{ControlMessage, PeerMessage};
use jumpgate_gateway::service::{Answerer, NodeAnswers};
use jumpgate_types::api::{NodeAnswer, NodeQuestion, Unanswered};
use jumpgate_types::base::{Feature, NodeId, Slot};
use rustc_hash::FxHashMap;
use tokio::runtime::Handle;
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

use super::Engine;

/// How often a question looks whether its node has gone down.
const DOWN_LOOK_EVERY: Duration = Duration::from_millis(20);
/// How often a node with missed changes is looked for. It needs longer than this to get its partitions back.
const MISSED_LOOK_EVERY: Duration = Duration::from_millis(20);
const MISSED_ANSWERED_WITHIN: Duration = Duration::from_secs(1);
/// The most changes that are kept for one process. Older ones are dropped.
const MISSED_MAX: usize = 256;

/// The node that was asked, and the caller that waits for it, by the number of the question.
type Awaited = FxHashMap<u64, (NodeId, oneshot::Sender<NodeAnswer>)>;

/// This node's open questions, and the gateway that answers those of others.
#[derive(Default)]
pub(super) struct Questions {
    /// The gateway, and the runtime that it runs on.
    answerer: OnceLock<(Answerer, Handle)>,
    awaited: Mutex<Awaited>,
    last_id: AtomicU64,
    /// The changes that each process hasn't confirmed, the oldest first. No queue is empty.
    missed: Mutex<BTreeMap<NodeId, VecDeque<NodeQuestion>>>,
    has_missed: Notify,
}

impl Questions {
    pub(super) fn set_answerer(&self, answerer: Answerer) {
        self.answerer.get_or_init(|| (answerer, Handle::current()));
    }

    pub(super) fn handle_answer(&self, from: NodeId, id: u64, answer: NodeAnswer) {
        if let Some((_, caller)) = self.awaited().remove(&id).filter(|(asked, _)| *asked == from) {
            let _ = caller.send(answer);
        }
    }

    fn awaited(&self) -> MutexGuard<'_, Awaited> {
        self.awaited.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn missed(&self) -> MutexGuard<'_, BTreeMap<NodeId, VecDeque<NodeQuestion>>> {
        self.missed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add_missed(&self, node: NodeId, change: NodeQuestion) {
        let mut missed = self.missed();
        let changes = missed.entry(node).or_default();
        if changes.len() == MISSED_MAX {
            changes.pop_front();
        }
        changes.push_back(change);
        self.has_missed.notify_one();
    }

    /// Notes a question for `node`. Returns its number, and where its answer arrives.
    fn open(&self, node: NodeId) -> (u64, oneshot::Receiver<NodeAnswer>) {
        let (caller, answer) = oneshot::channel();
        let id = self.last_id.fetch_add(1, Ordering::Relaxed);
        let mut awaited = self.awaited();
        awaited.retain(|_, (_, caller)| !caller.is_closed());
        awaited.insert(id, (node, caller));
        (id, answer)
    }
}

impl Engine {
    /// See [`jumpgate_gateway::service::Core::ask_nodes`].
    pub(super) async fn ask_all(&self, question: NodeQuestion, wait: Duration) -> NodeAnswers {
        let is_change = matches!(question, NodeQuestion::Reload | NodeQuestion::Override(_) | NodeQuestion::Set(..));
        let ask = async |(slot, name): (u8, &String)| {
            let slot = Slot(slot);
            let other = self.view.load().registered(slot).filter(|_| is_change && slot != self.options.me.slot);
            // A change must not overtake those that the node has missed.
            let is_behind = || other.is_some_and(|node| self.questions.missed().contains_key(&node));
            let asking = async {
                while is_behind() && self.view.load().up.contains(slot) {
                    sleep(MISSED_LOOK_EVERY).await;
                }
                match other {
                    Some(_) => self.ask_one(slot, question.clone(), wait).await,
                    None => self.ask(slot, question.clone()).await,
                }
            };
            let mut answer = timeout(wait, asking).await.unwrap_or(Err(Unanswered::Silent));
            // A node that has gone down meanwhile is no reason to call a change failed that all others have taken.
            if other.is_some() && matches!(answer, Err(Unanswered::Silent)) && !self.view.load().up.contains(slot) {
                answer = Err(Unanswered::Down);
            }
            if let (Some(node), Err(Unanswered::Down | Unanswered::Silent)) = (other, &answer) {
                self.questions.add_missed(node, question.clone());
            }
            (name.clone(), answer)
        };
        join_all((0..).zip(&self.options.names).map(ask)).await
    }

    /// See [`jumpgate_gateway::service::Core::ask_node`].
    pub(super) async fn ask_one(
        &self,
        slot: Slot,
        question: NodeQuestion,
        wait: Duration,
    ) -> Result<NodeAnswer, Unanswered> {
        let matters_when_down = matches!(&question, NodeQuestion::Redis(asked) if asked.command.interrupts_clients());
        let gone_down = async {
            while self.view.load().up.contains(slot) {
                sleep(DOWN_LOOK_EVERY).await;
            }
        };
        tokio::select! {
            // A node that is down already isn't asked, so the question surely has no effect.
            biased;
            answer = timeout(wait, self.ask(slot, question)) => answer.unwrap_or(Err(Unanswered::Silent)),
            () = gone_down => Err(if matters_when_down { Unanswered::Silent } else { Unanswered::Down }),
        }
    }

    /// Repeats the changes that other processes have missed, until they confirm them or are replaced. It never ends.
    pub(crate) async fn drive_missed_changes(self: Arc<Self>) {
        loop {
            let oldest: Vec<(NodeId, NodeQuestion)> = {
                let view = self.view.load();
                let mut missed = self.questions.missed();
                missed.retain(|node, _| {
                    view.registered(node.slot) == Some(*node) && view.level.has(Feature::NodeQuestions)
                });
                missed.iter().filter_map(|(node, changes)| Some((*node, changes.front()?.clone()))).collect()
            };
            if oldest.is_empty() {
                self.questions.has_missed.notified().await;
            } else if !join_all(oldest.into_iter().map(|(node, change)| self.repeat(node, change)))
                .await
                .contains(&true)
            {
                sleep(MISSED_LOOK_EVERY).await;
            }
        }
    }

    /// Sends the oldest missed `change` to `node`. Returns whether that has confirmed it.
    async fn repeat(&self, node: NodeId, change: NodeQuestion) -> bool {
        let answer = timeout(MISSED_ANSWERED_WITHIN, self.ask(node.slot, change)).await;
        // A change that the cluster's level doesn't have must not hold up the later ones.
        let is_confirmed = matches!(answer, Ok(Ok(_) | Err(Unanswered::LevelTooLow)));
        let mut missed = self.questions.missed();
        if is_confirmed && let Some(changes) = missed.get_mut(&node) {
            changes.pop_front();
            missed.retain(|_, changes| !changes.is_empty());
        }
        is_confirmed
    }

    async fn ask(&self, slot: Slot, question: NodeQuestion) -> Result<NodeAnswer, Unanswered> {
        if slot == self.options.me.slot {
            let (answerer, _) = self.questions.answerer.get().ok_or(Unanswered::Silent)?;
            return answerer(question).await.ok_or(Unanswered::Silent);
        }
        let view = self.view.load_full();
        let envelope = view.envelope(slot).filter(|_| view.up.contains(slot)).ok_or(Unanswered::Down)?;
        if !view.level.has(question.feature()) {
            return Err(Unanswered::LevelTooLow);
        }
        let (id, answer) = self.questions.open(envelope.to);
        self.send(&envelope, &PeerMessage::Control(Box::new(ControlMessage::Question { id, question })));
        self.transport.flush();
        answer.await.map_err(|_| Unanswered::Silent)
    }

    /// Lets this node's gateway answer the question of another node.
    pub(super) fn handle_question(&self, from: NodeId, id: u64, question: NodeQuestion) {
        let Some((answerer, runtime)) = self.questions.answerer.get() else { return };
        let Some(envelope) = self.view.load().envelope(from.slot).filter(|back| back.to == from) else { return };
        let answer = answerer(question);
        let transport = Arc::clone(&self.transport);
        runtime.spawn(async move {
            if let Some(answer) = answer.await {
                transport.send(&envelope, &PeerMessage::Control(Box::new(ControlMessage::Answer { id, answer })));
                transport.flush();
            }
        });
    }
}
