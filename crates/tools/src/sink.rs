//! The destination of `--output`: stdout, a device, or a file that appears when it is complete.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use super::Failure;
use super::atomic_file::AtomicFile;
use super::output::Output;

/// The most symbolic links that are followed, as in Linux.
const LINKS_MAX: usize = 40;

/// Whether an option means stdout instead of a file.
pub(super) fn is_stdout(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Whether an option means a file that is written atomically, not stdout, a pipe or a device.
pub(super) fn is_written_atomically(path: &Path) -> bool {
    !is_stdout(path) && fs::metadata(path).ok().is_none_or(|found| found.is_file())
}

/// Where a command writes what it has fetched.
pub(super) enum Sink {
    Stdout(Output),
    /// A device, or a file that can't be replaced, is written to.
    Device(PathBuf, BufWriter<File>),
    /// A file gets its name when it is complete. So a failed export doesn't look like a small one.
    File(PathBuf, BufWriter<AtomicFile>),
}

impl Sink {
    /// Opens the file of an option; stdout without one.
    pub(super) fn open(path: Option<&Path>) -> Result<Self, Failure> {
        let Some(path) = path.filter(|path| !is_stdout(path)) else { return Ok(Self::Stdout(Output::new())) };
        if !is_written_atomically(path) {
            let cannot = |error| cannot_write(path, &error);
            let file = OpenOptions::new().write(true).open(path).map_err(cannot)?;
            return Ok(Self::Device(path.to_owned(), BufWriter::new(file)));
        }
        // A link stays, and the file that it names is replaced or made.
        let path = &behind_links(path);
        let cannot = |error| cannot_write(path, &error);
        // Values may be secrets. But a file that is replaced keeps the readers that its owner has chosen.
        let temporary = AtomicFile::beside(path, 0o600).map_err(cannot)?;
        if let Ok(replaced) = fs::metadata(path) {
            temporary.take_after(&replaced).map_err(cannot)?;
        }
        Ok(Self::File(path.to_owned(), BufWriter::new(temporary)))
    }

    /// Like [`Self::open`], for content that has already been fetched. If no new file can be made in the folder, an
    /// existing file is overwritten.
    pub(super) fn open_for_one(path: Option<&Path>) -> Result<Self, Failure> {
        Self::open(path).or_else(|failure| {
            let path = path.unwrap_or(Path::new(""));
            let file = OpenOptions::new().write(true).truncate(true).open(path).map_err(|_| failure)?;
            Ok(Self::Device(path.to_owned(), BufWriter::new(file)))
        })
    }

    /// The folder of its file, unless it is stdout or a device.
    pub(super) fn folder(&self) -> Option<PathBuf> {
        let Self::File(path, _) = self else { return None };
        Some(path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new(".")).to_owned())
    }

    /// Whether there is a file in the place of this one.
    pub(super) fn replaces_file(&self) -> bool {
        matches!(self, Self::File(path, _) if path.exists())
    }

    /// Writes bytes as they are.
    pub(super) fn bytes(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        match self {
            Self::Stdout(output) => output.bytes(bytes),
            Self::Device(path, writer) => writer.write_all(bytes).map_err(|error| cannot_write(path, &error)),
            Self::File(path, writer) => writer.write_all(bytes).map_err(|error| cannot_write(path, &error)),
        }
    }

    /// Writes one line.
    pub(super) fn line(&mut self, line: &str) -> Result<(), Failure> {
        self.bytes(line.as_bytes())?;
        self.bytes(b"\n")
    }

    /// Every command must call this at its end. Without it a file doesn't appear.
    pub(super) fn finish(self) -> Result<(), Failure> {
        match self {
            Self::Stdout(mut output) => output.flush(),
            Self::Device(path, mut writer) => writer.flush().map_err(|error| cannot_write(&path, &error)),
            Self::File(path, writer) => {
                let temporary = writer.into_inner().map_err(io::IntoInnerError::into_error);
                temporary.and_then(AtomicFile::replace).map_err(|error| cannot_write(&path, &error))
            }
        }
    }

    /// Like [`Self::finish`], for a backup, which must not destroy a much larger one: see
    /// [`AtomicFile::replace_keeping_larger`].
    pub(super) fn finish_keeping_larger(self) -> Result<Option<PathBuf>, Failure> {
        let Self::File(path, writer) = self else { return self.finish().map(|()| None) };
        let temporary = writer.into_inner().map_err(io::IntoInnerError::into_error);
        temporary.and_then(AtomicFile::replace_keeping_larger).map_err(|error| cannot_write(&path, &error))
    }
}

/// The file that `path` names, even if that doesn't exist yet.
fn behind_links(path: &Path) -> PathBuf {
    let target = |link: &PathBuf| Some(link.parent()?.join(fs::read_link(link).ok()?));
    std::iter::successors(Some(path.to_owned()), target).take(LINKS_MAX + 1).last().unwrap_or_default()
}

pub(super) fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::Failed(format!("cannot write {}: {error}", path.display()))
}
