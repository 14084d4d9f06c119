//! The format of a backup's file.
//!
//! ```text
//! 89 jgbak \r\n │ format, 4 bytes │ salt, 8 bytes │ Head │ Part … Part Whole │ Part … Whole │ … │ End
//!                                                         └─── a snapshot ──┘
//! a block   length, 4 bytes │ CRC-32, 4 bytes │ a `Block` in bincode
//! ```
//!
//! Numbers outside of bincode are little-endian. A checksum also covers the salt and the block's offset, so a block is
//! invalid at another offset or in another file. `End` has a fixed size, so a file's totals can be read without the
//! rest. Empty partitions have no snapshot. [Supplements](super::supplement) follow the snapshots of the partitions, in
//! the same form.

use std::io::{self, Read, Seek, SeekFrom, Write};

use bincode::{Decode, Encode};
use jumpgate_backup::snapshot::{self, Changes, Damaged, Digest, Entries, Entry, Part, Record};
use jumpgate_types::api::Key;
use jumpgate_types::base::limits::FRAME_BYTES_MAX;
use jumpgate_types::codec;

/// The version of the format.
const FORMAT: u32 = 1;
/// The first byte is no text, and the line break shows if the file was transferred as text.
const MAGIC: [u8; 8] = *b"\x89jgbak\r\n";
const HEADER_BYTES: u64 = 20;
const BLOCK_HEADER_BYTES: u64 = 8;
const END_BYTES: u64 = BLOCK_HEADER_BYTES + 17;

#[derive(Debug, Encode, Decode)]
enum Block {
    Head(Head),
    /// A part of a snapshot, and the time of day at which it arrived.
    Part(Part, u64),
    /// The snapshot of this partition is complete.
    Whole(u16, Digest),
    /// The number of keys, and their size.
    End([u8; 8], [u8; 8]),
    /// An [excerpt](snapshot::Excerpt) is complete. Only a spool has this; in a backup it counts as damage.
    WholeExcerpt,
}

/// The first block: which cluster the backup is of, and when it began.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Head {
    /// The cluster's name.
    pub(crate) cluster: String,
    /// When it began, in milliseconds since 1970.
    pub(crate) began_at_ms: u64,
}

/// How much data a backup has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) keys: u64,
    /// The size of keys, values and members.
    pub(crate) bytes: u64,
}

/// The offset of a partition's snapshot in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SnapshotOffset(u64);

/// Why a file can't be read or written.
#[derive(Debug)]
pub(crate) enum Flaw {
    Cut,
    /// The offset of a block.
    Damaged(u64),
    /// The blocks are intact, but the snapshot in them is invalid.
    Wrong(Damaged),
    Foreign,
    OtherFormat(u32),
    Io(io::Error),
}

/// A backup that is being read or written.
pub(crate) struct BackupFile<F> {
    file: F,
    salt: u64,
    /// Where the next block is written. In a file that is read, its size.
    end: u64,
}

/// Whether these are the first bytes of a backup, even if its line break was changed.
pub(crate) fn begins(start: &[u8]) -> bool {
    start.starts_with(&MAGIC[..6])
}

/// Whether these bytes end as a backup does: with the length of `End`, a checksum, and the number of that variant. No text does.
pub(crate) fn ends(bytes: &[u8]) -> bool {
    matches!(bytes.last_chunk::<{ END_BYTES as usize }>(), Some([17, 0, 0, 0, _, _, _, _, 3, ..]))
}

impl<F: Read + Write + Seek> BackupFile<F> {
    /// Begins a backup in an empty file.
    pub(crate) fn create(mut file: F, head: Head) -> io::Result<Self> {
        let salt: u64 = rand::random();
        file.write_all(&[&MAGIC[..], &FORMAT.to_le_bytes(), &salt.to_le_bytes()].concat())?;
        let mut backup = Self { file, salt, end: HEADER_BYTES };
        backup.write(&Block::Head(head)).map(|()| backup)
    }

