//! Sorts records by their keys in a temporary file.
//!
//! The records come in long ascending *runs*, such as the keys of one partition. So they are written as they come, and the runs
//! are merged. The memory is that of one key and one small buffer for each run.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read};
use std::marker::PhantomData;
use std::os::unix::fs::FileExt as _;
use std::rc::Rc;

use bincode::config::standard;
use bincode::{Decode, Encode};
use jumpgate_types::api::Key;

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

    pub(super) fn add(&mut self, key: &Key, record: &T) -> io::Result<()> {
        if self.last.replace(key.clone()).is_none_or(|last| last > *key) {
            self.starts.push(self.bytes);
        }
        match bincode::encode_into_std_write((key, record), &mut self.file, standard()) {
            Ok(bytes) => self.bytes += bytes as u64,
            Err(bincode::error::EncodeError::Io { inner, .. }) => return Err(inner),
            Err(error) => return Err(io::Error::other(error)),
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
    pub(super) fn next_record(&mut self) -> io::Result<Option<(Key, T)>> {
        let Some(Reverse((key, index))) = self.next_keys.pop() else { return Ok(None) };
        let record = decode(&mut self.runs[index])?;
        self.read_key(index)?;
        Ok(Some((key, record)))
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

fn decode<T: Decode<()>>(run: &mut BufReader<Run>) -> io::Result<T> {
    bincode::decode_from_std_read(run, standard()).map_err(io::Error::other)
}
