//! A copy-on-write B+tree that counts its entries, so that each has a rank.
//!
//! A clone shares all nodes. A change copies only the shared nodes on its path.
//!
//! In a large tree most time is spent on cache misses. So loads that don't depend on each other are issued together.
//!
//! Invariants ([`Tree::check_invariants`]): entries rise; no node is empty; all leaves have the same depth; each child has the
//! count and the first key of its node.

mod by_number;
mod merge;

use std::cmp::Ordering;
use std::hint::black_box;
use std::ops::Range;
use std::sync::Arc;

use jumpgate_types::base::Mover;

pub(crate) use self::merge::Splice;
use crate::leaf::{Entry, Leaf};
use crate::sizes::sizes;

/// Lower trees aren't prefetched: they have a few thousand entries, which stay in the processor's cache.
const PREFETCHED_HEIGHT_MIN: u8 = 3;

/// Entries in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tree {
    pub root: Option<Child>,
}

/// A node, with what its parent needs to know without reading it.
#[derive(Clone, Debug)]
pub(crate) struct Child {
    pub node: Arc<Node>,
    count: u32,
    /// 0 for a leaf.
    pub height: u8,
    pub prefix: Prefix,
}

#[derive(Clone, Debug)]
pub(crate) enum Node {
    Leaf(Leaf),
    Inner(Vec<Child>),
}

/// The first 16 bytes of a key, with zeros after a shorter one. Most comparisons need no more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Prefix(u128);

/// Where a full node is split. At an end of the tree, where queues grow, the full part stays full.
#[derive(Clone, Copy)]
enum Split {
    AfterFirst,
    InTheMiddle,
    BeforeLast,
}

/// Leads a change from the root to an entry.
trait Path {
    /// The place of the next node among `children`.
    fn child(&mut self, children: &[Child]) -> usize;

    /// The index of the entry in its leaf.
    fn index(&mut self, leaf: &Leaf) -> usize;

    /// Where the nodes on it are split, if the change overfills them.
    fn split(&self) -> Split;
}

/// The path to the entry with a rank.
struct ToRank {
    rank: usize,
    split: Split,
}

impl Path for ToRank {
    #[inline]
    fn child(&mut self, children: &[Child]) -> usize {
        let mut rank = self.rank;
        let place = descend(children, &mut rank);
        self.rank = rank;
        place
    }

    #[inline]
    fn index(&mut self, _: &Leaf) -> usize {
        self.rank
    }

    fn split(&self) -> Split {
        self.split
    }
}

impl Prefix {
    pub(crate) fn of(key: &[u8]) -> Self {
        // Scores are the only short keys that are common, and need no copy of a variable length.
        if let Ok(score) = key.try_into() {
            return Self(u128::from(u64::from_be_bytes(score)) << 64);
        }
        Self(u128::from_be_bytes(key.first_chunk().copied().unwrap_or_else(|| {
            let mut bytes = [0; 16];
            bytes[..key.len()].copy_from_slice(key);
            bytes
        })))
    }
}

impl Node {
    /// Prefetches the reference counts of the children. Otherwise each atomic update would wait for its own cache miss.
    #[inline]
    fn touch_children(&self) {
        if let Self::Inner(children) = self {
            black_box(children.iter().fold(0, |sum, child| sum ^ Arc::strong_count(&child.node)));
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.touch_children();
    }
}

impl Split {
    const fn place(self, length: usize) -> usize {
        match self {
            Self::AfterFirst => 1,
            Self::InTheMiddle => length / 2,
            Self::BeforeLast => length - 1,
        }
    }
}

impl Tree {
    pub(crate) fn len(&self) -> usize {
        self.root.as_ref().map_or(0, Child::len)
    }

    /// The number of entries below this key and value.
    pub(crate) fn rank(&self, key: &[u8], value: &[u8]) -> usize {
        self.search(key, value).map_or(0, |(before, _, index)| before + index)
    }

    /// Like [`Self::rank`], and also returns the entry with that rank.
    pub(crate) fn seek(&self, key: &[u8], value: &[u8]) -> (usize, Option<Entry<'_>>) {
        let Some((before, leaf, index)) = self.search(key, value) else { return (0, None) };
        (before + index, if index < leaf.len() { Some(leaf.get(index)) } else { self.get(before + index) })
    }

    /// Whether [`Self::prefetch`] is worth its time.
    fn is_large(&self) -> bool {
        self.root.as_ref().is_some_and(|root| root.height >= PREFETCHED_HEIGHT_MIN)
    }

