//! The base of every scenario: a cluster of three processes with default settings, optional relays between them,
//! clients, and the records of what they saw.

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock};
use std::thread;
use std::time::{Duration, Instant};

use jumpgate::config::{Address, TimingConfig};
use jumpgate_core::placement::KeyPlaces;
use jumpgate_testing::history::{History, Tally};
use jumpgate_testing::load::{self, Grouping, Load, LoadOptions, Longest};
use jumpgate_testing::processes::{Cluster, Start, program, until};
use jumpgate_testing::relay::Relays;
use jumpgate_types::base::{KeyHash, Options, PartitionId};

use super::namespaces::Namespaces;
use super::report::{Row, Times, Verdict};

/// The nodes of a cluster.
pub(crate) const NODES: usize = 3;
/// The partitions of a cluster with default settings.
pub(crate) const PARTITIONS: u16 = 256;
/// The deadline of a request. After it the client tries elsewhere.
const DEADLINE: Duration = Duration::from_millis(500);
/// A final read is repeated as long as the cluster may take to recover.
const FINAL_DEADLINE: Duration = Duration::from_secs(5);
/// Every request must end within so many of its deadlines.
const DEADLINES_MAX: f64 = 2.0;

/// The partition of `key`.
pub(crate) fn partition_of(key: &str) -> PartitionId {
    static PLACES: LazyLock<KeyPlaces> = LazyLock::new(|| KeyPlaces::new(KeyHash::Crc16, PARTITIONS));
    PLACES.partition_of(key.as_bytes())
}

/// The settings of a scenario's cluster and clients.
pub(crate) struct Settings {
    pub seed: u64,
    pub nodes: usize,
    /// Nodes that may join later.
    pub later: usize,
    pub grouping: Grouping,
    /// Whether the nodes' traffic goes through relays.
    pub relayed: bool,
    pub timing: TimingConfig,
    /// `[limits] memory`, if it isn't the default.
    pub memory_bytes: Option<u64>,
    /// How to start nodes that aren't started directly.
    pub starts: Vec<(usize, Start)>,
    pub writers_per_class: usize,
    pub readers: usize,
    pub pinned: bool,
    /// Whether a write with an unknown outcome is repeated with its idempotency key.
    pub retries: bool,
    /// A node whose gateway no client uses.
    pub avoided: Option<usize>,
    pub pause: Duration,
    pub deadline: Duration,
}

impl Settings {
    /// A light load, so that the cluster is measured and not the machine.
    pub(crate) fn light(seed: u64) -> Self {
        Self {
            seed,
            nodes: NODES,
            later: 0,
            grouping: Grouping::Owners,
            relayed: false,
            timing: TimingConfig::default(),
            memory_bytes: None,
            starts: Vec::new(),
            writers_per_class: 1,
            readers: 2 * NODES,
            pinned: false,
            retries: false,
            avoided: None,
            pause: Duration::from_millis(10),
            deadline: DEADLINE,
        }
    }

    /// A writer for every group of keys at every node. So a client that waits for one node doesn't hide that another
    /// one would have answered.
    pub(crate) fn everywhere(seed: u64) -> Self {
        Self {
            writers_per_class: NODES,
            pause: Duration::from_millis(15),
            deadline: Duration::from_millis(250),
            ..Self::light(seed)
        }
    }

    /// The same with relays.
    pub(crate) fn relayed(seed: u64) -> Self {
        Self { relayed: true, ..Self::everywhere(seed) }
    }

    /// Every client sends its next request at once.
    pub(crate) fn full(seed: u64) -> Self {
        Self { writers_per_class: 2, readers: 4, pause: Duration::ZERO, ..Self::light(seed) }
    }
}

/// A scenario in progress.
pub(crate) struct Stage {
    pub cluster: Cluster,
    pub relays: Option<Relays>,
    hosts: Option<Arc<Namespaces>>,
    pub history: Arc<History>,
    pub load: Load,
    checked: usize,
    told: usize,
    downs: usize,
}

