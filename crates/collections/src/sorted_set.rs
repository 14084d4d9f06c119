//! [`SortedSet`]: Redis' sorted sets, and the encoding of their scores.

use std::convert::Infallible;
use std::ops::Range;

use jumpgate_types::base::Blob;

use crate::collection::{Form, typed};
use crate::head::Head;
use crate::leaf::Item;
use crate::members::address_of;
use crate::rows::SCORE_BYTES;
use crate::sizes::sizes;

const SIGN: u64 = 1 << 63;
/// Longer members aren't merged, because a merge copies even those that it leaves alone.
const MERGED_BYTES_MAX: usize = 256;

typed! {
    /// Distinct members, ranked by their scores and then by their bytes. No score is NaN, and -0 is 0.
    SortedSet
}

impl SortedSet {
    /// A new set of these distinct members. Sorting them first takes memory, and is much faster than inserting them.
    #[must_use]
    pub fn of_members(members: &[(&[u8], f64)]) -> Self {
        let mut set = Self::default();
        if members.len() <= sizes().inline_members_max {
            members.iter().for_each(|(member, score)| set.put(member, *score));
            return set;
        }
        let mut values = Vec::new();
        let mut rows = Vec::with_capacity(members.len());
        for (member, score) in members {
            let start = values.len();
            values.extend_from_slice(&encode(*score).to_be_bytes());
            values.extend_from_slice(member);
            rows.push((u128::from_be_bytes(address_of(member)), start..values.len()));
        }
        rows.sort_unstable_by_key(|(address, _)| *address);
        rows.dedup_by_key(|(address, _)| *address);
        set.0.enlarge(|_, _| unreachable!("it is empty"));
        set.0.append_rows(rows.into_iter().map(|(address, value)| (address.to_be_bytes(), values[value].into())));
        set
    }

    /// The score of `member`.
    #[must_use]
    pub fn score(&self, member: &[u8]) -> Option<f64> {
        self.0.find(member).map(|row| split_score(row).1)
    }

    /// The rank of `member`, and its score.
    #[must_use]
    pub fn rank(&self, member: &[u8]) -> Option<(usize, f64)> {
        self.score(member).map(|score| (self.count_below(score, member), score))
    }

    /// The number of members that rank below one with this score and these bytes.
    #[must_use]
    pub fn count_below(&self, score: f64, member: &[u8]) -> usize {
        self.count_below_key(encode(score), member)
    }

    /// The number of members whose scores are at most `score`.
    #[must_use]
    pub fn count_through(&self, score: f64) -> usize {
        self.count_below_key(encode(score) + 1, &[])
    }

    /// Gives members their scores, as if in this order. A missing member gets its score if it `adds` members, and
    /// another one if `replaces` says so for its old and new score. Returns how often a score has changed.
    ///
    /// It copies all members first. If that isn't worth it, it returns `None` and does nothing.
    pub fn merge(&mut self, given: &[(f64, &[u8])], adds: bool, replaces: impl Fn(f64, f64) -> bool) -> Option<usize> {
        if given.iter().any(|(_, member)| member.len() > MERGED_BYTES_MAX) {
            return None;
        }
        let sorted = self.0.prepare_merge(given.iter().map(|(_, member)| *member), adds)?;
        let mut values = Vec::with_capacity(given.iter().map(|(_, member)| SCORE_BYTES + member.len()).sum());
        let mut starts = Vec::with_capacity(given.len() + 1);
        for (score, member) in given {
            starts.push(values.len());
            values.extend_from_slice(&encode(*score).to_be_bytes());
            values.extend_from_slice(member);
        }
        starts.push(values.len());
        let mut by_member = Vec::with_capacity(sorted.len());
        by_member.extend(sorted.chunk_by(|one, next| one.0 == next.0));
        let mut changed = 0;
        self.0.put_rows(
            &by_member,
            |repeats| &repeats[0].0[..],
            |repeats, value| {
                let mut known = value.map(|value| decode(&value));
                let mut new_value = None;
                for &(_, nth) in *repeats {
                    let score = given[nth].0;
                    if known != Some(score) && known.map_or(adds, |known| replaces(known, score)) {
                        known = Some(score);
                        new_value = Some(Item::from(&values[starts[nth]..starts[nth + 1]]));
                        changed += 1;
                    }
                }
                new_value
            },
        );
        Some(changed)
    }

