//! `jumpgate check`, with real files.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;

use jumpgate_testing::scratch::Scratch;

use super::{Run, program, run_command};

/// The choice that every node needs.
const KEEP_OFF: (&str, &str) = ("JUMPGATE_CLUSTER_KEEP", "off");

fn run_in(scratch: &Scratch, arguments: &[&str], environment: &[(&str, &str)]) -> Run {
    let mut command = program(arguments);
    command.current_dir(scratch.folder()).env_remove("RUST_LOG").envs(environment.iter().copied());
    run_command(command, b"")
}

/// Three nodes that never start. The first has its gateway at `port`.
fn nodes(port: u16) -> String {
    let node = |nth: u16| {
        let gateway = if nth == 1 { port } else { nth };
        format!(
            "[[node]]\nid = \"n{nth}\"\npulse = \"127.0.0.1:1{nth}\"\nstream = \"127.0.0.1:2{nth}\"\ngateway = \"127.0.0.1:{gateway}\"\n"
        )
    };
    (1..=3).map(node).collect()
}

/// A folder with a cluster.toml that uses every kind of file.
fn secured(port: u16) -> Scratch {
    let scratch = Scratch::new();
    fs::write(scratch.file("cluster.toml"), nodes(port)).expect("it is written");
    let made = |arguments: &[&str]| {
        let run = run_in(&scratch, arguments, &[]);
        assert_eq!(run.code, 0, "{}", run.stderr);
        run.text().to_owned()
    };
    made(&["secret", "secret"]);
    made(&["token", "--name", "app", "--role", "write", "--file", "tokens"]);
    let security = "[security]\nsecret_file = \"secret\"\ntokens_file = \"tokens\"";
    let settings = made(&["cert", "--out", "certs"]).replacen("\n[security]", &format!("\n{security}"), 1);
    let others = "[cluster]\nkeep = \"kept/{node}\"\n[limits]\nmemory = \"1MiB\"\n";
    fs::write(scratch.file("cluster.toml"), format!("{others}{settings}\n{}", nodes(port))).expect("it is written");
    scratch
}

/// The run has failed with one line for each of `problems`, and a last one that counts them.
fn assert_problems(run: &Run, problems: &[&str]) {
    let lines: Vec<&str> = run.stderr.lines().filter(|line| !line.starts_with("jumpgate: warning: ")).collect();
    assert_eq!((run.code, run.text(), lines.len()), (2, "", problems.len() + 1), "{}", run.stderr);
    for problem in problems {
        assert!(lines.iter().any(|line| line.contains(problem)), "{problem}: {}", run.stderr);
    }
    assert!(lines[problems.len()].contains(&format!("has {} problem", problems.len())), "{}", run.stderr);
}

#[test]
fn a_sound_configuration_passes_beside_its_node_and_nothing_is_left_behind() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let scratch = secured(taken.local_addr().expect("it is bound").port());
    let files = || fs::read_dir(scratch.folder()).expect("it is listed").count();
    let before = files();
    let run = run_in(&scratch, &["check"], &[]);
    assert_eq!((run.code, run.text(), &*run.stderr), (0, "cluster.toml and its files are fine for n1, n2, n3\n", ""));
    assert_eq!(files(), before);

    fs::write(scratch.file("tokens"), "").expect("it is written");
    let run = run_in(&scratch, &["check"], &[("JUMPGATE_LIMITS_MEMORI", "1GiB"), ("JUMPGATE_NODE", "n2")]);
    assert_eq!((run.code, run.text()), (0, "cluster.toml and its files are fine for n2\n"));
    assert!(run.stderr.contains("did you mean JUMPGATE_LIMITS_MEMORY?"), "{}", run.stderr);
    assert!(run.stderr.contains("warning: clients need a token, and the tokens file holds none"), "{}", run.stderr);
}

#[test]
fn a_port_that_a_node_would_take_twice_is_named() {
    let scratch = Scratch::new();
    fs::write(scratch.file("cluster.toml"), nodes(7000) + "bind_gateway = \"0.0.0.0:23\"\n").expect("it is written");
    let run = run_in(&scratch, &["check", "--insecure"], &[KEEP_OFF, ("JUMPGATE_SECURITY_OPEN", "on")]);
    assert_problems(&run, &["n3 would listen at port 23 for both stream and gateway"]);
}

