//! The core as a [`Store`] for files.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant as Moment, sleep};

use crate::api::{Error, Once, Operation, Outcome, Request, Response, Retry};
use crate::files::{Asker, Store};
use crate::gateway::GatewayOptions;
use crate::gateway::shared::{Arrival, GRACE, wait};
use crate::service::Core;

/// Pause before a retry. A failover takes a few of them.
const PAUSE: Duration = Duration::from_millis(25);

/// Submits requests to the core, and retries transient failures until the time-out. A file takes many requests and
/// shouldn't fail because one node dies.
#[derive(Clone)]
pub(in crate::gateway) struct CoreStore {
    core: Arc<dyn Core>,
    timeout: Duration,
    /// That of the operation that an asker was made for.
    arrival: Option<Arrival>,
}

impl CoreStore {
    pub(in crate::gateway) const fn new(core: Arc<dyn Core>, timeout: Duration) -> Self {
        Self { core, timeout, arrival: None }
    }

    /// An asker for one operation, whose request has just arrived.
    pub(in crate::gateway) fn asker(&self, options: &GatewayOptions) -> Asker<Self> {
        Asker::new(Self { arrival: Some(Arrival::now()), ..self.clone() }, options.key_bytes_max, rand::random())
    }
}

impl Store for CoreStore {
    async fn ask(&self, operation: Operation, once: Option<Once>) -> Result<Response, Error> {
        let ends = Moment::now() + self.timeout;
        // If a later attempt never began, the first one's outcome is still unknown.
        let mut unknown = None;
        // A refused upload still deletes its chunks.
        let is_clean_up = matches!(&operation, Operation::Delete { key, .. } if key.is_reserved());
        let arrival = self.arrival.filter(|_| operation.is_write() && !is_clean_up);
        loop {
            if let Some(Err(error)) = arrival.map(|arrival| arrival.check(&*self.core)) {
                return Err(unknown.unwrap_or(error));
            }
            let left = ends.saturating_duration_since(Moment::now()).max(Duration::from_millis(1));
            let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX);
            let request = Request { operation: operation.clone(), once, timeout_ms };
            let answer = wait(&*self.core, self.core.submit(request), ends + GRACE.min(self.timeout), left).await;
            match answer {
                Err(error) if may_go_better(&error) && Moment::now() + PAUSE < ends => {
                    unknown = unknown.or_else(|| (error.outcome() == Outcome::Unknown).then_some(error));
                    sleep(PAUSE).await;
                }
                Err(error) if error.retry() == Retry::Safe => return Err(unknown.unwrap_or(error)),
                answer => return answer,
            }
        }
    }
}

/// Whether a retry may help. Every request of files may be repeated: see [`Store::ask`].
fn may_go_better(error: &Error) -> bool {
    match error {
        // Memory becomes free only if other data is deleted. The client should know now.
        Error::MemoryFull { .. } => false,
        error => error.retry() != Retry::Never,
    }
}
