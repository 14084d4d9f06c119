//! Tables of cases for the fate of loaded files. The node is node 1 of [the recorded files](crate::journal::tests), so
//! its files have p1, p2 and p3.

use jumpgate_types::base::{Epoch, Instant, PartitionRecord};

use super::*;
use crate::control::{Origin, Settings};
use crate::journal::tests::{NodeFiles, check, empty, killed, list, stopped};
use crate::node::View;
use crate::recovery::HostAction;

const ME: NodeId = NodeId::new(Slot(0), Incarnation(1));
/// A log entry after all that the recorded files know.
const LATER: LogIndex = LogIndex(500);

fn slots(slots: &[u8]) -> SlotSet {
    slots.iter().copied().map(Slot).collect()
}

/// The files of a process with a journal.
fn journal(mut files: NodeFiles) -> FileRetention {
    FileRetention::of_files(files.load().files)
}

/// The files of a process without a journal.
fn no_journal(mut files: NodeFiles) -> FileRetention {
    FileRetention::of_folder(files.load_kept())
}

fn kept() -> FileRetention {
    no_journal(stopped(1))
}

/// A change to the cluster that the node finds.
type Change = fn(&mut Cluster);

/// A node, and what it knows about its cluster.
struct Cluster {
    files: FileRetention,
    view: View,
    origin: Option<Origin>,
    is_lossless: bool,
    accepted_loss: Option<LogIndex>,
    actions: Vec<Action>,
}

impl Cluster {
    /// A new cluster that was founded from `files` and the other two nodes, without a loss.
    fn founded_from(files: FileRetention) -> Self {
        let offer = files.offer().cloned().unwrap_or_default();
        let record = |in_sync| PartitionRecord { epoch: Epoch(1), in_sync, ..PartitionRecord::default() };
        let view = View {
            cluster: ClusterId(1),
            me: ME,
            registered: (0..3).map(|slot| Some(NodeId::new(Slot(slot), Incarnation(1)))).collect(),
            settings: Some(Settings { partitions: 4, replicas: 2, min_copies: 2 }),
            table: offer.holders.iter().map(|holders| record(holders.in_sync)).collect(),
            ..View::default()
        };
        let origin = Origin { ancestors: vec![offer.cluster], taken: slots(&[0, 1, 2]), ..Origin::default() };
        let origin = files.holdings().map(|_| origin);
        Self { files, view, origin, is_lossless: true, accepted_loss: None, actions: Vec::new() }
    }

    /// The cluster that `files` are from. The other two nodes have kept running.
    fn left_by(files: FileRetention) -> Self {
        let offer = files.offer().cloned().expect("the node has files");
        let mut cluster = Self::founded_from(files);
        cluster.view.cluster = offer.cluster;
        cluster.view.registered = offer.registered;
        cluster.view.registered[0] = Some(ME);
        cluster.origin = None;
        (0..4).for_each(|partition| _ = cluster.view.table[partition].in_sync.remove(ME.slot));
        cluster
    }

    fn origin(&mut self) -> &mut Origin {
        self.origin.as_mut().expect("journals had a part in the founding")
    }

    fn lose_p1(&mut self) {
        self.view.table[1].in_sync = SlotSet::EMPTY;
    }

    fn accept_loss(&mut self) {
        self.accepted_loss = Some(LATER);
    }

    /// Begins a generation, as a recovery from a lost majority does.
    fn recover(&mut self, is_lossless: bool) {
        self.view.generation = Generation(1);
        self.is_lossless = is_lossless;
    }

    /// Changes the cluster, and judges the files by the new view.
    fn after(mut self, change: Change) -> Self {
        change(&mut self);
        let facts = super::Cluster {
            view: &self.view.facts(Instant::ZERO),
            origin: self.origin.as_ref(),
            is_lossless: self.is_lossless,
            may_have_accepted_loss: &|index| self.accepted_loss.is_some_and(|loss| loss > index),
        };
        self.files.judge(&facts, &mut self.actions);
        self
    }

    /// The stage, the orders about the kept file, and the fate of the journal's files.
    fn describe(&self) -> String {
        let state = match self.files.stage {
            Stage::Offered => "offered",
            Stage::Rejoining => "rejoining",
            Stage::Continued { .. } if self.files.are_suspect() => "suspect",
            Stage::Continued { .. } => "continued",
            Stage::Decided => "decided",
        };
        let orders = self.actions.iter().filter_map(|action| match action {
            Action::Host(HostAction::SetAside { file, .. }) => Some(format!("SetAside({file:?})")),
            Action::Host(order) => Some(format!("{order:?}")),
            _ => None,
        });
        let journal = self.files.journal.as_ref().and_then(|files| files.fate).map(|fate| format!("journal {fate:?}"));
        list([state.to_owned()].into_iter().chain(orders).chain(journal), ", ")
    }
}

