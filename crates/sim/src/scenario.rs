//! Scenarios: faults for a while, then a quiet time, after which everything must be well.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use jumpgate_collections::with_tiny_trees;
use jumpgate_core::control::ControlState;
use jumpgate_core::node::{Node, Shortage, Submitted};
use jumpgate_core::placement::Layout;
use jumpgate_core::replica::Replica;
use jumpgate_types::api::{
    AdminAction, AdminRequest, Consistency, Key, KeySpace, Operation, Precondition, PutMode, Request, Response,
};
use jumpgate_types::base::{
    Blob, DatabaseLimit, DatabaseLimits, EvictInDatabases, Instant, Level, PartitionId, Rng, Slot, SlotSet, WhenFull,
};

use super::bandwidth::Weight;
use super::checks::replica;
use super::counters::{self, COUNTERS};
use super::faults::Nemesis;
use super::redis::{RedisClients, ScriptBudget};
use super::releases::Upgrades;
use super::requests::node_name;
use super::world::{World, WorldOptions};
use super::{jobs, redis};

/// What happens to a cluster.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The options of the world.
    pub world: WorldOptions,
    /// How long faults happen.
    pub faults_for: Duration,
    /// How soon everything must be well afterwards.
    pub heals_within: Duration,
    /// Whether a single death among other faults must lose nothing. Otherwise nothing is expected of what the dead node
    /// may have held.
    pub is_strict: bool,
    /// Whether Redis clients run beside the others.
    pub has_redis_clients: bool,
    /// Whether a job queue runs in place of them.
    pub has_job_queue: bool,
    /// Whether the network fails for 2 to 90 s before the other faults.
    pub has_outage: bool,
    /// Whether an operator changes the zones and chosen primaries between the faults.
    pub changes_layout: bool,
}

impl Default for Scenario {
    fn default() -> Self {
        let world = WorldOptions { think: Duration::from_millis(30), ..WorldOptions::default() };
        Self {
            world,
            faults_for: Duration::from_secs(3),
            heals_within: Duration::from_secs(20),
            is_strict: false,
            has_redis_clients: true,
            has_job_queue: false,
            has_outage: false,
            changes_layout: false,
        }
    }
}

/// One of this many seeds has a secret, so that datagrams are signed and repeated ones refused.
const SEEDS_FOR_A_SECRET: u64 = 4;
const SECRET: &str = "correct horse battery staple";
/// The number of layouts in a scenario that changes them.
const LAYOUTS: u32 = 3;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The hash of the whole run.
    pub trace: u64,
    /// Its length in virtual time.
    pub virtual_time: Duration,
    /// Successful operations.
    pub done: u64,
    /// Failed operations.
    pub failed: u64,
    /// Acknowledged writes.
    pub acknowledged: u64,
    /// Keys whose history was too long to check.
    pub undecided: u64,
    /// How often each fault and other event happened.
    pub counts: BTreeMap<&'static str, u64>,
    /// The kinds of operations that have succeeded: see [`super::Clients::kinds`].
    pub kinds: BTreeSet<&'static str>,
    /// The errors found; empty if the run has passed.
    pub complaints: Vec<String>,
    /// The last lines of the trace, if the world kept them.
    pub story: String,
}

impl Scenario {
    /// The scenario for a cluster of `nodes` nodes.
    #[must_use]
    pub fn of(nodes: usize) -> Self {
        let scenario = Self::default();
        Self { world: WorldOptions { nodes, ..scenario.world }, ..scenario }
    }

    /// The same with the trace as text.
    #[must_use]
    pub fn verbose(&self) -> Self {
        Self { world: WorldOptions { verbose: true, ..self.world.clone() }, ..self.clone() }
    }

