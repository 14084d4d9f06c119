//! The host names of a gateway, and the pages whose requests it accepts.
//!
//! A web page can make a visitor's browser send requests to a gateway that only the browser reaches. Two headers that
//! a page can't forge prevent that. `Host` still names the attacker's domain after DNS rebinding (421). `Origin`
//! names the page that writes or watches (403, unless `[gateway] origins` names it). Programs send no `Origin`.
//!
//! Health checks and metrics answer under any name, because monitoring uses addresses, container names, or no name.
//!
//! An origin includes its port: another port of the same host is another program's page.
//!
//! A proxy may replace `Host`, and then no page's `Origin` matches it. For an `https` origin the browser itself
//! says whether the page has the same origin, in `Sec-Fetch-Site`, which pages can't set. A rebound domain has no
//! certificate, so it can't use this path.

use std::net::{Ipv4Addr, Ipv6Addr};

use warp::http::header::{HOST, HeaderName, HeaderValue, ORIGIN, UPGRADE};
use warp::http::{Request, Version};

use crate::http::cors::{Origins, origin_of, preflight_method};
use crate::http::paths::{EVENTS, is_monitoring, route_of};
use crate::http::problem::Problem;

/// The browser's statement about the page that sends a request.
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Accepted host names besides IP literals and `localhost`, in lower case.
#[derive(Debug)]
pub(crate) struct Hosts(Vec<String>);

impl Hosts {
    /// The names in `entries`, each a name, a name with a port, or a URL.
    pub(crate) fn new(entries: &[String]) -> Self {
        let name = |entry: &String| {
            let authority = entry.split_once("://").map_or(entry.as_str(), |(_, rest)| rest);
            let authority = authority.split('/').next().unwrap_or_default();
            host_of(authority).map(str::to_ascii_lowercase)
        };
        Self(entries.iter().filter_map(name).collect())
    }

    fn is_ours(&self, host: &str) -> bool {
        host.parse::<Ipv4Addr>().is_ok()
            || host.strip_prefix('[').is_some_and(|rest| rest.ends_with(']'))
            || host.eq_ignore_ascii_case("localhost")
            || self.0.iter().any(|name| name.eq_ignore_ascii_case(host))
    }

    /// Checks target, `Host` and `Origin`.
    pub(crate) fn check<B>(&self, request: &Request<B>, origins: &Origins) -> Result<(), Problem> {
        // `CONNECT host:port` has a target without a path. No route serves it, and warp's path filter panics on it.
        if request.uri().path_and_query().is_none() {
            return Err(Problem::bad_request("the request's target is not a path"));
        }
        let mut lines = request.headers().get_all(HOST).iter();
        let line = lines.next();
        if lines.next().is_some() {
            return Err(Problem::bad_request("the request has more than one Host header"));
        }
        let is_monitoring = is_monitoring(request.uri().path());
        // HTTP/2 and the absolute form of HTTP/1.1 name the host in the target. If both are present, both must be
        // accepted.
        let mut asked = None;
        if let Some(authority) = request.uri().authority() {
            asked = Some(self.check_authority(authority.as_str(), is_monitoring)?);
        }
        if let Some(line) = line {
            let authority = line.to_str().map_err(|_| Problem::bad_request("the Host header is not text"))?;
            asked = Some(self.check_authority(authority, is_monitoring)?);
        } else if request.version() == Version::HTTP_11 || (asked.is_none() && request.version() > Version::HTTP_11) {
            return Err(Problem::bad_request("the request has no Host header"));
        }
        let Some(origin) = request.headers().get(ORIGIN) else {
            return Ok(());
        };
        if origins.admits(origin, request.uri().path()) {
            return Ok(());
        }
        // A preflight gets the refusal of the request that it announces, because the browser never sends that one.
        let method = preflight_method(request).map_or(request.method().as_str().as_bytes(), HeaderValue::as_bytes);
        let may_change = !matches!(method, b"GET" | b"HEAD" | b"OPTIONS");
        let watches = request.headers().contains_key(UPGRADE) || route_of(request.uri().path()).starts_with(EVENTS);
        if !may_change && !watches {
            return Ok(());
        }
        let scheme = if origin.as_bytes().starts_with(b"https://") { "https" } else { "http" };
        let site = request.headers().get(FETCH_SITE);
        // Only the browser knows the scheme that it has used, because a proxy may end TLS.
        let is_asked = site.is_none_or(|site| site == "same-origin")
            && asked.and_then(|asked| origin_of(&format!("{scheme}://{asked}"))).is_some_and(|asked| asked == *origin);
        let is_declared = scheme == "https" && site.is_some_and(|site| site == "same-origin");
        if is_asked || is_declared || origins.is_of_node(origin) { Ok(()) } else { Err(Problem::foreign_origin()) }
    }

    /// Returns `authority`, but refuses an unknown name unless `is_monitoring`.
    fn check_authority<'a>(&self, authority: &'a str, is_monitoring: bool) -> Result<&'a str, Problem> {
        match host_of(authority) {
            None => Err(Problem::bad_request("the Host header is not a host with an optional port")),
            Some(host) if is_monitoring || self.is_ours(host) => Ok(authority),
            Some(host) => Err(Problem::foreign_host(host)),
        }
    }
}

