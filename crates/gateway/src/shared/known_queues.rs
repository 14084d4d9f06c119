//! The queues that a gateway has found in one database: lists, sorted sets and streams.
//!
//! A pattern such as `bull:*:wait` may have to be compared with millions of keys. So each look reads one page for each pattern, and
//! the next look goes on behind that page. A queue that was found once is remembered, and every look reads its length.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use jumpgate_types::api::{CollectionKind, Key};
use tokio::time::Instant;

/// An empty queue has no key. It is reported for this long with the length 0, on which alerts and autoscalers depend.
const EMPTY_KEPT_FOR: Duration = Duration::from_secs(3600);

/// The type and length of the queues that one look has read, by name. `None` for a name without a queue.
pub(crate) type Lengths = BTreeMap<String, Option<(CollectionKind, u64)>>;

/// What one look leaves for the next.
#[derive(Debug, Default)]
pub(crate) struct KnownQueues {
    /// The key behind which each pattern's listing goes on, by the pattern's number.
    pub(crate) cursors: BTreeMap<usize, Option<Key>>,
    /// The patterns that were searched for.
    patterns: Vec<String>,
    /// When each queue last had a key.
    seen_at: BTreeMap<String, Instant>,
}

impl KnownQueues {
    /// Forgets what was found, unless that was for these `patterns`.
    pub(crate) fn search_for(&mut self, patterns: &[String]) {
        if self.patterns != patterns {
            *self = Self { patterns: patterns.to_vec(), ..Self::default() };
        }
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.seen_at.keys()
    }

    /// Remembers the longest `count` queues of `lengths`, and returns those. A name without a queue stays only if it had one lately.
    pub(crate) fn keep_longest(&mut self, now: Instant, lengths: Lengths, count: usize) -> Lengths {
        let with_time = |(name, queue): (String, Option<_>)| {
            let seen_at = queue.map(|_| now).or_else(|| self.seen_at.get(&name).copied())?;
            (now.saturating_duration_since(seen_at) < EMPTY_KEPT_FOR).then_some((name, queue, seen_at))
        };
        let mut queues: Vec<_> = lengths.into_iter().filter_map(with_time).collect();
        queues.sort_by_key(|(_, queue, seen_at)| Reverse((queue.map(|(_, length)| length), *seen_at)));
        queues.truncate(count);
        self.seen_at = queues.iter().map(|(name, _, seen_at)| (name.clone(), *seen_at)).collect();
        queues.into_iter().map(|(name, queue, _)| (name, queue)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_emptied_queue_stays_for_an_hour_unless_others_need_its_place() {
        let (mut known, start) = (KnownQueues::default(), Instant::now());
        let mut look = |minutes: u64, lengths: &[(&str, Option<u64>)]| {
            let lengths =
                lengths.iter().map(|(name, length)| ((*name).to_owned(), length.map(|it| (CollectionKind::List, it))));
            let kept = known.keep_longest(start + Duration::from_secs(60 * minutes), lengths.collect(), 2);
            kept.into_keys().collect::<String>()
        };
        assert_eq!(look(0, &[("a", Some(1)), ("b", Some(3)), ("c", Some(2)), ("d", None)]), "bc");
        assert_eq!(look(59, &[("b", None), ("c", Some(2))]), "bc");
        assert_eq!(look(60, &[("b", None), ("c", None)]), "c");
        assert_eq!(look(61, &[("a", Some(1)), ("c", None), ("e", Some(1))]), "ae");
    }
}
