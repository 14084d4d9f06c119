//! `SORT` and `SORT_RO`: the members of a list, a set or a sorted set, ordered by themselves or by other keys.

use std::cmp::Ordering;
use std::ops::Range;

use jumpgate_collections::{End, Hash, Item, List, Set, SortedSet};
use jumpgate_types::api::{CollectionKind, Key, KeySpace};
use jumpgate_types::base::{Blob, hash_slot};
use jumpgate_types::redis::{Failure, Reply};

use crate::args::Args;
use crate::double;
use crate::draft::Draft;
use crate::edit::Record;
use crate::events::EventClass;
use crate::indices::{limited, mirrored, ordered};
use crate::members::{self, Members as _, READ_PER_WORK, SORTED_INTEGERS_MAX};
use crate::spec::{Handler, L3, MoreKeys, ONE, Spec, row};

/// The commands of this family.
#[rustfmt::skip]
pub(crate) static COMMANDS: &[Spec] = &[
    row("sort", L3, -2, "write denyoom movablekeys", ONE, "write set sortedset list slow dangerous", "generic", "1.0.0",
        "Sorts the members of a list, a set or a sorted set, and may store them",
        Handler::Draft(|args, draft| sort(args, draft, true))).with(MoreKeys::Found(destination)),
    row("sort_ro", L3, -2, "readonly movablekeys", ONE, "read set sortedset list slow dangerous", "generic", "7.0.0",
        "Sorts the members of a list, a set or a sorted set",
        Handler::Draft(|args, draft| sort(args, draft, false))),
];

/// The options.
struct Options<'a> {
    by: Pattern<'a>,
    /// What the reply has for each member.
    gets: Vec<Pattern<'a>>,
    is_descending: bool,
    is_alpha: bool,
    offset: usize,
    count: usize,
    destination: Option<Key>,
}

/// An argument of `BY` or `GET`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pattern<'a> {
    /// The member itself.
    Member,
    /// A text without `*`. It finds nothing, and `BY` doesn't sort then.
    Constant,
    /// The key with the member between these texts, or a field of it.
    Key { before: &'a [u8], after: &'a [u8], field: Option<&'a [u8]> },
}

/// What is sorted.
enum Input {
    List(List),
    Set(Set),
    SortedSet(SortedSet),
}

/// The position of the key after the last `STORE`.
fn destination(args: Args<'_>) -> Range<usize> {
    let (mut found, mut nth) = (0..0, 2);
    while nth + 1 < args.count() {
        if args.is(nth, "store") {
            found = nth + 1..nth + 2;
        }
        nth += 1 + option_arguments(&args.upper(nth));
    }
    found
}

const fn option_arguments(option: &[u8]) -> usize {
    match option {
        b"LIMIT" => 2,
        b"BY" | b"GET" | b"STORE" => 1,
        _ => 0,
    }
}

