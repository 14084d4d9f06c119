//! The ordered index of a table's records. It needs little more memory than one 16-byte handle for each record.
//!
//! The records lie in sorted *leaves* of up to [`LEAF_MAX`] handles. A full leaf is split in two, and small neighbours are
//! joined. The leaves' first keys are their [`Separators`], which find the leaf of a key. The nodes of a B-tree would be two
//! thirds full, which would add a third to the overhead of small records.
//!
//! A new leaf shifts those after it. So leaves lie in *blocks* of up to [`BLOCK_MAX`], which are split, joined and found in
//! the same way. With thousands of partitions, most tables have a single block, and then there is no level above it.
//!
//! A handle has 16 bytes and points to the key, which is rarely in a cache. So each leaf also has *short hashes*: 16 bits of a
//! hash of each key, in one or two cache lines. A search for an existing key compares short hashes and follows hardly any
//! wrong handle. Only the insertion of a new key needs its place, and reads about ten keys.
//!
//! Invariants ([`Index::check_invariants`]): no leaf or block is empty or too long; keys rise strictly; each
//! record has its key's short hash.

use std::hint::black_box;
use std::ops::{Bound, Range};
use std::slice;

use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::base::{Mover, Rng};
use xxhash_rust::xxh3::xxh3_64;

use super::Stored;
use super::separators::Separators;

/// The most handles in a leaf: few enough that shifting them is cheap.
const LEAF_MAX: usize = 64;
/// Neighbouring leaves are joined if they have at most this many records together. That leaves room, so that they aren't
/// split again at once.
const JOIN_MAX: usize = LEAF_MAX / 2;
/// The most leaves in a block. Tests use few, so that small tables have several blocks.
const BLOCK_MAX: usize = if cfg!(test) { 8 } else { 512 };
/// Keys that a search for a place reads at once.
const KEYS_AT_ONCE: usize = 7;
/// Short hashes that are compared at once.
const SHORT_HASHES_AT_ONCE: usize = 8;
/// A full leaf grows by this many handles. Doubling would leave a quarter unused.
const GROWTH: usize = 8;

/// A short hash of a key, so that many fit into a cache line. One in a thousand leaves has two keys with the same short hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ShortHash(u16);

impl ShortHash {
    /// The keys of a table share the upper bits of this hash, because they belong to one partition. So take the lower
    /// ones.
    #[inline]
    fn of(key: &[u8]) -> Self {
        Self(xxh3_64(key) as u16)
    }
}

/// Records in key order, and their short hashes at the same places.
#[derive(Clone, Debug, Default)]
struct Leaf {
    short_hashes: Vec<ShortHash>,
    records: Vec<Stored>,
}

impl Leaf {
    fn of(short_hash: ShortHash, stored: Stored) -> Self {
        Self { short_hashes: vec![short_hash], records: vec![stored] }
    }

    /// The place of the record of `key`.
    #[inline]
    fn find(&self, short_hash: ShortHash, key: &[u8]) -> Option<usize> {
        let first = self.first_with(short_hash)?;
        if self.records[first].key_bytes() == key { Some(first) } else { self.find_after(first, key) }
    }

    /// Goes on after a record that has the short hash of `key` by chance.
    #[cold]
    fn find_after(&self, first: usize, key: &[u8]) -> Option<usize> {
        let mut alike = (first + 1..self.len()).filter(|place| self.short_hashes[*place] == self.short_hashes[first]);
        alike.find(|place| self.records[*place].key_bytes() == key)
    }

    /// The place of the first record with this short hash. Most often it is the right one.
    #[inline]
    fn first_with(&self, short_hash: ShortHash) -> Option<usize> {
        let (groups, _) = self.short_hashes.as_chunks::<SHORT_HASHES_AT_ONCE>();
        // The processor compares all short hashes of a group at once, but tells only whether one is the same.
        let has_it = |group: &[ShortHash; SHORT_HASHES_AT_ONCE]| {
            group.iter().fold(false, |has_it, known| has_it | (*known == short_hash))
        };
        let start = groups.iter().position(has_it).unwrap_or(groups.len()) * SHORT_HASHES_AT_ONCE;
        Some(start + self.short_hashes[start..].iter().position(|known| *known == short_hash)?)
    }

