//! `jumpgate recover`: finds the operation that lets a cluster go on, and shows its plan and its cost.

use std::time::Duration;

use clap::Args;
use jumpgate_types::api::advice::recovery::{Step, step_for};
use jumpgate_types::api::{AdminAction, FullStatus};

use super::output::{note, printable};
use super::{Failure, Operating};

/// A founding without some nodes has two steps: leaving them out, and accepting what the other nodes' files lack.
const STEPS_MAX: usize = 2;
/// The time in which all founders hear what the first leader waits for.
const SPREADS_WITHIN: Duration = Duration::from_millis(500);

/// The arguments of `recover`.
#[derive(Debug, Args)]
#[command(after_help = "\
For a cluster that doesn't go on by itself, because nodes or their data are gone for good. First start all nodes that
can be started. This command then chooses among `init --force`, `unsafe-recover` and `accept-loss`, shows what that
costs, and asks. It asks twice if the cost is known only after the missing nodes are left out.

Danger: if a missing node is only cut off, it may go on with others. Then there are two clusters.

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
        let mut failed: Option<Failure> = None;
        for _ in 0..STEPS_MAX {
            let (action, url) = match self.next_step().await? {
                Step::Do(action, url) => (action, url),
                _ if failed.is_some() => break,
                Step::Refuse(why) => return Err(Failure::Failed(printable(&why).to_string())),
                Step::Nothing | Step::Ask(_) => {
                    note("the cluster serves all partitions: there is nothing to do");
                    return Ok(());
                }
            };
            self.operating.target.urls = url.map_or(self.operating.target.urls, |url| vec![url]);
            let was_founding = self.status().await?.status.cluster_id.is_empty();
            let is_for_one_node = action != AdminAction::AcceptLoss;
            let Err(failure) = self.operating.carry_out(action, is_for_one_node).await else { return Ok(()) };
            // The first step has done its part if the nodes have agreed on a cluster, which now waits because of its files.
            tokio::time::sleep(SPREADS_WITHIN).await;
            if !was_founding || self.status().await?.status.cluster_id.is_empty() {
                return Err(failure);
            }
            failed = Some(failure);
        }
        failed.map_or(Ok(()), Err)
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
