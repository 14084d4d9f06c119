//! A cluster of three processes in which a second fault comes before the first has healed.
//!
//! Each value has two copies. So in one round, the processes of only one node end. Other nodes are paused or cut off, which
//! loses no copy.

use std::collections::BTreeMap;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant};

use jumpgate_types::api::Location;
use jumpgate_types::base::Rng;

use crate::bank::{Bank, Incident};
use crate::processes::{Cluster, until};
use crate::relay::Relays;
use crate::weather::{Cut, Cuts, around, between};

const NODES: usize = 3;
const FAULT_LASTS: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(3000));
/// The second fault begins at most this long after the end of the first. Filling a node takes longer.
const HEALS_FOR: Duration = Duration::from_millis(400);
/// For so long after its fault a node counts as failed: it has to start, or to find the others.
const REJOINS_WITHIN: Duration = Duration::from_secs(1);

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
    /// The node at the other end, if only one link is cut.
    peer: Option<usize>,
    what: String,
    begins: Duration,
    ends: Duration,
}

impl Planned {
    fn draw(rng: &mut Rng, node: usize, begins: Duration) -> Self {
        let (name, other) = (format!("n{}", node + 1), another(rng, node));
        let kind = rng.below(9);
        let (fault, what) = match kind {
            0..=2 => (Fault::Kill, format!("{name} dead")),
            3 | 4 => (Fault::Pause, format!("{name} paused")),
            5 | 6 => (Fault::Cut(around(node, NODES, Cut::BOTH)), format!("{name} cut off")),
            7 => (Fault::Cut(around(node, NODES, Cut::STREAM)), format!("{name} without streams")),
            _ => (Fault::Cut(between(node, other, Cut::BOTH)), format!("{name} cut from n{}", other + 1)),
        };
        let ends = begins + FAULT_LASTS.0 + rng.duration(FAULT_LASTS.1 - FAULT_LASTS.0);
        Self { fault, node, peer: (kind == 8).then_some(other), what, begins, ends }
    }
}

fn another(rng: &mut Rng, node: usize) -> usize {
    (node + 1 + rng.below(NODES as u64 - 1) as usize) % NODES
}

/// Which nodes had failed during an incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Failed {
    OwnNode,
    BothOthers,
    AtMostOneOther,
}

/// The cluster and its network.
pub struct Drill {
    pub cluster: Cluster,
    pub relays: Relays,
    /// When which node had failed.
    outages: Vec<(usize, Range<Instant>)>,
}

impl Drill {
    /// Starts a prepared cluster behind relays, and waits until it is whole.
    pub fn start(mut cluster: Cluster, seed: u64) -> Self {
        let relays = Relays::start(&cluster.node_ports(), seed);
        cluster.set_views(|node, config| relays.view(node, config));
        (0..NODES).for_each(|node| cluster.spawn(node));
        cluster.wait_until_whole();
        Self { cluster, relays, outages: Vec::new() }
    }

    /// Two random faults. The second one begins during the first, or just after it.
    pub fn overlap(&mut self, rng: &mut Rng) -> String {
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
        for one in &faults {
            let nodes = std::iter::once(one.node).chain(one.peer);
            nodes.for_each(|node| self.note_outage(node, begin + one.begins..begin + one.ends));
        }
        let told =
            faults.map(|one| format!("{} from {} to {} ms", one.what, one.begins.as_millis(), one.ends.as_millis()));
        told.join(", ")
    }

    /// Kills the primary of a tag, and starts it again after `meanwhile`, which gets another node.
    pub fn kill_primary(&mut self, bank: &Bank, tag: &str, meanwhile: impl FnOnce(usize)) {
        let primary = until("it has a primary", || self.node(&self.locate(bank, tag, 0)?.primary?));
        let begun = Instant::now();
        self.cluster.kill(&[primary]);
        meanwhile((primary + 1) % NODES);
        self.cluster.spawn(primary);
        self.note_outage(primary, begun..Instant::now());
    }

    /// Where a tag is, as `node` sees it.
    pub fn locate(&self, bank: &Bank, tag: &str, node: usize) -> Option<Location> {
        serde_json::from_slice(&self.cluster.http(node).ask(&bank.locate_request(tag), b"").ok()?.body).ok()
    }

    /// The number of the node with this id.
    pub fn node(&self, id: &str) -> Option<usize> {
        self.cluster.config.nodes.iter().position(|node| node.id == id)
    }

    /// Notes a fault for [`Self::describe`].
    pub fn note_outage(&mut self, node: usize, during: Range<Instant>) {
        self.outages.push((node, during.start..during.end + REJOINS_WITHIN));
    }

    /// The failures by kind and the longest wait, with a line for each set of nodes that had failed.
    pub fn describe(&self, incidents: &[Incident]) -> Vec<String> {
        let mut groups = BTreeMap::<Failed, (BTreeMap<_, u64>, Duration)>::new();
        for incident in incidents {
            let (failures, longest) = groups.entry(self.failed_during(incident)).or_default();
            *longest = incident.waited.max(*longest);
            incident.failure.iter().for_each(|failure| *failures.entry(failure).or_default() += 1);
        }
        let line = |(failed, (failures, longest)): (_, (_, Duration))| {
            let when = match failed {
                Failed::OwnNode => "the client's node had failed",
                Failed::BothOthers => "both other nodes had failed",
                Failed::AtMostOneOther => "at most one other node had failed",
            };
            format!("while {when}: {failures:?}, longest wait {} ms", longest.as_millis())
        };
        groups.into_iter().map(line).collect()
    }

    fn failed_during(&self, Incident { node, during, .. }: &Incident) -> Failed {
        let overlaps = |outage: &Range<Instant>| outage.start < during.end && during.start < outage.end;
        let had_failed = |node: &usize| self.outages.iter().any(|(failed, outage)| failed == node && overlaps(outage));
        match (0..NODES).filter(had_failed).count() {
            _ if had_failed(node) => Failed::OwnNode,
            0 | 1 => Failed::AtMostOneOther,
            _ => Failed::BothOthers,
        }
    }
}
