//! Measures how much of its memory limit the process really uses: its own pages, and other memory that the kernel
//! charges to its cgroup and can't reclaim. The page cache doesn't count, because the kernel drops that before it kills
//! a process.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use jumpgate_core::node::Resident;
use jumpgate_gateway::pool::{Pool, Purpose};
use tracing::warn;

use super::machine_memory::{Cgroup, CgroupVersion, MemoryLimit, number_after};
use crate::runtime::ResidentGauge;

/// How often the cgroup's statistics are read. A read may take milliseconds, so it has a thread of its own.
const CGROUP_EVERY: Duration = Duration::from_millis(200);
/// How often a process whose cgroup has no limit looks whether it has got one.
const UNLIMITED_EVERY: Duration = Duration::from_secs(1);
/// The kernel's structures for a connection take 4 KiB, which is this part of its charge in the pool. Cgroups v1 count them against
/// the limit, but report them only together with caches that the kernel would drop.
const KERNEL_PART_OF_CONNECTION: u64 = 5;

/// The process's limit, and what the kernel charges to its cgroup beside its own pages, as of the last read.
#[derive(Default)]
struct Figures {
    /// A container may be resized while it runs, and may get or lose its limit.
    bytes_max: AtomicU64,
    /// Whether a cgroup of version 1 sets that limit.
    is_v1: AtomicBool,
    /// The buffers of sockets.
    socket_bytes: AtomicU64,
    /// Files on tmpfs, other processes, and the kernel's own structures.
    rest_bytes: AtomicU64,
}

/// A gauge for one of `nodes` in this process; `None` if `/proc` tells nothing.
pub(super) fn gauge(limit: &MemoryLimit, nodes: usize) -> Option<ResidentGauge> {
    // The file stays open, because a node may run out of descriptors.
    let status = File::open("/proc/self/status").ok()?;
    let figures = Arc::new(Figures::default());
    figures.take_limit(limit);
    watch_limit(limit.clone(), &figures, MemoryLimit::find);
    Some(Box::new(move |pool: &Pool| {
        let mut text = [0; 8192];
        let length = status.read_at(&mut text, 0).ok()?;
        let own = own_bytes(&String::from_utf8_lossy(&text[..length]))?;
        let [bytes_max, sockets, rest] =
            [&figures.bytes_max, &figures.socket_bytes, &figures.rest_bytes].map(|it| it.load(Ordering::Relaxed));
        #[cfg(feature = "mimalloc")]
        crate::allocator::set_trimming(own > bytes_max / 2);
        let is_v1 = figures.is_v1.load(Ordering::Relaxed);
        let connections =
            if is_v1 { pool.used_bytes_for(Purpose::Connection) as u64 / KERNEL_PART_OF_CONNECTION } else { 0 };
        Some(Resident::new(own + sockets + rest + connections, bytes_max, nodes).with_socket_bytes(sockets))
    }))
}

/// Keeps `figures` up to date until they are dropped. The `limit` stays while `find` tells none.
fn watch_limit(
    mut limit: MemoryLimit,
    figures: &Arc<Figures>,
    find: impl Fn() -> Option<MemoryLimit> + Send + 'static,
) {
    let figures = Arc::downgrade(figures);
    let started = std::thread::Builder::new().name("cgroup".to_owned()).spawn(move || {
        let own =
            || std::fs::read_to_string("/proc/self/status").ok().and_then(|it| own_bytes(&it)).unwrap_or(u64::MAX);
        let mut others_before = 0;
        while let Some(figures) = figures.upgrade() {
            limit = find().unwrap_or(limit);
            figures.take_limit(&limit);
            if let Some(cgroup) = limit.cgroup() {
                let (before, stat) = (own(), cgroup.read("memory.stat"));
                figures.note(&stat, before.max(own()), &mut others_before);
            }
            drop(figures);
            std::thread::sleep(if limit.cgroup().is_some() { CGROUP_EVERY } else { UNLIMITED_EVERY });
        }
    });
    if let Err(error) = started {
        warn!("can't watch the process's limit, nor the memory of files on tmpfs and of sockets: {error}");
    }
}

impl Figures {
    fn take_limit(&self, limit: &MemoryLimit) {
        self.bytes_max.store(limit.bytes, Ordering::Relaxed);
        self.is_v1.store(limit.cgroup().is_some_and(|cgroup| cgroup.version == CgroupVersion::V1), Ordering::Relaxed);
        if limit.cgroup().is_none() {
            self.socket_bytes.store(0, Ordering::Relaxed);
            self.rest_bytes.store(0, Ordering::Relaxed);
        }
    }

