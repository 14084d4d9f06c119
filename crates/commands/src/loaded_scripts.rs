//! The scripts of `SCRIPT LOAD`. They are stored in a hidden database, so every node finds them, also after a failover.
//!
//! There are two bounded queues of scripts, called *shelves*: one for clients that may write, and one for clients that may only read.
//! A new script evicts the oldest scripts of its own shelf.
//!
//! | key | value |
//! |---|---|
//! | shelf `t` digest | the text |
//! | shelf `o` number | the digest of the script with this sequence number |
//! | shelf `f`, `n`, `b` | the number of the oldest script, that of the next one, and the bytes of all |
//! | `g` | the generation, which rises with each `SCRIPT FLUSH`. It tells gateways to drop their copies |
//! | `l` | the [libraries of functions](crate::functions). `SCRIPT FLUSH` leaves them |
//! | `e` | the last changes of libraries that came by the cluster port: each one's digest, and the slot of a node that has sent it |

use jumpgate_types::api::{Database, Key, KeySpace};
use jumpgate_types::base::{Blob, Slot, limits};
use jumpgate_types::codec;
use jumpgate_types::redis::{Digest, Failure, Reply, Step, Words};

use crate::args::Args;
use crate::draft::Draft;
use crate::edit::{Condition, Edit, Record};
use crate::functions::Change;
use crate::number;

/// The longest script.
pub const SCRIPT_BYTES_MAX: usize = limits::VALUE_BYTES_MAX;
const OF_WRITERS: Shelf = Shelf { name: b'w', count_max: 10_000, bytes_max: SCRIPT_BYTES_MAX };
const OF_READERS: Shelf = Shelf { name: b'r', count_max: 1000, bytes_max: 1 << 20 };
const GENERATION: &[u8] = b"g";
const LIBRARIES: &[u8] = b"l";
const SENDERS: &[u8] = b"e";
/// So many senders of changes are remembered: those of four changes in the largest cluster.
const SENDERS_MAX: usize = 256;

#[derive(Clone, Copy)]
struct Shelf {
    /// The first byte of its keys.
    name: u8,
    count_max: i64,
    bytes_max: usize,
}

