//! Verifies the certificate of an open connection again and again, because it may expire or be withdrawn.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::Identities;
use super::identity::{Fault, Identity};

/// How often open connections are checked. Expired or withdrawn certificates are refused within this time.
const VERIFY_EVERY: Duration = Duration::from_secs(2);

/// Runs `verify` periodically and after each reload until it finds a fault, and returns the fault.
pub(super) async fn until_faulty<T>(
    identities: &mut Identities,
    mut verify: impl FnMut(&Identity) -> Result<T, Fault>,
) -> Fault {
    loop {
        let identity = Arc::clone(&identities.borrow_and_update());
        if let Err(fault) = verify(&identity) {
            return fault;
        }
        // The sender may be gone, but certificates still expire.
        let _ = timeout(VERIFY_EVERY, wait_for_change(identities)).await;
    }
}

async fn wait_for_change(identities: &mut Identities) {
    if identities.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
