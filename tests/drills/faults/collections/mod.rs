//! Clients change a large list, hash and sorted set, while a second fault comes before the first has healed.
//!
//! Each transaction begins by counting a string up and copying it to a key of its own. So in the end the store tells which
//! transactions it has executed, and in which order. A model replays them, and must give every reply and the contents of
//! every copy. A transaction that was executed twice leaves a number that no key has.

mod model;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use jumpgate::config::Memory;
use jumpgate::config::TimingConfig;
use jumpgate_testing::bank::redis::{Failure, Redis, Reply};
use jumpgate_testing::overlap::Drill;
use jumpgate_testing::processes::{Cluster, add_redis_standalone, until};
use jumpgate_types::base::Rng;
use model::{Command, HASH, LIST, Model, SORTED_SET};

use super::large::{locate, settled};
use super::report::{Row, Verdict};
use super::say;
use super::stage::{NODES, PARTITIONS};

/// The number of executed transactions.
const EXECUTED: &str = "executed";
const CLIENTS_PER_NODE: usize = 2;
/// The members of one command that fills or reads.
const PAGE: u64 = 2000;
/// `[limits] memory` for a member of each of the three.
const MEMORY_PER_MEMBER: u64 = 2000;
/// No attempt of a transaction is begun later than this after its client has given up.
const ATTEMPTS_END_WITHIN: Duration = Duration::from_secs(2);

#[derive(Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Of each collection.
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    members: u64,
    /// Number of partitions. An unoptimized program needs few, such as 64.
    #[arg(long, default_value_t = PARTITIONS)]
    partitions: u16,
    /// Longest pause of a client between two transactions, in milliseconds.
    #[arg(long, default_value_t = 20)]
    pause: u64,
    /// Set a fixed [timing] that a busy machine can keep: a node is down after 450 ms.
    #[arg(long)]
    patient: bool,
}

/// A transaction that a client has sent.
struct Sent {
    /// It gives the commands, and names the transaction's own key.
    seed: u64,
    /// The fingerprint of the answer to `EXEC`.
    answer: Result<u64, Failure>,
}

pub(crate) fn run(options: &Options, seed: u64) -> Row {
    let &Options { seconds, members, partitions, patient, .. } = options;
    let done = format!("three collections of {members} members under overlapping faults for {seconds} s, seed {seed}");
    let mut row = Row::new("collections", done, "every reply and every copy is what the executed commands give");
    let cluster = Cluster::prepare(NODES as u16, |config| {
        config.timing = if patient { config.timing } else { TimingConfig::default() };
        config.cluster.partitions = partitions;
        config.limits.memory_bytes = Memory::AUTO_BYTES_MAX.max(members * MEMORY_PER_MEMBER);
        add_redis_standalone(config);
    });
    let (mut drill, mut rng, stop) = (Drill::start(cluster, seed), Rng::new(seed), AtomicBool::new(false));
    let mut model = fill(&mut client(&drill.cluster, settled(&drill.cluster)), members);
    say("the collections are stored");
    let sent: Vec<Sent> = thread::scope(|scope| {
        let start = |nth| {
            let (redis, rng, stop) = (client(&drill.cluster, nth % NODES), rng.fork(), &stop);
            scope.spawn(move || write(redis, rng, options, stop))
        };
        let clients: Vec<_> = (0..CLIENTS_PER_NODE * NODES).map(start).collect();
        let stopping = StopOnDrop(&stop);
        cause_faults(&mut drill, &mut rng, Duration::from_secs(seconds), &mut row);
        drop(stopping);
        clients.into_iter().flat_map(|client| client.join().expect("no client panics")).collect()
    });
    thread::sleep(ATTEMPTS_END_WITHIN);
    replay(&mut client(&drill.cluster, 0), &sent, members, &mut model, &mut row);
    row.leader_changes = drill.cluster.leaders_told().len().saturating_sub(1);
    row.declared_down =
        drill.cluster.texts("err").iter().map(|log| log.matches("proposing that it is down").count()).sum();
    compare_copies(&mut drill.cluster, &model, &mut row);
    row
}

