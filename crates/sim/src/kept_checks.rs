//! Checks of the rules of kept data, whenever a file is deleted or a cluster is founded.
//!
//! The checks follow *markers*: keys that are written once and never changed. So a table has a marker or lacks it,
//! whatever cluster it belongs to, and the checks don't depend on the nodes' own logic. From level 3 on, some markers
//! are lists with rows, and a table has such a marker only if it has all its rows.
//!
//! | rule | check |
//! |---|---|
//! | a file is deleted only when its data is on `min_copies` nodes | that many processes of the cluster have had each marker of the file |
//! | no cluster is founded with less than the files hold | the cluster has every marker that is in a file, unless an operator has agreed |
//! | a partition that is reported as complete lacks nothing | a partition that is neither lossy nor lost has every acknowledged marker |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jumpgate_core::keep::{FileName, Reader};
use jumpgate_core::node::{Node, Submitted, View};
use jumpgate_core::store::{Stored, Table};
use jumpgate_types::api::{Request, Response};
use jumpgate_types::base::{ClusterId, Feature, Instant, Level, NodeId, PartitionId, Rng, Slot, SlotSet};
use jumpgate_types::redis::Reply;

use super::checks::{collection, replica};
use super::process::all_living;
use super::scenario::{get, put};
use super::world::{Answer, NAME, World};

const PREFIX: &str = "marker-";
/// The end of the names of lists, and the members of each.
const LIST: &str = "-list";
const MEMBERS: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];

/// What the checks remember.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The number of markers so far.
    written: u64,
    acknowledged: BTreeSet<String>,
    /// The acknowledged markers that no fault and no operator has excused, with their partitions.
    owed: BTreeMap<String, PartitionId>,
    /// The markers of processes when they ended.
    last_held: BTreeMap<(ClusterId, NodeId), BTreeSet<String>>,
    /// The ended processes that lacked the setting, and so never read their files, with their clusters.
    without_setting: BTreeSet<(ClusterId, NodeId)>,
    founded: BTreeSet<ClusterId>,
    /// Whether an operator has agreed to a loss since the last founding.
    pub(super) is_loss_accepted: bool,
}

impl World {
    /// Writes `count` markers through `slot`. Returns how many were acknowledged within `most`.
    pub fn write_markers(&mut self, slot: Slot, count: u64, most: Duration) -> usize {
        let (mut open, mut acknowledged) = (Vec::new(), Vec::new());
        for _ in 0..count {
            self.ledger.written += 1;
            let (key, request) = self.next_marker(slot);
            match self.submit(slot, request) {
                Some((shard, Submitted::Later(id))) => open.push((key, shard, id)),
                Some((_, Submitted::Now(answer))) if is_written(&answer) => acknowledged.push(key),
                _ => {}
            }
        }
        let founded = self.ledger.founded.len();
        self.run_until(most, |world| open.iter().all(|(_, shard, id)| world.has_answer(slot, *shard, *id)));
        let answered = open
            .into_iter()
            .filter(|(_, shard, id)| self.poll_answer(slot, *shard, *id).as_ref().is_some_and(is_written));
        acknowledged.extend(answered.map(|(key, ..)| key));
        // A cluster that leaves files unread can't mark them as outdated, so no later start can know of its writes.
        let is_known = founded == self.ledger.founded.len() && !self.has_unread_files();
        let view = self.node(slot).map(|node| node.view().clone()).unwrap_or_default();
        let placed = acknowledged.iter().filter_map(|key| Some((key.clone(), view.partition_of(key.as_bytes())?)));
        self.ledger.owed.extend(placed.filter(|_| is_known));
        self.ledger.acknowledged.extend(acknowledged.iter().cloned());
        acknowledged.len()
    }

    fn next_marker(&mut self, slot: Slot) -> (String, Request) {
        let name = format!("{PREFIX}{}", self.ledger.written);
        if !self.ledger.written.is_multiple_of(3)
            || self.node(slot).is_none_or(|it| !it.view().level.has(Feature::Collections))
        {
            return (name.clone(), put(&name, "value"));
        }
        let name = name + LIST;
        let request = self.run_of(&name.parse().expect("a key"), &format!("RPUSH {name} {}", MEMBERS.join(" ")));
        (name, request)
    }

