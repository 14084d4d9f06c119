//! Commands that only nodes send. Gateways use them to read a page of a collection or a [`long_string`], to restore a collection or a
//! string ([`string_parts`]) in parts, to [`merge`] a collection, for a [`hold_renewal`], and to name the author of a step. A primary
//! uses one to remove expired fields.
//!
//! They aren't in the [table](crate::table), so neither Redis clients nor scripts can call them.
//!
//! ```text
//! first part ─▶ a staging key, which expires ─▶ further parts ─▶ last part: renamed to the collection's key
//! ```

pub mod hold_renewal;
pub mod long_string;
pub mod memory_use;
pub mod merge;
pub mod string_parts;

use std::time::Duration;

pub use jumpgate_collections::{Collection, End};
use jumpgate_collections::{Hash, Head, List, Set, SortedSet, Stream, Typed};
use jumpgate_types::api::members::{ExpiringPart, Member, MemberPage, PageAnswer, PageQuery};
use jumpgate_types::api::{CollectionKind, Item, Key};
use jumpgate_types::base::limits;
use jumpgate_types::codec::{self, CodecError};
use jumpgate_types::redis::{Call, ErrorCode, Failure, Reply, Step, Words};

use crate::args::Args;
use crate::dispatch;
use crate::draft::Draft;
use crate::edit::{Edit, ExpireCondition, Expiry};
use crate::events::EventClass;
use crate::spec::{FILL, Handler, L3, L4, L5, NO_KEYS, ONE, READ, Spec, TWO, WRITE, row};

/// A staging key expires this long after its latest part.
pub const STAGING_TTL: Duration = Duration::from_secs(600);

static PAGE: Spec = row("jumpgate.page", L3, 3, READ, ONE, "", "", "", "", Handler::Draft(page));
static RESTORE: Spec = row("jumpgate.restore", L3, -4, FILL, TWO, "", "", "", "", Handler::Draft(restore));
static EXPIRE: Spec = row("jumpgate.expire", L4, 2, WRITE, ONE, "", "", "", "", Handler::Draft(expire_fields));
static AUTHOR: Spec = row("jumpgate.author", L4, 2, READ, NO_KEYS, "", "", "", "", Handler::Draft(set_author));
static OVERDRAW: Spec = row("jumpgate.overdraw", L5, -2, FILL, NO_KEYS, "", "", "", "", Handler::Draft(overdraw));
/// The commands that store parts.
static RESTORING: [&Spec; 5] =
    [&RESTORE, &merge::STAGE, &merge::MERGE, &merge::MERGE_UNREMEMBERED, &string_parts::RESTORE_STRING];
/// The most fields that one expiry step of the primary removes from a hash. Other writers wait meanwhile.
const EXPIRED_AT_ONCE: usize = 4096;

/// The row of one of these commands.
pub(crate) fn find(name: &[u8]) -> Option<&'static Spec> {
    [&PAGE, &EXPIRE, &AUTHOR, &OVERDRAW, &long_string::READ_STRING]
        .into_iter()
        .chain(RESTORING)
        .find(|spec| spec.name.as_bytes() == name)
}

/// Whether `call` stores a part.
pub(crate) fn is_restoring(call: &Call) -> bool {
    let name = call.words.iter().next();
    RESTORING.into_iter().chain([&OVERDRAW]).any(|spec| Some(spec.name.as_bytes()) == name)
}

// ---- at the gateway -------------------------------------------------------------------------------------------------

/// The step that reads a page of `key`. [`page_answer`] reads its reply.
///
/// # Errors
/// If the query doesn't fit into a message.
pub fn page_step(key: &Key, query: &PageQuery) -> Result<Step, Failure> {
    Ok(step(&[PAGE.name.as_bytes(), key.name(), &encoded(|out| codec::encode_into(query, out))?]))
}

/// The answer in the reply to a [`page_step`].
///
/// # Errors
/// If the step has failed.
pub fn page_answer(reply: &Reply) -> Result<PageAnswer, Failure> {
    match reply {
        Reply::Text(bytes) => codec::decode(bytes).map_err(unreadable),
        Reply::List(parts) if !parts.is_empty() => page_answer(&parts[0]),
        Reply::Error(failure) => Err(failure.clone()),
        _ => Err(Failure::generic("the primary's reply is no page")),
    }
}

/// When each field on that page expires. Empty if none does.
#[must_use]
pub fn page_deadlines(reply: &Reply) -> Vec<Option<u64>> {
    let Reply::List(parts) = reply else { return Vec::new() };
    parts
        .iter()
        .skip(1)
        .map(|it| if let Reply::Number(at_ms) = it { Some(at_ms.cast_unsigned()) } else { None })
        .collect()
}

