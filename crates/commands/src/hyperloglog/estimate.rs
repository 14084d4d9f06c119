//! From elements to registers, and from registers to a count.
//!
//! The estimator is algorithm 6 of Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).

use std::f64::consts::LN_2;

use super::{INDEX_BITS, REGISTERS};

/// The bits of a hash that decide the rank.
const RANK_BITS: usize = (u64::BITS - INDEX_BITS) as usize;
/// With another seed than Redis', an element of a value that came from there would count twice.
const SEED: u64 = 0xadc8_3b19;

/// The register of an element, and its rank: the position of the first set bit in the rest of its hash.
pub(super) fn place(element: &[u8]) -> (usize, u8) {
    let hash = murmur_hash_64a(element);
    ((hash % REGISTERS as u64) as usize, (hash >> INDEX_BITS).trailing_zeros().min(RANK_BITS as u32) as u8 + 1)
}

/// Austin Appleby's hash, which is in the public domain.
fn murmur_hash_64a(bytes: &[u8]) -> u64 {
    let multiply = |number: u64| number.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |number: u64| number ^ number >> 47;
    let (words, rest) = bytes.as_chunks();
    let mut hash = SEED ^ multiply(bytes.len() as u64);
    for word in words {
        hash = multiply(hash ^ multiply(fold(multiply(u64::from_le_bytes(*word)))));
    }
    if !rest.is_empty() {
        hash = multiply(hash ^ rest.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)));
    }
    fold(multiply(fold(hash)))
}

/// The number of different elements that most likely has led to these ranks.
pub(super) fn count(registers: &[u8]) -> u64 {
    // Neighbours often have one rank. With one counter for it, each addition would wait for the last.
    let mut histograms = [[0_u32; 256]; 4];
    for four in registers.as_chunks::<4>().0 {
        histograms.iter_mut().zip(four).for_each(|(histogram, rank)| histogram[usize::from(*rank)] += 1);
    }
    let with_rank = |rank: usize| f64::from(histograms.iter().map(|histogram| histogram[rank]).sum::<u32>());
    let all = REGISTERS as f64;
    let saturated = all * tau((all - with_rank(RANK_BITS + 1)) / all);
    let sum = (1..=RANK_BITS).rfold(saturated, |sum, rank| (sum + with_rank(rank)) / 2.0);
    (0.5 / LN_2 * all * all / (sum + all * sigma(with_rank(0) / all))).round() as u64
}

/// The correction for the `share` of registers that are empty.
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }
    let (mut power, mut weight) = (share, 0.5);
    converge(share, || {
        (power, weight) = (power * power, weight * 2.0);
        power * weight
    })
}

/// The correction for the registers that have the highest rank. `share` is that of the others.
fn tau(share: f64) -> f64 {
    if share == 0.0 {
        return 0.0;
    }
    let (mut root, mut weight) = (share, 1.0);
    let sum = converge(1.0 - share, || {
        (root, weight) = (root.sqrt(), weight / 2.0);
        -(1.0 - root) * (1.0 - root) * weight
    });
    sum / 3.0
}

/// Adds terms to `sum` until one is too small to change it.
fn converge(mut sum: f64, mut next_term: impl FnMut() -> f64) -> f64 {
    loop {
        let next = sum + next_term();
        if next == sum {
            return sum;
        }
        sum = next;
    }
}
