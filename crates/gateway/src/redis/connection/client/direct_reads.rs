//! Answers `GET` and `MGET` at their primary by passing each value from the table to the output.
//!
//! Such a *direct read* needs no lane, no run and no [`Reply`]. It either succeeds, or leaves
//! its command in the buffer for the usual way. So it never decides about an error.

use std::time::Instant;

use bytes::Buf as _;
use jumpgate_commands::flags::CommandFlags;
use jumpgate_commands::strings::StringRef;
use jumpgate_commands::table::{self, Handler, Spec};
use jumpgate_types::api::Key;
use jumpgate_types::redis::Reply;
use smallvec::SmallVec;

use super::Client;
use super::memory::READ_BYTES;
use super::metrics::Tally;
use crate::redis::execution::GROUP_PARTS_MAX;
use crate::telemetry::traffic::Verb;

/// The most `GET`s that are read together, so that their cache misses overlap.
const TOGETHER_MAX: usize = 64;
/// After this many failures in a row, the keys are probably at another node. Only one of so many commands is tried
/// then.
const FAILURES_MAX: u8 = 16;

/// What a connection has learnt from its last direct reads, so that it prepares few in vain.
#[derive(Default)]
pub(super) struct DirectReads {
    /// How many commands the last read has answered, if it has left some over or has reached its limit.
    stopped_after: Option<u8>,
    failures: u8,
}

/// Commands of one kind at the start of the buffer.
#[derive(Default)]
struct Gathered {
    keys: SmallVec<[Key; 2]>,
    /// Where each command ends.
    ends: SmallVec<[usize; 2]>,
}

impl DirectReads {
    const fn should_try(&mut self) -> bool {
        self.failures = if self.failures == 2 * FAILURES_MAX { FAILURES_MAX } else { self.failures + 1 };
        self.failures <= FAILURES_MAX
    }

    fn count_max(&self) -> usize {
        self.stopped_after.map_or(TOGETHER_MAX, |count| (2 * usize::from(count)).clamp(1, TOGETHER_MAX))
    }

    fn note(&mut self, gathered: usize, answered: usize) {
        self.stopped_after = (answered < gathered || gathered == self.count_max()).then_some(answered as u8);
        self.failures = if answered > 0 { 0 } else { self.failures };
    }
}

impl Client {
    /// The row of the command that was just parsed, if it is worth a direct read. No earlier command may be unanswered.
    #[inline]
    pub(super) fn direct_read(&mut self) -> Option<&'static Spec> {
        let spec = table::find(self.parser.args(&self.buffer).get(0))?;
        // Outside of a database, an `MGET` may span shards, and only a lane reads the keys of one tag at one moment.
        let is_plain = spec.has(CommandFlags::RETURNS_STRINGS)
            && (matches!(spec.handler, Handler::Edit(_)) || self.session.space.database().is_some())
            && self.tracker.is_none()
            && !(self.is_screened || self.executor.gave_up || self.executor.monitors().are_there());
        (is_plain && self.session.may_read_directly() && self.direct_reads.should_try()).then_some(spec)
    }

    /// Answers that command of `length` bytes, and the `GET`s that follow a `GET`. Returns false if it has answered none: the
    /// parser then has that command again.
    pub(super) fn read_directly(&mut self, spec: &'static Spec, length: usize) -> bool {
        let is_list = matches!(spec.handler, Handler::Each(..));
        let mut gathered = Gathered::default();
        let has_read_on =
            self.gather(spec, length, if is_list { 1 } else { self.direct_reads.count_max() }, &mut gathered);
        let begun = Instant::now();
        let answered = self.write_strings(&gathered.keys, is_list);
        self.direct_reads.note(gathered.ends.len(), answered);
        let Some(&end) = gathered.ends[..answered].last() else {
            if has_read_on {
                self.parse_again(0);
            }
            return false;
        };
        let took = begun.elapsed();
        self.count(Some(Tally { spec: Some(spec), verb: Verb::Get, status: 200, count: answered as u64 }), took);
        if self.executor.slow_log().is_slow(took, answered) {
            for (&start, &end) in [0].iter().chain(&gathered.ends).zip(&gathered.ends[..answered]) {
                self.parse_again(start);
                self.untimed.push(&self.buffer[start..end], self.parser.args(&self.buffer[start..]));
            }
            self.untimed.finish(answered, took, self.executor.slow_log(), &self.session.listed);
        }
        self.session.last_command = spec.name;
        self.parser.restart();
        self.buffer.advance(end);
        true
    }

    /// Collects up to `count_max` commands with the row `spec` that the client may send. The first is parsed, and has `length`
    /// bytes. Returns whether the parser has left it.
    fn gather(&mut self, spec: &Spec, mut length: usize, count_max: usize, gathered: &mut Gathered) -> bool {
        let Gathered { keys, ends } = gathered;
        let mut rest = &self.buffer[..];
        loop {
            let (args, before) = (self.parser.args(rest), keys.len());
            if !spec.takes(args.count()) || args.count() > GROUP_PARTS_MAX || length >= READ_BYTES {
                return !ends.is_empty();
            }
            for name in args.iter_from(1) {
                match Key::in_space(self.session.space, name) {
                    Ok(key) if self.session.may_read(name) => keys.push(key),
                    _ => {
                        keys.truncate(before);
                        return !ends.is_empty();
                    }
                }
            }
            rest = &rest[length..];
            ends.push(self.buffer.len() - rest.len());
            if rest.is_empty() || ends.len() == count_max {
                return ends.len() > 1;
            }
            match self.parser.next(rest) {
                Ok(Some(next)) if self.parser.args(rest).is(0, spec.name) => length = next,
                _ => return true,
            }
        }
    }

    /// Writes the values of the first `keys`, or with `is_list` one list of all. Returns the number of answered commands.
    fn write_strings(&mut self, keys: &[Key], is_list: bool) -> usize {
        let (bytes_enough, protocol) = (self.outgoing.due_bytes(), self.session.protocol);
        let output = &mut self.outgoing.output;
        let (start, mut misses) = (output.mark(), 0);
        let mut long_bytes = 0;
        if is_list {
            output.begin_list(keys.len());
        }
        let count = self.shared.core.read_strings(keys, &mut |value| {
            match value {
                Some(StringRef::Whole(whole)) => output.string(whole),
                Some(StringRef::Long(long)) => {
                    long_bytes += long.len();
                    output.long_string(long);
                }
                None => {
                    misses += 1;
                    output.write(protocol, &Reply::Null);
                }
            }
            output.len() < bytes_enough
        });
        if count == 0 || is_list && count < keys.len() || long_bytes > 0 && !self.outgoing.reserve(long_bytes) {
            self.outgoing.output.truncate(start);
            return 0;
        }
        self.shared.options.traffic.redis.on_lookups_in(self.session.space, count as u64 - misses, misses);
        if is_list { 1 } else { count }
    }

    /// Gives the parser the command at `start`. That can't fail, because the same bytes were parsed before.
    fn parse_again(&mut self, start: usize) {
        self.parser.restart();
        let _ = self.parser.next(&self.buffer[start..]);
    }
}