    /// Runs the scenario with everything drawn from `seed`. A panic counts as an error.
    #[must_use]
    pub fn run(&self, seed: u64) -> Outcome {
        let mut options = self.world.clone();
        // The lowest bits of a seed choose the cluster's size. So each size has its share of these seeds.
        if options.secrets.is_empty() && (seed / 4).is_multiple_of(SEEDS_FOR_A_SECRET) {
            SECRET.clone_into(&mut options.secrets);
        }
        options.evicts |= has_shortages(seed) && Rng::new(seed ^ 0xe_71c7).below(2) == 0;
        // A scenario that asks for evictions gets many of them.
        options.evicts_only_expiring |= !self.world.evicts && Rng::new(seed ^ 0x701a).below(4) == 0;
        if Rng::new(seed ^ 0xda7a_ba5e).below(2) == 0 && !self.has_job_queue {
            options.evict_in_databases = EvictInDatabases::All;
        }
        options.has_tiny_steps |= Rng::new(seed ^ 0x57e9).below(2) == 0;
        options.gathers |= Rng::new(seed ^ 0x6a74).below(2) == 0;
        match Rng::new(seed ^ 0x5c21).below(4) {
            0 => options.script_budget = ScriptBudget::Enough,
            1 => options.script_budget = ScriptBudget::Random,
            _ => {}
        }
        if seed % 7 >= 5 {
            options.tail_effects_max = 2;
        }
        let mut upgrades = Upgrades::of(seed).filter(|_| options.releases.is_empty());
        if let Some(upgrades) = &mut upgrades {
            options.releases = upgrades.first_releases(options.nodes);
            // With kept files a start would read them, which is the subject of `PowerCuts`.
            options.journals |= upgrades.knows_journals() && !options.keeps;
        }
        // Earlier releases have no such settings, and would follow the node's rule.
        if has_shortages(seed) && options.releases.is_empty() && options.databases == DatabaseLimits::NONE {
            options.databases = draw_database_limits(Rng::new(seed ^ 0x11_3175));
        }
        outcome_of(World::new(options, seed), |world| self.play(world, seed, upgrades))
    }

    fn play(&self, world: &mut World, seed: u64, upgrades: Option<Upgrades>) -> u64 {
        let mut rng = Rng::new(seed ^ 0x5ce0_a410);
        let mut forced = Rng::new(seed ^ 0xf0_4ced);
        let mut nemesis = Nemesis::new(rng.fork(), has_shortages(seed), upgrades, self.is_strict);
        if forced.below(40) == 0 {
            self.found_by_force(world, &mut forced);
        } else {
            nemesis.disturb_start(world);
        }
        if !world.run_until(self.heals_within, is_whole) {
            let why = why_not_whole(world);
            world.complain(format!("the cluster did not form within {:?}: {why}", self.heals_within));
            return 0;
        }
        if rng.below(40) == 0 {
            self.forget(world);
            return 0;
        }
        let weight = Weight::store(world, &mut Rng::new(seed ^ 0x3e1_6b7));
        (0..2 + rng.below(7)).for_each(|_| world.add_client());
        if self.has_job_queue {
            world.add_job_queue(Rng::new(seed ^ 0x10b5));
        } else if self.has_redis_clients {
            world.add_redis_clients(Rng::new(seed ^ 0x4ed15), has_shortages(seed));
        }
        if world.options.backups {
            world.add_backup(Rng::new(seed ^ 0xb_ac0b));
        }
        world.run(Duration::from_millis(100));
        if self.has_outage {
            nemesis
                .outage(world, Duration::from_secs(2) + rng.duration(Duration::from_secs([8, 88][seed as usize % 2])));
        }
        if self.changes_layout {
            self.harm_amid_layouts(world, &mut nemesis, Rng::new(seed ^ 0x1a_7007));
        } else {
            nemesis.harm(world, self.faults_for);
        }
        if !world.is_broken() {
            nemesis.relent(world);
        }
        nemesis.run(world, Duration::from_millis(300));
        world.clients.stop();
        let end = world.now + self.heals_within;
        loop {
            // The cluster may not have noticed a paused node yet.
            let is_well =
                |world: &World| world.is_at_rest() && is_whole(world) && misplaced(world) == 0 && are_idle(world);
            if !nemesis.is_done() {
                nemesis.run(world, Duration::from_millis(500));
            } else if world.run_until(Duration::from_millis(500), is_well) || world.is_broken() {
                break;
            }
            if world.is_broken() {
                break;
            }
            if world.now >= end {
                let why = why_not_whole(world);
                let why = match (why.is_empty(), misplaced(world)) {
                    (false, _) => why,
                    (true, 0) => "a client waits for an answer for ever".to_owned(),
                    (true, count) => {
                        format!("{count} partitions are not led by their target primaries: {}", why_misplaced(world))
                    }
                };
                world.complain(format!("not whole again after {:?}: {why}", self.heals_within));
            }
            nemesis.ask_back(world);
        }
        if !world.is_broken() {
            check_at_rest(world, &weight);
        }
        if world.is_broken() { 0 } else { check_linearizability(world) }
    }

