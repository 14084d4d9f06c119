//! Finds the token in a request, and the lowest role that the request needs.
//!
//! The token is in `Authorization: Bearer …`, or for the feed in `Sec-WebSocket-Protocol: …, bearer.…`.

use warp::http::Method;
use warp::http::header::{AUTHORIZATION, HeaderMap, SEC_WEBSOCKET_PROTOCOL, UPGRADE};

use crate::access::Role;
use crate::http::paths::{BATCH, FEED, form_of_commands, is_posted_listing, route_of};
use crate::http::problem::Problem;
use crate::http::request::target::is_below;

/// The subprotocol that the gateway accepts. Browsers can't set headers of a WebSocket, so a page offers its token as a
/// second subprotocol.
pub(crate) const SUBPROTOCOL: &str = "jumpgate.feed";
const SUBPROTOCOL_TOKEN: &str = "bearer.";
const SCHEME: &str = "bearer ";

/// The minimum role for a request. Handlers check keys. A batch and Redis commands need `read` here, because each
/// operation is checked by itself.
pub(crate) fn role_of(method: &Method, path: &str) -> Role {
    let reads = matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
        || route_of(path) == BATCH
        || is_posted_listing(path)
        || method == Method::POST && form_of_commands(path).is_some();
    if is_below("/v1/admin", path) {
        Role::Admin
    } else if reads {
        Role::Read
    } else {
        Role::Write
    }
}

/// The token in a request.
pub(crate) fn token_of<'a>(headers: &'a HeaderMap, path: &str) -> Result<Option<&'a [u8]>, Problem> {
    let mut lines = headers.get_all(AUTHORIZATION).iter();
    let line = lines.next();
    if lines.next().is_some() {
        return Err(Problem::bad_request("the request has more than one Authorization header"));
    }
    if let Some(line) = line {
        let (scheme, token) = line.as_bytes().split_at(line.len().min(SCHEME.len()));
        return Ok(scheme.eq_ignore_ascii_case(SCHEME.as_bytes()).then(|| token.trim_ascii()));
    }
    if route_of(path) != FEED || !headers.contains_key(UPGRADE) {
        return Ok(None);
    }
    Ok(subprotocols(headers).find_map(|offered| offered.strip_prefix(SUBPROTOCOL_TOKEN)).map(str::as_bytes))
}

/// The subprotocols that a WebSocket handshake offers.
pub(crate) fn subprotocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter();
    lines.filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(',')).map(str::trim)
}

#[cfg(test)]
mod tests {
    use warp::http::header::HeaderValue;

    use super::*;

    #[test]
    fn the_role_of_a_route_is_the_least_that_it_takes() {
        for (method, path, role) in [
            (Method::GET, "/v1/kv/a", Role::Read),
            (Method::HEAD, "/v1/kv", Role::Read),
            (Method::PUT, "/v1/kv/a", Role::Write),
            (Method::POST, "/v1/kv/a", Role::Write),
            (Method::DELETE, "/v1/kv/v1/admin", Role::Write),
            (Method::POST, "/v1/batch", Role::Read),
            (Method::POST, "/v1/batch/", Role::Write),
            (Method::POST, "/v1/db/2/batch", Role::Read),
            (Method::POST, "/v1/db/2/list", Role::Read),
            (Method::POST, "/v1/search", Role::Read),
            (Method::POST, "/v1/db/2/redis/pipeline", Role::Read),
            (Method::POST, "/v1/kv/redis", Role::Write),
            (Method::POST, "/v1/db/2/kv/list", Role::Write),
            (Method::GET, "/v1/cluster", Role::Read),
            (Method::GET, "/v1/admin/transfer", Role::Admin),
            (Method::POST, "/v1/admin", Role::Admin),
            (Method::PATCH, "/whatever", Role::Write),
        ] {
            assert_eq!(role_of(&method, path), role, "{method} {path}");
        }
    }

    #[test]
    fn tokens_are_found_where_they_belong_and_nowhere_else() {
        let shown = |name: &'static str, value: &'static str, path: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
            headers.insert(name, HeaderValue::from_static(value));
            token_of(&headers, path).expect("one header").map(|token| String::from_utf8_lossy(token).into_owned())
        };
        let some = |token: &str| Some(token.to_owned());
        assert_eq!(shown("authorization", "Bearer abc", "/"), some("abc"));
        assert_eq!(shown("authorization", "bEARER   abc ", "/"), some("abc"));
        assert_eq!(shown("authorization", "Bearer ", "/"), some(""));
        for none in ["Bearer", "Basic abc", "abc", "", "Bearerabc"] {
            assert_eq!(shown("authorization", none, "/"), None, "{none:?}");
        }
        let offered = "jumpgate.feed, bearer.abc";
        assert_eq!(shown("sec-websocket-protocol", offered, "/v1/feed"), some("abc"));
        assert_eq!(shown("sec-websocket-protocol", offered, "/v1/db/2/feed"), some("abc"));
        assert_eq!(shown("sec-websocket-protocol", offered, "/v1/feed/sse"), None);
        let mut twice = HeaderMap::new();
        twice.append(AUTHORIZATION, HeaderValue::from_static("Bearer a"));
        twice.append(AUTHORIZATION, HeaderValue::from_static("Bearer a"));
        assert!(token_of(&twice, "/").is_err());
    }
}