#[test]
fn at_a_founding_files_are_continued_if_it_has_taken_them_and_set_aside_otherwise() {
    let unchanged: Change = |_| {};
    #[rustfmt::skip]
    let cases: [(_, (_, Change), _); _] = [
        ("no files", (no_journal(empty()), unchanged), "decided"),
        ("a kept file is taken", (kept(), unchanged), "continued, MarkUsed"),
        ("a used file is taken", (no_journal(stopped(1).kept_used()), unchanged), "continued"),
        ("a used file lies beside the kept file", (no_journal(stopped(1).kept_used().and(stopped(1))), unchanged),
            "continued, SetAside(Used), MarkUsed"),
        ("a kept file, and the founding has lost data", (kept(), |cluster| cluster.is_lossless = false),
            "decided, MarkUsed, SetAside(Used)"),
        ("a kept file, and the node was no founder", (kept(), |cluster| cluster.view.registered[0] = None),
            "decided, MarkUsed, SetAside(Used)"),
        ("a kept file that is cut off", (no_journal(stopped(1).kept_cut()), unchanged), "decided, SetAside(Kept)"),
        ("a journal is taken", (journal(killed(1)), unchanged), "continued, journal Stay"),
        ("a journal and a kept file are taken", (journal(stopped(1)), unchanged), "continued, MarkUsed, journal Stay"),
        ("a journal is taken, and the kept file is cut off", (journal(stopped(1).kept_cut()), unchanged),
            "continued, SetAside(Kept), journal Stay"),
        ("a journal without a cluster", (journal(killed(1).cut(2, 103)), unchanged), "decided, journal Delete"),
        ("a journal that the founding hasn't seen",
            (journal(killed(1)), |cluster| cluster.origin().taken = slots(&[1, 2])),
            "decided, journal SetAside"),
        ("a journal of another lineage", (journal(killed(1)), |cluster| cluster.origin().ancestors.clear()),
            "decided, journal SetAside"),
        ("an operator has agreed to a loss", (journal(killed(1)), |cluster| cluster.origin().is_agreed = true),
            "suspect, journal Stay"),
        ("the planner calls the files suspect", (journal(killed(1)), |cluster| cluster.origin().suspect = slots(&[0])),
            "suspect, journal Stay"),
        ("the cluster has recovered since its founding", (journal(killed(1)), |cluster| cluster.recover(true)),
            "suspect, journal Stay"),
        ("a loss was accepted since the founding", (journal(killed(1)), Cluster::accept_loss), "suspect, journal Stay"),
    ];
    check(cases, |(files, change)| Cluster::founded_from(files).after(change).describe());
}

#[test]
fn a_node_that_rejoins_its_cluster_continues_its_files_if_the_cluster_still_has_their_data() {
    let others_restarted: Change = |cluster| cluster.view.registered[1..].fill(None);
    #[rustfmt::skip]
    let cases: [(_, (_, Change), _); _] = [
        ("the node isn't registered yet", (kept(), |cluster| cluster.view.registered[0] = None), "rejoining"),
        ("a kept file, and the other holders have lived on", (kept(), |_| {}), "continued"),
        ("a kept file, and the other holders have restarted", (kept(), others_restarted), "decided, SetAside(Kept)"),
        ("a kept file, and a partition is lost", (kept(), Cluster::lose_p1), "decided, SetAside(Kept)"),
        ("a kept file, and a recovery without a loss", (kept(), |cluster| cluster.recover(true)),
            "decided, SetAside(Kept)"),
        ("a used file never rejoins", (no_journal(stopped(1).kept_used()), |_| {}), "decided, SetAside(Used)"),
        ("a journal, and the other holders have restarted", (journal(killed(1)), others_restarted),
            "continued, journal Stay"),
        ("a journal, and a recovery without a loss", (journal(killed(1)), |cluster| cluster.recover(true)),
            "continued, journal Stay"),
        ("a journal, and a recovery with a loss", (journal(killed(1)), |cluster| cluster.recover(false)),
            "suspect, journal Stay"),
        ("a journal, and an accepted loss that the other holders have outlived",
            (journal(killed(1)), Cluster::accept_loss),
            "continued, journal Stay"),
        ("a journal, and an accepted loss after which the other holders are new",
            (journal(killed(1)), |cluster| {
                cluster.accept_loss();
                cluster.view.registered[1..].fill(None);
            }),
            "suspect, journal Stay"),
    ];
    check(cases, |(files, change)| Cluster::left_by(files).after(change).describe());
}

