//! Reads, stores and deletes keys of databases that are too long for a URL, each as a batch of one operation.

use std::time::Duration;

use jumpgate_types::api::batch::{BatchOpJson, BatchResultJson};
use jumpgate_types::api::json::{ProblemJson, from_base64};
use jumpgate_types::api::{ContentType, Key, Match, Precondition, PutMode, Scope, Value};
use jumpgate_types::base::{Blob, Version};

use super::{BatchOptions, Client, ClientError, PutOptions, Written};

impl Client {
    pub(super) async fn get_long(&self, key: &Key) -> Result<Option<Value>, ClientError> {
        let result = match self.batch_of_one(key, BatchOpJson::get(key), None).await {
            Err(ClientError::NotFound { .. }) => return Ok(None),
            result => result?,
        };
        let bytes = result.value.as_deref().and_then(|value| from_base64(value).ok());
        let (Some(bytes), Some(version)) = (bytes, result.version) else { return Err(self.incomplete()) };
        Ok(Some(Value {
            bytes: Blob::from(bytes),
            version: Version(version),
            content_type: ContentType::from_json(result.content_type.as_deref(), &result.headers).unwrap_or_default(),
            expires_in_ms: result.expires_in_ms,
            stale: false,
            degraded: result.degraded,
        }))
    }

    pub(super) async fn put_long(&self, key: &Key, value: &[u8], options: &PutOptions) -> Result<Written, ClientError> {
        let mut op = match options.mode {
            PutMode::Create => BatchOpJson::create(key, value),
            PutMode::Upsert => BatchOpJson::put(key, value),
        };
        if let Some(content_type) = &options.content_type {
            op = op.content_type(content_type);
        }
        if let Some(ttl) = options.ttl {
            op = op.ttl(ttl);
        }
        op.idempotency_key.clone_from(&options.idempotency_key);
        let result = self.batch_of_one(key, conditional(op, key, &options.precondition)?, options.timeout).await?;
        let version = Version(result.version.ok_or_else(|| self.incomplete())?);
        Ok(Written { version, created: result.status == 201, copies: result.copies.unwrap_or(0) })
    }

    pub(super) async fn delete_long(&self, key: &Key, precondition: &Precondition) -> Result<(), ClientError> {
        self.batch_of_one(key, conditional(BatchOpJson::delete(key), key, precondition)?, None).await.map(drop)
    }

    /// The result of `op` if it succeeded, or else the error of a single request.
    async fn batch_of_one(
        &self,
        key: &Key,
        op: BatchOpJson,
        timeout: Option<Duration>,
    ) -> Result<BatchResultJson, ClientError> {
        let mut results = self.batch_in(Scope::of(key), &[op.keyed(key)], &BatchOptions { timeout }).await?;
        let result = results.pop().ok_or_else(|| self.incomplete())?;
        if result.is_done() {
            return Ok(result);
        }
        let BatchResultJson { status, kind, detail, outcome, .. } = result;
        let (url, kind, detail) = (self.last_url(), kind.unwrap_or_default(), detail.unwrap_or_default());
        Err(match status {
            _ if outcome.as_deref() == Some("unknown") => ClientError::OutcomeUnknown { url, reason: detail },
            404 => ClientError::NotFound { key: key.to_string() },
            _ => {
                let problem = ProblemJson { kind, title: detail.clone(), status, detail, outcome };
                ClientError::Refused { url, problem: Box::new(problem) }
            }
        })
    }

    fn incomplete(&self) -> ClientError {
        ClientError::Unexpected { url: self.last_url(), reason: "the result of a batch lacks a field".to_owned() }
    }
}

/// Adds `precondition`, if a batch can express it.
fn conditional(op: BatchOpJson, key: &Key, precondition: &Precondition) -> Result<BatchOpJson, ClientError> {
    match (&precondition.if_match, &precondition.if_none_match) {
        (None, None) => Ok(op),
        (Some(Match::Versions(versions)), None) if versions.len() == 1 => Ok(op.if_match(versions[0])),
        _ => Err(ClientError::TooLongForUrl { bytes: key.name().len() }),
    }
}
