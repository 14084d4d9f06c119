//! Reads and stores strings that exceed HTTP's limit for values, as Redis clients may store them. A cluster needs level
//! 4 for that.

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, StatusCode};
use jumpgate_types::api::{Key, PutMode, Scope, Value};

use super::exchange::Safety;
use super::{Call, Client, ClientError, PutOptions, value_of};

/// A request's time limit grows by the client's time-out for each this many bytes.
pub(super) const BYTES_PER_TIMEOUT: usize = 8 << 20;

impl Client {
    /// Reads a string of any length, in any key space. `bytes` is about its length.
    ///
    /// # Errors
    /// If it was refused, or no answer came in time.
    pub async fn read_string(&self, key: &Key, bytes: usize) -> Result<Option<Value>, ClientError> {
        let call = post(format!("{}/strings/read", Scope::of(key).root()), key.name().to_vec(), Safety::Read);
        let reply = self.call(&call, self.timeout * (1 + bytes / BYTES_PER_TIMEOUT) as u32).await?;
        match reply.status {
            StatusCode::OK => value_of(reply).map(Some),
            _ if reply.is_missing() => Ok(None),
            _ => Err(reply.refusal()),
        }
    }

    /// Stores a string of any length that Redis clients may store. Of `options`, only the time to live and the mode count.
    ///
    /// # Errors
    /// If it was refused, did not happen in time, or may have happened.
    pub async fn restore_string(&self, key: &Key, value: &[u8], options: &PutOptions) -> Result<(), ClientError> {
        let (root, creates) = (Scope::of(key).root(), options.mode == PutMode::Create);
        let ttl = options.ttl.map(|ttl| format!("&ttl={}ms", ttl.as_millis().max(1))).unwrap_or_default();
        let target = format!("{root}/strings/restore?key_bytes={}&create={creates}{ttl}", key.name().len());
        let call = post(target, [key.name(), value].concat(), Safety::IdempotentWrite);
        let reply = self.call(&call, self.timeout * (1 + value.len() / BYTES_PER_TIMEOUT) as u32).await?;
        if reply.status.is_success() { Ok(()) } else { Err(reply.refusal()) }
    }
}

pub(super) fn post(target: String, body: Vec<u8>, safety: Safety) -> Call {
    let headers = vec![(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"))];
    Call { method: Method::POST, target, headers, body: Bytes::from(body), safety }
}