    /// Changes one of a few lists through `slot`, so that stops meet rows that come and go.
    pub(super) fn change_list(&mut self, slot: Slot, rng: &mut Rng) {
        let name = format!("changing-{}", rng.below(3));
        let line = match rng.below(8) {
            0 => format!("DEL {name}"),
            1 => format!("LTRIM {name} 1 4"),
            2 | 3 => format!("LPOP {name} 6"),
            _ => format!("RPUSH {name} {}", MEMBERS.join(" ")),
        };
        let request = self.run_of(&name.parse().expect("a key"), &line);
        self.submit(slot, request);
    }

    /// The number of markers that must be there.
    #[must_use]
    pub fn markers_owed(&self) -> usize {
        self.ledger.owed.len()
    }

    /// Checks that every marker that must be there can be read through `slot`.
    pub fn read_markers(&mut self, slot: Slot) {
        for key in self.ledger.owed.keys().cloned().collect::<Vec<_>>() {
            let request = match key.ends_with(LIST) {
                true => self.run_of(&key.parse().expect("a key"), &format!("LRANGE {key} 0 -1")),
                false => get(&key),
            };
            let answer = self.ask(slot, request);
            let is_there = match &answer {
                Some(Ok(Response::Run(run))) => run.replies[..] == [Reply::List(MEMBERS.map(Reply::fixed).into())],
                other => matches!(other, Some(Ok(Response::Value(_)))),
            };
            if !is_there && !self.is_broken() {
                self.complain(format!("kept data: {key} was acknowledged, and {slot} answers {answer:?}"));
            }
        }
    }

    /// Whether a slot has a file that its process doesn't read.
    fn has_unread_files(&self) -> bool {
        self.nodes.iter().enumerate().any(|(slot, process)| {
            let reads = process.node.as_ref().map(|node| node.control().options().keeps);
            !reads.unwrap_or(self.keeps(Slot(slot as u8))) && process.host.files().any(|(name, _)| !name.is_aside())
        })
    }

    /// Remembers the markers of a process that ends.
    pub(super) fn note_last_copies(&mut self, slot: Slot) {
        let without_setting = self.node(slot).filter(|node| !node.control().options().keeps).map(Node::view);
        self.ledger.without_setting.extend(without_setting.map(|view| (view.cluster, view.me)));
        if let Some(node) = self.node(slot).filter(|node| self.ledger.written > 0 && node.view().settings.is_some()) {
            let (process, held) = ((node.view().cluster, node.view().me), held_by(node));
            self.ledger.last_held.insert(process, held);
        }
    }

    /// Checks the first rule: `slot` has deleted this file.
    pub(super) fn check_deletion(&mut self, slot: Slot, file: &[u8]) {
        let cluster = self.node(slot).map_or(ClusterId::NONE, |node| node.view().cluster);
        let living = all_living(&self.nodes).filter(|node| node.view().cluster == cluster);
        let mut held: BTreeMap<NodeId, BTreeSet<String>> = living.map(|node| (node.view().me, held_by(node))).collect();
        // No node can know that another one has just died.
        let ended = self.ledger.last_held.iter().filter(|((of, _), _)| *of == cluster);
        held.extend(ended.map(|((_, node), markers)| (*node, markers.clone())));
        let copies = |marker: &String| held.values().filter(|markers| markers.contains(marker)).count();
        let Some(markers) = markers_in(file) else {
            return self.complain(format!("kept data: {slot} deletes a file that it can't read"));
        };
        let is_short = |marker: &&String| {
            self.ledger.acknowledged.contains(*marker) && copies(marker) < usize::from(self.min_copies())
        };
        if let Some(marker) = markers.iter().find(is_short) {
            self.complain(format!(
                "kept data: {slot} deletes a file with {marker}, which {} nodes have",
                copies(marker)
            ));
        }
    }

