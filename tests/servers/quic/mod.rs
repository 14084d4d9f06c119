//! Clusters of real processes with streams over QUIC: valid certificates are accepted, and others refused.
//!
//! No test asserts how long something takes. Each waits until it has happened.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dialer::{Dialer, Shown};
use jumpgate::config::Transport;
use jumpgate_testing::cluster::slow_timing;
use jumpgate_testing::processes::{Cluster, Scratch, contents, program, resident_bytes, until};
use jumpgate_types::base::{ClusterId, Generation, Incarnation, NodeId, Slot};
use jumpgate_types::codec::{Envelope, NameHash, Payload, frame};

mod dialer;
use jumpgate_testing::processes;

/// A cluster with certificates in `folder`, made by `jumpgate cert`. It isn't started yet.
fn prepare(nodes: u16, folder: &Path) -> Cluster {
    let cluster = Cluster::prepare(nodes, |config| {
        config.stream.transport = Transport::Quic;
        config.stream.certificate = Some(folder.join("node-{node}.pem"));
        config.stream.key = Some(folder.join("node-{node}.key"));
        config.stream.authority = Some(folder.join("authority.pem"));
        // Long times, so that only the certificates could cause an election, not a busy machine.
        config.timing = slow_timing(3000, 2000, 2800);
    });
    make_certificates(&cluster, folder, &[]);
    cluster
}

fn make_certificates(cluster: &Cluster, folder: &Path, further: &[&str]) -> String {
    let (file, out) = (cluster.scratch().file("cluster.toml"), folder.to_str().expect("a path of text"));
    let arguments = ["cert", "--config", file.to_str().expect("a path of text"), "--out", out];
    let made = program(&[&arguments[..], further].concat()).output().expect("the program starts");
    let said = String::from_utf8(made.stderr).expect("text");
    assert!(made.status.success(), "{said}");
    String::from_utf8(made.stdout).expect("text")
}

fn start(nodes: u16, folder: &Path) -> Cluster {
    let mut cluster = prepare(nodes, folder);
    (0..usize::from(nodes)).for_each(|node| cluster.spawn(node));
    cluster.wait_until_whole();
    cluster
}

fn rejected(cluster: &Cluster, node: usize, reason: &str) -> u64 {
    cluster.metric(node, &format!("jumpgate_rejected_total{{plane=\"stream\",reason=\"{reason}\"}}"))
}

/// The local and remote ports of this machine's sockets of a kind.
fn ports_in_use(kind: &str) -> BTreeSet<u16> {
    let tables = ["", "6"].map(|version| fs::read_to_string(format!("/proc/net/{kind}{version}")).unwrap_or_default());
    let rows = tables.iter().flat_map(|table| table.lines().skip(1));
    let addresses = rows.flat_map(|row| row.split_whitespace().skip(1).take(2));
    addresses.filter_map(|address| u16::from_str_radix(address.rsplit_once(':')?.1, 16).ok()).collect()
}

