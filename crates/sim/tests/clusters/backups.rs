//! A backup's snapshots are each of one moment under every operation and fault, and each rule for that is needed.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_backup::snapshot::{self, Answer, Cursor, Progress};
use jumpgate_sim::{Outcome, Scenario, World, WorldOptions, is_whole};
use jumpgate_types::api::{Key, Operation, Request, Response};
use jumpgate_types::base::Slot;
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::codec;
use jumpgate_types::redis::Attempt;

use crate::killing_seeds::killing_seed;

fn back_up(seed: u64) -> Outcome {
    let mut scenario = Scenario { has_job_queue: seed % 4 == 3, ..Scenario::of(3 + seed as usize % 3) };
    scenario.world.backups = true;
    scenario.run(seed)
}

#[test]
fn one_seed_with_backups_goes_well() {
    assert_eq!(back_up(0).complaints, [""; 0]);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn snapshots_are_of_one_moment_and_restore_what_clients_had() {
    let outcomes: Vec<Outcome> = (0..24).map(back_up).collect();
    outcomes.iter().zip(0..).for_each(|(outcome, seed)| assert_eq!(outcome.complaints, [""; 0], "seed {seed}"));
    for what in ["changing snapshot", "snapshot compared with a copy", "snapshot begun again at another primary"] {
        assert!(outcomes.iter().any(|outcome| outcome.counts.contains_key(what)), "no seed has had this: {what}");
    }
}

#[test]
fn the_rules_of_snapshots_are_noticed_when_broken() {
    for rule in Rule::OF_BACKUPS.into_iter().filter(|rule| *rule != Rule::RingsAwaitBackupSnapshots) {
        killing_seed(rule, 100, |seed| !back_up(seed).complaints.is_empty());
    }
}

fn part_after(world: &mut World, key: &Key, cursor: Option<&Cursor>) -> Progress {
    let run = Arc::new(snapshot::run(key.clone(), cursor));
    let answer = world.ask(Slot(0), Request::new(Operation::Run(Attempt::Read, run), 1000));
    let Some(Ok(Response::Run(replies))) = answer else { panic!("{answer:?}") };
    codec::decode::<Answer>(snapshot::answer_in(&replies).expect("a primary answers")).expect("it is sound").progress
}

/// Whether a snapshot is overrun if its partition gets so many writes, after its reader has paused for so long.
fn is_overrun(pause: Duration, writes: usize) -> bool {
    let mut world = World::new(WorldOptions { has_tiny_steps: true, ..WorldOptions::default() }, 1);
    assert!(world.run_until(Duration::from_secs(5), is_whole));
    let key: Key = "{a}".parse().expect("a key");
    let write = |world: &mut World, count: usize| {
        let pairs: String = (0..count).map(|nth| format!(" {{a}}{nth} 1")).collect();
        let request = world.run_of(&key, &format!("MSET{pairs}"));
        assert!(matches!(world.ask(Slot(0), request), Some(Ok(_))));
    };
    write(&mut world, 3);
    let Progress::More(_, cursor) = part_after(&mut world, &key, None) else { panic!("one part has one key") };
    world.run(pause);
    (0..writes / 100).for_each(|_| write(&mut world, 100));
    part_after(&mut world, &key, Some(&cursor)) == Progress::Overrun
}

#[test]
fn a_primary_keeps_changes_for_a_backup_but_not_many_and_not_for_long() {
    let second = Duration::from_secs(1);
    assert!(!is_overrun(second, 800));
    assert!(with_broken(Rule::RingsAwaitBackupSnapshots, || is_overrun(second, 800)));
    assert!(is_overrun(second, 1200), "the limit of the rings holds");
    assert!(is_overrun(10 * second, 800), "a reader that has gone costs no memory");
}

#[test]
fn a_snapshot_ends_although_more_than_a_part_changes_between_all_of_its_requests() {
    let mut world = World::new(WorldOptions { has_tiny_steps: true, ..WorldOptions::default() }, 1);
    assert!(world.run_until(Duration::from_secs(5), is_whole));
    let key: Key = "{a}".parse().expect("a key");
    let hot: String = (0..3).map(|nth| format!(" {{a}}{nth} {}", "v".repeat(snapshot::PART_BYTES * 2 / 3))).collect();
    let mut cursor = None;
    for _ in 0..10 {
        let request = world.run_of(&key, &format!("MSET{hot} {{a}}x 1 {{a}}y 1"));
        assert!(matches!(world.ask(Slot(0), request), Some(Ok(_))));
        match part_after(&mut world, &key, cursor.as_ref()) {
            Progress::More(_, next) => cursor = Some(next),
            progress => return assert!(matches!(progress, Progress::Whole(..))),
        }
    }
    panic!("it stays at {cursor:?}");
}
