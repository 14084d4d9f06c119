//! A node's files, and which of them a start reads.
//!
//! | file | what it is |
//! |---|---|
//! | `n1.kept` | what the node had when it ended |
//! | `n1.kept.part` | the node was killed while it wrote; a start reads it as `n1.kept` if there is no other file |
//! | `n1.kept.used` | a cluster has run since, so it may lack writes; read only if there is no `n1.kept` |
//! | `n1.kept.aside.1`, `n1.kept.used.aside.2` | set aside: never loaded, and deleted only by an operator |

use std::io::Read;
use std::time::Duration;

use jumpgate_types::base::rule::{Rule, forbids, is_enforced};
use jumpgate_types::base::{Feature, Instant, PartitionId};

use super::{KeptData, KeptError, Reader, Report};
use crate::replica::KeptCopy;

/// The most superseded clusters in a report, the latest ones.
const SUPERSEDED_MAX: usize = 16;

/// One of a node's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileName {
    /// What the node had when it ended.
    Kept,
    /// A kept file after whose writing another cluster has run, so it may lack writes.
    Used,
    /// A file that no start loads, and that only an operator deletes.
    Aside {
        /// Later files have higher numbers.
        number: u32,
        /// Whether it was [`Self::Used`] before.
        was_used: bool,
    },
}

impl FileName {
    /// What follows `n1.kept` in the name.
    #[must_use]
    pub fn suffix(self) -> String {
        match self {
            Self::Kept => String::new(),
            Self::Used => ".used".to_owned(),
            Self::Aside { number, was_used } => format!("{}.aside.{number}", if was_used { ".used" } else { "" }),
        }
    }

    /// The file with this suffix; `None` if no node gives a file such a name.
    #[must_use]
    pub fn from_suffix(suffix: &str) -> Option<Self> {
        let number = suffix.rsplit_once('.').and_then(|(_, digits)| digits.parse().ok()).unwrap_or_default();
        let [unused, used] = [false, true].map(|was_used| Self::Aside { number, was_used });
        [Self::Kept, Self::Used, unused, used].into_iter().find(|name| name.suffix() == suffix)
    }

    /// Whether the file is set aside.
    #[must_use]
    pub const fn is_aside(self) -> bool {
        matches!(self, Self::Aside { .. })
    }

    /// The name that this file gets when it is set aside, with a number that no file in `present` has.
    #[must_use]
    pub fn aside(self, present: &[Self]) -> Self {
        let number = |name: &Self| if let Self::Aside { number, .. } = name { Some(*number) } else { None };
        let taken: Vec<u32> = present.iter().filter_map(number).collect();
        let next = taken.iter().max().map_or(Some(1), |highest| highest.checked_add(1));
        let number = next.or_else(|| (1..).find(|number| !taken.contains(number))).unwrap_or_default();
        Self::Aside { number, was_used: self == Self::Used }
    }
}

/// A node's folder, and the shards that take its copies.
pub trait Storage {
    /// The files in the folder.
    fn names(&self) -> Vec<FileName>;

    /// Gives the file that a killed process was writing the name `to`, if there is such a file.
    fn rename_unfinished(&mut self, to: FileName);

    /// Opens a file.
    ///
    /// # Errors
    /// If it can't be read, or must not be trusted.
    fn open(&self, name: FileName) -> Result<Box<dyn Read>, KeptError>;

    /// Gives a copy to its shard.
    fn give(&mut self, partition: PartitionId, copy: KeptCopy);

    /// Drops the copies from [`Storage::give`].
    fn drop_given(&mut self);
}

/// What a process has found in its folder.
#[derive(Clone, Debug, Default)]
pub struct Folder {
    /// What the process reports to the first leader.
    pub report: Report,
    /// The file that the report is about.
    pub read: Option<FileName>,
    /// Whether [`FileName::Used`] is there.
    pub has_used: bool,
    /// The time since that file was written.
    pub age: Duration,
    /// Files of other nodes, for operators. They are named only if this node has no data of its own.
    pub foreign: Vec<String>,
}

