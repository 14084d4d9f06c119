//! `jumpgate node`, `transfer`, `init`, `unsafe-recover` and `accept-loss`.

use std::time::Duration;

use clap::{Args, Subcommand};
use jumpgate_types::api::AdminAction;

use super::moving::{self, Change};
use super::{Failure, Operating, rivals};

/// How long `init` waits for the status that names the other gateways.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// The arguments of `node`.
#[derive(Debug, Args)]
#[command(after_help = "\
The names are those in cluster.toml. Each command shows its plan, asks, and reports what it did. The copies move afterwards:
`jumpgate status` shows the progress, and --wait waits for the end.

Examples:
  jumpgate node drain n2             move its copies to other nodes; it keeps its vote
  jumpgate node remove n2            move its copies, then remove its vote
  jumpgate node add n2               give it copies and a vote
  jumpgate plan --remove n2          how much that would move")]
pub struct Node {
    /// The operation.
    #[command(subcommand)]
    pub command: NodeCommand,
}

/// The operations on a node.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Give a node its copies and its vote
    #[command(after_help = "\
The node must run and be in cluster.toml. It gets its vote first, then its copies.

Examples:
  jumpgate node add n4
  jumpgate node add n4 --dry-run     only show the plan")]
    Add(OneNode),
    /// Move a node's copies to other nodes, then remove its vote
    #[command(after_help = "\
For a node that goes for good. Enough other nodes must be up to hold its copies. Stop the node once it has left; --wait
waits for that.

Examples:
  jumpgate node remove n4
  jumpgate node remove n4 --wait
  jumpgate node remove n4 --yes --json")]
    Remove(OneNode),
    /// Move a node's copies to other nodes; it keeps its vote
    #[command(after_help = "\
For a node that stops for longer than a restart takes. No value misses a copy meanwhile. `jumpgate node add` gives the
copies back.

Examples:
  jumpgate node drain n2
  jumpgate node drain n2 --yes --wait    don't ask, and wait until the node can be stopped")]
    Drain(OneNode),
}

/// The node, and the options of the operation.
#[derive(Clone, Debug, Args)]
pub struct OneNode {
    /// The node's name in cluster.toml
    #[arg(value_name = "NODE")]
    pub node: String,
    /// Also wait until the copies have moved
    #[arg(long, conflicts_with = "dry_run")]
    pub wait: bool,
    /// The common options.
    #[command(flatten)]
    pub operating: Operating,
}

impl Node {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (change, OneNode { node, wait, operating }) = match self.command {
            NodeCommand::Add(one) => (Change::Add, one),
            NodeCommand::Remove(one) => (Change::Remove, one),
            NodeCommand::Drain(one) => (Change::Drain, one),
        };
        let name = node.clone();
        let action = match change {
            Change::Add => AdminAction::AddNode { node },
            Change::Remove => AdminAction::RemoveNode { node },
            Change::Drain => AdminAction::Drain { node },
        };
        // Ask the node that decided: another gateway may belong to a node outside of the cluster.
        let client = operating.carry_out(action, false).await?;
        if wait { moving::wait(&client, &name, change).await } else { Ok(()) }
    }
}

/// The arguments of `transfer`.
#[derive(Debug, Args)]
#[command(after_help = "\
This takes a few milliseconds, because no election has to wait. A node that is told to stop (SIGTERM) does it by itself.

Examples:
  jumpgate transfer                  to the node with the most complete log
  jumpgate transfer --to n3 --yes")]
pub struct Transfer {
    /// The new leader; by default the node with the most complete log
    #[arg(long, value_name = "NODE")]
    pub to: Option<String>,
    /// The common options.
    #[command(flatten)]
    pub operating: Operating,
}

impl Transfer {
    pub(super) async fn run(self) -> Result<(), Failure> {
        self.operating.carry_out(AdminAction::Transfer { to: self.to }, false).await.map(|_| ())
    }
}

/// The arguments of `init`.
#[derive(Debug, Args)]
#[command(after_help = "\
You don't need this if all nodes of cluster.toml are up: the cluster then founds itself. If some will never come,
`init --force` founds it without the nodes in --without. All others must be up. The node at --url does it.

If the cluster waits for kept data, this gives up what only the named nodes have kept. The plan shows the cost.

