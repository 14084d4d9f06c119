//! The file that an export replaces, and exports through gateways of earlier releases.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::process::ExitStatusExt as _;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use jumpgate_testing::processes::until;
use jumpgate_testing::scratch::Scratch;

use super::mock_gateway::{Canned, MockGateway};
use super::{program, run, succeed};

/// The export of [`with_one_key`].
const LINE: &str = "{\"key\":\"a\",\"value\":\"MQ==\"}\n";
/// The end of the name under which a file of [`write_backup`] is kept.
const OLD: &str = ".old-20010909T014640Z";

fn with_one_key() -> MockGateway {
    let gateway = MockGateway::start();
    gateway.store("a", b"1");
    gateway
}

fn write_backup(path: &str, content: &str) {
    fs::write(path, content).expect("a file");
    File::open(path)
        .and_then(|file| file.set_modified(UNIX_EPOCH + Duration::from_secs(1_000_000_000)))
        .expect("a time");
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn count_files(scratch: &Scratch) -> usize {
    fs::read_dir(scratch.folder()).expect("the folder").count()
}

#[test]
fn a_new_file_with_values_is_private() {
    let (gateway, scratch) = (with_one_key(), Scratch::new());
    for command in [&["export"][..], &["get", "a"]] {
        let file = scratch.file_name(command[0]);
        succeed(&gateway, &[command, &["--output", &file]].concat(), b"");
        assert_eq!(fs::metadata(&file).expect("it is there").permissions().mode() & 0o777, 0o600, "{command:?}");
    }
    let stdout = File::create(scratch.file_name("stdout")).expect("a file");
    stdout.set_permissions(fs::Permissions::from_mode(0o644)).expect("it is ours");
    let mut export = program(&["export", "--url", &gateway.url]);
    assert!(export.stdout(stdout.try_clone().expect("a descriptor")).output().expect("it runs").status.success());
    assert_eq!(stdout.metadata().expect("it is there").permissions().mode() & 0o777, 0o600);
}

#[test]
fn nightly_exports_of_an_emptied_cluster_keep_the_last_full_one() {
    let (gateway, scratch) = (MockGateway::start(), Scratch::new());
    let file = scratch.file_name("store.ndjson");
    write_backup(&file, LINE);
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).expect("a mode");
    let (kept, export) = (file.clone() + OLD, || succeed(&gateway, &["export", "--output", &file], b"").stderr);
    let told = export();
    assert!(told.contains(&format!("that file is kept as {kept}\n")), "{told}");
    assert!(!export().contains("kept"));
    gateway.store("new", b"1");
    assert!(!export().contains("kept"));
    assert_eq!((read(&kept), count_files(&scratch)), (LINE.to_owned(), 2));
    assert_eq!(fs::metadata(&kept).expect("it is there").permissions().mode() & 0o777, 0o600);
    assert!(read(&file).contains("new"));
}

#[test]
fn only_a_file_of_more_than_twice_the_size_is_kept_and_only_by_an_export() {
    let gateway = with_one_key();
    for (command, bytes, files) in [
        (&["export"][..], 2 * LINE.len(), 1),
        (&["export"], 2 * LINE.len() + 1, 2),
        (&["export", "--format", "redis"], 1000, 2),
        (&["get", "a"], 1000, 1),
    ] {
        let scratch = Scratch::new();
        let file = scratch.file_name("out");
        write_backup(&file, &"x".repeat(bytes));
        succeed(&gateway, &[command, &["--output", &file]].concat(), b"");
        assert_eq!(count_files(&scratch), files, "{command:?} over {bytes} bytes");
        assert!(!read(&file).contains('x'));
    }
}

#[test]
fn a_kept_file_replaces_no_other() {
    let (gateway, scratch) = (MockGateway::start(), Scratch::new());
    let file = scratch.file_name("store.ndjson");
    for content in ["first", "second", "third"] {
        write_backup(&file, content);
        succeed(&gateway, &["export", "--output", &file], b"");
    }
    assert_eq!(["", "-2", "-3"].map(|end| read(&format!("{file}{OLD}{end}"))), ["first", "second", "third"]);
}

#[test]
fn a_file_that_can_t_be_kept_is_not_replaced() {
    let (gateway, scratch) = (MockGateway::start(), Scratch::new());
    // The draft's name fits into 255 bytes, and the longer one doesn't.
    let file = scratch.file_name(&"n".repeat(240));
    write_backup(&file, LINE);
    let export = run(&gateway, &["export", "--output", &file], b"");
    assert!(export.code == 1 && export.stderr.contains("can't be kept"), "{export:?}");
    assert_eq!((read(&file), count_files(&scratch)), (LINE.to_owned(), 1));
}

#[test]
fn a_link_stays_and_its_file_is_made_replaced_and_kept() {
    let scratch = Scratch::new();
    let (link, file) = (scratch.file_name("latest"), scratch.file_name("store.ndjson"));
    symlink("store.ndjson", &link).expect("a link");
    succeed(&with_one_key(), &["export", "--output", &link], b"");
    assert_eq!(read(&file), LINE);
    write_backup(&file, LINE);
    succeed(&MockGateway::start(), &["export", "--output", &link], b"");
    assert_eq!([read(&link), read(&(file + OLD))], ["", LINE]);
    assert!(fs::symlink_metadata(&link).expect("it is there").is_symlink());
}

#[test]
fn a_signal_ends_an_export_to_a_pipe_that_nobody_reads() {
    let (gateway, scratch) = (MockGateway::start(), Scratch::new());
    gateway.store("a", &vec![0; 1 << 20]);
    let pipe = scratch.file_name("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("it starts").success());
    let mut export = program(&["export", "--url", &gateway.url, "--output", &pipe]).spawn().expect("it starts");
    let mut reader = File::open(&pipe).expect("the export opens it");
    std::io::Read::read_exact(&mut reader, &mut [0]).expect("the export writes");
    let process = rustix::process::Pid::from_child(&export);
    rustix::process::kill_process(process, rustix::process::Signal::TERM).expect("it runs");
    assert_eq!(until("its end", || export.try_wait().expect("it is ours")).signal(), Some(15));
}

#[test]
fn an_export_says_that_a_gateway_of_0_3_0_lists_only_the_held_jobs_of_database_0() {
    let gateway = MockGateway::start();
    let page = |body: &str| Canned { status: 200, headers: Vec::new(), body: body.to_owned() };
    let held = r#"{"items":[{"key_base64":"cQ==","db":0,"left":true,"popped_at_us":1,"values":["am9i"]}]}"#;
    for (database, is_whole) in [("0", true), ("1", false)] {
        let (unknown, empty) = (Canned::problem(404, None), page(r#"{"items":[]}"#));
        for answer in [unknown.clone(), unknown, page(held), empty.clone(), empty] {
            gateway.answer_next(answer);
        }
        let export = succeed(&gateway, &["export", "--db", database], b"");
        assert_eq!(export.text().contains("am9i"), is_whole, "{export:?}");
        assert_eq!(export.stderr.contains("may be missing"), !is_whole, "{export:?}");
    }
    // Earlier releases hold no jobs.
    assert!(!succeed(&gateway, &["export"], b"").stderr.contains("may be missing"));
}
