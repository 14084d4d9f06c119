//! Counts how often commands name each key of one key space, in bounded memory.

use std::cmp::Reverse;
use std::collections::HashMap;

use jumpgate_types::base::Blob;

/// With this many different keys, all but the busiest are forgotten. A key that comes back then begins at zero.
const KEYS_MAX: usize = 8192;
/// So many keys stay then, and so many are reported.
const BUSIEST_MAX: usize = 1024;
/// Longer names that begin alike count as one.
const NAME_BYTES_MAX: usize = 256;

/// The numbers of commands by the names of their keys.
#[derive(Default)]
pub(super) struct KeyCounts(HashMap<Box<[u8]>, u64>);

impl KeyCounts {
    pub(super) fn add(&mut self, name: &[u8]) {
        let name = &name[..name.len().min(NAME_BYTES_MAX)];
        if let Some(count) = self.0.get_mut(name) {
            *count += 1;
            return;
        }
        if self.0.len() == KEYS_MAX {
            let busiest = self.take_busiest();
            self.0.extend(busiest);
        }
        self.0.insert(name.into(), 1);
    }

    /// The busiest keys, in no order.
    pub(super) fn finish(&mut self) -> Vec<(Blob, u64)> {
        self.take_busiest().into_iter().map(|(name, count)| (Blob::from(&*name), count)).collect()
    }

    fn take_busiest(&mut self) -> Vec<(Box<[u8]>, u64)> {
        let mut all: Vec<_> = self.0.drain().collect();
        if all.len() > BUSIEST_MAX {
            all.select_nth_unstable_by_key(BUSIEST_MAX, |(_, count)| Reverse(*count));
            all.truncate(BUSIEST_MAX);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_key_keeps_its_count_among_very_many_others() {
        let mut counts = KeyCounts::default();
        for nth in 0..100_000_u32 {
            counts.add(&nth.to_be_bytes());
            if nth % 1000 == 0 {
                counts.add(b"busy key");
            }
            assert!(counts.0.len() <= KEYS_MAX);
        }
        assert_eq!(
            counts.finish().into_iter().max_by_key(|(_, count)| *count),
            Some((Blob::from(&b"busy key"[..]), 100))
        );
    }
}
