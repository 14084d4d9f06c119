//! The open connections of a node, for `CLIENT INFO`, `LIST` and `KILL`.
//!
//! A connection updates its own entry after each read from its socket. It locks the whole list only when it opens or closes, when
//! its client lists or kills connections, or to find the writes for which a job's confirmation waits.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::{Duration, Instant};

use jumpgate_commands::number;
use jumpgate_types::api::{ClientFilter, Database, KeySpace};
use jumpgate_types::base::text::shortened;
use jumpgate_types::base::{self, Blob};
use jumpgate_types::redis::{Failure, Protocol, Reply};

use crate::access::{Grant, Role};
use crate::redis::pubsub::Invalidations;
use crate::shared::client_report::{ClientGroup, ClientKind};

/// How much of a client's name and of its library's name the dashboard shows.
pub(super) const NAME_CHARS_MAX: usize = 64;

/// No address or name of a token is so long. A longer one in a condition is cut, so that it fits into a question.
const FILTER_BYTES_MAX: usize = 256;

/// A connection that has had a command within this time is in use.
const IN_USE_FOR: Duration = Duration::from_secs(3);

/// The connections by their ids.
#[derive(Default)]
pub(crate) struct ClientList(Mutex<BTreeMap<u64, Arc<Listed>>>);

/// The entry of one connection.
pub(crate) struct Listed {
    /// The client's id.
    pub(crate) number: u64,
    pub(crate) peer: SocketAddr,
    local: SocketAddr,
    begun: Instant,
    /// Wakes the connection's task.
    waker: Waker,
    is_killed: AtomicBool,
    /// When the first write among the current commands began, by the gateway's clock; [`base::Instant::FAR`] if there is none.
    writing_since: AtomicU64,
    description: Mutex<Description>,
    pub(crate) invalidations: Invalidations,
}

/// What changes of a connection.
#[derive(Default)]
pub(crate) struct Description {
    pub(crate) name: String,
    /// The name and release of its library.
    pub(crate) library: [String; 2],
    pub(crate) grant: Option<Grant>,
    pub(crate) is_blocked: bool,
    pub(crate) is_monitor: bool,
    pub(crate) is_tracking: bool,
    pub(crate) activity: Activity,
}

/// What any command may change.
#[derive(Default)]
pub(crate) struct Activity {
    /// The name of the last command, and when it came or its wait ended.
    pub(crate) last: Option<(&'static str, Instant)>,
    pub(crate) space: KeySpace,
    pub(crate) protocol: Protocol,
    /// Channels, patterns and shard channels.
    pub(crate) subscriptions: [usize; 3],
    /// The commands after `MULTI`.
    pub(crate) queued: Option<usize>,
    pub(crate) watched: usize,
}

/// The arguments of `CLIENT KILL`.
pub(crate) struct Kill {
    pub(crate) filters: Vec<ClientFilter>,
    pub(crate) skips_caller: bool,
    /// Whether it has the old form, with only an address.
    is_by_address: bool,
}

/// The connections that meet the conditions of `CLIENT KILL` at one node.
pub(crate) struct Killed {
    /// The number of those that were closed.
    pub(crate) others: usize,
    /// Whether the caller's is one of them. That stays open for the reply.
    pub(crate) includes_caller: bool,
}

impl ClientList {
    pub(crate) fn add(&self, client: &Arc<Listed>) {
        lock(&self.0).insert(client.number, Arc::clone(client));
    }

    pub(crate) fn remove(&self, client: &Listed) {
        lock(&self.0).remove(&client.number);
        client.is_killed.store(true, Ordering::Release);
    }

    /// Closes `count` connections: idle ones, then blocked clients and subscribers, then those in use. The `kept` that were
    /// active last stay in any case. Returns how many it has closed.
    pub(crate) fn kill_idlest(&self, now: Instant, count: usize, kept: usize) -> usize {
        let mut clients = if count > 0 { self.find(&[]) } else { Vec::new() };
        clients.sort_by_cached_key(|client| client.active_at());
        clients.truncate(clients.len().saturating_sub(kept));
        clients.sort_by_cached_key(|client| {
            let is_in_use = now.duration_since(client.active_at()) < IN_USE_FOR;
            (is_in_use, client.description().waits())
        });
        clients.truncate(count);
        clients.iter().for_each(|client| client.kill());
        clients.len()
    }

