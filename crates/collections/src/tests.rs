//! Compares each type of collection with a plain model, and with a copy that only applies the changed rows.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jumpgate_types::api::CollectionKind;
use jumpgate_types::base::{Mover, Rng, Version};
use jumpgate_types::codec;

use crate::*;

/// What a table has of one key.
#[derive(Default)]
struct Copy {
    rows: Option<(u64, Rows)>,
    changed_rows: usize,
}

impl Copy {
    /// Replicates what was done to `collection`, and reads it again.
    fn replicate<T: Typed>(&mut self, collection: T) -> T {
        let last_number = self.rows.as_ref().map_or(0, |(number, _)| *number);
        let (head, changed) = collection.into_collection().finish(|| last_number + 1);
        let Some(ChangedRows { number, changes, .. }) = changed else {
            return T::of(Collection::read(T::KIND, &head, None).expect("a small collection"));
        };
        self.rows.take_if(|(known, _)| *known != number);
        let (_, rows) = self.rows.get_or_insert_with(|| (number, Rows::new(T::KIND)));
        for part in changes {
            let mut bytes = Vec::new();
            codec::encode_into(&part, &mut bytes).expect("it is small");
            let part: RowChanges = codec::decode(&bytes).expect("it is whole");
            self.changed_rows += part.count();
            for (address, value) in part.iter() {
                let stamp = |value: &[u8]| Stamp { version: Version(1), hash: RowHash::of(address, value) };
                _ = if let Some(value) = value {
                    rows.put(address, value, stamp(&value))
                } else {
                    rows.remove(address)
                };
            }
        }
        rows.check_invariants();
        T::of(Collection::read(T::KIND, &head, Some(rows.clone())).expect("the rows fit the head"))
    }
}

fn member(rng: &mut Rng) -> Vec<u8> {
    let number = rng.below(150);
    number.to_string().repeat(if number.is_multiple_of(11) { number as usize * 2 } else { 1 }).into_bytes()
}

/// Short members, of which some are repeated.
fn members(rng: &mut Rng) -> Vec<Vec<u8>> {
    let (count_max, distinct) = ([8, 400][rng.below(2) as usize], [2, 100, 300][rng.below(3) as usize]);
    (0..rng.below(count_max)).map(|_| rng.below(distinct).to_string().into_bytes()).collect()
}

fn ranks(rng: &mut Rng, length: usize) -> std::ops::Range<usize> {
    let [one, other] = [(); 2].map(|()| rng.below(length as u64 + 1) as usize);
    one.min(other)..one.max(other)
}

/// Runs `step` many times with tiny trees and with usual ones. Its flag says whether to compare everything.
fn check<T: Typed, M: Default>(step: impl Fn(&mut T, &mut M, &mut Rng, bool)) {
    let run = |seed| {
        let (mut rng, mut copy, mut collection, mut model) =
            (Rng::new(seed), Copy::default(), T::default(), M::default());
        for _ in 0..800 {
            let replicates = rng.below(8) == 0;
            if replicates {
                collection = copy.replicate(collection);
            }
            step(&mut collection, &mut model, &mut rng, replicates);
        }
    };
    (0..4).for_each(|seed| with_tiny_trees(|| run(seed)));
    (4..8).for_each(run);
}

#[test]
fn a_list_is_like_a_deque() {
    check(|list: &mut List, model: &mut VecDeque<Vec<u8>>, rng, compares| {
        let (member, range) = (member(rng), ranks(rng, model.len()));
        match rng.below(200) {
            0 => {
                if compares {
                    list.trim(range.clone())
                } else {
                    *list = list.part(range.clone())
                }
                *model = model.range(range).cloned().collect();
            }
            1..4 => {
                let members: Vec<_> = (0..rng.below(70)).map(|_| self::member(rng)).collect();
                list.push_all(End::Right, members.iter().map(Vec::as_slice));
                model.extend(members);
            }
            4..40 => _ = (list.push(End::Left, &member), model.push_front(member)),
            40..80 => _ = (list.push(End::Right, &member), model.push_back(member)),
            80..120 => _ = (list.insert(range.end, &member), model.insert(range.end, member)),
            120..140 => assert_eq!(list.pop(End::Left).map(|it| it.to_vec()), model.pop_front()),
            140..160 => assert_eq!(list.pop(End::Right).map(|it| it.to_vec()), model.pop_back()),
            160..180 => _ = (list.remove(range.end), model.remove(range.end)),
            _ => _ = (list.set(range.end, &member), model.get_mut(range.end).map(|it| *it = member)),
        }
        assert_eq!(list.len(), model.len());
        assert!(!compares || list.range(0..usize::MAX).rev().map(|it| it.to_vec()).eq(model.iter().rev().cloned()));
    });
}

