//! The Rust client of jumpgate, without the server. Begin at [`client::Client`].
//!
//! The crate `jumpgate` has the same modules. With this dependency, their paths are the same, too:
//!
//! ```toml
//! jumpgate = { package = "jumpgate-client", path = "jumpgate/clients/rust" }
//! ```

pub mod client;
mod released;

#[doc(hidden)]
pub use released::codec;
pub use released::{api, base};
