//! The format of a file with kept data.
//!
//! | bytes | content |
//! |---|---|
//! | 8 | `jgkept` and a line break, which shows if the file was transferred as text |
//! | 4 | the version of the format: [`FORMAT`], or from level 3 on [`FORMAT_WITH_LEVEL`] |
//! | … | blocks: 4 bytes for the length, a CRC-32 of the block's number and payload in 4 bytes, the payload |
//!
//! A payload is a `Block` in bincode. The first one is the head, and in format 2 the next one has the level. Each copy
//! follows with its records, and the last block is an end marker, without which the file is incomplete. Integers outside
//! of payloads are little-endian.

use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

use bincode::{Decode, Encode};
use jumpgate_types::base::limits::FRAME_BYTES_MAX;
use jumpgate_types::base::{Feature, Instant, Level, PartitionId, Position, Version};
use jumpgate_types::codec;
use thiserror::Error;

use super::Offer;
use crate::replica::{KeptCopy, ScannedRecord};
use crate::store::Aged;

/// The version of the format up to level 2. Release 0.2.0 reads it, so a cluster can go back to that release.
pub const FORMAT: u32 = 1;
/// The version of the format from level 3 on.
pub const FORMAT_WITH_LEVEL: u32 = 2;
const MAGIC: [u8; 8] = *b"jgkept\r\n";
/// A block ends with the record that brings it to this size.
const BLOCK_BYTES: usize = 1 << 20;
/// The largest overhead of a record, besides its key, value and content type.
const RECORD_BYTES: usize = 64;

#[derive(Encode, Decode)]
enum Block {
    Head { name: String, unix_ms: u64, offer: Box<Offer> },
    Copy { partition: PartitionId, last: Position, version_max: Version, recent: Vec<Aged> },
    Records(Vec<ScannedRecord>),
    End,
    Level(Level),
}

/// Why a file can't be used.
#[derive(Debug, Error)]
pub enum KeptError {
    /// The operating system reports an error.
    #[error(transparent)]
    Io(io::Error),
    /// A part differs from what was written, or the end is missing.
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    /// The file is something else.
    #[error("it was not written by jumpgate")]
    Foreign,
    /// Another release wrote it.
    #[error("it has format {0}, and this program reads {FORMAT} and {FORMAT_WITH_LEVEL}")]
    OtherFormat(u32),
    /// It belongs to a cluster with another name.
    #[error("it belongs to the cluster {0:?}")]
    OtherCluster(String),
}

impl From<io::Error> for KeptError {
    fn from(error: io::Error) -> Self {
        // A file that was cut off and one with a damaged length look the same here.
        if error.kind() == ErrorKind::UnexpectedEof { Self::Damaged("it ends too early") } else { Self::Io(error) }
    }
}

/// Writes what one node keeps.
#[derive(Debug)]
pub struct Writer<W> {
    out: W,
    number: u64,
    buffer: Vec<u8>,
}

impl<W: Write> Writer<W> {
    /// Begins a file with the `offer` of a node in the cluster `name`, at this Unix time.
    ///
    /// # Errors
    /// If writing to `out` fails. The same holds for the other functions.
    pub fn begin(out: W, name: &str, offer: &Offer, unix_ms: u64) -> io::Result<Self> {
        Self::begin_at(Feature::KeptFiles.level(), out, name, offer, unix_ms)
    }

    /// Like [`Writer::begin`], for a cluster of `level`.
    ///
    /// # Errors
    /// As for [`Writer::begin`].
    pub fn begin_at(level: Level, mut out: W, name: &str, offer: &Offer, unix_ms: u64) -> io::Result<Self> {
        let format = if level.has(Feature::KeptFileLevels) { FORMAT_WITH_LEVEL } else { FORMAT };
        out.write_all(&MAGIC)?;
        out.write_all(&format.to_le_bytes())?;
        let mut writer = Self { out, number: 0, buffer: Vec::new() };
        writer.write(&Block::Head { name: name.to_owned(), unix_ms, offer: Box::new(offer.clone()) })?;
        if format == FORMAT_WITH_LEVEL {
            writer.write(&Block::Level(level))?;
        }
        Ok(writer)
    }

    /// Writes one copy. `now` must be the moment of the file's Unix time, from which a reader counts times to live.
    ///
    /// # Errors
    /// As for [`Writer::begin`].
    pub fn copy(&mut self, now: Instant, partition: PartitionId, copy: &KeptCopy) -> io::Result<()> {
        let recent = copy.table.recent().map(|recent| recent.iter(now).collect()).unwrap_or_default();
        self.write(&Block::Copy { partition, last: copy.last, version_max: copy.version_max, recent })?;
        let (mut records, mut bytes) = (Vec::new(), 0);
        for stored in copy.table.walk(None) {
            let record = ScannedRecord::of(now, &stored);
            bytes += record.key.as_bytes().len() + record.value.len() + RECORD_BYTES;
            records.push(record);
            if bytes >= BLOCK_BYTES {
                self.write(&Block::Records(std::mem::take(&mut records)))?;
                bytes = 0;
            }
        }
        if records.is_empty() { Ok(()) } else { self.write(&Block::Records(records)) }
    }

