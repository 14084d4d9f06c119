//! Measures placement: the hash for each request, and the maps that a change of nodes requires.
//!
//! `cargo bench --bench placement`

use std::hint::black_box;
use std::sync::Arc;

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use jumpgate_core::placement::{KeyPlaces, Layout, PlacementMap, Plan, jump, owners};
use jumpgate_types::base::{KeyHash, Options, PartitionId, Slot, SlotSet};

const PARTITIONS: u16 = 4096;
const NODES: [usize; 3] = [3, 5, 16];

/// From key to partition, for every request.
fn key_to_partition(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("key to partition");
    for hash in [KeyHash::Xxh3, KeyHash::Crc16] {
        let places = KeyPlaces::new(hash, PARTITIONS);
        for length in [8, 32, 128, 1024] {
            let keys: Vec<Vec<u8>> = (0..1024_usize).map(|nth| vec![nth as u8 ^ (nth >> 8) as u8; length]).collect();
            group.throughput(Throughput::Bytes(length as u64));
            group.bench_function(BenchmarkId::new(format!("{hash:?}"), format!("{length} bytes")), |bencher| {
                let mut keys = keys.iter().cycle();
                bencher.iter(|| places.partition_of(black_box(keys.next().expect("a cycle doesn't end"))));
            });
        }
    }
}

fn jump_hash(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("jump hash");
    for buckets in [3, 16, 64, 1024] {
        group.bench_function(BenchmarkId::from_parameter(format!("{buckets} buckets")), |bencher| {
            let mut key = 0_u64;
            bencher.iter(|| {
                // Another key each time, far from the last one.
                key = key.wrapping_add(0x9e37_79b9_7f4a_7c15);
                jump(black_box(key), buckets)
            });
        });
    }
}

fn owners_of_a_partition(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("owners of a partition");
    for nodes in NODES {
        let (members, replicas) = (SlotSet::first(nodes), Options::replicas_auto(nodes));
        group.bench_function(BenchmarkId::from_parameter(format!("{nodes} nodes, {replicas} copies")), |bencher| {
            let mut number = 0_u16;
            bencher.iter(|| {
                number = (number + 1) % PARTITIONS;
                owners(black_box(PartitionId(number)), members, replicas)
            });
        });
    }
}

fn map_of_all_partitions(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("map of 4096 partitions");
    group.throughput(Throughput::Elements(u64::from(PARTITIONS)));
    for nodes in NODES {
        let (members, replicas) = (SlotSet::first(nodes), Options::replicas_auto(nodes));
        group.bench_function(BenchmarkId::from_parameter(format!("{nodes} nodes, {replicas} copies")), |bencher| {
            bencher.iter(|| PlacementMap::derive(PARTITIONS, black_box(members), replicas));
        });
    }
}

/// Two copies, without a layout and with three zones and a chosen primary for all databases.
fn map_with_zones(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("map of 4096 partitions with two copies");
    group.throughput(Throughput::Elements(u64::from(PARTITIONS)));
    for nodes in [6, 9, 30] {
        let members = SlotSet::first(nodes);
        let zones = members.iter().map(|slot| (slot, format!("zone-{}", slot.0 % 3))).collect();
        for (name, layout) in
            [("no zones", Layout::default()), ("3 zones", Layout { zones, primaries: [Some(Slot(1)); _] })]
        {
            let layout = Arc::new(layout);
            group.bench_function(BenchmarkId::new(name, format!("{nodes} nodes")), |bencher| {
                bencher.iter(|| PlacementMap::with_layout(PARTITIONS, black_box(members), 2, &layout));
            });
        }
    }
}

fn plan_for_one_node_more(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("plan for one node more");
    for nodes in NODES {
        let replicas = Options::replicas_auto(nodes);
        let [before, after] =
            [nodes, nodes + 1].map(|nodes| PlacementMap::derive(PARTITIONS, SlotSet::first(nodes), replicas));
        group.bench_function(BenchmarkId::from_parameter(format!("{nodes} nodes, {replicas} copies")), |bencher| {
            bencher.iter(|| Plan::between(black_box(&before), black_box(&after)));
        });
    }
}

criterion_group!(
    benches,
    key_to_partition,
    jump_hash,
    owners_of_a_partition,
    map_of_all_partitions,
    map_with_zones,
    plan_for_one_node_more
);
criterion_main!(benches);
