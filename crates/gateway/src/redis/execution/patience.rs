//! How long a client's commands wait for the cluster: `[redis] patience`, or the time-out of an HTTP request.
//!
//! Commands wait only while their client is connected. A client that has closed its connection may have sent its
//! command again.

use std::os::fd::RawFd;
use std::sync::Arc;
use std::time::Duration;

use jumpgate_requests::lane::{Patience, TIMEOUT};
use jumpgate_requests::retry::PAUSE;
use jumpgate_types::api::Key;
use jumpgate_types::base::{Feature, Instant};

use crate::redis::inspection::Listed;
use crate::shared::Shared;
use crate::shared::clock::now;
use crate::tcp_state::TcpState;

/// The patience of one client.
#[derive(Default)]
pub(crate) struct ClientPatience {
    /// The client's setting, and when the patience runs out for the current commands.
    set: Option<(Duration, Instant)>,
    /// When the patience runs out for a series of blocking commands that each time out at a node without a quorum.
    idle_until: Option<Instant>,
    /// The time-out of an HTTP request, and its end. All commands of the request share it.
    of_request: Option<(Duration, Instant)>,
    /// The client's socket, which is open until the client is killed. A stream of HTTP/2 has none.
    socket: Option<RawFd>,
    /// The client's entry in the list of clients.
    listed: Option<Arc<Listed>>,
}

impl ClientPatience {
    pub(crate) fn watch(&mut self, socket: Option<RawFd>, listed: &Arc<Listed>) {
        (self.socket, self.listed) = (socket, Some(Arc::clone(listed)));
    }

    /// Replaces the client's setting by the `timeout` of its HTTP request.
    pub(crate) fn begin_request(&mut self, timeout: Duration) {
        self.of_request = Some((timeout, now() + timeout));
    }

    /// When the time-out of the client's HTTP request ends.
    pub(super) fn request_deadline(&self) -> Option<Instant> {
        self.of_request.map(|(_, deadline)| deadline)
    }

    /// The client's entry in the list of clients.
    pub(super) fn listed(&self) -> Option<&Listed> {
        self.listed.as_deref()
    }

    /// Starts the patience for the next commands. `time` is the client's setting.
    pub(crate) fn begin(&mut self, time: Option<Duration>) {
        self.set = self.of_request.or_else(|| time.map(|time| (time, now() + time)));
    }

    /// Starts the patience again, because the time that a command has spent blocked doesn't count.
    pub(crate) fn begin_again(&mut self) {
        self.begin(self.set.map(|(time, _)| time));
    }

    /// Lets the current command wait no longer than `most`.
    pub(crate) fn limit(&mut self, most: Duration) {
        self.set = self.set.map(|(time, until)| (time, until.min(now() + most.min(time))));
    }

    pub(crate) const fn is_set(&self) -> bool {
        self.set.is_some()
    }

    /// How long a command may wait.
    pub(crate) fn time(&self) -> Duration {
        self.set.map_or(TIMEOUT, |(time, _)| time)
    }

    /// The patience for the next request to the partition of `key`. Checks that the client is still connected only if
    /// the request `is_repeat`.
    pub(super) fn for_lane(&self, shared: &Shared, key: &Key, is_repeat: bool) -> Option<Patience> {
        let (_, until) = self.set.filter(|(time, _)| *time > TIMEOUT && shared.core.level().has(Feature::Patience))?;
        let place = shared.core.place(key)?;
        (!is_repeat || self.is_awaited(shared)).then_some(Patience { until, place })
    }

    /// Like [`Self::for_lane`], for a long write of a client without patience. The write has the usual time limit, but
    /// is numbered like a patient one, so that its outcome can still be found out afterwards.
    pub(super) fn for_long_write(&self, shared: &Shared, key: &Key, is_repeat: bool) -> Option<Patience> {
        let place = shared.core.place(key).filter(|_| shared.core.level().has(Feature::Patience))?;
        (!is_repeat || self.is_awaited(shared)).then_some(Patience { until: Instant::ZERO, place })
    }

    /// Whether a write may go on although this node was paused. It may if the client would still be patient even had
    /// the write arrived when the pause began.
    pub(super) fn outlasts_pause(&self, shared: &Shared) -> bool {
        let is_within = |(time, until): (Duration, Instant)| now() < until && shared.core.since_pause_began() < time;
        self.set.is_some_and(is_within) && shared.core.level().has(Feature::Patience) && self.is_awaited(shared)
    }

    /// Notes the end of a blocking command that has `waited` this long. `is_in_vain` means that it timed out while the
    /// node had no quorum. Returns whether such commands in a row have used up the patience. Without this, a worker
    /// whose timeout is shorter than the patience would never look for another node.
    pub(crate) fn on_wait_ended(&mut self, waited: Duration, is_in_vain: bool) -> bool {
        let first = self.set.map(|(time, _)| now() + time.saturating_sub(waited));
        self.idle_until = self.idle_until.or(first).filter(|_| is_in_vain);
        self.idle_until.is_some_and(|until| until <= now())
    }

    /// Waits while `is_waiting` holds, and the patience lasts.
    pub(super) async fn wait_while(&self, shared: &Shared, is_waiting: impl Fn() -> bool) {
        while self.set.is_some_and(|(_, until)| is_waiting() && now() < until) && self.is_awaited(shared) {
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Whether the client still waits for an answer, and this node will stay to give it.
    pub(crate) fn is_awaited(&self, shared: &Shared) -> bool {
        self.listed().is_some_and(|listed| !listed.is_killed())
            && self.socket.is_none_or(|socket| TcpState::of_descriptor(socket, || false).is_open)
            && !shared.shutdown.is_cancelled()
    }
}
