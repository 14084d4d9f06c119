//! `jumpgate get` and `put`.

use std::ffi::OsString;
use std::io::{self, IsTerminal as _, Read};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use jumpgate_client::client::{ChangeOptions, Changed, ClientError, PutOptions};
use jumpgate_types::api::json::Listed;
use jumpgate_types::api::{Change, Consistency, ContentType, Item, Key, Match, Precondition, PutMode, Value};
use jumpgate_types::base::{Blob, Version, limits};

use super::key_options::typed_key;
use super::members::not_a_string;
use super::other_spaces::{Sought, note_other_spaces};
use super::output::{Output, note, printable};
use super::sink::Sink;
use super::target::duration;
use super::{Failure, KeyOptions, Target};

/// The arguments of `get`.
#[derive(Debug, Args)]
#[command(after_help = "\
The value is printed byte for byte, without a line break. Put `--` before a key that begins with a dash.

Examples:
  jumpgate get greeting
  jumpgate get pictures/cat.png --output cat.png
  jumpgate get greeting --json                     with its version, content type and expiry
  jumpgate get session:42 --db 1                   from database 1
  jumpgate get --binary '\\xac\\xed\\x00\\x05user'     a key that isn't text
  jumpgate get lock || echo \"exit code $?\"         3 means: no such key")]
pub struct Get {
    /// The key
    #[arg(value_parser = typed_key)]
    pub key: Key,
    /// Write the value to a file instead of stdout, which `-` means
    #[arg(long, short, value_name = "FILE", conflicts_with = "json")]
    pub output: Option<PathBuf>,
    /// Print the value in base64 and its metadata as one line of JSON
    #[arg(long)]
    pub json: bool,
    /// Let any in-sync copy answer, which may be slightly outdated
    #[arg(long)]
    pub stale: bool,
    /// Which keys it means.
    #[command(flatten)]
    pub keys: KeyOptions,
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

impl Get {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let key = self.keys.resolve(&self.key)?;
        let consistency = if self.stale { Consistency::Stale } else { Consistency::Linearizable };
        let client = self.target.client()?;
        let value = match client.get(&key, consistency).await {
            Err(error) if error.is_wrong_type() => return Err(not_a_string(&client, &key, self.keys).await),
            value => value?,
        };
        let Some(value) = value else {
            note_other_spaces(&client, self.keys.scope(), Sought::Key(key.name())).await;
            return Err(ClientError::NotFound { key: key.to_string() }.into());
        };
        if value.degraded {
            note("the cluster has no quorum: this is the newest value that the surviving nodes know");
        }
        let mut sink = Sink::open_for_one(self.output.as_deref())?;
        if self.json {
            sink.line(&serde_json::to_string(&listed(&key, value)).expect("a listing's item has a JSON form"))?;
        } else {
            sink.bytes(&value.bytes)?;
        }
        sink.finish()
    }
}

/// A value and its metadata, in the form of a listing.
pub(super) fn listed(key: &Key, Value { bytes, version, content_type, expires_in_ms, .. }: Value) -> Listed {
    let value_bytes = bytes.len() as u64;
    Listed::of(&Item { key: key.clone(), version, value_bytes, content_type, expires_in_ms, value: Some(bytes) })
}

/// The arguments of `put`.
#[derive(Debug, Args)]
#[command(after_help = "\
Without VALUE and --file the value is read from stdin. The command ends when every in-sync copy has the value. With --create
and --if-match, exit code 1 means that the condition doesn't hold, and 4 that the write failed for another reason.

Examples:
  jumpgate put greeting hello
  jumpgate put pictures/cat.png --file cat.png --content-type image/png
  date | jumpgate put now
  jumpgate put session/42 token --ttl 30s                gone after half a minute
  jumpgate put greeting hello --db 0                     in database 0
  jumpgate put lock mine --create                        fails if the key exists
  jumpgate put job/next 17 --old                         writes the old value to stdout
  jumpgate put counter 8 --if-match 116204518401         only if that is still its version")]
