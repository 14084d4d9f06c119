//! The format of a journal's file.
//!
//! | bytes | content |
//! |---|---|
//! | 8 | `jgjrnl` and a line break, which shows if the file was transferred as text |
//! | 4 | [`FORMAT`] |
//! | 8 | a salt for each checksum, so that a leftover block of a deleted file is never taken for a block of this file |
//! | … | blocks |
//!
//! | bytes of a block | content |
//! |---|---|
//! | 8 | its own offset, by which a reader finds blocks behind damage |
//! | 8 | how much of the file was synced when it was written. With that, a reader tells damage from the torn end that a power cut leaves |
//! | 8 | the time of day in milliseconds, from which its times to live count |
//! | 4, 4 | the length of its entries; a CRC-32 of all else |
//! | … | entries: 4 bytes for the length, 2 for the partition, and an `Entry` in bincode |
//!
//! Integers outside of bincode are little-endian.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, Read};
use std::sync::Arc;

use bincode::{Decode, Encode};
use crc32fast::Hasher;
use jumpgate_types::base::limits::FRAME_BYTES_MAX;
use jumpgate_types::base::{ClusterId, LogIndex, NodeId, PartitionId, Position, Version};
use jumpgate_types::codec;
use thiserror::Error;

use super::briefing::RecordedRun;
use super::report::{Moment, RecordedState};
use crate::control::{Force, LastSets};
use crate::placement::PartitionSet;
use crate::replica::ScannedRecord;
use crate::store::{Aged, Digest, Effect};

/// The version of the format.
pub const FORMAT: u32 = 1;
const MAGIC: [u8; 8] = *b"jgjrnl\r\n";
const FILE_HEADER_BYTES: usize = 20;
const BLOCK_HEADER_BYTES: usize = 32;
/// The part of a block's header before its checksum.
const CHECKED_HEADER_BYTES: usize = 28;
const ENTRY_HEADER_BYTES: usize = 6;
/// A block ends with the entry that brings it to this size.
const BLOCK_BYTES: usize = 256 << 10;
const BLOCK_BYTES_MAX: usize = BLOCK_BYTES + ENTRY_HEADER_BYTES + FRAME_BYTES_MAX;
/// Once so many bytes wait for the disk, further entries are encoded only when their turn comes. Otherwise a large write
/// would be in memory once more for each open file, which nothing accounts for.
const BUFFERED_BYTES_MAX: usize = 2 * BLOCK_BYTES;
/// The entries with data come first, so that a survey can skip them by their first byte.
const KINDS_WITH_DATA: u8 = 2;
/// A [`shift`] by so many bytes changes no CRC-32. So a shift by the rest of this period undoes another.
const CHECKSUM_PERIOD_BYTES: u64 = u32::MAX as u64;

/// One entry of a file. The variants up to `Released` are about the partition in the entry's header.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(super) enum Entry {
    /// A change, which is applied when the next `Commit` follows. Its time to live began `age_ms` before the block's
    /// time.
    Effect { age_ms: u64, effect: Arc<Effect> },
    /// The next part of a scan.
    Records(Vec<ScannedRecord>),
    /// The effects up to `last` end with a whole write, so a reader applies them.
    Commit { last: Position, version_max: Version },
    /// A snapshot begins, of a copy whose last effect is `last`. If it `overlaps`, commits also extend the previous
    /// snapshot until this one is whole.
    Begin { last: Position, overlaps: bool, recent: Vec<Aged> },
    /// The snapshot's scan has ended, and its records must add up to `digest`.
    Whole { digest: Digest, version_max: Version },
    /// A snapshot begins without a scan. Its base is the copy that ended at `last` in `cluster`, in an earlier file.
    Continue { cluster: ClusterId, last: Position },
    /// The partition has moved, and its new nodes have later snapshots. A reader ignores this file's snapshot.
    Released,
    /// The snapshots of `partitions` have every write that was acknowledged before `moment`.
    Checkpoint { moment: Moment, partitions: PartitionSet, version_max: Version },
    /// What the node knows about its cluster. All states in a file are of the same cluster.
    State(Box<RecordedState>),
    /// The identity of the writing process. A new identity gets a new entry.
    Life(NodeId),
    /// The first entry. `name` is the cluster's, `follows` is the earlier process whose kept file the writer has
    /// loaded, and `version` is what the writer's clock would have given a write when it loaded.
    Head { name: String, follows: Option<NodeId>, version: Version },
    /// The run of the file's cluster. Only clusters of level 5 write it.
    Run(RecordedRun),
    /// From level 6 on: the last sets of the `State` that follows. Its list of sets is empty if that hasn't changed in this file.
    LastSets(LastSets),
    /// From level 6 on: the last log entry that the node had applied when it began the `Checkpoint` that follows.
    Applied(LogIndex),
    /// From level 7 on: the last force of the file's cluster, if it has one. It precedes the first `State`.
    Force(Force),
}

