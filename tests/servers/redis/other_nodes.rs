//! The standalone ports find the clients and scripts of other nodes. `tests/redis/replies/compare_nodes.py` compares
//! that with Redis, and pauses and kills nodes.

use std::fs;

use jumpgate_gateway::access::{self, Role};
use jumpgate_testing::processes::Scratch;
use jumpgate_testing::resp::Resp;
use jumpgate_types::base::Level;

use super::nodes::until;
use super::{Served, talk};

/// The digest of `return(7)`.
const SEVEN: &str = "bc70ae583496ef68242126e5f723b4224435af02";
const NO_TARGET: &str = "!ERR The client ID you want redirect to does not exist";

async fn three_nodes(is_one_server: bool) -> Served {
    Served::cluster(3, Level::NEWEST, |config| config.gateway.one_server = is_one_server).await
}

async fn named(served: &Served, node: usize, name: &str) -> Resp {
    let mut client = served.connect_standalone(node).await;
    assert_eq!(client.ask(&format!("CLIENT SETNAME {name}")).await, "OK");
    client
}

async fn id_of(client: &mut Resp) -> String {
    client.ask("CLIENT ID").await[1..].to_owned()
}

/// The sorted names in `CLIENT LIST`, with these arguments.
async fn names(client: &mut Resp, filter: &str) -> Vec<String> {
    let text = client.ask(format!("CLIENT LIST {filter}").trim_end()).await;
    assert!(text.starts_with('"'), "{text}");
    let mut names = Vec::from_iter(text.split(' ').filter_map(|field| field.strip_prefix("name=")).map(str::to_owned));
    names.sort();
    names
}

/// Lets `worker` wait for a job. Returns its id.
async fn block(worker: &mut Resp, neighbour: &mut Resp) -> String {
    let id = id_of(worker).await;
    worker.send("BLPOP jobs 0").await;
    until(async || neighbour.ask("INFO clients").await.contains("blocked_clients:1")).await;
    id
}

fn dropped(key: &str) -> String {
    format!(">[\"invalidate\", [\"{key}\"]]")
}

#[tokio::test]
async fn an_id_finds_its_client_at_any_node_but_not_at_the_cluster_port() {
    let served = three_nodes(false).await;
    let (mut operator, mut cluster_port) = (named(&served, 0, "operator").await, served.connect_to(0).await);
    let (mut worker, mut neighbour) = (named(&served, 2, "worker").await, named(&served, 2, "neighbour").await);
    let (id, own) = (block(&mut worker, &mut neighbour).await, id_of(&mut operator).await);
    let (unblock, kill) = (format!("CLIENT UNBLOCK {id} ERROR"), format!("CLIENT KILL ID {id}"));
    talk(&mut cluster_port, &[(&unblock, ":0"), (&kill, ":0"), (&format!("CLIENT LIST ID {id}"), "\"\"")]).await;
    assert_eq!(names(&mut operator, &format!("ID {id} {own} 1 63 -1")).await, ["operator", "worker"]);
    assert_eq!(names(&mut operator, "").await, ["", "operator"], "without the setting");
    talk(&mut operator, &[("CLIENT KILL TYPE normal", ":1"), (&unblock, ":1"), (&unblock, ":0")]).await;
    assert!(worker.answer().await.starts_with("!UNBLOCKED "));
    talk(&mut operator, &[(&format!("{kill} TYPE pubsub"), ":0"), (&kill, ":1"), (&kill, ":0")]).await;
    assert_eq!([worker.answer().await, neighbour.ask("PING").await], ["closed", "PONG"]);
}

