//! Redis' settings, from a redis.conf and the options of `redis-server`, for the program under that name.
//!
//! A setting is taken, or ignored and named, or refused. It is refused if data could be lost without it, or a client could get
//! in. A name that Redis doesn't have is refused too, because it may be a mistyped `requirepass`.

use std::path::{Path, PathBuf};

use jumpgate_types::base::text;
use jumpgate_types::redis::unquoted_words;
use ring::digest::{SHA256, digest};

/// How deep files may include each other.
const DEPTH_MAX: usize = 8;

/// The settings that can be ignored. One that ends with `-` stands for all that begin so.
const IGNORED: &str = "acl-pubsub-default acllog-max-len active- activedefrag activerehashing always-show-logo aof- aof_rewrite_cpulist array- \
    auto-aof- availability-zone bgsave-cpulist bgsave_cpulist bind-source-addr bio-cpulist bio_cpulist busy-reply-threshold client- cluster- \
    commandlog- crash- daemonize databases disable-thp dual-channel- dynamic-hz enable- events-per-io-thread extended-redis-compatibility \
    hash- hide-user-data-from-log hll-sparse-max-bytes hz ignore-warnings io-threads io-threads- jemalloc-bg-thread key-memory-histograms latency- \
    lazyfree- lfu- list- locale-collate log- logfile lookahead lua- masterauth masteruser max-new- maxmemory-clients maxmemory-eviction-tenacity \
    maxmemory-samples min-replicas-max-lag min-slaves-max-lag no-appendfsync-on-rewrite notify-keyspace-events oom-score-adj oom-score-adj-values \
    pidfile prefetch-batch-max-size primaryauth primaryuser proc-title-template propagation-error-behavior proto-max-bulk-len rdb- rdbchecksum \
    rdbcompression repl- replica- sanitize-dump-payload server-cpulist server_cpulist set- shutdown- slave- slowlog- socket-mark-id \
    stop-writes-on-bgsave-error stream- supervised syslog- tcp- timeout tls- tracking-table-max-keys zset- \
    gopher-enabled import-mode key-load-delay mptcp rdma- slot-migration- unixsocketgroup use-exit-on-panic vset- watchdog-period";

/// The settings that are refused, with the reason.
const REFUSED: [(&str, &str); 6] = [
    ("user aclfile", "jumpgate has tokens in place of ACL rules; use requirepass, or JUMPGATE_SECURITY_TOKENS_FILE"),
    ("rename-command", "the command would stay usable under its own name"),
    ("tls-port", "set port, JUMPGATE_SECURITY_TLS_CERT and JUMPGATE_SECURITY_TLS_KEY instead"),
    ("replicaof slaveof", "one node has no replicas; `jumpgate import --follow` copies a running Redis"),
    (
        "cluster-enabled sentinel min-replicas-to-write min-slaves-to-write",
        "this runs one node; a cluster needs `jumpgate serve`",
    ),
    ("loadmodule", "jumpgate has no modules"),
];

/// Reads a file by its name.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> Result<Vec<u8>, String>;

/// What Redis' settings ask for. The default is that of Redis.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct RedisConf {
    /// `port`; 0 for none.
    pub port: Option<u16>,
    /// The addresses of `bind`. One that begins with `-` may be missing on this machine.
    pub bind: Vec<String>,
    /// `protected-mode`: whether only this machine gets in while there is no password.
    pub is_protected: Option<bool>,
    /// `requirepass`
    pub password: Option<String>,
    /// `unixsocket`
    pub socket: Option<PathBuf>,
    /// `unixsocketperm`
    pub socket_mode: Option<u32>,
    /// `dir`
    pub folder: Option<PathBuf>,
    /// `dbfilename`
    pub rdb_name: Option<String>,
    /// `appenddirname`
    pub aof_folder_name: Option<String>,
    /// `appendfilename`
    pub aof_name: Option<String>,
    /// `appendonly`
    pub is_append_only: bool,
    /// Whether `save` is empty.
    pub never_saves: bool,
    /// Whether `appendfsync` is `always`.
    syncs_always: bool,
    /// `maxmemory`; 0 for no limit.
    pub memory_bytes: u64,
    /// `maxmemory-policy`: whether it evicts keys without an expiry, too. `None` for `noeviction`.
    pub evicts_all: Option<bool>,
    /// `maxclients`
    pub connections: Option<usize>,
    /// `loglevel`, as a level of this program's log.
    pub log_level: Option<&'static str>,
    /// The names of the settings that have no effect, each once.
    pub ignored: Vec<String>,
}

