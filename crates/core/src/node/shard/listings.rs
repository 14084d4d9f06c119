//! Listings: each page of keys is collected from all shards of all nodes.
//!
//! Each shard covers the partitions that it leads. Partitions that no shard covers, for example while their primary
//! changes, are asked for again. The page is complete when all partitions are covered, so it never lacks keys silently.
//!
//! A page with values takes two rounds. The first round finds the keys and the sizes of their values, which shows what
//! fits on the page. The second round fetches those values. In a single round every shard would have to send at least one
//! value, however large, and the page would have room for only a few of them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use jumpgate_types::api::cause::Cause;
use jumpgate_types::api::{
    Database, Error, Item, Key, KeySpace, Operation, Page, Request, Response, collection_length,
};
use jumpgate_types::base::rule::{Rule, requires};
use jumpgate_types::base::{Instant, PartitionId, RequestId, SlotSet, Version, limits};

use super::context::Context;
use super::degraded::SURVIVORS_AWAITED_FOR;
use super::in_flight::Origin;
use super::outbox::Outbox;
use super::replicas::Replicas;
use crate::node::message::{NodeMessage, PartitionSet, Scan, Scanned};
use crate::placement::KeyPlaces;
use crate::replica::Replica;
use crate::store::Stored;

/// How long a listing waits for missing partitions before it asks again.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(50);

/// The pages that a shard is collecting for its clients, by the id of their current round.
#[derive(Debug, Default)]
pub(super) struct Listings {
    gathers: BTreeMap<RequestId, Gather>,
}

impl Listings {
    pub(super) fn len(&self) -> usize {
        self.gathers.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.gathers.is_empty()
    }

    /// Drops the answers so far, because they came from another cluster.
    pub(super) fn start_over(&mut self) {
        self.gathers.values_mut().for_each(Gather::forget);
    }

    /// Begins to collect the page that a client's `request` asks for.
    pub(super) fn begin(
        &mut self,
        now: Instant,
        id: RequestId,
        request: Request,
        deadline: Instant,
        context: &Context,
        outbox: &mut Outbox,
    ) {
        let Operation::List { prefix, after, limit, values } = request.operation else { return };
        // The wanted partitions are set when the round begins, because their number comes from the cluster, which may
        // not be known yet.
        let wanted = PartitionSet::default();
        let scan = Scan { id, prefix, after, limit, values, wanted, degraded: false };
        self.gathers.insert(id, Gather::new(scan, deadline));
        self.begin_rounds(now, context, outbox);
    }

    /// Begins waiting rounds in order, as long as all begun rounds together bring at most `limits::PAGES_BYTES_MAX` bytes. If no round
    /// is under way, the first one begins whatever its size.
    fn begin_rounds(&mut self, now: Instant, context: &Context, outbox: &mut Outbox) {
        let begun = self.gathers.values().filter(|gather| gather.is_begun);
        let mut bytes: usize = begun.map(Gather::bytes).sum();
        let waiting = self.gathers.iter().filter(|(_, gather)| !gather.is_begun);
        let waiting: Vec<RequestId> = waiting.map(|(id, _)| *id).collect();
        for id in waiting {
            let Some(gather) = self.gathers.get_mut(&id) else { continue };
            let more = bytes.saturating_add(gather.bytes());
            if bytes > 0 && more > limits::PAGES_BYTES_MAX {
                return;
            }
            bytes = more;
            gather.is_begun = true;
            self.ask_for_parts(now, id, context, outbox);
        }
    }

