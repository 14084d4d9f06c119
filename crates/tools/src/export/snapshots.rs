//! Exports the snapshots of a backup in the order of their keys, so each database is of one moment.
//!
//! ```text
//! for each partition:  snapshot ─▶ spool ─▶ strings and pages of members ─▶ sorter
//! then:                sorter ─▶ text keys ─▶ the chunks of their files, from a listing ─▶ all other keys
//! ```
//!
//! A file's chunks may be in a partition that was read before the file was uploaded. They never change, so they are listed afterwards.

use std::io;

use bincode::{Decode, Encode};
use jumpgate_backup::snapshot::{Contents, Entry};
use jumpgate_client::client::{Client, ClientError};
use jumpgate_types::api::json::Listed;
use jumpgate_types::api::members::{Member, take_page};
use jumpgate_types::api::{CollectionKind, ContentType, Item, Key, RESERVED, Scope};
use jumpgate_types::base::{Blob, Feature, Level, Version};

use super::collections::Chunk;
use super::sorter::{Sorted, Sorter};
use super::{Export, Exporter};
use crate::Failure;
use crate::atomic_file::unnamed_file;
use crate::backup::spool::Spool;
use crate::failure::is_unknown_scope;
use crate::key_options::space_name;
use crate::members::PAGE_MEMBERS;
use crate::sink::{Sink, cannot_write};

/// The spool gives room back each time the sorter has grown by this much.
const FREED_BYTES: u64 = 1 << 20;

/// Where an export gets its keys.
pub(super) enum Source {
    Snapshots(Spool),
    /// There can be no snapshots, for this reason.
    Listings(String),
}

/// What becomes one line.
#[derive(Encode, Decode)]
struct Line {
    contents: LineContents,
    ttl_ms: Option<u64>,
    read_at_ms: u64,
}

#[derive(Encode, Decode)]
enum LineContents {
    /// Its value comes beside the line.
    String(Option<ContentType>),
    Members {
        kind: CollectionKind,
        offset: u64,
        more: bool,
        members: Vec<Member>,
        deadlines: Vec<Option<u64>>,
    },
}

impl Source {
    /// Snapshots, unless the cluster or this machine rules them out.
    pub(super) async fn choose(export: &Export, client: &Client, sink: &Sink) -> Result<Self, Failure> {
        const TOO_OLD: &str = "the cluster is below level 4";
        let listings = |reason: &str| Ok(Self::Listings(reason.to_owned()));
        let folder = sink.folder().unwrap_or_else(std::env::temp_dir);
        if export.standalone {
            return Spool::new(folder).map(Self::Snapshots);
        }
        let limits = match client.write_limits().await {
            Err(error) if is_unknown_scope(&error) => return listings(TOO_OLD),
            limits => limits?,
        };
        let (is_limited, prefix) =
            (limits.databases.is_some() || !limits.prefixes().is_empty(), export.prefix.as_bytes());
        // Unlike the status, a listing waits for the end of an election.
        let mut pages = client.pages_in(export.db.map_or(Scope::Text, Scope::Database), prefix, 1, false);
        pages.next_keyed().await?;
        if pages.is_degraded() {
            return listings("the cluster has no quorum");
        }
        if !Level(client.status().await?.level).has(Feature::Backups) {
            return listings(TOO_OLD);
        }
        // The listing has shown that the token may read these keys, so a refusal means that the gateway lacks the route.
        if is_limited
            && let Err(ClientError::Refused { problem, .. }) = client.backup_excerpt(0, export.db, prefix).await
            && matches!(problem.status, 403 | 404)
        {
            return listings("this token reaches only some keys, and the gateway is older than release 0.8.0");
        }
        match Spool::new(folder.clone()) {
            Ok(spool) if is_limited => Ok(Self::Snapshots(spool.for_limited_token())),
            Ok(spool) => Ok(Self::Snapshots(spool)),
            Err(_) => listings(&format!("TMPDIR, which is {}, takes no file", folder.display())),
        }
    }
}

