//! `jumpgate watch`: prints the feed, one event a line, until it is stopped.

use std::pin::pin;
use std::time::Duration;

use clap::Args;
use futures_util::FutureExt as _;
use jumpgate_client::client::{Client, ClientError, Feed};
use jumpgate_types::api::Scope;
use jumpgate_types::api::json::{FeedMessage, from_base64};

use super::other_spaces::{Sought, note_other_spaces};
use super::output::{Output, note, one_line, printable, value_for_people};
use super::signals::Signals;
use super::{Failure, KeyOptions, Target};

/// How long to wait before a feed that ended is opened again. So a gateway that closes every feed at once isn't
/// flooded.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);

/// If the main key space has no change for this long, the user may be watching the wrong keys. Further looks become
/// rarer.
const QUIET_FOR: Duration = Duration::from_secs(1);
const LOOKS_APART_MAX: Duration = Duration::from_secs(60);

/// The arguments of `watch`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each line is a change: put, delete or expire, the key, and its version, separated by tabs. A lost connection is opened again at
this or another gateway and continues where it was. So no change is missed, but one may come twice. If older changes aren't kept
any more, `gap` is printed on stderr, and all present values follow (snapshot). `flush`, without a key, means that the
database was emptied. `change` is a write to a collection, and ends with its type. In the main key space, the keys that
aren't text have a feed of their own: --binary.

Examples:
  jumpgate watch
  jumpgate watch users/ --values
  jumpgate watch config/ --snapshot --values     the present values, then their changes
  jumpgate watch --db 0                          changes in database 0
  jumpgate watch --json | jq .key
  jumpgate watch --since CURSOR                  what has happened since, then new changes
  jumpgate watch orders/ --limit 1               wait for the next order")]
pub struct Watch {
    /// Only keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// Print events as JSON, one object a line
    #[arg(long)]
    pub json: bool,
    /// Also print the new values
    #[arg(long)]
    pub values: bool,
    /// Stop after this many changes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// Continue after this cursor, which --json prints with each event
    #[arg(long, value_name = "CURSOR")]
    pub since: Option<String>,
    /// Begin with the present keys; --limit counts them, too
    #[arg(long, conflicts_with = "since")]
    pub snapshot: bool,
    /// Which keys it means.
    #[command(flatten)]
    pub keys: KeyOptions,
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

impl Watch {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let mut signals = Signals::new()?;
        tokio::select! {
            result = self.follow() => result,
            () = signals.next() => Ok(()),
        }
    }

    async fn follow(&self) -> Result<(), Failure> {
        let client = self.target.client()?;
        let mut cursor = if self.snapshot { Some(Feed::FROM_SNAPSHOT.to_owned()) } else { self.since.clone() };
        let prefix = self.keys.bytes(&self.prefix)?;
        let mut feed = client.watch_in(self.keys.scope(), &prefix, self.values, cursor.as_deref()).await?;
        let mut left = self.limit.unwrap_or(u64::MAX);
        let mut expects_gap = self.snapshot && !self.json;
        let mut hint = pin!(self.hint_while_quiet(&client, &prefix).fuse());
        while left > 0 {
            let is_quiet = left == self.limit.unwrap_or(u64::MAX);
            let next = {
                let mut next = pin!(feed.next_keyed());
                tokio::select! {
                    next = &mut next => next,
                    () = &mut hint, if is_quiet => next.await,
                }
            };
            match next {
                // The snapshot was asked for, so nothing was missed.
                Ok(event) if expects_gap && event.json.kind == "gap" => expects_gap = false,
                Ok(event) => {
                    cursor = event.json.cursor.clone().or(cursor);
                    if self.show(&event, feed.url())? {
                        left -= 1;
                    }
                }
                Err(error @ ClientError::FeedEnded { .. }) => {
                    note(&one_line(&format!("{error}; opening it again where it was")));
                    feed = self.reopen(&client, &prefix, cursor.as_deref()).await?;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Looks for the keys in databases until it has found some, unless the user has chosen a key space.
    async fn hint_while_quiet(&self, client: &Client, prefix: &[u8]) {
        let mut pause = QUIET_FOR;
        while self.keys.db.is_none() {
            tokio::time::sleep(pause).await;
            if note_other_spaces(client, self.keys.scope(), Sought::Prefix(prefix)).await {
                return;
            }
            pause = (pause + QUIET_FOR).min(LOOKS_APART_MAX);
        }
    }

    /// Opens the feed again, until that is refused for good.
    async fn reopen(&self, client: &Client, prefix: &[u8], cursor: Option<&str>) -> Result<Feed, Failure> {
        loop {
            tokio::time::sleep(REOPEN_PAUSE).await;
            match client.watch_in(self.keys.scope(), prefix, self.values, cursor).await {
                Ok(feed) => return Ok(feed),
                Err(error) if may_pass(&error) => note(&one_line(&format!("{error}; trying again"))),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Prints an event. Returns whether it is a change, not a message about the feed itself.
    fn show(&self, keyed: &FeedMessage, url: &str) -> Result<bool, Failure> {
        let mut output = Output::new();
        let event = &keyed.json;
        let change = keyed.name().is_some() || event.kind == "flush";
        if self.json {
            output.line(serde_json::to_string(keyed).expect("an event has a JSON form"))?;
        } else if change {
            output.line(line_of(keyed, self.keys)?)?;
        } else {
            let detail = event.detail.as_deref().map(|detail| format!(": {detail}")).unwrap_or_default();
            let is_partial = event.kind == "live" && self.keys.scope() == Scope::Text;
            let others = if is_partial { "; keys that aren't text need --binary" } else { "" };
            note(&one_line(&format!("{} ({url}){detail}{others}", event.kind)));
        }
        output.flush()?;
        Ok(change)
    }
}

/// A change for people.
fn line_of(keyed: &FeedMessage, options: KeyOptions) -> Result<String, Failure> {
    let (event, key) = (&keyed.json, keyed.name().map(|name| options.printable(name)).unwrap_or_default());
    let version = event.version.map(|version| version.to_string()).unwrap_or_default();
    let mut line = format!("{}\t{key}\t{version}", printable(&event.kind));
    line.extend(keyed.collection.map(|kind| format!("\t{}", kind.name())));
    if let Some(value) = &event.value {
        let value = from_base64(value).map_err(|reason| Failure::Failed(format!("the value of {key} is {reason}")))?;
        line.push('\t');
        line.push_str(&value_for_people(&value));
    }
    Ok(line)
}

/// Whether waiting may help.
pub(super) fn may_pass(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. } | ClientError::NoAnswer { .. } | ClientError::FeedEnded { .. } => true,
        ClientError::Refused { problem, .. } => matches!(problem.status, 429 | 502..=504),
        _ => false,
    }
}
