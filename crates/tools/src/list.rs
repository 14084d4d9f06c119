//! `jumpgate list`: lists keys, page by page.

use std::io::{self, IsTerminal as _};

use clap::Args;
use indicatif::BinaryBytes;
use jumpgate_types::api::json::{Listed, from_base64};

use super::members::summary;
use super::other_spaces::{Sought, note_other_spaces};
use super::output::{Output, SURVIVORS, note, printable, value_for_people};
use super::{Failure, KeyOptions, Target};

/// Keys in one request.
const PAGE_ITEMS: u32 = 1000;
/// Keys in one request with values. A page of ordinary values stays small.
const PAGE_ITEMS_WITH_VALUES: u32 = 200;

/// The arguments of `list`.
#[derive(Debug, Args)]
#[command(after_help = "\
In a pipe each line is one key. On a terminal its size and content type come first, or a collection's type and length. Keys
are sorted by their bytes. For keys with line breaks use --json. Keys that aren't text are printed in the form that --binary
reads, and in the main key space they come last.

Examples:
  jumpgate list
  jumpgate list users/ | wc -l
  jumpgate list users/ --values --limit 10
  jumpgate list --db 0                           the keys of database 0
  jumpgate list --binary                         only the main key space's keys that aren't text
  jumpgate list --json                           one JSON object a line")]
pub struct List {
    /// Only keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// Also print the values after a tab: the text, the size if it isn't text or is too long, or a collection's type and length
    #[arg(long)]
    pub values: bool,
    /// At most this many keys
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// One JSON object a line: key, version, size, content type, a collection's type and length, and the value in base64
    /// with --values
    #[arg(long)]
    pub json: bool,
    /// Which keys it means.
    #[command(flatten)]
    pub keys: KeyOptions,
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

impl List {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let mut left = self.limit.unwrap_or(u64::MAX);
        let page_items = if self.values { PAGE_ITEMS_WITH_VALUES } else { PAGE_ITEMS };
        let page_items = u32::try_from(left).unwrap_or(u32::MAX).min(page_items);
        let prefix = self.keys.bytes(&self.prefix)?;
        let client = self.target.client()?;
        let mut output = Output::new();
        let (for_people, mut is_degraded) = (io::stdout().is_terminal(), false);
        for scope in self.keys.scopes() {
            let mut pages = client.pages_in(scope, &prefix, page_items, self.values);
            while left > 0 {
                let items = match pages.next_keyed().await {
                    Ok(Some(items)) => items,
                    Ok(None) => break,
                    Err(error) if self.keys.is_without_keys(scope, &error) => break,
                    Err(error) => return Err(error.into()),
                };
                for item in items.iter().take(usize::try_from(left).unwrap_or(usize::MAX)) {
                    output.line(self.line(item, for_people)?)?;
                    left -= 1;
                }
                // Print each page as it comes.
                output.flush()?;
                is_degraded |= pages.is_degraded();
            }
        }
        if is_degraded {
            note(SURVIVORS);
        } else if left == self.limit.unwrap_or(u64::MAX) {
            note_other_spaces(&client, self.keys.scope(), Sought::Prefix(&prefix)).await;
        }
        output.flush()
    }

    fn line(&self, keyed: &Listed, for_people: bool) -> Result<String, Failure> {
        if self.json {
            return Ok(serde_json::to_string(keyed).expect("a listing's item has a JSON form"));
        }
        let (item, name) = (&keyed.json, keyed.name());
        let collection = keyed.kind.map(|kind| summary(kind, keyed.length.unwrap_or(0)));
        let mut line = if for_people {
            let size = BinaryBytes(item.size).to_string();
            let content_type = collection.as_deref().or(item.content_type.as_deref()).unwrap_or("-");
            format!("{size:>11}  {:<24}  {}", printable(content_type), self.keys.printable(name))
        } else {
            self.keys.plain(name).into_owned()
        };
        if let Some(collection) = collection.filter(|_| self.values) {
            line.push_str(&format!("\t<{collection}>"));
        } else if self.values && item.value.is_none() {
            // A page has no room for a long string.
            line.push_str(&format!("\t<{} bytes>", item.size));
        } else if self.values {
            let value = from_base64(item.value.as_deref().unwrap_or_default())
                .map_err(|reason| Failure::Failed(format!("the value of {} is {reason}", self.keys.printable(name))))?;
            line.push('\t');
            line.push_str(&value_for_people(&value));
        }
        Ok(line)
    }
}
