//! Writes that have waited in the sockets of a paused node. Their clients may have given up and written elsewhere.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use jumpgate::config::Address;
use jumpgate_testing::processes::{Cluster, put, read, until};

/// A connection of any protocol with lines.
pub(super) struct Lines(BufReader<TcpStream>);

impl Lines {
    pub(super) fn connect(port: u16) -> Self {
        Self::over(TcpStream::connect(("127.0.0.1", port)).expect("it listens"))
    }

    pub(super) fn over(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a time-out");
        Self(BufReader::new(stream))
    }

    pub(super) fn send(&mut self, text: &str) {
        // A node that has refused a request may close before its body has arrived.
        let _ = self.0.get_mut().write_all(text.as_bytes());
    }

    /// The next line that contains `part`.
    pub(super) fn line_with(&mut self, part: &str) -> String {
        let mut lines = (&mut self.0).lines().map(|line| line.expect("it answers"));
        lines.find(|line| line.contains(part)).unwrap_or_else(|| panic!("no answer has {part:?}"))
    }
}

/// A request that begins while the node is paused.
struct Abandoned {
    port: u16,
    begin: String,
    /// What arrives only when the node takes other clients' writes again.
    rest: String,
    /// A part of the refusal.
    refusal: &'static str,
}

#[test]
fn a_write_that_waited_for_a_paused_node_is_refused_for_good() {
    let mut cluster = Cluster::prepare(1, |config| {
        let beside = |ports| Some(Address { host: "127.0.0.1".to_owned(), port: config.nodes[0].gateway.port + ports });
        let (redis, ftp) = (beside(10), beside(11).filter(|_| cfg!(feature = "ftp")));
        (config.nodes[0].redis, config.gateway.ftp) = (redis, ftp);
        // A proxy also takes commands over several tags.
        config.gateway.own_slots_only = false;
    });
    cluster.spawn(0);
    cluster.wait_until_whole();
    let (http, mut client) = (cluster.port(0), cluster.http(0));
    let keys = ["{t}a", "{t}b"].map(|key| key.replace('{', "%7B").replace('}', "%7D"));
    keys.iter().for_each(|key| _ = put(&mut client, key, b"1"));
    assert_eq!(client.ask("PUT /v1/files/f", b"1").expect("it answers").status, 201);

    let redis = |begin: &str, rest: &str| Abandoned {
        port: http + 10,
        begin: begin.to_owned(),
        rest: format!("{rest}ECHO end\r\n"),
        refusal: "-UNAVAILABLE ",
    };
    let request = |target: &str, begin: &str, rest: &str| Abandoned {
        port: http,
        begin: format!(
            "{target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{begin}",
            begin.len() + rest.len()
        ),
        rest: rest.to_owned(),
        refusal: "paused",
    };
    let (a, put_a) = (&keys[0], r#"{"op":"put","key":"{t}a","value":"Mg=="}]}"#);
    let abandoned = [
        redis("SET {t}a 2\r\n", ""),
        redis("INCR {t}a\r\nAPPEND {t}b 2\r\nDEL {t}b\r\n", ""),
        redis("MULTI\r\nSET {t}a 2\r\nSET {t}b 2\r\nEXEC\r\n", ""),
        redis("MULTI\r\nSET {t}a 2\r\nSET new 2\r\nEX", "EC\r\n"),
        redis("MULTI\r\nSET {t}a 2\r\nSET {t}b 2\r\nEX", "EC\r\n"),
        redis("EVAL return(redis.call(ARGV[1],KEYS[1])) 1 {t}a incr", "\r\n"),
        redis("COPY {t}a new\r\n", ""),
        redis("FLUSHALL\r\n", ""),
        redis("*3\r\n$3\r\nSET\r\n$4\r\n{t}a\r\n$4\r\nlo", "ng\r\nSET {t}b 2\r\n"),
        request(&format!("PUT /v1/kv/{a}"), "2", ""),
        request(&format!("PUT /v1/kv/{a}"), "lo", "ng"),
        request(&format!("PATCH /v1/kv/{a}"), "{", r#""add":1}"#),
        request("POST /v1/batch", r#"{"ops":["#, put_a),
        request("POST /v1/batch", r#"{"atomic":true,"ops":["#, put_a),
        request("DELETE /v1/kv?prefix=%7Bt", "", ""),
        request("PUT /v1/files/f", "2", ""),
        request("PUT /v1/files/f", "lo", "ng"),
        request("DELETE /v1/files/f", "", ""),
    ];
    let mut connections: Vec<Lines> = abandoned.iter().map(|request| Lines::connect(request.port)).collect();
    let mut pooled = Lines::connect(http + 10);
    let mut ftp = cfg!(feature = "ftp").then(|| Lines::connect(http + 11));
    if let Some(ftp) = &mut ftp {
        ftp.line_with("220 ");
        ftp.send("USER any\r\nPASS any\r\n");
        ftp.line_with("230 ");
    }

    cluster.process(0).signal("STOP");
    std::thread::sleep(Duration::from_millis(1500));
    connections.iter_mut().zip(&abandoned).for_each(|(connection, request)| connection.send(&request.begin));
    ftp.iter_mut().for_each(|ftp| ftp.send("DELE f\r\n"));
    cluster.process(0).signal("CONT");
    put(&mut client, "later", b"1");
    connections.iter_mut().zip(&abandoned).for_each(|(connection, request)| connection.send(&request.rest));

    let mut done = Vec::new();
    for (connection, request) in connections.iter_mut().zip(&abandoned) {
        let lines = (&mut connection.0).lines().map_while(Result::ok).take_while(|line| line != "end");
        let answer = lines.collect::<Vec<_>>().join("\n");
        if !answer.contains(request.refusal) {
            done.push((&request.begin, answer));
        }
    }
    assert!(done.is_empty(), "{done:#?}");
    if let Some(ftp) = &mut ftp {
        let answer = ftp.line_with(" ");
        assert!(answer.starts_with('4'), "{answer}");
    }
    for key in &keys {
        assert_eq!(read(&mut client, key).as_deref(), Some(&b"1"[..]), "{key}");
    }
    assert_eq!(read(&mut client, "new"), None);
    assert_eq!(client.ask("GET /v1/files/f", b"").expect("it answers").body, b"1");

    // Clients that are still there go on over the same connections.
    for connection in [&mut connections[0], &mut pooled] {
        until("it takes writes again", || {
            connection.send("SET later 2\r\n");
            (connection.line_with("") == "+OK").then_some(())
        });
    }
}

#[test]
fn a_long_upload_whose_client_goes_on_outlasts_a_pause() {
    let mut cluster = Cluster::prepare(1, |_| {});
    cluster.spawn(0);
    cluster.wait_until_whole();
    let (mut upload, mebibyte) = (Lines::connect(cluster.port(0)), "x".repeat(1 << 20));
    upload.send(&format!("PUT /v1/files/f HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", 41 << 20));
    upload.send(&mebibyte);
    cluster.process(0).signal("STOP");
    std::thread::sleep(Duration::from_millis(1500));
    cluster.process(0).signal("CONT");
    (0..40).for_each(|_| upload.send(&mebibyte));
    assert_eq!(upload.line_with("HTTP/1.1"), "HTTP/1.1 201 Created");
}
