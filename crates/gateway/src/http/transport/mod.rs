//! From an accepted socket to a parsed request, and back.
//!
//! ```text
//! server          TLS or plain HTTP; ends the connection at a shutdown
//! byte_stream     header, idle and write time-outs; `framing` refuses ambiguous framing
//! (hyper)         HTTP/1.1 and HTTP/2
//! unread_answers  the time-out for HTTP/2 answers that the client doesn't read
//! observe         request ids, metrics, the log, CORS
//! dispatch        the checks, then the routes; `whole_body` notices HTTP/2 bodies that broke off
//! ```

pub(super) mod byte_stream;
mod dispatch;
pub(super) mod framing;
mod observe;
pub(super) mod server;
mod unread_answers;
mod whole_body;
