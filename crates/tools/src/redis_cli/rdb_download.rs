//! `redis-cli --rdb`. The crate `redis` can't read the answer to `SYNC`, so this speaks for itself.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;

use redis::{Cmd, ConnectionAddr};

use crate::Failure;
use crate::output::note;
use crate::sink::Sink;

/// The longest line that a server may answer.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// Saves the RDB file of the server at `address`. The file appears only when it is whole.
pub(super) fn download(address: &ConnectionAddr, logins: &[Vec<String>], path: &Path) -> Result<(), Failure> {
    let cannot = |error| Failure::Failed(format!("cannot connect to {address}: {error}"));
    let mut sink = Sink::open(Some(path))?;
    let bytes = match address {
        ConnectionAddr::Tcp(host, port) => {
            receive(TcpStream::connect((host.as_str(), *port)).map_err(cannot)?, logins, &mut sink)
        }
        ConnectionAddr::Unix(socket) => receive(UnixStream::connect(socket).map_err(cannot)?, logins, &mut sink),
        _ => Err(Failure::Failed("--rdb has no TLS here; Redis' own program has".to_owned())),
    }?;
    sink.finish().map(|()| note(&format!("Transfer finished with success after {bytes} bytes")))
}

/// Returns the file's size.
fn receive(socket: impl Read + Write, logins: &[Vec<String>], sink: &mut Sink) -> Result<u64, Failure> {
    let mut socket = BufReader::new(socket);
    // A refusal of one of these shows in the answer to `SYNC`.
    for words in logins {
        ask(&mut socket, Cmd::new().arg(words))?;
    }
    ask(&mut socket, Cmd::new().arg(&["REPLCONF", "capa", "eof"]))?;
    ask(&mut socket, Cmd::new().arg(&["REPLCONF", "rdb-only", "1"]))?;
    let line = ask(&mut socket, Cmd::new().arg("SYNC"))?;
    // The file ends with a mark, or has a length.
    let mark = line.strip_prefix("$EOF:").unwrap_or_default().as_bytes();
    let length = line.strip_prefix('$').and_then(|digits| digits.parse().ok());
    if mark.is_empty() && length.is_none() {
        return Err(Failure::Failed(format!("the server sends no file: {}", line.trim_start_matches('-'))));
    }
    let mut file = socket.take(length.unwrap_or(u64::MAX));
    let mut unwritten = Vec::new();
    let mut written = 0;
    while length.map_or(unwritten != mark, |length| written < length) {
        let count = file.fill_buf().and_then(|bytes| unwritten.write(bytes)).and_then(at_least_one).map_err(broken)?;
        file.consume(count);
        let before_mark = unwritten.len().saturating_sub(mark.len());
        sink.bytes(unwritten.drain(..before_mark).as_slice())?;
        written += before_mark as u64;
    }
    Ok(written)
}

/// The first line of the answer that isn't empty. Redis sends empty ones while it prepares a file.
fn ask(socket: &mut BufReader<impl Read + Write>, command: &Cmd) -> Result<String, Failure> {
    socket.get_mut().write_all(&command.get_packed_command()).map_err(broken)?;
    let mut line = String::new();
    while line.trim().is_empty() {
        line.clear();
        socket.take(LINE_BYTES_MAX).read_line(&mut line).and_then(at_least_one).map_err(broken)?;
    }
    Ok(line.trim().to_owned())
}

fn at_least_one(count: usize) -> io::Result<usize> {
    if count == 0 { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(count) }
}

fn broken(error: io::Error) -> Failure {
    Failure::Failed(format!("the connection broke before the file was whole: {error}; the server's log may say why"))
}
