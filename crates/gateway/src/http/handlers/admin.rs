//! `/v1/admin/…`: operators' requests that change the cluster.
//!
//! | request | body | runs on |
//! |---|---|---|
//! | `POST /v1/admin/transfer` | `{"to":"n2"}`, or none | the leader |
//! | `POST /v1/admin/nodes/{node}/add`, `…/remove`, `…/drain` | none | the leader |
//! | `POST /v1/admin/accept-loss` | none | the leader |
//! | `POST /v1/admin/finish-upgrade` | none | the leader |
//! | `POST /v1/admin/init` | `{"without":["n3"]}` | the leader if one is known, else the asked node |
//! | `POST /v1/admin/unsafe-recover`, `…/delete-set-aside` | none | the asked node |
//!
//! An unknown parameter or field is an error, because a misspelled `dry_run` would otherwise run the operation. A body
//! has to be declared as JSON, which HTML forms can't do. So a page of another origin can't use a form to operate the
//! cluster, even if the browser sends no Origin.
//!
//! A node that isn't the leader passes the request to the leader's gateway. It redirects the client instead in
//! `redirect` mode, or if it can't verify the leader's certificate. Without a known leader the request fails at once.

use std::time::Duration;

use bytes::Buf;
use futures_util::Stream;
use jumpgate_types::api::json::read_body;
use jumpgate_types::api::{AdminAction, AdminRequest, Error};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use warp::http::header::{CONTENT_TYPE, ORIGIN};

use super::relay::{must_redirect, relay};
use crate::http::answers::{HandlerResult, ONLY_POST, json, other_method};
use crate::http::problem::Problem;
use crate::http::request::body::{Body, BodyLimit};
use crate::http::request::call::Call;
use crate::http::request::target::{Plus, percent_decode};
use crate::shared::{GRACE, STATUS_TIMEOUT, Shared};

const PARAMETERS: [&str; 2] = ["dry_run", "timeout"];

/// The largest body; the names of all nodes of the largest cluster fit.
const BODY_BYTES_MAX: usize = 64 << 10;

pub(crate) async fn handle<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    let endpoint = Endpoint::of(call.path()).ok_or_else(Problem::no_such_path)?;
    if let Some(answer) = other_method(&call.method, ONLY_POST) {
        return answer;
    }
    call.query().only(&PARAMETERS)?;
    let dry_run = call.query().switch("dry_run")?;
    let wait = call.timeout_or(shared.options.admin_timeout_default, &shared.options)?;
    refuse_forms(call)?;
    let (bytes, _charge) = body.read_within(BodyLimit::Value(BODY_BYTES_MAX), &shared.options, &shared.pool).await?;
    call.confirm(shared)?;
    if !bytes.is_empty() && !call.headers.contains_key(CONTENT_TYPE) {
        return Err(Problem::not_json());
    }
    let action = endpoint.action(&bytes)?;
    refuse_unknown_nodes(shared, &action).await?;
    let leadership = shared.core.leadership();
    // During a founding, only the first leader knows all kept files. A cluster without a key hash isn't founded yet.
    let is_founding = leadership.leader_url.is_some() && shared.core.key_hash().is_none();
    let abandons_kept_files = is_founding && matches!(action, AdminAction::InitForce { .. });
    if (is_for_the_leader(&action) || abandons_kept_files) && !leadership.is_leader {
        if must_redirect(shared) {
            call.send_to_leader(shared)?;
        }
        call.redirect(shared)?;
        return relay(shared, call, bytes.0, wait, dry_run).await;
    }
    submit(shared, AdminRequest { action, dry_run }, wait).await
}

/// Submits the request to the core and waits for the report.
async fn submit(shared: &Shared, request: AdminRequest, wait: Duration) -> HandlerResult {
    let dry_run = request.dry_run;
    match timeout(wait + GRACE.min(wait), shared.core.admin(request)).await {
        Ok(Ok(report)) => json(&report),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => {
            let waited = humantime::format_duration(wait);
            Err(Problem::from(if dry_run {
                Error::DeadlineBefore(format!("this node had no plan within {waited}"))
            } else {
                Error::OutcomeUnknown(format!("it was not done within {waited} and may still go on"))
            }))
        }
    }
}

