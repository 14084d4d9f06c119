//! The Rust client of jumpgate, without the server. Begin at [`client::Client`].
//!
//! The crate `jumpgate` has the same modules. With this dependency, their paths are the same, too:
//!
//! ```toml
//! jumpgate = { package = "jumpgate-client", path = "jumpgate/clients/rust" }
//! ```

pub mod client;

#[doc(hidden)]
pub use jumpgate_types::codec;
pub use jumpgate_types::{api, base};