    /// When the oldest write began that a client still waits for.
    pub(crate) fn writing_since(&self) -> Option<base::Instant> {
        let oldest = lock(&self.0).values().map(|client| client.writing_since.load(Ordering::Acquire)).min();
        oldest.map(base::Instant).filter(|since| *since != base::Instant::FAR)
    }

    /// The connection with this id, if `caller` may see it.
    pub(crate) fn by_id(&self, id: u64, caller: &Grant) -> Option<Arc<Listed>> {
        lock(&self.0).get(&id).cloned().filter(|client| client.is_visible_to(caller))
    }

    /// The lines of `CLIENT LIST` from the id `first` on, up to about `bytes_max`. Also returns the id of the next line, if
    /// there are more. Names may tell of keys, so only an admin sees other tokens' clients.
    pub(crate) fn lines(
        &self,
        caller: &Grant,
        filters: &[ClientFilter],
        first: u64,
        bytes_max: usize,
    ) -> (String, Option<u64>) {
        let mut lines = String::new();
        for client in self.find(filters).iter().filter(|client| client.number >= first && client.is_visible_to(caller))
        {
            if lines.len() >= bytes_max {
                return (lines, Some(client.number));
            }
            lines.push_str(&client.line());
        }
        (lines, None)
    }

    /// See [`crate::shared::client_report::RedisClients::groups`].
    pub(crate) fn groups(&self, caller: &Grant) -> Vec<ClientGroup> {
        let mut groups = BTreeMap::new();
        for client in self.find(&[]).iter().filter(|client| client.is_visible_to(caller)) {
            let description = client.description();
            let kind = ClientKind {
                host: client.peer.ip().to_canonical(),
                token: description.grant.as_ref().and_then(Grant::name).map(str::to_owned),
                name: shortened(&description.name, NAME_CHARS_MAX),
                library: shortened(&description.library[0], NAME_CHARS_MAX),
                port: client.local.port(),
                db: description.activity.space.database().map(Database::number),
            };
            let empty =
                |kind: &ClientKind| ClientGroup { kind: kind.clone(), connections: 0, blocked: 0, subscribers: 0 };
            let group = groups.entry(kind).or_insert_with_key(empty);
            group.connections += 1;
            group.blocked += u64::from(description.is_blocked);
            group.subscribers += u64::from(description.subscribes());
        }
        let mut groups: Vec<ClientGroup> = groups.into_values().collect();
        groups.sort_by_key(|group| Reverse(group.connections));
        groups
    }

    /// The number of connections to the local `port`.
    pub(crate) fn count_at(&self, port: u16) -> u64 {
        lock(&self.0).values().filter(|client| client.local.port() == port).count() as u64
    }

    /// Closes the connections that meet all `filters`, except that with the id `caller`.
    pub(crate) fn kill(&self, filters: &[ClientFilter], caller: Option<u64>) -> Killed {
        let (own, others): (Vec<_>, Vec<_>) =
            self.find(filters).into_iter().partition(|client| Some(client.number) == caller);
        others.iter().for_each(|client| client.kill());
        Killed { others: others.len(), includes_caller: !own.is_empty() }
    }

    fn find(&self, filters: &[ClientFilter]) -> Vec<Arc<Listed>> {
        let mut clients: Vec<Arc<Listed>> = lock(&self.0).values().cloned().collect();
        clients.retain(|client| !client.is_killed() && filters.iter().all(|filter| client.meets(filter)));
        clients
    }
}

impl Listed {
    pub(crate) fn new(number: u64, peer: SocketAddr, local: SocketAddr, waker: Waker) -> Self {
        let (is_killed, description, invalidations) = Default::default();
        let (begun, writing_since) = (Instant::now(), AtomicU64::new(base::Instant::FAR.0));
        Self { number, peer, local, begun, waker, is_killed, writing_since, description, invalidations }
    }

    /// Notes an attempt to write. Only the connection's own task calls this.
    #[inline]
    pub(crate) fn on_write(&self, now: base::Instant) {
        self.writing_since.store(self.writing_since.load(Ordering::Relaxed).min(now.0), Ordering::Relaxed);
    }

    /// Notes that this client waits for no write any more. A task that reads this in [`ClientList::writing_since`] also sees
    /// any refusal that those writes have got.
    #[inline]
    pub(crate) fn on_replied(&self) {
        self.writing_since.store(base::Instant::FAR.0, Ordering::Release);
    }

