//! How a node divides the memory that it may really use between its data and its clients.
//!
//! ```text
//! room   = the limit of the process / the nodes in it - 48 MiB for the program
//! data   = at least 40 % of the room; after a death it grows by half, and the allocator adds a quarter: 75 %
//! budget = 65 % of the room, for all data of the cluster; no death adds to that, and the allocator makes it 81 %
//! pool   = 20 % of the room, and a loan of what the data leaves
//! ```

use std::path::PathBuf;

use indicatif::BinaryBytes;
use jumpgate_types::api::MemoryLimits;
use jumpgate_types::base::{Slot, WhenFull};
use tracing::{info, warn};

use super::keep_space::lies_in_memory;
use super::machine_memory::{LimitOrigin, MemoryLimit};
use crate::config::{Config, LimitsConfig, Memory};
use crate::runtime::pool_loan::{POOL_BYTES_MAX, PROGRAM_BYTES};

const MIB: u64 = 1 << 20;
/// A node with less room acts as if it had this much, and warns.
const ROOM_BYTES_MIN: u64 = 16 * MIB;
/// The room that a node assumes if it finds no limit. The data's share of it is [`Memory::AUTO_BYTES_MAX`].
const UNKNOWN_ROOM_BYTES: u64 = 5 << 30;
const DATA_PERCENT: u64 = 40;
const BUDGET_PERCENT: u64 = 65;
const POOL_PERCENT: u64 = 20;

/// The memory of one node.
#[derive(Clone, Debug)]
pub(super) struct MemoryPlan {
    /// The limit of the whole process; `None` if it isn't known.
    pub(super) process: Option<MemoryLimit>,
    /// The limit for keys, values and their overhead.
    pub(super) data_bytes: u64,
    /// The node may exceed that limit while all data of its cluster is below this size; `None` if it may not.
    pub(super) budget_bytes: Option<u64>,
    /// The size of the pool for connections, requests and replies.
    pub(super) pool_bytes: u64,
    /// The nodes that share the process.
    nodes: u64,
    setting: Memory,
}

impl MemoryPlan {
    /// The plan for each of `nodes` in this process.
    pub(super) fn find(config: &Config, nodes: u16) -> Self {
        let plan = Self::new(&config.limits, MemoryLimit::find(), nodes.into());
        // A cache is always full, and changes all the time. Its hot keys pin the pages of evicted ones. Only the floor leaves room for that.
        let caches = config.database_limits().0.into_iter().filter(|it| it.when_full == Some(WhenFull::Evict));
        let cached_bytes = caches.map(|it| it.memory_bytes.unwrap_or(u64::MAX)).fold(0, u64::saturating_add);
        let is_cache = config.limits.when_full == WhenFull::Evict || cached_bytes > plan.data_bytes / 2;
        let mut kept_files = (0..config.nodes.len()).filter_map(|slot| config.kept_file(Slot(slot as u8)));
        // The folder may not exist yet.
        let is_in_memory = |file: PathBuf| file.ancestors().find(|it| it.is_dir()).is_some_and(lies_in_memory);
        // A kept file in memory takes as much again as the data, and only the floor leaves room for that.
        if is_cache || kept_files.any(is_in_memory) { Self { budget_bytes: None, ..plan } } else { plan }
    }

    fn new(limits: &LimitsConfig, process: Option<MemoryLimit>, nodes: u64) -> Self {
        let room = process.as_ref().map_or(UNKNOWN_ROOM_BYTES, |limit| room(limit.bytes / nodes).max(ROOM_BYTES_MIN));
        let share = |percent: u64| room.saturating_mul(percent) / 100;
        let setting = limits.memory();
        let data_bytes = match setting {
            Memory::Auto => share(DATA_PERCENT).min(Memory::AUTO_BYTES_MAX),
            Memory::Percent(percent) => share(percent.into()),
            Memory::Bytes(bytes) => bytes,
        };
        let pool_bytes = share(POOL_PERCENT).min(POOL_BYTES_MAX);
        let budget_bytes = process.as_ref().filter(|_| setting == Memory::Auto).map(|limit| match limit.origin {
            // Other programs may share the machine, so the cap of the data applies to the budget, too.
            LimitOrigin::Machine => data_bytes * BUDGET_PERCENT / DATA_PERCENT,
            LimitOrigin::Cgroup(_) | LimitOrigin::Ulimit => share(BUDGET_PERCENT),
        });
        Self { process, data_bytes, budget_bytes, pool_bytes, nodes, setting }
    }

    /// The most data that clients can put on the node.
    pub(super) fn most_data_bytes(&self) -> u64 {
        self.budget_bytes.unwrap_or(self.data_bytes)
    }

    /// All that the process has beside the program itself.
    pub(super) fn usable_bytes(&self) -> u64 {
        self.process_bytes_max().map_or(UNKNOWN_ROOM_BYTES, room)
    }

