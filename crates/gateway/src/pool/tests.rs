//! Charges that wait for each other. `decision` has the table of single decisions.

use futures_util::future::join_all;
use jumpgate_types::base::Rng;
use tokio::time::sleep;

use super::*;

const MIB: usize = 1 << 20;
const FIXED: usize = 40 * MIB;
/// The clients below give up a charge after this time, and begin again.
const PATIENCE: Duration = Duration::from_secs(10);

fn between(rng: &mut Rng, least: usize, most: usize) -> usize {
    least + rng.below((most - least) as u64) as usize
}

async fn work(rng: &mut Rng, millis_max: u64) {
    sleep(Duration::from_millis(1 + rng.below(millis_max))).await;
}

/// A command that arrives in two steps.
async fn upload(pool: &Arc<Pool>, rng: &mut Rng) {
    let bytes = between(rng, MIB, 10 * MIB);
    loop {
        let mut charge = pool.charge(Purpose::Request);
        if charge.resize_by(bytes / 2, Instant::now() + PATIENCE).await.is_ok() {
            work(rng, 200).await;
            if charge.resize_by(bytes, Instant::now() + PATIENCE).await.is_ok() {
                return work(rng, 200).await;
            }
        }
    }
}

/// A blocked client that waits for the room for its reply, and then for the answer.
async fn blocked_client(pool: &Arc<Pool>, rng: &mut Rng) {
    let (bytes, mut charge) = (between(rng, MIB, 10 * MIB), pool.charge(Purpose::Unread));
    while charge.resize(bytes).is_err() {
        let _claim = charge.claim(bytes);
        sleep(PAUSE).await;
    }
    let _awaited = pool.await_answer(bytes);
    work(rng, 20).await;
    drop(pool.reserve(Purpose::Answer, bytes).expect("an awaited answer has its room"));
    work(rng, 100).await;
}

/// A client that reads only when its whole pipeline has its replies.
async fn pipelining_client(pool: &Arc<Pool>, rng: &mut Rng) {
    let (mut charge, mut overdraft) = (pool.charge(Purpose::Unread), None);
    for bytes in (1..between(rng, 4, 16)).map(|replies| replies * MIB / 2) {
        // The half of a share is what `Outgoing` leaves to other replies.
        while !(pool.has_room(Purpose::Unread, bytes - charge.bytes() + 8 * MIB) && charge.resize(bytes).is_ok()) {
            overdraft = overdraft.or_else(|| pool.overdraft(Purpose::Unread));
            if overdraft.as_mut().is_some_and(|overdraft| overdraft.resize(bytes - charge.bytes()).is_ok()) {
                break;
            }
            sleep(PAUSE).await;
        }
        work(rng, 20).await;
    }
}

/// Requests that take whatever room is freed, and small ones that must never wait.
async fn flood(pool: &Arc<Pool>, rng: &mut Rng, has_large_requests: bool) {
    let mut requests = std::collections::VecDeque::new();
    loop {
        requests.pop_front();
        while has_large_requests && let Ok(charge) = pool.reserve(Purpose::Request, between(rng, MIB / 2, MIB)) {
            requests.push_back(charge);
        }
        assert!(pool.reserve(Purpose::Request, pool.small_bytes()).is_ok(), "a small request must wait");
        assert!(pool.used_bytes() <= 2 * FIXED, "{} bytes are charged", pool.used_bytes());
        work(rng, 15).await;
    }
}

