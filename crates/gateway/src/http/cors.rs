//! Lets pages of the cluster's other nodes read the cluster's state.
//!
//! If a dashboard's node stops, the page has to find the new leader through another node. So pages from the nodes'
//! advertised origins may read the cluster's state and `/healthz`: no keys, no values, no operations. There are no
//! cookies, so pages of other origins gain nothing.

use hyper::body::Incoming;
use warp::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_METHOD, HeaderValue, ORIGIN, VARY,
};
use warp::http::{Method, Request, StatusCode, Uri};
use warp::reply::Response;

/// The readable paths.
const READABLE: [&str; 3] = ["/v1/cluster", "/v1/cluster/map", "/healthz"];

/// The origins of the cluster's nodes, as browsers write them.
#[derive(Debug)]
pub(crate) struct Origins(Vec<HeaderValue>);

impl Origins {
    /// The origins of `urls`, without invalid ones.
    pub(crate) fn new<'a>(urls: impl Iterator<Item = &'a str>) -> Self {
        Self(urls.filter_map(origin_of).filter_map(|origin| HeaderValue::try_from(origin).ok()).collect())
    }

    /// All origins, separated by spaces, for a content security policy.
    pub(crate) fn list(&self) -> String {
        let texts: Vec<&str> = self.0.iter().filter_map(|origin| origin.to_str().ok()).collect();
        texts.join(" ")
    }

    /// The header for a request, if its page may read the answer.
    pub(crate) fn allow_origin<B>(&self, request: &Request<B>) -> Option<AllowOrigin> {
        let origin = request.headers().get(ORIGIN)?;
        let known = self.0.iter().find(|known| *known == origin)?;
        READABLE.contains(&request.uri().path()).then(|| AllowOrigin(known.clone()))
    }

    /// The answer to a browser's preflight request, which it sends before a request with a token.
    pub(crate) fn preflight(&self, request: &Request<Incoming>) -> Option<Response> {
        let asks = request.method() == Method::OPTIONS && request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD);
        let allow_origin = asks.then(|| self.allow_origin(request)).flatten()?;
        let mut response = Response::default();
        *response.status_mut() = StatusCode::NO_CONTENT;
        allow_origin.insert_into(&mut response);
        let headers = response.headers_mut();
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET"));
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, HeaderValue::from_static("authorization"));
        headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
        Some(response)
    }
}

/// Permits pages of one origin to read an answer.
pub(crate) struct AllowOrigin(HeaderValue);

impl AllowOrigin {
    /// Adds the header, also to failures: the dashboard shows them.
    pub(crate) fn insert_into(self, response: &mut Response) {
        response.headers_mut().insert(ACCESS_CONTROL_ALLOW_ORIGIN, self.0);
        response.headers_mut().append(VARY, HeaderValue::from_static("origin"));
    }
}

/// `scheme://host[:port]` as browsers write it: in lower case, without the default port.
fn origin_of(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    let (scheme, host) = (uri.scheme_str()?.to_ascii_lowercase(), uri.host()?.to_ascii_lowercase());
    let port = match (scheme.as_str(), uri.port_u16()) {
        ("http", Some(80)) | ("https", Some(443)) | (_, None) => String::new(),
        (_, Some(port)) => format!(":{port}"),
    };
    matches!(scheme.as_str(), "http" | "https").then(|| format!("{scheme}://{host}{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_of_own_nodes_may_read_and_only_the_cluster_state() {
        let urls = ["http://127.0.0.1:7401", "https://Store.example:443/", "http://[::1]:80", "no url"];
        let origins = Origins::new(urls.into_iter());
        assert_eq!(origins.list(), "http://127.0.0.1:7401 https://store.example http://[::1]");
        let granted = |origin: &str, path: &str| {
            let request = Request::builder().uri(path).header(ORIGIN, origin).body(()).expect("a request");
            origins.allow_origin(&request).is_some()
        };
        assert!(granted("http://127.0.0.1:7401", "/v1/cluster"));
        assert!(granted("https://store.example", "/v1/cluster/map"));
        assert!(granted("http://[::1]", "/healthz"));
        for origin in ["http://127.0.0.1:7402", "https://127.0.0.1:7401", "http://store.example", "null", "*"] {
            assert!(!granted(origin, "/v1/cluster"), "{origin}");
        }
        for path in ["/v1/kv", "/v1/kv/a", "/metrics", "/v1/admin/transfer", "/v1/cluster/", "/"] {
            assert!(!granted("http://127.0.0.1:7401", path), "{path}");
        }
    }
}