    pub(crate) fn description(&self) -> MutexGuard<'_, Description> {
        lock(&self.description)
    }

    fn active_at(&self) -> Instant {
        self.description().activity.last.map_or(self.begun, |(_, at)| at)
    }

    fn is_visible_to(&self, caller: &Grant) -> bool {
        caller.may(Role::Admin).is_ok() || self.description().grant.as_ref().is_some_and(|it| it.has_token_of(caller))
    }

    fn meets(&self, filter: &ClientFilter) -> bool {
        match filter {
            ClientFilter::Ids(ids) => ids.binary_search(&self.number).is_ok(),
            ClientFilter::Peer(address) => self.peer.to_string().as_bytes() == &address[..],
            ClientFilter::Local(address) => self.local.to_string().as_bytes() == &address[..],
            ClientFilter::User(name) => self.description().user().as_bytes() == &name[..],
            ClientFilter::Subscribes(subscribes) => self.description().subscribes() == *subscribes,
            ClientFilter::Replica => false,
            ClientFilter::SecondsOld(seconds) => self.begun.elapsed().as_secs() >= *seconds,
        }
    }

    /// Whether the connection is to close at once, or has.
    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Acquire)
    }

    pub(crate) fn kill(&self) {
        self.is_killed.store(true, Ordering::Release);
        self.wake();
    }

    pub(crate) fn wake(&self) {
        self.waker.wake_by_ref();
    }

    /// Its line in `CLIENT LIST`.
    pub(crate) fn line(&self) -> String {
        let (Self { number, peer, local, begun, .. }, description) = (self, self.description());
        let Description { name, library: [library, release], activity, .. } = &*description;
        let Activity { subscriptions: [channels, patterns, shard_channels], watched, .. } = activity;
        let (command, active) = activity.last.unwrap_or(("NULL", *begun));
        let (age, idle) = (begun.elapsed().as_secs(), active.elapsed().as_secs());
        let (flags, user) = (description.flags(), description.user());
        let database = activity.space.database().unwrap_or_default();
        let queued = activity.queued.map_or(-1, |count| count as i64);
        let version = if activity.protocol == Protocol::Resp3 { 3 } else { 2 };
        // Some libraries need the fields that never change here.
        format!(
            "id={number} addr={peer} laddr={local} fd=0 name={name} age={age} idle={idle} flags={flags} db={database} \
             sub={channels} psub={patterns} ssub={shard_channels} multi={queued} watch={watched} qbuf=0 qbuf-free=0 \
             argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd={command} user={user} resp={version} \
             lib-name={library} lib-ver={release}\n"
        )
    }
}

impl Description {
    /// Notes that a blocking command has ended.
    pub(crate) fn unblock(&mut self) {
        if std::mem::take(&mut self.is_blocked) {
            self.activity.last = self.activity.last.map(|(name, _)| (name, Instant::now()));
        }
    }

    fn waits(&self) -> bool {
        self.is_blocked || self.subscribes()
    }

    fn subscribes(&self) -> bool {
        self.activity.subscriptions != [0; 3]
    }

    fn user(&self) -> &str {
        self.grant.as_ref().and_then(Grant::name).unwrap_or("default")
    }

    fn flags(&self) -> String {
        let is_in_multi = self.activity.queued.is_some();
        let all = [
            ('O', self.is_monitor),
            ('P', self.subscribes()),
            ('x', is_in_multi),
            ('b', self.is_blocked),
            ('t', self.is_tracking),
        ];
        let flags: String = all.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).collect();
        if flags.is_empty() { "N".to_owned() } else { flags }
    }
}

