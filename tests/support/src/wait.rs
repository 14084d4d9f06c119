//! Waits for something that another thread or process does.

use std::pin::pin;
use std::time::{Duration, Instant};

/// Longer than anything in a test takes on a busy machine. Reaching it is a failure.
pub const PATIENCE: Duration = Duration::from_secs(90);
/// The pause between two attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Repeats `attempt` until it returns something.
pub fn until<T>(what: &str, attempt: impl FnMut() -> Option<T>) -> T {
    until_within(PATIENCE, what, attempt)
}

/// Like [`until`], for something that may take longer than [`PATIENCE`].
pub fn until_within<T>(timeout: Duration, what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + timeout;
    loop {
        if let Some(found) = attempt() {
            return found;
        }
        assert!(Instant::now() < end, "after {timeout:?} it had not happened: {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Fails the test if `future` takes longer than [`PATIENCE`]. That is real time, also where tokio's clock runs faster.
pub async fn bounded<T>(what: &str, future: impl Future<Output = T>) -> T {
    let end = Instant::now() + PATIENCE;
    let mut future = pin!(future);
    loop {
        match tokio::time::timeout(PATIENCE, &mut future).await {
            Ok(output) => return output,
            Err(_) => assert!(Instant::now() < end, "after {PATIENCE:?} it had not happened: {what}"),
        }
    }
}