    /// The place of the first record whose key is not below `key`. A binary search would wait for one key after the other to
    /// come from memory. This one asks for several at once, and compares them then.
    fn place_of(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.records.len());
        while low < high {
            let step = (high - low).div_ceil(KEYS_AT_ONCE + 1);
            let places = (low + step - 1..high).step_by(step);
            black_box(
                places
                    .clone()
                    .fold(0, |sum, place| sum ^ self.records[place].key_bytes().first().copied().unwrap_or(0)),
            );
            for place in places {
                if self.records[place].key_bytes() >= key {
                    high = place;
                    break;
                }
                low = place + 1;
            }
        }
        low
    }

    fn insert(&mut self, place: usize, short_hash: ShortHash, stored: Stored) {
        if self.records.len() == self.records.capacity() {
            self.records.reserve_exact(GROWTH);
            self.short_hashes.reserve_exact(GROWTH);
        }
        self.records.insert(place, stored);
        self.short_hashes.insert(place, short_hash);
    }

    fn remove(&mut self, place: usize) -> Stored {
        self.short_hashes.remove(place);
        self.records.remove(place)
    }

    /// Keeps the lower half and returns the upper one.
    fn split(&mut self) -> Self {
        let upper = Self {
            short_hashes: self.short_hashes.split_off(LEAF_MAX / 2),
            records: self.records.split_off(LEAF_MAX / 2),
        };
        self.short_hashes.shrink_to(LEAF_MAX / 2 + GROWTH);
        self.records.shrink_to(LEAF_MAX / 2 + GROWTH);
        upper
    }
}

impl Child for Leaf {
    const JOIN_MAX: usize = JOIN_MAX;

    fn first_key(&self) -> &[u8] {
        self.records[0].key_bytes()
    }

    fn len(&self) -> usize {
        self.records.len()
    }

    fn append(&mut self, upper: Self) {
        self.short_hashes.extend(upper.short_hashes);
        self.records.extend(upper.records);
    }
}

/// A leaf or a block.
trait Child {
    /// Neighbours are joined if their lengths are at most this together.
    const JOIN_MAX: usize;

    fn first_key(&self) -> &[u8];
    fn len(&self) -> usize;
    fn append(&mut self, upper: Self);
}

/// Leaves or blocks in key order. The first one also takes all keys below its own.
#[derive(Clone, Debug, Default)]
struct Parent<C> {
    children: Vec<C>,
    /// `None` for a single child, because thousands of tables are small.
    separators: Option<Box<Separators>>,
}

type Block = Parent<Leaf>;

impl<C: Child> Parent<C> {
    fn of(children: Vec<C>) -> Self {
        Self { separators: (children.len() > 1).then(|| Box::new(Separators::of(firsts(&children)))), children }
    }

    /// The place of the child that has `key`, or would have it.
    #[inline]
    fn place_of(&self, key: &[u8]) -> usize {
        let Some(separators) = &self.separators else { return 0 };
        separators.count_through(key, |nth| self.children[nth + 1].first_key())
    }

    /// Adds the upper half of the child at `at`.
    fn insert_after(&mut self, at: usize, upper: C) {
        self.children.insert(at + 1, upper);
        let separators = self.separators.get_or_insert_default();
        separators.insert(at, self.children[at + 1].first_key(), firsts(&self.children));
    }

    fn remove(&mut self, at: usize) -> C {
        if self.children.len() <= 2 {
            self.separators = None;
        } else if let Some(separators) = &mut self.separators {
            // Without the first child, the second one takes all lower keys, so it needs no separator.
            separators.remove(at.saturating_sub(1));
        }
        self.children.remove(at)
    }

    /// The child at `at` has lost a record, which may have been its first.
    fn on_shrunk(&mut self, at: usize, was_first: bool) {
        if self.children[at].len() == 0 {
            self.remove(at);
            return;
        }
        if let Some(separators) = self.separators.as_mut().filter(|_| was_first && at > 0) {
            separators.replace(at - 1, self.children[at].first_key(), firsts(&self.children));
        }
        let fit = |first: usize| {
            self.children.get(first..first + 2).is_some_and(|pair| pair[0].len() + pair[1].len() <= C::JOIN_MAX)
        };
        if let Some(first) = [at, at.saturating_sub(1)].into_iter().find(|first| fit(*first)) {
            let upper = self.remove(first + 1);
            self.children[first].append(upper);
        }
    }

    fn check_separators(&self) {
        assert_eq!(self.separators.is_some(), self.children.len() > 1, "separators for a single child, or none");
        self.separators.iter().for_each(|separators| separators.check_invariants(firsts(&self.children)));
    }
}

/// The first keys of all children but the first.
fn firsts<C: Child>(children: &[C]) -> impl DoubleEndedIterator<Item = &[u8]> + Clone {
    children.iter().skip(1).map(C::first_key)
}

impl Child for Block {
    const JOIN_MAX: usize = BLOCK_MAX / 2;

    fn first_key(&self) -> &[u8] {
        self.children[0].first_key()
    }

