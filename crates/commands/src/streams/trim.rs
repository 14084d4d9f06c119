//! The options by which `XADD` and `XTRIM` trim a stream, and which entries they remove.

use jumpgate_collections::{Group, Stream, StreamId};
use jumpgate_types::base::Feature;
use jumpgate_types::redis::Failure;

use super::deletion::{References, is_needed};
use super::ids;
use crate::args::Args;
use crate::draft::Draft;

/// With `~`, entries go in blocks of the sizes that Redis' nodes have, so that most writes remove nothing.
pub(super) const BLOCK_ENTRIES: usize = 100;
const BLOCK_BYTES: usize = 4096;
/// The `LIMIT` of a `~` that names none.
const USUAL_LIMIT: usize = 100 * BLOCK_ENTRIES;

/// What a command says about trimming.
#[derive(Default)]
pub(super) struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    /// 0 is no limit.
    limit: Option<usize>,
    references: Option<References>,
}

#[derive(Clone, Copy)]
enum Threshold {
    MaxLength(usize),
    MinId(StreamId),
}

impl Trim {
    /// Takes the option at `nth` if it is one of its own, and returns the position after it.
    pub(super) fn take_option(&mut self, args: Args<'_>, nth: usize) -> Result<Option<usize>, Failure> {
        let natural = |nth, name| {
            usize::try_from(args.integer(nth)?)
                .map_err(|_| Failure::generic(format!("The {name} argument must be >= 0.")))
        };
        if self.references.is_none()
            && let Some(references) = References::named(args, nth)
        {
            self.references = Some(references);
            return Ok(Some(nth + 1));
        }
        if nth + 1 >= args.count() {
            return Ok(None);
        }
        if args.is(nth, "limit") {
            self.limit = Some(natural(nth + 1, "LIMIT")?);
            return Ok(Some(nth + 2));
        }
        if !args.is(nth, "maxlen") && !args.is(nth, "minid") {
            return Ok(None);
        }
        if self.threshold.is_some() {
            return Err(syntax("MAXLEN and MINID options at the same time are not compatible"));
        }
        let has_sign = nth + 2 < args.count() && matches!(args.get(nth + 1), b"~" | b"=");
        let at = nth + 1 + usize::from(has_sign);
        self.is_approximate = has_sign && args.is(nth + 1, "~");
        self.threshold = Some(match args.is(nth, "maxlen") {
            true => Threshold::MaxLength(natural(at, "MAXLEN")?),
            false => Threshold::MinId(ids::exact(args.get(at))?),
        });
        Ok(Some(at + 1))
    }

    /// Refuses options that don't fit together.
    pub(super) fn check(&self, needs_threshold: bool, draft: &mut Draft<'_>) -> Result<(), Failure> {
        if self.references.is_some() {
            draft.check_command("keepref, delref or acked", Feature::Redis8Options.level())?;
        }
        match (self.threshold, self.limit) {
            (None, Some(1..)) => Err(syntax("LIMIT cannot be used without specifying a trimming strategy")),
            (None, _) if needs_threshold => Err(syntax("XTRIM must be called with a trimming strategy")),
            // Redis replicates `~` as `=`, and leaves the limit in the command.
            (_, Some(_)) if !self.is_approximate && !draft.environment().is_followed => {
                Err(syntax("LIMIT cannot be used without the special ~ option"))
            }
            _ => Ok(()),
        }
    }

    /// Trims `stream`, and returns the number of removed entries.
    pub(super) fn apply(&self, stream: &mut Stream, draft: &mut Draft<'_>) -> Result<usize, Failure> {
        let excess = match self.threshold {
            None => return Ok(0),
            Some(Threshold::MaxLength(length)) => stream.len().saturating_sub(length),
            Some(Threshold::MinId(id)) => stream.len() - stream.entries(id..=StreamId::MAX).len(),
        };
        let count = if self.is_approximate { self.whole_blocks(stream, excess) } else { excess };
        if count > 0 && self.references == Some(References::Respect) {
            return self.remove_acknowledged(stream, count, draft);
        }
        if count > 0 && self.references == Some(References::Delete) {
            let groups = groups_of(stream, draft)?;
            draft.spend(count.saturating_mul(1 + groups.len()), count * size_of::<StreamId>())?;
            for id in stream.range(0..count).map(|entry| entry.id).collect::<Vec<_>>() {
                groups.iter().for_each(|group| _ = stream.acknowledge(group.hash, id));
            }
        }
        if count > 0 {
            // To find the cost, it reads what stays if that is the smaller part.
            draft.spend(count.min(stream.len() - count) / 16, 0)?;
            draft.spend(stream.trim_cost(count), 0)?;
            stream.trim(count);
        }
        Ok(count)
    }

    /// Removes up to `count` of the oldest entries that no group needs, and returns their number.
    fn remove_acknowledged(&self, stream: &mut Stream, count: usize, draft: &mut Draft<'_>) -> Result<usize, Failure> {
        let groups = groups_of(stream, draft)?;
        let read_by_all = groups.iter().map(|group| group.last_id).min().unwrap_or(StreamId::MAX);
        let mut ids = Vec::new();
        for entry in stream.entries(StreamId::MIN..=read_by_all) {
            if ids.len() == count || matches!(self.threshold, Some(Threshold::MinId(kept)) if entry.id >= kept) {
                break;
            }
            draft.spend(2 + groups.len(), size_of::<StreamId>())?;
            ids.extend((!is_needed(stream, &groups, entry.id)).then_some(entry.id));
        }
        if !ids.is_empty() {
            // Unlike `XDEL`, a trim doesn't raise the highest deleted ID.
            let state = stream.state();
            ids.iter().for_each(|id| _ = stream.remove(*id));
            stream.set_state(state);
        }
        Ok(ids.len())
    }

    fn whole_blocks(&self, stream: &Stream, excess: usize) -> usize {
        let most =
            Some(self.limit.unwrap_or(USUAL_LIMIT)).filter(|limit| *limit > 0).map_or(excess, |it| it.min(excess));
        let whole = most - most % BLOCK_ENTRIES;
        let rest_bytes: usize = stream.range(whole..most).map(|entry| entry.bytes()).sum();
        if most == stream.len() || rest_bytes >= BLOCK_BYTES { most } else { whole }
    }
}

fn groups_of(stream: &Stream, draft: &mut Draft<'_>) -> Result<Vec<Group>, Failure> {
    let groups = stream.groups();
    draft.spend(groups.len(), groups.len() * size_of::<Group>())?;
    Ok(groups.collect())
}

fn syntax(why: &str) -> Failure {
    Failure::generic(format!("syntax error, {why}"))
}
