//! The requests that only `jumpgate import` makes. They need level 5, and are no promise to other programs.

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use jumpgate_types::api::follow::BatchAnswer;
use jumpgate_types::api::members::{ENCODED_PART, ExpiringPart, PAGE_BYTES_MAX, PartResult};
use jumpgate_types::api::string_parts::StringPart;
use jumpgate_types::api::{Database, MemoryUse, Scope};
use jumpgate_types::codec;

use super::exchange::Safety;
use super::members::parts_target;
use super::strings::{BYTES_PER_TIMEOUT, post};
use super::{Call, Client, ClientError, ListEnd};

#[doc(hidden)]
impl Client {
    /// Like [`Self::restore_expiring`], with the parameters `remember` and `overdraft`. With their defaults the call
    /// needs no level 5, unless `may_encode` lets it send a part with a large member in binary form, because a small
    /// node has no memory for that member's JSON.
    pub async fn import_collections(
        &self,
        scope: Scope,
        parts: &[ExpiringPart],
        end: Option<ListEnd>,
        remembers: bool,
        overdraws: bool,
        may_encode: bool,
    ) -> Result<Vec<PartResult>, ClientError> {
        let target = parts_target(scope, end);
        let separator = if target.contains('?') { '&' } else { '?' };
        let (target, mut encoded) =
            (format!("{target}{separator}remember={remembers}&overdraft={overdraws}"), Vec::new());
        if let [ExpiringPart { part, fields_expire_at_ms, .. }] = parts
            && may_encode
            && part.members.iter().any(|member| member.bytes() > PAGE_BYTES_MAX)
            && codec::encode_into(&(part, fields_expire_at_ms), &mut encoded).is_ok()
        {
            let headers = vec![(CONTENT_TYPE, HeaderValue::from_static(ENCODED_PART))];
            let body = Bytes::from(encoded);
            return self
                .send_parts_by(parts, |_| Call {
                    headers: headers.clone(),
                    ..Call::write_json(target.clone(), body.clone())
                })
                .await;
        }
        self.send_parts(&target, parts).await
    }

    /// Like [`Self::restore`], for strings.
    pub async fn import_strings(
        &self,
        scope: Scope,
        parts: &[StringPart],
        overdraws: bool,
    ) -> Result<Vec<PartResult>, ClientError> {
        self.send_parts(&format!("{}/strings/parts?overdraft={overdraws}", scope.root()), parts).await
    }

    /// Sends a batch of the commands of a Redis to `database`. It may be sent again, whatever the error is.
    pub async fn follow(&self, database: Database, batch: Bytes) -> Result<BatchAnswer, ClientError> {
        let (target, periods) =
            (format!("{}/follow", Scope::Database(database).root()), 1 + batch.len() / BYTES_PER_TIMEOUT);
        let call = Call { body: batch, ..post(target, Vec::new(), Safety::IdempotentWrite) };
        let reply = self.call(&call, self.timeout * periods as u32).await?;
        if !reply.status.is_success() {
            return Err(reply.refusal());
        }
        codec::decode(&reply.body).map_err(|_| reply.unexpected("its answer to a batch can't be read"))
    }

    /// How full the cluster is, and what it has evicted.
    pub async fn memory_use(&self) -> Result<MemoryUse, ClientError> {
        self.read_json(&Call::read("/v1/cluster/memory".to_owned())).await.map(|(memory, _)| memory)
    }
}
