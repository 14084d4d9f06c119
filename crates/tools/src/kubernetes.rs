//! `jumpgate kubernetes`: the jobs of the Helm chart. Two of them change the number of nodes:
//!
//! ```text
//! shrink: end the last `grow` ─▶ remove nodes ─▶ Helm changes cluster.toml and the pods ─▶ grow: restart old pods ─▶ add nodes
//! ```
//!
//! Both jobs look at the pods and the cluster, take one step, and look again. They keep no state, so either may be
//! killed and run again. Neither job founds a cluster or gives up data.
//!
//! | file | has |
//! |---|---|
//! | `api` | the requests to Kubernetes |
//! | `trust` | which certificates of the API server are accepted |
//! | `steps` | decides the next step from the state of the pods |
//! | `secrets` | a third job, which stores the chart's Secrets for Argo CD |
//! | `zone` | runs before a node, and writes down the zone of its machine |
//! | `label` | runs beside a node, and keeps the labels by which a Service leads to a primary |
//! | `following` | what the jobs that look again and again have in common |

mod api;
mod following;
mod label;
mod secrets;
mod steps;
mod trust;
mod zone;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use jumpgate_client::client::Client;
use jumpgate_types::api::{AdminAction, AdminRequest};

use self::api::Api;
use self::following::{LOOK_EVERY, Teller, client_of};
use self::label::Label;
use self::steps::{Pod, Step};
use super::output::note;
use super::{Failure, Target};

/// A pod that doesn't answer within this time is asked again at the next look.
const ANSWERS_WITHIN: Duration = Duration::from_secs(3);
/// The leader answers within this time, whether or not it has decided.
const DECIDES_WITHIN: Duration = Duration::from_secs(15);

/// The arguments of `kubernetes`.
#[derive(Debug, Args)]
#[command(after_help = "\
It runs in a pod, with that pod's service account. The chart starts it, so `helm upgrade --reuse-values --set nodes=5` is all that you type.

Examples:
  jumpgate kubernetes shrink jumpgate --nodes 3 --url http://jumpgate-nodes:7501
  jumpgate kubernetes grow jumpgate --nodes 5 --url http://jumpgate-nodes:7501")]
pub struct Kubernetes {
    #[command(subcommand)]
    job: Job,
}

#[derive(Debug, Subcommand)]
enum Job {
    /// Before a change: move the copies off the pods that will go, and remove their nodes
    #[command(after_help = "\
It first deletes the job NAME-grow, which may still add nodes. It fails if the cluster has no leader for --timeout.

Examples:
  jumpgate kubernetes shrink jumpgate --nodes 3 --url http://jumpgate-nodes:7501")]
    Shrink(Wanted),
    /// After a change: restart the pods that lack a node or a volume, one by one, and add the new nodes
    #[command(after_help = "\
It waits as long as that takes, and says for what.

Examples:
  jumpgate kubernetes grow jumpgate --nodes 5 --url http://jumpgate-nodes:7501")]
    Grow(Wanted),
    /// Before a sync of Argo CD: store the chart's Secrets, but keep the random values that they have
    #[command(after_help = "\
Examples:
  jumpgate kubernetes secrets /run/proposed/secrets.json")]
    Secrets {
        /// The Secrets that the chart proposes
        file: PathBuf,
    },
    /// Before a node starts: write the zone of its machine into the file for the setting `zone_file`
    #[command(after_help = "\
The zone is the machine's label topology.kubernetes.io/zone; without it the file is empty. While Kubernetes doesn't answer, an
existing file stays, and otherwise the command waits.

Examples:
  jumpgate kubernetes zone worker-1 /run/zone/zone")]
    Zone {
        /// The machine, as `kubectl get nodes` names it
        machine: String,
        /// The file to write
        file: PathBuf,
    },
    /// Beside a node: keep its pod out of the primary's Service while another pod is a working primary
    #[command(after_help = "\
It runs until it is stopped, and changes only the labels of its own pod.

Examples:
  jumpgate kubernetes label jumpgate-0 --db 0 --url http://jumpgate-nodes:7501")]
    Label(Label),
}