    /// Takes the group's `stat`, beside a process of `own` bytes. `others_before` is what the last call has found for other processes.
    fn note(&self, stat: &str, own: u64, others_before: &mut u64) {
        // A read fails when descriptors or memory run out, which is when these figures matter most.
        if stat.is_empty() {
            return;
        }
        let others = others_bytes(stat, own);
        // The kernel's statistics lag, so memory that this process has just freed looks like that of another.
        let lasting = others.min(std::mem::replace(others_before, others));
        self.rest_bytes.store(tmpfs_bytes(stat) + lasting, Ordering::Relaxed);
        self.socket_bytes.store(socket_bytes(stat), Ordering::Relaxed);
    }
}

/// The anonymous pages of the process and their tables.
fn own_bytes(status: &str) -> Option<u64> {
    Some((number_after(status, "RssAnon:")? + number_after(status, "VmPTE:").unwrap_or(0)) << 10)
}

/// What all processes of `cgroup` use that the kernel can't reclaim.
pub(super) fn of_cgroup(cgroup: &Cgroup) -> u64 {
    let stat = cgroup.read("memory.stat");
    number_after(&stat, "total_rss").unwrap_or_else(|| others_bytes(&stat, 0))
        + tmpfs_bytes(&stat)
        + socket_bytes(&stat)
}

/// The group's files on tmpfs.
fn tmpfs_bytes(stat: &str) -> u64 {
    number_after(stat, "total_shmem").or_else(|| number_after(stat, "shmem")).unwrap_or(0)
}

/// Cgroups v1 don't charge these.
fn socket_bytes(stat: &str) -> u64 {
    number_after(stat, "sock").unwrap_or(0)
}

/// What cgroups v2 charge for the group's other processes, and for the kernel's own structures. This process has `own` bytes.
fn others_bytes(stat: &str, own: u64) -> u64 {
    let names = ["anon", "pagetables", "kernel_stack", "slab_unreclaimable", "percpu", "vmalloc"];
    names.iter().filter_map(|name| number_after(stat, name)).sum::<u64>().saturating_sub(own)
}

#[cfg(test)]
mod tests {
    use jumpgate_testing::scratch::Scratch;
    use jumpgate_testing::wait::until;

    use super::*;

    #[test]
    fn the_figures_follow_a_limit_that_is_set_changed_and_lifted() {
        const MACHINE_BYTES: u64 = 8 << 30;
        let root = Scratch::new();
        let write = |name: &str, text: &str| {
            let path = root.folder().join(name);
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("a folder");
            std::fs::write(path, text).expect("a file");
        };
        write("proc/meminfo", &format!("MemTotal: {} kB\n", MACHINE_BYTES >> 10));
        write("proc/self/cgroup", "0::/\n");
        write("proc/self/mountinfo", "30 23 0:26 / /groups rw - cgroup2 cgroup2 rw\n");
        write("groups/memory.max", "max\n");
        write("groups/memory.stat", "sock 30\nshmem 400\n");
        let (figures, folder) = (Arc::<Figures>::default(), root.folder().to_owned());
        let find = move || MemoryLimit::find_below(&folder).ok()?;
        watch_limit(find().expect("the machine has a size"), &figures, find);
        for (text, expected) in [
            ("209715200\n", [200 << 20, 30, 400]),
            ("104857600\n", [100 << 20, 30, 400]),
            ("max\n", [MACHINE_BYTES, 0, 0]),
        ] {
            write("groups/memory.max", text);
            until(&format!("the figures are {expected:?}"), || {
                let found = [&figures.bytes_max, &figures.socket_bytes, &figures.rest_bytes];
                (found.map(|figure| figure.load(Ordering::Relaxed)) == expected).then_some(())
            });
        }
    }

    #[test]
    fn a_failed_read_leaves_the_last_figures() {
        let figures = Figures::default();
        for stat in ["sock 30\nshmem 400\n", ""] {
            figures.note(stat, 0, &mut 0);
            assert_eq!([&figures.socket_bytes, &figures.rest_bytes].map(|it| it.load(Ordering::Relaxed)), [30, 400]);
        }
    }

    #[test]
    fn only_unreclaimable_memory_counts() {
        assert_eq!(
            own_bytes("VmRSS:\t 900 kB\nRssAnon:\t 500 kB\nRssFile:\t 400 kB\nVmPTE:\t 12 kB\n"),
            Some(512 << 10)
        );
        let stat = "anon 1000\nfile 7000\nsock 30\nshmem 400\nshmem_thp 0\n";
        assert_eq!((tmpfs_bytes(stat), socket_bytes(stat)), (400, 30));
        assert_eq!(tmpfs_bytes("cache 7000\nshmem 100\ntotal_cache 9000\ntotal_shmem 400\n"), 400);
        let stat = "anon 1000\nanon_thp 512\nfile 7000\npagetables 20\nslab_reclaimable 900\nslab_unreclaimable 50\n";
        assert_eq!([620, 2000].map(|own| others_bytes(stat, own)), [450, 0]);
    }
}
