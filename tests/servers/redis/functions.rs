//! Libraries of functions are the same at all nodes. `tests/redis/replies/compare_newer.py` compares their replies with
//! Redis'.

use jumpgate_testing::resp::Resp;
use jumpgate_types::base::Level;

use super::nodes::{at_each_level, until};
use super::{Served, talk};

async fn load(client: &mut Resp, result: &str) -> String {
    let code = format!("#!lua name=l\nredis.register_function('f', function(keys, args) return {result} end)");
    client.send_words(&[b"FUNCTION", b"LOAD", b"REPLACE", code.as_bytes()]).await;
    client.answer().await
}

#[tokio::test]
async fn a_library_counts_at_once_at_every_node_and_outlives_any_of_them() {
    let mut served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    let mut clients = [served.connect_to(0).await, served.connect_standalone(1).await, served.connect_to(2).await];
    for nth in 0..9 {
        assert_eq!(load(&mut clients[nth % 3], &format!("{nth} + #keys")).await, "\"l\"");
        for client in &mut clients {
            assert_eq!(client.ask("FCALL f 1 k").await, format!(":{}", nth + 1));
        }
    }
    talk(&mut clients[1], &[("SCRIPT FLUSH", "OK"), ("FLUSHALL", "OK")]).await;
    served.stop_node(0).await;
    until(async || served.connect_standalone(2).await.ask("FCALL f 0").await == ":8").await;
    talk(&mut clients[1], &[("FUNCTION DELETE l", "OK")]).await;
    talk(&mut clients[2], &[("FCALL f 0", "!ERR Function not found")]).await;
}

#[test]
fn functions_are_refused_below_level_4() {
    at_each_level(async |served| {
        let mut client = served.connect().await;
        let mut answers = vec![load(&mut client, "1").await];
        for command in ["FCALL f 0", "CLIENT TRACKING ON", "ACL WHOAMI", "GEOADD g 1 1 a", "HGETDEL h FIELDS 1 a"] {
            answers.push(client.ask(command).await);
        }
        let is_refused = |answer: &String| answer.starts_with("!ERR ") && answer.contains("upgrade --finish");
        assert!(answers.iter().all(|it| is_refused(it) == (served.level < Level::FOURTH)), "{answers:?}");
        talk(&mut client, &[("FUNCTION FLUSH", "OK"), ("FUNCTION LIST", "[]")]).await;
    });
}

#[tokio::test]
async fn a_change_of_libraries_succeeds_once_at_each_node_of_the_cluster_port() {
    let served = Served::cluster(3, Level::NEWEST, |_| {}).await;
    let mut clients = [served.connect_to(0).await, served.connect_to(1).await, served.connect_to(2).await];
    let append = async |client: &mut Resp, result: u8| {
        let code = format!("#!lua name=l\nredis.register_function('f', function() return {result} end)");
        client.send_words(&[b"FUNCTION", b"LOAD", code.as_bytes()]).await;
        client.answer().await
    };
    let (taken, missing) = ("!ERR Library 'l' already exists", "!ERR Library not found");
    for _ in 0..2 {
        for client in &mut clients {
            assert_eq!(client.ask("FUNCTION DELETE l").await, missing);
        }
        for client in &mut clients {
            assert_eq!(append(client, 1).await, "\"l\"");
            assert_eq!([append(client, 1).await, append(client, 2).await], [taken, taken]);
        }
        assert_eq!(append(&mut served.connect_standalone(1).await, 1).await, taken);
        for client in &mut clients {
            talk(client, &[("FUNCTION DELETE l", "OK"), ("FUNCTION DELETE l", missing)]).await;
        }
        clients.rotate_left(1);
    }
    // Another node's change counts only while its result is there.
    assert_eq!(append(&mut clients[0], 1).await, "\"l\"");
    assert_eq!(load(&mut clients[0], "2").await, "\"l\"");
    assert_eq!(append(&mut clients[1], 1).await, taken);
}
