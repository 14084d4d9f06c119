//! Which images a node's files have. A survey reads all of them, and decodes no record or effect.

use std::collections::BTreeMap;

use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{ClusterId, Epoch, NodeId, PartitionId, Position, Version};

use super::briefing::RecordedState;
use super::disk::Disk;
use super::file::{self, Entry, Flaw, RawEntry};
use super::report::Moment;

/// What one file has.
#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) number: u64,
    /// See [`Entry::Head`].
    pub(super) follows: Option<NodeId>,
    pub(super) lives: Vec<NodeId>,
    /// The last one.
    pub(super) state: Option<RecordedState>,
    /// The last whole image of each partition.
    pub(super) images: BTreeMap<PartitionId, Image>,
    pub(super) newest: Option<Moment>,
    /// The time of its last block.
    pub(super) unix_ms: u64,
    pub(super) version_max: Version,
    pub(super) flaw: Option<Flaw>,
}

/// One image in a file.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Image {
    /// The offsets of its first entry, and of the last one that counts.
    pub(super) begins_at: u64,
    pub(super) ends_at: u64,
    /// The copy that it continues.
    pub(super) base: Option<(ClusterId, Position)>,
    pub(super) last: Position,
    pub(super) mark: Option<Moment>,
    /// Whether further commits belong to it.
    goes_on: bool,
}

impl Survey {
    /// Reads the file `number` of a node in the cluster `name`.
    pub(super) fn of(disk: &mut dyn Disk, number: u64, name: &str) -> Self {
        let mut survey = Self { number, ..Self::default() };
        let mut scanned = BTreeMap::new();
        let mut visit = |raw: RawEntry<'_>| {
            survey.unix_ms = raw.unix_ms;
            if !raw.has_data() {
                survey.note(&raw, name, &mut scanned)?;
            }
            Ok(true)
        };
        survey.flaw = disk.open(number).map_err(Flaw::Io).and_then(|source| file::read(source, &mut visit)).err();
        survey
    }

    /// The cluster of its images.
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        self.state.as_ref().map(|state| state.offer.cluster)
    }

    /// Notes one entry. `scanned` has the images that aren't whole yet.
    fn note(&mut self, raw: &RawEntry<'_>, name: &str, scanned: &mut BTreeMap<PartitionId, Image>) -> Result<(), Flaw> {
        let (at, partition) = (raw.at, raw.partition);
        let image = |last, base| Image { begins_at: at, ends_at: at, base, last, mark: None, goes_on: true };
        let is_known = self.state.as_ref().is_some_and(|state| partition.index() < state.offer.holders.len());
        match raw.decode()? {
            Entry::Head { name: other, .. } if other != name => return Err(Flaw::OtherCluster(other)),
            Entry::Head { follows, version, .. } => (self.follows, self.version_max) = (follows, version),
            Entry::Life(life) => self.lives.push(life),
            Entry::State(state) if state.offer.is_sound() && state.origin.is_sound() => self.state = Some(*state),
            Entry::Mark { moment, partitions, version_max } => {
                (self.newest, self.version_max) = (self.newest.max(Some(moment)), self.version_max.max(version_max));
                let marked = self.images.iter_mut().filter(|(partition, _)| partitions.contains(**partition));
                marked.for_each(|(_, image)| image.mark = Some(moment));
            }
            Entry::Commit { last, version_max } => {
                self.version_max = self.version_max.max(version_max);
                let images = self.images.get_mut(&partition).into_iter().chain(scanned.get_mut(&partition));
                images.filter(|image| image.goes_on).for_each(|image| (image.last, image.ends_at) = (last, at));
            }
            Entry::Begin { last, overlaps, .. } if is_known => {
                let overlaps = requires(Rule::EndedImagesStayAsTheyAre, overlaps);
                self.images.entry(partition).and_modify(|earlier| earlier.goes_on &= overlaps);
                scanned.insert(partition, image(last, None));
            }
            Entry::Whole { version_max, .. } => {
                self.version_max = self.version_max.max(version_max);
                let whole = scanned.remove(&partition).ok_or(Flaw::Damaged(at))?;
                // It has all that the image before it has.
                let mark = self.images.get(&partition).and_then(|earlier| earlier.mark);
                self.images.insert(partition, Image { ends_at: at, mark, ..whole });
            }
            Entry::Continue { cluster, last } if is_known => {
                self.images.insert(partition, image(Position::new(Epoch::ZERO, last.seq), Some((cluster, last))));
            }
            Entry::Released => _ = self.images.remove(&partition),
            _ => return Err(Flaw::Damaged(at)),
        }
        Ok(())
    }
}
