//! `/v1/restore`, `/v1/merge` and `/v1/strings/parts`, for imports: they store collections and strings, or merge
//! collections into existing ones.
//!
//! A value may come in several parts. The parts are gathered under a staging key in the same partition, so that the
//! last part can rename that key in one step. The *upload* is the random number in the staging key's name. Clients need
//! no permission for that key.
//!
//! A merge has a route of its own, because an earlier release would ignore a parameter and replace the key.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Buf;
use futures_util::{Stream, StreamExt as _, stream};
use jumpgate_commands::internal::merge::{Keys, Merged, merge_step, stage_step};
use jumpgate_commands::internal::string_parts::restore_string_step;
use jumpgate_commands::internal::{self, End};
use jumpgate_requests::lane::{Client, Lane, Numbering, Queued};
use jumpgate_requests::uploads::{LastPart, upload_number};
use jumpgate_types::api::batch::BatchResultJson;
use jumpgate_types::api::json::{from_base64, read_metered_body};
use jumpgate_types::api::members::{
    ENCODED_PART, ExpiringPart, Part, PartResult, PartResultsJson, STAGING, check_deadlines,
};
use jumpgate_types::api::metered_json::Meter;
use jumpgate_types::api::string_parts::StringPart;
use jumpgate_types::api::{CollectionKind, Key, KeySpace};
use jumpgate_types::base::{Feature, limits};
use jumpgate_types::codec;
use jumpgate_types::redis::{Access, Protocol, Reply, Step};
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use warp::http::header::CONTENT_TYPE;

use super::admin::refuse_forms_of_pages;
use crate::access::Role;
use crate::http::answers::{HandlerResult, ONLY_POST, json, other_method};
use crate::http::problem::Problem;
use crate::http::request::body::{Body, BodyLimit, parse};
use crate::http::request::call::{Call, key_named};
use crate::shared::clock::{millis_now, now};
use crate::shared::partition_keys::{NAMES_TRIED_MAX, PartitionKeys, partition_of};
use crate::shared::{GRACE, Shared, wait};

/// Parts under way at once.
const PARTS_AT_ONCE: usize = 64;
/// The most members in the parts under way. More would occupy the workers of a primary and its backups for too long.
const MEMBERS_AT_ONCE: usize = 40_000;
/// The largest body, in percent of the largest field with its value: base64 adds a third.
const BODY_PERCENT: usize = 150;

/// What a request does with its parts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Restore,
    Merge,
    Strings,
}

/// The body of a request.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct PartsJson<P> {
    parts: Vec<P>,
}

enum AnyPart {
    Collection(ExpiringPart),
    String(StringPart),
}

/// The fields that both kinds of part have.
struct Envelope<'a> {
    key_base64: &'a str,
    offset: u64,
    /// The number of members or pieces.
    count: usize,
    more: bool,
    upload: Option<&'a str>,
    ttl_ms: Option<u64>,
    create: bool,
}

/// What the parts of one merge request share.
struct Merge {
    end: End,
    remembers: bool,
    ledgers: PartitionKeys,
}

pub(crate) async fn handle<S, B>(shared: &Shared, call: &Call, body: &mut Body<S>, route: Route) -> HandlerResult
where
    S: Stream<Item = Result<B, warp::Error>> + Send + Unpin + 'static,
    B: Buf,
{
    if let Some(answer) = other_method(&call.method, ONLY_POST) {
        return answer;
    }
    refuse_forms_of_pages(call)?;
    call.refuse_all_but_parameters(&["overdraft", "end", "remember"])?;
    call.redirect(shared)?;
    let merge = (route == Route::Merge).then(|| Merge::of(call)).transpose()?;
    let overdraws = call.query().switch("overdraft")?;
    if (overdraws || merge.as_ref().is_some_and(|merge| !merge.remembers))
        && !shared.core.level().has(Feature::LeanImports)
    {
        return Err(Problem::level_too_low(Feature::LeanImports));
    }
    let member_bytes = (2 * shared.string_bytes_max()).min(limits::MEMBER_BYTES_MAX);
    let limit = BodyLimit::Batch(member_bytes * BODY_PERCENT / 100 + 2 * limits::BATCH_BYTES_MIN);
    let is_encoded = route != Route::Strings && call.headers.get(CONTENT_TYPE).is_some_and(|kind| kind == ENCODED_PART);
    let (bytes, mut charge) = match is_encoded {
        true => body.read_within(limit, &shared.options, &shared.pool).await?,
        false => body.read_json(limit, &shared.options, &shared.pool).await?,
    };
    // Parse on another thread: a million members would block the worker for too long.
    let read = move |meter: &Meter<'_>| {
        if is_encoded { encoded_part_in(&bytes, meter) } else { parts_in(&bytes, route, meter) }
    };
    let parsed = spawn_blocking(move || parse(&mut charge, read).map(|parts| (parts, charge)));
    let (parts, _charge) = parsed.await.map_err(|_| Problem::internal())??;
    if parts.len() > limits::BATCH_OPS_MAX {
        return Err(Problem::batch_too_large(format!("at most {} parts are allowed", limits::BATCH_OPS_MAX)));
    }
    let members_max = parts.iter().map(|part| part.envelope().count).fold(1, usize::max);
    let at_once = (MEMBERS_AT_ONCE / members_max).clamp(1, PARTS_AT_ONCE);
    let results = stream::iter(parts).map(|part| async {
        let failed = |problem: Problem| PartResult { result: problem.into_result(true), upload: None };
        restore(shared, call, part, merge.as_ref(), overdraws).await.unwrap_or_else(failed)
    });
    json(&PartResultsJson { results: results.buffered(at_once).collect().await })
}