fn sort(args: Args<'_>, draft: &mut Draft<'_>, may_store: bool) -> Result<Reply, Failure> {
    let mut options = Options::parse(args, may_store)?;
    let input = Input::read(draft, &args.key(1)?)?;
    let is_kept = options.destination.is_some() || draft.is_in_script;
    if options.by == Pattern::Constant && is_kept && matches!(input, Input::Set(_)) {
        // As in Redis, what is kept doesn't depend on how a set is stored.
        (options.by, options.is_alpha) = (Pattern::Member, true);
    }
    let shown = limited(0..input.len(), options.offset, options.count);
    let members = if options.by == Pattern::Constant {
        input.unsorted(draft, shown, options.is_descending)?
    } else {
        let mut all = input.unsorted(draft, 0..input.len(), false)?;
        options.sort(draft, &mut all)?;
        all.drain(shown).collect()
    };
    members::spend_on_items(draft, members.len().saturating_mul(options.gets.len()))?;
    let mut found = members.iter().flat_map(|member| options.gets.iter().map(move |get| (get, *member)));
    let Some(destination) = &options.destination else {
        let replies = found.map(|(get, member)| Ok(get.look_up(draft, member)?.map_or(Reply::Null, Reply::Text)));
        return replies.collect::<Result<_, _>>().map(Reply::List);
    };
    let mut list = List::default();
    found.try_for_each(|(get, member)| {
        let value = get.look_up(draft, member)?.unwrap_or_default();
        members::spend_on_copy(draft, value.len()).map(|()| list.push(End::Right, &value))
    })?;
    let length = list.len();
    draft.store(destination, list)?;
    if length > 0 {
        draft.notify(EventClass::List, "sortstore", destination);
    }
    Ok(Reply::number(length))
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>, may_store: bool) -> Result<Self, Failure> {
        let mut options = Self {
            by: Pattern::Member,
            gets: Vec::new(),
            is_descending: false,
            is_alpha: false,
            offset: 0,
            count: usize::MAX,
            destination: None,
        };
        let mut nth = 2;
        while nth < args.count() {
            let option = args.upper(nth);
            nth += option_arguments(&option);
            match option.as_slice() {
                _ if nth >= args.count() => return Err(Failure::syntax()),
                b"ASC" | b"DESC" => options.is_descending = option == b"DESC",
                b"ALPHA" => options.is_alpha = true,
                b"LIMIT" => {
                    options.offset = usize::try_from(args.integer(nth - 1)?).unwrap_or(0);
                    options.count = usize::try_from(args.integer(nth)?).unwrap_or(usize::MAX);
                }
                b"STORE" if may_store => options.destination = Some(args.key(nth)?),
                b"BY" => {
                    let by = Pattern::parse(args, nth, "BY")?;
                    options.by = if options.by == Pattern::Constant { Pattern::Constant } else { by };
                }
                b"GET" if args.get(nth) == b"#" => options.gets.push(Pattern::Member),
                b"GET" => options.gets.push(Pattern::parse(args, nth, "GET")?),
                _ => return Err(Failure::syntax()),
            }
            nth += 1;
        }
        if options.gets.is_empty() {
            options.gets.push(Pattern::Member);
        }
        Ok(options)
    }

    fn sort(&self, draft: &mut Draft<'_>, members: &mut [Item<'_>]) -> Result<(), Failure> {
        let bytes: usize = members.iter().map(|member| member.len()).sum();
        draft.spend(members.len() / 2 + bytes / 256, 0)?;
        if self.is_alpha && self.by == Pattern::Member {
            return self.sort_by_weight(draft, members, |_, member| Ok(member.bytes()), Ord::cmp);
        }
        if self.is_alpha {
            return self.sort_by_weight(draft, members, |draft, member| self.by.look_up(draft, member), Ord::cmp);
        }
        let weigh = |draft: &mut Draft<'_>, member: Item<'_>| {
            let looked_up = if self.by == Pattern::Member { None } else { Some(self.by.look_up(draft, member)?) };
            let text = looked_up.as_ref().map_or(member.bytes(), |found| found.as_deref().unwrap_or_default());
            let number = double::parse_leniently(text).filter(|number| !double::is_out_of_range(text, *number));
            number.ok_or_else(|| Failure::generic("One or more scores can't be converted into double"))
        };
        let weigh = |draft: &mut Draft<'_>, member| Ok((weigh(draft, member)?, Item::bytes(member)));
        self.sort_by_weight(draft, members, weigh, |one, other| one.partial_cmp(other).unwrap_or(Ordering::Equal))
    }

    /// Members with equal weights keep their order.
    fn sort_by_weight<'m, T>(
        &self,
        draft: &mut Draft<'_>,
        members: &mut [Item<'m>],
        weigh: impl Fn(&mut Draft<'_>, Item<'m>) -> Result<T, Failure>,
        compare: impl Fn(&T, &T) -> Ordering,
    ) -> Result<(), Failure> {
        draft.spend(0, members.len() * size_of::<(T, u32)>())?;
        let weighed = members.iter().zip(0..).map(|(member, nth)| Ok((weigh(draft, *member)?, nth)));
        let mut weighed: Vec<(T, u32)> = weighed.collect::<Result<_, Failure>>()?;
        weighed.sort_unstable_by(|one, other| {
            let order = compare(&one.0, &other.0);
            if self.is_descending { order.reverse() } else { order }.then(one.1.cmp(&other.1))
        });
        let sorted: Vec<Item<'m>> = weighed.into_iter().map(|(_, nth)| members[nth as usize]).collect();
        members.copy_from_slice(&sorted);
        Ok(())
    }
}

