//! Changes many rows in the order of their addresses.

use std::ops::Range;

use jumpgate_types::base::Blob;

use super::{Row, Rows, Stamp, remove_from_order};
use crate::leaf::{Entry, Item};
use crate::sizes::{PACKED_BYTES_MAX, sizes};
use crate::tree::Splice;

/// What becomes of the row at one address of a [merge](Rows::merge).
#[derive(Clone, Copy, Debug)]
pub enum RowEdit<'a> {
    /// It stays as it is, or stays missing.
    Keep,
    /// It is removed, if there is one.
    Remove,
    /// It is added or replaced.
    Put(Item<'a>, Stamp),
}

/// A [`Splice`] that owns what its entry borrows.
struct Step<'a> {
    ranks: Range<usize>,
    row: Option<NewRow<'a>>,
}

struct NewRow<'a> {
    address: &'a [u8],
    note: [u8; 14],
    value: Item<'a>,
    /// A large value of a sorted set, which the row shares with its entry in the order.
    shared: Option<Blob>,
}

impl NewRow<'_> {
    fn entry(&self) -> Entry<'_> {
        Entry { key: self.address, note: &self.note, value: self.shared.as_ref().map_or(self.value, Item::from) }
    }
}

impl Rows {
    /// Makes `changes`, whose addresses must rise. `decide` gets each with the row that is there.
    pub fn merge<'a, T>(
        &mut self,
        changes: &'a [T],
        address_of: impl Fn(&'a T) -> &'a [u8],
        mut decide: impl FnMut(&'a T, Option<Row<'_>>) -> RowEdit<'a>,
    ) {
        let (within, above) = changes.split_at(self.start_of_appended(changes, &address_of));
        // The leaves of a part are still in the processor's cache when they are changed.
        for part in within.chunks(sizes().changed_rows_max) {
            self.merge_part(part, &address_of, &mut decide);
        }
        if !above.is_empty() {
            self.append(above.iter().filter_map(|change| match decide(change, None) {
                RowEdit::Put(value, stamp) => Some((address_of(change), value, stamp)),
                RowEdit::Keep | RowEdit::Remove => None,
            }));
        }
    }

    /// Removes the members of a sorted set with these `ranks` by score. `addresses` are theirs, and rise. `removed` sees
    /// each row before.
    pub(crate) fn cut(&mut self, ranks: Range<usize>, addresses: &[[u8; 16]], mut removed: impl FnMut(Row<'_>)) {
        let Some(order) = &mut self.order else { unreachable!("only a sorted set has scores") };
        order.remove(ranks.start..ranks.end.min(order.len()));
        for part in addresses.chunks(sizes().changed_rows_max) {
            self.tree.remove_found(
                part,
                |address| (&address[..], None),
                |_, entry| {
                    if let Some(row) = entry.map(Row::of) {
                        self.sums.subtract(row, true);
                        removed(row);
                    }
                    true
                },
            );
        }
    }

    /// The index of the first change above all rows, if enough are there to be worth appending. Else their number.
    fn start_of_appended<'a, T>(&self, changes: &'a [T], address_of: impl Fn(&'a T) -> &'a [u8]) -> usize {
        let Some(latest) = changes.len().checked_sub(sizes().appended_rows_min()) else { return changes.len() };
        let Some(highest) = self.range(0..self.len()).next_back() else { return 0 };
        let is_within = |change: &'a T| address_of(change) <= highest.address;
        if is_within(&changes[latest]) { changes.len() } else { changes.iter().take_while(|it| is_within(it)).count() }
    }

    fn merge_part<'a, T>(
        &mut self,
        changes: &'a [T],
        address_of: impl Fn(&'a T) -> &'a [u8],
        mut decide: impl FnMut(&'a T, Option<Row<'_>>) -> RowEdit<'a>,
    ) {
        let has_order = self.order.is_some();
        let mut steps: Vec<Step<'a>> = Vec::with_capacity(changes.len());
        let mut outdated = Vec::with_capacity(if has_order { changes.len() } else { 0 });
        let place_of = |change| (address_of(change), None);
        self.tree.find_all(changes, place_of, |change, rank, entry| {
            let old = entry.map(Row::of);
            let row = match decide(change, old) {
                RowEdit::Put(value, stamp) => {
                    let shared = (has_order && value.len() > PACKED_BYTES_MAX).then(|| value.to_blob());
                    let row = NewRow { address: address_of(change), note: stamp.to_note(), value, shared };
                    self.sums.add(Row::of(row.entry()), has_order);
                    Some(row)
                }
                RowEdit::Remove if old.is_some() => None,
                RowEdit::Keep | RowEdit::Remove => return,
            };
            if let Some(old) = old {
                self.sums.subtract(old, has_order);
                if has_order {
                    outdated.push(old.in_order());
                }
            }
            match steps.last_mut() {
                Some(last) if row.is_none() && last.row.is_none() && last.ranks.end == rank => last.ranks.end += 1,
                _ => steps.push(Step { ranks: rank..rank + usize::from(old.is_some()), row }),
            }
        });
        if let Some(order) = &mut self.order {
            // An entry is missed only if memory is damaged.
            order.remove_all(&outdated).into_iter().for_each(|missed| remove_from_order(order, missed));
            let new = steps.iter().filter_map(|step| Some(Row::of(step.row.as_ref()?.entry()).in_order()));
            order.insert_all(new.collect::<Vec<_>>().into_iter());
        }
        self.tree.splice(
            steps.iter().map(|step| Splice { ranks: step.ranks.clone(), entry: step.row.as_ref().map(NewRow::entry) }),
        );
    }
}
