//! Computes the difference between a tree and a changed clone of it, without reading the nodes that both share.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use crate::leaf::{Entry, Item, Leaf};
use crate::tree::{Child, Node, Prefix, Tree};

/// Room for the parts along a changed path.
const PARTS_USUAL: usize = 16;

/// A part of a tree that isn't compared yet. None is empty.
enum Part<'a> {
    Node(&'a Child),
    Entries(&'a Leaf, Range<usize>),
}

/// The parts of a tree that aren't compared yet, the first one last.
struct Walk<'a>(Vec<Part<'a>>);

impl Part<'_> {
    /// The prefix of its first key, and its height.
    fn place(&self) -> (Prefix, u8) {
        match self {
            Self::Node(child) => (child.prefix, child.height + 1),
            Self::Entries(leaf, indices) => (Prefix::of(leaf.get(indices.start).key), 0),
        }
    }
}

impl<'a> Walk<'a> {
    fn of(tree: &'a Tree) -> Self {
        let mut parts = Vec::with_capacity(PARTS_USUAL);
        parts.extend(tree.root.iter().map(Part::Node));
        Self(parts)
    }

    /// Takes the next entry, or opens the next node.
    fn step(&mut self) -> Option<Entry<'a>> {
        match self.0.pop()? {
            Part::Entries(leaf, indices) => {
                self.push_entries(leaf, indices.start + 1..indices.end);
                return Some(leaf.get(indices.start));
            }
            Part::Node(child) => self.open(&child.node, (0, 0)),
        }
        None
    }

    /// Adds the children or entries of `node`, except for its `first` and `last` ones.
    fn open(&mut self, node: &'a Node, (first, last): (usize, usize)) {
        match node {
            Node::Leaf(leaf) => self.push_entries(leaf, first..leaf.len() - last),
            Node::Inner(children) => self.0.extend(children[first..children.len() - last].iter().rev().map(Part::Node)),
        }
    }

    fn push_entries(&mut self, leaf: &'a Leaf, indices: Range<usize>) {
        self.0.extend((!indices.is_empty()).then_some(Part::Entries(leaf, indices)));
    }
}

/// Calls `differs` for each key whose value differs, in their order, with the value in `new`. The keys must be distinct.
pub(crate) fn diff<'a>(old: &'a Tree, new: &'a Tree, mut differs: impl FnMut(&'a [u8], Option<Item<'a>>)) {
    let (mut old, mut new) = (Walk::of(old), Walk::of(new));
    loop {
        let order = match (old.0.last(), new.0.last()) {
            (None, None) => return,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(Part::Node(one)), Some(Part::Node(other))) if Arc::ptr_eq(&one.node, &other.node) => {
                _ = (old.0.pop(), new.0.pop());
                continue;
            }
            // Usually one node is a changed copy of the other, so their common ends are skipped.
            (Some(&Part::Node(one)), Some(&Part::Node(other))) if one.height == other.height => {
                let shared = shared_ends(&one.node, &other.node);
                if shared != (0, 0) {
                    _ = (old.0.pop(), new.0.pop());
                    old.open(&one.node, shared);
                    new.open(&other.node, shared);
                    continue;
                }
                one.prefix.cmp(&other.prefix)
            }
            (Some(Part::Entries(one, these)), Some(Part::Entries(other, those))) => {
                one.get(these.start).key.cmp(other.get(those.start).key)
            }
            // With the same prefix, the lower part may be inside the higher one. Opening a node too early only costs time.
            (Some(one), Some(other)) => {
                let ((prefix, height), (other_prefix, other_height)) = (one.place(), other.place());
                prefix.cmp(&other_prefix).then(other_height.cmp(&height))
            }
        };
        match (order.is_le().then(|| old.step()).flatten(), order.is_ge().then(|| new.step()).flatten()) {
            (Some(old), Some(new)) if old.value.equals(new.value) => {}
            (_, Some(new)) => differs(new.key, Some(new.value)),
            (Some(old), None) => differs(old.key, None),
            (None, None) => {}
        }
    }
}

/// How many children or entries both nodes have in common at their starts, and how many more at their ends.
fn shared_ends(one: &Node, other: &Node) -> (usize, usize) {
    match (one, other) {
        (Node::Leaf(one), Node::Leaf(other)) => {
            count_ends([one.len(), other.len()], |this, that| one.has_same(this, other, that))
        }
        (Node::Inner(one), Node::Inner(other)) => {
            count_ends([one.len(), other.len()], |this, that| Arc::ptr_eq(&one[this].node, &other[that].node))
        }
        _ => (0, 0),
    }
}

fn count_ends([one, other]: [usize; 2], is_same: impl Fn(usize, usize) -> bool) -> (usize, usize) {
    let first = (0..one.min(other)).take_while(|index| is_same(*index, *index)).count();
    (first, (1..=one.min(other) - first).take_while(|back| is_same(one - back, other - back)).count())
}
