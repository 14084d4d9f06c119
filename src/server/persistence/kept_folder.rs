//! Chooses the folder for a node's kept file, and moves files there that an earlier start has left in another one.
//!
//! A kept file in memory is lost in a reboot, and costs over a third of a node's capacity. So if `[cluster] keep` names a
//! folder in memory, a node writes its file beside its journal, or else into the folder of `keep_on_disk`. A link in
//! memory, `n1.kept.moved`, leads a later start without those settings to the files. While a journal's disk is full,
//! the file goes to the folder in memory after all: see [`fallback_file`].

use std::ffi::OsString;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use jumpgate_core::keep::FileName;
use jumpgate_types::base::Slot;
use tracing::{info, warn};

use super::free_space::is_on_tmpfs;
use super::private_files::{self, ignore_not_found};
use crate::config::Config;

/// The suffix of the link to the folder in use.
const LINK: &str = ".moved";
/// The suffix of a copy that isn't complete yet.
const MOVING: &str = ".moving";

/// The kept file of the node in `slot`; `None` if neither `keep` nor `journal` is set.
pub(in crate::server) fn kept_file(config: &Config, slot: Slot) -> Option<PathBuf> {
    let configured = config.kept_file(slot)?;
    let mut others = config.journal_folder(slot).into_iter().chain(config.keep_on_disk_folder(slot));
    if config.cluster.keep.is_some()
        && would_be_on_tmpfs(&configured)
        && let Some(on_disk) = others.find(|folder| !would_be_on_tmpfs(folder))
        && let Some(name) = configured.file_name()
    {
        return Some(on_disk.join(name));
    }
    Some(configured)
}

/// Where the kept file of the node in `slot` goes if the disk doesn't take it: the folder in memory that `keep` names.
///
/// A node without a journal has no fallback, and waits for room instead. Otherwise it would end with success, and a
/// reboot would take all of its data.
pub(in crate::server) fn fallback_file(config: &Config, slot: Slot) -> Option<PathBuf> {
    config.cluster.journal.as_ref()?;
    config.kept_file(slot).filter(|configured| kept_file(config, slot).as_ref() != Some(configured))
}

/// Whether the kept file of the node in `slot` takes memory.
pub(in crate::server) fn is_in_memory(config: &Config, slot: Slot) -> bool {
    kept_file(config, slot).is_some_and(|file| would_be_on_tmpfs(&file))
}

/// Whether `path`, which may not exist yet, is on tmpfs.
fn would_be_on_tmpfs(path: &Path) -> bool {
    path.ancestors().find(|folder| folder.is_dir()).is_some_and(is_on_tmpfs)
}

/// Moves the files of the node in `slot` to the folder of its [`kept_file`], from wherever its last start has left
/// them.
///
/// # Errors
/// If a file can't be moved, unless the node can use it as its [`fallback_file`]. It stays whole where it is.
pub(in crate::server) fn move_earlier_files(config: &Config, slot: Slot) -> io::Result<()> {
    let Some((configured, file)) = config.kept_file(slot).zip(kept_file(config, slot)) else { return Ok(()) };
    let link = with_suffix(&configured, LINK);
    let linked = fs::read_link(&link).ok();
    if let Some(former) = linked.as_ref().filter(|former| **former != file) {
        move_files(former, &file, config.cluster.trust_folders)?;
    }
    if file == configured {
        return if linked.is_some() { fs::remove_file(link) } else { Ok(()) };
    }
    let moved = move_files(&configured, &file, config.cluster.trust_folders);
    // Even after an error, some files may have moved. This also makes the link's folder.
    private_files::replace(&link)?;
    fs::remove_file(&link)?;
    symlink(std::path::absolute(&file)?, link)?;
    let Err(error) = moved else { return Ok(()) };
    let why = format!("a file stays in memory, because it can't go to {}: {error}", folder_of(&file).display());
    if fallback_file(config, slot).is_none() {
        return Err(io::Error::new(error.kind(), why));
    }
    warn!("[cluster] keep: {why}");
    Ok(())
}

/// Moves each file whose name is that of `from`, or that with a suffix, to the same name beside `to`.
fn move_files(from: &Path, to: &Path, is_trusted: bool) -> io::Result<()> {
    let stem = from.file_name().unwrap_or_default().to_string_lossy();
    let entries = match fs::read_dir(folder_of(from)) {
        Ok(entries) => entries.collect::<io::Result<Vec<_>>>()?,
        Err(error) => return ignore_not_found(error),
    };
    let suffixes =
        entries.iter().filter_map(|entry| Some(entry.file_name().to_str()?.strip_prefix(&*stem)?.to_owned()));
    for suffix in
        suffixes.filter(|suffix| FileName::from_suffix(suffix).is_some() || [".part", ".running"].contains(&&**suffix))
    {
        let source = with_suffix(from, &suffix);
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", source.display()));
        move_file(&source, to, &suffix, is_trusted).map_err(named)?;
    }
    Ok(())
}

/// Moves `source` to the path `to` with this `suffix`. A file that has this name already is older, and is set aside.
fn move_file(source: &Path, to: &Path, suffix: &str, is_trusted: bool) -> io::Result<()> {
    let copy_path = with_suffix(to, MOVING);
    let mut original = private_files::open(source, is_trusted)?;
    let mut copy = private_files::replace(&copy_path)?;
    let copied = io::copy(&mut original, &mut copy).and_then(|bytes| copy.sync_all().map(|()| bytes));
    let bytes = copied.inspect_err(|_| _ = fs::remove_file(&copy_path))?;
    let target = with_suffix(to, suffix);
    if let Some(name) = FileName::from_suffix(suffix)
        && target.exists()
    {
        let mut taken = Vec::new();
        while with_suffix(to, &name.aside(&taken).suffix()).exists() {
            taken.push(name.aside(&taken));
        }
        fs::rename(&target, with_suffix(to, &name.aside(&taken).suffix()))?;
    }
    fs::rename(copy_path, &target)?;
    private_files::sync_folder(folder_of(&target))?;
    fs::remove_file(source)?;
    if bytes > 0 {
        info!("{} is moved to {}", source.display(), target.display());
    }
    Ok(())
}

/// The folder that `file` is in.
pub(in crate::server) fn folder_of(file: &Path) -> &Path {
    file.parent().unwrap_or(Path::new("."))
}

/// The path of `file` with `suffix` appended to its name.
pub(in crate::server) fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(file);
    name.push(suffix);
    name.into()
}