    /// Asks for the missing partitions.
    fn ask_for_parts(&mut self, now: Instant, id: RequestId, context: &Context, outbox: &mut Outbox) {
        let is_degraded = context.view.is_degraded(now);
        let Some(gather) = self.gathers.get_mut(&id) else { return };
        gather.ask_again_at = now + ASK_AGAIN_AFTER;
        let Some(settings) = context.view.settings else {
            if let Some(error) = context.view.refusal_if_left_out() {
                self.fail(id, error, outbox);
            }
            return;
        };
        // A node of an older release could not decode the key.
        if gather.scan.after.as_ref().is_some_and(|after| after.level() > context.view.level) {
            return self.fail(id, Cause::AboveLevel.error(), outbox);
        }
        let only = gather.database().and_then(|database| context.view.partition_of(&database.prefix()));
        let lost = || {
            (0..).zip(context.view.table.iter()).filter(|(_, record)| record.is_lost()).map(|(nth, _)| PartitionId(nth))
        };
        let skips_lost = gather.skips_lost();
        if gather.scan.wanted.is_empty() {
            match only {
                Some(partition) => gather.scan.wanted.insert(partition),
                None => gather.scan.wanted = PartitionSet::first(settings.partitions),
            }
            if skips_lost && lost().count() < gather.scan.wanted.count() {
                let mut skipped = PartitionSet::default();
                lost().for_each(|partition| skipped.insert(partition));
                gather.scan.wanted.remove_all(&skipped);
            }
        }
        let lost = match only {
            Some(_) => only.filter(|partition| context.view.table[partition.index()].is_lost()),
            None => lost().find(|partition| !skips_lost || gather.scan.wanted.contains(*partition)),
        };
        if let Some(lost) = lost {
            return self.fail(id, context.no_copy(lost), outbox);
        }
        gather.begin_round(now, is_degraded, SURVIVORS_AWAITED_FOR);
        // Without a quorum, a node that was declared dead may be alive and have a copy.
        let asked = if is_degraded { SlotSet::first(context.options.slots) } else { context.view.up };
        let alone = gather.alone();
        if alone.is_empty() {
            let message = NodeMessage::Scan(gather.scan.clone());
            return outbox.broadcast(&context.view, asked, message);
        }
        for (partition, scan) in alone {
            if is_degraded {
                outbox.broadcast(&context.view, asked, NodeMessage::Scan(scan));
            } else if let Some(primary) = context.view.primary(partition) {
                outbox.send_to_every_shard(primary, NodeMessage::Scan(scan));
            }
        }
    }

    /// Takes the answer of one shard. Once all partitions are covered, sends the page or asks for its values.
    pub(super) fn on_part(
        &mut self,
        now: Instant,
        id: RequestId,
        part: Scanned,
        context: &Context,
        outbox: &mut Outbox,
    ) {
        if !self.gathers.get_mut(&id).is_some_and(|gather| gather.handle_part(part)) {
            return;
        }
        let Some(keys) = context.view.keys.clone() else { return };
        let Some(gather) = self.gathers.remove(&id) else { return };
        let client = gather.client();
        let next = outbox.new_id();
        match gather.finish(&keys, next) {
            Finished::Page(page) => outbox.reply(Origin::Client(client), Ok(Response::Page(page))),
            Finished::Again(gather) => drop(self.gathers.insert(next, gather)),
        }
        self.begin_rounds(now, context, outbox);
    }

    fn fail(&mut self, id: RequestId, error: Error, outbox: &mut Outbox) {
        if let Some(gather) = self.gathers.remove(&id) {
            outbox.reply(Origin::Client(gather.client()), Err(error));
        }
    }

    /// Ends overdue listings, and asks again for the missing parts of others.
    pub(super) fn sweep(&mut self, now: Instant, context: &Context, outbox: &mut Outbox) {
        let gathers: Vec<RequestId> = self.gathers.keys().copied().collect();
        for id in gathers {
            let Some(gather) = self.gathers.get(&id) else { continue };
            if now >= gather.deadline {
                let error = match gather.is_begun {
                    true => Error::DeadlineBefore("not every partition answered in time".to_owned()),
                    false => Error::Busy("too many listings are under way".to_owned()),
                };
                self.fail(id, error, outbox);
            } else if now >= gather.gives_up_at {
                let error = context.no_survivor(gather.scan.wanted.lowest().unwrap_or_default());
                self.fail(id, error, outbox);
            } else if gather.is_begun && now >= gather.ask_again_at {
                self.ask_for_parts(now, id, context, outbox);
            }
        }
        self.begin_rounds(now, context, outbox);
    }
}