/// What is wrong with a file.
#[derive(Debug, Error)]
pub enum Flaw {
    /// It ends in a part that was never synced.
    #[error("its end is torn at byte {0}, as after a power cut")]
    Torn(u64),
    /// Its sync has failed when it was read, so a power cut may still take a part that was never synced.
    #[error("its sync has failed: {0}")]
    Unsynced(io::Error),
    /// A part differs from what was synced.
    #[error("it is damaged at byte {0}")]
    Damaged(u64),
    /// A snapshot differs from the table that it was made of.
    #[error("its copy of {0} doesn't match its digest")]
    Mismatch(PartitionId),
    /// The operating system reports an error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file is something else.
    #[error("it was not written by jumpgate")]
    Foreign,
    /// Another release wrote it.
    #[error("it has format {0}, and this program reads {FORMAT}")]
    OtherFormat(u32),
    /// It belongs to a cluster with another name.
    #[error("it belongs to the cluster {0:?}")]
    OtherCluster(String),
}

impl Flaw {
    /// Whether synced data may be missing from what was read. A torn end was never synced.
    #[must_use]
    pub const fn hides_data(&self) -> bool {
        !matches!(self, Self::Torn(_) | Self::Unsynced(_))
    }
}

/// Gathers the entries of one file in blocks.
#[derive(Debug)]
pub(super) struct BlockWriter {
    salt: u64,
    /// How many bytes of the file were written before `buffer`.
    written: u64,
    /// How many bytes of the file are synced.
    pub(super) synced: u64,
    buffer: Vec<u8>,
    /// Where the unfinished block begins in `buffer`.
    block_at: Option<usize>,
    /// The arguments of [`Self::add`] that came after `buffer` was full. These entries share their values with the table.
    deferred: Vec<(u64, PartitionId, Entry)>,
}

impl BlockWriter {
    pub(super) fn new(salt: u64) -> Self {
        let buffer = [&MAGIC[..], &FORMAT.to_le_bytes(), &salt.to_le_bytes()].concat();
        Self { salt, written: 0, synced: 0, buffer, block_at: None, deferred: Vec::new() }
    }

    pub(super) const fn written(&self) -> u64 {
        self.written
    }

    /// Adds an entry, and returns its size. Pass the same `unix_ms` for all entries until the next [`Self::write`].
    pub(super) fn add(&mut self, unix_ms: u64, partition: PartitionId, entry: &Entry) -> usize {
        if self.buffer.len() < BUFFERED_BYTES_MAX {
            return self.encode(unix_ms, partition, entry);
        }
        self.deferred.push((unix_ms, partition, entry.clone()));
        codec::encoded_bytes(entry).expect("an entry has no more than a message between nodes")
    }

    fn encode(&mut self, unix_ms: u64, partition: PartitionId, entry: &Entry) -> usize {
        let block_at = self.block_at.unwrap_or_else(|| {
            let at = self.buffer.len();
            [self.written + at as u64, self.synced, unix_ms, 0]
                .iter()
                .for_each(|field| self.buffer.extend(field.to_le_bytes()));
            *self.block_at.insert(at)
        });
        let at = self.buffer.len();
        self.buffer.extend([0; 4]);
        self.buffer.extend(partition.0.to_le_bytes());
        codec::encode_into(entry, &mut self.buffer).expect("an entry has no more than a message between nodes");
        let length = self.buffer.len() - at - ENTRY_HEADER_BYTES;
        self.buffer[at..at + 4].copy_from_slice(&(length as u32).to_le_bytes());
        if self.buffer.len() - block_at >= BLOCK_BYTES {
            self.end_block();
        }
        length
    }

    fn end_block(&mut self) {
        let Some(at) = self.block_at.take() else { return };
        let (header, entries) = self.buffer[at..].split_at_mut(BLOCK_HEADER_BYTES);
        header[24..CHECKED_HEADER_BYTES].copy_from_slice(&(entries.len() as u32).to_le_bytes());
        let sum = checksum(self.salt, header, entries);
        header[CHECKED_HEADER_BYTES..].copy_from_slice(&sum.to_le_bytes());
    }