    /// The position of the snapshot that is written next.
    pub(crate) const fn next_snapshot(&self) -> SnapshotOffset {
        SnapshotOffset(self.end)
    }

    /// Discards `snapshot` and all later snapshots. The next blocks overwrite them.
    pub(crate) const fn discard(&mut self, snapshot: SnapshotOffset) {
        self.end = snapshot.0;
    }

    pub(crate) fn add_part(&mut self, part: Part, unix_ms: u64) -> io::Result<()> {
        self.write(&Block::Part(part, unix_ms))
    }

    pub(crate) fn end_snapshot(&mut self, partition: u16, digest: Digest) -> io::Result<()> {
        self.write(&Block::Whole(partition, digest))
    }

    pub(crate) fn end_excerpt(&mut self) -> io::Result<()> {
        self.write(&Block::WholeExcerpt)
    }

    /// Ends the backup. The caller cuts the file to its [size](Self::bytes).
    pub(crate) fn finish(&mut self, totals: Totals) -> io::Result<()> {
        self.write(&Block::End(totals.keys.to_le_bytes(), totals.bytes.to_le_bytes()))
    }

    fn write(&mut self, block: &Block) -> io::Result<()> {
        let bytes = snapshot::encoded(block);
        let header = [bytes.len() as u32, checksum(self.salt, self.end, &bytes)].map(u32::to_le_bytes);
        self.file.seek(SeekFrom::Start(self.end))?;
        self.file.write_all(header.as_flattened())?;
        self.file.write_all(&bytes)?;
        self.end += BLOCK_HEADER_BYTES + bytes.len() as u64;
        Ok(())
    }
}

impl<F: Read + Seek> BackupFile<F> {
    /// Reads the header of a file.
    pub(crate) fn open(mut file: F) -> Result<Self, Flaw> {
        let (end, mut magic, mut format, mut salt) = (file.seek(SeekFrom::End(0))?, [0; 8], [0; 4], [0; 8]);
        file.rewind()?;
        [&mut magic[..], &mut format, &mut salt].into_iter().try_for_each(|field| file.read_exact(field))?;
        match u32::from_le_bytes(format) {
            _ if !begins(&magic) => Err(Flaw::Foreign),
            _ if magic != MAGIC => Err(Flaw::Damaged(0)),
            FORMAT => Ok(Self { file, salt: u64::from_le_bytes(salt), end }),
            other => Err(Flaw::OtherFormat(other)),
        }
    }

    /// Its size so far.
    pub(crate) const fn bytes(&self) -> u64 {
        self.end
    }

    /// Reads only the last block.
    pub(crate) fn totals(&mut self) -> Result<Totals, Flaw> {
        match self.read(&mut self.end.saturating_sub(END_BYTES)) {
            Ok(Block::End(keys, bytes)) => {
                Ok(Totals { keys: u64::from_le_bytes(keys), bytes: u64::from_le_bytes(bytes) })
            }
            Err(Flaw::Io(error)) => Err(Flaw::Io(error)),
            _ => Err(Flaw::Cut),
        }
    }

    /// Reads every block, and tells `progress` the size of each. Returns the head and the positions of the snapshots.
    pub(crate) fn check(&mut self, progress: &mut dyn FnMut(u64)) -> Result<(Head, Vec<SnapshotOffset>), Flaw> {
        let mut at = HEADER_BYTES;
        let Block::Head(head) = self.read(&mut at)? else { return Err(Flaw::Damaged(HEADER_BYTES)) };
        let (mut snapshots, mut begun) = (Vec::new(), SnapshotOffset(at));
        loop {
            let before = at;
            match self.read(&mut at)? {
                Block::Part(..) => {}
                Block::Whole(..) => snapshots.push(std::mem::replace(&mut begun, SnapshotOffset(at))),
                Block::End(..) if begun == SnapshotOffset(before) && at == self.end => return Ok((head, snapshots)),
                _ => return Err(Flaw::Damaged(before)),
            }
            progress(at - before);
        }
    }

