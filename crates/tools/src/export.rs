//! `jumpgate export`: writes all values as lines of JSON or as commands of Redis, in the order of their keys, or as an RDB file.
//!
//! The keys come from `snapshots`. Where there can be none, they come from listings, with `collections` and `held`.

mod collections;
mod compat;
mod held;
mod rdb;
mod redis_commands;
mod snapshots;
mod sorter;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use futures_util::future::{LocalBoxFuture, join_all};
use indicatif::{BinaryBytes, ProgressBar};
use jumpgate_backup::snapshot::{Contents, Entry};
use jumpgate_client::client::Client;
use jumpgate_types::api::follow::MARK;
use jumpgate_types::api::json::{ItemJson, Listed, from_base64, to_base64};
use jumpgate_types::api::members::STAGING;
use jumpgate_types::api::{ContentType, Database, FILES, HeadersJson, Key, KeySpace, LAST_BACKUP, RESERVED, Scope};
use jumpgate_types::base::limits;
use serde::Serialize;

use self::collections::Reading;
use self::rdb::RdbExport;
use self::redis_commands::Commands;
use self::snapshots::Source;
use super::clock::unix_ms;
use super::failure::is_unknown_scope;
use super::files::is_of_tree;
use super::import::LINE_BYTES_MAX;
use super::key_options::{database, space_name};
use super::output::{SURVIVORS, keep_stdout_private, note, one_line, printable};
use super::signals::Signals;
use super::sink::{Sink, is_stdout, is_written_atomically};
use super::{Failure, FileBackup, Target};

/// Keys in one request, with their values. Each page searches all partitions, and a longer one holds a shard for longer.
const PAGE_ITEMS: u32 = 1000;
/// For this many collections, the first pages are requested at once.
const COLLECTIONS_AT_ONCE: usize = 16;
/// How often the spinner turns.
const TICK: Duration = Duration::from_millis(100);

/// The arguments of `export`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each line is one value: {\"key\":…,\"value\":…}, with the value in base64, and with content_type and headers if it has them.
With --text, a value that is text has \"text\" instead of \"value\"; release 0.1.0 can't import that. A value that expires has
ttl_ms, the time that it has left, and expires_at_ms, its end in milliseconds since 1970 by this machine's clock; releases
0.1.0 and 0.2.0 can't import that. Lines are sorted by the bytes of their keys. So two exports of the same data are equal,
except for those two fields.

The main key space's text keys come first, then its binary keys, then the databases. A key that is empty or not UTF-8 has
key_base64 instead of key, and a key of a database has db. Releases 0.1.0 and 0.2.0 can't import those lines.

A collection or a stream has type and members, in lines of up to 1000 members. Releases 0.1.0 and 0.2.0 can't import those.
Fields that expire add fields_expire_at_ms, and libraries of functions come last; both need release 0.4.0.

Each database is in it at one moment, as in `jumpgate backup`, and so is each partition of the main key space. That needs room for a
copy of the keys beside --output, or in TMPDIR. If an uploaded file changes meanwhile, its name may be printed, and the exit code is 1
then. An export with a prefix has no contents of files.

With a token that reaches only some keys, name those with --db or --prefix.

Without a quorum the keys are read one after the other. The export says so, and the exit code is 1.

If the export is less than half the size of the file that --output replaces, that file is kept beside it as FILE.old-TIME. No
export replaces or deletes such a file.

With --format redis, the export is commands for `redis-cli --pipe`. Database N goes to database N, and the main key space to
database 0, or to that of `redis-cli -n`. Files and content types are left out.

With --format rdb, it is a file that Redis 7 or later and Valkey load, with the same databases. It needs room only
for the largest database.

Examples:
  jumpgate export --output store.ndjson
  jumpgate export --format rdb --output dump.rdb
  jumpgate export --format redis | redis-cli -h old --pipe
  jumpgate export --db 0 --output jobs.ndjson
  jumpgate export --prefix users/ | gzip > users.ndjson.gz
  jumpgate export --prefix prices/ --text | jq -r '[.key, .text] | @csv'
  jumpgate export --url http://old:7501 | jumpgate import --url http://new:7501")]