impl RedisConf {
    /// Reads the arguments of `redis-server`: the name of a file, and then options such as `--port 6380`.
    ///
    /// # Errors
    /// The first setting that is wrong or refused. The message never has a value, which may be a password.
    pub fn of_arguments(arguments: &[String], read_file: ReadFile<'_>) -> Result<Self, String> {
        let (mut conf, mut rest) = (Self::default(), arguments);
        if let Some(file) = rest.first().filter(|first| !first.starts_with("--")) {
            conf.take_file(file.as_ref(), read_file, 0)?;
            rest = &rest[1..];
        }
        while let [option, after @ ..] = rest {
            let line = option.strip_prefix("--").ok_or("only one file can be named, before all options")?;
            let mut words = words_in(line).ok_or("an option has a quote that isn't closed")?;
            // As in Redis 7, the first value may begin with `--`, unless the option can do without one.
            let is_taken = words.len() == 1 && !["save", "sentinel"].contains(&line) && !after.is_empty();
            let count =
                after.iter().enumerate().take_while(|(nth, it)| *nth == 0 && is_taken || !it.starts_with("--")).count();
            words.extend_from_slice(&after[..count]);
            conf.take(&words, read_file, 0).map_err(|why| format!("--{why}"))?;
            rest = &after[count..];
        }
        if conf.is_append_only && conf.syncs_always {
            return Err("appendfsync always: no write waits for a disk here, so a power cut loses a second or two; everysec accepts that".to_owned());
        }
        if conf.port == Some(0) && conf.socket.is_none() {
            return Err("port 0 without unixsocket leaves nothing to listen on".to_owned());
        }
        Ok(conf)
    }

