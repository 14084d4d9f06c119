//! `jumpgate recover`: finds the operation that lets a cluster go on, and shows its plan and its cost.

use std::time::{Duration, Instant};

use clap::Args;
use jumpgate_types::api::advice::recovery::{Step, step_for};
use jumpgate_types::api::{AdminAction, FullStatus};

use super::output::{note, printable};
use super::{Failure, Operating, rivals};

/// The steps are: leaving nodes out, accepting what the other nodes' files lack, and giving up the last holders.
const STEPS_MAX: usize = 3;
/// How often the status is read while the cluster takes a step of its own.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long such a step may take. A node reads many gigabytes of its journal in this time.
const OWN_STEP_TAKES_MAX: Duration = Duration::from_secs(300);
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

If there are two clusters already, the command asks which stays. The nodes of the other one join it, empty.

Examples:
  jumpgate recover --dry-run --url http://127.0.0.1:7501      show the plan
  jumpgate recover --url http://127.0.0.1:7501
  jumpgate recover --keep n1 --yes                            of two clusters, that of n1 stays")]
pub struct Recover {
    /// If there are several clusters: a node of the one that stays
    #[arg(long, value_name = "NODE")]
    pub keep: Option<String>,
    /// The common options.
    #[command(flatten)]
    pub operating: Operating,
}

impl Recover {
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        let has_chosen = self.maybe_choose_cluster().await?;
        // `--json` prints one report.
        if has_chosen && (self.operating.dry_run || self.operating.json) {
            return Ok(());
        }
        let mut outcome = None;
        let mut taken = 0;
        loop {
            let is_done = matches!(outcome, Some(Ok(())));
            let (action, url) = match self.await_step().await? {
                // The plan may well set the files of the named node aside.
                Step::Do(..) if self.keep.is_some() && !has_chosen => {
                    let why = "nothing was done: the nodes name no second cluster, so --keep can't be obeyed. See the plan \
                               with `jumpgate recover --dry-run`. If it would set the wrong files aside, name the nodes \
                               with the unwanted ones: jumpgate init --force --without NODE[,NODE]";
                    return Err(Failure::Failed(why.to_owned()));
                }
                // A step that has worked can leave only partitions without a primary.
                Step::Do(action, url) if taken < STEPS_MAX && (!is_done || action == AdminAction::AcceptLoss) => {
                    (action, url)
                }
                Step::Choose => {
                    let why = "the nodes are in several clusters now: run this command again";
                    return Err(Failure::Failed(why.to_owned()));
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
                let target = &self.operating.target;
                let refusal = rivals::refuse_if_others_serve(target, &target.credentials()?, &before.status).await;
                // During an election, a node's status looks as if the majority were lost.
                if rivals::works_after_election(&target.client()?).await? {
                    continue;
                }
                refusal?;
                // A founding that waits proposes to leave one side out. That choice is the operator's.
                if !has_chosen && before.status.partitions.total == 0 {
                    rivals::refuse_if_others_name_rivals(target, &target.credentials()?, &before.status).await?;
                }
            }
            let result = self.operating.carry_out(action, is_for_one_node).await.map(|_| ());
            let result = if is_done { result.map_err(after_first_step) } else { result };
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
            taken += 1;
        }
        outcome.unwrap_or_else(|| {
            if !has_chosen {
                note("the cluster serves all partitions: there is nothing to do");
            }
            Ok(())
        })
    }

    /// Ends all clusters but the one that the operator names, and talks to that from then on. Returns whether there were
    /// any.
    async fn maybe_choose_cluster(&mut self) -> Result<bool, Failure> {
        let name = match self.keep.clone() {
            Some(name) => name,
            None if self.await_step().await? == Step::Choose => {
                let target = &self.operating.target;
                rivals::show_clusters(target, &target.credentials()?, &self.status().await?).await;
                rivals::ask_which_stays(&self.operating)?
            }
            None => return Ok(false),
        };
        let asked = self.status().await?;
        let url = rivals::url_of(&asked.status, &name)?;
        let has_chosen = rivals::keep_cluster_of(&name, asked, &self.operating, self.keep.is_none()).await?;
        self.operating.target.urls = vec![url];
        Ok(has_chosen)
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

/// The failure of a later step. Its "nothing was done" must not seem to cover the first one.
fn after_first_step(failure: Failure) -> Failure {
    let explain = |why| format!("the first step is done, and some partitions still wait. In the next step, {why}");
    match failure {
        Failure::Failed(why) => Failure::Failed(explain(why)),
        Failure::Usage(why) => Failure::Usage(explain(why)),
        other => other,
    }
}