    /// Checks the second and third rule if `slot` is the first to know a founded cluster. No file is renamed yet.
    pub(super) fn check_founding(&mut self, slot: Slot) {
        let Some(node) = self.nodes[slot.index()].node.as_ref().filter(|_| self.options.keeps) else { return };
        let view = node.view().clone();
        if view.settings.is_none() {
            return;
        }
        if !self.ledger.founded.insert(view.cluster) {
            // Faults of a running cluster are not a matter of these rules.
            let is_lost = |partition: PartitionId| view.record(partition).is_some_and(|record| record.is_lost());
            return self.ledger.owed.retain(|_, partition| !is_lost(*partition));
        }
        let found = node.control().state().and_then(|state| state.recovery()).cloned();
        let files: Vec<_> = (0..self.nodes.len()).map(|slot| self.offered(Slot(slot as u8), &view)).collect();
        let is_accepted = std::mem::take(&mut self.ledger.is_loss_accepted);
        let mut complaint = None;
        self.ledger.owed.retain(|marker, partition| {
            let holders: SlotSet =
                (0..).zip(&files).filter(|(_, it)| it.contains(marker)).map(|(n, _)| Slot(n)).collect();
            let record = view.record(*partition).filter(|_| found.is_some());
            if record.is_some_and(|record| !record.in_sync.is_empty() && record.in_sync.is_subset(holders)) {
                return true;
            }
            if found.as_ref().is_some_and(|it| !it.lossy.contains(partition) && !it.lost.contains(partition)) {
                complaint = Some(format!("{partition} is called CLEAN, and lacks {marker}"));
            } else if !holders.is_empty() && !is_accepted {
                complaint = Some(format!("a cluster is founded without {marker}, which files of {holders:?} have"));
            }
            false
        });
        if let Some(words) = complaint {
            self.complain(format!("kept data: {words}"));
        }
    }

    /// The markers in the file that the founder in `slot` has read, or that the next process there will read.
    fn offered(&self, slot: Slot, founded: &View) -> BTreeSet<String> {
        let lacked_setting = |node: NodeId| self.ledger.without_setting.contains(&(founded.cluster, node));
        let running = self.node(slot).map(|node| (node.view().me, node.control().options().keeps));
        let reads = match (founded.registered(slot), running) {
            // What an ended founder has said counts. Its successor may come too late to say otherwise.
            (Some(founder), _) if running.is_none_or(|(node, _)| node != founder) => !lacked_setting(founder),
            (_, Some((_, keeps))) => keeps,
            (_, None) => self.keeps(slot),
        };
        // Release 0.1.0 doesn't listen to a successor that has the setting.
        let is_predecessor = |(cluster, node): &(ClusterId, NodeId)| *cluster == founded.cluster && node.slot == slot;
        let reads = reads && !(founded.level == Level::FIRST && self.ledger.without_setting.iter().any(is_predecessor));
        let mut files = self.nodes[slot.index()].host.files();
        let file = files.find(|(name, _)| reads && matches!(name, FileName::Kept | FileName::Used));
        file.and_then(|(_, bytes)| markers_in(bytes)).unwrap_or_default()
    }
}

fn is_written(answer: &Answer) -> bool {
    match answer {
        Ok(Response::Run(run)) => matches!(run.replies[..], [Reply::Number(_)]),
        other => other.is_ok(),
    }
}

fn markers(table: &Table) -> impl Iterator<Item = String> {
    let is_whole = |stored: &&Stored| stored.content_type().is_none() || collection(table, stored).is_some();
    table.scan(PREFIX.as_bytes(), None).filter(is_whole).map(|stored| stored.key().to_string())
}

/// The markers in a node's copies, also those that it doesn't know to be committed.
fn held_by(node: &Node) -> BTreeSet<String> {
    let partitions = (0..node.view().table.len()).map(|number| PartitionId(number as u16));
    let copies = partitions.filter_map(|partition| replica(node, partition)?.clone().take_copy());
    copies.flat_map(|copy| markers(&copy.table).collect::<Vec<_>>()).collect()
}

/// The markers in a file; `None` if it can't be read.
fn markers_in(file: &[u8]) -> Option<BTreeSet<String>> {
    let (mut reader, mut found) = (Reader::begin(file, NAME).ok()?, BTreeSet::new());
    while let Some((_, copy)) = reader.next_copy(Instant::ZERO, Duration::ZERO).ok()? {
        found.extend(markers(&copy.table));
    }
    Some(found)
}