    /// Fetches the paths to a few keys from memory, level by level.
    fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) {
        let Some(root) = &self.root else { return };
        let mut paths: Vec<(&Node, Prefix)> = keys.map(|key| (&*root.node, Prefix::of(key))).collect();
        for _ in 0..root.height {
            for (node, prefix) in &mut paths {
                if let Node::Inner(children) = node {
                    *node = &children[children[1..].iter().filter(|child| child.prefix <= *prefix).count()].node;
                }
            }
            black_box(paths.iter().fold(0, |sum, (node, _)| match node {
                Node::Leaf(leaf) => sum ^ leaf.touch(),
                Node::Inner(children) => sum ^ children[0].len() ^ children[children.len() / 2].len(),
            }));
        }
        for (node, _) in paths {
            if let Node::Leaf(leaf) = node {
                leaf.touch_entries();
            }
        }
    }

    pub(crate) fn get(&self, rank: usize) -> Option<Entry<'_>> {
        self.leaf_with(rank).map(|(leaf, ranks)| leaf.get(rank - ranks.start))
    }

    /// The entries with these ranks, as far as there are any.
    pub(crate) fn range(&self, ranks: Range<usize>) -> Entries<'_> {
        Entries { tree: self, ranks: ranks.start..ranks.end.min(self.len()), leaf: None }
    }

    /// Inserts an entry that belongs at `rank`.
    pub(crate) fn insert(&mut self, rank: usize, entry: Entry<'_>) {
        let split = self.split_for(rank);
        // Insert behind the previous entry, which exists even at the end of the tree.
        let after = usize::from(rank > 0);
        self.change(rank - after, split, &mut |leaf, index| leaf.insert(index + after, entry));
    }

    /// Adds entries that belong at the end, with one descent for each leaf. `push` appends one to a leaf, or returns false.
    pub(crate) fn append(&mut self, mut push: impl FnMut(&mut Leaf) -> bool) {
        let mut has_more = true;
        while has_more {
            self.change(self.len().saturating_sub(1), Split::BeforeLast, &mut |leaf, _| {
                has_more = leaf.fill(&mut push)
            });
        }
    }

    /// Replaces the entry at `rank` by one with the same key.
    pub(crate) fn replace(&mut self, rank: usize, entry: Entry<'_>) {
        self.change(rank, Split::InTheMiddle, &mut |leaf, index| leaf.replace(index, entry));
    }

    /// Removes the entries with these ranks, with one descent for each leaf.
    pub(crate) fn remove(&mut self, ranks: Range<usize>) {
        let mut left = ranks.len();
        while left > 0 {
            self.change(ranks.start, Split::InTheMiddle, &mut |leaf, index| {
                let count = left.min(leaf.len() - index);
                leaf.remove(index..index + count);
                left -= count;
            });
        }
    }

    /// Passes its blocks to `mover`, from the leaf with `rank` on. Returns the rank at which `mover` was spent, or the tree's length.
    /// Nodes that a clone shares stay where they are.
    pub(crate) fn defragment(&mut self, rank: usize, mover: &mut Mover<'_>) -> usize {
        self.root.as_mut().map_or(0, |root| root.defragment(rank, mover))
    }

    /// Whether a clone has the same root.
    pub(crate) fn is_shared(&self) -> bool {
        self.root.as_ref().is_some_and(|root| Arc::strong_count(&root.node) > 1)
    }

    /// Panics if the tree contradicts itself.
    pub(crate) fn check_invariants(&self) {
        assert!(
            self.range(0..self.len()).is_sorted_by_key(|it| (it.key, it.value.bytes())),
            "entries are out of order"
        );
        self.root.iter().for_each(Child::check_invariants);
    }

    /// Returns the number of entries before the last leaf that begins below this key and value, that leaf, and how many
    /// of its entries are below the key and value.
    fn search(&self, key: &[u8], value: &[u8]) -> Option<(usize, &Leaf, usize)> {
        // No value is below the empty one, so a search by key alone needn't fetch any.
        let is_below = |entry: Entry<'_>| {
            entry
                .key
                .cmp(key)
                .then_with(|| if value.is_empty() { Ordering::Equal } else { entry.value.bytes().cmp(value) })
                .is_lt()
        };
        let (prefix, mut child, mut before) = (Prefix::of(key), self.root.as_ref()?, 0);
        loop {
            match &*child.node {
                Node::Leaf(leaf) => {
                    return Some((
                        before,
                        leaf,
                        partition_point(leaf.candidates(key), |index| is_below(leaf.get(index))),
                    ));
                }
                Node::Inner(children) => {
                    let mut place = 0;
                    for pair in children.windows(2).take_while(|pair| pair[1].prefix < prefix) {
                        place += 1;
                        before += pair[0].len();
                    }
                    let alike = children[place + 1..].iter().take_while(|child| child.prefix == prefix).count();
                    if alike > 0 {
                        let found =
                            partition_point(place..place + alike, |place| is_below(children[place + 1].first()));
                        before += children[place..found].iter().map(Child::len).sum::<usize>();
                        place = found;
                    }
                    child = &children[place];
                }
            }
        }
    }

    /// Where to split the nodes that an insert at `rank` overfills.
    #[inline]
    fn split_for(&self, rank: usize) -> Split {
        match rank {
            0 => Split::AfterFirst,
            _ if rank == self.len() => Split::BeforeLast,
            _ => Split::InTheMiddle,
        }
    }

    fn change(&mut self, rank: usize, split: Split, change: &mut dyn FnMut(&mut Leaf, usize)) {
        self.change_on(&mut ToRank { rank, split }, change);
    }

    #[inline]
    fn change_on(&mut self, path: &mut impl Path, change: &mut dyn FnMut(&mut Leaf, usize)) {
        let root = self.root.get_or_insert_with(|| Child::of(Node::Leaf(Leaf::default())));
        if root.change(path, change) {
            let upper = root.split(path.split());
            *root = Child::of(Node::Inner(vec![root.clone(), upper]));
        }
        while let Node::Inner(children) = &*root.node
            && let [only] = &children[..]
        {
            *root = only.clone();
        }
        if root.count == 0 {
            self.root = None;
        }
    }

    /// The leaf that has `rank`, and the ranks of its entries.
    #[inline(never)]
    fn leaf_with(&self, rank: usize) -> Option<(&Leaf, Range<usize>)> {
        let (mut child, mut index) = (self.root.as_ref().filter(|root| rank < root.len())?, rank);
        loop {
            match &*child.node {
                Node::Leaf(leaf) => return Some((leaf, rank - index..rank - index + leaf.len())),
                Node::Inner(children) => child = &children[descend(children, &mut index)],
            }
        }
    }
}

