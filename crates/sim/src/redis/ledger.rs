//! Records the Redis clients' requests and answers, and every committed state of their key spaces, and checks them
//! against each other.
//!
//! | promise | check |
//! |---|---|
//! | a run has the right result, as a whole | each committed run gives the same replies and changes in the model |
//! | a run is done once | no request is committed twice, under whatever idempotency key |
//! | a repeat gets the first answer | the answer has the committed replies |
//! | a finished request changes nothing later | no request is committed after its answer or a definite failure |
//! | a reply shows a committed state, in real-time order | other answers fit a state between their request and their arrival |
//! | an acknowledged message is committed | a run commits the model's messages, and no other answer has any |
//! | keys go only when they should | an expiry isn't early, and an eviction is allowed by the settings |

use std::collections::BTreeMap;
use std::sync::Arc;

use jumpgate_core::replica::Replica;
use jumpgate_core::store::{Effect, Stored};
use jumpgate_types::api::{ContentType, Idempotency, Key, KeySpace, collection_length};
use jumpgate_types::base::{Blob, Instant, PartitionId};
use jumpgate_types::redis::{Access, Publication, Reply, Step};

use super::commits::{self, Commits, Versions};
use super::members::Members;
use super::model::{Context, Entry, State, Value};
use super::plain;
use super::subscribers::Messages;
use super::workload::{is_redis_key, keys};
use crate::checks::{collection, long_string};

/// All requests and states.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    spaces: BTreeMap<KeySpace, Space>,
    partitions: BTreeMap<PartitionId, Partition>,
    requests: Vec<Sent>,
    /// Requests by their gateways and numbers, and those that put a value without a run by that.
    runs: BTreeMap<(u64, u64), usize>,
    puts: BTreeMap<Blob, usize>,
    pub(super) messages: Messages,
    pub(super) may_be_full: bool,
    /// The key spaces whose keys may be evicted, and whether that includes keys without an expiry.
    pub(super) evicts: BTreeMap<KeySpace, bool>,
}

#[derive(Debug)]
struct Space {
    partition: PartitionId,
    states: Vec<State>,
}

#[derive(Debug, Default)]
struct Partition {
    keys: Vec<Key>,
    commits: Commits,
    /// Until when its primary couldn't commit the delete of an expired key, and went by its clock.
    by_clock_until: Instant,
}

/// A request, with all its attempts. A plain operation has the step that it stands for.
#[derive(Debug)]
struct Sent {
    space: KeySpace,
    steps: Vec<Step>,
    access: Access,
    at: Instant,
    /// The number of the last committed state then.
    since: usize,
    watched_in: usize,
    committed: Option<Arc<Vec<Reply>>>,
    /// Its client was told what it has done, or that it has done nothing.
    is_closed: bool,
}

// ---- requests -------------------------------------------------------------------------------------------------------

impl Ledger {
    pub(super) fn add_space(&mut self, space: KeySpace, partition: PartitionId) {
        self.spaces.insert(space, Space { partition, states: vec![State::default()] });
        self.partitions.entry(partition).or_default().keys.extend(keys(space));
    }

    pub(super) fn partition_of(&self, space: KeySpace) -> PartitionId {
        self.spaces[&space].partition
    }

    /// The number of the last committed state.
    pub(super) fn last(&self, space: KeySpace) -> usize {
        self.spaces[&space].states.len() - 1
    }

    /// That state.
    pub(super) fn state(&self, space: KeySpace) -> &State {
        self.spaces[&space].state()
    }

    /// Notes a new request, and returns its number.
    pub(super) fn begin(
        &mut self,
        at: Instant,
        key: &Key,
        steps: Vec<Step>,
        access: Access,
        watched_in: usize,
    ) -> usize {
        let (space, since) = (key.space(), self.last(key.space()));
        self.requests.push(Sent { space, steps, access, at, since, watched_in, committed: None, is_closed: false });
        self.requests.len() - 1
    }

    pub(super) fn note_run(&mut self, request: usize, once: Option<Idempotency>) {
        self.runs.extend(once.and_then(|once| once.gateway_and_number()).map(|id| (id, request)));
    }