/// The host of `host[:port]`, an IPv6 literal with its brackets. `None` if the text has another form.
fn host_of(authority: &str) -> Option<&str> {
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    if authority.starts_with('[') {
        let end = authority.find(']')?;
        authority[1..end].parse::<Ipv6Addr>().ok()?;
        let rest = &authority[end + 1..];
        let is_clean = rest.is_empty() || rest.strip_prefix(':').is_some_and(is_port);
        return is_clean.then(|| &authority[..=end]);
    }
    let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
    // A trailing dot marks a complete name; it makes no difference here.
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    (!host.is_empty() && host.bytes().all(is_name) && is_port(port)).then_some(host)
}

#[cfg(test)]
mod tests {
    use warp::http::{HeaderName, Method};

    use super::*;

    fn status(method: &Method, version: Version, uri: &str, headers: &[(HeaderName, &str)]) -> u16 {
        let hosts = Hosts::new(&["http://Store.example:7501".to_owned(), "other".to_owned()]);
        let mut request = Request::builder().method(method).version(version).uri(uri);
        for (name, value) in headers {
            request = request.header(name, *value);
        }
        match hosts.check(&request.body(()).expect("a request"), &Origins::new(["http://n2.example:7402"].into_iter()))
        {
            Ok(()) => 200,
            Err(problem) => problem.into_response(method).status().as_u16(),
        }
    }

    #[test]
    fn only_our_own_names_are_answered_to() {
        let cases = [
            ("127.0.0.1:7401", 200),
            ("10.1.2.3", 200),
            ("[::1]:7401", 200),
            ("[::1]", 200),
            ("localhost", 200),
            ("LocalHost:1", 200),
            ("store.example", 200),
            ("STORE.example.:99", 200),
            ("other:5", 200),
            ("evil.example", 421),
            ("localhost.evil.example", 421),
            ("127.0.0.1.evil.example", 421),
            ("another", 421),
            ("user@localhost", 400),
            ("localhost:80:80", 400),
            ("localhost:x", 400),
            ("[::1", 400),
            ("[evil]", 400),
            ("", 400),
        ];
        for (host, expected) in cases {
            assert_eq!(status(&Method::GET, Version::HTTP_11, "/", &[(HOST, host)]), expected, "{host:?}");
        }
        assert_eq!(status(&Method::GET, Version::HTTP_11, "/", &[]), 400);
        assert_eq!(status(&Method::GET, Version::HTTP_10, "/", &[]), 200);
        assert_eq!(status(&Method::GET, Version::HTTP_11, "/", &[(HOST, "other"), (HOST, "other")]), 400);
        assert_eq!(status(&Method::GET, Version::HTTP_2, "http://other/", &[]), 200);
        assert_eq!(status(&Method::GET, Version::HTTP_2, "http://evil/", &[]), 421);
        assert_eq!(status(&Method::GET, Version::HTTP_11, "http://evil/", &[(HOST, "other")]), 421);
    }

    #[test]
    fn health_checks_and_metrics_answer_under_any_name() {
        for path in ["/healthz", "/readyz", "/leaderz", "/servez", "/metrics"] {
            assert_eq!(status(&Method::GET, Version::HTTP_11, path, &[(HOST, "n1.elsewhere.example")]), 200, "{path}");
            assert_eq!(status(&Method::GET, Version::HTTP_11, path, &[(HOST, "user@localhost")]), 400, "{path}");
        }
        assert_eq!(status(&Method::GET, Version::HTTP_11, "/v1/kv/healthz", &[(HOST, "evil.example")]), 421);
    }

    #[test]
    fn behind_a_proxy_the_browser_says_whose_page_it_is() {
        for (origin, site, expected) in [
            ("https://shop.example", "same-origin", 200),
            ("https://shop.example", "same-site", 403),
            ("https://shop.example", "cross-site", 403),
            // Browsers never send this for a page without TLS, whose name may have been rebound.
            ("http://shop.example", "same-origin", 403),
        ] {
            let headers = [(HOST, "127.0.0.1:7401"), (ORIGIN, origin), (FETCH_SITE, site)];
            assert_eq!(status(&Method::POST, Version::HTTP_11, "/v1/kv/a", &headers), expected, "{origin} {site}");
        }
    }

    #[test]
    fn foreign_pages_neither_write_nor_watch() {
        let check = |method: &Method, host, origin, upgrade: bool| {
            let mut headers = vec![(HOST, host), (ORIGIN, origin)];
            if upgrade {
                headers.push((UPGRADE, "websocket"));
            }
            status(method, Version::HTTP_11, "/", &headers)
        };
        for (origin, expected) in [
            ("http://127.0.0.1:7401", 200),
            ("https://127.0.0.1:7401", 200),
            ("http://n2.example:7402", 200),
            ("http://127.0.0.1:3000", 403),
            ("https://127.0.0.1", 403),
            ("http://localhost:7401", 403),
            ("http://store.example", 403),
            ("http://127.0.0.2", 403),
            ("http://evil.example", 403),
            ("null", 403),
        ] {
            assert_eq!(check(&Method::POST, "127.0.0.1:7401", origin, false), expected, "POST from {origin}");
            assert_eq!(check(&Method::GET, "127.0.0.1:7401", origin, true), expected, "watched from {origin}");
            assert_eq!(check(&Method::GET, "127.0.0.1:7401", origin, false), 200, "read from {origin}");
        }
        for host in ["store.example", "Store.example:443"] {
            assert_eq!(check(&Method::POST, host, "https://store.example", false), 200, "{host}");
            assert_eq!(check(&Method::POST, host, "https://store.example:3000", false), 403, "{host}");
        }
    }
}
