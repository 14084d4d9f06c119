//! Receives files from clients.

use std::sync::Arc;

use bytes::Buf;
use futures_util::Stream;
use warp::http::StatusCode;
use warp::http::header::ETAG;

use super::{CoreStore, done};
use crate::body::{Body, Pace, Reservation};
use crate::call::{Call, Reply};
use crate::clock::{millis_now, now};
use crate::conditional::{refuse_part, tag_conditions};
use crate::content::kept_of;
use crate::entity_tags::tag_value;
use crate::files::{
    Asker, CHUNK_BYTES, Conditions, FILE_BYTES_MAX, FileError, FilePath, IN_FLIGHT_MAX, Placement, Upload, UploadId,
};
use crate::problem::Problem;
use crate::shared::Shared;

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

/// An upload. Its chunks are deleted on drop, unless it was finished.
pub(crate) struct Uploading(pub(crate) Option<Upload<CoreStore>>);

impl Uploading {
    pub(crate) async fn begin(
        asker: Asker<CoreStore>,
        path: FilePath,
        placement: Placement,
        conditions: Conditions,
        value_bytes_max: usize,
    ) -> Result<Self, FileError> {
        let id = UploadId(rand::random());
        let upload = Upload::begin(asker, id, path, placement, conditions, value_bytes_max, now()).await?;
        Ok(Self(Some(upload)))
    }

    pub(crate) fn upload(&mut self) -> &mut Upload<CoreStore> {
        self.0.as_mut().expect("it is taken only when it is done")
    }
}

impl Drop for Uploading {
    fn drop(&mut self) {
        if let Some(upload) = self.0.take() {
            tokio::spawn(upload.abandon());
        }
    }
}
