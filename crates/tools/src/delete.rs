//! `jumpgate delete`: removes one key, or all keys with a prefix.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use jumpgate_client::client::{ChangeOptions, Client};
use jumpgate_types::api::{Change, Key, Match, Precondition, Scope};
use jumpgate_types::base::limits;

use super::key_options::typed_key;
use super::operation::ask;
use super::output::{Output, note};
use super::values::{version_match, write_old};
use super::{Failure, KeyOptions, Target};

/// The arguments of `delete`.
#[derive(Debug, Args)]
#[command(after_help = "\
The command ends when the value is gone from every in-sync copy. With --prefix it says how many keys there are and asks first.
Keys that get a new value meanwhile are kept. After a failure, run it again to delete the rest.

Examples:
  jumpgate delete greeting
  jumpgate delete lock --if-match 116204518401      only if that is still its version
  jumpgate delete job/17 --old > job                writes the deleted value to stdout
  jumpgate delete --prefix sessions/                every key that begins with sessions/
  jumpgate delete --prefix cache: --db 1            the same in database 1")]
pub struct Delete {
    /// The key
    #[arg(required_unless_present = "prefix", value_parser = typed_key)]
    pub key: Option<Key>,
    /// Only if the current value has this version
    #[arg(long, value_name = "VERSION", value_parser = version_match)]
    pub if_match: Option<Match>,
    /// Write the deleted value to stdout
    #[arg(long)]
    pub old: bool,
    /// Delete every key that begins with this
    #[arg(long, conflicts_with_all = ["key", "if_match", "old"], value_parser = NonEmptyStringValueParser::new())]
    pub prefix: Option<String>,
    /// Delete the keys with a prefix without asking
    #[arg(long, short, requires = "prefix")]
    pub yes: bool,
    /// Which keys it means.
    #[command(flatten)]
    pub keys: KeyOptions,
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

impl Delete {
    pub(super) async fn run(self) -> Result<(), Failure> {
        if self.yes && self.prefix.is_none() {
            return Err(Failure::Usage("--yes is for --prefix: one key is deleted without a question".to_owned()));
        }
        let client = self.target.client()?;
        let key = match (self.key, self.prefix) {
            (Some(key), _) => self.keys.resolve(&key)?,
            (None, Some(prefix)) => return delete_prefix(&client, self.keys, &prefix, self.yes).await,
            (None, None) => return Err(Failure::Usage("no key is given".to_owned())),
        };
        let failure = if self.if_match.is_some() { Failure::of_conditional } else { Failure::from };
        let precondition = Precondition { if_match: self.if_match, if_none_match: None };
        if self.old {
            let options = ChangeOptions { precondition, with_value: true, ..ChangeOptions::default() };
            let changed = client.change(&key, Change::Delete, &options).await.map_err(failure)?;
            return write_old(&key, changed);
        }
        client.delete(&key, &precondition).await.map_err(failure)?;
        let mut output = Output::new();
        output.line(format!("deleted {}", self.keys.printable(key.name())))?;
        output.flush()
    }
}

/// Deletes every key with `prefix`, page by page.
async fn delete_prefix(client: &Client, options: KeyOptions, prefix: &str, is_sure: bool) -> Result<(), Failure> {
    let prefix = options.bytes(prefix)?;
    if !is_sure {
        ask_about_prefix(client, options, &prefix).await?;
    }
    let (mut deleted, mut changed) = (0, 0);
    for scope in options.scopes() {
        let mut cursor = None;
        loop {
            let step = match client.delete_prefix_in(scope, &prefix, cursor.as_deref()).await {
                Ok(step) => step,
                Err(error) if options.is_without_keys(scope, &error) => break,
                Err(error) => {
                    note(&format!(
                        "{} were deleted before this failed; run it again to delete the rest",
                        keys(deleted)
                    ));
                    return Err(error.into());
                }
            };
            deleted += step.deleted;
            changed += step.changed;
            cursor = step.cursor;
            if cursor.is_none() {
                break;
            }
        }
    }
    let kept = if changed > 0 { format!(", kept {} with new values", keys(changed)) } else { String::new() };
    let mut output = Output::new();
    output.line(format!("deleted {}{kept}", keys(deleted)))?;
    output.flush()
}

async fn ask_about_prefix(client: &Client, options: KeyOptions, prefix: &[u8]) -> Result<(), Failure> {
    let (mut count, mut has_more) = (0, false);
    for scope in options.scopes() {
        let mut pages = client.pages_in(scope, prefix, limits::PAGE_ITEMS_MAX as u32, false);
        match pages.next().await {
            Ok(items) => count += items.map_or(0, |items| items.len() as u64),
            Err(error) if options.is_without_keys(scope, &error) => continue,
            Err(error) => return Err(error.into()),
        }
        has_more |= pages.has_more();
    }
    let more = if has_more { "more than " } else { "" };
    let scope = options.scope();
    let place = if scope == Scope::Text { String::new() } else { format!(" in {scope}") };
    note(&format!("{more}{} will be deleted: those{place} that begin with {}", keys(count), options.printable(prefix)));
    ask()
}

fn keys(count: u64) -> String {
    if count == 1 { "1 key".to_owned() } else { format!("{count} keys") }
}
