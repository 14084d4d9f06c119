//! The leaves of a tree. Their entries are packed into one allocation, so a leaf is copied with one `memcpy`.
//!
//! ```text
//! an entry   key length │ note length │ key │ note │ value, unless it is large
//! ```

use std::cmp::Ordering;
use std::hint::black_box;
use std::ops::{Deref, Range};

use jumpgate_types::base::{Blob, Mover};

use crate::sizes::{LEAF_ITEMS_MAX, PACKED_BYTES_MAX, sizes};

/// A search in a leaf first chooses among groups of this many entries.
const GROUP_ITEMS: usize = 4;

/// Borrowed bytes of a member, a field or a value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Item<'a> {
    bytes: &'a [u8],
    /// The allocation that contains the bytes, if it can be shared.
    owner: Option<&'a Blob>,
}

impl<'a> Item<'a> {
    /// The bytes, for as long as the collection is borrowed.
    #[must_use]
    pub const fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    /// The bytes as a blob. Large values aren't copied, unless sharing would keep a much larger allocation alive.
    #[must_use]
    #[inline]
    pub fn to_blob(self) -> Blob {
        match self.owner.filter(|owner| self.len() >= owner.len() - owner.len() / 8) {
            Some(owner) => Blob(owner.0.slice_ref(self.bytes)),
            None => Blob::from(self.bytes),
        }
    }

    /// The first `length` bytes, and the others. Damaged memory may have fewer.
    pub(crate) fn split_at(self, length: usize) -> (Self, Self) {
        let (first, others) = self.bytes.split_at(length.min(self.len()));
        (Self { bytes: first, ..self }, Self { bytes: others, ..self })
    }

    /// Whether both have the same bytes. It doesn't read a value that they share.
    pub(crate) fn equals(self, other: Self) -> bool {
        std::ptr::eq(self.bytes, other.bytes) || self.bytes == other.bytes
    }
}

impl Deref for Item<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.bytes
    }
}

impl<'a> From<&'a [u8]> for Item<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self { bytes, owner: None }
    }
}

impl<'a> From<&'a Blob> for Item<'a> {
    fn from(blob: &'a Blob) -> Self {
        Self { bytes: blob, owner: Some(blob) }
    }
}

/// One entry of a tree. Entries are ordered by key, and then by value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    /// At most 255 bytes, like the note.
    pub key: &'a [u8],
    pub note: &'a [u8],
    pub value: Item<'a>,
}

impl Entry<'_> {
    /// The entry's approximate memory, with its share of the leaf, of the inner nodes, and of the allocator's rounding.
    pub(crate) fn bytes(&self) -> usize {
        let bytes = 2 + self.key.len() + self.note.len() + self.value.len();
        bytes + bytes.min(512) / 8 + if self.value.len() > PACKED_BYTES_MAX { 64 } else { 10 }
    }
}

/// Entries in order. Just before a leaf is split, it holds one entry too many.
#[derive(Clone, Debug)]
pub(crate) struct Leaf {
    count: u8,
    /// Where each entry begins, and where the last one ends.
    starts: [u16; LEAF_ITEMS_MAX + 2],
    bytes: Vec<u8>,
    /// A bit for each entry whose value is in `large`.
    is_large: u64,
    large: Vec<Blob>,
}

impl Default for Leaf {
    fn default() -> Self {
        Self { count: 0, starts: [0; LEAF_ITEMS_MAX + 2], bytes: Vec::new(), is_large: 0, large: Vec::new() }
    }
}

impl Leaf {
    pub(crate) const fn len(&self) -> usize {
        self.count as usize
    }

    pub(crate) fn is_overfull(&self) -> bool {
        self.len() > sizes().leaf_items_max || self.bytes.len() > sizes().leaf_bytes_max
    }

    /// Whether both fit into one leaf with room to spare, so that it isn't split again at once.
    pub(crate) fn fits_with(&self, other: &Self) -> bool {
        self.len() + other.len() <= sizes().leaf_items_max * 2 / 3
            && self.bytes.len() + other.bytes.len() <= sizes().leaf_bytes_max * 2 / 3
    }

