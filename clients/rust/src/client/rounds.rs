//! Chooses the next gateway, and decides when to give up.
//!
//! A call goes through the gateways in rounds, beginning with the one that answered last. Within a round there are no
//! pauses. Between rounds the pause doubles each time and varies, so that the clients of a cluster that comes back
//! don't all return at the same moment. The call ends at its deadline. If no gateway accepts a connection, it ends
//! after [`CONNECT_PATIENCE`].

use std::sync::atomic::Ordering;
use std::time::Duration;

use jumpgate_types::base::Rng;
use tokio::time::Instant;

use super::{ClientError, GatewayUrl, Inner, Safety};

/// The first pause between rounds. A failover takes a few of them.
const PAUSE_FIRST: Duration = Duration::from_millis(20);
/// The longest pause between rounds.
const PAUSE_LONGEST: Duration = Duration::from_secs(1);
/// How long a call goes on while every gateway refuses connections. That is enough for a process that restarts, and
/// short enough for a person with a wrong URL.
const CONNECT_PATIENCE: Duration = Duration::from_secs(1);

/// The shortest time for an attempt. A gateway that can't serve the attempt says so at its deadline, and that answer
/// has to arrive in time. Otherwise the outcome of a refused write would be unknown.
const ATTEMPT_MIN: Duration = Duration::from_millis(150);

/// The slowest upload for which an attempt has enough time, in bytes a second.
const BYTES_PER_SECOND: u64 = 1 << 20;

/// How long a write may be repeated after its first attempt. A busy partition remembers idempotency keys for 30 s;
/// after that it could do the write a second time.
pub(super) const REPEATS_WITHIN: Duration = Duration::from_secs(25);

/// Why an attempt did not answer the call.
#[derive(Debug)]
pub(super) enum Failure {
    /// This attempt certainly did not happen, and another may follow.
    Definite(ClientError),
    /// This attempt may have happened. Another may follow, because repeating the call is harmless.
    Unknown(ClientError),
    /// Another attempt would not help, or is not allowed.
    Final(ClientError),
}

/// The attempts of one call.
pub(super) struct Rounds<'a> {
    inner: &'a Inner,
    deadline: Instant,
    /// When the present attempt started.
    attempt_begun: Instant,
    patience_ends: Instant,
    /// Until then the next gateway has nearly as much time as the first one had.
    early_until: Instant,
    /// The index of the first gateway in this round.
    begin: usize,
    /// The number of gateways that were tried in this round.
    tried: usize,
    pause: Duration,
    rng: Rng,
    /// Whether any attempt got a connection.
    reached_any: bool,
    /// The most informative error among the attempts that certainly did not happen.
    definite: Option<ClientError>,
    /// The error of the first attempt that may have happened. It takes precedence over all later errors.
    unknown: Option<ClientError>,
    /// The end of retries for a write that may have happened.
    repeats_end: Option<Instant>,
}

/// How informative a failure is: a gateway's answer, then silence, then a refused connection.
const fn telling(error: &ClientError) -> u8 {
    match error {
        ClientError::Unreachable { .. } => 0,
        ClientError::NoAnswer { .. } => 1,
        _ => 2,
    }
}

impl<'a> Rounds<'a> {
    /// A call with this time limit.
    pub(super) fn new(inner: &'a Inner, timeout: Duration) -> Self {
        let now = Instant::now();
        Self {
            inner,
            deadline: now + timeout,
            attempt_begun: now,
            patience_ends: now + CONNECT_PATIENCE,
            early_until: now + timeout / 4,
            begin: inner.preferred.load(Ordering::Relaxed),
            tried: 0,
            pause: PAUSE_FIRST,
            rng: Rng::new(rand::random()),
            reached_any: false,
            definite: None,
            unknown: None,
            repeats_end: None,
        }
    }

    /// Whether every gateway was tried in this round.
    pub(super) fn is_round_over(&self) -> bool {
        self.tried == self.inner.gateways.len()
    }

    /// When to give up the attempt that starts now. An attempt that can be repeated elsewhere gets half of the
    /// remaining time, so that a gateway that hangs doesn't use it all up. A write that must not be repeated gets all
    /// of the time, because a shorter wait would only make its outcome unknown earlier. A large upload that needs more
    /// than half also gets all of it.
    pub(super) fn attempt_ends(&mut self, safety: Safety, upload_bytes: usize) -> Instant {
        let now = Instant::now();
        self.attempt_begun = now;
        if safety == Safety::Write || self.inner.gateways.len() == 1 {
            return self.ends();
        }
        // A write must leave time in which it may still be repeated.
        let most = if safety == Safety::IdempotentWrite { REPEATS_WITHIN } else { Duration::MAX };
        let half = self.ends().saturating_duration_since(now).min(most) / 2;
        let needed = ATTEMPT_MIN + Duration::from_millis(upload_bytes as u64 * 1000 / BYTES_PER_SECOND);
        if half < needed { self.ends() } else { now + half }
    }

