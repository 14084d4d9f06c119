//! Breaks the rules of the protocol one by one, and prints how many seeds the simulator needs to notice, and by which
//! check.
//!
//! `cargo run --release -p jumpgate-sim --example mutants -- [SEEDS] [RULE]... [--threads N] [--journals]`
//!
//! `--journals` takes the rules of journals instead, and cuts the power.

use std::process::ExitCode;
use std::sync::Mutex;

use jumpgate_sim::{PowerCuts, Scenario};
use jumpgate_types::base::rule::{Rule, with_broken};

const SIZES: [usize; 4] = [3, 4, 5, 7];
/// After so many seeds it names the rules that are left.
const PROGRESS_EVERY: u64 = 250;

/// A part of a complaint, and the check that it comes from. The first match counts.
const CHECKS: [(&str, &str); 66] = [
    ("journal: ", "what a start from journals has"),
    ("Collections:", "heads and rows fit together"),
    ("a caching client at", "Redis: no cache keeps an old value"),
    ("subscribers at", "Redis: subscribers get the committed messages"),
    ("is committed twice", "Redis: a run is committed once"),
    ("told otherwise", "Redis: a run that has ended changes nothing"),
    ("but the model", "Redis: tables agree with the model"),
    ("in the model", "Redis: committed runs agree with the model"),
    ("no committed state explains", "Redis: replies show committed states"),
    ("doesn't get the first answer", "Redis: a repeat gets the first answer"),
    ("a script has killed", "Redis: a script kills one node at most"),
    ("Redis:", "Redis: another check"),
    ("under one hold", "bounded work under a lock"),
    ("Demotion:", "probe: a node that was away for long gets its vote back"),
    ("Viewers:", "probe: returning viewers see everything"),
    ("Recover:", "probe: survivors continue by force"),
    ("OutdatedBackup:", "probe: an expelled backup returns no old value"),
    ("UnreachableCopies:", "probe: copies aren't replaced without pause"),
    ("was told to stop, and", "probe: a planned stop needs no failover"),
    ("Upgrade:", "probe: an upgrade is finished"),
    ("is elected in term", "no lease outlasts an election"),
    ("both lead in term", "one leader a term"),
    ("voted for", "one vote a term"),
    ("without the votes of a quorum", "elections take a quorum"),
    ("which no quorum of", "commits take a quorum"),
    ("by counting its copies", "leaders commit by their own term"),
    ("which no leader has committed", "only leaders commit"),
    ("and lacks", "leaders have what is committed"),
    ("was committed there", "one entry an index"),
    ("another entry at", "log matching"),
    ("changed its log", "leaders only append"),
    ("changes the members", "one change at a time, after an own entry"),
    ("went back from", "nothing goes back"),
    ("another state at", "one state an index"),
    ("second cluster", "one cluster"),
    ("belongs to a cluster, but no leader", "one cluster"),
    ("answers reads of", "one reader a partition"),
    ("is committed through", "everything committed is in every in-sync member"),
    ("is lost, and fewer", "nothing is lost"),
    ("was applied", "one history a partition"),
    ("which is in sync, is in epoch", "no service before the epoch's start"),
    ("a datagram that was", "invalid messages have no effect"),
    ("damaged frame", "damaged messages are refused"),
    ("half a transfer", "transfers keep their sum"),
    ("the journal", "transfers are done once"),
    ("after its lock had another owner", "writes that depend on a lock"),
    ("no order of its", "linearizability"),
    ("was acknowledged with", "copies of an acknowledged write"),
    ("unseated", "probe: a lost follower disturbs no other node"),
    ("no other node leads within", "probe: a leader that can't lead is replaced"),
    ("still takes itself for the leader", "probe: a leader that can't lead steps down"),
    ("still holds copies", "probe: a drained node holds nothing"),
    ("and it was healthy", "probe: a leader that can't lead declares no other node down"),
    ("copies differ", "equal copies in the end"),
    ("did not form", "progress: the cluster forms"),
    ("not whole again", "progress: the cluster heals"),
    ("in peace", "progress: every partition is used"),
    ("can't be read through", "progress: every key is read"),
    ("answers a request that no client", "one answer a request"),
    ("too late, which has waited", "answers come in time"),
    ("known", "versions that clients saw"),
    ("took effect", "versions that clients saw"),
    ("key-", "versions that clients saw"),
    ("finds its copy of", "no undamaged copy is found damaged"),
    ("was not repaired within", "probe: a damaged copy is repaired"),
    ("panic", "an assertion in the code"),
];

struct Death {
    seed: u64,
    nodes: usize,
    words: String,
}

