//! `jumpgate members`: prints the members of a hash, list, set, sorted set or stream, page by page.

use clap::Args;
use jumpgate_client::client::{Client, ClientError};
use jumpgate_types::api::members::{Member, MemberJson, Order, score_text};
use jumpgate_types::api::{CollectionKind, Key};

use super::key_options::typed_key;
use super::other_spaces::{Sought, note_other_spaces};
use super::output::{Output, SURVIVORS, note, value_for_people};
use super::{Failure, KeyOptions, Target};

/// Members in one request.
pub(super) const PAGE_MEMBERS: u32 = 1000;

/// The arguments of `members`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each line is one member: a hash's field and its value, or a sorted set's member and its score, separated by a tab. A list comes
in its order, a sorted set by score. Control characters are escaped, and what isn't text appears as its size; --json is exact.
A stream is printed as JSON: its state, entries, groups, consumers and pending entries.

A member that stays while the command runs is printed once. If the collection is replaced or deleted meanwhile, the exit code is 1.

Examples:
  jumpgate members session:42
  jumpgate members queue:default --db 0 --limit 10      the first ten of a list in database 0
  jumpgate members ranking --json | jq -r .score")]
pub struct Members {
    /// The key
    #[arg(value_parser = typed_key)]
    pub key: Key,
    /// At most this many members
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// One JSON object a line: the value in base64, and a field or a score
    #[arg(long)]
    pub json: bool,
    /// Which keys it means.
    #[command(flatten)]
    pub keys: KeyOptions,
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

impl Members {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let key = self.keys.resolve(&self.key)?;
        let mut left = self.limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
        let client = self.target.client()?;
        let mut pages = client.members(&key, left.min(PAGE_MEMBERS as usize) as u32, Order::Score);
        let (mut output, mut is_first) = (Output::new(), true);
        while left > 0 {
            let page = pages.next().await;
            if is_first && page.as_ref().is_err_and(ClientError::is_not_found) {
                note_other_spaces(&client, self.keys.scope(), Sought::Key(key.name())).await;
            }
            let Some(page) = page.map_err(|error| self.explain(&key, error, is_first))? else { break };
            for member in page.members.iter().take(left) {
                output.line(self.line(member))?;
            }
            (left, is_first) = (left.saturating_sub(page.members.len()), false);
            output.flush()?;
        }
        if pages.is_degraded() {
            note(SURVIVORS);
        }
        Ok(())
    }

    fn line(&self, member: &Member) -> String {
        let json = |as_text| serde_json::to_string(&MemberJson::of(member, as_text)).expect("a member has a JSON form");
        match member {
            _ if self.json => json(false),
            Member::Stream(_) => value_for_people(json(true).as_bytes()),
            Member::Plain(value) => value_for_people(value),
            Member::Field(field, value) => format!("{}\t{}", value_for_people(field), value_for_people(value)),
            Member::Scored(value, score) => format!("{}\t{}", value_for_people(value), score_text(*score)),
        }
    }

    fn explain(&self, key: &Key, error: ClientError, is_first: bool) -> Failure {
        let name = self.keys.printable(key.name());
        if !is_first && has_gone(&error) {
            Failure::Failed(format!("{name} was replaced or deleted meanwhile; these are only its first members"))
        } else if error.is_wrong_type() {
            Failure::Failed(format!("{name} is a string; `jumpgate get` prints it"))
        } else {
            error.into()
        }
    }
}

/// Whether the key doesn't hold the collection of an earlier page or listing any more.
pub(super) fn has_gone(error: &ClientError) -> bool {
    error.is_not_found() || error.is_replaced() || error.is_wrong_type()
}

/// A type and a length for people.
pub(super) fn summary(kind: CollectionKind, length: u64) -> String {
    format!("{} of {length}", kind.name())
}

/// The failure of `get`, which has found a collection.
pub(super) async fn not_a_string(client: &Client, key: &Key, options: KeyOptions) -> Failure {
    let page = client.members(key, 1, Order::Any).next().await.ok().flatten();
    let what = page.map_or_else(|| "collection".to_owned(), |page| summary(page.kind, page.length));
    Failure::Failed(format!(
        "{} is a {what}, not a string; `jumpgate members` prints it",
        options.printable(key.name())
    ))
}
