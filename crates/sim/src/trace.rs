//! A record of a run: as a hash that two runs of one seed share, and as text.

use std::collections::VecDeque;
use std::fmt::Write as _;

use jumpgate_types::base::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// The number of lines that are kept. The last ones show what led to a failure.
const LINES_MAX: usize = 20_000;

/// The record of one world.
#[derive(Debug)]
pub(super) struct Trace {
    hash: u64,
    is_verbose: bool,
    lines: VecDeque<String>,
}

impl Trace {
    /// A trace that keeps text only if it is verbose.
    pub(super) const fn new(is_verbose: bool) -> Self {
        Self { hash: 0xcbf2_9ce4_8422_2325, is_verbose, lines: VecDeque::new() }
    }

    /// The hash of everything so far.
    pub(super) const fn hash(&self) -> u64 {
        self.hash
    }

    /// The last lines, oldest first.
    pub(super) fn story(&self) -> String {
        self.lines.iter().fold(String::new(), |mut story, line| {
            let _ = writeln!(story, "{line}");
            story
        })
    }

    /// Adds a line for readers.
    pub(super) fn note(&mut self, now: Instant, line: impl FnOnce() -> String) {
        if self.is_verbose {
            if self.lines.len() == LINES_MAX {
                self.lines.pop_front();
            }
            self.lines.push_back(format!("{now} {}", line()));
        }
        self.mix(now.0);
    }

    /// Adds bytes that have arrived. Returns their hash, which tells datagrams apart.
    pub(super) fn bytes(&mut self, bytes: &[u8]) -> u64 {
        let digest = xxh3_64(bytes);
        self.mix(digest);
        digest
    }

    fn mix(&mut self, word: u64) {
        self.hash = (self.hash.rotate_left(5) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}
