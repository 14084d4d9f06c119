//! Clients that wait through long outages, and requests whose connections between nodes break.

use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_sim::{Outcome, Scenario};
use jumpgate_types::api::{Database, Error, Key, KeySpace};
use jumpgate_types::base::rule::{Rule, with_broken};

use crate::support::formed;

fn with_outage(seed: u64) -> Outcome {
    Scenario { has_outage: true, ..Scenario::of(3 + seed as usize % 3) }.run(seed)
}

#[test]
fn no_command_is_executed_twice_in_outages_of_up_to_90_seconds() {
    let outcomes: Vec<Outcome> = (0..16).map(with_outage).collect();
    outcomes.iter().zip(0..).for_each(|(outcome, seed)| assert_eq!(outcome.complaints, [""; 0], "seed {seed}"));
    assert!(outcomes.iter().any(|outcome| outcome.counts.contains_key("write answered after a long wait")));
}

#[test]
fn copies_that_forget_the_replies_of_patient_clients_are_noticed() {
    for rule in Rule::OF_PATIENCE {
        let is_noticed = (0..200).any(|half| !with_broken(rule, || with_outage(2 * half)).complaints.is_empty());
        assert!(is_noticed, "{rule:?} is broken, and all goes well");
    }
}

#[test]
fn a_request_whose_connection_breaks_does_not_wait_for_its_deadline() {
    let key = Key::in_space(KeySpace::Database(Database::default()), b"a").expect("a key");
    let mut world = formed(3, 1);
    let (primary, backups) = world.copies_of(&key).expect("it has a primary");
    let request = world.run_of(&key, "INCR a");
    let Some((shard, Submitted::Later(id))) = world.submit(backups[0], request) else { panic!("it is forwarded") };
    world.reset_connections(primary);
    world.run(Duration::from_millis(10));
    let answer = world.take_answer(backups[0], shard, id);
    assert!(matches!(answer, Some(Err(Error::OutcomeUnknown(_)))), "its gateway can repeat it now: {answer:?}");
}