#[test]
fn a_configuration_has_to_say_where_a_stop_leaves_the_data() {
    let scratch = Scratch::new();
    let check = |line: &str| {
        fs::write(scratch.file("cluster.toml"), format!("[cluster]\n{line}\n{}", nodes(1))).expect("it is written");
        run_in(&scratch, &["check"], &[])
    };
    for line in ["", "keep_on_disk = 'data'"] {
        assert_problems(&check(line), &["doesn't say where the data goes when all nodes stop"]);
    }
    assert!(check("keep = false").stderr.contains(r#"write a path in quotes, or "off""#));
    for line in ["journal = 'data'", "keep = 'data'", "keep = 'off'", "keep = 'off'\njournal = 'data'"] {
        let run = check(line);
        assert_eq!(run.code, 0, "{line}: {}", run.stderr);
    }
}

#[test]
fn every_unusable_file_is_named_once() {
    let scratch = secured(1);
    fs::set_permissions(scratch.file("secret"), fs::Permissions::from_mode(0o644)).expect("it is ours");
    fs::write(scratch.file("tokens"), "nonsense").expect("it is written");
    fs::write(scratch.file("certs/gateway.pem"), "nonsense").expect("it is written");
    fs::copy(scratch.file("certs/node-n1.key"), scratch.file("certs/node-n2.key")).expect("it is copied");
    fs::create_dir_all(scratch.file("kept/n1")).expect("it is made");
    fs::write(scratch.file("kept/n1/n1.kept"), "this is no file of ours").expect("it is written");
    fs::write(scratch.file("kept/n3"), "no folder").expect("it is written");
    let shared = ["secret_file: secret can't be used: its mode is 644", "tokens_file: tokens can't", "tls_cert: "];
    let own = ["n2.key can't be used", "keep: kept/n1/n1.kept can't", "keep: kept/n3 can't"];
    assert_problems(&run_in(&scratch, &["check"], &[]), &[shared, own].concat());
    assert_problems(&run_in(&scratch, &["check", "--node", "n3"], &[]), &[&shared[..], &own[2..]].concat());
    assert_problems(&run_in(&scratch, &["check", "--node", "n9"], &[]), &["there is no node \"n9\""]);
}

#[test]
fn every_wrong_setting_is_named_with_its_place() {
    let scratch = Scratch::new();
    let check = |text: &str, arguments: &[&str], environment: &[(&str, &str)]| {
        fs::write(scratch.file("cluster.toml"), text).expect("it is written");
        run_in(&scratch, &[&["check"], arguments].concat(), &[environment, &[KEEP_OFF]].concat())
    };
    let tables = "[cluster]\nreplicas = 3\nreplica = 2\n[limits]\nvalue = \"8MiX\"\nkey = 0\n[timeing]\n\
                  [stream]\ntransport = \"quic\"\n[security]\nsecret_file = \"missing\"\n";
    let wrong_nodes = nodes(1).replace("127.0.0.1:12", "nowhere").replace(":23", ":21") + "colour = \"red\"\n";
    let environment = [("JUMPGATE_LIMITS_MEMORY", "much"), ("JUMPGATE_LOG_FORMAT", "xml")];
    let problems = [
        "cluster.toml:3: [cluster] replica: there is no such setting",
        "cluster.toml:5: [limits] value: ",
        "cluster.toml:6: [limits] key: ",
        "cluster.toml:7: [timeing]: ",
        "cluster.toml:8: [stream] certificate: is missing",
        "cluster.toml:19: [[node]] 2 pulse: ",
        "cluster.toml:25: [[node]] 3 stream: \"127.0.0.1:21\" is taken",
        "cluster.toml:27: [[node]] 3 colour: ",
        "JUMPGATE_LIMITS_MEMORY: ",
        "JUMPGATE_LOG_FORMAT: ",
        "secret_file: missing can't be used",
    ];
    assert_problems(&check(&format!("{tables}{wrong_nodes}"), &[], &environment), &problems);
    for (text, problem) in [("[[node", "this is not TOML"), ("", "there is no [[node]]"), ("[node]", "write [[node]]")]
    {
        let run = check(text, &[], &[]);
        assert_problems(&run, &[problem]);
        assert!(run.stderr.ends_with("are not checked yet\n"), "{}", run.stderr);
    }
    let open = nodes(1) + "bind_pulse = \"0.0.0.0:13\"\n";
    assert_problems(&check(&open, &[], &[]), &["node n3 would listen on 0.0.0.0:13 (pulse) without a secret"]);
    assert_eq!(check(&open, &["--insecure"], &[]).code, 0);
}