    fn len(&self) -> usize {
        self.children.len()
    }

    fn append(&mut self, upper: Self) {
        self.children.extend(upper.children);
        *self = Self::of(std::mem::take(&mut self.children));
    }
}

impl Block {
    /// The leaf that has `key`, or would have it.
    #[inline]
    fn leaf_of(&self, key: &[u8]) -> Option<&Leaf> {
        self.children.get(self.place_of(key))
    }

    fn replace(&mut self, stored: Stored) -> Option<Stored> {
        let key = stored.key_bytes();
        let (at, short_hash) = (self.place_of(key), ShortHash::of(key));
        let Some(leaf) = self.children.get_mut(at) else {
            self.children.push(Leaf::of(short_hash, stored));
            return None;
        };
        if let Some(place) = leaf.find(short_hash, key) {
            return Some(std::mem::replace(&mut leaf.records[place], stored));
        }
        // Keys often rise: those of holds, of a restore, and those with a time or a counter.
        let is_last = leaf.records.last().is_some_and(|last| last.key_bytes() < key);
        leaf.insert(if is_last { leaf.len() } else { leaf.place_of(key) }, short_hash, stored);
        if leaf.len() == LEAF_MAX {
            let upper = leaf.split();
            self.insert_after(at, upper);
        }
        None
    }

    /// Removes the record of `key`. Returns it, and whether it was the block's first.
    fn take(&mut self, key: &[u8]) -> Option<(Stored, bool)> {
        let at = self.place_of(key);
        let leaf = self.children.get_mut(at)?;
        let place = leaf.find(ShortHash::of(key), key)?;
        let taken = leaf.remove(place);
        self.on_shrunk(at, place == 0);
        Some((taken, (at, place) == (0, 0)))
    }

    /// Keeps the lower half and returns the upper one.
    fn split(&mut self) -> Self {
        let upper = Self::of(self.children.split_off(BLOCK_MAX / 2));
        self.children.shrink_to_fit();
        *self = Self::of(std::mem::take(&mut self.children));
        upper
    }
}

/// The blocks of an index.
#[derive(Clone, Debug)]
enum Root {
    One(Block),
    Several(Box<Blocks>),
}

#[derive(Clone, Debug)]
struct Blocks {
    parent: Parent<Block>,
    /// For each block, the number of leaves before it. Samples choose leaves by number.
    leaves_before: Vec<usize>,
}

impl Default for Root {
    fn default() -> Self {
        Self::One(Block::default())
    }
}

impl Blocks {
    /// The block at `at` had `before` leaves. It may have been split, joined or removed since.
    fn count_leaves(&mut self, at: usize, before: usize) {
        let blocks = &self.parent.children;
        if blocks.len() != self.leaves_before.len() {
            let counted = blocks.iter().scan(0, |sum, block| Some(std::mem::replace(sum, *sum + block.len())));
            self.leaves_before = counted.collect();
        } else if let now = blocks[at].len()
            && now != before
        {
            self.leaves_before[at + 1..].iter_mut().for_each(|count| *count = *count + now - before);
        }
    }
}

/// A place between two records. It may be outdated, so it is checked before each use.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Place {
    block: usize,
    leaf: usize,
    record: usize,
}

/// A set of records, one for each key.
#[derive(Clone, Debug, Default)]
pub(super) struct Index {
    root: Root,
    len: usize,
}

impl Index {
    /// The number of records.
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Whether there are none.
    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The record of `key`.
    pub(super) fn find(&self, key: &[u8]) -> Option<&Stored> {
        let leaf = self.leaf_of(key)?;
        leaf.find(ShortHash::of(key), key).map(|place| &leaf.records[place])
    }

    /// Like [`Self::find`], for changing the record. The caller must not change its key.
    pub(super) fn find_mut(&mut self, key: &[u8]) -> Option<&mut Stored> {
        let block = match &mut self.root {
            Root::One(block) => block,
            Root::Several(blocks) => {
                let at = blocks.parent.place_of(key);
                &mut blocks.parent.children[at]
            }
        };
        let at = block.place_of(key);
        let leaf = block.children.get_mut(at)?;
        leaf.find(ShortHash::of(key), key).map(|place| &mut leaf.records[place])
    }

    /// A random record. All are equally likely.
    pub(super) fn random(&self, rng: &mut Rng) -> Option<&Stored> {
        let leaves = self.blocks().iter().map(|block| block.len() as u64).sum::<u64>();
        // A free place is drawn again. Otherwise the records of short leaves would be more likely.
        let mut draws = std::iter::repeat_with(|| (rng.below(leaves) as usize, rng.below(LEAF_MAX as u64) as usize));
        if self.is_empty() { None } else { draws.find_map(|(leaf, place)| self.nth_leaf(leaf).records.get(place)) }
    }

