//! Writes lines without blocking.
//!
//! A stopped terminal, a full pipe or a busy disk blocks every writer, and a node with a blocked pulse thread is
//! declared dead. So lines are queued and written by a separate thread for each stream. If the queue is full, they
//! are dropped and counted.

use std::io::{self, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};

/// The most waiting lines of each stream.
const LINES_WAITING_MAX: usize = 4096;

/// The counters of dropped lines, one for each stream.
static DROPPED: Mutex<Vec<ErrorCounter>> = Mutex::new(Vec::new());

/// The queue of a stream. Clones share it.
#[derive(Clone, Debug)]
pub struct Lines(pub(super) NonBlocking);

/// Writes the waiting lines on drop, for a second at most.
#[must_use]
#[derive(Debug)]
pub struct Flush(#[allow(dead_code, reason = "it acts when it is dropped")] WorkerGuard);

impl Lines {
    /// The queue of `stream`, with its own thread.
    pub fn to(stream: impl Write + Send + 'static) -> (Self, Flush) {
        let builder = NonBlockingBuilder::default().lossy(true).buffered_lines_limit(LINES_WAITING_MAX);
        let (queue, guard) = builder.thread_name("lines").finish(stream);
        dropped().push(queue.error_counter());
        (Self(queue), Flush(guard))
    }

    /// The queue of stdout.
    pub fn to_stdout() -> (Self, Flush) {
        Self::to(io::stdout())
    }

    /// Writes one or more lines. Errors are ignored.
    pub fn print(&self, text: &str) {
        let _ = self.0.clone().write_all(text.as_bytes());
    }
}

/// The number of dropped lines of this process.
#[must_use]
pub fn lines_dropped() -> u64 {
    dropped().iter().map(|counter| counter.dropped_lines() as u64).sum()
}

fn dropped() -> MutexGuard<'static, Vec<ErrorCounter>> {
    DROPPED.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    /// A stream that writes nothing until it is released.
    struct Stuck {
        go: mpsc::Receiver<()>,
        shown: mpsc::Sender<Vec<u8>>,
    }

    impl Write for Stuck {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.go.recv();
            let _ = self.shown.send(bytes.to_vec());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn printing_never_waits_and_dropped_lines_are_counted() {
        let (go, stop) = mpsc::channel();
        let (shown, lines) = mpsc::channel();
        let (out, flush) = Lines::to(Stuck { go: stop, shown });
        let before = lines_dropped();
        let count = LINES_WAITING_MAX + 100;
        (0..count).for_each(|number| out.print(&format!("{number}\n")));
        // At most one is being written.
        let dropped = lines_dropped() - before;
        assert!((99..=100).contains(&dropped), "{dropped} were dropped");
        drop(go);
        let written: Vec<Vec<u8>> = lines.iter().take(count - dropped as usize).collect();
        assert_eq!((written[0].as_slice(), written[1].as_slice()), (&b"0\n"[..], &b"1\n"[..]));
        drop(flush);
    }
}
