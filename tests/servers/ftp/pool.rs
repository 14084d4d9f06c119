//! Sessions, transfers and listings draw from the node's pool.

use std::sync::Arc;
use std::time::{Duration, Instant};

use jumpgate_gateway::files::CHUNK_BYTES;
use jumpgate_gateway::pool::{Pool, Purpose};

use super::idle::{Served, serve};
use super::{Ftp, PATIENCE, bytes, stream};

fn small_node() -> (Served, Arc<Pool>) {
    let pool = Pool::new(41 << 20);
    (serve(|options| options.gateway.pool = Some(Arc::clone(&pool))), pool)
}

fn wait_until_empty(pool: &Pool) {
    let end = Instant::now() + PATIENCE;
    while pool.used_bytes() > 0 {
        assert!(Instant::now() < end, "{} bytes stay charged", pool.used_bytes());
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn transfers_beyond_the_pool_are_refused_and_small_ones_go_on() {
    let (server, pool) = small_node();
    let (mut ftp, file) = (Ftp::log_in(server.port), bytes(40 * CHUNK_BYTES));
    assert_eq!((ftp.give("STOR large", &file), ftp.give("STOR small", b"x")), (226, 226));
    for command in ["RETR large", "STOR other"] {
        let begin = || {
            let mut ftp = Ftp::log_in(server.port);
            let data = ftp.passive();
            (ftp.ask(command).0, ftp, data)
        };
        let stalled: Vec<_> = (0..7).map(|_| begin()).collect();
        let codes: Vec<u16> = stalled.iter().map(|(code, ..)| *code).collect();
        assert_eq!(codes, [150, 150, 150, 150, 150, 150, 450], "{command}");
        assert_eq!(ftp.take("RETR small"), (226, b"x".to_vec()));
        assert_eq!(ftp.take("NLST"), (226, b"large\r\nsmall\r\n".to_vec()));
        drop((stalled, ftp));
        wait_until_empty(&pool);
        ftp = Ftp::log_in(server.port);
    }
    assert!(ftp.take("RETR large") == (226, file));
}

#[test]
fn a_long_listing_and_a_session_need_room() {
    let (server, pool) = small_node();
    let mut ftp = Ftp::log_in(server.port);
    (0..100).for_each(|nth| assert_eq!(ftp.ask(&format!("MKD {nth:03}")).0, 257));
    let others = [Purpose::Unread, Purpose::Connection].map(|purpose| {
        let mut charge = pool.charge(purpose);
        charge.force(pool.charge_bytes_max(purpose));
        charge
    });
    assert_eq!((ftp.take("NLST").0, ftp.ask("STAT .").0), (450, 450));
    assert_eq!(Ftp::new(stream(server.port)).reply().expect("a refusal").0, 421);
    drop(others);
    let names: String = (0..100).map(|nth| format!("{nth:03}\r\n")).collect();
    assert_eq!((ftp.take("NLST"), ftp.ask("STAT .").0), ((226, names.into_bytes()), 213));
    drop(ftp);
    wait_until_empty(&pool);
}
