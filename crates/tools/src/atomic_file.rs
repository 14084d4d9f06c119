//! Writes files atomically: under a temporary name first, which is renamed once the file is complete.

use std::fs::{self, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// A temporary file beside the wanted one. It is deleted with this value, unless it was put in place.
pub struct AtomicFile {
    file: File,
    written: PathBuf,
    wanted: PathBuf,
}

impl AtomicFile {
    /// A new temporary file for `wanted`, with at most the permissions in `mode`. No other process writes to it.
    pub fn beside(wanted: &Path, mode: u32) -> io::Result<Self> {
        let mut written = wanted.to_owned();
        // A random suffix, not the process id: in a container the id is always the same, and a killed process leaves
        // its file behind.
        written.as_mut_os_string().push(format!(".new-{:08x}", rand::random::<u32>()));
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
        #[cfg(not(unix))]
        let _ = mode;
        Ok(Self { file: options.open(&written)?, written, wanted: wanted.to_owned() })
    }

    /// Whether `name` is one that [`Self::beside`] makes.
    #[must_use]
    pub fn is_temporary(name: &str) -> bool {
        let suffix = name.rsplit_once(".new-").map_or("", |(_, suffix)| suffix);
        suffix.len() == 8 && suffix.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    /// The open file, which can be read too.
    pub(super) const fn file(&self) -> &File {
        &self.file
    }

    /// Gives the temporary file the permissions of the file that it replaces, and its owner as far as this process may.
    pub fn take_after(&self, replaced: &Metadata) -> io::Result<()> {
        #[cfg(unix)]
        {
            use std::os::unix::fs::{MetadataExt as _, fchown};
            let own = self.file.metadata()?;
            if (own.uid() != replaced.uid() || own.gid() != replaced.gid()) && may_try_chown() {
                // Only root may change the owner. Others may still give it to a group of theirs.
                let _ = fchown(&self.file, None, Some(replaced.gid()));
                let _ = fchown(&self.file, Some(replaced.uid()), None);
            }
        }
        self.file.set_permissions(replaced.permissions())
    }

    /// Syncs the temporary file and puts it in place, replacing an existing file. A file that is mounted on its own, as
    /// in a container, can't be replaced, so its content is overwritten instead.
    pub fn replace(self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.written, &self.wanted).or_else(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => {
                let mut wanted = OpenOptions::new().write(true).truncate(true).open(&self.wanted)?;
                io::copy(&mut File::open(&self.written)?, &mut wanted).and_then(|_| wanted.sync_all())
            }
            _ => Err(error),
        })?;
        sync_folder_of(&self.wanted)
    }

    /// Like [`Self::replace`], but fails for a file that is mounted on its own.
    pub fn rename(self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::rename(&self.written, &self.wanted)?;
        sync_folder_of(&self.wanted)
    }

    /// Like [`Self::replace`], but an existing file of more than twice its size is kept under another name,
    /// which is returned. Whenever the process or the machine dies, the old file has one of its two names. If the old
    /// file can't be kept, it isn't replaced.
    pub(super) fn replace_keeping_larger(self) -> io::Result<Option<PathBuf>> {
        let bytes = self.file.metadata()?.len();
        let replaced = match fs::metadata(&self.wanted) {
            Ok(replaced) if bytes.saturating_mul(2) < replaced.len() => replaced,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => return self.replace().map(|()| None),
        };
        self.file.sync_all()?;
        let kept = keep_beside(&self.wanted, &replaced).map_err(|error| {
            let why = "it is more than twice as large as the new one, and can't be kept beside that";
            io::Error::new(error.kind(), format!("{why} ({error}). It stays; copy it, and empty or delete it"))
        })?;
        // Never overwrite in place, as `replace` may: both names of the old file would lose its content.
        self.rename().map(|()| Some(kept))
    }

    /// Puts the temporary file in place, but fails if the file exists, even if it was made just now: a hard link never
    /// replaces a file.
    pub fn place(self) -> io::Result<()> {
        self.file.sync_all()?;
        fs::hard_link(&self.written, &self.wanted)?;
        sync_folder_of(&self.wanted)
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for AtomicFile {
    fn drop(&mut self) {
        // If it was renamed, there is nothing to delete.
        let _ = fs::remove_file(&self.written);
    }
}

/// Whether `fchown` is safe to call. A filter of system calls may kill a process for it, as in Debian's
/// `redis-server.service`, and can't be asked beforehand. A unit that leaves its process the capability for that
/// call is taken to allow the call.
#[cfg(unix)]
fn may_try_chown() -> bool {
    const CAP_CHOWN: u64 = 1;
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = |name| u64::from_str_radix(status.lines().find_map(|line| line.strip_prefix(name))?.trim(), 16).ok();
    field("Seccomp:").unwrap_or(0) == 0 || field("CapEff:").unwrap_or(0) & CAP_CHOWN != 0
}

/// A file in `folder` without a name, which goes with the process.
pub(super) fn unnamed_file(folder: &Path) -> io::Result<File> {
    AtomicFile::beside(&folder.join("jumpgate"), 0o600)?.file.try_clone()
}

/// Gives the file at `path` a second name on disk, with the time of its last change. It replaces no other file.
fn keep_beside(path: &Path, metadata: &Metadata) -> io::Result<PathBuf> {
    // Times outside of this range can't be formatted.
    let changed_at = metadata.modified()?.clamp(UNIX_EPOCH, SystemTime::now().max(UNIX_EPOCH));
    // Some file systems take no colons.
    let time = humantime::format_rfc3339_seconds(changed_at).to_string().replace(['-', ':'], "");
    let mut number = 1_u64;
    loop {
        let mut kept = path.to_owned();
        kept.as_mut_os_string().push(if number == 1 {
            format!(".old-{time}")
        } else {
            format!(".old-{time}-{number}")
        });
        let made = fs::hard_link(path, &kept).or_else(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => Err(error),
            // A copy would lie outside of the mount, and disappear with the container.
            io::ErrorKind::CrossesDevices => Err(io::Error::other("it is mounted on its own")),
            // Some file systems have no hard links, and Linux may refuse one to another user's file.
            _ => copy_to_new(path, metadata, &kept),
        });
        match made {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            made => return made.and_then(|()| sync_folder_of(path)).map(|()| kept),
        }
    }
}

/// Copies a file to disk, with its permissions. Fails if `to` exists.
fn copy_to_new(from: &Path, metadata: &Metadata, to: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, std::os::unix::fs::MetadataExt::mode(metadata) & 0o777);
    #[cfg(not(unix))]
    let _ = metadata;
    let (mut source, mut copy) = (File::open(from)?, options.open(to)?);
    io::copy(&mut source, &mut copy).and_then(|_| copy.sync_all()).inspect_err(|_| drop(fs::remove_file(to)))
}

/// Syncs the folder of `path`, so that its names survive a power cut. Does nothing if the folder can't be read, or its
/// file system can't sync folders.
fn sync_folder_of(path: &Path) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    File::open(folder).and_then(|folder| folder.sync_all()).or_else(|error| match error.kind() {
        io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported => Ok(()),
        _ => Err(error),
    })
}
