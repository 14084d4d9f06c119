//! The start of a node with a journal: [`load`] picks its best copy of each partition from the journal and the kept file.
//!
//! 1. Survey each journal file, as far as the disk has it and it is sound.
//! 2. Find the last cluster that the node knew (`last_known_state`). Only the files of its lineage count: those of that
//!    cluster, and of the clusters that it was founded from.
//! 3. Choose each partition's best copy (`choose_copies`). A later cluster's copy beats an earlier cluster's, and within
//!    one cluster the higher position wins. The kept file wins a tie.
//! 4. Replay the chosen snapshots. If some part can't be read again, go back to step 2 without it.
//! 5. Delete the files that later files replace, and begin the next file.
//!
//! Whether the cluster uses these copies is decided later, by [`choose`](super::choose).

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{ClusterId, Feature, Instant, Level, PartitionId, Position, Version};

use super::briefing::{DiskReport, RecordedRun};
use super::disk::{Disk, Listing};
use super::file::{self, Entry, Flaw, RawEntry};
use super::promise_file;
use super::replay::{Chain, replay_all};
use super::report::{Evidence, Holdings, JournalReport, LoadedCopy};
use super::search::best_copy;
use super::survey::Survey;
use super::writer::{Inheritance, Journal, JournalOptions};
use crate::control::Force;
use crate::keep::{FileName, Folder, KeptData, KeptError, Offer, Report, Storage};
use crate::placement::PartitionSet;
use crate::replica::KeptCopy;

/// How far versions leap after a founding from journals. Lost writes had higher versions than any in the files, and a
/// clock may have been set back.
pub(crate) const VERSION_LEAP_MICROS: u64 = 60_000_000;

/// A report names at most so many earlier processes, the latest ones.
const LIVES_MAX: usize = 16;

/// What a start has found.
#[derive(Debug)]
pub struct Loaded {
    /// What the control core needs to know.
    pub files: Files,
    /// Why the kept file can't be used.
    pub kept_error: Option<KeptError>,
    /// What is wrong with the journal's files, by number; 0 stands for the folder.
    pub flaws: Vec<(u64, Flaw)>,
    /// The new journal, which has begun its first file.
    pub journal: Journal,
}

/// What the control core needs to know of a node's files.
#[derive(Clone, Debug)]
pub struct Files {
    /// What was found of the kept file.
    pub folder: Folder,
    /// What was loaded from the journal and the kept file together.
    pub report: JournalReport,
    /// The id of the new journal. A process may load its files several times, and each time begins a journal with
    /// another id.
    pub journal: u64,
    /// Whether the folder had files of an earlier journal.
    pub has_inherited: bool,
    /// What the journal has recorded about the run of the loaded copies.
    pub run: RecordedRun,
    /// The last force that the journal has recorded for the cluster of the loaded copies.
    pub force: Option<Force>,
    /// The loaded copies that the journal itself has on the disk, to their last effects.
    pub journaled: PartitionSet,
    /// The first report of the new journal.
    pub disk: DiskReport,
}

/// The memory of a process that has left a cluster without a majority. It takes the place of a kept file.
#[derive(Debug)]
pub struct Survivor {
    /// What the process knew about its cluster, and which copies it has.
    pub offer: Offer,
    /// The level of that cluster.
    pub level: Level,
    /// The copies.
    pub copies: BTreeMap<PartitionId, KeptCopy>,
}

/// Gives the shards the best copy of each partition, and begins the next file. `unix_ms` is the time of day at `now`.
pub fn load(
    storage: &mut dyn Storage,
    disk: &mut dyn Disk,
    options: JournalOptions,
    now: Instant,
    unix_ms: u64,
) -> Loaded {
    let mut staging = StagingStorage { storage, copies: BTreeMap::new() };
    let (folder, kept_error) = Folder::load(&mut staging, &options.cluster_name, now, unix_ms);
    Loaded { kept_error, ..load_journal(staging, folder, disk, options, now, unix_ms) }
}