    /// The faults, in parts. Before each part all files get another layout.
    fn harm_amid_layouts(&self, world: &mut World, nemesis: &mut Nemesis, mut rng: Rng) {
        for _ in 0..LAYOUTS {
            let layout = draw_layout(&mut rng, world.options.nodes);
            world.count("layout changed");
            SlotSet::first(world.options.nodes).iter().for_each(|slot| world.edit_layout(slot, &layout));
            nemesis.harm(world, self.faults_for / LAYOUTS);
        }
    }

    /// Some nodes never start, and an operator tells the others to found the cluster without them. If they start later,
    /// they join it.
    fn found_by_force(&self, world: &mut World, rng: &mut Rng) {
        world.count("founded by force");
        let nodes = world.options.nodes;
        let mut there: Vec<Slot> = (0..nodes).map(|slot| Slot(slot as u8)).collect();
        let missing: Vec<Slot> = (0..1 + rng.below(nodes as u64 - 2))
            .map(|_| there.remove(rng.below(there.len() as u64) as usize))
            .collect();
        missing.iter().for_each(|slot| world.kill(*slot));
        world.run(Duration::from_secs(2));
        if world.node(there[0]).is_some_and(|node| node.control().raft().is_some()) {
            world.complain(format!(
                "a cluster is founded without {missing:?}, and no operator has said that they are gone"
            ));
        }
        let force = |without: &[Slot]| AdminRequest {
            action: AdminAction::InitForce { without: without.iter().map(|slot| node_name(*slot)).collect() },
            dry_run: false,
        };
        let asked = there[rng.below(there.len() as u64) as usize];
        for wrong in [&there[..1], &missing[1..]] {
            if let Some(Ok(report)) = world.request(asked, &force(wrong), Duration::from_secs(1)) {
                world.complain(format!(
                    "{asked} founds a cluster without {wrong:?}, where {missing:?} don't answer: {report:?}"
                ));
            }
        }
        let answer = world.request(asked, &force(&missing), Duration::from_secs(1));
        if !matches!(answer, Some(Ok(_))) && !world.is_broken() {
            world.complain(format!("{asked} doesn't found a cluster without {missing:?}: {answer:?}"));
        }
        let is_founded = |world: &World| {
            let views = there.iter().filter_map(|slot| world.node(*slot)).map(|node| node.view());
            views.map(|view| (view.cluster, view.leader.is_some(), view.settings.is_some())).all(|it| it.1 && it.2)
        };
        if !world.run_until(self.heals_within, is_founded) && !world.is_broken() {
            world.complain(format!("no cluster is founded without {missing:?} within {:?}", self.heals_within));
        }
        let cluster = world.node(asked).map(|node| node.view().cluster);
        if there.iter().any(|slot| world.node(*slot).map(|node| node.view().cluster) != cluster) {
            world.complain("the founders by force are in different clusters".to_owned());
        }
        for slot in missing {
            // The founders may all run the new release, and have chosen a level that an old one doesn't know.
            if world.level() > Level::FIRST {
                world.install(slot, Level::NEWEST);
            }
            world.start(slot);
        }
    }

    /// Most nodes restart at once and are empty. The others must neither continue alone nor be replaced by an empty
    /// cluster. When they have ended, too, a new cluster is founded.
    fn forget(&self, world: &mut World) {
        world.count("forgotten majority");
        let nodes = world.options.nodes;
        let mut forgetful: Vec<Slot> = (0..nodes).map(|slot| Slot(slot as u8)).collect();
        let survivors = forgetful.split_off(nodes / 2 + 1);
        forgetful.iter().for_each(|slot| world.kill(*slot));
        forgetful.iter().for_each(|slot| world.start(*slot));
        world.run(Duration::from_secs(5));
        for slot in &forgetful {
            if world.node(*slot).is_some_and(|node| node.view().settings.is_some()) {
                world.complain(format!("{slot} belongs to a cluster, but no leader could have let it in"));
            }
        }
        let asked = survivors.first().map(|slot| world.ask(*slot, put("key", "value")));
        if let Some(Some(Ok(response))) = asked {
            world.complain(format!("without a quorum, a write was answered with {response:?}"));
        }
        let before = world.node(survivors[0]).map(|node| node.view().cluster);
        survivors.iter().for_each(|slot| world.kill(*slot));
        survivors.iter().for_each(|slot| world.start(*slot));
        if !world.run_until(self.heals_within, is_whole) {
            let why = why_not_whole(world);
            world.complain(format!("no new cluster within {:?}: {why}", self.heals_within));
        } else if world.node(survivors[0]).map(|node| node.view().cluster) == before {
            world.complain("a restart of all is the same cluster as before".to_owned());
        }
    }
}

