//! Paths that the checks treat specially.

/// The path of the feed over WebSockets.
pub(crate) const FEED_PATH: &str = "/v1/feed";
/// The path of the feed as server-sent events.
pub(crate) const EVENTS_PATH: &str = "/v1/feed/sse";

/// Paths that need no token.
const OPEN: [&str; 7] = ["/", "/healthz", "/readyz", "/readyz/copies", "/leaderz", "/servez", "/openapi.json"];
/// Paths that work under any host name and at the connection limit.
const MONITORING: [&str; 6] = ["/healthz", "/readyz", "/readyz/copies", "/leaderz", "/servez", "/metrics"];

/// Whether a path needs no token.
pub(crate) fn is_open(path: &str) -> bool {
    OPEN.contains(&path)
}

/// Whether a path works under any host name and at the connection limit.
pub(crate) fn is_monitoring(path: &str) -> bool {
    MONITORING.contains(&path)
}
