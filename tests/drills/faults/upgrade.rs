//! Redis clients while the nodes of an earlier release are replaced, and the databases of the upgraded cluster.
//!
//! Release 0.1.0 has no Redis port, and its clusters have no tags. So there the clients begin with the databases. From
//! 0.3.0 on, a database, collections, queues and subscribers are in use all the time. From 0.4.0 on, the nodes write journals,
//! and are all killed at once in each state of the upgrade.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use jumpgate_testing::bank::redis::{Failure, Redis, Reply};
use jumpgate_testing::bank::{Audit, Bank, Clients, Method, TAGS, Transfer};
use jumpgate_testing::overlap::Drill;
use jumpgate_testing::processes::{Cluster, Scratch, Start, add_redis, add_redis_standalone, program, until};
use jumpgate_types::base::Rng;

use super::queues::Queues;
use super::report::{Row, Verdict};
use super::stage::NODES;
use super::{say, transactions};

const DATABASE: u8 = 5;
const OTHER_KEYS: usize = 2000;
const PARTITIONS: u16 = 64;
const CLIENT_PAUSE_MAX: Duration = Duration::from_millis(30);

/// `writes` are acknowledged between two steps.
pub(crate) fn run(old: &Path, rounds: usize, writes: u64, seed: u64) -> Row {
    let version = Command::new(old).arg("--version").output().expect("the earlier program runs").stdout;
    let version = String::from_utf8_lossy(&version).trim().to_owned();
    let done = format!("an upgrade from {version}, a failover, {rounds} rounds of faults, a stop of all, seed {seed}");
    let mut row = Row::new("upgrade", done, "sums stay, all counts once, databases and loaded scripts are kept");
    let (has_redis, kept, mut rng) = (!version.ends_with(" 0.1.0"), Scratch::new(), Rng::new(seed));
    let has_databases = has_redis && !version.ends_with(" 0.2.0");
    let has_journals = has_databases && !version.ends_with(" 0.3.0");
    let mut cluster = Cluster::prepare(NODES as u16, |config| {
        config.cluster.partitions = PARTITIONS;
        // New nodes start only with the journal, or with the folder for `keep` below.
        config.cluster.is_keep_off = false;
        config.cluster.journal = has_journals.then(|| kept.file("{node}"));
        if has_redis {
            add_redis(config);
            // The releases before 0.5.0 refuse that setting in the file, so only `upgraded` nodes get it.
            config.gateway.own_slots_only = true;
        }
        if has_databases {
            add_redis_standalone(config);
        }
    });
    let as_old = Start { program: Some(old.to_owned()), ..Start::default() };
    (0..NODES).for_each(|node| cluster.start_by(node, as_old.clone()));
    let mut drill = Drill::start(cluster, seed);
    let mut banks = Vec::from_iter(has_redis.then(|| Bank::new(&drill.cluster, None)));
    banks.iter().for_each(|bank| bank.set_level_three(has_databases));
    let mut clients = Vec::from_iter(banks.iter().map(|bank| Clients::start(bank, 0, CLIENT_PAUSE_MAX, &mut rng)));
    let in_database = has_databases.then(|| use_database(&drill.cluster, &mut banks, &mut clients, &mut rng));
    let queues = has_databases.then(|| Queues::start(&drill.cluster));

    let maybe_kill_all = |drill: &mut Drill, when: &str| {
        if has_journals {
            say(&format!("all nodes are killed, and {when}"));
            banks.iter().for_each(|bank| bank.wait_for_writes(writes));
            with_held_jobs(queues.as_ref(), || kill_and_start_all(drill, &clients, queues.as_ref()));
        }
    };
    for (start, when) in [(upgraded(), "new ones start"), (as_old, "old ones start again")] {
        (0..NODES).for_each(|node| drill.cluster.start_by(node, start.clone()));
        maybe_kill_all(&mut drill, when);
    }

    add_redis_standalone(&mut drill.cluster.config);
    drill.cluster.config.cluster.keep = Some(kept.file("{node}"));
    drill.cluster.set_views(|node, config| drill.relays.view(node, config));
    for node in 0..NODES {
        banks.iter().for_each(|bank| bank.wait_for_writes(writes));
        with_held_jobs(queues.as_ref(), || replace(&mut drill, node));
        if !has_databases {
            require_refusals(&mut row, drill.cluster.redis_standalone_port(node));
        }
        if node == 0 {
            maybe_kill_all(&mut drill, "only n1 is new");
        }
    }
    maybe_kill_all(&mut drill, "the upgrade isn't finished");
    banks.iter().for_each(|bank| bank.wait_for_writes(writes));
    with_held_jobs(queues.as_ref(), || finish(&drill.cluster));
    maybe_kill_all(&mut drill, "the upgrade is finished");
    for bank in banks.iter().filter(|_| !has_databases) {
        until("the script is loaded for all nodes", || bank.load_script(&mut bank.client(0)).ok());
        bank.set_level_three(true);
    }

    let in_database = in_database.unwrap_or_else(|| use_database(&drill.cluster, &mut banks, &mut clients, &mut rng));
    banks.iter().for_each(|bank| bank.wait_for_writes(writes));
    say("the primary of the database is killed");
    drill.kill_primary(&in_database, TAGS[0], |other| use_loaded_script(&in_database, other));
    drill.cluster.wait_until_whole();
    for _ in 0..rounds {
        say(&drill.overlap(&mut rng));
        drill.cluster.wait_until_whole();
    }
    with_held_jobs(queues.as_ref(), || stop_and_start_all(&mut drill));
    (0..NODES).for_each(|node| use_loaded_script(&in_database, node));
    banks.iter().for_each(|bank| bank.wait_for_writes(writes));
    drop(clients);
    if let Some(queues) = queues {
        queues.enter(&mut row);
    }
    banks.iter().for_each(|bank| transactions::enter(&mut row, &drill, bank));
    for database in 0..16 {
        let mut redis = Redis::new(drill.cluster.redis_standalone_port(0), Some(database));
        let found = until("a database is read", || redis.ask(&["GET", "own"]).ok());
        let is_kept = found == Reply::Text(database.to_string());
        row.require(is_kept, Verdict::Broken, || format!("database {database} has {found:?} as its own number"));
    }
    row
}