    /// Up to `count` records at even distances, from the leaves up to the key `end` but not those that lie within `skipped`.
    /// The random `bits` choose the first one. Neighbours would be a poor sample: keys often rise with time.
    pub(super) fn sample(
        &self,
        skipped: Range<&[u8]>,
        end: &[u8],
        bits: u64,
        count: usize,
    ) -> impl Iterator<Item = &Stored> {
        let before = self.leaf_number(skipped.start) + 1;
        let gap = self.leaf_number(skipped.end).saturating_sub(before);
        let leaves = (self.leaf_number(end) + 1 - gap) as u64;
        let count = count.min(self.len) as u64;
        // Each record of the sample has a stretch of this length. A leaf has `count` of them.
        let (stretch, first) = (1 << 32, bits >> 32);
        (0..count).map(move |nth| {
            let at = match is_enforced(Rule::SamplesAreSpread) {
                true => (nth * stretch + first) * leaves,
                false => first * leaves / stretch * count * stretch + nth * stretch,
            };
            let (leaf, within) = ((at / (count * stretch)) as usize, at % (count * stretch));
            let records = &self.nth_leaf(if leaf < before { leaf } else { leaf + gap }).records;
            &records[(within * records.len() as u64 / (count * stretch)) as usize]
        })
    }

    /// Inserts a record and returns the one that it replaces.
    pub(super) fn replace(&mut self, stored: Stored) -> Option<Stored> {
        let replaced = match &mut self.root {
            Root::One(block) => {
                let replaced = block.replace(stored);
                if block.len() == BLOCK_MAX {
                    let upper = block.split();
                    let leaves_before = vec![0, block.len()];
                    let parent = Parent::of(vec![std::mem::take(block), upper]);
                    self.root = Root::Several(Box::new(Blocks { parent, leaves_before }));
                }
                replaced
            }
            Root::Several(blocks) => {
                let at = blocks.parent.place_of(stored.key_bytes());
                let block = &mut blocks.parent.children[at];
                let (before, replaced) = (block.len(), block.replace(stored));
                if block.len() == BLOCK_MAX {
                    let upper = block.split();
                    blocks.parent.insert_after(at, upper);
                }
                blocks.count_leaves(at, before);
                replaced
            }
        };
        self.len += usize::from(replaced.is_none());
        replaced
    }

    /// The place after the record of `key`, if it has one.
    pub(super) fn place_after(&self, key: &[u8]) -> Place {
        let blocks = self.blocks_from(key);
        let leaf = blocks[0].place_of(key);
        let record = blocks[0].children.get(leaf).and_then(|leaf| leaf.find(ShortHash::of(key), key));
        Place { block: self.blocks().len() - blocks.len(), leaf, record: record.map_or(0, |record| record + 1) }
    }

    /// Whether `key` has no record and belongs at `place`, and neither a split nor another separator is needed for it.
    pub(super) fn is_free(&self, place: Place, key: &[u8]) -> bool {
        let Some([block, later_blocks @ ..]) = self.blocks().get(place.block..) else { return false };
        let Some([leaf, later_leaves @ ..]) = block.children.get(place.leaf..) else { return false };
        let Some(([.., before], later)) = leaf.records.split_at_checked(place.record) else { return false };
        let next = later.first().map(Stored::key_bytes).or_else(|| later_leaves.first().map(Leaf::first_key));
        let next = next.or_else(|| later_blocks.first().map(Block::first_key));
        leaf.len() + 1 < LEAF_MAX && before.key_bytes() < key && next.is_none_or(|next| key < next)
    }

    /// Inserts a record at a place that [is free](Index::is_free) for it, and moves the place behind it.
    pub(super) fn insert_at(&mut self, place: &mut Place, stored: Stored) {
        let block = match &mut self.root {
            Root::One(block) => block,
            Root::Several(blocks) => &mut blocks.parent.children[place.block],
        };
        block.children[place.leaf].insert(place.record, ShortHash::of(stored.key_bytes()), stored);
        place.record += 1;
        self.len += 1;
    }

    /// Removes and returns the record of `key`.
    pub(super) fn take(&mut self, key: &[u8]) -> Option<Stored> {
        let taken = match &mut self.root {
            Root::One(block) => block.take(key)?.0,
            Root::Several(blocks) => {
                let at = blocks.parent.place_of(key);
                let block = &mut blocks.parent.children[at];
                let (before, (taken, was_first)) = (block.len(), block.take(key)?);
                blocks.parent.on_shrunk(at, was_first);
                blocks.count_leaves(at, before);
                if let [last] = &mut blocks.parent.children[..] {
                    self.root = Root::One(std::mem::take(last));
                }
                taken
            }
        };
        self.len -= 1;
        Some(taken)
    }