/// This shard's part of a listing: the first keys of the wanted partitions whose reads it may answer.
pub(super) fn shard_part(now: Instant, scan: &Scan, context: &Context, replicas: &Replicas) -> Scanned {
    let mine = scan.wanted.iter().filter_map(|partition| replicas.of(partition)).filter(|replica| {
        let partition = replica.partition();
        // A stale replica may not know yet that it has left the in-sync set, so the view is asked, too.
        let may_answer = match scan.degraded {
            true => replica.holds_all() && context.view.readable(partition).contains(context.view.me.slot),
            false => now < context.serves_until(replica),
        };
        // Values of damaged records aren't returned.
        let is_sound = !scan.values || replica.rotten() == 0;
        may_answer && is_sound
    });
    let mine: Vec<&Replica> = mine.collect();
    let parts = (usize::from(context.options.shards) * context.view.up.len()).min(scan.wanted.count());
    let bytes_max = part_bytes_max(parts);
    match scan.degraded {
        true => first_keys_degraded(now, scan, bytes_max, &mine),
        false => first_keys(now, scan, bytes_max, &mine),
    }
}

// ---- a page ---------------------------------------------------------------------------------------------------------

/// If the page's keys lie in up to this many partitions, the second round asks each partition by itself. With more
/// partitions the values are small, and the round asks all shards alike.
const ASKED_ALONE_MAX: usize = 256;
/// The second round asks each shard for this many extra keys, in case new keys were written since the first round. If
/// even more were written, the page ends earlier.
const SPARE_KEYS: usize = 16;
/// The expected size of a key.
const KEY_BYTES_EXPECTED: usize = 32;

/// A page that is being collected.
#[derive(Debug)]
struct Gather {
    client: RequestId,
    /// What this round asks for.
    scan: Scan,
    deadline: Instant,
    ask_again_at: Instant,
    /// Without a quorum: when to give up on partitions that no surviving copy covers.
    gives_up_at: Instant,
    /// Whether some part was asked for without a quorum.
    degraded: bool,
    /// Whether this round has begun. Before that, it waits until other pages leave room for its bytes.
    is_begun: bool,
    limit: u32,
    values: bool,
    chosen: Option<Chosen>,
    items: Vec<Item>,
    /// The partitions of each shard that has answered.
    parts: Vec<PartitionSet>,
    /// The lowest last key among the parts that had more keys. Keys after it may be missing, so the page ends there.
    cut: Option<Key>,
}

/// The keys whose values are fetched in the second round.
#[derive(Debug)]
struct Chosen {
    /// The keys of each partition, in order, as found in the first round.
    keys: BTreeMap<PartitionId, Vec<(Key, Version)>>,
    last: Key,
    has_more: bool,
    /// The size of these keys with their values.
    bytes: usize,
}

impl Chosen {
    /// The number of keys in these partitions.
    fn count_in(&self, partitions: &PartitionSet) -> usize {
        self.keys.iter().filter(|(partition, _)| partitions.contains(**partition)).map(|(_, keys)| keys.len()).sum()
    }

    /// Whether `part` has one partition, with exactly the keys of the first round. Then nothing is missing up to the
    /// end of the page, even if the partition has more keys after it.
    fn is_confirmed_by(&self, part: &Scanned) -> bool {
        let partition = part.covered.lowest().filter(|_| part.covered.count() == 1);
        let Some(keys) = partition.and_then(|partition| self.keys.get(&partition)) else { return false };
        keys.len() == part.items.len()
            && keys.iter().zip(&part.items).all(|((key, version), item)| *key == item.key && *version == item.version)
    }
}

/// The result of a round.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "it is returned once a round, and taken apart at once")]
enum Finished {
    Page(Page),
    /// A second round is needed. It has its own id.
    Again(Gather),
}

impl Gather {
    /// The page that a client has asked for with `scan`.
    fn new(mut scan: Scan, deadline: Instant) -> Self {
        let values = std::mem::take(&mut scan.values);
        Self {
            client: scan.id,
            limit: scan.limit,
            values,
            scan,
            deadline,
            ask_again_at: Instant::FAR,
            gives_up_at: Instant::FAR,
            degraded: false,
            is_begun: false,
            chosen: None,
            items: Vec::new(),
            parts: Vec::new(),
            cut: None,
        }
    }

    /// Starts over, because the answers came from another cluster.
    fn forget(&mut self) {
        self.scan.wanted = PartitionSet::default();
        self.parts.clear();
        (self.scan.limit, self.scan.values) = (self.limit, false);
        (self.items, self.cut, self.chosen, self.degraded) = (Vec::new(), None, None, false);
    }

