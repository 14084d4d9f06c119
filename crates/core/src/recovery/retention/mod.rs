//! When a file is deleted: the fate of the kept file and the earlier journal files that a process has loaded.
//!
//! ```text
//! Offered ─┬─ a cluster is founded from the files ──────────────▶ Continued ─┬─ the data is elsewhere ─▶ deleted
//!          │                                                          ▲      └─ some data is given up ─┐
//!          ├─ the node joins the cluster it left ─▶ Rejoining ─┬──────┘                                │
//!          │                                                   └─ some data was given up ──────────────┤
//!          └─ any other cluster ───────────────────────────────────────────────────────────────────────┴▶ set aside
//! ```
//!
//! **Files are deleted only if all of this holds** ([`FileRetention::maybe_release`]):
//!
//! 1. The cluster continues with their data, and has given none of it up.
//! 2. Each of their partitions is in sync on `min_copies` nodes that know this.
//! 3. The nodes that don't know it are no majority of the files' cluster, so they can't found it again.
//! 4. With a journal: a later snapshot of each loaded copy is on a disk. If a stopping node's journal has failed, its
//!    old kept file doesn't wait for that, because the next one needs the room. The files of a sound journal also wait
//!    until point 3 would hold after a power cut.
//!
//! Any other file with data is *set aside*: no start loads it, and only an operator deletes it. No file is overwritten.
//!
//! Point 1 is judged at the founding, at a rejoin, and at each later view. The two kinds of files differ if the cluster
//! may have given up some of their data. A kept file is set aside at once. Journal files become *suspect*: a power cut
//! may still need them, so they stay until points 2 to 4 hold, and are set aside then. Only journal files that no
//! partition of this cluster can need are set aside at once.
//!
//! | file | has |
//! |---|---|
//! | `cluster` | the facts that both kinds of files are judged by, and the possible verdicts |
//! | `kept_file` | the kept file's name, and the verdicts of a node that has loaded nothing else |
//! | `journal_files` | the verdicts of a node that has loaded with a journal. Its kept file shares them |
//!
//! The files that a running journal replaces by its own rewrites are deleted by [`crate::journal::Journal`].

mod cluster;
mod journal_files;
mod kept_file;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use cluster::{Cluster, Verdict, partitions_in};
use journal_files::JournalFiles;
use jumpgate_types::base::rule::{Rule, forbids, requires};
use jumpgate_types::base::{ClusterId, Feature, Generation, Incarnation, LogIndex, NodeId, PartitionId, Slot, SlotSet};
use kept_file::KeptFile;

use super::action::{Action, Event};
use super::facts::{Facts, MemberFacts, ViewFacts};
use super::founding::KeptEvent;
use super::recorded_state::last_loss_after;
use crate::journal::{DiskReport, Fate, Files, Holdings, JournalReport};
use crate::keep::{FileName, Folder, KeptData, Offer, Report};

/// The files that a process has loaded, until they are deleted or set aside.
#[derive(Debug, Default)]
pub(super) struct FileRetention {
    kept: KeptFile,
    /// `None` for a process without a journal.
    journal: Option<JournalFiles>,
    stage: Stage,
}

/// How far the decision about the loaded files has come.
#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    /// No founded cluster is known yet, so the files may still take part in a founding.
    #[default]
    Offered,
    /// The node joins the cluster that it left, and isn't registered yet.
    Rejoining,
    /// The cluster has had the files' data since the log entry `since`. The log has been searched for accepted losses
    /// up to the entry `checked`.
    Continued { generation: Generation, since: LogIndex, checked: LogIndex },
    /// The files are deleted or set aside, or there were none.
    Decided,
}

