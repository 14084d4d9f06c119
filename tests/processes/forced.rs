//! An operator forces a node behind a shut firewall: an empty machine to found a cluster, or a running node to begin a generation.

use std::fs;

use jumpgate_testing::processes::{
    Cluster, Contents, Scratch, add_redis_standalone, contents, program, put, read, until,
};
use jumpgate_testing::relay::Relays;
use jumpgate_testing::weather::{self, Cut};
use serde_json::Value;

use crate::journal::ask;

const ALL: [usize; 3] = [0, 1, 2];
const FORCE: [&str; 5] = ["init", "--force", "--without", "n1,n2", "--yes"];

/// Three nodes with 1,000 keys, of which n3 hears no other node.
struct Stage {
    cluster: Cluster,
    relays: Relays,
    journals: Scratch,
    stored: Contents,
}

impl Stage {
    /// Like [`Self::with_running_node`], and n3 is replaced by an empty machine.
    fn set(has_journals: bool) -> Self {
        let mut stage = Self::with_running_node(has_journals);
        stage.cluster.kill(&[2]);
        if has_journals {
            fs::remove_dir_all(stage.journals.file("n3")).expect("n3 had a journal");
        }
        stage.cluster.spawn(2);
        stage.cluster.status(2);
        stage
    }

    /// Without journals, the nodes write kept files when they are stopped.
    fn with_running_node(has_journals: bool) -> Self {
        let journals = Scratch::new();
        let mut cluster = Cluster::prepare(3, |config| {
            if has_journals {
                config.cluster.journal = Some(journals.file("{node}"));
            } else {
                config.cluster.keep = Some(journals.file("{node}"));
            }
            add_redis_standalone(config);
        });
        let relays = Relays::start(&cluster.node_ports(), 1);
        cluster.set_views(|node, config| relays.view(node, config));
        ALL.into_iter().for_each(|node| cluster.spawn(node));
        cluster.wait_until_whole();
        let stored = contents("forced/", 1000);
        cluster.put_all(&ALL, &stored);
        if has_journals {
            assert_eq!(ask(&cluster, &["WAITAOF 1 1 0"]), ["[:1, :1]"]);
        }
        relays.cut(&weather::around(2, 3, Cut::BOTH));
        Self { cluster, relays, journals, stored }
    }

    /// The exit code of a command at `node`, and all that it has printed.
    fn run(&self, node: usize, arguments: &[&str]) -> (Option<i32>, String) {
        let url = &self.cluster.config.nodes[node].advertise;
        let ran = program(arguments).args(["--url", url]).output().expect("it starts");
        (ran.status.code(), String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned())
    }

    fn answer(&self, node: usize) -> Value {
        self.cluster.http(node).ask("GET /v1/cluster", b"").map_or(Value::Null, |answer| answer.json())
    }

    /// Forces n3 while the other gateways are silent too, and then opens the firewall. Returns the ids of the healthy
    /// and of the forced cluster.
    fn force(&self) -> [String; 2] {
        (0..2).for_each(|node| self.cluster.process(node).signal("STOP"));
        let (code, said) = self.run(2, &FORCE);
        (0..2).for_each(|node| self.cluster.process(node).signal("CONT"));
        assert_eq!(code, Some(0), "{said}");
        self.cluster.wait_until("both clusters have leaders", |status| status.quorum && status.partitions.total > 0);
        self.relays.heal();
        [0, 2].map(|node| self.cluster.status(node).cluster_id)
    }

    /// Runs `recover` at n3 while the other gateways are silent too. Then the majority gets new keys, and the firewall opens.
    fn recover_by_mistake(&mut self) {
        until("the majority goes on without n3", || {
            let is_left_out = self.answer(0)["nodes"][2]["role"] == "dead" && self.cluster.status(0).quorum;
            (is_left_out && !self.cluster.status(2).quorum).then_some(())
        });
        (0..2).for_each(|node| self.cluster.process(node).signal("STOP"));
        until("n3 is recovered", || (self.run(2, &["recover", "--yes"]).0 == Some(0)).then_some(()));
        (0..2).for_each(|node| self.cluster.process(node).signal("CONT"));
        assert_eq!(self.cluster.status(2).generation, 1);
        let newer = contents("newer/", 300);
        until("the majority has a leader", || self.cluster.status(0).quorum.then_some(()));
        self.cluster.put_all(&[0, 1], &newer);
        self.stored.extend(newer);
        self.relays.heal();
    }

