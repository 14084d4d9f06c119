//! Decides the cluster's [`Layout`] from what the nodes' files say.
//!
//! Each node reports the layout in its own file. The zones change only when all nodes that are up agree on them, and so
//! do the chosen primaries. So a file that is edited on one server after the other moves nothing until the last one.
//!
//! A founding has no layout that could stay, and must not wait for an operator. It takes the zones that most founders
//! report. Only a founding without data takes their primaries, too, because no other knows yet what fits.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use jumpgate_types::api::Database;
use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{NodeId, Options, Slot, SlotSet, Term};

use crate::control::{ControlState, Settings};
use crate::placement::{KeyPlaces, Layout, Zones};

/// What a node tells all others about the layout. Since level 6.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct LayoutReport {
    /// The sender's term. A new leader that was cut off must not act on reports from before.
    pub(super) term: Term,
    /// The layout in its file. It may have only the sender's own zone.
    pub(super) layout: Layout,
    /// `None` until the sender has been up for long enough to know them.
    pub(super) sizes: Option<Sizes>,
}

/// What a node holds, and what it could hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct Sizes {
    /// The size of its copy of each database.
    pub(super) database_bytes: [u64; Database::COUNT as usize],
    /// The size of all its data.
    pub(super) data_bytes: u64,
    /// The size at which it would be short of memory.
    pub(super) data_bytes_max: u64,
    /// Whether it evicts when it is full.
    pub(super) evicts: bool,
}

impl Sizes {
    /// The size of its data outside of the databases.
    fn spread_bytes(&self) -> u64 {
        self.database_bytes.into_iter().fold(self.data_bytes, u64::saturating_sub)
    }
}

/// The last report of each slot, this node's own included.
#[derive(Clone, Debug, Default)]
pub(super) struct LayoutReports {
    heard: BTreeMap<Slot, (NodeId, LayoutReport)>,
    /// Whether this process has seen a layout that isn't empty. Until then it reports nothing, and awaits no report.
    pub(super) are_needed: bool,
}

/// Some nodes' reports of one term.
type Reports<'a> = [(Slot, &'a LayoutReport)];

impl LayoutReports {
    /// Returns whether the slot had reported another layout before.
    pub(super) fn note(&mut self, from: NodeId, report: LayoutReport) -> bool {
        let has_changed = self.heard.get(&from.slot).is_some_and(|(_, known)| known.layout != report.layout);
        self.are_needed |= !report.layout.is_empty();
        self.heard.insert(from.slot, (from, report));
        has_changed
    }

    /// The reports of `nodes` in `term`; `None` while one is missing.
    fn of(&self, nodes: impl Iterator<Item = NodeId>, term: Term) -> Option<Vec<(Slot, &LayoutReport)>> {
        let report_of = |node: NodeId| {
            let (from, report) = self.heard.get(&node.slot)?;
            (*from == node && report.term == term).then_some((node.slot, report))
        };
        nodes.map(report_of).collect()
    }

    /// The layout with which `founders` begin; `None` while a report is missing.
    pub(super) fn for_founding(
        &self,
        founders: impl Iterator<Item = NodeId>,
        term: Term,
        has_data: bool,
    ) -> Option<Layout> {
        if !self.are_needed {
            return Some(Layout::default());
        }
        let reports = self.of(founders, term)?;
        let zoned = reports.iter().filter(|(_, report)| !report.layout.zones.is_empty()).count();
        let zones = if zoned * 2 >= reports.len() {
            commonest_zones(&reports, &Zones::default()).without_slips()
        } else {
            Zones::default()
        };
        Some(Layout { zones, primaries: if has_data { [None; _] } else { commonest_primaries(&reports) } })
    }