    /// The number of the client's request.
    const fn client(&self) -> RequestId {
        self.client
    }

    /// The database whose keys or holds are listed, if there is just one. Then only that database's partition is asked.
    fn database(&self) -> Option<Database> {
        let prefix = &self.scan.prefix;
        match Database::of_stored(prefix)? {
            Database::HOLDS => {
                Database::all().find(|database| prefix.starts_with(&Key::holds_of(KeySpace::Database(*database))))
            }
            database => Some(database),
        }
    }

    /// Whether the page lists the holds of all key spaces, and so leaves out lost partitions. Release 0.3.0 asks for
    /// all holds even to export one database, which must work while other partitions are lost.
    fn skips_lost(&self) -> bool {
        self.scan.prefix[..] == Database::HOLDS.prefix()
    }

    /// About how many bytes this round will bring.
    fn bytes(&self) -> usize {
        // A few keys of a database can fill a page.
        let key_bytes = if self.database().is_some() { limits::DATABASE_KEY_BYTES_MAX } else { KEY_BYTES_EXPECTED };
        let keys = (self.limit as usize).saturating_mul(Item::BYTES + key_bytes).min(limits::PAGE_BYTES_MAX);
        self.chosen.as_ref().map_or(keys, |chosen| chosen.bytes)
    }

    /// Begins the round. A `degraded` round, which is one without a quorum, gives up after `most`.
    fn begin_round(&mut self, now: Instant, degraded: bool, most: Duration) {
        self.scan.degraded = degraded;
        self.degraded |= degraded;
        self.gives_up_at = if degraded { self.gives_up_at.min(now + most) } else { Instant::FAR };
    }

    /// The requests of this round to single partitions. Empty if all shards get the same request.
    fn alone(&self) -> Vec<(PartitionId, Scan)> {
        let Some(chosen) = self.chosen.as_ref().filter(|chosen| chosen.keys.len() <= ASKED_ALONE_MAX) else {
            let only = self.database().and(self.scan.wanted.lowest());
            return only.map(|partition| (partition, self.scan.clone())).into_iter().collect();
        };
        let missing = chosen.keys.iter().filter(|(partition, _)| self.scan.wanted.contains(**partition));
        let question = |(&partition, keys): (&PartitionId, &Vec<_>)| {
            let mut wanted = PartitionSet::default();
            wanted.insert(partition);
            (partition, Scan { limit: keys.len() as u32, wanted, ..self.scan.clone() })
        };
        missing.map(question).collect()
    }

    /// Takes the answer of one shard. Returns whether the round is complete.
    fn handle_part(&mut self, part: Scanned) -> bool {
        let mut outside = part.covered.clone();
        outside.remove_all(&self.scan.wanted);
        // A late answer to an earlier request may cover a partition again, whose keys would then be on the page twice.
        // So the whole answer is dropped, and its other partitions are asked for again.
        if !outside.is_empty() {
            return self.is_whole();
        }
        self.scan.wanted.remove_all(&part.covered);
        if part.more && !self.chosen.as_ref().is_some_and(|chosen| chosen.is_confirmed_by(&part)) {
            let last = part.items.last().map(|item| item.key.clone());
            self.cut = match (self.cut.take(), last) {
                (Some(cut), Some(last)) => Some(cut.min(last)),
                (cut, last) => cut.or(last),
            };
        }
        self.items.extend(part.items);
        self.parts.push(part.covered);
        self.is_whole()
    }

    fn is_whole(&self) -> bool {
        requires(Rule::PagesCoverAllPartitions, self.scan.wanted.is_empty())
    }

