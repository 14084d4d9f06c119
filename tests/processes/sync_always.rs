//! `sync = "always"`: no protocol acknowledges a write that a disk hasn't confirmed.

use std::net::{Ipv4Addr, TcpStream};
use std::thread;
use std::time::Duration;

use jumpgate::config::{Address, Config};
use jumpgate_testing::processes::{Cluster, PortBlock, Process, Scratch, add_redis, program, until};

use super::disks::Disks;
use super::journal::{ask, command, start};
use super::pauses::Lines;

/// One node that runs with these settings, and has both Redis ports.
fn started(change: impl FnOnce(&mut Config)) -> Disks {
    let mut disks = Disks::prepare(1, |config| {
        add_redis(config);
        config.gateway.redis_over_http = true;
        change(config);
    });
    start(&mut disks.cluster, &[0]);
    assert_eq!(ask(&disks.cluster, &["WAITAOF 1 0 0"]), ["[:1, :0]"]);
    disks
}

/// Sends each list of commands on a connection of its own, all at once. Returns the last reply of each.
fn last_replies(cluster: &Cluster, connections: &[&[&str]]) -> Vec<String> {
    thread::scope(|scope| {
        let asking = connections.iter().map(|commands| scope.spawn(|| ask(cluster, commands).pop()));
        Vec::from_iter(asking).into_iter().filter_map(|asking| asking.join().expect("it answers")).collect()
    })
}

/// Sends these requests all at once. Returns the status and the body of each answer.
fn answers(cluster: &Cluster, requests: &[(&str, &str)]) -> Vec<(u16, String)> {
    let ask = |(head, body): (&str, &str)| {
        let answer = cluster.http(0).ask(head, body.as_bytes()).expect("it answers");
        (answer.status, String::from_utf8_lossy(&answer.body).into_owned())
    };
    thread::scope(|scope| {
        let asking = Vec::from_iter(requests.iter().map(|request| scope.spawn(move || ask(*request))));
        asking.into_iter().map(|asking| asking.join().expect("it answers")).collect()
    })
}

const REDIS_WRITES: [&[&str]; 8] = [
    &["SET a 1"],
    &["SET present 2 NX"],
    &["DEL absent"],
    &["MULTI", "INCR b", "INCR b", "EXEC"],
    &["EVAL return(redis.call(ARGV[1],KEYS[1])) 1 c incr"],
    &["SELECT 1", "RPUSH d x"],
    &["SELECT 2", "FLUSHDB"],
    &["SELECT 3", "HSET e f 1"],
];

