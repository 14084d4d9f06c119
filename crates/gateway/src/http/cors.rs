//! Tells browsers which pages of other origins may use a gateway (CORS).
//!
//! | a page of | may |
//! |---|---|
//! | an origin in `[gateway] origins` | use every route that isn't below `/v1/admin` |
//! | another node of the cluster | read the cluster's state and `/healthz`, so that a dashboard finds the new leader |
//! | any other origin | read no answer. `checks::hosts` refuses its writes and feeds |
//!
//! There are no cookies, so a page has only the rights of the token that it sends.

use warp::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HeaderName, HeaderValue, ORIGIN, VARY,
};
use warp::http::{Method, Request, StatusCode, Uri};
use warp::reply::Response;

use super::request::target::is_below;

/// The paths that pages of other nodes may read.
const READABLE: [&str; 3] = ["/v1/cluster", "/v1/cluster/map", "/healthz"];
/// Why a page gets no permission. A browser hides the answer from the page, but shows its headers to the developer.
const REFUSAL: HeaderName = HeaderName::from_static("jumpgate-cors");
const WHO_MAY: HeaderValue =
    HeaderValue::from_static("refused; only pages in [gateway] origins may read answers, and none below /v1/admin");

/// The origins whose pages have permissions, as browsers write them.
#[derive(Debug)]
pub(crate) struct Origins {
    of_nodes: Vec<HeaderValue>,
    /// Those of `[gateway] origins`.
    named: Vec<String>,
}

/// What an answer tells the browser.
pub(crate) enum Permission {
    /// The request has no page, and the answer would be the same with one.
    Needless,
    /// The request has no page, but caches must not give its answer to one.
    WithoutPage,
    /// The page of another node may read the answer.
    OfNode(HeaderValue),
    /// A page of a named origin may read the answer, with its headers.
    Named(HeaderValue),
    Refused,
}

impl Origins {
    /// The origins of the nodes' `urls`, without invalid ones.
    pub(crate) fn new<'a>(urls: impl Iterator<Item = &'a str>) -> Self {
        let of_nodes = urls.filter_map(origin_of).filter_map(|origin| HeaderValue::try_from(origin).ok()).collect();
        Self { of_nodes, named: Vec::new() }
    }

    /// Adds those of `[gateway] origins`.
    pub(crate) fn with_named(self, named: Vec<String>) -> Self {
        Self { named, ..self }
    }

    /// The nodes' origins, separated by spaces, for a content security policy.
    pub(crate) fn list(&self) -> String {
        let texts: Vec<&str> = self.of_nodes.iter().filter_map(|origin| origin.to_str().ok()).collect();
        texts.join(" ")
    }

    /// Whether `[gateway] origins` lets pages of `origin` use `path`.
    pub(crate) fn admits(&self, origin: &HeaderValue, path: &str) -> bool {
        self.named.iter().any(|named| named == origin) && !is_below("/v1/admin", path)
    }

    /// Whether `origin` is one that a node advertises.
    pub(crate) fn is_of_node(&self, origin: &HeaderValue) -> bool {
        self.of_nodes.contains(origin)
    }

    /// What the page that has sent `request` may do with the answer.
    pub(crate) fn permission<B>(&self, request: &Request<B>) -> Permission {
        let without_page = if self.named.is_empty() { Permission::Needless } else { Permission::WithoutPage };
        let Some(origin) = request.headers().get(ORIGIN) else { return without_page };
        let path = request.uri().path();
        if self.admits(origin, path) {
            Permission::Named(origin.clone())
        } else if self.is_of_node(origin) && READABLE.contains(&path) {
            Permission::OfNode(origin.clone())
        } else if request.method().is_safe() {
            Permission::Refused
        } else {
            // The gateway's own pages send their origin with writes, too.
            without_page
        }
    }
}

/// The method about which a browser asks in a preflight request, before it sends the page's own request.
pub(crate) fn preflight_method<B>(request: &Request<B>) -> Option<&HeaderValue> {
    if request.method() == Method::OPTIONS { request.headers().get(ACCESS_CONTROL_REQUEST_METHOD) } else { None }
}

impl Permission {
    /// The answer to `request`, if that is a preflight which succeeds. It needs no token: browsers send none.
    pub(crate) fn preflight<B>(&self, request: &Request<B>) -> Option<Response> {
        preflight_method(request)?;
        let (methods, allowed_headers) = match self {
            Self::OfNode(_) => ("GET", Some(HeaderValue::from_static("authorization"))),
            Self::Named(_) => {
                ("GET, HEAD, PUT, POST, PATCH, DELETE", request.headers().get(ACCESS_CONTROL_REQUEST_HEADERS).cloned())
            }
            Self::Needless | Self::WithoutPage | Self::Refused => return None,
        };
        let mut response = Response::default();
        *response.status_mut() = StatusCode::NO_CONTENT;
        let headers = response.headers_mut();
        headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(methods));
        if let Some(allowed_headers) = allowed_headers {
            headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, allowed_headers);
        }
        headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("600"));
        Some(response)
    }

    /// Adds its headers, also to failures: pages show them.
    pub(crate) fn insert_into(&self, response: &mut Response) {
        let headers = response.headers_mut();
        match self {
            Self::Needless => return,
            Self::WithoutPage => {}
            Self::OfNode(origin) => {
                headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
            }
            Self::Named(origin) => {
                headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
                headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
            }
            Self::Refused => {
                headers.insert(REFUSAL, WHO_MAY);
            }
        }
        headers.append(VARY, HeaderValue::from_static("origin"));
    }
}

/// `scheme://host[:port]` as browsers write it: in lower case, without the default port.
pub(super) fn origin_of(url: &str) -> Option<String> {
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
            matches!(origins.permission(&request), Permission::OfNode(_))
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