    /// The page, or its second round with the number `next`.
    fn finish(mut self, keys: &KeyPlaces, next: RequestId) -> Finished {
        let page = self.page();
        let Some(last) = page.items.last().filter(|_| self.values && self.chosen.is_none()) else {
            return Finished::Page(page);
        };
        let last = last.key.clone();
        let has_more = page.next_after.is_some();
        let mut chosen = Chosen { keys: BTreeMap::new(), last, has_more, bytes: 0 };
        for item in &page.items {
            let partition = keys.partition_of(item.key.as_bytes());
            chosen.keys.entry(partition).or_default().push((item.key.clone(), item.version));
            self.scan.wanted.insert(partition);
            chosen.bytes += self.bytes_of(item);
        }
        // A shard sends as many values as it is asked for, so it is asked only for the largest share that any shard has
        // of the page. Without a quorum the shares are unknown, because other shards may answer than in the first
        // round.
        let share = self.parts.drain(..).map(|part| chosen.count_in(&part)).max().filter(|_| !self.degraded);
        let limit = share.map_or(usize::MAX, |share| share + SPARE_KEYS).min(page.items.len());
        (self.scan.id, self.scan.limit, self.scan.values) = (next, limit as u32, true);
        (self.chosen, self.is_begun, self.gives_up_at) = (Some(chosen), false, Instant::FAR);
        Finished::Again(self)
    }

    /// The size of an item on the page, including a value that is still to be fetched.
    fn bytes_of(&self, item: &Item) -> usize {
        let is_to_come = self.values && item.value.is_none();
        let value_bytes = if is_to_come { usize::try_from(item.value_bytes).unwrap_or(usize::MAX) } else { 0 };
        item.bytes().saturating_add(value_bytes)
    }

    /// Takes the page, up to the point where it is complete.
    fn page(&mut self) -> Page {
        assert!(self.is_whole(), "a page lacks partitions: {:?}", self.scan.wanted);
        let mut items = std::mem::take(&mut self.items);
        items.sort_unstable_by(|left, right| left.key.cmp(&right.key));
        let chosen = self.chosen.as_ref();
        let mut next_after = chosen.filter(|chosen| chosen.has_more).map(|chosen| chosen.last.clone());
        let last = chosen.map(|chosen| &chosen.last);
        let end = match self.cut.take().filter(|cut| last.is_none_or(|last| cut < last)) {
            Some(cut) => {
                next_after = Some(cut);
                next_after.as_ref()
            }
            None => last,
        };
        if let Some(end) = end {
            items.truncate(items.partition_point(|item| item.key <= *end));
        }
        let mut bytes = 0_usize;
        let fits = items.iter().take(self.limit as usize).take_while(|item| {
            bytes = bytes.saturating_add(self.bytes_of(item));
            bytes <= limits::PAGE_BYTES_MAX
        });
        let fits = fits.count().max(1);
        if items.len() > fits {
            items.truncate(fits);
            next_after = items.last().map(|item| item.key.clone());
        }
        Page { items, next_after, degraded: self.degraded }
    }
}

// ---- merging partitions ---------------------------------------------------------------------------------------------
// The first keys of several partitions, in order.

/// The bytes of keys and values that one shard may add to a page with `parts` parts. This is twice the shard's share,
/// because the page ends where the shortest cut part ends, and then only about half of each other part is used.
const fn part_bytes_max(parts: usize) -> usize {
    limits::PAGE_BYTES_MAX * 2 / if parts > 2 { parts } else { 2 }
}

/// How many replicas are searched at the same time for their first key. A processor can wait for about this many memory
/// reads at once.
const SEARCHED_AT_ONCE: usize = 16;

/// The first committed keys of `replicas`.
fn first_keys<'a>(now: Instant, scan: &'a Scan, bytes_max: usize, replicas: &[&'a Replica]) -> Scanned {
    merge(now, scan, bytes_max, committed(now, scan, replicas))
}

/// The first keys of `replicas`, uncommitted writes included.
fn first_keys_degraded<'a>(now: Instant, scan: &'a Scan, bytes_max: usize, replicas: &[&'a Replica]) -> Scanned {
    let uncommitted: Vec<BTreeMap<Key, Option<Stored>>> =
        replicas.iter().map(|replica| replica.uncommitted_records(now)).collect();
    let rows = committed(now, scan, replicas).zip(&uncommitted);
    merge(now, scan, bytes_max, rows.map(|((replica, committed), above)| (replica, overlaid(committed, above, scan))))
}

