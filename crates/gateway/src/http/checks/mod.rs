//! Checks before any route: the client's certificate, the transfer coding, `Host` and `Origin` (`hosts`), and the token (`token`).
//!
//! The token is checked for all but the open paths (401, 403, 429). The resulting grant travels with the request;
//! handlers check it against keys.

pub(super) mod hosts;
pub(super) mod token;

use warp::http::Request;

use self::hosts::Hosts;
use super::connection::HttpConnection;
use super::headers::UNSUPPORTED_CODING;
use super::paths;
use super::problem::Problem;
use crate::access::{Grant, Refused};
use crate::shared::guard::Login;

/// The client's login, or why the request is refused. `None` if the path is open.
pub(super) fn admit<B>(
    connection: &HttpConnection,
    hosts: &Hosts,
    request: &Request<B>,
) -> Result<Option<Login>, Problem> {
    if connection.lacks_certificate && !paths::HEALTH.contains(&request.uri().path()) {
        connection.log_missing_certificate();
        return Err(Problem::certificate_required());
    }
    if request.headers().contains_key(UNSUPPORTED_CODING) {
        return Err(Problem::unknown_coding());
    }
    hosts.check(request, &connection.origins)?;
    let (options, path) = (&connection.shared.options, request.uri().path());
    if connection.is_spare && !paths::is_monitoring(path) && !paths::is_for_operators(path) {
        options.traffic.connections_refused.add();
        return Err(Problem::at_connection_limit());
    }
    if paths::is_open(path) {
        return Ok(None);
    }
    Ok(Some(connection.log_in(token::token_of(request.headers(), path)?)))
}

/// The client's permissions, if its login has succeeded and has the role for the request.
pub(super) fn authorize<B>(
    connection: &HttpConnection,
    login: Result<Grant, Refused>,
    request: &Request<B>,
) -> Result<Grant, Problem> {
    let (grant, role) = (login.map_err(Problem::refused)?, token::role_of(request.method(), request.uri().path()));
    connection.shared.options.guard.require(grant.may(role)).map_err(Problem::forbidden)?;
    Ok(grant)
}