/// Like [`load`], with the copies of `survivor` in place of those in a kept file.
pub fn load_survivor(
    Survivor { offer, level, copies }: Survivor,
    storage: &mut dyn Storage,
    disk: &mut dyn Disk,
    options: JournalOptions,
    now: Instant,
    unix_ms: u64,
) -> Loaded {
    let unread = Folder::list(storage, &options.cluster_name);
    let report = Report { data: KeptData::Offer(Box::new(offer)), level, unix_ms, ..unread.report };
    load_journal(
        StagingStorage { storage, copies },
        Folder { report, read: None, ..unread },
        disk,
        options,
        now,
        unix_ms,
    )
}

/// Whether `source` is a journal file that has recorded a cluster with this `name`.
pub fn has_recorded_cluster(source: impl Read, name: &str) -> bool {
    let mut has_state = false;
    let mut visit = |raw: RawEntry<'_>| {
        let entry = raw.decode()?;
        has_state = matches!(entry, Entry::State(_));
        Ok(!has_state && !matches!(entry, Entry::Head { name: other, .. } if other != name))
    };
    file::read(source, &mut visit).is_ok() && has_state
}

/// Adds the journal to what `folder` reports and `staging` has.
fn load_journal(
    mut staging: StagingStorage<'_>,
    mut folder: Folder,
    disk: &mut dyn Disk,
    options: JournalOptions,
    now: Instant,
    unix_ms: u64,
) -> Loaded {
    staging.storage.drop_given();
    let (listing, mut flaws) = sorted_listing(disk);
    let mut surveys: Vec<Survey> =
        listing.numbers.iter().map(|number| Survey::of(disk, *number, &options.cluster_name)).collect();

    let follows = folder.report.offer().map(|offer| offer.life);
    let (mut holdings, chains) =
        load_copies(&mut staging, &mut folder, &mut surveys, disk, &options.cluster_name, now, unix_ms);
    let StagingStorage { storage, copies } = staging;
    let (mut replaced, mut journaled) = (Vec::new(), PartitionSet::default());
    if let Some(holdings) = &mut holdings {
        holdings.note_loaded(&copies);
        journaled = journaled_copies(holdings, &surveys, &chains);
        holdings.leap_for_unrecorded_runs(&surveys);
        replaced = replaced_files(holdings, &surveys, &chains, &copies);
    }
    let loaded = match &holdings {
        Some(holdings) => holdings.copies.iter().map(|copy| copy.map(|copy| (copy.cluster, copy.last))).collect(),
        None => Vec::new(),
    };
    copies.into_iter().for_each(|(partition, copy)| storage.give(partition, copy));

    let is_damaged = !flaws.is_empty() || surveys.iter().any(Survey::hides_data);
    let last = surveys.iter().rev().find(|survey| survey.state.is_some());
    let promise = promise_file::decode(&listing.promise);
    // From level 5 on, no program has written these files that doesn't keep a promise file.
    let lacks_promise = promise.is_none()
        && last.and_then(|last| last.state.as_ref()).is_some_and(|it| it.level.has(Feature::Promises));
    let is_behind = listing.is_behind || lacks_promise;
    // A promise vouches for journal files. Without any, the node is like one with a new disk.
    let promise = (!is_behind && !is_damaged).then(|| promise.filter(|_| last.is_some()).unwrap_or_default());
    let of_loaded = last.filter(|last| last.cluster() == holdings.as_ref().map(Holdings::cluster));
    let run = of_loaded.map(|last| last.run).unwrap_or_default();
    let force = of_loaded.and_then(|last| last.force);
    // If the journal was behind or is damaged, the cluster may have run on long after its last checkpoint. So the
    // node's earlier processes are no witnesses of the cluster's end.
    let lives = surveys.iter().rev().flat_map(|survey| survey.lives.iter().rev().copied());
    let lives = lives.filter(|_| !forbids(Rule::LateJournalsAreNoWitnesses, is_behind || is_damaged));
    let report = JournalReport { lives: lives.take(LIVES_MAX).collect(), holdings };
    if folder.report.offer().is_none() && (report.holdings.is_some() || is_damaged) {
        // The report must show that this node had data, even without a usable kept file. Otherwise a leader that knows
        // no journals would found an empty cluster, and this node wouldn't wait.
        (folder.report.data, folder.report.level) = (KeptData::Unusable, Feature::Journals.level());
    }
    let is_of_other_lineage = |survey: &Survey| {
        survey
            .cluster()
            .is_some_and(|cluster| report.holdings.as_ref().is_none_or(|holdings| holdings.depth(cluster).is_none()))
    };
    let mut files: Vec<_> =
        surveys.iter().map(|survey| (survey.number, survey.hides_data() || is_of_other_lineage(survey))).collect();
    for (number, _) in files.extract_if(.., |(number, _)| !is_damaged && replaced.contains(number)) {
        disk.remove(number);
    }
    for survey in surveys {
        let number = survey.number;
        flaws.extend(survey.into_flaws().map(|flaw| (number, flaw)));
    }
    let (highest, has_inherited) = (listing.highest, !listing.numbers.is_empty());
    let inheritance = Inheritance { files, highest, loaded, follows, is_behind, promise, journaled: journaled.clone() };
    let journal = Journal::begin(options, inheritance, disk, now, unix_ms);
    let disk = journal.report().clone();
    let files = Files { folder, report, journal: disk.journal, has_inherited, run, force, journaled, disk };
    Loaded { files, kept_error: None, flaws, journal }
}