/// Plays a scenario, which returns the number of undecided histories. A panic counts as an error.
pub(super) fn outcome_of(mut world: World, play: impl FnOnce(&mut World) -> u64) -> Outcome {
    let mut undecided = 0;
    let played = catch_unwind(AssertUnwindSafe(|| undecided = with_tiny_trees(|| play(&mut world))));
    let mut complaints = world.complaints().to_vec();
    if let Err(panic) = played {
        let words = panic.downcast_ref::<String>().cloned();
        let words = words.or_else(|| panic.downcast_ref::<&str>().map(ToString::to_string));
        complaints.push(format!("panic: {}", words.unwrap_or_default()));
    }
    Outcome {
        trace: world.trace(),
        virtual_time: world.now.since(Instant::ZERO),
        done: world.clients.done,
        failed: world.clients.failed,
        acknowledged: world.clients.acknowledged,
        undecided,
        counts: world.counts.clone(),
        kinds: world.clients.kinds.clone(),
        complaints,
        story: world.story(),
    }
}

fn are_idle(world: &World) -> bool {
    world.clients.are_idle() && world.redis.as_ref().is_none_or(RedisClients::are_idle)
}

/// Limits and rules for the databases of the Redis clients, which they often reach, and a limit for that of the job queue.
fn draw_database_limits(mut rng: Rng) -> DatabaseLimits {
    let mut limits = DatabaseLimits::NONE;
    for database in redis::spaces().into_iter().filter_map(KeySpace::database) {
        limits.0[usize::from(database.number())] = DatabaseLimit {
            memory_bytes: (rng.below(3) > 0).then(|| 1000 + rng.below(6000)),
            when_full: [None, Some(WhenFull::Refuse), Some(WhenFull::Evict)][rng.below(3) as usize],
        };
    }
    limits.0[usize::from(jobs::DATABASE)].memory_bytes = (rng.below(2) == 0).then(|| 50_000 + rng.below(200_000));
    limits
}

/// Two to five zones, mostly of one size, and chosen primaries for no, some or all databases.
pub(super) fn draw_layout(rng: &mut Rng, nodes: usize) -> Layout {
    let (count, is_even) = ([2, 3, 3, 3, 4, 5][rng.below(6) as usize], rng.below(4) > 0);
    let mut slots: Vec<Slot> = SlotSet::first(nodes).iter().collect();
    let mut place = |nth: u64| {
        let slot = slots.swap_remove(rng.below(slots.len() as u64) as usize);
        (slot, format!("zone-{}", if is_even { nth % count } else { rng.below(count) }))
    };
    let zones = (0..nodes as u64).map(&mut place).collect();
    let (kind, common) = (rng.below(3), Slot(rng.below(nodes as u64) as u8));
    let primaries = std::array::from_fn(|_| match kind {
        0 => None,
        1 => Some(common),
        _ => (rng.below(3) == 0).then(|| Slot(rng.below(nodes as u64) as u8)),
    });
    Layout { zones, primaries }
}

/// Whether nodes run short of memory. Drawn separately, so that other random choices of the seed stay the same.
fn has_shortages(seed: u64) -> bool {
    Rng::new(seed ^ 0x5ca_ace).below(4) == 0
}

/// Whether all nodes run and agree on a leader, and every partition is complete and served.
pub fn is_whole(world: &World) -> bool {
    why_not_whole(world).is_empty()
}

/// The number of partitions that aren't led by their target primary, as the leader knows.
pub fn misplaced(world: &World) -> usize {
    let leader = world.leader().and_then(|leader| world.node(leader));
    leader.and_then(|node| node.control().state()).map_or(0, ControlState::misplaced)
}