    /// All records from `start` on, in order.
    pub(super) fn range(&self, start: Bound<&[u8]>) -> impl Iterator<Item = &Stored> {
        let mut search = Search::new(self, start);
        if let Bound::Included(key) | Bound::Excluded(key) = start {
            while !search.has_ended() {
                search.narrow(key);
            }
        }
        search.records(start)
    }

    /// The result of [`Index::range`] for each of `indices`. A search mostly waits for memory, and these searches wait
    /// together. So about 12 to 24 at a time are best, which is what a processor can wait for.
    pub(super) fn ranges<'a>(
        indices: &[&'a Self],
        start: Bound<&[u8]>,
    ) -> Vec<impl Iterator<Item = &'a Stored> + use<'a>> {
        let mut searches: Vec<Search<'a>> = indices.iter().map(|index| Search::new(index, start)).collect();
        let mut heads = Vec::with_capacity(searches.len());
        if let Bound::Included(key) | Bound::Excluded(key) = start {
            while searches.iter().any(|search| !search.has_ended()) {
                fetch(&searches, &mut heads);
                searches.iter_mut().for_each(|search| search.narrow(key));
            }
        }
        fetch(&searches, &mut heads);
        searches.into_iter().map(|search| search.records(start)).collect()
    }

    /// The records of several keys, each with its index.
    pub(super) fn find_all<'a>(searches: &[(&'a Self, &[u8])]) -> Vec<Option<&'a Stored>> {
        let mut found = Self::candidates(searches);
        for (found, (index, key)) in found.iter_mut().zip(searches) {
            if found.is_some_and(|stored| stored.key_bytes() != *key) {
                *found = index.find(key);
            }
        }
        found
    }

    /// Brings the records of several keys into the processor's cache, each with its index.
    pub(super) fn prefetch(searches: &[(&Self, &[u8])]) {
        Self::candidates(searches);
    }

    /// For each key the first record with its short hash, which is most often the right one. One search after the other would wait
    /// for memory four times each. Here each loop only loads, so all of them wait together.
    fn candidates<'a>(searches: &[(&'a Self, &[u8])]) -> Vec<Option<&'a Stored>> {
        black_box(searches.iter().fold(0, |sum, (index, _)| sum ^ index.blocks()[0].len()));
        let leaf = |(index, key): &(&'a Self, &[u8])| (index.leaf_of(key), ShortHash::of(key));
        let leaves: Vec<(Option<&Leaf>, ShortHash)> = searches.iter().map(leaf).collect();
        let known = || leaves.iter().filter_map(|(leaf, _)| *leaf);
        black_box(known().fold(0, |sum, leaf| sum ^ leaf.short_hashes.len()));
        black_box(
            known()
                .fold(0, |sum, leaf| sum ^ leaf.short_hashes[0].0 ^ leaf.short_hashes[leaf.short_hashes.len() - 1].0),
        );
        let records: Vec<Option<&Stored>> = leaves
            .iter()
            .map(|(leaf, short_hash)| leaf.and_then(|leaf| Some(&leaf.records[leaf.first_with(*short_hash)?])))
            .collect();
        records.iter().flatten().for_each(|stored| stored.touch());
        records
    }

    /// All records, in order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Stored> {
        self.leaves().flat_map(|leaf| &leaf.records)
    }

    /// Passes its blocks to `mover`, from the leaf with the number `start` on. Returns the next leaf's number; `None` at the end.
    pub(super) fn defragment(&mut self, start: usize, mover: &mut Mover<'_>) -> Option<usize> {
        let (blocks, before) = match &mut self.root {
            Root::One(block) => (slice::from_mut(block), 0),
            Root::Several(blocks) => {
                let at = blocks.leaves_before.partition_point(|before| *before <= start) - 1;
                (&mut blocks.parent.children[at..], blocks.leaves_before[at])
            }
        };
        let leaves = blocks.iter_mut().flat_map(|block| &mut block.children);
        for (number, leaf) in (start..).zip(leaves.skip(start - before)) {
            if mover.is_spent() {
                return Some(number);
            }
            mover.visit_vec(&mut leaf.short_hashes);
            mover.visit_vec(&mut leaf.records);
            leaf.records.iter_mut().for_each(|stored| stored.defragment(mover));
        }
        None
    }

    /// Panics if the index contradicts itself.
    pub(super) fn check_invariants(&self) {
        assert!(self.leaves().all(|leaf| (1..LEAF_MAX).contains(&leaf.len())), "a leaf is empty or too long");
        assert!(self.iter().is_sorted_by(|one, next| one.key_bytes() < next.key_bytes()), "keys out of order");
        assert_eq!(self.len, self.iter().count(), "records were miscounted");
        self.blocks().iter().for_each(Block::check_separators);
        if let Root::Several(blocks) = &self.root {
            let Blocks { parent, leaves_before } = &**blocks;
            parent.check_separators();
            assert!(
                parent.children.len() > 1 && parent.children.len() == leaves_before.len(),
                "blocks were miscounted"
            );
            let mut leaves = 0;
            for (block, before) in parent.children.iter().zip(leaves_before) {
                assert!((1..BLOCK_MAX).contains(&block.len()), "a block is empty or too long");
                assert_eq!(leaves, *before, "leaves were miscounted");
                leaves += block.len();
            }
        }
        for leaf in self.leaves() {
            let short_hashes = leaf.records.iter().map(|stored| ShortHash::of(stored.key_bytes()));
            assert!(short_hashes.eq(leaf.short_hashes.iter().copied()), "a record has another key's short hash");
        }
    }

    /// All blocks: at least one, which may be empty.
    fn blocks(&self) -> &[Block] {
        match &self.root {
            Root::One(block) => slice::from_ref(block),
            Root::Several(blocks) => &blocks.parent.children,
        }
    }

    fn leaves(&self) -> impl Iterator<Item = &Leaf> {
        self.blocks().iter().flat_map(|block| &block.children)
    }

    /// The block that has `key` or would have it, and those after it.
    #[inline]
    fn blocks_from(&self, key: &[u8]) -> &[Block] {
        match &self.root {
            Root::One(block) => slice::from_ref(block),
            Root::Several(blocks) => &blocks.parent.children[blocks.parent.place_of(key)..],
        }
    }

    /// The leaf that has `key`, or would have it.
    #[inline]
    fn leaf_of(&self, key: &[u8]) -> Option<&Leaf> {
        self.blocks_from(key)[0].leaf_of(key)
    }

    /// The number of that leaf among all.
    fn leaf_number(&self, key: &[u8]) -> usize {
        match &self.root {
            Root::One(block) => block.place_of(key),
            Root::Several(blocks) => {
                let at = blocks.parent.place_of(key);
                blocks.leaves_before[at] + blocks.parent.children[at].place_of(key)
            }
        }
    }

    fn nth_leaf(&self, number: usize) -> &Leaf {
        match &self.root {
            Root::One(block) => &block.children[number],
            Root::Several(blocks) => {
                let at = blocks.leaves_before.partition_point(|before| *before <= number) - 1;
                &blocks.parent.children[at].children[number - blocks.leaves_before[at]]
            }
        }
    }
}

