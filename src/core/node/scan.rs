//! The first keys of several partitions, in order.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use super::message::{PartitionSet, Scan, Scanned};
use crate::api::{Item, Key};
use crate::base::{Instant, PartitionId, limits};
use crate::replica::Replica;
use crate::store::Stored;

/// The bytes of keys and values that one shard may add to a page with `parts` parts. This is twice its share: the page
/// ends at the first part with more keys, and the others are about half used then.
pub(super) const fn part_bytes_max(parts: usize) -> usize {
    limits::PAGE_BYTES_MAX * 2 / if parts > 2 { parts } else { 2 }
}

/// How many replicas are searched at the same time for their first key. A processor can wait for about this many memory
/// reads at once.
const SEARCHED_AT_ONCE: usize = 16;

/// The first committed keys of `replicas`.
pub(super) fn first_keys<'a>(now: Instant, scan: &'a Scan, bytes_max: usize, replicas: &[&'a Replica]) -> Scanned {
    merge(now, (scan, bytes_max), committed(now, scan, replicas))
}

/// The first keys of `replicas`, uncommitted writes included.
pub(super) fn first_keys_degraded<'a>(
    now: Instant,
    scan: &'a Scan,
    bytes_max: usize,
    replicas: &[&'a Replica],
) -> Scanned {
    let uncommitted: Vec<BTreeMap<Key, Option<Stored>>> =
        replicas.iter().map(|replica| replica.uncommitted_records(now)).collect();
    let rows = committed(now, scan, replicas).zip(&uncommitted);
    merge(
        now,
        (scan, bytes_max),
        rows.map(|((partition, committed), above)| (partition, overlaid(committed, above, scan))),
    )
}

/// The committed records of each replica that match the scan.
fn committed<'a>(
    now: Instant,
    scan: &'a Scan,
    replicas: &[&'a Replica],
) -> impl Iterator<Item = (PartitionId, impl Iterator<Item = &'a Stored> + 'a)> {
    replicas.chunks(SEARCHED_AT_ONCE).flat_map(move |some| {
        let scans = Replica::scans(some, now, &scan.prefix, scan.after.as_ref());
        some.iter().map(|replica| replica.partition()).zip(scans)
    })
}

/// Committed records with uncommitted changes on top; deleted keys are left out.
fn overlaid<'a>(
    committed: impl Iterator<Item = &'a Stored> + 'a,
    overlay: &'a BTreeMap<Key, Option<Stored>>,
    scan: &'a Scan,
) -> impl Iterator<Item = &'a Stored> + 'a {
    let is_asked_for = |key: &Key| key.as_bytes().starts_with(&scan.prefix) && Some(key) > scan.after.as_ref();
    let mut below = committed.filter(|stored| !overlay.contains_key(stored.key_bytes())).peekable();
    let above = overlay.iter().filter(move |(key, _)| is_asked_for(key));
    let mut above = above.filter_map(|(_, stored)| stored.as_ref()).peekable();
    std::iter::from_fn(move || match (below.peek(), above.peek()) {
        (Some(lower), Some(upper)) if lower > upper => above.next(),
        (None, Some(_)) => above.next(),
        _ => below.next(),
    })
}

/// Merges `partitions` into one part with at most `scan.limit` keys and `bytes_max` bytes, but at least one key.
///
/// Each table is in key order, so a heap of the partitions' next keys gives the next key of all. The cost depends on
/// the number of partitions and keys on the page, not on the size of the store.
fn merge<'a, K>(
    now: Instant,
    (scan, bytes_max): (&Scan, usize),
    partitions: impl Iterator<Item = (PartitionId, K)>,
) -> Scanned
where
    K: Iterator<Item = &'a Stored>,
{
    let mut covered = PartitionSet::default();
    let mut rows = Vec::new();
    let mut heads = Vec::new();
    for (partition, mut keys) in partitions {
        covered.insert(partition);
        if let Some(stored) = keys.next() {
            heads.push(Reverse((stored.key_bytes(), rows.len())));
            rows.push((stored, keys));
        }
    }
    let mut heads = BinaryHeap::from(heads);
    let mut items = Vec::new();
    let mut bytes = 0;
    while let Some(Reverse((_, row))) = heads.pop() {
        let (stored, keys) = &mut rows[row];
        let value_bytes = if scan.values { stored.value().len() } else { 0 };
        let content_type = stored.content_type();
        let header_bytes = content_type.as_ref().map_or(0, |kind| kind.as_stored().len() - kind.as_str().len());
        bytes += Item::BYTES + stored.key_bytes().len() + header_bytes + value_bytes;
        if items.len() >= scan.limit as usize || (bytes > bytes_max && !items.is_empty()) {
            return Scanned { covered, items, more: true };
        }
        let item = Item {
            key: stored.key(),
            version: stored.version(),
            value_bytes: stored.value().len() as u64,
            content_type,
            expires_in_ms: stored.expires_at().map(|at| at.since(now).as_millis() as u64),
            value: scan.values.then(|| stored.to_blob()),
        };
        items.push(item);
        if let Some(next) = keys.next() {
            *stored = next;
            heads.push(Reverse((next.key_bytes(), row)));
        }
    }
    Scanned { covered, items, more: false }
}
