//! Shows each command that a client of this node sends: as a line of `MONITOR`, and to the counts of the busiest keys.
//!
//! Without either, a command costs one read of a flag. No client waits for a monitor: one that lags too far is
//! disconnected.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use jumpgate_commands::args::Args;
use jumpgate_commands::flags::CommandFlags;
use jumpgate_commands::table::Spec;
use jumpgate_types::api::KeySpace;
use jumpgate_types::base::{Blob, shrink_if_sparse};
use jumpgate_types::redis::Failure;

use super::client_list::Listed;
use super::excerpt::excerpt;
use super::key_counts::KeyCounts;
use crate::pool::Pool;
use crate::redis::backlog::{Backlog, Share};
use crate::shared::clock::micros_now;

/// Each one slows every command down.
const MONITORS_MAX: usize = 16;
const COUNTS_MAX: usize = 8;
/// The most that may wait for a monitor, as for a subscriber. Monitors share their lines, so it is also the most for all.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// What a line takes beside its text: its allocation, and its place in each queue.
const LINE_BYTES: usize = 32 + size_of::<Line>() + MONITORS_MAX * size_of::<Arc<Line>>();
/// A line shows so many words, and so much of each: enough for a typical job, and an eighth of a queue at worst.
const WORDS_MAX: usize = 256;
const WORD_BYTES_MAX: usize = 4 << 10;

/// A command, as all monitors get it.
pub(crate) struct Line {
    /// Printable ASCII, without the line end.
    pub(crate) text: Box<[u8]>,
    _share: Share,
}

/// The monitors of a node.
#[derive(Default)]
pub(crate) struct Monitors {
    /// Whether `watchers` has any.
    are_there: AtomicBool,
    watchers: Mutex<Watchers>,
    /// It begins with the first monitor.
    backlog: OnceLock<Arc<Backlog>>,
}

#[derive(Default)]
struct Watchers {
    queues: Vec<Queue>,
    /// A count ends when its caller drops it.
    counts: Vec<(KeySpace, Weak<Mutex<KeyCounts>>)>,
}

struct Queue {
    client: Arc<Listed>,
    lines: VecDeque<Arc<Line>>,
    bytes: usize,
}

/// Gets lines while it lives.
pub(crate) struct Monitor {
    monitors: Arc<Monitors>,
    client: Arc<Listed>,
}

impl Monitors {
    /// Makes `client` a monitor, unless there are too many.
    pub(crate) fn add(self: &Arc<Self>, client: &Arc<Listed>, pool: &Arc<Pool>) -> Result<Monitor, Failure> {
        self.backlog.get_or_init(|| Backlog::new(pool));
        let queues = &mut self.lock().queues;
        if queues.len() == MONITORS_MAX {
            return Err(Failure::generic(format!("this node has {MONITORS_MAX} monitors already")));
        }
        queues.push(Queue { client: Arc::clone(client), lines: VecDeque::new(), bytes: 0 });
        self.are_there.store(true, Ordering::Release);
        client.description().is_monitor = true;
        Ok(Monitor { monitors: Arc::clone(self), client: Arc::clone(client) })
    }

    /// See [`RedisClients::busiest_keys`](crate::shared::client_report::RedisClients::busiest_keys).
    pub(crate) async fn count_keys(&self, space: KeySpace, time: Duration) -> Option<Vec<(Blob, u64)>> {
        let counts = self.add_count(space)?;
        tokio::time::sleep(time).await;
        Some(counts.lock().unwrap_or_else(PoisonError::into_inner).finish())
    }

    fn add_count(&self, space: KeySpace) -> Option<Arc<Mutex<KeyCounts>>> {
        let mut watchers = self.lock();
        self.forget_ended(&mut watchers);
        let counts = (watchers.counts.len() < COUNTS_MAX).then(Arc::default)?;
        watchers.counts.push((space, Arc::downgrade(&counts)));
        self.are_there.store(true, Ordering::Release);
        Some(counts)
    }

    fn forget_ended(&self, watchers: &mut Watchers) {
        watchers.counts.retain(|(_, counts)| counts.strong_count() > 0);
        self.are_there.store(!watchers.queues.is_empty() || !watchers.counts.is_empty(), Ordering::Release);
    }

    /// Shows a command that the client at `peer` has sent.
    #[inline]
    pub(crate) fn on_command(&self, spec: &Spec, args: Args<'_>, peer: &SocketAddr) {
        if self.are_there() {
            self.show(spec, args, peer);
        }
    }

