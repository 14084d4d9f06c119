//! How much memory the process may really use: the lowest limit of the machine, its cgroup, that group's parents, and
//! `ulimit -m`. Linux doesn't enforce the last one, so it only divides a machine or a container among processes.
//!
//! `/proc/self/cgroup` names the group, and `/proc/self/mountinfo` tells where its files are. A container usually has its
//! own group mounted as the top. Cgroups v1 tell the limits above that too; v2 hides them.

use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

/// Cgroups v1 write "no limit" as a number near 2^63.
const UNLIMITED_FROM: u64 = 1 << 62;

/// The most memory that the process may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemoryLimit {
    pub(crate) bytes: u64,
    pub(crate) origin: LimitOrigin,
}

/// Where a limit comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LimitOrigin {
    Machine,
    Cgroup(Cgroup),
    /// `ulimit -m`, which is `LimitRSS` in systemd.
    Ulimit,
}

/// A group of the memory controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Cgroup {
    /// The folder with its files.
    pub(crate) folder: PathBuf,
    pub(crate) version: CgroupVersion,
}

/// The two kinds of cgroups, whose files have different names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CgroupVersion {
    V1,
    V2,
}

impl MemoryLimit {
    /// The limit of this process; `None` if `/proc` tells nothing, or if descriptors or memory are too short to read it.
    pub(crate) fn find() -> Option<Self> {
        let enforced = Self::find_below(Path::new("/")).ok()?;
        let ulimit = getrlimit(Resource::Rss).current.map(|bytes| Self { bytes, origin: LimitOrigin::Ulimit });
        enforced.into_iter().chain(ulimit).min_by_key(|limit| limit.bytes)
    }

    /// Like [`Self::find`], but ignores `ulimit -m`.
    pub(crate) fn find_enforced() -> Option<Self> {
        Self::find_below(Path::new("/")).ok()?
    }

    /// The cgroup that sets this limit, if any.
    pub(crate) const fn cgroup(&self) -> Option<&Cgroup> {
        if let LimitOrigin::Cgroup(cgroup) = &self.origin { Some(cgroup) } else { None }
    }

    pub(super) fn find_below(root: &Path) -> io::Result<Option<Self>> {
        let machine = number_after(&read_setting(&root.join("proc/meminfo"))?, "MemTotal:");
        let mut limits = Vec::from_iter(machine.map(|kib| Self { bytes: kib << 10, origin: LimitOrigin::Machine }));
        let groups = read_setting(&root.join("proc/self/cgroup"))?;
        let mounts = read_setting(&root.join("proc/self/mountinfo"))?;
        // Among equal limits the outermost group is chosen, because it is charged the most and so reaches the limit
        // first.
        for group in own_and_parents(root, &groups, &mounts).into_iter().rev() {
            limits.extend(group.limit_bytes()?.map(|bytes| Self { bytes, origin: LimitOrigin::Cgroup(group) }));
        }
        Ok(limits.into_iter().min_by_key(|limit| limit.bytes))
    }
}

impl Cgroup {
    /// The memory charged to the group, including its files on tmpfs and its page cache.
    pub(crate) fn charged_bytes(&self) -> Option<u64> {
        self.number(match self.version {
            CgroupVersion::V1 => "memory.usage_in_bytes",
            CgroupVersion::V2 => "memory.current",
        })
    }

    /// `None` if the group sets no limit, which cgroups v2 write as `max`.
    fn limit_bytes(&self) -> io::Result<Option<u64>> {
        let read = |name| read_setting(&self.folder.join(name));
        let number = |name| read(name).map(|text| text.trim().parse::<u64>().ok());
        let limits = match self.version {
            // Only the machine's top group has this file. It has no limit, and its statistics are slow to read.
            CgroupVersion::V1 if self.folder.join("release_agent").exists() => [None, None],
            CgroupVersion::V1 => {
                let with_parents = number_after(&read("memory.stat")?, "hierarchical_memory_limit");
                [number("memory.limit_in_bytes")?, with_parents]
            }
            // Above `memory.high` the kernel slows a process down so much that its peers declare it down.
            CgroupVersion::V2 => [number("memory.max")?, number("memory.high")?],
        };
        Ok(limits.into_iter().flatten().min().filter(|bytes| *bytes < UNLIMITED_FROM))
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.read(name).trim().parse().ok()
    }

    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.folder.join(name)).unwrap_or_default()
    }
}

