//! Two clusters on the same nodes: how `init` and `recover` avoid making them, and how `recover` ends one of them.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use jumpgate_client::client::Client;
use jumpgate_types::api::advice::recovery::{Step, losing_nodes, step_for};
use jumpgate_types::api::{AdminAction, AdminRequest, ClusterStatus, FullStatus, NodeStatus, RivalCluster};

use super::operation::answer_to;
use super::output::{note, printable};
use super::target::Login;
use super::{Failure, Operating, Target};

/// How long a missing node's gateway gets to show that it lives.
const MISSING_ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// How often the status is read while nodes change their cluster.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// A node that is only between two leaders follows the new one within this time.
const ELECTION_ENDS_WITHIN: Duration = Duration::from_secs(1);
/// Nodes that hear each other name their rivals within this time.
const NAMED_WITHIN: Duration = Duration::from_secs(5);
/// The nodes that stay serve within this time after the others have given way, unless they need an operator.
const SERVES_WITHIN: Duration = Duration::from_secs(10);

/// Fails if the node with this `status` is only cut off from a working cluster. It would found a second one.
pub(super) async fn refuse_if_others_serve(
    target: &Target,
    login: &Login,
    status: &ClusterStatus,
) -> Result<(), Failure> {
    let others: Vec<&NodeStatus> = status.nodes.iter().filter(|node| node.name != status.node).collect();
    let answers = join_all(others.iter().map(|node| status_at(target, login, &node.url))).await;
    let serves = |other: &ClusterStatus| other.name == status.name && works(other);
    let Some(nth) = answers.iter().position(|answer| answer.as_ref().is_some_and(|other| serves(&other.status))) else {
        let silent = others.iter().zip(&answers).filter(|(_, answer)| answer.is_none());
        let names: Vec<&str> = silent.map(|(node, _)| node.name.as_str()).collect();
        if !names.is_empty() {
            let names = printable(&names.join(", ")).to_string();
            note(&format!("no gateway of {names} answers here. Make sure that no firewall hides a running cluster"));
        }
        return Ok(());
    };
    let why = format!(
        "nothing was done: the cluster works at {}, and {} is only cut off from it. Check the network and the \
         firewalls between the nodes",
        others[nth].url, status.node
    );
    Err(Failure::Failed(printable(&why).to_string()))
}

/// Fails if another node names several clusters. The node with this `status` may have no data, and then names none.
pub(super) async fn refuse_if_others_name_rivals(
    target: &Target,
    login: &Login,
    status: &ClusterStatus,
) -> Result<(), Failure> {
    let others = status.nodes.iter().filter(|node| node.name != status.node);
    let answers = join_all(others.map(|node| status_at(target, login, &node.url))).await;
    let is_of_this_cluster = |answer: &FullStatus| answer.status.name == status.name;
    let Some(answer) = answers.iter().flatten().find(|answer| is_of_this_cluster(answer) && !answer.rivals.is_empty())
    else {
        return Ok(());
    };
    let why = format!(
        "nothing was done: {} says that {}, with --url {}",
        answer.status.node,
        RivalCluster::describe_all(&answer.rivals),
        url_of(status, &answer.status.node)?
    );
    Err(Failure::Failed(printable(&why).to_string()))
}

/// Whether the node of `client` is in a working cluster, now or once an election is over.
pub(super) async fn works_after_election(client: &Client) -> Result<bool, Failure> {
    Ok(works(&await_status(client, ELECTION_ENDS_WITHIN, |answer| works(&answer.status)).await?.status))
}

/// Whether the node with this `status` is in a founded cluster that has a quorum.
fn works(status: &ClusterStatus) -> bool {
    status.quorum && status.partitions.total > 0
}

/// Fails if the node with this `answer` knows of several clusters. Only `recover` chooses among them.
pub(super) fn refuse_to_choose(answer: &FullStatus) -> Result<(), Failure> {
    if !answer.rivals.iter().any(|rival| rival.has_leader) {
        return Ok(());
    }
    let why = format!("nothing was done: {}", RivalCluster::describe_all(&answer.rivals));
    Err(Failure::Failed(printable(&why).to_string()))
}

/// Prints the clusters that `answer` names, with the keys that each of their nodes holds. The choice depends on those.
pub(super) async fn show_clusters(target: &Target, login: &Login, answer: &FullStatus) {
    note("these nodes are in several clusters:");
    for rival in &answer.rivals {
        let holding = async |name: &String| match keys_of(target, login, &answer.status, name).await {
            None => format!("{name} doesn't answer"),
            // Copies that wait for a cluster aren't counted.
            Some(0) if !rival.has_leader => format!("{name} has its files"),
            Some(keys) => format!("{name} holds {keys} keys"),
        };
        let holdings = join_all(rival.nodes.iter().map(holding)).await;
        note(&printable(&format!("  {}: {}", rival.describe(), holdings.join(", "))));
    }
}

/// The number of keys in all copies of the node `name`, as it says itself.
async fn keys_of(target: &Target, login: &Login, status: &ClusterStatus, name: &str) -> Option<u64> {
    let own = status_at(target, login, &url_of(status, name).ok()?).await?.status;
    own.nodes.iter().find(|node| node.name == name)?.keys
}

