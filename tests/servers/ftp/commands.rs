//! Commands of all kinds of clients, and what the standards promise (RFC 959, 2389, 2428 and 3659).

use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::time::{Duration, Instant};

use socket2::SockRef;

use super::{Cluster, Ftp, PATIENCE, bytes};

#[test]
fn an_offset_holds_for_the_next_command_alone() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = cluster.ftp(0);
    assert_eq!(ftp.give("STOR a", b"0123456789"), 226);
    for refused in ["RETR nothing", "RETR /", "NOOP", "SIZE a"] {
        assert_eq!(ftp.ask("REST 4").0, 350);
        if refused.starts_with("RETR") {
            assert_eq!(ftp.take(refused).0, 550, "{refused}");
        } else {
            ftp.ask(refused);
        }
        assert_eq!(ftp.take("RETR a"), (226, b"0123456789".to_vec()), "after REST and {refused}");
    }
    assert_eq!(ftp.ask("REST 10").0, 350);
    assert_eq!(ftp.take("RETR nothing").0, 550);
    assert_eq!(ftp.give("STOR a", b"new"), 226);
    assert_eq!(ftp.take("RETR a"), (226, b"new".to_vec()));
}

#[test]
fn two_that_append_at_the_same_time_lose_no_line() {
    let cluster = Cluster::start(1, |_| {});
    let (mut one, mut two) = (cluster.ftp(0), cluster.ftp(0));
    assert_eq!(one.give("STOR empty", b""), 226);
    assert_eq!(one.give("STOR full", b"zero\n"), 226);
    for (name, before) in [("new", ""), ("empty", ""), ("full", "zero\n")] {
        let mut writing = [(&mut one, "one\n"), (&mut two, "two\n")].map(|(ftp, line)| {
            let data = ftp.passive();
            assert_eq!(ftp.ask(&format!("APPE {name}")).0, 150);
            (ftp, data, line)
        });
        for (_, data, line) in &mut writing {
            data.write_all(line.as_bytes()).and_then(|()| data.shutdown(Shutdown::Write)).expect("it is taken");
        }
        for (ftp, ..) in &mut writing {
            assert_eq!(ftp.reply().expect("a reply").0, 226, "{name}");
        }
        let file = String::from_utf8(one.take(&format!("RETR {name}")).1).expect("text");
        let orders = [format!("{before}one\ntwo\n"), format!("{before}two\none\n")];
        assert!(orders.contains(&file), "{name}: {file:?}");
    }
}

#[test]
fn names_are_those_of_the_folder_one_is_in() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = cluster.ftp(0);
    assert_eq!(ftp.give("STOR name", b"four"), 226);
    assert_eq!(ftp.give("STOR a/b/name", b"seven b"), 226);
    assert_eq!(ftp.ask("CWD a/b").0, 250);
    let (code, text) = ftp.ask("MLST name");
    assert!(code == 250 && text.contains("size=7;") && text.contains(" /a/b/name\r\n"), "{text}");
    let (code, text) = ftp.ask("STAT name");
    assert!((211..=213).contains(&code) && text.contains(" 7 "), "{text}");
    for (to, folder) in [("..", "/a"), ("b/../b/.", "/a/b"), ("../..", "/"), ("/a/b/", "/a/b"), ("~", "")] {
        let code = ftp.ask(&format!("CWD {to}")).0;
        if folder.is_empty() {
            assert_eq!(code, 550, "{to} is a name like any other");
        } else {
            let (_, text) = ftp.ask("PWD");
            assert!(code == 250 && text.starts_with(&format!("257 \"{folder}\"")), "CWD {to}: {text}");
        }
    }
    assert_eq!(ftp.ask("CDUP").0, 250);
    assert!(ftp.ask("PWD").1.starts_with("257 \"/a\""));
}

