//! Access control: tokens with roles and key prefixes.
//!
//! A client shows a *token*, a random secret. The tokens file has one line for each token, with only its hash, so that
//! reading the file gives no access. A *password* is a token that a person has chosen, and so has a slow hash. A token
//! has a [`Role`], and may be limited to some databases and to some prefixes of keys:
//!
//! | role | reads | writes | operates the cluster |
//! |---|---|---|---|
//! | `read` | yes | | |
//! | `write` | yes | yes | |
//! | `admin` | yes | yes | yes |
//!
//! ```text
//! token ─▶ Access::authenticate ─┬─▶ Grant ─▶ may(role), may_key(role, key), may_below(role, prefix) ─┬─▶ allowed
//!                                │                                                                    └─▶ Denied
//!                                └─▶ Refusal: missing or unknown ─▶ Throttle counts it
//! ```
//!
//! | file | what it holds |
//! |---|---|
//! | `grant` | [`Role`], [`Grant`], [`Denied`]: permissions |
//! | `tokens` | [`Access`]: the valid tokens; the format of the tokens file |
//! | `reach` | the databases that a token is limited to |
//! | `password` | the slow hash of passwords |
//! | `throttle` | [`Throttle`]: the rate limit for unknown tokens |
//!
//! # Invariants
//!
//! - Tokens are compared by their hashes, in constant time. So the duration of a refusal reveals nothing about the
//!   token.
//! - A [`Grant`] is valid only as long as its [`Access`]. Code that keeps one for longer than a request has to check
//!   it with [`Access::confirms`] after each change of the tokens.
//! - Without a tokens file every client has full access. With one, even an empty one, a client needs a token.
//! - No output of these types contains a token or a hash.
//!
//! # Not included
//!
//! This module reads no files, clocks or addresses: those come from the server and from [`crate::Guard`]. Tokens don't
//! expire; an operator removes their line.

mod grant;
mod password;
mod reach;
mod throttle;
mod tokens;

pub use grant::{Denied, Grant, Role};
pub(crate) use reach::Reach;
pub use throttle::{Peer, Refused, Throttle};
pub use tokens::{
    Access, FILE_BYTES_MAX, Refusal, TOKEN_BYTES_MAX, TokensError, is_name, line, line_for_databases, password_line,
    token_of,
};
pub(crate) use tokens::{is_generated, may_be_password};