/// Leaves the best copies that can be read in `staging`. Returns what the node holds, and the snapshots that were replayed.
fn load_copies(
    staging: &mut StagingStorage<'_>,
    folder: &mut Folder,
    surveys: &mut [Survey],
    disk: &mut dyn Disk,
    name: &str,
    now: Instant,
    unix_ms: u64,
) -> (Option<Holdings>, BTreeMap<PartitionId, Chain>) {
    loop {
        let unjudged = folder.report.clone();
        let Some(mut holdings) = last_known_state(&mut folder.report, surveys) else { return (None, BTreeMap::new()) };
        let chains = choose_copies(&mut holdings, &mut folder.report, surveys, &mut staging.copies);
        // After a boot the clock may be behind the files. Times to live must count at least up to their end.
        if replay_all(disk, name, surveys, &chains, &mut staging.copies, now, unix_ms.max(holdings.unix_ms)) {
            return (Some(holdings), chains);
        }
        // The chosen snapshots have displaced other copies. A kept file still has those, but a survivor doesn't.
        if folder.read.is_some() {
            staging.copies.clear();
            *folder = Folder::load(staging, name, now, unix_ms).0;
            continue;
        }
        staging.copies.retain(|partition, _| !chains.contains_key(partition));
        folder.report = unjudged;
        if let KeptData::Offer(offer) = &mut folder.report.data {
            for (partition, copy) in (0..).map(PartitionId).zip(&mut offer.copies) {
                if chains.contains_key(&partition) {
                    *copy = None;
                }
            }
        }
    }
}

/// The files on `disk`, the oldest first. If the folder can't be read, there are none, and a flaw says why.
fn sorted_listing(disk: &dyn Disk) -> (Listing, Vec<(u64, Flaw)>) {
    match disk.list() {
        Ok(mut listing) => {
            listing.numbers.sort_unstable();
            (listing, Vec::new())
        }
        Err(error) => (Listing::default(), vec![(0, Flaw::Io(error))]),
    }
}

