//! The peers' addresses: configured names, resolved repeatedly.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

/// How often names are resolved. A container that returns with another address is found within this time.
const RESOLVE_EVERY: Duration = Duration::from_secs(2);

/// The peers' addresses on the pulse plane, by slot.
#[derive(Debug)]
pub struct Addresses {
    names: Vec<String>,
    /// Whether the socket can send only to IPv4 addresses.
    is_v4: bool,
    current: Vec<ArcSwapOption<SocketAddr>>,
}

impl Addresses {
    /// The addresses of `names` (`host:port`), by slot. IP literals are known at once. `is_v4` is the kind of the
    /// socket that sends to them, because a name may have addresses of both kinds.
    #[must_use]
    pub fn new(names: Vec<String>, is_v4: bool) -> Self {
        let current = names.iter().map(|name| ArcSwapOption::from(name.parse().ok().map(Arc::new))).collect();
        Self { names, is_v4, current }
    }

    /// The last known address of the slot at `index`.
    #[must_use]
    pub fn at(&self, index: usize) -> Option<SocketAddr> {
        self.current.get(index)?.load().as_deref().copied()
    }

    /// Resolves the names until `shutdown`, all in parallel. A failed lookup keeps the last address.
    pub async fn resolve(self: Arc<Self>, shutdown: CancellationToken) {
        let names = self.names.iter().enumerate().filter(|(_, name)| name.parse::<SocketAddr>().is_err());
        let all = join_all(names.map(|(index, name)| self.keep_resolving(index, name)));
        let _ = shutdown.run_until_cancelled(all).await;
    }

    async fn keep_resolving(&self, index: usize, name: &str) {
        let mut is_failing = false;
        loop {
            match lookup(name, self.is_v4).await {
                Ok(found) => {
                    if self.at(index) != Some(found) {
                        info!("{name} is at {found}");
                        self.current[index].store(Some(Arc::new(found)));
                    }
                    is_failing = false;
                }
                Err(error) if !is_failing => {
                    is_failing = true;
                    warn!("{name} doesn't resolve ({error}); trying again every {RESOLVE_EVERY:?}");
                }
                Err(_) => {}
            }
            tokio::time::sleep(RESOLVE_EVERY).await;
        }
    }
}

/// What one peer's dialer remembers between attempts to connect.
#[derive(Debug, Default)]
pub(super) struct Dials {
    /// The last address that worked.
    last: Option<SocketAddr>,
    /// The lookup that an earlier dial didn't wait for.
    lookup: Option<JoinHandle<io::Result<Vec<SocketAddr>>>>,
}

impl Dials {
    /// Remembers that `address` worked. Drops a pending lookup, whose answer would be outdated by the next dial.
    pub(super) fn note_success(&mut self, address: SocketAddr) {
        (self.last, self.lookup) = (Some(address), None);
    }

    /// The addresses to dial for `name`, and a time limit for each, because a firewall may drop packets silently.
    ///
    /// The last address that worked comes first. If the name server fails or is slow, only that address is returned, so
    /// nodes still find each other. A later dial uses the slow answer.
    pub(super) async fn next(&mut self, name: &str, dial_timeout: Duration) -> io::Result<(Vec<SocketAddr>, Duration)> {
        let name = name.to_owned();
        let look_up = || tokio::spawn(async move { lookup_host(name).await.map(Iterator::collect) });
        let lookup = self.lookup.get_or_insert_with(look_up);
        let within = if self.last.is_some() { dial_timeout / 4 } else { dial_timeout };
        let found = match timeout(within, lookup).await {
            Ok(found) => {
                self.lookup = None;
                found.map_err(io::Error::from).flatten()
            }
            Err(elapsed) => Err(elapsed.into()),
        };
        let mut found: Vec<SocketAddr> = match (found, self.last) {
            (Ok(found), _) => found,
            (Err(_), Some(last)) => vec![last],
            (Err(error), None) => return Err(error),
        };
        found.sort_by_key(|address| Some(*address) != self.last);
        let share = dial_timeout / u32::try_from(found.len().max(1)).unwrap_or(u32::MAX);
        Ok((found, share))
    }
}

async fn lookup(name: &str, is_v4: bool) -> io::Result<SocketAddr> {
    let found: Vec<SocketAddr> = lookup_host(name).await?.collect();
    choose(&found, is_v4).ok_or_else(|| io::Error::other("no address that this node's socket can send to"))
}

/// The first address that the socket can send to.
fn choose(found: &[SocketAddr], is_v4: bool) -> Option<SocketAddr> {
    let own_kind = found.iter().find(|address| address.is_ipv4() == is_v4);
    own_kind.or_else(|| found.first().filter(|_| !is_v4)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn without_a_name_server_the_last_address_is_dialed() {
        let last: SocketAddr = "127.0.0.1:9501".parse().expect("an address");
        let limit = Duration::from_secs(60);
        let to_dial = async |name, last| Dials { last, lookup: None }.next(name, limit).await;
        assert_eq!(to_dial("this is no name:9501", Some(last)).await.expect("the last one"), (vec![last], limit));
        assert!(to_dial("this is no name:9501", None).await.is_err());
        let other = "127.0.0.1:9502".parse().expect("an address");
        assert_eq!(to_dial("127.0.0.1:9502", Some(last)).await.expect("its address"), (vec![other], limit));
    }

    #[test]
    fn a_name_with_addresses_of_both_kinds_is_where_the_socket_can_send() {
        let [v6, v4]: [SocketAddr; 2] = ["[::1]:8501", "127.0.0.1:8501"].map(|text| text.parse().expect("an address"));
        assert_eq!(choose(&[v6, v4], true), Some(v4));
        assert_eq!(choose(&[v4, v6], false), Some(v6));
        assert_eq!((choose(&[v6], true), choose(&[v4], false), choose(&[], true)), (None, Some(v4), None));
    }
}
