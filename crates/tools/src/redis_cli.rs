//! The program under the name `redis-cli`: sends one command, for the health checks that were written for Redis' image.

mod rdb_download;

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::sync::LazyLock;

use clap::{ArgAction, Parser};
use jumpgate_commands::connection::REDIS_VERSION;
use redis::{
    Client, ClientTlsConfig, Cmd, Connection, ConnectionAddr, ConnectionInfo, IntoConnectionInfo as _,
    RedisConnectionInfo, RedisError, TlsCertificates, Value,
};

use super::Failure;
use super::import::PASSWORD;
use super::output::{Output, note, one_line};
use super::target::read;

/// Launchers take the first number for Redis' release.
static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{REDIS_VERSION} (jumpgate {})", env!("CARGO_PKG_VERSION")));

/// Sends one command to a Redis port, and prints the reply. This is jumpgate: it has no prompt, and no other options
#[derive(Debug, Parser)]
#[command(
    name = "redis-cli",
    version = VERSION.as_str(),
    disable_help_flag = true,
    args_override_self = true,
    after_help = "\
As with Redis' own program, the exit code is 1 if the server can't be reached. With -e it is also 1 after an error reply.

Examples:
  redis-cli ping
  redis-cli --rdb backup.rdb
  redis-cli --tls --cacert ca.crt --cert client.crt --key client.key ping
  REDISCLI_AUTH=… redis-cli -e -h redis -n 2 llen celery"
)]
struct RedisCli {
    /// The server's host
    #[arg(short = 'h', value_name = "HOST", default_value = "127.0.0.1")]
    host: String,
    /// The server's port
    #[arg(short = 'p', value_name = "PORT", default_value_t = 6379)]
    port: u16,
    /// The server's Unix socket, in place of host and port
    #[arg(short = 's', value_name = "FILE")]
    socket: Option<PathBuf>,
    /// The server as redis://USER:PASSWORD@HOST:PORT/DATABASE
    #[arg(short = 'u', value_name = "URL")]
    url: Option<String>,
    /// The password [env: REDISCLI_AUTH]
    #[arg(short = 'a', long = "pass", value_name = "PASSWORD", allow_hyphen_values = true)]
    password: Option<String>,
    /// The user for that password
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// The database
    #[arg(short = 'n', value_name = "N")]
    database: Option<i64>,
    /// Connect with TLS. The server's certificate has to name the host
    #[arg(long)]
    tls: bool,
    /// The server's authority; by default those that this machine trusts
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// A certificate to show to the server
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// Print replies without quotes and types, as is done anyway if stdout is no terminal
    #[arg(long)]
    raw: bool,
    /// End with 1 after an error reply
    #[arg(short = 'e')]
    fails_on_error: bool,
    /// Save all databases in this RDB file; `-` is stdout
    #[arg(long, value_name = "FILE", conflicts_with = "words")]
    rdb: Option<PathBuf>,
    /// Changes nothing, because there is no such warning
    #[arg(long)]
    no_auth_warning: bool,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
    /// The command and its arguments
    #[arg(
        required_unless_present = "rdb",
        trailing_var_arg = true,
        allow_negative_numbers = true,
        value_name = "COMMAND"
    )]
    words: Vec<OsString>,
}

/// Runs the program as `redis-cli`, with the `arguments` after that name. Exits if they are wrong, or ask for help.
///
/// # Errors
/// The message for the user, with the exit code.
pub fn run_redis_cli(arguments: Vec<OsString>) -> Result<(), Failure> {
    let cli =
        RedisCli::try_parse_from([OsString::from("redis-cli")].into_iter().chain(arguments)).unwrap_or_else(|error| {
            _ = error.print();
            // Docker reserves the exit code 2 of a health check.
            std::process::exit(error.use_stderr().into())
        });
    let (info, logins) = cli.server()?;
    if let Some(path) = &cli.rdb {
        return rdb_download::download(info.addr(), &logins, path);
    }
    let mut connection = cli.connect(info)?;
    let broken = |error| Failure::Failed(format!("the connection broke: {error}"));
    let mut ask = |words: &[&[u8]]| {
        let sent = connection.send_packed_command(&Cmd::new().arg(words).get_packed_command());
        sent.and_then(|()| connection.recv_response())
    };
    for words in logins {
        if let Value::ServerError(error) =
            ask(&words.iter().map(String::as_bytes).collect::<Vec<_>>()).map_err(broken)?
        {
            // Redis' program goes on, too. The reply isn't shown, because it may have the password.
            note(&format!("{} failed: {}", words[0], error.code()));
            if words[0] == "SELECT" {
                return Err(Failure::Failed("the command was not sent".to_owned()));
            }
        }
    }
    let reply = match ask(&cli.words.iter().map(|word| word.as_encoded_bytes()).collect::<Vec<_>>()) {
        Err(error) if error.is_io_error() && cli.words[0].eq_ignore_ascii_case("shutdown") => return Ok(()),
        reply => reply.map_err(broken)?,
    };
    let (mut output, mut lines) = (Output::new(), Vec::new());
    add_lines(&reply, cli.raw || !std::io::stdout().is_terminal(), &mut lines);
    if cli.fails_on_error && matches!(reply, Value::ServerError(_)) {
        return Err(Failure::Failed(one_line(&String::from_utf8_lossy(&lines[0]))));
    }
    lines.iter().try_for_each(|line| output.line(line)).and_then(|()| output.flush())
}