    /// Passes all added entries to `append`, a few whole blocks at a time.
    pub(super) fn write(&mut self, mut append: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        for (unix_ms, partition, entry) in std::mem::take(&mut self.deferred) {
            if self.buffer.len() >= BUFFERED_BYTES_MAX {
                self.flush(&mut append)?;
            }
            self.encode(unix_ms, partition, &entry);
        }
        self.flush(append)?;
        self.buffer.shrink_to(2 * BUFFERED_BYTES_MAX);
        Ok(())
    }

    /// Ends the block, and passes the buffered bytes to `append`, if there are any.
    fn flush(&mut self, append: impl FnOnce(&[u8]) -> io::Result<()>) -> io::Result<()> {
        self.end_block();
        if !self.buffer.is_empty() {
            append(&self.buffer)?;
        }
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

fn checksum(salt: u64, header: &[u8], entries: &[u8]) -> u32 {
    let mut hasher = Hasher::new();
    [&salt.to_le_bytes(), &header[..CHECKED_HEADER_BYTES], entries].iter().for_each(|bytes| hasher.update(bytes));
    hasher.finalize()
}

fn number_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("these are eight bytes"))
}

/// An entry that isn't decoded yet.
pub(super) struct RawEntry<'a> {
    /// Its offset in the file.
    pub(super) at: u64,
    pub(super) unix_ms: u64,
    pub(super) partition: PartitionId,
    bytes: &'a [u8],
}

impl RawEntry<'_> {
    /// Whether it has an effect or records.
    pub(super) fn has_data(&self) -> bool {
        self.bytes.first().is_some_and(|kind| *kind < KINDS_WITH_DATA)
    }

    pub(super) fn decode(&self) -> Result<Entry, Flaw> {
        codec::decode(self.bytes).map_err(|_| Flaw::Damaged(self.at))
    }
}