/// The status at the gateway of a node that may be gone.
async fn status_at(target: &Target, login: &Login, url: &str) -> Option<FullStatus> {
    let client = target.client_of(vec![url.to_owned()], login).ok()?;
    let answer = tokio::time::timeout(MISSING_ANSWER_WITHIN, client.full_status()).await;
    answer.ok()?.ok()
}

/// Asks the operator for a node of the cluster that stays.
pub(super) fn ask_which_stays(operating: &Operating) -> Result<String, Failure> {
    let answer = if operating.yes { None } else { answer_to("Which stays? Name one of its nodes:") };
    match answer {
        Some(node) if node.is_empty() => Err(Failure::Failed("nothing was done".to_owned())),
        Some(node) => Ok(node),
        None => {
            Err(Failure::Usage("nothing was done: name a node of the cluster that stays with --keep NODE".to_owned()))
        }
    }
}

/// The URL of the node `name`, by the `status` of any node.
pub(super) fn url_of(status: &ClusterStatus, name: &str) -> Result<String, Failure> {
    let node = status.nodes.iter().find(|node| node.name == name);
    node.map(|node| node.url.clone()).ok_or_else(|| {
        let names: Vec<&str> = status.nodes.iter().map(|node| node.name.as_str()).collect();
        Failure::Usage(
            printable(&format!("no node is called {name:?}; configured are {}", names.join(", "))).to_string(),
        )
    })
}

/// Makes the nodes of all other clusters give way to that of the node `keep`. Returns whether there were any. `asked` is
/// the status at the operator's gateway.
pub(super) async fn keep_cluster_of(
    keep: &str,
    asked: FullStatus,
    operating: &Operating,
    has_shown_clusters: bool,
) -> Result<bool, Failure> {
    let (target, login) = (&operating.target, operating.target.credentials()?);
    let kept = target.client_of(vec![url_of(&asked.status, keep)?], &login)?;
    // A node of the cluster that stays knows best: it can tell its own older files from those of a rival.
    let mut answer = await_status(&kept, NAMED_WITHIN, |answer| !answer.rivals.is_empty()).await?;
    let does_kept_know = !answer.rivals.is_empty();
    if !does_kept_know && !asked.rivals.is_empty() {
        // Releases before 0.7.0 name no rivals, and neither does a node without data.
        answer = asked;
        let Some(nth) = answer.rivals.iter().position(|rival| rival.nodes.iter().any(|node| node == keep)) else {
            let why = format!(
                "nothing was done: {keep} is in neither cluster; {}",
                RivalCluster::describe_all(&answer.rivals)
            );
            return Err(Failure::Failed(printable(&why).to_string()));
        };
        answer.rivals.swap(0, nth);
    }
    let losers = losing_nodes(&answer);
    if !losers.is_empty() && !has_shown_clusters {
        show_clusters(target, &login, &answer).await;
    }
    let action = AdminAction::InitForce { without: losers.clone() };
    for (nth, name) in losers.iter().enumerate() {
        let loser = target.client_of(vec![url_of(&answer.status, name)?], &login)?;
        let result = match await_status(&loser, NAMED_WITHIN, |answer| !answer.rivals.is_empty()).await {
            Err(failure) => Err(failure),
            // A first leader gives up the files of all losers at once. The loser's word counts first: the others lose sight of it
            // for a moment whenever it reads its files again.
            Ok(answer) if nth > 0 && does_kept_know && !losing_nodes(&answer).iter().any(|node| node == keep) => {
                let is_still_named = losing_nodes(&kept.full_status().await?).contains(name);
                if is_still_named { Err(Failure::Failed("it knows of no other cluster".to_owned())) } else { Ok(()) }
            }
            Ok(answer) if answer.rivals.is_empty() => Err(Failure::Failed("it knows of no other cluster".to_owned())),
            Ok(_) if nth == 0 => {
                operating.carry_out_by(loser, action.clone(), false).await?;
                Ok(())
            }
            Ok(_) => {
                let request = AdminRequest { action: action.clone(), dry_run: false };
                loser.admin(&request).await.map(|_| ()).map_err(Failure::from)
            }
        };
        if let Err(Failure::Failed(why)) = result {
            let how = "Run this command again. If that node runs an earlier release, or can't be reached: stop it, move the \
                       files out of its folders, and start it again";
            return Err(Failure::Failed(format!("{} has not given up its cluster: {why}. {how}", printable(name))));
        }
        result?;
        if operating.dry_run {
            return Ok(true);
        }
    }
    if !losers.is_empty() {
        await_status(&kept, SERVES_WITHIN, |answer| step_for(answer) == Step::Nothing).await?;
    }
    Ok(!losers.is_empty())
}

/// The first status that meets `condition`, or else the one after the time `most`.
async fn await_status(
    client: &Client,
    most: Duration,
    condition: impl Fn(&FullStatus) -> bool,
) -> Result<FullStatus, Failure> {
    let begun = Instant::now();
    loop {
        let answer = client.full_status().await?;
        if condition(&answer) || begun.elapsed() >= most {
            return Ok(answer);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