impl RedisCli {
    /// The server, and the commands that log in and select the database.
    fn server(&self) -> Result<(ConnectionInfo, Vec<Vec<String>>), Failure> {
        let info: Result<ConnectionInfo, RedisError> = match (&self.socket, &self.url) {
            (Some(path), _) => ConnectionAddr::Unix(path.clone()).into_connection_info(),
            (None, Some(url)) => url.as_str().into_connection_info(),
            (None, None) => ConnectionAddr::Tcp(self.host.clone(), self.port).into_connection_info(),
        };
        let info = info
            .map_err(|_| Failure::Failed("the URL is not redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE]".to_owned()))?;
        let info = match info.addr().clone() {
            ConnectionAddr::Tcp(host, port) if self.tls => {
                info.set_addr(ConnectionAddr::TcpTls { host, port, insecure: false, tls_params: None })
            }
            _ => info,
        };
        let settings = info.redis_settings();
        let from_variable = || [PASSWORD, "VALKEYCLI_AUTH"].iter().find_map(|name| std::env::var(name).ok());
        let password = self.password.clone().or(settings.password().map(str::to_owned)).or_else(from_variable);
        let user = self.user.clone().or(settings.username().map(str::to_owned));
        let login = (password.is_some() || user.is_some())
            .then(|| ["AUTH".to_owned()].into_iter().chain(user).chain(password).collect());
        let database = self.database.unwrap_or(settings.db());
        let logins =
            login.into_iter().chain((database != 0).then(|| vec!["SELECT".to_owned(), database.to_string()])).collect();
        Ok((info, logins))
    }

    fn connect(&self, info: ConnectionInfo) -> Result<Connection, Failure> {
        let address = info.addr().to_string();
        let info = info.set_redis_settings(RedisConnectionInfo::default().set_skip_set_lib_name());
        let client = match info.addr() {
            ConnectionAddr::TcpTls { .. } => Client::build_with_tls(info, self.certificates()?),
            _ => Client::open(info),
        };
        let connection = client.and_then(|client| client.get_connection());
        connection.map_err(|error| Failure::Failed(format!("cannot connect to {address}: {error}")))
    }

    fn certificates(&self) -> Result<TlsCertificates, Failure> {
        let file = |path: &Option<PathBuf>, option| match path.as_ref().map(|path| read(path, option)).transpose() {
            // Docker reserves the exit code 2 of a health check.
            Err(Failure::Usage(why)) => Err(Failure::Failed(why)),
            result => result,
        };
        let own = file(&self.cert, "--cert")?.zip(file(&self.key, "--key")?);
        let client_tls = own.map(|(client_cert, client_key)| ClientTlsConfig { client_cert, client_key });
        Ok(TlsCertificates { client_tls, root_cert: file(&self.cacert, "--cacert")? })
    }
}

/// Adds the lines of a reply, one for each item.
fn add_lines(reply: &Value, is_raw: bool, lines: &mut Vec<Vec<u8>>) {
    let typed = |kind: &str, text: String| if is_raw { text } else { format!("({kind}) {text}").trim_end().to_owned() };
    let line = match reply {
        Value::Array(items) if !items.is_empty() => {
            return items.iter().for_each(|item| add_lines(item, is_raw, lines));
        }
        Value::BulkString(bytes) if is_raw => return lines.push(bytes.clone()),
        Value::BulkString(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Value::Array(_) => typed("empty array", String::new()),
        Value::Nil => typed("nil", String::new()),
        Value::Int(number) => typed("integer", number.to_string()),
        Value::Okay => "OK".to_owned(),
        Value::SimpleString(text) => text.clone(),
        Value::ServerError(error) => {
            typed("error", format!("{} {}", error.code(), error.details().unwrap_or_default()))
        }
        other => format!("{other:?}"),
    };
    lines.push(line.into_bytes());
}
