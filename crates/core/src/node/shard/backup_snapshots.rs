//! Answers the runs with which a backup reads the [snapshot](jumpgate_backup::snapshot) of a partition, part by part. A
//! reader also needs the effects that are committed while it reads, so the rings keep those for a while.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_backup::snapshot::{self, Answer, Cursor, Progress};
use jumpgate_types::api::{Error, Response};
use jumpgate_types::base::{Instant, PartitionId, Seq, limits};
use jumpgate_types::redis::{Reply, RunReplies};

use super::ShardCore;
use super::in_flight::Work;

/// How long the rings keep effects for a reader that has stopped asking. The effects count in the resident size, so in
/// a small container they take memory from clients.
const AWAITED_FOR: Duration = Duration::from_secs(5);
/// With more readers than this, the reader that has been silent for longest may have to begin again.
const READERS_MAX: usize = 16;

/// The snapshots that are being read, in the order of their last requests.
#[derive(Debug, Default)]
pub(super) struct SnapshotReaders(Vec<Reader>);

#[derive(Debug)]
struct Reader {
    number: u64,
    /// The index of its partition.
    index: usize,
    /// The reader needs the effects after this number.
    seq: Seq,
    until: Instant,
}

impl SnapshotReaders {
    /// Whether a reader needs the effect after `seq` of the partition at `index`.
    #[inline]
    pub(super) fn need(&self, now: Instant, index: usize, seq: Seq) -> bool {
        self.0.iter().any(|reader| reader.index == index && reader.seq <= seq && now < reader.until)
    }

    /// Whether there are no readers, not even expired ones.
    #[inline]
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes that the reader `number` has asked for a part. If it `has_more` to read, it still needs the effects after `seq`.
    fn note(&mut self, now: Instant, number: u64, index: usize, seq: Seq, has_more: bool) {
        self.0.retain(|reader| reader.number != number && now < reader.until);
        if has_more {
            self.0.push(Reader { number, index, seq, until: now + AWAITED_FOR });
            self.0.drain(..self.0.len().saturating_sub(READERS_MAX));
        }
    }
}

impl ShardCore {
    /// Answers with the part after `cursor`. This node serves `partition`, and has a lease.
    pub(super) fn read_backup_snapshot(
        &mut self,
        now: Instant,
        partition: PartitionId,
        mut work: Box<Work>,
        cursor: Option<Cursor>,
    ) {
        let index = self.replicas.index_of(partition);
        let number = self.cursors.random_bits();
        let cursor = cursor.unwrap_or_else(|| self.replicas[index].begin_backup_snapshot(number));
        let Cursor { reader, seq, .. } = cursor;
        let Ok(progress) = self.replicas[index].backup_snapshot_part(now, cursor) else {
            let detail = "a record is damaged; the next comparison of its copies repairs it".to_owned();
            return self.outbox.reply(work.origin, Err(Error::Unavailable { partition, detail }));
        };
        // The effects of this part stay needed, too: its answer may get lost, and then the same cursor comes again.
        self.snapshot_readers.note(now, reader, index, seq, matches!(progress, Progress::More(..)));
        let answer = snapshot::encoded(&Answer {
            cluster: self.context.view.cluster,
            partitions: self.context.partition_count(),
            progress,
        });
        if answer.len() > limits::LONG_BYTES {
            self.outbox.extend_deadline(now, &mut work);
        }
        let replies = RunReplies { replies: Arc::new(vec![Reply::Text(answer.into())]), ..RunReplies::default() };
        self.outbox.reply(work.origin, Ok(Response::Run(replies)));
    }
}
