//! The fast way for reads: if this node leads the key's partition, it answers at once, without building a request. Most
//! reads take this way, and a request would cost more than the read itself.

use jumpgate_collections::{StringRef, StringSink};
use jumpgate_types::api::{Key, KeySpace, Value};
use jumpgate_types::base::Instant;
use smallvec::SmallVec;

use super::{ShardCore, validation};
use crate::replica::Replica;
use crate::store::{Stored, Table};

impl ShardCore {
    /// The value of `key`, as for a linearizable read. The outer `None` means that the read needs a
    /// [request](Self::handle_request).
    pub fn read_at_once(&mut self, now: Instant, key: &Key) -> Option<Option<Value>> {
        let index = self.place_led(now, key)?;
        let value = self.replicas[index].read(now, key).ok()?;
        self.scans.note_request(now);
        self.note_use(now, index, key);
        Some(value)
    }

    /// Like [`Self::read_at_once`], for the `keys` at the indices `nths`, so that their cache misses overlap. Puts each
    /// value into `found`, at the index of its key.
    pub fn read_all_at_once(
        &mut self,
        now: Instant,
        keys: &[&Key],
        nths: impl Iterator<Item = usize>,
        found: &mut [Option<Option<Value>>],
    ) {
        let led: Vec<(usize, usize)> = nths.filter_map(|nth| Some((nth, self.place_led(now, keys[nth])?))).collect();
        if led.is_empty() {
            return;
        }
        self.scans.note_request(now);
        let places: Vec<(&Replica, &Key)> =
            led.iter().map(|(nth, index)| (&self.replicas[*index], keys[*nth])).collect();
        for ((nth, _), value) in led.iter().zip(Replica::read_all(now, &places)) {
            found[*nth] = value.ok();
        }
        for (nth, index) in led.into_iter().filter(|(nth, _)| found[*nth].is_some()) {
            self.note_use(now, index, keys[nth]);
        }
    }

    /// Passes the strings of the first `keys` to `sink`, as for linearizable reads, and returns their number. It stops before
    /// a key that needs a [request](Self::handle_request), or holds no string.
    pub fn read_strings(&mut self, now: Instant, keys: &[Key], sink: &mut StringSink<'_>) -> usize {
        let mut indices = SmallVec::<[usize; 4]>::with_capacity(keys.len());
        let mut last = (KeySpace::Main, None);
        for key in keys {
            // A database lies in one partition.
            if last.0 == KeySpace::Main || last.0 != key.space() {
                last = (key.space(), self.place_led(now, key));
            }
            let Some(index) = last.1 else { break };
            indices.push(index);
        }
        let (replicas, mut count) = (&self.replicas, 0);
        let mut pass = |record: Option<&Stored>| {
            let (replica, key) = (&replicas[indices[count]], &keys[count]);
            if let Ok(string) = replica.string(now, key, record) {
                count += 1;
                return sink(string.map(StringRef::Whole));
            }
            let Some(long) = record.and_then(|record| replica.long_string(now, key, record)) else { return false };
            count += 1;
            sink(Some(StringRef::Long(&long)))
        };
        match indices[..] {
            [] => return 0,
            [index] => pass(replicas[index].table().read(&keys[0])),
            _ => {
                let searches = indices.iter().zip(keys).map(|(index, key)| (replicas[*index].table(), key));
                Table::read_all(&searches.collect::<Vec<_>>()).into_iter().all(pass)
            }
        };
        self.scans.note_request(now);
        indices.iter().zip(&keys[..count]).for_each(|(index, key)| self.note_use(now, *index, key));
        count
    }

    /// The index of the replica that may answer a read of `key` as its primary. `route` checks the same conditions for
    /// a request.
    fn place_led(&mut self, now: Instant, key: &Key) -> Option<usize> {
        if now >= self.context.lease_until
            || self.context.view.is_degraded(now)
            || validation::is_too_long(key, &self.context)
            || key.level() > self.context.view.level
        {
            return None;
        }
        let partition =
            self.context.view.partition_of(key.as_bytes()).filter(|partition| self.replicas.owns(*partition))?;
        self.catch_up(now, partition);
        let leads = self.context.leads(partition) && !self.context.view.table[partition.index()].is_lost();
        leads.then(|| self.replicas.index_of(partition))
    }
}