/// A step for the hidden database. Each reply is a list that begins with the generation.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// Adds a script.
    Load(&'a Digest, &'a [u8]),
    /// Returns the text of a script, or nil.
    Find(&'a Digest),
    /// Returns 1 or 0 for each script.
    Exists(&'a [Digest]),
    /// Removes all scripts.
    Flush,
    /// Returns the version of the libraries' record, and its value unless the version is this one. Since level 4.
    Libraries(u64),
    /// Makes an [encoded](Change::encode) change of them. Since level 4.
    ChangeLibraries(&'a [u8]),
    /// The same for a change with this digest that a client has sent to the cluster port of this node. Clients of Redis Cluster
    /// send it to every node, so it succeeds once at each. Since level 5.
    ChangeLibrariesAt(&'a [u8], &'a Digest, Slot),
}

impl Request<'_> {
    /// The key by which its run finds the database.
    #[must_use]
    pub fn key() -> Key {
        key(&[GENERATION])
    }

    /// The key of the libraries' record.
    #[must_use]
    pub fn libraries_key() -> Key {
        key(&[LIBRARIES])
    }

    /// Whether it changes nothing.
    #[must_use]
    pub const fn is_read(self) -> bool {
        matches!(self, Self::Find(_) | Self::Exists(_) | Self::Libraries(_))
    }

    /// Its step.
    #[must_use]
    pub fn step(self) -> Step {
        let words: Words = match self {
            Self::Load(digest, text) => [b"load", &digest[..], text].into_iter().collect(),
            Self::Find(digest) => [b"find", &digest[..]].into_iter().collect(),
            Self::Exists(digests) => [&b"exists"[..]].into_iter().chain(digests.iter().map(|it| &it[..])).collect(),
            Self::Flush => [b"flush"].into_iter().collect(),
            Self::Libraries(version) => [&b"libraries"[..], &version.to_le_bytes()].into_iter().collect(),
            Self::ChangeLibraries(change) => [b"change", change].into_iter().collect(),
            Self::ChangeLibrariesAt(change, digest, node) => {
                [b"change-at", change, &[&digest[..], &[node.0]].concat()].into_iter().collect()
            }
        };
        Step::Call(words.into())
    }
}

/// Executes the step of a [`Request`].
pub(crate) fn execute(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let generation = read_number(draft, &Request::key())?;
    let mut replies = vec![Reply::Number(generation)];
    match args.get(0) {
        b"load" => {
            let shelf = if draft.run().access.may_write { OF_WRITERS } else { OF_READERS };
            shelf.load(draft, args.get(1), args.value(2))?;
        }
        b"find" => replies.push(find(draft, args.get(1))?.map_or(Reply::Null, Reply::Text)),
        b"exists" => {
            for digest in args.iter_from(1) {
                replies.push(Reply::number(find(draft, digest)?.is_some()));
            }
        }
        b"flush" => {
            let libraries = read(draft, &Request::libraries_key())?;
            draft.flush()?;
            libraries.into_iter().try_for_each(|value| write(draft, &Request::libraries_key(), value))?;
            write_number(draft, &Request::key(), generation + 1)?;
            replies[0] = Reply::Number(generation + 1);
        }
        b"libraries" => {
            let version = draft.stored_version(&Request::libraries_key())?.0;
            replies.push(Reply::number(version));
            if args.get(1) != version.to_le_bytes() {
                replies.push(Reply::Text(read(draft, &Request::libraries_key())?.unwrap_or_default()));
            }
        }
        b"change" => change_libraries(draft, change_in(args)?)?,
        b"change-at" => change_libraries_at(draft, change_in(args)?, args.get(2))?,
        _ => return Err(Failure::syntax()),
    }
    Ok(Reply::List(replies))
}

fn change_in(args: Args<'_>) -> Result<Change, Failure> {
    codec::decode(args.get(1)).map_err(|_| Failure::syntax())
}

/// `sender` is the change's digest, and then its node's slot.
fn change_libraries_at(draft: &mut Draft<'_>, change: Change, sender: &[u8]) -> Result<(), Failure> {
    let digest = sender.get(..size_of::<Digest>()).filter(|digest| digest.len() + 1 == sender.len());
    let digest = digest.ok_or_else(Failure::syntax)?;
    let record = read(draft, &key(&[SENDERS]))?.unwrap_or_default();
    let mut senders: Vec<&[u8]> = record.chunks_exact(sender.len()).collect();
    let is_of_change = |known: &&[u8]| known.starts_with(digest);
    let libraries = read(draft, &Request::libraries_key())?.unwrap_or_default();
    draft.spend(libraries.len() / 256, libraries.len())?;
    let is_echo = senders.iter().any(is_of_change) && !senders.contains(&sender) && change.is_made_in(&libraries)?;
    if !is_echo {
        change_libraries(draft, change)?;
        senders.retain(|known| !is_of_change(known));
    }
    senders.push(sender);
    write(draft, &key(&[SENDERS]), senders[senders.len().saturating_sub(SENDERS_MAX)..].concat().into())
}

fn change_libraries(draft: &mut Draft<'_>, change: Change) -> Result<(), Failure> {
    let (key, before) = (Request::libraries_key(), read(draft, &Request::libraries_key())?.unwrap_or_default());
    // The libraries are read and written again. A flush must work however little memory is free.
    let copies = if matches!(change, Change::Flush(_)) { 0 } else { 2 };
    draft.spend(before.len() / 256, copies * before.len())?;
    let after = change.apply(&before)?;
    if after.len() > before.len() {
        draft.deny_oom();
    }
    if after.is_empty() { take(draft, &key).map(drop) } else { write(draft, &key, after.into()) }
}

impl Shelf {
    fn key(self, kind: u8, rest: &[u8]) -> Key {
        key(&[&[self.name, kind], &rest[..rest.len().min(size_of::<Digest>())]])
    }

    fn load(self, draft: &mut Draft<'_>, digest: &[u8], text: Blob) -> Result<(), Failure> {
        if text.len() > self.bytes_max || draft.has(&self.key(b't', digest))? {
            return Ok(());
        }
        draft.deny_oom();
        let counters = [b'f', b'n', b'b'].map(|kind| self.key(kind, &[]));
        let (mut first, next) = (read_number(draft, &counters[0])?, read_number(draft, &counters[1])?);
        let mut bytes = read_number(draft, &counters[2])? + text.len() as i64;
        while first < next && (next - first >= self.count_max || bytes > self.bytes_max as i64) {
            let oldest = take(draft, &self.key(b'o', &first.to_be_bytes()))?;
            bytes -= take(draft, &self.key(b't', &oldest))?.len() as i64;
            first += 1;
        }
        write(draft, &self.key(b'o', &next.to_be_bytes()), Blob::from(digest))?;
        write(draft, &self.key(b't', digest), text)?;
        counters.iter().zip([first, next + 1, bytes]).try_for_each(|(key, number)| write_number(draft, key, number))
    }
}

fn key(parts: &[&[u8]]) -> Key {
    Key::in_space(KeySpace::Database(Database::SCRIPTS), &parts.concat()).expect("these keys are short")
}

fn find(draft: &mut Draft<'_>, digest: &[u8]) -> Result<Option<Blob>, Failure> {
    match read(draft, &OF_WRITERS.key(b't', digest))? {
        None => read(draft, &OF_READERS.key(b't', digest)),
        found => Ok(found),
    }
}

fn read(draft: &mut Draft<'_>, key: &Key) -> Result<Option<Blob>, Failure> {
    Ok(draft.read(key)?.map(|record| record.value.clone()))
}

fn read_number(draft: &mut Draft<'_>, key: &Key) -> Result<i64, Failure> {
    Ok(read(draft, key)?.and_then(|text| number::integer(&text)).unwrap_or(0))
}

fn take(draft: &mut Draft<'_>, key: &Key) -> Result<Blob, Failure> {
    let value = read(draft, key)?.unwrap_or_default();
    draft.edit(key, &Edit::DELETE).map(|_| value)
}

fn write(draft: &mut Draft<'_>, key: &Key, value: Blob) -> Result<(), Failure> {
    let record = Box::new(Record { value, content_type: None, ttl: None });
    draft.edit(key, &Edit::Store { record, condition: Condition::Always }).map(drop)
}

fn write_number(draft: &mut Draft<'_>, key: &Key, number: i64) -> Result<(), Failure> {
    write(draft, key, number.to_string().into_bytes().into())
}