/// Ends the clients, also if the cluster doesn't recover.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn client(cluster: &Cluster, node: usize) -> Redis {
    Redis::new(cluster.redis_standalone_port(node), None)
}

fn fill(redis: &mut Redis, members: u64) -> Model {
    let mut model = Model::default();
    for first in (0..members).step_by(PAGE as usize) {
        let commands = model::filling(first..members.min(first + PAGE));
        commands.iter().for_each(|command| drop(model.apply(command)));
        until("members are stored", || {
            let is_stored = redis.ask(&["LLEN", LIST]).ok()?.number().ok()? as u64 > first;
            if is_stored { Some(()) } else { execute(redis, &commands).ok().map(drop) }
        });
    }
    model
}

fn execute(redis: &mut Redis, commands: &[Command]) -> Result<Reply, Failure> {
    let words: Vec<Vec<&str>> = commands.iter().map(|command| command.iter().map(String::as_str).collect()).collect();
    redis.transaction(&words.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

fn write(mut redis: Redis, mut rng: Rng, options: &Options, stop: &AtomicBool) -> Vec<Sent> {
    let mut sent = Vec::new();
    while !stop.load(Ordering::Relaxed) {
        let seed = rng.bits();
        let mut commands =
            vec![vec!["INCR".into(), EXECUTED.into()], vec!["COPY".into(), EXECUTED.into(), key_of(seed)]];
        commands.extend(model::transaction(seed, options.members));
        sent.push(Sent { seed, answer: execute(&mut redis, &commands).map(|reply| fingerprint(&reply)) });
        thread::sleep(rng.duration(Duration::from_millis(options.pause)));
    }
    sent
}

fn key_of(seed: u64) -> String {
    format!("transaction:{seed}")
}

fn fingerprint(reply: &Reply) -> u64 {
    let mut hasher = DefaultHasher::new();
    reply.hash(&mut hasher);
    hasher.finish()
}

fn cause_faults(drill: &mut Drill, rng: &mut Rng, time: Duration, row: &mut Row) {
    let (end, mut rounds) = (Instant::now() + time, 0);
    while Instant::now() < end && row.verdict != Verdict::Broken {
        thread::sleep(rng.duration(Duration::from_secs(2)));
        let what = drill.overlap(rng);
        drill.cluster.wait_until_whole();
        // A repair would hide a copy that has gone wrong.
        for node in 0..NODES {
            let metrics = until("a node has metrics", || drill.cluster.http(node).ask("GET /metrics", b"").ok()).body;
            let is_equal = String::from_utf8_lossy(&metrics).contains("\njumpgate_differences_total 0\n");
            row.require(is_equal, Verdict::Broken, || format!("n{} has found copies that differ: {what}", node + 1));
        }
        rounds += 1;
        say(&format!("{what}; {} s left", end.saturating_duration_since(Instant::now()).as_secs()));
    }
    row.notes.push(format!("{rounds} rounds"));
}

/// Executes on the model what the store has executed, and checks what clients were told.
fn replay(redis: &mut Redis, sent: &[Sent], members: u64, model: &mut Model, row: &mut Row) {
    let (mut executed, mut failures) = (BTreeMap::new(), BTreeMap::<_, u64>::new());
    for page in sent.chunks(PAGE as usize) {
        let mget: Command = std::iter::once("MGET".to_owned()).chain(page.iter().map(|it| key_of(it.seed))).collect();
        let numbers = until("the order is read", || redis.pipeline(&[&mget]).remove(0).ok()?.numbers().ok());
        for (one, number) in page.iter().zip(numbers) {
            match &one.answer {
                Ok(_) => (row.acknowledged, row.lost) = (row.acknowledged + 1, row.lost + u64::from(number == 0)),
                Err(failure) => *failures.entry((failure, number > 0)).or_default() += 1,
            }
            executed.extend((number > 0).then_some((number, one)));
        }
    }
    let (lost, count) = (row.lost, until("the count is read", || redis.ask(&["GET", EXECUTED]).ok()?.number().ok()));
    row.require(lost == 0, Verdict::Broken, || format!("{lost} acknowledged transactions are lost"));
    row.require(count > 0 && executed.keys().copied().eq(1..=count), Verdict::Broken, || {
        format!("{} transactions were executed, and {count} are counted", executed.len())
    });
    for ((failure, is_executed), count) in failures {
        let note = format!("{count} with {failure:?} were {}executed", if is_executed { "" } else { "not " });
        match failure {
            _ if is_executed && failure.is_definite() => row.require(false, Verdict::Broken, || note),
            Failure::Other(_) => row.require(false, Verdict::Missed, || note),
            _ => row.notes.push(note),
        }
    }
    let mut wrong = Vec::new();
    for (number, Sent { seed, answer }) in executed {
        let mut replies = vec![Reply::Text(number.to_string()), Reply::text("1")];
        replies.extend(model::transaction(*seed, members).iter().map(|command| model.apply(command)));
        wrong.extend(answer.as_ref().is_ok_and(|it| *it != fingerprint(&Reply::List(replies))).then_some(number));
    }
    row.require(wrong.is_empty(), Verdict::Broken, || {
        format!("{} transactions got wrong replies, first number {}", wrong.len(), wrong[0])
    });
}

/// Reads the primary's copy. Then it kills that node, and reads the backup's.
fn compare_copies(cluster: &mut Cluster, model: &Model, row: &mut Row) {
    let primary = settled(cluster);
    let in_sync = until("the database is located", || locate(cluster, primary)).in_sync;
    let is_backup = |node: &usize| *node != primary && in_sync.contains(&cluster.config.nodes[*node].id);
    let backup = (0..NODES).find(is_backup).expect("the database has two copies");
    for node in [primary, backup] {
        let id = cluster.config.nodes[node].id.clone();
        until("the copy is the primary", || locate(cluster, node)?.primary.filter(|primary| *primary == id));
        for key in [LIST, HASH, SORTED_SET] {
            let (found, expected) = (contents(&mut client(cluster, node), key), model.contents(key));
            row.reads += 1;
            row.require(found == expected, Verdict::Broken, || {
                let same = found.iter().zip(&expected).take_while(|(found, expected)| found == expected).count();
                format!("{key} has {} words on {id}, not {}; the first {same} are right", found.len(), expected.len())
            });
        }
        cluster.kill(&[node]);
    }
}

/// All of `key`, in the form of [`Model::contents`].
fn contents(redis: &mut Redis, key: &str) -> Vec<String> {
    let mut read = |args: &[&str]| texts(until("a page is read", || redis.ask(args).ok()));
    let mut words = Vec::new();
    if key == HASH {
        let (mut cursor, mut fields) = ("0".to_owned(), BTreeMap::new());
        loop {
            let mut page = read(&["HSCAN", key, &cursor, "COUNT", &PAGE.to_string()]);
            cursor = page.remove(0);
            fields.extend(page.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())));
            if cursor == "0" {
                return fields.into_iter().flat_map(|(field, value)| [field, value]).collect();
            }
        }
    }
    for first in (0..).step_by(PAGE as usize) {
        let [first, last] = [first, first + PAGE - 1].map(|index| index.to_string());
        let page = match key {
            LIST => read(&["LRANGE", key, &first, &last]),
            _ => read(&["ZRANGE", key, &first, &last, "WITHSCORES"]),
        };
        if page.is_empty() {
            break;
        }
        words.extend(page);
    }
    words
}

/// The strings in a reply, also those in lists within lists.
pub(crate) fn texts(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Nil => Vec::new(),
        Reply::Text(text) => vec![text],
        Reply::List(items) => items.into_iter().flat_map(texts).collect(),
    }
}