    #[inline]
    pub(crate) fn get(&self, index: usize) -> Entry<'_> {
        let packed = &self.bytes[self.span(index)];
        let (key, rest) = packed[2..].split_at(usize::from(packed[0]));
        let (note, value) = rest.split_at(usize::from(packed[1]));
        Entry { key, note, value: self.large_place(index).map_or(value.into(), |place| (&self.large[place]).into()) }
    }

    /// The indices of the entries whose keys have the same [`first_word`] as `key`. This scans the groups and then one
    /// group, because a binary search would wait for one cache miss after the other.
    pub(crate) fn candidates(&self, key: &[u8]) -> Range<usize> {
        let wanted = first_word(key, key.len());
        let word_at = |start: &u16| {
            let start = usize::from(*start);
            match self.bytes.get(start..start + 10) {
                Some([8..=u8::MAX, _, word @ ..]) => first_word(word, 8),
                _ => first_word(&self.bytes[start + 2..], self.bytes[start].into()),
            }
        };
        let starts = &self.starts[..self.len()];
        let (groups, _) = starts.as_chunks::<GROUP_ITEMS>();
        let passed = GROUP_ITEMS * groups.iter().filter(|[.., last]| word_at(last) < wanted).count();
        let below =
            passed + starts[passed..].iter().take(GROUP_ITEMS - 1).filter(|start| word_at(start) < wanted).count();
        // Equal scores, and the entries of a stream, fill whole leaves.
        let mut alike = starts[below..].iter().take_while(|start| word_at(start) == wanted);
        match alike.next() {
            None => below..below,
            Some(_) if starts.last().is_some_and(|last| word_at(last) == wanted) => below..starts.len(),
            Some(_) => below..below + 1 + alike.count(),
        }
    }

    /// Compares the entry at `index` with a key and a value. All keys must be numbers of 8 bytes, without notes.
    #[inline]
    pub(crate) fn compare_by_number(&self, index: usize, number: u64, value: &[u8]) -> Ordering {
        let start = usize::from(self.starts[index]);
        let own = self.bytes[start + 2..].first_chunk().map_or(0, |key| u64::from_be_bytes(*key));
        if own != number {
            own.cmp(&number)
        } else if self.is_large == 0 {
            self.bytes[start + 10..usize::from(self.starts[index + 1])].cmp(value)
        } else {
            self.get(index).value.bytes.cmp(value)
        }
    }

    /// Whether its entry at `index` is a copy of the one that `other` has at `other_index`.
    pub(crate) fn has_same(&self, index: usize, other: &Self, other_index: usize) -> bool {
        let large =
            |leaf: &Self, index| leaf.large_place(index).map(|place| std::ptr::from_ref(&leaf.large[place][..]));
        self.bytes[self.span(index)] == other.bytes[other.span(other_index)]
            && large(self, index) == large(other, other_index)
    }

    /// Prefetches the leaf's own fields, which say where its entries are.
    pub(crate) fn touch(&self) -> usize {
        self.len() + self.bytes.len() + self.large.len() + usize::from(self.starts[LEAF_ITEMS_MAX / 2])
    }

    /// Prefetches the start of each entry.
    pub(crate) fn touch_entries(&self) {
        black_box(self.starts[..self.len()].iter().fold(0, |sum, start| sum ^ self.bytes[usize::from(*start)]));
    }

    pub(crate) fn insert(&mut self, index: usize, Entry { key, note, value }: Entry<'_>) {
        let is_large = value.len() > sizes().packed_bytes_max;
        if is_large {
            self.large.reserve_exact(1);
            self.large.insert(self.large_before(index), value.to_blob());
        }
        let below = self.is_large & below(index);
        self.is_large = (self.is_large ^ below) << 1 | u64::from(is_large) << index | below;
        let packed = if is_large { &[] } else { value.bytes };
        let count = self.len();
        let length = 2 + key.len() + note.len() + packed.len();
        self.reserve(self.bytes.len() + length);
        self.count += 1;
        self.bytes.extend_from_slice(&[key.len() as u8, note.len() as u8]);
        [key, note, packed].into_iter().for_each(|part| self.bytes.extend_from_slice(part));
        if index < count {
            self.bytes[self.starts[index].into()..].rotate_right(length);
        }
        self.starts.copy_within(index..=count, index + 1);
        self.starts[index + 1..count + 2].iter_mut().for_each(|later| *later += length as u16);
    }

    /// Replaces the entry at `index` by one with the same key. No other entry moves if both have the same size.
    pub(crate) fn replace(&mut self, index: usize, entry: Entry<'_>) {
        let span = self.span(index);
        let is_packed = self.large_place(index).is_none();
        if is_packed && span.len() == 2 + entry.key.len() + entry.note.len() + entry.value.len() {
            self.bytes[span.start + 1] = entry.note.len() as u8;
            let (note, value) = self.bytes[span][2 + entry.key.len()..].split_at_mut(entry.note.len());
            note.copy_from_slice(entry.note);
            value.copy_from_slice(&entry.value);
        } else {
            self.remove(index..index + 1);
            self.insert(index, entry);
        }
    }

    /// Makes room for `bytes` in all, rounded up as the allocator would anyway. Doubling would leave a quarter unused.
    fn reserve(&mut self, bytes: usize) {
        if bytes > self.bytes.capacity() {
            let step = bytes.next_power_of_two().div_ceil(8);
            self.bytes.reserve_exact(bytes.next_multiple_of(step) - self.bytes.len());
        }
    }

    /// Calls `push` until that returns false, or the leaf has to be split. Returns whether it has to be.
    pub(crate) fn fill(&mut self, mut push: impl FnMut(&mut Self) -> bool) -> bool {
        self.bytes.reserve(sizes().leaf_bytes_max);
        while push(self) {
            if self.is_overfull() {
                return true;
            }
        }
        self.bytes = self.bytes.as_slice().into();
        false
    }

    pub(crate) fn remove(&mut self, Range { start, end }: Range<usize>) {
        if self.is_large != 0 {
            self.large.drain(self.large_before(start)..self.large_before(end));
            self.is_large = self.is_large >> end << start | self.is_large & below(start);
        }
        let count = self.len();
        let length = self.starts[end] - self.starts[start];
        self.bytes.copy_within(usize::from(self.starts[end]).., self.starts[start].into());
        self.bytes.truncate(self.bytes.len() - usize::from(length));
        self.starts.copy_within(end..=count, start);
        self.count -= (end - start) as u8;
        self.starts[start..usize::from(self.count) + 1].iter_mut().for_each(|later| *later -= length);
        if self.bytes.capacity() > 2 * self.bytes.len() {
            self.bytes.shrink_to_fit();
        }
    }

    /// Keeps the entries before `index`, and returns the others.
    pub(crate) fn split_off(&mut self, index: usize) -> Self {
        let mut upper = Self::default();
        upper.append(self, index..self.len());
        self.large.truncate(self.large_before(index));
        // A copy, because allocators leave a block as it is when it shrinks by less than half.
        self.bytes = self.bytes[..usize::from(self.starts[index])].to_vec();
        (self.count, self.is_large) = (index as u8, self.is_large & below(index));
        upper
    }

    /// Adds some entries of `other` at the end.
    pub(crate) fn append(&mut self, other: &Self, range: Range<usize>) {
        let (count, end) = (self.len(), self.bytes.len() as u16);
        let starts = &other.starts[range.start..=range.end];
        let bytes = &other.bytes[starts[0].into()..starts[range.len()].into()];
        let large = &other.large[other.large_before(range.start)..other.large_before(range.end)];
        self.bytes.reserve_exact(bytes.len());
        self.bytes.extend_from_slice(bytes);
        self.large.reserve_exact(large.len());
        self.large.extend_from_slice(large);
        self.starts[count..].iter_mut().zip(starts).for_each(|(own, start)| *own = start - starts[0] + end);
        self.is_large |= (other.is_large & below(range.end)) >> range.start << count;
        self.count += range.len() as u8;
    }

    /// Passes its blocks to `mover`.
    pub(crate) fn defragment(&mut self, mover: &mut Mover<'_>) {
        mover.visit_vec(&mut self.bytes);
        mover.visit_vec(&mut self.large);
        self.large.iter_mut().for_each(|value| mover.visit_blob(value));
    }

    fn span(&self, index: usize) -> Range<usize> {
        self.starts[index].into()..self.starts[index + 1].into()
    }

    fn large_place(&self, index: usize) -> Option<usize> {
        (self.is_large >> index & 1 == 1).then(|| self.large_before(index))
    }

    const fn large_before(&self, index: usize) -> usize {
        (self.is_large & below(index)).count_ones() as usize
    }
}

/// The bits of the entries before `index`.
const fn below(index: usize) -> u64 {
    (1 << index) - 1
}

/// The first 8 bytes of a key as a number, padded with zeros. The key is the first `length` bytes of `bytes`.
#[inline]
fn first_word(bytes: &[u8], length: usize) -> u64 {
    match bytes.first_chunk().filter(|_| length >= 8) {
        Some(word) => u64::from_be_bytes(*word),
        None => bytes[..length].iter().zip((0..8).rev()).map(|(byte, place)| u64::from(*byte) << (8 * place)).sum(),
    }
}
