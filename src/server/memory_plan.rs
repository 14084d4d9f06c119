//! How a node divides the memory that it may really use between its data and its clients.
//!
//! ```text
//! room   = the limit of the process / the nodes in it - 48 MiB for the program
//! data   = at least 40 % of the room; after a death it grows by half, and the allocator adds a quarter: 75 %
//! budget = 65 % of the room, for all data of the cluster; no death adds to that, and the allocator makes it 81 %
//! pool   = 20 % of the room, and a loan of what the data leaves
//! ```

use indicatif::BinaryBytes;
use jumpgate_types::api::MemoryLimits;
use jumpgate_types::base::{MemorySettings, Slot};
use tracing::{info, warn};

use super::machine_memory::{LimitOrigin, MemoryLimit};
use super::persistence::kept_folder;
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
    /// What the limits of all databases claim together.
    claimed_bytes: u64,
    /// The nodes that share the process.
    nodes: u64,
    setting: Memory,
}

impl MemoryPlan {
    /// The plan for each of `nodes` in this process.
    pub(super) fn find(config: &Config, nodes: u16) -> Self {
        Self::of(config, MemoryLimit::find(), nodes.into())
    }

    /// The plan of this running process for another `config`. The pool keeps its size, and only its loan changes.
    pub(super) fn replanned(&self, config: &Config) -> Self {
        Self { pool_bytes: self.pool_bytes, ..Self::of(config, self.process.clone(), self.nodes) }
    }

    /// Like [`Self::replanned`], if the process has another limit now.
    pub(super) fn resized(&self, config: &Config, process: MemoryLimit) -> Option<Self> {
        (self.process_bytes_max() != Some(process.bytes))
            .then(|| Self { process: Some(process), ..self.clone() }.replanned(config))
    }

    /// The limits and rules for the node's cores.
    pub(super) fn settings(&self, config: &Config) -> MemorySettings {
        MemorySettings {
            memory_bytes_max: self.data_bytes,
            earlier_memory_bytes_max: self.earlier_data_bytes(),
            memory_budget_bytes: self.budget_bytes.unwrap_or(0),
            when_full: config.limits.when_full,
            evict_in_databases: config.limits.evict_in_databases,
            databases: config.database_limits(),
        }
    }

    fn of(config: &Config, process: Option<MemoryLimit>, nodes: u64) -> Self {
        let databases = config.database_limits();
        let plan = Self { claimed_bytes: databases.claimed_bytes(), ..Self::new(&config.limits, process, nodes) };
        // Such a cache is always full, and its hot keys pin the pages of evicted ones. A kept file in memory takes as much again
        // as the data. Only the floor leaves room for either.
        let needs_floor = databases.has_unlimited_cache(config.limits.when_full)
            || (0..config.nodes.len()).any(|slot| kept_folder::is_in_memory(config, Slot(slot as u8)));
        if needs_floor { Self { budget_bytes: None, ..plan } } else { plan }
    }

    fn new(limits: &LimitsConfig, process: Option<MemoryLimit>, nodes: u64) -> Self {
        let room = process.as_ref().map_or(UNKNOWN_ROOM_BYTES, |limit| room(limit.bytes / nodes).max(ROOM_BYTES_MIN));
        let share = |percent: u64| room.saturating_mul(percent) / 100;
        let setting = limits.memory();
        // Other programs may share a machine.
        let is_shared = process.as_ref().is_none_or(|limit| limit.origin == LimitOrigin::Machine);
        let data_bytes = match setting {
            Memory::Auto if is_shared => share(DATA_PERCENT).min(Memory::AUTO_BYTES_MAX),
            Memory::Auto => share(DATA_PERCENT),
            Memory::Percent(percent) => share(percent.into()),
            Memory::Bytes(bytes) => bytes,
        };
        let pool_bytes = share(POOL_PERCENT).min(POOL_BYTES_MAX);
        let budget_bytes =
            if is_shared { data_bytes.saturating_mul(BUDGET_PERCENT) / DATA_PERCENT } else { share(BUDGET_PERCENT) };
        let budget_bytes = (process.is_some() && setting == Memory::Auto).then_some(budget_bytes);
        Self { process, data_bytes, budget_bytes, pool_bytes, claimed_bytes: 0, nodes, setting }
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
        MemoryLimits::new(node, self.data_bytes, self.pool_bytes, self.process_bytes_max(), self.warning())
            .with_budget(self.budget_bytes)
    }

