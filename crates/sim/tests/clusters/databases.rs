//! The numbered databases and binary keys in whole clusters: levels, batches, long keys and kept files.

use std::time::Duration;

use jumpgate_sim::{World, WorldOptions, is_whole, misplaced};
use jumpgate_types::api::{
    AdminAction, AdminRequest, BatchPart, Change, Consistency, Database, Error, Key, KeySpace, Operation, Precondition,
    PutMode, Request, Response,
};
use jumpgate_types::base::{Blob, Level, Slot, limits};

const PATIENCE: Duration = Duration::from_secs(20);

fn formed(options: WorldOptions) -> World {
    let mut world = World::new(options, 5);
    settle(&mut world);
    world
}

fn settle(world: &mut World) {
    let is_settled = world.run_until(PATIENCE, |world| is_whole(world) && misplaced(world) == 0);
    assert!(is_settled && !world.is_broken(), "{:?}", world.complaints());
}

fn database(number: u8) -> Database {
    Database::new(number).expect("a database")
}

fn key(number: u8, name: &[u8]) -> Key {
    Key::in_space(KeySpace::Database(database(number)), name).expect("a key")
}

fn binary(bytes: usize) -> Key {
    Key::in_space(KeySpace::Main, &vec![0xAC; bytes]).expect("a key")
}

fn ask(world: &mut World, operation: Operation) -> Result<Response, Error> {
    world.ask(Slot(0), Request::new(operation, 5000)).expect("it runs")
}

fn put(key: &Key) -> Operation {
    let (value, mode, precondition) = (Blob::from_static(b"v"), PutMode::Upsert, Precondition::NONE);
    Operation::Put { key: key.clone(), value, content_type: None, ttl_ms: None, mode, precondition }
}

fn get(key: &Key) -> Operation {
    Operation::Get { key: key.clone(), consistency: Consistency::Linearizable }
}

fn flush(number: u8) -> Operation {
    Operation::Delete { key: Key::all_of(database(number)), precondition: Precondition::NONE }
}

fn batch(keys: &[Key]) -> Operation {
    let change = Some(Change::AddWhole(1));
    let part = |key: &Key| BatchPart { key: key.clone(), change: change.clone(), precondition: Precondition::NONE };
    Operation::Batch(keys.iter().map(part).collect())
}

fn is_refused(world: &mut World, operation: Operation, why: &str) -> bool {
    matches!(ask(world, operation), Err(Error::BadRequest(detail)) if detail.contains(why))
}

#[test]
fn a_cluster_that_an_earlier_release_founded_gets_databases_with_its_upgrade() {
    for earlier in [Level::FIRST, Level::SECOND] {
        let mut world = formed(WorldOptions { releases: vec![earlier; 3], ..WorldOptions::default() });
        for slot in (0..3).map(Slot) {
            world.kill(slot);
            world.install(slot, Level::NEWEST);
            world.start(slot);
            settle(&mut world);
        }
        let operations = || {
            let in_databases = (0..3).flat_map(|number| {
                let keys = [key(number, b"a"), key(number, b"b")];
                [put(&keys[0]), get(&keys[0]), flush(number), batch(&keys)]
            });
            in_databases.chain([put(&binary(1)), get(&binary(1))])
        };
        assert!(operations().all(|it| is_refused(&mut world, it, "upgrade --finish")), "at level {earlier}");
        let request = AdminRequest { action: AdminAction::FinishUpgrade, dry_run: false };
        let leader = world.leader().expect("there is a leader");
        world.request(leader, &request, PATIENCE).expect("an answer").expect("all nodes know the level");
        world.run(Duration::from_secs(1));
        operations().for_each(|it| _ = ask(&mut world, it).expect("the cluster has databases"));
        assert!(is_refused(&mut world, batch(&[key(0, b"a"), key(1, b"a")]), "of one database"));
        assert!(!world.is_broken(), "{:?}", world.complaints());
    }
}

#[test]
fn the_key_of_a_whole_database_takes_no_value() {
    let mut world = formed(WorldOptions::default());
    let all = Key::all_of(database(0));
    for operation in [put(&all), put(&Key::of_reply(1, 2)), batch(&[key(0, b"a"), all])] {
        assert!(is_refused(&mut world, operation, "internal"));
    }
}

#[test]
fn the_longest_keys_and_a_flush_outlast_new_copies_and_a_stop_of_all_nodes() {
    let mut world = formed(WorldOptions { keeps: true, ..WorldOptions::default() });
    let long = |nth: u8| key(nth % 2, &[vec![0xFF; limits::DATABASE_KEY_BYTES_MAX - 1], vec![nth]].concat());
    let script = Key::in_space(KeySpace::Database(Database::SCRIPTS), b"sha").expect("a key");
    let keys: Vec<Key> = (0..20).map(long).chain([key(0, b""), binary(limits::KEY_BYTES_MAX), script]).collect();
    keys.iter().for_each(|key| _ = ask(&mut world, put(key)).expect("it is short enough"));
    ask(&mut world, flush(1)).expect("it is done");
    for slot in (0..3).map(Slot) {
        world.kill(slot);
        world.start(slot);
        settle(&mut world);
    }
    world.stop_all(Duration::ZERO);
    (0..3).for_each(|slot| world.start(Slot(slot)));
    settle(&mut world);
    for (nth, key) in keys.iter().enumerate() {
        let is_there = matches!(ask(&mut world, get(key)), Ok(Response::Value(_)));
        assert_eq!(is_there, key.space() != KeySpace::Database(database(1)), "key {nth}");
    }
}
