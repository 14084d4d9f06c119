//! All nodes are stopped while clients write, and started again. Every acknowledged write must be there.

use std::fs;
use std::path::PathBuf;

use jumpgate_testing::processes::{Cluster, Process, Scratch, Start, contents, program, until};

use super::traffic::during_traffic;

/// What else happens to one node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mishap {
    None,
    Missing,
    Damaged,
    Killed,
}

/// A cluster whose nodes keep their data, with the folder for it.
fn keeping(nodes: u16) -> (Cluster, Scratch) {
    let scratch = Scratch::new();
    let folder = scratch.file("{node}");
    let cluster = Cluster::start_with(nodes, |config| config.cluster.keep = Some(folder));
    (cluster, scratch)
}

fn file(scratch: &Scratch, node: usize) -> PathBuf {
    scratch.file(&format!("n{}/n{}.kept", node + 1, node + 1))
}

fn stop_all(cluster: &mut Cluster) {
    let running = cluster.running();
    running.iter().for_each(|node| cluster.process(*node).signal("TERM"));
    assert!(running.into_iter().all(|node| cluster.wait(node).success()));
}

fn stop_under_traffic(nodes: u16, mishap: Mishap) {
    let (cluster, scratch) = keeping(nodes);
    during_traffic(cluster, |cluster, wait_for_traffic| {
        wait_for_traffic();
        let victim = (cluster.leader() + 1) % usize::from(nodes);
        if mishap == Mishap::Killed {
            cluster.kill(&[victim]);
        }
        stop_all(cluster);
        let file = file(&scratch, victim);
        match mishap {
            Mishap::Missing => fs::remove_file(&file).expect("it was written"),
            Mishap::Damaged => {
                let mut bytes = fs::read(&file).expect("it was written");
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                fs::write(&file, bytes).expect("it can be replaced");
            }
            Mishap::None | Mishap::Killed => {}
        }
        (0..usize::from(nodes)).for_each(|node| cluster.spawn(node));
        cluster.wait_until_whole();
        if mishap == Mishap::Damaged {
            let logs = cluster.texts("err").concat();
            assert!(logs.contains(&format!("{} can't be used: it is damaged", file.display())), "{logs}");
        }
        let is_left = || (0..usize::from(nodes)).any(|node| fs::exists(file_used(&scratch, node)).unwrap_or(true));
        until("the files are deleted", || (!is_left()).then_some(()));
    });
}

fn file_used(scratch: &Scratch, node: usize) -> PathBuf {
    file(scratch, node).with_extension("kept.used")
}

