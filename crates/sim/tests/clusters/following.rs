//! A database that follows a Redis gets each command once, and keeps its keys until the source deletes them.

use std::time::Duration;

use jumpgate_commands::follow::{Batch, step_in};
use jumpgate_requests::follower::Follower;
use jumpgate_sim::{World, command};
use jumpgate_types::api::Database;
use jumpgate_types::api::follow::BatchAnswer;
use jumpgate_types::base::Rng;
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::codec;
use jumpgate_types::redis::Reply;

use crate::expiring_fields::fail_over;
use crate::runs::{pipeline, steps};
use crate::support::formed;

const DATABASE: Database = Database::FIRST;

/// Each sending is a new request, as after a broken connection.
fn send(world: &mut World, batch: &Batch) -> BatchAnswer {
    world.run(Duration::from_millis(1));
    match steps(world, [step_in(&batch.to_body()).expect("it is a batch")]).remove(0) {
        Reply::Text(answer) => codec::decode(&answer).expect("it is an answer"),
        other => panic!("{other:?}"),
    }
}

fn ask(world: &mut World, line: &str) -> Reply {
    world.run(Duration::from_millis(1));
    pipeline(world, [command(line)]).remove(0)
}

/// A new process, which goes on where the database's mark says. Each command of its stream has one byte.
fn resumed(world: &mut World, id: u64) -> Follower {
    let mut follower = Follower::new("source".to_owned(), id, None);
    match send(world, &Batch::default()) {
        BatchAnswer::OtherMark(mark) => follower.on_mark(DATABASE, mark),
        _ => {
            let claim = follower.claim(DATABASE);
            send(world, &claim);
            follower.on_mark(DATABASE, claim.next);
        }
    }
    follower.begin_at(Some("stream".to_owned()), follower.places().map_or(0, |(first, _)| first.offset), 0);
    follower
}

fn batch_of(follower: &mut Follower, lines: &[&str]) -> Batch {
    lines.iter().for_each(|line| _ = follower.take(line.split(' ').collect(), 1).expect("it can be applied"));
    follower.round(true).remove(0).1
}

/// Whether 60 increments add up, although batches are repeated, late and split, and followers and primaries die.
fn applies_each_once(seed: u64) -> bool {
    let (mut world, mut rng, mut sent) = (formed(3, seed), Rng::new(seed), Vec::new());
    let mut follower = resumed(&mut world, 0);
    for id in 1..200 {
        let left = 60 - follower.offset() as usize;
        if left == 0 {
            let is_sound = ask(&mut world, "GET n") == Reply::fixed("60");
            return is_sound && world.complaints().is_empty();
        }
        let batch = batch_of(&mut follower, &["INCR n"; 2][..left.min(2)]);
        sent.push(batch.clone());
        match rng.below(12) {
            0 => fail_over(&mut world, |world| _ = send(world, &batch)),
            1..4 => _ = send(&mut world, &sent[rng.below(sent.len() as u64) as usize]),
            // The process dies with a batch on its way.
            4 => {
                follower = resumed(&mut world, id);
                continue;
            }
            // The whole arrives after its first part, and the other part later, if at all.
            5 => {
                let parts = follower.split(&batch).unwrap_or_default();
                parts.iter().take(1).for_each(|first| _ = send(&mut world, first));
                sent.extend(parts);
            }
            _ => {}
        }
        match send(&mut world, &batch) {
            BatchAnswer::Applied { .. } => follower.on_mark(DATABASE, batch.next),
            _ => follower = resumed(&mut world, id),
        }
    }
    false
}

#[test]
fn late_and_repeated_batches_change_nothing() {
    assert!((0..4).all(applies_each_once));
    assert!(!with_broken(Rule::BatchesCheckTheirMarks, || (0..4).all(applies_each_once)));
}

/// Whether a key and a field outlast their ends while the source's commands that save them are on their way.
fn waits_for_the_source() -> bool {
    let mut world = formed(3, 1);
    let mut follower = resumed(&mut world, 0);
    let brief = ["SET a 1 PX 50", "SET b 1 PX 50", "HSETEX h PX 50 FIELDS 1 f v"];
    for lines in [&brief[..], &["PERSIST a", "HPERSIST h FIELDS 1 f"]] {
        let batch = batch_of(&mut follower, lines);
        send(&mut world, &batch);
        follower.on_mark(DATABASE, batch.next);
        fail_over(&mut world, |world| world.run(Duration::from_secs(1)));
    }
    let is_refused = matches!(ask(&mut world, "SET c 1"), Reply::Error(it) if it.to_string().starts_with("READONLY"));
    send(&mut world, &Batch { next: None, ..follower.sign_of_life(DATABASE) });
    world.run(Duration::from_secs(1));
    let found = ["GET a", "HGET h f", "DBSIZE"].map(|line| ask(&mut world, line));
    is_refused && found == [Reply::fixed("1"), Reply::fixed("v"), Reply::Number(2)]
}

#[test]
fn keys_expire_only_after_the_following_has_ended() {
    assert!(waits_for_the_source());
    assert!(!with_broken(Rule::FollowedKeysStay, waits_for_the_source));
}
