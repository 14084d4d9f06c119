//! `jumpgate import`: stores the records of an export, of other JSON or of a table, or the keys of a backup or a Redis.
//!
//! A thread reads and parses the lines, and passes them on in chunks. The command collects records of different keys
//! in batches, and has a limited number of requests and bytes under way. A batch is sent when it is full, when it
//! already has the next record's key, or when no more lines are waiting and a request may start. So a slow source never
//! waits, and a fast one makes large batches. A record that is too large for a batch is sent alone, and so is the record of a
//! file's chunks, which the cluster may have changed since the export.
//!
//! `strings` and `collections` send the records, `memory` and `cache_room` let the keys fit into a cluster as large as their source,
//! and `outcome` holds each record's result.
//!
//! `redis_server` reads a running Redis and `rdb` reads its file; `redis_keys` turns the keys of both into records.
//! `backup` makes records of a backup. `follow` applies the commands of a live Redis or an append-only file after their snapshot.
//! `verify` compares records with the cluster instead of storing them.
//!
//! A small collection is gathered like any record, and goes to `/v1/restore`. `collections` sends a larger one part by part.
//! With `--merge` they go to `/v1/merge` instead. A dry run takes the same way, and `dry_run` answers in the cluster's place.
//!
//! Without `--replace`, a key that has a value keeps it. Without any option that fails the import, unless `summary` finds that the
//! value is the record's. So an import that is repeated, or whose answers get lost, still succeeds.
//!
//! A line whose key is under way waits for the answer, so that two lines are stored in their order. Writes with an unknown
//! outcome are retried, and no late attempt replaces a value.
//!
//! A record with an absolute expiry time gets its remaining time to live when it is sent, by this machine's clock. A
//! record that has already expired is counted, and changes nothing.
//!
//! After the first error no new request starts. The import waits for those under way, and then knows exactly how many
//! values are stored; writes with an unknown outcome count as failed. (An unreadable line counts as an error only after
//! the lines before it are sent.) With `--continue-on-error`, only the end of the input or the loss of the cluster ends
//! the import. A backup goes on after errors, too, unless its token is refused or nothing is stored for long.

mod backup;
mod cache_room;
mod collections;
mod dry_run;
mod encoding;
mod follow;
mod json;
mod lines;
mod memory;
mod not_text;
mod outcome;
mod rdb;
mod record;
mod redis_keys;
mod redis_server;
mod report;
mod strings;
mod summary;
mod table;
mod verify;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cache_room::CacheRoom;
use clap::{Args, ValueEnum};
use collections::Upload;
use dry_run::DryRun;
use futures_util::future::LocalBoxFuture;
use jumpgate_client::client::{Client, ClientError, ListEnd};
use jumpgate_commands::functions::Library;
use jumpgate_types::api::members::PAGE_BYTES_MAX;
use jumpgate_types::api::{CollectionKind, Database, Key, KeySpace, MemoryUse, PutMode, Scope};
use jumpgate_types::base::limits;
pub(super) use lines::LINE_BYTES_MAX;
#[cfg(fuzzing)]
pub(super) use lines::testing::found_in_pieces;
use lines::{InputFile, Line, Outlet, Reading};
use memory::LedgerBudget;
use outcome::{Cause, NotStored, Stored};
use record::{Record, Values};
use redis_keys::Choice;
pub(super) use redis_server::PASSWORD;
use redis_server::{Server, TlsOptions};
use report::Report;
use rustc_hash::FxHashSet;
use strings::Shortcuts;
use table::TableOptions;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::clock::unix_ms;
use super::failure::explain;
use super::failure::is_unknown_scope;
use super::key_options::database;
use super::output::{Output, note, one_line};
use super::{Failure, MergeUpload, NewFileBackup, Target};
use crate::key_options::space_name;

/// The size of a batch in JSON: what every gateway accepts, minus the frame around the records.
const BATCH_BYTES_MAX: usize = limits::BATCH_BYTES_MIN - 1024;
/// The size of all values under way: enough for any network, and little for any machine.
const IN_FLIGHT_BYTES_MAX: usize = 64 << 20;
/// A restore gives up if the cluster has refused every key for so long.
const FAILING_MAX: Duration = Duration::from_secs(30);
/// Clocks of two machines may differ by this much without a word.
const CLOCK_SLACK_MS: u64 = 60_000;

/// The arguments of `import`.
#[derive(Debug, Args)]
#[command(after_help = "\
A key that has a value keeps it. If the source has another value for it, the key is named, all others are stored, and the exit code
is 1. --merge, --replace and --create say what to do with such keys instead. If an import stops, you can run it again. But each
run stores all keys that are missing, also the jobs that workers have finished since the last one.

A file of `jumpgate backup` is checked before anything is stored. --db N restores only that database, --main only the main key space, and
--prefix only such keys. --from-db N with --db M restores one database into another. Keys that the backup lacks stay as they are.
A key that can't be restored is named, and all others are. If the cluster evicts keys during an import, the exit code is 1.

Other input is JSON or a table, in UTF-8 or UTF-16, and may be compressed with gzip. Of two records with the same key the first
is stored, and with --replace the last.

