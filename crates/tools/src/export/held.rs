//! Adds *held* jobs to listings: those that a blocking command had popped, but that its worker hadn't acknowledged when the
//! export of the key space began. The export has them at the ends of their lists, as if they had been put back.

use std::collections::BTreeMap;

use jumpgate_types::api::held::HeldJson;
use jumpgate_types::api::json::from_base64;
use jumpgate_types::api::members::Member;
use jumpgate_types::api::{CollectionKind, Database, Key, KeySpace};

use super::collections::Chunk;
use super::{Exporter, is_unknown_scope, unix_ms};
use crate::Failure;

/// The held jobs of one list, in the list's order.
#[derive(Default)]
pub(super) struct HeldListJobs {
    left: Vec<Member>,
    right: Vec<Member>,
    expires_at_ms: Option<u64>,
    /// The type under which the export has their key: `Some(None)` for a string.
    pub(super) exported_as: Option<Option<CollectionKind>>,
}

/// Sorts the jobs of `space` by their lists.
fn by_list(mut items: Vec<HeldJson>, space: KeySpace) -> BTreeMap<Key, HeldListJobs> {
    items.sort_by_key(|item| item.popped_at_us);
    let mut lists: BTreeMap<Key, HeldListJobs> = BTreeMap::new();
    for item in items.into_iter().filter(|item| item.db == space.database().map(Database::number)) {
        let Some(key) = from_base64(&item.key_base64).ok().and_then(|name| Key::in_space(space, &name).ok()) else {
            continue;
        };
        let held = lists.entry(key).or_default();
        let jobs = item.values.iter().filter_map(|value| from_base64(value).ok()).map(|job| Member::Plain(job.into()));
        if item.left { &mut held.left } else { &mut held.right }.extend(jobs);
        held.expires_at_ms = item.expires_at_ms;
    }
    lists.values_mut().for_each(|held| held.right.reverse());
    lists
}

impl Exporter {
    /// Reads the held jobs of `space`, which is exported next.
    pub(super) async fn read_held(&mut self, space: KeySpace, prefix: &[u8]) -> Result<(), Failure> {
        let items = match self.client.held_jobs_in(space, prefix).await {
            Ok(held) => {
                self.is_degraded |= held.is_degraded;
                held.items
            }
            Err(error) if is_unknown_scope(&error) => self.read_all_held(space, prefix).await?,
            Err(error) => return Err(error.into()),
        };
        self.held = by_list(items, space);
        Ok(())
    }

    /// Writes members of a collection. A list's held jobs get a line each, before its first members and after its last.
    pub(super) fn write_chunk(&mut self, key: &Key, chunk: &Chunk<'_>) -> Result<(), Failure> {
        let Some(held) = self.held.get_mut(key) else { return self.write_line(key, chunk) };
        let is_void = chunk.offset == 0 && chunk.members.is_empty() && !chunk.more;
        held.exported_as = (!is_void).then_some(Some(chunk.kind));
        if is_void || chunk.kind != CollectionKind::List {
            return self.write_line(key, chunk);
        }
        let offset = if chunk.offset == 0 { 0 } else { chunk.offset + held.left.len() as u64 };
        let left = if chunk.offset == 0 { held.left.clone() } else { Vec::new() };
        let right = if chunk.more { Vec::new() } else { held.right.clone() };
        let parts = left.chunks(1).chain([chunk.members]).chain(right.chunks(1));
        self.write_parts(key, parts.collect(), Chunk { offset, ..*chunk })
    }

    /// Writes the lists of which only held jobs are left. Also notes the keys that have another type by now, whose held
    /// jobs are missing from the export.
    pub(super) fn write_held_lists(&mut self) -> Result<(), Failure> {
        for (key, HeldListJobs { left, right, expires_at_ms, exported_as }) in std::mem::take(&mut self.held) {
            let (kind, read_at_ms) = (CollectionKind::List, unix_ms());
            if exported_as.is_none() {
                let expires_in_ms = expires_at_ms.map(|at| at.saturating_sub(read_at_ms));
                let chunk =
                    Chunk { kind, offset: 0, more: false, members: &[], deadlines: &[], expires_in_ms, read_at_ms };
                self.write_parts(&key, left.chunks(1).chain(right.chunks(1)).collect(), chunk)?;
                self.keys += 1;
            } else if exported_as != Some(Some(kind)) {
                self.lost.push(format!("{key} is no list any more, so the jobs that are held for it are missing"));
            }
        }
        Ok(())
    }

    /// Writes a line for each part, in place of `chunk`.
    fn write_parts(&mut self, key: &Key, parts: Vec<&[Member]>, chunk: Chunk<'_>) -> Result<(), Failure> {
        let mut offset = chunk.offset;
        for (members, nth) in parts.iter().zip(1..) {
            self.write_line(key, &Chunk { offset, members, more: chunk.more || nth < parts.len(), ..chunk })?;
            offset += members.len() as u64;
        }
        Ok(())
    }
}