    pub(super) fn note_put(&mut self, request: usize, value: Blob) {
        self.puts.insert(value, request);
    }

    /// Checks the answer to a request. Returns the number of the last state that it may have seen.
    pub(super) fn answer(&mut self, now: Instant, request: usize, replies: &[Reply]) -> Result<usize, String> {
        self.requests[request].is_closed = true;
        let sent = &self.requests[request];
        let Space { partition, states } = &self.spaces[&sent.space];
        match &sent.committed {
            Some(committed) if committed[..] == *replies => return Ok(states.len() - 1),
            Some(committed) => return Err(format!("the answer is {replies:?}, but {committed:?} was committed")),
            None => {}
        }
        let fits = |state: &State| {
            let mut after = state.clone();
            after.replay(&sent.steps, replies, &self.context(sent)).is_ok()
                && after.entries == state.entries
                && after.published.is_empty()
        };
        let is_by_clock = self.partitions[partition].by_clock_until >= sent.at;
        let fits = |number: &usize| {
            let state = &states[*number];
            fits(state) || is_by_clock && without_expired(state, now).iter().any(fits)
        };
        let (steps, seen) = (&sent.steps, &states[sent.since..]);
        let wrong = || format!("no committed state explains {replies:?} for {steps:?}: {seen:?}");
        (sent.since..states.len()).rev().find(fits).ok_or_else(wrong)
    }

    /// Whether the request was committed.
    pub(super) fn is_committed(&self, request: usize) -> bool {
        self.requests[request].committed.is_some()
    }

    /// The client was told that the request has done nothing.
    pub(super) fn refuse(&mut self, request: usize) -> Result<(), String> {
        let sent = &mut self.requests[request];
        sent.is_closed = true;
        let done = sent.committed.as_ref().filter(|replies| !replies.is_empty());
        done.map_or(Ok(()), |_| Err(format!("a definite failure, but {:?} was committed", sent.steps)))
    }

    /// Checks that a whole listing has every key that was there since the state `since`.
    pub(super) fn check_listing(
        &self,
        now: Instant,
        space: KeySpace,
        since: usize,
        names: &[Reply],
    ) -> Result<(), String> {
        let states = &self.spaces[&space].states[since..];
        let stays = |key: &Key, state: &State| {
            state.entries.get(key).is_some_and(|entry| entry.ttl.is_none_or(|ttl| ttl.ends_from > now))
        };
        let mut lasting = states[0].entries.keys().filter(|key| states.iter().all(|state| stays(key, state)));
        let missed = lasting.find(|key| !names.contains(&Reply::Text(Blob::from(key.name()))));
        missed.map_or(Ok(()), |key| Err(format!("SCAN has missed {key:?}, and has {names:?}")))
    }

    fn context<'a>(&self, sent: &'a Sent) -> Context<'a> {
        let Sent { space, ref access, at: sent_at, watched_in, .. } = *sent;
        Context { space, access, sent_at, number: self.last(space) + 1, watched_in, may_be_full: self.may_be_full }
    }
}

/// The states that lack some of the keys whose time may be over.
fn without_expired(state: &State, now: Instant) -> Vec<State> {
    let mut states = vec![state.clone()];
    for (key, _) in state.entries.iter().filter(|(_, entry)| entry.ttl.is_some_and(|ttl| ttl.ends_from <= now)) {
        for mut state in states.clone() {
            state.entries.remove(key);
            state.just_expired += 1;
            states.push(state);
        }
    }
    states
}

// ---- commits --------------------------------------------------------------------------------------------------------