    /// Writes the end marker. A file without it is refused.
    ///
    /// # Errors
    /// As for [`Writer::begin`].
    pub fn end(mut self) -> io::Result<W> {
        self.write(&Block::End)?;
        self.out.flush()?;
        Ok(self.out)
    }

    fn write(&mut self, block: &Block) -> io::Result<()> {
        self.buffer.clear();
        codec::encode_into(block, &mut self.buffer).map_err(io::Error::other)?;
        let length = self.buffer.len() as u32;
        self.out.write_all(&length.to_le_bytes())?;
        self.out.write_all(&checksum(self.number, &self.buffer).to_le_bytes())?;
        self.number += 1;
        self.out.write_all(&self.buffer)
    }
}

/// Reads a file with kept data.
#[derive(Debug)]
pub struct Reader<R> {
    source: R,
    number: u64,
    buffer: Vec<u8>,
    offer: Offer,
    unix_ms: u64,
    level: Level,
    /// The head of the next copy. It was read to find the end of the copy before it.
    next: Option<(PartitionId, KeptCopy, Vec<Aged>)>,
}

impl<R: Read> Reader<R> {
    /// Reads the head of a file of the cluster `name`.
    ///
    /// # Errors
    /// If the file can't be used. The same holds for the other functions.
    pub fn begin(mut source: R, name: &str) -> Result<Self, KeptError> {
        let (mut magic, mut format) = ([0; MAGIC.len()], [0; 4]);
        source.read_exact(&mut magic)?;
        if magic != MAGIC {
            return Err(KeptError::Foreign);
        }
        source.read_exact(&mut format)?;
        let format = u32::from_le_bytes(format);
        if format != FORMAT && format != FORMAT_WITH_LEVEL {
            return Err(KeptError::OtherFormat(format));
        }
        let (offer, level) = (Offer::default(), Feature::KeptFiles.level());
        let mut reader = Self { source, number: 0, buffer: Vec::new(), offer, unix_ms: 0, level, next: None };
        match reader.read()? {
            Block::Head { name: other, .. } if other != name => return Err(KeptError::OtherCluster(other)),
            Block::Head { unix_ms, offer, .. } if offer.is_sound() => {
                (reader.offer, reader.unix_ms) = (*offer, unix_ms);
            }
            _ => return Err(KeptError::Damaged("its first part is wrong")),
        }
        if format == FORMAT_WITH_LEVEL {
            let Block::Level(level) = reader.read()? else { return Err(KeptError::Damaged("its level is missing")) };
            reader.level = level;
        }
        reader.open_next()?;
        Ok(reader)
    }

    /// The level at which a cluster continues with this file. No cluster can continue at level 1.
    #[must_use]
    pub const fn level(&self) -> Level {
        self.level
    }

    /// What the node knew about its cluster.
    #[must_use]
    pub const fn offer(&self) -> &Offer {
        &self.offer
    }

    /// The Unix time at which the file was written.
    #[must_use]
    pub const fn unix_ms(&self) -> u64 {
        self.unix_ms
    }

    /// The next copy, as it is `now`. `elapsed` is the time since the file was written.
    ///
    /// # Errors
    /// See [`Reader::begin`]. Copies that were read before must not be used then.
    pub fn next_copy(&mut self, now: Instant, elapsed: Duration) -> Result<Option<(PartitionId, KeptCopy)>, KeptError> {
        let Some((partition, mut copy, recent)) = self.next.take() else { return Ok(None) };
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        for aged in recent {
            let age_ms = aged.age_ms.saturating_add(elapsed_ms);
            copy.table.remember_aged(now, Aged { age_ms, ..aged });
        }
        loop {
            match self.read()? {
                Block::Records(records) => {
                    for mut record in records {
                        record.ttl_ms = record.ttl_ms.map(|left| left.saturating_sub(elapsed_ms));
                        copy.table.insert_hashed(&record.key, record.to_record(now), record.hash);
                    }
                }
                block => {
                    self.note(block)?;
                    return Ok(Some((partition, copy)));
                }
            }
        }
    }

    fn open_next(&mut self) -> Result<(), KeptError> {
        let block = self.read()?;
        self.note(block)
    }

    /// Notes the block that follows a copy: the next copy or the end.
    fn note(&mut self, block: Block) -> Result<(), KeptError> {
        match block {
            Block::Copy { partition, last, version_max, recent } if partition.index() < self.offer.copies.len() => {
                self.next = Some((partition, KeptCopy { last, version_max, ..KeptCopy::default() }, recent));
                Ok(())
            }
            Block::End if self.source.read(&mut [0])? == 0 => Ok(()),
            _ => Err(KeptError::Damaged("its parts are in the wrong order")),
        }
    }

