//! The Rust client of jumpgate, without the server. Begin at [`client::Client`].
//!
//! These are the modules of the crate `jumpgate`, from the same files. With this dependency, their paths are the same, too:
//!
//! ```toml
//! jumpgate = { package = "jumpgate-client", path = "jumpgate/clients/rust" }
//! ```
//!
//! It is a crate and not a feature, because `jumpgate` without its default features has to keep its server.

#[path = "../../../src/api/mod.rs"]
pub mod api;
#[path = "../../../src/core/base/mod.rs"]
pub mod base;
#[path = "../../../src/client/mod.rs"]
pub mod client;
#[doc(hidden)] // only for the cursors of `api`
#[path = "../../../src/core/codec/mod.rs"]
pub mod codec;
