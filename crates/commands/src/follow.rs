//! Applies the commands of a Redis to a database that [follows](jumpgate_types::api::follow) it, each exactly once.
//!
//! A *batch* is one step: it compares the database's mark, executes some commands, and writes the next mark. A batch that is
//! repeated, or arrives late, finds another mark than it expects, and changes nothing.

use jumpgate_rdb::commands::{self, CommandReader, describe};
use jumpgate_types::api::follow::{BatchAnswer, Mark, mark_key};
use jumpgate_types::base::rule::{Rule, forbids, requires};
use jumpgate_types::codec;
use jumpgate_types::redis::{Call, ErrorCode, Failure, Reply, Step, Words};

use crate::args::Args;
use crate::draft::Draft;
use crate::edit::Edit;
use crate::spec::Handler;
use crate::{dispatch, internal, table};

/// The name of a batch's first call. Its arguments are the expected mark and the next one, each empty for none.
const NAME: &[u8] = b"jumpgate.follow";
/// In the error of a batch, these words follow the command that has failed.
pub const NOT_APPLIED: &str = "can't be applied";

/// Commands for one database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The mark that the database must have. Without one, the database must be empty to get a mark.
    pub expected: Option<Mark>,
    /// The mark afterwards. Without one, the database no longer follows.
    pub next: Option<Mark>,
    /// The commands, as the source has sent them.
    pub commands: Vec<Words>,
    /// For each command, the offset and the selected database after it, or after its transaction. They aren't sent.
    pub ends: Vec<(u64, u64)>,
}

impl Batch {
    /// The body of the request that brings the batch to a gateway. [`step_in`] reads it.
    #[must_use]
    pub fn to_body(&self) -> Vec<u8> {
        let [expected, next] = [&self.expected, &self.next].map(|mark| mark.as_ref().map(encoded).unwrap_or_default());
        let (first, mut body): (Words, _) = ([NAME, &expected, &next].iter().collect(), Vec::new());
        [&first].into_iter().chain(&self.commands).for_each(|words| commands::write(words, &mut body));
        body
    }
}

/// The step for the [body](Batch::to_body) of a request. Its reply is an encoded [`BatchAnswer`], or the error of a command.
///
/// # Errors
/// If the body is no batch.
pub fn step_in(body: &[u8]) -> Result<Step, String> {
    let (mut reader, mut calls) = (CommandReader::default(), Vec::<Call>::new());
    reader.push(body);
    while let Some((words, _)) = reader.next_command()? {
        calls.push(words.into());
    }
    if reader.unused_bytes() > 0 || !is_batch(&calls) {
        return Err("it is not what `jumpgate import` sends".to_owned());
    }
    Ok(Step::Exec { watches: Vec::new(), calls })
}

/// Whether the calls of a transaction are a batch.
#[inline]
pub(crate) fn is_batch(calls: &[Call]) -> bool {
    calls.first().is_some_and(|call| call.words.iter().next() == Some(NAME))
}

fn encoded(value: &impl bincode::Encode) -> Vec<u8> {
    let mut bytes = Vec::new();
    codec::encode_into(value, &mut bytes).expect("marks and answers are short");
    bytes
}

/// Executes a batch. After an error the caller undoes all of it.
#[cold]
pub(crate) fn execute(calls: &[Call], draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (key, marks) = (mark_key(draft.database()?), Args::of(&calls[0].words, draft.space()));
    let (expected, next) = (marks.get(1), marks.get(2));
    let present = draft.read(&key)?.map(|record| record.value.clone()).unwrap_or_default();
    let answer = |answer: BatchAnswer| Ok(Reply::Text(encoded(&answer).into()));
    if !forbids(Rule::BatchesCheckTheirMarks, *present == *next) {
        if !requires(Rule::BatchesCheckTheirMarks, *present == *expected) {
            return answer(BatchAnswer::OtherMark(codec::decode(&present).ok()));
        }
        if present.is_empty()
            && let keys @ 1.. = draft.count()?
        {
            return answer(BatchAnswer::Occupied(keys.unsigned_abs()));
        }
        calls[1..].iter().try_for_each(|call| apply(&call.words, draft))?;
        if next.is_empty() {
            draft.edit(&key, &Edit::DELETE)?;
        } else {
            draft.put_string(&key, next.into())?;
        }
    }
    let keys = (draft.count()? - i64::from(!next.is_empty())).max(0).unsigned_abs();
    answer(BatchAnswer::Applied { keys, unix_ms: draft.now_ms() })
}

/// Executes one command. Redis sends only commands that have succeeded, so an error means that the two sides differ.
fn apply(words: &Words, draft: &mut Draft<'_>) -> Result<(), Failure> {
    let args = Args::of(words, draft.space());
    draft.spend(1 + args.count() / 4 + words.bytes().len() / 1024, 0)?;
    let reply = match table::find(args.get(0)) {
        Some(spec) if !spec.takes(args.count()) => Err(Failure::wrong_arity(spec.name)),
        Some(spec) if matches!(spec.handler, Handler::Script) => Err(Failure::generic(
            "the source sends a script in place of its writes; run CONFIG SET lua-replicate-commands yes there",
        )),
        Some(spec) => dispatch::call(spec, args, draft),
        None => Err(Failure::generic("jumpgate lacks this command")),
    };
    match reply {
        Ok(Reply::Error(failure)) | Err(failure) => {
            Err(Failure::new(failure.code, format!("{} {NOT_APPLIED}: {}", describe(words), failure.detail)))
        }
        Ok(_) => Ok(()),
    }
}

/// Refuses a `step` that has just changed a followed database, unless an import has sent it or it has emptied the database.
/// The source's later commands, such as the deletes of its expired keys, would destroy what a client has written.
#[cold]
pub(crate) fn check_writer(step: &Step, draft: &Draft<'_>) -> Result<(), Failure> {
    let is_of_import = is_batch(step.calls()) || step.calls().first().is_some_and(internal::is_restoring);
    if is_of_import || !draft.has_step_changes() || draft.totals.is_flushed {
        return Ok(());
    }
    Err(Failure::new(
        ErrorCode::Custom,
        "READONLY This database follows a Redis. End `jumpgate import --follow` with Ctrl-C, or run `jumpgate import --unfollow`",
    ))
}