/// The committed records of each replica that match the scan.
fn committed<'a>(
    now: Instant,
    scan: &'a Scan,
    replicas: &[&'a Replica],
) -> impl Iterator<Item = (&'a Replica, impl Iterator<Item = &'a Stored> + 'a)> {
    replicas.chunks(SEARCHED_AT_ONCE).flat_map(move |some| {
        let scans = Replica::scans(some, now, &scan.prefix, scan.after.as_ref());
        some.iter().copied().zip(scans)
    })
}

/// Committed records with uncommitted changes on top; deleted keys are left out.
fn overlaid<'a>(
    committed: impl Iterator<Item = &'a Stored> + 'a,
    overlay: &'a BTreeMap<Key, Option<Stored>>,
    scan: &'a Scan,
) -> impl Iterator<Item = &'a Stored> + 'a {
    let is_asked_for = |key: &Key| Key::is_listed(key.as_bytes(), &scan.prefix) && Some(key) > scan.after.as_ref();
    // A listing has one key space, so a flush hides all that is committed.
    let is_flushed =
        Database::of_stored(&scan.prefix).is_some_and(|database| overlay.contains_key(&Key::all_of(database)));
    let committed = committed.take_while(move |_| !is_flushed);
    let mut below = committed.filter(|stored| !overlay.contains_key(stored.key_bytes())).peekable();
    let above = overlay.iter().filter(move |(key, _)| is_asked_for(key));
    let mut above = above.filter_map(|(_, stored)| stored.as_ref()).peekable();
    std::iter::from_fn(move || match (below.peek(), above.peek()) {
        (Some(lower), Some(upper)) if lower > upper => above.next(),
        (None, Some(_)) => above.next(),
        _ => below.next(),
    })
}

/// A listing without values still has this many bytes of a collection's head. They contain the collection's length and
/// size.
const HEAD_BYTES_LISTED: usize = 32;