JSON has records on one line each, indented, or in a list: {\"key\":…,\"text\":…}, or {\"key\":…,\"value\":…}. In the lines of
`jumpgate export`, value is base64. Any other file with value needs --values. Without that option, all of the JSON is checked before
anything is stored, and a long pipe is copied to TMPDIR for that.

A table is CSV or TSV with a key and a text in each row. Unless its header is `key,value`, it needs --header or --no-header.

Records and rows may have content_type, ttl_ms, which counts from now, and expires_at_ms, in milliseconds since 1970. What has
expired by this machine's clock is left out. A record may have key_base64 instead of key, and db, the number of its database.

A collection is {\"key\":…,\"type\":\"list\",\"members\":[{\"text\":…},…]}, or several such lines as `jumpgate export` writes them.
It is stored whole or not at all. Members of a hash also have field, and those of a zset have score.

--merge restores a backup into a cluster that is in use. Lists, sets, sorted sets and hashes get the members that they lack, and
all that is present stays. The cluster remembers each merged collection for a day if it has room, so a merge that is repeated or resumed adds
nothing twice. Jobs that were done since the backup run again. With --merge and --create, each key that is left out is named.

The source may also be a running Redis or Valkey, a cluster of them, or an RDB file. Database N goes to database N, and the keys
of a cluster go to the main key space. A URL that ends with /N means only that database. The password may be in REDISCLI_AUTH,
where other users of this machine can't see it. Stop the writers first, because a running server is no snapshot. A file is
checked before anything is stored. What can't be kept, such as a module's value, is named, and the exit code is 1. An append-only
file is named by its folder, such as appendonlydir, or by a name that ends with .aof. Its databases must be empty here.

--follow makes the import a replica of a running Redis, so the writers go on during the copy. When it says that it has caught up,
stop the writers, press Ctrl-C, and start them at the new address. Until then the databases are read-only here. They must be
empty at first, and a token needs the role admin. If the import is killed, the same command goes on where it was. With --follow or
an append-only file, --replace overwrites only libraries of functions.

Examples:
  jumpgate import store-20261229T020000Z.backup --dry-run     when it was taken, and what it has
  jumpgate import store-20261229T020000Z.backup
  jumpgate import store-20261229T020000Z.backup --db 3 --merge     after FLUSHDB, while clients go on
  jumpgate import redis://old:6379 --dry-run            the memory that it needs, and what wouldn't fit
  jumpgate import redis://old:6379
  jumpgate import redis://old:6379 --follow             until Ctrl-C, while the application goes on
  jumpgate import redis://old:6379 --verify             name the keys that differ
  REDISCLI_AUTH=… jumpgate import rediss://app@old:6380/2 --db 0
  jumpgate import dump.rdb
  jumpgate import /data/appendonlydir
  jumpgate import store.ndjson
  jumpgate import store.ndjson.gz
  jumpgate import store.ndjson --merge                  missing keys and members: newer ones stay
  jumpgate import store.ndjson --merge --merge-at left  for workers that pop with LPOP or BLPOP
  jumpgate import store.ndjson --create                 only missing keys: newer values stay
  jumpgate import store.ndjson --replace                all keys: newer values are lost
  jumpgate import store.ndjson --continue-on-error      report bad lines and continue
  jumpgate import store.ndjson --relative-ttl           expired values live again
  jumpgate import bulk.json --values text               a bulk file of Cloudflare's Workers KV
  consul kv export | jumpgate import --values base64
  jumpgate import prices.csv --db 2                     with the header key,value, into database 2
  jumpgate import prices.csv --no-header                commas, semicolons or tabs
  jumpgate import shop.csv --header --columns key,-,value    the first and third of three columns")]
pub struct Import {
    /// The file to read, or a Redis: redis://USER:PASSWORD@HOST:PORT, or rediss://…; stdin by default
    pub file: Option<PathBuf>,
    /// Store records without db, or the keys of a Redis, in this database, from 0 to 15; of a backup, restore only this one
    #[arg(long, value_name = "N", value_parser = database)]
    pub db: Option<Database>,
    /// Of a backup, restore only keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<String>,
    /// Number of requests under way at once, each with up to 1000 values
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=4096))]
    pub concurrency: u16,
    /// Leave out the keys that have a value, and end with 0 all the same
    #[arg(long)]
    pub create: bool,
    /// Overwrite the keys that have a value, even if that is newer
    #[arg(long, conflicts_with_all = ["create", "merge"])]
    replace: bool,
    /// Like --create, but add the missing members to lists, sets, sorted sets and hashes
    #[arg(long, conflicts_with = "create")]
    merge: bool,
    /// The end of a list that gets them: where workers pop, so that old jobs run first [default: right]
    #[arg(long, value_name = "END", requires = "merge")]
    merge_at: Option<MergeAt>,
    /// Report lines that fail and continue with the next
    #[arg(long)]
    pub continue_on_error: bool,
    /// Count ttl_ms from now even if expires_at_ms says that the value ends earlier
    #[arg(long)]
    pub relative_ttl: bool,
    /// Store nothing; say how much memory the source needs, and what would be refused
    #[arg(long)]
    dry_run: bool,
    /// Read only this database of a Redis, of its file, or of a backup
    #[arg(long, value_name = "N")]
    from_db: Option<u64>,
    /// Store its keys in the main key space, which the cluster port and HTTP serve; of a backup, restore only that
    #[arg(long, conflicts_with = "db")]
    main: bool,
    /// Load Redis' files into the empty node that takes Redis' place. The keys of a Redis Cluster go to database 0
    #[arg(long, hide = true)]
    standalone: bool,
    /// The file is an append-only file, whatever its name
    #[arg(long, hide = true)]
    append_only: bool,
    /// After the keys of a running Redis, apply all its changes until Ctrl-C
    #[arg(long, requires = "file", conflicts_with_all = follow::CONFLICTS)]
    follow: bool,
    /// Make the databases writable that a killed --follow has left; they keep their keys
    #[arg(long, conflicts_with_all = follow::CONFLICTS, conflicts_with_all = ["file", "from_db", "follow", "verify", "replace"])]
    unfollow: bool,
    /// Store nothing; compare the source with the cluster, and name the keys that differ
    #[arg(long, conflicts_with_all = ["follow", "create", "replace", "merge", "dry_run", "relative_ttl", "prefix"])]
    verify: bool,
    /// What `value` holds in JSON that is no export, or in a table
    #[arg(long, value_name = "FORM")]
    values: Option<Values>,
    #[command(flatten)]
    table: TableOptions,
    #[command(flatten)]
    tls: TlsOptions,
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum MergeAt {
    Left,
    Right,
}

