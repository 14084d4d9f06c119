//! The requests that only `jumpgate import` makes. They need level 5, and are no promise to other programs.

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use jumpgate_types::api::members::{ENCODED_PART, ExpiringPart, PAGE_BYTES_MAX, PartResult};
use jumpgate_types::api::string_parts::StringPart;
use jumpgate_types::api::{MemoryUse, Scope};
use jumpgate_types::codec;

use super::members::parts_target;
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

    /// How full the cluster is, and what it has evicted.
    pub async fn memory_use(&self) -> Result<MemoryUse, ClientError> {
        self.read_json(&Call::read("/v1/cluster/memory".to_owned())).await.map(|(memory, _)| memory)
    }
}
