//! Messages, log entries and snapshots of the releases keep their meaning. Clusters are upgraded node by node, so both
//! releases must understand the same bytes and get the same state from the same log.
//!
//! Each release has a folder in `tests/upgrades`, with bytes that its code wrote. Those of 0.1.0 come from simulations
//! with faults. For 0.2.0, the messages were built for its encoder, one for each variant. Its logs come from
//! simulations, and from random commands that reach rare states such as a copy that is called back. The same holds for
//! 0.3.0, whose logs are all random. Level 2 would apply each of them in another way. The logs of 0.4.0 have commands
//! of those earlier logs, at level 4 and with `Restore` for `Resume`. One of them tries that at level 3.
//! Those of 0.5.0 have the commands of the logs of 0.4.0, at level 5, with
//! promises between them. Some promises come before the level rises. Level 5 has added no cause. The logs of 0.6.0 are
//! random. Most begin with the last sets of the log before them, and some reach level 6 only in their middle. The logs of
//! 0.7.0 are random too. In each, stand-ins wait for the disks of the owners.
//!
//! | file | a line is |
//! |---|---|
//! | `messages-N.txt` | the plane, a message of level N in hexadecimal, and its meaning |
//! | `values.txt` | the type of a value that nodes put into records, commands or replies, its bytes, and its meaning |
//! | `causes.txt` | an error's type, its bytes, and its cause; `crates/types/src/api/cause.rs` checks these |
//! | `log-*.txt` | an entry's index, its command in hexadecimal or `-`, and from 0.2.0 on the XXH3 of the state after it |
//! | | or `snapshot`, and the state at that point in hexadecimal |
//!
//! `tests/servers/cli/released.rs` reads the kept files, journals, backups and exports in these folders.
//!
//! If a test fails here, a released format has changed. Add new messages, commands and fields after the old ones, with
//! their own level: see CONTRIBUTING.md.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};

use bincode::{Decode, Encode};
use jumpgate_backup::snapshot;
use jumpgate_core::control::{Command, ControlState};
use jumpgate_core::node::message::{PeerMessage, PulseMessage};
use jumpgate_types::api::Key;
use jumpgate_types::api::members::{PageAnswer, PageQuery, Part};
use jumpgate_types::base::{Level, LogIndex};
use jumpgate_types::codec;
use jumpgate_types::redis::{Hold, Reply, Run, Seen, Tried};
use xxhash_rust::xxh3::xxh3_64;

fn folder(release: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/upgrades").join(release)
}

pub(super) fn read(release: &str, name: &str) -> String {
    fs::read_to_string(folder(release).join(name)).expect("it is in the repository")
}

fn from_hex(digits: &str) -> Vec<u8> {
    let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).expect("hexadecimal digits");
    (0..digits.len()).step_by(2).map(byte).collect()
}

pub(super) fn encoded<T: Encode>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    codec::encode_into(value, &mut bytes).expect("it is small");
    bytes
}

/// Types and fields that were renamed since their meaning was recorded: the old name, and the present one. Names are
/// not on the wire.
const RENAMED: [(&str, &str); 4] = [
    ("(HeldCopy {", "(LoadedCopy {"),
    (" doubtful: ", " suspect: "),
    (" mark: ", " checkpoint: "),
    (" has_doubtful_files: ", " has_suspect_files: "),
];

/// Later fields that a released message leaves empty.
const NOT_ON_THE_WIRE: [&str; 2] =
    [", evidence: Evidence { last_sets: None, survivor: None, provenances: [] }", ", scope: Everywhere"];

pub(super) fn on_the_wire(meaning: &str) -> String {
    NOT_ON_THE_WIRE.iter().fold(meaning.to_owned(), |meaning, field| meaning.replace(field, ""))
}

/// Decodes a message, compares its meaning, and encodes it again.
fn decoded<T: Encode + Decode<()> + Debug>(digits: &str, says: &str) -> T {
    let bytes = from_hex(digits);
    let message: T = codec::decode(&bytes).unwrap_or_else(|error| panic!("{says} isn't understood: {error}"));
    let says = RENAMED.iter().fold(on_the_wire(says), |says, (old, new)| says.replace(old, new));
    assert_eq!(on_the_wire(&format!("{message:?}")), says, "the bytes {digits} mean something else");
    assert_eq!(encoded(&message), bytes, "{says} is written in another way");
    message
}