#[test]
fn no_command_ends_the_session_but_quit() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = cluster.ftp(0);
    let options = ["OPTS UTF8 ON", "OPTS UTF8", "OPTS MLST type;size;", "OPTS MLST", "TYPE I", "TYPE A", "TYPE L 8"];
    let known = ["MODE S", "STRU F", "SYST", "FEAT", "HELP", "STAT", "ALLO 5", "NOOP", "noop", "XPWD", "EPSV ALL"];
    for command in options.iter().chain(&known) {
        let (code, text) = ftp.ask(command);
        assert!((200..300).contains(&code), "{command}: {text}");
    }
    let bare = ["RETR", "STOR", "APPE", "DELE", "MKD", "RMD", "CWD", "RNFR", "RNTO", "REST", "SIZE", "MDTM", "MFMT"];
    let odd = ["TYPE", "TYPE E", "MODE", "MODE B", "STRU", "STRU R", "OPTS", "OPTS X", "AUTH", "PBSZ", "PROT", "SITE"];
    let unreadable = ["REST x", "REST 99999999999999999999", "MFMT 2 a", "EPSV 9", "EPSV x", "", " ", "\u{1}"];
    for command in bare.iter().chain(&odd).chain(&unreadable) {
        let (code, text) = ftp.ask(command);
        assert!((500..600).contains(&code) && text.len() > 10, "{command:?}: {text}");
    }
    for command in ["PORT 127,0,0,1,0,9", "EPRT |1|127.0.0.1|9|"] {
        let (code, text) = ftp.ask(command);
        assert!((500..600).contains(&code) && text.contains("EPSV"), "it names what works instead: {text}");
    }
    assert_eq!(ftp.ask("QUIT").0, 221);
}

#[test]
fn replies_name_folders_in_quotes() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = cluster.ftp(0);
    assert!(ftp.ask("MKD a b").1.starts_with("257 \"/a b\""));
    assert_eq!(ftp.ask("CWD a b").0, 250);
    assert!(ftp.ask("MKD say \"hi\"").1.starts_with("257 \"/a b/say \"\"hi\"\"\""));
    assert_eq!(ftp.ask("CWD say \"hi\"").0, 250);
    assert!(ftp.ask("PWD").1.starts_with("257 \"/a b/say \"\"hi\"\"\""));
}

#[test]
fn listings_take_patterns_and_options() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = cluster.ftp(0);
    for name in ["d/a.txt", "d/b.txt", "d/c.bin", "d/e/f.txt"] {
        assert_eq!(ftp.give(&format!("STOR {name}"), b"x"), 226);
    }
    // The names in a listing can be used in the next command.
    assert_eq!(ftp.lines("NLST d/*.txt"), ["d/a.txt", "d/b.txt"]);
    assert_eq!(ftp.lines("NLST d/a.txt"), ["d/a.txt"]);
    assert_eq!(ftp.ask("CWD d").0, 250);
    assert_eq!(ftp.lines("NLST *.txt"), ["a.txt", "b.txt"]);
    assert_eq!(ftp.lines("NLST ?.b*"), ["c.bin"]);
    assert_eq!(ftp.lines("NLST *.zip"), [""; 0]);
    for command in ["LIST -la", "LIST -a .", "LIST", "LIST /d"] {
        assert_eq!(ftp.lines(command).len(), 4, "{command}");
    }
    assert!(ftp.lines("LIST *.bin")[0].ends_with(" c.bin"));
}

#[test]
fn a_name_that_exists_is_no_pattern_and_no_option() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = cluster.ftp(0);
    let folders = ["why?", "a*", "-old", "-old logs", "d/-x"];
    for name in
        folders.iter().map(|folder| format!("{folder}/in")).chain(["whys", "-file", "-a", "b?", "bb"].map(Into::into))
    {
        assert_eq!(ftp.give(&format!("STOR {name}"), b"x"), 226);
    }
    for folder in folders {
        assert_eq!(ftp.lines(&format!("NLST {folder}")), ["in"], "{folder}");
        let long = ftp.lines(&format!("LIST -la {folder}"));
        assert!(long.len() == 1 && long[0].ends_with(" in"), "{folder}: {long:?}");
        assert!(ftp.ask(&format!("STAT {folder}")).1.contains(" in\r\n"), "{folder}");
    }
    assert_eq!(ftp.lines("NLST -file"), ["-file"]);
    assert_eq!(ftp.lines("NLST b?"), ["b?", "bb"], "only a folder ends a pattern");
    assert_eq!(ftp.lines("NLST -old/i*"), ["-old/in"]);
    assert_eq!(ftp.lines("NLST b*"), ["b?", "bb"]);
    assert_eq!(ftp.lines("NLST -a"), ftp.lines("NLST"));
}

#[test]
fn only_epsv_opens_a_port_after_epsv_all() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = cluster.ftp(0);
    assert_eq!(["PASV", "EPSV ALL", "PASV"].map(|command| ftp.ask(command).0), [227, 200, 503]);
    assert_eq!(ftp.give("STOR a", b"x"), 226);
}

