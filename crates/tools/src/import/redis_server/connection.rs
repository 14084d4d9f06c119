//! Connections to the Redis that an import reads. No error message contains the password, or the URL as it was typed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use redis::{
    Client, ClientTlsConfig, Cmd, ConnectionAddr, ConnectionInfo, FromRedisValue, IntoConnectionInfo as _,
    RedisConnectionInfo, RedisError, TlsCertificates, Value, cmd,
};

use crate::Failure;
use crate::target::read;

/// The variable with the password, as for redis-cli.
pub(crate) const PASSWORD: &str = "REDISCLI_AUTH";
/// A busy server gets at least this long for a reply, because a long import can't continue where it stopped.
const REPLY_TIME_MIN: Duration = Duration::from_secs(60);
const URL_FORM: &str = "the URL is not redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or the same with rediss://; \
    a password with other signs than letters and digits may need %-escapes, or can be in REDISCLI_AUTH";

/// The options for `rediss://`.
#[derive(Debug, Args)]
#[command(next_help_heading = "Redis")]
pub(in crate::import) struct TlsOptions {
    /// The authority of the server at rediss://; by default those that this machine trusts
    #[arg(long, value_name = "FILE")]
    redis_cacert: Option<PathBuf>,
    /// A certificate to show to that server
    #[arg(long, value_name = "FILE", requires = "redis_key")]
    redis_cert: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, value_name = "FILE", requires = "redis_cert")]
    redis_key: Option<PathBuf>,
}

/// Whether an argument is meant as a URL, even a mistyped one. It may have a password then, and is never shown.
pub(in crate::import) fn is_url(argument: &Path) -> bool {
    let text = argument.to_string_lossy();
    (text.contains("://") || text.contains(':') && text.contains('@')) && !argument.exists()
}

/// Where a Redis is, and how to get in.
pub(in crate::import) struct Server {
    /// Its name in messages.
    pub(in crate::import) name: String,
    pub(in crate::import) host: String,
    pub(in crate::import) port: u16,
    /// The database that the URL names.
    pub(in crate::import) db: Option<u64>,
    info: ConnectionInfo,
    /// The arguments of `AUTH`, if there is a password.
    pub(in crate::import) credentials: Vec<String>,
    pub(in crate::import) tls: Option<TlsCertificates>,
    pub(in crate::import) timeout: Duration,
}

/// Why reading doesn't go on.
pub(super) enum Stop {
    /// The key has got another type, or a stream or its group is gone.
    Changed,
    Failed(String),
}

impl From<Stop> for Failure {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Changed => unexpected().into(),
            Stop::Failed(reason) => Self::Failed(reason),
        }
    }
}

impl Server {
    pub(in crate::import) fn new(url: &Path, options: &TlsOptions, timeout: Duration) -> Result<Self, Failure> {
        let bad = || Failure::Usage(URL_FORM.to_owned());
        let url = url.to_str().ok_or_else(bad)?;
        // With one of these in it, a part of the password would be taken for the host or the port.
        let before_host = url.split_once("://").ok_or_else(bad)?.1.rsplit_once('@').unwrap_or_default().0;
        let parsed = redis::parse_redis_url(url).filter(|_| !before_host.contains(['/', '?', '#'])).ok_or_else(bad)?;
        let has_db = !parsed.path().trim_matches('/').is_empty();
        let info = parsed.into_connection_info().map_err(|_| bad())?;
        let (scheme, host, port) = match info.addr().clone() {
            ConnectionAddr::Tcp(host, port) => ("redis", host, port),
            ConnectionAddr::TcpTls { host, port, insecure: false, .. } => ("rediss", host, port),
            _ => return Err(bad()),
        };
        let settings = info.redis_settings();
        let db = has_db.then(|| u64::try_from(settings.db()).map_err(|_| bad())).transpose()?;
        let from_variable = || std::env::var(PASSWORD).ok().filter(|password| !password.is_empty());
        let password = settings.password().map(str::to_owned).or_else(from_variable);
        // A user without a password is taken as the password, as by redis-cli.
        let credentials = settings.username().map(str::to_owned).into_iter().chain(password).collect();
        let file = |path: &Option<PathBuf>, option| path.as_ref().map(|path| read(path, option)).transpose();
        let root_cert = file(&options.redis_cacert, "--redis-cacert")?;
        let client_tls = file(&options.redis_cert, "--redis-cert")?.zip(file(&options.redis_key, "--redis-key")?);
        let client_tls = client_tls.map(|(client_cert, client_key)| ClientTlsConfig { client_cert, client_key });
        if scheme == "redis" && (root_cert.is_some() || client_tls.is_some()) {
            return Err(Failure::Usage("certificates are for a URL that begins with rediss://".to_owned()));
        }
        let tls = (scheme == "rediss").then_some(TlsCertificates { client_tls, root_cert });
        // The library would repeat what the server says to `AUTH`, and that may have the password.
        let info = info.set_redis_settings(RedisConnectionInfo::default().set_skip_set_lib_name());
        let name = format!("{scheme}://{}", address(&host, port));
        Ok(Self { name, host, port, db, info, credentials, tls, timeout })
    }