/// Runs an import.
///
/// # Errors
/// The message for the user, with the exit code.
#[must_use]
pub fn run_import(
    import: Import,
    merge_upload: MergeUpload,
    files: NewFileBackup,
) -> LocalBoxFuture<'static, Result<(), Failure>> {
    Box::pin(import.run(merge_upload, files))
}

impl Import {
    async fn run(mut self, merge_upload: MergeUpload, files: NewFileBackup) -> Result<(), Failure> {
        let client = self.target.client()?;
        if self.unfollow {
            return follow::unfollow(&client, self.db).await;
        }
        let is_first_load = self.standalone && self.file.as_deref().is_some_and(follow::is_snapshot);
        if self.follow || self.has_commands() || is_first_load {
            return follow::run(&self, client, merge_upload).await;
        }
        let end = if self.merge_at == Some(MergeAt::Left) { ListEnd::Left } else { ListEnd::Right };
        let merge = self.merge.then_some(end);
        let (report, mut chunks) = self.open(files)?;
        if self.verify {
            return verify::run(&client, report, chunks, self.choice().into.as_slice()).await;
        }
        let dry_run = if self.dry_run { Some(DryRun::new(&client, &report, self.merge).await?) } else { None };
        if self.merge && dry_run.as_ref().is_none_or(DryRun::knows_cluster) {
            collections::check_merges(&client).await?;
        }
        let mut importer = Importer {
            mode: if self.replace { PutMode::Upsert } else { PutMode::Create },
            compares: !(self.replace || self.create || self.merge),
            merge,
            dry_run,
            continue_on_error: self.continue_on_error || self.dry_run,
            relative_ttl: self.relative_ttl,
            ..Importer::new(client, report, self.concurrency, merge_upload)
        };
        importer.store_all(&mut chunks).await;
        let evicted = importer.count_evictions().await;
        importer.finish(evicted)
    }

    /// Whether the source is an append-only file.
    fn has_commands(&self) -> bool {
        self.append_only || self.file.as_deref().is_some_and(follow::is_append_only)
    }

    fn choice(&self) -> Choice {
        let into = self.db.map(KeySpace::Database).or(self.main.then_some(KeySpace::Main));
        Choice { from: self.from_db, into, revives_fields: self.relative_ttl, is_standalone: self.standalone }
    }

    /// Begins to read the source.
    fn open(&mut self, files: NewFileBackup) -> Result<(Report, mpsc::Receiver<Vec<Line>>), Failure> {
        let choice = self.choice();
        if let Some(url) = self.file.as_ref().filter(|file| redis_server::is_url(file)) {
            if self.prefix.is_some() {
                return Err(Failure::Usage(lines::PREFIX_OF_BACKUPS.to_owned()));
            }
            let server = Server::new(url, &self.tls, self.target.timeout)?;
            let report = Report::new(server.name.clone(), None, self.dry_run);
            let is_dry_run = self.dry_run;
            let read = move |mut outlet: Outlet| {
                let result = redis_server::import(&server, &mut outlet, choice, is_dry_run);
                outlet.finish(result);
            };
            return Ok((report, Outlet::spawn(read)));
        }
        let source = InputFile::open(self.file.take())?;
        let name = source.name.strip_suffix(".gz").unwrap_or(&source.name);
        let endings = [(".rdb", "an RDB file"), (crate::backup::folder::ENDING, "a backup")];
        let named = endings.into_iter().find(|(ending, _)| name.ends_with(ending)).map(|(_, named)| named);
        let (table, prefix) = (std::mem::take(&mut self.table), self.prefix.take());
        let report = Report::new(source.name.clone(), source.bytes_total, self.dry_run);
        Ok((report, source.read(Reading { table, values: self.values, choice, named, prefix, files: Some(files) })))
    }
}

/// Reads any bytes as an RDB file, and returns how many things were found, or what is wrong.
#[cfg(fuzzing)]
pub(super) fn found_in_rdb(mut bytes: &[u8]) -> Result<usize, String> {
    let mut count = 0;
    jumpgate_rdb::read(&mut bytes, &mut |_| count += 1).map(|_| count)
}

