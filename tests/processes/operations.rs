//! Operations from the command line: what a command reports as done must be done.

use jumpgate_testing::processes::{Cluster, contents, program, until};

/// Runs an operation on a node. Returns the command's report, or `None` if it was refused.
fn operate(cluster: &Cluster, node: usize, arguments: &[&str]) -> Option<String> {
    let url = &cluster.config.nodes[node].advertise;
    let output = program(&[arguments, &["--yes", "--url", url]].concat()).output().expect("it starts");
    output.status.success().then(|| String::from_utf8(output.stdout).expect("text"))
}

#[test]
#[ignore = "takes long: run with --include-ignored"]
fn operations_have_the_effects_that_they_report() {
    // n5 never starts.
    let mut cluster = Cluster::prepare(5, |_| {});
    (0..4).for_each(|node| cluster.spawn(node));
    let said =
        until("the others are heard, and n5 isn't", || operate(&cluster, 0, &["init", "--force", "--without", "n5"]));
    let status = cluster.status(0);
    assert!(said.contains(&format!("the cluster {} is founded", status.cluster_id)), "{said}");
    assert!(!status.cluster_id.is_empty() && status.partitions.total > 0, "{status:?}");
    cluster.wait_until_whole();
    let stored = contents("kept/", 100);
    cluster.put_all(&[0, 1, 2, 3], &stored);

    let heir = (cluster.leader() + 1) % 4;
    let name = cluster.config.nodes[heir].id.clone();
    let said = operate(&cluster, 0, &["transfer", "--to", &name]).expect("it is handed over");
    assert!(said.contains(&format!("{name} leads, in term ")), "{said}");
    assert_eq!(cluster.leader(), heir);

    let drained = (heir + 1) % 4;
    let name = cluster.config.nodes[drained].id.clone();
    let said = operate(&cluster, heir, &["node", "drain", &name, "--wait"]).expect("it is drained");
    assert!(said.contains("has begun"), "{said}");
    let node = cluster.status(heir).nodes[drained].clone();
    assert_eq!((node.in_sync, node.learning, node.voter), (0, 0, true), "{node:?}");
    // No copy is lost, because all are on other nodes.
    cluster.kill(&[drained]);

    let survivor = (heir + 2) % 4;
    let others: Vec<usize> = cluster.running().into_iter().filter(|node| *node != survivor).collect();
    cluster.kill(&others);
    let said = until("the others are known to be silent", || operate(&cluster, survivor, &["unsafe-recover"]));
    assert!(said.contains("generation 1 has begun") && said.contains("LOST      0"), "{said}");
    assert_eq!(cluster.status(survivor).generation, 1);
    cluster.expect(&[survivor], &stored);
}
