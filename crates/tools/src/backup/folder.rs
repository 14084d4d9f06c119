//! The backups of one cluster in a folder: their names, and which of them `--retain` deletes.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::file::{BackupFile, Flaw, Totals};

/// How the names of backups end.
pub(crate) const ENDING: &str = ".backup";
/// Added to a backup's name for the empty file which says that `--then` hasn't succeeded for it.
const UNSENT: &str = ".unsent";
/// The length of a time such as `20261229T020000Z`.
const TIME_CHARS: usize = 16;
/// An unlocked, unfinished file younger than this may belong to a backup that is just beginning.
const UNLOCKED_FOR: Duration = Duration::from_secs(10);

/// A folder, and the cluster whose files in it count.
pub(super) struct Folder<'a> {
    path: &'a Path,
    /// The prefix of this cluster's file names.
    stem: String,
}

/// A finished backup.
pub(super) struct Listed {
    pub(super) path: PathBuf,
    pub(super) began_at: SystemTime,
    pub(super) totals: Result<Totals, Flaw>,
}

impl<'a> Folder<'a> {
    pub(super) fn new(path: &'a Path, cluster: &str) -> Self {
        let plain = |letter: char| if letter.is_alphanumeric() || letter == '-' { letter } else { '_' };
        Self { path, stem: cluster.chars().map(plain).chain(['-']).collect() }
    }

    /// The path of a backup that begins at `time`. Names sort by it. Some file systems take no colons.
    pub(super) fn path_at(&self, time: SystemTime) -> PathBuf {
        let time = humantime::format_rfc3339_seconds(time).to_string().replace(['-', ':'], "");
        self.path.join(format!("{}{time}{ENDING}", self.stem))
    }

    /// Its backups, the oldest first.
    pub(super) fn backups(&self) -> io::Result<Vec<Listed>> {
        let finished = self.files()?.into_iter().filter(|(.., rest)| rest.is_empty());
        let totals = |path: &Path| BackupFile::open(File::open(path)?)?.totals();
        Ok(finished.map(|(began_at, path, _)| Listed { totals: totals(&path), path, began_at }).collect())
    }

    /// Deletes the unfinished files of backups that were killed, and the marks of backups that are gone. A running
    /// backup has locked its file.
    pub(super) fn delete_abandoned(&self) -> io::Result<()> {
        let files = self.files()?;
        for (_, mark, _) in files.iter().filter(|(_, mark, rest)| rest == UNSENT && !mark.with_extension("").exists()) {
            _ = fs::remove_file(mark);
        }
        for (_, path, _) in files.into_iter().filter(|(.., rest)| rest.starts_with(".new-")) {
            let is_old = |file: &File| {
                file.metadata().and_then(|it| it.modified()).is_ok_and(|at| at + UNLOCKED_FOR < SystemTime::now())
            };
            if File::open(&path).is_ok_and(|file| is_old(&file) && file.try_lock().is_ok()) {
                // Another backup may have been quicker.
                _ = fs::remove_file(path);
            }
        }
        Ok(())
    }

    /// The files whose names begin as those of backups do, in order, each with its time and the rest of its name.
    fn files(&self) -> io::Result<Vec<(SystemTime, PathBuf, String)>> {
        let parse = |path: PathBuf| {
            let name = path.file_name()?.to_str()?.strip_prefix(&self.stem)?;
            let (time, rest) = name.split_at_checked(TIME_CHARS).filter(|(time, _)| time.is_ascii())?;
            let time = format!("{}-{}-{}:{}:{}", &time[..4], &time[4..6], &time[6..11], &time[11..13], &time[13..]);
            Some((humantime::parse_rfc3339(&time).ok()?, path.clone(), rest.strip_prefix(ENDING)?.to_owned()))
        };
        let paths = fs::read_dir(self.path)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        let mut files: Vec<_> = paths.into_iter().filter_map(parse).collect();
        files.sort();
        Ok(files)
    }
}

/// The file that marks the backup at `path` as not handed over.
pub(super) fn unsent_mark(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(UNSENT);
    name.into()
}

/// Why a backup stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    Recent,
    /// The backup is the last one from before the data shrank by half.
    BeforeShrinking,
    /// The backup shows that the data has shrunk, even after the data has grown again.
    AfterShrinking,
}

/// For each of these backups, the oldest first, why it stays if `count` are to be retained.
///
/// A backup stays if a later backup has less than half its keys or bytes, and no later backup that stays for this
/// reason has half of them. So data that comes and goes keeps few files, and a small drop never pushes out the file
/// from before a large drop.
pub(super) fn reasons_to_stay(backups: &[Totals], count: usize) -> Vec<Option<Reason>> {
    let mut reasons: Vec<_> =
        (0..backups.len()).map(|nth| (backups.len() - nth <= count).then_some(Reason::Recent)).collect();
    for measure in [|it: &Totals| it.keys, |it: &Totals| it.bytes] {
        // The smallest later one, and the size of the last one that stays.
        let (mut smallest, mut staying) = (None::<(u64, usize)>, 0);
        for (nth, size) in backups.iter().map(measure).enumerate().rev() {
            if let Some((_, witness)) = smallest.filter(|(least, _)| size > staying.max(*least).saturating_mul(2)) {
                reasons[nth] = reasons[nth].filter(|it| *it == Reason::Recent).or(Some(Reason::BeforeShrinking));
                reasons[witness].get_or_insert(Reason::AfterShrinking);
                staying = size;
            }
            smallest = smallest.filter(|(least, _)| *least <= size).or(Some((size, nth)));
        }
    }
    reasons
}

/// Formats these milliseconds since 1970 as a date, capped at the year 9999.
pub(crate) fn time_text(unix_ms: u64) -> String {
    const UNIX_MS_MAX: u64 = 253_402_300_799_999;
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(unix_ms.min(UNIX_MS_MAX))).to_string()
}

/// A time in its two largest units, such as `3h 12m`.
pub(crate) fn age_text(age_ms: u64) -> String {
    let text = humantime::format_duration(Duration::from_secs(age_ms / 1000)).to_string();
    text.split(' ').take(2).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes that are left after a backup of each of these, with `--retain 2`.
    fn left_of(sizes: &[u64]) -> Vec<u64> {
        let mut left = Vec::new();
        for size in sizes {
            left.push(Totals { keys: 1, bytes: *size });
            let mut reasons = reasons_to_stay(&left, 2).into_iter();
            left.retain(|_| reasons.next().flatten().is_some());
        }
        left.iter().map(|totals| totals.bytes).collect()
    }

    #[test]
    fn the_last_backup_before_the_data_shrank_by_half_stays() {
        assert_eq!(left_of(&[100, 101, 102, 60, 61]), [60, 61]);
        assert_eq!(left_of(&[100, 101, 0, 0, 0, 0]), [101, 0, 0]);
        assert_eq!(left_of(&[100, 101, 1, 60, 110, 111, 112]), [101, 1, 111, 112], "also when it has grown again");
        assert_eq!(left_of(&[100, 1, 9, 2, 3, 3]), [100, 1, 9, 2, 3, 3], "and after a smaller fall");
    }

    #[test]
    fn data_that_comes_and_goes_keeps_few_files() {
        let sizes: Vec<u64> = (0..100).map(|nth| if nth % 3 == 0 { 1000 + nth } else { nth % 7 }).collect();
        assert!(left_of(&sizes).len() <= 6, "{:?}", left_of(&sizes));
    }
}