/// The first partition that isn't given to its target primary, for people.
fn why_misplaced(world: &World) -> String {
    let nodes = world.running().into_iter().filter_map(|slot| world.node(slot));
    let replicas = nodes.flat_map(|node| node.shards().iter().map(move |shard| (node.view(), shard)));
    let found = replicas.flat_map(|(view, shard)| {
        let led = (0..view.table.len()).map(|index| PartitionId(index as u16)).filter_map(|it| shard.replica(it));
        led.filter(|replica| replica.is_primary() && view.targets.primary(replica.partition()) != Some(view.me.slot))
    });
    let describe = |replica: &Replica| {
        let may_at = replica.may_give_back_at(false);
        format!(
            "{}: {:?}, {:?}, given back from {may_at:?} on",
            replica.partition(),
            replica.record(),
            replica.status()
        )
    };
    found.map(describe).next().unwrap_or_default()
}

pub(super) fn why_not_whole(world: &World) -> String {
    let running = world.running();
    if running.len() < world.options.nodes {
        return format!("only {running:?} run");
    }
    let Some(leader) = world.leader() else { return "no leader".to_owned() };
    let nodes: Vec<&Node> = running.iter().filter_map(|&slot| world.node(slot)).collect();
    let view = nodes[leader.index()].view();
    if view.settings.is_none() {
        return "not founded".to_owned();
    }
    // The other nodes may take it for the leader a little longer than it does itself.
    if nodes[leader.index()].control().raft().is_none_or(|raft| !raft.is_ready_leader() || raft.membership().is_joint())
    {
        return "the leader isn't ready, or the members are changing".to_owned();
    }
    let roster = nodes[leader.index()].control().state().map(ControlState::roster).unwrap_or_default();
    if roster.staying().len() < world.options.nodes {
        return format!("a node is drained, removed or absent: {roster:?}");
    }
    for node in &nodes {
        if node.view().applied != view.applied {
            return format!("{} has applied {}, the leader {}", node.view().me, node.view().applied, view.applied);
        }
        if view.registered(node.view().me.slot) != Some(node.view().me) || !view.up.contains(node.view().me.slot) {
            return format!("{} is not up", node.view().me);
        }
        if node.view().shortage != Shortage::default() {
            return format!("{} takes nodes for short of memory: {:?}", node.view().me, node.view().shortage);
        }
    }
    let replicas = view.settings.map_or(0, |settings| usize::from(settings.replicas));
    for (partition, record) in view.table.iter().enumerate() {
        let partition = PartitionId(partition as u16);
        if world.clients.is_void(partition) {
            continue;
        }
        if record.in_sync.len() < replicas || !record.learners.is_empty() {
            return format!("{partition}: {record:?}");
        }
        let serving = record.primary.and_then(|primary| replica(nodes[primary.index()], partition));
        if !serving.is_some_and(|replica| replica.is_serving()) {
            return format!("{partition} is not served: {record:?}");
        }
    }
    String::new()
}

/// Checks that copies are equal, acknowledged values are there, and all partitions can be used.
pub fn check_data(world: &mut World) {
    unequal_copies(world);
    lost_keys(world);
    use_every_partition(world);
}

/// Checks what the nodes hold when the faults are over.
fn check_at_rest(world: &mut World, weight: &Weight) {
    // By then values have expired, missed commits were asked for, and paused nodes accept writes again.
    world.run(Duration::from_millis(1100));
    world.drain_job_queue();
    unequal_copies(world);
    lost_keys(world);
    weight.check(world);
    count(world);
    world.check_transactions();
    world.check_redis_tables();
    world.check_subscribers();
    world.running().into_iter().for_each(|slot| world.check_files(slot));
    use_every_partition(world);
}

/// Checks that all in-sync copies of a partition are equal.
fn unequal_copies(world: &mut World) {
    let Some(view) = world.leader().and_then(|leader| world.node(leader)).map(|node| node.view().clone()) else {
        return;
    };
    for (partition, record) in view.table.iter().enumerate() {
        let partition = PartitionId(partition as u16);
        if world.clients.is_void(partition) {
            continue;
        }
        let members = record.in_sync.iter().filter_map(|slot| world.node(slot));
        let copies: Vec<Vec<(Key, u64, Blob)>> = members
            .filter_map(|node| replica(node, partition))
            .map(|copy| {
                let all = copy.table().walk(None);
                all.map(|stored| (stored.key(), stored.version().0, stored.to_blob())).collect()
            })
            .collect();
        if copies.windows(2).any(|pair| pair[0] != pair[1]) {
            world.complain(format!("{partition}: copies differ: {copies:?}"));
        }
    }
}

