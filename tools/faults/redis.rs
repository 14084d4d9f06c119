//! A blocking client of Redis' protocol that tells refused commands from those with an unknown outcome.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

/// After this time the client gives up, so some commands are left behind in the sockets of paused nodes.
const PATIENCE: Duration = Duration::from_secs(1);

/// An answer that is no error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Nil,
    /// A string, a status or a number.
    Text(String),
    List(Vec<Self>),
}

/// Why a command has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// It was not executed.
    Refused,
    /// It may have been executed, or may still be.
    Unknown,
    /// An error that no fault explains. Nothing is known about the command.
    Other(String),
}

impl Reply {
    /// The number in it. A missing key counts as 0.
    pub fn number(&self) -> Result<i64, Failure> {
        let number = match self {
            Self::Nil => Some(0),
            Self::Text(text) => text.parse().ok(),
            Self::List(_) => None,
        };
        number.ok_or_else(|| Failure::Other(format!("{self:?} is no number")))
    }

    /// The numbers in a list.
    pub fn numbers(&self) -> Result<Vec<i64>, Failure> {
        match self {
            Self::List(replies) => replies.iter().map(Self::number).collect(),
            other => Err(Failure::Other(format!("{other:?} is no list"))),
        }
    }
}

/// A client of one node. It connects again after any failure, so no `WATCH` or `MULTI` is left over.
pub struct Redis {
    port: u16,
    connection: Option<BufReader<TcpStream>>,
}

impl Redis {
    pub const fn new(port: u16) -> Self {
        Self { port, connection: None }
    }

    /// Sends a command, and waits for its answer.
    pub fn ask(&mut self, args: &[&str]) -> Result<Reply, Failure> {
        let mut connection = self.connection.take().map_or_else(|| self.connect(), Ok).map_err(|_| Failure::Refused)?;
        let framed = args.iter().map(|arg| format!("${}\r\n{arg}\r\n", arg.len()));
        let command: String = std::iter::once(format!("*{}\r\n", args.len())).chain(framed).collect();
        connection.get_mut().write_all(command.as_bytes()).map_err(|_| Failure::Unknown)?;
        let reply = read(&mut connection)?;
        self.connection = Some(connection);
        Ok(reply)
    }

    /// Runs a script.
    pub fn eval(&mut self, script: &str, keys: &[&str], args: &[&str]) -> Result<Reply, Failure> {
        self.ask(&[&["EVAL", script, &keys.len().to_string()], keys, args].concat())
    }

    /// Runs the commands between `MULTI` and `EXEC`, and returns the answer to `EXEC`.
    pub fn transaction(&mut self, commands: &[&[&str]]) -> Result<Reply, Failure> {
        self.ask(&["MULTI"])?;
        commands.iter().try_for_each(|command| self.ask(command).map(drop))?;
        self.ask(&["EXEC"])
    }

    fn connect(&self) -> io::Result<BufReader<TcpStream>> {
        let stream = TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, self.port).into(), PATIENCE)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        Ok(BufReader::new(stream))
    }
}

fn read(connection: &mut BufReader<TcpStream>) -> Result<Reply, Failure> {
    let mut line = String::new();
    connection.read_line(&mut line).map_err(|_| Failure::Unknown)?;
    let (kind, rest) = line.strip_suffix("\r\n").and_then(|line| line.split_at_checked(1)).ok_or(Failure::Unknown)?;
    match (kind, rest.parse::<usize>()) {
        ("+" | ":", _) => Ok(Reply::Text(rest.to_owned())),
        ("$" | "*", _) if rest == "-1" => Ok(Reply::Nil),
        ("$", Ok(length)) => {
            let mut bytes = vec![0; length + 2];
            connection.read_exact(&mut bytes).map_err(|_| Failure::Unknown)?;
            Ok(Reply::Text(String::from_utf8_lossy(&bytes[..length]).into_owned()))
        }
        ("*", Ok(count)) => (0..count).map(|_| read(connection)).collect::<Result<_, _>>().map(Reply::List),
        ("-", _) if rest.starts_with("UNAVAILABLE") || rest.starts_with("LOADING") => Err(Failure::Refused),
        ("-", _) if rest.starts_with("UNKNOWN") => Err(Failure::Unknown),
        _ => Err(Failure::Other(line.trim_end().to_owned())),
    }
}
