//! `jumpgate recover`: finds the operation that lets a cluster go on, and shows its plan and its cost.

use std::time::{Duration, Instant};

use clap::Args;
use jumpgate_types::api::advice::recovery::{Step, step_for};
use jumpgate_types::api::{AdminAction, ClusterStatus, FullStatus};

use super::output::{note, printable};
use super::{Failure, Operating};

/// The steps are: leaving nodes out, accepting what the other nodes' files lack, and giving up the last holders.
const STEPS_MAX: usize = 3;
/// How often the status is read while the cluster takes a step of its own.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long such a step may take. A node reads many gigabytes of its journal in this time.
const OWN_STEP_TAKES_MAX: Duration = Duration::from_secs(300);
/// How long a missing node's gateway gets to show that it lives.
const MISSING_ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// The time in which all founders hear what the first leader waits for.
const SPREADS_WITHIN: Duration = Duration::from_millis(500);

/// The arguments of `recover`.
#[derive(Debug, Args)]
#[command(after_help = "\
For a cluster that doesn't go on by itself, because nodes or their data are gone for good. First start all nodes that
can be started. This command then chooses among `init --force`, `unsafe-recover` and `accept-loss`, shows what that
costs, and asks. It asks again if a further cost is known only after the missing nodes are left out.

Danger: if a missing node is only cut off, it may go on with others. Then there are two clusters. The command
refuses if it can reach such a node.

Examples:
  jumpgate recover --dry-run --url http://127.0.0.1:7501      show the plan
  jumpgate recover --url http://127.0.0.1:7501")]
pub struct Recover {
    /// The common options.
    #[command(flatten)]
    pub operating: Operating,
}

impl Recover {
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        let mut outcome = None;
        for taken in 0..=STEPS_MAX {
            let is_done = matches!(outcome, Some(Ok(())));
            let (action, url) = match self.await_step().await? {
                // A step that has worked can leave only partitions without a primary.
                Step::Do(action, url) if taken < STEPS_MAX && (!is_done || action == AdminAction::AcceptLoss) => {
                    (action, url)
                }
                Step::Wait(why) => return Err(Failure::Failed(format!("{}: try again later", printable(&why)))),
                Step::Refuse(why) if outcome.is_none() => return Err(Failure::Failed(printable(&why).to_string())),
                _ => break,
            };
            self.operating.target.urls = url.map_or(self.operating.target.urls, |url| vec![url]);
            let before = self.status().await?;
            if is_done && before.status.partitions.lost > 0 {
                note("some partitions are lost. To give them up and use their keys again, run this command once more");
                break;
            }
            let is_for_one_node = action != AdminAction::AcceptLoss;
            if is_for_one_node {
                self.refuse_if_others_serve(&before.status).await?;
            }
            let result = self.operating.carry_out(action, is_for_one_node).await.map(|_| ());
            // Only journals can bring back what is still missing. `--json` prints one report.
            if result.is_ok() && (self.operating.dry_run || self.operating.json || before.journal.nodes.is_empty()) {
                return result;
            }
            // The first step has done its part if the nodes have agreed on a cluster, which now waits because of its files.
            tokio::time::sleep(SPREADS_WITHIN).await;
            if result.is_err()
                && (!before.status.cluster_id.is_empty() || self.status().await?.status.cluster_id.is_empty())
            {
                return result;
            }
            outcome = Some(result);
        }
        outcome.unwrap_or_else(|| {
            note("the cluster serves all partitions: there is nothing to do");
            Ok(())
        })
    }

    /// Fails if the node with this `status` is only cut off from a working cluster. It would found a second one.
    async fn refuse_if_others_serve(&self, status: &ClusterStatus) -> Result<(), Failure> {
        let target = &self.operating.target;
        let credentials = target.credentials()?;
        for node in status.nodes.iter().filter(|node| node.name != status.node) {
            let Ok(client) = target.client_of(vec![node.url.clone()], &credentials) else { continue };
            let Ok(Ok(answer)) = tokio::time::timeout(MISSING_ANSWER_WITHIN, client.full_status()).await else {
                continue;
            };
            if answer.status.name == status.name && answer.status.quorum && answer.status.partitions.total > 0 {
                let why = format!(
                    "nothing was done: the cluster works at {}, and {} is only cut off from it. Check the network and the \
                     firewalls between the nodes",
                    node.url, status.node
                );
                return Err(Failure::Failed(printable(&why).to_string()));
            }
        }
        Ok(())
    }

    /// The next step, once the cluster has finished its own.
    async fn await_step(&mut self) -> Result<Step, Failure> {
        let begun = Instant::now();
        let mut shown = String::new();
        loop {
            match self.next_step().await? {
                Step::Wait(why) if begun.elapsed() < OWN_STEP_TAKES_MAX => {
                    if why != shown {
                        note(&format!("waiting: {}", printable(&why)));
                    }
                    shown = why;
                }
                step => return Ok(step),
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn status(&self) -> Result<FullStatus, Failure> {
        Ok(self.operating.target.client()?.full_status().await?)
    }

    /// The next step. From then on, this command talks to the node whose status has called for it.
    async fn next_step(&mut self) -> Result<Step, Failure> {
        let client = self.operating.target.client()?;
        let step = step_for(&client.full_status().await?);
        let Step::Ask(url) = step else {
            self.operating.target.urls = vec![client.last_url().to_string()];
            return Ok(step);
        };
        self.operating.target.urls = vec![url];
        Ok(match step_for(&self.status().await?) {
            Step::Ask(_) => Step::Refuse("the cluster is being founded: try again in a moment".to_owned()),
            step => step,
        })
    }
}