/// Reads any bytes as a backup, and returns the number of its records, or what is wrong.
#[cfg(fuzzing)]
pub(super) fn found_in_backup(bytes: Vec<u8>, files: NewFileBackup) -> Result<usize, String> {
    let (sender, chunks) = std::sync::mpsc::channel();
    let mut outlet = Outlet::new(move |chunk| sender.send(chunk).is_ok());
    let restore = backup::Restore::new(Choice::default(), "", files);
    restore
        .and_then(|it| it.read(std::io::Cursor::new(bytes), &mut outlet))
        .map_err(|failure| format!("{failure:?}"))?;
    outlet.finish(Ok(()));
    Ok(chunks.into_iter().flatten().filter(|line| matches!(line.content, lines::Content::Record(_))).count())
}

/// Records of different keys in one scope that are sent together, with their lines.
#[derive(Default)]
struct Gathered {
    records: Vec<(u64, Record)>,
    keys: FxHashSet<Key>,
    batch_bytes: usize,
}

impl Gathered {
    fn has_room_for(&self, record: &Record) -> bool {
        self.records.len() < limits::BATCH_OPS_MAX
            && self.batch_bytes + record.batch_bytes() <= BATCH_BYTES_MAX
            && self.records.first().is_none_or(|(_, first)| Scope::of(&first.key) == Scope::of(&record.key))
            && !self.keys.contains(&record.key)
    }

    /// Takes the records, and keeps room for as many.
    fn take(&mut self) -> Vec<(u64, Record)> {
        let next = Vec::with_capacity(self.records.len());
        self.keys.clear();
        self.batch_bytes = 0;
        std::mem::replace(&mut self.records, next)
    }

    fn add(&mut self, number: u64, record: Record) {
        self.batch_bytes += record.batch_bytes();
        self.keys.insert(record.key.clone());
        self.records.push((number, record));
    }
}

/// The cluster, and how records are stored in it.
struct Destination {
    client: Client,
    /// Collections are merged, and lists at this end.
    merge: Option<ListEnd>,
    merge_upload: MergeUpload,
    /// Whether the cluster has `Feature::LeanImports`. Then it takes strings in parts, and parts in binary.
    has_lean_imports: bool,
    shortcuts: Shortcuts,
    may_overdraw: bool,
    /// Whether the values that stay are compared with their records.
    compares: bool,
}

impl Destination {
    /// Stores records of different keys, and returns the result of each.
    async fn store(&self, records: Vec<Record>) -> Vec<Result<Stored, NotStored>> {
        if !self.compares {
            return self.write(records).await;
        }
        let mut results = self.write(records.clone()).await;
        let (mut left_out, mut taken) = (Vec::new(), Vec::new());
        for (stored, record) in results.iter_mut().zip(records) {
            match stored {
                // The chunks of a file never change.
                Ok(stored) if stored.is_left_out() && record.key.is_text() && record.key.is_reserved() => {
                    *stored = stored.as_same();
                }
                Ok(stored) if stored.is_left_out() => {
                    left_out.push(stored);
                    taken.push(record.to_taken());
                }
                _ => {}
            }
        }
        for (stored, is_same) in left_out.into_iter().zip(summary::are_same(&self.client, &taken).await) {
            if is_same {
                *stored = stored.as_same();
            }
        }
        results
    }

    async fn write(&self, mut records: Vec<Record>) -> Vec<Result<Stored, NotStored>> {
        // The record of a file's chunks always comes alone.
        if matches!(&records[..], [record] if record.chunk.is_none() && record.is_of_upload()) {
            return vec![records.remove(0).put_upload(&self.client, self.merge_upload).await];
        }
        let is_string = |record: &Record| record.chunk.is_none();
        if records.iter().all(is_string) {
            return strings::store(self, records).await;
        }
        in_two_groups(
            records,
            is_string,
            |records| strings::store(self, records),
            |records| collections::store(self, records),
        )
        .await
    }
}

/// Stores the records for which `is_first` holds beside the others. Returns the results in the order of `records`.
async fn in_two_groups<T, A: Future<Output = Vec<T>>, B: Future<Output = Vec<T>>>(
    records: Vec<Record>,
    is_first: impl Fn(&Record) -> bool,
    store_first: impl FnOnce(Vec<Record>) -> A,
    store_second: impl FnOnce(Vec<Record>) -> B,
) -> Vec<T> {
    let are_first: Vec<bool> = records.iter().map(&is_first).collect();
    let (first, second) = records.into_iter().partition(is_first);
    let (first, second) = tokio::join!(store_first(first), store_second(second));
    let (mut first, mut second) = (first.into_iter(), second.into_iter());
    are_first.into_iter().filter_map(|is_first| if is_first { first.next() } else { second.next() }).collect()
}

/// The result of one request.
struct Done {
    /// The line, key and result of each record.
    records: Vec<(u64, Key, Result<Stored, NotStored>)>,
    value_bytes: usize,
}