fn stream_ports(cluster: &Cluster) -> BTreeSet<u16> {
    cluster.node_ports().iter().map(|ports| ports.stream).collect()
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn five_nodes_serve_over_quic_alone_and_lose_nothing_with_half_of_them() {
    let folder = Scratch::new();
    let mut cluster = start(5, &folder.file("certificates"));
    let stored = contents("key-", 300);
    cluster.put_all(&[0, 1, 2, 3, 4], &stored);
    let large = vec![b'v'; 4 << 20];
    cluster.put(1, "large", &large);
    let ports = stream_ports(&cluster);
    assert_eq!(ports_in_use("tcp").intersection(&ports).count(), 0, "streams go over TCP");
    assert!(ports_in_use("udp").is_superset(&ports), "a node doesn't listen for streams");

    cluster.kill(&[3, 4]);
    cluster.expect(&[0, 1, 2], &stored);
    let written_later = contents("later-", 100);
    cluster.put_all(&[0, 1, 2], &written_later);
    cluster.spawn(3);
    cluster.spawn(4);
    cluster.wait_until_whole();
    cluster.expect(&[3, 4], &stored);
    cluster.expect(&[3, 4], &written_later);
    assert!(processes::read(&mut cluster.http(4), "large").as_deref() == Some(&large[..]));
    assert_eq!(ports_in_use("tcp").intersection(&ports).count(), 0, "streams go over TCP");
    (0..5).for_each(|node| assert_eq!(cluster.stop(node).code(), Some(0)));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_restarted_node_resets_the_connections_of_its_predecessor() {
    let folder = Scratch::new();
    let mut cluster = start(3, &folder.file("certificates"));
    // If the restart takes longer than a connection's idle timeout, that timeout ends the connections. So try again.
    for _ in 0..5 {
        cluster.kill(&[1]);
        cluster.spawn(1);
        cluster.wait_until_whole();
        if cluster.process(0).log().contains("stream disconnected: reset by peer") {
            return;
        }
    }
    panic!("no reset was believed: {}", cluster.process(0).log());
}

/// A frame that n1 would accept if it really came from node `from`.
fn frame_of(cluster: &Cluster, from: usize) -> Vec<u8> {
    let status = cluster.status(0);
    let node = |slot: usize| {
        let life = u128::from_str_radix(&status.nodes[slot].incarnation, 16).expect("hexadecimal");
        NodeId::new(Slot(slot as u8), Incarnation(life))
    };
    let cluster_id = ClusterId(u128::from_str_radix(&status.cluster_id, 16).expect("hexadecimal"));
    let envelope = Envelope { cluster: cluster_id, generation: Generation::ZERO, from: node(from), to: node(0) };
    let name = NameHash::of(&cluster.config.cluster.name);
    frame::seal(&envelope, name, &Payload::default()).expect("it is small").to_vec()
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn connections_without_a_valid_certificate_are_refused_and_counted_by_reason() {
    let folder = Scratch::new();
    let certificates = folder.file("certificates");
    let mut cluster = start(3, &certificates);
    let before = cluster.status(0);
    let stored = contents("key-", 100);
    cluster.put_all(&[0, 1, 2], &stored);
    let dialer = Dialer::new(&certificates, cluster.config.nodes[0].stream.port, "n1.processes.jumpgate");
    let name = "n2.processes.jumpgate";
    let cases = [
        (Shown::Foreign { name }, "certificate_foreign"),
        (Shown::Made { name, days: (-9, -1) }, "certificate_expired"),
        (Shown::Made { name, days: (1, 9) }, "certificate_not_yet_valid"),
        (Shown::Made { name: "n4.processes.jumpgate", days: (-1, 9) }, "certificate_other_node"),
        (Shown::Made { name: "n2.store.jumpgate", days: (-1, 9) }, "certificate_other_node"),
        (Shown::Nothing, "no_certificate"),
    ];
    for (shown, reason) in &cases {
        let count = rejected(&cluster, 0, reason);
        assert!(!dialer.dial(shown).is_welcome(), "{shown:?} was let in");
        until(reason, || (rejected(&cluster, 0, reason) > count).then_some(()));
    }

    // n2, with its own valid certificate, sends frames as itself and then as n3.
    let mut as_itself = dialer.dial(&Shown::Made { name, days: (-1, 9) });
    assert!(as_itself.is_welcome());
    as_itself.write(&frame_of(&cluster, 1));
    as_itself.write(&frame_of(&cluster, 2));
    as_itself.until_closed();
    assert_eq!(rejected(&cluster, 0, "other_sender"), 1);

    // A node with a certificate of another authority replaces one that has ended. Neither side accepts the other. It
    // doesn't replace the leader, because that would cause an election.
    let (impostor, other) = if before.leader.as_deref() == Some("n3") { (1, 2) } else { (2, 1) };
    let status = cluster.status(0);
    assert_eq!((&status.leader, status.term), (&before.leader, before.term), "there was an election");
    assert_eq!(cluster.stop(impostor).code(), Some(0));
    let others = folder.file("others");
    make_certificates(&cluster, &others, &[]);
    cluster.set_views(|_, config| {
        config.stream.certificate = Some(others.join("node-{node}.pem"));
        config.stream.key = Some(others.join("node-{node}.key"));
        config.stream.authority = Some(others.join("authority.pem"));
    });
    let remaining = [0, other];
    let counts = remaining.map(|node| rejected(&cluster, node, "certificate_foreign"));
    cluster.spawn(impostor);
    until("it is refused", || {
        let is_refused = |(&node, count): (&usize, &u64)| rejected(&cluster, node, "certificate_foreign") > *count;
        remaining.iter().zip(&counts).all(is_refused).then_some(())
    });
    cluster.put_all(&remaining, &stored);
    cluster.expect(&remaining, &stored);
    let status = cluster.status(0);
    assert_eq!(status.nodes[impostor].in_sync, 0, "the impostor holds copies");
    assert_eq!((&status.leader, status.term), (&before.leader, before.term), "there was an election");
    until("it is told", || {
        let told = "can't authenticate each other: the certificate is not from an authority";
        cluster.process(0).log().contains(told).then_some(())
    });
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_thousand_unproven_connections_cost_little_and_keep_no_peer_out() {
    let folder = Scratch::new();
    let certificates = folder.file("certificates");
    let mut cluster = prepare(3, &certificates);
    cluster.spawn(0);
    let alive = |cluster: &Cluster| cluster.http(0).ask("GET /healthz", b"").is_ok_and(|answer| answer.status == 200);
    until("n1 is alive", || alive(&cluster).then_some(()));
    let resident_kib = || resident_bytes(cluster.process(0).id()).expect("it runs") >> 10;
    let before = resident_kib();
    let dialer = Dialer::new(&certificates, cluster.config.nodes[0].stream.port, "n1.processes.jumpgate");
    dialer.begin_and_fall_silent(1000);
    until("some were let in", || (cluster.metric(0, "jumpgate_connections_accepted_total") > 0).then_some(()));
    let grown = resident_kib().saturating_sub(before);
    assert!(grown <= 64 << 10, "{grown} KiB for a thousand strangers");
    // Peers can still connect.
    cluster.spawn(1);
    cluster.spawn(2);
    dialer.begin_and_fall_silent(200);
    cluster.wait_until_whole();
    until("they are cut off", || (rejected(&cluster, 0, "no_proof") > 0).then_some(()));
    assert_eq!(rejected(&cluster, 0, "displaced"), 0, "addresses without an answer displaced a connection");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn certificates_are_renewed_under_load_without_a_failed_write() {
    let folder = Scratch::new();
    let certificates = folder.file("certificates");
    let mut cluster = start(3, &certificates);
    let before = cluster.status(0);
    let dialed = [0, 1, 2].map(|node| cluster.metric(node, "jumpgate_connections_dialed_total"));
    let (is_over, written) = (AtomicBool::new(false), AtomicU64::new(0));
    let expiry = |setting| {
        cluster.metric(0, &format!("jumpgate_certificate_expiry_timestamp_seconds{{setting=\"stream.{setting}\"}}"))
    };
    let first_expiry = expiry("certificate");
    assert!(first_expiry <= expiry("authority"));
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
        let renewal = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for round in 1..=2 {
                make_certificates(&cluster, &certificates, &["--force"]);
                let taken_over = |node| cluster.metric(node, "jumpgate_certificates_changed_total") >= round;
                until("all have read the files", || (0..3).all(taken_over).then_some(()));
                let enough = written.load(Ordering::Relaxed) + 100;
                until("writes go on", || (written.load(Ordering::Relaxed) >= enough).then_some(()));
            }
        }));
        is_over.store(true, Ordering::Relaxed);
        renewal.expect("the certificates were renewed");
    });
    for (node, before) in dialed.into_iter().enumerate() {
        // To both peers, with both new certificates.
        let now = cluster.metric(node, "jumpgate_connections_dialed_total");
        assert!(now >= before + 4, "n{} shows its old certificate: {now} after {before}", node + 1);
        assert_eq!(cluster.metric(node, "jumpgate_messages_lost_total"), 0);
    }
    assert!(expiry("certificate") > first_expiry);
    let after = cluster.status(0);
    assert_eq!((&after.leader, after.term), (&before.leader, before.term), "there was an election");

    // If the new files can't be used, the earlier ones stay in force.
    fs::write(certificates.join("node-n1.pem"), "nothing").expect("it is ours");
    until("it complains", || cluster.process(0).log().contains("keeps its previous certificate").then_some(()));
    cluster.put(0, "after", b"all");
    (0..3).for_each(|node| assert_eq!(cluster.stop(node).code(), Some(0)));
}

