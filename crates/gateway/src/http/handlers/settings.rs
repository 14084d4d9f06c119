//! `/v1/cluster/settings` and `/v1/admin/reload`: how all nodes' settings differ from their files, and the order to
//! read those again. Any node asks all others, so neither needs a leader.

use std::time::Duration;

use jumpgate_types::api::NodeQuestion;

use super::admin::refuse_forms;
use crate::http::answers::{HandlerResult, ONLY_POST, ONLY_READ, json, other_method};
use crate::http::request::call::Call;
use crate::shared::Shared;
use crate::shared::node_questions::CHANGES_WITHIN;

pub(crate) const PATH: &str = "/v1/cluster/settings";
pub(crate) const RELOAD: &str = "/v1/admin/reload";

/// `jumpgate status` asks, also while a node has just died.
const REPORTS_WITHIN: Duration = Duration::from_millis(400);

pub(crate) async fn report(shared: &Shared, call: &Call) -> HandlerResult {
    if let Some(answer) = other_method(&call.method, ONLY_READ) {
        return answer;
    }
    // The answer tells the limits of all databases.
    call.may_use_space(shared)?;
    let (mut settings, sync_warnings) = tokio::join!(
        shared.ask_for_settings(NodeQuestion::Settings, REPORTS_WITHIN),
        shared.compare_sync(REPORTS_WITHIN)
    );
    for (name, warning) in sync_warnings {
        if let Some(node) = settings.nodes.iter_mut().find(|node| node.node == name) {
            node.warnings.push(warning);
        }
    }
    json(&settings)
}

pub(crate) async fn reload(shared: &Shared, call: &Call) -> HandlerResult {
    if let Some(answer) = other_method(&call.method, ONLY_POST) {
        return answer;
    }
    call.may_use_space(shared)?;
    call.query().only(&["timeout"])?;
    refuse_forms(call)?;
    let wait = call.timeout_or(CHANGES_WITHIN, &shared.options)?;
    json(&shared.ask_for_settings(NodeQuestion::Reload, wait).await)
}
