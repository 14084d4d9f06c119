//! Frees what the shards have dropped, on a thread of its own.

use std::sync::LazyLock;
use std::sync::mpsc::{Receiver, Sender, channel};

use jumpgate_core::store::Garbage;

use super::sweeps;

/// The thread starts with the first garbage. If it can't be started, sending fails, and the sender frees the garbage.
static COLLECTOR: LazyLock<Sender<Garbage>> = LazyLock::new(|| {
    let (sender, receiver) = channel();
    let _ = std::thread::Builder::new().name("garbage".to_owned()).spawn(move || drive(&receiver));
    sender
});

/// Has the garbage thread drop `garbage`, and returns at once.
pub(super) fn free(garbage: Garbage) {
    let _ = COLLECTOR.send(garbage);
}

fn drive(receiver: &Receiver<Garbage>) {
    for first in receiver {
        sweeps::accompany(|| std::iter::once(first).chain(receiver.try_iter()).for_each(drop));
    }
}
