//! Charges and compresses long answers that the gateway generates: listings, cluster state, the partition map, metrics.
//!
//! Stored content is sent as it was stored: it has an entity tag, and clients may request ranges of it.

use std::io::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use warp::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, HeaderValue, VARY};
use warp::http::{HeaderMap, Method};
use warp::reply::Response;

use super::HandlerResult;
use crate::pool::{Charge, Pool, Purpose};
use crate::shared::unread::{reserve_answer, tie};

/// Shorter answers aren't compressed, because they fit into a few packets anyway.
const COMPRESSED_FROM_BYTES: usize = 4 << 10;
/// Longer answers are compressed on a separate thread, to keep the worker free for other requests.
const AT_ONCE_BYTES_MAX: usize = 64 << 10;
/// The memory of an encoder.
const ENCODER_BYTES: usize = 384 << 10;

/// The uncompressed body, kept beside the answer, and its charge if it has one already.
#[derive(Clone)]
struct Plain(Bytes, Option<Arc<Charge>>);

/// A generated answer with this content type.
pub(crate) fn answer(content_type: &'static str, body: impl Into<Bytes>) -> Response {
    make(content_type, body.into(), None)
}

/// Like [`answer`], for a page of a listing. The page keeps its `charge` until it is sent.
pub(crate) fn page(content_type: &'static str, body: impl Into<Bytes>, charge: Charge) -> Response {
    make(content_type, body.into(), Some(Arc::new(charge)))
}

fn make(content_type: &'static str, body: Bytes, charge: Option<Arc<Charge>>) -> Response {
    let plain = (body.len() >= COMPRESSED_FROM_BYTES).then(|| Plain(body.clone(), charge));
    let mut response = Response::new(body.into());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    if let Some(plain) = plain {
        response.extensions_mut().insert(plain);
    }
    response
}

/// Charges a long generated answer until it is sent, and compresses it if the client accepts gzip.
///
/// # Errors
/// If the answer to a read doesn't fit into the pool.
pub(crate) async fn for_client(
    pool: &Arc<Pool>,
    method: &Method,
    headers: &HeaderMap,
    mut response: Response,
) -> HandlerResult {
    let Some(Plain(plain, charge)) = response.extensions_mut().remove::<Plain>() else { return Ok(response) };
    let charge = match charge {
        Some(charge) => charge,
        None if method.is_safe() => Arc::new(reserve_answer(pool, plain.len())?),
        None => Arc::new(pool.force(Purpose::Unread, plain.len())),
    };
    response.headers_mut().append(VARY, HeaderValue::from_static("accept-encoding"));
    let compressed =
        if takes_gzip(headers) { compress(pool, tie(plain.clone(), Arc::clone(&charge))).await } else { None };
    if compressed.is_some() {
        response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    *response.body_mut() = tie(compressed.map_or(plain, Bytes::from), charge).into();
    Ok(response)
}

/// Compresses `plain`. Returns `None` if the pool has no room for the second copy; the answer is then sent
/// uncompressed.
async fn compress(pool: &Arc<Pool>, plain: Bytes) -> Option<Vec<u8>> {
    if plain.len() <= AT_ONCE_BYTES_MAX {
        return gzip(&plain);
    }
    let charge = pool.reserve(Purpose::Request, plain.len() + ENCODER_BYTES).ok()?;
    tokio::task::spawn_blocking(move || (gzip(&plain), charge)).await.ok()?.0
}

fn gzip(plain: &[u8]) -> Option<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(plain.len() / 4), Compression::fast());
    encoder.write_all(plain).ok()?;
    encoder.finish().ok()
}

/// Whether `Accept-Encoding` (RFC 9110, 12.5.3) names gzip, or otherwise `*`, with a weight above 0. Without the
/// header nothing is compressed.
fn takes_gzip(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(ACCEPT_ENCODING).iter().filter_map(|line| line.to_str().ok());
    let mut all = false;
    for coding in lines.flat_map(|line| line.split(',')) {
        let mut parts = coding.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let weight = parts.find_map(|part| part.strip_prefix("q=").or_else(|| part.strip_prefix("Q=")));
        let is_taken = weight.is_none_or(|weight| weight.parse::<f32>().is_ok_and(|weight| weight > 0.0));
        if name.eq_ignore_ascii_case("gzip") {
            return is_taken;
        }
        all |= name == "*" && is_taken;
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_say_whether_they_take_gzip() {
        for (said, expected) in [
            ("gzip", true),
            ("deflate, GZIP;q=0.5, br", true),
            ("gzip;q=0", false),
            ("gzip; q=0.000", false),
            ("gzip ; Q=0.001", true),
            ("gzip;q=x", false),
            ("*", true),
            ("*;q=0", false),
            ("gzip;q=0, *", false),
            ("*, gzip;q=0", false),
            ("br, deflate", false),
            ("identity", false),
            ("x-gzip", false),
            ("", false),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(said))]);
            assert_eq!(takes_gzip(&headers), expected, "{said:?}");
        }
        assert!(!takes_gzip(&HeaderMap::new()));
        let lines = ["br", "gzip"].map(|line| (ACCEPT_ENCODING, HeaderValue::from_static(line)));
        let mut headers = HeaderMap::new();
        lines.into_iter().for_each(|(name, line)| _ = headers.append(name, line));
        assert!(takes_gzip(&headers), "on lines of their own");
    }
}
