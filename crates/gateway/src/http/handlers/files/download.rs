//! Sends files to clients.

use std::borrow::Cow;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream;
use tokio::sync::mpsc;
use warp::http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, ETAG, HeaderValue, LAST_MODIFIED};
use warp::http::{HeaderMap, Method, StatusCode};
use warp::reply::{Reply as _, Response};

use crate::access::Grant;
use crate::files::{Download, Entry, FileError, FilePath};
use crate::http::answers::HandlerResult;
use crate::http::answers::content::{insert_stored, insert_stored_for_not_modified};
use crate::http::entity_tags::file_tag;
use crate::http::headers::{DEGRADED, TRUE};
use crate::http::problem::Problem;
use crate::http::request::call::Call;
use crate::http::request::conditional::{
    Selection, date_value, file_conditions, file_selection, is_not_modified_since,
};
use crate::pool::Charge;
use crate::shared::Shared;
use crate::shared::file_store::{CoreStore, reserve_download};
use crate::shared::unread::tie;
use crate::workers::client_tasks;

/// The answer to GET and HEAD for an existing file.
pub(super) fn answer(
    shared: &Arc<Shared>,
    call: &Call,
    store: CoreStore,
    path: &FilePath,
    entry: Entry,
) -> HandlerResult {
    let manifest = &entry.manifest;
    let etag = Some(manifest.etag.as_str());
    let conditions = file_conditions(&call.headers)?;
    let matches = conditions.if_match.as_ref().is_none_or(|tags| tags.matches(etag));
    if !matches || !conditions.is_old_enough(manifest) {
        return Err(FileError::PreconditionFailed { etag: Some(manifest.etag.clone()) }.into());
    }
    let is_not_modified = conditions.if_none_match.as_ref().is_some_and(|tags| tags.matches(etag))
        || is_not_modified_since(&call.headers, manifest.modified_ms);
    // Only GET supports ranges.
    let selection = if is_not_modified || call.method != Method::GET {
        Selection::Whole
    } else {
        file_selection(&call.headers, &manifest.etag, manifest.size)
    };
    let mut headers = HeaderMap::new();
    headers.insert(ETAG, file_tag(&manifest.etag));
    headers.insert(LAST_MODIFIED, date_value(manifest.modified_ms));
    let (status, range) = match selection {
        _ if is_not_modified => (StatusCode::NOT_MODIFIED, 0..0),
        Selection::Whole => (StatusCode::OK, 0..manifest.size),
        Selection::Part(part) => {
            let range = format!("bytes {}-{}/{}", part.start, part.end - 1, manifest.size);
            headers.insert(CONTENT_RANGE, HeaderValue::try_from(range).map_err(|_| Problem::internal())?);
            (StatusCode::PARTIAL_CONTENT, part.start as u64..part.end as u64)
        }
        Selection::Outside => return Err(Problem::range_not_satisfiable(manifest.size)),
    };
    let stored = manifest.content_type();
    if is_not_modified {
        insert_stored_for_not_modified(&mut headers, stored.as_ref());
    } else {
        insert_stored(&mut headers, stored.as_ref(), type_by_name(path).as_deref());
        headers.insert(CONTENT_LENGTH, HeaderValue::from(range.end - range.start));
        headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    }
    if entry.degraded {
        headers.insert(DEGRADED, TRUE);
    }
    let mut response = if range.is_empty() || call.method == Method::HEAD {
        Response::default()
    } else {
        streamed(shared, call.grant(), store, &entry, range)?
    };
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    Ok(response)
}

/// Documents of these types declare their own encoding, which a `charset` in the header would override.
const NAMES_ENCODING: [&str; 3] = ["text/css", "text/html", "text/xml"];

/// Guesses the type of a file that was stored without one. Text is marked as UTF-8, or browsers would assume Latin-1.
fn type_by_name(path: &FilePath) -> Option<Cow<'static, str>> {
    let by_name = mime_guess::from_path(path.as_str()).first_raw()?;
    let is_text = by_name.starts_with("text/") && !NAMES_ENCODING.contains(&by_name);
    Some(if is_text { format!("{by_name}; charset=utf-8").into() } else { by_name.into() })
}

/// Streams a range of the file. Chunks are fetched as the client reads.
fn streamed(
    shared: &Arc<Shared>,
    grant: &Grant,
    store: CoreStore,
    entry: &Entry,
    range: Range<u64>,
) -> Result<Response, Problem> {
    let charge = Arc::new(reserve_download(&shared.pool, &range, entry.manifest.size)?);
    let download = Download::new(store, &entry.manifest, range);
    let (sender, receiver) = mpsc::channel(1);
    client_tasks::spawn(send(Arc::clone(shared), grant.clone(), download, sender, charge));
    let pieces = stream::unfold(receiver, async |mut receiver| Some((receiver.recv().await?, receiver)));
    Ok(warp::reply::stream(pieces).into_response())
}

/// Sends pieces until the file ends, the client disconnects, or the token is removed.
async fn send(
    shared: Arc<Shared>,
    grant: Grant,
    mut download: Download<CoreStore>,
    sender: mpsc::Sender<io::Result<Bytes>>,
    charge: Arc<Charge>,
) {
    loop {
        // Nothing is fetched for a client that hasn't taken the last piece.
        let Ok(place) = sender.reserve().await else { return };
        let piece = tokio::select! {
            piece = download.next() => piece,
            () = shared.abort.cancelled() => return,
            () = sender.closed() => return,
        };
        let piece = match piece {
            None => return,
            Some(_) if !shared.options.guard.access().confirms(&grant) => {
                Err(io::Error::other("the token is not valid any more"))
            }
            // Each piece holds the charge, because the last pieces still wait for the client after this task has ended.
            Some(piece) => piece.map(|piece| tie(piece, Arc::clone(&charge))).map_err(io::Error::other),
        };
        let is_last = piece.is_err();
        if let Err(error) = &piece {
            tracing::debug!(%error, "a file could not be sent completely");
        }
        place.send(piece);
        if is_last {
            return;
        }
    }
}
