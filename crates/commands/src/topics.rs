//! Channels and patterns that have subscribers, and which of them a message is for.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};

use jumpgate_types::base::Blob;
use jumpgate_types::redis::TopicKind;

use crate::glob::Pattern;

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

    /// Those that a message to `channel` is for: first the channel, then patterns. A pattern is tried only if `may_try` allows
    /// the most comparisons of bytes that it can need.
    pub fn matching<'a>(
        &'a self,
        is_sharded: bool,
        channel: &'a Blob,
        mut may_try: impl FnMut(usize) -> bool,
    ) -> impl Iterator<Item = (TopicKind, &'a Blob, &'a T)> {
        let kind = if is_sharded { TopicKind::ShardChannel } else { TopicKind::Channel };
        let exact = self[kind].get_key_value(channel).map(|(name, value)| (kind, name, value));
        let patterns = self[TopicKind::Pattern].iter().take_while(move |_| !is_sharded).filter(move |(pattern, _)| {
            begins_alike(pattern, channel)
                && may_try(pattern.len() * channel.len())
                && Pattern::for_keys_of(channel.len(), pattern).matches(channel)
        });
        exact.into_iter().chain(patterns.map(|(name, value)| (TopicKind::Pattern, name, value)))
    }
}

/// Rules out most patterns without parsing them. As in Redis, not even `*` matches the empty name.
fn begins_alike(pattern: &[u8], channel: &[u8]) -> bool {
    let literal = pattern.iter().take_while(|byte| !matches!(byte, b'*' | b'?' | b'[' | b'\\'));
    pattern.is_empty() == channel.is_empty() && literal.zip(channel).all(|(expected, found)| expected == found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_for_its_channel_and_then_for_patterns_unless_it_is_sharded() {
        let mut topics = Topics::default();
        for (kind, names) in TopicKind::ALL.into_iter().zip(["ab a", "* a\\b a? a ab? b* [ab]b", "ab"]) {
            topics[kind].extend(names.split(' ').map(|name| (Blob::from(name.as_bytes()), name)));
        }
        let channel = Blob::from_static(b"ab");
        let found = |is_sharded, most| -> Vec<&str> {
            topics.matching(is_sharded, &channel, |cost| cost <= most).map(|(_, _, name)| *name).collect()
        };
        assert_eq!(found(false, 100), ["ab", "*", "[ab]b", "a?", "a\\b"]);
        assert_eq!((found(false, 2), found(true, 100)), (vec!["ab", "*"], vec!["ab"]));
    }
}
