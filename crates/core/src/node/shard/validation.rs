//! Checks a request against the limits and the cluster's level, and checks that one partition can execute all of it.

use jumpgate_types::api::cause::Cause;
use jumpgate_types::api::{BatchPart, Change, ContentType, Error, Idempotency, Key, KeySpace, Operation, Request};
use jumpgate_types::base::{KeyHash, PartitionId, limits};
use jumpgate_types::redis::{Attempt, Run};
use rustc_hash::{FxBuildHasher, FxHashSet};

use super::context::Context;

/// Checks what can be checked before the request's partition is known. `pending` other requests are unanswered.
pub(super) fn check(request: &Request, pending: usize, context: &Context) -> Result<(), Error> {
    let options = &context.options;
    if let Some(key) = request.operation.key().filter(|key| is_too_long(key, context)) {
        let bytes = key.name().len();
        let most = options.key_bytes_max;
        return Err(Error::BadRequest(format!("the key has {bytes} bytes; at most {most} are allowed")));
    }
    match &request.operation {
        operation if value_bytes(operation) > options.value_bytes_max => {
            let bytes = value_bytes(operation) as u64;
            Err(Error::ValueTooLarge { bytes, bytes_max: options.value_bytes_max as u64 })
        }
        Operation::Change { key, change: Change::Rewrite { expiry_of, .. }, .. } if expiry_of != key => {
            Err(foreign_expiry(expiry_of))
        }
        Operation::Put { key, .. } | Operation::Change { key, .. } if !key.is_storable() => Err(no_value()),
        Operation::Delete { key, .. } if !key.is_storable() && key.whole_database().is_none() => Err(no_value()),
        operation if brings_head(operation) => {
            Err(Error::BadRequest("only Redis' commands write a collection".to_owned()))
        }
        Operation::Batch(parts) => check_batch(parts, pending, context),
        Operation::Run(attempt, run) if !is_sound_run(*attempt, run, request.once) => {
            Err(Error::BadRequest("a run needs a step, and a gateway's idempotency key if it may write".to_owned()))
        }
        list @ Operation::List { .. } if list.level() > context.view.level => match context.view.settings {
            Some(_) => Err(needs_upgrade()),
            None => Err(Error::NoQuorum("this node knows no cluster yet".to_owned())),
        },
        Operation::List { limit, .. } if *limit == 0 || *limit as usize > limits::PAGE_ITEMS_MAX => {
            let most = limits::PAGE_ITEMS_MAX;
            Err(Error::BadRequest(format!("limit is {limit}; a page has 1 to {most} keys")))
        }
        _ if pending >= options.requests_max => {
            Err(Error::Busy(format!("{} requests are waiting", options.requests_max)))
        }
        _ => Ok(()),
    }
}

/// Whether `key` is longer than the configured limit, which applies only to the main key space.
#[inline]
pub(super) fn is_too_long(key: &Key, context: &Context) -> bool {
    let most = context.options.key_bytes_max;
    key.as_bytes().len() > most && key.space() == KeySpace::Main && key.name().len() > most
}

/// Whether a batch is within the limits, and has each key once.
fn check_batch(parts: &[BatchPart], pending: usize, context: &Context) -> Result<(), Error> {
    let options = &context.options;
    let mut keys = FxHashSet::with_capacity_and_hasher(parts.len().min(limits::BATCH_OPS_MAX), FxBuildHasher);
    let twice = parts.iter().find(|part| !keys.insert(part.key.as_bytes()));
    let too_long = parts.iter().filter(|part| is_too_long(&part.key, context)).map(|part| part.key.name().len()).max();
    let foreign = parts.iter().find_map(|part| match &part.change {
        Some(Change::Rewrite { expiry_of, .. }) if !keys.contains(expiry_of.as_bytes()) => Some(expiry_of),
        _ => None,
    });
    if parts.is_empty() || parts.len() > limits::BATCH_OPS_MAX {
        let most = limits::BATCH_OPS_MAX;
        Err(Error::BadRequest(format!("an atomic batch has 1 to {most} operations, and this one {}", parts.len())))
    } else if let Some(part) = twice {
        Err(Error::BadRequest(format!("an atomic batch has each key once, and this one has {} twice", part.key)))
    } else if let Some(longest) = too_long {
        let most = options.key_bytes_max;
        Err(Error::BadRequest(format!("a key has {longest} bytes; at most {most} are allowed")))
    } else if !parts.iter().all(|part| part.key.is_storable()) {
        Err(no_value())
    } else if let Some(key) = foreign {
        Err(foreign_expiry(key))
    } else if pending >= options.requests_max {
        Err(Error::Busy(format!("{} requests are waiting", options.requests_max)))
    } else {
        Ok(())
    }
}

