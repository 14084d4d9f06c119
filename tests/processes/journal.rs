//! Nodes with journals that are killed, stopped and given bad disks. `tests/drills/power_cuts` also drops what wasn't
//! synced.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use jumpgate_testing::processes::{Cluster, Contents, Scratch, add_redis_standalone, contents, program, until};
use jumpgate_testing::resp::Resp;
use serde_json::Value;

const ALL: [usize; 3] = [0, 1, 2];

/// Three nodes with journals and some values, which are on two disks each.
fn journaling() -> (Cluster, Scratch, Contents) {
    let scratch = Scratch::new();
    let cluster = Cluster::start_with(3, |config| {
        config.cluster.journal = Some(scratch.file("{node}"));
        add_redis_standalone(config);
    });
    let stored = contents("journal/", 100);
    cluster.put_all(&ALL, &stored);
    assert_eq!(ask(&cluster, &["WAITAOF 1 1 0"]), ["[:1, :1]"]);
    until("the promise is on the disks", || (journal(&cluster, 0)["majority_suffices"] == true).then_some(()));
    (cluster, scratch, stored)
}

/// The replies of the first node that runs.
pub(super) fn ask(cluster: &Cluster, commands: &[&str]) -> Vec<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let port = cluster.redis_standalone_port(cluster.running()[0]);
        let (mut client, mut replies) = (Resp::connect((Ipv4Addr::LOCALHOST, port).into()).await, Vec::new());
        for command in commands {
            replies.push(client.ask(command).await);
        }
        replies
    })
}

fn journal(cluster: &Cluster, node: usize) -> Value {
    cluster.http(node).ask("GET /v1/cluster", b"").map_or(Value::Null, |answer| answer.json()["journal"].clone())
}

pub(super) fn command(cluster: &Cluster, arguments: &[&str]) -> String {
    let ran = program(arguments).args(["--url", &cluster.config.nodes[0].advertise]).output().expect("it starts");
    String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned()
}

/// The files of a node's journal, without its promise.
fn files(scratch: &Scratch, node: usize) -> Vec<PathBuf> {
    let entries = fs::read_dir(scratch.file(&format!("n{}", node + 1))).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|path| path.extension().is_none_or(|end| end != "promise")).collect()
}

pub(super) fn start(cluster: &mut Cluster, nodes: &[usize]) {
    nodes.iter().for_each(|node| cluster.spawn(*node));
    cluster.wait_until_whole();
}

