//! One of the files from which Redis starts: dump.rdb, or an append-only file. Each of them can hold an RDB file.
//!
//! With `appendonly`, users expect that no write is missing. So while the journal has later writes, the manifest begins with
//! a *notice*, which Redis prints as it refuses to start.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use blake3::{Hash, Hasher};
use jumpgate_rdb::{Author, manifest};
use jumpgate_tools::AtomicFile;

use crate::server::persistence::private_files::{ignore_not_found, sync_folder};

const NOTICE: &str = "jumpgate has later writes in its journal. Start it and stop it cleanly, or delete this line to load its last save.\n";

/// A file that Redis loads, whether it exists or not.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DataFile {
    pub(super) path: PathBuf,
    /// Set if `path` is the folder of an append-only file: the start of the names in it.
    prefix: Option<String>,
}

impl DataFile {
    /// An RDB file, or the append-only file of Redis 6.
    pub(super) const fn single(path: PathBuf) -> Self {
        Self { path, prefix: None }
    }

    /// The append-only file of Redis 7 and later.
    pub(super) fn in_parts(folder: PathBuf, prefix: &str) -> Self {
        Self { path: folder, prefix: Some(prefix.to_owned()) }
    }

    pub(super) fn name(&self) -> String {
        name_of(&self.path)
    }

    pub(super) fn manifest(&self) -> Option<PathBuf> {
        self.prefix.as_ref().map(|prefix| self.path.join(format!("{prefix}.manifest")))
    }

    /// The manifest without the notice, and whether it has one.
    fn read_manifest(&self) -> io::Result<(String, bool)> {
        let text = fs::read_to_string(self.manifest().ok_or(io::ErrorKind::NotFound)?)?;
        Ok((text.trim_start_matches(NOTICE).to_owned(), text.starts_with(NOTICE)))
    }

