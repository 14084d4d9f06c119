//! Executes the steps of a run on one draft.
//!
//! A *run* is the batch of commands that one request brings to a primary. A *step* is one command, script or transaction of it. Each
//! step is done wholly or not at all, so a failed step doesn't affect the others. A run may end after any step, for example when
//! its replies grow large. The gateway then sends the remaining steps again.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use jumpgate_collections::ChangedRows;
use jumpgate_types::api::{CollectionId, Database, Key, KeySpace};
use jumpgate_types::base::limits;
use jumpgate_types::codec::encoded_bytes;
use jumpgate_types::redis::{Call, ErrorCode, Failure, Publication, Reply, Run, Step};

use crate::args::Args;
use crate::draft::Draft;
use crate::edit::State;
use crate::eval::eval;
use crate::flags::CommandFlags;
use crate::packed::Piece;
use crate::script::Interpreter;
use crate::source::{DraftSource, Environment, Halt};
use crate::spec::{Handler, Spec};
use crate::{blocking, dispatch, follow, internal, loaded_scripts, table, tracking};

/// The time for all scripts of a run that a gateway executes. Each script also has a shorter limit of its own.
pub const TIME_MAX: Duration = Duration::from_millis(600);
/// A run ends after this many bytes of replies, so that the replies of a long pipeline are never all in memory.
const REPLY_BYTES_ENOUGH: usize = 1 << 20;
/// The replies of a run that writes are stored. If the replies of its reads would exceed this size, the run ends early.
const STORED_READ_BYTES_MAX: usize = 64 << 10;
/// This many bytes of a stored reply don't count against the memory limit, so that a full node can still change counters.
const REPLY_BYTES_FREE: usize = 1 << 10;
/// A small change of a large value replicates all of it. A run ends once its changes exceed its commands by this much, or beside
/// a transaction by the second figure, and by the third for each key. Otherwise short pipelines of many clients would fill their nodes.
const AMPLIFIED_BYTES_MAX: usize = 512 << 10;
const AMPLIFIED_TRANSACTION_BYTES_MAX: usize = 32 << 10;
const AMPLIFIED_KEY_BYTES_MAX: usize = 1280;
/// A run counts its effects in 16 bits. The primary adds a few for a flush.
const PIECES_MAX: usize = 65_000;

/// The result of the steps that were executed. These are the run's first steps, and may be all of them.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// One reply for each executed step.
    pub replies: Vec<Reply>,
    /// Whether the step after those has halted.
    pub has_halted: bool,
    /// Whether the database is emptied before the changes.
    pub is_flushed: bool,
    /// The new state of each changed key. A key that is missing may have been missing before, too. A key comes
    /// several times if a transaction has begun or ended between its changes.
    pub changes: Vec<(Key, State)>,
    /// The changed rows of these keys' collections.
    pub rows: Vec<(CollectionId, ChangedRows)>,
    /// The messages and key events of the commands, in their order.
    pub published: Vec<Publication>,
    /// In a packed run, these stand for `changes` and `rows`, and for the publications after the last large message.
    pub pieces: Vec<Piece>,
    /// Whether all changes only remove expired fields. Even a run that should only read may have such changes.
    pub only_expires: bool,
    /// The size of the changes, the publications and the replies.
    pub bytes: usize,
    /// The bytes that the run adds to the store, up to its last step that a full node would refuse.
    pub added_bytes: u64,
    /// The size of its changes up to its last step that stores something, even if that only replaces values. Large
    /// messages count, too.
    pub written_bytes: u64,
    /// Reads that have found their key.
    pub hits: u32,
    /// Reads that haven't found their key.
    pub misses: u32,
}

impl Outcome {
    /// The first step fails, and nothing has changed.
    #[must_use]
    pub fn failed(failure: Failure) -> Self {
        Self { replies: vec![failure.into()], ..Self::default() }
    }

    /// Whether the run changes or publishes anything.
    #[must_use]
    pub const fn has_effects(&self) -> bool {
        self.is_flushed || !self.changes.is_empty() || !self.published.is_empty() || !self.pieces.is_empty()
    }
}

