//! Tables of cases for the keeper's decisions. The node is node 1 of [the recorded files](crate::journal::tests), so
//! its files have p1, p2 and p3.

use jumpgate_types::base::Epoch;

use super::*;
use crate::control::Settings;
use crate::journal::tests::{NodeFiles, check, empty, killed, list, stopped};

const ME: NodeId = NodeId::new(Slot(0), Incarnation(1));
/// A log entry after all that the recorded files know.
const LATER: LogIndex = LogIndex(500);

fn slots(slots: &[u8]) -> SlotSet {
    slots.iter().copied().map(Slot).collect()
}

/// The keeper of a process with a journal.
fn journal(mut files: NodeFiles) -> Keeper {
    let mut keeper = Keeper::default();
    keeper.take_files(files.load().files);
    keeper
}

/// The keeper of a process without a journal.
fn no_journal(mut files: NodeFiles) -> Keeper {
    let mut keeper = Keeper::default();
    keeper.take_folder(files.load_kept());
    keeper
}

fn kept() -> Keeper {
    no_journal(stopped(1))
}

/// A change to the cluster that the node finds.
type Change = fn(&mut Cluster);

/// A node, and what it knows about its cluster.
struct Cluster {
    keeper: Keeper,
    view: View,
    origin: Option<Origin>,
    is_lossless: bool,
    accepted_loss: Option<LogIndex>,
    actions: VecDeque<HostAction>,
}

impl Cluster {
    /// A new cluster that was founded from the files of `keeper` and the other two nodes, without a loss.
    fn founded_from(keeper: Keeper) -> Self {
        let offer = keeper.offer().cloned().unwrap_or_default();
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
        let origin = keeper.holdings().map(|_| origin);
        Self { keeper, view, origin, is_lossless: true, accepted_loss: None, actions: VecDeque::new() }
    }

    /// The cluster that the files of `keeper` are from. The other two nodes have kept running.
    fn left_by(keeper: Keeper) -> Self {
        let offer = keeper.offer().cloned().expect("the node has files");
        let mut cluster = Self::founded_from(keeper);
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

    /// Changes the cluster, and shows the keeper the new view.
    fn after(mut self, change: Change) -> Self {
        change(&mut self);
        let facts = ClusterFacts {
            view: &self.view,
            origin: self.origin.as_ref(),
            is_lossless: self.is_lossless,
            may_have_accepted_loss: &|index| self.accepted_loss.is_some_and(|loss| loss > index),
        };
        self.keeper.update(&facts, &mut self.actions);
        self
    }

    /// The keeper's state, its orders about the kept file, and its word to the journal.
    fn describe(&self) -> String {
        let state = match self.keeper.file_state {
            FileState::Offered => "offered",
            FileState::Rejoining => "rejoining",
            FileState::Continued { .. } if self.keeper.journal.as_ref().is_some_and(|files| files.are_suspect) => {
                "suspect"
            }
            FileState::Continued { .. } => "continued",
            FileState::Decided => "decided",
        };
        let orders = self.actions.iter().map(|action| match action {
            HostAction::SetAside { file, .. } => format!("SetAside({file:?})"),
            action => format!("{action:?}"),
        });
        let journal = self.keeper.journal.as_ref().and_then(|files| files.fate).map(|fate| format!("journal {fate:?}"));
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
    check(cases, |(keeper, change)| Cluster::founded_from(keeper).after(change).describe());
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
    check(cases, |(keeper, change)| Cluster::left_by(keeper).after(change).describe());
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
    check(cases, |(keeper, change)| Cluster::founded_from(keeper).after(|_| {}).after(change).describe());
}

#[test]
fn continued_files_go_once_enough_informed_nodes_have_their_data() {
    let unchanged: Change = |_| {};
    let all = slots(&[0, 1, 2]);
    // After the change: the nodes that know of the founding, and whether the new journal has replaced the loaded copies.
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
    check(cases, |(keeper, change, informed, is_replaced)| {
        let mut cluster = Cluster::founded_from(keeper).after(|_| {}).after(change);
        if !cluster.keeper.are_files_needed(&cluster.view, informed, is_replaced) {
            cluster.keeper.release_files(&mut cluster.actions);
        }
        cluster.describe()
    });
}

fn one_copy_is_enough(cluster: &mut Cluster) {
    cluster.view.settings = Some(Settings { partitions: 4, replicas: 2, min_copies: 1 });
}

/// What has become of another voter.
#[derive(Clone, Copy)]
enum Voter {
    Silent,
    RestartedEmpty,
    /// Restarted with the kept file of this cluster.
    Kept(ClusterId),
    /// Restarted with a journal of this cluster.
    Journal(ClusterId),
}

#[test]
fn a_survivor_starts_over_if_no_leader_is_possible_and_files_make_up_a_majority() {
    use Voter::{Journal, Kept, RestartedEmpty, Silent};
    const OWN: ClusterId = ClusterId(2);
    const ANCESTOR: ClusterId = ClusterId(1);
    const OTHER: ClusterId = ClusterId(9);
    // The other voters, how many milliseconds ago they restarted, and whether they could commit without the survivors.
    #[rustfmt::skip]
    let cases: [(_, (&[Voter], _, _), _); _] = [
        ("silent voters may return", (&[Silent, Silent], 5000, true), "stays"),
        ("one silent voter may still make a majority", (&[Kept(OWN), Silent], 5000, true), "stays"),
        ("the others have no files", (&[RestartedEmpty, RestartedEmpty], 5000, true), "stays"),
        ("one kept file makes a majority", (&[Kept(OWN), RestartedEmpty], 0, true), "starts over"),
        ("a kept file of another cluster", (&[Kept(ANCESTOR), RestartedEmpty], 5000, true), "stays"),
        ("one journal makes a majority", (&[Journal(OWN), RestartedEmpty], 0, true), "starts over"),
        ("a journal of an ancestor", (&[Journal(ANCESTOR), RestartedEmpty], 5000, true), "starts over"),
        ("a journal of another lineage", (&[Journal(OTHER), RestartedEmpty], 5000, true), "stays"),
        ("a survivor with every decision first tries to go on alone", (&[Journal(OWN)], 2999, false), "stays"),
        ("that survivor gives up after three seconds", (&[Journal(OWN)], 3000, false), "starts over"),
        ("that survivor doesn't wait if the other has a kept file", (&[Kept(OWN)], 0, false), "starts over"),
    ];
    check(cases, |(others, restarted_ms, may_commit)| {
        let now = Instant::ZERO + Duration::from_secs(100);
        let mut keeper = Keeper::default();
        let mut voters = Membership::of_voters([ME].into());
        for (slot, other) in (1..).map(Slot).zip(others) {
            let ended = NodeId::new(slot, Incarnation(1));
            voters.voters.insert(ended);
            let loaded = match *other {
                Silent => continue,
                RestartedEmpty => None,
                Kept(cluster) => Some((cluster, ended)),
                Journal(cluster) => Some((cluster, any_process(slot))),
            };
            let node = NodeId::new(slot, Incarnation(2));
            let since = now - Duration::from_millis(restarted_ms);
            let announcement = Announcement::Blank { without: SlotSet::EMPTY };
            keeper.announced.insert(slot, Announced { node, announcement, is_member: false, since, at: now });
            keeper.handle_note(now, node, FolderNote { loaded, ..FolderNote::default() });
        }
        let cluster =
            LeaderlessCluster { id: OWN, ancestors: &[ANCESTOR], voters: &voters, may_commit_without: &|_| may_commit };
        if keeper.should_start_over(now, ME, &cluster) { "starts over" } else { "stays" }.to_owned()
    });
}