/// Passes each entry of a file to `visit`, until the file has a flaw or `visit` returns false.
pub(super) fn read(
    mut source: impl Read,
    visit: &mut dyn FnMut(RawEntry<'_>) -> Result<bool, Flaw>,
) -> Result<(), Flaw> {
    let mut block = Vec::new();
    let is_whole = read_more(&mut source, &mut block, FILE_HEADER_BYTES)?;
    if block.iter().zip(MAGIC).any(|(found, wanted)| *found != wanted && *found != 0) {
        return Err(Flaw::Foreign);
    } else if !is_whole {
        return Err(Flaw::Torn(0));
    }
    let (format, salt) = (number_at(&block, 8) as u32, number_at(&block, 12));
    if block[..8] != MAGIC {
        return Err(flaw_at(0, salt, block, source));
    } else if format != FORMAT {
        return Err(Flaw::OtherFormat(format));
    }
    let mut offset = FILE_HEADER_BYTES as u64;
    loop {
        block.clear();
        match read_block(&mut source, &mut block, offset, salt)? {
            true => {}
            false if block.is_empty() => return Ok(()),
            false => return Err(flaw_at(offset, salt, block, source)),
        }
        let (unix_ms, mut rest) = (number_at(&block, 16), &block[BLOCK_HEADER_BYTES..]);
        offset += block.len() as u64;
        while !rest.is_empty() {
            let at = offset - rest.len() as u64;
            let ([a, b, c, d, low, high], behind) = rest.split_first_chunk().ok_or(Flaw::Damaged(at))?;
            let length = u32::from_le_bytes([*a, *b, *c, *d]) as usize;
            let (bytes, behind) = behind.split_at_checked(length).ok_or(Flaw::Damaged(at))?;
            if !visit(RawEntry { at, unix_ms, partition: PartitionId(u16::from_le_bytes([*low, *high])), bytes })? {
                return Ok(());
            }
            rest = behind;
        }
    }
}

/// Reads the block at `offset` into `block`, and returns whether it is sound. If not, `block` has the bytes that were
/// read.
fn read_block(source: &mut impl Read, block: &mut Vec<u8>, offset: u64, salt: u64) -> io::Result<bool> {
    if !read_more(source, block, BLOCK_HEADER_BYTES)? || number_at(block, 0) != offset {
        return Ok(false);
    }
    let (length, sum) = length_and_checksum(block);
    Ok(length <= BLOCK_BYTES_MAX
        && read_more(source, block, length)?
        && checksum(salt, block, &block[BLOCK_HEADER_BYTES..]) == sum)
}

fn length_and_checksum(header: &[u8]) -> (usize, u32) {
    let both = number_at(header, 24);
    (both as u32 as usize, (both >> 32) as u32)
}

/// Appends up to `count` bytes. Returns whether all were there.
fn read_more(source: &mut impl Read, bytes: &mut Vec<u8>, count: usize) -> io::Result<bool> {
    Ok(source.take(count as u64).read_to_end(bytes)? == count)
}

/// Classifies the bad block at `offset`, whose first bytes are in `window`. It is damage if a later block says that
/// `offset` had been synced, and otherwise a torn end.
fn flaw_at(offset: u64, salt: u64, mut window: Vec<u8>, mut source: impl Read) -> Flaw {
    let mut search = WitnessSearch::new(offset, salt);
    let mut window_at = offset;
    loop {
        let has_more = match read_more(&mut source, &mut window, BLOCK_BYTES) {
            Ok(has_more) => has_more,
            Err(error) => return error.into(),
        };
        if search.finds_witness(window_at, &window) {
            return Flaw::Damaged(offset);
        } else if !has_more {
            return Flaw::Torn(offset);
        }
        // The next header may begin in the bytes that stay.
        window_at += window.drain(..=window.len() - BLOCK_HEADER_BYTES).len() as u64;
    }
}

/// Looks behind a bad block for a *witness*: a sound block which says that the bad one had been synced.
///
/// Stored values may look like headers, so only a block's checksum makes it a witness. A value may have thousands of
/// such headers, each of which claims megabytes. So each byte is summed only once, and a block's checksum is derived
/// from the running sums at its two ends.
struct WitnessSearch {
    bad_at: u64,
    /// The CRC-32 of the salt in the file's header.
    salt_sum: u32,
    /// Whether a sound block has confirmed that salt. If not, the header itself may be the damaged part, and a witness
    /// may also have the same salt as the block right before it.
    knows_salt: bool,
    /// The sum of the bytes from `bad_at` up to `summed_to`.
    running: Hasher,
    summed_to: u64,
    /// Those whose ends the search hasn't reached.
    candidates: BinaryHeap<Reverse<Candidate>>,
    /// Where the last candidate has ended, and the sum of the salt with which it would be sound.
    last: Option<(u64, u32)>,
}

/// Bytes that begin like a block.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    ends_at: u64,
    /// How many bytes its checksum covers after the salt.
    checked_bytes: u64,
    /// Its checksum, without the part that the header and the running sum before its entries explain.
    unexplained: u32,
    says_synced: bool,
    /// The sum of the salt of the candidate right before it, if that counts.
    previous_salt_sum: Option<u32>,
}

impl WitnessSearch {
    fn new(bad_at: u64, salt: u64) -> Self {
        Self {
            bad_at,
            salt_sum: crc32fast::hash(&salt.to_le_bytes()),
            knows_salt: bad_at > FILE_HEADER_BYTES as u64,
            running: Hasher::new(),
            summed_to: bad_at,
            candidates: BinaryHeap::new(),
            last: None,
        }
    }

    /// Searches the next `window`, which begins at the offset `window_at`.
    fn finds_witness(&mut self, window_at: u64, window: &[u8]) -> bool {
        for (at, header) in (window_at..).zip(window.windows(BLOCK_HEADER_BYTES)) {
            let reached = at + BLOCK_HEADER_BYTES as u64;
            if number_at(header, 0) == at {
                let running_sum = self.sum_up_to(reached, window_at, window);
                self.maybe_add_candidate(at, header, running_sum);
            }
            while self.candidates.peek().is_some_and(|Reverse(next)| next.ends_at == reached)
                && let Some(Reverse(candidate)) = self.candidates.pop()
            {
                let of_salt = candidate.unexplained ^ self.sum_up_to(reached, window_at, window);
                let salt_sum = shift(of_salt, CHECKSUM_PERIOD_BYTES - candidate.checked_bytes);
                let is_sound = salt_sum == self.salt_sum || Some(salt_sum) == candidate.previous_salt_sum;
                if is_sound && candidate.says_synced {
                    return true;
                }
                self.last = Some((reached, salt_sum));
            }
        }
        self.sum_up_to(window_at + window.len() as u64, window_at, window);
        false
    }

    fn sum_up_to(&mut self, end: u64, window_at: u64, window: &[u8]) -> u32 {
        self.running.update(&window[(self.summed_to - window_at) as usize..(end - window_at) as usize]);
        self.summed_to = end;
        self.running.clone().finalize()
    }