impl Stage {
    /// Founds a cluster and starts the clients.
    pub(crate) fn set(settings: &Settings) -> Self {
        let mut cluster = Cluster::prepare((settings.nodes + settings.later) as u16, |config| {
            config.timing = settings.timing;
            config.cluster.partitions = PARTITIONS;
            config.limits.memory_bytes = settings.memory_bytes.unwrap_or(config.limits.memory_bytes);
        });
        if settings.later > 0 {
            cluster.set_views(|_, config| config.nodes.truncate(settings.nodes));
        }
        let relays = settings.relayed.then(|| Relays::start(&cluster.node_ports(), settings.seed));
        if let Some(relays) = &relays {
            cluster.set_views(|node, config| relays.view(node, config));
        }
        for (node, start) in &settings.starts {
            cluster.start_by(*node, start.clone());
        }
        Self::begin(settings, cluster, relays, None)
    }

    /// The same with a network namespace for each node, and a shared secret.
    ///
    /// # Errors
    /// If this machine can't make them.
    pub(crate) fn set_on_hosts(settings: &Settings) -> Result<Self, String> {
        let mut cluster = Cluster::prepare(NODES as u16, |config| {
            config.timing = settings.timing;
            config.cluster.partitions = PARTITIONS;
        });
        let ports: Vec<u16> = (0..NODES).map(|node| cluster.port(node)).collect();
        let hosts = Namespaces::make(&ports)?;
        let secret = cluster.scratch().file("secret");
        let made = program(&["secret", secret.to_str().ok_or("a path that is no text")?]).status();
        made.ok().filter(std::process::ExitStatus::success).ok_or("no secret could be made")?;
        cluster.set_views(|_, config| {
            (config.security.secret_file, config.security.is_open) = (Some(secret.clone()), true);
            for (node, named) in config.nodes.iter_mut().enumerate() {
                let at = |address: &mut Address| address.host = hosts.host(node).to_string();
                [&mut named.pulse, &mut named.stream, &mut named.gateway].into_iter().for_each(at);
                [&mut named.bind_pulse, &mut named.bind_stream, &mut named.bind_gateway].into_iter().for_each(at);
            }
        });
        for node in 0..NODES {
            cluster.start_by(node, Start { prefix: hosts.prefix(node), ..Start::default() });
        }
        Ok(Self::begin(settings, cluster, None, Some(Arc::new(hosts))))
    }

    fn begin(
        settings: &Settings,
        mut cluster: Cluster,
        relays: Option<Relays>,
        hosts: Option<Arc<Namespaces>>,
    ) -> Self {
        let nodes = settings.nodes;
        (0..nodes).for_each(|node| cluster.spawn(node));
        cluster.wait_until_whole();
        let history = Arc::new(History::default());
        let options = LoadOptions {
            ports: (0..nodes).map(|node| cluster.port(node)).collect(),
            avoided: settings.avoided,
            partitions: PARTITIONS,
            replicas: Options::replicas_auto(nodes),
            grouping: settings.grouping,
            writers_per_class: settings.writers_per_class,
            readers: settings.readers,
            pinned: settings.pinned,
            retries: settings.retries,
            pause: settings.pause,
            deadline: settings.deadline,
            name: "load".to_owned(),
        };
        let load = Load::start(options, &history);
        let mut stage = Self { cluster, relays, hosts, history, load, checked: 0, told: 0, downs: 0 };
        stage.wait_until_writable();
        (stage.told, stage.downs) = (stage.leaders_told().len(), stage.count_downs());
        stage
    }

    pub(crate) fn relays(&self) -> &Relays {
        self.relays.as_ref().expect("this scenario was set with relays")
    }

    pub(crate) fn hosts(&self) -> &Arc<Namespaces> {
        self.hosts.as_ref().expect("this scenario was set on hosts of its own")
    }

    /// Waits until keys of all owners were written after this moment. Returns how long that took.
    pub(crate) fn wait_until_writable(&self) -> Duration {
        let now = Instant::now();
        until("keys of all owners are written", || self.load.all_written_since(now).then_some(()));
        now.elapsed()
    }

