//! Creates and opens files with a cluster's data. Only the user that runs the node may read or write them.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

/// Creates a file with mode 600, and its folder if that is missing. Fails if the file exists.
pub(in crate::server) fn create(path: &Path) -> io::Result<File> {
    // Cleaners of temporary files remove empty folders at any time.
    if let Some(folder) = std::path::absolute(path)?.parent() {
        create_folder(folder)?;
    }
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

/// Creates what is missing of an absolute `folder`, and syncs each new name. Otherwise a power cut could lose the
/// folder, even with synced files in it.
fn create_folder(folder: &Path) -> io::Result<()> {
    let Some(parent) = folder.parent() else { return Ok(()) };
    if folder.is_dir() {
        return Ok(());
    }
    create_folder(parent)?;
    // Another node may make the same folder at the same time.
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let synced = match sync_folder(parent) {
        // The parent may be written, but not read.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            File::open(folder).and_then(|folder| Ok(rustix::fs::syncfs(folder)?))
        }
        result => result,
    };
    // The next try must not find the folder, and take it for synced.
    synced.inspect_err(|_| _ = fs::remove_dir(folder))
}

/// Opens a file that only this user can have written, or any file of a folder that `is_trusted`.
pub(in crate::server) fn open(path: &Path, is_trusted: bool) -> io::Result<File> {
    let file = File::open(path)?;
    if !is_trusted && !is_private(&file)? {
        return Err(io::Error::other(
            "another user may have written it: it has to belong to the user that runs this node, with mode 600. For a share \
             with a fixed owner or mode, set `[cluster] trust_folders = \"on\"`",
        ));
    }
    Ok(file)
}

/// Checks that a later start would accept `file`, which this process has just created.
pub(in crate::server) fn require_private(file: &File, is_trusted: bool) -> io::Result<()> {
    if !is_trusted && !is_private(file)? {
        return Err(io::Error::other(
            "it gives new files another owner or mode, so the next start would refuse them. If only this cluster can write \
             there, set `[cluster] trust_folders = \"on\"`",
        ));
    }
    Ok(())
}

fn is_private(file: &File) -> io::Result<bool> {
    let metadata = file.metadata()?;
    // Kubernetes lets the group of a volume write to its files.
    let is_own_group = metadata.gid() == rustix::process::getegid().as_raw();
    let others = if is_own_group { 0o002 } else { 0o022 };
    Ok(metadata.uid() == rustix::process::geteuid().as_raw() && metadata.mode() & others == 0)
}

/// Makes the names in `folder` durable. Some file systems can't sync a folder, and say so by `EINVAL`. That is no
/// error.
pub(in crate::server) fn sync_folder(folder: &Path) -> io::Result<()> {
    match File::open(folder)?.sync_all() {
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) => Ok(()),
        result => result,
    }
}

/// `error`, with the command that gives `folder` to this user if a permission is missing.
pub(in crate::server) fn with_remedy(error: &io::Error, folder: &Path) -> String {
    if error.kind() != io::ErrorKind::PermissionDenied {
        return error.to_string();
    }
    let user = rustix::process::geteuid().as_raw();
    let group = rustix::process::getegid().as_raw();
    let make = if folder.exists() { String::new() } else { format!("mkdir -p {} && ", folder.display()) };
    format!("{error}. Give it to the user that runs this node: {make}chown {user}:{group} {}", folder.display())
}

/// Like [`create`], but first removes a file that an earlier process has left at `path`.
pub(in crate::server) fn replace(path: &Path) -> io::Result<File> {
    fs::remove_file(path).or_else(ignore_not_found)?;
    create(path)
}

/// Treats a missing file as success.
pub(in crate::server) fn ignore_not_found(error: io::Error) -> io::Result<()> {
    if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}
