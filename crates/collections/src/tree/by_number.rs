//! Inserts and removes with one descent, in a tree whose keys are all numbers of 8 bytes. No rank is computed.

use super::{Child, Node, Path, Prefix, Split, Tree, partition_point};
use crate::leaf::{Entry, Leaf};

/// The path to the place of a number and a value. It tries the end of the tree first, because that is where times go.
struct ToEntry<'a> {
    number: u64,
    prefix: Prefix,
    value: &'a [u8],
    /// Whether it has led to the end of the tree so far.
    is_last: bool,
}

impl<'a> ToEntry<'a> {
    #[inline]
    fn new(number: u64, value: &'a [u8]) -> Self {
        Self { number, prefix: Prefix::of(&number.to_be_bytes()), value, is_last: true }
    }

    /// Whether the first entry of `child` is at or before the place.
    #[inline]
    fn reaches(&self, mut child: &Child) -> bool {
        if child.prefix.0 != self.prefix.0 {
            return child.prefix.0 < self.prefix.0;
        }
        loop {
            match &*child.node {
                Node::Leaf(leaf) => return leaf.compare_by_number(0, self.number, self.value).is_le(),
                Node::Inner(children) => child = &children[0],
            }
        }
    }
}

impl Path for ToEntry<'_> {
    #[inline]
    fn child(&mut self, children: &[Child]) -> usize {
        let last = children.len() - 1;
        if !self.is_last {
            return partition_point(0..last, |place| self.reaches(&children[place + 1]));
        }
        self.is_last = last == 0 || self.reaches(&children[last]);
        if self.is_last { last } else { partition_point(0..last - 1, |place| self.reaches(&children[place + 1])) }
    }

    #[inline]
    fn index(&mut self, leaf: &Leaf) -> usize {
        let (number, value) = (self.number, self.value);
        let is_below = |index| leaf.compare_by_number(index, number, value).is_lt();
        self.is_last = self.is_last && leaf.len().checked_sub(1).is_none_or(is_below);
        if self.is_last { leaf.len() } else { partition_point(0..leaf.len(), is_below) }
    }

    fn split(&self) -> Split {
        if self.is_last { Split::BeforeLast } else { Split::InTheMiddle }
    }
}

impl Tree {
    /// Inserts an entry without a note.
    pub(crate) fn insert_by_number(&mut self, number: u64, value: &[u8]) {
        let entry = Entry { key: &number.to_be_bytes(), note: &[], value: value.into() };
        self.change_on(&mut ToEntry::new(number, value), &mut |leaf, index| leaf.insert(index, entry));
    }

    /// Removes an entry. Returns whether it was here.
    pub(crate) fn remove_by_number(&mut self, number: u64, value: &[u8]) -> bool {
        let mut is_here = false;
        self.change_on(&mut ToEntry::new(number, value), &mut |leaf, index| {
            is_here = index < leaf.len() && leaf.compare_by_number(index, number, value).is_eq();
            if is_here {
                leaf.remove(index..index + 1);
            }
        });
        is_here
    }
}
