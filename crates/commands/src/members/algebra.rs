//! Unions, intersections and differences of sets and sorted sets. The members of a set have the score 1.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use jumpgate_collections::{Item, LargeSet, MergedSet, Set, SortedSet, Typed as _};
use jumpgate_types::api::Key;
use jumpgate_types::base::Feature;
use jumpgate_types::redis::{Failure, Reply};

use super::{
    Member, collect_sorted_set, foresee_changes, listing, sorted_if_integers, spend_on_copy, spend_on_search, store,
    texts,
};
use crate::args::Args;
use crate::double;
use crate::draft::Draft;

/// About what a member takes in a map or a list of results, besides its bytes, which stay where they are.
const RESULT_BYTES: usize = 48;
/// Merging this many members is one unit of work.
const MERGED_PER_WORK: usize = 16;
/// A merge holds all members of its sets at once, also those that they share. Larger sets are searched, which takes less memory.
const MERGED_MAX: usize = 1 << 16;

/// How sets are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Union,
    Intersection,
    Difference,
}

/// What a command does with its result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Output {
    Members,
    Count,
    /// It goes to the first key, with this event.
    Store(&'static str),
}

/// The option `AGGREGATE`.
#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights.
    Count,
}

/// One of the sets, with the factor for its scores. A missing key is an empty one.
struct Operand {
    members: AnySet,
    weight: f64,
    /// Whether each score counts as 1.
    ignores_scores: bool,
}

enum AnySet {
    Set(Set),
    Sorted(SortedSet),
}

/// A parsed command.
struct Combination {
    operation: Operation,
    operands: Vec<Operand>,
    aggregate: Aggregate,
    /// An intersection ends after so many members.
    limit: usize,
    has_scores: bool,
}

type Scored<'a> = (&'a [u8], f64);

/// `SUNION`, `SINTERCARD`, `SDIFFSTORE` and their like.
pub(crate) fn of_sets(
    args: Args<'_>,
    draft: &mut Draft<'_>,
    operation: Operation,
    output: Output,
) -> Result<Reply, Failure> {
    let mut combination = Combination::new(operation);
    let mut keys = if output == Output::Members { 1 } else { 2 }..args.count();
    if output == Output::Count {
        let count = args.at_least(1, 1, "numkeys should be greater than 0")?;
        if count > keys.len() {
            return Err(Failure::generic("Number of keys can't be greater than number of args"));
        }
        keys.end = keys.start + count;
        combination.parse_options(args, keys.end, output)?;
    }
    combination.read(args, draft, keys, false)?;
    if let Some(merged) = combination.merge(draft)? {
        return finish_set(args, draft, output, merged.members(), |draft| {
            draft.spend(merged.members().len() / 4, merged.members().map(|member| member.len()).sum())?;
            Ok(merged.to_set())
        });
    }
    let result = combination.combine(draft)?;
    finish_set(args, draft, output, result.iter().map(|(member, _)| Item::from(*member)), |draft| {
        let mut set = Set::default();
        for (member, _) in &result {
            spend_on_copy(draft, member.len())?;
            set.insert(member);
        }
        Ok(set)
    })
}

/// Counts, returns or stores the resulting `members`.
fn finish_set<'a>(
    args: Args<'_>,
    draft: &mut Draft<'_>,
    output: Output,
    members: impl ExactSizeIterator<Item = Item<'a>> + Clone,
    to_set: impl FnOnce(&mut Draft<'_>) -> Result<Set, Failure>,
) -> Result<Reply, Failure> {
    let count = members.len();
    match output {
        Output::Count => Ok(Reply::number(count)),
        Output::Members => texts(draft, count, sorted_if_integers(count, members)).map(Reply::Set),
        Output::Store(event) => {
            let set = to_set(draft)?;
            store(draft, event, &args.key(1)?, set)
        }
    }
}