    /// The gauge that tells the node its resident size; `None` if the process's limit isn't known.
    pub(super) fn gauge(&self) -> Option<crate::runtime::ResidentGauge> {
        super::resident_size::gauge(self.process.as_ref()?, self.nodes as usize)
    }

    /// The most that the whole process may use, if that is known.
    pub(super) fn process_bytes_max(&self) -> Option<u64> {
        self.process.as_ref().map(|limit| limit.bytes)
    }

    /// The limit for data while the cluster is below level 4, if that differs. Those releases had a fixed default, and
    /// an upgrade must not silently lower the limit below the size of the data.
    pub(super) fn earlier_data_bytes(&self) -> Option<u64> {
        (self.setting == Memory::Auto && self.data_bytes < Memory::AUTO_BYTES_MAX).then_some(Memory::AUTO_BYTES_MAX)
    }

    /// The limits that `node` reports at `/v1/limits`, once its cluster has the newest level.
    pub(super) fn limits(&self, node: String) -> MemoryLimits {
        MemoryLimits::new(node, self.data_bytes, self.pool_bytes, self.process_bytes_max(), self.misfit())
            .with_budget(self.budget_bytes)
    }

    /// Logs how much memory `node` takes, and why.
    pub(super) fn log(&self, node: &str) {
        let why = match self.setting {
            Memory::Auto if self.data_bytes == Memory::AUTO_BYTES_MAX => "the most without a setting".to_owned(),
            Memory::Auto => format!("{DATA_PERCENT} % of its room, without a setting"),
            Memory::Percent(percent) => format!("{percent} % of its room, as configured"),
            Memory::Bytes(_) => "as configured".to_owned(),
        };
        let (data, pool) = (BinaryBytes(self.data_bytes), BinaryBytes(self.pool_bytes));
        info!("{node} takes {data} of memory for data ({why}) and {pool} for its clients: {}", self.origin());
        if let Some(budget) = self.budget_bytes.map(BinaryBytes) {
            info!("{node} takes more for data as long as the whole cluster has less than {budget}, counted once");
        }
        self.warn_of_misfit();
    }

    /// Warns if the kernel may kill the node before its data reaches the limit.
    pub(super) fn warn_of_misfit(&self) {
        if let Some(misfit) = self.misfit() {
            warn!("{misfit}");
        }
    }

    /// Warns that `node` doesn't use this plan yet. Call it if its cluster is below level 4.
    pub(super) fn warn_of_earlier_limit(&self, node: &str) {
        let Some(earlier) = self.earlier_data_bytes() else { return };
        let (earlier, data, origin) = (BinaryBytes(earlier), BinaryBytes(self.data_bytes), self.origin());
        warn!("{node} keeps its limit of {earlier} for data until `jumpgate upgrade --finish`, then {data}: {origin}");
    }

    /// Why the plan doesn't fit into the process; `None` if it does.
    fn misfit(&self) -> Option<String> {
        let own = self.process.as_ref()?.bytes / self.nodes;
        let needed = at_worst(self.data_bytes).saturating_add(self.pool_bytes + PROGRAM_BYTES);
        if needed <= own {
            return None;
        }
        let fitting = room(own).saturating_sub(self.pool_bytes) / 15 * 8 / MIB;
        let advice = if self.setting == Memory::Auto || room(own) < ROOM_BYTES_MIN {
            "Give the process more memory".to_owned()
        } else {
            format!("Give the process more memory, remove the setting, or set at most {fitting}MiB")
        };
        Some(format!(
            "[limits] memory DOES NOT FIT: {} of data need up to {} with the copies of dead nodes, the allocator and \
             clients, but {}. The kernel may kill all nodes at once, and their data is lost then. {advice}",
            BinaryBytes(self.data_bytes),
            BinaryBytes(needed),
            self.origin(),
        ))
    }

    /// Where the limit of the process comes from.
    fn origin(&self) -> String {
        let Some(MemoryLimit { bytes, origin }) = &self.process else {
            return "/proc doesn't tell how much memory there is".to_owned();
        };
        let bytes = BinaryBytes(*bytes);
        let shared = if self.nodes > 1 { format!(", for {} nodes", self.nodes) } else { String::new() };
        match origin {
            LimitOrigin::Ulimit => format!("`ulimit -m` allows {bytes}{shared}"),
            LimitOrigin::Cgroup(cgroup) => format!("the cgroup at {} allows {bytes}{shared}", cgroup.folder.display()),
            LimitOrigin::Machine => format!("the machine has {bytes}{shared}"),
        }
    }
}

/// The part of a node's `bytes` that the program itself doesn't need.
const fn room(bytes: u64) -> u64 {
    bytes.saturating_sub(PROGRAM_BYTES)
}