#[test]
fn all_nodes_are_killed_and_go_on_with_their_journals() {
    let (mut cluster, scratch, stored) = journaling();
    let replies = ask(&cluster, &["RPUSH jobs a b", "SET lease x PX 600000", "BGREWRITEAOF", "WAITAOF 1 0 0"]);
    assert!(replies[2].contains("rewriting started") && replies[3].starts_with("[:1"), "{replies:?}");
    let version = cluster.put(0, "last", b"maybe lost");
    cluster.kill(&ALL);
    start(&mut cluster, &ALL);
    cluster.expect(&ALL, &stored);
    let replies = ask(&cluster, &["LLEN jobs", "PTTL lease", "INFO persistence"]);
    let left_ms: u64 = replies[1][1..].parse().expect("it has a time to live");
    assert!(replies[0] == ":2" && left_ms < 600_000 && replies[2].contains("aof_enabled:1"), "{replies:?}");
    assert!(cluster.put(0, "last", b"new") > version + 50_000_000, "versions leap");
    assert!(command(&cluster, &["status"]).contains("they were complete up to 20"));
    assert!(cluster.process(1).log().contains("The data is complete up to 20"));
    for node in ALL {
        let [file] = until("the old files are deleted", || <[PathBuf; 1]>::try_from(files(&scratch, node)).ok());
        assert_eq!(file.metadata().map(|it| it.mode() & 0o777).ok(), Some(0o600));
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_planned_stop_loses_nothing_with_the_journal_alone() {
    let (mut cluster, _scratch, _) = journaling();
    let stored = contents("late/", 20);
    cluster.put_all(&ALL, &stored);
    ALL.iter().for_each(|node| cluster.process(*node).signal("TERM"));
    assert!(ALL.iter().all(|node| cluster.wait(*node).success()));
    start(&mut cluster, &ALL);
    cluster.expect(&ALL, &stored);
    until("the start is called complete", || (journal(&cluster, 0)["has_lost_nothing"] == true).then_some(()));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_survivor_goes_on_with_the_journals_of_the_majority_once_all_nodes_run() {
    let (mut cluster, _scratch, stored) = journaling();
    cluster.kill(&[1, 2]);
    until("it names the command", || {
        command(&cluster, &["status"]).contains("missing nodes: the cluster waits for n2,n3").then_some(())
    });
    start(&mut cluster, &[1, 2]);
    cluster.expect(&ALL, &stored);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn one_disk_may_be_gone_and_with_two_the_cluster_names_the_cost() {
    let (mut cluster, scratch, stored) = journaling();
    let wipe = |node: &str| fs::remove_dir_all(scratch.file(node)).expect("it is there");
    cluster.kill(&ALL);
    wipe("n3");
    start(&mut cluster, &ALL);
    cluster.expect(&ALL, &stored);
    assert_eq!(ask(&cluster, &["WAITAOF 1 1 0"]), ["[:1, :1]"]);
    // Its first file knows every partition as empty, which would make them old instead of lost.
    until("n1 has deleted its first file", || (!scratch.file("n1").join("n1.journal.1").exists()).then_some(()));
    cluster.kill(&ALL);
    ["n2", "n3"].into_iter().for_each(wipe);
    ALL.iter().for_each(|node| cluster.spawn(*node));
    let said = until("it waits", || Some(command(&cluster, &["status"])).filter(|it| it.contains("are LOST, with")));
    assert!(said.contains("jumpgate recover") && said.contains("database"), "{said}");
    command(&cluster, &["recover", "--yes"]);
    cluster.wait_until("it is founded", |status| status.partitions.lost > 0);
    command(&cluster, &["recover", "--yes"]);
    cluster.wait_until_whole();
    assert!(command(&cluster, &["recover"]).contains("nothing to do"));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_survivor_beside_nodes_with_new_disks_gives_advice_that_helps() {
    let (mut cluster, scratch, _) = journaling();
    cluster.kill(&[1, 2]);
    for (node, name) in [(1, "n2"), (2, "n3")] {
        fs::remove_dir_all(scratch.file(name)).expect("it is there");
        cluster.spawn(node);
    }
    let has_heard_both = |plan: &String| plan.contains("THE JOURNALS OF n2, n3");
    let plan = until("it has a plan", || Some(command(&cluster, &["recover", "--dry-run"])).filter(has_heard_both));
    assert!(plan.contains("writes need 2 nodes") && !plan.contains("run `jumpgate recover`"), "{plan}");
    let status = command(&cluster, &["status"]);
    assert!(status.contains("journal: by the nodes' last reports"), "{status}");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_disk_that_is_gone_stops_no_client_and_the_journal_catches_up_by_itself() {
    let (mut cluster, scratch, _) = journaling();
    fs::rename(scratch.file("n2"), scratch.file("unmounted")).expect("it is there");
    // The node may just have made its folder again.
    until("a file is in its place", || {
        fs::write(scratch.file("n2"), "").inspect_err(|_| _ = fs::remove_dir_all(scratch.file("n2"))).ok()
    });
    let is_behind = |cluster: &Cluster| command(cluster, &["status"]).contains("the journal of n2 falls behind");
    until("another node reports it", || is_behind(&cluster).then_some(()));
    let stored = contents("meanwhile/", 50);
    cluster.put_all(&ALL, &stored);
    assert_eq!(ask(&cluster, &["WAITAOF 1 1 50"])[0].split(' ').nth(1), Some(":0]"));
    assert!(cluster.process(1).log().contains("this node's journal falls behind"));
    fs::remove_file(scratch.file("n2")).expect("it is there");
    until("it has caught up", || (!is_behind(&cluster)).then_some(()));
    assert_eq!(ask(&cluster, &["WAITAOF 1 1 0"]), ["[:1, :1]"]);
    cluster.kill(&ALL);
    fs::remove_dir_all(scratch.file("n1")).expect("it is there");
    start(&mut cluster, &ALL);
    cluster.expect(&ALL, &stored);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_survivor_whose_journal_is_in_trouble_is_not_told_to_restart() {
    let (mut cluster, scratch, _) = journaling();
    until("a file is in the place of its folder", || {
        fs::write(scratch.file("n1"), "").inspect_err(|_| _ = fs::remove_dir_all(scratch.file("n1"))).ok()
    });
    until("it is reported", || command(&cluster, &["status"]).contains("journal of n1 falls behind").then_some(()));
    cluster.kill(&[1, 2]);
    let said = until("a cure", || Some(command(&cluster, &["status"])).filter(|it| it.contains("jumpgate recover")));
    assert!(said.contains("mend the disk of n1 without a restart"), "{said}");
}

/// Waits until the first two nodes serve without the third.
fn until_served(cluster: &Cluster, stored: &Contents) {
    cluster
        .wait_until("it serves", |status| status.quorum && status.partitions.total > 0 && status.partitions.lost == 0);
    cluster.expect(&[0, 1], stored);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_survivor_and_a_restarted_node_go_on_without_a_dead_one_whose_files_override_nothing() {
    let (mut cluster, _scratch, _) = journaling();
    cluster.kill(&[2]);
    let stored: Contents = contents("journal/", 100).into_keys().map(|key| (key, b"newer".to_vec())).collect();
    cluster.put_all(&[0, 1], &stored);
    cluster.kill(&[1]);
    cluster.spawn(1);
    until("a second cluster", || cluster.process(1).log().contains("complete up to").then_some(()));
    until_served(&cluster, &stored);
    start(&mut cluster, &[2]);
    cluster.expect(&ALL, &stored);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn two_of_three_nodes_start_after_each_power_cut() {
    let (mut cluster, _scratch, stored) = journaling();
    for _ in 0..2 {
        cluster.kill(&cluster.running());
        (0..2).for_each(|node| cluster.spawn(node));
        until_served(&cluster, &stored);
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn where_a_restart_needs_all_nodes_one_command_goes_on_without_one() {
    let (scratch, stored) = (Scratch::new(), contents("all/", 50));
    let mut cluster = Cluster::start_with(3, |config| {
        (config.cluster.journal, config.cluster.restarts_need_all) = (Some(scratch.file("{node}")), true);
        add_redis_standalone(config);
    });
    cluster.put_all(&ALL, &stored);
    assert_eq!(ask(&cluster, &["WAITAOF 1 1 0"]), ["[:1, :1]"]);
    cluster.kill(&[1, 2]);
    cluster.spawn(1);
    let plan =
        || Some(command(&cluster, &["recover", "--dry-run"])).filter(|plan| plan.contains("journal folders of n3"));
    until("it shows its plan", plan);
    assert!(command(&cluster, &["status"]).contains("once a process runs for every node"));
    until("it has recovered", || command(&cluster, &["recover", "--yes"]).contains("nothing to do").then_some(()));
    until_served(&cluster, &stored);
}

#[test]
fn files_that_appear_under_a_running_node_stay_and_a_second_process_is_refused() {
    let scratch = Scratch::new();
    let mut cluster = Cluster::start_with(1, |config| {
        config.cluster.journal = Some(scratch.file("{node}"));
        add_redis_standalone(config);
    });
    let stored = contents("volume/", 20);
    cluster.put_all(&[0], &stored);
    assert_eq!(ask(&cluster, &["WAITAOF 1 0 0"]), ["[:1, :0]"]);
    let second = Cluster::prepare(1, |config| config.cluster.journal = Some(scratch.file("{node}")));
    let second = second.command(0).output().expect("it starts");
    assert!(String::from_utf8_lossy(&[second.stdout, second.stderr].concat()).contains("another process runs as n1"));
    cluster.kill(&[0]);
    let (file, late) = (scratch.file("n1").join("n1.journal.1"), scratch.file("late"));
    fs::rename(&file, &late).expect("it is there");
    start(&mut cluster, &[0]);
    fs::rename(&late, &file).expect("it is there");
    until("it is named", || command(&cluster, &["status"]).contains("n1.journal.1 has appeared").then_some(()));
    cluster.kill(&[0]);
    cluster.spawn(0);
    until("it asks", || command(&cluster, &["status"]).contains("jumpgate recover").then_some(()));
    command(&cluster, &["accept-loss", "--yes"]);
    cluster.wait_until_whole();
    cluster.expect(&[0], &stored);
}

#[test]
fn a_file_that_is_overwritten_in_place_is_written_anew() {
    let (_cluster, scratch, _) = journaling();
    let file = scratch.file("n1").join("n1.journal.1");
    let bytes = fs::read(&file).expect("it is there");
    fs::write(&file, &bytes[..100]).expect("it is ours");
    until("the next one has replaced it", || (!file.exists()).then_some(()));
}

#[test]
fn a_hot_key_does_not_grow_the_files() {
    let (cluster, scratch, _) = journaling();
    (0..40).for_each(|_| _ = cluster.put(0, "hot", &vec![7; 1 << 20]));
    assert_eq!(ask(&cluster, &["WAITAOF 1 1 0"]), ["[:1, :1]"]);
    let bytes = |node| files(&scratch, node).iter().flat_map(|file| file.metadata()).map(|it| it.len()).sum::<u64>();
    until("they are rewritten", || ALL.into_iter().all(|node| bytes(node) < 20 << 20).then_some(()));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn the_journal_is_turned_on_and_off_node_by_node() {
    let (scratch, mut cluster, stored) =
        (Scratch::new(), Cluster::start_with(3, add_redis_standalone), contents("on/", 50));
    cluster.put_all(&ALL, &stored);
    assert!(ask(&cluster, &["WAITAOF 1 0 0", "BGSAVE"]).iter().all(|reply| reply.starts_with("!ERR")));
    let restart_with = |cluster: &mut Cluster, is_on: bool, nodes: &[usize]| {
        cluster.set_views(|_, config| config.cluster.journal = is_on.then(|| scratch.file("{node}")));
        for node in nodes {
            assert!(cluster.stop(*node).success());
            start(cluster, &[*node]);
        }
    };
    restart_with(&mut cluster, true, &ALL);
    assert_eq!(ask(&cluster, &["WAITAOF 1 1 0"]), ["[:1, :1]"]);
    cluster.kill(&ALL);
    start(&mut cluster, &ALL);
    cluster.expect(&ALL, &stored);
    restart_with(&mut cluster, false, &ALL);
    cluster.kill(&ALL);
    restart_with(&mut cluster, true, &[]);
    ALL.iter().for_each(|node| cluster.spawn(*node));
    until("old files wait", || command(&cluster, &["status"]).contains("may have run on after").then_some(()));
}

#[test]
fn without_a_journal_an_empty_start_after_a_kill_is_a_warning() {
    let scratch = Scratch::new();
    let mut cluster = Cluster::start_with(1, |config| config.cluster.keep = Some(scratch.file("kept")));
    assert!(!cluster.process(0).log().contains("was killed"));
    cluster.kill(&[0]);
    start(&mut cluster, &[0]);
    until("it warns", || cluster.process(0).log().contains("all data from before is lost").then_some(()));
}