impl Ledger {
    /// Replays what a primary has committed since the last look.
    pub(super) fn look(&mut self, now: Instant, primary: &Replica) -> Result<(), String> {
        let Some(partition) = self.partitions.get_mut(&primary.partition()) else { return Ok(()) };
        let is_by_clock = primary.record().copies() < usize::from(crate::clients::MIN_COPIES);
        partition.by_clock_until = if is_by_clock { Instant::FAR } else { partition.by_clock_until.min(now) };
        let spaces = self.spaces.values().filter(|space| space.partition == primary.partition());
        let known = || spaces.flat_map(|space| versions(space.state())).collect();
        let effects = partition.commits.look(primary, &partition.keys, known)?;
        let mut rest = &effects[..];
        while let Some(first) = rest.first() {
            let batch;
            (batch, rest) =
                rest.split_at_checked(1 + usize::from(first.left_after(0))).ok_or("half a run is committed")?;
            self.replay(now, batch)?;
        }
        let is_changed = |key: &Key| {
            effects.iter().any(|effect| effect.key() == Some(key) || matches!(**effect, Effect::Packed { .. }))
        };
        if effects.is_empty() || primary.committed() != primary.status().applied {
            Ok(())
        } else {
            self.check_table(primary, is_changed)
        }
    }

    /// Takes a single effect, or all of a run or an atomic batch.
    fn replay(&mut self, now: Instant, batch: &[Arc<Effect>]) -> Result<(), String> {
        if let Effect::Run { run, published, .. } = &*batch[0] {
            let request = self.runs.get(&(run.gateway, run.number)).ok_or("no client has sent this run")?;
            let (mut changes, mut published) = (Vec::new(), published.clone());
            for effect in &batch[1..] {
                if let Effect::Packed { pack, .. } = &**effect {
                    published.extend(pack.publications());
                    changes.extend(effect.unpacked().into_iter().map(Arc::new));
                } else {
                    changes.push(Arc::clone(effect));
                }
            }
            return self.commit(*request, &run.replies, &changes, &published);
        }
        let first = batch.iter().find_map(|effect| Some((effect, effect.key().filter(|key| is_redis_key(key))?)));
        let Some((effect, key)) = first else { return Ok(()) };
        let by_number = effect.dedup_entry().and_then(|entry| self.runs.get(&entry.once.gateway_and_number()?));
        let request = match (by_number, effect.value()) {
            (Some(request), _) => *request,
            (None, Some(value)) => *self.puts.get(value).ok_or("no client has sent this put")?,
            (None, None) => return self.remove(now, key, effect),
        };
        let reply = plain::reply_by_effects(key.space(), &self.requests[request].steps[0], batch);
        self.commit(request, &Arc::new(vec![reply]), batch, &[])
    }

    fn commit(
        &mut self,
        request: usize,
        replies: &Arc<Vec<Reply>>,
        changes: &[Arc<Effect>],
        published: &[Publication],
    ) -> Result<(), String> {
        let sent = &self.requests[request];
        let before = self.spaces[&sent.space].state();
        let wrong = |what: &str| format!("{what}: {:?} with {replies:?} and {changes:?} on {before:?}", sent.steps);
        if sent.committed.is_some() {
            return Err(wrong("a request is committed twice"));
        } else if sent.is_closed && !(changes.is_empty() && published.is_empty()) {
            return Err(wrong("a request is committed after its client was told otherwise"));
        }
        let (mut after, mut expected) = (before.clone(), versions(before));
        after.replay(&sent.steps, replies, &self.context(sent)).map_err(|why| wrong(&format!("in the model {why}")))?;
        changes.iter().for_each(|effect| commits::apply(&mut expected, effect));
        // Several transactions may have changed a key, and the last one counts.
        for effect in changes.iter().rev() {
            if let Effect::Put { key, value, content_type, version, ttl_ms, .. } = &**effect
                && let Some(entry) = after.entries.get_mut(key)
                && (entry.ttl.is_some(), entry.version) == (ttl_ms.is_some(), None)
                && is_record_of(&entry.value, content_type.as_ref(), value)
            {
                entry.version = Some(*version);
            }
        }
        if versions(&after) != expected || after.entries.len() != expected.len() {
            return Err(wrong(&format!("in the model the changes give {after:?}")));
        }
        let payloads =
            published.iter().filter_map(|it| if let Publication::Message(it) = it { Some(&it.payload) } else { None });
        if !payloads.eq(&after.published) {
            return Err(wrong(&format!("the model publishes {:?}, and the run {published:?}", after.published)));
        }
        let partition = self.partition_of(sent.space);
        for key in changes.iter().filter_map(|effect| effect.key()).filter(|key| key.is_storable()) {
            self.messages.change(partition, key);
        }
        after.published.drain(..).for_each(|payload| self.messages.commit(partition, payload));
        after.date_back(before, self.last(sent.space) + 1, sent.since);
        // A run that has counted an expired key commits its delete before its own changes, unless it has none.
        after.just_expired *= i64::from(changes.is_empty());
        self.spaces.get_mut(&sent.space).expect("it was used").states.push(after);
        self.requests[request].committed = Some(Arc::clone(replies));
        Ok(())
    }

