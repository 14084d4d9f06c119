//! Reads long strings, which are stored in pieces. A plain `Get` returns only the head of such a string, so the gateway
//! fetches the pieces with a run.

use std::sync::Arc;
use std::time::Duration;

use jumpgate_commands::internal::long_string::{read_step, value_in};
use jumpgate_types::api::{Consistency, Error, Key, Operation, Response};
use jumpgate_types::base::Feature;
use jumpgate_types::redis::{Access, Attempt, Protocol, Run};
use tokio::task::spawn_blocking;

use super::Shared;
use super::submit::attempt;
use crate::pool::{Pool, Purpose};
use crate::service::Core;

/// A key that is replaced this often while it is read makes the read fail.
const ATTEMPTS_MAX: usize = 8;

impl Shared {
    /// The longest string that a Redis client or an import can store now.
    pub(crate) fn string_bytes_max(&self) -> usize {
        self.options
            .string_bytes_max
            .filter(|_| self.core.level().has(Feature::LongStrings))
            .unwrap_or(self.options.value_bytes_max)
    }

    /// Reads the value of `key`, with all bytes of a long string.
    pub(crate) async fn read(&self, key: Key, consistency: Consistency, timeout: Duration) -> Result<Response, Error> {
        let answer = self.submit(Operation::Get { key: key.clone(), consistency }, timeout).await;
        complete(&*self.core, &self.pool, &key, answer, timeout).await
    }
}

/// The length of the string, if `answer` has only its head.
pub(crate) fn head_in(answer: &Result<Response, Error>) -> Option<usize> {
    if let Ok(Response::Value(value)) = answer { value.long_string_bytes() } else { None }
}

/// Completes the `answer` to a read of `key`. If the answer has only the head of a long string, the whole string is
/// read.
pub(crate) async fn complete(
    core: &dyn Core,
    pool: &Arc<Pool>,
    key: &Key,
    answer: Result<Response, Error>,
    timeout: Duration,
) -> Result<Response, Error> {
    // Boxed to keep the future of other reads small.
    if head_in(&answer).is_some() { Box::pin(read_whole(core, pool, key, answer, timeout)).await } else { answer }
}

async fn read_whole(
    core: &dyn Core,
    pool: &Arc<Pool>,
    key: &Key,
    mut answer: Result<Response, Error>,
    timeout: Duration,
) -> Result<Response, Error> {
    let (steps, protocol) = (vec![read_step(key)], Protocol::default());
    let run = Arc::new(Run { key: key.clone(), steps, access: Access::ALL, protocol, settled: 0 });
    for _ in 0..ATTEMPTS_MAX {
        let Some(bytes) = head_in(&answer) else { return answer };
        // The charge covers the pieces and their joined copy. The caller charges for the value that it keeps.
        let _charge = pool.reserve(Purpose::Request, 2 * bytes)?;
        let Response::Run(replies) =
            attempt(core, Operation::Run(Attempt::Read, Arc::clone(&run)), None, timeout).await?
        else {
            break;
        };
        let join = move || replies.replies.first().map(|reply| value_in(reply, replies.degraded));
        match spawn_blocking(join).await.ok().flatten() {
            Some(Ok(Some(value))) => return Ok(Response::Value(value)),
            Some(Err(failure)) => return Err(Error::Busy(failure.detail.into_owned())),
            _ => {
                answer = attempt(
                    core,
                    Operation::Get { key: key.clone(), consistency: Consistency::Linearizable },
                    None,
                    timeout,
                )
                .await
            }
        }
    }
    Err(Error::Busy("the string was replaced each time it was read".to_owned()))
}