    /// Gives `member` a score, and returns its previous score. If both are equal, nothing is written.
    pub fn insert(&mut self, member: &[u8], score: f64) -> Option<f64> {
        let mut before = None;
        let Ok(()) = self.update(member, |known| {
            before = known;
            Ok::<_, Infallible>((known != Some(score)).then_some(score))
        });
        before
    }

    /// Shows `decide` the score of `member`, and gives it the other score that `decide` returns, if any.
    ///
    /// # Errors
    ///
    /// That of `decide`. Nothing is written then.
    pub fn update<E>(
        &mut self,
        member: &[u8],
        decide: impl FnOnce(Option<f64>) -> Result<Option<f64>, E>,
    ) -> Result<(), E> {
        if let Form::Rows(rows) = &self.0.form {
            let address = address_of(member);
            if let Some(score) = decide(rows.get(&address).map(|row| decode(&row.value)))? {
                self.0.put_row(&address, Item::from(&row_of(member, score)));
            }
        } else if let Some(score) = decide(self.score(member))? {
            self.put(member, score);
        }
        Ok(())
    }

    /// Gives `member` a score that it doesn't have.
    pub fn put(&mut self, member: &[u8], score: f64) {
        let mut rank = 0;
        if let Form::Inline(_) = self.0.form {
            self.remove(member);
            rank = self.count_below(score, member);
        }
        self.0.put_member(member, Item::from(&row_of(member, score)), rank);
    }

    /// Removes `member`. Returns whether it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.0.remove_member(member)
    }

    /// Removes the members with these ranks, which must exist.
    pub fn remove_range(&mut self, ranks: Range<usize>) {
        if let Form::Inline(_) = self.0.form {
            return self.0.remove_ranks(ranks);
        }
        let mut addresses = Vec::with_capacity(ranks.len());
        addresses.extend(self.range(ranks.clone()).map(|(member, _)| address_of(&member)));
        addresses.sort_unstable_by_key(|address| u128::from_be_bytes(*address));
        self.0.cut_rows(ranks, &addresses);
    }

    /// The members with these ranks and their scores, as far as there are any.
    pub fn range(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = (Item<'_>, f64)> + Clone {
        let order = if let Form::Rows(rows) = &self.0.form { rows.order.as_ref() } else { None };
        let inline = self.0.values(if order.is_some() { 0..0 } else { ranks.clone() }).map(split_score);
        inline.chain(order.map(|order| order.range(ranks)).into_iter().flatten().map(|it| (it.value, decode(it.key))))
    }

    /// About `count` members from `cursor` on, in any order, and the next cursor, which is 0 at the end.
    pub fn scan(&self, cursor: u64, count: usize) -> (impl Iterator<Item = (Item<'_>, f64)>, u64) {
        let (ranks, next) = self.0.scan(cursor, count);
        (self.0.values(ranks).map(split_score), next)
    }

    fn count_below_key(&self, key: u64, member: &[u8]) -> usize {
        let key = key.to_be_bytes();
        let is_below = |row: &Item<'_>| row.split_at_checked(SCORE_BYTES) < Some((&key, member));
        match &self.0.form {
            Form::Inline(head) => Head(head).values().take_while(is_below).count(),
            Form::Rows(rows) => rows.order.as_ref().map_or(0, |order| order.rank(&key, member)),
        }
    }
}

fn row_of(member: &[u8], score: f64) -> Blob {
    Blob::from([&encode(score).to_be_bytes(), member].concat())
}

/// A number that sorts like `score`.
fn encode(score: f64) -> u64 {
    let bits = (score + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

fn decode(bytes: &[u8]) -> f64 {
    let key = bytes.first_chunk().map_or(SIGN, |bytes| u64::from_be_bytes(*bytes));
    f64::from_bits(if key & SIGN == 0 { !key } else { key ^ SIGN })
}

/// The member and the score in a row.
pub(crate) fn split_score(row: Item<'_>) -> (Item<'_>, f64) {
    (row.split_at(SCORE_BYTES).1, decode(&row))
}