Danger: if a named node is only cut off, it may belong to a running cluster with its own values. Then there are two
clusters. The command first asks the other nodes' gateways, and refuses if the cluster works at one of them.

Examples:
  jumpgate init --force --without n3 --url http://127.0.0.1:7501
  jumpgate init --force --without n4,n5 --dry-run --url http://127.0.0.1:7501")]
pub struct Init {
    /// Confirm that the named nodes are gone for good
    #[arg(long)]
    pub force: bool,
    /// Nodes that will never come, separated by commas
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub without: Vec<String>,
    /// The common options.
    #[command(flatten)]
    pub operating: Operating,
}

impl Init {
    pub(super) async fn run(self) -> Result<(), Failure> {
        if !self.force {
            return Err(Failure::Usage(
                "a cluster founds itself once every configured node is up, so `init` is only for missing nodes that are \
                 gone for good. If one of them lives on elsewhere, there will be two clusters, each with values that \
                 the other doesn't know. To confirm: jumpgate init --force --without NODE[,NODE]"
                    .to_owned(),
            ));
        }
        if self.without.iter().all(|name| name.trim().is_empty()) {
            let message = "name the nodes that are gone for good: jumpgate init --force --without NODE[,NODE]; with all \
                           nodes up, the cluster founds itself";
            return Err(Failure::Usage(message.to_owned()));
        }
        let target = &self.operating.target;
        // The credentials may come from a pipe, so they are read once.
        let login = target.credentials()?;
        let client = target.client_of(target.gateways(), &login)?;
        // Without a status the request goes ahead, and fails or succeeds for its own reasons.
        if let Ok(answer) = client.clone().with_timeout(target.timeout.min(STATUS_TIMEOUT)).full_status().await {
            rivals::refuse_to_choose(&answer)?;
            // A node of a founded cluster refuses by itself.
            if answer.status.partitions.total == 0 {
                rivals::refuse_if_others_serve(target, &login, &answer.status).await?;
            }
        }
        self.operating.carry_out_by(client, AdminAction::InitForce { without: self.without }, true).await.map(|_| ())
    }
}

/// The arguments of `unsafe-recover`.
#[derive(Debug, Args)]
#[command(after_help = "\
For the loss of a majority of the nodes that doesn't come back. The survivors that the node at --url sees continue without
the others, as a new generation of the cluster. The report shows the state of each partition:

  CLEAN   a survivor was in sync: no acknowledged write is missing
  LOSSY   the surviving copy is outdated, or may be: acknowledged writes may be missing
  LOST    nothing survives

If the lost nodes were a majority, they may have gone on while the survivors were cut off. Then nothing counts as CLEAN, and
the report says until when the survivors were in sync.

A lost node that returns afterwards joins empty, and what only it had is gone. So if it can return, wait for it. If the lost
nodes have kept serving, both sides keep their data until `jumpgate recover --keep` names the one that stays.

Examples:
  jumpgate unsafe-recover --dry-run --url http://127.0.0.1:7401      show the plan
  jumpgate unsafe-recover --url http://127.0.0.1:7401
  jumpgate unsafe-recover --yes --json | jq .recovered.lost")]
pub struct UnsafeRecover {
    /// The common options.
    #[command(flatten)]
    pub operating: Operating,
}

impl UnsafeRecover {
    pub(super) async fn run(self) -> Result<(), Failure> {
        self.operating.carry_out(AdminAction::UnsafeRecover, true).await.map(|_| ())
    }
}

/// The arguments of `accept-loss`.
#[derive(Debug, Args)]
#[command(after_help = "\
If every copy of a partition is gone, the cluster refuses reads and writes of its keys, so that no client takes them for
keys that never existed. This command makes the partition usable again, without values. Then you can import a backup
or an export.

With journals, each partition without a primary continues with the best copy that a running node has, even if its last
holders are only silent.

If the cluster waits because its kept data may lack writes, this founds it with that data. The plan shows the cost.

Examples:
  jumpgate accept-loss --dry-run     how many partitions are lost
  jumpgate accept-loss
  jumpgate import export.ndjson --merge       restore what an export has of them")]
pub struct AcceptLoss {
    /// The common options.
    #[command(flatten)]
    pub operating: Operating,
}

impl AcceptLoss {
    pub(super) async fn run(self) -> Result<(), Failure> {
        self.operating.carry_out(AdminAction::AcceptLoss, false).await.map(|_| ())
    }
}