/// `ZUNION`, `ZINTERCARD`, `ZDIFFSTORE` and their like.
pub(crate) fn of_sorted_sets(
    args: Args<'_>,
    draft: &mut Draft<'_>,
    operation: Operation,
    output: Output,
) -> Result<Reply, Failure> {
    let first = if let Output::Store(_) = output { 3 } else { 2 };
    let keys = match args.integer(first - 1)? {
        ..1 => {
            let name = args.text(0).to_ascii_lowercase();
            return Err(Failure::generic(format!("at least 1 input key is needed for '{name}' command")));
        }
        count if count as usize > args.count() - first => return Err(Failure::syntax()),
        count => first..first + count as usize,
    };
    let mut combination = Combination::new(operation);
    combination.read(args, draft, keys.clone(), true)?;
    combination.parse_options(args, keys.end, output)?;
    if let Aggregate::Count = combination.aggregate {
        draft.check_command("aggregate count", Feature::Redis8Options.level())?;
        combination.operands.iter_mut().for_each(|operand| operand.ignores_scores = true);
    }
    if operation == Operation::Union && matches!(output, Output::Store(_)) {
        foresee_changes(draft, combination.operands.iter().map(Operand::len).sum())?;
    }
    let has_scores = combination.has_scores;
    let mut result = combination.combine(draft)?;
    match output {
        Output::Count => Ok(Reply::number(result.len())),
        Output::Members => {
            draft.spend(result.len() / 2, 0)?;
            // Adding zero makes -0 equal to 0.
            result.sort_unstable_by(|one, other| (one.1 + 0.0).total_cmp(&(other.1 + 0.0)).then(one.0.cmp(other.0)));
            let members = result.iter().map(|(member, score)| Member::from((Item::from(*member), *score)));
            listing(draft, result.len(), members, has_scores)
        }
        Output::Store(event) => {
            let set = collect_sorted_set(draft, result.into_iter())?;
            store(draft, event, &args.key(1)?, set)
        }
    }
}

impl Combination {
    const fn new(operation: Operation) -> Self {
        Self { operation, operands: Vec::new(), aggregate: Aggregate::Sum, limit: usize::MAX, has_scores: false }
    }

    /// Reads the keys at these positions.
    fn read(
        &mut self,
        args: Args<'_>,
        draft: &mut Draft<'_>,
        keys: Range<usize>,
        may_be_sorted: bool,
    ) -> Result<(), Failure> {
        draft.spend(0, keys.len() * size_of::<Operand>())?;
        self.operands =
            keys.map(|nth| Operand::read(draft, &args.key(nth)?, may_be_sorted)).collect::<Result<_, _>>()?;
        Ok(())
    }

    /// Parses the arguments from `nth` on.
    fn parse_options(&mut self, args: Args<'_>, mut nth: usize, output: Output) -> Result<(), Failure> {
        let is_weighted = self.operation != Operation::Difference && output != Output::Count;
        while nth < args.count() {
            let following = args.count() - nth - 1;
            match args.upper(nth).as_slice() {
                b"WEIGHTS" if is_weighted && following >= self.operands.len() => {
                    for operand in &mut self.operands {
                        nth += 1;
                        let weight = double::parse(args.get(nth));
                        operand.weight = weight.ok_or_else(|| Failure::generic("weight value is not a float"))?;
                    }
                }
                b"AGGREGATE" if is_weighted => {
                    nth += 1;
                    self.aggregate = match args.upper(nth).as_slice() {
                        b"SUM" => Aggregate::Sum,
                        b"MIN" => Aggregate::Min,
                        b"MAX" => Aggregate::Max,
                        b"COUNT" => Aggregate::Count,
                        _ => return Err(Failure::syntax()),
                    };
                }
                b"WITHSCORES" if output == Output::Members => self.has_scores = true,
                b"LIMIT" if output == Output::Count && following > 0 => {
                    nth += 1;
                    let limit = args.at_least(nth, 0, "LIMIT can't be negative")?;
                    self.limit = if limit == 0 { usize::MAX } else { limit };
                }
                _ => return Err(Failure::syntax()),
            }
            nth += 1;
        }
        Ok(())
    }