    /// Which limits don't fit; `None` if all do.
    pub(super) fn warning(&self) -> Option<String> {
        self.misfits().reduce(|first, second| format!("{first}. Also, {second}"))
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
            info!("{node} takes more for data if it can: up to {budget}, less the data that only other nodes hold");
        }
        self.warn_of_misfit();
    }

    /// Warns of each limit that doesn't fit.
    pub(super) fn warn_of_misfit(&self) {
        self.misfits().for_each(|misfit| warn!("{misfit}"));
    }

    /// Warns that `node` doesn't use this plan yet. Call it if its cluster is below level 4.
    pub(super) fn warn_of_earlier_limit(&self, node: &str) {
        let Some(earlier) = self.earlier_data_bytes() else { return };
        let (earlier, data, origin) = (BinaryBytes(earlier), BinaryBytes(self.data_bytes), self.origin());
        warn!("{node} keeps its limit of {earlier} for data until `jumpgate upgrade --finish`, then {data}: {origin}");
    }

    fn misfits(&self) -> impl Iterator<Item = String> {
        self.misfit().into_iter().chain(self.misfit_of_databases())
    }

    /// Why the limits of the databases don't fit into the node's; `None` if they do.
    fn misfit_of_databases(&self) -> Option<String> {
        (self.claimed_bytes > self.most_data_bytes()).then(|| {
            format!(
                "the limits of the databases DO NOT FIT: with the tenth by which each may be exceeded, they take {}, and a node \
                 holds {}. So one database can fill the node for all. Lower them, or give the node more memory",
                BinaryBytes(self.claimed_bytes),
                BinaryBytes(self.most_data_bytes()),
            )
        })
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
    use jumpgate_types::base::{DatabaseLimit, WhenFull};

    use super::*;
    use crate::config::Ports;
    use crate::server::persistence::free_space::is_on_tmpfs;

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
    fn without_a_setting_a_node_takes_its_share_of_a_machine_up_to_2_gib() {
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

    /// The plan for a container of `mebibytes`, after a `change` of the default configuration.
    fn in_container(mebibytes: u64, change: impl FnOnce(&mut Config)) -> MemoryPlan {
        let mut config = Config::loopback("store", &[Ports { pulse: 1, stream: 2, gateway: 3 }]);
        change(&mut config);
        MemoryPlan::of(&config, Some(MemoryLimit { bytes: mebibytes * MIB, origin: LimitOrigin::Ulimit }), 1)
    }

    /// The shipped files set no `[limits] memory`. A node must still hold 2 GiB when an operator applies them to a
    /// running cluster.
    #[test]
    fn the_shipped_limits_give_a_node_the_2_gib_of_earlier_releases() {
        for (name, before, after) in [
            ("docker-compose.yml", "mem_limit: ", "m"),
            ("deploy/jumpgate.service", "MemoryMax=", "M"),
            ("deploy/kubernetes.yaml", "limits: {memory: ", "Mi}"),
        ] {
            let text = std::fs::read_to_string(format!("{}/{name}", env!("CARGO_MANIFEST_DIR"))).expect(name);
            let limit = text.lines().find_map(|line| line.trim().strip_prefix(before)).expect(name);
            let mebibytes = limit.strip_suffix(after).and_then(|number| number.parse().ok()).expect(name);
            let data_bytes = in_container(mebibytes, |_| {}).data_bytes;
            assert!(data_bytes >= 2 << 30, "{name} gives a node {}", BinaryBytes(data_bytes));
        }
    }

    fn set_queue_and_cache(config: &mut Config, queue_mib: u64, cache_mib: u64) {
        config.cluster.databases[0].limit.memory_bytes = Some(queue_mib * MIB);
        config.cluster.databases[2].limit =
            DatabaseLimit { memory_bytes: Some(cache_mib * MIB), when_full: Some(WhenFull::Evict) };
    }

    #[test]
    fn a_cache_without_a_limit_and_a_node_that_keeps_its_data_in_memory_have_no_budget() {
        let has_budget = |change: fn(&mut Config)| in_container(1024, change).budget_bytes.is_some();
        assert!(has_budget(|_| {}));
        assert!(!has_budget(|config| config.limits.when_full = WhenFull::Evict));
        assert!(!has_budget(|config| config.cluster.databases[2].limit.when_full = Some(WhenFull::Evict)));
        let is_tmpfs = is_on_tmpfs("/dev/shm".as_ref());
        assert_eq!(has_budget(|config| config.cluster.keep = Some("/dev/shm/none/yet".into())), !is_tmpfs);
    }

    #[test]
    fn the_example_of_the_manual_fits_and_a_larger_sum_is_named() {
        let warning = |cache_mib| {
            in_container(1024, |config| set_queue_and_cache(config, 200, cache_mib)).limits(String::new()).warning
        };
        assert_eq!(warning(300), None);
        let warning = warning(400).expect("it doesn't fit");
        assert!(warning.contains("they take 660.00 MiB, and a node holds 634.40 MiB"), "{warning}");
    }

    #[test]
    fn more_memory_never_holds_less_and_no_limit_is_below_that_of_0_5_0() {
        type Change = fn(&mut Config);
        let changes: [(Change, bool); 3] = [
            (|_| {}, false),
            (|config| set_queue_and_cache(config, 200, 300), false),
            (|config| config.limits.when_full = WhenFull::Evict, true),
        ];
        for (change, is_cache) in changes {
            let mut smaller = [0; 2];
            for mebibytes in (64..20_000).step_by(61) {
                let plan = in_container(mebibytes, change);
                let limits = [plan.data_bytes, plan.most_data_bytes()];
                // The chart of 0.5.0 gave a large container 40 %, beyond the program's cap.
                let [floor, budget] = [40, 65].map(|percent| (mebibytes - 48) * MIB * percent / 100);
                let released = [floor, if is_cache { floor } else { budget }];
                assert!((0..2).all(|nth| limits[nth] >= smaller[nth].max(released[nth])), "{mebibytes}: {limits:?}");
                smaller = limits;
            }
        }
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