/// Which rules the loaded data is judged by.
enum Loaded<'a> {
    Nothing,
    KeptFile(&'a Offer),
    Journal(&'a Holdings),
}

/// How far the data of the loaded files has got to other places.
struct Replacement {
    /// The nodes that are up, and know that the cluster continues with the files.
    informed: SlotSet,
    /// Whether a later snapshot of each loaded copy is on a disk.
    has_snapshots: bool,
    /// Whether a power cut could make a majority forget the cluster that has continued with the files.
    may_be_forgotten: bool,
    /// Whether the journal can't write, and the kept file of a stop needs the room of the old one.
    needs_room: bool,
}

// ---- decisions ------------------------------------------------------------------------------------------------------

impl FileRetention {
    /// For a process without a journal.
    pub(super) fn of_folder(folder: Folder) -> Self {
        Self { kept: KeptFile::new(folder), ..Self::default() }
    }

    /// For a process with a journal.
    pub(super) fn of_files(files: Files) -> Self {
        let journal = JournalFiles::new(files.report, files.has_inherited, files.journaled);
        Self { journal: Some(journal), ..Self::of_folder(files.folder) }
    }

    /// Judges the files by a new view of a founded cluster.
    pub(super) fn handle_view(&mut self, view: &ViewFacts<'_>, member: &MemberFacts<'_>, out: &mut Vec<Action>) {
        if let Some(journal) = &mut self.journal {
            journal.look_for_abandoned_writes(member, view.me.slot, self.kept.name.is_some());
        }
        let cluster = Cluster {
            view,
            origin: member.state.origin(),
            is_lossless: member.is_lossless(),
            may_have_accepted_loss: &|index| last_loss_after(member, index).is_some(),
        };
        self.judge(&cluster, out);
    }

    fn judge(&mut self, cluster: &Cluster<'_>, out: &mut Vec<Action>) {
        match self.stage {
            Stage::Offered => self.on_first_view(cluster, out),
            Stage::Rejoining => self.maybe_rejoin(cluster, out),
            Stage::Continued { generation, since, checked } => {
                self.stage = Stage::Continued { generation, since, checked: cluster.view.applied };
                let verdict = match self.loaded() {
                    Loaded::Nothing => Verdict::LeftOut,
                    Loaded::KeptFile(offer) => kept_file::judge_later(offer, cluster, generation, checked),
                    Loaded::Journal(_) => journal_files::judge_later(cluster, generation, checked),
                };
                if forbids(Rule::UnusedFilesAreSetAside, verdict != Verdict::Contained) {
                    self.carry_out(verdict, "the cluster has lost data that may be in it", out);
                }
            }
            Stage::Decided => {}
        }
    }

    /// Leaves [`Stage::Offered`].
    fn on_first_view(&mut self, cluster: &Cluster<'_>, out: &mut Vec<Action>) {
        let view = cluster.view;
        let verdict = match self.loaded() {
            Loaded::Nothing => Verdict::LeftOut,
            Loaded::KeptFile(offer) => kept_file::judge_founding(offer, cluster),
            Loaded::Journal(holdings) => journal_files::judge_founding(holdings, cluster),
        };
        if verdict == Verdict::Suspect {
            self.mark_suspect();
        }
        let is_taken = requires(Rule::UnusedFilesAreSetAside, verdict != Verdict::LeftOut);
        self.drop_unusable_files(is_taken, out);
        if self.kept.name.is_none() && !self.has_journal_files() {
            return self.finish(Fate::Delete);
        }
        // Before the node acknowledges a write in another cluster, its file must not look current any more. A file of
        // this very cluster keeps its name: at the next founding, the newer files of the others outrank it.
        let kept_in = self.kept.report.offer().map(|offer| offer.cluster);
        if kept_in.map_or(is_taken, |kept_in| kept_in != view.cluster) {
            self.kept.mark_used(out);
        }
        let may_rejoin = self.kept.name == Some(FileName::Kept) || self.holdings().is_some();
        if may_rejoin && self.offer().is_some_and(|offer| offer.cluster == view.cluster) {
            self.stage = Stage::Rejoining;
            return self.maybe_rejoin(cluster, out);
        }
        if self.kept.name.is_some() {
            out.push(Action::Log(Event::Kept(KeptEvent::OutOfUse)));
            if is_taken {
                out.push(Action::Log(Event::Kept(KeptEvent::Continued(self.kept.age))));
            }
        }
        if is_taken {
            self.stage = Stage::continued(view);
        } else if kept_in.is_some() {
            self.set_aside("the cluster may lack some or all of its data", out);
        } else {
            self.set_aside("it can't be used", out);
        }
    }

    /// Disposes of the files from which nothing was loaded.
    fn drop_unusable_files(&mut self, is_taken: bool, out: &mut Vec<Action>) {
        self.kept.set_older_aside(out);
        match self.loaded() {
            Loaded::Nothing if is_taken && self.kept.name.is_some() => {}
            // The journal sets aside the files that it couldn't read. Its other files have no data.
            Loaded::Nothing => self.decide_journal_files(Fate::Delete),
            Loaded::Journal(_) if self.kept.report.offer().is_none() => {
                self.set_kept_file_aside("it can't be used with the journal", out);
            }
            Loaded::KeptFile(_) | Loaded::Journal(_) => {}
        }
    }

    /// Leaves [`Stage::Rejoining`] once the node is registered. It then knows all that has happened in its absence.
    fn maybe_rejoin(&mut self, cluster: &Cluster<'_>, out: &mut Vec<Action>) {
        if !cluster.view.is_registered(cluster.view.me) {
            return;
        }
        let verdict = match self.loaded() {
            Loaded::Nothing => Verdict::LeftOut,
            Loaded::KeptFile(offer) => kept_file::judge_rejoin(offer, cluster),
            Loaded::Journal(holdings) => journal_files::judge_rejoin(holdings, cluster),
        };
        self.stage = Stage::continued(cluster.view);
        self.carry_out(verdict, "the cluster went on without this node, and may lack some of its data", out);
    }

    fn carry_out(&mut self, verdict: Verdict, why_left_out: &'static str, out: &mut Vec<Action>) {
        match verdict {
            Verdict::Contained => {}
            Verdict::Suspect => self.mark_suspect(),
            Verdict::LeftOut => self.set_aside(why_left_out, out),
        }
    }

    /// Whether a power cut could make a majority forget the cluster that has continued with the journal's files. That
    /// cluster is known to be on the disks of `recorded_by`.
    pub(super) fn may_be_forgotten(&self, view: &ViewFacts<'_>, recorded_by: SlotSet) -> bool {
        // Below this level no node can be asked what its disk has recorded.
        if !self.is_continued() || !view.level.has(Feature::SyncRounds) {
            return false;
        }
        let may_forget = |voter: NodeId| voter.slot != view.me.slot && !recorded_by.contains(voter.slot);
        self.holdings().is_some_and(|holdings| holdings.state.offer.members.is_quorum(may_forget))
    }

    /// Deletes the files, or sets suspect ones aside, once their data is safe elsewhere.
    pub(super) fn maybe_release(
        &mut self,
        facts: &Facts<'_>,
        disk: &DiskReport,
        may_be_forgotten: bool,
        out: &mut Vec<Action>,
    ) {
        let Stage::Continued { since, .. } = self.stage else { return };
        let Some(member) = facts.member() else { return };
        let replacement = Replacement {
            informed: nodes_that_applied(since, member, &facts.view),
            has_snapshots: disk.has_replaced_inherited,
            // A journal in trouble may need the room of the files.
            may_be_forgotten: may_be_forgotten && disk.trouble.is_none(),
            needs_room: facts.is_about_to_keep && disk.trouble.is_some(),
        };
        self.release_if_replaced(&facts.view, &replacement, out);
    }

    fn release_if_replaced(&mut self, view: &ViewFacts<'_>, replacement: &Replacement, out: &mut Vec<Action>) {
        let is_copied = self.offer().is_none_or(|offer| is_copied(offer, view, replacement.informed));
        if !requires(Rule::UsedFilesAwaitCopies, is_copied) {
            return;
        }
        let are_needed = forbids(Rule::LoadedFilesAwaitSnapshots, !replacement.has_snapshots)
            || forbids(Rule::AncestorsAwaitRecordedFoundings, replacement.may_be_forgotten);
        if self.holdings().is_some() && are_needed {
            // A node without a journal would delete the kept file now. The journal's earlier files stay.
            if (replacement.has_snapshots || replacement.needs_room) && !self.are_suspect() {
                self.kept.order_deletion(out);
                self.kept.name = None;
            }
        } else if self.are_suspect() {
            self.set_aside("the cluster may lack some of its data", out);
        } else {
            self.kept.order_deletion(out);
            self.finish(Fate::Delete);
        }
    }

    /// Sets all files aside, as an operator has ordered. The process then looks for a cluster as one without files.
    pub(super) fn give_up(&mut self, out: &mut Vec<Action>) {
        self.kept.set_older_aside(out);
        self.set_aside("an operator has chosen another cluster", out);
        // The files of the cluster that stays must not count as superseded.
        self.kept.report = Arc::default();
        self.stage = Stage::Offered;
    }

    /// Frees the name of the kept file, because the process is about to write a newer one.
    pub(super) fn make_way_for_kept_file(&mut self, out: &mut Vec<Action>) {
        if self.kept.name == Some(FileName::Kept) {
            self.set_kept_file_aside("the node writes a newer file", out);
        }
    }

    /// Sets the kept file aside. Journal files that are still undecided stay.
    fn set_kept_file_aside(&mut self, why: &'static str, out: &mut Vec<Action>) {
        if self.has_journal_files() {
            self.kept.order_setting_aside(why, out);
            self.kept.name = None;
        } else {
            self.set_aside(why, out);
        }
    }

    /// Sets the kept file and the journal's earlier files aside.
    fn set_aside(&mut self, why: &'static str, out: &mut Vec<Action>) {
        self.kept.order_setting_aside(why, out);
        self.finish(Fate::SetAside);
    }

    /// Ends the decision. From now on the node offers no data to a founding.
    fn finish(&mut self, journal_fate: Fate) {
        self.kept.forget();
        self.decide_journal_files(journal_fate);
        self.stage = Stage::Decided;
    }

    fn decide_journal_files(&mut self, fate: Fate) {
        if let Some(journal) = &mut self.journal {
            journal.decide(fate);
        }
    }

    fn mark_suspect(&mut self) {
        if let Some(journal) = &mut self.journal {
            journal.are_suspect = true;
        }
    }
}

impl Stage {
    const fn continued(view: &ViewFacts<'_>) -> Self {
        Self::Continued { generation: view.generation, since: view.applied, checked: view.applied }
    }
}

/// Whether the `informed` nodes make the files of `offer` unnecessary: points 2 and 3 of the overview.
fn is_copied(offer: &Offer, view: &ViewFacts<'_>, informed: SlotSet) -> bool {
    // A used file shows that the other files of its cluster are outdated. That evidence is needed while the nodes that
    // may not have renamed their files are a majority.
    let is_evidence = offer.members.is_quorum(|voter| !informed.contains(voter.slot));
    let is_safe = |partition| view.record(partition).is_some_and(|record| view.has_enough_copies(record, informed));
    !is_evidence && partitions_in(offer).all(is_safe)
}

/// The nodes that are up, and whose gossip says that they have applied the log entry at `index`.
fn nodes_that_applied(index: LogIndex, member: &MemberFacts<'_>, view: &ViewFacts<'_>) -> SlotSet {
    let has_applied = |slot: &Slot| {
        if *slot == view.me.slot {
            return view.is_registered(view.me);
        }
        member.gossip.entry(*slot).is_some_and(|(entry, _)| {
            entry.commit_index >= index && view.is_registered(NodeId::new(*slot, entry.incarnation))
        })
    };
    view.up.iter().filter(has_applied).collect()
}

// ---- what was loaded ------------------------------------------------------------------------------------------------

impl FileRetention {
    fn loaded(&self) -> Loaded<'_> {
        match self.holdings() {
            Some(holdings) => Loaded::Journal(holdings),
            None => self.kept.report.offer().map_or(Loaded::Nothing, Loaded::KeptFile),
        }
    }

    /// What this node tells the first leader about its kept file.
    pub(super) const fn kept_report(&self) -> &Arc<Report> {
        &self.kept.report
    }

    /// What this node tells the first leader about its journal; `None` without one.
    pub(super) fn journal_report(&self) -> Option<&Arc<JournalReport>> {
        self.journal.as_ref().map(|journal| &journal.report)
    }

    /// Whether the process has found any data, usable or not.
    pub(super) fn has_data(&self) -> bool {
        self.kept.report.data != KeptData::Nothing
    }

    /// The copies that were loaded with a journal.
    pub(super) fn holdings(&self) -> Option<&Holdings> {
        self.journal_report()?.holdings.as_ref()
    }

    /// What the files say about their last cluster, and which copies were loaded from them.
    pub(super) fn offer(&self) -> Option<&Offer> {
        self.holdings().map(|holdings| &holdings.state.offer).or_else(|| self.kept.report.offer())
    }

    /// The slots that didn't belong to the files' cluster.
    pub(super) fn outsiders(&self) -> SlotSet {
        self.offer().map_or(SlotSet::EMPTY, Offer::outside)
    }

    /// The cluster and the ended process whose files are on offer for a founding.
    pub(super) fn on_offer(&self) -> Option<(ClusterId, NodeId)> {
        match self.loaded() {
            _ if self.has_known_cluster() => None,
            Loaded::Journal(holdings) => Some((holdings.cluster(), any_process(holdings.state.offer.life.slot))),
            Loaded::KeptFile(offer) if !self.kept.report.is_outdated() => Some((offer.cluster, offer.life)),
            Loaded::KeptFile(_) | Loaded::Nothing => None,
        }
    }

    /// See [`Folder::foreign`].
    pub(super) fn foreign_files(&self) -> &[String] {
        &self.kept.foreign
    }

    /// The clock of `cluster` at the last checkpoint in the files; 0 if the files are of another cluster.
    pub(super) fn clock_ms_in(&self, cluster: ClusterId) -> u64 {
        self.journal.as_ref().filter(|journal| journal.cluster == cluster).map_or(0, |journal| journal.clock_ms)
    }

    /// See [`Files::journaled`].
    pub(super) fn is_journaled(&self, partition: PartitionId) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.journaled.contains(partition))
    }

    /// How many partitions in the loaded journal the cluster has lost.
    pub(super) fn lost_partitions(&self, view: &ViewFacts<'_>) -> u32 {
        match self.holdings() {
            Some(holdings) if self.is_continued() => partitions_in(&holdings.state.offer)
                .filter(|partition| view.has_no_copy_in_memory(*partition))
                .count() as u32,
            _ => 0,
        }
    }

    /// Whether the process has known a founded cluster since it loaded its files.
    pub(super) const fn has_known_cluster(&self) -> bool {
        !matches!(self.stage, Stage::Offered)
    }

    /// Whether the node has yet to find out if the cluster has lost data since its files were written.
    pub(super) const fn is_rejoining(&self) -> bool {
        matches!(self.stage, Stage::Rejoining)
    }

    const fn is_continued(&self) -> bool {
        matches!(self.stage, Stage::Continued { .. })
    }

    /// Whether the node must load its files again before it looks for another cluster, because the shards have handed
    /// the loaded copies to a cluster, or the journal has recorded one.
    pub(super) const fn has_to_reload(&self) -> bool {
        self.is_rejoining() || self.is_continued() || self.journal.is_some() && self.has_known_cluster()
    }

    /// Whether the kept file waits to be deleted until enough nodes have its data.
    pub(super) const fn awaits_deletion(&self) -> bool {
        self.is_continued() && self.kept.name.is_some()
    }

    /// What the journal should do with its earlier files.
    pub(super) fn journal_fate(&self) -> Fate {
        self.journal.as_ref().and_then(|journal| journal.fate).unwrap_or_default()
    }

    fn has_journal_files(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.fate == Some(Fate::Stay))
    }

    fn are_suspect(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.are_suspect)
    }

    /// Whether the journal should record for the next process that its earlier files are suspect. The state that it
    /// records includes log entries that aren't applied yet, so a loss in such an entry counts too.
    pub(super) fn should_record_suspicion(&self, member: &MemberFacts<'_>) -> bool {
        let Stage::Continued { checked, .. } = self.stage else { return false };
        self.journal.is_some() && (self.are_suspect() || last_loss_after(member, checked).is_some())
    }

    /// Whether the files are known to have writes that the cluster has gone on without.
    pub(super) fn has_abandoned_writes(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.has_abandoned_writes)
    }
}

/// Stands for whichever process was in `slot`. A journal may span several processes, so its note names none of them.
pub(super) fn any_process(slot: Slot) -> NodeId {
    NodeId::new(slot, Incarnation::default())
}
