//! A client that resumes a broken upload never continues the file that the upload was to replace.

use std::io::Write as _;
use std::net::TcpStream;

use super::{Cluster, Ftp};

/// A cluster with the file `f`, and a session that has begun to replace it.
fn replacing() -> (Cluster, Ftp, TcpStream) {
    let cluster = Cluster::start(3, |_| {});
    let mut ftp = cluster.ftp(0);
    assert_eq!(ftp.give("STOR f", b"old"), 226);
    let mut data = ftp.passive();
    assert_eq!(ftp.ask("STOR f").0, 150);
    data.write_all(b"new c").expect("it is taken");
    (cluster, ftp, data)
}

/// Breaks the upload. The node has noticed that when this returns.
fn reset(ftp: &mut Ftp, data: TcpStream) {
    socket2::SockRef::from(&data).set_linger(Some(std::time::Duration::ZERO)).expect("an option");
    drop(data);
    assert_eq!(ftp.reply().expect("a reply").0, 426);
}

/// The first node may be dead, or may not know yet that its client is gone.
#[test]
#[ignore = "takes long: run with --include-ignored"]
fn the_old_file_is_not_resumed_even_if_no_node_saw_the_upload_break() {
    let (cluster, _first, _data) = replacing();
    let mut ftp = cluster.ftp(1);
    assert_eq!(ftp.ask("REST 3").0, 350);
    assert_eq!(ftp.give("STOR f", b" content"), 554, "as lftp resumes");
    for command in ["SIZE f", "MLST /f"] {
        let mut ftp = cluster.ftp(0);
        assert!(ftp.ask(command).0 < 300);
        assert_eq!(ftp.give("APPE f", b" content"), 554, "as curl resumes");
    }
    assert_eq!(ftp.take("RETR f"), (226, b"old".to_vec()));

    // An append that asked for no size resumes nothing, and the file is still the old one after it.
    assert_eq!(cluster.ftp(2).give("APPE f", b"er"), 226);
    assert_eq!(ftp.ask("REST 5").0, 350);
    assert_eq!(ftp.give("STOR f", b"ontent"), 554);

    assert_eq!(ftp.give("STOR f", b"new"), 226);
    assert_eq!(ftp.ask("REST 3").0, 350);
    assert_eq!(ftp.give("STOR f", b" content"), 226, "a whole upload can be continued");
    assert_eq!(ftp.take("RETR f"), (226, b"new content".to_vec()));
}

/// With the size of an old file that is as long as the new one, a client would send nothing more.
#[test]
fn the_client_of_a_broken_upload_is_not_told_the_size_of_the_old_file() {
    let (cluster, mut first, data) = replacing();
    reset(&mut first, data);
    let mut ftp = cluster.ftp(1);
    assert_eq!(ftp.ask("SIZE f").0, 554);
    assert_eq!(ftp.take("RETR f"), (226, b"old".to_vec()));
    assert_eq!(ftp.give("STOR f", b"new content"), 226);
    assert_eq!(ftp.ask("SIZE f").1, "213 11\r\n");
}

/// A node can't tell an upload at another node from one whose node was killed.
#[test]
fn only_the_node_that_runs_an_upload_tells_its_client_the_size_of_the_old_file() {
    let (cluster, mut first, data) = replacing();
    assert_eq!(cluster.ftp(0).ask("SIZE f"), (213, "213 3\r\n".to_owned()));
    assert_eq!(cluster.ftp(1).ask("SIZE f").0, 554);
    drop(data);
    assert_eq!(first.reply().expect("a reply").0, 226);
    assert_eq!(cluster.ftp(1).ask("SIZE f").1, "213 5\r\n");
}

#[test]
fn a_file_that_came_during_the_broken_upload_is_not_resumed() {
    let (cluster, mut first, data) = replacing();
    assert_eq!(cluster.http(1, "PUT /v1/files/f", b"other").status, 204);
    reset(&mut first, data);
    assert_eq!(first.ask("REST 5").0, 350);
    assert_eq!(first.give("STOR f", b"ontent"), 554);
}

#[test]
fn a_resumed_upload_fails_if_a_file_of_the_same_size_came_meanwhile() {
    let cluster = Cluster::start(1, |_| {});
    let mut ftp = cluster.ftp(0);
    assert_eq!(ftp.give("STOR f", b"one"), 226);
    let mut data = ftp.passive();
    assert_eq!((ftp.ask("REST 3").0, ftp.ask("STOR f").0), (350, 150));
    assert_eq!(cluster.http(0, "PUT /v1/files/f", b"two").status, 204);
    data.write_all(b" more").expect("it is taken");
    drop(data);
    assert_eq!(ftp.reply().expect("a reply").0, 550);
    assert_eq!(ftp.take("RETR f"), (226, b"two".to_vec()));
}