/// The loaded copies that the journal has on the disk, without a kept file.
fn journaled_copies(holdings: &Holdings, surveys: &[Survey], chains: &BTreeMap<PartitionId, Chain>) -> PartitionSet {
    let is_journaled = |partition: PartitionId, copy: &LoadedCopy| {
        let is_whole_in = |survey: &Survey| {
            let snapshot = survey.snapshots.get(&partition).filter(|_| survey.cluster() == Some(copy.cluster));
            survey.is_on_disk()
                && snapshot.is_some_and(|snapshot| snapshot.base.is_none() && snapshot.last == copy.last)
        };
        match chains.get(&partition) {
            Some(chain) => chain[0].1.base.is_none() && is_on_disk(chain, surveys),
            None => surveys.iter().any(is_whole_in),
        }
    };
    let copies = (0..).map(PartitionId).zip(&holdings.copies);
    copies.filter(|(partition, copy)| copy.is_some_and(|copy| is_journaled(*partition, &copy))).map(|it| it.0).collect()
}

fn is_on_disk(chain: &Chain, surveys: &[Survey]) -> bool {
    chain.iter().all(|(place, _)| surveys[*place].is_on_disk())
}

/// The last state that the node has recorded, in its journal or its kept file, with only the kept file's copies so far.
/// `None` below level 4. This also changes `kept`: an older kept file of another lineage becomes unusable, and a kept
/// file that a later process has loaded becomes outdated.
fn last_known_state(kept: &mut Report, surveys: &[Survey]) -> Option<Holdings> {
    let last = surveys.iter().rev().find(|survey| survey.state.is_some());
    let of_kept = Holdings::of_kept(kept);
    let is_followed = |file: &Holdings| surveys.iter().any(|survey| survey.follows == Some(file.state.offer.life));
    let of_kept = of_kept.map(|file| Holdings { knows_later_run: file.knows_later_run && !is_followed(&file), ..file });
    if let Some(of_kept) = of_kept.as_ref().filter(|file| file.state.level.has(Feature::Journals) && is_followed(file))
        && is_enforced(Rule::LoadedFilesAreOutdated)
    {
        // A power cut may have undone the renaming of the kept file to `.used`.
        kept.superseded.push(of_kept.cluster());
    }
    let of_journal = last.and_then(|last| {
        let mut state = last.state.clone()?;
        // The flag is about earlier files, so it ends when none is left. A power cut may have taken the entry that
        // clears it.
        state.has_suspect_files &= surveys[0].number != last.number || of_kept.is_some();
        let copies = vec![None; state.offer.holders.len()];
        let recorded = (state.offer.generation, state.offer.index);
        let evidence = Evidence { last_sets: last.last_sets.clone(), ..Evidence::default() };
        Some(Holdings { recorded, state, copies, evidence, unix_ms: last.unix_ms, ..Holdings::default() })
    });
    let mut holdings = match (of_kept, of_journal) {
        (Some(of_kept), Some(mut of_journal)) if of_journal.is_related_to(&of_kept) => {
            if of_kept.cluster() == of_journal.cluster() {
                of_journal.knows_later_run = of_kept.knows_later_run;
                // A process that has recorded nothing may have seen an operator give up data that these files have.
                of_journal.state.has_suspect_files |= of_journal.state.offer.life != of_kept.state.offer.life;
                if of_kept.state.offer.age() >= of_journal.state.offer.age() {
                    of_journal.state.offer = of_kept.state.offer;
                }
            }
            let evidence = Evidence { last_sets: of_journal.evidence.last_sets.take(), ..of_kept.evidence };
            Holdings { copies: of_kept.copies, evidence, ..of_journal }
        }
        (Some(of_kept), Some(of_journal)) if of_kept.unix_ms < of_journal.unix_ms => {
            kept.data = KeptData::Unusable;
            of_journal
        }
        (of_kept, of_journal) => of_kept.or(of_journal)?,
    };
    for survey in surveys {
        if survey.cluster().is_some_and(|cluster| holdings.depth(cluster).is_some()) {
            holdings.newest = holdings.newest.max(survey.newest);
            holdings.version_max = holdings.version_max.max(survey.version_max);
        }
    }
    holdings.state.level.has(Feature::Journals).then_some(holdings)
}