#[test]
fn three_nodes_are_stopped_and_nothing_is_lost() {
    stop_under_traffic(3, Mishap::None);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn five_nodes_are_stopped_and_nothing_is_lost() {
    stop_under_traffic(5, Mishap::None);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn of_three_files_one_is_missing() {
    stop_under_traffic(3, Mishap::Missing);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn of_five_files_one_is_damaged() {
    stop_under_traffic(5, Mishap::Damaged);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn of_three_nodes_one_is_killed() {
    stop_under_traffic(3, Mishap::Killed);
}

#[test]
fn a_node_that_can_t_write_its_file_fails_at_a_second_signal_and_the_others_have_its_data() {
    let (mut cluster, scratch) = keeping(3);
    let stored = contents("kept/", 100);
    cluster.put_all(&[0, 1, 2], &stored);
    let in_the_way = file(&scratch, 1).with_extension("kept.part");
    fs::create_dir(&in_the_way).expect("the folder is there");
    (0..3).for_each(|node| cluster.process(node).signal("TERM"));
    until("it says why it stays", || cluster.process(1).log().contains("doesn't end yet").then_some(()));
    cluster.process(1).signal("TERM");
    assert_eq!([0, 1, 2].map(|node| cluster.wait(node).code()), [Some(0), Some(1), Some(0)]);
    fs::remove_dir(&in_the_way).expect("it is empty");
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_until_whole();
    cluster.expect(&[0, 1, 2], &stored);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_restart_of_one_node_keeps_nothing_and_one_that_can_t_write_says_so_at_once() {
    let (mut cluster, scratch) = keeping(3);
    let stored = contents("kept/", 100);
    cluster.put_all(&[0, 1, 2], &stored);
    assert!(cluster.stop(1).success());
    assert!(!fs::exists(file(&scratch, 1)).expect("the folder is there"), "the others have everything");
    fs::remove_dir_all(scratch.file("n2")).expect("it is empty");
    fs::write(scratch.file("n2"), "a file in the place of the folder").expect("a file");
    let refused = cluster.command(1).output().expect("the program starts");
    let complaint = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(2), "{complaint}");
    assert!(complaint.contains("[cluster] keep:"), "{complaint}");
    fs::remove_file(scratch.file("n2")).expect("it is there");
    cluster.spawn(1);
    cluster.wait_until_whole();
    cluster.expect(&[1], &stored);
}

/// Runs a command at the gateway of `node`, and returns its output.
fn command(cluster: &Cluster, node: usize, arguments: &[&str]) -> String {
    let ran = program(arguments).args(["--url", &cluster.config.nodes[node].advertise]).output().expect("it starts");
    assert!(ran.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&ran.stderr));
    String::from_utf8(ran.stdout).expect("text")
}

#[test]
fn a_folder_that_is_removed_while_the_cluster_runs_is_made_again() {
    let (mut cluster, scratch) = keeping(3);
    let stored = contents("kept/", 100);
    cluster.put_all(&[0, 1, 2], &stored);
    (1..=3).for_each(|node| fs::remove_dir_all(scratch.file(&format!("n{node}"))).expect("it is there"));
    stop_all(&mut cluster);
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_until_whole();
    cluster.expect(&[0, 1, 2], &stored);
    assert!(cluster.process(0).log().contains("continues with data that is"), "the age of the file is logged");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn every_node_says_for_whose_files_the_cluster_waits_and_only_an_operator_deletes_a_file() {
    let (mut cluster, scratch) = keeping(3);
    cluster.put_all(&[0, 1, 2], &contents("kept/", 100));
    stop_all(&mut cluster);
    // The first node's file is the only one, and belongs to a cluster of another name.
    (1..3).for_each(|node| fs::remove_file(file(&scratch, node)).expect("it was written"));
    let kept = fs::read(file(&scratch, 0)).expect("it was written");
    cluster.set_views(|_, config| "another".clone_into(&mut config.cluster.name));
    (0..3).for_each(|node| cluster.spawn(node));
    let advice = "jumpgate init --force --without n1";
    for node in 0..3 {
        let answer = || cluster.http(node).ask("GET /readyz", b"").ok().filter(|answer| answer.status == 503);
        until("/readyz says why", || answer().filter(|it| String::from_utf8_lossy(&it.body).contains(advice)));
        assert!(command(&cluster, node, &["status"]).contains(advice));
    }
    let status = cluster.status(0);
    let follower = status.nodes.iter().position(|node| Some(&node.name) != status.leader.as_ref()).expect("two follow");
    let report = command(&cluster, follower, &["init", "--force", "--without", "n1", "--yes"]);
    assert!(report.contains("the files of n1 are not used, and are set aside"), "{report}");
    cluster.wait_until_whole();
    let is_shown = |node| command(&cluster, node, &["status"]).contains("n1 has set 1 kept file(s) aside");
    until("another node shows the file", || is_shown(2).then_some(()));
    let aside = file(&scratch, 0).with_extension("kept.aside.1");
    assert!(command(&cluster, 0, &["delete-set-aside", "--dry-run"]).contains("n1.kept.aside.1"));
    assert_eq!(fs::read(&aside).expect("it is there"), kept);
    command(&cluster, 0, &["delete-set-aside", "--yes"]);
    assert!(!fs::exists(&aside).expect("the folder is there"));
    until("no node shows the file", || (!is_shown(0) && !is_shown(2)).then_some(()));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_node_that_can_t_mark_its_file_as_used_ends_before_it_acknowledges_anything() {
    let (mut cluster, scratch) = keeping(3);
    let stored = contents("kept/", 100);
    cluster.put_all(&[0, 1, 2], &stored);
    stop_all(&mut cluster);
    cluster.spawn(0);
    until("n1 has read its file", || cluster.process(0).log().contains("has kept copies of").then_some(()));
    // Unlike a mode, this stops root too.
    let (folder, elsewhere) = (scratch.file("n1"), scratch.file("elsewhere"));
    fs::rename(&folder, &elsewhere).expect("it is there");
    fs::write(&folder, "a file in the place of the folder").expect("a file");
    (1..3).for_each(|node| cluster.spawn(node));
    assert_eq!(cluster.wait(0).code(), Some(1));
    assert!(cluster.texts("err").concat().contains("could not be marked as used"));
    fs::remove_file(&folder).and_then(|()| fs::rename(&elsewhere, &folder)).expect("both are there");
    cluster.spawn(0);
    cluster.wait_until_whole();
    cluster.expect(&[0, 1, 2], &stored);
}

#[test]
fn files_that_are_removed_after_they_were_read_lose_nothing() {
    let (mut cluster, scratch) = keeping(3);
    let stored = contents("kept/", 100);
    cluster.put_all(&[0, 1, 2], &stored);
    stop_all(&mut cluster);
    for node in 0..2 {
        cluster.spawn(node);
        let has_read = |log: &String| log.contains(&format!("n{} has kept copies of", node + 1));
        until("it has read its file", || cluster.texts("err").into_iter().find(has_read));
        fs::remove_file(file(&scratch, node)).expect("it is there");
    }
    cluster.spawn(2);
    cluster.wait_until_whole();
    cluster.expect(&[0, 1, 2], &stored);
}

#[test]
fn files_that_were_complete_but_not_renamed_count() {
    let (mut cluster, scratch) = keeping(3);
    let stored = contents("kept/", 100);
    cluster.put_all(&[0, 1, 2], &stored);
    stop_all(&mut cluster);
    for node in 0..3 {
        fs::rename(file(&scratch, node), file(&scratch, node).with_extension("kept.part")).expect("it was written");
        cluster.spawn(node);
    }
    cluster.wait_until_whole();
    cluster.expect(&[0, 1, 2], &stored);
}

#[test]
fn files_that_name_more_nodes_than_the_configuration_wait_for_a_command_that_works() {
    let (mut cluster, _scratch) = keeping(3);
    cluster.put_all(&[0, 1, 2], &contents("kept/", 100));
    stop_all(&mut cluster);
    cluster.set_views(|_, config| {
        config.nodes.truncate(1);
        config.cluster.min_copies = 1;
    });
    cluster.spawn(0);
    let says_why = |text: &str| text.contains("2 more node(s) than cluster.toml") && text.contains("accept-loss");
    let answer = || cluster.http(0).ask("GET /readyz", b"").ok();
    until("/readyz says why", || answer().filter(|it| says_why(&String::from_utf8_lossy(&it.body))));
    assert!(command(&cluster, 0, &["accept-loss", "--yes"]).contains("LOST"));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn the_last_node_of_a_stopped_majority_founds_the_next_cluster_with_it() {
    let (mut cluster, _scratch) = keeping(3);
    let stored = contents("kept/", 100);
    cluster.put_all(&[0, 1, 2], &stored);
    (0..2).for_each(|node| cluster.process(node).signal("TERM"));
    assert!((0..2).all(|node| cluster.wait(node).success()));
    (0..2).for_each(|node| cluster.spawn(node));
    cluster.wait_until_whole();
    cluster.expect(&[0, 1, 2], &stored);
}

fn start_all(cluster: &mut Cluster) {
    for node in 0..cluster.config.nodes.len() {
        cluster.spawn(node);
    }
    cluster.wait_until_whole();
}

/// The exit code and the log of n1, which must end by itself.
fn refused_start(cluster: &Cluster) -> (Option<i32>, String) {
    let mut process = Process::start(cluster.command(0), cluster.scratch(), "refused");
    (process.wait().code(), process.log())
}

#[test]
fn a_node_starts_only_if_it_is_told_where_a_stop_leaves_the_data() {
    let (code, said) = refused_start(&Cluster::prepare(1, |config| config.cluster.is_keep_off = false));
    assert_eq!(code, Some(2), "{said}");
    for line in [r#"journal = "/var/lib/jumpgate""#, r#"keep = "/var/lib/jumpgate""#, r#"keep = "off""#] {
        assert!(said.contains(line), "{line} is not in {said}");
    }
}

#[test]
fn off_is_no_folder() {
    let (mut cluster, folder) = (Cluster::prepare(1, |_| {}), Scratch::new());
    let prefix = ["/usr/bin/env".to_owned(), format!("--chdir={}", folder.folder().display())].into();
    cluster.start_by(0, Start { prefix, ..Start::default() });
    start_all(&mut cluster);
    cluster.put(0, "job", b"1");
    stop_all(&mut cluster);
    assert_eq!(fs::read_dir(folder.folder()).expect("it is listed").count(), 0);
}

#[test]
fn files_move_from_memory_to_the_disk_and_back_and_outlast_a_reboot_there() {
    let [memory, disk] = Scratch::in_memory_and_on_disk();
    let mut cluster = Cluster::start_with(3, |config| config.cluster.keep = Some(memory.file("{node}")));
    let stored = contents("kept/", 50);
    cluster.put_all(&[0, 1, 2], &stored);
    stop_all(&mut cluster);

    cluster.set_views(|_, config| config.cluster.keep_on_disk = Some(disk.file("{node}")));
    start_all(&mut cluster);
    cluster.expect(&[0, 1, 2], &stored);
    stop_all(&mut cluster);
    // As a reboot does.
    for node in ["n1", "n2", "n3"] {
        fs::remove_dir_all(memory.file(node)).expect("it has the link");
    }
    start_all(&mut cluster);
    cluster.expect(&[0, 1, 2], &stored);
    stop_all(&mut cluster);

    cluster.set_views(|_, _| {});
    start_all(&mut cluster);
    cluster.expect(&[0, 1, 2], &stored);
}

#[test]
fn a_node_does_not_start_without_a_file_that_it_can_not_move_to_the_disk() {
    let [memory, disk] = Scratch::in_memory_and_on_disk();
    let mut cluster = Cluster::start_with(1, |config| config.cluster.keep = Some(memory.file("{node}")));
    let stored = contents("kept/", 50);
    cluster.put_all(&[0], &stored);
    stop_all(&mut cluster);

    cluster.set_views(|_, config| config.cluster.keep_on_disk = Some(disk.file("{node}")));
    let obstacle = disk.file("n1/n1.kept.moving");
    fs::create_dir_all(&obstacle).expect("it is made");
    let (code, said) = refused_start(&cluster);
    assert!(code == Some(2) && said.contains("a file stays in memory"), "{said}");
    fs::remove_dir(obstacle).expect("it is empty");
    start_all(&mut cluster);
    cluster.expect(&[0], &stored);
}

#[test]
fn without_a_journal_a_stop_waits_for_the_disk_instead_of_writing_to_memory() {
    let [memory, disk] = Scratch::in_memory_and_on_disk();
    let mut cluster = Cluster::start_with(1, |config| {
        config.cluster.keep = Some(memory.file("{node}"));
        config.cluster.keep_on_disk = Some(disk.file("{node}"));
    });
    cluster.put(0, "job", b"1");
    let obstacle = disk.file("n1/n1.kept.part");
    fs::create_dir(&obstacle).expect("it is made");
    cluster.process(0).signal("TERM");
    until("the disk refuses the file", || cluster.process(0).log().contains("can't be written").then_some(()));
    fs::remove_dir(obstacle).expect("it is empty");
    assert!(cluster.wait(0).success());
    assert!(file(&disk, 0).exists() && !file(&memory, 0).exists());
}

#[test]
fn with_a_journal_no_file_is_kept_in_memory_and_a_start_without_the_journal_finds_the_data() {
    let [memory, disk] = Scratch::in_memory_and_on_disk();
    let mut cluster = Cluster::start_with(3, |config| {
        config.cluster.keep = Some(memory.file("{node}"));
        config.cluster.journal = Some(disk.file("{node}"));
    });
    let stored = contents("kept/", 50);
    cluster.put_all(&[0, 1, 2], &stored);
    let limits = cluster.http(0).ask("GET /v1/limits", b"").expect("it runs").json();
    assert!(limits["memory"]["budget_bytes"].is_u64(), "{limits}");
    stop_all(&mut cluster);
    assert!((0..3).all(|node| file(&disk, node).exists() && !file(&memory, node).exists()));
    cluster.set_views(|_, config| config.cluster.journal = None);
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_until_whole();
    cluster.expect(&[0, 1, 2], &stored);
}
