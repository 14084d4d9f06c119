//! The start of a node with a journal: the best copy of each partition, from the journal's files and the kept file.
//!
//! Only the files of one *descent* count: those of the last cluster that the node knew, and of the clusters that it was
//! founded from. A later cluster's copy is better than an earlier one's, and in one cluster the higher position is.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{ClusterId, Instant, Level, PartitionId, Position, Version};

use super::disk::{Disk, Listing};
use super::file::{self, Entry, Flaw, RawEntry};
use super::plan::VERSION_LEAP_MICROS;
use super::report::{HeldCopy, Holdings, JournalReport};
use super::survey::{Image, Survey};
use super::writer::{Inheritance, Journal, JournalOptions};
use crate::keep::{FileName, Folder, KeptData, KeptError, Report, Storage};
use crate::replica::KeptCopy;
use crate::store::{Aged, Effect};

/// The most earlier processes in a report, the latest ones.
const LIVES_MAX: usize = 16;

/// What a start has found.
#[derive(Debug)]
pub struct Loaded {
    /// For the control core.
    pub files: Files,
    /// Why the kept file can't be used.
    pub kept_error: Option<KeptError>,
    /// The journal's files that weren't read to their end, by number; 0 stands for the folder.
    pub flaws: Vec<(u64, Flaw)>,
    /// The journal that goes on from here.
    pub journal: Journal,
}

/// What the control core needs to know of a node's files.
#[derive(Clone, Debug)]
pub struct Files {
    /// The kept file.
    pub folder: Folder,
    /// All files together.
    pub report: JournalReport,
    /// What tells the journal that goes on from here from the others of this process.
    pub journal: u64,
    /// Whether there are files of an earlier one.
    pub has_inherited: bool,
}

/// Gives the shards the best copy of each partition, and begins the next file. `unix_ms` is the time of day `now`.
pub fn load(
    storage: &mut dyn Storage,
    disk: &mut dyn Disk,
    options: JournalOptions,
    now: Instant,
    unix_ms: u64,
) -> Loaded {
    let mut held = Held { storage, copies: BTreeMap::new() };
    let (mut folder, kept_error) = Folder::load(&mut held, &options.cluster_name, now, unix_ms);
    let Held { storage, mut copies } = held;
    let mut flaws = Vec::new();
    let mut listing = disk.list().unwrap_or_else(|error| {
        flaws.push((0, Flaw::Io(error)));
        Listing::default()
    });
    listing.numbers.sort_unstable();
    let mut surveys: Vec<Survey> =
        listing.numbers.iter().map(|it| Survey::of(disk, *it, &options.cluster_name)).collect();

    let follows = folder.report.offer().map(|offer| offer.life);
    let mut holdings = merge(&mut folder.report, &surveys);
    let mut replaced = Vec::new();
    if let Some(holdings) = &mut holdings {
        let chains = choose_copies(holdings, &mut folder.report, &surveys, &mut copies);
        replay_all(disk, &mut surveys, &chains, &mut copies, now, unix_ms);
        holdings.note_loaded(&copies);
        holdings.note_traceless_runs(&surveys);
        replaced = replaced_files(holdings, &surveys, &chains, &copies);
    }
    let loaded = match &holdings {
        Some(holdings) => holdings.copies.iter().map(|copy| copy.map(|it| (it.cluster, it.last))).collect(),
        None => Vec::new(),
    };
    copies.into_iter().for_each(|(partition, copy)| storage.give(partition, copy));

    let hides_data = |survey: &Survey| survey.flaw.as_ref().is_some_and(Flaw::hides_data);
    let is_doubtful = !flaws.is_empty() || surveys.iter().any(hides_data);
    // The cluster may have run on long after the marks of such a node.
    let lives = surveys.iter().rev().flat_map(|survey| survey.lives.iter().rev().copied());
    let lives = lives.filter(|_| !forbids(Rule::LateJournalsAreNoWitnesses, listing.is_behind || is_doubtful));
    let report = JournalReport { lives: lives.take(LIVES_MAX).collect(), holdings };
    if folder.report.offer().is_none() && (report.holdings.is_some() || is_doubtful) {
        // For a leader that knows no journals, and for this node's own wait.
        (folder.report.data, folder.report.level) = (KeptData::Unusable, Level::FOURTH);
    }
    let is_stray = |survey: &Survey| {
        survey.cluster().is_some_and(|it| report.holdings.as_ref().is_none_or(|holdings| holdings.depth(it).is_none()))
    };
    let mut files: Vec<_> = surveys.iter().map(|it| (it.number, hides_data(it) || is_stray(it))).collect();
    for (number, _) in files.extract_if(.., |(number, _)| !is_doubtful && replaced.contains(number)) {
        disk.remove(number);
    }
    flaws.extend(surveys.into_iter().filter_map(|survey| Some((survey.number, survey.flaw?))));
    let inheritance = Inheritance { files, highest: listing.highest, loaded, follows, is_behind: listing.is_behind };
    let journal = Journal::begin(options, inheritance, disk, now, unix_ms);
    let files = Files { folder, report, journal: journal.report().journal, has_inherited: !listing.numbers.is_empty() };
    Loaded { files, kept_error, flaws, journal }
}