/// Adds a bank in a database, and its clients.
fn use_database(cluster: &Cluster, banks: &mut Vec<Arc<Bank>>, clients: &mut Vec<Clients>, rng: &mut Rng) -> Arc<Bank> {
    let bank = Bank::new(cluster, Some(DATABASE));
    clients.push(Clients::start(&bank, OTHER_KEYS, CLIENT_PAUSE_MAX, rng));
    banks.push(Arc::clone(&bank));
    bank
}

fn with_held_jobs(queues: Option<&Queues>, step: impl FnOnce()) {
    match queues {
        Some(queues) => queues.hold_jobs_during(step),
        None => step(),
    }
}

/// Stops a node in order, and starts the program under test in its place.
fn replace(drill: &mut Drill, node: usize) {
    say(&format!("n{} becomes new", node + 1));
    let begun = Instant::now();
    assert!(drill.cluster.stop(node).success(), "n{} stops in order", node + 1);
    drill.cluster.start_by(node, upgraded());
    drill.cluster.spawn(node);
    drill.note_outage(node, begun..Instant::now());
    drill.cluster.wait_until_whole();
}

/// Below level 3, the standalone port has to name `upgrade --finish`, whatever a client does with keys.
fn require_refusals(row: &mut Row, port: u16) {
    let script = ["EVAL", "return redis.call('SET', 'a', 1)", "0"];
    let requests: [&[&[&str]]; 8] = [
        &[&["GET", "a"]],
        &[&["MSET", "a", "1", "b", "2"]],
        &[&["SELECT", "1"], &["SET", "a", "1"]],
        &[&["MULTI"], &["INCR", "a"], &["INCR", "b"], &["EXEC"]],
        &[&["WATCH", "a"]],
        &[&script],
        &[&["SCAN", "0"]],
        &[&["FLUSHALL"]],
    ];
    let is_settled =
        |answer: &Result<Reply, Failure>| matches!(answer, Ok(_) | Err(Failure::Other(_) | Failure::Aborted));
    let says_so = |answer: &_| matches!(answer, Err(Failure::Other(text)) if text.contains("upgrade --finish"));
    for commands in requests {
        let ask = || Some(Redis::new(port, None).pipeline(commands)).filter(|answers| answers.iter().all(is_settled));
        let answers = until("the standalone port answers", ask);
        row.require(answers.iter().any(says_so), Verdict::Broken, || format!("{commands:?} got {answers:?} too early"));
    }
}