/// Prints the description at the top of this file.
fn help() -> ExitCode {
    let description = include_str!("mutants.rs").lines().map_while(|line| line.strip_prefix("//!"));
    description.for_each(|line| println!("{}", line.trim_start()));
    ExitCode::SUCCESS
}

fn main() -> ExitCode {
    if std::env::args().any(|word| word == "--help") {
        return help();
    }
    let (mut most, mut only, mut threads, mut rules) = (10_000, Vec::new(), 1, Rule::ALL.to_vec());
    let mut words = std::env::args().skip(1);
    while let Some(word) = words.next() {
        match (word.as_str(), word.parse::<u64>()) {
            ("--threads", _) => threads = words.next().and_then(|word| word.parse().ok()).unwrap_or(1),
            ("--journals", _) => {
                rules = Rule::OF_JOURNALS.map(|rule| (rule, "journal")).to_vec();
                // Chance seldom times two cuts as this rule needs them. A story in `overlaps/tests.rs` breaks it.
                rules.retain(|(rule, _)| *rule != Rule::EarlierLossesCount);
            }
            (_, Ok(number)) => most = number,
            (_, Err(_)) => only.push(word),
        }
    }
    std::panic::set_hook(Box::new(|_| {}));
    if let Some(unknown) = only.iter().find(|name| rules.iter().all(|(rule, _)| **name != format!("{rule:?}"))) {
        eprintln!("there is no rule {unknown}");
        return ExitCode::from(2);
    }
    let chosen: Vec<_> =
        rules.into_iter().filter(|(rule, _)| only.is_empty() || only.contains(&format!("{rule:?}"))).collect();
    let deaths = hunt(&chosen.iter().map(|(rule, _)| *rule).collect::<Vec<_>>(), most, threads);
    let mut table = String::from("| rule | broken | noticed by | seeds |\n|---|---|---|---|\n");
    for ((rule, heading), death) in chosen.iter().zip(&deaths) {
        let (check, seeds) = match death {
            Some(death) => (check(&death.words), (death.seed + 1).to_string()),
            None => ("**nothing**", format!("more than {most}")),
        };
        table += &format!("| {heading} | {} | {check} | {seeds} |\n", rule.breach());
    }
    print!("\n{table}");
    if deaths.iter().all(Option::is_some) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// For each rule, the first seed in which the simulator finds an error. All rules get a seed before any gets the next, so one
/// that survives holds up no other.
fn hunt(rules: &[Rule], most: u64, threads: u64) -> Vec<Option<Death>> {
    let deaths = Mutex::new(rules.iter().map(|_| None).collect::<Vec<Option<Death>>>());
    let known = || deaths.lock().expect("no thread panics with it");
    let trials = Mutex::new((0..most).flat_map(|seed| (0..rules.len()).map(move |nth| (seed, nth))));
    let next = || trials.lock().expect("no thread panics with it").next();
    let work = || {
        while let Some((seed, nth)) = next() {
            let is_open = |death: &Option<Death>| death.as_ref().is_none_or(|death| seed < death.seed);
            if nth == 0 && seed > 0 && seed % PROGRESS_EVERY == 0 {
                let left: Vec<_> = rules.iter().zip(&*known()).filter(|it| is_open(it.1)).map(|it| it.0).collect();
                if !left.is_empty() {
                    eprintln!("not noticed in {seed} seeds: {left:?}");
                }
            }
            if !is_open(&known()[nth]) {
                continue;
            }
            if let Some(death) = run(rules[nth], seed)
                && let place = &mut known()[nth]
                && is_open(place)
            {
                println!("{:?}: seed {seed}, {} nodes: {}", rules[nth], death.nodes, death.words);
                *place = Some(death);
            }
        }
    };
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    deaths.into_inner().expect("no thread panicked with it")
}

/// Runs one seed with `rule` broken.
fn run(rule: Rule, seed: u64) -> Option<Death> {
    let nodes = SIZES[seed as usize % SIZES.len()];
    // Some rules only prevent losses that a single death may cause, and others forgive those.
    let mut scenario = Scenario { is_strict: true, ..Scenario::of(nodes) };
    scenario.world.journals = Rule::OF_JOURNALS.contains(&rule);
    let outcome = with_broken(rule, || match scenario.world.journals && !seed.is_multiple_of(3) {
        true => PowerCuts::of(nodes).run(seed),
        false => scenario.run(seed),
    });
    let words = outcome.complaints.first()?.chars().take(200).collect();
    Some(Death { seed, nodes, words })
}

fn check(words: &str) -> &'static str {
    CHECKS.iter().find(|(part, _)| words.contains(part)).map_or("another check", |(_, check)| check)
}
