//! `/v1/files/{path}`: files of any size, and folders.
//!
//! [`crate::files`] stores them; this module translates HTTP. Uploads are cut into chunks as they arrive, and
//! downloads are sent as chunks are fetched, so the memory of a request doesn't depend on the file's size. Each
//! transfer is charged to the pool before it begins.
//!
//! ```text
//! GET, HEAD  a.txt     a file, or a part of it          PUT  a.txt    writes it
//! GET, HEAD  dir/      the entries of a folder          PUT  dir/     makes a folder
//! DELETE     a.txt     deletes it                       DELETE dir/   removes an empty folder
//! ```
//!
//! If a chunk can't be read after the answer has begun, the connection closes before the announced length. So clients
//! notice an incomplete file.

mod download;
mod page;
mod upload;

use std::sync::Arc;
use std::time::Duration;

use bytes::Buf;
use futures_util::Stream;
use jumpgate_types::api::json::to_base64;
use jumpgate_types::api::{HeadersJson, KeySpace};
use jumpgate_types::base::limits;
use serde::Serialize;
use warp::http::header::{CONTENT_SECURITY_POLICY, HeaderValue, VARY};
use warp::http::{Method, StatusCode};
use warp::reply::Response;

use crate::access::Role;
use crate::files::{self, FileError, FilePath, FolderEntry, FolderPath, Stat, StoreClient, TreePath};
use crate::http::answers::compress;
use crate::http::answers::{HandlerResult, options};
use crate::http::headers::{COPIES, DEGRADED, TRUE};
use crate::http::problem::Problem;
use crate::http::request::body::Body;
use crate::http::request::call::Call;
use crate::http::request::conditional::file_conditions;
use crate::http::request::target::{Plus, Query, percent_decode};
use crate::shared::Shared;
use crate::shared::clock::millis_now;
use crate::shared::file_store::{CoreStore, LISTED_ENTRY_BYTES};

const ALLOWED: &str = "GET, HEAD, PUT, DELETE, OPTIONS";
/// The methods for the root folder, which can't be made or removed.
const ALLOWED_AT_ROOT: &str = "GET, HEAD, OPTIONS";
const NO_FOLDER_TAG: &str = "If-Match and If-None-Match are for files: a folder has no ETag";

pub(crate) async fn handle<S, B>(shared: &Arc<Shared>, call: &Call, body: &mut Body<S>) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    let path = path_of(call.path(), shared.options.key_bytes_max)?;
    let is_root = matches!(&path, TreePath::Folder(folder) if folder.is_root());
    let allowed = if is_root { ALLOWED_AT_ROOT } else { ALLOWED };
    let needed = match call.method {
        Method::GET | Method::HEAD => Role::Read,
        Method::PUT | Method::DELETE if !is_root => Role::Write,
        Method::OPTIONS => return Ok(options(allowed)),
        _ => return Err(Problem::method_not_allowed(allowed)),
    };
    match &path {
        TreePath::File(file) => call.may_key(shared, needed, file.as_str().as_bytes())?,
        TreePath::Folder(folder) => call.may_below(shared, needed, folder.as_str().as_bytes())?,
    }
    let timeout = call.timeout(&shared.options)?;
    if needed == Role::Write {
        shared.check_syncable(KeySpace::Main).await?;
    }
    let reply = execute(shared, call, body, path, timeout).await;
    // A write may end without a request of its own, for example if its file is gone already.
    if needed == Role::Write && !reply.as_ref().is_err_and(Problem::is_server_error) {
        shared.sync_what_was_read(KeySpace::Main, call.arrival, timeout).await?;
    }
    reply
}

/// Does what a permitted request asks.
async fn execute<S, B>(
    shared: &Arc<Shared>,
    call: &Call,
    body: &mut Body<S>,
    path: TreePath,
    timeout: Duration,
) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    if !call.method.is_safe() {
        if call.query().text("ttl")?.is_some() {
            return Err(Problem::bad_request("files don't expire: ttl is for values, under /v1/kv/"));
        }
        call.refuse_unknown_parameters(&[])?;
        call.refuse_idempotency_key(
            "files take no Idempotency-Key; If-Match or If-None-Match keeps a retry from replacing a newer file",
        )?;
    }
    let store = CoreStore::new(Arc::clone(&shared.core), timeout);
    let mut store_client = store.store_client(&shared.options);
    match (path, &call.method) {
        (TreePath::File(path), &Method::PUT) => upload::put(shared, call, body, store_client, path).await,
        (TreePath::File(path), &Method::DELETE) => {
            let conditions = file_conditions(&call.headers)?;
            call.redirect(shared)?;
            Ok(done(StatusCode::NO_CONTENT, files::delete(&mut store_client, &path, &conditions).await?))
        }
        (TreePath::File(path), _) => {
            call.redirect(shared)?;
            let entry = match files::open(&mut store_client, &path).await {
                Err(FileError::NotFound) => {
                    return Err(not_found_or_redirect(&mut store_client, path, call.query()).await);
                }
                entry => entry?,
            };
            call.confirm(shared)?;
            download::answer(shared, call, store, &path, entry)
        }
        (TreePath::Folder(folder), &Method::PUT) => {
            let why = "a folder has no content; a file's path doesn't end with a slash";
            body.refuse_content(why, &shared.options).await?;
            call.refuse_conditions(NO_FOLDER_TAG)?;
            call.redirect(shared)?;
            Ok(done(StatusCode::CREATED, files::create_folder(&mut store_client, &folder, millis_now()).await?))
        }
        (TreePath::Folder(folder), &Method::DELETE) => {
            call.refuse_conditions(NO_FOLDER_TAG)?;
            call.redirect(shared)?;
            Ok(done(StatusCode::NO_CONTENT, files::remove_folder(&mut store_client, &folder).await?))
        }
        (TreePath::Folder(folder), _) => list(shared, call, &mut store_client, &folder).await,
    }
}