impl Child {
    fn of(node: Node) -> Self {
        let mut child = Self { node: Arc::new(node), count: 0, height: 0, prefix: Prefix::default() };
        child.describe();
        child
    }

    #[inline]
    const fn len(&self) -> usize {
        self.count as usize
    }

    fn first(&self) -> Entry<'_> {
        match &*self.node {
            Node::Leaf(leaf) => leaf.get(0),
            Node::Inner(children) => children[0].first(),
        }
    }

    /// Updates the count, height and prefix from the node.
    fn describe(&mut self) {
        (self.count, self.height, self.prefix) = match &*self.node {
            Node::Leaf(leaf) if leaf.len() > 0 => (leaf.len() as u32, 0, Prefix::of(leaf.get(0).key)),
            Node::Inner(children) if !children.is_empty() => {
                (children.iter().map(|child| child.count).sum(), children[0].height + 1, children[0].prefix)
            }
            _ => (0, self.height, self.prefix),
        };
    }

    /// Changes the leaf at the end of `path`. Returns whether this node has to be split.
    fn change(&mut self, path: &mut impl Path, change: &mut dyn FnMut(&mut Leaf, usize)) -> bool {
        if Arc::strong_count(&self.node) > 1 {
            self.node.touch_children();
        }
        match Arc::make_mut(&mut self.node) {
            Node::Leaf(leaf) => {
                let index = path.index(leaf);
                change(leaf, index);
                self.count = leaf.len() as u32;
                if index == 0 && leaf.len() > 0 {
                    self.prefix = Prefix::of(leaf.get(0).key);
                }
                leaf.is_overfull()
            }
            Node::Inner(children) => {
                let place = path.child(children);
                let child = &mut children[place];
                let before = child.count;
                let is_overfull = child.change(path, change);
                self.count = self.count + child.count - before;
                if is_overfull {
                    let upper = child.split(path.split());
                    children.insert(place + 1, upper);
                } else if child.count < before && child.may_join() {
                    maybe_join(children, place);
                }
                self.prefix = children.first().map_or(self.prefix, |first| first.prefix);
                children.len() > sizes().children_max
            }
        }
    }

    /// Keeps the lower part of an overfull node, and returns the upper one.
    #[cold]
    fn split(&mut self, split: Split) -> Self {
        let upper = match Arc::make_mut(&mut self.node) {
            Node::Leaf(leaf) => Node::Leaf(leaf.split_off(split.place(leaf.len()))),
            Node::Inner(children) => Node::Inner(children.split_off(split.place(children.len()))),
        };
        self.describe();
        Self::of(upper)
    }

    /// Whether it could fit with any neighbour. Looking at those costs cache misses.
    #[inline]
    fn may_join(&self) -> bool {
        match &*self.node {
            Node::Leaf(leaf) => leaf.len() < sizes().leaf_items_max * 2 / 3,
            Node::Inner(children) => children.len() < sizes().children_max * 2 / 3,
        }
    }

    /// See [`Tree::defragment`].
    fn defragment(&mut self, rank: usize, mover: &mut Mover<'_>) -> usize {
        let (length, mut reached) = (self.len(), 0);
        mover.skip();
        let Some(node) = Arc::get_mut(&mut self.node).filter(|_| rank < length) else { return length };
        match node {
            Node::Leaf(leaf) => leaf.defragment(mover),
            Node::Inner(children) => {
                for child in children.iter_mut() {
                    let end = reached + child.len();
                    if rank < end {
                        reached += child.defragment(rank.saturating_sub(reached), mover);
                        if mover.is_spent() && reached < length {
                            return reached;
                        }
                    }
                    reached = end;
                }
                mover.visit_vec(children);
            }
        }
        if mover.should_move(node) {
            self.node = Arc::new(std::mem::replace(node, Node::Inner(Vec::new())));
        }
        length
    }

    fn fits_with(&self, other: &Self) -> bool {
        match (&*self.node, &*other.node) {
            (Node::Leaf(one), Node::Leaf(other)) => one.fits_with(other),
            (Node::Inner(one), Node::Inner(other)) => one.len() + other.len() <= sizes().children_max * 2 / 3,
            _ => false,
        }
    }

    fn check_invariants(&self) {
        let mut described = self.clone();
        described.describe();
        assert!(self.count > 0, "a node is empty");
        assert_eq!((self.count, self.prefix), (described.count, described.prefix), "a node is described wrongly");
        if let Node::Inner(children) = &*self.node {
            assert!(children.iter().all(|child| child.height + 1 == self.height), "leaves have different depths");
            children.iter().for_each(Self::check_invariants);
        }
    }
}