#[tokio::test]
async fn below_level_7_each_node_keeps_to_itself() {
    let served = Served::cluster(3, Level::SIXTH, |config| config.gateway.one_server = true).await;
    let mut operator = named(&served, 0, "operator").await;
    let (mut worker, mut neighbour) = (named(&served, 1, "worker").await, named(&served, 1, "neighbour").await);
    assert_eq!(neighbour.ask("EVAL return(7) 0").await, ":7");
    let id = block(&mut worker, &mut neighbour).await;
    let lines = [
        (&*format!("CLIENT UNBLOCK {id}"), ":0"),
        (&format!("CLIENT KILL ID {id}"), ":0"),
        (&format!("CLIENT TRACKING ON REDIRECT {id}"), &format!("{NO_TARGET}; both connections need the same node")),
        (&format!("SCRIPT EXISTS {SEVEN}"), "[:0]"),
    ];
    talk(&mut operator, &lines).await;
    assert_eq!(names(&mut operator, "").await, ["operator"]);
}

#[tokio::test]
async fn one_server_lists_and_kills_the_clients_of_all_running_nodes() {
    let mut served = three_nodes(true).await;
    let (mut operator, mut listener) = (named(&served, 1, "operator").await, named(&served, 0, "listener").await);
    let (mut first, mut last) = (named(&served, 0, "first").await, named(&served, 2, "last").await);
    listener.ask("SUBSCRIBE news").await;
    until(async || names(&mut operator, "TYPE pubsub").await == ["listener"]).await;
    assert_eq!(names(&mut operator, "").await, ["first", "last", "listener", "operator"]);
    let info = last.ask("CLIENT INFO").await;
    let address = info.split(' ').find_map(|field| field.strip_prefix("addr=")).expect("an address");
    let by_address = format!("CLIENT KILL {address}");
    talk(&mut operator, &[(&by_address, "OK"), (&by_address, "!ERR No such client")]).await;
    assert_eq!(last.answer().await, "closed");

    let lost = id_of(&mut named(&served, 2, "lost").await).await;
    served.stop_node(2).await;
    until(async || operator.ask(&format!("CLIENT UNBLOCK {lost}")).await == ":0").await;
    assert_eq!(names(&mut operator, "").await, ["first", "listener", "operator"]);
    assert_eq!(names(&mut served.connect_to(1).await, "").await, ["", "operator"], "at the cluster port");
    until(async || names(&mut operator, "").await.len() == 3).await;
    assert_eq!(operator.ask("CLIENT KILL TYPE normal SKIPME no").await, ":2");
    assert_eq!([operator.answer().await, first.answer().await], ["closed", "closed"]);
}

#[tokio::test]
async fn one_server_has_one_slow_log_which_comes_in_pages() {
    let served = three_nodes(true).await;
    let mut clients = Vec::new();
    for node in 0..3 {
        clients.push(named(&served, node, &format!("at{node}")).await);
        talk(&mut clients[node], &[("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 1000", "OK")]).await;
    }
    // Together, the entries of one node are longer than a page.
    let words = format!(" {}", "k".repeat(128)).repeat(30);
    for nth in 0..600 {
        assert_eq!(clients[if nth % 10 == 0 { 2 } else { 1 }].ask(&format!("EXISTS key{nth}{words}")).await, ":0");
    }
    let log = clients[0].ask("SLOWLOG GET -1").await;
    let numbers = log.split("\"key").skip(1).filter_map(|rest| rest.split('"').next()?.parse::<usize>().ok());
    assert_eq!(Vec::from_iter(numbers), Vec::from_iter((0..600).rev()));
    let ids = log.split("[:").skip(1).filter_map(|rest| rest.split(',').next()?.parse::<u64>().ok());
    assert!(Vec::from_iter(ids).is_sorted_by(|newer, older| newer > older && *newer < 1 << 53));
    talk(&mut clients[0], &[("SLOWLOG LEN", ":600..=620")]).await;
    for client in &mut clients {
        talk(client, &[("CONFIG SET slowlog-log-slower-than -1 slowlog-max-len 50", "OK")]).await;
    }
    assert_eq!(clients[0].ask("SLOWLOG GET -1").await.matches("127.0.0.1:").count(), 50);
    talk(&mut clients[0], &[("SLOWLOG LEN", ":50"), ("SLOWLOG RESET", "OK")]).await;
    talk(&mut clients[1], &[("SLOWLOG LEN", ":0")]).await;
}