    pub(crate) fn are_there(&self) -> bool {
        self.are_there.load(Ordering::Acquire)
    }

    #[cold]
    fn show(&self, spec: &Spec, args: Args<'_>, peer: &SocketAddr) {
        // Redis leaves out what operators send.
        if spec.has(CommandFlags::ADMIN.union(CommandFlags::SKIP_MONITOR)) {
            return;
        }
        let mut watchers = self.lock();
        self.forget_ended(&mut watchers);
        let counting = watchers.counts.iter().filter(|(space, _)| *space == args.space);
        for counts in counting.filter_map(|(_, counts)| counts.upgrade()) {
            let mut counts = counts.lock().unwrap_or_else(PoisonError::into_inner);
            let positions = spec.key_positions(args).into_iter().flatten();
            positions.filter(|nth| *nth < args.count()).for_each(|nth| counts.add(args.get(nth)));
        }
        let Some(backlog) = self.backlog.get().filter(|_| !watchers.queues.is_empty()) else { return };
        // Other threads needn't wait while the line is written.
        drop(watchers);
        let text = line(micros_now(), args, peer);
        let queues = &mut self.lock().queues;
        // All queues end with the same lines, so only the longest one holds memory of its own.
        while backlog.is_too_large()
            && let Some(longest) =
                (0..queues.len()).max_by_key(|nth| queues[*nth].bytes).filter(|nth| queues[*nth].bytes > 0)
        {
            queues.swap_remove(longest).client.kill();
        }
        let line = Arc::new(Line { _share: backlog.add(text.len() + LINE_BYTES), text });
        queues.retain_mut(|queue| {
            queue.bytes += line.text.len() + LINE_BYTES;
            queue.lines.push_back(Arc::clone(&line));
            if queue.bytes > WAITING_BYTES_MAX {
                queue.client.kill();
            } else if queue.lines.len() == 1 {
                queue.client.wake();
            }
            queue.bytes <= WAITING_BYTES_MAX
        });
    }

    fn lock(&self) -> MutexGuard<'_, Watchers> {
        self.watchers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Monitor {
    /// Takes the next line. If there is none, the client is woken for the next.
    pub(crate) fn take(&self) -> Option<Arc<Line>> {
        let queues = &mut self.monitors.lock().queues;
        let queue = queues.iter_mut().find(|queue| queue.client.number == self.client.number)?;
        let line = queue.lines.pop_front()?;
        queue.bytes -= line.text.len() + LINE_BYTES;
        shrink_if_sparse(&mut queue.lines);
        Some(line)
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        let mut watchers = self.monitors.lock();
        watchers.queues.retain(|queue| queue.client.number != self.client.number);
        self.monitors.forget_ended(&mut watchers);
        self.client.description().is_monitor = false;
    }
}

/// `1700000000.000042 [0 127.0.0.1:50000] "set" "a" "\x00"`
fn line(unix_micros: u64, args: Args<'_>, peer: &SocketAddr) -> Box<[u8]> {
    let (seconds, micros) = (unix_micros / 1_000_000, unix_micros % 1_000_000);
    let database = args.space.database().unwrap_or_default();
    let mut line = format!("{seconds}.{micros:06} [{database} {peer}]").into_bytes();
    for word in excerpt(args, WORDS_MAX, WORD_BYTES_MAX) {
        line.extend_from_slice(b" \"");
        for byte in word {
            match byte {
                b'\'' => line.push(byte),
                0x07 => line.extend_from_slice(b"\\a"),
                0x08 => line.extend_from_slice(b"\\b"),
                _ => line.extend(byte.escape_ascii()),
            }
        }
        line.push(b'"');
    }
    line.into()
}

#[cfg(test)]
mod tests {
    use jumpgate_types::redis::Words;

    use super::*;

    #[test]
    fn nothing_in_a_command_ends_its_line_or_its_word() {
        let words: Words = ["set", "it's a \"b\"", "\r\n\t\\\0\x07\x08\x1b\u{e9}"].into_iter().collect();
        let line = line(5_000_042, Args::of(&words, KeySpace::Main), &([127, 0, 0, 1], 9).into());
        let expected = r#"5.000042 [0 127.0.0.1:9] "set" "it's a \"b\"" "\r\n\t\\\x00\a\b\x1b\xc3\xa9""#;
        assert_eq!(String::from_utf8_lossy(&line), expected);
    }
}
