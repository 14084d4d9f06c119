//! Servers in this process, on real sockets.

use std::fs;
use std::io::Read as _;
use std::net::{TcpStream, UdpSocket};
use std::ops::Deref;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use jumpgate::config::Ports;
use jumpgate_testing::cluster::{Builder, InProcess, slow_timing};
use jumpgate_testing::wait;

pub(super) const NODES: usize = 3;
pub(super) const OLD: &str = "the old secret, long enough\n";
const NEW: &str = "the new secret, long enough\n";

/// A folder of one test, with a secret file for each node.
pub(super) struct Secrets(PathBuf);

impl Secrets {
    pub(super) fn new(test: &str, text: &str) -> Self {
        let folder = std::env::temp_dir().join(format!("jumpgate-{test}-{}", std::process::id()));
        fs::create_dir_all(&folder).expect("the temporary folder takes folders");
        let secrets = Self(folder);
        (0..NODES).for_each(|node| secrets.write(node, text));
        secrets
    }

    pub(super) fn of(&self, node: usize) -> PathBuf {
        self.0.join(format!("n{node}"))
    }

    fn write(&self, node: usize, text: &str) {
        // Replace it in one step, as an operator would, so that no node reads half of it.
        let (path, fresh) = (self.of(node), self.0.join(format!("n{node}.new")));
        fs::write(&fresh, text).expect("it is writable");
        fs::set_permissions(&fresh, fs::Permissions::from_mode(0o600)).expect("it is ours");
        fs::rename(&fresh, &path).expect("it is ours");
    }
}

impl Drop for Secrets {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Three servers, or fewer if a test starts some itself.
pub(super) struct Cluster(InProcess);

impl Cluster {
    fn prepare() -> Self {
        Self::prepare_behind("authentication", |ports| *ports)
    }

    /// The same with nodes that their peers reach on other ports than those they listen on.
    pub(super) fn prepare_behind(name: &str, place: impl FnMut(&Ports) -> Ports) -> Self {
        let builder = Builder::new(name, NODES).partitions(64).timing(slow_timing(2000, 1500, 1800));
        let mut nodes = builder.bind();
        nodes.config = builder.config(&nodes.ports.iter().map(place).collect::<Vec<_>>());
        Self(nodes)
    }

    fn start(&mut self, node: usize, secrets: &Path) {
        self.start_with(node, Some(secrets.to_owned()));
    }

    pub(super) fn start_with(&mut self, node: usize, secret_file: Option<PathBuf>) {
        self.0.config.security.secret_file = secret_file;
        self.0.start_node(node);
    }

    fn started(secrets: &Secrets) -> Self {
        let mut cluster = Self::prepare();
        (0..NODES).for_each(|node| cluster.start(node, &secrets.of(node)));
        cluster.wait_until_ready();
        cluster
    }

    fn term(&self, node: usize) -> u64 {
        self.http(node).ask("GET /v1/cluster", b"").expect("it answers").json()["term"].as_u64().expect("a number")
    }

    fn rejections(&self, node: usize, reason: &str) -> u64 {
        self.server(node).counters().rejections().get(reason).copied().unwrap_or(0)
    }

    /// The number of refused messages in the node's metrics.
    pub(super) fn rejected(&self, node: usize, plane: &str, reason: &str) -> u64 {
        let page = self.http(node).ask("GET /metrics", b"").expect("it answers");
        assert_eq!(page.status, 200);
        let text = String::from_utf8(page.body).expect("text");
        let start = format!("jumpgate_rejected_total{{plane=\"{plane}\",reason=\"{reason}\"}} ");
        let line = text.lines().find_map(|line| line.strip_prefix(&start)).expect("a reason that is always shown");
        line.parse().expect("a number")
    }
}

impl Deref for Cluster {
    type Target = InProcess;

