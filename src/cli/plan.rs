//! `jumpgate plan`: computes what a change of nodes, zones or primaries would move, from one node's status. It changes nothing.

mod shares;

use std::path::PathBuf;
use std::sync::Arc;

use clap::{ArgGroup, Args};
use indicatif::BinaryBytes;
use jumpgate_core::placement::{self, KeyPlaces, Layout, PlacementMap, Zones};
use jumpgate_tools::{Output, Reload, Tool as _, memory_limits_by_node, note, printable};
use jumpgate_types::api::{ClusterStatus, Database, DatabaseStatus, FullStatus, NodeStatus, Role};
use jumpgate_types::base::{Options, Slot, SlotSet, limits};
use serde::Serialize;

use self::shares::Shares;
use super::{Failure, Target, serve};
use crate::config::Config;

/// The arguments of `plan`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).args(["add", "remove", "config"]), after_help = "\
The nodes, their zones, the chosen primaries and the number of copies alone decide where a value belongs. So the result of a
change can be computed before it is made. Sizes are estimated from the memory that the nodes' tables take. A warning
names each running node whose present limit of memory is too low for its copies afterwards.
A name that isn't in cluster.toml counts as a new
node at its end. A node without a vote and without copies doesn't count as a member.

Examples:
  jumpgate plan --add n4
  jumpgate plan --remove n2
  jumpgate plan --add n6 --replicas 4       with another number of copies afterwards
  jumpgate plan --add n7 --zone b
  jumpgate plan --config new.toml           with the zones and primaries of that file
  jumpgate plan --remove n2 --json | jq .bytes")]
pub struct Plan {
    /// Add this node
    #[arg(long, value_name = "NODE")]
    pub add: Option<String>,
    /// Remove this node
    #[arg(long, value_name = "NODE")]
    pub remove: Option<String>,
    /// Take the zones and chosen primaries of this cluster.toml
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The zone of the added node, if the nodes' files don't have it yet
    #[arg(long, value_name = "ZONE", requires = "add", conflicts_with_all = ["remove", "config"])]
    pub zone: Option<String>,
    /// Number of copies of each value afterwards; by default as the cluster would choose it
    #[arg(long, value_name = "R", value_parser = clap::value_parser!(u8).range(1..=limits::NODES_MAX as i64))]
    pub replicas: Option<u8>,
    /// Print it as JSON
    #[arg(long)]
    pub json: bool,
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

impl Plan {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let file = self.config.as_deref().map(serve::read).transpose()?;
        let client = self.target.client()?;
        let answer = client.full_status().await?;
        let mut planned = self.planned(&answer, file.as_ref())?;
        planned.warnings = planned.shares.warnings(&memory_limits_by_node(&client, &answer.status).await);
        let mut output = Output::new();
        if self.json {
            output.line(serde_json::to_string_pretty(&planned).expect("a plan has a JSON form"))?;
        } else {
            output.line(planned.for_people())?;
        }
        output.flush()
    }

    fn planned(&self, answer: &FullStatus, file: Option<&Config>) -> Result<Planned, Failure> {
        let status = &answer.status;
        let partitions = u16::try_from(status.partitions.total).unwrap_or(u16::MAX);
        if partitions == 0 {
            return Err(Failure::Failed("there is no cluster yet, so there is nothing to move".to_owned()));
        }
        if usize::from(partitions) > limits::PARTITIONS_MAX || status.nodes.len() > limits::NODES_MAX {
            return Err(Failure::Failed("the cluster is larger than this program knows any to be".to_owned()));
        }
        let mut names: Vec<String> = status.nodes.iter().map(|node| node.name.clone()).collect();
        let before = members(status);
        let (replicas, layout) = (status.replicas.max(1), Arc::new(layout_in_force(answer, &names)));
        let old = PlacementMap::with_layout(partitions, before, replicas, &layout);
        if let Some(file) = file {
            let (replicas_after, layout) = (self.replicas.unwrap_or(replicas), layout_of_file(file, &names, &layout)?);
            let new = PlacementMap::with_layout(partitions, before, replicas_after, &Arc::new(layout));
            let change = Change { old, new, before, after: before, replicas, replicas_after };
            return Ok(change.planned(answer, &names, "layout", ""));
        }
        let (name, is_added) = match (&self.add, &self.remove) {
            (Some(name), _) => (name, true),
            (None, Some(name)) => (name, false),
            (None, None) => return Err(Failure::Usage("say which node: --add NODE or --remove NODE".to_owned())),
        };
        let found = names.iter().position(|known| known == name).map(|index| Slot(index as u8));
        let slot = match found {
            Some(slot) => slot,
            None if !is_added => {
                let known = names.join(", ");
                return Err(Failure::Usage(format!("no node is called {name}; configured are {known}")));
            }
            None if names.len() == limits::NODES_MAX => {
                return Err(Failure::Usage(format!("a cluster has at most {} nodes", limits::NODES_MAX)));
            }
            None => {
                names.push(name.clone());
                Slot((names.len() - 1) as u8)
            }
        };
        // A dead node without a vote holds nothing, but the number of copies may follow its removal.
        let is_dead_member =
            status.nodes.get(slot.index()).is_some_and(|node| node.role == Role::Dead && belongs(node));
        if before.contains(slot) == is_added && (is_added || !is_dead_member) {
            let how = if is_added { "holds its share of the copies already" } else { "holds no copies" };
            return Err(Failure::Usage(format!("{name} {how}")));
        }
        let after = if is_added { before.with(slot) } else { before.without(slot) };
        if after.is_empty() {
            return Err(Failure::Usage(format!("{name} is the only node that holds copies")));
        }
        let replicas_after = self.replicas.unwrap_or_else(|| replicas_after(status, slot, is_added));
        let layout = if is_added { Arc::new(self.with_added(&layout, slot, name)?) } else { layout };
        let new = PlacementMap::with_layout(partitions, after, replicas_after, &layout);
        let change = Change { old, new, before, after, replicas, replicas_after };
        Ok(change.planned(answer, &names, if is_added { "add" } else { "remove" }, name))
    }

