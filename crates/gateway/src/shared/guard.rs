//! The valid tokens, shared by all gateways of a node, and the rate limit for unknown ones.
//!
//! The rate limit doesn't apply to generated tokens, which can't be guessed. Behind a proxy, one program with an old
//! token must not lock out all others. The limit always applies to passwords, also on a connection that has shown a
//! valid token.
//!
//! One thread hashes new passwords one by one, and ends when none is waiting.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use jumpgate_types::base::Instant;
use tokio::sync::watch;
use tokio::time::Instant as Moment;

use super::password_checks::{Fingerprint, PasswordChecks, Verification};
use crate::access::{
    Access, Denied, Grant, Peer, Reach, Refusal, Refused, TOKEN_BYTES_MAX, Throttle, is_generated, may_be_password,
};
use jumpgate_types::api::KeySpace;

/// How long a client is told to wait if too many passwords are queued for hashing.
const BUSY_PAUSE: Duration = Duration::from_secs(1);
/// The index of `forbidden` in [`Refused::REASONS`].
const FORBIDDEN: usize = 3;

/// The valid tokens. All gateways of a node share one guard, so that an attacker can't use each gateway's rate limit
/// in turn.
#[derive(Debug)]
pub struct Guard {
    access: ArcSwap<Access>,
    /// Counts replacements of the tokens.
    changes: watch::Sender<u64>,
    /// The same count, for a check at each command.
    generation: AtomicU64,
    /// Locked before `throttle`. `access` changes only under this lock.
    passwords: Mutex<PasswordChecks>,
    throttle: Mutex<Throttle>,
    /// Whether `throttle` has entries. Read for each request without the lock.
    has_failures: AtomicBool,
    begun: Moment,
    refused: [AtomicU64; Refused::REASONS.len()],
}

/// The result of checking a client's token or password, which may still be pending.
pub(crate) enum Login {
    Decided(Result<Grant, Refused>),
    /// The token may be a password that this node hasn't seen yet. [`Guard::decide`] waits for the result.
    Waits(Verification),
}

impl Guard {
    /// A guard with these tokens.
    #[must_use]
    pub fn new(access: Access) -> Self {
        Self {
            access: ArcSwap::from_pointee(access),
            changes: watch::Sender::new(0),
            generation: AtomicU64::new(0),
            passwords: Mutex::default(),
            throttle: Mutex::default(),
            has_failures: AtomicBool::new(false),
            begun: Moment::now(),
            refused: Default::default(),
        }
    }

    /// The valid tokens.
    #[must_use]
    pub fn access(&self) -> Arc<Access> {
        self.access.load_full()
    }

    /// Replaces the tokens, also for requests and feeds under way.
    pub fn replace(&self, access: Access) {
        let (mut passwords, old) = (self.passwords(), self.access.load_full());
        passwords.on_new_file(|grant| access.renew(grant));
        self.access.store(Arc::new(access));
        self.generation.fetch_add(1, Ordering::Release);
        // Freeing many tokens takes a while, so the lock is released first.
        drop((passwords, old));
        self.changes.send_modify(|changes| *changes += 1);
    }

    /// The permissions of a client at `peer` that shows `token`. `is_authenticated` means that the connection has shown a
    /// valid token before. This never waits, and so takes no passwords.
    ///
    /// # Errors
    /// If the token is missing or unknown, or the address is blocked. An unknown token counts against the address.
    pub fn authenticate(&self, peer: IpAddr, token: Option<&[u8]>, is_authenticated: bool) -> Result<Grant, Refused> {
        let access = self.access.load();
        let found = access.authenticate(token).map_err(Refused::Token);
        let Some(token) = token.filter(|_| !access.is_open()) else { return self.counted(found) };
        // A token that was added to the file by hand may be short enough to be guessed, so it is rate-limited.
        let is_exempt = is_authenticated || found.is_ok() && is_generated(token);
        if !is_exempt && let Some(left) = self.blocked_for(peer) {
            return self.counted(Err(Refused::Throttled(left)));
        }
        if found.is_err() {
            self.on_failure(peer);
        }
        self.counted(found)
    }

