//! The sparse encoding: spans of registers with the same rank.
//!
//! | bytes | span |
//! |---|---|
//! | `00llllll` | `l + 1` empty registers |
//! | `01llllll llllllll` | the same, for longer spans |
//! | `1rrrrrll` | `l + 1` registers of rank `r + 1` |
//!
//! Spans are split and joined where Redis does it, so the same commands give the same bytes.

use std::ops::Range;

use super::REGISTERS;

const RANK_MAX: u8 = 32;
const RANKED_LENGTH_MAX: u16 = 4;
const SHORT_LENGTH_MAX: u16 = 64;
/// How many neighbours are looked at after a change, to join those with the same rank.
const JOIN_STEPS: usize = 5;

/// Spans that cover all registers, in their order.
#[derive(Clone, Debug)]
pub(super) struct Sparse {
    spans: Vec<Span>,
    /// The size of their encoding.
    bytes: usize,
}

#[derive(Clone, Copy, Debug)]
struct Span {
    start: u16,
    length: u16,
    rank: u8,
}

impl Default for Sparse {
    fn default() -> Self {
        Self::of(vec![Span { start: 0, length: REGISTERS as u16, rank: 0 }])
    }
}

impl Sparse {
    fn of(spans: Vec<Span>) -> Self {
        Self { bytes: spans.iter().map(Span::bytes).sum(), spans }
    }

    /// `None` unless the spans cover exactly all registers.
    pub(super) fn parse(bytes: &[u8]) -> Option<Self> {
        let mut spans = Vec::with_capacity(bytes.len().min(REGISTERS));
        let mut bytes = bytes.iter().copied();
        let mut start = 0;
        while usize::from(start) < REGISTERS {
            let (rank, more) = match bytes.next()? {
                byte @ ..0x40 => (0, byte.into()),
                byte @ 0x40..0x80 => (0, u16::from_be_bytes([byte & 0x3F, bytes.next()?])),
                byte => ((byte >> 2 & 0x1F) + 1, (byte & 3).into()),
            };
            spans.push(Span { start, length: more + 1, rank });
            start += more + 1;
        }
        (usize::from(start) == REGISTERS && bytes.next().is_none()).then(|| Self::of(spans))
    }

    pub(super) fn encode_into(&self, bytes: &mut Vec<u8>) {
        bytes.reserve_exact(self.bytes);
        for span in &self.spans {
            let [high, low] = (span.length - 1).to_be_bytes();
            match (span.rank, span.bytes()) {
                (0, 1) => bytes.push(low),
                (0, _) => bytes.extend([0x40 | high, low]),
                (rank, _) => bytes.push(0x80 | (rank - 1) << 2 | low),
            }
        }
    }

    /// The registers that aren't empty, with their ranks.
    pub(super) fn ranks(&self) -> impl Iterator<Item = (usize, u8)> {
        self.spans.iter().filter(|span| span.rank > 0).flat_map(|span| span.registers().map(|index| (index, span.rank)))
    }

    /// Gives a register at least this rank, and returns whether that has changed it. `None` if the rank doesn't fit, or the
    /// encoding would grow beyond `bytes_max`.
    pub(super) fn raise(&mut self, index: usize, rank: u8, bytes_max: usize) -> Option<bool> {
        let at = self.spans.partition_point(|span| span.registers().end <= index);
        let (old, index) = (self.spans[at], index as u16);
        if old.rank >= rank {
            return Some(false);
        }
        let before = Span { length: index - old.start, ..old };
        let after = Span { start: index + 1, length: old.length - before.length - 1, ..old };
        let parts = [before, Span { start: index, length: 1, rank }, after].into_iter().filter(|span| span.length > 0);
        let bytes = self.bytes - old.bytes() + parts.clone().map(|span| span.bytes()).sum::<usize>();
        if rank > RANK_MAX || bytes > self.bytes.max(bytes_max) {
            return None;
        }
        self.spans.splice(at..=at, parts);
        self.bytes = bytes;
        self.join_from(at.saturating_sub(1));
        Some(true)
    }

    fn join_from(&mut self, mut at: usize) {
        for _ in 0..JOIN_STEPS {
            let Some([span, next]) = self.spans.get_mut(at..at + 2) else { return };
            if span.rank > 0 && span.rank == next.rank && span.length + next.length <= RANKED_LENGTH_MAX {
                span.length += next.length;
                self.spans.remove(at + 1);
                self.bytes -= 1;
            } else {
                at += 1;
            }
        }
    }
}

impl Span {
    fn registers(&self) -> Range<usize> {
        self.start.into()..(self.start + self.length).into()
    }

    const fn bytes(&self) -> usize {
        if self.length > SHORT_LENGTH_MAX { 2 } else { 1 }
    }
}