pub struct Export {
    /// Only keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// Only this database, from 0 to 15
    #[arg(long, value_name = "N", value_parser = database)]
    pub db: Option<Database>,
    /// Write to a file instead of stdout; it appears when the export is complete. `-` is stdout
    #[arg(long, short, value_name = "FILE")]
    pub output: Option<PathBuf>,
    /// Write text as text, and only other values in base64
    #[arg(long)]
    pub text: bool,
    /// What to write
    #[arg(long, value_enum, default_value_t = Format::Json)]
    format: Format,
    /// Write an RDB file with only the databases, and give it no end if anything is missing: for a node's own saves
    #[arg(long, hide = true)]
    standalone: bool,
    /// Don't name the cluster in an RDB file: a node tells its own saves from exports by that
    #[arg(long, hide = true)]
    unnamed: bool,
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

/// What an export consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Lines of JSON, for `jumpgate import`
    Json,
    /// Commands, for `redis-cli --pipe`
    Redis,
    /// The file that Redis and Valkey load when they start
    Rdb,
}

/// Says why Redis would refuse the library with this code. The program passes it in, so that this crate compiles without Lua.
pub type CheckLibrary = fn(&[u8]) -> Result<(), String>;

/// Runs an export.
///
/// # Errors
/// The message for the user, with the exit code.
#[must_use]
pub fn run_export(
    export: Export,
    files: Box<dyn FileBackup>,
    check_library: CheckLibrary,
) -> LocalBoxFuture<'static, Result<(), Failure>> {
    Box::pin(export.run(files, check_library))
}

impl Export {
    async fn run(self, files: Box<dyn FileBackup>, check_library: CheckLibrary) -> Result<(), Failure> {
        if self.text && self.format != Format::Json {
            return Err(Failure::Usage("--text is for JSON, not for --format redis or rdb".to_owned()));
        }
        if self.format == Format::Rdb && self.output.as_deref().is_none_or(is_stdout) && io::stdout().is_terminal() {
            return Err(Failure::Usage("an RDB file is no text: name a file with --output".to_owned()));
        }
        if !self.output.as_deref().is_some_and(is_written_atomically) {
            // A signal ends the process at once, even if the reader of a pipe has stopped reading.
            return self.export(files, check_library).await;
        }
        let mut signals = Signals::new()?;
        tokio::select! {
            exported = self.export(files, check_library) => exported,
            // This deletes the unfinished file.
            () = signals.next() => Err(Failure::Failed("interrupted: nothing is exported".to_owned())),
        }
    }

    /// The key spaces to export.
    fn spaces(&self) -> BTreeSet<KeySpace> {
        if let Some(database) = self.db {
            return [KeySpace::Database(database)].into();
        }
        let mut spaces: BTreeSet<_> = Database::all().map(KeySpace::Database).collect();
        if !self.standalone {
            spaces.insert(KeySpace::Main);
        }
        spaces
    }

