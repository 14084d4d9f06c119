//! One operation of a batch, from its JSON.

use jumpgate_types::api::batch::{BatchOpJson, BatchOpKind};
use jumpgate_types::api::json::{Keyed, from_base64};
use jumpgate_types::api::{Consistency, Error, Idempotency, Key, Match, Operation, Precondition, PutMode, Scope};
use jumpgate_types::base::limits::TTL_MS_MAX;
use jumpgate_types::base::{Blob, Version};

use crate::http::answers::content::headers_to_store_of_json;
use crate::http::problem::Problem;
use crate::http::request::call::key_named;
use crate::shared::Shared;

/// A validated operation.
pub(crate) struct Op {
    /// The operation's index in the request and in the results.
    pub(crate) index: usize,
    pub(crate) key: Key,
    /// `None` once the operation has begun.
    pub(crate) operation: Option<Operation>,
    pub(crate) idempotency: Option<Idempotency>,
    pub(crate) is_write: bool,
}

pub(crate) fn validate(shared: &Shared, scope: Scope, op: Keyed<BatchOpJson>) -> Result<Op, Problem> {
    let key = key_named(scope, op.name(), shared.options.key_bytes_max)?;
    let BatchOpJson { op: kind, key: _, value, content_type, headers, if_match, ttl_ms, idempotency_key } = op.json;
    let is_put = matches!(kind, BatchOpKind::Put | BatchOpKind::Create);
    let names = [
        ("value", value.is_some()),
        ("content_type", content_type.is_some()),
        ("headers", !headers.is_empty()),
        ("ttl_ms", ttl_ms.is_some()),
    ];
    if let Some((name, _)) = names.iter().find(|(_, is_there)| *is_there && !is_put) {
        return Err(Problem::bad_request(format!("{name} is for put and create")));
    }
    if if_match.is_some() && !matches!(kind, BatchOpKind::Put | BatchOpKind::Delete) {
        return Err(Problem::bad_request("if_match is for put and delete"));
    }
    let if_match = match if_match.map(|version| version.number()) {
        None => None,
        Some(Some(version)) => Some(Match::Versions(vec![Version(version)])),
        Some(None) => return Err(Problem::bad_request("if_match is neither a version nor an ETag")),
    };
    let precondition = Precondition { if_match, if_none_match: None };
    let for_waves = key.clone();
    let operation = match kind {
        BatchOpKind::Get => Operation::Get { key, consistency: Consistency::Linearizable },
        BatchOpKind::Delete => Operation::Delete { key, precondition },
        BatchOpKind::Put | BatchOpKind::Create => {
            let value = value.ok_or_else(|| Problem::bad_request("a put or create has a value, in base64"))?;
            let value = from_base64(&value).map_err(|reason| Problem::bad_request(format!("value is {reason}")))?;
            let bytes_max = shared.options.value_bytes_max;
            if value.len() > bytes_max {
                return Err(Error::ValueTooLarge { bytes: value.len() as u64, bytes_max: bytes_max as u64 }.into());
            }
            if ttl_ms.is_some_and(|ttl_ms| !(1..=TTL_MS_MAX).contains(&ttl_ms)) {
                return Err(Problem::bad_request(
                    "ttl_ms is from 1 to 2^63 - 1; leave it out to keep a value for ever",
                ));
            }
            let content_type = headers_to_store_of_json(shared, content_type.as_deref(), &headers)?;
            let mode = if kind == BatchOpKind::Create { PutMode::Create } else { PutMode::Upsert };
            let value = Blob::from(value);
            Operation::Put { key, value, content_type, ttl_ms, mode, precondition }
        }
    };
    let is_write = kind.is_write();
    let idempotency = match idempotency_key {
        Some(_) if !is_write => return Err(Problem::bad_request("idempotency_key is for writes")),
        Some(text) => {
            Some(Idempotency::new(&text, &operation).ok_or_else(|| Problem::bad_idempotency_key("idempotency_key"))?)
        }
        None => None,
    };
    Ok(Op { index: 0, key: for_waves, operation: Some(operation), idempotency, is_write })
}