/// The reply to a step that has halted even with the largest budget of time or memory.
#[must_use]
pub fn beyond_limits(halt: Halt) -> Failure {
    match halt {
        Halt::TooLong => Failure::generic("the command took too long, and nothing was done; do less at once"),
        Halt::TooLarge => Failure::new(ErrorCode::TooLarge, "the command needs too much memory, and nothing was done"),
        Halt::Refused(error) => Failure::of_read(error),
    }
}

/// The reply to a command whose script or function is unknown. After `EVALSHA`, libraries send the text then.
#[must_use]
pub fn no_script(spec: &Spec) -> Failure {
    if spec.has(CommandFlags::CALLS_FUNCTION) {
        return Failure::generic("Function not found");
    }
    Failure::new(ErrorCode::NoScript, "No matching script. Please use EVAL.")
}

/// Executes at least the first step of `run`.
///
/// A step that panics changes nothing and gets an error. The error is a definite answer, so the gateway doesn't repeat the
/// step at another copy.
///
/// # Errors
/// If the first step has halted. Without an interpreter, a script halts.
pub fn execute(
    run: &Run,
    environment: Environment,
    source: &mut dyn DraftSource,
    mut interpreter: Option<&mut (dyn Interpreter + '_)>,
) -> Result<Outcome, Halt> {
    let mut attempt = |steps| {
        let draft = &mut Draft::new(run, environment, source);
        catch_unwind(AssertUnwindSafe(|| execute_steps(steps, draft, interpreter.as_deref_mut()))).ok()
    };
    let panicked =
        || Ok(Outcome::failed(Failure::generic("internal error, and nothing was done; see the nodes' logs")));
    // After a panic the draft is dropped. A later step may have caused it, so the first step is tried again alone.
    let alone = run.steps.get(..1).filter(|_| run.steps.len() > 1);
    attempt(&run.steps).or_else(|| attempt(alone?)).unwrap_or_else(panicked)
}

fn execute_steps(
    steps: &[Step],
    draft: &mut Draft<'_>,
    mut interpreter: Option<&mut (dyn Interpreter + '_)>,
) -> Result<Outcome, Halt> {
    let mut replies = Vec::with_capacity(steps.len());
    let mut sizes = Sizes::default();
    let mut follows_transaction = false;
    for step in steps {
        let is_first = replies.is_empty();
        if !is_first && (sizes.replies >= REPLY_BYTES_ENOUGH || draft.should_yield()) {
            break;
        }
        let is_transaction = matches!(step, Step::Exec { calls, .. } if !follow::is_batch(calls));
        let is_beside_transaction = std::mem::replace(&mut follows_transaction, is_transaction) || is_transaction;
        if is_amplified(draft, &steps[..replies.len()], is_beside_transaction) {
            break;
        } else if is_beside_transaction {
            draft.seal_changes();
        }
        let lookups = (draft.hits, draft.misses);
        draft.begin_step(matches!(step, Step::Call(Call { script: None, .. })));
        let mut reply = execute_step(step, draft, interpreter.as_deref_mut());
        if draft.environment().is_followed
            && let Err(refusal) = follow::check_writer(step, draft)
        {
            reply = Err(refusal);
        }
        if is_first && let Some(halt) = draft.halt.take() {
            return Err(halt);
        }
        let was_done = reply.is_ok();
        let mut reply = Reply::from(reply);
        if draft.is_halted() || !sizes.add(&mut reply, was_done, draft, is_first) {
            draft.undo_step();
            (draft.hits, draft.misses) = lookups;
            break;
        }
        // The gateway may execute a declined step in another way, and must do so before the next step runs.
        let is_declined = matches!(&reply, Reply::Error(failure) if failure.code == ErrorCode::TooLarge);
        replies.push(reply);
        if is_declined || sizes.is_packed {
            break;
        }
    }
    let totals = draft.totals;
    let hits = draft.hits;
    let misses = draft.misses;
    let added_bytes = sizes.added_bytes.min(totals.added_bytes.max(0).unsigned_abs());
    let bytes = totals.changed_bytes + totals.published_bytes + sizes.replies;
    let only_expires = totals.own_changes() == 0;
    let mut outcome = Outcome {
        replies,
        has_halted: draft.is_halted(),
        bytes,
        only_expires,
        is_flushed: totals.is_flushed,
        added_bytes,
        written_bytes: sizes.written_bytes,
        hits,
        misses,
        ..Outcome::default()
    };
    if totals.published_bytes > limits::MEMBER_STRING_BYTES_MAX && draft.published.iter().any(Publication::is_large) {
        outcome.written_bytes += totals.published_bytes as u64;
    }
    if let Some(packing) = draft.environment().packing.filter(|_| sizes.is_packed) {
        outcome.published = draft.take_unpackable();
        outcome.pieces = draft.take_pieces(packing);
        if outcome.pieces.len() > PIECES_MAX {
            outcome = Outcome::failed(Failure::new(ErrorCode::TooLarge, "too much changes together; nothing was done"));
        }
    } else {
        std::mem::swap(&mut outcome.published, &mut draft.published);
        if totals.changed_keys > 0 {
            (outcome.changes, outcome.rows) = draft.take_changes();
        }
    }
    Ok(outcome)
}

/// Whether the changes of the `done` steps are far larger than their commands.
fn is_amplified(draft: &Draft<'_>, done: &[Step], is_beside_transaction: bool) -> bool {
    let for_run = if is_beside_transaction { AMPLIFIED_TRANSACTION_BYTES_MAX } else { AMPLIFIED_BYTES_MAX };
    let allowed = for_run + draft.totals.changed_keys * AMPLIFIED_KEY_BYTES_MAX;
    draft.totals.changed_bytes.checked_sub(allowed).is_some_and(|rest| rest > done.iter().map(Step::bytes).sum())
}

/// The sizes of a run's replies so far.
#[derive(Default)]
struct Sizes {
    replies: usize,
    /// The bytes of the replies to steps that have changed nothing.
    of_reads: usize,
    /// The bytes that the run has added to the store, up to its last step that a full node would refuse.
    added_bytes: u64,
    /// See [`Outcome::written_bytes`].
    written_bytes: u64,
    /// Whether the first step has changed so much that the run is packed. No other step follows then.
    is_packed: bool,
}

impl Sizes {
    /// Checks a finished step against the limits of memory and size, and replaces its `reply` if it is refused. Unless it
    /// `was_done`, it is undone. Returns false if the step has to wait for the next run.
    fn add(&mut self, reply: &mut Reply, was_done: bool, draft: &mut Draft<'_>, is_first: bool) -> bool {
        let (mut bytes, mut added_bytes) = (reply.bytes(), None);
        match was_done.then(|| draft.check_room(bytes.saturating_sub(REPLY_BYTES_FREE))) {
            Some(Ok(added)) => added_bytes = added,
            // A cache evicts between runs, so the step may fit into the next one.
            Some(Err(_)) if draft.has_grown_before_step() => return false,
            Some(Err(failure)) => {
                *reply = failure.into();
                bytes = reply.bytes();
                draft.undo_step();
            }
            None => draft.undo_step(),
        }
        let totals = &draft.totals;
        let Environment { run_bytes_max: bytes_max, reply_bytes_max, packing, .. } = *draft.environment();
        let of_reads = self.of_reads + if draft.has_step_changes() { 0 } else { bytes };
        let keys_max = packing.map_or(limits::RUN_KEYS_MAX, |packing| packing.unpacked_keys_max);
        let told_bytes = totals.published_bytes + self.replies + bytes;
        let is_large = totals.changed_keys > keys_max
            || told_bytes > reply_bytes_max
            || totals.changed_bytes + told_bytes > limits::RUN_CHANGES_BYTES_MAX;
        let is_packed = packing.is_some() && totals.changes > 0 && is_large;
        // Of a packed run, only the replies must fit into one frame. Encoded, they are shorter than in memory.
        let fits_a_frame =
            || bytes <= reply_bytes_max || encoded_bytes(reply).is_ok_and(|size| size <= reply_bytes_max);
        let detail = if is_packed && !is_first {
            return false;
        } else if totals.changed_keys > keys_max && !is_packed {
            format!("at most {keys_max} keys can change together; nothing was done")
        } else if if is_packed { !fits_a_frame() } else { told_bytes > reply_bytes_max } {
            format!(
                "these replies and messages are too large together: at most {reply_bytes_max} bytes can; nothing was done"
            )
        } else if totals.changes > 0 && totals.changed_bytes + told_bytes > bytes_max {
            format!("these values and replies are too large together: at most {bytes_max} bytes can; nothing was done")
        } else if totals.changes > 0 && of_reads > STORED_READ_BYTES_MAX && !is_first {
            return false;
        } else {
            (self.replies, self.of_reads, self.is_packed) = (self.replies + bytes, of_reads, is_packed);
            self.added_bytes = added_bytes.unwrap_or(self.added_bytes);
            if draft.is_step_storing() {
                self.written_bytes = totals.changed_bytes as u64;
            }
            return true;
        };
        draft.undo_step();
        *reply = Failure::new(ErrorCode::TooLarge, detail).into();
        is_first
    }
}

/// After an `Err` the caller undoes the step. An error that a command or script has *returned* as its reply undoes nothing.
fn execute_step(
    step: &Step,
    draft: &mut Draft<'_>,
    mut interpreter: Option<&mut (dyn Interpreter + '_)>,
) -> Result<Reply, Failure> {
    match step {
        Step::Call(call) => execute_call(call, draft, interpreter),
        Step::Blocking(step) => blocking::execute(step, table::find, draft),
        Step::Watch(keys) => {
            keys.iter().map(|key| Ok(draft.watch(key)?.to_reply())).collect::<Result<_, _>>().map(Reply::List)
        }
        Step::Exec { calls, .. } if follow::is_batch(calls) => follow::execute(calls, draft),
        Step::Exec { watches, calls } => {
            for watch in watches {
                if !draft.is_unchanged(watch)? {
                    return Ok(Reply::NullList);
                }
            }
            let mut replies = Vec::new();
            for call in calls {
                // As in Redis, a command that fails doesn't end its transaction.
                let reply = match call.script {
                    Some(_) => draft.attempt(|draft| execute_call(call, draft, interpreter.as_deref_mut())),
                    None => execute_call(call, draft, None),
                };
                replies.push(reply.into());
                if draft.is_halted() {
                    break;
                }
            }
            Ok(Reply::List(replies))
        }
    }
}

fn execute_call(
    call: &Call,
    draft: &mut Draft<'_>,
    interpreter: Option<&mut (dyn Interpreter + '_)>,
) -> Result<Reply, Failure> {
    let args = Args::of(&call.words, draft.space());
    // Parsing reads all bytes of the command.
    draft.spend(1 + args.count() / 4 + call.words.bytes().len() / 1024, 0)?;
    if args.space == KeySpace::Database(Database::SCRIPTS) {
        return loaded_scripts::execute(args, draft);
    }
    let spec = table::find(args.get(0)).or_else(|| internal::find(args.get(0)).or_else(|| tracking::find(args.get(0))));
    let spec = spec.ok_or_else(|| Failure::generic("the key's primary doesn't know this command"))?;
    if !spec.takes(args.count()) {
        return Err(Failure::wrong_arity(spec.name));
    }
    match (spec.handler, &call.script, interpreter) {
        (Handler::Script, Some(script), Some(interpreter)) => eval(spec, args, script, draft, interpreter),
        (Handler::Script, Some(_), None) => Err(draft.halt(Halt::TooLong)),
        (Handler::Script, None, _) => spec.key_positions(args).and(Err(no_script(spec))),
        _ => dispatch::call(spec, args, draft),
    }
}

#[cfg(test)]
mod tests;