    async fn export(self, files: Box<dyn FileBackup>, check_library: CheckLibrary) -> Result<(), Failure> {
        let (client, sink) = (self.target.client()?, Sink::open(self.output.as_deref())?);
        if matches!(sink, Sink::Stdout(_)) {
            keep_stdout_private();
        }
        let source = Source::choose(&self, &client, &sink).await?;
        let rdb = match (self.format, &source) {
            (Format::Rdb, Source::Snapshots(spool)) => {
                return rdb::export_snapshots(&self, &client, spool, sink, check_library).await;
            }
            (Format::Rdb, _) => Some(RdbExport::new(self.db.is_none(), false, rdb::cluster_id(&client).await?)),
            _ => None,
        };
        let has_all_keys = self.db.is_none() && self.prefix.is_empty();
        let mut exporter = Exporter {
            client,
            as_text: self.text,
            commands: (self.format == Format::Redis).then(Commands::default),
            rdb,
            files,
            follows_files: has_all_keys && self.format == Format::Json,
            files_left_out: 0,
            started: Instant::now(),
            bar: ProgressBar::hidden(),
            sink,
            keys: 0,
            bytes: 0,
            is_degraded: false,
            lost: Vec::new(),
            changed: Vec::new(),
            held: BTreeMap::new(),
            may_lack_held: false,
            refused_libraries: Vec::new(),
        };
        match source {
            Source::Snapshots(spool) => exporter.write_snapshots(&self, spool).await?,
            Source::Listings(reason) => {
                exporter.write_listings(&self).await?;
                exporter.bar.suspend(|| {
                    note(&one_line(&format!("{reason}, so the keys were read one after the other, not at one moment")))
                });
            }
        }
        if has_all_keys && exporter.rdb.is_none() {
            exporter.write_libraries(check_library).await?;
        }
        exporter.finish()
    }
}

/// An export in progress.
struct Exporter {
    client: Client,
    as_text: bool,
    /// With `--format redis`.
    commands: Option<Commands>,
    /// With `--format rdb`.
    rdb: Option<RdbExport>,
    files: Box<dyn FileBackup>,
    /// Whether the export has the chunks of files.
    follows_files: bool,
    files_left_out: usize,
    started: Instant,
    bar: ProgressBar,
    sink: Sink,
    keys: u64,
    bytes: u64,
    is_degraded: bool,
    /// The messages about keys and held jobs that are missing.
    lost: Vec<String>,
    /// The key spaces in which a collection has changed while they were listed.
    changed: Vec<KeySpace>,
    /// The held jobs of the key space that is being listed.
    held: BTreeMap<Key, held::HeldListJobs>,
    /// Whether a gateway was too old to list all held jobs.
    may_lack_held: bool,
    /// The messages about the libraries that Redis would refuse.
    refused_libraries: Vec<String>,
}

impl Exporter {
    /// Reads the keys one after the other. A member may move from a key that comes later to one that was read, so the
    /// collections of each key space are listed once more afterwards.
    async fn write_listings(&mut self, export: &Export) -> Result<(), Failure> {
        self.show_progress();
        for space in export.spaces() {
            self.read_held(space, export.prefix.as_bytes()).await?;
            let mut listed = Vec::new();
            for scope in Scope::all().filter(|scope| scope.space() == space) {
                let Some(versions) = self.write_listing(scope, &export.prefix).await? else { return Ok(()) };
                listed.push((scope, versions));
                if scope == Scope::Text && self.follows_files {
                    // The chunks of files are not in other listings. They come after all other text.
                    self.write_listing(scope, RESERVED).await?;
                }
            }
            // Held lists must be written now, because commands for Redis can't select the main key space's database
            // again later.
            self.write_held_lists()?;
            for (scope, versions) in listed {
                if !self.is_degraded && self.list_versions(scope, &export.prefix).await? != versions {
                    self.changed.push(space);
                    break;
                }
            }
        }
        Ok(())
    }

    /// Writes the keys of one listing, and returns a checksum of the versions of its collections. Returns `None` if the cluster
    /// has only text keys, as below level 3.
    async fn write_listing(&mut self, scope: Scope, prefix: &str) -> Result<Option<u64>, Failure> {
        let mut pages = self.client.pages_in(scope, prefix.as_bytes(), PAGE_ITEMS, true);
        let mut page = match pages.next_keyed().await {
            Err(error) if scope == Scope::Binary && is_unknown_scope(&error) => return Ok(None),
            page => page?,
        };
        let mut versions = DefaultHasher::new();
        while let Some(mut items) = page {
            hash_versions(&items, &mut versions);
            items.retain(|item| self.is_wanted(scope, item));
            self.write_page(scope, &items).await?;
            self.on_progress(pages.is_degraded())?;
            page = pages.next_keyed().await?;
        }
        Ok(Some(versions.finish()))
    }