/// Chooses the best copy of each partition, and notes it in `holdings`. Returns the snapshots to replay wherever the
/// journal beats the kept file. `copies` has the kept file's copies, and loses those that are neither chosen nor
/// continued.
fn choose_copies(
    holdings: &mut Holdings,
    kept: &mut Report,
    surveys: &[Survey],
    copies: &mut BTreeMap<PartitionId, KeptCopy>,
) -> BTreeMap<PartitionId, Chain> {
    let mut chains = BTreeMap::new();
    let clusters = holdings.state.origin.lineage(holdings.cluster());
    copies.retain(|partition, _| holdings.copies.get(partition.index()).is_some_and(Option::is_some));
    for partition in (0..holdings.copies.len()).map(|number| PartitionId(number as u16)) {
        let mut of_kept = holdings.spare(partition);
        if let Some((spare, copy)) = of_kept.as_mut().zip(copies.get(&partition)) {
            spare.copy.is_whole |= copy.is_whole;
        }
        let Some((spare, chain)) = best_copy(partition, surveys, &clusters, of_kept) else { continue };
        holdings.set_spare(partition, spare);
        if chain.is_empty() {
            continue;
        }
        if chain[0].1.base.is_none() {
            copies.remove(&partition);
        }
        if let KeptData::Offer(offer) = &mut kept.data {
            offer.copies[partition.index()] = None;
        }
        chains.insert(partition, chain);
    }
    chains
}

/// The files that can be deleted at once, because the next start would load and report the same without them. Otherwise
/// only a process that lives for some seconds deletes earlier files, and they would pile up in a crash loop.
///
/// The best copies from before the node's last cluster stay. If only this disk has recorded that cluster, the other nodes
/// found the next one from its ancestors, and may wait for those copies.
fn replaced_files(
    holdings: &Holdings,
    surveys: &[Survey],
    chains: &BTreeMap<PartitionId, Chain>,
    copies: &BTreeMap<PartitionId, KeptCopy>,
) -> Vec<u64> {
    // A kept file may be on tmpfs and vanish in a power cut, so no file is deleted while a copy depends on a kept file.
    let stands_alone = |chain: &Chain| {
        chain[0].1.base.is_none()
            && chain.last().is_some_and(|(_, last)| last.checkpoint.is_some())
            && is_on_disk(chain, surveys)
    };
    let is_suspect = holdings.state.origin.is_agreed || holdings.state.has_suspect_files;
    let suffice = chains.keys().eq(copies.keys()) && chains.values().all(stands_alone) && !is_suspect;
    let mut used: BTreeSet<usize> = chains.values().flatten().map(|(place, _)| *place).collect();
    let Some(&last) = used.last().filter(|_| suffice) else { return Vec::new() };
    let next = &surveys[last];
    let is_replaced = |survey: &&Survey| {
        survey.cluster().is_none_or(|cluster| holdings.depth(cluster).is_some())
            && survey.follows.is_none_or(|life| next.follows == Some(life))
            && survey.newest <= next.newest
            && survey.version_max <= next.version_max
    };
    let ancestors = &holdings.state.origin.ancestors;
    let earlier = chains.keys().filter_map(|partition| best_copy(*partition, surveys, ancestors, None));
    if is_enforced(Rule::AncestorsAwaitRecordedFoundings) {
        used.extend(earlier.flat_map(|(_, chain)| chain).map(|(place, _)| place));
    }
    let unused = (0..last).filter(|place| !used.contains(place)).map(|place| &surveys[place]);
    unused.filter(is_replaced).map(|survey| survey.number).collect()
}

impl Holdings {
    /// How many clusters of the node's lineage came before `cluster`; `None` if it isn't in the lineage.
    fn depth(&self, cluster: ClusterId) -> Option<usize> {
        self.state.origin.ancestors.iter().chain([&self.cluster()]).position(|known| *known == cluster)
    }

