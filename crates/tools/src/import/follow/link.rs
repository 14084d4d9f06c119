//! A connection to the source. The crate `redis` can't read a snapshot, or count the bytes of commands, so this speaks for itself.

use std::fs::File;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::Duration;

use indicatif::ProgressBar;
use jumpgate_rdb::commands;
use jumpgate_types::api::follow::Position;
use jumpgate_types::base::pem;
use redis::TlsCertificates;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::import::redis_server::{PASSWORD, Server};

/// A link is broken after this silence, as for Redis' own replicas. The source sends something every ten seconds.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(60);
const BUFFER_BYTES: usize = 256 << 10;
/// The longest line, and the longest reply to `INFO`.
const REPLY_BYTES_MAX: u64 = 1 << 20;
/// A snapshot of unknown length ends with so many bytes, which the source has announced.
const END_MARK_BYTES: usize = 40;

/// Why a link can't be used.
#[derive(Debug)]
pub(super) enum LinkError {
    /// Another attempt may work.
    Broken(String),
    /// Another attempt would fail, too.
    Refused(String),
}

impl std::fmt::Display for LinkError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (Self::Broken(why) | Self::Refused(why)) = self;
        f.write_str(why)
    }
}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> Self {
        Self::Broken(error.to_string())
    }
}

/// How the source answers `PSYNC`.
pub(super) enum Start {
    /// Commands follow. The stream has this ID now.
    Continues(String),
    /// A snapshot follows, and then the commands after this offset.
    Snapshot { stream: String, offset: u64 },
}

pub(super) struct Link {
    socket: BufReader<Either<TcpStream, Box<TlsStream<TcpStream>>>>,
}

impl Link {
    /// Connects, and logs in.
    pub(super) async fn open(server: &Server) -> Result<Self, LinkError> {
        let opening = async {
            let stream = TcpStream::connect((server.host.as_str(), server.port)).await?;
            stream.set_nodelay(true)?;
            let socket = match &server.tls {
                None => Either::Left(stream),
                Some(files) => {
                    let name = ServerName::try_from(server.host.clone()).map_err(|error| error.to_string());
                    let (connector, name) =
                        connector(files).and_then(|it| Ok((it, name?))).map_err(LinkError::Refused)?;
                    Either::Right(Box::new(connector.connect(name, stream).await?))
                }
            };
            let mut link = Self { socket: BufReader::with_capacity(BUFFER_BYTES, socket) };
            let login: Vec<&str> = ["AUTH"].into_iter().chain(server.credentials.iter().map(String::as_str)).collect();
            // The reply isn't shown, because it may have the password.
            match login.len() > 1 && link.ask(&login).await?.starts_with('-') {
                true => Err(LinkError::Refused("it refuses the user or the password, or needs none".to_owned())),
                false => Ok(link),
            }
        };
        within(server.timeout, opening).await
    }

    /// The text of one section of `INFO`.
    pub(super) async fn info(&mut self, section: &str) -> Result<String, LinkError> {
        let line = self.ask(&["INFO", section]).await?;
        let length =
            line.strip_prefix('$').and_then(|digits| digits.parse::<u64>().ok()).filter(|it| *it < REPLY_BYTES_MAX);
        let mut text = vec![0; length.ok_or_else(|| error_in("INFO", &line))? as usize + 2];
        within(SILENCE_MAX, async { Ok(self.socket.read_exact(&mut text).await?) }).await?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    /// Asks for the commands after `place`, or for a snapshot.
    pub(super) async fn sync(&mut self, place: Option<&Position>) -> Result<Start, LinkError> {
        // Errors don't matter here. Without a version, Valkey 9 can't send fields that expire.
        self.ask(&["REPLCONF", "capa", "eof", "capa", "psync2"]).await?;
        self.ask(&["REPLCONF", "version", "9.0.0"]).await?;
        let (stream, next) =
            place.map_or(("?", "-1".to_owned()), |it| (it.stream.as_str(), (it.offset + 1).to_string()));
        let line = self.ask(&["PSYNC", stream, &next]).await?;
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["+CONTINUE"] => Ok(Start::Continues(stream.to_owned())),
            ["+CONTINUE", stream] => Ok(Start::Continues(stream.to_owned())),
            ["+FULLRESYNC", stream, offset] => {
                let offset = offset.parse().ok().filter(|offset| *offset < u64::MAX / 2).ok_or_else(no_redis)?;
                Ok(Start::Snapshot { stream: stream.to_owned(), offset })
            }
            _ => Err(match error_in("PSYNC", &line) {
                LinkError::Refused(why) => LinkError::Refused(format!(
                    "{why}. Its user needs +psync and +replconf, and many services forbid these. Then stop the writers, and run \
                     `jumpgate import` without --follow"
                )),
                broken => broken,
            }),
        }
    }

