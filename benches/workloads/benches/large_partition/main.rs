//! What a database of ten million keys costs its shard: the longest hold of the shard's lock while it is loaded, copied, taken
//! over, compared, called back from the reserve and flushed. And the same for the worst of Redis' commands.
//!
//! `cargo bench -p jumpgate-workloads --bench large_partition [-- [KEYS] [commands [collections]]]` needs about 7 GB.

mod cluster;
mod commands;

use std::time::Duration;

use cluster::{Cluster, PARTITION, id};
use jumpgate_core::node::message::ShardMessage;
use jumpgate_core::replica::{Check, Message};
use jumpgate_core::store::BucketSet;
use jumpgate_types::api::{Database, Key, KeySpace, Operation, Precondition};
use jumpgate_types::base::{Epoch, PartitionRecord, Reserve, Rng, Slot, SlotSet};
use jumpgate_workloads::trio::put;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The writes of clients in each millisecond, beside the work that is measured.
const WRITES_PER_MILLI: u64 = 40;
/// The writes that come together while the database is loaded.
const LOADED_AT_ONCE: u64 = 256;
/// A phase that takes longer has failed.
const PHASE_MAX: Duration = Duration::from_secs(600);

struct Bench {
    cluster: Cluster,
    keys: u64,
    rng: Rng,
}

fn main() {
    // `cargo test` runs this without arguments.
    let is_bench = std::env::args().any(|argument| argument == "--bench");
    let keys = std::env::args().find_map(|argument| argument.parse().ok());
    let keys = keys.unwrap_or(if is_bench { 10_000_000 } else { 1000 });
    if !is_bench || std::env::args().any(|argument| argument == "commands") {
        commands::measure(keys);
        if is_bench {
            return;
        }
    }
    println!("| phase | longest hold | time | |\n|---|--:|--:|---|");
    Bench::new(0).phase("failover, empty", Bench::fail_over);
    let mut bench = Bench::new(keys);
    bench.phase("load", Bench::load);
    bench.phase("failover", Bench::fail_over);
    bench.phase("fill under writes", Bench::fill);
    bench.phase("compare and repair under writes", Bench::repair);
    bench.phase("drop a copy", Bench::drop_copy);
    bench.phase("writes after it is freed", Bench::write_for_a_second);
    bench.phase("writes without the late copy", Bench::leave_behind);
    bench.phase("call back the reserve", Bench::call_back);
    bench.phase("fill over an older copy", Bench::fill);
    bench.phase("delete a tenth", Bench::delete);
    bench.phase("flush", Bench::flush);
}

fn slots(slots: &[u8]) -> SlotSet {
    slots.iter().map(|slot| Slot(*slot)).collect()
}