/// The answer for a missing file: a redirect if a folder has that name.
async fn not_found_or_redirect(
    store_client: &mut StoreClient<CoreStore>,
    path: FilePath,
    Query(query): Query<'_>,
) -> Problem {
    let path = TreePath::File(path);
    let location = match files::stat(store_client, &path).await {
        Ok(Stat::Folder(_)) => {
            let mark = if query.is_empty() { "" } else { "?" };
            HeaderValue::try_from(format!("{}{mark}{query}", page::target(path.folder().as_str()))).ok()
        }
        _ => None,
    };
    location.map_or_else(|| FileError::NotFound.into(), Problem::folder)
}

/// The path in a target: everything after `/v1/files/`, decoded once.
fn path_of(target: &str, key_bytes_max: usize) -> Result<TreePath, Problem> {
    let rest = target.strip_prefix("/v1/files").ok_or_else(Problem::no_such_path)?;
    let raw = match rest.strip_prefix('/') {
        Some(raw) => raw,
        None if rest.is_empty() => rest,
        None => return Err(Problem::no_such_path()),
    };
    let decoded = percent_decode(raw, Plus::Itself).map_err(|at| {
        Problem::bad_path(format!("the % at {at} of the path is not followed by two hexadecimal digits"))
    })?;
    TreePath::new(&decoded, key_bytes_max).map_err(|error| Problem::bad_path(error.to_string()))
}

/// The answer to a successful change.
fn done(status: StatusCode, copies: u8) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    response.headers_mut().insert(COPIES, HeaderValue::from(u16::from(copies)));
    response
}

/// A page of a folder.
#[derive(Serialize)]
struct FolderJson<'a> {
    path: &'a str,
    items: Vec<ItemJson>,
    cursor: Option<String>,
}

#[derive(Serialize)]
struct ItemJson {
    name: String,
    #[serde(rename = "type")]
    kind: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    size: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(skip_serializing_if = "HeadersJson::is_empty")]
    headers: HeadersJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    modified_ms: Option<u64>,
}

async fn list(
    shared: &Shared,
    call: &Call,
    store_client: &mut StoreClient<CoreStore>,
    folder: &FolderPath,
) -> HandlerResult {
    let query = call.query();
    let limit = query.limit()? as usize;
    let after = query.cursor(name_of_cursor)?;
    call.redirect(shared)?;
    let wait = call.timeout(&shared.options)?;
    let mut charge = shared.pages.reserve_bytes(limit * LISTED_ENTRY_BYTES, false, wait).await?;
    let listing = files::list(store_client, folder, after.as_deref(), limit).await?;
    call.confirm(shared)?;
    let degraded = listing.degraded;
    let is_html = page::is_wanted(&call.headers);
    let (content_type, body) = if is_html {
        ("text/html; charset=utf-8", page::html(folder, &listing, limit).into_bytes())
    } else {
        let items = listing.entries.into_iter().map(item).collect();
        let cursor = listing.next.map(|name| to_base64(name.as_bytes()));
        let json = serde_json::to_vec(&FolderJson { path: folder.as_str(), items, cursor });
        ("application/json", json.expect("strings and numbers are always JSON"))
    };
    charge.resize(body.len())?;
    let mut response = compress::page(content_type, body, charge);
    if is_html {
        response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'"));
    }
    response.headers_mut().append(VARY, HeaderValue::from_static("accept"));
    if degraded {
        response.headers_mut().insert(DEGRADED, TRUE);
    }
    Ok(response)
}

fn item(found: FolderEntry) -> ItemJson {
    let FolderEntry { name, file, .. } = found;
    let Some(file) = file else {
        let (kind, headers) = ("folder", HeadersJson::new());
        return ItemJson { name, kind, size: None, etag: None, content_type: None, headers, modified_ms: None };
    };
    let (size, etag, modified_ms) = (Some(file.size), Some(format!("\"{}\"", file.etag)), Some(file.modified_ms));
    ItemJson { name, kind: "file", size, etag, content_type: file.content_type, headers: file.headers, modified_ms }
}

/// The last name on a page, from a cursor.
fn name_of_cursor(bytes: Vec<u8>) -> Option<String> {
    let is_name = TreePath::new(&bytes, limits::KEY_BYTES_MAX).is_ok() && !bytes.is_empty();
    String::from_utf8(bytes).ok().filter(|_| is_name)
}