    fn read(&mut self) -> Result<Block, KeptError> {
        let (mut length, mut sum) = ([0; 4], [0; 4]);
        self.source.read_exact(&mut length)?;
        self.source.read_exact(&mut sum)?;
        let length = u32::from_le_bytes(length) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(KeptError::Damaged("a length is too large"));
        }
        self.buffer.resize(length, 0);
        self.source.read_exact(&mut self.buffer)?;
        if checksum(self.number, &self.buffer) != u32::from_le_bytes(sum) {
            return Err(KeptError::Damaged("a checksum doesn't match"));
        }
        self.number += 1;
        codec::decode(&self.buffer).map_err(|_| KeptError::Damaged("a part can't be read"))
    }
}

fn checksum(number: u64, payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&number.to_le_bytes());
    hasher.update(payload);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::{ContentType, Done, Fingerprint, Idempotency, IdempotencyKey};
    use jumpgate_types::base::{Blob, ClusterId, Epoch, Seq};

    use super::*;
    use crate::keep::Holders;
    use crate::store::{IdempotentWrite, Record, Remembered, Table};

    const NOW: Instant = Instant(1_000_000_000_000);

    fn copy(records: usize) -> KeptCopy {
        let mut table = Table::default();
        for nth in 0..records {
            let record = Record {
                value: Blob::from(vec![nth as u8; nth % 5000]),
                content_type: ContentType::new("text/x-odd").filter(|_| nth % 3 == 0),
                version: Version(1000 + nth as u64),
                expires_at: (nth % 2 == 0).then(|| NOW + Duration::from_secs(60)),
            };
            table.insert_newer(&format!("key {nth:05}").parse().expect("a key"), record);
        }
        let once = Idempotency { key: IdempotencyKey([7; 16]), request: Fingerprint(9) };
        let done = Remembered { marked: IdempotentWrite { once, done: Done::Created }, version: Version(1001) };
        table.remember(NOW - Duration::from_secs(5), done);
        KeptCopy { table, last: Position::new(Epoch(8), Seq(99)), version_max: Version(9999), is_whole: false }
    }

    fn written(copies: &[KeptCopy]) -> Vec<u8> {
        let count = copies.len();
        let offer = Offer {
            cluster: ClusterId(1),
            holders: vec![Holders::default(); count],
            copies: vec![None; count],
            ..Offer::default()
        };
        let mut writer = Writer::begin(Vec::new(), "store", &offer, 123).expect("memory takes it");
        for (number, copy) in (0..).zip(copies) {
            writer.copy(NOW, PartitionId(number), copy).expect("memory takes it");
        }
        writer.end().expect("memory takes it")
    }

    fn read(bytes: &[u8], name: &str) -> Result<Vec<(PartitionId, KeptCopy)>, KeptError> {
        let mut reader = Reader::begin(bytes, name)?;
        assert_eq!(reader.unix_ms(), 123);
        let later = Instant(7);
        std::iter::from_fn(|| reader.next_copy(later, Duration::from_secs(10)).transpose()).collect()
    }

    #[test]
    fn copies_are_read_back_with_the_outage_taken_off_their_times_to_live() {
        let copies = [copy(2000), copy(0)];
        let found = read(&written(&copies), "store").expect("it is sound");
        assert_eq!(found.len(), 2);
        for ((_, found), kept) in found.iter().zip(&copies) {
            found.table.check_invariants();
            assert_eq!((found.last, found.version_max), (kept.last, kept.version_max));
            assert_eq!(found.table.digest(), kept.table.digest());
            let left = |table: &Table, now| table.scan(&[], None).map(|stored| stored.ttl_ms(now)).collect::<Vec<_>>();
            let before = left(&kept.table, NOW).into_iter().map(|left| left.map(|left| left - 10_000));
            assert_eq!(left(&found.table, Instant(7)), before.collect::<Vec<_>>());
            assert!(found.table.recent().is_some_and(|recent| {
                recent.iter(Instant::ZERO).any(|aged| aged.done.marked.once.key == IdempotencyKey([7; 16]))
            }));
        }
    }

    #[test]
    fn incomplete_damaged_and_foreign_files_are_refused_with_the_reason() {
        let bytes = written(&[copy(30), copy(3)]);
        let refused = |bytes: &[u8]| read(bytes, "store").err().map(|error| error.to_string()).unwrap_or_default();
        for length in 0..bytes.len() {
            assert_eq!(refused(&bytes[..length]), "it is damaged: it ends too early", "{length} of {}", bytes.len());
        }
        for place in 12..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[place] ^= 1;
            let why = refused(&flipped);
            assert!(why.starts_with("it is damaged: "), "a bit is flipped at {place}: {why}");
        }
        let longer = [&bytes[..], &[0]].concat();
        assert_eq!(refused(&longer), "it is damaged: its parts are in the wrong order");
        assert_eq!(refused(b"some other file of more than eight bytes"), "it was not written by jumpgate");
        let mut newer = bytes.clone();
        newer[8] = 2;
        assert_eq!(refused(&newer), "it is damaged: its level is missing");
        newer[8] = 3;
        assert_eq!(refused(&newer), "it has format 3, and this program reads 1 and 2");
        assert_eq!(
            read(&bytes, "other").expect_err("another name").to_string(),
            r#"it belongs to the cluster "store""#
        );
    }
}
