//! The dashboard at `/`.
//!
//! Markup, style and script are part of the program and are joined into one page. It uses the public routes
//! (`/v1/cluster` and what is below it, and keys, files, the feed and Redis commands) of its own node, and what `cors`
//! allows on the others.
//!
//! The scripts share one scope, and need no build step.
//!
//! | script | job |
//! |---|---|
//! | `shared/` | what all views use: elements, names and text, requests, the token, addresses, questions, transfers |
//! | `overview/` | the cluster's state, and the first view |
//! | `keys/` | the list of keys, and the editors of strings and collections |
//! | `console/` | typed Redis commands |
//! | `files.js`, `changes.js`, `clients.js`, `usage.js` | one view each |
//! | `start.js` | starts all parts |
//!
//! # Protection
//!
//! Users store values of any content type, and the gateway serves them from the page's own origin. So the content
//! security policy allows only the page's own script and style, by their hashes. Stored values are served in a
//! sandbox (`content`). The page may connect only to the cluster's nodes, can't be framed, and submits no forms.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use ring::digest::{SHA256, digest};
use warp::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
    X_FRAME_OPTIONS,
};
use warp::reply::Response;

use crate::http::answers::HandlerResult;
use crate::http::cors::Origins;
use crate::http::problem::Problem;

const MARKUP: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
/// The parts of the script, in order of their dependencies.
const SCRIPT: &str = concat!(
    "'use strict';\n",
    include_str!("shared/base.js"),
    include_str!("shared/names.js"),
    include_str!("shared/text.js"),
    include_str!("shared/json.js"),
    include_str!("shared/requests.js"),
    include_str!("shared/access.js"),
    include_str!("shared/address.js"),
    include_str!("shared/dialog.js"),
    include_str!("shared/redis.js"),
    include_str!("shared/transfers.js"),
    include_str!("overview/cluster.js"),
    include_str!("overview/events.js"),
    include_str!("overview/verdict.js"),
    include_str!("overview/refuge.js"),
    include_str!("overview/map.js"),
    include_str!("overview/charts.js"),
    include_str!("overview/nodes.js"),
    include_str!("overview/databases.js"),
    include_str!("overview/queues.js"),
    include_str!("keys/list.js"),
    include_str!("keys/removal.js"),
    include_str!("keys/detail.js"),
    include_str!("keys/string.js"),
    include_str!("keys/members.js"),
    include_str!("keys/member-script.js"),
    include_str!("keys/member-form.js"),
    include_str!("keys/new-key.js"),
    include_str!("files.js"),
    include_str!("changes.js"),
    include_str!("console/syntax.js"),
    include_str!("console/words.js"),
    include_str!("console/console.js"),
    include_str!("clients.js"),
    include_str!("usage.js"),
    include_str!("start.js"),
);
/// Placeholders in the markup.
const STYLE_HERE: &str = "/*style*/";
const SCRIPT_HERE: &str = "/*script*/";

struct Page {
    html: Bytes,
    /// The policy without the list of nodes.
    policy: String,
}

static PAGE: LazyLock<Page> = LazyLock::new(|| {
    let hash = |part: &str| format!("'sha256-{}'", BASE64.encode(digest(&SHA256, part.as_bytes())));
    let html = MARKUP.replacen(STYLE_HERE, STYLE, 1).replacen(SCRIPT_HERE, SCRIPT, 1);
    let policy = format!(
        "default-src 'none'; script-src {}; style-src {}; img-src data:; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'; connect-src 'self'",
        hash(SCRIPT),
        hash(STYLE)
    );
    Page { html: html.into(), policy }
});

/// The page. `origins` are the nodes that it may read.
pub(crate) fn page(origins: &Origins) -> HandlerResult {
    let mut response = Response::new(PAGE.html.clone().into());
    let policy = HeaderValue::try_from(format!("{} {}", PAGE.policy, origins.list()));
    let policy = policy.map_err(|_| Problem::internal())?;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(CONTENT_SECURITY_POLICY, policy);
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(X_FRAME_OPTIONS, HeaderValue::from_static("DENY"));
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert("cross-origin-opener-policy", HeaderValue::from_static("same-origin"));
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_whole_and_asks_for_nothing_from_elsewhere() {
        let html = std::str::from_utf8(&PAGE.html).expect("it is text");
        assert!(!html.contains(STYLE_HERE) && !html.contains(SCRIPT_HERE), "a part is missing");
        assert!(
            html.contains(&format!("<style>{STYLE}</style>")) && html.contains(&format!("<script>{SCRIPT}</script>"))
        );
        assert_eq!((html.matches("<script").count(), html.matches("<style").count()), (1, 1));
        // The policy would block these, or they load from other machines.
        for forbidden in [" style=\"", " onclick=", " onload=", " src=\"http", "//cdn", "@import", "innerHTML", "eval("]
        {
            assert!(!html.contains(forbidden), "the page has {forbidden:?}");
        }
    }

    #[test]
    fn no_part_of_the_script_replaces_a_function_of_another() {
        let heads = SCRIPT.lines().filter_map(|line| line.trim_start_matches("async ").strip_prefix("function "));
        let mut names: Vec<&str> = heads.filter_map(|head| head.split('(').next()).collect();
        names.sort_unstable();
        assert_eq!(names.windows(2).find(|pair| pair[0] == pair[1]), None);
    }

    #[test]
    fn the_policy_lets_the_page_run_and_nothing_else() {
        let origins = Origins::new(["http://127.0.0.1:1", "http://127.0.0.1:2"].into_iter());
        let response = page(&origins).expect("it is made of text");
        let policy = response.headers()[CONTENT_SECURITY_POLICY].to_str().expect("it is ASCII");
        assert!(policy.starts_with("default-src 'none'; script-src 'sha256-"), "{policy}");
        assert!(policy.ends_with("connect-src 'self' http://127.0.0.1:1 http://127.0.0.1:2"), "{policy}");
        assert!(!policy.contains("unsafe"), "{policy}");
    }
}
