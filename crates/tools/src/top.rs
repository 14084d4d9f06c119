//! `jumpgate top`: shows a key space's largest keys, its memory by prefix, and its busiest keys.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use clap::Args;
use comfy_table::{CellAlignment, Table, presets};
use indicatif::{BinaryBytes, ProgressBar};
use jumpgate_client::client::{Client, ClientError};
use jumpgate_types::api::key_usage::{BusiestKeys, KeyUsage};
use jumpgate_types::api::{Database, FullStatus, Scope};
use serde::Serialize;

use super::key_options::space_name;
use super::members::summary;
use super::output::{Output, note, one_line, printable};
use super::target::duration;
use super::{Failure, KeyOptions, Target};

/// The arguments of `top`.
#[derive(Debug, Args)]
#[command(after_help = "\
Without --db it shows the database that has the most memory, or the main key space if that has more.

It measures all keys, 2,000 in each request, and nothing runs between the requests. Sizes are those of one copy, as in
`jumpgate status`. A prefix ends with one of : / - _ . | and a key counts for each of its prefixes. Then all nodes count the keys
that their Redis clients' commands name; a script counts for the keys that it declares.

Examples:
  jumpgate top
  jumpgate top --db 0 --for 10s
  jumpgate top --db 1 session: --limit 30        only keys with this prefix
  jumpgate top --json | jq .largest[0]")]
pub struct Top {
    /// Only keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// The rows of each table
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=100))]
    limit: u8,
    /// How long to count commands, up to 30s
    #[arg(long = "for", value_name = "TIME", default_value = "2s", value_parser = duration)]
    time: Duration,
    /// Show the main key space
    #[arg(long, conflicts_with = "db")]
    main: bool,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    keys: KeyOptions,
    #[command(flatten)]
    target: Target,
}

#[derive(Serialize)]
struct Report {
    /// `None` for the main key space.
    db: Option<u8>,
    #[serde(flatten)]
    usage: KeyUsage,
    busiest: BusiestKeys,
}

impl Top {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let client = self.target.client()?;
        let prefix = self.keys.bytes(&self.prefix)?;
        let scope = match self.keys.scope() {
            Scope::Text if !self.main => largest_scope(&client.full_status().await?),
            chosen => chosen,
        };
        let mut usage = measure(&client, scope, &prefix).await?;
        if scope == Scope::Text {
            match measure(&client, Scope::Binary, &prefix).await {
                Ok(binary) => usage.add(binary),
                Err(error) if self.keys.is_without_keys(Scope::Binary, &error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        // An attempt gets half of a client's time.
        let patient = client.with_timeout(self.target.timeout + 2 * self.time);
        let mut busiest = patient.busiest_keys(scope, &prefix, self.time).await?;
        usage.prefixes = usage.distinct_prefixes();
        usage.prefixes.truncate(self.limit.into());
        usage.largest.truncate(self.limit.into());
        busiest.keys.truncate(self.limit.into());
        if !busiest.without.is_empty() {
            note(&one_line(&format!("the clients of {} aren't counted", busiest.without.join(", "))));
        }
        let report = Report { db: scope.space().database().map(Database::number), usage, busiest };
        let mut output = Output::new();
        output.line(if self.json {
            serde_json::to_string(&report).expect("a report has a JSON form")
        } else {
            report.for_people(scope)
        })?;
        output.flush()
    }
}

/// The key space with the most memory. The main one has what the databases leave of the nodes' data.
fn largest_scope(full: &FullStatus) -> Scope {
    let all_copies: u64 = full.status.nodes.iter().filter_map(|node| node.memory_bytes).sum();
    let in_databases: u64 = full.databases.iter().map(|database| database.bytes).sum();
    let main_bytes = (all_copies / u64::from(full.status.replicas.max(1))).saturating_sub(in_databases);
    let largest = full.databases.iter().max_by_key(|database| database.bytes);
    let database = largest.filter(|largest| largest.bytes >= main_bytes).and_then(|largest| Database::new(largest.db));
    database.map_or(Scope::Text, Scope::Database)
}

async fn measure(client: &Client, scope: Scope, prefix: &[u8]) -> Result<KeyUsage, ClientError> {
    let bar = ProgressBar::new_spinner();
    let mut usage = client.key_usage(scope, prefix, None).await?;
    while let Some(cursor) = usage.cursor.take() {
        bar.set_message(format!("{} keys, {}", usage.keys, BinaryBytes(usage.bytes)));
        usage.add(client.key_usage(scope, prefix, Some(&cursor)).await?);
    }
    bar.finish_and_clear();
    Ok(usage)
}

impl Report {
    fn for_people(&self, scope: Scope) -> String {
        let Self { usage, busiest, .. } = self;
        let size = |bytes: u64| BinaryBytes(bytes).to_string();
        let share = |bytes: u64| format!("{} %", bytes * 100 / usage.bytes.max(1));
        let largest = usage.largest.iter().map(|key| {
            let kind = match (key.kind, key.length) {
                (Some(kind), length) => summary(kind, length.unwrap_or(0)),
                (None, Some(_)) => "file".to_owned(),
                (None, None) => "string".to_owned(),
            };
            vec![size(key.bytes), share(key.bytes), kind, key.key.clone()]
        });
        let prefixes = usage.prefixes.iter().map(|prefix| {
            vec![size(prefix.bytes), share(prefix.bytes), prefix.keys.to_string(), format!("{}*", prefix.prefix)]
        });
        let rate = |commands: u64| format!("{:.1}", commands as f64 / busiest.seconds.max(0.001));
        let busy = busiest.keys.iter().map(|key| vec![rate(key.commands), key.key.clone()]);
        let space = space_name(scope.space());
        let mut parts = vec![format!("{space}: {} keys, {}", usage.keys, size(usage.bytes))];
        parts.extend(table(&["SIZE", "SHARE", "TYPE", "LARGEST KEYS"], largest));
        parts.extend(table(&["SIZE", "SHARE", "KEYS", "PREFIXES"], prefixes));
        parts.push(
            table(&["COMMANDS/S", "BUSIEST KEYS"], busy)
                .unwrap_or_else(|| format!("no Redis command has named a key for {} s", busiest.seconds)),
        );
        parts.join("\n\n")
    }
}

/// `None` without rows. Names are in the last column.
fn table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Option<String> {
    let mut table = Table::new();
    table.load_style(if io::stdout().is_terminal() { presets::UTF8_FULL_CONDENSED } else { presets::NOTHING });
    table.set_header(header);
    for row in rows {
        table.add_row(row.iter().map(|cell| printable(cell).into_owned()));
    }
    table.column_iter_mut().take(header.len() - 1).for_each(|column| column.set_cell_alignment(CellAlignment::Right));
    let lines: Vec<String> = table.lines().map(|line| line.trim_end().to_owned()).collect();
    (!table.is_empty()).then(|| lines.join("\n"))
}
