//! Transfers, counters and locks over Redis' protocol (`bank`), while a second fault comes before the first has healed.
//!
//! Each value has two copies. So in one round, the processes of only one node end. Other nodes are paused or cut off, which
//! loses no copy.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use jumpgate::config::{Address, TimingConfig};
use jumpgate_testing::processes::{Cluster, until};
use jumpgate_testing::relay::Relays;
use jumpgate_testing::weather::{Cut, Cuts, Weather, around, between};
use jumpgate_types::api::Location;
use jumpgate_types::base::Rng;

use super::bank::{self, Atomicity, Bank, Counter};
use super::redis::{Failure, Redis};
use super::report::{Row, Verdict};
use super::say;
use super::stage::NODES;

/// The tags that the clients use: enough for every pair of nodes to hold some.
const TAGS: [&str; 8] = ["ada", "ben", "cy", "dee", "eve", "fay", "gus", "hal"];
/// The tag whose primary is called back. Only that round uses it, because a later write could hide a torn transfer.
const CALLED_BACK: &str = "called-back";
/// Every so many rounds, the first included, a primary is called back.
const CALL_BACK_EVERY: usize = 4;
/// Values in that tag's partition, so that a new copy takes time to fill.
const BALLAST: (usize, usize) = (128, 256 << 10);
/// The delay of all messages meanwhile. A copy is filled with 1 MiB for each round trip.
const FILLING_DELAY: Duration = Duration::from_millis(15);
/// Time enough for a primary to order a write, and too little for the other nodes to replace it.
const ORDERED_WITHIN: Duration = Duration::from_millis(50);
const CLIENTS: usize = 9;
const CLIENT_PAUSE_MAX: Duration = Duration::from_millis(20);
const FAULT_LASTS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(2500));
/// The second fault begins at most this long after the end of the first. Filling a node takes longer.
const HEALS_FOR: Duration = Duration::from_millis(400);
/// How far the ports for Redis are above those for HTTP, in the cluster's block of ports.
const REDIS_PORT_OFFSET: u16 = 20;
/// One broken balance shows in every later audit.
const BREACHES_SHOWN: usize = 5;

/// Runs rounds for `time`, or until an invariant is broken.
pub fn run(time: Duration, partitions: u16, seed: u64) -> Row {
    let done =
        format!("transfers, counters and locks by Redis clients under overlapping faults for {time:?}, seed {seed}");
    let mut row = Row::new("transactions", done, "sums stay, increments count once, no write after a lock's end");
    let (bank, stop, mut rng) = (Bank::default(), AtomicBool::new(false), Rng::new(seed));
    let mut drill = Drill::start(&bank, partitions, seed);
    let (ports, end) = (drill.ports.clone(), Instant::now() + time);
    let (mut rounds, mut called_back) = (0, 0);
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        for client in 0..CLIENTS {
            let (bank, ports, stop, rng) = (&bank, &ports, &stop, rng.fork());
            scope.spawn(move || keep_acting(bank, ports, client, stop, rng));
        }
        while Instant::now() < end && bank.breaches().is_empty() {
            thread::sleep(rng.duration(Duration::from_secs(1)));
            let what = if rounds % CALL_BACK_EVERY == 0 {
                let (what, is_as_planned) = drill.call_back();
                called_back += usize::from(is_as_planned);
                what
            } else {
                drill.overlap(&mut rng)
            };
            rounds += 1;
            drill.cluster.wait_until_whole();
            drill.check_all();
            let left = end.saturating_duration_since(Instant::now()).as_secs();
            say(&format!("{what}; {} writes; {left} s left", bank.totals().0));
        }
    });
    drill.check_all();
    (row.acknowledged, row.reads) = bank.totals();
    row.leader_changes = drill.cluster.leaders_told().len().saturating_sub(1);
    row.declared_down =
        drill.cluster.texts("err").iter().map(|log| log.matches("proposing that it is down").count()).sum();
    row.notes.push(format!("{rounds} rounds, in {called_back} a primary was called back; {}", bank.summary()));
    bank.breaches().into_iter().take(BREACHES_SHOWN).for_each(|breach| row.require(false, Verdict::Broken, || breach));
    for (error, count) in bank.other_errors() {
        row.require(false, Verdict::Missed, || format!("{count} times an unexpected error: {error}"));
    }
    row.require(called_back > 0, Verdict::Missed, || "no primary was called back".to_owned());
    row
}