/// Finishes the upgrade, and stores each database's number in it, through all nodes.
fn finish(cluster: &Cluster) {
    say("the upgrade is finished");
    let mut command = program(&["upgrade", "--finish", "--yes"]);
    command.env("JUMPGATE_URL", cluster.urls());
    until("the upgrade is finished", || command.output().ok().filter(|output| output.status.success()));
    for database in 0..16 {
        let mut redis = Redis::new(cluster.redis_standalone_port(usize::from(database) % NODES), Some(database));
        until("a database is written", || redis.ask(&["SET", "own", &database.to_string()]).ok());
    }
}

/// The nodes come back with their journals, and keep their level.
fn kill_and_start_all(drill: &mut Drill, clients: &[Clients], queues: Option<&Queues>) {
    // A journal may lack the last moments. Without writes in them, nothing at all may be missing.
    let pauses: Vec<_> = clients.iter().map(Clients::pause).chain(queues.map(Queues::pause_producers)).collect();
    let mut redis = Redis::new(drill.cluster.redis_standalone_port(0), None);
    let is_on_disk = |counts: &Vec<i64>| counts.first() == Some(&1);
    until("all writes are on a disk", || {
        redis.ask(&["WAITAOF", "1", "0", "1000"]).ok()?.numbers().ok().filter(is_on_disk)
    });
    let level = drill.cluster.status(0).level;
    let begun = Instant::now();
    drill.cluster.kill(&drill.cluster.running());
    (0..NODES).for_each(|node| drill.cluster.spawn(node));
    drop(pauses);
    drill.cluster.wait_until_whole();
    (0..NODES).for_each(|node| drill.note_outage(node, begun..Instant::now()));
    assert_eq!(drill.cluster.status(0).level, level, "the level after a start with journals");
}

fn stop_and_start_all(drill: &mut Drill) {
    say("all nodes are stopped and started");
    let begun = Instant::now();
    (0..NODES).for_each(|node| drill.cluster.process(node).signal("TERM"));
    assert!((0..NODES).all(|node| drill.cluster.wait(node).success()), "all nodes keep their data");
    (0..NODES).for_each(|node| drill.cluster.spawn(node));
    drill.cluster.wait_until_whole();
    (0..NODES).for_each(|node| drill.note_outage(node, begun..Instant::now()));
}

/// Waits until `node` runs a transaction, and the script that was loaded once.
fn use_loaded_script(bank: &Bank, node: usize) {
    let (mut redis, transfer) = (bank.client(node), [(Method::EvalSha, Transfer { from: 0, to: 1, amount: 1 })]);
    until("a transaction is executed", || bank.audit(&mut redis, Audit::MultiWithWrite, TAGS[0]).ok());
    until("the loaded script is known", || bank.transfer(&mut redis, TAGS[0], &transfer).ok());
}

/// A node of this release, with the changelog's step for plain clients of the cluster port.
fn upgraded() -> Start {
    Start { environment: vec![("JUMPGATE_REDIS_OWN_SLOTS_ONLY".to_owned(), "off".to_owned())], ..Start::default() }
}
