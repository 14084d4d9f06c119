//! How long a client's commands wait for the cluster: `[redis] patience`.
//!
//! They wait only while the client is there. One that has closed its connection may have sent its command again.

use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::Arc;
use std::time::Duration;

use jumpgate_requests::lane::{Patience, TIMEOUT};
use jumpgate_requests::retry::PAUSE;
use jumpgate_types::api::Key;
use jumpgate_types::base::{Instant, Level};

use crate::redis::inspection::Listed;
use crate::shared::Shared;
use crate::shared::clock::now;
use crate::shared::tls::Socket;
use crate::tcp_state::{TcpState, stream_of};

/// The patience of one client.
#[derive(Default)]
pub(crate) struct ClientPatience {
    /// Its setting, and when that has run out for the current commands.
    set: Option<(Duration, Instant)>,
    /// When it runs out for blocking commands that have timed out, one after the other, at a node without a quorum.
    idle_until: Option<Instant>,
    /// Its socket, which lives as long as this, and its entry in the list of clients.
    client: Option<(RawFd, Arc<Listed>)>,
}

impl ClientPatience {
    pub(crate) fn watch(&mut self, socket: &Socket, listed: &Arc<Listed>) {
        self.client = Some((stream_of(socket).as_raw_fd(), Arc::clone(listed)));
    }

    /// The next commands begin, with this setting.
    pub(crate) fn begin(&mut self, time: Option<Duration>) {
        self.set = time.map(|time| (time, now() + time));
    }

    /// The time that a blocking command has waited for its turn doesn't count.
    pub(crate) fn begin_again(&mut self) {
        self.begin(self.set.map(|(time, _)| time));
    }

    /// The current command waits for `most` at most.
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

    /// For the next request to the partition of `key`. The socket is asked only if that `is_repeat`.
    pub(super) fn for_lane(&self, shared: &Shared, key: &Key, is_repeat: bool) -> Option<Patience> {
        let (_, until) = self.set.filter(|(time, _)| *time > TIMEOUT && shared.core.level() >= Level::FOURTH)?;
        let place = shared.core.place(key)?;
        (!is_repeat || self.is_awaited(shared)).then_some(Patience { until, place })
    }

    /// The same for a write that may be long. Without a setting it has the usual time, but its outcome can still be found out
    /// after that, as for a patient client.
    pub(super) fn for_long_write(&self, shared: &Shared, key: &Key, is_repeat: bool) -> Option<Patience> {
        let place = shared.core.place(key).filter(|_| shared.core.level() >= Level::FOURTH)?;
        (!is_repeat || self.is_awaited(shared)).then_some(Patience { until: Instant::ZERO, place })
    }

    /// Whether a write may go on although this node was paused: even if it has waited since the pause began, its client is still patient.
    pub(super) fn outlasts_pause(&self, shared: &Shared) -> bool {
        let is_within = |(time, until): (Duration, Instant)| now() < until && shared.core.since_pause_began() < time;
        self.set.is_some_and(is_within) && shared.core.level() >= Level::FOURTH && self.is_awaited(shared)
    }

    /// Notes the end of a blocking command that has `waited` so long, and whether it `is_in_vain`: it timed out without a quorum.
    /// Returns whether the patience has run out. Otherwise a worker whose timeout is shorter would never look for another node.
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
    pub(super) fn is_awaited(&self, shared: &Shared) -> bool {
        let is_there = |(socket, listed): &(RawFd, Arc<Listed>)| {
            !listed.is_killed() && TcpState::of_descriptor(*socket, || false).is_open
        };
        self.client.as_ref().is_some_and(is_there) && !shared.shutdown.is_cancelled()
    }
}