    /// The checksum that [`Self::write_listing`] would return now.
    async fn list_versions(&self, scope: Scope, prefix: &str) -> Result<u64, Failure> {
        let mut pages = self.client.pages_in(scope, prefix.as_bytes(), PAGE_ITEMS, false);
        let mut versions = DefaultHasher::new();
        while let Some(items) = pages.next_keyed().await? {
            hash_versions(&items, &mut versions);
        }
        Ok(versions.finish())
    }

    /// Whether the export needs this item. Of files, it needs only the chunks that belong to files in this export.
    fn is_wanted(&mut self, scope: Scope, item: &Listed) -> bool {
        let ItemJson { key, value, content_type, .. } = &item.json;
        if is_staging(item) || item.name() == MARK.as_bytes() {
            return false;
        }
        if scope != Scope::Text {
            return true;
        }
        if (self.commands.is_some() || self.rdb.is_some()) && is_of_tree(key, content_type.as_deref()) {
            self.files_left_out += 1;
            return false;
        }
        if self.follows_files && key.starts_with(RESERVED) {
            return key != LAST_BACKUP && self.files.takes(key);
        }
        if key.starts_with(FILES)
            && let Some(value) = value.as_deref().and_then(|value| from_base64(value).ok())
        {
            self.files.add(key, &value, content_type.as_deref().and_then(ContentType::new).as_ref());
        }
        true
    }

    async fn write_page(&mut self, scope: Scope, items: &[Listed]) -> Result<(), Failure> {
        // Writing the page may take long, while its times to live count from now.
        let listed_at_ms = unix_ms();
        for items in items.chunks(COLLECTIONS_AT_ONCE) {
            // All requests are answered before any result is written. Writing blocks for as long as the pipe's reader
            // likes, so a request under way would miss its deadline, or its time to live would count from too late.
            let readings = join_all(items.iter().map(|item| Reading::begin(&self.client, scope, item))).await;
            for (item, reading) in items.iter().zip(readings) {
                match reading {
                    Some(reading) => self.write_pages(reading).await?,
                    None if item.kind.is_some() => self.write_small(scope, item, listed_at_ms)?,
                    None if item.json.value.is_none() => self.write_long_string(scope, item).await?,
                    None => self.write_string(scope, item, listed_at_ms)?,
                }
            }
        }
        Ok(())
    }

    async fn write_libraries(&mut self, check: CheckLibrary) -> Result<(), Failure> {
        for (name, code) in libraries(&self.client).await? {
            match &mut self.commands {
                Some(commands) => match check(&code) {
                    Ok(()) => commands.write_library(&mut self.sink, &code)?,
                    Err(reason) => self.refused_libraries.push(refused_library(&name, &reason)),
                },
                None => self.sink.line(&serde_json::json!({"library": name, "value": to_base64(&code)}).to_string())?,
            }
        }
        Ok(())
    }

    /// Writes a string that is too long for a listing, as it is now.
    async fn write_long_string(&mut self, scope: Scope, item: &Listed) -> Result<(), Failure> {
        let key = scope.key(item.name()).map_err(|error| Failure::Failed(error.to_string()))?;
        let Some(value) = self.client.read_string(&key, item.json.size as usize).await? else { return Ok(()) };
        let (size, expires_in_ms) = (value.bytes.len() as u64, value.expires_in_ms);
        let json = ItemJson { size, expires_in_ms, value: Some(to_base64(&value.bytes)), ..item.json.clone() };
        self.write_string(scope, &Listed { json, ..item.clone() }, unix_ms())
    }