/// Publishes limits as a node does whose memory is sometimes short.
async fn measure(pool: &Pool, rng: &mut Rng) {
    let plain = Limits::without_loan(FIXED);
    loop {
        let limits = [plain, plain.when_short(), Limits { large: 20 * MIB, overdraft: 20 * MIB, ..plain }];
        let limits = limits[between(rng, 0, limits.len())];
        for _ in 0..between(rng, 1, 100) {
            pool.set_limits(limits);
            sleep(Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn seeded_clients_all_finish_and_give_everything_back() {
    for seed in 0..40 {
        let (pool, mut rng) = (&Pool::new(FIXED), Rng::new(seed));
        // Only replies are promised their room in an endless flood.
        let is_flooded = seed % 2 == 0;
        let clients: Vec<_> = (0..24)
            .map(|nth| {
                let mut rng = Rng::new(seed * 100 + nth);
                async move {
                    work(&mut rng, 300).await;
                    match if is_flooded { 0 } else { rng.below(3) } {
                        0 => blocked_client(pool, &mut rng).await,
                        1 => upload(pool, &mut rng).await,
                        _ => pipelining_client(pool, &mut rng).await,
                    }
                }
            })
            .collect();
        let mut for_limits = Rng::new(!seed);
        tokio::select! {
            biased;
            () = flood(pool, &mut rng, is_flooded) => {}
            () = measure(pool, &mut for_limits) => {}
            _ = join_all(clients) => {}
            () = sleep(Duration::from_secs(60)) => panic!("a client of seed {seed} starves"),
        }
        assert_eq!((pool.used_bytes(), pool.usage().claimed, pool.usage().awaited), (0, 0, 0), "seed {seed}");
    }
}

#[test]
fn each_purpose_has_one_overdraft() {
    let pool = Pool::new(FIXED);
    let first = pool.overdraft(Purpose::Unread);
    assert!(first.is_some() && pool.overdraft(Purpose::Unread).is_none() && pool.overdraft(Purpose::Answer).is_some());
    drop(first);
    assert!(pool.overdraft(Purpose::Unread).is_some());
}

#[test]
fn a_short_process_gives_a_freed_reply_time_to_leave() {
    let (pool, short) = (Pool::new(39 * MIB), Limits::without_loan(39 * MIB).when_short());
    pool.set_limits(short);
    drop(pool.reserve(Purpose::Unread, 12 * MIB).expect("room"));
    let has_room = [(); 4].map(|()| (pool.has_room(Purpose::Unread, 10 * MIB), pool.set_limits(short)).0);
    assert_eq!((has_room, pool.peak_bytes()), ([false, false, true, true], 12 * MIB));
}

#[test]
fn connections_beyond_their_limit_stay_until_they_are_recalled() {
    let pool = Pool::new(FIXED);
    let _connections = pool.force(Purpose::Connection, 48 * MIB);
    assert_eq!(pool.recalled_bytes(), 0);
    pool.set_recalled(true);
    assert_eq!(pool.recalled_bytes(), 32 * MIB + 16 * MIB / 10);
}

#[tokio::test(start_paused = true)]
async fn a_growing_charge_waits_for_the_memory_that_connections_give_back() {
    let pool = Pool::new(FIXED);
    pool.set_limits(Limits { connections: 40 * MIB, ..Limits::without_loan(FIXED) });
    let mut crowd = pool.force(Purpose::Connection, 100 * MIB);
    let mut buffer = pool.reserve(Purpose::Request, 1000).expect("it is small");
    let recall = async {
        sleep(Duration::from_millis(200)).await;
        crowd.force(16 * MIB);
    };
    let (grown, ()) = tokio::join!(buffer.resize_by(MIB, Instant::now() + PATIENCE), recall);
    assert_eq!(grown, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn of_charges_that_need_each_others_room_one_gives_up_and_the_others_grow() {
    let (pool, begun) = (Pool::new(40 * MIB), Instant::now());
    let charges = [(); 3].map(|()| pool.reserve(Purpose::Request, 10 * MIB).expect("room"));
    let grow = async |mut charge: Charge| charge.resize_by(20 * MIB, begun + Duration::from_secs(10)).await.is_ok();
    assert_eq!(join_all(charges.map(grow)).await, [true, true, false]);
}

#[test]
fn an_attached_charge_lasts_as_long_as_a_part_of_its_bytes() {
    let pool = Pool::new(MIB);
    let part = pool.reserve(Purpose::Unread, 100).expect("room").attach_to(Bytes::from(vec![0; 100])).slice(..1);
    assert_eq!(pool.used_bytes(), 100);
    drop(part);
    assert_eq!(pool.used_bytes(), 0);
}
