//! Counts a connection's commands, for `/metrics` and `INFO`.

use std::time::Duration;

use jumpgate_commands::table::{self, Spec};
use jumpgate_types::redis::{ErrorCode, Reply};

use super::Client;
use crate::telemetry::redis::CommandResult;
use crate::telemetry::traffic::{Route, Verb};

/// Answers that count alike in the metrics.
#[derive(Clone, Copy)]
pub(super) struct Tally {
    pub(super) spec: Option<&'static Spec>,
    pub(super) verb: Verb,
    pub(super) status: u16,
    pub(super) count: u64,
}

impl Tally {
    pub(super) const fn one(spec: Option<&'static Spec>, verb: Verb, reply: &Reply) -> Self {
        Self { spec, verb, status: http_status(reply), count: 1 }
    }
}

impl Client {
    /// Adds answers to the metrics.
    #[inline]
    pub(super) fn count(&self, alike: Option<Tally>, took: Duration) {
        alike.into_iter().for_each(|tally| self.add_tally(tally, took));
    }

    fn add_tally(&self, Tally { spec, verb, status, count }: Tally, took: Duration) {
        let route = if verb == Verb::Other { Route::RedisOther } else { Route::Redis };
        self.shared.options.traffic.on_answers(route, verb, Some(status), took, count);
        self.count_command(spec, if status == 200 { CommandResult::Done } else { CommandResult::Failed }, took, count);
    }

    /// Adds a command of a transaction to the statistics of `INFO`.
    pub(super) fn count_queued(&self, spec: &'static Spec, reply: &Reply) {
        let result = if let Reply::Error(_) = reply { CommandResult::Failed } else { CommandResult::Done };
        self.count_command(Some(spec), result, Duration::ZERO, 1);
    }

    /// Adds commands to the statistics of `INFO`.
    pub(super) fn count_command(&self, spec: Option<&'static Spec>, result: CommandResult, took: Duration, count: u64) {
        if let Some((spec, row)) = spec.and_then(|spec| Some((spec, table::position(spec.name.as_bytes())?))) {
            self.shared.options.traffic.redis.on_commands(spec.name, row, took, result, count);
        }
    }
}

/// The status under which the metrics count an answer.
pub(super) const fn http_status(reply: &Reply) -> u16 {
    let Reply::Error(failure) = reply else { return 200 };
    match failure.code {
        ErrorCode::NoAuth | ErrorCode::WrongPass => 401,
        ErrorCode::NoPerm => 403,
        ErrorCode::Unavailable | ErrorCode::Unknown | ErrorCode::Loading => 503,
        ErrorCode::OutOfMemory => 507,
        _ => 400,
    }
}