    fn deref(&self) -> &InProcess {
        &self.0
    }
}

/// Waits until `condition` holds.
pub(super) fn until(mut condition: impl FnMut() -> bool) {
    wait::until("the condition holds", || condition().then_some(()));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_secret_is_replaced_under_load_without_a_failed_write_or_an_election() {
    let secrets = Secrets::new("rotation", OLD);
    let cluster = Cluster::started(&secrets);
    let term = cluster.term(0);
    let (is_over, written) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        for node in 0..NODES {
            let (mut client, is_over, written) = (cluster.http(node), &is_over, &written);
            scope.spawn(move || {
                let mut number = 0;
                while !is_over.load(Ordering::Relaxed) {
                    let answer = client.ask(&format!("PUT /v1/kv/{node}/{number}"), b"value").expect("it answers");
                    assert!(matches!(answer.status, 201 | 204), "write {number} through {node}: {}", answer.status);
                    written.fetch_add(1, Ordering::Relaxed);
                    number += 1;
                }
            });
        }
        let steps = [format!("{OLD}{NEW}"), format!("{NEW}{OLD}"), NEW.to_owned()];
        for (nth, text) in steps.iter().enumerate() {
            (0..NODES).for_each(|node| secrets.write(node, text));
            // If a writer panics, the others must stop, too.
            let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                let taken_over = |node| cluster.server(node).counters().secrets_changed.value() as usize > nth;
                until(|| (0..NODES).all(taken_over));
                let before = written.load(Ordering::Relaxed);
                until(|| written.load(Ordering::Relaxed) > before + 100);
            }));
            if done.is_err() {
                is_over.store(true, Ordering::Relaxed);
            }
            done.expect("the secrets were taken over, and writes went on");
        }
        is_over.store(true, Ordering::Relaxed);
    });
    assert_eq!(cluster.term(0), term, "there was an election");
    for node in 0..NODES {
        assert_eq!(cluster.rejections(node, "bad_code"), 0);
        let count = |reason: &str| cluster.server(node).counters().rows().find(|row| row.0 == reason).expect("a row").1;
        // Every connection was opened again when the order of secrets changed.
        assert!(count("connections_dialed") >= 4, "{}", count("connections_dialed"));
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_node_with_another_secret_cannot_join_and_does_no_harm() {
    let (secrets, others) = (Secrets::new("strangers", OLD), Secrets::new("strangers-others", NEW));
    let mut cluster = Cluster::prepare();
    cluster.start(0, &secrets.of(0));
    cluster.start(1, &secrets.of(1));
    cluster.start(2, &others.of(2));
    // Both sides refuse the streams. Founding needs all slots, so there is no cluster.
    until(|| cluster.rejections(0, "bad_code") >= 3 && cluster.rejections(1, "bad_code") >= 3);
    until(|| cluster.rejections(2, "bad_code") >= 3);
    for node in 0..NODES {
        assert_eq!(cluster.http(node).ask("GET /readyz", b"").expect("it answers").status, 503);
    }
    // The third node gets the right secret, so now there is a cluster.
    others.write(2, OLD);
    cluster.wait_until_ready();

    // One node's secret is changed. It is cut off within seconds, and the others continue without it.
    others.write(2, NEW);
    let refused = cluster.rejections(0, "bad_code");
    until(|| cluster.rejections(0, "bad_code") >= refused + 3);
    let mut client = cluster.http(0);
    until(|| client.ask("PUT /v1/kv/key", b"value").is_ok_and(|answer| matches!(answer.status, 201 | 204)));
    until(|| {
        let status = cluster.http(0).ask("GET /v1/cluster", b"").expect("it answers").json();
        status["nodes"][2]["role"] == "dead"
    });
}

#[test]
fn unauthenticated_senders_get_no_answer_on_either_plane() {
    let secrets = Secrets::new("silence", OLD);
    let cluster = Cluster::started(&secrets);
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
    socket.set_read_timeout(Some(Duration::from_millis(300))).expect("it can be set");
    for length in [0, 3, 84, 100, 1200, 1400] {
        let mut bytes = vec![0; length];
        bytes.iter_mut().zip(b"jgpd\x01\x01").for_each(|(byte, magic)| *byte = *magic);
        socket.send_to(&bytes, ("127.0.0.1", cluster.ports[0].pulse)).expect("loopback takes it");
    }
    socket.recv(&mut [0; 2000]).expect_err("the node answered a datagram without a valid code");

    use std::io::Write as _;
    let mut hello = vec![0; 80];
    hello[..8].copy_from_slice(b"jgsh\x01\x01\x00\x00");
    for bytes in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"jgsf\x01\x00\x00\x00", &hello] {
        let mut stream = TcpStream::connect(("127.0.0.1", cluster.ports[0].stream)).expect("it listens");
        stream.write_all(bytes).expect("it is read");
        let mut answer = Vec::new();
        // This ends when the other side closes the connection in any way.
        let _ = stream.read_to_end(&mut answer);
        assert!(answer.is_empty(), "{answer:?}");
    }
    assert_eq!(cluster.rejected(0, "stream", "unauthenticated"), 2);
    assert_eq!(cluster.rejected(0, "stream", "bad_code"), 1);
    let pulse = |reason| cluster.rejected(0, "pulse", reason);
    assert_eq!((pulse("too_short"), pulse("too_large")), (3, 1));
    assert_eq!((pulse("trailing_bytes"), pulse("bad_checksum")), (1, 1));
}
