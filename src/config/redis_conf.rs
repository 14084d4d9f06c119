//! Redis' settings, from a redis.conf and the options of `redis-server`, for the program under that name.
//!
//! A setting is taken, or ignored and named, or refused. It is refused if data could be lost without it, or a client could get
//! in. A name that Redis doesn't have is refused too, because it may be a mistyped `requirepass`.

mod save_points;
mod tls;

use std::path::{Path, PathBuf};

use jumpgate_commands::number::size_in_bytes;
use jumpgate_commands::renames::Renames;
use jumpgate_commands::table;
use jumpgate_gateway::EventFlags;
use jumpgate_types::api::EvictionPolicy;
use jumpgate_types::base::text::{self, NotText};
use jumpgate_types::redis::unquoted_words;
use ring::digest::{SHA256, digest};

pub(crate) use self::save_points::SavePoints;
use self::tls::{TlsPort, TlsSettings};

/// How deep files may include each other.
const DEPTH_MAX: usize = 8;
const ONE_VALUE: &str = "it needs exactly one value";

/// The settings that can be ignored. One that ends with `-` stands for all that begin so.
const IGNORED: &str = "acl-pubsub-default acllog-max-len active- activedefrag activerehashing always-show-logo aof- aof_rewrite_cpulist array- \
    auto-aof- availability-zone bgsave-cpulist bgsave_cpulist bind-source-addr bio-cpulist bio_cpulist busy-reply-threshold client- cluster- \
    commandlog- crash- databases disable-thp dual-channel- dynamic-hz enable- events-per-io-thread extended-redis-compatibility \
    hash- hide-user-data-from-log hll-sparse-max-bytes hz ignore-warnings io-threads io-threads- jemalloc-bg-thread key-memory-histograms latency- \
    lazyfree- lfu- list- locale-collate log- lookahead lua- masterauth masteruser max-new- maxmemory-clients maxmemory-eviction-tenacity \
    maxmemory-samples min-replicas-max-lag min-slaves-max-lag no-appendfsync-on-rewrite notify-keyspace-events oom-score-adj oom-score-adj-values \
    prefetch-batch-max-size primaryauth primaryuser proc-title-template propagation-error-behavior proto-max-bulk-len rdb- rdbchecksum \
    rdbcompression repl- replica- sanitize-dump-payload server-cpulist server_cpulist set- shutdown- slave- slowlog- socket-mark-id \
    stream- syslog- tcp- timeout tls- tracking-table-max-keys zset- \
    gopher-enabled import-mode key-load-delay mptcp rdma- slot-migration- unixsocketgroup use-exit-on-panic vset- watchdog-period";

/// The settings with an effect that may lose their value like the ignored ones. Earlier releases have ignored them.
const DISPENSABLE: [&str; 5] = ["daemonize", "logfile", "pidfile", "stop-writes-on-bgsave-error", "supervised"];

/// The settings that take a list of words. All others take one, but for `user` and `rename-command`.
const LISTS: &str = "bind client-output-buffer-limit latency-tracking-info-percentiles oom-score-adj-values rdma-bind save \
    shutdown-on-sigint shutdown-on-sigterm";