impl Folder {
    /// Loads the newest file of a node in the cluster `name`. Also returns why that file can't be used, if so.
    pub fn load(storage: &mut dyn Storage, name: &str, now: Instant, unix_ms: u64) -> (Self, Option<KeptError>) {
        if is_enforced(Rule::UnfinishedFilesCount) {
            // An unfinished file can be used only if its end was written. Even without the end, it shows that the node
            // had data.
            let present = storage.names();
            let is_alone = present.iter().all(|file| file.is_aside());
            storage.rename_unfinished(if is_alone { FileName::Kept } else { FileName::Kept.aside(&present) });
        }
        let mut folder = Self::list(storage, name);
        let error = folder.read.and_then(|file| folder.read_copies(storage, file, name, now, unix_ms).err());
        if error.is_some() {
            storage.drop_given();
            (folder.report.data, folder.report.level) = (KeptData::Unusable, Feature::KeptFiles.level());
        }
        (folder, error)
    }

    /// Finds the file that a start reads, and the clusters that the used files show to be superseded. Loads no copy.
    pub(crate) fn list(storage: &dyn Storage, name: &str) -> Self {
        let mut names = storage.names();
        names.sort_unstable();
        let read = names.first().copied().filter(|file| !file.is_aside());
        let mut folder = Self { read, has_used: names.contains(&FileName::Used), ..Self::default() };
        let is_used = |file: &&FileName| matches!(file, FileName::Used | FileName::Aside { was_used: true, .. });
        // `Used` comes first, then the others from the latest on.
        names.sort_by_key(|file| (file.is_aside(), std::cmp::Reverse(*file)));
        let origin_of = |file: FileName| {
            let reader = storage.open(file).and_then(|source| Reader::begin(source, name)).ok()?;
            Some((reader.offer().cluster, reader.offer().age()))
        };
        let used = names.iter().filter(is_used).take(SUPERSEDED_MAX).filter(|_| is_enforced(Rule::KeptDataCountsOnce));
        for (cluster, age) in used.copied().filter_map(origin_of) {
            // An operator has forced a cluster from that file, and has then chosen the earlier one after all.
            let has_returned = origin_of(FileName::Kept).is_some_and(|kept| kept.0 == cluster && kept.1 > age);
            if !has_returned {
                folder.report.superseded.push(cluster);
            }
        }
        folder
    }

    /// Notes that the folder has these files of other nodes, and none with data of this node. The nodes were probably renamed
    /// or their folders swapped, so the node reports data that it can't use. Then no empty cluster is founded silently.
    pub fn note_foreign(&mut self, files: Vec<String>) {
        if forbids(Rule::ForeignFilesCount, !files.is_empty()) {
            (self.report.data, self.report.level, self.foreign) =
                (KeptData::Unusable, Feature::KeptFiles.level(), files);
        }
    }

    fn read_copies(
        &mut self,
        storage: &mut dyn Storage,
        file: FileName,
        name: &str,
        now: Instant,
        unix_ms: u64,
    ) -> Result<(), KeptError> {
        let mut reader = Reader::begin(storage.open(file)?, name)?;
        self.age = Duration::from_millis(unix_ms.saturating_sub(reader.unix_ms()));
        while let Some((partition, mut copy)) = reader.next_copy(now, self.age)? {
            copy.table.note_loaded(copy.version_max, now, unix_ms.max(reader.unix_ms()));
            storage.give(partition, copy);
        }
        self.report.data = KeptData::Offer(Box::new(reader.offer().clone()));
        (self.report.level, self.report.unix_ms) = (reader.level(), reader.unix_ms());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_a_node_gives_are_its_files() {
        let aside = |number, was_used| FileName::Aside { number, was_used };
        for name in [FileName::Kept, FileName::Used, aside(1, false), aside(u32::MAX, true)] {
            assert_eq!(FileName::from_suffix(&name.suffix()), Some(name));
        }
        for other in [".part", ".bak", ".aside.", ".aside.01", ".aside.+1", ".aside.1.gz", ".used.1", "x"] {
            assert_eq!(FileName::from_suffix(other), None, "{other}");
        }
    }

    #[test]
    fn a_file_that_is_set_aside_replaces_no_other() {
        let aside = |number, was_used| FileName::Aside { number, was_used };
        assert_eq!(FileName::Kept.aside(&[FileName::Kept]), aside(1, false));
        assert_eq!(FileName::Used.aside(&[aside(4, false), aside(2, true)]), aside(5, true));
        assert_eq!(FileName::Kept.aside(&[aside(u32::MAX, false), aside(1, true)]), aside(2, false));
    }
}
