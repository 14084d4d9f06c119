//! `HSCAN`, `SSCAN` and `ZSCAN`. Their cursors need no memory on the server, and are valid on any copy.

use jumpgate_types::api::CollectionKind;
use jumpgate_types::base::Feature;
use jumpgate_types::redis::{Failure, Reply};

use super::{Member, Members, READ_PER_WORK, Value, spend_on_items, text};
use crate::args::Args;
use crate::double;
use crate::draft::Draft;
use crate::glob::Pattern;
use crate::keyspace::{page, parse_cursor};

/// The default `COUNT`.
const SCANNED: usize = 10;
/// A parsed pattern takes at most so much memory for each byte of its text.
const PATTERN_BYTES_PER_BYTE: usize = 96;

/// Lists a part of a collection.
pub(crate) fn scan<T: Members>(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let cursor = parse_cursor(args.get(2))?;
    let members: T = draft.view(&args.key(1)?)?;
    if members.count() == 0 {
        return Ok(page(0, Vec::new()));
    }
    let takes_novalues = T::KIND == CollectionKind::Hash && draft.environment().level.has(Feature::Redis7Options);
    let (pattern, count, has_values) = parse_options(args, takes_novalues)?;
    let work = count.min(members.count()) / READ_PER_WORK;
    draft.spend(work + pattern.len() / 64, pattern.len() * PATTERN_BYTES_PER_BYTE)?;
    let pattern = Pattern::for_keys_of(usize::MAX, pattern);
    let (comparisons, mut items, mut visited) = (pattern.comparisons_per_byte(), Vec::new(), 0);
    let (found, next) = members.page(cursor, count);
    for Member { name, value } in found {
        visited += 1;
        draft.spend(comparisons.saturating_mul(name.len()) / 256, 0)?;
        if pattern.matches(&name) {
            spend_on_items(draft, if T::WITH.is_some() { 2 } else { 1 })?;
            items.push(text(draft, name)?);
            match value {
                Value::None => {}
                _ if !has_values => {}
                Value::Text(value) => items.push(text(draft, value)?),
                Value::Score(score) => items.push(Reply::text(double::shortest(score))),
            }
        }
    }
    // A small collection has one page, whatever the count is.
    draft.spend((visited / READ_PER_WORK).saturating_sub(work), 0)?;
    Ok(page(next, items))
}

/// The options `MATCH` and `COUNT`, and whether `NOVALUES` is missing.
fn parse_options(args: Args<'_>, takes_novalues: bool) -> Result<(&[u8], usize, bool), Failure> {
    let (mut pattern, mut count, mut has_values, mut nth) = (&b"*"[..], SCANNED, true, 4);
    while nth <= args.count() {
        match args.upper(nth - 1).as_slice() {
            b"MATCH" if nth < args.count() => pattern = args.get(nth),
            b"COUNT" if nth < args.count() && args.integer(nth)? > 0 => count = args.integer(nth)? as usize,
            b"NOVALUES" if takes_novalues => (has_values, nth) = (false, nth - 1),
            _ => return Err(Failure::syntax()),
        }
        nth += 2;
    }
    Ok((pattern, count, has_values))
}
