//! Receives files from clients.

use std::sync::Arc;

use bytes::Buf;
use futures_util::Stream;
use warp::http::StatusCode;
use warp::http::header::ETAG;

use super::done;
use crate::files::{Asker, CHUNK_BYTES, FILE_BYTES_MAX, FileError, FilePath, IN_FLIGHT_MAX, Placement};
use crate::http::answers::Reply;
use crate::http::answers::content::kept_of;
use crate::http::entity_tags::tag_value;
use crate::http::problem::Problem;
use crate::http::request::body::{Body, Pace};
use crate::http::request::call::Call;
use crate::http::request::conditional::{refuse_part, tag_conditions};
use crate::shared::Shared;
use crate::shared::clock::{millis_now, now};
use crate::shared::file_store::{CoreStore, Uploading};
use crate::shared::memory::Reservation;

pub(super) async fn put<S, B>(
    shared: &Arc<Shared>,
    call: &Call,
    body: &mut Body<S>,
    asker: Asker<CoreStore>,
    path: FilePath,
) -> Reply
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    if call.query().text("ttl")?.is_some() {
        return Err(Problem::bad_request("files don't expire: ttl is for values, under /v1/kv/"));
    }
    refuse_part(&call.headers)?;
    let conditions = tag_conditions(&call.headers)?;
    let content_type = kept_of(shared, &call.headers)?;
    let announced = body.announced();
    if announced.is_some_and(|bytes| bytes > FILE_BYTES_MAX) {
        return Err(FileError::TooLarge(format!("a file has {FILE_BYTES_MAX} bytes at most")).into());
    }
    call.redirect(shared)?;
    // The chunks that are being stored, and one that is being filled.
    let most = (IN_FLIGHT_MAX + 1) * CHUNK_BYTES;
    let bytes = announced.and_then(|bytes| usize::try_from(bytes).ok()).map_or(most, |bytes| bytes.min(most));
    let _reservation = Reservation::new(&shared.body_bytes, bytes, shared.options.bodies_bytes_max)?;
    let value_bytes_max = shared.options.value_bytes_max;
    let mut uploading = Uploading::begin(asker, path, Placement::Replace, conditions, value_bytes_max).await?;
    let mut pace = Pace::new(shared.options.body_timeout);
    while let Some(bytes) = uploading.upload().meanwhile(body.next(&mut pace)).await?? {
        uploading.upload().write(&bytes, now()).await?;
    }
    call.confirm(shared)?;
    let written = uploading.upload().finish(content_type.as_ref(), millis_now(), now()).await?;
    uploading.0 = None;
    let status = if written.created { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
    let mut response = done(status, written.copies);
    response.headers_mut().insert(ETAG, tag_value(&written.manifest.etag));
    Ok(response)
}
