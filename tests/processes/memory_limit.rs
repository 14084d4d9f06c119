//! Nodes find their limit of memory, and warn of a setting that doesn't fit the machine.

use jumpgate::config::Memory;
use jumpgate_testing::processes::{Cluster, program, until};

const MISFIT: &str = "[limits] memory DOES NOT FIT";

/// What a successful command has printed.
fn printed(arguments: &[&str]) -> String {
    let output = program(arguments).output().expect("it runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("text")
}

#[test]
fn each_node_takes_its_share_and_a_setting_that_does_not_fit_is_a_warning_everywhere() {
    let settings = [Memory::Auto, Memory::Percent(10), Memory::Bytes(1 << 50)];
    let mut cluster = Cluster::prepare(3, |_| {});
    cluster.set_views(|node, config| config.limits.set_memory(settings[node]));
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_until_whole();

    let room = cluster.metric(0, "jumpgate_process_memory_limit_bytes") - (48 << 20);
    let limits = cluster.http(0).ask("GET /v1/limits", b"").expect("it answers").json()["memory"].clone();
    let [floor, auto] = ["data_bytes_min", "budget_bytes"].map(|name| limits[name].as_u64().expect(name));
    assert_eq!(floor, (room * 2 / 5).min(2 << 30));
    assert!([room * 65 / 100, floor * 65 / 40].contains(&auto), "{limits}");
    let pool = (room / 5).min(4 << 30);
    for (node, data) in [auto, room / 10, 1 << 50].into_iter().enumerate() {
        // The limit holds once the other nodes have said that no `CONFIG SET` overrides it.
        until("the limit holds", || (cluster.status(node).nodes[node].memory_limit_bytes == Some(data)).then_some(()));
        assert_eq!(cluster.metric(node, "jumpgate_memory_limit_bytes"), data);
        assert_eq!(cluster.metric(node, "jumpgate_pool_limit_bytes"), pool);
        let is_told = |text| cluster.process(node).log().contains(text);
        until("the node says what it took", || is_told(" answers at ").then_some(()));
        assert!(is_told("of memory for data"));
        assert_eq!(is_told(MISFIT), node == 2);
    }

    let status = printed(&["status", "--url", &format!("http://127.0.0.1:{}", cluster.port(0))]);
    let warnings: Vec<&str> = status.lines().filter(|line| line.contains(MISFIT)).collect();
    assert!(matches!(warnings[..], [only] if only.starts_with("WARNING: n3: ")), "{status}");

    for (setting, fits) in [(settings[0], true), (settings[2], false)] {
        let (mut config, file) = (cluster.config.clone(), cluster.scratch().file("checked.toml"));
        config.limits.set_memory(setting);
        std::fs::write(&file, config.to_toml()).expect("a file");
        let checked = printed(&["check", "--config", &file.display().to_string()]);
        assert_eq!(checked.contains(MISFIT), !fits, "{checked}");
    }
}
