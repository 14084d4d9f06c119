//! Methods under the names that releases 0.1.0 and 0.2.0 gave them. Our own code doesn't use these.

use std::net::IpAddr;

use crate::Guard;
use crate::access::{Access, Grant, Refusal, Refused};

impl Access {
    #[doc(hidden)]
    pub fn judge(&self, token: Option<&[u8]>) -> Result<Grant, Refusal> {
        self.authenticate(token)
    }
}

impl Guard {
    #[doc(hidden)]
    pub fn judge(&self, peer: IpAddr, token: Option<&[u8]>, is_authenticated: bool) -> Result<Grant, Refused> {
        self.authenticate(peer, token, is_authenticated)
    }
}
