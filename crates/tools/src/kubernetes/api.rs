//! The few requests to Kubernetes that the chart's jobs need, with the service account of this pod.

use std::error::Error;
use std::fs;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, RETRY_AFTER};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use jumpgate_types::base::pem;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_rustls::TlsConnector;

use super::steps::Pod;
use super::trust;
use crate::Failure;

/// Where Kubernetes mounts a pod's credentials.
const ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// A request that takes longer has failed. The API server gives a change 34 s, with its admission webhooks, and drops the
/// change of a client that has hung up.
const ANSWERS_WITHIN: Duration = Duration::from_secs(40);
/// No webhook delays the connection, so a server that is gone is noticed sooner.
const CONNECTS_WITHIN: Duration = Duration::from_secs(5);
/// How often a request is sent to a server that answers `429`. Kubernetes' own clients repeat it ten times.
const ATTEMPTS_MAX: usize = 11;
/// The pause after a `429` that names none, and the longest one.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How much of an answer in plain text a message repeats.
const TEXT_CHARACTERS_MAX: usize = 200;
/// Many times the list of 64 pods.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// The API server of the cluster in which this process runs.
pub(super) struct Api {
    host: String,
    port: u16,
    namespace: String,
    tls: TlsConnector,
    /// No request is sent before this time, because the server has asked for a pause. It outlasts a dropped request.
    paused_until: Mutex<Instant>,
}

/// An answer of the API server.
struct Answer {
    status: StatusCode,
    retry_after: Option<Duration>,
    /// JSON, but for the refusals of the server's filters, such as `429`, and those of proxies.
    body: Bytes,
}

/// What Kubernetes knows of a StatefulSet. One that doesn't exist has no replicas, but may have left pods.
pub(super) struct StatefulSet {
    pub(super) replicas: usize,
    /// Whether it has volume claims; `None` if it doesn't exist.
    pub(super) has_claims: Option<bool>,
    /// In the order of their ordinals.
    pub(super) pods: Vec<Pod>,
}

impl Api {
    pub(super) fn of_this_pod() -> Result<Self, Failure> {
        let find = || -> Result<Self, Box<dyn Error>> {
            let variable = |name| std::env::var(name).map_err(|_| format!("{name} isn't set"));
            let (host, port) = (variable("KUBERNETES_SERVICE_HOST")?, variable("KUBERNETES_SERVICE_PORT")?.parse()?);
            let config = trust::client_config(pem::certificates(account_file("ca.crt")?.as_bytes())?)?;
            let paused_until = Mutex::new(Instant::now());
            Ok(Self { host, port, namespace: account_file("namespace")?, tls: Arc::new(config).into(), paused_until })
        };
        find().map_err(|error| {
            Failure::Usage(format!(
                "this runs only in a pod with a service account, as the Helm chart starts it: {error}"
            ))
        })
    }

    pub(super) async fn stateful_set(&self, name: &str) -> Result<StatefulSet, Failure> {
        let set = self.ask(Method::GET, "apis/apps/v1", &format!("statefulsets/{name}"), None).await?;
        let selector = format!("pods?labelSelector=app.kubernetes.io%2Fname%3D{name}");
        let pods = self.ask(Method::GET, "api/v1", &selector, None).await?;
        Ok(StatefulSet::read(name, &set.unwrap_or_default(), &pods.unwrap_or_default()))
    }

    /// The machine with this name, which Kubernetes calls a node.
    pub(super) async fn machine(&self, name: &str) -> Result<Value, Failure> {
        let found = self.ask_at(Method::GET, &format!("/api/v1/nodes/{name}"), None).await?;
        found.ok_or_else(|| Failure::Failed(format!("Kubernetes knows no machine {name}")))
    }

    pub(super) async fn pod(&self, name: &str) -> Result<Option<Value>, Failure> {
        self.ask(Method::GET, "api/v1", &format!("pods/{name}"), None).await
    }

    /// Sets these labels of the pod, and leaves its others.
    pub(super) async fn label_pod(&self, name: &str, labels: Value) -> Result<(), Failure> {
        let patch = json!({"metadata": {"labels": labels}});
        self.ask(Method::PATCH, "api/v1", &format!("pods/{name}"), Some(patch)).await.map(drop)
    }