#[test]
fn a_hash_is_like_a_map() {
    check(|hash: &mut Hash, model: &mut BTreeMap<Vec<u8>, Vec<u8>>, rng, compares| {
        let (field, value) = (member(rng), member(rng));
        assert_eq!(hash.get(&field).as_deref(), model.get(&field).map(Vec::as_slice));
        match rng.below(3) {
            0 => assert_eq!(hash.remove(&field), model.remove(&field).is_some()),
            _ => assert_eq!(hash.insert(&field, &value), model.insert(field, value).is_none()),
        }
        let all = || hash.range(0..hash.len()).map(|(field, value)| (field.to_vec(), value.to_vec())).collect();
        assert!(!compares || BTreeMap::eq(&all(), model));
    });
}

/// A small set keeps its members in the order of insertion, so it must stay small just as long.
#[test]
fn members_that_are_added_together_end_like_single_ones() {
    check(|set: &mut Set, model: &mut Set, rng, _| {
        if rng.below(20) == 0 {
            (*set, *model) = Default::default();
        }
        if rng.below(4) > 0 {
            return;
        }
        let members = members(rng);
        let members: Vec<_> = members.iter().map(Vec::as_slice).collect();
        set.0.take_changed();
        let added = members.iter().filter(|member| model.insert(member)).count();
        assert_eq!((set.insert_all(&members), set.0.take_changed()), (added, added > 0));
        assert!(set.range(0..set.len()).map(Item::bytes).eq(model.range(0..model.len()).map(Item::bytes)));
    });
}

#[test]
fn a_sorted_set_is_like_a_sorted_vector() {
    check(|set: &mut SortedSet, model: &mut Vec<(f64, Vec<u8>)>, rng, compares| {
        let scores = [f64::NEG_INFINITY, -1.5, -0.0, 0.0, 1e-300, 2.0, f64::INFINITY];
        let (member, score, range) = (member(rng), scores[rng.below(7) as usize], ranks(rng, model.len()));
        let rank = model.iter().position(|(_, known)| *known == member);
        assert_eq!(set.rank(&member), rank.map(|rank| (rank, model[rank].0)));
        assert_eq!(set.count_below(score, &[]), model.iter().filter(|(known, _)| *known < score).count());
        assert_eq!(set.count_through(score), model.iter().filter(|(known, _)| *known <= score).count());
        match rng.below(90) {
            0 => {
                set.remove_range(range.clone());
                model.drain(range);
            }
            25..28 => {
                let members = members(rng);
                let given: Vec<_> = members.iter().map(|member| (scores[rng.below(7) as usize], &member[..])).collect();
                let (adds, only_greater) = (rng.below(3) > 0, rng.below(2) == 0);
                let Some(count) = set.merge(&given, adds, |old, new| !only_greater || new > old) else { return };
                let mut changed = 0;
                for (score, member) in given {
                    match model.iter_mut().find(|(_, known)| known == member) {
                        Some((old, _)) if *old < score || *old > score && !only_greater => *old = score,
                        None if adds => model.push((score, member.to_vec())),
                        _ => continue,
                    }
                    changed += 1;
                }
                model.sort_by(|one, other| one.partial_cmp(other).expect("no score is NaN"));
                assert_eq!(count, changed);
            }
            1..25 => assert_eq!(set.remove(&member), rank.map(|rank| model.remove(rank)).is_some()),
            _ => {
                assert_eq!(set.insert(&member, score), rank.map(|rank| model.remove(rank).0));
                model.insert(
                    model.partition_point(|(other, known)| (*other, known) < (score, &member)),
                    (score, member),
                );
            }
        }
        assert!(!compares || set.range(0..set.len()).map(|(it, score)| (score, it.to_vec())).eq(model.iter().cloned()));
    });
}

