//! One slot's process, its clock, and faults of the process.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_core::node::{Load, Node, Resident, View};
use jumpgate_core::placement::Layout;
use jumpgate_types::base::{Feature, Instant, MemorySettings, NodeId, Slot};
use jumpgate_types::codec::Keyring;

use super::journals::JournalHost;
use super::planned_stop::Host;
use super::resident::Pages;
use super::world::World;

const MILLION: u128 = 1_000_000;

/// The process of one slot.
pub(super) struct Process {
    /// The node; `None` while the process is dead.
    pub(super) node: Option<Node>,
    pub(super) clock: Clock,
    /// The process is paused until then, and what arrives waits.
    pub(super) paused_until: Instant,
    /// When its last pause began.
    pub(super) paused_at: Instant,
    /// The whole machine is suspended during the pause, and what arrives is lost.
    pub(super) is_suspended: bool,
    pub(super) lives: u64,
    pub(super) woken_at: Instant,
    /// The secrets that sign and verify its datagrams.
    pub(super) keyring: Arc<Keyring>,
    /// The hashes of all datagrams that this process has received.
    pub(super) handed: BTreeSet<u64>,
    /// How often the replicas of each shard had been used at the last check.
    pub(super) use_counts_seen: Vec<u64>,
    /// The view and lease by which each shard last answered reads.
    pub(super) reads_by: Vec<(Arc<View>, Instant)>,
    /// The folder, which outlives the process.
    pub(super) host: Host,
    pub(super) journal: JournalHost,
    pub(super) pages: Pages,
}

impl Process {
    pub(super) fn new(clock: Clock) -> Self {
        Self {
            node: None,
            clock,
            paused_until: Instant::ZERO,
            paused_at: Instant::ZERO,
            is_suspended: false,
            lives: 0,
            woken_at: Instant::FAR,
            keyring: Arc::default(),
            handed: BTreeSet::new(),
            use_counts_seen: Vec::new(),
            reads_by: Vec::new(),
            host: Host::default(),
            journal: JournalHost::default(),
            pages: Pages::default(),
        }
    }
}

impl World {
    /// Pauses the process of `slot`. Its clock continues, and what arrives waits.
    pub fn pause(&mut self, slot: Slot, time: Duration) {
        self.note(|| format!("pause {slot} for {time:?}"));
        let process = &mut self.nodes[slot.index()];
        if process.paused_until <= self.now {
            process.paused_at = self.now;
        }
        process.paused_until = process.paused_until.max(self.now + time);
        process.is_suspended = false;
    }

    /// Resets all connections of `slot`. The processes at both ends are told, unless they are paused.
    pub fn reset_connections(&mut self, slot: Slot) {
        self.network.break_all(slot);
        for other in self.running().into_iter().filter(|other| *other != slot) {
            for (end, peer) in [(slot, other), (other, slot)] {
                let (local, process) = (self.clock(end), &mut self.nodes[end.index()]);
                if let Some(node) = process.node.as_mut().filter(|_| process.paused_until <= self.now) {
                    node.handle_broken_stream(local, peer);
                    self.settle(end);
                }
            }
        }
    }

    /// Suspends the machine of `slot`. Its clock continues, what arrives is lost, and its connections break.
    pub fn suspend(&mut self, slot: Slot, time: Duration) {
        self.pause(slot, time);
        self.nodes[slot.index()].is_suspended = true;
        self.network.break_all(slot);
    }

    /// This many of a million messages of `slot` meet a full queue, until its process ends.
    pub fn crowd(&mut self, slot: Slot, per_million: u32) {
        if let Some(node) = &mut self.nodes[slot.index()].node {
            node.crowd(per_million);
        }
    }

    /// The workers of `slot` make progress now. After the first call they hang unless it is repeated.
    pub fn progress(&mut self, slot: Slot) {
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        if let Some(node) = &mut process.node {
            node.handle_progress(local, local);
        }
        self.settle(slot);
    }

    /// The node of `slot` uses this percentage of its memory, until the next measurement.
    pub fn take_memory(&mut self, slot: Slot, percent: u64) {
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        if let Some(node) = &mut process.node {
            let memory_bytes = node.control().options().memory_bytes_max / 100 * percent;
            node.handle_load(local, Load { memory_bytes, ..node.load() });
        }
        self.settle(slot);
    }

    /// An operator changes the limits and rules of memory on all running nodes.
    pub fn change_memory_settings(&mut self, change: impl Fn(&mut MemorySettings)) {
        for slot in self.running() {
            self.change_memory_settings_of(slot, &change);
        }
    }

    /// An operator changes the limits and rules of memory on the node of `slot`, if it runs.
    pub fn change_memory_settings_of(&mut self, slot: Slot, change: impl Fn(&mut MemorySettings)) {
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        if let Some(node) = &mut process.node {
            let mut settings = node.control().options().memory_settings();
            change(&mut settings);
            node.handle_memory_settings(local, &settings);
        }
        self.settle(slot);
    }

    /// An operator writes `layout` into the file of `slot`, and the node reloads it if it runs.
    pub fn edit_layout(&mut self, slot: Slot, layout: &Layout) {
        self.note(|| format!("the file of {slot} has {layout:?}"));
        self.layouts[slot.index()] = layout.clone();
        self.load_layout(slot);
    }

    pub(super) fn load_layout(&mut self, slot: Slot) {
        let node = self.nodes[slot.index()].node.as_mut();
        if let Some(node) = node.filter(|node| node.control().options().speaks.has(Feature::Layouts)) {
            node.handle_layout(self.layouts[slot.index()].clone());
        }
    }

    /// The process of `slot` has `bytes` of at most `bytes_max`, until the next measurement.
    pub fn take_process_memory(&mut self, slot: Slot, bytes: u64, bytes_max: u64) {
        let process = &mut self.nodes[slot.index()];
        let local = process.clock.show(self.now);
        if let Some(node) = &mut process.node {
            node.handle_resident(local, Resident::new(bytes, bytes_max, 1));
        }
        self.settle(slot);
    }

    /// Whether some process is paused.
    #[must_use]
    pub fn is_any_paused(&self) -> bool {
        self.nodes.iter().any(|process| process.paused_until > self.now)
    }
}

/// The node `id`, if it is alive.
pub(super) fn living(processes: &[Process], id: NodeId) -> Option<&Node> {
    processes.get(id.slot.index())?.node.as_ref().filter(|node| node.control().me() == id)
}

/// All live nodes.
pub(super) fn all_living(processes: &[Process]) -> impl Iterator<Item = &Node> {
    processes.iter().filter_map(|process| process.node.as_ref())
}

/// The clock of one process. It began some time before the world and is a little too fast or too slow. It continues
/// while the process is paused or its machine is suspended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// What it shows when the world begins, in nanoseconds.
    offset: u64,
    /// The nanoseconds by which it advances in a million.
    speed: u64,
}

impl Clock {
    /// A clock that is too fast by `per_million` parts, or too slow if that is negative.
    pub(super) const fn new(offset: u64, per_million: i64) -> Self {
        Self { offset, speed: (MILLION as i64 + per_million) as u64 }
    }

    /// What the clock shows at the world's time `now`.
    pub(super) const fn show(self, now: Instant) -> Instant {
        Instant(self.offset + (now.0 as u128 * self.speed as u128 / MILLION) as u64)
    }

    /// The world's time at which the clock will show `local`, rounded up.
    pub(super) const fn world(self, local: Instant) -> Instant {
        let shown = local.0.saturating_sub(self.offset) as u128;
        Instant((shown * MILLION).div_ceil(self.speed as u128) as u64)
    }
}