    /// Deletes the pod, unless another one has its name by now.
    pub(super) async fn delete_pod(&self, name: &str, uid: &str) -> Result<(), Failure> {
        let options = json!({"preconditions": {"uid": uid}});
        self.ask(Method::DELETE, "api/v1", &format!("pods/{name}"), Some(options)).await.map(drop)
    }

    /// Begins to delete the job. Returns whether it was still there, which it is until its pods have ended.
    pub(super) async fn delete_job(&self, name: &str) -> Result<bool, Failure> {
        let options = json!({"propagationPolicy": "Foreground"});
        Ok(self.ask(Method::DELETE, "apis/batch/v1", &format!("jobs/{name}"), Some(options)).await?.is_some())
    }

    /// Begins to delete the StatefulSet without its pods. Returns whether it was still there.
    pub(super) async fn orphan_pods(&self, name: &str) -> Result<bool, Failure> {
        let options = json!({"propagationPolicy": "Orphan"});
        Ok(self.ask(Method::DELETE, "apis/apps/v1", &format!("statefulsets/{name}"), Some(options)).await?.is_some())
    }

    pub(super) async fn secret(&self, name: &str) -> Result<Option<Value>, Failure> {
        self.ask(Method::GET, "api/v1", &format!("secrets/{name}"), None).await
    }

    pub(super) async fn create_secret(&self, secret: Value) -> Result<(), Failure> {
        self.ask(Method::POST, "api/v1", "secrets", Some(secret)).await.map(drop)
    }

    /// Changes the fields that `patch` has, and leaves the others.
    pub(super) async fn patch_secret(&self, name: &str, patch: Value) -> Result<(), Failure> {
        self.ask(Method::PATCH, "api/v1", &format!("secrets/{name}"), Some(patch)).await.map(drop)
    }

    /// The answer about `resource` of this namespace; `None` if there is no such thing.
    async fn ask(
        &self,
        method: Method,
        group: &str,
        resource: &str,
        body: Option<Value>,
    ) -> Result<Option<Value>, Failure> {
        self.ask_at(method, &format!("/{group}/namespaces/{}/{resource}", self.namespace), body).await
    }

    async fn ask_at(&self, method: Method, path: &str, body: Option<Value>) -> Result<Option<Value>, Failure> {
        let failed = |why: String| Failure::Failed(format!("Kubernetes didn't do {method} {path}: {why}"));
        let mut attempts = 0;
        loop {
            let paused_until = *self.paused_until.lock().unwrap_or_else(PoisonError::into_inner);
            sleep_until(paused_until).await;
            let answer = timeout(ANSWERS_WITHIN, self.exchange(&method, path, body.as_ref()))
                .await
                .map_err(|_| failed("no answer in time".to_owned()))?
                .map_err(|error| failed(error.to_string()))?;
            attempts += 1;
            if answer.status == StatusCode::TOO_MANY_REQUESTS {
                let pause = answer.retry_after.unwrap_or_default().clamp(PAUSE_MIN, PAUSE_MAX);
                *self.paused_until.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now() + pause;
                if attempts < ATTEMPTS_MAX {
                    continue;
                }
            }
            return answer.result().map_err(failed);
        }
    }

    async fn exchange(
        &self,
        method: &Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Answer, Box<dyn Error + Send + Sync>> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(HOST, "kubernetes.default.svc")
            // Kubernetes replaces the token while the pod runs.
            .header(AUTHORIZATION, format!("Bearer {}", account_file("token")?))
            .header(
                CONTENT_TYPE,
                if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" },
            )
            .body(Full::new(body.map_or_else(Bytes::new, |body| body.to_string().into())))?;
        let name = ServerName::try_from(self.host.clone())?;
        let connecting =
            async { self.tls.connect(name, TcpStream::connect((self.host.as_str(), self.port)).await?).await };
        let stream = timeout(CONNECTS_WITHIN, connecting).await.map_err(|_| "no connection in time")??;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await?.to_bytes();
        let seconds = head.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        Ok(Answer { status: head.status, retry_after: seconds.map(Duration::from_secs), body })
    }
}