fn parts_in(body: &[u8], route: Route, meter: &Meter<'_>) -> Result<Vec<AnyPart>, String> {
    if route == Route::Strings {
        read_metered_body(body, meter).map(|PartsJson { parts }| parts.into_iter().map(AnyPart::String).collect())
    } else {
        read_metered_body(body, meter).map(|PartsJson { parts }| parts.into_iter().map(AnyPart::Collection).collect())
    }
}

/// Reads a part in the binary encoding that nodes use. Such a part takes no more memory than the Redis command that
/// wrote its member.
fn encoded_part_in(body: &[u8], meter: &Meter<'_>) -> Result<Vec<AnyPart>, String> {
    let (part, deadlines): (Part, Vec<Option<u64>>) = codec::decode_metered(body, |bytes| meter.add(bytes))
        .map_err(|error| format!("the part can't be read: {error}"))?;
    check_deadlines(part.kind, &part.members, &deadlines)?;
    Ok(vec![AnyPart::Collection(ExpiringPart::new(part, deadlines))])
}

impl AnyPart {
    fn envelope(&self) -> Envelope<'_> {
        match self {
            Self::Collection(ExpiringPart { part, .. }) => Envelope {
                key_base64: &part.key_base64,
                offset: part.offset,
                count: part.members.len(),
                more: part.more,
                upload: part.upload.as_deref(),
                ttl_ms: part.ttl_ms,
                create: part.create,
            },
            Self::String(part) => Envelope {
                key_base64: &part.key_base64,
                offset: part.offset,
                count: part.pieces.len(),
                more: part.more,
                upload: part.upload.as_deref(),
                ttl_ms: part.ttl_ms,
                create: part.create,
            },
        }
    }
}

async fn restore(
    shared: &Shared,
    call: &Call,
    part: AnyPart,
    merge: Option<&Merge>,
    overdraws: bool,
) -> Result<PartResult, Problem> {
    let has_deadlines = matches!(&part, AnyPart::Collection(part) if !part.fields_expire_at_ms.is_empty());
    if has_deadlines && !shared.core.level().has(Feature::FieldExpiry) {
        return Err(Problem::level_too_low(Feature::FieldExpiry));
    }
    let Envelope { key_base64, offset, count, more, upload, ttl_ms, create } = part.envelope();
    let name = from_base64(key_base64).map_err(|why| Problem::bad_request(format!("key_base64 is {why}")))?;
    let key = key_named(call.scope(), &name, shared.options.key_bytes_max)?;
    call.may_key(shared, Role::Write, key.name())?;
    call.confirm(shared)?;
    if count > limits::PAGE_ITEMS_MAX {
        return Err(Problem::batch_too_large(format!("a part has at most {} members", limits::PAGE_ITEMS_MAX)));
    }
    if ttl_ms.is_some_and(|ttl_ms| !(1..=limits::TTL_MS_MAX).contains(&ttl_ms)) {
        return Err(Problem::bad_request("ttl_ms is from 1 to 2^63 - 1; leave it out to keep a collection for ever"));
    }
    if create && merge.is_some() {
        return Err(Problem::bad_request("create is for /restore; a merge keeps what is present anyway"));
    }
    let no_upload = || Problem::bad_request("a later part needs the upload from the result of the first one");
    let upload = match upload {
        Some(text) => Some(u64::from_str_radix(text, 16).map_err(|_| no_upload())?),
        None if offset > 0 => return Err(no_upload()),
        None if more => Some(new_upload(shared, &key).await?),
        None => None,
    };
    let staging = upload.map_or_else(|| key.clone(), |upload| staging_key(&key, upload));
    let step = match (part, merge) {
        (AnyPart::Collection(part), Some(_))
            if more && part.part.kind != CollectionKind::Stream && shared.core.level().has(Feature::StagedMerges) =>
        {
            stage_step(&key, &staging, &part)?
        }
        (AnyPart::Collection(part), Some(merge)) => {
            let ledger = merge.ledger_of(shared, &key).await?;
            let keys = Keys { key: &key, staging: &staging, ledger: &ledger, is_remembered: merge.remembers };
            merge_step(keys, part, merge.end)?
        }
        (AnyPart::Collection(part), None) => internal::restore_step(&key, &staging, &part)?,
        (AnyPart::String(part), _) => restore_string_step(&key, &staging, &part)?,
    };
    let step = if overdraws { internal::overdrawing(&step) } else { step };
    let reply = match upload.filter(|_| offset > 0 && !more).map(|upload| LastPart::new(upload, &step)) {
        Some(last_part) => execute(shared, call, key, step, &Mutex::new(last_part)).await,
        None => execute(shared, call, key, step, &shared.restores).await,
    };
    let merged = match reply {
        Some(Reply::Number(number)) => Merged::of(number),
        Some(Reply::Error(failure)) => return Err(failure.into()),
        _ => None,
    };
    let status = match merged {
        Some(Merged::LeftOut) => return Err(Problem::exists()),
        Some(Merged::Stored) if more => 202,
        Some(Merged::Stored) => 204,
        Some(Merged::Joined) => 200,
        Some(Merged::Repeated) => 208,
        _ => return Err(Problem::internal()),
    };
    let upload = upload.filter(|_| more).map(|upload| format!("{upload:016x}"));
    Ok(PartResult { result: BatchResultJson { status, ..BatchResultJson::default() }, upload })
}