impl Kill {
    /// Parses the arguments after `CLIENT KILL`: an address, or pairs of conditions. Of a repeated one the last counts, as
    /// in Redis.
    pub(crate) fn parse(args: &[Blob]) -> Result<Self, Failure> {
        let text = |value: &Blob| Blob::from(&value[..value.len().min(FILTER_BYTES_MAX)]);
        match args {
            [] => return Err(Failure::wrong_arity("client|kill")),
            [address] => {
                return Ok(Self {
                    filters: vec![ClientFilter::Peer(text(address))],
                    skips_caller: false,
                    is_by_address: true,
                });
            }
            _ => {}
        }
        let (mut filters, mut skips_caller) = (BTreeMap::new(), true);
        for pair in args.chunks(2) {
            let [word, value] = pair else { return Err(Failure::syntax()) };
            let positive = |name| {
                let number = number::integer(value).filter(|number| *number > 0).map(i64::cast_unsigned);
                number.ok_or_else(|| Failure::generic(format!("{name} should be greater than 0")))
            };
            let word = word.to_ascii_lowercase();
            let filter = match word.as_slice() {
                b"id" => ClientFilter::Ids(vec![positive("client-id")?]),
                b"addr" => ClientFilter::Peer(text(value)),
                b"laddr" => ClientFilter::Local(text(value)),
                b"user" => ClientFilter::User(text(value)),
                b"type" => type_filter(value)?,
                b"maxage" => ClientFilter::SecondsOld(positive("maxage")?),
                b"skipme" if value.eq_ignore_ascii_case(b"yes") || value.eq_ignore_ascii_case(b"no") => {
                    skips_caller = value.eq_ignore_ascii_case(b"yes");
                    continue;
                }
                _ => return Err(Failure::syntax()),
            };
            filters.insert(word, filter);
        }
        Ok(Self { filters: filters.into_values().collect(), skips_caller, is_by_address: false })
    }

    /// The id in its conditions.
    pub(crate) fn id(&self) -> Option<u64> {
        self.filters.iter().find_map(|filter| match filter {
            ClientFilter::Ids(ids) => ids.first().copied(),
            _ => None,
        })
    }

    /// Its reply, if it has closed `count` connections.
    pub(crate) fn reply(&self, count: usize) -> Result<Reply, Failure> {
        match (self.is_by_address, count) {
            (true, 0) => Err(Failure::generic("No such client")),
            (true, _) => Ok(Reply::OK),
            (false, _) => Ok(Reply::number(count)),
        }
    }
}

/// The conditions in the arguments after `CLIENT LIST`.
pub(crate) fn list_filters(args: &[Blob]) -> Result<Vec<ClientFilter>, Failure> {
    match args {
        [] => Ok(Vec::new()),
        [word, kind] if word.eq_ignore_ascii_case(b"type") => Ok(vec![type_filter(kind)?]),
        [word, ids @ ..] if word.eq_ignore_ascii_case(b"id") && !ids.is_empty() => {
            let ids: Option<Vec<u64>> = ids.iter().map(|id| number::integer(id).map(i64::cast_unsigned)).collect();
            let mut ids = ids.ok_or_else(|| Failure::generic("Invalid client ID"))?;
            ids.sort_unstable();
            ids.dedup();
            Ok(vec![ClientFilter::Ids(ids)])
        }
        _ => Err(Failure::syntax()),
    }
}

fn type_filter(name: &[u8]) -> Result<ClientFilter, Failure> {
    match name.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(ClientFilter::Subscribes(false)),
        b"pubsub" => Ok(ClientFilter::Subscribes(true)),
        b"master" | b"primary" | b"replica" | b"slave" => Ok(ClientFilter::Replica),
        _ => Err(Failure::generic(format!("Unknown client type '{:.64}'", String::from_utf8_lossy(name)))),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_connections_are_closed_first_then_waiting_ones_and_the_latest_never() {
        let (list, address, now) = (ClientList::default(), ([127, 0, 0, 1], 9).into(), Instant::now());
        let add = |(number, is_blocked): (u64, bool)| {
            let client = Arc::new(Listed::new(number, address, address, Waker::noop().clone()));
            client.description().activity.last = Some(("get", now - Duration::from_secs(9 - number)));
            client.description().is_blocked = is_blocked;
            list.add(&client);
            client
        };
        let clients = [(0, true), (1, true), (2, false), (8, false), (9, false)].map(add);
        let killed = || Vec::from_iter(clients.iter().filter(|client| client.is_killed()).map(|client| client.number));
        clients[0].description().unblock();
        assert_eq!((list.kill_idlest(now, 1, 2), killed()), (1, vec![2]));
        assert_eq!((list.kill_idlest(now, 1, 2), killed()), (1, vec![1, 2]));
        assert_eq!((list.kill_idlest(now, 1000, 2), killed()), (1, vec![1, 2, 8]));
    }
}