    pub(super) fn connect(&self) -> Result<Connection, Stop> {
        self.connect_to((&self.host, self.port))
    }

    /// Connects to it, or to another node of its cluster.
    pub(super) fn connect_to(&self, (host, port): (&str, u16)) -> Result<Connection, Stop> {
        let node = if (host, port) == (&self.host, self.port) { "it".to_owned() } else { address(host, port) };
        let cannot = |error: RedisError| Stop::Failed(format!("cannot connect to {node}: {error}"));
        let (info, host) = (self.info.clone(), host.to_owned());
        let client = match self.tls.clone() {
            Some(tls) => {
                let address = ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None };
                Client::build_with_tls(info.set_addr(address), tls)
            }
            None => Client::open(info.set_addr(ConnectionAddr::Tcp(host, port))),
        };
        let inner = client.and_then(|client| client.get_connection_with_timeout(self.timeout)).map_err(cannot)?;
        let mut connection = Connection { inner, node: node.clone(), db: 0 };
        connection.wait_up_to(self.timeout)?;
        if self.credentials.is_empty() {
            connection.ask(&cmd("PING"))?;
        } else {
            connection.send(cmd("AUTH").arg(&self.credentials).get_packed_command())?;
            if let Value::ServerError(_) = connection.receive()? {
                return Err(Stop::Failed(format!("{node} refuses the user or the password, or needs none")));
            }
        }
        connection.wait_up_to(self.timeout.max(REPLY_TIME_MIN))?;
        Ok(connection)
    }
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

pub(super) struct Connection {
    inner: redis::Connection,
    /// Its server in messages.
    node: String,
    db: u64,
}

impl Connection {
    /// A new connection needs no `SELECT 0`, which some services lack.
    pub(super) fn select(&mut self, db: u64) -> Result<(), Stop> {
        if std::mem::replace(&mut self.db, db) == db { Ok(()) } else { self.ask(cmd("SELECT").arg(db)).map(|_| ()) }
    }

    pub(super) fn ask(&mut self, command: &Cmd) -> Result<Value, Stop> {
        self.ask_all(std::slice::from_ref(command))?.pop().flatten().ok_or(Stop::Changed)
    }