#[test]
fn folders_have_dates_but_no_size_and_files_no_right_to_be_run() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = cluster.ftp(0);
    assert_eq!(ftp.ask("MKD made").0, 257);
    assert_eq!(ftp.give("STOR a", b"x"), 226);
    assert_eq!(ftp.ask("SIZE made").0, 550);
    assert_eq!(ftp.ask("SIZE /").0, 550);
    let lines = ftp.lines("LIST");
    assert!(lines[0].starts_with("-rw-r--r-- ") && lines[1].starts_with("drwxr-xr-x "), "{lines:?}");
    assert!(!lines[1].contains("1970"), "{lines:?}");
    let facts = ftp.lines("MLSD");
    assert!(facts[1].starts_with("type=dir;") && !facts[1].contains("modify=1970"), "{facts:?}");
    assert_eq!(ftp.ask("OPTS MLST type;perm;nonsense;"), (200, "200 MLST OPTS type;perm;\r\n".to_owned()));
    assert_eq!(ftp.lines("MLSD"), ["type=file;perm=adfrw; a", "type=dir;perm=cdeflmp; made"]);
    let features = ftp.ask("FEAT").1;
    assert!(features.contains("\r\n MLST type*;size;modify;perm*;\r\n"), "{features}");
}

#[test]
fn a_client_may_set_the_date_of_what_it_has_stored() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = cluster.ftp(0);
    assert_eq!(ftp.give("STOR a", b"content"), 226);
    assert_eq!(ftp.ask("MKD made").0, 257);
    for name in ["a", "made"] {
        let (code, text) = ftp.ask(&format!("MFMT 20020717210715 {name}"));
        assert_eq!((code, text), (213, format!("213 Modify=20020717210715; /{name}\r\n")));
        assert_eq!(ftp.ask(&format!("MDTM {name}")), (213, "213 20020717210715\r\n".to_owned()));
    }
    let list = ftp.lines("LIST");
    assert!(list.len() == 2 && list.iter().all(|line| line.contains(" Jul 17  2002 ")), "{list:?}");
    assert_eq!(ftp.take("RETR a"), (226, b"content".to_vec()));
    assert_eq!(ftp.ask("MFMT 20020717210715 nothing").0, 550);
    assert_eq!(ftp.ask("MFMT 20021317210715 a").0, 501, "there is no such month");
}

#[test]
fn a_refusal_says_why() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = cluster.ftp(0);
    assert_eq!(ftp.give("STOR d/a", b"x"), 226);
    for (command, why) in [
        ("DELE nothing", "no such file"),
        ("DELE d", "folder"),
        ("SIZE d", "folder"),
        ("RMD d", "isn't empty"),
        ("MKD d", "the folder exists already"),
        ("MKD d/a", "a file has this name"),
        ("CWD d/a", "is a file"),
        ("RNFR nothing", "no such file"),
        ("MKD a\tb", "'\\t'"),
    ] {
        let (code, text) = ftp.ask(command);
        assert!((500..600).contains(&code) && text.contains(why), "{command}: {text}");
    }
}

#[test]
fn abort_ends_a_transfer_and_not_the_session() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = cluster.ftp(0);
    assert_eq!(ftp.give("STOR large", &bytes(48 << 20)), 226);
    assert_eq!(ftp.give("STOR a", b"before"), 226);
    for command in ["RETR large", "STOR a"] {
        let mut data = ftp.passive();
        assert_eq!(ftp.ask(command).0, 150);
        // As in RFC 959, 4.1.3: Telnet's interrupt and its mark, sent as urgent data.
        ftp.send(b"NOOP\r\n\xff\xf4");
        SockRef::from(ftp.control.get_ref()).send_out_of_band(b"\xff\xf2").expect("it is open");
        ftp.send(b"ABOR\r\n");
        assert_eq!(ftp.reply().expect("of the transfer").0, 426, "{command}");
        assert_eq!(ftp.reply().expect("of ABOR").0, 226);
        assert_eq!(ftp.reply().expect("of NOOP").0, 200);
        let _ = data.read_to_end(&mut Vec::new());
    }
    // As in Python, where everything is urgent data.
    SockRef::from(ftp.control.get_ref()).send_out_of_band(b"ABOR\r\n").expect("it is open");
    assert_eq!(ftp.reply().expect("of ABOR").0, 226);
    assert_eq!(ftp.take("RETR a"), (226, b"before".to_vec()));
}

#[test]
fn an_upload_of_a_client_that_dies_changes_nothing() {
    let cluster = Cluster::start(1, |_| {});
    assert_eq!(cluster.ftp(0).give("STOR a", b"whole"), 226);
    let mut ftp = cluster.ftp(0);
    let mut data = ftp.passive();
    assert_eq!(ftp.ask("STOR a").0, 150);
    data.write_all(b"ha").expect("it is taken");
    // The client's machine closes all its connections.
    drop((ftp, data));
    let mut other = cluster.ftp(0);
    let end = Instant::now() + Duration::from_secs(2).min(PATIENCE);
    while Instant::now() < end {
        assert_eq!(other.take("RETR a"), (226, b"whole".to_vec()));
    }
}