    /// Whether writes would be refused without the nodes in `lost`, because the others are too few or have too little memory
    /// for `min_copies` copies of everything.
    pub(super) fn stop_writes_without(&self, lost: SlotSet, state: &ControlState) -> bool {
        let Some(Settings { min_copies, replicas, .. }) = state.settings() else { return false };
        let rest = state.up().difference(lost).difference(state.roster().leaving);
        let sizes = |slots: SlotSet| {
            slots.iter().map(|slot| self.heard.get(&slot)?.1.sizes.filter(|it| !it.evicts)).collect::<Option<Vec<_>>>()
        };
        let lacks_memory = sizes(state.up()).zip(sizes(rest)).is_some_and(|(all, rest)| {
            let held: u128 = all.iter().map(|sizes| u128::from(sizes.data_bytes)).sum();
            let room: u128 = rest.iter().map(|sizes| u128::from(sizes.data_bytes_max)).sum();
            held * u128::from(min_copies) > room * u128::from(replicas)
        });
        rest.len() < usize::from(min_copies) || lacks_memory
    }

    /// The layout that should follow the one in `state`, and why the rest of what the files say isn't taken. `None` while
    /// the report of a node that is up is missing.
    pub(super) fn next(&self, state: &ControlState, term: Term, options: &Options) -> Option<(Layout, Vec<String>)> {
        let reports = self.of(state.up().iter().filter_map(|slot| state.node(slot).node), term)?;
        let (mut layout, mut refusals) = (Layout::clone(state.layout()), Vec::new());
        let in_roster = state.roster().slots.iter().filter_map(|slot| Some((slot, layout.zones.of(slot)?)));
        let zones = commonest_zones(&reports, &in_roster.collect());
        let slip = || zones.slip(|slot| options.name(slot)).map(|(_, why)| why);
        match zones_in_dispute(&reports, &zones, options)
            .filter(|_| is_enforced(Rule::FilesAgreeOnLayout))
            .or_else(slip)
        {
            Some(why) => refusals.push(format!("the zones stay as they are, because {why}")),
            None => layout.zones = zones,
        }
        let wanted = Layout { primaries: commonest_primaries(&reports), ..Layout::default() };
        let obstacle = primaries_in_dispute(&reports, &wanted, options)
            .or_else(|| wanted.shared_partition(state.table().len() as u16).map(|(_, why)| why))
            .or_else(|| lack_of_room(&reports, state, &wanted, options));
        match obstacle {
            Some(why) => refusals.push(format!("the chosen primaries stay as they are, because {why}")),
            None => layout.primaries = wanted.primaries,
        }
        (!reports.is_empty()).then_some((layout, refusals))
    }
}

/// The most frequent of `values`; of equally frequent ones the first.
fn commonest<T: Ord + Copy>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut counts = BTreeMap::new();
    for (nth, value) in values.enumerate() {
        counts.entry(value).or_insert((0_usize, Reverse(nth))).0 += 1;
    }
    counts.into_iter().max_by_key(|(_, rank)| *rank).map(|(value, _)| value)
}

/// Each slot's zone by most reports. A node that alone knows its zone keeps the one `in_force` while it is down.
fn commonest_zones(reports: &Reports<'_>, in_force: &Zones) -> Zones {
    let all = || reports.iter().map(|(_, report)| &report.layout.zones);
    let named = all().fold(SlotSet::EMPTY, |named, zones| named.union(zones.slots()));
    let slots = if named.is_empty() { named } else { named.union(in_force.slots()) };
    let zone_of = |slot| commonest(all().filter_map(|zones| zones.of(slot))).or_else(|| in_force.of(slot));
    slots.iter().filter_map(|slot| Some((slot, zone_of(slot)?))).collect()
}

fn commonest_primaries(reports: &Reports<'_>) -> [Option<Slot>; Database::COUNT as usize] {
    std::array::from_fn(|db| commonest(reports.iter().map(|(_, report)| report.layout.primaries[db])).flatten())
}

const SAME_FILE: &str = "Give all nodes the same file, and run `jumpgate reload`";

