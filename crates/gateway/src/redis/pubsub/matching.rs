//! Compares names with patterns, on another thread if that may take long. One comparison can take half a second.

use tokio::sync::oneshot;

/// The most work on a worker, in searches for a key: a millisecond or two.
const WORK_MAX: usize = 2048;

/// Whether so much `work` is done on another thread.
pub(super) const fn is_long(work: usize) -> bool {
    work > WORK_MAX
}

/// Those of `names` that match, in their order. That takes up to `work`. `None` if the runtime ends before.
pub(super) async fn select<T: Send + 'static>(
    mut names: Vec<T>,
    work: usize,
    matches: impl Fn(&T) -> bool + Send + 'static,
) -> Option<Vec<T>> {
    if !is_long(work) {
        names.retain(matches);
        return Some(names);
    }
    let (sender, selected) = oneshot::channel();
    tokio::task::spawn_blocking(move || {
        // A node that stops waits for this thread.
        names.retain(|name| !sender.is_closed() && matches(name));
        _ = sender.send(names);
    });
    selected.await.ok()
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[tokio::test]
    async fn only_long_work_leaves_the_worker() {
        let worker = thread::current().id();
        let is_odd_if_here = move |number: &usize| (number % 2 == 1) == (thread::current().id() == worker);
        assert_eq!(select(vec![1, 2, 3, 4], WORK_MAX, is_odd_if_here).await, Some(vec![1, 3]));
        assert_eq!(select(vec![1, 2, 3, 4], WORK_MAX + 1, is_odd_if_here).await, Some(vec![2, 4]));
    }
}