    /// Like [`Self::authenticate`], but `token` may be a password.
    pub(crate) fn log_in(self: &Arc<Self>, peer: IpAddr, token: Option<&[u8]>, is_authenticated: bool) -> Login {
        let access = self.access.load();
        let needs_limit = |token: &&[u8]| {
            let is_exempt = (is_authenticated || is_generated(token)) && access.authenticate(Some(token)).is_ok();
            !is_exempt && token.len() <= TOKEN_BYTES_MAX
        };
        match token.filter(|_| access.has_passwords()).filter(needs_limit) {
            Some(password) => match self.check_password(peer, password) {
                Login::Decided(result) => Login::Decided(self.counted(result)),
                waits => waits,
            },
            None => Login::Decided(self.authenticate(peer, token, is_authenticated)),
        }
    }

    /// The result of a login.
    pub(crate) async fn decide(&self, login: Login) -> Result<Grant, Refused> {
        match login {
            Login::Decided(result) => result,
            Login::Waits(verification) => self.counted(verification.result().await),
        }
    }

    /// A wrong password counts against its address only once, so an outdated client that repeats it blocks no other.
    fn check_password(self: &Arc<Self>, peer: IpAddr, password: &[u8]) -> Login {
        let fingerprint = fingerprint_of(password);
        let mut passwords = self.passwords();
        if let Some(left) = self.blocked_for(peer) {
            return Login::Decided(Err(Refused::Throttled(left)));
        }
        // Guesses count while they wait. Otherwise:
        // 1. A client sends thousands at once, before the first has failed.
        // 2. One of them is a remembered password, and is accepted without a wait.
        let waiting = passwords.peers().filter(|other| peer_of(*other) == peer_of(peer)).count();
        if waiting > 0 && waiting >= self.throttle().failures_left(peer_of(peer), self.now()) {
            return Login::Decided(Err(Refused::Throttled(BUSY_PAUSE)));
        }
        let handwritten = || self.access.load().authenticate(Some(password)).ok().map(Ok);
        if let Some(result) = handwritten().or_else(|| passwords.recall(&fingerprint)) {
            return Login::Decided(result.map_err(Refused::Token));
        }
        if let Some(verification) = passwords.join(&fingerprint) {
            return Login::Waits(verification);
        }
        if !may_be_password(password) {
            passwords.note_wrong(fingerprint);
            self.on_failure(peer);
            return Login::Decided(Err(Refused::Token(Refusal::Unknown)));
        }
        let has_thread = passwords.peers().next().is_some();
        if let Some(verification) = passwords.push(fingerprint, password, peer) {
            let (guard, thread) = (Arc::clone(self), std::thread::Builder::new().name("passwords".to_owned()));
            if has_thread || thread.spawn(move || guard.hash_passwords()).is_ok() {
                return Login::Waits(verification);
            }
            passwords.give_up();
        }
        // The refusal tells the client that its guess is no remembered password, so the guess counts as a failure.
        self.on_failure(peer);
        Login::Decided(Err(Refused::Throttled(BUSY_PAUSE)))
    }

    /// Hashes the waiting passwords until none is left.
    fn hash_passwords(&self) {
        let mut next = self.passwords().first();
        while let Some((password, peer)) = next {
            let access = self.access();
            let grant = access.verify_password(&password);
            let mut passwords = self.passwords();
            // If the file has changed meanwhile, the same password is hashed again.
            if Arc::ptr_eq(&access, &self.access()) {
                if grant.is_none() {
                    self.on_failure(peer);
                }
                passwords.finish_first(grant);
            }
            next = passwords.first();
        }
    }