/// Checks that every key can be read through any node.
fn lost_keys(world: &mut World) {
    for (nth, key) in world.clients.keys().into_iter().enumerate() {
        let operation = Operation::Get { key: key.clone(), consistency: Consistency::Linearizable };
        let slot = Slot((nth % world.options.nodes) as u8);
        match world.ask(slot, Request::new(operation, 1000)) {
            Some(result @ Ok(Response::Value(_) | Response::NotFound)) => {
                world.clients.check_last_read(world.now, &key, &result);
            }
            other => world.complain(format!("{key} can't be read through {slot}: {other:?}")),
        }
    }
}

/// Checks the final values of the counters.
fn count(world: &mut World) {
    for counter in 0..COUNTERS {
        let key = counters::key(counter);
        if world.clients.is_void(world.partition_of(&key)) {
            continue;
        }
        let slot = Slot((counter % world.options.nodes) as u8);
        match world.ask(slot, get(&key.to_string())) {
            Some(Ok(Response::Value(value))) => world.clients.check_counter(counter, Some(&value.bytes)),
            Some(Ok(Response::NotFound)) => world.clients.check_counter(counter, None),
            other => world.complain(format!("{key} can't be read through {slot}: {other:?}")),
        }
        let found = world.clients.take_complaints();
        found.into_iter().for_each(|words| world.complain(words));
    }
}

/// Checks that every partition acknowledges a write and a read.
fn use_every_partition(world: &mut World) {
    let partitions = world.options.partitions;
    let (places, mut names) = (world.key_places(), vec![None; usize::from(partitions)]);
    for nth in 0u32.. {
        let name = format!("probe-{nth}");
        names[places.partition_of(name.as_bytes()).index()].get_or_insert(name);
        if names.iter().all(Option::is_some) {
            break;
        }
    }
    let nodes = world.options.nodes;
    for requests in [put as fn(&str, &str) -> Request, |name: &str, _: &str| get(name)] {
        let mut asked = Vec::new();
        for (number, name) in names.iter().flatten().enumerate() {
            if world.clients.is_void(PartitionId(number as u16)) {
                continue;
            }
            let slot = Slot(((number + nodes / 2) % nodes) as u8);
            match world.submit(slot, requests(name, "value")) {
                Some((shard, Submitted::Later(id))) => asked.push((number, slot, shard, id)),
                Some((_, Submitted::Now(Ok(_)))) => {}
                other => world.complain(format!("p{number}: asked through {slot}: {other:?}")),
            }
        }
        let all = asked.clone();
        world.run_until(Duration::from_secs(2), move |world| {
            all.iter().all(|(_, slot, shard, id)| world.has_answer(*slot, *shard, *id))
        });
        for (number, slot, shard, id) in asked {
            let answer = world.take_answer(slot, shard, id);
            if !matches!(answer, Some(Ok(Response::Written { .. } | Response::Value(_)))) && !world.is_broken() {
                world.complain(format!("p{number}: in peace, {slot} answers {answer:?}"));
            }
        }
    }
}

/// Checks that an order of the operations on each key explains all answers. Returns the number of keys whose history
/// was too long.
pub fn check_linearizability(world: &mut World) -> u64 {
    let undecided = world.clients.check_linearizability();
    for words in world.clients.take_complaints() {
        world.complain(words);
    }
    undecided
}

pub(super) fn put(name: &str, value: &str) -> Request {
    let operation = Operation::Put {
        key: name.parse::<Key>().expect("a key"),
        value: Blob::from(value.as_bytes()),
        content_type: None,
        ttl_ms: None,
        mode: PutMode::Upsert,
        precondition: Precondition::NONE,
    };
    Request::new(operation, 1500)
}

pub(super) fn get(name: &str) -> Request {
    let key = name.parse::<Key>().expect("a key");
    Request::new(Operation::Get { key, consistency: Consistency::Linearizable }, 1500)
}