    /// Sends a pipeline. A reply is `None` if the key of its command has [changed](Stop::Changed).
    pub(super) fn ask_all(&mut self, commands: &[Cmd]) -> Result<Vec<Option<Value>>, Stop> {
        // The library refuses to send nothing.
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        let mut packed = Vec::new();
        commands.iter().for_each(|command| command.write_packed_command(&mut packed));
        self.send(packed)?;
        let reply = |_| match self.receive()? {
            Value::ServerError(error) => {
                let (node, code, details) = (&self.node, error.code(), error.details().unwrap_or_default());
                Err(Stop::Failed(match code {
                    "WRONGTYPE" | "NOGROUP" => return Ok(None),
                    "ERR" if details == "no such key" => return Ok(None),
                    "NOAUTH" => format!("{node} needs a password: give it in {PASSWORD}, or in the URL"),
                    "MOVED" | "ASK" => format!("slots of {node} are moving. Import again when that is over"),
                    _ => format!("{node} answers: {code} {details}"),
                }))
            }
            value => Ok(Some(value)),
        };
        commands.iter().map(reply).collect()
    }

    fn wait_up_to(&mut self, time: Duration) -> Result<(), Stop> {
        let set = self.inner.set_read_timeout(Some(time)).and_then(|()| self.inner.set_write_timeout(Some(time)));
        set.map_err(|error| self.broken(&error))
    }

    fn send(&mut self, packed: Vec<u8>) -> Result<(), Stop> {
        self.inner.send_packed_command(&packed).map_err(|error| self.broken(&error))
    }

    fn receive(&mut self) -> Result<Value, Stop> {
        self.inner.recv_response().map_err(|error| self.broken(&error))
    }

    fn broken(&self, error: &RedisError) -> Stop {
        Stop::Failed(match &self.node {
            node if error.is_timeout() => format!("{node} doesn't answer in time"),
            node if error.is_io_error() => format!("the connection to {node} broke: {error}"),
            node => format!("{node} doesn't speak Redis' protocol"),
        })
    }
}

pub(super) fn unexpected() -> Stop {
    Stop::Failed("a reply is not as Redis gives it".to_owned())
}

pub(super) fn array(reply: Value) -> Result<Vec<Value>, Stop> {
    if let Value::Array(items) = reply { Ok(items) } else { Err(unexpected()) }
}

/// The first items of an array.
pub(super) fn first<const N: usize>(reply: Value) -> Result<[Value; N], Stop> {
    let mut items = array(reply)?;
    items.truncate(N);
    items.try_into().map_err(|_| unexpected())
}

/// The items of an array, two by two.
pub(super) fn pairs(reply: Value) -> Result<impl Iterator<Item = (Value, Value)>, Stop> {
    let mut items = array(reply)?.into_iter();
    Ok(std::iter::from_fn(move || items.next().zip(items.next())))
}

/// A string; an empty one for nil.
pub(super) fn bytes(reply: Value) -> Result<Vec<u8>, Stop> {
    match reply {
        Value::BulkString(bytes) => Ok(bytes),
        Value::SimpleString(text) => Ok(text.into_bytes()),
        Value::Nil => Ok(Vec::new()),
        _ => Err(unexpected()),
    }
}

pub(super) fn text(reply: Value) -> Result<String, Stop> {
    bytes(reply).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

pub(super) fn number<T: FromRedisValue>(reply: Value) -> Result<T, Stop> {
    T::from_redis_value(reply).map_err(|_| unexpected())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(url: &str) -> Result<Server, Failure> {
        assert!(is_url(Path::new(url)), "{url}");
        Server::new(
            Path::new(url),
            &TlsOptions { redis_cacert: None, redis_cert: None, redis_key: None },
            Duration::ZERO,
        )
    }

    #[test]
    fn a_url_gives_a_name_without_its_password() {
        let server = server("rediss://ann:p%2Fw@[::1]/0").expect("it is sound");
        assert_eq!((server.name.as_str(), server.db), ("rediss://[::1]:6379", Some(0)));
        assert_eq!(server.credentials, ["ann", "p/w"]);
    }

    #[test]
    fn a_mistyped_url_is_not_repeated() {
        for url in ["redis://ann:12#34@host", "redis://:a/b@host", "redis:/:pw@host", "http://:pw@host", "redis://h/x"]
        {
            assert_eq!(server(url).err(), Some(Failure::Usage(URL_FORM.to_owned())), "{url}");
        }
    }
}
