//! Clients that wait through long outages, and requests whose connections between nodes break.

use std::time::Duration;

use jumpgate_core::node::Submitted;
use jumpgate_requests::lane::{Client, Lane, OpenRuns, Patience, Place, Queued};
use jumpgate_sim::{Outcome, Scenario, command};
use jumpgate_types::api::Error;
use jumpgate_types::base::rule::{Rule, with_broken};
use jumpgate_types::redis::{Access, Protocol, Reply, Step};

use crate::runs::{key, primary};
use crate::support::formed;

fn with_outage(seed: u64) -> Outcome {
    Scenario { has_outage: true, ..Scenario::of(3 + seed as usize % 3) }.run(seed)
}

#[test]
fn one_seed_with_an_outage_goes_well() {
    assert_eq!(with_outage(0).complaints, [""; 0]);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn no_command_is_executed_twice_in_outages_of_up_to_90_seconds() {
    let outcomes: Vec<Outcome> = (0..16).map(with_outage).collect();
    outcomes.iter().zip(0..).for_each(|(outcome, seed)| assert_eq!(outcome.complaints, [""; 0], "seed {seed}"));
    assert!(outcomes.iter().any(|outcome| outcome.counts.contains_key("write answered after a long wait")));
}

/// What a patient client gets for `INCR a`, if the first answer is lost, and all further attempts for 20 s.
fn reply_after_an_outage() -> Option<Reply> {
    let mut world = formed(3, 1);
    let (mut lane, mut numbering) = (Lane::new(key()), OpenRuns::new(world.now.0));
    lane.push(Queued { step: Step::Call(command("INCR a")), is_read: false, is_unproven: false });
    let patience = Patience { until: world.now + Duration::from_secs(40), place: Place::default() };
    let client = Client { access: &Access::ALL, protocol: Protocol::Resp2, patience: Some(patience), is_there: true };
    let (healed_at, mut is_first) = (world.now + Duration::from_secs(20), true);
    while let Some(request) = lane.poll_request(world.now, client, &mut numbering) {
        let (arrives, is_healed) = (std::mem::take(&mut is_first), world.now >= healed_at);
        let answer = if arrives || is_healed { world.ask(primary(&world), request) } else { None };
        let answer = answer.filter(|_| is_healed).unwrap_or_else(|| Err(Error::OutcomeUnknown("no answer".to_owned())));
        world.run(Duration::from_millis(100));
        let pause = lane.on_answer(world.now, answer, &mut numbering);
        world.run(pause);
    }
    lane.replies().iter().next().cloned()
}

#[test]
fn copies_remember_the_replies_of_patient_clients() {
    assert_eq!(reply_after_an_outage(), Some(Reply::Number(1)));
    assert_ne!(with_broken(Rule::OF_PATIENCE[0], reply_after_an_outage), Some(Reply::Number(1)));
}

#[test]
fn a_request_whose_connection_breaks_does_not_wait_for_its_deadline() {
    let (key, mut world) = (key(), formed(3, 1));
    let (primary, backups) = world.copies_of(&key).expect("it has a primary");
    let request = world.run_of(&key, "INCR a");
    let Some((shard, Submitted::Later(id))) = world.submit(backups[0], request) else { panic!("it is forwarded") };
    world.reset_connections(primary);
    world.run(Duration::from_millis(10));
    let answer = world.take_answer(backups[0], shard, id);
    assert!(matches!(answer, Some(Err(Error::OutcomeUnknown(_)))), "its gateway can repeat it now: {answer:?}");
}