/// The text of a file of the kernel. It is empty if this process can never read the file, so that it sets no limit.
fn read_setting(path: &Path) -> io::Result<String> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if is_shortage(&error) => Err(error),
        Err(_) => Ok(String::new()),
    }
}

/// Whether a read has failed only for the moment, for lack of descriptors or memory.
fn is_shortage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::OutOfMemory
        || matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// The group of the process, then its parents as far as they are mounted.
fn own_and_parents(root: &Path, groups: &str, mounts: &str) -> Vec<Cgroup> {
    let Some((version, own)) = own_group(groups) else { return Vec::new() };
    let mounts: Vec<Mount> = mounts.lines().filter_map(|line| Mount::parse(line, version)).collect();
    let below = |mount: &Mount| {
        let below = Path::new(own).strip_prefix(&mount.top).ok()?;
        below.components().all(|part| matches!(part, Component::Normal(_))).then_some(below)
    };
    // A later mount hides an earlier one. If no mount contains the group, the last mount's top is taken as the
    // container's group.
    let found = mounts.iter().rev().find_map(|mount| Some((mount, below(mount)?)));
    let Some((mount, below)) = found.or_else(|| Some((mounts.last()?, Path::new("")))) else { return Vec::new() };
    let top = root.join(mount.folder.trim_start_matches('/'));
    below.ancestors().map(|path| Cgroup { folder: top.join(path).components().collect(), version }).collect()
}

/// The path of the process's group, from lines such as `4:memory:/docker/1f` (v1) and `0::/system.slice` (v2). If a
/// machine has both versions and a v1 line names `memory`, that line counts.
fn own_group(groups: &str) -> Option<(CgroupVersion, &str)> {
    let groups = || groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let v1 = groups().find(|(controllers, _)| names_memory(controllers)).map(|(_, path)| (CgroupVersion::V1, path));
    v1.or_else(|| groups().find(|(controllers, _)| controllers.is_empty()).map(|(_, path)| (CgroupVersion::V2, path)))
}

/// A place where groups are mounted.
struct Mount {
    /// The path of the group at the top of the mount.
    top: String,
    folder: String,
}

impl Mount {
    /// Reads a line of `mountinfo`, if it mounts the memory controller of `version`.
    fn parse(line: &str, version: CgroupVersion) -> Option<Self> {
        let (place, kind) = line.split_once(" - ")?;
        let (mut place, mut kind) = (place.split(' ').skip(3).map(unescape), kind.split(' '));
        let is_wanted = match (version, kind.next()?) {
            (CgroupVersion::V1, "cgroup") => names_memory(kind.nth(1)?),
            (CgroupVersion::V2, "cgroup2") => true,
            _ => false,
        };
        is_wanted.then_some(Self { top: place.next()?, folder: place.next()? })
    }
}

fn names_memory(list: &str) -> bool {
    list.split(',').any(|name| name == "memory")
}

/// Undoes the escapes of `mountinfo`. The names of systemd's groups have backslashes.
fn unescape(path: &str) -> String {
    path.replace("\\040", " ").replace("\\011", "\t").replace("\\012", "\n").replace("\\134", "\\")
}

