//! Receives files from clients.

use std::sync::Arc;

use bytes::Buf;
use futures_util::Stream;
use warp::http::StatusCode;
use warp::http::header::ETAG;

use super::done;
use crate::files::{FILE_BYTES_MAX, FileError, FilePath, Placement, StoreClient};
use crate::http::answers::HandlerResult;
use crate::http::answers::content::headers_to_store;
use crate::http::entity_tags::file_tag;
use crate::http::request::body::{Body, Pace};
use crate::http::request::call::Call;
use crate::http::request::conditional::{file_conditions, refuse_content_range};
use crate::shared::Shared;
use crate::shared::clock::now;
use crate::shared::file_store::{CoreStore, Uploading, reserve_upload};

pub(super) async fn put<S, B>(
    shared: &Arc<Shared>,
    call: &Call,
    body: &mut Body<S>,
    store_client: StoreClient<CoreStore>,
    path: FilePath,
) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    refuse_content_range(&call.headers)?;
    let conditions = file_conditions(&call.headers)?;
    let content_type = headers_to_store(shared, &call.headers)?;
    let announced = body.announced();
    if announced.is_some_and(|bytes| bytes > FILE_BYTES_MAX) {
        return Err(FileError::TooLarge(format!("a file has {FILE_BYTES_MAX} bytes at most")).into());
    }
    call.redirect(shared)?;
    let charge = reserve_upload(&shared.pool, announced)?;
    let value_bytes_max = shared.options.value_bytes_max;
    let mut uploading =
        Uploading::begin(store_client, path, Placement::Replace, conditions, value_bytes_max, charge).await?;
    let mut pace = Pace::new(shared.options.body_timeout);
    while let Some(bytes) = uploading.upload().meanwhile(body.next(&mut pace)).await?? {
        uploading.upload().write(&bytes, now()).await?;
    }
    call.confirm(shared)?;
    let written = uploading.finish(content_type.as_ref()).await?;
    let status = if written.created { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
    let mut response = done(status, written.copies);
    response.headers_mut().insert(ETAG, file_tag(&written.manifest.etag));
    Ok(response)
}