/// Ends the clients also if a round panics.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// One client. It uses all nodes, also those that are cut off or have just started.
fn keep_acting(bank: &Bank, ports: &[u16], client: usize, stop: &AtomicBool, mut rng: Rng) {
    let mut nodes: Vec<Redis> = ports.iter().copied().map(Redis::new).collect();
    let mut counters = TAGS.map(|tag| Counter::new(tag, client));
    while !stop.load(Ordering::Relaxed) {
        let (node, tag) = (rng.below(NODES as u64) as usize, rng.below(TAGS.len() as u64) as usize);
        if let Err(failure) = bank.act(&mut nodes[node], TAGS[tag], &mut counters[tag], &mut rng) {
            bank.note_failure(failure);
        }
        thread::sleep(rng.duration(CLIENT_PAUSE_MAX));
    }
    // One more increment shows whether the last ones are still there.
    for counter in counters.iter_mut().filter(|_| bank.breaches().is_empty()) {
        until("a counter is incremented", || bank.increment(&mut nodes[client % NODES], None, counter).ok());
    }
}

/// What happens to a node.
#[derive(Clone, Debug)]
enum Fault {
    Kill,
    Pause,
    Cut(Cuts),
}

/// One fault of a round. Its times count from the round's beginning.
#[derive(Debug)]
struct Planned {
    fault: Fault,
    node: usize,
    what: String,
    begins: Duration,
    ends: Duration,
}

impl Planned {
    fn draw(rng: &mut Rng, node: usize, begins: Duration) -> Self {
        let (name, other) = (format!("n{}", node + 1), another(rng, node));
        let (fault, what) = match rng.below(9) {
            0..=2 => (Fault::Kill, format!("{name} dead")),
            3 | 4 => (Fault::Pause, format!("{name} paused")),
            5 | 6 => (Fault::Cut(around(node, NODES, Cut::BOTH)), format!("{name} cut off")),
            7 => (Fault::Cut(around(node, NODES, Cut::STREAM)), format!("{name} without streams")),
            _ => (Fault::Cut(between(node, other, Cut::BOTH)), format!("{name} cut from n{}", other + 1)),
        };
        let ends = begins + FAULT_LASTS.0 + rng.duration(FAULT_LASTS.1 - FAULT_LASTS.0);
        Self { fault, node, what, begins, ends }
    }
}

fn another(rng: &mut Rng, node: usize) -> usize {
    (node + 1 + rng.below(NODES as u64 - 1) as usize) % NODES
}

/// The cluster and its network.
struct Drill<'a> {
    bank: &'a Bank,
    cluster: Cluster,
    relays: Relays,
    /// The nodes' ports for Redis clients.
    ports: Vec<u16>,
}

impl<'a> Drill<'a> {
    fn start(bank: &'a Bank, partitions: u16, seed: u64) -> Self {
        let mut cluster = Cluster::prepare(NODES as u16, |config| {
            config.timing = TimingConfig::default();
            config.cluster.partitions = partitions;
            for node in &mut config.nodes {
                node.redis = Some(Address { port: node.gateway.port + REDIS_PORT_OFFSET, ..node.gateway.clone() });
            }
        });
        let relays = Relays::start(&cluster.node_ports(), seed);
        cluster.set_views(|node, config| relays.view(node, config));
        (0..NODES).for_each(|node| cluster.spawn(node));
        cluster.wait_until_whole();
        let ports: Vec<u16> = (0..NODES).map(|node| cluster.port(node) + REDIS_PORT_OFFSET).collect();
        let (mut redis, value) = (Redis::new(ports[0]), "v".repeat(BALLAST.1));
        for nth in 0..BALLAST.0 {
            let key = bank::key(CALLED_BACK, &format!("ballast:{nth}"));
            until("a value is stored", || redis.ask(&["SET", &key, &value]).ok());
        }
        Self { bank, cluster, relays, ports }
    }

    /// Two random faults. The second one begins during the first, or just after it.
    fn overlap(&mut self, rng: &mut Rng) -> String {
        let node = rng.below(NODES as u64) as usize;
        let first = Planned::draw(rng, node, Duration::ZERO);
        let (other, begins) = (another(rng, node), rng.duration(first.ends + HEALS_FOR));
        let mut second = Planned::draw(rng, other, begins);
        if matches!((&first.fault, &second.fault), (Fault::Kill, Fault::Kill)) {
            // The death of another node could take the last copy. The same one dies again while it is filled.
            let begins = first.ends + HEALS_FOR / 4 + rng.duration(HEALS_FOR);
            let ends = begins + (second.ends - second.begins);
            second = Planned { node, what: first.what.clone(), begins, ends, ..second };
        }
        let faults = [first, second];
        let mut steps: Vec<_> =
            faults.iter().flat_map(|one| [(one.begins, one, true), (one.ends, one, false)]).collect();
        steps.sort_by_key(|(at, ..)| *at);
        let begin = Instant::now();
        for (at, planned, begins) in steps {
            thread::sleep(at.saturating_sub(begin.elapsed()));
            match (&planned.fault, begins) {
                (Fault::Kill, true) => self.cluster.kill(&[planned.node]),
                (Fault::Kill, false) => self.cluster.spawn(planned.node),
                (Fault::Pause, _) => self.cluster.process(planned.node).signal(if begins { "STOP" } else { "CONT" }),
                (Fault::Cut(_), _) => {
                    let lasting = faults.iter().filter(|one| (one.begins..one.ends).contains(&at));
                    let cuts =
                        lasting.filter_map(|one| if let Fault::Cut(cuts) = &one.fault { Some(cuts) } else { None });
                    self.relays.cut(&cuts.flatten().copied().collect::<Cuts>());
                }
            }
        }
        let told =
            faults.map(|one| format!("{} from {} to {} ms", one.what, one.begins.as_millis(), one.ends.as_millis()));
        told.join(", ")
    }

