//! Operators' questions for all nodes: this gateway's answers, and the answers of all about their settings.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::api::{
    ClusterSettings, KeySpace, NodeAnswer, NodeQuestion, NodeSettings, SyncedSpaces, Unanswered,
};
use jumpgate_types::base::Feature;

use super::Shared;

/// How long a change waits for the other nodes. Each may have to read a file, and to lock all its shards.
pub(crate) const CHANGES_WITHIN: Duration = Duration::from_secs(3);

const UNCOMPARED_SYNC: &str = "its sync = \"always\" covers only its own clients: a power cut can lose writes that nodes \
    without the setting, or of release 0.6.0, have acknowledged; nodes compare the setting after `jumpgate upgrade --finish`";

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

    async fn answer(self: Arc<Self>, question: NodeQuestion) -> Option<NodeAnswer> {
        if let NodeQuestion::Redis(question) = question {
            let answer = self.redis_clients.get()?.answer(Arc::clone(&self), *question).await;
            return Some(NodeAnswer::Redis(Box::new(answer)));
        }
        if let NodeQuestion::BusiestKeys { database, millis } = question {
            let space = database.map_or(KeySpace::Main, KeySpace::Database);
            let counting = self.redis_clients.get()?.busiest_keys(space, Duration::from_millis(millis.into()));
            return counting.await.map(NodeAnswer::BusiestKeys);
        }
        if question == NodeQuestion::SyncedSpaces {
            let spaces = self.process.spaces_synced_now();
            return Some(NodeAnswer::SyncedSpaces { spaces, accepts_loss: self.process.accepts_loss });
        }
        let steering = self.process.steering.clone()?;
        if question == NodeQuestion::Overrides {
            return tokio::task::spawn_blocking(move || steering.overrides()).await.ok().map(NodeAnswer::Overrides);
        }
        let settings = tokio::task::spawn_blocking(move || match question {
            NodeQuestion::Reload => steering.reload(),
            NodeQuestion::Override(values) => steering.set(values),
            NodeQuestion::Set(values, stamp) => steering.set_values(values, stamp),
            NodeQuestion::Settings
            | NodeQuestion::Overrides
            | NodeQuestion::BusiestKeys { .. }
            | NodeQuestion::SyncedSpaces
            | NodeQuestion::Redis(_) => steering.report(),
        });
        let mut settings = settings.await.ok()?;
        self.take_queued_settings().await;
        // In this answer the warning reaches `status` at any node, also at one of release 0.6.0.
        if self.process.synced_spaces != SyncedSpaces::NONE && !self.core.level().has(Feature::SyncQuestion) {
            settings.warnings.push(UNCOMPARED_SYNC.to_owned());
        }
        Some(NodeAnswer::Settings(Box::new(settings)))
    }

    /// What all nodes answer to a `question` about settings within `wait`.
    pub(crate) async fn ask_for_settings(&self, question: NodeQuestion, wait: Duration) -> ClusterSettings {
        let mut all = ClusterSettings::default();
        all.is_one_server = self.is_one_server();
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

    /// The nodes whose settings undermine the `sync = "always"` of other nodes, each with a warning.
    pub(crate) async fn compare_sync(&self, wait: Duration) -> Vec<(String, String)> {
        let answers = self.core.ask_nodes(NodeQuestion::SyncedSpaces, wait).await;
        let spaces_of = |answer: &Result<NodeAnswer, Unanswered>| match answer {
            Ok(NodeAnswer::SyncedSpaces { spaces, .. }) => Some(*spaces),
            _ => None,
        };
        let anywhere =
            answers.iter().filter_map(|(_, answer)| spaces_of(answer)).fold(SyncedSpaces::NONE, SyncedSpaces::union);
        let mut warnings = Vec::new();
        for (node, answer) in answers {
            let lacking = anywhere.difference(spaces_of(&answer).unwrap_or(SyncedSpaces::ALL));
            if lacking != SyncedSpaces::NONE {
                let warning = format!(
                    "it lacks sync = \"always\" for {lacking}, which other nodes have, so a power cut can lose writes \
                     that it has acknowledged; give all nodes the same setting, and restart those that change"
                );
                warnings.push((node.clone(), warning));
            }
            if anywhere != SyncedSpaces::NONE
                && matches!(answer, Ok(NodeAnswer::SyncedSpaces { accepts_loss: true, .. }))
            {
                let warning = "it has accept_loss_up_to, so as the leader it may give up writes that other nodes have \
                               acknowledged with sync = \"always\"; remove the setting, and restart it";
                warnings.push((node, warning.to_owned()));
            }
        }
        warnings
    }
}
