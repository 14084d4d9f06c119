//! Operators' questions for all nodes: this gateway's answers, and the answers of all about their settings.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{ClusterSettings, KeySpace, NodeAnswer, NodeQuestion, NodeSettings, Unanswered};

use super::Shared;

/// How long a change waits for the other nodes. Each may have to read a file, and to lock all its shards.
pub(crate) const CHANGES_WITHIN: Duration = Duration::from_secs(3);

impl Shared {
    /// Lets this gateway answer for its node. Only the one that can change the settings does, because a node may have
    /// further gateways for its own imports.
    pub(crate) fn answer_questions(self: &Arc<Self>) {
        if self.process.steering.is_some() {
            // The core outlives its gateway, and holds this function.
            let gateway = Arc::downgrade(self);
            self.core.set_answerer(Box::new(move |question| {
                let gateway = gateway.upgrade();
                Box::pin(async move { gateway?.answer(question).await })
            }));
        }
    }

    async fn answer(&self, question: NodeQuestion) -> Option<NodeAnswer> {
        if let NodeQuestion::BusiestKeys { database, millis } = question {
            let space = database.map_or(KeySpace::Main, KeySpace::Database);
            let counting = self.redis_clients.get()?.busiest_keys(space, Duration::from_millis(millis.into()));
            return counting.await.map(NodeAnswer::BusiestKeys);
        }
        let steering = self.process.steering.clone()?;
        let settings = tokio::task::spawn_blocking(move || match question {
            NodeQuestion::Reload => steering.reload(),
            NodeQuestion::Override(values) => steering.set(values),
            NodeQuestion::Settings | NodeQuestion::BusiestKeys { .. } => steering.report(),
        });
        Some(NodeAnswer::Settings(Box::new(settings.await.ok()?)))
    }

    /// What all nodes answer to a `question` about settings within `wait`.
    pub(crate) async fn ask_for_settings(&self, question: NodeQuestion, wait: Duration) -> ClusterSettings {
        let mut all = ClusterSettings::default();
        for (node, answer) in self.core.ask_nodes(question, wait).await {
            let mut settings = NodeSettings::default();
            match answer {
                Ok(NodeAnswer::Settings(answered)) => settings = *answered,
                Err(Unanswered::Down) => settings.is_down = true,
                other => settings.failure = Some(other.err().unwrap_or(Unanswered::Silent).reason().to_owned()),
            }
            settings.node = node;
            all.nodes.push(settings);
        }
        all
    }
}
