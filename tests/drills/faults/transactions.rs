//! Transfers, counters and locks over Redis' protocol, while a second fault comes before the first has healed.

use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use jumpgate::config::TimingConfig;
use jumpgate_testing::bank::{Atomicity, Audit, Bank, Clients, Method, TAGS, Transfer};
use jumpgate_testing::overlap::Drill;
use jumpgate_testing::processes::{Cluster, add_redis, add_redis_standalone, until};
use jumpgate_testing::weather::{Cut, Weather, around};
use jumpgate_types::base::Rng;

use super::report::{Row, Verdict};
use super::say;
use super::stage::{NODES, PARTITIONS};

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
/// One broken balance shows in every later audit.
const BREACHES_SHOWN: usize = 5;

#[derive(Args)]
pub(crate) struct Options {
    #[arg(long, default_value_t = 600)]
    seconds: u64,
    /// Use untagged keys in this database, at the standalone port.
    #[arg(long)]
    database: Option<u8>,
    /// Further keys in that database, which a SCAN has to find.
    #[arg(long, default_value_t = 1_000_000)]
    other_keys: usize,
    /// Number of partitions. An unoptimized program needs few, such as 64.
    #[arg(long, default_value_t = PARTITIONS)]
    partitions: u16,
    /// Longest pause of a client between two operations, in milliseconds.
    #[arg(long, default_value_t = 20)]
    pause: u64,
    /// Set a fixed [timing] that a busy machine can keep: a node is down after 450 ms.
    #[arg(long)]
    patient: bool,
}

/// Runs rounds until the time is over, or an invariant is broken.
pub(crate) fn run(options: &Options, seed: u64) -> Row {
    let &Options { seconds, database, partitions, pause, patient, .. } = options;
    let other_keys = if database.is_some() { options.other_keys } else { 0 };
    let keys =
        database.map_or_else(|| "tagged keys".to_owned(), |it| format!("database {it}, {other_keys} other keys"));
    let done = format!("transfers, counters and locks under overlapping faults for {seconds} s, {keys}, seed {seed}");
    let mut row = Row::new("transactions", done, "sums stay, all counts once, no write after a lock's end");
    let cluster = Cluster::prepare(NODES as u16, |config| {
        config.timing = if patient { config.timing } else { TimingConfig::default() };
        config.cluster.partitions = partitions;
        add_redis(config);
        add_redis_standalone(config);
    });
    let (bank, mut drill, mut rng) = (Bank::new(&cluster, database), Drill::start(cluster, seed), Rng::new(seed));
    let (mut redis, value) = (bank.client(0), "v".repeat(BALLAST.1));
    for nth in 0..BALLAST.0 {
        let key = bank.key(CALLED_BACK, &format!("ballast:{nth}"));
        until("a value is stored", || redis.ask(&["SET", &key, &value]).ok());
    }
    let clients = Clients::start(&bank, other_keys, Duration::from_millis(pause), &mut rng);
    let (end, mut rounds, mut called_back) = (Instant::now() + Duration::from_secs(seconds), 0, 0);
    while Instant::now() < end && bank.breaches().is_empty() {
        thread::sleep(rng.duration(Duration::from_secs(1)));
        let what = if rounds % CALL_BACK_EVERY == 0 {
            let (what, is_as_planned) = call_back(&mut drill, &bank);
            called_back += usize::from(is_as_planned);
            what
        } else {
            drill.overlap(&mut rng)
        };
        rounds += 1;
        drill.cluster.wait_until_whole();
        check_all(&bank);
        let left = end.saturating_duration_since(Instant::now()).as_secs();
        say(&format!("{what}; {} writes; {left} s left", bank.totals().0));
    }
    drop(clients);
    check_all(&bank);
    row.notes.push(format!("{rounds} rounds, in {called_back} a primary was called back"));
    enter(&mut row, &drill, &bank);
    row.require(called_back > 0, Verdict::Missed, || "no primary was called back".to_owned());
    row
}

/// Compares the store with the journal of a bank whose clients have ended, and adds the results to the row.
pub(crate) fn enter(row: &mut Row, drill: &Drill, bank: &Bank) {
    let (unknown, executed) = bank.reconcile(&mut bank.client(0));
    let (writes, audits) = bank.totals();
    (row.acknowledged, row.reads) = (row.acknowledged + writes, row.reads + audits);
    row.leader_changes = drill.cluster.leaders_told().len().saturating_sub(1);
    row.declared_down =
        drill.cluster.texts("err").iter().map(|log| log.matches("proposing that it is down").count()).sum();
    row.notes
        .push(format!("{}; of {unknown} transfers with an unknown outcome, {executed} were executed", bank.summary()));
    row.notes.extend(drill.describe(&bank.incidents()));
    bank.breaches().into_iter().take(BREACHES_SHOWN).for_each(|breach| row.require(false, Verdict::Broken, || breach));
    for error in bank.other_errors() {
        row.require(false, Verdict::Missed, || format!("an unexpected error: {error}"));
    }
}