    fn take_file(&mut self, path: &Path, read_file: ReadFile<'_>, depth: usize) -> Result<(), String> {
        let (bytes, name) = (read_file(path)?, text::file_name(path));
        let text = text::read(&bytes).map_err(|error| format!("{name}:{}: {error}", error.line()))?;
        // A comment must end at a lone carriage return too, or it would hide a `requirepass`.
        let lines = text.lines().flat_map(|line| line.split('\r')).map(str::trim);
        for (line, number) in lines.zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
            let words =
                words_in(line).ok_or_else(|| "a quote isn't closed, or something follows it directly".to_owned());
            words
                .and_then(|words| self.take(&words, read_file, depth))
                .map_err(|why| format!("{name}:{number}: {why}"))?;
        }
        Ok(())
    }

    /// Takes a setting's name and values. An error begins with the name.
    fn take(&mut self, words: &[String], read_file: ReadFile<'_>, depth: usize) -> Result<(), String> {
        let Some((name, values)) = words.split_first() else { return Err("a setting needs a name".to_owned()) };
        let (name, values): (_, Vec<&str>) = (name.to_ascii_lowercase(), values.iter().map(String::as_str).collect());
        let is_off = matches!(values.join(" ").to_ascii_lowercase().as_str(), "no" | "0" | "no one") || values == [""];
        match REFUSED.iter().find(|(names, _)| names.split(' ').any(|it| it == name)) {
            Some(_) if is_off || name == "user" && self.is_default_user(&values) => return Ok(()),
            Some((_, why)) => return Err(format!("{name}: {why}")),
            None => {}
        }
        let result = match (name.as_str(), &values[..]) {
            ("include", [path]) if depth < DEPTH_MAX => {
                self.take_file(path.as_ref(), read_file, depth + 1).map(|()| true)
            }
            ("include", _) => Err("it needs one file, which doesn't include itself".to_owned()),
            (name, values) => self.take_value(name, values).map_err(str::to_owned),
        };
        let is_ignorable = |known: &str| known == name || known.ends_with('-') && name.starts_with(known);
        // A word that doesn't look like a name may be a password.
        let letters = name.trim_end_matches("-ipv4").trim_end_matches("-ipv6");
        let is_shown =
            name.len() <= 64 && letters.bytes().all(|byte| byte.is_ascii_lowercase() || b"-_".contains(&byte));
        match result.map_err(|why| format!("{name}: {why}"))? {
            true => {}
            false if !is_shown => return Err("this is no setting of Redis".to_owned()),
            false if !IGNORED.split(' ').any(is_ignorable) => {
                return Err(format!("{name}: this is no setting of Redis"));
            }
            false if self.ignored.contains(&name) => {}
            false => self.ignored.push(name),
        }
        Ok(())
    }

    /// Whether the rules of a `user` say no more than `requirepass`. `CONFIG REWRITE` adds such a line.
    fn is_default_user(&self, values: &[&str]) -> bool {
        let hash = self.password.iter().flat_map(|password| digest(&SHA256, password.as_bytes()).as_ref().to_vec());
        let hash: String = hash.map(|byte| format!("{byte:02x}")).collect();
        let rules: Vec<&str> =
            values.iter().copied().filter(|rule| !["sanitize-payload", "&*", "alldbs"].contains(rule)).collect();
        matches!(rules[..], ["default", "on", login, "~*", "+@all"] if login == "nopass" || !hash.is_empty() && login == format!("#{hash}"))
    }

    /// Takes a setting that has an effect. Returns whether `name` is one.
    fn take_value(&mut self, name: &str, values: &[&str]) -> Result<bool, &'static str> {
        let one = || if let [value] = values { Ok(*value) } else { Err("it needs exactly one value") };
        let filled = || one().map(|value| Some(value.to_owned()).filter(|value| !value.is_empty()));
        let choice = |choices: &[&str], wrong| {
            choices.iter().position(|it| one().is_ok_and(|value| it.eq_ignore_ascii_case(value))).ok_or(wrong)
        };
        let is_yes = || choice(&["no", "yes"], "write yes or no").map(|nth| nth == 1);
        let all = || values.iter().flat_map(|value| value.split_ascii_whitespace());
        match name {
            "port" => self.port = Some(one()?.parse().map_err(|_| "write a number up to 65535")?),
            "bind" if all().next().is_none() => return Err("it needs an address; port 0 turns TCP off"),
            "bind" => self.bind = all().map(str::to_owned).collect(),
            "protected-mode" => self.is_protected = Some(is_yes()?),
            "requirepass" => self.password = filled()?,
            "unixsocket" => self.socket = filled()?.map(PathBuf::from),
            "unixsocketperm" => {
                let mode = u32::from_str_radix(one()?, 8).ok().filter(|mode| *mode <= 0o777);
                self.socket_mode = Some(mode.ok_or("write a mode such as 770")?).filter(|mode| *mode > 0);
            }
            "dir" => self.folder = filled()?.map(PathBuf::from),
            "dbfilename" => self.rdb_name = filled()?,
            "appenddirname" => self.aof_folder_name = filled()?,
            "appendfilename" => self.aof_name = filled()?,
            "appendonly" => self.is_append_only = is_yes()?,
            "appendfsync" => self.syncs_always = choice(&["always", "everysec", "no"], "write everysec or no")? == 0,
            "save" if all().count() % 2 == 1 || all().any(|it| it.parse::<u64>().is_err()) => {
                return Err("write pairs of numbers, or \"\"");
            }
            "save" => self.never_saves = all().next().is_none(),
            "maxmemory" => self.memory_bytes = bytes_in(one()?).ok_or("write a size such as 512mb")?,
            "maxmemory-policy" => {
                self.evicts_all = match one()?.to_ascii_lowercase().split_once('-') {
                    Some((keys @ ("allkeys" | "volatile"), "lru" | "lfu" | "lrm" | "random" | "ttl")) => {
                        Some(keys == "allkeys")
                    }
                    _ => choice(&["noeviction"], "write noeviction, allkeys-lru or volatile-lru").map(|_| None)?,
                }
            }
            "maxclients" => {
                self.connections = Some(one()?.parse().ok().filter(|count| *count > 0).ok_or("write a number above 0")?)
            }
            "loglevel" => {
                let nth = choice(
                    &["debug", "verbose", "notice", "warning", "nothing"],
                    "write debug, verbose, notice, warning or nothing",
                )?;
                self.log_level = Some(["debug", "info", "warn", "warn", "error"][nth]);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn words_in(line: &str) -> Option<Vec<String>> {
    unquoted_words(line.as_bytes())?.into_iter().map(|word| String::from_utf8(word).ok()).collect()
}

/// A size in Redis' units: `1k` is 1000, and `1kb` 1024.
fn bytes_in(size: &str) -> Option<u64> {
    let (digits, unit) = size.split_at(size.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(size.len()));
    let units = [
        ("", 1),
        ("b", 1),
        ("k", 1000),
        ("kb", 1 << 10),
        ("m", 1_000_000),
        ("mb", 1 << 20),
        ("g", 1_000_000_000),
        ("gb", 1 << 30),
    ];
    digits.parse::<u64>().ok()?.checked_mul(units.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit))?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `_` among the arguments stands for an empty one.
    fn read(arguments: &str, file: &[u8]) -> Result<RedisConf, String> {
        let arguments: Vec<String> = arguments.split(' ').map(|word| word.replace('_', "")).collect();
        RedisConf::of_arguments(&arguments, &|_| Ok(file.to_vec()))
    }

    #[test]
    fn options_override_the_file_however_that_was_saved() {
        let text = "# ours\r\nPORT 7000\r\n  requirepass \"a b#\\x21\"\r\nbind * -::*\r\nmaxmemory 2GB\r\nhz 20\r\nhz 10\r\nsave 60 1";
        let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for file in [text.as_bytes(), text.replace('\n', "").as_bytes(), format!("\u{feff}{text}").as_bytes(), &utf16] {
            let conf = read("redis.conf --port 7001 --save --maxmemory-policy volatile-ttl --tls-port 0", file)
                .expect("it is sound");
            assert_eq!((conf.port, conf.password.as_deref(), conf.memory_bytes), (Some(7001), Some("a b#!"), 2 << 30));
            assert_eq!((conf.never_saves, conf.evicts_all), (true, Some(false)));
            assert_eq!((conf.bind.join(" "), conf.ignored.join(" ")), ("* -::*".to_owned(), "hz".to_owned()));
        }
    }

    #[test]
    fn a_password_may_look_like_an_option_or_be_empty() {
        let password = |arguments| read(arguments, b"").map(|conf| conf.password);
        assert_eq!(password("--requirepass --x --port 1"), Ok(Some("--x".to_owned())));
        assert_eq!(password("--requirepass _ --save _"), Ok(None));
    }

    #[test]
    fn what_would_lose_data_or_let_clients_in_is_refused_without_its_value() {
        for (arguments, file, expected) in [
            ("--requirepass", "", "--requirepass: it needs exactly one value"),
            ("--requirpass Secret1", "", "--requirpass: this is no setting"),
            ("--requirepass=Secret1", "", "this is no setting"),
            ("--appendonly yes --appendfsync always", "", "appendfsync always"),
            ("--replicaof a 1", "", "--replicaof: one node"),
            ("--port 0", "", "nothing to listen on"),
            ("a.conf", "\nuser default on >Secret1", "a.conf:2: user: jumpgate has tokens"),
            ("a.conf", "requirepass Secret1\nuser default on #00 ~* +@all", "a.conf:2: user"),
            ("a.conf", "user default on nopass ~* &* +@all -flushall", "a.conf:1: user"),
            ("a.conf", "requirepass Secret1 # ours", "a.conf:1: requirepass: it needs exactly one"),
            ("a.conf", "requirepass\nSecret1", "a.conf:1: requirepass"),
            ("a.conf", "rename-command FLUSHALL \"\"", "rename-command"),
            ("a.conf", "include a.conf", "doesn't include itself"),
        ] {
            let error = read(arguments, file.as_bytes()).err().unwrap_or_default();
            assert!(
                error.contains(expected) && !error.to_lowercase().contains("secret1"),
                "{arguments} {file}: {error}"
            );
        }
    }
}
