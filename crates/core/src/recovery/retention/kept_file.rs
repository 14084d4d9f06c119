//! A loaded kept file, and the verdicts of a node that has loaded nothing else. A running cluster never reads a kept
//! file, so any doubt sets the file aside at once.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::base::{Generation, LogIndex, PartitionRecord};

use super::cluster::{Cluster, Verdict, partitions_in};
use crate::keep::{FileName, Folder, Offer, Report};
use crate::recovery::action::Action;
use crate::recovery::host_action::HostAction;

/// The verdict at the first view of a founded cluster.
pub(super) fn judge_founding(offer: &Offer, cluster: &Cluster<'_>) -> Verdict {
    let Some(origin) = cluster.origin else { return cluster.judge_by_table(offer) };
    let is_contained = cluster.was_founded_with(origin, offer) && !cluster.may_have_lost_since(origin);
    if is_contained { Verdict::Contained } else { Verdict::LeftOut }
}

/// The verdict when the node is back in the cluster that it left.
pub(super) fn judge_rejoin(offer: &Offer, cluster: &Cluster<'_>) -> Verdict {
    let is_contained = offer.generation == cluster.view.generation
        && partitions_in(offer).all(|partition| cluster.has_lived_on(offer, partition));
    if is_contained { Verdict::Contained } else { Verdict::LeftOut }
}

/// The verdict at a later view. The cluster had the file's data in `generation`, up to the log entry `checked`.
pub(super) fn judge_later(offer: &Offer, cluster: &Cluster<'_>, generation: Generation, checked: LogIndex) -> Verdict {
    let is_lost = |partition| cluster.view.record(partition).is_none_or(PartitionRecord::is_lost);
    let may_have_lost = generation != cluster.view.generation
        || (cluster.may_have_accepted_loss)(checked)
        || partitions_in(offer).any(is_lost);
    if may_have_lost { Verdict::LeftOut } else { Verdict::Contained }
}

/// What a process has found of its kept file.
#[derive(Debug, Default)]
pub(super) struct KeptFile {
    /// What this node tells the first leader about the file.
    pub(super) report: Arc<Report>,
    /// The file's present name; `None` if there was no file, or it is deleted or set aside.
    pub(super) name: Option<FileName>,
    /// Whether an older file is there as [`FileName::Used`].
    has_older: bool,
    /// The age of the file when it was loaded.
    pub(super) age: Duration,
    /// See [`Folder::foreign`].
    pub(super) foreign: Vec<String>,
}

impl KeptFile {
    pub(super) fn new(Folder { report, read, has_used, age, foreign }: Folder) -> Self {
        let has_older = has_used && read != Some(FileName::Used);
        Self { report: Arc::new(report), name: read, has_older, age, foreign }
    }

    pub(super) fn set_older_aside(&mut self, out: &mut Vec<Action>) {
        if self.has_older {
            self.has_older = false;
            out.push(Action::Host(HostAction::SetAside { file: FileName::Used, why: "the node has a newer file" }));
        }
    }

    /// Renames the file, so that no founding takes it for the newest data.
    pub(super) fn mark_used(&mut self, out: &mut Vec<Action>) {
        if self.name == Some(FileName::Kept) {
            self.name = Some(FileName::Used);
            out.push(Action::Host(HostAction::MarkUsed));
        }
    }

    pub(super) fn order_deletion(&self, out: &mut Vec<Action>) {
        out.extend(self.name.map(|file| Action::Host(HostAction::Delete(file))));
    }

    pub(super) fn order_setting_aside(&self, why: &'static str, out: &mut Vec<Action>) {
        out.extend(self.name.map(|file| Action::Host(HostAction::SetAside { file, why })));
    }

    /// From now on the node reports no data, only which clusters it knows to be superseded.
    pub(super) fn forget(&mut self) {
        let mut superseded = self.report.superseded.clone();
        if self.name == Some(FileName::Used) {
            superseded.extend(self.report.offer().map(|offer| offer.cluster));
        }
        self.name = None;
        self.report = Arc::new(Report { superseded, ..Report::default() });
    }
}