/// A binary search in a block: first among the leaves, then in one. It can pause before each comparison, while the next
/// record is fetched from memory.
struct Search<'a> {
    leaves: &'a [Leaf],
    later_blocks: &'a [Block],
    /// `None` during the search for the leaf.
    leaf: Option<usize>,
    /// The result lies between these, both included: first the leaf after the wanted one, then the record.
    low: usize,
    high: usize,
}

impl<'a> Search<'a> {
    fn new(index: &'a Index, start: Bound<&[u8]>) -> Self {
        let (Bound::Included(key) | Bound::Excluded(key)) = start else {
            let blocks = index.blocks();
            return Self { leaves: &blocks[0].children, later_blocks: &blocks[1..], leaf: Some(0), low: 0, high: 0 };
        };
        let blocks = index.blocks_from(key);
        let leaves = &blocks[0].children;
        // The first leaf also takes all keys below its first one.
        Self { leaves, later_blocks: &blocks[1..], leaf: None, low: 1, high: leaves.len().max(1) }
    }

    const fn has_ended(&self) -> bool {
        self.leaf.is_some() && self.low == self.high
    }

    /// The middle of the remaining places and the record there. At the end, this is the result.
    fn middle(&self) -> (usize, Option<&'a Stored>) {
        let middle = usize::midpoint(self.low, self.high);
        let stored = match self.leaf {
            None => self.leaves.get(middle).and_then(|leaf| leaf.records.first()),
            Some(leaf) => self.leaves.get(leaf).and_then(|leaf| leaf.records.get(middle)),
        };
        (middle, stored)
    }