    /// A copy becomes primary again after the cluster has gone on without its last writes:
    ///
    /// 1. The primary is cut off, with a transfer and a write under the lock that it can't commit.
    /// 2. Its backup takes over. That acknowledges a transfer from the same account, and the lock's next owner reads.
    /// 3. The backup is killed before the third node has a complete copy.
    /// 4. The cut ends, and the backup starts again, empty. So the first primary is called back.
    ///
    /// Returns what happened, and whether every step came in time.
    fn call_back(&mut self) -> (String, bool) {
        let bank = self.bank;
        let (first, second) = until("the partition has its primary and one backup", || {
            let location = self.locate(0).filter(|at| at.primary.as_ref() == at.owners.first())?;
            let node = |id: &String| self.cluster.config.nodes.iter().position(|node| node.id == *id);
            let is_settled =
                location.in_sync.len() == 2 && location.owners.iter().all(|id| location.in_sync.contains(id));
            node(location.owners.first()?).zip(node(location.owners.get(1)?)).filter(|_| is_settled)
        });
        let third = (0..NODES).find(|node| ![first, second].contains(node)).expect("there are three nodes");
        let [mut at_first, mut also_at_first, mut at_second] =
            [first, first, second].map(|node| Redis::new(self.ports[node]));
        until("the primary answers", || bank.audit(&mut also_at_first, Atomicity::Multi, CALLED_BACK).ok());
        let owner = until("the lock is taken", || bank.lock(&mut at_first, CALLED_BACK).ok().flatten());
        let is_uncommitted = thread::scope(|scope| {
            // With its heartbeats the primary keeps its lease, which it needs to order the writes.
            self.relays.cut(&around(first, NODES, Cut::STREAM));
            let write = scope.spawn(|| bank.write_if_owner(&mut at_first, Atomicity::Script, &owner));
            let transfer =
                scope.spawn(|| bank.transfer(&mut also_at_first, Atomicity::Script, CALLED_BACK, [0, 1], 10));
            thread::sleep(ORDERED_WITHIN);
            self.relays.cut(&around(first, NODES, Cut::BOTH));
            self.relays.set_weather(Weather { delay_min: FILLING_DELAY, ..Weather::default() });
            until("the successor transfers", || {
                bank.transfer(&mut at_second, Atomicity::Script, CALLED_BACK, [0, 2], 1).ok()
            });
            until("the next owner reads", || bank.lock(&mut at_second, CALLED_BACK).ok().flatten());
            self.cluster.kill(&[second]);
            [write, transfer].map(|client| client.join().expect("a client works"))
                == [const { Err(Failure::Unknown) }; 2]
        });
        let id = &self.cluster.config.nodes[third].id;
        let is_unfilled = !until("the third node answers", || self.locate(third)).in_sync.contains(id);
        self.relays.set_weather(Weather::default());
        self.relays.heal();
        self.cluster.spawn(second);
        let [first, second, third] = [first, second, third].map(|node| format!("n{}", node + 1));
        let outcome = match (is_uncommitted, is_unfilled) {
            (true, true) => format!("{first} called back"),
            (false, _) => "but the writes were not left open".to_owned(),
            (true, false) => format!("but {third} was filled before"),
        };
        (
            format!("{first} cut off in a transfer, its successor {second} dead, {outcome}"),
            is_uncommitted && is_unfilled,
        )
    }

    /// Where the tag that is called back is, as `node` sees it.
    fn locate(&self, node: usize) -> Option<Location> {
        let answer = self.cluster.http(node).ask(&format!("GET /v1/locate/%7B{CALLED_BACK}%7D"), b"").ok()?;
        serde_json::from_slice(&answer.body).ok()
    }

    /// Audits all tags, and reads under the lock that no client uses. So every partition has to take writes again.
    fn check_all(&self) {
        let mut redis = Redis::new(self.ports[0]);
        for tag in TAGS.into_iter().chain([CALLED_BACK]) {
            until(&format!("the accounts of {tag} are read"), || {
                self.bank.audit(&mut redis, Atomicity::Multi, tag).ok()
            });
        }
        until("the lock is taken", || self.bank.lock(&mut redis, CALLED_BACK).ok().flatten());
    }
}
