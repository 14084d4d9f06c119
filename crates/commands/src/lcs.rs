//! `LCS`: the longest common subsequence of two strings.
//!
//! The textbook's table has the length for each pair of prefixes. Neighbours in a row differ by at most one, so a cell needs one
//! bit, and one addition computes 64 of them (Crochemore and others, "A fast and practical bit-vector algorithm for the longest
//! common subsequence problem", 2001).

use jumpgate_types::base::Blob;
use jumpgate_types::redis::{ErrorCode, Failure, Reply};

use crate::args::Args;
use crate::draft::Draft;
use crate::spec::{Handler, L3, Spec, TWO, row};

/// As many as Redis takes. Here they need 16 MiB.
const CELLS_MAX: usize = 1 << 27;
/// So many words are computed, or cells visited, in one unit of work.
const STEPS_PER_WORK: usize = 256;

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("lcs", L3, -3, "readonly", TWO, "read string slow", "string", "7.0.0", "Finds the longest common subsequence of two values",
        Handler::Draft(lcs)),
];

#[derive(Default)]
struct Options {
    wants_length: bool,
    wants_indices: bool,
    with_match_length: bool,
    match_length_min: usize,
}

/// Consecutive bytes of the subsequence that are consecutive in both strings.
#[derive(Clone, Copy)]
struct Match {
    /// Where it begins in each string.
    starts: [usize; 2],
    length: usize,
}

fn lcs(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (left, right) = (value(args, 1, draft)?, value(args, 2, draft)?);
    let options = Options::parse(args)?;
    if (left.len() + 1).saturating_mul(right.len() + 1) > CELLS_MAX {
        return Err(Failure::generic("Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"));
    }
    let words = (left.len() + left.len().min(256)) * right.len().div_ceil(64);
    let reply_bytes = left.len().min(right.len()) * if options.wants_indices { 8 * size_of::<Reply>() } else { 1 };
    draft.spend((words + 2 * (left.len() + right.len())) / STEPS_PER_WORK, 8 * words + reply_bytes)?;
    let matches = matches(&left, &right);
    let length = Reply::number(matches.iter().map(|it| it.length).sum::<usize>());
    Ok(if options.wants_indices {
        let long = matches.iter().filter(|it| it.length >= options.match_length_min);
        let long = Reply::List(long.map(|it| it.to_reply(options.with_match_length)).collect());
        Reply::Map(vec![(Reply::fixed("matches"), long), (Reply::fixed("len"), length)])
    } else if options.wants_length {
        length
    } else {
        let bytes = matches.iter().rev().flat_map(|it| &left[it.starts[0]..][..it.length]);
        Reply::Text(bytes.copied().collect::<Vec<u8>>().into())
    })
}

fn value(args: Args<'_>, nth: usize, draft: &mut Draft<'_>) -> Result<Blob, Failure> {
    match draft.string(&args.key(nth)?) {
        Err(failure) if failure.code == ErrorCode::WrongType => {
            Err(Failure::generic("The specified keys must contain string values"))
        }
        found => Ok(found?.unwrap_or_default()),
    }
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Self, Failure> {
        let (mut options, mut nth) = (Self::default(), 3);
        while nth < args.count() {
            match args.upper(nth).as_slice() {
                b"LEN" => options.wants_length = true,
                b"IDX" => options.wants_indices = true,
                b"WITHMATCHLEN" => options.with_match_length = true,
                b"MINMATCHLEN" if nth + 1 < args.count() => {
                    nth += 1;
                    options.match_length_min = usize::try_from(args.integer(nth)?).unwrap_or(0);
                }
                _ => return Err(Failure::syntax()),
            }
            nth += 1;
        }
        if options.wants_length && options.wants_indices {
            return Err(Failure::generic("If you want both the length and indexes, please just use IDX."));
        }
        Ok(options)
    }
}

impl Match {
    fn to_reply(self, with_length: bool) -> Reply {
        let range = |start| Reply::List(vec![Reply::number(start), Reply::number(start + self.length - 1)]);
        Reply::List(self.starts.map(range).into_iter().chain(with_length.then(|| Reply::number(self.length))).collect())
    }
}

/// The parts of a longest common subsequence, the last one first. Of several such sequences it is the one that Redis finds.
fn matches(left: &[u8], right: &[u8]) -> Vec<Match> {
    let (table, words) = (table(left, right), right.len().div_ceil(64));
    let (mut matches, mut ends) = (Vec::<Match>::new(), [left.len(), right.len()]);
    while let [Some(row), Some(column)] = ends.map(|end| end.checked_sub(1)) {
        if left[row] == right[column] {
            match matches.last_mut().filter(|last| last.starts == ends) {
                Some(last) => *last = Match { starts: [row, column], length: last.length + 1 },
                None => matches.push(Match { starts: [row, column], length: 1 }),
            }
            ends = [row, column];
        } else if table[row * words + column / 64] >> (column % 64) & 1 == 0 {
            ends[0] = row;
        } else {
            ends[1] = column;
        }
    }
    matches
}

/// A row for each byte of `left`, with a bit for each of `right`. It is clear if the subsequence is shorter without that byte.
fn table(left: &[u8], right: &[u8]) -> Vec<u64> {
    let words = right.len().div_ceil(64);
    // Where each byte of `left` occurs in `right`.
    let mut places: [Vec<u64>; 256] = std::array::from_fn(|_| Vec::new());
    left.iter().for_each(|byte| places[usize::from(*byte)].resize(words, 0));
    for (column, byte) in right.iter().enumerate() {
        if let Some(word) = places[usize::from(*byte)].get_mut(column / 64) {
            *word |= 1 << (column % 64);
        }
    }
    let mut table = Vec::with_capacity(left.len() * words);
    for byte in left {
        let mut carry = 0;
        for equal in &places[usize::from(*byte)] {
            let above: u64 = table.len().checked_sub(words).map_or(u64::MAX, |above| table[above]);
            let sum = u128::from(above) + u128::from(above & equal) + carry;
            carry = sum >> 64;
            table.push(sum as u64 | above & !equal);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn the_subsequence_is_found_with_its_places() {
        Store::new().check(
            "mset a jumpgate b a-lump-of-agate -> OK
            lcs a b -> umpgate
            lcs a b len -> :7
            lcs a b idx -> {matches [[[:4 :7] [:11 :14]] [[:1 :3] [:3 :5]]] len :7}
            lcs a b idx minmatchlen 4 withmatchlen -> {matches [[[:4 :7] [:11 :14] :4]] len :7}
            lcs a missing -> \"\"",
        );
    }

    #[test]
    fn long_strings_are_compared_or_refused_before_anything_is_built() {
        let mut store = Store::new();
        store.check(
            "setrange a 4000 x -> :4001
            setrange b 3000 x -> :3001
            setrange c 40000 x -> :40001
            lcs a b len -> :3001
            lcs a c -> ERR Insufficient memory",
        );
        store.budget.1 = 1 << 20;
        store.check("lcs a b len -> ERR the command needs too much memory");
    }
}
