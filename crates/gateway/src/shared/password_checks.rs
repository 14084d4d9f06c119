//! The passwords that wait for their slow hash, and the results of earlier ones.
//!
//! ```text
//! new ─▶ waiting ─┬─▶ right, as long as its line is in the file
//!                 └─▶ wrong, until the file changes or newer ones displace it
//! ```
//!
//! Results are kept by a fingerprint, so a password is in memory only while it waits.

use std::collections::VecDeque;
use std::fmt;
use std::net::IpAddr;

use tokio::sync::watch;

use crate::access::{Grant, Refusal, Refused};

/// The most different passwords that wait. Each takes tens of milliseconds for each password in the file.
const WAITING_MAX: usize = 32;
/// The most wrong passwords that are remembered. A node's outdated clients should have fewer.
const WRONG_MAX: usize = 256;

/// A password's hash with a key that only this process has. It is compared in constant time.
pub(super) type Fingerprint = blake3::Hash;

/// Invariant: `right` has at most one entry for each password of the file.
#[derive(Default)]
pub(super) struct PasswordChecks {
    right: Vec<(Fingerprint, Grant)>,
    wrong: VecDeque<Fingerprint>,
    /// The first entry is being hashed.
    waiting: VecDeque<Waiting>,
}

struct Waiting {
    fingerprint: Fingerprint,
    password: Vec<u8>,
    /// The address of the first client that has shown this password.
    peer: IpAddr,
    result: watch::Sender<Option<Grant>>,
}

/// The coming result of a slow hash. The hash is computed and counted even if this is dropped.
pub(crate) struct Verification(watch::Receiver<Option<Grant>>);

impl Verification {
    pub(super) async fn result(mut self) -> Result<Grant, Refused> {
        let grant = self.0.wait_for(Option::is_some).await.ok().and_then(|grant| grant.clone());
        grant.ok_or(Refused::Token(Refusal::Unknown))
    }
}

impl PasswordChecks {
    /// The result of an earlier check.
    pub(super) fn recall(&self, fingerprint: &Fingerprint) -> Option<Result<Grant, Refusal>> {
        match self.right.iter().find(|(known, _)| known == fingerprint) {
            Some((_, grant)) => Some(Ok(grant.clone())),
            None => self.wrong.contains(fingerprint).then_some(Err(Refusal::Unknown)),
        }
    }

    /// Joins the pending check of the same password, if there is one.
    pub(super) fn join(&self, fingerprint: &Fingerprint) -> Option<Verification> {
        let same = self.waiting.iter().find(|waiting| waiting.fingerprint == *fingerprint)?;
        Some(Verification(same.result.subscribe()))
    }

    /// Adds a password to those that wait; `None` if there are too many.
    pub(super) fn push(&mut self, fingerprint: Fingerprint, password: &[u8], peer: IpAddr) -> Option<Verification> {
        (self.waiting.len() < WAITING_MAX).then(|| {
            let (result, receiver) = watch::channel(None);
            self.waiting.push_back(Waiting { fingerprint, password: password.to_vec(), peer, result });
            Verification(receiver)
        })
    }

    /// The address of each password that waits.
    pub(super) fn peers(&self) -> impl Iterator<Item = IpAddr> {
        self.waiting.iter().map(|waiting| waiting.peer)
    }

    /// The password that has waited longest.
    pub(super) fn first(&self) -> Option<(Vec<u8>, IpAddr)> {
        self.waiting.front().map(|waiting| (waiting.password.clone(), waiting.peer))
    }

    /// Ends the check of the first password. `grant` is `None` if the password is wrong.
    pub(super) fn finish_first(&mut self, grant: Option<Grant>) {
        let Some(Waiting { fingerprint, result, .. }) = self.waiting.pop_front() else { return };
        match grant {
            Some(grant) => {
                self.right.push((fingerprint, grant.clone()));
                result.send_replace(Some(grant));
            }
            None => self.note_wrong(fingerprint),
        }
    }

    /// Refuses the passwords that wait, and remembers nothing of them.
    pub(super) fn give_up(&mut self) {
        self.waiting.clear();
    }

    pub(super) fn note_wrong(&mut self, fingerprint: Fingerprint) {
        if self.wrong.len() == WRONG_MAX {
            self.wrong.pop_front();
        }
        self.wrong.push_back(fingerprint);
    }

    /// Call when the file of tokens has changed. `renew` returns a grant's current permissions, or `None` if its line
    /// is gone.
    pub(super) fn on_new_file(&mut self, renew: impl Fn(&Grant) -> Option<Grant>) {
        self.right = self.right.iter().filter_map(|(fingerprint, grant)| Some((*fingerprint, renew(grant)?))).collect();
        self.wrong.clear();
    }
}

impl fmt::Debug for PasswordChecks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} right, {} wrong, {} waiting", self.right.len(), self.wrong.len(), self.waiting.len())
    }
}
