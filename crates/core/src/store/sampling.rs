//! Random choices of records: for `RANDOMKEY`, and for evictions, which don't read the records that may not be evicted.

use std::ops::Bound;

use jumpgate_commands::source::KeyGap;
use jumpgate_types::api::{Database, FILES, KeySpace, RESERVED};
use jumpgate_types::base::{EvictInDatabases, Rng};

use super::records::Records;
use super::{Stored, Table};

/// The first key after all that begin with [`FILES`].
const AFTER_FILES: &[u8] = b"files0";
/// A bound that sorts after all keys.
const END: &[u8] = &[u8::MAX];

impl Table {
    /// The gap among the records of `space` that the random `bits` choose.
    #[must_use]
    pub fn random_gap(&self, space: KeySpace, bits: u64) -> KeyGap {
        let Some(Records { index, .. }) = self.records_in(space) else { return KeyGap::default() };
        let mut rng = Rng::new(bits);
        let before = if rng.below(index.len() as u64 + 1) == 0 { None } else { index.random(&mut rng) };
        let last = index.range(before.map_or(Bound::Unbounded, |stored| Bound::Excluded(stored.key_bytes()))).next();
        KeyGap { after: before.map(Stored::key), last: last.map(Stored::key) }
    }

    /// Up to `count` text keys from all over the main key space, chosen by the random `bits`, and as many binary ones. Few
    /// of them belong to files, however many files there are.
    pub fn sample(&self, bits: u64, count: usize) -> impl Iterator<Item = &Stored> {
        let index = &self.main.index;
        let text = index.sample(FILES.as_bytes()..AFTER_FILES, RESERVED.as_bytes(), bits, count);
        let binary = self.binary().next().map(|_| index.sample(&[]..&KeySpace::BINARY_PREFIX, END, bits, count));
        text.filter(|stored| !is_binary(stored)).chain(binary.into_iter().flatten().filter(|stored| is_binary(stored)))
    }

    /// The records of the main key space that don't belong to files, in key order. It skips the files without reading them.
    pub fn values(&self) -> impl Iterator<Item = &Stored> {
        let before = self.main.index.iter().take_while(|stored| stored.key_bytes() < FILES.as_bytes());
        let after = self.main.index.range(Bound::Included(AFTER_FILES));
        before.chain(after.take_while(|stored| stored.key_bytes() < RESERVED.as_bytes())).chain(self.binary())
    }

    /// Like [`Table::sample`]. If `scope` has only the keys with an expiry, they may be too few for that sample. So up to
    /// `count` more come from the index of deadlines.
    pub fn sample_main(&self, scope: EvictInDatabases, bits: u64, count: usize) -> impl Iterator<Item = &Stored> {
        let expiring = (scope == EvictInDatabases::Expiring).then(|| self.main.expiry.sample(bits, count));
        self.sample(bits, count).chain(expiring.into_iter().flatten().filter_map(|key| self.main.index.find(key)))
    }

    /// The records of the main key space that `scope` covers. It reads no others.
    pub fn values_of_main(&self, scope: EvictInDatabases) -> impl Iterator<Item = &Stored> {
        let expiring = (scope == EvictInDatabases::Expiring).then(|| self.main.expiry.keys());
        let all = (scope == EvictInDatabases::All).then(|| self.values());
        expiring.into_iter().flatten().filter_map(|key| self.main.index.find(key)).chain(all.into_iter().flatten())
    }

    /// The clients' databases that may have records here.
    pub fn databases(&self) -> impl Iterator<Item = Database> {
        self.databases.iter().filter_map(|records| records.space.database()).filter(|it| !it.is_hidden())
    }

    /// Like [`Table::sample`], for a database. If the keys with an expiry are few, no sample of all keys would have one.
    /// So up to `count` more come from the index of deadlines.
    pub fn sample_of(&self, database: Database, bits: u64, count: usize) -> impl Iterator<Item = &Stored> {
        self.records_of(database).into_iter().flat_map(move |records| {
            let expiring = records.expiry.sample(bits, count).filter_map(|key| records.index.find(key));
            records.index.sample(&[]..&[], END, bits, count).chain(expiring)
        })
    }

    /// The records of `database` that `scope` covers. It reads no others.
    pub fn values_of(&self, database: Database, scope: EvictInDatabases) -> impl Iterator<Item = &Stored> {
        let of = |wanted| self.records_of(database).filter(|_| scope == wanted).into_iter();
        let expiring = of(EvictInDatabases::Expiring)
            .flat_map(|records| records.expiry.keys().filter_map(|key| records.index.find(key)));
        expiring.chain(of(EvictInDatabases::All).flat_map(|records| records.index.iter()))
    }

    fn records_of(&self, database: Database) -> Option<&Records> {
        self.records_in(KeySpace::Database(database))
    }

    fn binary(&self) -> impl Iterator<Item = &Stored> {
        self.main.index.range(Bound::Included(&KeySpace::BINARY_PREFIX))
    }
}

fn is_binary(stored: &Stored) -> bool {
    stored.key_bytes().starts_with(&KeySpace::BINARY_PREFIX)
}
