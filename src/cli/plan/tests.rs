//! Plans for a made-up status.

use jumpgate_types::api::{KeptStatus, LayoutStatus, PartitionCounts, ZoneStatus};

use super::*;

/// Three nodes with two copies of 4096 partitions of 1 KiB each, and a fourth that is only configured.
fn status() -> ClusterStatus {
    let node = |name: &str, holds: u32| NodeStatus {
        name: name.to_owned(),
        role: Role::Follower,
        voter: holds > 0,
        in_sync: holds,
        memory_bytes: Some(u64::from(holds) << 10),
        ..NodeStatus::default()
    };
    ClusterStatus {
        replicas: 2,
        partitions: PartitionCounts { total: 4096, full: 4096, ..PartitionCounts::default() },
        nodes: vec![node("n1", 2731), node("n2", 2731), node("n3", 2730), node("n4", 0)],
        ..ClusterStatus::default()
    }
}

fn plan(add: Option<&str>, remove: Option<&str>, replicas: Option<u8>) -> Plan {
    let target = Target {
        urls: Vec::new(),
        cacert: None,
        client_cert: None,
        client_key: None,
        token: None,
        token_file: None,
        timeout: std::time::Duration::from_secs(1),
    };
    Plan {
        add: add.map(str::to_owned),
        remove: remove.map(str::to_owned),
        config: None,
        zone: None,
        replicas,
        json: false,
        target,
    }
}

impl Plan {
    fn of(&self, status: &ClusterStatus) -> Result<Planned, Failure> {
        self.planned(&FullStatus::new(status.clone(), KeptStatus::default(), Vec::new()), None)
    }
}

fn planned(add: Option<&str>, remove: Option<&str>, replicas: Option<u8>) -> Planned {
    plan(add, remove, replicas).of(&status()).expect("it can be planned")
}

#[test]
fn a_new_node_gets_its_share_and_little_else_moves() {
    for (name, nodes_after) in [("n4", ["n1", "n2", "n3", "n4"]), ("n5", ["n1", "n2", "n3", "n5"])] {
        let planned = planned(Some(name), None, None);
        assert_eq!(planned.nodes_before, ["n1", "n2", "n3"]);
        assert_eq!(planned.nodes_after, nodes_after);
        let newcomer = planned.to.iter().find(|receiver| receiver.node == name).expect("it gets something");
        assert!((1900..2200).contains(&newcomer.copies), "{newcomer:?}");
        assert_eq!(newcomer.bytes, Some(newcomer.copies as u64 * 1024));
        assert_eq!(planned.bytes, Some(planned.copies_moved as u64 * 1024));
        assert!(planned.partitions_moved <= planned.copies_moved && planned.copies_dropped == 0);
        let text = planned.for_people();
        assert!(text.contains("2 copies on n1, n2, n3, then") && text.contains("sizes are estimated"), "{text}");
    }
}

#[test]
fn copies_of_a_removed_node_go_to_the_nodes_that_stay() {
    let planned = planned(None, Some("n3"), None);
    let receivers: Vec<&str> = planned.to.iter().map(|receiver| &*receiver.node).collect();
    assert_eq!((receivers, planned.copies_dropped), (vec!["n1", "n2"], 0));
    assert_eq!(planned.copies_moved, planned.to.iter().map(|receiver| receiver.copies).sum::<usize>());
    let fewer = self::planned(None, Some("n3"), Some(1));
    assert!(fewer.copies_dropped > 4000 && fewer.copies_moved < planned.copies_moved, "{fewer:?}");
    let capped = self::planned(None, Some("n3"), Some(3));
    assert!(capped.for_people().contains("only 2 nodes are left"), "{}", capped.for_people());
}

#[test]
fn the_number_of_copies_follows_the_nodes_where_the_cluster_says_so() {
    let mut status = ClusterStatus { replicas_auto: true, ..status() };
    let after = |add, remove, status: &ClusterStatus| {
        let planned = plan(add, remove, None).of(status).expect("it can be planned");
        (planned.replicas_before, planned.replicas_after)
    };
    assert_eq!(after(Some("n4"), None, &status), (2, 3));
    assert_eq!(after(None, Some("n3"), &status), (2, 2));
    // A drained node counts, because it may come back at any time.
    status.nodes[2] = NodeStatus { draining: true, in_sync: 0, ..status.nodes[2].clone() };
    assert_eq!(after(Some("n3"), None, &status), (2, 2));
    // So does one that was dead for long.
    status.nodes[2] = NodeStatus { draining: false, voter: false, role: Role::Dead, ..status.nodes[2].clone() };
    assert_eq!(after(Some("n4"), None, &status), (2, 3));
    assert_eq!(after(None, Some("n3"), &status), (2, 2));
}