/// Merges `partitions` into one part with at most `scan.limit` keys and `bytes_max` bytes, but at least one key.
///
/// Each table is in key order, so a heap of the partitions' next keys gives the next key of all. The cost depends on
/// the number of partitions and keys on the page, not on the size of the store.
fn merge<'a, K>(
    now: Instant,
    scan: &Scan,
    bytes_max: usize,
    partitions: impl Iterator<Item = (&'a Replica, K)>,
) -> Scanned
where
    K: Iterator<Item = &'a Stored>,
{
    let mut covered = PartitionSet::default();
    let mut rows = Vec::new();
    let mut heads = Vec::new();
    for (replica, mut keys) in partitions {
        covered.insert(replica.partition());
        if let Some(stored) = keys.next() {
            heads.push(Reverse((stored.key_bytes(), rows.len())));
            rows.push((stored, keys, replica));
        }
    }
    let mut heads = BinaryHeap::from(heads);
    let mut items = Vec::new();
    let mut bytes = 0;
    while let Some(Reverse((_, row))) = heads.pop() {
        let (stored, keys, replica) = &mut rows[row];
        let mut content_type = stored.content_type();
        let is_long = content_type.take_if(|kind| kind.is_long_string()).is_some();
        let is_head = content_type.as_ref().is_some_and(|kind| kind.collection().is_some());
        let length = if is_long { collection_length(stored.value()) as usize } else { stored.value().len() };
        let value_bytes = length.min(if scan.values { usize::MAX } else { HEAD_BYTES_LISTED * usize::from(is_head) });
        let header_bytes = content_type.as_ref().map_or(0, |kind| kind.as_stored().len() - kind.as_str().len());
        bytes += Item::BYTES + stored.key_bytes().len() + header_bytes + value_bytes;
        if items.len() >= scan.limit as usize || (bytes > bytes_max && !items.is_empty()) {
            return Scanned { covered, items, more: true };
        }
        let value = match scan.values {
            true if is_long => replica.whole_string(&stored.key(), &stored.to_blob()),
            true => Some(stored.to_blob()),
            false => is_head.then(|| stored.value()[..value_bytes].into()),
        };
        let expires_in_ms = stored.expires_at().map(|at| at.ttl_ms(now));
        let key = stored.key();
        let version = stored.version();
        let item = Item { key, version, value_bytes: length as u64, content_type, expires_in_ms, value };
        items.push(item);
        if let Some(next) = keys.next() {
            *stored = next;
            heads.push(Reverse((next.key_bytes(), row)));
        }
    }
    Scanned { covered, items, more: false }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::Blob;

    use super::*;
    use crate::node::message::PartitionSet;

    const PARTITIONS: u16 = 3;
    const PLACES: KeyPlaces = KeyPlaces::Xxh3(PARTITIONS);
    const SECOND: RequestId = RequestId(2);

    fn item(key: &str) -> Item {
        Item {
            key: key.parse().expect("a key"),
            version: Version(1),
            value_bytes: 0,
            content_type: None,
            expires_in_ms: None,
            value: None,
        }
    }

    fn part(partitions: &[u16], keys: &[&str], more: bool) -> Scanned {
        let mut covered = PartitionSet::default();
        partitions.iter().for_each(|&partition| covered.insert(PartitionId(partition)));
        Scanned { covered, items: keys.iter().map(|key| item(key)).collect(), more }
    }

    fn gather_with(limit: u32, values: bool) -> Gather {
        let wanted = PartitionSet::first(PARTITIONS);
        let scan =
            Scan { id: RequestId(1), prefix: Blob::default(), after: None, limit, values, wanted, degraded: false };
        Gather::new(scan, Instant::FAR)
    }

    fn gather(limit: u32) -> Gather {
        gather_with(limit, false)
    }

    fn finish(gather: Gather) -> Page {
        match gather.finish(&PLACES, SECOND) {
            Finished::Page(page) => page,
            Finished::Again(gather) => panic!("{gather:?} asks again"),
        }
    }

    #[test]
    fn an_uncommitted_flush_hides_what_is_committed() {
        use crate::store::Record;
        use crate::store::tests::key;

        let record = Record { value: Blob::default(), content_type: None, version: Version(1), expires_at: None };
        let [old, new] = ["0:old", "0:new"].map(|name| Stored::new(&key(name), record.clone()));
        let scan = Scan { prefix: Blob::from(&Database::default().prefix()[..]), ..gather(9).scan };
        for (flushed, count) in [("0:*", 1), ("1:*", 2)] {
            let overlay = BTreeMap::from([(new.key(), Some(new.clone())), (key(flushed), None)]);
            assert_eq!(overlaid([&old].into_iter(), &overlay, &scan).count(), count);
        }
    }

    fn keys(page: &Page) -> Vec<&str> {
        page.items.iter().map(|item| item.key.as_str()).collect()
    }

    #[test]
    fn a_page_ends_where_the_first_part_that_had_more_ended() {
        let mut gather = gather(10);
        assert!(!gather.handle_part(part(&[0], &["a", "c"], true)));
        assert!(!gather.handle_part(part(&[2], &["b", "z"], false)));
        assert!(gather.handle_part(part(&[1], &["d"], false)));
        let page = finish(gather);
        assert_eq!(keys(&page), ["a", "b", "c"], "keys before d may be missing");
        assert_eq!(page.next_after.map(|key| key.to_string()).as_deref(), Some("c"));
    }

    #[test]
    fn a_page_cut_by_the_limit_names_its_last_key_and_the_last_page_names_none() {
        let mut first = gather(2);
        first.handle_part(part(&[0, 1, 2], &["a", "b", "c"], false));
        assert_eq!(finish(first).next_after.map(|key| key.to_string()).as_deref(), Some("b"));
        let mut last = gather(3);
        last.handle_part(part(&[0, 1, 2], &["a", "b", "c"], false));
        assert_eq!(finish(last).next_after, None);
    }

    #[test]
    fn shards_are_asked_for_their_share_of_values_and_the_page_is_full() {
        let all: Vec<String> = (0..900).map(|nth| format!("{nth:03}")).collect();
        let answer = |gather: &mut Gather| {
            for partition in 0..PARTITIONS {
                let mine = all.iter().filter(|key| PLACES.partition_of(key.as_bytes()).0 == partition);
                let mine: Vec<&str> = mine.take(gather.scan.limit as usize).map(String::as_str).collect();
                gather.handle_part(part(&[partition], &mine, true));
            }
        };
        let mut first = gather_with(200, true);
        answer(&mut first);
        let Finished::Again(mut second) = first.finish(&PLACES, SECOND) else { panic!("a page lacks its values") };
        assert!(second.scan.limit < 120, "each of three shards sends {} values for 200", second.scan.limit);
        answer(&mut second);
        assert_eq!(keys(&finish(second)), all[..200]);
    }

    /// The second round for these keys, and the size that it expects.
    fn second_round(value_bytes: u64, keys: &[&str]) -> (Gather, usize) {
        let mut gather = gather_with(1000, true);
        assert!(!gather.scan.values, "values were asked for before their sizes were known");
        let mut part = part(&[0, 1, 2], keys, false);
        part.items.iter_mut().for_each(|item| item.value_bytes = value_bytes);
        assert!(gather.handle_part(part));
        let Finished::Again(gather) = gather.finish(&PLACES, SECOND) else { panic!("a page lacks its values") };
        assert_eq!((gather.client(), gather.scan.id, gather.scan.values), (RequestId(1), SECOND, true));
        let bytes = gather.bytes();
        (gather, bytes)
    }

    /// A cluster of large machines has hundreds of shards, and in a single round each would send at least one value.
    #[test]
    fn only_values_that_fit_on_the_page_are_fetched_and_one_at_least() {
        let all = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
        for (value_bytes, expected) in [(500 << 10, 4), (8 << 20, 1), (1, 9)] {
            let (mut gather, bytes) = second_round(value_bytes, &all);
            assert!(bytes <= limits::PAGE_BYTES_MAX.max(value_bytes as usize + Item::BYTES + 1), "{bytes}");
            let questions = gather.alone();
            let asked: u32 = questions.iter().map(|(_, scan)| scan.limit).sum();
            assert_eq!(asked, expected, "values of {value_bytes} bytes");
            for (partition, scan) in questions {
                assert_eq!((scan.wanted.lowest(), scan.wanted.count()), (Some(partition), 1));
                let mine = all.iter().filter(|key| PLACES.partition_of(key.as_bytes()) == partition);
                let mine: Vec<&str> = mine.take(scan.limit as usize).copied().collect();
                gather.handle_part(part(&[partition.0], &mine, true));
            }
            let page = finish(gather);
            assert_eq!(keys(&page), all[..expected as usize]);
            assert_eq!(page.next_after.is_some(), expected < 9, "values of {value_bytes} bytes");
        }
    }

    #[test]
    fn a_page_ends_where_a_partition_changed_between_the_rounds() {
        let all = ["a", "b", "c", "d", "e", "f", "g", "h", "i"];
        let (mut gather, _) = second_round(1, &all);
        let partition_of = |key: &str| PLACES.partition_of(key.as_bytes());
        let wanted: Vec<PartitionId> = gather.scan.wanted.iter().collect();
        let changed = *wanted.iter().find(|partition| **partition != partition_of("i")).expect("keys are spread");
        for partition in wanted {
            let keys: Vec<&str> = all.iter().filter(|key| partition_of(key) == partition).copied().collect();
            let mut part = part(&[partition.0], &keys, true);
            part.items.iter_mut().for_each(|item| item.version = Version(if partition == changed { 9 } else { 1 }));
            gather.handle_part(part);
        }
        let last = all.iter().rfind(|key| partition_of(key) == changed).copied();
        assert_eq!(finish(gather).next_after.as_ref().map(Key::as_str), last, "later keys may be new");
    }

    #[test]
    fn only_keys_deleted_between_the_rounds_are_missing() {
        let (mut gather, _) = second_round(1 << 20, &["a", "b", "c"]);
        assert!(!gather.is_whole());
        let wanted: Vec<u16> = gather.scan.wanted.iter().map(|partition| partition.0).collect();
        gather.handle_part(part(&wanted, &[], false));
        let page = finish(gather);
        assert_eq!((keys(&page), page.next_after.as_ref().map(Key::as_str)), (vec![], Some("a")));
    }

    #[test]
    fn each_partition_is_covered_once() {
        let mut gather = gather(10);
        assert!(!gather.handle_part(part(&[0, 1], &["a"], false)));
        assert!(!gather.handle_part(part(&[1, 2], &["a"], false)), "it overlaps: ignored whole");
        assert!(gather.handle_part(part(&[2], &[], false)));
        assert_eq!(keys(&finish(gather)), ["a"]);
    }
}