#[test]
fn a_sorted_set_that_is_made_at_once_equals_one_that_has_grown() {
    let run = |count: u64| {
        let mut rng = Rng::new(count);
        let names: BTreeSet<_> = (0..count).map(|_| member(&mut rng)).collect();
        let members: Vec<_> = names.iter().rev().map(|name| (&name[..], rng.below(9) as f64 - 4.0)).collect();
        let (made, mut grown) = (SortedSet::of_members(&members), SortedSet::default());
        members.iter().for_each(|(member, score)| grown.put(member, *score));
        let [made, grown] = [made, grown].map(|set| {
            let all: Vec<_> = set.range(0..set.len()).map(|(it, _)| (it.to_vec(), set.rank(&it))).collect();
            (all, Copy::default().replicate(set).into_collection().head())
        });
        assert_eq!(made, grown);
    };
    [0, 2, 3, 40].into_iter().for_each(|count| with_tiny_trees(|| run(count)));
    run(2000);
}

/// Addresses that are neighbours or far apart, each with a new value, or none for a delete.
fn drawn_changes(rng: &mut Rng) -> Vec<([u8; 2], Option<Vec<u8>>)> {
    let (mut number, gap_max, deleted_share) = (rng.below(5000), [1, 3, 60][rng.below(3) as usize], rng.below(6));
    let scores = [1, 5, 1000][rng.below(3) as usize];
    let count = rng.below([4, 30, 700][usize::from(gap_max < 60) + usize::from(number % 3 > 0)]);
    let change = |_| {
        number += 1 + rng.below(gap_max);
        let address = (number as u16).to_be_bytes();
        let repeats = if number == 2500 { 0 } else { [1, 1, 1, 1, 20, 100, 200][rng.below(7) as usize] };
        let value = [&rng.below(scores).to_be_bytes()[..], &address.repeat(repeats)].concat();
        (address, (rng.below(5) >= deleted_share).then_some(value))
    };
    (0..count).map(change).collect()
}

#[test]
fn a_merge_is_like_its_changes_one_by_one_and_leaves_clones_alone() {
    let values = |rows: &Rows| -> Vec<_> {
        rows.range(0..usize::MAX).map(|row| (row.address.to_vec(), row.value.to_vec())).collect()
    };
    let run = |seed| {
        let (mut rng, mut rows) = (Rng::new(seed), Rows::new(CollectionKind::SortedSet));
        let mut model = BTreeMap::<Vec<u8>, Vec<u8>>::new();
        for step in 0..60 {
            let changes = drawn_changes(&mut rng);
            let clone = (step % 2 == 0).then(|| (rows.clone(), values(&rows)));
            rows.merge(
                &changes,
                |(address, _)| address,
                |(address, value), row| {
                    assert_eq!(row.map(|row| row.value.bytes()), model.get(&address[..]).map(Vec::as_slice));
                    if rng.below(50) == 0 {
                        return RowEdit::Keep;
                    }
                    let Some(value) = value else {
                        model.remove(&address[..]);
                        return RowEdit::Remove;
                    };
                    model.insert(address.to_vec(), value.clone());
                    RowEdit::Put(value[..].into(), Stamp::in_draft(address, value))
                },
            );
            rows.check_invariants();
            assert!(values(&rows).into_iter().eq(model.clone()), "seed {seed}, step {step}");
            let order = rows.order.iter().flat_map(|order| order.range(0..usize::MAX));
            let by_score: BTreeSet<_> = model.values().cloned().collect();
            assert!(
                order.map(|entry| [entry.key, entry.value.bytes()].concat()).eq(by_score),
                "seed {seed}, step {step}"
            );
            assert!(clone.is_none_or(|(clone, before)| values(&clone) == before), "seed {seed}, step {step}");
        }
    };
    (0..3).for_each(|seed| with_tiny_trees(|| run(seed)));
    (3..6).for_each(run);
}

