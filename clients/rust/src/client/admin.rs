//! The client's calls for operators: the full status, and the operations of `/v1/admin`.

use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Method, StatusCode};
use jumpgate_types::api::{AdminAction, AdminReport, AdminRequest, ClusterSettings, FullStatus};

use super::address::encode_segment;
use super::exchange::{Call, Safety};
use super::{Client, ClientError};

impl Client {
    /// Like [`Client::status`], with what the same node knows about kept data and databases.
    ///
    /// # Errors
    /// If no gateway answered in time, or one refused.
    pub async fn full_status(&self) -> Result<FullStatus, ClientError> {
        let (status, _) = self.read_json(&Call::read("/v1/cluster".to_owned())).await?;
        Ok(status)
    }

    /// How each node's settings differ from its file. Nodes before release 0.6.0 answer 404.
    ///
    /// # Errors
    /// If no gateway answered in time, or one refused.
    pub async fn settings(&self) -> Result<ClusterSettings, ClientError> {
        self.read_json(&Call::read("/v1/cluster/settings".to_owned())).await.map(|(settings, _)| settings)
    }

    /// Lets every running node read its file again. Nodes before release 0.6.0 answer 404.
    ///
    /// # Errors
    /// If no gateway answered in time, or one refused. A node that can't use its file says so in the result.
    pub async fn reload(&self) -> Result<ClusterSettings, ClientError> {
        // Like a read, it may be repeated.
        let call = Call { method: Method::POST, ..Call::read("/v1/admin/reload".to_owned()) };
        self.read_json(&call).await.map(|(settings, _)| settings)
    }

    /// Does an operation, or only returns its plan (`dry_run`). A plan may be asked of several gateways. The operation
    /// itself is sent again only if it certainly did not happen.
    ///
    /// # Errors
    /// If it was refused, if no gateway answered in time, or if it may have happened.
    pub async fn admin(&self, request: &AdminRequest) -> Result<AdminReport, ClientError> {
        let reply = self.call(&call_of(request), self.timeout).await?;
        if reply.status != StatusCode::OK {
            return Err(reply.refusal());
        }
        serde_json::from_slice(&reply.body)
            .map_err(|error| reply.unexpected(&format!("the JSON is not as agreed: {error}")))
    }
}

fn call_of(request: &AdminRequest) -> Call {
    let node = |name: &str, verb| format!("nodes/{}/{verb}", encode_segment(name));
    let (path, body) = match &request.action {
        AdminAction::Transfer { to } => ("transfer".to_owned(), to.as_ref().map(|to| serde_json::json!({ "to": to }))),
        AdminAction::AddNode { node: name } => (node(name, "add"), None),
        AdminAction::RemoveNode { node: name } => (node(name, "remove"), None),
        AdminAction::Drain { node: name } => (node(name, "drain"), None),
        AdminAction::InitForce { without } => ("init".to_owned(), Some(serde_json::json!({ "without": without }))),
        AdminAction::UnsafeRecover => ("unsafe-recover".to_owned(), None),
        AdminAction::AcceptLoss => ("accept-loss".to_owned(), None),
        AdminAction::FinishUpgrade => ("finish-upgrade".to_owned(), None),
        AdminAction::DeleteSetAside => ("delete-set-aside".to_owned(), None),
    };
    let query = if request.dry_run { "?dry_run=true" } else { "" };
    let json = body.as_ref().map(|_| (CONTENT_TYPE, HeaderValue::from_static("application/json")));
    Call {
        method: Method::POST,
        target: format!("/v1/admin/{path}{query}"),
        headers: json.into_iter().collect(),
        body: body.map_or_else(Bytes::new, |body| Bytes::from(body.to_string())),
        safety: if request.dry_run { Safety::Read } else { Safety::Write },
    }
}