/// A copy becomes primary again after the cluster has gone on without its last writes:
///
/// 1. The primary is cut off, with a transfer and a write under the lock that it can't commit.
/// 2. Its backup takes over. That acknowledges a transfer from the same account, and the lock's next owner reads.
/// 3. The backup is killed before the third node has a complete copy.
/// 4. The cut ends, and the backup starts again, empty. So the first primary is called back.
///
/// Returns what happened, and whether every step came in time.
fn call_back(drill: &mut Drill, bank: &Bank) -> (String, bool) {
    let (first, second) = until("the partition has its primary and one backup", || {
        let location = drill.locate(bank, CALLED_BACK, 0).filter(|at| at.primary.as_ref() == at.owners.first())?;
        let is_settled = location.in_sync.len() == 2 && location.owners.iter().all(|id| location.in_sync.contains(id));
        drill.node(location.owners.first()?).zip(drill.node(location.owners.get(1)?)).filter(|_| is_settled)
    });
    let third = (0..NODES).find(|node| ![first, second].contains(node)).expect("there are three nodes");
    let [mut at_first, mut also_at_first, mut at_second] = [first, first, second].map(|node| bank.client(node));
    let transfer = |to, amount| [(Method::Eval, Transfer { from: 0, to, amount })];
    until("the primary answers", || bank.audit(&mut also_at_first, Audit::MultiWithWrite, CALLED_BACK).ok());
    let owner = until("the lock is taken", || bank.lock(&mut at_first, CALLED_BACK).ok().flatten());
    let cut_at = Instant::now();
    let (killed_at, is_uncommitted) = thread::scope(|scope| {
        // With its heartbeats the primary keeps its lease, which it needs to order the writes.
        drill.relays.cut(&around(first, NODES, Cut::STREAM));
        let open = [
            scope.spawn(|| bank.write_if_owner(&mut at_first, Atomicity::Script, &owner)),
            scope.spawn(|| bank.transfer(&mut also_at_first, CALLED_BACK, &transfer(1, 10))),
        ];
        thread::sleep(ORDERED_WITHIN);
        drill.relays.cut(&around(first, NODES, Cut::BOTH));
        drill.relays.set_weather(Weather { delay_min: FILLING_DELAY, ..Weather::default() });
        until("the successor transfers", || bank.transfer(&mut at_second, CALLED_BACK, &transfer(2, 1)).ok());
        until("the next owner reads", || bank.lock(&mut at_second, CALLED_BACK).ok().flatten());
        let killed_at = Instant::now();
        drill.cluster.kill(&[second]);
        let answers = open.map(|client| client.join().expect("a client works"));
        (killed_at, answers.iter().all(|answer| answer.as_ref().is_err_and(|failure| !failure.is_definite())))
    });
    let in_sync = until("the third node answers", || drill.locate(bank, CALLED_BACK, third)).in_sync;
    let is_unfilled = !in_sync.contains(&drill.cluster.config.nodes[third].id);
    drill.relays.set_weather(Weather::default());
    drill.relays.heal();
    drill.cluster.spawn(second);
    drill.note_outage(first, cut_at..Instant::now());
    drill.note_outage(second, killed_at..Instant::now());
    let [first, second, third] = [first, second, third].map(|node| format!("n{}", node + 1));
    let outcome = match (is_uncommitted, is_unfilled) {
        (true, true) => format!("{first} called back"),
        (false, _) => "but the writes were not left open".to_owned(),
        (true, false) => format!("but {third} was filled before"),
    };
    (format!("{first} cut off in a transfer, its successor {second} dead, {outcome}"), is_uncommitted && is_unfilled)
}

/// Audits all tags, and reads under the lock that no client uses. So every partition has to take writes again.
fn check_all(bank: &Bank) {
    let mut redis = bank.client(0);
    for tag in TAGS.into_iter().chain([CALLED_BACK]) {
        until(&format!("the accounts of {tag} are read"), || bank.audit(&mut redis, Audit::MultiWithWrite, tag).ok());
    }
    until("the lock is taken", || bank.lock(&mut redis, CALLED_BACK).ok().flatten());
}