    /// Passes on the records of `snapshot` in order, and checks that they match the partition's digest.
    pub(crate) fn records(&mut self, snapshot: SnapshotOffset, visit: &mut dyn FnMut(Record<'_>)) -> Result<(), Flaw> {
        let (changes, _) = self.changes(snapshot)?;
        self.replay(snapshot, &changes, &mut |record, _| {
            visit(record);
            Ok(())
        })
    }

    /// Passes on the wanted keys of `snapshot`.
    pub(crate) fn entries(
        &mut self,
        snapshot: SnapshotOffset,
        is_wanted: &dyn Fn(&Key) -> bool,
        take: &mut dyn FnMut(Entry),
    ) -> Result<(), Flaw> {
        let (changes, ended_at_ms) = self.changes(snapshot)?;
        let mut entries = Entries::new(&changes, is_wanted);
        self.replay(snapshot, &changes, &mut |record, unix_ms| entries.add(record, unix_ms, take))?;
        entries.finish(ended_at_ms, take);
        Ok(())
    }

    /// The changes in `snapshot`, and the time of its last part.
    fn changes(&mut self, snapshot: SnapshotOffset) -> Result<(Changes, u64), Flaw> {
        let (mut changes, mut ended_at_ms) = (Changes::default(), 0);
        self.parts(snapshot, &mut |part, unix_ms| changes.add(part, unix_ms).map(|()| ended_at_ms = unix_ms))?;
        Ok((changes, ended_at_ms))
    }

    fn replay(
        &mut self,
        snapshot: SnapshotOffset,
        changes: &Changes,
        visit: &mut dyn FnMut(Record<'_>, u64) -> Result<(), Damaged>,
    ) -> Result<(), Flaw> {
        let mut replay = changes.replay();
        match self.parts(snapshot, &mut |part, unix_ms| replay.add(part, unix_ms, visit))? {
            Some(digest) => replay.finish(digest, visit).map_err(Flaw::Wrong),
            None => replay.finish_excerpt(visit).map_err(Flaw::Wrong),
        }
    }

    /// Passes on the parts of a snapshot, and returns its digest. An excerpt has none.
    fn parts(
        &mut self,
        SnapshotOffset(mut at): SnapshotOffset,
        take: &mut dyn FnMut(&Part, u64) -> Result<(), Damaged>,
    ) -> Result<Option<Digest>, Flaw> {
        loop {
            match self.read(&mut at)? {
                Block::Part(part, unix_ms) => take(&part, unix_ms).map_err(Flaw::Wrong)?,
                Block::Whole(_, digest) => return Ok(Some(digest)),
                Block::WholeExcerpt => return Ok(None),
                _ => return Err(Flaw::Damaged(at)),
            }
        }
    }

    /// Reads the block at `at`, and advances `at` past it.
    fn read(&mut self, at: &mut u64) -> Result<Block, Flaw> {
        let mut header = [[0; 4]; 2];
        self.file.seek(SeekFrom::Start(*at))?;
        self.file.read_exact(header.as_flattened_mut())?;
        let [length, sum] = header.map(u32::from_le_bytes);
        let next = *at + BLOCK_HEADER_BYTES + u64::from(length);
        if length as usize > FRAME_BYTES_MAX {
            return Err(Flaw::Damaged(*at));
        } else if next > self.end {
            return Err(Flaw::Cut);
        }
        let mut bytes = vec![0; length as usize];
        self.file.read_exact(&mut bytes)?;
        let block = (checksum(self.salt, *at, &bytes) == sum).then(|| codec::decode(&bytes).ok()).flatten();
        block.ok_or(Flaw::Damaged(std::mem::replace(at, next)))
    }
}

fn checksum(salt: u64, at: u64, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    [&salt.to_le_bytes(), &at.to_le_bytes(), bytes].iter().for_each(|bytes| hasher.update(bytes));
    hasher.finalize()
}

/// `file` with the checksums that its blocks should have.
#[cfg(fuzzing)]
pub(crate) fn sealed(file: &[u8]) -> Vec<u8> {
    let (mut file, mut at) = (file.to_vec(), HEADER_BYTES as usize);
    let salt = file.get(12..).and_then(<[u8]>::first_chunk).map_or(0, |salt| u64::from_le_bytes(*salt));
    while let Some(length) = file.get(at..).and_then(<[u8]>::first_chunk).map(|it| u32::from_le_bytes(*it) as usize)
        && let Some(bytes) = file.get(at + 8..at + 8 + length)
    {
        let sum = checksum(salt, at as u64, bytes);
        file[at + 4..at + 8].copy_from_slice(&sum.to_le_bytes());
        at += 8 + length;
    }
    file
}

impl From<io::Error> for Flaw {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof { Self::Cut } else { Self::Io(error) }
    }
}

impl std::fmt::Display for Flaw {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cut => f.write_str("it is cut off, or damaged near its end"),
            Self::Damaged(at) => write!(f, "it is damaged in the block at byte {at}"),
            Self::Wrong(what) => write!(f, "it is damaged: in one image, {what}"),
            Self::Foreign => f.write_str("it doesn't begin as a backup does"),
            Self::OtherFormat(format) => {
                write!(f, "it is damaged, or of a later release: it has format {format}, not {FORMAT}")
            }
            Self::Io(error) => write!(f, "it cannot be read: {error}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    const TOTALS: Totals = Totals { keys: 2, bytes: 4 };

    /// Two snapshots of one key each. A longer one was given up between them.
    fn sample() -> Vec<u8> {
        let head = Head { cluster: "store".to_owned(), began_at_ms: 7 };
        let mut backup = BackupFile::create(Cursor::new(Vec::new()), head).expect("memory takes it");
        for (partition, key) in [(0, &b"a"[..]), (1, &[b'x'; 200]), (1, b"b")] {
            let (snapshot, mut scanned) = (backup.next_snapshot(), Vec::new());
            Record { key, value: b"1", content_type: None, ttl_ms: None, hash: 5 }.write(&mut scanned);
            backup.add_part(Part { scanned: scanned.into(), ..Part::default() }, 8).expect("memory takes it");
            backup.end_snapshot(partition, Digest { sum: 5, records: 1 }).expect("memory takes it");
            if key.len() > 1 {
                backup.discard(snapshot);
            }
        }
        backup.finish(TOTALS).expect("memory takes it");
        backup.file.get_ref()[..backup.bytes() as usize].to_vec()
    }

    fn keys(bytes: &[u8]) -> Result<Vec<u8>, Flaw> {
        let (mut backup, mut keys) = (BackupFile::open(Cursor::new(bytes))?, Vec::new());
        for snapshot in backup.check(&mut |_| {})?.1 {
            backup.records(snapshot, &mut |record| keys.extend_from_slice(record.key))?;
        }
        Ok(keys)
    }

    #[test]
    fn a_file_has_the_snapshots_that_were_not_given_up() {
        assert_eq!(keys(&sample()).ok(), Some(b"ab".to_vec()));
        assert_eq!(BackupFile::open(Cursor::new(sample())).and_then(|mut it| it.totals()).ok(), Some(TOTALS));
    }

    #[test]
    fn every_cut_every_flipped_bit_and_every_missing_piece_is_noticed() {
        let sample = sample();
        for at in 0..sample.len() {
            for end in at + 1..=sample.len() {
                assert!(keys(&[&sample[..at], &sample[end..]].concat()).is_err(), "without {at}..{end}");
            }
            for bit in 0..8 {
                let mut damaged = sample.clone();
                damaged[at] ^= 1 << bit;
                assert!(keys(&damaged).is_err(), "bit {bit} of byte {at}");
            }
        }
        assert!(keys(&[&sample[..], &sample].concat()).is_err());
    }
}