#[test]
fn a_merge_removes_rows_whose_entries_in_the_order_are_damaged() {
    let mut rows = Rows::new(CollectionKind::SortedSet);
    let addresses: Vec<_> = (0..100_u64).map(u64::to_be_bytes).collect();
    addresses.iter().for_each(|address| _ = rows.put_in_draft(address, address[..].into()));
    let order = rows.order.as_mut().expect("a sorted set has one");
    for (rank, flipped) in [(20, 84_u64), (64, 0)] {
        let entry = leaf::Entry { key: &flipped.to_be_bytes(), note: &addresses[rank], value: Item::default() };
        order.remove(rank..rank + 1);
        order.insert(rank, entry);
    }
    rows.merge(&addresses[10..90], |address| address, |_, _| RowEdit::Remove);
    rows.check_invariants();
    assert_eq!(rows.len(), 20);
}

#[test]
fn removing_a_consumer_is_like_acknowledging_its_entries() {
    let run = |seed| {
        let (mut rng, mut stream, mut copy) = (Rng::new(seed), Stream::default(), Copy::default());
        let names = [b"a", b"b", b"c"].map(|name| NameHash::of(name));
        stream.set_state(stream.state());
        for _ in 0..30 {
            for _ in 0..4 {
                let [group, consumer] = [(); 2].map(|()| names[rng.below(3) as usize]);
                let first = rng.below(300);
                for id in (first..first + rng.below(90)).map(|id| StreamId(id.into())) {
                    stream.put_pending(group, Pending { id, consumer, delivered_ms: 0, deliveries: 1 });
                }
            }
            stream = copy.replicate(stream);
            let [group, consumer] = [(); 2].map(|()| names[rng.below(3) as usize]);
            let mut model = stream.clone();
            for pending in stream.pending(group, Some(consumer), StreamId::ALL) {
                assert!(model.acknowledge(group, pending.id));
            }
            stream.remove_consumer(group, consumer);
            assert_eq!((stream.0.head(), stream.0.written()), (model.0.head(), model.0.written()), "seed {seed}");
        }
    };
    (0..2).for_each(|seed| with_tiny_trees(|| run(seed)));
    (2..4).for_each(run);
}

#[test]
fn a_scan_meets_each_member_that_stays_exactly_once() {
    let (mut set, mut seen, mut cursor) = (Set::default(), Vec::new(), 0);
    (0..500_u32).for_each(|number| assert!(set.insert(&number.to_be_bytes())));
    for passing in 1000_u32.. {
        let before = set.clone();
        let (members, next) = before.scan(cursor, 7);
        seen.extend(members.map(|member| member.to_vec()));
        assert!(set.insert(&passing.to_be_bytes()) && !set.insert(&passing.to_be_bytes()));
        set.remove(&(passing - 3).to_be_bytes());
        cursor = next;
        if cursor == 0 {
            break;
        }
    }
    let distinct = BTreeSet::from_iter(seen.clone());
    assert!(distinct.len() == seen.len() && (0..500_u32).all(|it| distinct.contains(&it.to_be_bytes()[..])));
}

#[test]
fn a_write_replicates_what_it_changes() {
    let (mut list, mut copy) = (List::default(), Copy::default());
    (0..1000_u32).for_each(|number| list.push(End::Right, &number.to_be_bytes()));
    list = copy.replicate(list);
    let mut cost = |change: &dyn Fn(&mut List)| {
        change(&mut list);
        copy.changed_rows = 0;
        list = copy.replicate(std::mem::take(&mut list));
        copy.changed_rows
    };
    assert_eq!(cost(&|list| list.push(End::Left, b"new")), 1);
    assert_eq!(cost(&|list| _ = (list.push(End::Left, b"passing"), list.pop(End::Left))), 0);
    assert_eq!(cost(&|list| list.trim(1..999)), 3);
    let at_one_place: usize = (0..400_u32).map(|nth| cost(&|list| list.insert(500, &nth.to_le_bytes()))).sum();
    assert!(at_one_place < 400 * 6, "{at_one_place} rows");
    assert_eq!(cost(&|list| *list = list.part(0..200)), 200, "the rest gets a new id");
}

#[test]
fn rows_that_are_missing_or_outdated_do_not_fit_their_head() {
    let mut hash = Hash::default();
    (0..200_u8).for_each(|field| _ = hash.insert(&[field], b"old"));
    let (_, old) = hash.clone().into_collection().finish(|| 1);
    hash.insert(&[7], b"new");
    let (head, new) = hash.into_collection().finish(|| 1);
    let fits = |rows: Option<ChangedRows>| Collection::read(Hash::KIND, &head, rows.and_then(|it| it.rows)).is_some();
    assert_eq!([fits(new), fits(old), fits(None)], [true, false, false]);
}

