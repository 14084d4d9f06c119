//! Where the journal stood at each save, and whether a journal has all that is in a saved file.
//!
//! Each start founds a new cluster, a *run*, which descends from the run whose files it has loaded. Within a run, each
//! partition numbers its effects. So a run and these numbers name a point of the server's history, without any clock.

use std::fs;
use std::path::Path;

use blake3::Hash;
use jumpgate_core::journal::Reach;
use jumpgate_types::base::Seq;
use serde::{Deserialize, Serialize};

/// The most records that stay. A folder has three files, and one more content during a save.
const RECORDS_MAX: usize = 16;

/// A stretch of one run. A file that was made during it has all effects up to `before`, and none beyond `after`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Stretch {
    /// The id of the cluster.
    pub(super) run: String,
    /// The last effect of each partition.
    pub(super) before: Vec<u64>,
    pub(super) after: Vec<u64>,
    /// Whether the server has stopped with this save.
    pub(super) is_last: bool,
    /// When the save began. It is compared only with exports, which have nothing but their time.
    pub(super) began_unix_s: u64,
}

/// A file that has taken the place of the journal, until a new journal has loaded it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Successor {
    /// The names of the file, and of the folder in which the journal is set aside.
    pub(super) file: String,
    pub(super) aside: String,
}

/// What is known about one content of Redis' files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Record {
    hash: String,
    stretch: Stretch,
    /// The run whose journal the saving process had loaded.
    loaded_run: Option<String>,
    /// The latest run that was found to have this content. A journal knows only its last ancestors.
    later_run: Option<String>,
}

/// How a journal compares with a file. Of several records for one content, the highest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    /// Each may have writes that the other lacks.
    Unknown,
    /// The journal ends before the file's save began.
    FileIsNewer,
    /// The journal has the file's data, or has gone on from it.
    JournalHasAll,
}

/// The content of `jumpgate.saves`: records of saves and loads, the earliest first. Earlier releases don't read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct History {
    records: Vec<Record>,
    pub(super) successor: Option<Successor>,
    /// The run whose journal this process has loaded.
    #[serde(skip)]
    loaded_run: Option<String>,
}

impl History {
    /// A file that is missing or damaged has no records.
    pub(super) fn read(path: &Path) -> Self {
        fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    pub(super) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("it has only text and numbers")
    }

    /// Records that the content `hash` is of `stretch`, and forgets the other contents unless they are `needed`.
    pub(super) fn add(&mut self, hash: Hash, stretch: Stretch, needed: impl Fn(Hash) -> bool) {
        let hash = hash.to_string();
        self.records.retain(|record| {
            let is_replaced = record.hash == hash && record.stretch.run == stretch.run;
            !is_replaced && Hash::from_hex(&record.hash).is_ok_and(&needed)
        });
        self.records.drain(..self.records.len().saturating_sub(RECORDS_MAX - 1));
        self.records.push(Record { hash, stretch, loaded_run: self.loaded_run.clone(), later_run: None });
    }

    /// Compares the content `hash` with the files that end at `reach`. `None` if there is no record of it.
    pub(super) fn judge(&self, hash: Hash, reach: &Reach) -> Option<Verdict> {
        let hash = hash.to_string();
        self.records.iter().filter(|record| record.hash == hash).map(|record| record.judge(reach)).max()
    }

    /// Orders contents by the time of their last records.
    pub(super) fn rank(&self, hash: Hash) -> Option<usize> {
        let hash = hash.to_string();
        self.records.iter().rposition(|record| record.hash == hash)
    }

    /// Whether the files that end at `reach` have every recorded content.
    pub(super) fn is_all_in(&self, reach: &Reach) -> bool {
        let mut hashes = self.records.iter().flat_map(|record| Hash::from_hex(&record.hash));
        hashes.all(|hash| self.judge(hash, reach) == Some(Verdict::JournalHasAll))
    }

    /// When the content `hash` was last saved or loaded.
    pub(super) fn stretch(&self, hash: Hash) -> Option<&Stretch> {
        self.rank(hash).map(|rank| &self.records[rank].stretch)
    }

    /// Notes that this process continues with the files that end at `reach`.
    pub(super) fn note_start(&mut self, reach: &Reach) {
        self.loaded_run = last_run(reach);
        self.successor = None;
        for record in &mut self.records {
            if record.judge(reach) == Verdict::JournalHasAll && self.loaded_run.as_ref() != Some(&record.stretch.run) {
                record.later_run.clone_from(&self.loaded_run);
            }
        }
    }

    pub(super) fn has_same_records(&self, other: &Self) -> bool {
        self.records == other.records && self.successor == other.successor
    }
}

impl Stretch {
    /// Whether its file has all that is in the files that end at `reach`.
    pub(super) fn has_all_of(&self, reach: &Reach) -> bool {
        last_run(reach).as_ref() == Some(&self.run) && self.begins_after(reach)
    }

    fn begins_after(&self, reach: &Reach) -> bool {
        let is_before = |(partition, last): (usize, &Seq)| last.0 <= self.before.get(partition).map_or(0, |seq| *seq);
        reach.flaw.is_none() && reach.last.iter().enumerate().all(is_before)
    }
}

impl Record {
    fn judge(&self, reach: &Reach) -> Verdict {
        let Stretch { run, after, .. } = &self.stretch;
        let last_run = last_run(reach);
        let is_same_run = last_run.as_ref() == Some(run);
        let descends_from = |run: &String| reach.lineage.iter().any(|cluster| cluster.to_string() == *run);
        // The start of that later run has compared the two.
        let has_gone_on = !is_same_run && descends_from(run) || self.later_run.as_ref().is_some_and(descends_from);
        let last = |partition: usize| reach.last.get(partition).copied().unwrap_or(Seq::ZERO).0;
        if has_gone_on || is_same_run && after.iter().enumerate().all(|(partition, seq)| last(partition) >= *seq) {
            return Verdict::JournalHasAll;
        }
        // A journal that has failed from the start on still ends in the run before, or has recorded none.
        let is_same_journal = is_same_run || last_run.is_none() || last_run == self.loaded_run;
        if is_same_journal && self.stretch.begins_after(reach) { Verdict::FileIsNewer } else { Verdict::Unknown }
    }
}

/// The run in which these files end.
pub(super) fn last_run(reach: &Reach) -> Option<String> {
    reach.lineage.last().map(ToString::to_string)
}
