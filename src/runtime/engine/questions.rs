//! Carries a gateway's [`NodeQuestion`] to the gateways of all nodes, and their answers back.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use jumpgate_core::node::message::{ControlMessage, PeerMessage};
use jumpgate_gateway::service::{Answerer, NodeAnswers};
use jumpgate_types::api::{NodeAnswer, NodeQuestion, Unanswered};
use jumpgate_types::base::{Level, NodeId, Slot};
use rustc_hash::FxHashMap;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::Engine;

/// The node that was asked, and the caller that waits for it, by the number of the question.
type Awaited = FxHashMap<u64, (NodeId, oneshot::Sender<NodeAnswer>)>;

/// This node's open questions, and the gateway that answers those of others.
#[derive(Default)]
pub(super) struct Questions {
    /// The gateway, and the runtime that it runs on.
    answerer: OnceLock<(Answerer, Handle)>,
    awaited: Mutex<Awaited>,
    last_id: AtomicU64,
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
        let ask = async |(slot, name): (u8, &String)| {
            let answer = timeout(wait, self.ask(Slot(slot), question)).await;
            (name.clone(), answer.unwrap_or(Err(Unanswered::Silent)))
        };
        join_all((0..).zip(&self.options.names).map(ask)).await
    }

    async fn ask(&self, slot: Slot, question: NodeQuestion) -> Result<NodeAnswer, Unanswered> {
        if slot == self.options.me.slot {
            let (answerer, _) = self.questions.answerer.get().ok_or(Unanswered::Silent)?;
            return answerer(question).await.ok_or(Unanswered::Silent);
        }
        let view = self.view.load_full();
        let envelope = view.envelope(slot).filter(|_| view.up.contains(slot)).ok_or(Unanswered::Down)?;
        if view.level < Level::SIXTH {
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