#[tokio::test]
async fn invalidations_are_redirected_to_another_node() {
    let served = three_nodes(false).await;
    let (mut target, mut writer) = (served.connect_standalone(1).await, served.connect_standalone(2).await);
    target.ask("HELLO 3").await;
    let id = id_of(&mut target).await;
    let redirect = format!("CLIENT TRACKING ON REDIRECT {id}");
    let mut follower = served.connect_standalone(0).await;
    assert_eq!(follower.ask(&format!("{redirect} BCAST PREFIX a")).await, "OK");
    talk(&mut writer, &[("SET b 1", "OK"), ("SET a 1", "OK")]).await;
    assert_eq!(target.answer().await, dropped("a"));

    let mut reader = served.connect_standalone(2).await;
    reader.ask("HELLO 3").await;
    talk(&mut reader, &[(&redirect, "OK"), ("CLIENT GETREDIR", &format!(":{id}")), ("GET k", "nil")]).await;
    talk(&mut writer, &[("SET k 1", "OK"), ("SET a 2", "OK")]).await;
    assert_eq!([target.answer().await, target.answer().await], [dropped("k"), dropped("a")]);
    let mut neighbour = served.connect_standalone(1).await;
    assert!(neighbour.ask("INFO clients").await.contains("tracking_clients:0"), "they count at their own nodes");
    // Its own node doesn't know what it has read.
    assert_eq!(reader.ask("CLIENT TRACKING ON").await, "OK");
    assert_eq!(reader.answer().await, ">[\"invalidate\", nil]");

    drop(target);
    until(async || reader.ask(&redirect).await == NO_TARGET).await;
}

#[tokio::test]
async fn a_script_of_eval_is_found_at_other_nodes_until_it_is_flushed() {
    let served = three_nodes(false).await;
    let mut clients = [named(&served, 0, "a").await, named(&served, 1, "b").await, named(&served, 2, "c").await];
    let (call, exists) = (format!("EVALSHA {SEVEN} 0"), format!("SCRIPT EXISTS {SEVEN} {}", "0".repeat(40)));
    talk(&mut clients[0], &[("EVAL return(7) 0", ":7")]).await;
    assert!(served.connect_to(1).await.ask(&call).await.starts_with("!NOSCRIPT "), "at the cluster port");
    let transaction = [("MULTI", "OK"), ("INCR n", "QUEUED"), (&call, "QUEUED"), ("EXEC", "[:1, :7]")];
    talk(&mut clients[1], &transaction).await;
    talk(&mut clients[2], &[(&exists, "[:1, :0]"), ("SCRIPT FLUSH", "OK")]).await;
    for client in &mut clients {
        assert!(client.ask(&call).await.starts_with("!NOSCRIPT "));
    }

    // A node that hasn't noticed a flush at the cluster port must not bring a loaded script back.
    talk(&mut clients[0], &[("SCRIPT LOAD return(7)", &format!("\"{SEVEN}\""))]).await;
    assert_eq!(served.connect_to(1).await.ask("SCRIPT FLUSH").await, "OK");
    talk(&mut clients[2], &[(&exists, "[:0, :0]")]).await;
}

#[tokio::test]
async fn scripts_are_fetched_in_pages_and_none_that_is_longer_than_one() {
    let served = three_nodes(false).await;
    let (mut first, mut second) = (named(&served, 0, "a").await, named(&served, 1, "b").await);
    let mut exists = "SCRIPT EXISTS".to_owned();
    for (nth, bytes) in [700 << 10, 700 << 10, 1 << 20].into_iter().enumerate() {
        let text = format!("return({nth})--{}", "x".repeat(bytes));
        assert_eq!(first.ask(&format!("EVAL {text} 0")).await, format!(":{nth}"));
        let digest = first.ask(&format!("EVAL return(redis.sha1hex(ARGV[1])) 0 {text}")).await;
        exists = format!("{exists} {}", digest.trim_matches('"'));
    }
    assert_eq!(second.ask(&exists).await, "[:1, :1, :0]");
}

