//! How the program runs a command of this crate.

use futures_util::future::LocalBoxFuture;

use crate::{
    AcceptLoss, Add, Append, Bench, Delete, DeleteSetAside, Failure, Get, Health, Init, Kubernetes, List, Locate,
    Members, Node, Put, Recover, Reload, Status, Top, Touch, Transfer, UnsafeRecover, Upgrade, Watch,
};

/// The arguments of a command that needs nothing else to run.
pub trait Tool {
    /// Runs the command. The future is boxed so that its code is compiled in this crate, and not in the caller's.
    ///
    /// # Errors
    /// The message for the user, with the exit code.
    fn execute(self) -> LocalBoxFuture<'static, Result<(), Failure>>;
}

macro_rules! tools {
    ($($arguments:ty),+) => {$(
        impl Tool for $arguments {
            fn execute(self) -> LocalBoxFuture<'static, Result<(), Failure>> {
                Box::pin(self.run())
            }
        }
    )+};
}

tools!(Get, Put, Delete, Touch, Add, Append, List, Members, Locate, Watch, Top);
tools!(
    Status,
    Health,
    Node,
    Transfer,
    Init,
    Recover,
    UnsafeRecover,
    AcceptLoss,
    DeleteSetAside,
    Upgrade,
    Reload,
    Bench,
    Kubernetes
);