/// A kernel closes the sockets of a killed client one after the other.
#[test]
#[ignore = "takes long: run with --include-ignored"]
fn an_upload_whose_session_ends_just_after_its_data_changes_nothing() {
    let cluster = Cluster::start(1, |_| {});
    let mut other = cluster.ftp(0);
    let old_files = ["replaced", "appended", "resumed", "kept alive", "interrupted"];
    for name in old_files {
        assert_eq!(other.give(&format!("STOR {name}"), b"whole"), 226);
    }
    let (mut sessions, mut connections) = (Vec::new(), Vec::new());
    for command in ["STOR replaced", "APPE appended", "STOR resumed", "STOR kept alive", "STOR new", "STOR interrupted"]
    {
        let mut ftp = cluster.ftp(0);
        let mut data = ftp.passive();
        if command == "STOR resumed" {
            assert_eq!(ftp.ask("REST 5").0, 350);
        }
        assert_eq!(ftp.ask(command).0, 150);
        data.write_all(b"ha").expect("it is taken");
        if command == "STOR kept alive" {
            ftp.send(&b"NOOP\r\n".repeat(100));
        }
        sessions.push(ftp);
        connections.push(data);
    }
    // After uploads this long the node waits longest, which leaves a busy machine time for the next steps.
    std::thread::sleep(Duration::from_secs(5));
    drop(connections);
    std::thread::sleep(Duration::from_millis(30));
    let (interrupted, killed) = sessions.split_last_mut().expect("there are sessions");
    interrupted.send(b"QUIT\r\n");
    for ftp in killed {
        ftp.control.get_ref().shutdown(Shutdown::Write).expect("it is open");
    }
    let codes: Vec<u16> = sessions.iter_mut().map(|ftp| ftp.reply().expect("a reply").0).collect();
    assert_eq!(codes, [426; 6]);
    for name in old_files {
        assert_eq!(other.take(&format!("RETR {name}")), (226, b"whole".to_vec()), "{name}");
    }
    assert_eq!(other.ask("SIZE new").0, 550);
}

#[test]
fn a_random_name_is_told() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = cluster.ftp(0);
    let mut data = ftp.passive();
    let (code, text) = ftp.ask("STOU");
    assert_eq!(code, 150);
    let name = text.trim_end().strip_prefix("150 FILE: ").unwrap_or_else(|| panic!("{text}")).to_owned();
    data.write_all(b"x").and_then(|()| data.shutdown(Shutdown::Write)).expect("it is taken");
    assert_eq!(ftp.reply().expect("a reply").0, 226);
    assert_eq!(ftp.take(&format!("RETR {name}")), (226, b"x".to_vec()));
}

/// Lines of one session of FileZilla, as it logs them.
#[test]
fn a_session_of_filezilla_gets_what_it_expects() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = Ftp::connect(cluster.ftp_port(0));
    let upload = [("CWD /site", 250), ("PWD", 257), ("TYPE I", 200)];
    for (command, code) in [
        ("AUTH TLS", 502),
        ("AUTH SSL", 502),
        ("USER anonymous", 331),
        ("PASS anonymous@example.com", 230),
        ("SYST", 215),
        ("FEAT", 211),
        ("OPTS UTF8 ON", 200),
        ("OPTS MLST type;size;modify;perm;", 200),
        ("PWD", 257),
        ("TYPE I", 200),
        ("MKD /site", 257),
    ]
    .iter()
    .chain(&upload)
    {
        let (found, text) = ftp.ask(command);
        assert_eq!(found, *code, "{command}: {text}");
    }
    let (code, text) = ftp.ask("PASV");
    assert!(code == 227 && text.contains("(127,0,0,1,"), "{text}");
    assert_eq!(ftp.lines("MLSD"), [""; 0]);
    assert_eq!(ftp.give("STOR index.html", b"<html>"), 226);
    assert_eq!(ftp.ask("MFMT 20240102030405 index.html").0, 213);
    assert_eq!(ftp.lines("MLSD"), ["type=file;size=6;modify=20240102030405;perm=adfrw; index.html"]);
    assert_eq!(ftp.ask("SIZE index.html").1, "213 6\r\n");
    assert_eq!(ftp.ask("REST 1").0, 350);
    assert_eq!(ftp.take("RETR index.html"), (226, b"html>".to_vec()));
}
