//! Sorts records by their keys in a temporary file.
//!
//! The records come in long ascending *runs*, such as the keys of one partition. So they are written as they come, and the runs
//! are merged. The memory is that of one key and one small buffer for each run.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Write as _};
use std::marker::PhantomData;
use std::os::unix::fs::FileExt as _;
use std::rc::Rc;

use bincode::{Decode, Encode};
use jumpgate_types::api::Key;
use jumpgate_types::codec;

/// The buffers of all runs together, unless that leaves less than [`BUFFER_BYTES_MIN`] for each.
const BUFFERS_BYTES: usize = 4 << 20;
const BUFFER_BYTES_MIN: usize = 64;
/// Larger reads and writes are no faster.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// Takes records in any order.
pub(super) struct Sorter<T> {
    file: BufWriter<File>,
    bytes: u64,
    /// The offset of each run.
    starts: Vec<u64>,
    last: Option<Key>,
    records: PhantomData<T>,
}

/// Returns them in the order of their keys. Those with equal keys keep their order.
pub(super) struct Sorted<T> {
    runs: Vec<BufReader<Run>>,
    /// The next key of each run that has one, with the run's index.
    next_keys: BinaryHeap<Reverse<(Key, usize)>>,
    records: PhantomData<T>,
}

/// The unread bytes of a run.
struct Run {
    file: Rc<File>,
    at: u64,
    end: u64,
}

impl<T: Encode + Decode<()>> Sorter<T> {
    /// `file` is empty.
    pub(super) fn new(file: File) -> Self {
        let file = BufWriter::with_capacity(BUFFER_BYTES_MAX, file);
        Self { file, bytes: 0, starts: Vec::new(), last: None, records: PhantomData }
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The `string` of a record stands beside it, because it may be longer than the codec allows.
    pub(super) fn add(&mut self, key: &Key, record: &T, string: &[u8]) -> io::Result<()> {
        if self.last.replace(key.clone()).is_none_or(|last| last > *key) {
            self.starts.push(self.bytes);
        }
        for block in [&encode(key)?[..], &encode(record)?, string] {
            let length = u32::try_from(block.len()).map_err(io::Error::other)?.to_le_bytes();
            self.file.write_all(&length)?;
            self.file.write_all(block)?;
            self.bytes += (length.len() + block.len()) as u64;
        }
        Ok(())
    }

    pub(super) fn finish(self) -> io::Result<Sorted<T>> {
        let file = Rc::new(self.file.into_inner()?);
        let buffer_bytes = (BUFFERS_BYTES / self.starts.len().max(1)).clamp(BUFFER_BYTES_MIN, BUFFER_BYTES_MAX);
        let mut sorted = Sorted { runs: Vec::new(), next_keys: BinaryHeap::new(), records: PhantomData };
        for (index, &at) in self.starts.iter().enumerate() {
            let end = self.starts.get(index + 1).copied().unwrap_or(self.bytes);
            sorted.runs.push(BufReader::with_capacity(buffer_bytes, Run { file: Rc::clone(&file), at, end }));
            sorted.read_key(index)?;
        }
        Ok(sorted)
    }
}

impl<T: Decode<()>> Sorted<T> {
    pub(super) fn next_record(&mut self) -> io::Result<Option<(Key, T, Vec<u8>)>> {
        let Some(Reverse((key, index))) = self.next_keys.pop() else { return Ok(None) };
        let record = decode(&mut self.runs[index])?;
        let string = read_block(&mut self.runs[index])?;
        self.read_key(index)?;
        Ok(Some((key, record, string)))
    }

    fn read_key(&mut self, index: usize) -> io::Result<()> {
        let run = &mut self.runs[index];
        if !run.fill_buf()?.is_empty() {
            self.next_keys.push(Reverse((decode(run)?, index)));
        }
        Ok(())
    }
}

impl Read for Run {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = (self.end - self.at).min(buffer.len() as u64) as usize;
        self.file.read_exact_at(&mut buffer[..count], self.at)?;
        self.at += count as u64;
        Ok(count)
    }
}

fn encode(value: &impl Encode) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    codec::encode_into(value, &mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

fn decode<T: Decode<()>>(run: &mut BufReader<Run>) -> io::Result<T> {
    codec::decode(&read_block(run)?).map_err(io::Error::other)
}

fn read_block(run: &mut BufReader<Run>) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    run.read_exact(&mut length)?;
    let mut block = vec![0; u32::from_le_bytes(length) as usize];
    run.read_exact(&mut block)?;
    Ok(block)
}