#[test]
fn a_drained_node_is_no_member_and_a_dead_one_is() {
    let mut status = status();
    status.nodes[0].role = Role::Dead;
    status.nodes[1].draining = true;
    let planned = plan(Some("n2"), None, None).of(&status).expect("it can be planned");
    assert_eq!(planned.nodes_before, ["n1", "n3"]);
    assert_eq!(planned.bytes_per_copy_estimated, Some(1024), "the dead node's memory says nothing");
    status.nodes.iter_mut().for_each(|node| node.memory_bytes = None);
    let planned = plan(Some("n2"), None, None).of(&status).expect("it can be planned");
    assert_eq!(planned.bytes, None);
    assert!(planned.for_people().contains("sizes are unknown"), "{}", planned.for_people());
}

#[test]
fn impossible_plans_are_refused() {
    let refusal = |plan: Plan, status: &ClusterStatus| plan.of(status).expect_err("it makes no sense");
    let status = status();
    for (add, remove, says) in [
        (Some("n2"), None, "n2 holds its share of the copies already"),
        (None, Some("n4"), "n4 holds no copies"),
        (None, Some("n9"), "configured are n1, n2, n3, n4"),
    ] {
        let Failure::Usage(message) = refusal(plan(add, remove, None), &status) else { panic!("{says}") };
        assert!(message.contains(says), "{message}");
    }
    let mut lone = status.clone();
    lone.nodes.truncate(1);
    assert!(matches!(refusal(plan(None, Some("n1"), None), &lone), Failure::Usage(_)));
    let unfounded = ClusterStatus { nodes: status.nodes.clone(), ..ClusterStatus::default() };
    assert!(matches!(refusal(plan(Some("n4"), None, None), &unfounded), Failure::Failed(_)));
    let mut huge = status;
    huge.partitions.total = u32::MAX;
    assert!(matches!(refusal(plan(Some("n4"), None, None), &huge), Failure::Failed(_)));
}

#[test]
fn a_file_moves_a_database_with_its_own_size() {
    let held = ["n2", "n3"].map(str::to_owned).to_vec();
    let large = DatabaseStatus { db: 0, bytes: 1 << 20, in_sync: held, ..DatabaseStatus::default() };
    let answer = FullStatus::new(status(), KeptStatus::default(), vec![large]);
    let ports = [1, 2, 3, 4].map(|nth| crate::config::Ports { pulse: nth, stream: nth, gateway: 10 + nth });
    let mut file = Config::loopback("store", &ports);
    file.cluster.databases[0].primary = Some("n1".to_owned());
    let planned = plan(None, None, None).planned(&answer, Some(&file)).expect("it can be planned");
    assert_eq!((planned.copies_moved, planned.primaries_moved, planned.bytes), (1, 1, Some((1 << 20) + 768)));
    assert!(
        planned.for_people().contains("database 0 (1.00 MiB) moves from n2, n3 to n1, n2"),
        "{}",
        planned.for_people()
    );
    file.nodes.swap(0, 1);
    assert!(matches!(plan(None, None, None).planned(&answer, Some(&file)), Err(Failure::Usage(_))));
}

#[test]
fn a_node_that_is_alone_in_its_zone_gets_a_copy_of_everything() {
    let mut answer = FullStatus::new(status(), KeptStatus::default(), Vec::new());
    let nodes = ["n1", "n2", "n3"].map(str::to_owned).to_vec();
    answer.layout.insert(LayoutStatus::default()).zones = vec![ZoneStatus::new("a".to_owned(), nodes, 4096, false)];
    let add = |zone: Option<&str>| {
        Plan { zone: zone.map(str::to_owned), ..plan(Some("n4"), None, None) }.planned(&answer, None)
    };
    assert_eq!(add(Some("b")).expect("it can be planned").copies_moved, 4096);
    assert!(matches!(add(None), Err(Failure::Usage(why)) if why.contains("--zone")));
}