/// The step that removes up to `EXPIRED_AT_ONCE` expired fields of the hash `key`.
#[must_use]
pub fn expire_step(key: &Key) -> Step {
    step(&[EXPIRE.name.as_bytes(), key.name()])
}

/// The first call of a transaction whose key events are to name `author`. It needs level 4.
#[must_use]
pub fn author_call(author: u64) -> Call {
    [AUTHOR.name.as_bytes(), &author.to_le_bytes()].iter().collect::<Words>().into()
}

/// The step that adds `part` to the collection under `staging`, which is `key` itself if there is only one part. It replies 0
/// if the key exists and has to stay, and 1 otherwise. A last part can only be repeated as a `LastPart` of `jumpgate-requests`.
///
/// # Errors
/// If the part doesn't fit into a message.
pub fn restore_step(key: &Key, staging: &Key, part: &ExpiringPart) -> Result<Step, Failure> {
    part_step(&RESTORE, key, staging, part)
}

fn part_step(command: &Spec, key: &Key, staging: &Key, part: &ExpiringPart) -> Result<Step, Failure> {
    let bytes = encoded(|out| codec::encode_into(&part.part, out))?;
    step_with_deadlines(&[command.name.as_bytes(), key.name(), staging.name(), &bytes], part)
}

/// A step that stores a part, with the permission to use the [overdraft](crate::source::MemoryQuota::overdraft_bytes). It needs
/// level 5.
#[must_use]
pub fn overdrawing(part: &Step) -> Step {
    let words = part.calls().iter().flat_map(|call| call.words.iter());
    Step::Call(std::iter::once(OVERDRAW.name.as_bytes()).chain(words).collect::<Words>().into())
}

/// Whether `steps` is one step that [`overdrawing`] has made.
#[must_use]
pub fn is_overdrawing(steps: &[Step]) -> bool {
    matches!(steps, [Step::Call(call)] if call.words.iter().next() == Some(OVERDRAW.name.as_bytes()))
}

/// The deadlines of fields travel in an additional last word, which needs level 4.
fn step_with_deadlines(words: &[&[u8]], part: &ExpiringPart) -> Result<Step, Failure> {
    if part.fields_expire_at_ms.is_empty() {
        return Ok(step(words));
    }
    Ok(step(&[words, &[&encoded(|out| codec::encode_into(&part.fields_expire_at_ms, out))?]].concat()))
}

/// The part in the `nth` argument, and its deadlines if there are more arguments than `count`.
fn part_in(args: Args<'_>, nth: usize, count: usize) -> Result<ExpiringPart, Failure> {
    let deadlines = (args.count() > count).then(|| codec::decode(args.get(count))).transpose().map_err(unreadable)?;
    Ok(ExpiringPart::new(codec::decode(args.get(nth)).map_err(unreadable)?, deadlines.unwrap_or_default()))
}

/// The members of a collection in a listing with values, if they lie inside its head.
#[must_use]
pub fn listed_members(item: &Item) -> Option<Vec<Member>> {
    Collection::read(item.collection()?, item.value.as_ref()?, None)?.inline_members()
}

/// The size of the rows of a collection in a listing; 0 for other keys.
#[must_use]
pub fn listed_row_bytes(item: &Item) -> u64 {
    Head::row_bytes(item.content_type.as_ref(), item.value.as_deref().unwrap_or_default()) as u64
}

fn step(words: &[&[u8]]) -> Step {
    Step::Call(words.iter().collect::<Words>().into())
}

fn encoded(encode: impl FnOnce(&mut Vec<u8>) -> Result<(), CodecError>) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    encode(&mut bytes).map_err(|error| Failure::new(ErrorCode::TooLarge, error.to_string()))?;
    Ok(bytes)
}

fn unreadable(error: CodecError) -> Failure {
    Failure::generic(format!("the gateway and the primary don't understand each other: {error}"))
}

// ---- at the primary -------------------------------------------------------------------------------------------------

fn page(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let key = args.key(1)?;
    let answer = read_page(draft, &key, codec::decode(args.get(2)).map_err(unreadable)?)?;
    let reply = Reply::Text(encoded(|out| codec::encode_into(&answer, out))?.into());
    let deadlines = match (&answer, draft.collection(&key)?) {
        (PageAnswer::Page(page), Some(collection)) => collection.deadlines_of(&page.members),
        _ => Vec::new(),
    };
    if deadlines.is_empty() {
        return Ok(reply);
    }
    Ok(Reply::List(
        [reply].into_iter().chain(deadlines.into_iter().map(|it| it.map_or(Reply::Null, Reply::number))).collect(),
    ))
}