/// An import in progress.
///
/// `keys_in_flight` and `bytes_in_flight` are the keys and the sum of the values of `in_flight`.
struct Importer {
    client: Client,
    report: Report,
    concurrency: usize,
    mode: PutMode,
    /// Whether a key that keeps another value than its record's fails the import.
    compares: bool,
    /// Collections are merged, and lists at this end.
    merge: Option<ListEnd>,
    merge_upload: MergeUpload,
    /// It gets all that would be sent.
    dry_run: Option<DryRun>,
    /// It is made for the first record, when the kind of source is known.
    destination: Option<Arc<Destination>>,
    /// The cluster's memory at that time; `None` below level 5.
    memory_before: Option<MemoryUse>,
    /// `None` if a merge remembers all collections.
    ledger: Option<LedgerBudget>,
    /// `None` unless a backup is restored into a cache that still has room.
    cache_room: Option<CacheRoom>,
    /// When the first failure since the last success came.
    failing_since: Option<Instant>,
    continue_on_error: bool,
    relative_ttl: bool,
    /// Whether keys that have expired are stored, too, because a later command of the source may still save them.
    keeps_expired: bool,
    started: Instant,
    gathered: Gathered,
    /// The collection whose next line is expected.
    upload: Option<Upload>,
    in_flight: JoinSet<Done>,
    keys_in_flight: FxHashSet<Key>,
    bytes_in_flight: usize,
    stored: u64,
    /// Keys that had a value, which was kept.
    kept: u64,
    /// Libraries whose names the cluster has with other code.
    libraries_kept: u64,
    /// Keys that had the values of their records. They aren't in `kept`.
    same: u64,
    joined: u64,
    merged_before: u64,
    /// Records that had ended.
    expired: u64,
    /// A record was exported later than now.
    is_clock_behind: bool,
    failed: u64,
    /// The files whose manifests were sent. Their chunks follow.
    files: Vec<Key>,
    /// No new request starts.
    stopped: bool,
}

impl Importer {
    /// An import that replaces values, and stops at its first error.
    fn new(client: Client, report: Report, concurrency: u16, merge_upload: MergeUpload) -> Self {
        Self {
            client,
            report,
            concurrency: usize::from(concurrency),
            mode: PutMode::Upsert,
            compares: false,
            merge: None,
            merge_upload,
            dry_run: None,
            destination: None,
            memory_before: None,
            ledger: None,
            cache_room: None,
            failing_since: None,
            continue_on_error: false,
            relative_ttl: false,
            keeps_expired: false,
            started: Instant::now(),
            gathered: Gathered::default(),
            upload: None,
            in_flight: JoinSet::new(),
            keys_in_flight: FxHashSet::default(),
            bytes_in_flight: 0,
            stored: 0,
            kept: 0,
            libraries_kept: 0,
            same: 0,
            joined: 0,
            merged_before: 0,
            expired: 0,
            is_clock_behind: false,
            failed: 0,
            files: Vec::new(),
            stopped: false,
        }
    }

    async fn store_all(&mut self, chunks: &mut mpsc::Receiver<Vec<Line>>) {
        while !self.stopped
            && let Some(chunk) = self.next_chunk(chunks).await
        {
            for line in chunk {
                if self.stopped {
                    break;
                }
                self.take(line).await;
            }
        }
        self.abandon_upload().await;
        self.send_gathered().await;
        while self.wait_for_one().await {}
    }

    /// The next lines. Collected records don't wait for them: they are sent as soon as a request may start.
    async fn next_chunk(&mut self, chunks: &mut mpsc::Receiver<Vec<Line>>) -> Option<Vec<Line>> {
        while !self.stopped {
            if let Ok(chunk) = chunks.try_recv() {
                return Some(chunk);
            }
            if !self.gathered.records.is_empty() && self.in_flight.len() < self.concurrency {
                self.send_gathered().await;
                continue;
            }
            tokio::select! {
                chunk = chunks.recv() => return chunk,
                // A refusal is told at once, even if the next line takes long.
                done = self.in_flight.join_next(), if !self.in_flight.is_empty() => self.note_done(done),
            }
        }
        None
    }

    async fn take(&mut self, line: Line) {
        let number = line.number;
        match self.report.take(line) {
            Some(Ok(record)) => self.take_record(number, record).await,
            Some(Err(reason)) => {
                // All lines before the bad one are stored first.
                self.send_gathered().await;
                self.fail(number, &reason);
            }
            None => {}
        }
    }

    async fn take_record(&mut self, number: u64, mut record: Record) {
        if record.is_library() {
            return self.take_library(number, record).await;
        }
        record.options.mode = self.mode;
        record.chunk.iter_mut().filter(|_| self.relative_ttl).for_each(|chunk| chunk.count_from(unix_ms()));
        if self.relative_ttl && record.options.ttl.is_some() {
            record.expires_at_ms = None;
        }
        let to = match self.destination().await {
            Ok(to) => to,
            Err(error) => return self.note_failed(Some((number, record.key, 0, NotStored::of(&error)))),
        };
        self.wait_for_cache_room(&record).await;
        if !collections::is_whole(&record) {
            return self.take_chunk(&to, number, record).await;
        }
        if let Some((chunk, ledger)) = record.chunk.as_mut().zip(self.ledger.as_mut()) {
            chunk.is_remembered = ledger.take(chunk.kind);
        }
        if to.has_lean_imports {
            strings::maybe_cut(&mut record);
        }
        self.abandon_upload().await;
        let has_several_parts = !record.pieces.is_empty() && record.value_bytes() > PAGE_BYTES_MAX;
        if record.batch_bytes() > BATCH_BYTES_MAX || has_several_parts || record.is_of_upload() {
            if self.gathered.keys.contains(&record.key) {
                self.send_gathered().await;
            }
            return self.send(vec![(number, record)]).await;
        }
        if !self.gathered.has_room_for(&record) {
            self.send_gathered().await;
        }
        self.gathered.add(number, record);
    }