/// Searches compare the first 8 and 16 bytes as numbers, with zeros after shorter addresses.
#[test]
fn rows_are_found_and_compared_however_alike_their_addresses_begin() {
    let run = |seed| {
        let (mut rng, mut rows, mut model) = (Rng::new(seed), Rows::new(CollectionKind::List), BTreeMap::new());
        for _ in 0..60 {
            let (rows_before, model_before) = (rows.clone(), model.clone());
            for _ in 0..1 + rng.below(40) {
                let mut address = vec![0; [1, 6, 14][rng.below(3) as usize]];
                address.extend((0..rng.below(6)).map(|_| rng.below(3) as u8));
                let value = vec![rng.below(2) as u8; if rng.below(8) == 0 { 300 } else { 3 }];
                assert_eq!(rows.rank(&address), model.range::<Vec<u8>, _>(..&address).count());
                assert_eq!(rows.get(&address).map(|row| row.value.to_vec()).as_ref(), model.get(&address));
                let stamp = Stamp { version: Version::ZERO, hash: RowHash(0) };
                _ = match rng.below(4) {
                    0 => (rows.remove(&address), model.remove(&address)),
                    _ => (rows.put(&address, value[..].into(), stamp), model.insert(address, value)),
                };
            }
            let addresses: BTreeSet<_> = model.keys().chain(model_before.keys()).collect();
            let differing = addresses.into_iter().filter(|it| model.get(*it) != model_before.get(*it));
            let expected: Vec<_> = differing.map(|it| (&it[..], model.get(it).map(Vec::as_slice))).collect();
            let parts = RowChanges::between(&rows_before, &rows);
            let found =
                parts.iter().flat_map(RowChanges::iter).map(|(address, value)| (address, value.map(Item::bytes)));
            assert_eq!(found.collect::<Vec<_>>(), expected);
        }
    };
    (0..4).for_each(|seed| with_tiny_trees(|| run(seed)));
    (4..8).for_each(run);
}

#[test]
fn defragmenting_in_steps_moves_each_row_unless_a_clone_shares_it() {
    let addresses = |rows: &Rows| rows.range(0..usize::MAX).map(|row| row.value.as_ptr()).collect::<Vec<_>>();
    let contents = |rows: &Rows| {
        let all = rows.range(0..usize::MAX).map(|row| (row.address.to_vec(), row.value.to_vec(), row.stamp()));
        (all.collect::<Vec<_>>(), rows.sum(), rows.bytes())
    };
    for (kind, work) in
        [CollectionKind::List, CollectionKind::SortedSet].into_iter().flat_map(|it| [(it, 1), (it, 300)])
    {
        let mut rows = Rows::new(kind);
        for nth in 0..1500_u32 {
            let (address, value) = (nth.to_be_bytes(), nth.to_be_bytes().repeat(if nth % 7 == 0 { 100 } else { 5 }));
            rows.put(
                &address,
                value[..].into(),
                Stamp { version: Version(nth.into()), hash: RowHash::of(&address, &value) },
            );
        }
        let pass = |rows: &mut Rows| {
            let (before, mut place, mut steps) = (addresses(rows), Some(crate::RowsPlace::default()), 0);
            let mut stayed = vec![true; before.len()];
            while let Some(start) = place {
                (place, steps) = (rows.defragment(start, &mut Mover::new(&|_| true, work)), steps + 1);
                // A later step may get a freed address again.
                stayed
                    .iter_mut()
                    .zip(addresses(rows).iter().zip(&before))
                    .for_each(|(it, (now, then))| *it &= now == then);
            }
            (stayed.iter().filter(|it| **it).count(), steps)
        };
        let (clone, expected) = (rows.clone(), contents(&rows));
        assert_eq!(pass(&mut rows).0, 1500, "{kind:?}");
        drop(clone);
        let (stayed, steps) = pass(&mut rows);
        assert!(stayed == 0 && steps > 5, "{kind:?}: {stayed} have stayed, after {steps} steps");
        rows.check_invariants();
        assert!(contents(&rows) == expected);
    }
}