    /// Writes the snapshot into `file`.
    pub(super) async fn download(&mut self, mut file: &File, bar: &ProgressBar) -> Result<(), LinkError> {
        let line = self.line().await?;
        let end_mark = line.strip_prefix("$EOF:").map(str::as_bytes).filter(|mark| mark.len() == END_MARK_BYTES);
        let length = line.strip_prefix('$').and_then(|digits| digits.parse().ok()).or(end_mark.map(|_| u64::MAX));
        let (mut left, mut last) = (length.ok_or_else(|| error_in("PSYNC", &line))?, Vec::new());
        // After a snapshot with an end mark the source sends nothing until it is acknowledged, so the mark ends a read.
        while left > 0 && end_mark.is_none_or(|mark| last != mark) {
            let bytes = within(SILENCE_MAX, self.received()).await?;
            let count = (bytes.len() as u64).min(left) as usize;
            file.write_all(&bytes[..count]).map_err(no_room)?;
            last.extend_from_slice(&bytes[count.saturating_sub(END_MARK_BYTES)..count]);
            last.drain(..last.len().saturating_sub(END_MARK_BYTES));
            self.consume(count);
            left -= count as u64;
            bar.inc(count as u64);
        }
        Ok(())
    }

    /// The next bytes of the stream. They stay until they are [consumed](Self::consume).
    pub(super) async fn received(&mut self) -> Result<&[u8], LinkError> {
        let bytes = self.socket.fill_buf().await?;
        if bytes.is_empty() { Err(closed()) } else { Ok(bytes) }
    }

    pub(super) fn consume(&mut self, count: usize) {
        self.socket.consume(count);
    }

    /// Tells the source that its commands up to `offset` are applied.
    pub(super) async fn acknowledge(&mut self, offset: u64) -> Result<(), LinkError> {
        self.send(&["REPLCONF", "ACK", &offset.to_string()]).await
    }

    /// Sends a command, and returns the first line of its reply.
    async fn ask(&mut self, words: &[&str]) -> Result<String, LinkError> {
        self.send(words).await?;
        self.line().await
    }

    async fn send(&mut self, words: &[&str]) -> Result<(), LinkError> {
        let mut bytes = Vec::new();
        commands::write(&words.iter().collect(), &mut bytes);
        within(SILENCE_MAX, async { Ok(self.socket.write_all(&bytes).await.and(self.socket.flush().await)?) }).await
    }

    /// The next line that isn't empty. The source sends empty ones while it prepares a snapshot.
    async fn line(&mut self) -> Result<String, LinkError> {
        let mut line = Vec::new();
        while line.trim_ascii().is_empty() {
            line.clear();
            within(SILENCE_MAX, async {
                Ok((&mut self.socket).take(REPLY_BYTES_MAX).read_until(b'\n', &mut line).await?)
            })
            .await?;
            if !line.ends_with(b"\n") {
                return Err(if line.len() as u64 == REPLY_BYTES_MAX { no_redis() } else { closed() });
            }
        }
        Ok(String::from_utf8_lossy(line.trim_ascii()).into_owned())
    }
}

/// The value of a field in the text of `INFO`.
pub(super) fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

async fn within<T>(time: Duration, work: impl Future<Output = Result<T, LinkError>>) -> Result<T, LinkError> {
    timeout(time, work).await.unwrap_or_else(|_| Err(silent()))
}

pub(super) fn silent() -> LinkError {
    LinkError::Broken("it doesn't answer in time".to_owned())
}

fn closed() -> LinkError {
    LinkError::Broken("it has closed the connection".to_owned())
}

fn no_redis() -> LinkError {
    LinkError::Refused("it doesn't speak Redis' protocol".to_owned())
}

/// The error for a temporary file.
pub(super) fn no_room(error: io::Error) -> LinkError {
    LinkError::Refused(format!(
        "its data can't be kept in {}: {error}; TMPDIR names another folder",
        std::env::temp_dir().display()
    ))
}

/// The error for an unexpected first `line` of the reply to `command`.
fn error_in(command: &str, line: &str) -> LinkError {
    let Some(error) = line.strip_prefix('-') else { return no_redis() };
    match error.split(' ').next() {
        Some("NOAUTH") => LinkError::Refused(format!("it needs a password: give it in {PASSWORD}, or in the URL")),
        Some("LOADING" | "BUSY" | "NOMASTERLINK" | "MASTERDOWN") => {
            LinkError::Broken(format!("it answers: {error:.200}"))
        }
        _ if error.starts_with("ERR max number of clients") => LinkError::Broken(format!("it answers: {error:.200}")),
        _ => LinkError::Refused(format!("it refuses {command}: {error:.200}")),
    }
}

fn connector(TlsCertificates { client_tls, root_cert }: &TlsCertificates) -> Result<TlsConnector, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(match root_cert {
        Some(bytes) => pem::certificates(bytes).map_err(|why| format!("--redis-cacert: {why}"))?,
        None => rustls_native_certs::load_native_certs().certs,
    });
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let config =
        config.with_safe_default_protocol_versions().map_err(|error| error.to_string())?.with_root_certificates(roots);
    let config = match client_tls {
        None => config.with_no_client_auth(),
        Some(own) => {
            let chain = pem::certificates(&own.client_cert).map_err(|why| format!("--redis-cert: {why}"))?;
            let key = pem::private_key(&own.client_key).map_err(|why| format!("--redis-key: {why}"))?;
            config.with_client_auth_cert(chain, key).map_err(|error| format!("--redis-key: {error}"))?
        }
    };
    Ok(TlsConnector::from(Arc::new(config)))
}