const HTTP_WRITES: [(&str, &str); 12] = [
    ("PUT /v1/kv/a?timeout=1s", "1"),
    ("POST /v1/db/0/kv/present?timeout=1s", "2"),
    ("PATCH /v1/kv/b?timeout=1s", r#"{"add":1}"#),
    ("DELETE /v1/kv/absent?timeout=1s", ""),
    ("DELETE /v1/kv?prefix=absent&timeout=1s", ""),
    ("POST /v1/batch?timeout=1s", r#"{"ops":[{"op":"put","key":"c","value":""}]}"#),
    ("POST /v1/batch?timeout=1s", r#"{"atomic":true,"ops":[{"op":"put","key":"d","value":""}]}"#),
    ("POST /v1/restore?timeout=1s", r#"{"parts":[{"key_base64":"ZQ==","type":"set","members":[{"text":"x"}]}]}"#),
    ("POST /v1/db/0/redis?timeout=1s", r#"["INCR","g"]"#),
    ("POST /v1/redis/multi-exec?timeout=1s", r#"[["INCR","i"],["INCR","i"]]"#),
    ("PUT /v1/files/f?timeout=1s", "1"),
    ("DELETE /v1/files/absent?timeout=1s", ""),
];

/// Whether an answer, or the result in a batch, says that the write has timed out or wasn't begun.
fn is_unconfirmed((status, body): &(u16, String)) -> bool {
    matches!(status, 503 | 504) || body.contains(r#""status":503"#) || body.contains(r#""status":504"#)
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn while_the_disk_hangs_no_write_is_acknowledged_and_later_ones_are_not_executed() {
    let mut ftp_port = 0;
    let disks = started(|config| {
        config.cluster.syncs_always = true;
        ftp_port = config.nodes[0].gateway.port + 11;
        if cfg!(feature = "ftp") {
            config.gateway.ftp = Some(Address { host: "127.0.0.1".to_owned(), port: ftp_port });
        }
    });
    let cluster = &disks.cluster;
    let replies = ask(cluster, &["SET present 1", "CONFIG GET appendfsync"]);
    assert!(replies[0] == "OK" && replies[1].contains("always"), "{replies:?}");
    let mut slots = Lines::connect(cluster.redis_port(0));
    let mut ftp = cfg!(feature = "ftp").then(|| Lines::connect(ftp_port));
    if let Some(ftp) = &mut ftp {
        ftp.line_with("220 ");
        ftp.send("USER any\r\nPASS any\r\n");
        ftp.line_with("230 ");
    }

    disks.set("hung", true);
    slots.send("SET g 1\r\nSET h 1\r\n");
    ftp.iter_mut().for_each(|ftp| ftp.send("MKD folder\r\n"));
    thread::scope(|scope| {
        let over_http = scope.spawn(|| answers(cluster, &HTTP_WRITES));
        for (reply, commands) in last_replies(cluster, &REDIS_WRITES).iter().zip(REDIS_WRITES) {
            assert!(reply.starts_with("!UNKNOWN ") || reply.starts_with("!UNAVAILABLE "), "{commands:?}: {reply}");
        }
        for (answer, request) in over_http.join().expect("it answers").iter().zip(HTTP_WRITES) {
            assert!(is_unconfirmed(answer), "{request:?}: {answer:?}");
        }
    });
    for line in [slots.line_with(""), slots.line_with("")] {
        assert!(line.starts_with("-UN"), "{line}");
    }
    if let Some(ftp) = &mut ftp {
        let line = ftp.line_with(" ");
        assert!(line.starts_with('4'), "{line}");
    }

    disks.until_status("falls behind");
    let replies = ask(cluster, &["SET late 1", "GET late", "GET present", "PUBLISH channel message"]);
    assert!(replies[0].starts_with("!UNAVAILABLE ") && replies[0].contains("disk"), "{replies:?}");
    assert_eq!(replies[1..], ["nil", "\"1\"", ":0"]);

    disks.set("hung", false);
    until("writes are confirmed again", || (ask(cluster, &["SET late 1"]) == ["OK"]).then_some(()));
    let replies = last_replies(cluster, &REDIS_WRITES);
    assert!(replies.iter().all(|reply| !reply.starts_with('!')), "{replies:?}");
    let answers = answers(cluster, &HTTP_WRITES);
    assert!(answers.iter().all(|answer| !is_unconfirmed(answer) && answer.0 != 400), "{answers:?}");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_popped_job_waits_for_a_hung_disk_past_its_deadline() {
    let disks = started(|config| config.cluster.syncs_always = true);
    let cluster = &disks.cluster;
    let filling = ["RPUSH plain first", "RPUSH blocking second", "ZADD sorted 1 third"];
    assert_eq!(ask(cluster, &filling), [":1"; 3]);
    disks.set("hung", true);
    let pops = [("LPOP plain", "first"), ("BLPOP blocking 1", "second"), ("BZPOPMIN sorted 1", "third")];
    let mut workers = pops.map(|(pop, _)| {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, cluster.redis_standalone_port(0))).expect("it listens");
        let mut worker = Lines::over(stream.try_clone().expect("a socket"));
        worker.send(&format!("{pop}\r\n"));
        (worker, stream)
    });
    until("all are popped", || (ask(cluster, &["EXISTS plain blocking sorted"]) == [":0"]).then_some(()));
    // The warning comes after 5 s, when every deadline has passed.
    disks.until_status("falls behind");
    for (_, stream) in &workers {
        stream.set_read_timeout(Some(Duration::from_millis(100))).expect("a time-out");
        assert!(stream.peek(&mut [0]).is_err(), "a reply has come before the sync");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a time-out");
    }
    disks.set("hung", false);
    for ((worker, _), (_, job)) in workers.iter_mut().zip(pops) {
        worker.line_with(job);
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn with_a_slow_disk_writes_are_acknowledged_late() {
    let disks = started(|config| config.cluster.syncs_always = true);
    let cluster = &disks.cluster;
    disks.set("slow", true);
    let replies = last_replies(cluster, &REDIS_WRITES);
    assert!(replies.iter().all(|reply| !reply.starts_with('!')), "{replies:?}");
    let answers = answers(cluster, &HTTP_WRITES[..7]);
    assert!(!answers.iter().any(is_unconfirmed), "{answers:?}");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn with_a_disk_that_falls_behind_during_each_sync_writes_are_not_executed() {
    let disks = started(|config| config.cluster.syncs_always = true);
    disks.set("too-slow", true);
    disks.until_status("falls behind");
    // Together they last longer than a sync.
    let replies = ask(&disks.cluster, &["INCR n", "INCR n", "INCR n", "INCR n", "GET n"]);
    assert!(replies[..4].iter().all(|reply| reply.starts_with("!UNAVAILABLE ")) && replies[4] == "nil", "{replies:?}");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_held_pop_ends_at_a_node_without_a_quorum_and_holds_up_no_stop() {
    for stops in [true, false] {
        let mut disks = Disks::prepare(3, |config| config.cluster.syncs_always = true);
        start(&mut disks.cluster, &[0, 1, 2]);
        until("it takes a job", || (ask(&disks.cluster, &["DEL jobs", "RPUSH jobs a"])[1] == ":1").then_some(()));
        disks.set("hung", true);
        let mut worker = Lines::connect(disks.cluster.redis_standalone_port(0));
        worker.send("LPOP jobs\r\n");
        until("it is popped", || (ask(&disks.cluster, &["EXISTS jobs"]) == [":0"]).then_some(()));
        disks.cluster.kill(&[1, 2]);
        disks.set("hung", false);
        if stops {
            disks.cluster.process(0).signal("TERM");
        }
        let reply = worker.line_with("");
        assert!(reply.starts_with("-UNKNOWN "), "{reply}");
        assert!(!disks.cluster.process(0).log().contains("drain time-out"));
    }
}

#[test]
fn with_a_full_disk_a_blocking_pop_does_not_say_that_its_list_is_empty() {
    let disks = started(|config| config.cluster.syncs_always = true);
    assert_eq!(ask(&disks.cluster, &["RPUSH jobs a"]), [":1"]);
    disks.set("full", true);
    disks.until_status("falls behind");
    until("writes are refused", || ask(&disks.cluster, &["SET a 1"])[0].starts_with("!MISCONF ").then_some(()));
    let pops: [&[&str]; 2] = [&["BLPOP jobs 0.1"], &["BLMOVE jobs taken LEFT LEFT 0.1"]];
    for reply in last_replies(&disks.cluster, &pops) {
        assert!(reply.starts_with("!MISCONF "), "{reply}");
    }
    assert_eq!(ask(&disks.cluster, &["LLEN jobs"]), [":1"]);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn no_write_of_a_pipeline_passes_one_that_has_failed() {
    let disks = started(|config| config.cluster.syncs_always = true);
    disks.set("hung", true);
    until("writes are refused", || ask(&disks.cluster, &["SET a 1"])[0].starts_with("!UNAVAILABLE ").then_some(()));
    let mut client = Lines::connect(disks.cluster.redis_standalone_port(0));
    // With a command that is cut in two, the pipeline surely arrives in two reads.
    client.send("RPUSH steps 1\r\nGET absent\r\nRPUSH ste");
    for reply in [client.line_with(""), client.line_with("")] {
        assert!(reply.starts_with("-UNAVAILABLE ") && reply.contains("must be synced"), "{reply}");
    }
    disks.set("hung", false);
    until("writes are confirmed again", || (ask(&disks.cluster, &["SET a 1"]) == ["OK"]).then_some(()));
    client.send("ps 2\r\n");
    let reply = client.line_with("");
    assert!(reply.starts_with("-UNAVAILABLE "), "{reply}");
    client.send("RPUSH steps 1\r\n");
    assert_eq!(client.line_with(""), ":1");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_change_of_functions_that_finds_nothing_to_do_waits_for_the_disk() {
    let disks = started(|config| config.cluster.syncs_always = true);
    disks.set("hung", true);
    for reply in last_replies(&disks.cluster, &[&["FUNCTION DELETE gone"], &["FUNCTION FLUSH"]]) {
        assert!(reply.starts_with("!UNKNOWN "), "{reply}");
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn under_redis_name_writes_wait_while_appendonly_and_appendfsync_always_are_both_set() {
    let (disks, ports) = (Disks::prepare(1, |_| {}), PortBlock::claim());
    let (folder, port) = (disks.scratch.file("data"), ports.first() + 1);
    std::fs::create_dir(&folder).expect("a folder");
    let mut command = program(&["redis-server", "--appendfsync", "always", "--port", &port.to_string()]);
    command.current_dir(folder).envs(disks.environment());
    let server = Process::start(command, &disks.scratch, "server");
    until("it has loaded", || server.output().contains("Ready to accept").then_some(()));
    let mut client = Lines::connect(port);
    let mut ask = |command: &str| {
        client.send(&format!("{command}\r\n"));
        client.line_with("")
    };
    disks.set("hung", true);
    assert_eq!(ask("SET a 1"), "+OK");
    disks.set("hung", false);
    assert_eq!([ask("CONFIG SET appendonly yes"), ask("SET a 2")], ["+OK"; 2]);
    disks.set("hung", true);
    let reply = ask("SET a 3");
    assert!(reply.starts_with("-UN"), "{reply}");
    assert_eq!(
        [ask("CONFIG SET appendfsync everysec"), ask("SET a 4"), ask("CONFIG SET appendfsync always")],
        ["+OK"; 3]
    );
    assert!(ask("SET a 5").starts_with("-UN"));
}

#[test]
fn appendfsync_always_is_refused_where_a_loss_is_accepted() {
    let (scratch, ports) = (Scratch::new(), PortBlock::claim());
    let port = (ports.first() + 1).to_string();
    let mut command = program(&["redis-server", "--appendonly", "yes", "--appendfsync", "always", "--port", &port]);
    command.current_dir(scratch.folder()).env("JUMPGATE_CLUSTER_ACCEPT_LOSS_UP_TO", "3s");
    let mut server = Process::start(command, &scratch, "server");
    assert_eq!(server.wait().code(), Some(2));
    assert!(server.log().contains("appendfsync always can't be used beside JUMPGATE_"), "{}", server.log());
}

#[test]
fn only_the_database_or_the_request_that_asks_waits_for_the_disk() {
    let disks = started(|config| config.cluster.databases[1].syncs_always = Some(true));
    let cluster = &disks.cluster;
    let synced = cluster.http(0).ask("PUT /v1/kv/a?sync=always", b"1").expect("it answers");
    assert_eq!((synced.status, synced.header("jumpgate-sync")), (201, "always"));
    for (target, status) in [("a", 204), ("a?sync=true", 400)] {
        let answer = cluster.http(0).ask(&format!("PUT /v1/kv/{target}"), b"1").expect("it answers");
        assert_eq!((answer.status, answer.header("jumpgate-sync")), (status, ""));
    }
    let settings = ask(cluster, &["CONFIG GET appendfsync", "SELECT 1", "CONFIG GET appendfsync"]);
    assert!(settings[0].contains("everysec") && settings[2].contains("always"), "{settings:?}");

    disks.set("hung", true);
    let replies = last_replies(cluster, &[&["SET a 1"], &["SELECT 1", "SET a 1"], &["FLUSHALL"]]);
    assert!(replies[0] == "OK" && replies[1..].iter().all(|reply| reply.starts_with("!UN")), "{replies:?}");
    let heads = HTTP_WRITES.map(|(head, _)| format!("{head}&sync=always"));
    let asking = Vec::from_iter(heads.iter().zip(HTTP_WRITES).map(|(head, (_, body))| (head.as_str(), body)));
    for (answer, request) in answers(cluster, &asking).iter().zip(&asking) {
        assert!(is_unconfirmed(answer), "{request:?}: {answer:?}");
    }
    let answers = answers(cluster, &HTTP_WRITES);
    assert!(!answers.iter().any(is_unconfirmed), "{answers:?}");
}

#[test]
fn without_a_journal_each_request_for_a_sync_is_refused() {
    let cluster = Cluster::start_with(1, |config| config.gateway.redis_over_http = true);
    let more =
        [("POST /v1/redis?timeout=1s", r#"["FLUSHDB"]"#), ("POST /v1/redis?timeout=1s", r#"["FUNCTION","FLUSH"]"#)];
    for (head, body) in HTTP_WRITES.into_iter().chain(more) {
        let (_, answer) = &answers(&cluster, &[(&format!("{head}&sync=always"), body)])[0];
        assert!(answer.contains("writes must be synced to a disk, but no node has a journal"), "{head}: {answer}");
    }
}

#[test]
fn a_request_is_not_synced_where_a_loss_is_accepted() {
    let disks = started(|config| config.cluster.accept_loss_up_to = Some(Duration::from_secs(3)));
    let refused = disks.cluster.http(0).ask("PUT /v1/kv/a?sync=always", b"1").expect("it answers");
    assert_eq!((refused.status, refused.header("jumpgate-sync")), (409, ""));
    assert_eq!(answers(&disks.cluster, &[("GET /v1/kv/a?sync=always", "")])[0].0, 404);
}

#[test]
fn status_names_the_nodes_that_lack_the_setting_or_accept_a_loss() {
    let Disks { mut cluster, scratch: _scratch } = Disks::prepare(3, |config| config.cluster.syncs_always = true);
    cluster.set_views(|node, config| {
        if node == 1 {
            config.cluster.databases[4].syncs_always = Some(false);
        } else if node == 2 {
            config.cluster.syncs_always = false;
            config.cluster.accept_loss_up_to = Some(Duration::from_secs(3));
        }
    });
    start(&mut cluster, &[0, 1, 2]);
    let names_both = |status: &String| status.matches("lacks sync").count() == 2;
    let status = until("it warns", || Some(command(&cluster, &["status"])).filter(names_both));
    assert!(status.contains(r#"n2: it lacks sync = "always" for database 4,"#), "{status}");
    assert!(status.contains("n3: it has accept_loss_up_to") && !status.contains("n1: it"), "{status}");
    let logs_setting = |node| cluster.process(node).log().contains("acknowledges writes to all keys only once");
    assert_eq!([0, 1, 2].map(logs_setting), [true, false, false]);
}