/// The number in the line that starts with the word `name`.
pub(super) fn number_after(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let rest = line.strip_prefix(name).filter(|rest| rest.starts_with([' ', '\t']))?;
        rest.split_ascii_whitespace().next()?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use jumpgate_testing::scratch::Scratch;

    use super::*;

    const MIB: u64 = 1 << 20;
    const V2: &str = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate";
    const NO_LIMIT_IN_V1: &str = "9223372036854771712\n";

    /// The limit in MiB on a made-up machine of 8 GiB, and its group below `/sys/fs/cgroup`.
    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> (u64, Option<String>) {
        let root = Scratch::new();
        let top = root.folder().join("sys/fs/cgroup");
        let machine = "MemTotal:        8388608 kB\nMemFree:          100 kB\n";
        let of_proc = [("meminfo", machine), ("self/cgroup", groups), ("self/mountinfo", mounts)];
        let of_proc = of_proc.map(|(name, text)| (root.folder().join("proc").join(name), text));
        for (path, text) in files.iter().map(|(name, text)| (top.join(name), *text)).chain(of_proc) {
            fs::create_dir_all(path.parent().expect("a parent")).expect("a folder");
            fs::write(path, text).expect("a file");
        }
        let found = MemoryLimit::find_below(root.folder()).expect("it is read").expect("a limit");
        let name = |group: &Cgroup| group.folder.strip_prefix(&top).expect("a group").display().to_string();
        (found.bytes / MIB, found.cgroup().map(name))
    }

    fn of(mebibytes: u64, group: &str) -> (u64, Option<String>) {
        (mebibytes, Some(group.to_owned()))
    }

    #[test]
    fn the_lowest_of_a_service_its_slice_and_the_machine_counts() {
        let under_systemd = |slice, name, service| {
            let name = format!("system.slice/jumpgate.service/{name}");
            limit("0::/system.slice/jumpgate.service\n", V2, &[("system.slice/memory.max", slice), (&name, service)])
        };
        assert_eq!(under_systemd("max\n", "memory.max", "max\n"), (8192, None));
        assert_eq!(under_systemd("max\n", "memory.max", "17179869184\n"), (8192, None));
        assert_eq!(under_systemd("max\n", "memory.max", "268435456\n"), of(256, "system.slice/jumpgate.service"));
        assert_eq!(under_systemd("max\n", "memory.high", "268435456\n"), of(256, "system.slice/jumpgate.service"));
        assert_eq!(under_systemd("134217728\n", "memory.max", "268435456\n"), of(128, "system.slice"));
    }

    #[test]
    fn a_container_finds_its_group_at_the_top() {
        let files = [("memory.max", "268435456\n"), ("../elsewhere/memory.max", "1048576\n")];
        for own in ["0::/\n", "0::/kubepods/pod1/1f\n", "0::/../elsewhere\n"] {
            assert_eq!(limit(own, V2, &files), of(256, ""), "{own}");
        }
    }

    #[test]
    fn v1_has_the_controller_on_a_machine_with_both() {
        let groups = "5:cpu,cpuacct:/other\n4:memory:/a\\x2db c/1f/inner\n0::/\n";
        let mounts = "40 36 0:36 /a\\134x2db\\040c/1f /sys/fs/cgroup/memory ro master:9 - cgroup cgroup rw,memory\n\
                      41 36 0:37 / /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu,cpuacct\n\
                      46 36 0:42 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let found =
            |name, text| limit(groups, mounts, &[("memory/memory.limit_in_bytes", NO_LIMIT_IN_V1), (name, text)]);
        assert_eq!(found("memory/inner/memory.limit_in_bytes", NO_LIMIT_IN_V1), (8192, None));
        assert_eq!(found("memory/inner/memory.limit_in_bytes", "268435456\n"), of(256, "memory/inner"));
        let hidden_parent = "cache 0\nhierarchical_memory_limit 536870912\nhierarchical_memsw_limit 1\n";
        assert_eq!(found("memory/memory.stat", hidden_parent), of(512, "memory"));
    }

    #[test]
    fn files_that_make_no_sense_set_no_limit() {
        assert_eq!(limit("nonsense", "1 2 - cgroup2\n - \n", &[]), (8192, None));
        assert_eq!(limit("0::/\n", V2, &[("memory.max", "-1\n")]), (8192, None));
        assert_eq!(MemoryLimit::find_below(Scratch::new().folder()).ok(), Some(None));
    }

    #[test]
    fn only_a_shortage_leaves_the_limit_unknown() {
        let errors = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::NOENT, Errno::ACCESS];
        assert_eq!(errors.map(|errno| is_shortage(&errno.into())), [true, true, true, false, false]);
    }
}