    /// The result, if all operands are large sets, and all of it is wanted.
    fn merge(&self, draft: &mut Draft<'_>) -> Result<Option<MergedSet<'_>>, Failure> {
        let sets: Option<Vec<LargeSet<'_>>> = self.operands.iter().map(Operand::as_large_set).collect();
        let Some(mut sets) = sets.filter(|sets| !sets.is_empty() && self.limit == usize::MAX) else { return Ok(None) };
        if self.operation == Operation::Intersection {
            sets.sort_by_key(|set| set.count());
        }
        let (united, others) = sets.split_at(if self.operation == Operation::Union { sets.len() } else { 1 });
        let count: usize = united.iter().map(|set| set.count()).sum();
        if count > MERGED_MAX {
            return Ok(None);
        }
        draft.spend(count / MERGED_PER_WORK, count * MergedSet::MEMBER_BYTES)?;
        let mut merged = MergedSet::union(united);
        for other in others {
            draft.spend(merged.work_to_compare(*other), 0)?;
            merged.retain(*other, self.operation == Operation::Intersection);
        }
        Ok(Some(merged))
    }

    /// The resulting members, in no special order.
    fn combine(&mut self, draft: &mut Draft<'_>) -> Result<Vec<Scored<'_>>, Failure> {
        if self.operation != Operation::Difference {
            // An intersection begins with the smallest set. Sums are rounded in this order, as in Redis.
            self.operands.sort_by_key(Operand::len);
        }
        let Some((first, others)) = self.operands.split_first() else { return Ok(Vec::new()) };
        match self.operation {
            Operation::Union => self.union(draft),
            Operation::Intersection => self.intersection(draft, first, others),
            Operation::Difference => difference(draft, first, others),
        }
    }

    fn union(&self, draft: &mut Draft<'_>) -> Result<Vec<Scored<'_>>, Failure> {
        let mut scores = BTreeMap::new();
        for (member, score) in self.operands.iter().flat_map(Operand::weighted) {
            spend_on_search(draft, member)?;
            match scores.entry(member) {
                Entry::Vacant(entry) => _ = draft.spend(0, RESULT_BYTES).map(|()| entry.insert(score))?,
                Entry::Occupied(mut entry) => _ = entry.insert(self.aggregate.of(*entry.get(), score)),
            }
        }
        Ok(scores.into_iter().collect())
    }

    fn intersection<'a>(
        &self,
        draft: &mut Draft<'_>,
        smallest: &'a Operand,
        others: &[Operand],
    ) -> Result<Vec<Scored<'a>>, Failure> {
        let mut result = Vec::new();
        'members: for (member, mut score) in smallest.weighted() {
            for other in others {
                let Some(found) = other.find(draft, member)? else { continue 'members };
                score = self.aggregate.of(score, other.weigh(found));
            }
            draft.spend(1, RESULT_BYTES)?;
            result.push((member, score));
            if result.len() == self.limit {
                break;
            }
        }
        Ok(result)
    }
}

/// The work for each of the `others` is its own size or that of the `first`, whichever is smaller.
fn difference<'a>(draft: &mut Draft<'_>, first: &'a Operand, others: &[Operand]) -> Result<Vec<Scored<'a>>, Failure> {
    let (smaller, larger): (Vec<_>, Vec<_>) = others.iter().partition(|other| other.len() < first.len() / 2);
    let (mut excluded, mut result) = (BTreeSet::new(), Vec::new());
    for (member, _) in smaller.into_iter().flat_map(Operand::weighted) {
        if first.find(draft, member)?.is_some() && excluded.insert(member) {
            draft.spend(0, RESULT_BYTES)?;
        }
    }
    'members: for (member, score) in first.weighted() {
        spend_on_search(draft, member)?;
        for other in &larger {
            if other.find(draft, member)?.is_some() {
                continue 'members;
            }
        }
        if !excluded.contains(member) {
            draft.spend(0, RESULT_BYTES)?;
            result.push((member, score));
        }
    }
    Ok(result)
}

impl Aggregate {
    fn of(self, known: f64, new: f64) -> f64 {
        match self {
            Self::Sum | Self::Count => or_zero(known + new),
            Self::Min if new < known => new,
            Self::Max if new > known => new,
            Self::Min | Self::Max => known,
        }
    }
}

impl Operand {
    fn read(draft: &mut Draft<'_>, key: &Key, may_be_sorted: bool) -> Result<Self, Failure> {
        let is_sorted = may_be_sorted && draft.read(key)?.is_some_and(|it| it.kind() == Some(SortedSet::KIND));
        let members = if is_sorted { AnySet::Sorted(draft.view(key)?) } else { AnySet::Set(draft.view(key)?) };
        Ok(Self { members, weight: 1.0, ignores_scores: false })
    }

    fn len(&self) -> usize {
        match &self.members {
            AnySet::Set(set) => set.len(),
            AnySet::Sorted(set) => set.len(),
        }
    }

    const fn as_large_set(&self) -> Option<LargeSet<'_>> {
        if let AnySet::Set(set) = &self.members { set.as_large() } else { None }
    }

    fn weigh(&self, score: f64) -> f64 {
        if self.ignores_scores { self.weight } else { score * self.weight }
    }

    /// All members, with their scores times the weight.
    fn weighted(&self) -> Box<dyn Iterator<Item = Scored<'_>> + '_> {
        let weigh = |score: f64| or_zero(self.weigh(score));
        match &self.members {
            AnySet::Set(set) => Box::new(set.range(0..set.len()).map(move |member| (member.bytes(), weigh(1.0)))),
            AnySet::Sorted(set) => Box::new(set.range(0..set.len()).map(move |(it, score)| (it.bytes(), weigh(score)))),
        }
    }

    /// The score of `member`, without the weight.
    fn find(&self, draft: &mut Draft<'_>, member: &[u8]) -> Result<Option<f64>, Failure> {
        spend_on_search(draft, member)?;
        Ok(match &self.members {
            AnySet::Set(set) => set.contains(member).then_some(1.0),
            AnySet::Sorted(set) => set.score(member),
        })
    }
}

/// Infinities may cancel out, or be multiplied by zero.
const fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}