    /// The files with its data; none if it doesn't exist. What can't be looked at counts as there, so that loading it fails.
    pub(super) fn parts(&self) -> Vec<PathBuf> {
        if let Ok((text, has_notice)) = self.read_manifest() {
            match manifest::parts(&text) {
                Ok(names) => return names.iter().map(|name| self.path.join(name)).collect(),
                Err(_) if text.is_empty() && (has_notice || entries(&self.path).len() == 1) => return Vec::new(),
                Err(_) => {}
            }
        }
        match fs::read_dir(&self.path) {
            Ok(_) => entries(&self.path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(_) => vec![self.path.clone()],
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        bytes_of(self.parts())
    }

    /// The room that its replacement frees. Of a part with several names, that is its share.
    pub(super) fn own_bytes(&self) -> u64 {
        self.parts().iter().flat_map(|part| part.metadata()).map(|part| part.len() / part.nlink().max(1)).sum()
    }

    fn start(&self) -> Vec<u8> {
        let mut start = Vec::new();
        _ = File::open(&self.path).and_then(|file| file.take(Author::START_BYTES).read_to_end(&mut start));
        start
    }

    pub(super) fn author(&self) -> Author {
        Author::of(&self.start())
    }

    /// When an export began.
    pub(super) fn exported_unix_s(&self) -> Option<u64> {
        Author::began_unix_s(&self.start())
    }

    /// When it came to its place, at the latest. Unlike the time of its content, `mv` and `cp -p` don't keep this one.
    pub(super) fn arrived_at(&self) -> SystemTime {
        let Ok(found) = self.path.metadata() else { return UNIX_EPOCH };
        UNIX_EPOCH + Duration::new(found.ctime().try_into().unwrap_or(0), found.ctime_nsec().try_into().unwrap_or(0))
    }

    /// The hash of what can be read of its data; `None` if it doesn't exist.
    pub(super) fn hash(&self) -> Option<Hash> {
        let parts = self.parts();
        let mut hasher = Hasher::new();
        for file in parts.iter().flat_map(File::open) {
            _ = hasher.update_reader(file);
        }
        (!parts.is_empty()).then(|| hasher.finalize())
    }

    pub(super) fn has_notice(&self) -> bool {
        self.read_manifest().is_ok_and(|(_, has_notice)| has_notice)
    }

    /// Adds the notice, or removes it.
    pub(super) fn set_notice(&self, is_wanted: bool) -> io::Result<()> {
        let (text, has_notice) =
            self.read_manifest().or_else(|error| ignore_not_found(error).map(|()| Default::default()))?;
        let Some(manifest) = self.manifest().filter(|_| has_notice != is_wanted) else { return Ok(()) };
        fs::create_dir_all(&self.path)?;
        write_atomically(&manifest, [if is_wanted { NOTICE } else { "" }, &text].concat().as_bytes())?;
        self.path.parent().map_or(Ok(()), sync_folder)
    }

    /// Gives the file a second name in `folder`, with a number if another file has its own there.
    pub(super) fn keep_in(&self, folder: &Path) -> io::Result<()> {
        let hash = self.hash();
        let mut kept = Self { path: folder.join(self.name()), prefix: self.prefix.clone() };
        for number in 2.. {
            match kept.hash() {
                None => break,
                same if same == hash => return Ok(()),
                Some(_) => kept.path = folder.join(format!("{}.{number}", self.name())),
            }
        }
        fs::create_dir_all(folder)?;
        let unfinished = folder.join("unfinished");
        fs::remove_dir_all(&unfinished).or_else(ignore_not_found)?;
        fs::create_dir(&unfinished)?;
        for part in self.parts() {
            let copy = unfinished.join(name_of(&part));
            fs::hard_link(part.canonicalize()?, &copy)
                .or_else(|_| fs::copy(&part, &copy).and_then(|_| File::open(&copy)?.sync_all()))?;
        }
        if let Some(manifest) = self.manifest() {
            write_atomically(&unfinished.join(name_of(&manifest)), self.read_manifest()?.0.as_bytes())?;
            fs::rename(&unfinished, &kept.path)?;
        } else {
            fs::rename(unfinished.join(self.name()), &kept.path)?;
            fs::remove_dir(&unfinished)?;
        }
        folder.ancestors().take(2).try_for_each(sync_folder)
    }

    /// Replaces its data by a copy of the file `rdb`. A hard link would let a `cp` onto one of them change both, so a
    /// part is one only if the disk `lacks_room`.
    pub(super) fn replace(&self, rdb: &Path, lacks_room: bool) -> io::Result<()> {
        let Some((prefix, manifest)) = self.prefix.as_ref().zip(self.manifest()) else {
            return write_atomically(&self.path, File::open(rdb)?);
        };
        let number_of = |path: &PathBuf| -> Option<u32> {
            let name = name_of(path);
            let (number, ending) = name.strip_prefix(prefix)?.strip_prefix('.')?.split_once('.')?;
            ["base.rdb", "base.aof", "incr.aof"].contains(&ending).then_some(number.parse().ok()?)
        };
        let mut earlier = entries(&self.path);
        let number = earlier.iter().filter_map(number_of).max().map_or(1, |last| u64::from(last) + 1);
        let listed = self.parts();
        earlier.retain(|path| *path != manifest && (number_of(path).is_some() || listed.contains(path)));
        let base = format!("{prefix}.{number}.base.rdb");
        if lacks_room && fs::hard_link(rdb, self.path.join(&base)).is_ok() {
            sync_folder(&self.path)?;
        } else {
            let mut copy = AtomicFile::beside(&self.path.join(&base), 0o600)?;
            copy.take_after(&rdb.metadata()?)?;
            io::copy(&mut File::open(rdb)?, &mut copy)?;
            copy.rename()?;
        }
        let is_plain = base.bytes().all(|byte| byte.is_ascii_graphic() && !br#""'\"#.contains(&byte));
        let word = if is_plain { base } else { format!("\"{}\"", base.as_bytes().escape_ascii()) };
        write_atomically(&manifest, format!("{NOTICE}file {word} seq {number} type b\n").as_bytes())?;
        // Redis would append to an earlier part that has the name of its next one. The notice keeps it away until now.
        earlier.iter().try_for_each(fs::remove_file)?;
        sync_folder(&self.path)
    }

    /// Deletes the temporary files that a killed process has left.
    pub(super) fn delete_unfinished(&self) {
        delete_unfinished(&self.prefix.as_ref().map_or_else(|| self.path.clone(), |prefix| self.path.join(prefix)));
    }
}

/// Deletes the temporary files for `path`, and for the names that add an ending to it.
pub(super) fn delete_unfinished(path: &Path) {
    let start = format!("{}.", name_of(path));
    for file in path.parent().map(entries).unwrap_or_default() {
        let name = name_of(&file);
        if name.starts_with(&start) && AtomicFile::is_temporary(&name) {
            _ = fs::remove_file(file);
        }
    }
}

/// A temporary file for `path`, with the owner and the mode of the present one.
pub(super) fn begin_file(path: &Path) -> io::Result<AtomicFile> {
    let file = AtomicFile::beside(path, 0o600)?;
    path.metadata().iter().try_for_each(|replaced| file.take_after(replaced))?;
    Ok(file)
}

pub(super) fn write_atomically(path: &Path, mut content: impl Read) -> io::Result<()> {
    let mut file = begin_file(path)?;
    io::copy(&mut content, &mut file)?;
    file.rename()
}

pub(super) fn bytes_of(files: impl IntoIterator<Item = PathBuf>) -> u64 {
    files.into_iter().flat_map(|file| file.metadata()).map(|file| file.len()).sum()
}

pub(super) fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// What is in `folder`, by name.
pub(super) fn entries(folder: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> =
        fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect();
    paths.sort();
    paths
}