pub struct Put {
    /// The key
    #[arg(value_parser = typed_key)]
    pub key: Key,
    /// The value; `-` reads stdin
    #[arg(allow_negative_numbers = true)]
    pub value: Option<OsString>,
    /// Read the value from a file; `-` reads stdin
    #[arg(long, short, value_name = "FILE", conflicts_with = "value")]
    pub file: Option<PathBuf>,
    /// Delete the value after this time, such as 30s or 2h
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub ttl: Option<Duration>,
    /// The content type for readers
    #[arg(long, value_name = "TYPE", value_parser = content_type)]
    pub content_type: Option<ContentType>,
    /// Only if the key has no value yet
    #[arg(long, conflicts_with = "if_match")]
    pub create: bool,
    /// Only if the current value has this version; `*` means any value
    #[arg(long, value_name = "VERSION", value_parser = version_match)]
    pub if_match: Option<Match>,
    /// Write the replaced value to stdout
    #[arg(long, conflicts_with = "create")]
    pub old: bool,
    /// Which keys it means.
    #[command(flatten)]
    pub keys: KeyOptions,
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

impl Put {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let key = self.keys.resolve(&self.key)?;
        let client = self.target.client()?;
        let options = PutOptions {
            content_type: self.content_type,
            ttl: self.ttl,
            mode: if self.create { PutMode::Create } else { PutMode::Upsert },
            precondition: Precondition { if_match: self.if_match, if_none_match: None },
            ..PutOptions::default()
        };
        let is_conditional = self.create || options.precondition.if_match.is_some();
        let undecided = |failure: Failure| if is_conditional { failure.without_decision() } else { failure };
        let failure = |error| if is_conditional { Failure::of_conditional(error) } else { Failure::from(error) };
        let value = value_to_put(self.value, self.file).map_err(undecided)?;
        if self.old {
            let PutOptions { content_type, ttl, mode, precondition, .. } = options;
            let ttl_ms = ttl.map(milliseconds);
            let change = Change::Put { value: Blob(value), content_type, ttl_ms, mode };
            let options = ChangeOptions { precondition, with_value: true, ..ChangeOptions::default() };
            let changed = client.change(&key, change, &options).await.map_err(failure)?;
            return write_old(&key, changed);
        }
        let written = client.put(&key, value, &options).await.map_err(failure)?;
        let verb = if written.created { "created" } else { "replaced" };
        let mut output = Output::new();
        let copies = copies(written.copies);
        let line = format!("{verb} {}: version {}{copies}", self.keys.printable(key.name()), written.version);
        output.line(line).and_then(|()| output.flush()).map_err(undecided)
    }
}

/// On how many nodes a write is, for the end of a line.
pub(super) fn copies(count: u8) -> String {
    match count {
        0 => String::new(),
        1 => ", 1 copy".to_owned(),
        count => format!(", {count} copies"),
    }
}

/// A time to live in milliseconds, at least 1.
pub(super) fn milliseconds(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1)
}

/// Writes the value that was replaced or deleted.
pub(super) fn write_old(key: &Key, changed: Changed) -> Result<(), Failure> {
    match changed.value {
        Some(value) => {
            let mut output = Output::new();
            output.bytes(&value.bytes).and_then(|()| output.flush()).map_err(Failure::without_decision)
        }
        None if changed.created => {
            note(&format!("{} had no value before", printable(&key.to_string())));
            Ok(())
        }
        None => Err(Failure::Undecided(format!(
            "{key} was changed, but the answer with the old value is lost, or it was a collection"
        ))),
    }
}

/// The value from the arguments.
pub(super) fn value_to_put(value: Option<OsString>, file: Option<PathBuf>) -> Result<Bytes, Failure> {
    match (value, file) {
        (Some(value), _) if value != "-" => Ok(Bytes::from(value.into_encoded_bytes())),
        (None, Some(path)) if path.as_os_str() != "-" => {
            let name = path.display().to_string();
            let file =
                std::fs::File::open(&path).map_err(|error| Failure::Failed(format!("cannot read {name}: {error}")))?;
            read_value(file, &name)
        }
        (None, None) if io::stdin().is_terminal() => Err(Failure::Usage(
            "no value: give one as an argument, with --file FILE, or on stdin (`-` reads the terminal)".to_owned(),
        )),
        _ => read_value(io::stdin().lock(), "stdin"),
    }
}

/// All bytes of `source`, unless they are too many for a value.
fn read_value(source: impl Read, name: &str) -> Result<Bytes, Failure> {
    let mut bytes = Vec::new();
    source
        .take(limits::VALUE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| Failure::Failed(format!("cannot read {name}: {error}")))?;
    if bytes.len() > limits::VALUE_BYTES_MAX {
        let most = indicatif::BinaryBytes(limits::VALUE_BYTES_MAX as u64);
        return Err(Failure::Failed(format!("{name} is larger than any value may be ({most})")));
    }
    Ok(Bytes::from(bytes))
}

fn content_type(text: &str) -> Result<ContentType, String> {
    ContentType::new(text).ok_or_else(|| "a content type has 1 to 255 visible ASCII characters".to_owned())
}

/// A version as commands print it, or as HTTP's ETag; `*` for any.
pub(super) fn version_match(text: &str) -> Result<Match, String> {
    if text == "*" {
        return Ok(Match::Any);
    }
    let digits = text.trim_matches('"');
    let version = digits.parse().map_err(|_| "a version is a number, or * for any".to_owned())?;
    Ok(Match::Versions(vec![Version(version)]))
}