#[test]
fn a_node_that_cannot_prove_its_identity_refuses_to_start_and_says_why() {
    let folder = Scratch::new();
    let certificates = folder.file("certificates");
    let cluster = prepare(3, &certificates);
    let refused = |what: &str, setting: &str, words: &str| {
        let output = cluster.command(0).output().expect("the program starts");
        let said = String::from_utf8(output.stderr).expect("text");
        assert_eq!(output.status.code(), Some(2), "{what}: {said}");
        let line = said.lines().find(|line| line.starts_with("jumpgate: ")).expect(&said);
        assert!(line.contains(&format!("[stream] {setting}: {}", certificates.display())), "{what}: {line}");
        assert!(line.contains(words), "{what}: {line}");
    };
    let (certificate, key) = (certificates.join("node-n1.pem"), certificates.join("node-n1.key"));
    let keep = |path: &PathBuf| fs::read(path).expect("it was made");
    let (good_certificate, good_key) = (keep(&certificate), keep(&key));

    fs::remove_file(&certificate).expect("it was made");
    refused("none", "certificate", "No such file");
    fs::copy(certificates.join("node-n2.pem"), &certificate).expect("both are ours");
    refused("of n2", "key", "not the key of the certificate");
    fs::copy(certificates.join("node-n2.key"), &key).expect("both are ours");
    refused("of n2 with its key", "certificate", "n1.processes.jumpgate");
    fs::write(&certificate, &good_certificate).expect("it is ours");
    fs::write(&key, &good_key).expect("it is ours");
    set_mode(&key, 0o644);
    refused("a key for all to read", "key", "make it 600");
    set_mode(&key, 0o600);
    let authority = keep(&certificates.join("authority.pem"));
    make_certificates(&cluster, &folder.file("others"), &[]);
    fs::copy(folder.file("others").join("authority.pem"), certificates.join("authority.pem")).expect("both are ours");
    refused("another authority", "certificate", "not from the authority");
    fs::write(certificates.join("authority.pem"), authority).expect("it is ours");
    let dialer = Dialer::new(&certificates, 1, "n1.processes.jumpgate");
    for (days, words) in [((-9, -1), "it has expired"), ((1, 9), "is this machine's clock right?")] {
        let (pem, own_key) = dialer.make("n1.processes.jumpgate", days);
        fs::write(&certificate, pem).expect("it is ours");
        fs::write(&key, own_key).expect("it is ours");
        refused("at another time", "certificate", words);
    }
}

fn set_mode(path: &Path, mode: u32) {
    use std::os::unix::fs::PermissionsExt as _;
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("it is ours");
}

#[test]
fn the_settings_that_cert_prints_start_a_node() {
    let folder = Scratch::new();
    let cluster = Cluster::prepare(1, |_| {});
    let printed = make_certificates(&cluster, &folder.file("certificates"), &[]);
    // The section for gateways over HTTPS comes after it, and is tested in `processes`.
    let (printed, _) = printed.split_once("[security]").expect("both tables are printed");
    let file = cluster.scratch().file("cluster.toml");
    let text = fs::read_to_string(&file).expect("it is there");
    fs::write(&file, text + printed).expect("it is ours");
    let mut cluster = cluster;
    cluster.spawn(0);
    cluster.wait_until_whole();
    assert!(ports_in_use("udp").is_superset(&stream_ports(&cluster)));
}
