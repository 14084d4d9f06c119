//! The change feed between nodes: each node with viewers gets the committed changes of all partitions.
//!
//! Every shard has a [`Broadcaster`], which sends the changes of the partitions that the shard leads. One shard of each node
//! with viewers has a [`Follower`], which puts these streams together.
//!
//! ```text
//!   Broadcaster                                                             Follower
//!                ◀── FeedWanted {id, floor, restart}, four times a second ──
//!     ── 0: Heads {last change of each partition that I lead, closed} ───▶  fetches what is missing
//!     ── n: Events {partition, after, last, …} ──────────────────────────▶  after > last shown: fetches the gap
//!     ── n: Closed {version} ────────────────────────────────────────────▶  nothing is missing: the cursor advances
//!                ◀── FeedFetch {partition, after} ──────────────────────────
//! ```
//!
//! A shard *closes* a version by promising that it has sent all its changes up to that version, and that its later writes get
//! higher ones. A viewer's cursor consists of the closed versions of all nodes.
//!
//! A follower notices two kinds of loss:
//!
//! - The messages from one broadcaster are a numbered stream. If a number stays missing, because a connection broke or a queue
//!   was full, the follower asks for a new stream. The heads in that stream's first message show what was missed.
//! - The changes of a partition are numbered across primaries, so a gap shows whichever node sends the next change. Every
//!   primary begins its epoch with a numbered entry. So a gap also reveals changes that the previous primary committed and
//!   never sent.
//!
//! A broadcaster stops sending three seconds after a follower's last request. So nothing has to be cleaned up after a crash.
//!
//! Invariants: a follower shows each partition's changes once and in order. Its cursor covers only changes that it has shown.
//!
//! Redis' subscribers have a feed of their own, with the same numbers, gaps and streams. That feed carries *publications* in
//! place of values, and has no cursors. An [`Interest`] renews it, and says whether key events are wanted besides messages.
//! A span with a message that fits into no frame travels beside the stream, as a long message.
//!
//! | file | has |
//! |---|---|
//! | `broadcaster` | the sending side, in each shard |
//! | `follower` | the receiving side, for a node's viewers |
//! | `publisher`, `listener` | the sending and the receiving side for publications |
//! | `long_spans` | keeps a partition's order while such a span is on its way |
//! | `audience` | how many subscribers each node has reported |

mod audience;
mod broadcaster;
mod follower;
mod listener;
mod long_spans;
mod publisher;

use std::time::Duration;

pub(super) use audience::Audience;
use bincode::{Decode, Encode};
pub(super) use broadcaster::{Broadcaster, events_after, part_since};
pub(super) use follower::{Follower, FollowerOutput};
use jumpgate_types::api::{FeedCursor, FeedEvent, FeedPart};
use jumpgate_types::base::{Instant, PartitionId, RequestId, Seq, Version};
use jumpgate_types::redis::{Coverage, Publication, TopicCount};
pub(super) use listener::Listener;
pub(super) use publisher::{Addressed, Publisher};

use crate::placement::PartitionSet;
use crate::replica::Replica;

/// How often a follower renews its subscription. Broadcasters close versions at each renewal.
const RENEW_EVERY: Duration = Duration::from_millis(250);
/// How often a follower renews its subscription while changes are missing.
const ASK_AGAIN_AFTER: Duration = Duration::from_millis(100);
/// How long a broadcaster goes on sending after a follower's last request.
const WANTED_FOR: Duration = Duration::from_secs(3);
/// The most bytes of keys and values in one message. The message's last event or partition may exceed this.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// Higher versions and numbers from peers are invalid.
const COUNTER_SANE_MAX: u64 = 1 << 62;
/// A follower's floor is ignored from this value on. New versions exceed the floor, and must stay exact as JSON
/// numbers.
const FLOOR_SANE_MAX: u64 = 1 << 53;

// ---- messages -------------------------------------------------------------------------------------------------------
// Messages between broadcasters and followers.

/// One message of the stream from a shard to a node with viewers.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct FeedMessage {
    /// The shard of the sender.
    pub shard: u16,
    /// The number of the stream. Each stream begins with message 0, the heads.
    pub session: u64,
    /// The message's number in the stream.
    pub number: u64,
    /// The content.
    pub body: FeedBody,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum FeedBody {
    /// Begins a stream.
    Heads {
        /// The number of the sender's shards.
        shards: u16,
        /// The last committed effect of each partition that this shard leads.
        heads: Vec<(PartitionId, Seq)>,
        /// See [`FeedBody::Closed`].
        closed: Version,
    },
    /// Changes of one partition.
    Events(PartitionEvents),
    /// Earlier messages of the stream have all changes of this shard up to this version. Future changes get higher
    /// versions.
    Closed(Version),
    /// What some partitions have published. Since level 3.
    Published(Vec<PartitionPublications>),
    /// Answers an [`Interest`]. The rest of the stream has the coverage that the interest asked for. Since level 3.
    Renewed {
        /// The [`Interest::renewal`] that is answered.
        renewal: u64,
        /// Whether the sender has all reports up to [`Interest::report`].
        has_reports: bool,
    },
    /// Stands in the stream for a [`Self::LongSpan`], which later messages overtake. Since level 7.
    LongSpanFollows {
        /// The span's partition.
        partition: PartitionId,
        /// The number of its last effect.
        last: Seq,
    },
    /// A span with a [large message](Publication::is_large). Its number in the stream means nothing. Since level 7.
    LongSpan(PartitionPublications),
}