    /// `running_sum` includes the `header`, which is at the offset `at`.
    fn maybe_add_candidate(&mut self, at: u64, header: &[u8], running_sum: u32) {
        let synced = number_at(header, 8);
        let says_synced = synced > self.bad_at;
        let (length, sum) = length_and_checksum(header);
        if synced > at || length > BLOCK_BYTES_MAX || self.knows_salt && !says_synced {
            return;
        }
        let header_sum = crc32fast::hash(&header[..CHECKED_HEADER_BYTES]);
        let previous = self.last.filter(|(ended_at, _)| *ended_at == at && !self.knows_salt);
        self.candidates.push(Reverse(Candidate {
            ends_at: at + (BLOCK_HEADER_BYTES + length) as u64,
            checked_bytes: (CHECKED_HEADER_BYTES + length) as u64,
            unexplained: sum ^ shift(header_sum ^ running_sum, length as u64),
            says_synced,
            previous_salt_sum: previous.map(|(_, salt_sum)| salt_sum),
        }));
    }
}

/// What a part with this CRC-32 adds to the CRC-32 of a whole in which so many `bytes` follow it: the sum of `a` and
/// then `b` is `shift(sum(a), b.len()) ^ sum(b)`.
fn shift(sum: u32, bytes: u64) -> u32 {
    let mut hasher = Hasher::new_with_initial(sum);
    hasher.combine(&Hasher::new_with_initial_len(0, bytes));
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use jumpgate_types::base::{Incarnation, Slot};

    use super::*;

    fn life(number: u8) -> Entry {
        Entry::Life(NodeId::new(Slot(number), Incarnation(u128::MAX)))
    }

    /// Six blocks of one entry each. The first two were synced before the others were written.
    fn file() -> (Vec<u8>, usize) {
        let (mut writer, mut bytes) = (BlockWriter::new(7), Vec::new());
        for number in 0..6 {
            writer.add(1000, PartitionId(3), &life(number));
            writer.write(|more| io::Write::write_all(&mut bytes, more)).expect("memory takes it");
            if number == 1 {
                writer.synced = writer.written();
            }
        }
        (bytes, writer.synced as usize)
    }

    fn entries(bytes: &[u8]) -> (Vec<Entry>, Option<Flaw>) {
        let mut found = Vec::new();
        let flaw = read(bytes, &mut |raw| raw.decode().map(|entry| found.push(entry)).map(|()| true)).err();
        (found, flaw)
    }

    #[test]
    fn a_file_that_is_cut_anywhere_is_read_up_to_its_last_whole_block() {
        let (bytes, _) = file();
        let each = (bytes.len() - FILE_HEADER_BYTES) / 6;
        for length in 0..=bytes.len() {
            let (found, flaw) = entries(&bytes[..length]);
            let whole = length.saturating_sub(FILE_HEADER_BYTES) / each;
            assert_eq!(found, (0..whole as u8).map(life).collect::<Vec<_>>());
            let is_at_a_block = length == FILE_HEADER_BYTES + whole * each;
            assert!(
                if is_at_a_block { flaw.is_none() } else { matches!(flaw, Some(Flaw::Torn(_))) },
                "{length}: {flaw:?}"
            );
        }
    }

    #[test]
    fn a_lost_header_is_damage_only_if_a_block_says_that_it_was_synced() {
        let (mut bytes, synced) = file();
        bytes[..FILE_HEADER_BYTES + 1].fill(0);
        assert!(matches!(entries(&bytes).1, Some(Flaw::Damaged(0))));
        assert!(matches!(entries(&bytes[..synced]).1, Some(Flaw::Torn(0))));
    }

    /// [`file`], and then the beginning of a block whose entries are the `value` for their offset.
    fn torn_inside(value: impl FnOnce(u64) -> Vec<u8>) -> (Vec<u8>, u64) {
        let (mut bytes, _) = file();
        let block_at = bytes.len() as u64;
        bytes.extend([block_at, block_at, 1000, BLOCK_BYTES_MAX as u64].map(u64::to_le_bytes).concat());
        bytes.extend(value(bytes.len() as u64));
        (bytes, block_at)
    }

    #[test]
    fn repeated_numbers_that_look_like_a_header_prove_no_damage() {
        for distance in [0, 8, 4000] {
            let (bytes, block_at) = torn_inside(|at| (at + distance).to_le_bytes().repeat(2000));
            let (found, flaw) = entries(&bytes);
            assert!(found.len() == 6 && matches!(flaw, Some(Flaw::Torn(at)) if at == block_at), "{flaw:?}");
        }
    }

    #[test]
    fn stored_blocks_prove_no_damage_unless_they_are_in_their_place_and_have_the_salt_of_the_file() {
        let blocks = |salt: u64, at: u64| {
            let mut writer = BlockWriter { written: at, synced: at, buffer: Vec::new(), ..BlockWriter::new(salt) };
            let mut bytes = Vec::new();
            for number in 0..3 {
                writer.add(1000, PartitionId(3), &life(number));
                writer.write(|more| io::Write::write_all(&mut bytes, more)).expect("memory takes it");
            }
            bytes
        };
        let is_damaged = |(bytes, _): (Vec<u8>, u64)| entries(&bytes).1.expect("it is torn").hides_data();
        assert!(!is_damaged(torn_inside(|_| file().0)));
        assert!(!is_damaged(torn_inside(|at| blocks(8, at))));
        assert!(is_damaged(torn_inside(|at| blocks(7, at))));
    }

    /// A search that summed each of these candidates on its own would read over 30 GB.
    #[test]
    fn a_witness_is_found_among_many_false_headers_that_claim_its_bytes() {
        const CLAIMED_BYTES: u64 = 1 << 20;
        let header = |at: u64| [at, at, 1000, CLAIMED_BYTES].map(u64::to_le_bytes).concat();
        let (mut bytes, block_at) =
            torn_inside(|at| (at..at + 2 * CLAIMED_BYTES).step_by(BLOCK_HEADER_BYTES).flat_map(header).collect());
        assert!(matches!(entries(&bytes).1, Some(Flaw::Torn(at)) if at == block_at));
        let written = bytes.len() as u64;
        let mut writer = BlockWriter { written, synced: written, buffer: Vec::new(), ..BlockWriter::new(7) };
        let long = Entry::Head { name: "n".repeat(2 * BLOCK_BYTES), follows: None, version: Version(1) };
        writer.add(1000, PartitionId(3), &long);
        writer.write(|more| io::Write::write_all(&mut bytes, more)).expect("memory takes it");
        assert!(matches!(entries(&bytes).1, Some(Flaw::Damaged(at)) if at == block_at));
    }

    #[test]
    fn a_changed_byte_is_damage_where_it_was_synced_and_a_torn_end_behind_that() {
        let (bytes, synced) = file();
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0x10;
            let (found, flaw) = entries(&changed);
            assert!(found.len() < 6 && found.iter().zip(0..).all(|(entry, number)| *entry == life(number)), "{at}");
            assert_eq!(flaw.map(|flaw| flaw.hides_data()), Some(at < synced), "{at}");
        }
    }

    #[test]
    fn a_large_write_reaches_the_file_in_order_through_a_small_buffer() {
        let long = |nth: u64| Entry::Head { name: "n".repeat(50_000), follows: None, version: Version(nth) };
        let added: Vec<Entry> = (0..200).map(long).collect();
        let mut writer = BlockWriter::new(7);
        let sizes: Vec<usize> = added.iter().map(|entry| writer.add(1000, PartitionId(3), entry)).collect();
        assert_eq!(sizes, [sizes[0]; 200]);
        let mut bytes = Vec::new();
        let append = |more: &[u8]| {
            assert!(more.len() < 1 << 20, "{} bytes were buffered", more.len());
            io::Write::write_all(&mut bytes, more)
        };
        writer.write(append).expect("memory takes it");
        let (found, flaw) = entries(&bytes);
        assert!(found == added && flaw.is_none(), "{} entries, {flaw:?}", found.len());
        assert_eq!(writer.written(), bytes.len() as u64);
    }

    #[test]
    fn only_entries_with_data_are_skipped() {
        let effect = Entry::Effect { age_ms: 0, effect: Arc::new(Effect::EpochStart { version: Version(1) }) };
        let commit = Entry::Commit { last: Position::ZERO, version_max: Version(1) };
        let (mut writer, mut has_data) = (BlockWriter::new(7), Vec::new());
        [effect, Entry::Records(Vec::new()), commit].iter().for_each(|entry| _ = writer.add(0, PartitionId(0), entry));
        let mut visit = |raw: RawEntry<'_>| {
            has_data.push(raw.has_data());
            Ok(true)
        };
        writer.write(|bytes| read(bytes, &mut visit).map_err(io::Error::other)).expect("it is sound");
        assert_eq!(has_data, [true, true, false]);
    }
}