    fn blocked_for(&self, peer: IpAddr) -> Option<Duration> {
        self.has_failures.load(Ordering::Acquire).then(|| self.throttle().refuses(peer_of(peer), self.now())).flatten()
    }

    fn on_failure(&self, peer: IpAddr) {
        let mut throttle = self.throttle();
        let is_now_refused = throttle.on_failure(peer_of(peer), self.now());
        self.has_failures.store(!throttle.is_empty(), Ordering::Release);
        drop(throttle);
        if is_now_refused {
            tracing::warn!(%peer, "too many unknown tokens from this address: only generated ones work there for a while");
        }
    }

    /// Passes on a result, and counts a refusal.
    fn counted(&self, result: Result<Grant, Refused>) -> Result<Grant, Refused> {
        if let Err(refused) = result {
            self.refused[refused.index()].fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    /// Waits until `grant` is no longer valid.
    pub async fn revoked(&self, grant: &Grant) {
        let mut changes = self.changes.subscribe();
        while self.access.load().confirms(grant) {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// The number of refused requests by reason.
    pub fn refused(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Refused::REASONS.into_iter().zip(&self.refused).map(|(reason, count)| (reason, count.load(Ordering::Relaxed)))
    }

    /// Passes on the result of a permission check, and counts a denial.
    pub(crate) fn require(&self, permission: Result<(), Denied>) -> Result<(), Denied> {
        if permission.is_err() {
            self.refused[FORBIDDEN].fetch_add(1, Ordering::Relaxed);
        }
        permission
    }

    /// Like [`Self::require`], for the key space of a request. The error describes the token's reach.
    #[inline]
    pub(crate) fn require_space(&self, grant: &Grant, space: KeySpace) -> Result<(), Reach> {
        let reach = grant.reach();
        self.require(if reach.has(space) { Ok(()) } else { Err(Denied::Prefix) }).map_err(|_| reach)
    }

    /// Changes whenever the tokens are replaced. A grant that is confirmed after this call holds until then.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Refuses if `grant` was revoked. For use after a long wait.
    pub(crate) fn confirm(&self, grant: &Grant) -> Result<(), Refused> {
        if self.access.load().confirms(grant) {
            return Ok(());
        }
        Err(Refused::Token(Refusal::Unknown))
    }

    fn passwords(&self) -> MutexGuard<'_, PasswordChecks> {
        self.passwords.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn throttle(&self) -> MutexGuard<'_, Throttle> {
        self.throttle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now(&self) -> Instant {
        Instant::ZERO + self.begun.elapsed()
    }
}

fn fingerprint_of(password: &[u8]) -> Fingerprint {
    static KEY: LazyLock<[u8; 32]> = LazyLock::new(rand::random);
    blake3::keyed_hash(&KEY, password)
}

/// An address as a number: the whole IPv4 address, or the /64 network of an IPv6 address.
fn peer_of(peer: IpAddr) -> Peer {
    match peer.to_canonical() {
        IpAddr::V4(address) => Peer(1 << 64 | u128::from(address.to_bits())),
        IpAddr::V6(address) => Peer(address.to_bits() >> 64),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::access::{Role, line, password_line, token_of};

    const UNKNOWN: Option<Refused> = Some(Refused::Token(Refusal::Unknown));

    fn file(role: Role) -> Access {
        let password = password_line("old", role, &[], b"right", [1; 16]).expect("a line");
        let token = line("new", Role::Read, &[], &token_of([1; 32])).expect("a line");
        let short = line("handwritten", Role::Read, &[], "short").expect("a line");
        Access::parse([password, token, short].join("\n").as_bytes()).expect("a good file")
    }

    fn log_in(guard: &Arc<Guard>, host: u8, password: &str) -> Login {
        guard.log_in(Ipv4Addr::new(192, 0, 2, host).into(), Some(password.as_bytes()), false)
    }

    fn is_throttled(login: &Login) -> bool {
        matches!(login, Login::Decided(Err(Refused::Throttled(_))))
    }

    #[tokio::test(start_paused = true)]
    async fn a_password_is_hashed_once_and_lasts_as_long_as_its_line() {
        let guard = Arc::new(Guard::new(file(Role::Write)));
        let crowd: Vec<Login> = (0..100).map(|_| log_in(&guard, 1, "right")).collect();
        assert!(matches!(crowd[0], Login::Waits(_)));
        for login in crowd {
            assert!(guard.decide(login).await.is_ok());
        }
        assert_eq!(format!("{:?}", guard.passwords()), "1 right, 0 wrong, 0 waiting");
        guard.replace(file(Role::Read));
        assert!(matches!(log_in(&guard, 2, "right"), Login::Decided(Ok(grant)) if grant.may(Role::Write).is_err()));
        let other = password_line("old", Role::Read, &[], b"other", [1; 16]).expect("a line");
        assert_eq!(guard.decide(log_in(&guard, 1, "other")).await.err(), UNKNOWN);
        guard.replace(Access::parse(other.as_bytes()).expect("a good file"));
        assert_eq!(guard.decide(log_in(&guard, 1, "right")).await.err(), UNKNOWN);
        assert!(guard.decide(log_in(&guard, 1, "other")).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn guesses_count_at_once_and_stop_all_but_generated_tokens() {
        let guard = Arc::new(Guard::new(file(Role::Write)));
        assert!(guard.decide(log_in(&guard, 1, "right")).await.is_ok());
        let guesses: Vec<Login> = (0..10).map(|nth| log_in(&guard, 1, &format!("guess {nth}"))).collect();
        assert!(is_throttled(&log_in(&guard, 1, "right")), "the eleventh guess is checked");
        for guess in guesses {
            assert_eq!(guard.decide(guess).await.err(), UNKNOWN);
        }
        assert!(["right", "short", &token_of([2; 32])].iter().all(|it| is_throttled(&log_in(&guard, 1, it))));
        assert!(is_throttled(&guard.log_in(Ipv4Addr::new(192, 0, 2, 1).into(), Some(b"right"), true)));
        assert!(matches!(log_in(&guard, 1, &token_of([1; 32])), Login::Decided(Ok(_))));
        assert!(matches!(log_in(&guard, 2, "right"), Login::Decided(Ok(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_repeats_an_old_password_blocks_no_other() {
        let guard = Arc::new(Guard::new(file(Role::Write)));
        for old in ["old", &token_of([2; 32])].repeat(20) {
            assert_eq!(guard.decide(log_in(&guard, 1, old)).await.err(), UNKNOWN);
        }
        assert!(guard.decide(log_in(&guard, 1, "right")).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_refuses_new_passwords_and_counts_them() {
        let guard = Arc::new(Guard::new(file(Role::Write)));
        assert!(guard.decide(log_in(&guard, 1, "right")).await.is_ok());
        // No thread takes these.
        let fill =
            |nth: &u8| guard.passwords().push(fingerprint_of(&[*nth]), b"x", Ipv4Addr::LOCALHOST.into()).is_some();
        assert_eq!((0..100).filter(fill).count(), 32);
        assert!((0..10).all(|nth| is_throttled(&log_in(&guard, 1, &format!("guess {nth}")))));
        assert!(is_throttled(&log_in(&guard, 1, "right")));
        assert!(matches!(log_in(&guard, 2, "right"), Login::Decided(Ok(_))));
    }

    #[test]
    fn a_network_of_addresses_counts_as_one_and_v4_stays_itself() {
        let of = |text: &str| peer_of(text.parse().expect("an address"));
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:1:2:3"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("10.0.0.1"), of("::ffff:10.0.0.1"));
        assert_ne!(of("10.0.0.1"), of("10.0.0.2"));
        assert_ne!(of("0.0.0.1"), of("0:0:0:1::"));
    }
}