/// Checks that all keys of a batch are in `partition`. Keys of different partitions can't change atomically.
pub(super) fn check_places(partition: PartitionId, operation: &Operation, context: &Context) -> Result<(), Error> {
    let Operation::Batch(parts) = operation else { return Ok(()) };
    // Key spaces may share a partition, but only by chance.
    let space = parts.first().map(|part| part.key.space()).unwrap_or_default();
    if parts.iter().any(|part| part.key.space() != space) {
        return Err(Error::BadRequest("an atomic batch has keys of one database, or of none".to_owned()));
    }
    if space == KeySpace::Main && context.view.key_hash() == Some(KeyHash::Xxh3) {
        let why = "this cluster was founded by 0.1.0, and can't keep keys together: atomic batches need a new one";
        return Err(Error::BadRequest(why.to_owned()));
    }
    let first = parts.first().map(|part| part.key.as_str()).unwrap_or_default();
    let elsewhere = parts.iter().find(|part| context.view.partition_of(part.key.as_bytes()) != Some(partition));
    elsewhere.map_or(Ok(()), |other| {
        let other = &other.key;
        Err(Error::BadRequest(format!(
            "{first} and {other} are in different partitions; keys with the same {{tag}} can change together"
        )))
    })
}

/// The size of the values in `operation`. The values of a batch count together, because they travel in one message.
fn value_bytes(operation: &Operation) -> usize {
    let of = |change: &Change| change.value().map_or(0, |value| value.len());
    match operation {
        Operation::Put { value, .. } => value.len(),
        Operation::Change { change, .. } => of(change),
        Operation::Batch(parts) => parts.iter().filter_map(|part| part.change.as_ref()).map(of).sum(),
        Operation::Get { .. } | Operation::Delete { .. } | Operation::List { .. } | Operation::Run(..) => 0,
    }
}

/// Whether an operation would store the head of a collection. Two heads must never name the same rows.
fn brings_head(operation: &Operation) -> bool {
    let is_head = |kind: &Option<ContentType>| kind.as_ref().is_some_and(ContentType::is_head);
    let in_change = |change: &Change| match change {
        Change::Put { content_type, .. } | Change::Rewrite { content_type, .. } => is_head(content_type),
        _ => false,
    };
    match operation {
        Operation::Put { content_type, .. } => is_head(content_type),
        Operation::Change { change, .. } => in_change(change),
        Operation::Batch(parts) => parts.iter().filter_map(|part| part.change.as_ref()).any(in_change),
        Operation::Get { .. } | Operation::Delete { .. } | Operation::List { .. } | Operation::Run(..) => false,
    }
}

/// The error for a write that takes its expiry from a `key` that it doesn't name. That key may be in another partition.
fn foreign_expiry(key: &Key) -> Error {
    Error::BadRequest(format!("a value can't take the expiry of {key}, which the write doesn't name"))
}

fn is_sound_run(attempt: Attempt, run: &Run, idempotency: Option<Idempotency>) -> bool {
    let is_of_gateway = idempotency.is_some_and(|idempotency| idempotency.gateway_and_number().is_some());
    !run.steps.is_empty() && (is_of_gateway || attempt.is_read())
}

pub(super) fn needs_upgrade() -> Error {
    Cause::AboveLevel.error()
}

fn no_value() -> Error {
    Error::BadRequest("this key is internal, and has no value".to_owned())
}