    /// Takes an expiry or an eviction.
    fn remove(&mut self, now: Instant, key: &Key, effect: &Effect) -> Result<(), String> {
        let space = self.spaces.get_mut(&key.space()).ok_or("no client uses this database")?;
        let mut state = space.state().clone();
        let ttl = state.entries.remove(key).map(|entry| entry.ttl);
        let is_right = match (effect, ttl) {
            (Effect::Delete { expired: true, .. }, Some(Some(ttl))) => ttl.ends_from <= now,
            (Effect::Evict { .. }, Some(ttl)) => self.evicts.get(&key.space()).is_some_and(|all| *all || ttl.is_some()),
            _ => false,
        };
        if !is_right {
            return Err(format!("a key goes without a reason: {effect:?} at {now} on {:?}", space.state()));
        }
        state.just_expired += i64::from(matches!(effect, Effect::Delete { .. }));
        space.states.push(state);
        self.messages.change(space.partition, key);
        Ok(())
    }

    /// Compares a copy that has applied all commits with the model. It reads the members of the keys that are `chosen`.
    pub(super) fn check_table(&self, copy: &Replica, chosen: impl Fn(&Key) -> bool) -> Result<(), String> {
        for key in self.partitions.get(&copy.partition()).into_iter().flat_map(|partition| &partition.keys) {
            let (stored, entry) = (copy.table().read(key), self.state(key.space()).entries.get(key));
            let members = stored.filter(|_| chosen(key)).and_then(|it| collection(copy.table(), it)).map(Members::of);
            let is_same = |(stored, entry): (&Stored, &Entry)| {
                (Some(stored.version()), stored.expires_at().is_some()) == (entry.version, entry.ttl.is_some())
                    && match &entry.value {
                        Value::Collection(expected) if chosen(key) => members.as_ref() == Some(expected),
                        Value::Text(expected) if chosen(key) && stored.rows().is_some() => {
                            long_string(copy.table(), stored).is_some_and(|it| it.part(0..it.len())[..] == expected[..])
                        }
                        value => is_record_of(value, stored.content_type().as_ref(), stored.value()),
                    }
            };
            if !stored.zip(entry).map_or(stored.is_none() && entry.is_none(), is_same) {
                let found = stored.map(Stored::to_record);
                return Err(format!("a table has {found:?} with {members:?} for {key:?}, but the model {entry:?}"));
            }
        }
        Ok(())
    }

    /// A key of `space` that has a time to live.
    pub(super) fn expiring(&self, space: KeySpace) -> Option<&Key> {
        self.spaces[&space].state().entries.iter().find_map(|(key, entry)| entry.ttl.map(|_| key))
    }
}

impl Space {
    fn state(&self) -> &State {
        self.states.last().expect("it begins with the empty one")
    }
}

/// Whether a record has this value. Of a collection or a long string it tells only type and length.
fn is_record_of(value: &Value, content_type: Option<&ContentType>, bytes: &[u8]) -> bool {
    content_type.and_then(ContentType::collection) == value.kind()
        && match value {
            Value::Text(text) if content_type.is_some_and(ContentType::is_long_string) => {
                text.len() as u64 == collection_length(bytes)
            }
            Value::Text(text) => text[..] == *bytes,
            Value::Collection(members) => members.all.len() as u64 == collection_length(bytes),
        }
}

fn versions(state: &State) -> Versions {
    state.entries.iter().filter_map(|(key, entry)| Some((key.clone(), entry.version?))).collect()
}