/// The memory that `data_bytes` of data may need: half as much again after another node's death, plus a quarter for the
/// allocator.
const fn at_worst(data_bytes: u64) -> u64 {
    data_bytes.saturating_mul(15) / 8
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(setting: Memory, process_mib: u64, nodes: u64) -> MemoryPlan {
        let mut limits = LimitsConfig::default();
        limits.set_memory(setting);
        MemoryPlan::new(&limits, Some(MemoryLimit { bytes: process_mib * MIB, origin: LimitOrigin::Machine }), nodes)
    }

    /// Data and pool in MiB, and whether they fit.
    fn sum(setting: Memory, process_mib: u64) -> (u64, u64, bool) {
        let plan = plan(setting, process_mib, 1);
        (plan.data_bytes / MIB, plan.pool_bytes / MIB, plan.misfit().is_none())
    }

    #[test]
    fn without_a_setting_a_node_takes_its_share_up_to_2_gib() {
        assert_eq!(sum(Memory::Auto, 256), (83, 41, true));
        assert_eq!(sum(Memory::Auto, 1024), (390, 195, true));
        assert_eq!(sum(Memory::Auto, 5168), (2048, 1024, true));
        assert_eq!(sum(Memory::Auto, 65536), (2048, 4096, true));
        assert_eq!(sum(Memory::Auto, 32), (6, 3, false));
        assert_eq!(plan(Memory::Auto, 768, 3).data_bytes / MIB, 83, "nodes of one process share");
        let unknown = MemoryPlan::new(&LimitsConfig::default(), None, 1);
        assert_eq!((unknown.data_bytes, unknown.pool_bytes, unknown.misfit()), (2 << 30, 1 << 30, None));
    }

    #[test]
    fn only_a_node_without_a_setting_has_a_budget() {
        let mib = |plan: MemoryPlan| plan.budget_bytes.map(|bytes| bytes / MIB);
        let alone = |process_mib: u64| {
            let limit = MemoryLimit { bytes: process_mib * MIB, origin: LimitOrigin::Ulimit };
            MemoryPlan::new(&LimitsConfig::default(), Some(limit), 1)
        };
        assert_eq!([256, 512, 16384].map(alone).map(mib), [Some(135), Some(301), Some(10618)]);
        assert_eq!(mib(plan(Memory::Auto, 16384, 1)), Some(3328), "a machine may be shared");
        assert_eq!([Memory::Percent(40), Memory::Bytes(MIB)].map(|setting| mib(plan(setting, 512, 1))), [None; 2]);
    }

    #[test]
    fn a_cache_and_a_node_that_keeps_its_data_in_memory_have_no_budget() {
        let has_budget = |change: fn(&mut Config)| {
            let mut config = Config::loopback("store", &[crate::config::Ports { pulse: 1, stream: 2, gateway: 3 }]);
            change(&mut config);
            MemoryPlan::find(&config, 1).budget_bytes.is_some()
        };
        assert!(has_budget(|_| {}));
        assert!(!has_budget(|config| config.limits.when_full = WhenFull::Evict));
        assert!(!has_budget(|config| config.cluster.databases[2].limit.when_full = Some(WhenFull::Evict)));
        let is_tmpfs = lies_in_memory("/dev/shm".as_ref());
        assert_eq!(has_budget(|config| config.cluster.keep = Some("/dev/shm/none/yet".into())), !is_tmpfs);
    }

    #[test]
    fn a_setting_is_obeyed_and_leaves_the_pool_as_it_is() {
        assert_eq!(sum(Memory::Percent(40), 65536), (26195, 4096, true));
        assert_eq!(sum(Memory::Percent(60), 1024), (585, 195, false));
        assert_eq!(sum(Memory::Bytes(MIB), 1024), (1, 195, true));
        assert_eq!(sum(Memory::Bytes(2 << 30), 4096), (2048, 809, false));
        assert_eq!(sum(Memory::Bytes(2 << 30), 256), (2048, 41, false));
        assert_eq!(sum(Memory::Bytes(u64::MAX), 256).1, 41);
    }

    #[test]
    fn the_advice_for_a_setting_that_does_not_fit_is_the_most_that_does() {
        let misfit = plan(Memory::Bytes(2 << 30), 256, 1).misfit().expect("it doesn't fit");
        assert!(misfit.contains("the machine has 256.00 MiB") && misfit.ends_with("at most 88MiB"), "{misfit}");
        assert!(sum(Memory::Bytes(88 * MIB), 256).2 && !sum(Memory::Bytes(89 * MIB), 256).2);
    }

    #[test]
    fn only_a_limit_that_is_not_set_waits_for_the_upgrade() {
        let earlier = |setting| plan(setting, 256, 1).earlier_data_bytes();
        assert_eq!([Memory::Auto, Memory::Percent(40), Memory::Bytes(MIB)].map(earlier), [Some(2 << 30), None, None]);
    }
}