    /// Pauses a node's process for `time`.
    pub(crate) fn pause(&self, node: usize, time: Duration) {
        self.pause_while(node, || thread::sleep(time));
    }

    /// Pauses a node's process until `meanwhile` has ended.
    pub(crate) fn pause_while<T>(&self, node: usize, meanwhile: impl FnOnce() -> T) -> T {
        self.load.note_standstill(node, true);
        self.cluster.process(node).signal("STOP");
        let result = meanwhile();
        self.cluster.process(node).signal("CONT");
        self.load.note_standstill(node, false);
        result
    }

    /// Judges the keys that were opened since the last call, or all keys.
    pub(crate) fn check_keys(&mut self, all: bool) {
        let first = if all { 0 } else { self.checked };
        let running = self.cluster.running();
        let mut clients: Vec<_> = running.iter().map(|node| self.cluster.http(*node)).collect();
        for nth in first.. {
            let Some(entry) = self.history.entry(nth) else { break };
            self.checked = nth + 1;
            let client = nth % clients.len();
            let floor = self.history.begin_read(&entry);
            let found = until("a key is read", || load::read(&mut clients[client], &entry.key, FINAL_DEADLINE));
            self.history.end_read(&entry, floor, Some(found));
            self.history.end_all(&entry, floor, found);
        }
    }

    /// Every reported (term, leader).
    pub(crate) fn leaders_told(&self) -> BTreeSet<(u64, String)> {
        self.cluster.leaders_told()
    }

    /// The number of leader changes since the clients started.
    pub(crate) fn leader_changes(&self) -> usize {
        self.leaders_told().len() - self.told
    }

    /// How often a node was declared down since the clients started.
    pub(crate) fn downs(&self) -> usize {
        self.count_downs() - self.downs
    }

    fn count_downs(&self) -> usize {
        let logs = self.cluster.texts("err");
        logs.iter().map(|log| log.matches("proposing that it is down").count()).sum()
    }

    pub(crate) fn tally(&self) -> Tally {
        self.history.tally()
    }

    /// Ends the scenario, and also returns the times of writes.
    pub(crate) fn end_with_latencies(mut self, row: &mut Row) {
        self.load.stop();
        row.times.extend(Times::of_distribution("writes", &self.load.latencies()));
        self.end(row);
    }

    /// Stops the clients, judges what is left, and adds it to the row.
    pub(crate) fn end(mut self, row: &mut Row) {
        self.load.stop();
        self.cluster.wait_until_whole();
        self.check_keys(true);
        row.leader_changes += self.leader_changes();
        row.declared_down += self.downs();
        let told = self.leaders_told();
        let terms: BTreeSet<u64> = told.iter().map(|(term, _)| *term).collect();
        row.require(terms.len() == told.len(), Verdict::Broken, || format!("a term had two leaders: {told:?}"));
        require_ends(row, &self.load.longest());
        row.enter(&self.tally(), self.history.complaints());
    }
}

/// Requires that every request ended within twice its deadline.
pub(crate) fn require_ends(row: &mut Row, longest: &Longest) {
    let Longest { took, deadlines, what } = longest;
    let text = format!("the longest request, {what}, took {} ms: {deadlines:.2} of its deadline", took.as_millis());
    if *deadlines > DEADLINES_MAX {
        row.require(false, Verdict::Broken, || text);
    } else {
        row.notes.push(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_outlives_twice_its_deadline_breaks_a_promise_and_a_shorter_one_is_told() {
        let verdict = |deadlines| {
            let mut row = Row::new("a", String::new(), "");
            require_ends(&mut row, &Longest { took: Duration::from_millis(10), deadlines, what: "a read".to_owned() });
            (row.verdict, row.notes.len())
        };
        assert_eq!((verdict(2.0), verdict(2.01)), ((Verdict::Met, 1), (Verdict::Broken, 1)));
    }
}