    /// When an answer that has begun must be complete.
    pub(super) const fn answer_ends(&self) -> Instant {
        self.deadline
    }

    /// When the last attempt must end.
    fn ends(&self) -> Instant {
        self.repeats_end.map_or(self.deadline, |repeats_end| repeats_end.min(self.deadline))
    }

    /// The gateway for the next attempt. Pauses if a round is over.
    pub(super) async fn next(&mut self) -> Result<&'a GatewayUrl, ClientError> {
        let count = self.inner.gateways.len();
        if self.tried == count {
            let pause = self.pause / 2 + self.rng.duration(self.pause);
            let begins = Instant::now() + pause;
            if begins + ATTEMPT_MIN >= self.ends() || !self.reached_any && begins >= self.patience_ends {
                return Err(self.give_up());
            }
            tokio::time::sleep(pause).await;
            self.pause = (self.pause * 2).min(PAUSE_LONGEST);
            self.begin = self.inner.preferred.load(Ordering::Relaxed);
            self.tried = 0;
        } else if self.tried > 0 && !self.is_refused_early() && Instant::now() + ATTEMPT_MIN >= self.ends() {
            return Err(self.give_up());
        }
        let index = (self.begin + self.tried) % count;
        self.tried += 1;
        Ok(&self.inner.gateways[index])
    }

    fn is_refused_early(&self) -> bool {
        !self.reached_any && Instant::now() < self.early_until
    }

    /// An attempt failed. An error means that the whole call has failed.
    pub(super) fn failed(&mut self, failure: Failure) -> Result<(), ClientError> {
        match failure {
            Failure::Definite(error) => {
                self.reached_any |= !error.is_unreachable();
                if self.definite.as_ref().is_none_or(|known| telling(&error) >= telling(known)) {
                    self.definite = Some(error);
                }
                Ok(())
            }
            Failure::Unknown(error) => {
                self.reached_any = true;
                self.unknown.get_or_insert(error);
                self.repeats_end.get_or_insert(self.attempt_begun + REPEATS_WITHIN);
                Ok(())
            }
            // If an earlier attempt may have happened, report that: this error would claim that it did not.
            Failure::Final(error) => Err(self.unknown.take().unwrap_or(error)),
        }
    }

    /// Records a final answer. Fails if it is a refusal and an earlier attempt may still happen. (If that attempt had
    /// happened already, the answer would say so.)
    pub(super) fn record_answer(&mut self, is_refused: bool) -> Result<(), ClientError> {
        if is_refused && let Some(error) = self.unknown.take() { Err(error) } else { Ok(()) }
    }

    /// Whether an attempt may have happened.
    pub(super) const fn has_unknown(&self) -> bool {
        self.unknown.is_some()
    }

    fn give_up(&mut self) -> ClientError {
        let error = self.unknown.take().or_else(|| self.definite.take());
        match error {
            Some(ClientError::Unreachable { reason, .. }) => {
                let urls: Vec<String> = self.inner.gateways.iter().map(ToString::to_string).collect();
                ClientError::Unreachable { urls: urls.join(", "), reason }
            }
            Some(error) => error,
            None => ClientError::Unreachable {
                urls: self.inner.gateways[0].to_string(),
                reason: "the deadline passed first".to_owned(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use jumpgate_types::api::json::ProblemJson;

    use super::*;
    use crate::client::Client;

    #[tokio::test(start_paused = true)]
    async fn a_write_is_not_made_again_when_its_key_may_be_forgotten() {
        let urls = ["http://127.0.0.1:7401", "http://127.0.0.1:7402"].map(str::to_owned).to_vec();
        let client = Client::new(urls).expect("URLs");
        let begun = Instant::now();
        let mut rounds = Rounds::new(&client.inner, Duration::from_secs(600));
        rounds.next().await.expect("the first");
        assert!(rounds.attempt_ends(Safety::Read, 0) > begun + Duration::from_secs(290));
        let first_ends = rounds.attempt_ends(Safety::IdempotentWrite, 0);
        assert_eq!(
            rounds.attempt_ends(Safety::IdempotentWrite, 16 << 20),
            rounds.ends(),
            "a large value needs more than half"
        );
        assert!(first_ends < begun + REPEATS_WITHIN, "there is time for another");
        let unknown = || Failure::Unknown(ClientError::OutcomeUnknown { url: String::new(), reason: String::new() });
        rounds.failed(unknown()).expect("another may be made");
        rounds.next().await.expect("the second");
        assert!(rounds.attempt_ends(Safety::IdempotentWrite, 0) < rounds.attempt_begun + REPEATS_WITHIN);
        tokio::time::advance(REPEATS_WITHIN).await;
        assert!(matches!(rounds.next().await, Err(ClientError::OutcomeUnknown { .. })));
    }

    /// The times from the start of a call at which it tries its only gateway, if each attempt fails with `error`.
    async fn attempt_times(timeout: Duration, error: ClientError) -> Vec<Duration> {
        let client = Client::new(vec!["http://127.0.0.1:7401".to_owned()]).expect("a URL");
        let begun = Instant::now();
        let mut rounds = Rounds::new(&client.inner, timeout);
        let mut times = Vec::new();
        while rounds.next().await.is_ok() {
            times.push(begun.elapsed());
            rounds.failed(Failure::Definite(error.clone())).expect("another could be made");
        }
        times
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_double_up_to_their_limit_until_the_deadline() {
        let timeout = Duration::from_secs(60);
        let times = attempt_times(timeout, ClientError::NoAnswer { url: String::new(), reason: String::new() }).await;
        let mut mean = PAUSE_FIRST;
        for pair in times.windows(2) {
            let pause = pair[1] - pair[0];
            assert!(mean / 2 <= pause && pause <= mean * 3 / 2, "{pause:?} instead of about {mean:?}");
            mean = (mean * 2).min(PAUSE_LONGEST);
        }
        let last = times[times.len() - 1];
        assert!(timeout - 2 * PAUSE_LONGEST < last && last + ATTEMPT_MIN <= timeout, "the last attempt: {last:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_ends_early_if_no_gateway_accepts_a_connection() {
        let refused = ClientError::Unreachable { urls: String::new(), reason: String::new() };
        let times = attempt_times(Duration::from_secs(60), refused).await;
        assert!(times.len() >= 5 && times[times.len() - 1] <= CONNECT_PATIENCE, "{times:?}");
    }

    /// An answer would come too late, so the outcome of a refused write would be unknown.
    #[tokio::test(start_paused = true)]
    async fn no_attempt_begins_that_has_no_time_for_an_answer() {
        let urls = ["http://127.0.0.1:7401", "http://127.0.0.1:7402"].map(str::to_owned).to_vec();
        let client = Client::new(urls).expect("URLs");
        let mut rounds = Rounds::new(&client.inner, ATTEMPT_MIN);
        rounds.next().await.expect("the first is made in any case");
        assert_eq!(rounds.attempt_ends(Safety::IdempotentWrite, 0), rounds.deadline, "it gets all that there is");
        let refused = ClientError::NoAnswer { url: String::new(), reason: String::new() };
        rounds.failed(Failure::Definite(refused)).expect("another could be made");
        assert!(matches!(rounds.next().await, Err(ClientError::NoAnswer { .. })));
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_call_goes_on_after_a_refused_connection() {
        let urls = ["http://127.0.0.1:7401", "http://127.0.0.1:7402"].map(str::to_owned).to_vec();
        let client = Client::new(urls).expect("URLs");
        let mut rounds = Rounds::new(&client.inner, ATTEMPT_MIN);
        let first = rounds.next().await.expect("the first is made in any case").to_string();
        let unreachable = ClientError::Unreachable { urls: String::new(), reason: String::new() };
        rounds.failed(Failure::Definite(unreachable)).expect("another could be made");
        assert_ne!(rounds.next().await.expect("it has all the time").to_string(), first);
    }

    /// Its silence would hide why the earlier ones have failed, such as a wrong certificate.
    #[tokio::test(start_paused = true)]
    async fn an_unreachable_gateway_is_not_tried_again_just_before_the_deadline() {
        let client = Client::new(vec!["http://127.0.0.1:7401".to_owned()]).expect("a URL");
        let mut rounds = Rounds::new(&client.inner, ATTEMPT_MIN);
        rounds.next().await.expect("the first is made in any case");
        let unreachable = ClientError::Unreachable { urls: String::new(), reason: String::new() };
        rounds.failed(Failure::Definite(unreachable)).expect("another could be made");
        assert!(matches!(rounds.next().await, Err(ClientError::Unreachable { .. })));
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_by_a_gateway_outranks_silence_and_refused_connections() {
        let client = Client::new(vec!["http://127.0.0.1:7401".to_owned()]).expect("a URL");
        let mut rounds = Rounds::new(&client.inner, Duration::from_secs(1));
        let text = String::new;
        let problem = ProblemJson { kind: text(), title: text(), status: 503, detail: text(), outcome: None };
        let failures = [
            ClientError::Unreachable { urls: text(), reason: text() },
            ClientError::NoAnswer { url: text(), reason: text() },
            ClientError::Refused { url: text(), problem: Box::new(problem) },
            ClientError::NoAnswer { url: text(), reason: text() },
            ClientError::Unreachable { urls: text(), reason: text() },
        ];
        for failure in failures {
            assert_eq!(rounds.failed(Failure::Definite(failure)), Ok(()));
        }
        let last_error = rounds.give_up();
        assert!(matches!(last_error, ClientError::Refused { .. }), "{last_error}");
    }
}