    fn is_related_to(&self, earlier: &Self) -> bool {
        self.depth(earlier.cluster()).is_some() && self.copies.len() == earlier.copies.len()
    }

    /// Drops the copies that couldn't be replayed, and raises the highest version to that of the `loaded` ones.
    fn note_loaded(&mut self, loaded: &BTreeMap<PartitionId, KeptCopy>) {
        for (number, copy) in self.copies.iter_mut().enumerate() {
            let loaded = loaded.get(&PartitionId(number as u16));
            self.version_max = self.version_max.max(loaded.map(|copy| copy.version_max).unwrap_or_default());
            copy.take_if(|_| loaded.is_none());
        }
        self.state.offer.copies =
            self.copies.iter().map(|copy| copy.map(|copy| copy.last)).collect::<Vec<Option<Position>>>();
    }

    /// Leaps the version once more for each of the last files that records no cluster. Its process may have taken part
    /// in a founding, and lost power before it recorded that. The next founding would find the same files, and leap to
    /// the same versions.
    fn leap_for_unrecorded_runs(&mut self, surveys: &[Survey]) {
        self.version_max = self.version_max.max(self.state.origin.version_floor);
        // The earliest process comes first: its clock may have been ahead of the later ones'.
        let first = surveys.iter().rposition(|survey| survey.state.is_some()).map_or(0, |recorded| recorded + 1);
        for survey in &surveys[first..] {
            if is_enforced(Rule::UnrecordedRunsCount) {
                self.version_max =
                    Version(self.version_max.max(survey.version_max).0.saturating_add(VERSION_LEAP_MICROS));
            }
        }
    }

    /// The time since the files were last written.
    #[must_use]
    pub const fn age(&self, unix_ms: u64) -> Duration {
        Duration::from_millis(unix_ms.saturating_sub(self.unix_ms))
    }
}

/// Wraps a folder, and holds the kept file's copies back from the shards until they are compared with the journal's.
struct StagingStorage<'a> {
    storage: &'a mut dyn Storage,
    copies: BTreeMap<PartitionId, KeptCopy>,
}

impl Storage for StagingStorage<'_> {
    fn names(&self) -> Vec<FileName> {
        self.storage.names()
    }

    fn rename_unfinished(&mut self, to: FileName) {
        self.storage.rename_unfinished(to);
    }

    fn open(&self, name: FileName) -> Result<Box<dyn Read>, KeptError> {
        self.storage.open(name)
    }

    fn give(&mut self, partition: PartitionId, copy: KeptCopy) {
        self.copies.insert(partition, copy);
    }

    fn drop_given(&mut self) {
        self.copies.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::Moment;
    use crate::journal::survey::Snapshot;

    #[test]
    fn a_partition_that_is_only_in_an_old_file_does_not_keep_the_files_after_it() {
        let surveys: Vec<_> = (1..=6).map(|number| Survey { number, ..Survey::default() }).collect();
        let mut snapshot = Snapshot::default();
        snapshot.checkpoint = Some(Moment::default());
        let chains = BTreeMap::from([(PartitionId(0), vec![(1, snapshot)]), (PartitionId(1), vec![(4, snapshot)])]);
        let copies = chains.keys().map(|partition| (*partition, KeptCopy::default())).collect();
        assert_eq!(replaced_files(&Holdings::default(), &surveys, &chains, &copies), [1, 3, 4]);
    }

    #[test]
    fn each_unrecorded_run_leaps_beyond_the_one_before_although_the_clock_was_set_back() {
        let clocks = [10 * VERSION_LEAP_MICROS, 1].map(Version);
        let surveys = clocks.map(|version_max| Survey { version_max, ..Survey::default() });
        let after = |runs: usize| {
            let mut holdings = Holdings::default();
            holdings.leap_for_unrecorded_runs(&surveys[..runs]);
            holdings.version_max.0
        };
        assert_eq!(after(2), after(1) + VERSION_LEAP_MICROS);
    }
}