    /// If `record` might make a cache evict, waits until all earlier records are stored and take only their own memory.
    async fn wait_for_cache_room(&mut self, record: &Record) {
        let Some(room) = self.cache_room.take_if(|room| !room.take(record)) else { return };
        self.send_gathered().await;
        while self.wait_for_one().await {}
        self.cache_room = room.renewed(&self.client).await;
        if let Some(room) = &mut self.cache_room {
            room.take(record);
        }
    }

    /// The first call asks the cluster for its memory. It fails only if an import can't reach the cluster.
    async fn destination(&mut self) -> Result<Arc<Destination>, ClientError> {
        if let Some(to) = &self.destination {
            return Ok(Arc::clone(to));
        }
        let is_asked = self.dry_run.as_ref().is_none_or(DryRun::knows_cluster);
        let answer = if is_asked { Some(self.client.memory_use().await) } else { None };
        let memory = match answer.transpose() {
            Ok(memory) => memory,
            Err(error) if error.is_unreachable() && self.dry_run.is_none() => return Err(error),
            Err(error) => {
                if !is_unknown_scope(&error) && NotStored::of(&error).cause != Cause::Denied {
                    let text =
                        format!("the cluster's memory is unknown, so evictions go unnoticed: {}", explain(&error));
                    self.report.bar.suspend(|| note(&one_line(&text)));
                }
                None
            }
        };
        let backup_bytes = self.report.backup_bytes;
        let is_tight =
            memory.as_ref().zip(backup_bytes).is_some_and(|(memory, bytes)| bytes > memory::free_bytes(memory));
        let uploads =
            if is_tight && self.dry_run.is_none() { memory::open_uploads(&self.client).await } else { Vec::new() };
        if !uploads.is_empty() {
            self.report
                .bar
                .suspend(|| note("another import has left parts that take memory; they are deleted unless it goes on"));
            memory::delete_if_abandoned(&self.client, uploads).await;
        }
        let to = Arc::new(Destination {
            client: self.client.clone(),
            merge: self.merge,
            merge_upload: self.merge_upload,
            has_lean_imports: memory.is_some(),
            // Only a part can tell a value that was there from that of a create whose answer was lost.
            shortcuts: Shortcuts::new(self.mode == PutMode::Upsert || memory.is_some()),
            may_overdraw: memory.is_some() && backup_bytes.is_some(),
            compares: self.compares,
        });
        self.ledger =
            memory.as_ref().filter(|_| self.merge.is_some()).map(|memory| LedgerBudget::new(memory, backup_bytes));
        self.cache_room =
            memory.as_ref().filter(|_| backup_bytes.is_some() && self.dry_run.is_none()).and_then(CacheRoom::new);
        self.memory_before = memory;
        Ok(Arc::clone(self.destination.insert(to)))
    }

    /// The number of keys that the cluster has evicted since the first record.
    async fn count_evictions(&self) -> u64 {
        let Some(before) = self.memory_before.as_ref().filter(|_| self.dry_run.is_none()) else { return 0 };
        match cache_room::count_evictions(&self.client, before).await {
            Ok(count) => count,
            Err(error) => {
                let text = format!("whether the cluster has evicted keys is unknown: {}", explain(&error));
                self.report.bar.suspend(|| note(&one_line(&text)));
                0
            }
        }
    }

    async fn take_library(&mut self, number: u64, Record { value: code, .. }: Record) {
        let name = match Library::name_in(&code) {
            Ok(name) => name,
            Err(failure) => return self.fail(number, &format!("a library is not stored: {}", failure.detail)),
        };
        if self.dry_run.is_some() {
            return self.report.tell(number, &format!("it has the library {name}"));
        }
        match self.client.store_library(code.clone(), self.mode == PutMode::Upsert).await {
            Ok(true) => self.report.tell(number, &format!("the library {name} is stored")),
            Ok(false) => {
                if self.compares {
                    let present = self.client.libraries().await.unwrap_or_default();
                    if present.iter().any(|(_, other)| *other == code) {
                        return;
                    }
                    self.libraries_kept += 1;
                }
                self.report.tell(number, &format!("the library {name} is left out: the cluster has one of that name"))
            }
            // The keys are stored all the same.
            Err(error) => {
                let content = lines::Content::Lost(format!("the library {name} is left out: {}", explain(&error)));
                self.report.take(Line { number, content, progress: 0 });
            }
        }
    }

    async fn send_gathered(&mut self) {
        if !self.gathered.records.is_empty() {
            let records = self.gathered.take();
            self.send(records).await;
        }
    }

    /// Sends these records in one request. It first waits until a request may start and none of their keys is under
    /// way. Does nothing if the import has stopped by then.
    async fn send(&mut self, mut records: Vec<(u64, Record)>) {
        let size = |records: &[(u64, Record)]| records.iter().map(|(_, record)| record.value_bytes()).sum::<usize>();
        let value_bytes = size(&records);
        while self.in_flight.len() >= self.concurrency
            || self.bytes_in_flight + value_bytes > IN_FLIGHT_BYTES_MAX
            || records.iter().any(|(_, record)| self.keys_in_flight.contains(&record.key))
        {
            if !self.wait_for_one().await {
                break;
            }
        }
        if self.stopped {
            return;
        }
        self.leave_out_expired(&mut records, unix_ms());
        if records.is_empty() {
            return;
        }
        if self.dry_run.is_some() {
            return self.rehearse(records);
        }
        let value_bytes = size(&records);
        self.keys_in_flight.extend(records.iter().map(|(_, record)| record.key.clone()));
        self.bytes_in_flight += value_bytes;
        self.files.extend(records.iter().filter(|(_, it)| it.may_be_manifest()).map(|(_, it)| it.key.clone()));
        let to = self.destination.clone().expect("it was made for the first record");
        self.in_flight.spawn(async move {
            let names: Vec<(u64, Key)> = records.iter().map(|(number, record)| (*number, record.key.clone())).collect();
            let records = records.into_iter().map(|(_, record)| record).collect();
            let results = to.store(records).await;
            let records = names.into_iter().zip(results).map(|((number, key), result)| (number, key, result));
            Done { records: records.collect(), value_bytes }
        });
    }

