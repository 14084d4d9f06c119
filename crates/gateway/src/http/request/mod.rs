//! What handlers read from a request.
//!
//! | file | what it holds |
//! |---|---|
//! | `call` | a request without its body: its key, time-out, permissions and idempotency key |
//! | `target` | percent-decoding and query parameters |
//! | `conditional` | preconditions and ranges |
//! | `body` | reads bodies within limits |

pub(super) mod body;
pub(super) mod call;
pub(super) mod conditional;
pub(super) mod target;
