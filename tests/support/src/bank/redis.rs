//! A blocking client of Redis' protocol that tells refused commands from those with an unknown outcome.

use std::fmt::Write as _;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

/// A node answers within two seconds. Then the client gives up, so some commands are left behind in the sockets of paused
/// nodes.
const PATIENCE: Duration = Duration::from_millis(2200);

/// An answer that is no error.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Reply {
    Nil,
    /// A string, a status or a number.
    Text(String),
    List(Vec<Self>),
}

/// Why a command has no answer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Failure {
    NoConnection,
    Unavailable,
    Loading,
    NoScript,
    /// `EXECABORT`, after one of the above.
    Aborted,
    /// The node says that the command may have been executed, or may still be.
    Unknown,
    /// The connection has ended, or the client has given up.
    NoAnswer,
    /// An error that no fault explains. Nothing is known about the command.
    Other(String),
}

impl Failure {
    /// Whether the command was not executed, and never will be.
    pub const fn is_definite(&self) -> bool {
        !matches!(self, Self::Unknown | Self::NoAnswer | Self::Other(_))
    }

    fn of_error(text: &str) -> Self {
        match text.split(' ').next() {
            Some("UNAVAILABLE" | "CLUSTERDOWN") => Self::Unavailable,
            Some("LOADING") => Self::Loading,
            Some("NOSCRIPT") => Self::NoScript,
            Some("EXECABORT") => Self::Aborted,
            Some("UNKNOWN") => Self::Unknown,
            _ => Self::Other(text.to_owned()),
        }
    }
}

impl Reply {
    pub fn text(text: &str) -> Self {
        Self::Text(text.to_owned())
    }

    /// The number in it. A missing key counts as 0.
    pub fn number(&self) -> Result<i64, Failure> {
        let number = match self {
            Self::Nil => Some(0),
            Self::Text(text) => text.parse().ok(),
            Self::List(_) => None,
        };
        number.ok_or_else(|| Failure::Other(format!("{self:?} is no number")))
    }

    /// The numbers in it, also those in lists within lists.
    pub fn numbers(&self) -> Result<Vec<i64>, Failure> {
        match self {
            Self::List(replies) => Ok(replies.iter().map(Self::numbers).collect::<Result<Vec<_>, _>>()?.concat()),
            other => Ok(vec![other.number()?]),
        }
    }
}

/// A client of one node. It connects again after any failure, so no `WATCH` or `MULTI` is left over.
pub struct Redis {
    port: u16,
    database: Option<u8>,
    connection: Option<BufReader<TcpStream>>,
    longest_wait: Duration,
}

impl Redis {
    /// A client that selects `database`, if there is one, on each connection.
    pub const fn new(port: u16, database: Option<u8>) -> Self {
        Self { port, database, connection: None, longest_wait: Duration::ZERO }
    }

    /// Sends a command, and waits for its answer.
    pub fn ask(&mut self, args: &[&str]) -> Result<Reply, Failure> {
        self.pipeline(&[args]).remove(0)
    }

    /// Sends all commands before it reads their answers.
    pub fn pipeline<C: AsRef<[A]>, A: AsRef<str>>(&mut self, commands: &[C]) -> Vec<Result<Reply, Failure>> {
        let Some(mut connection) = self.connection.take().or_else(|| self.connect().ok()) else {
            return vec![Err(Failure::NoConnection); commands.len()];
        };
        let mut answers = Vec::new();
        if send(&mut connection, commands).is_ok() {
            while answers.len() < commands.len() && answers.last() != Some(&Err(Failure::NoAnswer)) {
                let begun = Instant::now();
                answers.push(read(&mut connection).unwrap_or(Err(Failure::NoAnswer)));
                self.longest_wait = self.longest_wait.max(begun.elapsed());
            }
        }
        answers.resize(commands.len(), Err(Failure::NoAnswer));
        self.connection = answers.iter().all(Result::is_ok).then_some(connection);
        answers
    }

    /// The next message for a subscriber; `None` if none comes for a while.
    pub fn receive(&mut self) -> Result<Option<Reply>, Failure> {
        let mut connection = self.connection.take().ok_or(Failure::NoConnection)?;
        let message = match connection.fill_buf() {
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => None,
            _ => Some(read(&mut connection).unwrap_or(Err(Failure::NoAnswer))?),
        };
        self.connection = Some(connection);
        Ok(message)
    }

    /// Runs a script.
    pub fn eval(&mut self, script: &str, keys: &[&str], args: &[&str]) -> Result<Reply, Failure> {
        self.ask(&[&["EVAL", script, &keys.len().to_string()], keys, args].concat())
    }

    /// Sends the commands between `MULTI` and `EXEC` at once, as libraries do, and returns the answer to `EXEC`.
    pub fn transaction(&mut self, commands: &[&[&str]]) -> Result<Reply, Failure> {
        self.pipeline(&[&[&["MULTI"][..]], commands, &[&["EXEC"]]].concat()).remove(commands.len() + 1)
    }

    /// The longest wait for an answer since the last call.
    pub fn take_longest_wait(&mut self) -> Duration {
        std::mem::take(&mut self.longest_wait)
    }

    fn connect(&self) -> io::Result<BufReader<TcpStream>> {
        let stream = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, self.port).into(), PATIENCE)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        let mut connection = BufReader::new(stream);
        if let Some(database) = self.database {
            send(&mut connection, &[["SELECT", &database.to_string()]])?;
            read(&mut connection)?.map_err(|_| io::ErrorKind::ConnectionRefused)?;
        }
        Ok(connection)
    }
}

fn send<C: AsRef<[A]>, A: AsRef<str>>(connection: &mut BufReader<TcpStream>, commands: &[C]) -> io::Result<()> {
    let mut text = String::new();
    for args in commands.iter().map(AsRef::as_ref) {
        let _ = write!(text, "*{}\r\n", args.len());
        for arg in args.iter().map(AsRef::as_ref) {
            let _ = write!(text, "${}\r\n{arg}\r\n", arg.len());
        }
    }
    connection.get_mut().write_all(text.as_bytes())
}

/// Reads one answer. A list with an error in it counts as that error.
fn read(connection: &mut BufReader<TcpStream>) -> io::Result<Result<Reply, Failure>> {
    let mut line = String::new();
    connection.read_line(&mut line)?;
    let whole = line.strip_suffix("\r\n").and_then(|line| line.split_at_checked(1));
    let (kind, rest) = whole.ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(match (kind, rest.parse::<usize>()) {
        ("+" | ":", _) => Ok(Reply::text(rest)),
        ("$" | "*", _) if rest == "-1" => Ok(Reply::Nil),
        ("$", Ok(length)) => {
            let mut bytes = vec![0; length + 2];
            connection.read_exact(&mut bytes)?;
            Ok(Reply::text(&String::from_utf8_lossy(&bytes[..length])))
        }
        ("*", Ok(count)) => {
            let items = (0..count).map(|_| read(connection)).collect::<io::Result<Vec<_>>>()?;
            items.into_iter().collect::<Result<_, _>>().map(Reply::List)
        }
        _ => Err(Failure::of_error(rest)),
    })
}