/// Why not all nodes agree to the `common` zones.
fn zones_in_dispute(reports: &Reports<'_>, common: &Zones, options: &Options) -> Option<String> {
    let has_zone = |(slot, report): &&(Slot, &LayoutReport)| report.layout.zones.of(*slot).is_some();
    let (with, without) = (reports.iter().find(has_zone), reports.iter().find(|it| !has_zone(it)));
    if let (Some((with, _)), Some((without, _))) = (with, without) {
        let (with, without) = (options.name(*with), options.name(*without));
        return Some(format!(
            "{with} has a zone and {without} has none. Give each node one, and run `jumpgate reload`"
        ));
    }
    reports.iter().find_map(|(teller, report)| {
        let zones = &report.layout.zones;
        let slot = zones.slots().iter().find(|slot| zones.of(*slot) != common.of(*slot))?;
        let (other, _) = reports.iter().find(|(_, report)| report.layout.zones.of(slot) == common.of(slot))?;
        let ([teller, node, other], its, others) =
            ([*teller, slot, *other].map(|slot| options.name(slot)), zones.of(slot)?, common.of(slot)?);
        Some(format!(
            "the files disagree: that of {teller} puts {node} into zone {its}, and that of {other} into zone {others}. {SAME_FILE}"
        ))
    })
}

/// Why not all nodes agree to the `common` primaries.
fn primaries_in_dispute(reports: &Reports<'_>, common: &Layout, options: &Options) -> Option<String> {
    reports.iter().find_map(|(teller, report)| {
        let db = (0..common.primaries.len()).find(|db| report.layout.primaries[*db] != common.primaries[*db])?;
        let (other, _) = reports.iter().find(|(_, report)| report.layout.primaries[db] == common.primaries[db])?;
        let [its, others] = [&report.layout, common].map(|it| it.primaries[db].map_or("none", |slot| options.name(slot)));
        let [teller, other] = [*teller, *other].map(|slot| options.name(slot));
        Some(format!(
            "the files disagree: for database {db}, that of {teller} chooses {its}, and that of {other} {others}. {SAME_FILE}"
        ))
    })
}

/// Says why a newly chosen node may have no room for its databases. It judges by what the node will hold, because a node that
/// has just restarted holds less than its share.
fn lack_of_room(reports: &Reports<'_>, state: &ControlState, wanted: &Layout, options: &Options) -> Option<String> {
    let index = |database: Database| usize::from(database.number());
    let partition = |database| KeyPlaces::of_database(database, state.table().len() as u16);
    let sizes_of = |slot: Slot| reports.iter().find(|(teller, _)| *teller == slot)?.1.sizes;
    let size =
        |database| Some(sizes_of(state.table()[partition(database).index()].primary?)?.database_bytes[index(database)]);
    let newly_chosen =
        wanted.chosen().filter(|(database, slot)| state.layout().primaries[index(*database)] != Some(*slot));
    newly_chosen.map(|(_, slot)| slot).collect::<SlotSet>().iter().find_map(|slot| {
        let name = options.name(slot);
        let owns = |database| state.targets().owners(partition(database)).contains(slot);
        let has = |database| owns(database) || state.table()[partition(database).index()].in_sync.contains(slot);
        let chosen = |database| wanted.primaries[index(database)] == Some(slot);
        let gained = Vec::from_iter(Database::all().filter(|it| chosen(*it) && !has(*it) && size(*it) != Some(0)));
        if !forbids(Rule::ChosenPrimariesFit, !gained.is_empty()) {
            return None;
        }
        let held = Database::all().filter(|it| chosen(*it) || owns(*it)).map(size).collect::<Option<Vec<u64>>>();
        let Some((held, own)) = held.zip(sizes_of(slot)) else {
            return Some(format!("the room of {name} or the size of a database isn't known while a node is down or has just started"));
        };
        let spread = Vec::from_iter(reports.iter().filter_map(|(_, report)| Some(report.sizes?.spread_bytes())));
        let usual = spread.iter().map(|bytes| bytes / spread.len() as u64).sum::<u64>();
        let bytes = held.into_iter().fold(own.spread_bytes().max(usual), u64::saturating_add);
        (bytes > own.data_bytes_max).then(|| {
            let [needed, room] = [bytes, own.data_bytes_max].map(|bytes| bytes as f64 / f64::from(1 << 20));
            let databases = Vec::from_iter(gained.iter().map(|database| database.number().to_string())).join(", ");
            format!(
                "with database(s) {databases}, {name} would need {needed:.1} MiB, and it has room for {room:.1} MiB. Choose \
                 another node, or give it more memory"
            )
        })
    })
}