/// The place of the child that has `rank`, which becomes the rank within that child.
#[inline]
fn descend(children: &[Child], rank: &mut usize) -> usize {
    let mut place = 0;
    while *rank >= children[place].len() {
        *rank -= children[place].len();
        place += 1;
    }
    place
}

/// Removes the child at `place` if it is empty, or joins it with a neighbour if both are small.
#[inline(never)]
fn maybe_join(children: &mut Vec<Child>, place: usize) {
    if children[place].count == 0 {
        children.remove(place);
        return;
    }
    let mut pairs = place.saturating_sub(1)..(place + 1).min(children.len() - 1);
    let Some(lower) = pairs.find(|&lower| children[lower].fits_with(&children[lower + 1])) else { return };
    let upper = children.remove(lower + 1);
    match (Arc::make_mut(&mut children[lower].node), &*upper.node) {
        (Node::Leaf(leaf), Node::Leaf(upper)) => leaf.append(upper, 0..upper.len()),
        (Node::Inner(inner), Node::Inner(upper)) => inner.extend_from_slice(upper),
        _ => unreachable!("neighbours have the same height"),
    }
    children[lower].describe();
}

/// The first of these `indices` for which `is_below` is false, or their end.
#[inline]
fn partition_point(indices: Range<usize>, is_below: impl Fn(usize) -> bool) -> usize {
    let (mut low, mut high) = (indices.start, indices.end);
    while low < high {
        let middle = low.midpoint(high);
        if is_below(middle) { low = middle + 1 } else { high = middle }
    }
    low
}

/// Entries with consecutive ranks. It searches once for each leaf.
#[derive(Clone, Debug)]
pub(crate) struct Entries<'a> {
    tree: &'a Tree,
    ranks: Range<usize>,
    leaf: Option<(&'a Leaf, Range<usize>)>,
}

impl<'a> Entries<'a> {
    #[inline]
    fn get(&mut self, rank: usize) -> Option<Entry<'a>> {
        if self.leaf.as_ref().is_none_or(|(_, ranks)| !ranks.contains(&rank)) {
            self.leaf = self.tree.leaf_with(rank);
        }
        self.leaf.as_ref().map(|(leaf, ranks)| leaf.get(rank - ranks.start))
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        self.ranks.next().and_then(|rank| self.get(rank))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl DoubleEndedIterator for Entries<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.ranks.next_back().and_then(|rank| self.get(rank))
    }
}

impl ExactSizeIterator for Entries<'_> {}
