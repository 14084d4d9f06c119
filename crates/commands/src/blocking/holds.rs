//! Holds: the jobs that a blocking command has popped from a list stay in a hidden record until the client has the reply.
//!
//! One atomic change pops the jobs and writes the hold. Another deletes the hold and may put the jobs back. So a job is always in its
//! list, in a hold, or with a client.

use jumpgate_collections::{End, List};
use jumpgate_types::api::{CollectionKind, Key};
use jumpgate_types::base::Blob;
use jumpgate_types::base::rule::{Rule, is_enforced};
use jumpgate_types::codec;
use jumpgate_types::redis::{BlockedClient, Failure, Hold, Reply, Settlement};

use crate::args::Args;
use crate::draft::Draft;
use crate::edit::{Edit, ExpireCondition, Expiry};
use crate::flags::CommandFlags;
use crate::spec::Spec;
use crate::{dispatch, lists};

/// The most settlements in one step.
pub const SETTLED_AT_ONCE: usize = 256;
/// The most bytes of jobs in one hold, and about the most that one step puts back. A run has room for twice as much, because
/// a job is in the hold and in the reply.
const BYTES_MAX: usize = 14 << 20;
/// The overhead of a job in a run, besides its own bytes: in the hold, in the reply, and as a removed row.
const JOB_BYTES: usize = 64;

/// How many of `count` members at one end fit into a hold; at least one.
pub(super) fn fitting(draft: &mut Draft<'_>, list: &List, end: End, count: usize) -> Result<usize, Failure> {
    let count = count.min(list.len()).min(BYTES_MAX / JOB_BYTES);
    draft.spend(count / 16, 0)?;
    let mut members = list.range(0..list.len());
    let mut bytes = 0;
    let next = || if end == End::Left { members.next() } else { members.next_back() };
    let fitting = std::iter::from_fn(next).take(count).take_while(|member| {
        bytes += member.len() + JOB_BYTES;
        bytes <= BYTES_MAX
    });
    Ok(fitting.count().max(1))
}

/// Executes a command that pops from `end` of a list, and holds the jobs. Returns the reply, and the number of the try that
/// made the hold.
pub(super) fn pop(
    draft: &mut Draft<'_>,
    client: &BlockedClient,
    spec: &Spec,
    try_number: u32,
    end: End,
) -> Result<(Reply, Option<u32>), Failure> {
    let args = Args::of(&client.call.words, draft.space());
    let key = Key::of_hold(&draft.run().key, client.ticket.id);
    // A hold exists if an earlier try has popped and its reply was lost. The client gets those jobs.
    if let Some(Hold { list, jobs, try_number, .. }) = read(draft, &key)?.and_then(|it| codec::decode(&it).ok()) {
        let jobs = if spec.has(CommandFlags::POPS_MANY) {
            vec![lists::texts(jobs)]
        } else {
            jobs.into_iter().map(Reply::Text).collect()
        };
        return Ok((
            Reply::List([Reply::Text(list.name().into())].into_iter().chain(jobs).collect()),
            Some(try_number),
        ));
    }
    let popped_at = draft.environment().unix_micros;
    let mut first = None;
    for nth in spec.key_positions(args)? {
        let list = args.key(nth)?;
        if let Some(record) = draft.read(&list)?.filter(|record| record.kind() == Some(CollectionKind::List)) {
            first = Some((record.ttl.map(|ttl| popped_at / 1000 + ttl.ms()), list));
            break;
        }
    }
    let reply = dispatch::call(spec, args, draft)?;
    let jobs = jobs_in(&reply);
    let bytes: usize = jobs.iter().map(|job| job.len()).sum();
    let Some((expires_at, list)) = first.filter(|_| bytes <= BYTES_MAX && is_enforced(Rule::UndeliveredJobsGoBack))
    else {
        return Ok((reply, None));
    };
    let mut value = Vec::with_capacity(bytes + list.as_bytes().len() + JOB_BYTES);
    let hold = Hold { node: client.node, try_number, popped_at, list, expires_at, is_left: end == End::Left, jobs };
    codec::encode_into(&hold, &mut value).map_err(|error| Failure::generic(error.to_string()))?;
    draft.put_hold(&key, value.into())?;
    Ok((reply, Some(try_number)))
}

/// The jobs in the reply of a pop, which begins with the name of their list.
fn jobs_in(reply: &Reply) -> Vec<Blob> {
    let text = |item: &Reply| if let Reply::Text(job) = item { Some(job.clone()) } else { None };
    match if let Reply::List(items) = reply { items.last() } else { None } {
        Some(Reply::List(jobs)) => jobs.iter().filter_map(text).collect(),
        job => job.and_then(text).into_iter().collect(),
    }
}

/// The encoded hold with this key.
fn read(draft: &mut Draft<'_>, key: &Key) -> Result<Option<Blob>, Failure> {
    let value = draft.read(key)?.filter(|_| key.is_hold()).map(|record| record.value.clone());
    draft.spend(value.as_ref().map_or(0, |value| value.len() / 4096), 0)?;
    Ok(value)
}

/// Deletes holds, and puts their undelivered jobs back. Returns how many holds have to stay for now. Settling a hold twice
/// does no harm.
pub(super) fn settle(settlements: &[Settlement], draft: &mut Draft<'_>) -> Result<Reply, Failure> {
    let mut undelivered = Vec::new();
    let mut bytes = 0;
    let mut staying = 0;
    for Settlement { hold: key, delivered } in settlements {
        let Some(value) = read(draft, key)? else { continue };
        if delivered.is_some() && *delivered == Hold::try_number_in(&value) {
            draft.edit(key, &Edit::DELETE)?;
            continue;
        }
        let Ok(hold) = codec::decode::<Hold>(&value) else { continue };
        if bytes < BYTES_MAX && can_go_back(draft, &hold) {
            bytes += hold.jobs.iter().map(|job| job.len() + JOB_BYTES).sum::<usize>();
            draft.edit(key, &Edit::DELETE)?;
            undelivered.push(hold);
        } else {
            staying += 1;
        }
    }
    // The job that was popped first goes back last, so that it is popped first again.
    undelivered.sort_by_key(|hold| hold.popped_at);
    undelivered.iter().rev().try_for_each(|hold| put_back(draft, hold))?;
    Ok(Reply::Number(staying))
}

/// If the list's key has got another type meanwhile, it keeps that value. The jobs stay held until the key is a list or missing.
fn can_go_back(draft: &mut Draft<'_>, hold: &Hold) -> bool {
    draft.open::<List>(&hold.list).is_ok()
}

fn put_back(draft: &mut Draft<'_>, hold: &Hold) -> Result<(), Failure> {
    let end = if hold.is_left { End::Left } else { End::Right };
    let is_new = !draft.has(&hold.list)?;
    lists::push(draft, &hold.list, end, hold.jobs.iter().rev().map(|job| &job[..]))?;
    if let Some(at) = hold.expires_at.filter(|_| is_new) {
        draft.edit(&hold.list, &Edit::Expire { expiry: Expiry::Until(at), condition: ExpireCondition::default() })?;
    }
    Ok(())
}