fn expire_fields(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    draft.expired_fields_max = EXPIRED_AT_ONCE;
    draft.read(&args.key(1)?).map(|_| Reply::OK)
}

fn overdraw(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let args = args.without_name();
    let spec = RESTORING.into_iter().find(|spec| spec.name.as_bytes() == args.get(0) && spec.takes(args.count()));
    draft.allow_overdraft();
    dispatch::call(spec.ok_or_else(Failure::syntax)?, args, draft)
}

fn set_author(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    draft.author = Some(u64::from_le_bytes(args.get(1).try_into().map_err(|_| Failure::syntax())?));
    Ok(Reply::OK)
}

fn read_page(draft: &mut Draft<'_>, key: &Key, query: PageQuery) -> Result<PageAnswer, Failure> {
    let Some(ttl) = draft.read(key)?.map(|record| record.ttl) else { return Ok(PageAnswer::Missing) };
    let Some(collection) = draft.collection(key)? else { return Ok(PageAnswer::String) };
    let (version, limit) = (draft.stored_version(key)?, query.limit.min(limits::PAGE_ITEMS_MAX as u32));
    // The length of a stream leaves out its groups.
    let most = if collection.kind() == CollectionKind::Stream {
        4 * limit as usize
    } else {
        collection.len().min(limit as usize)
    };
    draft.spend(most / 4, 0)?;
    let Some(page) = collection.page(&PageQuery { limit, ..query }, version) else { return Ok(PageAnswer::Replaced) };
    draft.spend(0, page.members.iter().map(Member::bytes).sum())?;
    Ok(PageAnswer::Page(MemberPage {
        kind: collection.kind(),
        length: collection.len() as u64,
        version: version.0,
        expires_in_ms: ttl.map(|ttl| ttl.ms()),
        members: page.members,
        cursor: page.next.map(|cursor| cursor.to_text()),
    }))
}

fn restore(args: Args<'_>, draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let (key, staging) = (args.key(1)?, args.key(2)?);
    let expiring = part_in(args, 3, 4)?;
    let part = &expiring.part;
    let is_kept = part.create && draft.has(&key)?;
    if is_kept || part.offset == 0 && part.members.is_empty() {
        if staging != key {
            draft.edit(&staging, &Edit::DELETE)?;
        }
        return Ok(Reply::number(!is_kept));
    }
    let staged = if staging == key { 0 } else { draft.collection(&staging)?.map_or(0, count_staged) };
    if staged == part.offset {
        add_members(draft, &staging, &expiring)?;
    } else if staged != part.offset.saturating_add(part.members.len() as u64) {
        return Err(missing_part(staged, part.offset, "members"));
    }
    end_part(draft, &key, &staging, part.more, part.ttl_ms)
}

/// Keeps the `staging` key if `more` parts follow. Otherwise `key` gets what was staged, for `ttl_ms`.
fn end_part(
    draft: &mut Draft<'_>,
    key: &Key,
    staging: &Key,
    more: bool,
    ttl_ms: Option<u64>,
) -> Result<Reply, Failure> {
    if more {
        return expire(draft, staging, Some(STAGING_TTL.as_millis() as u64));
    }
    if staging != key {
        draft.rename(staging, key)?;
    }
    draft.notify(EventClass::Generic, "restore", key);
    expire(draft, key, ttl_ms)
}

/// The number of members that the parts of a restore have brought.
fn count_staged(collection: Collection) -> u64 {
    if collection.kind() == CollectionKind::Stream {
        Stream::of(collection).restored()
    } else {
        collection.len() as u64
    }
}

fn expire(draft: &mut Draft<'_>, key: &Key, ttl_ms: Option<u64>) -> Result<Reply, Failure> {
    let expire = |ms| Edit::Expire { expiry: Expiry::For(ms), condition: ExpireCondition::default() };
    draft.edit(key, &ttl_ms.map_or(Edit::Persist, expire)).map(|_| Reply::Number(1))
}

fn missing_part(staged: u64, offset: u64, units: &str) -> Failure {
    Failure::generic(format!(
        "the upload has {staged} {units}, not {offset}: a part is missing, or the upload has ended or expired"
    ))
}