    /// The records from the found place on.
    fn records(self, start: Bound<&[u8]>) -> Records<'a> {
        let leaf = self.leaf.unwrap_or(0);
        let from = self.leaves.get(leaf).map_or(&[][..], |leaf| &leaf.records[self.low..]);
        let is_left_out = |first: &Stored| matches!(start, Bound::Excluded(key) if first.key_bytes() == key);
        let from = &from[usize::from(from.first().is_some_and(is_left_out))..];
        let leaves = self.leaves.get(leaf + 1..).unwrap_or_default();
        Records { records: from.iter(), leaves: leaves.iter(), blocks: self.later_blocks.iter() }
    }

    /// Makes one comparison, unless the search has ended.
    fn narrow(&mut self, key: &[u8]) {
        if self.low < self.high
            && let (middle, Some(stored)) = self.middle()
        {
            let is_before = match self.leaf {
                None => stored.key_bytes() <= key,
                Some(_) => stored.key_bytes() < key,
            };
            if is_before {
                self.low = middle + 1;
            } else {
                self.high = middle;
            }
        }
        if self.low == self.high && self.leaf.is_none() {
            let leaf = self.low - 1;
            (self.leaf, self.low, self.high) = (Some(leaf), 0, self.leaves.get(leaf).map_or(0, Leaf::len));
        }
    }
}

/// What is left of a leaf, of its block, and of all blocks. A listing holds thousands of these, and chained iterators would
/// be larger.
struct Records<'a> {
    records: slice::Iter<'a, Stored>,
    leaves: slice::Iter<'a, Leaf>,
    blocks: slice::Iter<'a, Block>,
}

impl<'a> Iterator for Records<'a> {
    type Item = &'a Stored;

    #[inline]
    fn next(&mut self) -> Option<&'a Stored> {
        loop {
            if let Some(stored) = self.records.next() {
                return Some(stored);
            }
            match self.leaves.next() {
                Some(leaf) => self.records = leaf.records.iter(),
                None => self.leaves = self.blocks.next()?.children.iter(),
            }
        }
    }
}