#[test]
fn a_later_loss_sets_a_kept_file_aside_and_makes_a_journal_suspect() {
    let set_aside = "decided, MarkUsed, SetAside(Used)";
    #[rustfmt::skip]
    let cases: [(_, (_, Change), _); _] = [
        ("a kept file, and no loss", (kept(), |_| {}), "continued, MarkUsed"),
        ("a kept file, and one of its partitions is lost", (kept(), Cluster::lose_p1), set_aside),
        ("a kept file, and another partition is lost",
            (kept(), |cluster| cluster.view.table[0].in_sync = SlotSet::EMPTY),
            "continued, MarkUsed"),
        ("a kept file, and an accepted loss", (kept(), Cluster::accept_loss), set_aside),
        ("a kept file, and a recovery without a loss", (kept(), |cluster| cluster.recover(true)), set_aside),
        ("a journal, and one of its partitions is lost", (journal(killed(1)), Cluster::lose_p1),
            "continued, journal Stay"),
        ("a journal, and an accepted loss", (journal(killed(1)), Cluster::accept_loss), "suspect, journal Stay"),
        ("a journal, and a recovery without a loss", (journal(killed(1)), |cluster| cluster.recover(true)),
            "continued, journal Stay"),
        ("a journal, and a recovery with a loss", (journal(killed(1)), |cluster| cluster.recover(false)),
            "suspect, journal Stay"),
    ];
    check(cases, |(files, change)| Cluster::founded_from(files).after(|_| {}).after(change).describe());
}

#[test]
fn continued_files_go_once_enough_informed_nodes_have_their_data() {
    let unchanged: Change = |_| {};
    let all = slots(&[0, 1, 2]);
    // After the change: the nodes that know of the founding, and whether the new journal has replaced the loaded
    // copies.
    #[rustfmt::skip]
    let cases: [(_, (_, Change, _, _), _); _] = [
        ("a kept file", (kept(), unchanged, all, false), "decided, MarkUsed, Delete(Used)"),
        ("a holder isn't informed", (kept(), unchanged, slots(&[0, 1]), false), "continued, MarkUsed"),
        ("a partition has too few copies", (kept(), |cluster| cluster.view.table[1].in_sync = slots(&[0]), all, false),
            "continued, MarkUsed"),
        ("a primary comes from the reserve",
            (kept(), |cluster| cluster.view.table[1].reserve.is_called_back = true, all, false), "continued, MarkUsed"),
        ("one copy is enough, and a majority is informed", (kept(), one_copy_is_enough, slots(&[0, 1]), false),
            "decided, MarkUsed, Delete(Used)"),
        ("one copy is enough, but a majority may not have renamed its files",
            (kept(), one_copy_is_enough, slots(&[0]), false), "continued, MarkUsed"),
        ("a journal that isn't replaced", (journal(killed(1)), unchanged, all, false), "continued, journal Stay"),
        ("a journal that is replaced", (journal(killed(1)), unchanged, all, true), "decided, journal Delete"),
        ("a journal with a partition that is lost", (journal(killed(1)), Cluster::lose_p1, all, true),
            "continued, journal Stay"),
        ("suspect files that aren't replaced", (journal(stopped(1)), Cluster::accept_loss, all, false),
            "suspect, MarkUsed, journal Stay"),
        ("suspect files that are replaced", (journal(stopped(1)), Cluster::accept_loss, all, true),
            "decided, MarkUsed, SetAside(Used), journal SetAside"),
    ];
    check(cases, |(files, change, informed, has_snapshots)| {
        let mut cluster = Cluster::founded_from(files).after(|_| {}).after(change);
        let replacement = Replacement { informed, has_snapshots, may_be_forgotten: false, needs_room: false };
        cluster.files.release_if_replaced(&cluster.view.facts(Instant::ZERO), &replacement, &mut cluster.actions);
        cluster.describe()
    });
}

#[test]
fn only_the_journal_waits_while_a_majority_may_forget_the_cluster() {
    let mut cluster = Cluster::founded_from(journal(stopped(1))).after(|_| {});
    let informed = SlotSet::first(3);
    let replacement = Replacement { informed, has_snapshots: true, may_be_forgotten: true, needs_room: false };
    cluster.files.release_if_replaced(&cluster.view.facts(Instant::ZERO), &replacement, &mut cluster.actions);
    assert_eq!(cluster.describe(), "continued, MarkUsed, Delete(Used), journal Stay");
}

fn one_copy_is_enough(cluster: &mut Cluster) {
    cluster.view.settings = Some(Settings { partitions: 4, replicas: 2, min_copies: 1 });
}
