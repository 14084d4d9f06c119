//! `jumpgate export`: writes all values as lines of JSON, in the order of their keys.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Args;
use indicatif::{BinaryBytes, ProgressBar};
use jumpgate_client::client::ClientError;
use jumpgate_gateway::files::Backup;
use jumpgate_types::api::json::{ItemJson, Keyed, from_base64, to_base64};
use jumpgate_types::api::{ContentType, Database, HeadersJson, RESERVED, Scope};
use serde::Serialize;

use super::import::LINE_BYTES_MAX;
use super::key_options::database;
use super::output::{note, printable};
use super::signals::Signals;
use super::sink::{Sink, is_stdout};
use super::{Failure, Target};

/// Keys in one request, with their values. Each page searches all partitions, and a longer one holds a shard for longer.
const PAGE_ITEMS: u32 = 1000;
/// What is wrong with listings without a quorum.
pub(super) const SURVIVORS: &str =
    "there is no quorum: this is what the surviving copies have, and newer values may be missing";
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

A value that changes during the export is in it as it was before or after. If a file changes, its name is printed and the
exit code is 1. An export with a prefix has no contents of files.

Examples:
  jumpgate export --output store.ndjson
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
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

impl Export {
    pub(super) async fn run(self) -> Result<(), Failure> {
        if self.output.as_deref().is_none_or(is_stdout) {
            // A signal ends the process at once, even if the reader of stdout has stopped reading.
            return self.export().await;
        }
        let mut signals = Signals::new()?;
        tokio::select! {
            exported = self.export() => exported,
            // This deletes the unfinished file.
            () = signals.next() => Err(Failure::Failed("interrupted: nothing is exported".to_owned())),
        }
    }

    /// The scope and prefix of each listing, in the order of their keys.
    fn listings(&self) -> Vec<(Scope, &str)> {
        let is_wanted = |scope: &Scope| self.db.is_none_or(|database| *scope == Scope::Database(database));
        let mut listings: Vec<_> = Scope::all().filter(is_wanted).map(|scope| (scope, self.prefix.as_str())).collect();
        if self.db.is_none() && self.prefix.is_empty() {
            // The chunks of files are not in listings, but a full export needs them. They come after all other text.
            listings.insert(1, (Scope::Text, RESERVED));
        }
        listings
    }

    async fn export(self) -> Result<(), Failure> {
        let started = Instant::now();
        let client = self.target.client()?;
        let mut sink = Sink::open(self.output.as_deref())?;
        let bar = spinner(matches!(sink, Sink::Stdout(_)));
        let (mut keys, mut bytes, mut is_degraded) = (0_u64, 0_u64, false);
        let mut files = Backup::default();
        for (scope, prefix) in self.listings() {
            let mut pages = client.pages_in(scope, prefix.as_bytes(), PAGE_ITEMS, true);
            let mut page = match pages.next_keyed().await {
                // An earlier release, or an unfinished upgrade: there are only text keys.
                Err(error) if scope == Scope::Binary && is_unknown_scope(&error) => break,
                page => page?,
            };
            while let Some(items) = page {
                // Writing the page may take long, while its times to live count from now.
                let listed_at_ms = unix_ms();
                for item in items {
                    if scope == Scope::Text && self.prefix.is_empty() && !is_wanted(&mut files, &item.json) {
                        continue;
                    }
                    keys += 1;
                    bytes += item.json.size;
                    sink.line(&record_line(scope, &item, self.text, listed_at_ms)?)?;
                }
                is_degraded |= pages.is_degraded();
                if is_degraded && sink.replaces_file() {
                    return Err(Failure::Failed(format!(
                        "{SURVIVORS}. The existing file stays; export to another one"
                    )));
                }
                let rate = keys as f64 / started.elapsed().as_secs_f64().max(0.001);
                bar.set_message(format!("{keys} keys, {}, {rate:.0} keys/s", BinaryBytes(bytes)));
                page = pages.next_keyed().await?;
            }
        }
        bar.finish_and_clear();
        sink.finish()?;
        note(&format!("exported {keys} keys ({}) in {:.2?}", BinaryBytes(bytes), started.elapsed()));
        match files.broken()[..] {
            [] if is_degraded => Err(Failure::Failed(SURVIVORS.to_owned())),
            [] => Ok(()),
            [first, ref more @ ..] => Err(Failure::Failed(format!(
                "{} changed during the export, so its copy is unusable{}. All other values are complete. Export again",
                printable(first),
                if more.is_empty() { String::new() } else { format!(", and so are {} other files", more.len()) }
            ))),
        }
    }
}

/// Whether the gateway lacks the route, or the cluster the level.
fn is_unknown_scope(error: &ClientError) -> bool {
    matches!(error, ClientError::Refused { problem, .. }
        if problem.status == 404 || problem.kind == "urn:jumpgate:problem:level-too-low")
}

/// Whether a full export needs this item. Of files, it needs only chunks that belong to files in this export.
fn is_wanted(files: &mut Backup, item: &ItemJson) -> bool {
    if item.key.starts_with(RESERVED) {
        return files.takes(&item.key);
    }
    if Backup::is_of_files(&item.key)
        && let Some(value) = item.value.as_deref().and_then(|value| from_base64(value).ok())
    {
        files.add(&item.key, &value, item.content_type.as_deref().and_then(ContentType::new).as_ref());
    }
    true
}

/// A progress line on stderr. None if the records go to a terminal, or stderr is no terminal.
fn spinner(to_stdout: bool) -> ProgressBar {
    if to_stdout && io::stdout().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new_spinner();
    bar.enable_steady_tick(TICK);
    bar
}

/// This machine's clock, in milliseconds since 1970.
pub(super) fn unix_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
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
fn record_line(scope: Scope, keyed: &Keyed<ItemJson>, as_text: bool, listed_at_ms: u64) -> Result<String, Failure> {
    let (item, key_base64) = (&keyed.json, keyed.binary_key.as_deref().map(to_base64));
    let Some(value) = item.value.as_deref() else {
        return Err(Failure::Failed(format!("the gateway listed {} without its value", item.key)));
    };
    // An import refuses 0. The value still exists, so it has at least a moment left.
    let ttl_ms = item.expires_in_ms.map(|milliseconds| milliseconds.max(1));
    let record = LineJson {
        key: &item.key,
        key_base64: key_base64.as_deref(),
        db: scope.space().database().map(Database::number),
        value: Some(value),
        text: None,
        content_type: item.content_type.as_deref(),
        headers: &item.headers,
        ttl_ms,
        expires_at_ms: ttl_ms.map(|ttl_ms| listed_at_ms.saturating_add(ttl_ms)),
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