/// What the node knew last, by the journal or the kept file, and the copies of the latter. A kept file of another descent
/// leaves `kept`, and one that a later process has loaded counts as outdated.
fn merge(kept: &mut Report, surveys: &[Survey]) -> Option<Holdings> {
    let last = surveys.iter().rev().find(|survey| survey.state.is_some());
    let of_kept = Holdings::of_kept(kept);
    let is_followed = |it: &Holdings| surveys.iter().any(|survey| survey.follows == Some(it.state.offer.life));
    let of_kept = of_kept.map(|it| Holdings { knows_later_run: it.knows_later_run && !is_followed(&it), ..it });
    if let Some(of_kept) = of_kept.as_ref().filter(|it| it.state.level >= Level::FOURTH && is_followed(it))
        && is_enforced(Rule::LoadedFilesAreOutdated)
    {
        // The file's new name may not have reached the disk.
        kept.superseded.push(of_kept.cluster());
    }
    let of_journal = last.and_then(|last| {
        let mut state = last.state.clone()?;
        // Without earlier files the doubt is over. A power cut may have taken the entry that says so.
        state.has_doubtful_files &= surveys[0].number != last.number || of_kept.is_some();
        let copies = vec![None; state.offer.holders.len()];
        let recorded = (state.offer.generation, state.offer.index);
        Some(Holdings { recorded, state, copies, unix_ms: last.unix_ms, ..Holdings::default() })
    });
    let mut holdings = match (of_kept, of_journal) {
        (Some(of_kept), Some(mut of_journal)) if of_journal.is_related_to(&of_kept) => {
            if of_kept.cluster() == of_journal.cluster() {
                of_journal.knows_later_run = of_kept.knows_later_run;
                if of_kept.state.offer.age() >= of_journal.state.offer.age() {
                    of_journal.state.offer = of_kept.state.offer;
                }
            }
            Holdings { copies: of_kept.copies, ..of_journal }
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
    (holdings.state.level >= Level::FOURTH).then_some(holdings)
}

/// The images that make up a copy, the earliest first, each with the place of its file among the surveys.
type Chain = Vec<(usize, Image)>;

/// Chooses the best copy of each partition. Returns the images to replay for those that the kept file lacks, and drops what is
/// not needed of its `copies`.
fn choose_copies(
    holdings: &mut Holdings,
    kept: &mut Report,
    surveys: &[Survey],
    copies: &mut BTreeMap<PartitionId, KeptCopy>,
) -> BTreeMap<PartitionId, Chain> {
    let mut chains = BTreeMap::new();
    copies.retain(|partition, _| holdings.copies.get(partition.index()).is_some_and(Option::is_some));
    for partition in (0..holdings.copies.len()).map(|number| PartitionId(number as u16)) {
        let of_kept = holdings.copies[partition.index()];
        let mut images: Vec<(HeldCopy, Chain)> = Vec::new();
        for (place, survey) in surveys.iter().enumerate() {
            let cluster = survey.cluster().filter(|cluster| holdings.depth(*cluster).is_some());
            let Some((cluster, image)) = cluster.zip(survey.images.get(&partition)) else { continue };
            let is_base = |copy: &HeldCopy| Some((copy.cluster, copy.last)) == image.base;
            let mut chain = match images.iter().find(|(copy, _)| is_base(copy)) {
                _ if image.base.is_none() || of_kept.as_ref().is_some_and(is_base) => Vec::new(),
                Some((_, chain)) => chain.clone(),
                None => continue,
            };
            chain.push((place, *image));
            images.push((HeldCopy { cluster, last: image.last, is_whole: true, mark: image.mark }, chain));
        }
        let mark = images.iter().filter_map(|(copy, _)| copy.mark).max();
        let rank = |copy: &HeldCopy| copy.rank(holdings.depth(copy.cluster));
        let best = images.into_iter().max_by_key(|(copy, _)| rank(copy));
        let best = best.filter(|(copy, _)| of_kept.is_none_or(|of_kept| rank(&of_kept) < rank(copy)));
        let copy = best.as_ref().map(|(copy, _)| *copy).or(of_kept);
        holdings.copies[partition.index()] = copy.map(|copy| HeldCopy { mark, ..copy });
        let Some((_, chain)) = best else { continue };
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

/// The files without which the next start would load and report the same. Only a process that lives for some seconds deletes
/// what it has inherited, so they would pile up in a crash loop.
fn replaced_files(
    holdings: &Holdings,
    surveys: &[Survey],
    chains: &BTreeMap<PartitionId, Chain>,
    copies: &BTreeMap<PartitionId, KeptCopy>,
) -> Vec<u64> {
    // A kept file may lie in memory, so it replaces none.
    let stands_alone = |chain: &Chain| chain[0].1.base.is_none() && chain.last().is_some_and(|it| it.1.mark.is_some());
    let is_doubtful = holdings.state.origin.is_agreed || holdings.state.has_doubtful_files;
    let suffice = chains.keys().eq(copies.keys()) && chains.values().all(stands_alone) && !is_doubtful;
    let used: BTreeSet<usize> = chains.values().flatten().map(|(place, _)| *place).collect();
    let Some(&last) = used.last().filter(|_| suffice) else { return Vec::new() };
    let next = &surveys[last];
    let is_replaced = |survey: &&Survey| {
        survey.cluster().is_none_or(|cluster| holdings.depth(cluster).is_some())
            && survey.follows.is_none_or(|life| next.follows == Some(life))
            && survey.newest <= next.newest
            && survey.version_max <= next.version_max
    };
    let unused = (0..last).filter(|place| !used.contains(place)).map(|place| &surveys[place]);
    unused.filter(is_replaced).map(|survey| survey.number).collect()
}

/// Replays `chains` into `copies`. A copy whose images can't be read to their ends is dropped.
fn replay_all(
    disk: &mut dyn Disk,
    surveys: &mut [Survey],
    chains: &BTreeMap<PartitionId, Chain>,
    copies: &mut BTreeMap<PartitionId, KeptCopy>,
    now: Instant,
    unix_ms: u64,
) {
    for (place, survey) in surveys.iter_mut().enumerate() {
        let mut replays = BTreeMap::new();
        for (partition, chain) in chains {
            let Some((_, image)) = chain.iter().find(|(of, _)| *of == place) else { continue };
            let copy = if image.base.is_some() { copies.remove(partition) } else { Some(KeptCopy::default()) };
            let replay = |copy| Replay { image: *image, copy, effects: Vec::new(), has_ended: false };
            replays.extend(copy.map(|copy| (*partition, replay(copy))));
        }
        let Some(ends_at) = replays.values().map(|replay| replay.image.ends_at).max() else { continue };
        let mut mismatch = None;
        let mut visit = |raw: RawEntry<'_>| {
            if let Some(replay) = replays.get_mut(&raw.partition)
                && (replay.image.begins_at..=replay.image.ends_at).contains(&raw.at)
            {
                replay.has_ended = raw.at == replay.image.ends_at;
                if !replay.apply(raw.decode()?, now, unix_ms.saturating_sub(raw.unix_ms)) {
                    replays.remove(&raw.partition);
                    mismatch = Some(Flaw::Mismatch(raw.partition));
                }
            }
            Ok(raw.at < ends_at)
        };
        let read = disk.open(survey.number).map_err(Flaw::Io).and_then(|source| file::read(source, &mut visit));
        survey.flaw = read.err().or(mismatch).or(survey.flaw.take());
        for (partition, Replay { image, copy, .. }) in replays.into_iter().filter(|(_, replay)| replay.has_ended) {
            copies.insert(partition, KeptCopy { last: image.last, ..copy });
        }
    }
}

/// An image that is being read.
struct Replay {
    image: Image,
    copy: KeptCopy,
    /// The effects since its last commit.
    effects: Vec<Effect>,
    has_ended: bool,
}

impl Replay {
    /// Applies an entry that was written `age_ms` before `now`. Returns false if the image is wrong.
    fn apply(&mut self, entry: Entry, now: Instant, age_ms: u64) -> bool {
        let age_ms = if is_enforced(Rule::OutagesCountForExpiry) { age_ms } else { 0 };
        let KeptCopy { table, version_max, .. } = &mut self.copy;
        match entry {
            Entry::Effect { age_ms: waited_ms, effect } => {
                let mut effect = Arc::unwrap_or_clone(effect);
                effect.age_by(age_ms.saturating_add(waited_ms));
                if let Effect::Put { marked, .. } | Effect::Delete { marked, .. } = &mut effect {
                    // The gateways that would repeat their writes have ended.
                    marked.take_if(|marked| marked.once.gateway_and_number().is_some());
                }
                self.effects.push(effect);
            }
            Entry::Commit { version_max: newest, .. } => {
                self.effects.drain(..).for_each(|effect| table.apply(now, &effect));
                *version_max = newest.max(*version_max);
            }
            // They belong to the image that overlaps this one.
            _ if self.image.base.is_some() => {}
            Entry::Begin { recent, .. } => {
                let older = |aged: Aged| Aged { age_ms: aged.age_ms.saturating_add(age_ms), ..aged };
                recent.into_iter().for_each(|aged| table.remember_aged(now, older(aged)));
            }
            Entry::Records(records) => {
                let records = records.into_iter().map(|mut scanned| {
                    scanned.ttl_ms = scanned.ttl_ms.map(|left| left.saturating_sub(age_ms));
                    let record = scanned.to_record(now);
                    (scanned.key, record, scanned.hash)
                });
                table.insert_chunk(None, None, records.collect());
            }
            Entry::Whole { digest, version_max: newest } => {
                *version_max = newest.max(*version_max);
                return table.digest() == digest;
            }
            _ => {}
        }
        true
    }
}

impl Holdings {
    /// How many clusters of its descent were before `cluster`; `None` if that is of another one.
    fn depth(&self, cluster: ClusterId) -> Option<usize> {
        self.state.origin.ancestors.iter().chain([&self.cluster()]).position(|known| *known == cluster)
    }

    fn is_related_to(&self, earlier: &Self) -> bool {
        self.depth(earlier.cluster()).is_some() && self.copies.len() == earlier.copies.len()
    }

    /// Leaves only the copies that were loaded.
    fn note_loaded(&mut self, loaded: &BTreeMap<PartitionId, KeptCopy>) {
        for (number, copy) in self.copies.iter_mut().enumerate() {
            let loaded = loaded.get(&PartitionId(number as u16));
            self.version_max = self.version_max.max(loaded.map(|it| it.version_max).unwrap_or_default());
            copy.take_if(|_| loaded.is_none());
        }
        self.state.offer.copies =
            self.copies.iter().map(|copy| copy.map(|it| it.last)).collect::<Vec<Option<Position>>>();
    }

    /// A process may have taken part in a founding, and have lost its power before it recorded that. The next founding would
    /// find the same files, and leap to the same versions. So each such process counts as one more leap.
    fn note_traceless_runs(&mut self, surveys: &[Survey]) {
        self.version_max = self.version_max.max(self.state.origin.version_floor);
        for survey in surveys.iter().rev().take_while(|survey| survey.state.is_none()) {
            if is_enforced(Rule::TracelessRunsCount) {
                self.version_max =
                    Version(self.version_max.max(survey.version_max).0.saturating_add(VERSION_LEAP_MICROS));
            }
        }
    }

    /// The time since the last thing in its files.
    #[must_use]
    pub const fn age(&self, unix_ms: u64) -> Duration {
        Duration::from_millis(unix_ms.saturating_sub(self.unix_ms))
    }
}

/// A folder whose copies wait until they are compared with the journal's.
struct Held<'a> {
    storage: &'a mut dyn Storage,
    copies: BTreeMap<PartitionId, KeptCopy>,
}

impl Storage for Held<'_> {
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

    #[test]
    fn a_partition_that_is_only_in_an_old_file_does_not_keep_the_files_after_it() {
        let surveys: Vec<_> = (1..=6).map(|number| Survey { number, ..Survey::default() }).collect();
        let mut image = Image::default();
        image.mark = Some(Moment::default());
        let chains = BTreeMap::from([(PartitionId(0), vec![(1, image)]), (PartitionId(1), vec![(4, image)])]);
        let copies = chains.keys().map(|partition| (*partition, KeptCopy::default())).collect();
        assert_eq!(replaced_files(&Holdings::default(), &surveys, &chains, &copies), [1, 3, 4]);
    }
}
