//! Changes of a value in one step, and deletes by prefix.

use std::time::Duration;

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use jumpgate_types::api::change::{MEDIA_TYPE, write};
use jumpgate_types::api::json::DeletedJson;
use jumpgate_types::api::{Change, Decimal, Key, Precondition, PutMode, Scope, Value};
use jumpgate_types::base::Version;

use super::exchange::{Call, Reply, Safety};
use super::{
    Client, ClientError, content_headers, copies_of, encode_query, idempotency_header, key_path, precondition_headers,
    value_of,
};

/// How a value is changed.
#[derive(Clone, Debug, Default)]
pub struct ChangeOptions {
    /// Conditions on the value that is changed.
    pub precondition: Precondition,
    /// Whether the answer includes the value: the old one after a [`Change::Put`] or [`Change::Delete`], otherwise the
    /// new one.
    pub with_value: bool,
    /// How long the call may take. Without it the client's own limit applies.
    pub timeout: Option<Duration>,
    /// The idempotency key: the cluster executes the change once for this key, however often it is sent. The key has 1
    /// to 255 visible ASCII characters. By default each call has a random key.
    pub idempotency_key: Option<String>,
}

/// What a change did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// The version of the new value; `None` after a delete.
    pub version: Option<Version>,
    /// Whether there was no value before. Unknown, and `false`, for a [`Change::Add`].
    pub created: bool,
    /// The number of nodes that hold it; 0 if the gateway didn't say.
    pub copies: u8,
    /// The new number after a [`Change::Add`].
    pub number: Option<Decimal>,
    /// The value, on request. `None` if there is none, or if an earlier attempt made the change and its answer was lost.
    pub value: Option<Value>,
}

impl Client {
    /// Changes the value of `key` in one step. A cluster needs level 2 for that.
    ///
    /// # Errors
    /// [`ClientError::NotFound`] if there is no value and the change needs one. Otherwise as [`Client::put`]. Adding to a
    /// value that is no number is refused with status 409.
    pub async fn change(&self, key: &Key, change: Change, options: &ChangeOptions) -> Result<Changed, ClientError> {
        let is_addition = matches!(change, Change::Add(_));
        let (method, mut target, mut headers) =
            (method(&change), key_path(key)?, precondition_headers(&options.precondition));
        headers.push(idempotency_header(options.idempotency_key.as_deref())?);
        if options.with_value {
            let returns_old = matches!(change, Change::Put { .. } | Change::Delete);
            let preference = if returns_old { "old-value" } else { "return=representation" };
            headers.push((HeaderName::from_static("prefer"), HeaderValue::from_static(preference)));
        }
        let body = match write(&change) {
            Some(json) => {
                headers.push((CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE)));
                Bytes::from(json)
            }
            None => match change {
                Change::Put { value, content_type, ttl_ms, .. } => {
                    headers.extend(content_type.iter().flat_map(content_headers));
                    target.extend(ttl_ms.map(|ttl_ms| format!("?ttl={ttl_ms}ms")));
                    value.0
                }
                _ => Bytes::new(),
            },
        };
        let call = Call { method, target, headers, body, safety: Safety::IdempotentWrite };
        let reply = self.call(&call, options.timeout.unwrap_or(self.timeout)).await?;
        match reply.status {
            StatusCode::OK | StatusCode::CREATED | StatusCode::NO_CONTENT => changed(reply, is_addition),
            _ if reply.is_missing() => Err(ClientError::NotFound { key: key.to_string() }),
            _ => Err(reply.refusal()),
        }
    }

    /// Deletes keys that begin with `prefix`: at most 1,000, from `cursor` on. The answer has the cursor for the next
    /// call, or `None` after the last key. Keys that get a new value meanwhile are kept.
    ///
    /// # Errors
    /// If `prefix` is empty, or nothing was deleted in time.
    pub async fn delete_prefix(&self, prefix: &str, cursor: Option<&str>) -> Result<DeletedJson, ClientError> {
        self.delete_prefix_in(Scope::Text, prefix.as_bytes(), cursor).await
    }

    /// Like [`Client::delete_prefix`], for the keys of `scope`.
    ///
    /// # Errors
    /// As for [`Client::delete_prefix`].
    pub async fn delete_prefix_in(
        &self,
        scope: Scope,
        prefix: &[u8],
        cursor: Option<&str>,
    ) -> Result<DeletedJson, ClientError> {
        let mut target = format!("{}/kv?prefix={}", scope.root(), encode_query(prefix));
        target.extend(cursor.map(|cursor| format!("&cursor={}", encode_query(cursor))));
        // Repeating the request is safe: it deletes the keys that are left.
        let (method, headers, body, safety) = (Method::DELETE, Vec::new(), Bytes::new(), Safety::IdempotentWrite);
        let reply = self.call(&Call { method, target, headers, body, safety }, self.timeout).await?;
        if reply.status != StatusCode::OK {
            return Err(reply.refusal());
        }
        serde_json::from_slice(&reply.body)
            .map_err(|error| reply.unexpected(&format!("the JSON is not as agreed: {error}")))
    }
}

const fn method(change: &Change) -> Method {
    match change {
        Change::Ttl(_) | Change::Add(_) | Change::Append(_) | Change::AddWhole(_) | Change::Rewrite { .. } => {
            Method::PATCH
        }
        Change::Put { mode: PutMode::Upsert, .. } => Method::PUT,
        Change::Put { mode: PutMode::Create, .. } => Method::POST,
        Change::Delete => Method::DELETE,
    }
}

fn changed(reply: Reply, is_addition: bool) -> Result<Changed, ClientError> {
    let number = if is_addition { Decimal::parse(&reply.body) } else { None };
    if is_addition && number.is_none() {
        return Err(reply.unexpected("an addition without its new number"));
    }
    let (version, created, copies) = (reply.version(), reply.status == StatusCode::CREATED, copies_of(&reply));
    let value = if reply.header("preference-applied").is_some() { Some(value_of(reply)?) } else { None };
    Ok(Changed { version, created, copies, number, value })
}