impl<'a> Pattern<'a> {
    /// Parses the argument at `nth`. In the main key space, its keys must have the hash slot of the one that is sorted.
    fn parse(args: Args<'a>, nth: usize, option: &str) -> Result<Self, Failure> {
        let text = args.get(nth);
        let Some(star) = text.iter().position(|byte| *byte == b'*') else { return Ok(Self::Constant) };
        let (before, rest) = (&text[..star], &text[star + 1..]);
        if args.space == KeySpace::Main && !(has_tag(before) && hash_slot(before) == hash_slot(args.get(1))) {
            return Err(Failure::generic(format!(
                "{option} option of SORT denied in Cluster mode when keys formed by the pattern may be in different slots. \
                 Put the key's {{tag}} before the *, or use the port of `redis_standalone`"
            )));
        }
        Ok(match rest.windows(2).position(|pair| pair == b"->").filter(|arrow| arrow + 2 < rest.len()) {
            Some(arrow) => Self::Key { before, after: &rest[..arrow], field: Some(&rest[arrow + 2..]) },
            None => Self::Key { before, after: rest, field: None },
        })
    }

    /// What it finds for `member`. A key of another type counts as missing.
    fn look_up(self, draft: &mut Draft<'_>, member: Item<'_>) -> Result<Option<Blob>, Failure> {
        let copy = |draft: &mut Draft<'_>, item: Item<'_>| draft.spend(0, item.len()).map(|()| item.to_blob());
        let (before, after, field) = match self {
            Self::Member => return copy(draft, member).map(Some),
            Self::Constant => return Ok(None),
            Self::Key { before, after, field } => (before, after, field),
        };
        let length = before.len() + member.len() + after.len();
        draft.spend(1 + length / 1024, 0)?;
        let may_exist = draft.space() != KeySpace::Main || length <= draft.environment().key_bytes_max;
        let key = Key::in_space(draft.space(), &[before, &member, after].concat()).ok().filter(|_| may_exist);
        let Some(key) = key else { return Ok(None) };
        match (draft.read(&key)?.map(Record::kind), field) {
            (Some(None), None) => {
                let value = draft.string(&key)?;
                draft.spend(0, value.as_ref().map_or(0, |value| value.len())).map(|()| value)
            }
            (Some(Some(CollectionKind::Hash)), Some(field)) => {
                let hash: Hash = draft.view(&key)?;
                members::spend_on_search(draft, field)?;
                hash.get(field).map(|value| copy(draft, value)).transpose()
            }
            _ => Ok(None),
        }
    }
}

/// Whether all keys that begin with `prefix` have the same tag.
fn has_tag(prefix: &[u8]) -> bool {
    let after_brace = prefix.splitn(2, |byte| *byte == b'{').nth(1).unwrap_or_default();
    after_brace.iter().position(|byte| *byte == b'}').is_some_and(|length| length > 0)
}

impl Input {
    fn read(draft: &mut Draft<'_>, key: &Key) -> Result<Self, Failure> {
        match draft.read(key)?.and_then(Record::kind) {
            Some(CollectionKind::Set) => draft.view(key).map(Self::Set),
            Some(CollectionKind::SortedSet) => draft.view(key).map(Self::SortedSet),
            _ => draft.view(key).map(Self::List),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::List(list) => list.len(),
            Self::Set(set) => set.len(),
            Self::SortedSet(set) => set.len(),
        }
    }

    /// The members with these ranks in its own order, or in the reverse. A set has no reverse.
    fn unsorted(
        &self,
        draft: &mut Draft<'_>,
        ranks: Range<usize>,
        is_reversed: bool,
    ) -> Result<Vec<Item<'_>>, Failure> {
        draft.spend(ranks.len() / READ_PER_WORK, ranks.len() * size_of::<Item<'_>>())?;
        let turned = if is_reversed { mirrored(ranks.clone(), self.len()) } else { ranks.clone() };
        Ok(match self {
            Self::List(list) => ordered(list.range(turned), is_reversed).collect(),
            Self::SortedSet(set) => ordered(set.range(turned), is_reversed).map(|(member, _)| member).collect(),
            Self::Set(set) => {
                draft.spend(ranks.start.max(set.len().min(SORTED_INTEGERS_MAX)) / READ_PER_WORK, 0)?;
                set.all().take(ranks.end).skip(ranks.start).map(|member| member.name).collect()
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::redis::Words;

    use super::*;

    #[test]
    fn sort_in_the_main_key_space_reads_only_keys_with_its_tag() {
        let is_accepted = |line: &str| {
            let words: Words = line.split(' ').collect();
            Options::parse(Args::of(&words, KeySpace::Main), true).is_ok()
        };
        assert!(
            ["sort {t}l by {t}w* get {t}h*->f", "sort l by nosort get #", "sort t get {t}*"].map(is_accepted)
                == [true; 3]
        );
        assert!(
            ["sort {t}l by w*", "sort {t}l get {u}*", "sort {t}l by *{t}", "sort l by l*"].map(is_accepted)
                == [false; 4]
        );
    }
}
