//! Creates and opens files with a cluster's data. Only the user that runs the node may read or write them.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

/// Creates a file with mode 600, and its folder if that is missing. Fails if the file exists.
pub(super) fn create(path: &Path) -> io::Result<File> {
    // Cleaners of temporary files remove empty folders at any time.
    if let Some(folder) = path.parent().filter(|folder| !folder.is_dir()) {
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        // Sync the parent folders. Otherwise a power cut could lose the new folder, even with synced files in it.
        folder.ancestors().skip(1).for_each(|above| _ = File::open(above).and_then(|above| above.sync_all()));
    }
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

/// Opens a file that only this user can have written.
pub(super) fn open(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    // Kubernetes lets the group of a volume write to its files.
    let is_own_group = metadata.gid() == rustix::process::getegid().as_raw();
    let others = if is_own_group { 0o002 } else { 0o022 };
    if metadata.uid() != rustix::process::geteuid().as_raw() || metadata.mode() & others != 0 {
        let why = "another user may have written it: it has to belong to the user that runs this node, with mode 600";
        return Err(io::Error::other(why));
    }
    Ok(file)
}

/// Like [`create`], but first removes a file that an earlier process has left at `path`.
pub(super) fn replace(path: &Path) -> io::Result<File> {
    fs::remove_file(path).or_else(unless_missing)?;
    create(path)
}

/// Treats a missing file as success.
pub(super) fn unless_missing(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}