/// Keys with rising numbers are scattered over the table.
fn key(number: u64) -> Key {
    let name = format!("key:{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    Key::in_space(KeySpace::Database(Database::default()), name.as_bytes()).expect("it is short")
}

fn delete(key: Key) -> Operation {
    Operation::Delete { key, precondition: Precondition::NONE }
}

impl Bench {
    /// Node 0 is the primary, and node 1 its backup.
    fn new(keys: u64) -> Self {
        let (primary, in_sync) = (Some(Slot(0)), slots(&[0, 1]));
        let cluster = Cluster::new(PartitionRecord { epoch: Epoch(1), primary, in_sync, ..PartitionRecord::default() });
        let mut bench = Self { cluster, keys, rng: Rng::new(1) };
        bench.run_until(|cluster| cluster.replica(0).is_serving());
        bench
    }

    fn phase(&mut self, name: &str, run: fn(&mut Self) -> String) {
        let began = self.cluster.now;
        self.cluster.longest_holds.fill(Duration::ZERO);
        let remark = run(self);
        let took = self.cluster.now.since(began);
        self.settle();
        let longest = self.cluster.longest_holds.into_iter().max().unwrap_or_default();
        println!("| {name} | {longest:.1?} | {took:.1?} | {remark} |");
    }

    /// Waits for all answers, and until all copies know that.
    fn settle(&mut self) {
        self.run_until(|cluster| cluster.writes.done == cluster.writes.sent);
        let until = self.cluster.now + Duration::from_millis(20);
        while self.cluster.step(until) {}
    }

    fn run_until(&mut self, is_done: impl Fn(&Cluster) -> bool) {
        let until = self.cluster.now + PHASE_MAX;
        while !is_done(&self.cluster) {
            assert!(self.cluster.step(until), "it doesn't end");
        }
    }

    /// Replaces random values at a steady rate, with a limit of writes in flight. Returns the writes done in a second.
    fn write_until(&mut self, is_done: impl Fn(&Cluster) -> bool) -> u64 {
        let (began, done) = (self.cluster.now, self.cluster.writes.done);
        let mut at = began;
        while !is_done(&self.cluster) {
            assert!(at.since(began) < PHASE_MAX, "it doesn't end");
            if self.cluster.writes.sent - self.cluster.writes.done < 1000 {
                let writes = (0..WRITES_PER_MILLI).map(|_| put(key(self.rng.below(self.keys)))).collect();
                self.cluster.write(writes, true);
            }
            at = at + Duration::from_millis(1);
            while self.cluster.step(at) {}
        }
        ((self.cluster.writes.done - done) as f64 / at.since(began).as_secs_f64()) as u64
    }

    /// Does an operation for each number below `count`, as fast as possible.
    fn write_all(&mut self, count: u64, operation: impl Fn(u64) -> Operation) {
        for first in (0..count).step_by(LOADED_AT_ONCE as usize) {
            self.cluster.write((first..count.min(first + LOADED_AT_ONCE)).map(&operation).collect(), false);
            self.run_until(|cluster| cluster.writes.done == cluster.writes.sent);
        }
    }

    fn load(&mut self) -> String {
        self.write_all(self.keys, |number| put(key(number)));
        format!("{} keys, {} MiB", self.keys, self.cluster.replica(0).status().bytes >> 20)
    }

    /// Node 0 dies. Node 1 takes over and acknowledges a write, with node 2 as a learner that counts.
    fn fail_over(&mut self) -> String {
        self.cluster.set_paused(0, true);
        self.cluster.change(|record| {
            (record.epoch, record.primary, record.in_sync) = (Epoch(2), Some(Slot(1)), slots(&[1]));
            (record.learners, record.counting) = (slots(&[2]), slots(&[2]));
        });
        self.write_one()
    }

    fn write_one(&mut self) -> String {
        self.cluster.write(vec![put(key(0))], true);
        self.run_until(|cluster| cluster.writes.done == cluster.writes.sent);
        "from the log entry to the first acknowledged write".to_owned()
    }

    /// Fills the learner, and takes it into the in-sync set.
    fn fill(&mut self) -> String {
        let learner = self.cluster.record.learners.lowest().expect("there is one").index();
        let (began, before) = (self.cluster.now, self.cluster.bytes_to(learner));
        let writes = self.write_until(|cluster| cluster.proposals.iter().any(|change| !change.add.is_empty()));
        let per_second = |bytes: u64| (bytes as f64 / self.cluster.now.since(began).as_secs_f64()) as u64 >> 20;
        let table = per_second(self.cluster.replica(learner).status().bytes as u64);
        let link = per_second(self.cluster.bytes_to(learner) - before);
        self.cluster.change(|record| {
            (record.in_sync, record.reserve) = (record.in_sync.union(record.learners), Reserve::default());
            (record.learners, record.counting) = (SlotSet::EMPTY, SlotSet::EMPTY);
        });
        self.settle();
        self.assert_equal(learner);
        format!("{table} MiB/s of the table, {link} MiB/s on the link, {writes} writes/s")
    }

    fn assert_equal(&self, slot: usize) {
        let digest = |slot| self.cluster.replica(slot).table().digest();
        assert_eq!(digest(slot), digest(self.cluster.primary()), "the copies differ");
    }

    /// The backup loses a record near the end of the table.
    fn repair(&mut self) -> String {
        let lost = Key::in_space(KeySpace::Database(Database::default()), b"last").expect("it is short");
        self.cluster.write(vec![put(lost.clone())], false);
        self.settle();
        // A wrong repair is the only way to damage a copy without the simulator's switches.
        let (epoch, seq, ..) = self.cluster.replica(1).to_compare().expect("it serves");
        let check = Check::Records { buckets: BucketSet(0), reached: None, records: vec![(lost, None)] };
        let message = ShardMessage::Replica(Message::Check { epoch, seq, check: Box::new(check) });
        self.cluster.input(2, |shard, now| shard.handle_message(now, id(1), PARTITION, message));
        let writes = self.write_until(|cluster| cluster.shard(2).load().repairs == 2);
        self.settle();
        self.assert_equal(2);
        format!("with the wait for the next comparison, {writes} writes/s")
    }

    /// Node 0 comes back, and learns that it has no copy any more.
    fn drop_copy(&mut self) -> String {
        self.cluster.set_paused(0, false);
        self.cluster.change(|_| {});
        String::new()
    }

    /// All nodes have one heap here, so it doesn't matter that the writes go to other nodes.
    fn write_for_a_second(&mut self) -> String {
        let until = self.cluster.now + Duration::from_secs(1);
        format!("{} writes/s", self.write_until(|cluster| cluster.now >= until))
    }

    /// Node 1 stands still and goes into the reserve. Node 2 leads, and fills node 0 until that has most of the table.
    fn leave_behind(&mut self) -> String {
        self.cluster.set_paused(1, true);
        self.cluster.change(|record| {
            (record.epoch, record.primary, record.in_sync) = (Epoch(3), Some(Slot(2)), slots(&[2]));
            (record.learners, record.counting) = (slots(&[0]), slots(&[0]));
            record.reserve = Reserve { complete: slots(&[1]), partial: slots(&[0]), ..Reserve::default() };
        });
        let (before, most) = (self.cluster.writes.done, self.keys as usize * 9 / 10);
        self.write_until(|cluster| cluster.replica(0).status().records > most);
        self.run_until(|cluster| cluster.writes.done == cluster.writes.sent);
        format!("{} writes", self.cluster.writes.done - before)
    }

    /// Node 2 dies. Node 1 takes the newer writes from node 0, and serves.
    fn call_back(&mut self) -> String {
        self.cluster.set_paused(2, true);
        self.cluster.set_paused(1, false);
        self.cluster.change(|record| {
            (record.epoch, record.primary, record.in_sync) = (Epoch(4), Some(Slot(1)), slots(&[1]));
            let others = slots(&[0]);
            record.reserve =
                Reserve { partial: others, sources: others, ended: 1, is_called_back: true, ..Reserve::default() };
        });
        self.write_one()
    }

    fn delete(&mut self) -> String {
        self.write_all(self.keys / 10, |number| delete(key(number)));
        String::new()
    }

    fn flush(&mut self) -> String {
        self.write_all(1, |_| delete(Key::all_of(Database::default())));
        assert!(self.cluster.replica(self.cluster.primary()).table().is_empty());
        String::new()
    }
}
