//! Frees what the shards have dropped, on a thread of its own.

use std::sync::LazyLock;
use std::sync::mpsc::{Sender, channel};

use jumpgate_core::store::Garbage;

/// The thread starts with the first garbage. If it can't, sending fails, and the sender frees it.
static COLLECTOR: LazyLock<Sender<Garbage>> = LazyLock::new(|| {
    let (sender, receiver) = channel();
    let _ = std::thread::Builder::new().name("garbage".to_owned()).spawn(move || receiver.into_iter().for_each(drop));
    sender
});

/// Drops `garbage` without waiting for that.
pub(super) fn free(garbage: Garbage) {
    let _ = COLLECTOR.send(garbage);
}