    /// `layout` with the zone of the added node `name`.
    fn with_added(&self, layout: &Layout, slot: Slot, name: &str) -> Result<Layout, Failure> {
        let zones = &layout.zones;
        let zone = match self.zone.as_deref().or(zones.of(slot)) {
            None if zones.is_empty() => return Ok(layout.clone()),
            Some(_) if zones.is_empty() => return Err(Failure::Usage("the cluster has no zones".to_owned())),
            None => return Err(Failure::Usage(format!("the cluster has zones: name that of {name} with --zone"))),
            Some(zone) => zone,
        };
        let others = zones.slots().without(slot).iter().filter_map(|other| Some((other, zones.of(other)?)));
        Ok(Layout { zones: others.chain([(slot, zone)]).collect(), ..layout.clone() })
    }
}

/// Runs `reload`, and then warns of each node that lacks the memory for the copies that the zones give it.
pub(super) async fn reload_and_check_zones(reload: Reload) -> Result<(), Failure> {
    let client = reload.target.client()?;
    // Sizes can't be estimated well once copies move.
    let before = client.full_status().await.ok();
    let result = reload.execute().await;
    let Some(before) = before else { return result };
    let Ok(after) = client.full_status().await else { return result };
    if let Some(shares) = shares_in_zones(&before, &after) {
        for warning in shares.warnings(&memory_limits_by_node(&client, &after.status).await) {
            note(&format!("WARNING: with these zones, {}", printable(&warning)));
        }
    }
    result
}

/// What each node has to hold of the data in `before`, with the zones in `after`; `None` without zones or sizes.
fn shares_in_zones(before: &FullStatus, after: &FullStatus) -> Option<Shares> {
    let status = &after.status;
    let partitions = u16::try_from(status.partitions.total).ok()?;
    if !(1..=limits::PARTITIONS_MAX).contains(&usize::from(partitions)) || status.nodes.len() > limits::NODES_MAX {
        return None;
    }
    let names: Vec<String> = status.nodes.iter().map(|node| node.name.clone()).collect();
    let layout = Arc::new(layout_in_force(after, &names));
    if layout.zones.is_empty() {
        return None;
    }
    let map = PlacementMap::with_layout(partitions, members(status), status.replicas.max(1), &layout);
    Some(Shares::of(&map, &partition_sizes(before, partitions)?, &names))
}

/// The slots of the nodes that hold copies, or will soon.
fn members(status: &ClusterStatus) -> SlotSet {
    let slots = (0_u8..).map(Slot).zip(&status.nodes);
    slots.filter(|(_, node)| is_member(node)).map(|(slot, _)| slot).collect()
}

/// The layout in `answer`. `names` are the nodes' names by slot.
fn layout_in_force(answer: &FullStatus, names: &[String]) -> Layout {
    let Some(status) = &answer.layout else { return Layout::default() };
    let zone_of =
        |name: &String| status.zones.iter().find(|zone| zone.nodes.contains(name)).map(|zone| zone.name.as_str());
    let zones: Zones = (0..).map(Slot).zip(names).filter_map(|(slot, name)| Some((slot, zone_of(name)?))).collect();
    let primaries = std::array::from_fn(|db| {
        let chosen = status.primaries.iter().find(|chosen| usize::from(chosen.db) == db)?;
        names.iter().position(|name| *name == chosen.node).map(|slot| Slot(slot as u8))
    });
    Layout { zones, primaries }
}