impl Exporter {
    pub(super) async fn write_snapshots(&mut self, export: &Export, spool: Spool) -> Result<(), Failure> {
        let folder = spool.folder().to_owned();
        let unreadable = |error| Failure::Failed(format!("cannot read a file in {}: {error}", folder.display()));
        let mut sorted = self.sort(export, spool).await?;
        self.show_progress();
        let mut next = sorted.next_record().map_err(unreadable)?;
        while let Some((key, line, value)) = next.take_if(|(key, ..)| key.is_text()) {
            self.write_sorted(key, line, value)?;
            next = sorted.next_record().map_err(unreadable)?;
        }
        if self.follows_files {
            self.write_listing(Scope::Text, RESERVED).await?;
        }
        while let Some((key, line, value)) = next {
            self.write_sorted(key, line, value)?;
            next = sorted.next_record().map_err(unreadable)?;
        }
        Ok(())
    }

    async fn sort(&mut self, export: &Export, spool: Spool) -> Result<Sorted<Line>, Failure> {
        let cannot = |error| cannot_write(spool.folder(), &error);
        let mut sorter = Sorter::new(unnamed_file(spool.folder()).map_err(cannot)?);
        let mut take = |entry| {
            let before = sorter.bytes();
            add(&mut sorter, entry, &mut self.lost).map_err(cannot)?;
            if sorter.bytes() / FREED_BYTES > before / FREED_BYTES {
                spool.free_read_part();
            }
            Ok(())
        };
        spool.read_keys(&self.client, &export.spaces(), export.prefix.as_bytes(), &mut take).await?;
        sorter.finish().map_err(cannot)
    }

    fn write_sorted(
        &mut self,
        key: Key,
        Line { contents, ttl_ms, read_at_ms }: Line,
        value: Vec<u8>,
    ) -> Result<(), Failure> {
        match contents {
            LineContents::String(content_type) => {
                let (scope, value_bytes, value) = (Scope::of(&key), value.len() as u64, Some(Blob::from(value)));
                let item =
                    Item { key, version: Version::ZERO, value_bytes, content_type, expires_in_ms: ttl_ms, value };
                let listed = Listed::of(&item);
                drop(item);
                if self.is_wanted(scope, &listed) {
                    self.write_string(scope, &listed, read_at_ms)?;
                }
            }
            LineContents::Members { kind, offset, more, members, deadlines } => {
                self.keys += u64::from(!more);
                let (members, deadlines) = (&members[..], &deadlines[..]);
                self.write_line(
                    &key,
                    &Chunk { kind, offset, more, members, deadlines, expires_in_ms: ttl_ms, read_at_ms },
                )?;
            }
        }
        // The message costs more than a short line.
        if self.keys.is_multiple_of(1000) { self.on_progress(false) } else { Ok(()) }
    }
}

/// Adds the lines of a key to `sorter`, or a message about it to `lost`.
fn add(sorter: &mut Sorter<Line>, entry: Entry, lost: &mut Vec<String>) -> io::Result<()> {
    let Entry { key, contents, ttl_ms, read_at_ms } = entry;
    let mut add_line = |contents, value: &[u8]| sorter.add(&key, &Line { contents, ttl_ms, read_at_ms }, value);
    match contents {
        _ if ttl_ms == Some(0) => {}
        Contents::String(value, content_type) => add_line(LineContents::String(content_type), &value)?,
        Contents::LongString(long) => add_line(LineContents::String(None), &long.part(0..long.len()))?,
        Contents::Collection(collection) => {
            let (kind, mut left, mut offset) = (collection.kind(), collection.members().peekable(), 0);
            while left.peek().is_some() {
                let members = take_page(&mut left, PAGE_MEMBERS as usize);
                let (count, deadlines) = (members.len() as u64, collection.deadlines_of(&members));
                add_line(LineContents::Members { kind, offset, more: left.peek().is_some(), members, deadlines }, &[])?;
                offset += count;
            }
        }
        Contents::Lost(why) => lost.push(format!("{key} in {}: {why}", space_name(key.space()))),
    }
    Ok(())
}