/// The settings that are refused, with the reason.
const REFUSED: [(&str, &str); 4] = [
    ("user aclfile", "jumpgate has tokens in place of ACL rules; use requirepass, or JUMPGATE_SECURITY_TOKENS_FILE"),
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
    pub(crate) is_fsync_always: bool,
    /// Whether `stop-writes-on-bgsave-error` is `no`.
    pub(crate) ignores_failed_saves: bool,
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
    /// The names of the settings that are left out because they have no value.
    pub(crate) without_value: Vec<String>,
    /// `save`
    pub(crate) save_points: Option<SavePoints>,
    /// `shutdown-on-sigint` and `shutdown-on-sigterm`: whether these signals save. `None` leaves it to the other settings.
    pub(crate) signals_save: [Option<bool>; 2],
    /// `rename-command`
    pub(crate) renames: Renames,
    /// `notify-keyspace-events`
    pub(crate) keyspace_events: Option<String>,
    /// `daemonize`
    pub(crate) is_daemon: bool,
    /// `supervised`: whether systemd is told when the server is ready.
    pub(crate) is_supervised: bool,
    /// `pidfile`
    pub(crate) pid_file: Option<PathBuf>,
    /// `logfile`
    pub(crate) log_file: Option<PathBuf>,
    /// Whether `bind` is empty, so that there is no TCP.
    pub(crate) binds_nothing: bool,
    pub(crate) tls: Option<TlsPort>,
    tls_settings: TlsSettings,
    /// Whether any `requirepass` has had a password.
    names_password: bool,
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
        if let [options @ .., last] = rest
            && last == "-"
        {
            conf.take_file(last.as_ref(), read_file, 0)?;
            rest = options;
        }
        while let [option, after @ ..] = rest {
            let line = option.strip_prefix("--").ok_or("only one file can be named, before all options")?;
            let mut words = words_in(line.as_bytes()).map_err(|why| format!("in an option, {why}"))?;
            // As in Redis 7, the first value may begin with `--`, unless the option can do without one.
            let is_taken = words.len() == 1
                && !["save", "sentinel"].iter().any(|name| name.eq_ignore_ascii_case(line))
                && !after.is_empty();
            let mut count =
                after.iter().enumerate().take_while(|(nth, it)| *nth == 0 && is_taken || !it.starts_with("--")).count();
            if is_taken && has_lost_value(&words[0].to_ascii_lowercase(), &after[..count]) {
                count = 0;
            }
            words.extend_from_slice(&after[..count]);
            conf.take(&words, read_file, 0).map_err(|why| format!("--{why}"))?;
            rest = &after[count..];
        }
        if conf.names_password && conf.password.is_none() {
            return Err(
                "requirepass: an empty one follows a password, as if a variable were not set; remove one of them"
                    .to_owned(),
            );
        }
        conf.tls = conf.tls_settings.port().map_err(|why| format!("tls-port: {why}"))?;
        if !conf.has_tcp() && conf.socket.is_none() {
            return Err("port 0 or an empty bind, without unixsocket, leaves nothing to listen on".to_owned());
        }
        Ok(conf)
    }

    /// Whether clients can connect by TCP.
    #[must_use]
    pub fn has_tcp(&self) -> bool {
        !self.binds_nothing && (self.port != Some(0) || self.tls.is_some())
    }

    fn take_file(&mut self, path: &Path, read_file: ReadFile<'_>, depth: usize) -> Result<(), String> {
        let (bytes, name) = (read_file(path)?, text::file_name(path));
        // Redis reads bytes, so a comment may be in any encoding that has ASCII in it.
        if let Err(error @ NotText::Utf16) = text::read(&bytes) {
            return Err(format!("{name}:1: {error}"));
        }
        let bytes = text::unmarked(&bytes);
        // A comment must end at a lone carriage return too, or it would hide a `requirepass`.
        let lines =
            bytes.split(|byte| *byte == b'\n').flat_map(|line| line.trim_ascii_end().split(|byte| *byte == b'\r'));
        for (line, number) in
            lines.map(trimmed).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with(b"#"))
        {
            words_in(line)
                .map_err(str::to_owned)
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
        let is_empty_choice = values == [""] && ["daemonize", "supervised"].contains(&name.as_str());
        if values.is_empty() && may_lack_value(&name) || is_empty_choice {
            self.without_value.push(name);
            return Ok(());
        }
        let result = match (name.as_str(), &values[..]) {
            (name, values) if swallows_option(name, values) => {
                Err("it has another setting among its values, as if a variable were not set".to_owned())
            }
            ("include", [path]) if depth < DEPTH_MAX => {
                // Redis has changed into `dir` by now. Release 0.5.0 looked where it was started.
                let in_folder = self.folder.as_ref().map(|folder| folder.join(path));
                let read = |named: &Path| match in_folder.as_ref().filter(|_| named == Path::new(path)) {
                    Some(in_folder) => read_file(in_folder).or_else(|_| read_file(named)),
                    None => read_file(named),
                };
                self.take_file(path.as_ref(), &read, depth + 1).map(|()| true)
            }
            ("include", _) => Err("it needs one file, which doesn't include itself".to_owned()),
            (name, values) if is_list(name) => self.take_list(name, values).map_err(str::to_owned),
            (name, values) => self.take_value(name, values).map_err(str::to_owned),
        };
        let is_shown = looks_like_name(&name);
        match result.map_err(|why| if is_shown { format!("{name}: {why}") } else { why })? {
            true => {}
            false if !is_shown => return Err("this is no setting of Redis".to_owned()),
            false if !is_ignorable(&name) => {
                return Err(format!("{name}: this is no setting of Redis"));
            }
            false if values.len() != 1 && !is_list(&name) => return Err(format!("{name}: {ONE_VALUE}")),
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

    /// Like [`Self::take_value`], for one of [`LISTS`]. A value may have several words, with quotes of their own.
    fn take_list(&mut self, name: &str, values: &[&str]) -> Result<bool, &'static str> {
        let mut words = values.iter().map(|value| words_in(value.as_bytes())).collect::<Result<Vec<_>, _>>()?.concat();
        words.retain(|word| !word.is_empty());
        let has = |flag: &str| words.iter().any(|word| word.eq_ignore_ascii_case(flag));
        match name {
            "bind" => {
                self.binds_nothing = words.is_empty();
                self.bind = words;
            }
            "save" => {
                let SavePoints(added) = SavePoints::parse(&words.join(" "))?;
                self.never_saves = added.is_empty();
                let earlier = self.save_points.take().filter(|_| !self.never_saves).map(|points| points.0);
                self.save_points = Some(SavePoints([earlier.unwrap_or_default(), added].concat()));
            }
            "shutdown-on-sigint" | "shutdown-on-sigterm" => {
                self.signals_save[usize::from(name.ends_with("term"))] =
                    (has("save") || has("nosave")).then(|| has("save"));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Takes a setting that has an effect. Returns whether `name` is one.
    fn take_value(&mut self, name: &str, values: &[&str]) -> Result<bool, &'static str> {
        let one = || if let [value] = values { Ok(*value) } else { Err(ONE_VALUE) };
        let filled = || one().map(|value| Some(value.to_owned()).filter(|value| !value.is_empty()));
        let choice = |choices: &[&str], wrong| {
            choices.iter().position(|it| one().is_ok_and(|value| it.eq_ignore_ascii_case(value))).ok_or(wrong)
        };
        let is_yes = || choice(&["no", "yes"], "write yes or no").map(|nth| nth == 1);
        let port = || one()?.parse().map_err(|_| "write a number up to 65535");
        match name {
            "port" => self.port = Some(port()?),
            "tls-port" => self.tls_settings.port = port()?,
            _ if tls::NAMES.contains(&name) => _ = self.tls_settings.values.insert(name.to_owned(), one()?.to_owned()),
            "daemonize" => self.is_daemon = is_yes()?,
            "supervised" => {
                self.is_supervised = choice(&["no", "upstart", "systemd", "auto"], "write systemd, auto or no")? >= 2
            }
            "pidfile" => self.pid_file = filled()?.map(PathBuf::from),
            "logfile" => self.log_file = filled()?.map(PathBuf::from),
            "rename-command" => match values {
                [old, new] => self.renames.rename(old, new, is_command)?,
                _ => return Err("it needs a command, and its new name or \"\""),
            },
            "protected-mode" => self.is_protected = Some(is_yes()?),
            "requirepass" => {
                self.password = filled()?;
                self.names_password |= self.password.is_some();
            }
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
            "stop-writes-on-bgsave-error" => self.ignores_failed_saves = !is_yes()?,
            "appendfsync" => {
                self.is_fsync_always = choice(&["always", "everysec", "no"], "write always, everysec or no")? == 0
            }
            "maxmemory" => self.memory_bytes = size_in_bytes(one()?).ok_or("write a size such as 512mb")?,
            "maxmemory-policy" => {
                let policy = EvictionPolicy::of_redis(one()?).ok_or("write noeviction, allkeys-lru or volatile-lru")?;
                self.evicts_all = (policy != EvictionPolicy::NoKeys).then_some(policy == EvictionPolicy::AllKeys);
            }
            "maxclients" => {
                self.connections = Some(one()?.parse().ok().filter(|count| *count > 0).ok_or("write a number above 0")?)
            }
            "notify-keyspace-events" => match EventFlags::parse(one()?) {
                Some(flags) => self.keyspace_events = Some(flags.to_string()),
                // Later versions of Redis have more letters.
                None => return Ok(false),
            },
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

/// A word that doesn't look like a name may be a password.
fn looks_like_name(word: &str) -> bool {
    let letters = word.trim_end_matches("-ipv4").trim_end_matches("-ipv6");
    word.len() <= 64 && letters.bytes().all(|byte| byte.is_ascii_lowercase() || b"-_".contains(&byte))
}

fn is_ignorable(name: &str) -> bool {
    IGNORED.split(' ').any(|known| known == name || known.ends_with('-') && name.starts_with(known))
}

/// Whether the server can do without the setting `name` if an empty variable has left that no value.
fn may_lack_value(name: &str) -> bool {
    looks_like_name(name) && (is_ignorable(name) && name != "tls-port" || DISPENSABLE.contains(&name))
}

/// Whether the option `name` has no value, so that `values` are the next option. What Redis would take as its one value
/// stays that, unless it names a password.
fn has_lost_value(name: &str, values: &[String]) -> bool {
    let values: Vec<&str> = values.iter().map(String::as_str).collect();
    let next = values.first().and_then(|first| first.strip_prefix("--")?.split([' ', '=']).next());
    may_lack_value(name)
        && next.is_some_and(|next| is_setting(&next.to_ascii_lowercase()))
        && (values.len() > 1 || swallows_option(name, &values))
}

/// Whether Redis has a setting with this name.
fn is_setting(name: &str) -> bool {
    name == "include"
        || is_ignorable(name)
        || is_list(name)
        || REFUSED.iter().any(|(names, _)| names.split(' ').any(|refused| refused == name))
        || RedisConf::default().take_value(name, &[]) != Ok(false)
}

fn is_list(name: &str) -> bool {
    LISTS.split(' ').any(|list| list == name)
}

/// Whether Redis has a command with this name.
fn is_command(name: &str) -> bool {
    table::find(name.as_bytes()).is_some() || table::alternative(name.as_bytes()).is_some()
}

/// Whether the setting `name` has taken a password for a value of its own, or a list has taken any option.
fn swallows_option(name: &str, values: &[&str]) -> bool {
    let has = |text| values.iter().any(|value| value.to_ascii_lowercase().contains(text));
    name != "requirepass" && has("--requirepass")
        || is_list(name) && (has("requirepass") || values.iter().any(|value| value.starts_with("--")))
}

/// `line` without the spaces around it. Text from a web page may have others than those of ASCII.
fn trimmed(line: &[u8]) -> &[u8] {
    str::from_utf8(line).map_or(line.trim_ascii(), |line| line.trim().as_bytes())
}

fn words_in(line: &[u8]) -> Result<Vec<String>, &'static str> {
    let words = unquoted_words(line).ok_or("a quote isn't closed, or something follows it directly")?;
    words.into_iter().map(|word| String::from_utf8(word).map_err(|_| "a word is not UTF-8")).collect()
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
    fn events_are_taken_unless_they_have_letters_of_a_later_redis() {
        for (letters, taken) in [("Ex", Some("xE")), ("_", Some("")), ("KEo", None)] {
            let conf = read(&format!("--notify-keyspace-events {letters}"), b"").expect("it is sound");
            assert_eq!((conf.keyspace_events.as_deref(), conf.ignored.is_empty()), (taken, taken.is_some()));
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
            ("--replicaof a 1", "", "--replicaof: one node"),
            ("--port 0", "", "nothing to listen on"),
            ("a.conf", "\nuser default on >Secret1", "a.conf:2: user: jumpgate has tokens"),
            ("a.conf", "requirepass Secret1\nuser default on #00 ~* +@all", "a.conf:2: user"),
            ("a.conf", "user default on nopass ~* &* +@all -flushall", "a.conf:1: user"),
            ("a.conf", "requirepass Secret1 # ours", "a.conf:1: requirepass: it needs exactly one"),
            ("a.conf", "requirepass\nSecret1", "a.conf:1: requirepass"),
            ("a.conf", "rename-command FLUSHAL Secret1", "rename-command: there is no such command"),
            ("a.conf", "hz 10 requirepass Secret1", "hz: it needs exactly one"),
            ("a.conf --requirepass _", "requirepass Secret1", "an empty one follows"),
            ("--dbfilename --requirepass Secret1", "", "--dbfilename: it has another setting"),
            ("--masterauth --requirepass", "", "--requirepass: it needs exactly one value"),
            ("--masterauth --Secret1 more", "", "--masterauth: it needs exactly one value"),
            ("--logfile --requirepass=Secret1", "", "this is no setting"),
            ("--client-output-buffer-limit --aclfile a", "", "--aclfile: jumpgate has tokens"),
            ("--tls-port 1 --tls-cert-file a --tls-key-file b", "", "tls-auth-clients no"),
            ("--tls-port 1 --tls-auth-clients no --tls-protocols TLSv1.3", "", "remove tls-protocols"),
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