/// The layout that `file` would put in force. With `zone_file`, only the nodes know their zones, which then stay.
fn layout_of_file(file: &Config, names: &[String], in_force: &Layout) -> Result<Layout, Failure> {
    if !file.nodes.iter().map(|node| &node.id).take(names.len()).eq(names) {
        return Err(Failure::Usage(format!(
            "the file must begin with the cluster's nodes, in their order: {}",
            names.join(", ")
        )));
    }
    let layout = file.layout();
    Ok(if file.cluster.zone_file.is_some() { Layout { zones: in_force.zones.clone(), ..layout } } else { layout })
}

/// The number of copies after the change, if `--replicas` isn't given. With `replicas = "auto"` it follows the number
/// of nodes.
fn replicas_after(status: &ClusterStatus, slot: Slot, is_added: bool) -> u8 {
    if !status.replicas_auto {
        return status.replicas.max(1);
    }
    let others = (0_u8..).map(Slot).zip(&status.nodes).filter(|(other, node)| *other != slot && belongs(node)).count();
    Options::replicas_auto(others + usize::from(is_added))
}

/// Whether a node belongs to the cluster. A drained or a dead one does, because it may come back at any time.
fn belongs(node: &NodeStatus) -> bool {
    is_member(node) || node.draining || node.role == Role::Dead && !node.outside
}

/// Whether a node holds copies or will soon, according to the status. A drained node or one outside of the cluster doesn't,
/// and neither does one that was dead for long enough to lose its vote.
fn is_member(node: &NodeStatus) -> bool {
    !node.draining && (node.voter || node.in_sync > 0 || node.learning > 0)
}

/// A change of nodes or of the layout.
struct Change {
    old: PlacementMap,
    new: PlacementMap,
    before: SlotSet,
    after: SlotSet,
    replicas: u8,
    replicas_after: u8,
}

impl Change {
    fn planned(&self, answer: &FullStatus, names: &[String], action: &'static str, name: &str) -> Planned {
        let (plan, partitions) = (placement::Plan::between(&self.old, &self.new), self.old.partitions());
        let copy_bytes = estimated_copy_bytes(answer);
        let sizes = partition_sizes(answer, partitions);
        let moved_database = |(database, status): (Database, &DatabaseStatus)| {
            let [before, after] = [&self.old, &self.new].map(|map| {
                let owners = map.owners(KeyPlaces::of_database(database, partitions));
                Vec::from_iter(owners.iter().filter_map(|slot| names.get(slot.index()).cloned()))
            });
            (before != after).then_some(MovedDatabase { db: status.db, bytes: status.bytes, before, after })
        };
        let named = |set: SlotSet| set.iter().filter_map(|slot| names.get(slot.index()).cloned()).collect();
        let to = self.after.iter().filter_map(|slot| {
            let copies = plan.moves.iter().filter(|a_move| a_move.to == slot).count();
            let node = names.get(slot.index())?.clone();
            let bytes = sizes.as_ref().map(|sizes| plan.bytes_to(slot, sizes));
            (copies > 0).then_some(Receiver { node, copies, bytes })
        });
        let mut moved: Vec<u16> = plan.moves.iter().map(|a_move| a_move.partition.0).collect();
        moved.dedup();
        Planned {
            action,
            node: name.to_owned(),
            nodes_before: named(self.before),
            nodes_after: named(self.after),
            replicas_before: self.replicas,
            replicas_after: self.replicas_after,
            partitions,
            partitions_moved: moved.len(),
            copies_moved: plan.moves.len(),
            copies_dropped: plan.drops.len(),
            primaries_moved: plan.primaries_moved,
            bytes: sizes.as_ref().map(|sizes| plan.bytes(sizes)),
            bytes_per_copy_estimated: copy_bytes,
            to: to.collect(),
            databases: databases(answer).filter_map(moved_database).collect(),
            shares: sizes.as_ref().map(|sizes| Shares::of(&self.new, sizes, names)).unwrap_or_default(),
            warnings: Vec::new(),
        }
    }
}

/// The databases that have keys.
fn databases(answer: &FullStatus) -> impl Iterator<Item = (Database, &DatabaseStatus)> {
    answer.databases.iter().filter_map(|status| Some((Database::new(status.db)?, status)))
}

/// The estimated size of one copy of each of the `partitions`; `None` if no node reports its memory.
fn partition_sizes(answer: &FullStatus, partitions: u16) -> Option<Vec<u64>> {
    let mut sizes = vec![estimated_copy_bytes(answer)?; usize::from(partitions)];
    for (database, DatabaseStatus { bytes, .. }) in databases(answer) {
        let size = &mut sizes[KeyPlaces::of_database(database, partitions).index()];
        *size = size.saturating_add(*bytes);
    }
    Some(sizes)
}