    /// Lets the dry run judge records. Each refusal gets a message of its own.
    fn rehearse(&mut self, records: Vec<(u64, Record)>) {
        for (number, record) in records {
            let key = record.key.clone();
            match self.dry_run.as_mut().map_or(Ok(()), |dry_run| dry_run.take_record(record)) {
                Ok(()) => self.stored += 1,
                Err(error) => self.note_failed(Some((number, key, 0, error))),
            }
        }
        self.report.bar.set_message(format!("{} keys", self.stored));
    }

    /// Gives `record` the time to live that it has left. Returns whether it is to be stored.
    fn count_down(&self, record: &mut Record, now_ms: u64) -> bool {
        let is_alive = record.count_down(now_ms);
        if !is_alive && self.keeps_expired {
            record.options.ttl = Some(Duration::from_millis(1));
        }
        is_alive || self.keeps_expired
    }

    fn leave_out_expired(&mut self, records: &mut Vec<(u64, Record)>, now_ms: u64) {
        records.retain_mut(|(number, record)| {
            self.is_clock_behind |= record.exported_at_ms().is_some_and(|at_ms| at_ms > now_ms + CLOCK_SLACK_MS);
            let is_alive = self.count_down(record, now_ms);
            if !is_alive {
                self.note_expired(*number, &record.key);
            }
            is_alive
        });
    }

    /// Expired keys may be millions, and are only counted. With `--relative-ttl` the user expects that there are none.
    fn note_expired(&mut self, number: u64, key: &Key) {
        self.expired += 1;
        if self.relative_ttl {
            self.name_left_out(number, key, "it has expired, and has no time to live that could count from now");
        }
    }

    fn note_stored(&mut self, number: u64, key: &Key, stored: &Stored) {
        self.failing_since = None;
        let (count, reason) = match stored {
            Stored::Now => return self.stored += 1,
            Stored::Same => return self.same += 1,
            Stored::Joined => return self.joined += 1,
            Stored::MergedBefore => (
                &mut self.merged_before,
                "it was merged before, perhaps by an attempt whose answer was lost; if the key was deleted since, --create brings it back",
            ),
            Stored::Perhaps => (&mut self.kept, "the key has a value, perhaps from an attempt whose answer was lost"),
            Stored::Before(Some(CollectionKind::Stream)) => {
                (&mut self.kept, "the key has a value, and streams aren't merged")
            }
            Stored::Before(Some(_)) if self.merge.is_some() => (&mut self.kept, "the key has a value of another type"),
            Stored::Before(_) => (&mut self.kept, "the key has a value"),
        };
        *count += 1;
        // The chunks of files mean nothing to users.
        if !(key.is_text() && key.is_reserved()) {
            self.name_left_out(number, key, reason);
        }
    }

    fn name_left_out(&self, number: u64, key: &Key, reason: &str) {
        self.report.tell(number, &format!("{key} in {} is left out: {reason}", space_name(key.space())));
    }

    /// Waits for the end of one request; false if none is under way.
    async fn wait_for_one(&mut self) -> bool {
        let done = self.in_flight.join_next().await;
        let is_one = done.is_some();
        self.note_done(done);
        is_one
    }

    fn note_done(&mut self, done: Option<Result<Done, tokio::task::JoinError>>) {
        let Some(done) = done else { return };
        let Done { records, value_bytes } = done.expect("storing doesn't panic");
        self.bytes_in_flight -= value_bytes;
        // Lines that failed for the same reason share one message. The keys of a backup have no lines, so each is named.
        let is_backup = self.report.backup_bytes.is_some();
        let mut alike: Option<(u64, Key, usize, NotStored)> = None;
        for (number, key, result) in records {
            self.keys_in_flight.remove(&key);
            match (result, &mut alike) {
                (Ok(stored), _) => self.note_stored(number, &key, &stored),
                (Err(error), Some((_, _, more, known))) if error.reason == known.reason && !is_backup => *more += 1,
                (Err(error), _) => {
                    let known = alike.replace((number, key, 0, error));
                    self.note_failed(known);
                }
            }
        }
        self.note_failed(alike);
        let rate = self.keys_done() as f64 / self.started.elapsed().as_secs_f64().max(0.001);
        self.report.bar.set_message(format!("{} keys, {rate:.0} keys/s", self.keys_done()));
    }

    const fn keys_done(&self) -> u64 {
        self.stored + self.kept + self.same + self.joined + self.merged_before
    }