/// An operation, from its path.
#[derive(Debug, PartialEq, Eq)]
enum Endpoint {
    Transfer,
    Init,
    UnsafeRecover,
    AcceptLoss,
    FinishUpgrade,
    DeleteSetAside,
    Node { raw: String, node_action: NodeAction },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeAction {
    Add,
    Remove,
    Drain,
}

impl Endpoint {
    fn of(path: &str) -> Option<Self> {
        let mut segments = path.strip_prefix("/v1/admin/")?.split('/');
        let found = match segments.next()? {
            "transfer" => Self::Transfer,
            "init" => Self::Init,
            "unsafe-recover" => Self::UnsafeRecover,
            "accept-loss" => Self::AcceptLoss,
            "finish-upgrade" => Self::FinishUpgrade,
            "delete-set-aside" => Self::DeleteSetAside,
            "nodes" => {
                let raw = segments.next().filter(|raw| !raw.is_empty())?.to_owned();
                let node_action = match segments.next()? {
                    "add" => NodeAction::Add,
                    "remove" => NodeAction::Remove,
                    "drain" => NodeAction::Drain,
                    _ => return None,
                };
                Self::Node { raw, node_action }
            }
            _ => return None,
        };
        segments.next().is_none().then_some(found)
    }

    fn action(self, body: &[u8]) -> Result<AdminAction, Problem> {
        Ok(match self {
            Self::Transfer => AdminAction::Transfer { to: parse::<TransferBody>(body)?.to },
            Self::Init => {
                let without = parse::<InitBody>(body)?.without;
                if without.is_empty() {
                    let detail = "name the nodes that will never start, as in {\"without\":[\"n3\"]}; if all of them \
                                  start, the cluster founds itself";
                    return Err(Problem::bad_request(detail));
                }
                AdminAction::InitForce { without }
            }
            Self::UnsafeRecover => {
                parse::<NoBody>(body)?;
                AdminAction::UnsafeRecover
            }
            Self::AcceptLoss => {
                parse::<NoBody>(body)?;
                AdminAction::AcceptLoss
            }
            Self::FinishUpgrade => {
                parse::<NoBody>(body)?;
                AdminAction::FinishUpgrade
            }
            Self::DeleteSetAside => {
                parse::<NoBody>(body)?;
                AdminAction::DeleteSetAside
            }
            Self::Node { raw, node_action } => {
                parse::<NoBody>(body)?;
                let node = node_name(&raw)?;
                match node_action {
                    NodeAction::Add => AdminAction::AddNode { node },
                    NodeAction::Remove => AdminAction::RemoveNode { node },
                    NodeAction::Drain => AdminAction::Drain { node },
                }
            }
        })
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TransferBody {
    to: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct InitBody {
    without: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct NoBody {}

/// Parses a body. An empty one gives the defaults.
fn parse<T: DeserializeOwned + Default>(body: &[u8]) -> Result<T, Problem> {
    if body.is_empty() {
        return Ok(T::default());
    }
    read_body(body).map_err(Problem::bad_request)
}

fn node_name(raw: &str) -> Result<String, Problem> {
    let decoded = percent_decode(raw, Plus::Itself).map_err(|at| {
        Problem::bad_request(format!("the % at {at} of the node is not followed by two hexadecimal digits"))
    })?;
    String::from_utf8(decoded.into_owned()).map_err(|_| Problem::bad_request("the node's name is not UTF-8"))
}

/// Refuses any content type but JSON. An HTML form always sends another one, even without fields.
pub(super) fn refuse_forms(call: &Call) -> Result<(), Problem> {
    let mut lines = call.headers.get_all(CONTENT_TYPE).iter();
    let is_json = |value: &warp::http::HeaderValue| {
        let essence = value.to_str().ok().and_then(|text| text.split(';').next()).map(str::trim);
        essence.is_some_and(|essence| essence.eq_ignore_ascii_case("application/json"))
    };
    if lines.all(is_json) { Ok(()) } else { Err(Problem::not_json()) }
}

/// Like [`refuse_forms`], but only for web pages, which send `Origin`. Other clients may send any content type.
pub(super) fn refuse_forms_of_pages(call: &Call) -> Result<(), Problem> {
    if call.headers.contains_key(ORIGIN) { refuse_forms(call) } else { Ok(()) }
}

/// Refuses unknown node names, with the list of known ones.
async fn refuse_unknown_nodes(shared: &Shared, action: &AdminAction) -> Result<(), Problem> {
    let named: Vec<&str> = match action {
        AdminAction::Transfer { to } => to.iter().map(String::as_str).collect(),
        AdminAction::AddNode { node } | AdminAction::RemoveNode { node } | AdminAction::Drain { node } => vec![node],
        AdminAction::InitForce { without } => without.iter().map(String::as_str).collect(),
        AdminAction::UnsafeRecover
        | AdminAction::AcceptLoss
        | AdminAction::FinishUpgrade
        | AdminAction::DeleteSetAside => Vec::new(),
    };
    if named.is_empty() {
        return Ok(());
    }
    let Ok(status) = timeout(STATUS_TIMEOUT, shared.core.status()).await else {
        return Err(Problem::not_ready("the list of nodes was not available in time"));
    };
    let configured: Vec<&str> = status.nodes.iter().map(|node| node.name.as_str()).collect();
    match named.into_iter().find(|name| !configured.contains(name)) {
        Some(unknown) => Err(Problem::bad_request(format!(
            "no node is called {unknown:?}; configured are {}",
            configured.join(", ")
        ))),
        None => Ok(()),
    }
}

/// Whether the leader has to run `action`. The other actions are for times without a leader, and affect the node that
/// is asked.
const fn is_for_the_leader(action: &AdminAction) -> bool {
    match action {
        AdminAction::Transfer { .. }
        | AdminAction::AddNode { .. }
        | AdminAction::RemoveNode { .. }
        | AdminAction::Drain { .. }
        | AdminAction::AcceptLoss
        | AdminAction::FinishUpgrade => true,
        AdminAction::InitForce { .. } | AdminAction::UnsafeRecover | AdminAction::DeleteSetAside => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_taken_as_they_are_or_not_at_all() {
        let drain = Endpoint::Node { raw: "n%31".to_owned(), node_action: NodeAction::Drain };
        assert_eq!(Endpoint::of("/v1/admin/nodes/n%31/drain"), Some(drain));
        assert_eq!(Endpoint::of("/v1/admin/unsafe-recover"), Some(Endpoint::UnsafeRecover));
        for unknown in [
            "/v1/admin",
            "/v1/admin/",
            "/v1/admin/nodes",
            "/v1/admin/nodes/n1",
            "/v1/admin/nodes//add",
            "/v1/admin/nodes/n1/add/",
            "/v1/admin/nodes/n1/kill",
            "/v1/admin/transfer/n1",
            "/v1/admin/Transfer",
        ] {
            assert_eq!(Endpoint::of(unknown), None, "{unknown}");
        }
    }

    #[test]
    fn a_field_that_means_nothing_is_refused() {
        let action = |path, body: &str| Endpoint::of(path).and_then(|path| path.action(body.as_bytes()).ok());
        let transfer = |to: Option<&str>| Some(AdminAction::Transfer { to: to.map(str::to_owned) });
        assert_eq!(action("/v1/admin/transfer", ""), transfer(None));
        assert_eq!(action("/v1/admin/transfer", "{}"), transfer(None));
        assert_eq!(action("/v1/admin/transfer", "{\"to\":null}"), transfer(None));
        assert_eq!(action("/v1/admin/transfer", "{\"to\":\"n2\"}"), transfer(Some("n2")));
        let add = AdminAction::AddNode { node: "n1".to_owned() };
        assert_eq!(action("/v1/admin/nodes/n%31/add", "{}"), Some(add));
        for (path, body) in [
            ("/v1/admin/transfer", "{\"too\":\"n2\"}"),
            ("/v1/admin/transfer", "{\"to\":\"n2\",\"dry_run\":true}"),
            ("/v1/admin/transfer", "\"n2\""),
            ("/v1/admin/transfer", "{"),
            ("/v1/admin/nodes/n1/add", "{\"dry_run\":true}"),
            ("/v1/admin/nodes/n%zz/add", ""),
            ("/v1/admin/nodes/%ff/add", ""),
            ("/v1/admin/unsafe-recover", "{\"force\":true}"),
            ("/v1/admin/init", ""),
            ("/v1/admin/init", "{\"without\":[]}"),
            ("/v1/admin/init", "{\"without\":\"n3\"}"),
        ] {
            assert_eq!(action(path, body), None, "{path} {body}");
        }
    }
}
