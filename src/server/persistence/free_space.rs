//! The space for a node's kept file: in its folder, and in memory if the folder is on tmpfs.

use std::fs::File;
use std::io;
use std::path::Path;

use indicatif::HumanBytes;
use rustix::fs::{FallocateFlags, fallocate, statfs};

use crate::server::machine_memory::MemoryLimit;

/// The magic number of tmpfs (`linux/magic.h`).
const TMPFS: rustix::fs::FsWord = 0x0102_1994;
/// The approximate memory of the process without its tables.
const PROCESS_OVERHEAD_BYTES: u64 = 64 << 20;

/// Whether `folder` is on tmpfs.
pub(in crate::server) fn is_on_tmpfs(folder: &Path) -> bool {
    statfs(folder).is_ok_and(|found| found.f_type == TMPFS)
}

/// The limits on the size of a node's file.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::server) struct Space {
    /// The free bytes in the folder.
    pub(in crate::server) free: Option<u64>,
    /// The memory limit that the process shares with its files, if the folder is on tmpfs.
    memory: Option<u64>,
}

impl Space {
    /// The limits for a file in `folder`.
    pub(in crate::server) fn of(folder: &Path) -> Self {
        let Ok(found) = statfs(folder) else { return Self::default() };
        let free = found.f_bavail.saturating_mul(found.f_bsize.unsigned_abs());
        let is_on_tmpfs = found.f_type == TMPFS;
        let limit = MemoryLimit::find_enforced().filter(|limit| is_on_tmpfs && limit.cgroup().is_some());
        Self { free: Some(free), memory: limit.map(|limit| limit.bytes) }
    }

    /// Why the next kept file may not fit beside set-aside files of `taken` bytes: either the present tables of `bytes`
    /// don't fit, or full tables of `bytes_max` would fit only without those files.
    pub(in crate::server) fn shortage_beside(self, taken: u64, bytes: u64, bytes_max: u64) -> Option<String> {
        let with = Self { memory: self.memory.map(|memory| memory.saturating_sub(taken)), ..self };
        let without = Self { free: self.free.map(|free| free.saturating_add(taken)), ..self };
        let is_to_blame = with.shortage(bytes).is_some() || without.shortage(bytes_max).is_none();
        if is_to_blame { with.shortage(bytes_max.max(bytes)) } else { None }
    }

    /// Why tables of `bytes` don't fit into a cgroup that is already charged `taken` bytes, their file on tmpfs
    /// included.
    fn shortage_of_loading(self, taken: u64, bytes: u64) -> Option<String> {
        let memory = HumanBytes(self.memory.filter(|memory| *memory < taken + bytes)?);
        let [taken, bytes] = [taken, bytes].map(HumanBytes);
        Some(format!("it has {bytes}, and {taken} of the limit of {memory} are taken already"))
    }

    /// Why `bytes` may not fit; `None` if they do.
    pub(in crate::server) fn shortage(self, bytes: u64) -> Option<String> {
        let full = HumanBytes(bytes);
        if let Some(free) = self.free.filter(|free| *free < bytes) {
            let free = HumanBytes(free);
            return Some(format!("its folder has room for {free}, and tables may take {full} ([limits] memory)"));
        }
        self.shortage_of_memory(bytes)
    }

    /// Why tables of `bytes` and their file may not fit into the memory of the process; `None` if they do.
    pub(in crate::server) fn shortage_of_memory(self, bytes: u64) -> Option<String> {
        let full = HumanBytes(bytes);
        // Tables give little memory back while they shrink.
        let needed = 2 * bytes + PROCESS_OVERHEAD_BYTES;
        let memory = self.memory.filter(|memory| *memory < needed)?;
        let [memory, needed] = [memory, needed].map(HumanBytes);
        Some(format!(
            "its folder is in memory, so tables of {full} need {needed} with their file, and the process is limited to {memory}"
        ))
    }
}

/// Why loading a file of `bytes` from `folder` may get the process killed.
pub(in crate::server) fn shortage_of_loading(folder: &Path, bytes: u64) -> Option<String> {
    let taken = MemoryLimit::find_enforced()?.cgroup()?.charged_bytes()?;
    Space::of(folder).shortage_of_loading(taken, bytes)
}

/// Preallocates `bytes` for `file` in `folder`. On tmpfs it takes only spare memory: the tables still hold the rest.
///
/// # Errors
/// If there is no room.
pub(in crate::server) fn reserve(file: &File, folder: &Path, bytes: u64) -> io::Result<()> {
    let space = Space::of(folder);
    if let Some(free) = space.free.filter(|free| *free < bytes) {
        let [free, bytes] = [free, bytes].map(HumanBytes);
        return Err(io::Error::other(format!("there is room for {free}, and {bytes} are needed")));
    }
    let taken = MemoryLimit::find_enforced().and_then(|limit| limit.cgroup()?.charged_bytes()).unwrap_or_default();
    let spare = space.memory.map_or(u64::MAX, |memory| memory.saturating_sub(taken + PROCESS_OVERHEAD_BYTES));
    let bytes = bytes.min(spare);
    if bytes == 0 {
        return Ok(());
    }
    match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        // Some file systems can't do it.
        Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loading_from_tmpfs_is_warned_of_if_the_file_still_counts_against_the_limit() {
        let shortage = |memory, taken| Space { free: None, memory }.shortage_of_loading(taken, 600).is_some();
        assert_eq!([shortage(Some(1000), 610), shortage(Some(1000), 10), shortage(None, 610)], [true, false, false]);
    }

    #[test]
    fn older_files_are_blamed_if_they_take_the_room() {
        let gib = 1 << 30;
        let is_blamed =
            |free, memory, bytes| Space { free: Some(free), memory }.shortage_beside(gib, bytes, 2 * gib).is_some();
        assert!(!is_blamed(2 * gib, None, gib));
        assert!(is_blamed(gib, None, gib / 2), "full tables would fit without them");
        assert!(!is_blamed(gib / 2, None, gib / 4), "the folder is too small for full tables anyway");
        assert!(is_blamed(gib / 2, None, gib), "the present tables don't fit");
        assert!(is_blamed(8 * gib, Some(5 * gib), gib), "they count against the memory of the process");
    }

    #[test]
    fn what_may_not_fit_is_said_with_its_reason() {
        let space = |free, memory| Space { free: Some(free), memory };
        let gib = 1 << 30;
        assert_eq!(space(gib, None).shortage(gib), None);
        assert_eq!(space(8 * gib, Some(4 * gib)).shortage(gib), None);
        let shortage = |space: Space| space.shortage(gib).unwrap_or_default();
        assert!(
            shortage(space(gib - 1, None))
                .starts_with("its folder has room for 1024.00 MiB, and tables may take 1.00 GiB")
        );
        assert!(
            shortage(space(gib, Some(2 * gib)))
                .ends_with("tables of 1.00 GiB need 2.06 GiB with their file, and the process is limited to 2.00 GiB")
        );
    }
}