/// Fetches the next record of each search from memory. The second loop only loads, so the processor requests several
/// records while it waits for the first.
fn fetch<'a>(searches: &[Search<'a>], heads: &mut Vec<&'a [u8]>) {
    heads.clear();
    heads.extend(searches.iter().filter_map(|search| search.middle().1?.head()));
    black_box(heads.iter().fold(0, |sum, head| sum ^ head[0] ^ head[head.len() - 1]));
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use jumpgate_types::api::Key;
    use jumpgate_types::base::{Blob, Rng, Version};

    use super::*;
    use crate::store::Record;

    fn stored(key: &str, version: u64) -> Stored {
        let key: Key = key.parse().expect("a key");
        let value = Blob::from_static(b"v");
        Stored::new(&key, Record { value, content_type: None, version: Version(version), expires_at: None })
    }

    fn keys<'a>(records: impl Iterator<Item = &'a Stored>) -> Vec<(String, u64)> {
        records.map(|stored| (stored.key().to_string(), stored.version().0)).collect()
    }

    /// Grows, shrinks and grows again, and always equals a map of the standard library.
    #[test]
    fn the_index_behaves_like_an_ordered_map() {
        for seed in 0..20 {
            let mut rng = Rng::new(seed);
            let (mut index, mut model) = (Index::default(), BTreeMap::new());
            for step in 0..3_000 {
                let key = format!("key {}", rng.below(600));
                let shrinks = (step / 700) % 2 == 1;
                if rng.below(10) < if shrinks { 8 } else { 2 } {
                    assert_eq!(index.take(key.as_bytes()).map(|stored| stored.version().0), model.remove(&key));
                } else {
                    let before = index.replace(stored(&key, step));
                    assert_eq!(before.map(|stored| stored.version().0), model.insert(key.clone(), step));
                }
                assert_eq!(index.find(key.as_bytes()).map(|stored| stored.version().0), model.get(&key).copied());
                assert_eq!((index.len(), index.is_empty()), (model.len(), model.is_empty()));
                if step % 50 == 0 {
                    index.check_invariants();
                    let all: Vec<(String, u64)> = model.iter().map(|(key, version)| (key.clone(), *version)).collect();
                    assert_eq!(keys(index.iter()), all);
                    let names: Vec<String> = (0..64).map(|_| format!("key {}", rng.below(600))).collect();
                    let searches: Vec<(&Index, &[u8])> = names.iter().map(|name| (&index, name.as_bytes())).collect();
                    let found =
                        Index::find_all(&searches).into_iter().map(|found| found.map(|stored| stored.version().0));
                    assert!(found.eq(names.iter().map(|name| model.get(name).copied())), "{names:?}");
                    let mut half = index.clone();
                    model.keys().step_by(2).for_each(|key| drop(half.take(key.as_bytes())));
                    let bounds = [Bound::Included(&*key), Bound::Excluded(&*key), Bound::Unbounded];
                    for bound in bounds {
                        let expected = model.range::<str, _>((bound, Bound::Unbounded));
                        let expected: Vec<(String, u64)> =
                            expected.map(|(key, version)| (key.clone(), *version)).collect();
                        let bound = bound.map(str::as_bytes);
                        assert_eq!(keys(index.range(bound)), expected);
                        let several = [&index, &Index::default(), &half, &index];
                        let ranges = Index::ranges(&several, bound).into_iter().map(keys);
                        let of_half = keys(half.range(bound));
                        assert!(ranges.eq([expected.clone(), Vec::new(), of_half, expected]));
                    }
                }
            }
            for key in model.keys() {
                assert!(index.take(key.as_bytes()).is_some());
                index.check_invariants();
            }
            assert!(index.is_empty() && index.leaves().next().is_none(), "an empty table keeps no leaves");
        }
    }

    #[test]
    fn blocks_are_split_and_joined_in_any_order_of_keys() {
        const COUNT: u64 = 3_001;
        let orders: [fn(u64) -> u64; 3] = [|nth| nth, |nth| COUNT - 1 - nth, |nth| nth * 1_237 % COUNT];
        let name = |number: u64| format!("key {number:04}");
        for (added, removed) in orders.iter().flat_map(|added| orders.iter().map(move |removed| (added, removed))) {
            let mut index = Index::default();
            (0..COUNT).map(added).for_each(|number| drop(index.replace(stored(&name(number), number))));
            assert!(index.blocks().len() > 8, "{} blocks", index.blocks().len());
            for nth in 0..COUNT {
                let key = name(removed(nth));
                if nth % 97 == 0 {
                    index.check_invariants();
                    let later = index.iter().filter(|stored| stored.key_bytes() > key.as_bytes());
                    assert_eq!(index.range(Bound::Excluded(key.as_bytes())).count(), later.count());
                    assert!(index.blocks().len() <= 3 + index.len() / 32, "small blocks stay apart");
                }
                assert!(index.find_mut(key.as_bytes()).is_some());
                assert_eq!(index.take(key.as_bytes()).map(|stored| stored.version().0), Some(removed(nth)));
            }
            assert!(matches!(&index.root, Root::One(block) if block.len() == 0));
        }
    }

    /// With short hashes of 16 bits, a few hundred of 20,000 keys share one with another key of their leaf.
    #[test]
    fn keys_with_one_short_hash_are_told_apart() {
        let name = |nth: u64| format!("key {nth}");
        let mut index = Index::default();
        for nth in 0..20_000 {
            assert!(index.replace(stored(&name(nth), nth)).is_none(), "{nth} was taken for another");
        }
        index.check_invariants();
        let shares_short_hash =
            |leaf: &Leaf| (1..leaf.len()).any(|place| leaf.short_hashes[..place].contains(&leaf.short_hashes[place]));
        assert!(index.leaves().filter(|leaf| shares_short_hash(leaf)).count() > 2, "no two keys shared a short hash");
        for nth in 0..20_000 {
            assert_eq!(index.find(name(nth).as_bytes()).map(|stored| stored.version().0), Some(nth));
        }
    }

    #[test]
    fn a_sample_is_spread_over_all_keys_but_the_skipped_ones() {
        let mut index = Index::default();
        assert_eq!(index.sample(b"b"..b"c", b"d", 7, 16).count(), 0);
        for (prefix, count) in [("a", 1_000), ("b", 5_000), ("c", 1_000), ("d", 5_000)] {
            (0..count).for_each(|nth| drop(index.replace(stored(&format!("{prefix}{nth:04}"), nth))));
        }
        for bits in [0, 1 << 63, u64::MAX] {
            let sample = keys(index.sample(b"b"..b"c", b"d", bits, 16));
            let count = |prefix| sample.iter().filter(|(key, _)| key.starts_with(prefix)).count();
            assert!(count("a") >= 7 && count("c") >= 7, "{sample:?}");
            assert!(sample.windows(2).all(|pair| pair[0].1.abs_diff(pair[1].1) > 64), "{sample:?}");
        }
    }

    #[test]
    fn leaves_are_mostly_full() {
        let mut rng = Rng::new(7);
        let mut index = Index::default();
        for nth in 0..5_000 {
            index.replace(stored(&format!("{:016x}", rng.bits()), nth));
        }
        let room: usize = index.leaves().map(|leaf| leaf.records.capacity()).sum();
        assert!(room * 4 < index.len() * 5, "room for {room} for {} records", index.len());
    }
}
