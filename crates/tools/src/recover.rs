//! `jumpgate recover`: finds the operation that lets a cluster go on, and shows its plan and its cost.
//!
//! | the cluster | operation |
//! |---|---|
//! | isn't founded, and waits for nodes or their files | `init --force --without` those nodes |
//! | isn't founded, and its files may lack writes | `accept-loss` |
//! | has lost its majority, and some nodes have restarted with journals | `init --force` at one of them; the survivors follow |
//! | has lost its majority otherwise | `unsafe-recover` |
//! | runs, and has lost partitions | `accept-loss`, unless a journal still has them |

use std::time::Duration;

use clap::Args;
use jumpgate_types::api::advice::has_restarted;
use jumpgate_types::api::{AdminAction, FullStatus, Role};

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

/// What one node's status calls for.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Nothing: the cluster serves all partitions.
    Nothing,
    /// The node at this URL knows more.
    Ask(String),
    /// This operation, at the node with this URL, or else at the node that was asked.
    Do(AdminAction, Option<String>),
    /// No operation helps, for this reason.
    Refuse(String),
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

fn step_for(FullStatus { status, kept, journal, .. }: &FullStatus) -> Step {
    let without = |names: Vec<String>| AdminAction::InitForce { without: names };
    if status.partitions.total == 0 {
        let member = status.nodes.iter().find(|node| node.role == Role::Follower && status.cluster_id.is_empty());
        return match (member, &kept.waiting) {
            (Some(member), _) => Step::Ask(member.url.clone()),
            (None, None) => Step::Refuse("the cluster is being founded: try again in a moment".to_owned()),
            (None, Some(_)) if kept.waits_for.is_empty() => Step::Do(AdminAction::AcceptLoss, None),
            (None, Some(_)) => Step::Do(without(kept.waits_for.clone()), None),
        };
    } else if !status.quorum {
        let silent = status.nodes.iter().filter(|node| node.role == Role::Dead).map(|node| node.name.clone());
        let silent: Vec<String> = silent.collect();
        return match status.nodes.iter().find(|node| has_restarted(node)) {
            Some(node) if !journal.nodes.is_empty() && !silent.is_empty() => {
                Step::Do(without(silent), Some(node.url.clone()))
            }
            _ => Step::Do(AdminAction::UnsafeRecover, None),
        };
    }
    match journal.nodes.iter().find(|node| node.lost_partitions > 0) {
        _ if status.partitions.lost == 0 => Step::Nothing,
        Some(holder) => Step::Refuse(format!(
            "the journal of {} still has {} of the lost partitions. To get them back, stop all nodes and start them again. To \
             give them up: jumpgate accept-loss",
            holder.node, holder.lost_partitions
        )),
        None => Step::Do(AdminAction::AcceptLoss, None),
    }
}
