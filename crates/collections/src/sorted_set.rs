//! [`SortedSet`]: Redis' sorted sets, and the encoding of their scores.

use std::ops::Range;

use jumpgate_types::base::Blob;

use crate::collection::{Form, typed};
use crate::head::Head;
use crate::leaf::Item;
use crate::members::address_of;
use crate::rows::SCORE_BYTES;
use crate::sizes::sizes;

const SIGN: u64 = 1 << 63;
/// Longer members aren't prefetched: hashing them a second time takes longer than the cache miss.
const PREFETCHED_BYTES_MAX: usize = 256;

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

    /// Fetches from memory what [`Self::insert`] will need for these scores and members. Long members are left out.
    pub fn prefetch(&self, members: &[(f64, &[u8])]) {
        if let Form::Rows(rows) = &self.0.form
            && rows.tree.is_large()
        {
            let short = members.iter().filter(|(_, member)| member.len() <= PREFETCHED_BYTES_MAX);
            let own: Vec<_> = short.map(|(score, member)| (address_of(member), encode(*score).to_be_bytes())).collect();
            rows.prefetch(own.iter().map(|(address, score)| (&address[..], Some(score[..].into()))));
        }
    }

    /// Gives `member` a score, and returns its previous score. If both are equal, nothing is written.
    pub fn insert(&mut self, member: &[u8], score: f64) -> Option<f64> {
        let before = self.score(member);
        if before != Some(score) {
            self.put(member, score);
        }
        before
    }

    /// Gives `member` a score that it doesn't have.
    pub fn put(&mut self, member: &[u8], score: f64) {
        let mut rank = 0;
        if let Form::Inline(_) = self.0.form {
            self.remove(member);
            rank = self.count_below(score, member);
        }
        let row = Blob::from([&encode(score).to_be_bytes(), member].concat());
        self.0.put_member(member, Item::from(&row), rank);
    }

    /// Removes `member`. Returns whether it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.0.remove_member(member)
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