/// The key under which the parts of `upload` are gathered. In the main key space it is an internal key, which listings
/// and feeds leave out.
fn staging_key(key: &Key, upload: u64) -> Key {
    Key::in_space(key.space(), format!("{STAGING}{upload:016x}").as_bytes()).expect("the name is short")
}

/// Draws upload numbers until one's staging key is in the partition of `key`. A `{tag}` wouldn't do: not every name can
/// be a tag, and clusters that were founded by 0.1.0 have no tags.
async fn new_upload(shared: &Shared, key: &Key) -> Result<u64, Problem> {
    let wanted = partition_of(&*shared.core, key)?;
    for _ in 0..NAMES_TRIED_MAX {
        let upload = upload_number(millis_now(), rand::random());
        if partition_of(&*shared.core, &staging_key(key, upload))? == wanted {
            return Ok(upload);
        }
        tokio::task::consume_budget().await;
    }
    Err(Problem::internal())
}

impl Merge {
    fn of(call: &Call) -> Result<Self, Problem> {
        let end = match call.query().text("end")?.as_deref() {
            Some("left") => End::Left,
            Some("right") | None => End::Right,
            Some(_) => return Err(Problem::bad_request("end is left or right")),
        };
        let remembers = call.query().text("remember")?.is_none() || call.query().switch("remember")?;
        Ok(Self { end, remembers, ledgers: PartitionKeys::default() })
    }

    /// The key of the merge's ledger in the partition of `key`. One cache serves the whole request, because all its
    /// keys are in one key space.
    async fn ledger_of(&self, shared: &Shared, key: &Key) -> Result<Key, Problem> {
        let (core, nth) = (&*shared.core, |nth| ledger_key(key.space(), nth));
        self.ledgers.of(core, partition_of(core, key)?, nth).await?.ok_or_else(Problem::internal)
    }
}

/// The `nth` candidate for a ledger's key. It has the prefix of staging keys, so exports leave it out.
fn ledger_key(space: KeySpace, nth: usize) -> Key {
    Key::in_space(space, format!("{STAGING}merged/{nth}").as_bytes()).expect("the name is short")
}

/// Has the primary of `key` execute `step` once, also across a failover.
pub(super) async fn execute(
    shared: &Shared,
    call: &Call,
    key: Key,
    step: Step,
    numbering: &Mutex<impl Numbering>,
) -> Option<Reply> {
    let runs = || numbering.lock().unwrap_or_else(PoisonError::into_inner);
    let access = Access { may_flush: call.grant().may(Role::Admin).is_ok(), ..Access::ALL };
    let mut lane = Lane::new(key);
    lane.push(Queued { step, is_read: false, is_unproven: false });
    loop {
        if let Err(error) = call.arrival.check(&*shared.core) {
            lane.give_up(error, &mut *runs());
        }
        let request = lane.poll_request(
            now(),
            Client { access: &access, protocol: Protocol::default(), patience: None, is_there: true },
            &mut *runs(),
        );
        let Some(request) = request else { break };
        let timeout = Duration::from_millis(request.timeout_ms.into());
        let answer = wait(&*shared.core, shared.core.submit(request), Instant::now() + timeout + GRACE, timeout).await;
        let pause = lane.on_answer(now(), answer, &mut *runs());
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
    lane.declined().cloned().map(Reply::Error).or_else(|| lane.poll_reply())
}
