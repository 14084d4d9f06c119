//! Secrets of real processes: replaced under load, and many connections without one.

use std::collections::VecDeque;
use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use jumpgate_core::node::message::PulseMessage;
use jumpgate_core::raft::{self, LogPosition};
use jumpgate_testing::cluster::slow_timing;
use jumpgate_testing::processes::{Cluster, Scratch, resident_bytes, until};
use jumpgate_types::base::{ClusterId, Generation, Incarnation, LogIndex, NodeId, Slot, Term};
use jumpgate_types::codec::handshake::{ANSWER_BYTES, Dialer};
use jumpgate_types::codec::{Envelope, Keyring, NameHash, datagram};

use super::start::write_secret;

const OLD: &str = "the old secret, long enough\n";
const NEW: &str = "the new secret, long enough\n";

/// A cluster whose nodes read their secrets from one file. It isn't started yet.
fn prepare(nodes: u16, secrets: &Path) -> Cluster {
    Cluster::prepare(nodes, |config| {
        config.security.secret_file = Some(secrets.to_owned());
        // Long times, so that only the change of secrets could cause an election, not a busy machine.
        config.timing = slow_timing(3000, 2000, 2800);
    })
}

/// Replaces the content of the secret file in one step.
fn replace(file: &Path, text: &str) {
    let fresh: PathBuf = file.with_extension("new");
    write_secret(&fresh, text, 0o600);
    std::fs::rename(&fresh, file).expect("it is ours");
}

fn rejected(cluster: &Cluster, node: usize, plane: &str, reason: &str) -> u64 {
    cluster.metric(node, &format!("jumpgate_rejected_total{{plane=\"{plane}\",reason=\"{reason}\"}}"))
}

fn keyring(secret: &str) -> Keyring {
    Keyring::parse(secret.as_bytes()).expect("it is long enough")
}