    /// Reports lines of a batch that failed for the same reason: the first one, and the number of others.
    fn note_failed(&mut self, alike: Option<(u64, Key, usize, NotStored)>) {
        let Some((number, key, more, NotStored { reason, cause })) = alike else { return };
        // If the cluster is gone, all other requests would fail the same way, slowly.
        self.stopped |= cause == Cause::Unreachable;
        let is_hopeless =
            cause == Cause::Denied || self.failing_since.get_or_insert_with(Instant::now).elapsed() > FAILING_MAX;
        self.stopped |= is_hopeless && !self.continue_on_error;
        self.failed += more as u64;
        let (reason, unit) = (self.report.about(&key, &reason), self.report.unit());
        match more {
            0 => self.fail(number, &reason),
            1 => self.fail(number, &format!("{reason}; one more {unit} of its batch failed so")),
            _ => self.fail(number, &format!("{reason}; {more} more {unit}s of its batch failed so")),
        }
    }

    /// Reports a line that was not stored.
    fn fail(&mut self, number: u64, reason: &str) {
        self.failed += 1;
        self.stopped |= !self.continue_on_error && self.report.backup_bytes.is_none();
        self.report.tell(number, reason);
    }

    /// Tells what the user should know beside the result.
    fn warn(&self) {
        if let [first, ..] = &self.files[..]
            && self.failed > 0
        {
            let text = format!(
                "{} uploaded files, such as {first}, may be incomplete until the import has run to its end",
                self.files.len()
            );
            note(&one_line(&text));
        }
        if let Some(refused) = self.ledger.as_ref().map(|ledger| ledger.refused).filter(|refused| *refused > 0) {
            note(&format!(
                "the cluster has no room to remember {refused} small collections. If this merge is repeated, they get back the members \
                 that clients have removed since"
            ));
        }
        if self.is_clock_behind {
            note("this machine's clock is behind that of the export, so values may live longer than they should");
        }
    }

    /// The failure of an import that has left keys or libraries out. No option limits a second import to those, so the advice must.
    fn left_out_failure(&self) -> Failure {
        let name = &self.report.name;
        let libraries = format!(
            "{} libraries of {name} are left out, because the cluster has other code under their names",
            self.libraries_kept
        );
        if self.kept == 0 {
            return Failure::Failed(format!(
                "{libraries}; the rest is stored. `FUNCTION LOAD REPLACE` overwrites a library, and leaves the keys alone"
            ));
        }
        if self.libraries_kept > 0 {
            note(&one_line(&libraries));
        }
        let how = if self.report.backup_bytes.is_some() {
            "with --prefix and --db (a prefix also takes every longer name)"
        } else {
            "from a source that has no others"
        };
        Failure::Failed(format!(
            "{} keys of {name} are left out, because they have other values; the rest is stored. Importing all of it again would bring \
             back what clients have removed since, such as finished jobs. If clients are running, import only the keys that are named \
             above, {how}: --merge adds the members that collections lack, and --replace overwrites the values",
            self.kept
        ))
    }

    fn finish(self, evicted: u64) -> Result<(), Failure> {
        self.report.bar.finish_and_clear();
        if let Some(dry_run) = &self.dry_run {
            self.report.ended_early()?;
            return dry_run.finish(
                self.expired,
                self.failed + self.report.lost(),
                self.destination.is_some_and(|to| to.may_overdraw),
            );
        }
        if self.keys_done() + self.expired + self.failed == 0 {
            self.report.ended_early()?;
        }
        let mut text = format!("imported {} keys in {:.2?}", self.stored, self.started.elapsed());
        if self.merge.is_some() {
            text +=
                &format!("; {} were joined with present ones; {} were merged before", self.joined, self.merged_before);
        }
        if self.same > 0 {
            text += &format!("; {} were there already", self.same);
        }
        if self.mode == PutMode::Create && (self.kept > 0 || !self.compares) {
            text += &format!("; {} had values, which stay", self.kept);
        }
        if self.expired > 0 {
            text += &format!("; {} had expired and were left out", self.expired);
        }
        if evicted > 0 {
            text += &format!("; the cluster has evicted {evicted} keys meanwhile");
        }
        self.warn();
        let mut output = Output::new();
        let told = output.line(text).and_then(|()| output.flush());
        self.report.ended_early()?;
        let (lines, unit) = (self.report.count(self.failed), self.report.unit());
        match (self.failed, self.stopped) {
            (0, _) if self.report.lost() > 0 => Err(Failure::Failed(format!(
                "not all of {} could be kept (messages about that: {}); the rest is stored",
                self.report.name,
                self.report.lost()
            ))),
            (0, _) if evicted > 0 => Err(Failure::Failed(format!(
                "{evicted} keys were evicted to make room, so keys of {} or others are missing; raise [limits] memory, and import it again",
                self.report.name
            ))),
            (0, _) if self.compares && self.kept + self.libraries_kept > 0 => Err(self.left_out_failure()),
            // If stdout is closed, the exit code still tells the result.
            (0, _) => told,
            (_, false) => Err(Failure::Failed(format!("{lines} of {} failed", self.report.name))),
            (_, true) if self.continue_on_error => Err(Failure::Failed(format!(
                "the import stopped: the cluster is gone ({lines} of {} failed)",
                self.report.name
            ))),
            (_, true) if self.report.backup_bytes.is_some() => Err(Failure::Failed(format!(
                "the import stopped after {} stored keys, because the cluster takes none ({lines} of {} failed); run it again when that is mended",
                self.stored + self.joined,
                self.report.name
            ))),
            (_, true) => Err(Failure::Failed(format!(
                "the import stopped after {} stored keys ({lines} of {} failed); --continue-on-error skips bad {unit}s",
                self.stored + self.joined,
                self.report.name
            ))),
        }
    }
}
