//! Channels and patterns that have subscribers, and which of them a message is for.

use std::collections::BTreeMap;
use std::ops::{Bound, Index, IndexMut};

use jumpgate_types::base::Blob;
use jumpgate_types::redis::{ChannelScope, TopicKind};
use smallvec::SmallVec;

use crate::glob::Pattern;

/// So many patterns are looked at under one hold of a lock.
const PAGE_PATTERNS: usize = 1024;
/// So many patterns are ruled out, or bytes compared, in the time of one search for a key.
const PATTERNS_PER_WORK: usize = 32;
const COMPARISONS_PER_WORK: usize = 512;
/// Parsing a byte of a pattern takes as long as so many comparisons.
const COMPARISONS_TO_PARSE: usize = 8;

/// One page of the patterns that may match a channel. Ask [`matches()`] for each, without holding a lock.
#[derive(Clone, Debug)]
pub struct Candidates<T> {
    /// Each with its value.
    pub patterns: Vec<(Blob, T)>,
    /// The last pattern that was looked at, if there may be more.
    pub reached: Option<Blob>,
    /// The work of finding them, in searches for a key.
    pub work: usize,
}

/// The subscribers of one channel or pattern, counted by their scopes. No count is 0.
#[derive(Clone, Debug, Default)]
pub struct SubscriberCounts(SmallVec<[(ChannelScope, u32); 2]>);

impl SubscriberCounts {
    /// The count of this very scope.
    #[must_use]
    pub fn of(&self, scope: ChannelScope) -> u32 {
        self.iter().find(|(own, _)| *own == scope).map_or(0, |(_, count)| count)
    }

    /// Changes the count of `scope`.
    pub fn set(&mut self, scope: ChannelScope, count: u32) {
        self.0.retain(|(own, _)| *own != scope);
        if count > 0 {
            self.0.push((scope, count));
        }
    }

    /// The number of subscribers that share channels with a client of `scope`.
    #[must_use]
    pub fn seen_from(&self, scope: ChannelScope) -> u32 {
        self.iter().filter(|(own, _)| own.shares_with(scope)).map(|(_, count)| count).fold(0, u32::saturating_add)
    }

    /// Whether there is no subscriber.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All counts.
    pub fn iter(&self) -> impl Iterator<Item = (ChannelScope, u32)> {
        self.0.iter().copied()
    }
}

/// A value for each channel and pattern, indexed by their kind.
#[derive(Clone, Debug)]
pub struct Topics<T>([BTreeMap<Blob, T>; 3]);

impl<T> Default for Topics<T> {
    fn default() -> Self {
        Self(Default::default())
    }
}

impl<T> Index<TopicKind> for Topics<T> {
    type Output = BTreeMap<Blob, T>;

    fn index(&self, kind: TopicKind) -> &Self::Output {
        &self.0[kind as usize]
    }
}

impl<T> IndexMut<TopicKind> for Topics<T> {
    fn index_mut(&mut self, kind: TopicKind) -> &mut Self::Output {
        &mut self.0[kind as usize]
    }
}

impl<T> Topics<T> {
    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(BTreeMap::is_empty)
    }

    /// All of them.
    pub fn iter(&self) -> impl Iterator<Item = (TopicKind, &Blob, &T)> {
        TopicKind::ALL.into_iter().flat_map(|kind| self[kind].iter().map(move |(name, value)| (kind, name, value)))
    }

    /// The next patterns after `after` that may match `channel`, each with what `value` makes of its own.
    pub fn candidates<V>(&self, channel: &[u8], after: Option<&Blob>, value: impl Fn(&T) -> V) -> Candidates<V> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let (mut patterns, mut count, mut reached) = (Vec::new(), 0, None);
        for (pattern, own) in self[TopicKind::Pattern].range((start, Bound::Unbounded)).take(PAGE_PATTERNS) {
            if begins_alike(pattern, channel) {
                patterns.push((pattern.clone(), value(own)));
            }
            count += 1;
            reached = (count == PAGE_PATTERNS).then(|| pattern.clone());
        }
        Candidates { patterns, reached, work: count / PATTERNS_PER_WORK }
    }
}

/// Whether a message to `channel` is for `pattern`, which is one of its [`Candidates`].
#[must_use]
pub fn matches(pattern: &[u8], channel: &[u8]) -> bool {
    Pattern::for_keys_of(channel.len(), pattern).matches(channel)
}

/// The most work that [`matches()`] can take, in searches for a key. Only what stands between two stars is tried at each place.
#[must_use]
pub fn work_to_match(pattern: &[u8], channel: &[u8]) -> usize {
    let is_star = |byte: &u8| *byte == b'*';
    let stars = pattern.iter().position(is_star).zip(pattern.iter().rposition(is_star));
    let between = stars.map_or(0, |(first, last)| last - first);
    1 + (COMPARISONS_TO_PARSE * pattern.len() + between * channel.len()) / COMPARISONS_PER_WORK
}

/// Rules out most patterns without parsing them. As in Redis, not even `*` matches the empty name.
fn begins_alike(pattern: &[u8], channel: &[u8]) -> bool {
    let literal = pattern.iter().take_while(|byte| !matches!(byte, b'*' | b'?' | b'[' | b'\\'));
    pattern.is_empty() == channel.is_empty() && literal.zip(channel).all(|(expected, found)| expected == found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matching(topics: &Topics<()>, channel: &str) -> Vec<String> {
        let (channel, mut found, mut after) = (channel.as_bytes(), Vec::new(), None);
        loop {
            let Candidates { patterns, reached, .. } = topics.candidates(channel, after.as_ref(), |()| ());
            assert!(patterns.len() <= PAGE_PATTERNS);
            let patterns = patterns.iter().filter(|(pattern, ())| matches(pattern, channel));
            found.extend(patterns.map(|(pattern, ())| String::from_utf8_lossy(pattern).into_owned()));
            after = reached;
            if after.is_none() {
                return found;
            }
        }
    }

    #[test]
    fn each_matching_pattern_is_found_once_across_pages() {
        let mut topics = Topics::default();
        let names = "* a\\b a? a ab? b* [ab]b".split(' ');
        topics[TopicKind::Pattern].extend(names.map(|name| (Blob::from(name.as_bytes()), ())));
        assert_eq!(matching(&topics, "ab"), ["*", "[ab]b", "a?", "a\\b"]);
        assert!(matching(&topics, "").is_empty());
        topics[TopicKind::Pattern].extend((0..3000).map(|nth| (format!("[a{nth}]b").into_bytes().into(), ())));
        assert_eq!(matching(&topics, "ab").len(), 3004);
    }

    #[test]
    fn only_a_search_between_stars_costs_more_for_a_long_channel() {
        let channel = [b'a'; 60_000];
        assert_eq!([b"a*a*", b"*aab", b"aab*"].map(|pattern| work_to_match(pattern, &channel)), [235, 1, 1]);
    }
}