    fn write_string(&mut self, scope: Scope, item: &Listed, listed_at_ms: u64) -> Result<(), Failure> {
        self.keys += 1;
        self.bytes += item.json.size;
        if !self.held.is_empty()
            && let Some(held) = scope.key(item.name()).ok().and_then(|key| self.held.get_mut(&key))
        {
            held.exported_as = Some(None);
        }
        let decoded = || {
            let value = item.json.value.as_deref().and_then(|value| from_base64(value).ok());
            let missing = || Failure::Failed(format!("the gateway listed {} without its value", item.json.key));
            scope.key(item.name()).ok().zip(value).ok_or_else(missing)
        };
        let (ttl_ms, expires_at_ms) = expiry(item.json.expires_in_ms, listed_at_ms);
        if let Some(commands) = &mut self.commands {
            let (key, value) = decoded()?;
            commands.write_string(&mut self.sink, &key, &value, expires_at_ms)
        } else if let Some(rdb) = &mut self.rdb {
            let (key, value) = decoded()?;
            let contents = Contents::String(value.into(), None);
            rdb.write(&mut self.sink, Entry { key, contents, ttl_ms, read_at_ms: listed_at_ms })
        } else {
            self.sink.line(&record_line(scope, item, self.as_text, listed_at_ms)?)
        }
    }

    /// Begins a progress line on stderr, unless the records go to a terminal, or stderr is no terminal.
    fn show_progress(&mut self) {
        if !(matches!(self.sink, Sink::Stdout(_)) && io::stdout().is_terminal()) {
            self.bar = ProgressBar::new_spinner();
            self.bar.enable_steady_tick(TICK);
        }
    }

    fn on_progress(&mut self, is_degraded: bool) -> Result<(), Failure> {
        self.is_degraded |= is_degraded;
        if self.is_degraded && self.sink.replaces_file() {
            return Err(Failure::Failed(format!("{SURVIVORS}. The existing file stays; export to another one")));
        }
        let (keys, seconds) = (self.keys, self.started.elapsed().as_secs_f64().max(0.001));
        self.bar.set_message(format!("{keys} keys, {}, {:.0} keys/s", BinaryBytes(self.bytes), keys as f64 / seconds));
        Ok(())
    }

    fn finish(self) -> Result<(), Failure> {
        self.bar.finish_and_clear();
        if let Some(rdb) = self.rdb {
            rdb.finish(self.sink, self.started)?;
        } else {
            let kept = self.sink.finish_keeping_larger()?;
            note(&format!(
                "exported {} keys ({}) in {:.2?}",
                self.keys,
                BinaryBytes(self.bytes),
                self.started.elapsed()
            ));
            note_kept(kept);
        }
        if self.may_lack_held {
            note(
                "jobs that are on their way to workers may be missing, except in database 0: a node of release 0.3.0 can't \
                 list them. Stop the workers first, or export through an upgraded node",
            );
        }
        for text in &self.lost {
            note(&one_line(text));
        }
        for space in &self.changed {
            note(&format!(
                "collections in {} have changed while they were read, so a member that has moved may be missing",
                space_name(*space)
            ));
        }
        if self.files_left_out > 0 {
            note(&format!("{} files and folders are left out, because Redis has none", self.files_left_out));
        }
        let commands = self.commands.unwrap_or_default();
        if commands.pending_without_entry > 0 {
            let count = commands.pending_without_entry;
            note(&format!("{count} pending entries are left out, because their streams have deleted these entries"));
        }
        for key in &commands.twice {
            note(&format!("{} is in the main key space and in database 0", printable(&key.to_string())));
        }
        self.refused_libraries.iter().for_each(|text| note(&one_line(text)));
        let mut broken = self.files.broken();
        if !self.follows_files && !broken.is_empty() {
            note(&format!(
                "{} files are exported without their contents; only an export of all keys has those",
                broken.len()
            ));
            broken.clear();
        }
        match broken[..] {
            [] if self.is_degraded => Err(Failure::Failed(SURVIVORS.to_owned())),
            [] if !commands.twice.is_empty() => Err(Failure::Failed(
                "these keys of database 0 replace those of the main key space, unless `redis-cli -n` puts that elsewhere"
                    .to_owned(),
            )),
            [] if !self.refused_libraries.is_empty() => {
                Err(Failure::Failed("the export lacks the libraries that are named above".to_owned()))
            }
            [] if !self.changed.is_empty() => Err(Failure::Failed(
                "the export is not of one moment. Stop the writers, or remove the reason that is named above, and export again".to_owned(),
            )),
            [] if self.lost.is_empty() => Ok(()),
            [] => Err(Failure::Failed("all other keys are complete. Export again".to_owned())),
            [first, ref more @ ..] => Err(Failure::Failed(format!(
                "{} changed during the export, so its copy is unusable{}. All other values are complete. Export again",
                printable(first),
                if more.is_empty() { String::new() } else { format!(", and so are {} other files", more.len()) }
            ))),
        }
    }
}