impl Answer {
    /// The object; `None` if there is no such thing. A `404` in plain text is a proxy's, and doesn't prove that.
    fn result(self) -> Result<Option<Value>, String> {
        let status = self.status;
        match serde_json::from_slice::<Value>(&self.body) {
            Ok(object) if status.is_success() => Ok(Some(object)),
            Ok(_) if status == StatusCode::NOT_FOUND => Ok(None),
            Ok(object) => Err(format!("{status}: {}", object["message"].as_str().unwrap_or_default())),
            // It may be a part of a Secret.
            Err(_) if status.is_success() => Err("the answer is not JSON".to_owned()),
            Err(_) => {
                let text: String = String::from_utf8_lossy(&self.body).chars().take(TEXT_CHARACTERS_MAX).collect();
                Err(format!("{status}: {}", text.trim()))
            }
        }
    }
}

impl StatefulSet {
    fn read(name: &str, set: &Value, pods: &Value) -> Self {
        let is_observed = set["status"]["observedGeneration"] == set["metadata"]["generation"];
        let newest = set["status"]["updateRevision"].as_str().filter(|_| is_observed);
        let pod = |pod: &Value| {
            let (metadata, status) = (&pod["metadata"], &pod["status"]);
            let own_name = metadata["name"].as_str()?;
            let has_volume =
                |claim: &Value| items(&pod["spec"]["volumes"]).any(|it| it["name"] == claim["metadata"]["name"]);
            Some(Pod {
                ordinal: own_name.strip_prefix(name)?.strip_prefix('-')?.parse().ok()?,
                name: own_name.to_owned(),
                uid: metadata["uid"].as_str()?.to_owned(),
                is_running: is_running(pod),
                is_ready: is_ready(pod),
                is_stuck: status["phase"] == "Pending"
                    && metadata["deletionTimestamp"].is_null()
                    && newest.is_some_and(|newest| metadata["labels"]["controller-revision-hash"] != newest),
                has_volumes: items(&set["spec"]["volumeClaimTemplates"]).all(has_volume),
                status: Err("it doesn't run; `kubectl describe pod` says why".to_owned()),
            })
        };
        let mut pods: Vec<Pod> = items(&pods["items"]).filter_map(pod).collect();
        pods.sort_by_key(|pod| pod.ordinal);
        let has_claims = set.get("spec").map(|spec| items(&spec["volumeClaimTemplates"]).next().is_some());
        Self { replicas: set["spec"]["replicas"].as_u64().unwrap_or_default() as usize, has_claims, pods }
    }
}

/// Whether the pod has started, and isn't being deleted.
fn is_running(pod: &Value) -> bool {
    pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null()
}

/// Whether the pod runs, and Services that select it lead to it.
pub(super) fn is_ready(pod: &Value) -> bool {
    is_running(pod) && items(&pod["status"]["conditions"]).any(|it| it["type"] == "Ready" && it["status"] == "True")
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn account_file(name: &str) -> Result<String, String> {
    let text = fs::read_to_string(format!("{ACCOUNT}/{name}"));
    text.map(|text| text.trim().to_owned()).map_err(|error| format!("cannot read {ACCOUNT}/{name}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_that_is_being_deleted_is_not_ready_and_pods_of_others_do_not_count() {
        let pod = |name: &str, deleted: Option<&str>, volume: &str| {
            json!({
                "metadata": {"name": name, "uid": "1", "deletionTimestamp": deleted},
                "spec": {"volumes": [{"name": volume}]},
                "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
            })
        };
        let pods = [pod("a-10", Some("now"), "journal"), pod("a-2", None, "config"), pod("a-b-0", None, "journal")];
        let set = json!({"spec": {"replicas": 3, "volumeClaimTemplates": [{"metadata": {"name": "journal"}}]}});
        let StatefulSet { replicas, pods, .. } = StatefulSet::read("a", &set, &json!({"items": pods}));
        let seen = Vec::from_iter(pods.iter().map(|pod| (pod.ordinal, pod.is_ready, pod.has_volumes)));
        assert_eq!((replicas, seen), (3, vec![(2, true, false), (10, false, true)]));
    }
}
