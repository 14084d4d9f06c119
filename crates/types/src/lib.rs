//! The types that jumpgate's servers and clients share. This crate uses no socket, clock or thread.
//!
//! | module | contents |
//! |---|---|
//! | [`base`] | ids, counters, time, random numbers, options |
//! | [`codec`] | datagrams, frames and the handshake between nodes |
//! | [`api`] | requests, answers and errors |
//! | [`redis`] | Redis' commands and replies, as they travel between nodes |

pub mod api;
pub mod base;
pub mod codec;

pub use api::redis;

/// Implements `Debug` for a part of a message under the name that it had in a release. The messages recorded in
/// `tests/upgrades` are compared by that text.
#[doc(hidden)]
#[macro_export]
macro_rules! debug_as {
    ($type:ident { $($field:ident),+ }, $released:literal) => {
        impl std::fmt::Debug for $type {
            fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let Self { $($field),+ } = self;
                formatter.debug_struct($released)$(.field(stringify!($field), $field))+.finish()
            }
        }
    };
}