/// Checks the messages of one level that `release` wrote. Returns the names in each: its variant and those inside it.
fn check_messages(release: &str, level: Level) -> Vec<Vec<String>> {
    let check = |line: &str| {
        let mut parts = line.splitn(3, ' ');
        let mut part = || parts.next().expect("a line has three parts");
        let (plane, digits, says) = (part(), part(), part());
        let found = match plane {
            "pulse" => decoded::<PulseMessage>(digits, says).level(),
            "stream" => decoded::<PeerMessage>(digits, says).level(),
            other => panic!("there is no plane called {other}"),
        };
        assert_eq!(found, level, "{says} has another level than in {release}");
        let names = says.split(|letter: char| !letter.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        names.map(str::to_owned).collect()
    };
    read(release, &format!("messages-{level}.txt")).lines().map(check).collect()
}

#[test]
fn messages_of_0_1_0_are_understood_and_written_as_before() {
    let messages = check_messages("0.1.0", Level::FIRST);
    // The outermost variants tell messages apart.
    let kinds: BTreeSet<_> = messages.iter().map(|names| &names[..names.len().min(4)]).collect();
    assert!(kinds.len() >= 40, "only {} kinds: {kinds:?}", kinds.len());
}

#[test]
fn messages_of_0_2_0_are_understood_and_written_as_before() {
    let messages = [Level::FIRST, Level::SECOND].map(|level| check_messages("0.2.0", level));
    let names: BTreeSet<&str> = messages.iter().flatten().flatten().map(String::as_str).collect();
    let added = "Speaks Asked AskRecovery ConfirmRecovery Kept Nothing Unusable Offer Xxh3 Crc16 AskNewer Newer \
                 BatchStart Evict Change Ttl Add Append AddWhole Before After Batch BatchPart Changed Added \
                 BatchRefused InstallSnapshot";
    let missing: Vec<_> = added.split(' ').filter(|name| !names.contains(name)).collect();
    assert!(missing.is_empty(), "no message has {missing:?}");
}

#[test]
fn messages_of_0_3_0_are_understood_and_written_as_before() {
    let messages = check_messages("0.3.0", Level::THIRD);
    let names: BTreeSet<&str> = messages.iter().flatten().map(String::as_str).collect();
    let added = "Folder KeptReport FoundingWaits Evict AskOldest AskCensus Interest FetchPublications Topics Published \
                 Renewed EvictionOffer Census Extended AttachWithHistory AskHistory History AskNewerIn Rewrite Run Rows \
                 Read First Repeat LookUp Degraded Call Exec Watch Script Try Wait Leave Settle Message KeyEvent";
    let missing: Vec<_> = added.split(' ').filter(|name| !names.contains(name)).collect();
    assert!(missing.is_empty(), "no message has {missing:?}");
}

#[test]
fn messages_of_0_4_0_are_understood_and_written_as_before() {
    let messages = check_messages("0.4.0", Level::FOURTH);
    let names: BTreeSet<&str> = messages.iter().flatten().map(String::as_str).collect();
    let added = "Room Cursor JournalReport Holdings RecordedState Origin HeldCopy Moment AskJournal JournalNote DiskNote \
                 Packed Put";
    let missing: Vec<_> = added.split(' ').filter(|name| !names.contains(name)).collect();
    assert!(missing.is_empty(), "no message has {missing:?}");
}

#[test]
fn messages_of_0_5_0_are_understood_and_written_as_before() {
    let messages = check_messages("0.5.0", Level::FIFTH);
    let names: BTreeSet<&str> = messages.iter().flatten().map(String::as_str).collect();
    let added = "Standing Promise Electorate RecordedRun Searching Led Leaderless Loading Sizes";
    let missing: Vec<_> = added.split(' ').filter(|name| !names.contains(name)).collect();
    assert!(missing.is_empty(), "no message has {missing:?}");
}

#[test]
fn messages_of_0_6_0_are_understood_and_written_as_before() {
    let messages = check_messages("0.6.0", Level::SIXTH);
    let names: BTreeSet<&str> = messages.iter().flatten().map(String::as_str).collect();
    let added = "Hearing EvidenceReport LastSets Holder Wait Provenance Spares Spare Synced Behind Readable Question \
                 Settings Reload Override NoKeys ExpiringKeys AllKeys BusiestKeys Answer SettingChange Layout Zones Sizes";
    let missing: Vec<_> = added.split(' ').filter(|name| !names.contains(name)).collect();
    assert!(missing.is_empty(), "no message has {missing:?}");
}

#[test]
fn messages_of_0_7_0_are_understood_and_written_as_before() {
    let messages = check_messages("0.7.0", Level::SEVENTH);
    let names: BTreeSet<&str> = messages.iter().flatten().map(String::as_str).collect();
    let added = "Claim Pedigree Force Outsiders ForceReport Off SyncJournal JournalSynced LongSpanFollows LongSpan \
                 SyncedSpaces RedisQuestion RedisAnswer ListClients KillClients Unblock Track FindScripts FlushScripts \
                 SlowCommands CountSlowCommands ResetSlowLog Ids Peer Local User Subscribes Replica SecondsOld Set \
                 Overrides Memory Auto Percent Bytes WhenFull Refuse Evict EvictInDatabases Expiring All DatabaseMemory \
                 DatabaseWhenFull KeyspaceEvents SlowLogSlowerThan SlowLogLength";
    let missing: Vec<_> = added.split(' ').filter(|name| !names.contains(name)).collect();
    assert!(missing.is_empty(), "no message has {missing:?}");
}

/// Like [`decoded`], for a value that travels as a reply.
fn check_reply<T: Debug>(digits: &str, says: &str, read: fn(Reply) -> T, write: fn(T) -> Reply) {
    let value = read(codec::decode(&from_hex(digits)).expect("a reply"));
    assert_eq!(on_the_wire(&format!("{value:?}")), says, "the bytes {digits} mean something else");
    assert_eq!(encoded(&write(value)), from_hex(digits), "{says} is written in another way");
}

#[test]
fn values_of_0_3_0_are_understood_and_written_as_before() {
    let (values, mut types) = (read("0.3.0", "values.txt"), BTreeSet::new());
    for line in values.lines() {
        let mut parts = line.splitn(3, ' ');
        let mut part = || parts.next().expect("a line has three parts");
        let (name, digits, says) = (part(), part(), part());
        match name {
            "Hold" => assert_eq!(Hold::node_in(&from_hex(digits)), Some(decoded::<Hold>(digits, says).node)),
            "PageQuery" => _ = decoded::<PageQuery>(digits, says),
            "PageAnswer" => _ = decoded::<PageAnswer>(digits, says),
            "Part" => _ = decoded::<Part>(digits, says),
            "Tried" => check_reply(digits, says, Tried::of_reply, Tried::into_reply),
            "Seen" => check_reply(digits, says, |reply| Seen::of_reply(&reply), Seen::to_reply),
            other => panic!("there is no type called {other}"),
        }
        types.insert(name);
    }
    assert_eq!(types.len(), 6, "{types:?}");
}

/// A backup asks any gateway, which asks a primary. All three may be of different releases.
#[test]
fn requests_and_answers_for_backups_of_0_4_0_are_understood_and_written_as_before() {
    let (values, mut types) = (read("0.4.0", "values.txt"), BTreeSet::new());
    for line in values.lines() {
        let mut parts = line.splitn(3, ' ');
        let mut part = || parts.next().expect("a line has three parts");
        let (name, digits, says) = (part(), part(), part());
        match name {
            "Run" => {
                let run = decoded::<Run>(digits, says);
                let cursor = snapshot::cursor_in(&run).expect("it asks for a part");
                assert_eq!(encoded(&snapshot::run(run.key, cursor.as_ref())), from_hex(digits), "{says}");
            }
            "Cursor" => _ = decoded::<snapshot::Cursor>(digits, says),
            "Answer" => _ = decoded::<snapshot::Answer>(digits, says),
            "Part" => assert_eq!(decoded::<snapshot::Part>(digits, says), part_of_a_snapshot()),
            other => panic!("there is no type called {other}"),
        }
        types.insert(name);
    }
    assert_eq!(types.len(), 4, "{types:?}");
}

/// A delete, and records with and without their optional fields.
fn part_of_a_snapshot() -> snapshot::Part {
    let (mut changes, mut scanned) = (Vec::new(), Vec::new());
    let plain =
        snapshot::Record { key: b"b", value: b"value", content_type: None, ttl_ms: None, hash: 0x01_0203_0405_0607 };
    snapshot::Record::write_delete(&Key::new("a").expect("a key"), &mut changes);
    plain.write(&mut changes);
    snapshot::Record { key: b"c", content_type: Some(b"text/plain"), ttl_ms: Some(300), ..plain }.write(&mut scanned);
    snapshot::Part { changes: changes.into(), scanned: scanned.into() }
}

/// Applies one log and compares the states. Returns its commands.
fn replay(release: &str, name: &str) -> Vec<Command> {
    let (mut state, mut commands) = (ControlState::default(), Vec::new());
    let log = read(release, name);
    assert!(log.lines().last().is_some_and(|line| line.starts_with("snapshot ")), "{name} ends with its state");
    for line in log.lines() {
        let mut parts = line.split(' ');
        let (place, digits) = (parts.next().expect("a first part"), parts.next().unwrap_or("-"));
        if place == "snapshot" {
            let snapshot = from_hex(digits);
            assert!(encoded(&state) == snapshot, "{name} leads to another state: {state:?}");
            assert_eq!(codec::decode(&snapshot), Ok(state.clone()), "{name}");
            continue;
        }
        let index = LogIndex(place.parse().expect("an index"));
        if digits == "-" {
            state.skip_to(index);
        } else {
            let command: Command = codec::decode(&from_hex(digits)).expect("a command of that program");
            assert_eq!(encoded(&command), from_hex(digits), "{command:?} is written in another way");
            state.apply(index, &command);
            commands.push(command);
        }
        if let Some(hash) = parts.next() {
            let found = format!("{:016x}", xxh3_64(&encoded(&state)));
            assert!(found == hash, "entry {index} of {name} leads to another state: {state:?}");
        }
    }
    commands
}

/// Replays all logs of `release`. Returns the names of their commands by level, in order.
fn replay_all(release: &str) -> Vec<String> {
    let files = fs::read_dir(folder(release)).expect("the folder is there");
    let names = files.map(|file| file.expect("a file").file_name().to_string_lossy().into_owned());
    let commands = names.filter(|name| name.starts_with("log-")).flat_map(|name| replay(release, &name));
    let named = |command: Command| {
        let words = format!("{} {command:?}", command.level());
        words.split([' ', '(']).take(2).collect::<Vec<_>>().join(" ")
    };
    commands.map(named).collect::<BTreeSet<_>>().into_iter().collect()
}

const FIRST_COMMANDS: [&str; 8] =
    ["1 AcceptLoss", "1 ChangeInSync", "1 Found", "1 NodeDown", "1 NodeUp", "1 Recover", "1 SetRoster", "1 Stopping"];

#[test]
fn a_log_of_0_1_0_leads_to_the_same_state() {
    assert_eq!(replay_all("0.1.0"), FIRST_COMMANDS);
}

#[test]
fn a_log_of_0_2_0_leads_to_the_same_state_after_every_entry() {
    assert_eq!(replay_all("0.2.0"), [&FIRST_COMMANDS[..], &["2 RaiseLevel", "2 Resume"]].concat());
}

#[test]
fn a_log_of_0_3_0_leads_to_the_same_state_after_every_entry() {
    let commands = ["1 ChangeInSync", "1 Found", "1 NodeDown", "1 NodeUp", "1 Stopping", "2 RaiseLevel", "2 Resume"];
    assert_eq!(replay_all("0.3.0"), commands);
}

#[test]
fn a_log_of_0_4_0_leads_to_the_same_state_after_every_entry() {
    assert_eq!(replay_all("0.4.0"), [&FIRST_COMMANDS[..], &["2 RaiseLevel", "2 Resume", "4 Restore"]].concat());
}

#[test]
fn a_log_of_0_5_0_leads_to_the_same_state_after_every_entry() {
    let later = ["2 RaiseLevel", "2 Resume", "4 Restore", "5 Promise"];
    assert_eq!(replay_all("0.5.0"), [&FIRST_COMMANDS[..], &later].concat());
}

#[test]
fn a_log_of_0_6_0_leads_to_the_same_state_after_every_entry() {
    let later = ["2 RaiseLevel", "4 Restore", "6 NoteJournals", "6 RestoreWithLastSets", "6 Revive", "6 SetLayout"];
    assert_eq!(replay_all("0.6.0"), [&FIRST_COMMANDS[..], &later].concat());
}

#[test]
fn a_log_of_0_7_0_leads_to_the_same_state_after_every_entry() {
    let later = [
        "2 RaiseLevel",
        "4 Restore",
        "6 NoteJournals",
        "6 RestoreWithLastSets",
        "6 Revive",
        "7 NoteJournals",
        "7 SetForce",
    ];
    assert_eq!(replay_all("0.7.0"), [&FIRST_COMMANDS[..], &later].concat());
}