#[tokio::test]
async fn a_token_reaches_at_other_nodes_only_what_it_does_at_its_own() {
    let scratch = Scratch::new();
    let token = |nth: usize| access::token_of([nth as u8; 32]);
    // Two tokens share a name, and the last node lacks the last token.
    let tokens = [("admin", Role::Admin), ("app", Role::Write), ("app", Role::Write), ("new", Role::Admin)];
    let line = |nth: usize| access::line(tokens[nth].0, tokens[nth].1, &[], &token(nth)).expect("a line");
    let mut served = Served::unstarted(3, Level::NEWEST, |config| config.gateway.one_server = true);
    for (node, count) in [4, 4, 3].into_iter().enumerate() {
        let file = scratch.file(&format!("tokens{node}"));
        fs::write(&file, Vec::from_iter((0..count).map(line)).join("\n")).expect("a file");
        served.config.security.tokens_file = Some(file);
        served.start_node(node);
    }
    served.until_ready().await;
    let log_in = async |node: usize, nth: usize, name: &str| {
        let mut client = served.connect_standalone(node).await;
        client.ask(&format!("HELLO 3 AUTH default {} SETNAME {name}", token(nth))).await;
        client
    };
    let (mut admin, mut app, mut new) =
        (log_in(0, 0, "admin").await, log_in(0, 1, "app").await, log_in(1, 3, "new").await);
    let (mut worker, mut namesake) = (log_in(2, 1, "worker").await, log_in(2, 2, "namesake").await);
    assert_eq!(names(&mut admin, "").await, ["admin", "app", "namesake", "new", "worker"]);
    assert_eq!(names(&mut app, "").await, ["app", "worker"]);
    assert_eq!(names(&mut new, "").await, ["admin", "app", "new"]);
    let (own, foreign) = (id_of(&mut worker).await, id_of(&mut namesake).await);
    assert_eq!(new.ask(&format!("CLIENT KILL ID {own}")).await, ":0");
    assert!(app.ask(&format!("CLIENT KILL ID {own}")).await.starts_with("!NOPERM "));
    let lines = [
        (&*format!("CLIENT LIST ID {foreign}"), "\"\""),
        (&format!("CLIENT TRACKING ON REDIRECT {foreign}"), NO_TARGET),
        (&format!("CLIENT TRACKING ON REDIRECT {own}"), "OK"),
        (&format!("AUTH {}", token(1)), "OK"),
        // Its target would not hear of this token's keys.
        (&format!("AUTH {}", token(2)), "closed"),
    ];
    talk(&mut app, &lines).await;
}

#[tokio::test]
async fn a_connection_hears_through_another_node_only_of_its_own_databases() {
    let scratch = Scratch::new();
    let (admin, narrow) = (access::token_of([1; 32]), access::token_of([2; 32]));
    let line = |name, role, token| access::line(name, role, &[], token).expect("a line");
    let narrow_line = access::line_for_databases(&line("narrow", Role::Read, &narrow), &[0]).expect("a line");
    let file = scratch.file("tokens");
    fs::write(&file, format!("{}\n{narrow_line}", line("admin", Role::Admin, &admin))).expect("a file");
    let served = Served::cluster(3, Level::NEWEST, |config| config.security.tokens_file = Some(file.clone())).await;
    let (mut reader, mut target) = (served.connect_standalone(0).await, served.connect_standalone(1).await);
    let (as_admin, as_narrow) = (format!("AUTH {admin}"), format!("AUTH {narrow}"));
    talk(&mut target, &[(&as_narrow, "OK")]).await;
    let redirect = format!("CLIENT TRACKING ON REDIRECT {}", id_of(&mut target).await);
    talk(&mut reader, &[(&as_admin, "OK"), (&redirect, NO_TARGET)]).await;
    talk(&mut target, &[(&as_admin, "OK")]).await;
    talk(&mut reader, &[(&redirect, "OK")]).await;
    talk(&mut target, &[(&as_admin, "OK"), (&as_narrow, "closed")]).await;
}