    /// Waits until the status of each node names the majority, and the generation of n3.
    fn expect_both_generations_named(&self) {
        for node in ALL {
            until(&format!("the status of n{} names both generations", node + 1), || {
                let (_, said) = self.run(node, &["status"]);
                (said.contains(" on n1, n2 (") && said.contains(", generation 1, on n3 (forced, ")).then_some(())
            });
        }
    }

    /// Stops all nodes by a signal.
    fn stop(&mut self) {
        ALL.into_iter().for_each(|node| self.cluster.process(node).signal("TERM"));
        for node in ALL {
            self.cluster.wait(node);
        }
    }

    fn stop_and_start(&mut self) {
        self.stop();
        ALL.into_iter().for_each(|node| self.cluster.spawn(node));
    }

    /// Kills and starts n1, and waits until it has joined a cluster or refuses to.
    fn crash_first_node(&mut self) {
        self.cluster.kill(&[0]);
        self.cluster.spawn(0);
        until("n1 has decided", || {
            let answer = self.answer(0);
            (answer["partitions"]["total"].as_u64() > Some(0) || answer["rivals"].is_array()).then_some(())
        });
    }

    /// Waits until the status and the metrics of each node name both clusters.
    fn expect_both_named(&self, [healthy, forced]: &[String; 2]) {
        for node in ALL {
            until(&format!("the status of n{} names both clusters", node + 1), || {
                let (_, said) = self.run(node, &["status"]);
                let names = [format!("{healthy} on n1, n2 ("), format!("{forced} on n3 (forced, running)")];
                (names.iter().all(|name| said.contains(name)) && said.contains("jumpgate recover")).then_some(())
            });
        }
        let series =
            format!(r#"jumpgate_rival_cluster{{own="{forced}",own_nodes="n3",rival="{healthy}",rival_nodes="n1,n2"}}"#);
        assert_eq!(self.cluster.metric(2, &series), 1);
        for check in ["GET /readyz", "GET /servez"] {
            assert_eq!(self.cluster.http(2).ask(check, b"").expect("it answers").status, 503, "the empty n3: {check}");
        }
    }

    /// Runs `recover` at `asked`, and waits until the nodes are one cluster.
    fn keep(&self, name: &str, asked: usize) {
        let (code, said) = self.run(asked, &["recover", "--keep", name, "--yes"]);
        assert!(code == Some(0) && said.contains("is given up"), "{said}");
        self.cluster.wait_until_whole();
        assert!(ALL.iter().all(|node| self.answer(*node)["rivals"].is_null()));
    }

    fn has_set_aside(&self, node: &str) -> bool {
        let mut files = fs::read_dir(self.journals.file(node)).expect("a folder").flatten();
        files.any(|file| file.file_name().to_string_lossy().contains("aside"))
    }
}

#[test]
fn init_refuses_while_the_cluster_works_at_another_gateway() {
    let stage = Stage::set(false);
    until("the others have a leader", || stage.cluster.status(0).quorum.then_some(()));
    let (code, said) = stage.run(2, &FORCE);
    assert!(code == Some(1) && said.contains("n3 is only cut off"), "{said}");
    assert_eq!(stage.cluster.status(2).cluster_id, "");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn the_data_of_the_majority_stays_when_a_node_crashes_beside_a_forced_one() {
    let mut stage = Stage::set(true);
    let ids = stage.force();
    stage.crash_first_node();
    assert_ne!(stage.cluster.status(0).cluster_id, ids[1], "n1 has joined the forced cluster");
    stage.expect_both_named(&ids);
    let (code, said) = stage.run(0, &["recover", "--yes"]);
    assert!(code == Some(2) && ids.iter().all(|id| said.contains(id)) && said.contains("--keep"), "{said}");
    let (code, said) = stage.run(0, &FORCE);
    assert!(code == Some(1) && said.contains("To choose which stays"), "{said}");
    let (code, said) = stage.run(0, &["recover", "--keep", "n3", "--dry-run"]);
    assert!(code == Some(0) && said.contains("the journal files of n1, n2 are set aside"), "{said}");
    stage.keep("n1", 2);
    stage.cluster.expect(&ALL, &stage.stored);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn an_operator_may_choose_the_forced_cluster_and_the_other_journals_are_set_aside() {
    let mut stage = Stage::set(true);
    let ids = stage.force();
    stage.crash_first_node();
    stage.expect_both_named(&ids);
    stage.keep("n3", 0);
    assert_eq!(stage.cluster.status(0).cluster_id, ids[1]);
    assert_eq!(read(&mut stage.cluster.http(0), "forced/00000"), None);
    put(&mut stage.cluster.http(1), "new", b"value");
    until("the files are set aside", || (stage.has_set_aside("n1") && stage.has_set_aside("n2")).then_some(()));
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn without_journals_the_operator_is_warned_while_both_clusters_run() {
    let stage = Stage::set(false);
    let ids = stage.force();
    stage.expect_both_named(&ids);
    assert!(stage.run(0, &["status"]).1.contains("choose now"));
    assert!(stage.cluster.process(0).log().contains(&format!("{} on n3 (forced, running)", ids[1])));
    let (_, plan) = stage.run(2, &["recover", "--keep", "n3", "--dry-run"]);
    assert!(plan.contains("n3 holds 0 keys") && plan.contains("n1 holds ") && !plan.contains("n1 holds 0"), "{plan}");
    assert!(plan.contains("what n1, n2 had in memory is lost for good"), "{plan}");
    stage.keep("n2", 0);
    stage.cluster.expect(&ALL, &stage.stored);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn after_a_stop_of_two_clusters_with_shutdown_snapshots_the_operator_chooses() {
    let mut stage = Stage::set(false);
    let ids = stage.force();
    stage.expect_both_named(&ids);
    stage.stop_and_start();
    until("both are named", || ALL.iter().all(|node| stage.answer(*node)["rivals"].is_array()).then_some(()));
    let (code, said) = stage.run(0, &["recover", "--yes"]);
    assert!(code == Some(2) && said.contains("n3 has its files") && said.contains("--keep"), "{said}");
    let (code, said) = stage.run(2, &["recover", "--keep", "n1", "--yes"]);
    assert_eq!(code, Some(0), "{said}");
    stage.cluster.wait_until_whole();
    stage.cluster.expect(&ALL, &stage.stored);
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn keep_forces_no_cluster_where_there_is_no_second_one() {
    let stage = Stage::set(false);
    let (code, said) = stage.run(2, &["recover", "--keep", "n3", "--yes"]);
    assert!(code == Some(1) && said.contains("--keep can't be obeyed"), "{said}");
    assert_eq!(stage.cluster.status(2).cluster_id, "");
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn the_majority_keeps_serving_its_data_after_a_recovery_of_a_node_that_was_only_cut_off() {
    for has_journals in [true, false] {
        let mut stage = Stage::with_running_node(has_journals);
        stage.recover_by_mistake();
        stage.expect_both_generations_named();
        stage.cluster.expect(&[0, 1], &stage.stored);
        stage.keep("n1", 2);
        stage.cluster.expect(&ALL, &stage.stored);
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn after_a_mistaken_recovery_and_a_stop_of_all_nodes_the_operator_chooses() {
    for has_journals in [true, false] {
        let mut stage = Stage::with_running_node(has_journals);
        stage.recover_by_mistake();
        stage.stop_and_start();
        stage.expect_both_generations_named();
        let (code, said) = stage.run(2, &["recover", "--keep", "n1", "--yes"]);
        assert_eq!(code, Some(0), "{said}");
        stage.cluster.wait_until_whole();
        stage.cluster.expect(&ALL, &stage.stored);
        until("the files of n3 are set aside", || stage.has_set_aside("n3").then_some(()));
    }
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn a_node_without_data_leaves_the_choice_between_two_sides_to_the_operator() {
    let mut stage = Stage::with_running_node(false);
    stage.recover_by_mistake();
    stage.stop();
    fs::remove_dir_all(stage.journals.file("n1")).expect("n1 had a snapshot");
    ALL.into_iter().for_each(|node| stage.cluster.spawn(node));
    until("both are named", || [1, 2].iter().all(|node| stage.answer(*node)["rivals"].is_array()).then_some(()));
    let (code, said) = stage.run(0, &["recover", "--yes"]);
    assert!(code == Some(1) && said.contains("To choose which stays"), "{said}");
    assert!(!stage.has_set_aside("n2") && !stage.has_set_aside("n3"));
}