/// The average size of one copy of a partition: the memory of the living nodes' tables without the databases, divided by
/// their copies. None if no node reports it.
fn estimated_copy_bytes(answer: &FullStatus) -> Option<u64> {
    let living = answer.status.nodes.iter().filter(|node| node.role != Role::Dead && !node.outside);
    // The copies that wait for a node's memory are empty.
    let copies = |node: &NodeStatus| node.in_sync + if node.short_of_memory { 0 } else { node.learning };
    let telling = living.filter_map(|node| Some((node.memory_bytes?, u64::from(copies(node)))));
    let (bytes, copies) = telling.fold((0_u64, 0_u64), |(bytes, copies), (its_bytes, its_copies)| {
        (bytes.saturating_add(its_bytes), copies + its_copies)
    });
    let in_databases =
        answer.databases.iter().map(|database| database.bytes.saturating_mul(database.in_sync.len() as u64));
    in_databases.fold(bytes, u64::saturating_sub).checked_div(copies)
}

/// The result of a change. Its JSON form is the output of `--json`.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Planned {
    action: &'static str,
    node: String,
    nodes_before: Vec<String>,
    nodes_after: Vec<String>,
    replicas_before: u8,
    replicas_after: u8,
    /// The number of partitions.
    partitions: u16,
    /// Partitions of which another node gets a copy.
    partitions_moved: usize,
    copies_moved: usize,
    /// Copies that are dropped and not replaced.
    copies_dropped: usize,
    primaries_moved: usize,
    /// Bytes to send; null if no node reports its memory.
    bytes: Option<u64>,
    bytes_per_copy_estimated: Option<u64>,
    /// The nodes that get copies, and how many.
    to: Vec<Receiver>,
    /// The databases with keys that get other owners.
    databases: Vec<MovedDatabase>,
    #[serde(skip)]
    shares: Shares,
    /// A sentence for each node that may lack the memory for its copies afterwards.
    warnings: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct MovedDatabase {
    db: u8,
    bytes: u64,
    /// Its owners, the primary first.
    before: Vec<String>,
    after: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Receiver {
    node: String,
    copies: usize,
    bytes: Option<u64>,
}

impl Planned {
    fn for_people(&self) -> String {
        let about = |bytes: Option<u64>| match bytes {
            Some(bytes) => format!("about {}", BinaryBytes(bytes)),
            None => "of unknown size".to_owned(),
        };
        let share = |part: usize| 100.0 * part as f64 / f64::from(self.partitions);
        let listed = |names: &[String]| printable(&names.join(", ")).into_owned();
        let change = match self.action {
            "add" => format!("adding {}", printable(&self.node)),
            "remove" => format!("removing {}", printable(&self.node)),
            _ => "taking the file's zones and primaries".to_owned(),
        };
        let mut text = format!(
            "{change}: {} copies on {}, then {} copies on {}\n",
            self.replicas_before,
            listed(&self.nodes_before),
            self.replicas_after,
            listed(&self.nodes_after),
        );
        if usize::from(self.replicas_after) > self.nodes_after.len() {
            text += &format!("  only {} nodes are left, so there are only so many copies\n", self.nodes_after.len());
        }
        text += &format!(
            "  {} of {} partitions move: {} copies, {}\n",
            self.partitions_moved,
            self.partitions,
            self.copies_moved,
            about(self.bytes)
        );
        for Receiver { node, copies, bytes } in &self.to {
            text += &format!("    to {}: {copies} copies, {}\n", printable(node), about(*bytes));
        }
        if self.copies_dropped > 0 {
            text += &format!("  {} copies are dropped\n", self.copies_dropped);
        }
        text += &format!("  {} primaries move ({:.1} %)\n", self.primaries_moved, share(self.primaries_moved));
        for MovedDatabase { db, bytes, before, after } in &self.databases {
            let (bytes, before, after) = (BinaryBytes(*bytes), listed(before), listed(after));
            text += &format!("  database {db} ({bytes}) moves from {before} to {after}; the first is its primary\n");
        }
        text += &match self.bytes_per_copy_estimated {
            Some(bytes) => format!(
                "sizes are estimated: the nodes' tables take {} a copy of a partition on average, beside the databases",
                BinaryBytes(bytes)
            ),
            None => "sizes are unknown: no node says how much memory its tables take".to_owned(),
        };
        for warning in &self.warnings {
            text += &format!("\nWARNING: {}", printable(warning));
        }
        text
    }
}

#[cfg(test)]
mod tests;