/// Connects to node 0 as n2 with `secret`. Returns the connection, or `None` if the node closed it without an answer.
fn dial(cluster: &Cluster, secret: &str) -> Option<TcpStream> {
    let name = NameHash::of(&cluster.config.cluster.name);
    let nonce = [u8::try_from(secret.len()).expect("it is short"); 32];
    let dialer = Dialer::new(&keyring(secret), name, Slot(1), Slot(0), nonce).expect("there is a secret");
    let mut stream = TcpStream::connect(("127.0.0.1", cluster.config.nodes[0].stream.port)).expect("it listens");
    // Longer than anything here takes, so that a node that neither answers nor closes is a failure.
    stream.set_read_timeout(Some(Duration::from_secs(60))).expect("it can be set");
    stream.write_all(dialer.hello()).ok()?;
    let mut answer = [0; ANSWER_BYTES];
    stream.read_exact(&mut answer).ok()?;
    let (proof, _) = dialer.handle_answer(&answer).expect("it holds the secret");
    stream.write_all(&proof).ok()?;
    Some(stream)
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_secret_is_replaced_under_load_and_the_old_one_is_dead() {
    let folder = Scratch::new();
    let file = folder.file("secret");
    replace(&file, OLD);
    let mut cluster = prepare(3, &file);
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_until_whole();
    let before = cluster.status(0);
    let mut open = dial(&cluster, OLD).expect("the secret is valid");

    let (is_over, written) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        for node in 0..3 {
            let (mut client, is_over, written) = (cluster.http(node), &is_over, &written);
            scope.spawn(move || {
                for number in 0.. {
                    if is_over.load(Ordering::Relaxed) {
                        break;
                    }
                    let answer = client.ask(&format!("PUT /v1/kv/{node}/{number}"), b"value").expect("it answers");
                    assert!(matches!(answer.status, 201 | 204), "write {number} through n{}: {answer:?}", node + 1);
                    written.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let steps = [format!("{OLD}{NEW}"), format!("{NEW}{OLD}"), NEW.to_owned()];
        let rotation = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for (nth, text) in steps.iter().enumerate() {
                replace(&file, text);
                let taken_over = |node| cluster.metric(node, "jumpgate_secrets_changed_total") == 1 + nth as u64;
                until("all have read the file", || (0..3).all(taken_over).then_some(()));
                let enough = written.load(Ordering::Relaxed) + 100;
                until("writes go on", || (written.load(Ordering::Relaxed) >= enough).then_some(()));
            }
        }));
        is_over.store(true, Ordering::Relaxed);
        rotation.expect("the secret was replaced");
    });
    let after = cluster.status(0);
    assert_eq!((&after.leader, after.term), (&before.leader, before.term), "there was an election");
    for node in 0..3 {
        assert_eq!(
            (rejected(&cluster, node, "pulse", "bad_code"), rejected(&cluster, node, "stream", "bad_code")),
            (0, 0)
        );
    }

    // The connection of the old secret was closed, and the secret opens no other.
    let closed = match open.read(&mut [0]) {
        Ok(bytes) => bytes == 0,
        Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
    };
    assert!(closed, "the connection outlives its secret");
    // A node closes a connection first and counts it then.
    let count = |reason| until(reason, || (rejected(&cluster, 0, "stream", reason) == 1).then_some(()));
    count("secret_removed");
    assert!(dial(&cluster, OLD).is_none(), "the old secret was taken");
    count("bad_code");
    assert!(dial(&cluster, NEW).is_some(), "the new one is not");
    // It signs nothing, either.
    let me = |node: usize| {
        let life = u128::from_str_radix(&after.nodes[node].incarnation, 16).expect("hexadecimal");
        NodeId::new(Slot(node as u8), Incarnation(life))
    };
    let cluster_id = ClusterId(u128::from_str_radix(&after.cluster_id, 16).expect("hexadecimal"));
    let envelope = Envelope { cluster: cluster_id, generation: Generation::ZERO, from: me(1), to: me(0) };
    let (term, last) = (Term(1 << 61), LogPosition::new(LogIndex(1 << 40), Term(1 << 61)));
    let vote = vec![PulseMessage::Raft(raft::PulseMessage::Vote { term, last, transfer: true })];
    let mut bytes = Vec::new();
    let name = NameHash::of(&cluster.config.cluster.name);
    datagram::encode(&envelope, name, 1 << 40, &vote, &keyring(OLD), &mut bytes).expect("it fits");
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    socket.send_to(&bytes, ("127.0.0.1", cluster.config.nodes[0].pulse.port)).expect("loopback takes it");
    until("the vote is refused", || (rejected(&cluster, 0, "pulse", "bad_code") == 1).then_some(()));
    assert_eq!(cluster.status(0).term, before.term);
    (0..3).for_each(|node| assert_eq!(cluster.stop(node).code(), Some(0)));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_thousand_unproven_connections_cost_little_and_keep_no_peer_out() {
    let folder = Scratch::new();
    let file = folder.file("secret");
    replace(&file, OLD);
    let mut cluster = prepare(3, &file);
    cluster.spawn(0);
    let alive = |cluster: &Cluster| cluster.http(0).ask("GET /healthz", b"").is_ok_and(|answer| answer.status == 200);
    until("n1 is alive", || alive(&cluster).then_some(()));
    let resident_kib = || resident_bytes(cluster.process(0).id()).expect("it runs") >> 10;
    let before = resident_kib();
    let address = ("127.0.0.1", cluster.config.nodes[0].stream.port);
    // Some begin a handshake and fall silent, some announce a frame of megabytes, and some write as much as they can.
    let megabytes = [&b"jgsf\x01\x01\0\0\xff\xff\xff\x01"[..], &[0; 70]].concat();
    let mut open = VecDeque::new();
    for number in 0..1000 {
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.set_nonblocking(true).expect("it can be set");
        let _ = match number % 4 {
            // More than a node keeps unproven at a time.
            0 | 2 => stream.write(b"jgsh\x01\x01\0\x01"),
            1 => stream.write(&megabytes),
            _ => stream.write(&vec![b'j'; 1 << 20]),
        };
        open.push_back(stream);
        // This process has its own limit of open files.
        if open.len() > 600 {
            open.pop_front();
        }
    }
    until("all were let in", || (cluster.metric(0, "jumpgate_connections_accepted_total") >= 1000).then_some(()));
    let grown = resident_kib().saturating_sub(before);
    assert!(grown <= 64 << 10, "{grown} KiB for a thousand connections without a proof");
    assert!(rejected(&cluster, 0, "stream", "displaced") > 0);
    assert!(rejected(&cluster, 0, "stream", "unauthenticated") >= 300);
    // Peers can still connect.
    cluster.spawn(1);
    cluster.spawn(2);
    cluster.wait_until_whole();
    drop(open);
}