impl FeedBody {
    /// The first message of a stream, from a node with `shards` shards. `replicas` are those of the sending shard.
    pub(super) fn heads(shards: u16, replicas: &[Replica], closed: Version) -> Self {
        let led = replicas.iter().filter(|replica| replica.is_primary());
        Self::Heads { shards, heads: led.map(|replica| (replica.partition(), replica.ring().last())).collect(), closed }
    }
}

/// What the committed effects of one partition publish, after `after` and up to `last`.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct PartitionPublications {
    /// The partition.
    pub partition: PartitionId,
    /// The number before the first effect.
    pub after: Seq,
    /// The number of the last effect.
    pub last: Seq,
    /// Whether the listener has fetched these effects. Otherwise they have just been committed.
    pub is_answer: bool,
    /// The publications that the receiver wants, with the numbers of their effects.
    pub publications: Vec<(Seq, Publication)>,
}

impl PartitionPublications {
    /// The size of its publications in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.publications.iter().map(|(_, publication)| publication.bytes()).sum()
    }
}

/// Begins or renews a node's subscription to publications.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Interest {
    /// The subscription's number, which every shard repeats in its answers.
    pub id: RequestId,
    /// Rises with each of these messages.
    pub renewal: u64,
    /// What the sender wants.
    pub coverage: Coverage,
    /// The number of the sender's last [`TopicReport`].
    pub report: u64,
    /// The shards whose streams must begin again because messages are missing.
    pub restart: Vec<u16>,
}

/// Tells how many subscribers the sender has for some channels and patterns.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct TopicReport {
    /// The report's number, one above that of the previous report.
    pub number: u64,
    /// Whether this report replaces all earlier ones.
    pub replaces_all: bool,
    /// The new numbers.
    pub counts: Vec<TopicCount>,
}

/// The committed effects of one partition after `after` and up to `last`.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct PartitionEvents {
    /// The partition.
    pub partition: PartitionId,
    /// The number before the first change.
    pub after: Seq,
    /// The number of the last change.
    pub last: Seq,
    /// Whether the follower has fetched these changes. Otherwise they have just been committed.
    pub is_answer: bool,
    /// The changes that viewers see, with their numbers.
    pub events: Vec<(Seq, FeedEvent)>,
}

/// Asks for the changes after a cursor.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Since {
    /// The request's number at the sender.
    pub id: RequestId,
    /// What the viewer has seen.
    pub cursor: FeedCursor,
    /// The partitions that are still missing.
    pub wanted: PartitionSet,
}

/// The answer of one shard.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct SincePart {
    /// The requested partitions that it covers.
    pub covered: PartitionSet,
    /// The changes of those partitions after the cursor.
    pub events: Vec<FeedEvent>,
    /// Some changes aren't kept any more.
    pub gap: bool,
}

// ---- resuming -------------------------------------------------------------------------------------------------------
// What a returning viewer has missed, collected from all shards of all nodes.
//
// Each shard covers the partitions whose reads it may answer. Missing partitions are asked for again, as for a listing.
// Unlike in a listing, order doesn't matter, so a part is delivered as soon as it is large enough.

/// The missed changes that have been collected for the viewer's next part.
#[derive(Debug)]
pub(super) struct MissedChanges {
    pub since: Since,
    pub deadline: Instant,
    pub ask_again_at: Instant,
    events: Vec<FeedEvent>,
    bytes: usize,
    gap: bool,
}

impl MissedChanges {
    pub(super) const fn new(since: Since, deadline: Instant, ask_again_at: Instant) -> Self {
        Self { since, deadline, ask_again_at, events: Vec::new(), bytes: 0, gap: false }
    }

    /// Takes the answer of one shard. Returns whether the part is ready.
    pub(super) fn handle_part(&mut self, part: SincePart) -> bool {
        let mut outside = part.covered.clone();
        outside.remove_all(&self.since.wanted);
        // A late answer to an earlier request may cover a partition again. Then the whole answer is dropped, and its
        // other partitions are asked for again.
        if outside.is_empty() {
            self.since.wanted.remove_all(&part.covered);
            self.gap |= part.gap;
            let size =
                |event: &FeedEvent| event.key.as_bytes().len() + event.value.as_ref().map_or(0, |value| value.len());
            self.bytes += part.events.iter().map(size).sum::<usize>();
            self.events.extend(part.events);
        }
        self.gap || self.bytes >= MESSAGE_BYTES_MAX || self.since.wanted.is_empty()
    }

    pub(super) fn finish(self) -> FeedPart {
        FeedPart { events: self.events, gap: self.gap, remaining: self.since.wanted.into_words() }
    }
}
