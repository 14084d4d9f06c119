//! Answers the runs that read [images](jumpgate_backup::image) for backups, and remembers which effects their readers still need.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_backup::image::{self, Answer, Cursor, Progress};
use jumpgate_types::api::{Error, Response};
use jumpgate_types::base::{Instant, PartitionId, Seq, limits};
use jumpgate_types::redis::{Reply, RunReplies};

use super::{ShardCore, Work};

/// How long effects wait for a reader that doesn't ask. They count as data, so a full node misses their memory.
const AWAITED_FOR: Duration = Duration::from_secs(5);
/// With more readers, the one that has been silent for longest may have to begin again.
const READERS_MAX: usize = 16;

/// The images that are being read, in the order of their last parts.
#[derive(Debug, Default)]
pub(super) struct ImageReaders(Vec<Reader>);

#[derive(Debug)]
struct Reader {
    number: u64,
    /// The index of its partition.
    index: usize,
    /// It needs the effects after this one.
    seq: Seq,
    until: Instant,
}

impl ImageReaders {
    /// Whether a reader needs the effect after `seq` of the partition at `index`.
    #[inline]
    pub(super) fn need(&self, now: Instant, index: usize, seq: Seq) -> bool {
        self.0.iter().any(|reader| reader.index == index && reader.seq <= seq && now < reader.until)
    }

    /// Whether there may be any.
    #[inline]
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl ShardCore {
    /// Answers with the part after `cursor`. This node serves `partition`, and has a lease.
    pub(super) fn read_image(&mut self, now: Instant, partition: PartitionId, mut work: Work, cursor: Option<Cursor>) {
        let (index, number) = (self.index(partition), self.random_bits());
        let cursor = cursor.unwrap_or_else(|| self.replicas[index].begin_image(number));
        let (number, seq) = (cursor.reader, cursor.seq);
        let Ok(progress) = self.replicas[index].image_part(now, cursor) else {
            let detail = "a record is damaged; the next comparison of its copies repairs it".to_owned();
            return self.reply(work.origin, Err(Error::Unavailable { partition, detail }));
        };
        let readers = &mut self.image_readers.0;
        readers.retain(|reader| reader.number != number && now < reader.until);
        if let Progress::More(..) = progress {
            // Not after this part: its answer may get lost, and then the same cursor comes again.
            readers.push(Reader { number, index, seq, until: now + AWAITED_FOR });
            readers.drain(..readers.len().saturating_sub(READERS_MAX));
        }
        let answer = image::encoded(&Answer { cluster: self.view.cluster, partitions: self.partitions(), progress });
        if answer.len() > limits::LONG_BYTES {
            self.outputs.extend(work.extend(now, self.view.me));
        }
        let replies = RunReplies { replies: Arc::new(vec![Reply::Text(answer.into())]), ..RunReplies::default() };
        self.reply(work.origin, Ok(Response::Run(replies)));
    }
}