fn add_members(draft: &mut Draft<'_>, key: &Key, expiring: &ExpiringPart) -> Result<(), Failure> {
    let part = &expiring.part;
    match part.kind {
        CollectionKind::Hash => extend::<Hash>(draft, key, expiring),
        CollectionKind::List => extend::<List>(draft, key, expiring),
        CollectionKind::Set => extend::<Set>(draft, key, expiring),
        CollectionKind::SortedSet => extend::<SortedSet>(draft, key, expiring),
        CollectionKind::Stream => {
            extend::<Stream>(draft, key, expiring)?;
            let mut stream: Stream = draft.open(key)?;
            stream.set_restored(part.more.then(|| part.offset + part.members.len() as u64));
            draft.save(key, stream)
        }
    }
}

/// Adds the members of a part. The first one replaces what `key` holds.
fn extend<T: Restorable>(draft: &mut Draft<'_>, key: &Key, expiring: &ExpiringPart) -> Result<(), Failure> {
    let is_first = expiring.part.offset == 0;
    let mut collection = if is_first { T::default() } else { draft.open(key)? };
    add_all(draft, &mut collection, expiring)?;
    if is_first { draft.store(key, collection) } else { draft.save(key, collection) }
}

fn add_all<T: Restorable>(draft: &mut Draft<'_>, collection: &mut T, expiring: &ExpiringPart) -> Result<(), Failure> {
    let ExpiringPart { part, fields_expire_at_ms: deadlines, .. } = expiring;
    part.members.iter().try_for_each(|member| draft.check_member(member.strings().map(|string| string.len())))?;
    draft.spend(part.members.len() + 2 * deadlines.len(), part.members.iter().map(Member::bytes).sum())?;
    for (member, number) in part.members.iter().zip(part.offset + 1..) {
        if !member.fits(T::KIND) {
            return Err(Failure::generic(format!("member {number} doesn't have the fields of a {}'s", T::KIND.name())));
        }
        if !collection.add(member) {
            return Err(Failure::generic(format!("member {number} is in the {} twice", T::KIND.name())));
        }
    }
    part.members.iter().zip(deadlines).for_each(|(member, deadline)| collection.expire(member, *deadline));
    Ok(())
}

/// Gives a field that was added to a hash its deadline.
pub fn expire_member(collection: &mut Collection, member: &Member, deadline: u64) {
    let mut hash = Hash::of(std::mem::replace(collection, Collection::new(CollectionKind::Hash)));
    hash.expire(member, Some(deadline));
    *collection = hash.into_collection();
}

/// Adds a member that fits to a collection of any type. Returns whether it is new.
pub fn add_member(collection: &mut Collection, member: &Member) -> bool {
    fn add<T: Restorable>(collection: &mut Collection, member: &Member) -> bool {
        let mut typed = T::of(std::mem::replace(collection, Collection::new(T::KIND)));
        let is_new = typed.add(member);
        *collection = typed.into_collection();
        is_new
    }
    match collection.kind() {
        CollectionKind::Hash => add::<Hash>(collection, member),
        CollectionKind::List => add::<List>(collection, member),
        CollectionKind::Set => add::<Set>(collection, member),
        CollectionKind::SortedSet => add::<SortedSet>(collection, member),
        CollectionKind::Stream => add::<Stream>(collection, member),
    }
}

/// A collection that is built from the members of parts.
trait Restorable: Typed {
    /// Adds a member that fits. Returns whether it is new.
    fn add(&mut self, member: &Member) -> bool;

    /// Gives a member that was added its deadline. Only fields have any.
    fn expire(&mut self, _: &Member, _deadline: Option<u64>) {}
}

impl Restorable for Hash {
    fn add(&mut self, member: &Member) -> bool {
        matches!(member, Member::Field(field, value) if self.insert(field, value))
    }

    fn expire(&mut self, member: &Member, deadline: Option<u64>) {
        if let Member::Field(field, _) = member {
            self.set_deadline(field, deadline.map(|it| it.min(crate::hashes::expiry::DEADLINE_MAX)));
        }
    }
}

impl Restorable for List {
    fn add(&mut self, member: &Member) -> bool {
        member.strings().for_each(|value| self.push(End::Right, value));
        true
    }
}

impl Restorable for Set {
    fn add(&mut self, member: &Member) -> bool {
        matches!(member, Member::Plain(value) if self.insert(value))
    }
}

impl Restorable for SortedSet {
    fn add(&mut self, member: &Member) -> bool {
        matches!(member, Member::Scored(value, score) if self.insert(value, *score).is_none())
    }
}

impl Restorable for Stream {
    fn add(&mut self, member: &Member) -> bool {
        matches!(member, Member::Stream(member) if self.restore(member))
    }
}
