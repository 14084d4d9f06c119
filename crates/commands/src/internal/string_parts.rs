//! Restores a string from parts, which are staged like those of a collection. Since level 5.
//!
//! No gateway or primary ever holds all of a long string at once, and its runs of zeros take no memory.

use jumpgate_types::api::string_parts::StringPart;
use jumpgate_types::api::{ContentType, Key};
use jumpgate_types::codec;
use jumpgate_types::redis::{Failure, Reply, Step};

use super::{encoded, end_part, missing_part, step, unreadable};
use crate::args::Args;
use crate::draft::Draft;
use crate::edit::{Edit, Record};
use crate::spec::{FILL, Handler, L5, Spec, TWO, row};

pub(super) static RESTORE_STRING: Spec =
    row("jumpgate.restore-string", L5, 4, FILL, TWO, "", "", "", "", Handler::Draft(restore));

/// Like [`restore_step`](super::restore_step), for a string.
///
/// # Errors
/// If the part doesn't fit into a message.
pub fn restore_string_step(key: &Key, staging: &Key, part: &StringPart) -> Result<Step, Failure> {
    let bytes = encoded(|out| codec::encode_into(part, out))?;
    Ok(step(&[RESTORE_STRING.name.as_bytes(), key.name(), staging.name(), &bytes]))
}

fn restore(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (key, staging) = (args.key(1)?, args.key(2)?);
    let part: StringPart = codec::decode(args.get(3)).map_err(unreadable)?;
    let content_type = ContentType::from_json(part.content_type.as_deref(), &part.headers).map_err(Failure::generic)?;
    let is_kept = part.create && draft.has(&key)?;
    if is_kept || part.offset == 0 && part.pieces.is_empty() {
        if staging != key {
            draft.edit(&staging, &Edit::DELETE)?;
        }
        // An equal value may be the result of an attempt whose answer was lost. Nothing is left out then.
        let is_equal = |record: &Record| Some(&record.value) == part.whole() && record.content_type == content_type;
        return Ok(Reply::number(!is_kept || draft.read(&key)?.is_some_and(is_equal)));
    }
    if let Some(value) = part.whole() {
        draft.store_string(&staging, value.clone(), content_type)?;
    } else if content_type.is_some() || part.pieces.iter().any(|piece| piece.value.is_empty()) {
        return Err(Failure::generic("a string in pieces has no content type, no headers and no empty piece"));
    } else {
        let staged = if staging == key { 0 } else { draft.read(&staging)?.map_or(0, Record::string_bytes) as u64 };
        if staged == part.offset {
            draft.append_pieces(&staging, staged as usize, &part.pieces)?;
        } else if staged != part.end() {
            return Err(missing_part(staged, part.offset, "bytes"));
        }
    }
    end_part(draft, &key, &staging, part.more, part.ttl_ms)
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::string_parts::Piece;
    use jumpgate_types::api::{Database, KeySpace};

    use super::super::overdrawing;
    use super::*;
    use crate::source::MemoryQuota;
    use crate::testing::{Store, show};

    fn key(name: &str) -> Key {
        Key::in_space(KeySpace::Database(Database::FIRST), name.as_bytes()).expect("it is short")
    }

    fn part(offset: u64, pieces: &[(u32, &str)], more: bool) -> StringPart {
        let pieces = pieces.iter().map(|&(zeros, text)| Piece { zeros, value: text.as_bytes().into() }).collect();
        StringPart { offset, pieces, more, ..StringPart::default() }
    }

    fn step_of(staging: &str, part: &StringPart) -> Step {
        restore_string_step(&key("k"), &key(staging), part).expect("it is small")
    }

    fn reply(store: &mut Store, step: Step) -> String {
        show(&store.execute(vec![step]).expect("it doesn't halt").replies[0])
    }

    #[test]
    fn the_last_part_replaces_the_key_and_zeros_take_no_memory() {
        let mut store = Store::new();
        store.reply("rpush k old");
        store.environment.room = MemoryQuota { bytes: 9000, ..MemoryQuota::ANY };
        let first = part(0, &[(0, "a"), (8_000_000, "b")], true);
        let last = StringPart { ttl_ms: Some(5000), ..part(first.end(), &[(2, "c")], false) };
        assert!(reply(&mut store, step_of("staging", &last)).contains("a part is missing"));
        for _ in 0..2 {
            assert_eq!(reply(&mut store, step_of("staging", &first)), ":1");
        }
        store.check("llen k -> :1");
        assert_eq!(reply(&mut store, step_of("staging", &last)), ":1");
        store.check(
            r"strlen k -> :8000005
              getrange k -5 -1 -> \x00b\x00\x00c
              pttl k -> :5000
              exists staging -> :0",
        );
    }

    #[test]
    fn create_keeps_another_value_and_counts_an_equal_one_as_stored() {
        let mut store = Store::new();
        for (text, expected) in [("a", ":1"), ("a", ":1"), ("b", ":0")] {
            let part = StringPart { create: true, ..part(0, &[(0, text)], false) };
            assert_eq!(reply(&mut store, step_of("k", &part)), expected);
        }
        store.check("get k -> a");
    }

    #[test]
    fn a_string_beyond_the_limit_is_refused() {
        let mut store = Store::new();
        let refusal = reply(&mut store, step_of("k", &part(0, &[(u32::MAX, "a")], false)));
        assert!(refusal.contains("at most 16777216"), "{refusal}");
        store.check("exists k -> :0");
    }

    #[test]
    fn only_an_overdrawing_step_exceeds_the_memory() {
        let (mut store, step) = (Store::new(), step_of("k", &part(0, &[(0, "value")], false)));
        store.environment.room =
            MemoryQuota { bytes: 0, overdraft_bytes: 1000, memory_bytes_max: 1, ..MemoryQuota::ANY };
        assert!(reply(&mut store, step.clone()).starts_with("OOM"));
        assert_eq!(reply(&mut store, overdrawing(&step)), ":1");
    }
}