/// The libraries of functions. Clusters below level 4 have none.
async fn libraries(client: &Client) -> Result<Vec<(String, bytes::Bytes)>, Failure> {
    match client.libraries().await {
        Err(error) if is_unknown_scope(&error) => Ok(Vec::new()),
        listed => Ok(listed?),
    }
}

fn refused_library(name: &str, reason: &str) -> String {
    format!("the library {name} is left out, because Redis would refuse it: {reason}")
}

/// Names the file that an export has kept, if any.
fn note_kept(kept: Option<PathBuf>) {
    if let Some(kept) = kept {
        note(&format!(
            "this export is less than half the size of the file that it replaces, so that file is kept as {}",
            printable(&kept.to_string_lossy())
        ));
    }
}

/// Whether this is a collection that an import keeps for itself.
fn is_staging(item: &Listed) -> bool {
    item.kind.is_some() && item.name().starts_with(STAGING.as_bytes())
}

fn hash_versions(items: &[Listed], versions: &mut DefaultHasher) {
    for item in items.iter().filter(|item| item.kind.is_some() && !is_staging(item)) {
        (item.name(), item.json.version).hash(versions);
    }
}

/// The fields `ttl_ms` and `expires_at_ms` of a key that had `expires_in_ms` left at `read_at_ms`.
fn expiry(expires_in_ms: Option<u64>, read_at_ms: u64) -> (Option<u64>, Option<u64>) {
    // An import refuses 0. The value still exists, so it has at least a moment left.
    let ttl_ms = expires_in_ms.map(|milliseconds| milliseconds.max(1));
    (ttl_ms, ttl_ms.map(|ttl_ms| limits::expires_at_ms(read_at_ms, ttl_ms)))
}

/// A line of an export. It has either `key` or `key_base64`, and either `value` or `text`.
#[derive(Clone, Copy, Serialize)]
struct LineJson<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    db: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    #[serde(skip_serializing_if = "HeadersJson::is_empty")]
    headers: &'a HeadersJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
}

/// One line of the export, without its line break. `as_text` writes the value as text if it is text and `import` could
/// read the line.
fn record_line(scope: Scope, keyed: &Listed, as_text: bool, listed_at_ms: u64) -> Result<String, Failure> {
    let (item, key_base64) = (&keyed.json, keyed.binary_key.as_deref().map(to_base64));
    let Some(value) = item.value.as_deref() else {
        return Err(Failure::Failed(format!("the gateway listed {} without its value", item.key)));
    };
    let (ttl_ms, expires_at_ms) = expiry(item.expires_in_ms, listed_at_ms);
    let record = LineJson {
        key: &item.key,
        key_base64: key_base64.as_deref(),
        db: scope.space().database().map(Database::number),
        value: Some(value),
        text: None,
        content_type: item.content_type.as_deref(),
        headers: &item.headers,
        ttl_ms,
        expires_at_ms,
    };
    let bytes = if as_text { from_base64(value).ok() } else { None };
    if let Some(text) = bytes.and_then(|bytes| String::from_utf8(bytes).ok()) {
        let line = serde_json::to_string(&LineJson { value: None, text: Some(&text), ..record });
        let line = line.expect("a record has a JSON form");
        if line.len() < LINE_BYTES_MAX {
            return Ok(line);
        }
    }
    Ok(serde_json::to_string(&record).expect("a record has a JSON form"))
}