#[derive(Debug, Args)]
struct Wanted {
    /// The StatefulSet. --url is its headless service
    name: String,
    /// The number of nodes afterwards
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(3..=64))]
    nodes: u8,
    /// Whether the pods have volumes afterwards. If that changes, shrink deletes the StatefulSet without its pods
    #[arg(long, value_name = "true|false", env = "CHART_HAS_VOLUMES")]
    volumes: Option<bool>,
    #[command(flatten)]
    target: Target,
}

impl Kubernetes {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let api = Api::of_this_pod()?;
        match self.job {
            Job::Shrink(wanted) => wanted.shrink(&api).await,
            Job::Grow(wanted) => wanted.follow(&api, steps::grow, Duration::MAX).await,
            Job::Secrets { file } => secrets::store(&api, &file).await,
            Job::Zone { machine, file } => zone::write(&api, &machine, &file).await,
            Job::Label(label) => label.keep(&api).await,
        }
    }
}

impl Wanted {
    async fn shrink(&self, api: &Api) -> Result<(), Failure> {
        while api.delete_job(&format!("{}-grow", self.name)).await? {
            tokio::time::sleep(LOOK_EVERY).await;
        }
        // A change that removes no node has to work without the cluster, because it may be the change that mends the
        // cluster.
        let (nodes, seen) = (usize::from(self.nodes), api.stateful_set(&self.name).await?);
        if seen.replicas <= nodes && seen.pods.iter().all(|pod| pod.ordinal < nodes) {
            note("no pod goes");
        } else {
            self.follow(api, steps::shrink, self.target.timeout).await?;
        }
        // This is the last step, so a hook that fails leaves the StatefulSet.
        if seen.has_claims.zip(self.volumes).is_some_and(|(before, after)| before != after) {
            note("a StatefulSet can't change its volumes, so it is deleted and made again; its pods go on");
            while api.orphan_pods(&self.name).await? {
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
        Ok(())
    }

    /// Takes the steps that `next` names. Fails once none could be taken for `patience`.
    async fn follow(&self, api: &Api, next: fn(usize, &[Pod]) -> Step, patience: Duration) -> Result<(), Failure> {
        let client = self.target.client()?;
        let (mut teller, mut stepped_at) = (Teller::default(), Instant::now());
        loop {
            let text = match self.take_step(api, &client, next).await {
                Ok(Step::Done) => break,
                Ok(step) => {
                    stepped_at = Instant::now();
                    step.to_string()
                }
                Err(Failure::Failed(why)) if stepped_at.elapsed() >= patience => {
                    return Err(Failure::Failed(format!("the pods stay, because their copies can't be moved: {why}")));
                }
                Err(Failure::Failed(why)) => format!("waiting: {why}"),
                Err(failure) => return Err(failure),
            };
            teller.tell(text);
            tokio::time::sleep(LOOK_EVERY).await;
        }
        note(&Step::Done.to_string());
        Ok(())
    }

    /// Returns the step that it has taken, or why it could take none.
    async fn take_step(&self, api: &Api, client: &Client, next: fn(usize, &[Pod]) -> Step) -> Result<Step, Failure> {
        let mut pods = api.stateful_set(&self.name).await?.pods;
        let ask = async |pod: &mut Pod| {
            let client = client_of(client, &pod.name)?.with_timeout(ANSWERS_WITHIN);
            pod.status = client.status().await.map_err(|error| error.to_string());
            Ok::<_, Failure>(())
        };
        join_all(pods.iter_mut().filter(|pod| pod.is_running).map(ask)).await.into_iter().collect::<Result<(), _>>()?;
        let step = next(self.nodes.into(), &pods);
        let (leader, action) = match &step {
            Step::Done => return Ok(step),
            Step::Wait(why) => return Err(Failure::Failed(why.clone())),
            Step::Restart { name, uid } => return api.delete_pod(name, uid).await.map(|()| step.clone()),
            Step::Add { leader, node } => (leader, AdminAction::AddNode { node: node.clone() }),
            Step::Remove { leader, node, .. } => (leader, AdminAction::RemoveNode { node: node.clone() }),
        };
        client_of(client, leader)?
            .with_timeout(DECIDES_WITHIN)
            .admin(&AdminRequest { action, dry_run: false })
            .await
            .map_err(|error| Failure::Failed(error.to_string()))?;
        Ok(step)
    }
}
