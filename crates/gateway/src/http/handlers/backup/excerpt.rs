//! `/v1/backup/excerpt`: the keys with one prefix in a partition's snapshot, as one stream of [`Excerpt`] messages. Each follows its
//! length, which has 4 bytes, the lowest first.
//!
//! The gateway asks the partition's primary for each part, and keeps the cursor between two parts. It must not send the cursor to the
//! client: the cursor names the last key that the primary has scanned, and the client's token may not reach that key. The gateway's
//! [`Filter`] also has to remember the earlier parts.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use jumpgate_backup::snapshot::{self, Answer, Cursor, Excerpt, PART_BYTES, Progress};
use jumpgate_types::api::{Database, KeySpace, Scope};
use jumpgate_types::codec;
use tokio::sync::mpsc;
use warp::http::header::{CONTENT_TYPE, HeaderValue};
use warp::reply::Reply as _;

use super::filter::Filter;
use super::{number, read_part};
use crate::access::{Grant, Role};
use crate::http::answers::HandlerResult;
use crate::http::handlers::list::prefix_of;
use crate::http::problem::Problem;
use crate::http::request::call::Call;
use crate::http::request::target::Query;
use crate::pool::{Charge, Purpose};
use crate::shared::Shared;
use crate::shared::unread::tie;
use crate::workers::client_tasks;

/// An excerpt breaks off after this many bytes of changes without a new record.
const STALLED_BYTES_MAX: usize = 256 << 20;
const TOO_FAST: &str = "it changed faster than it could be read; try it at less load";

/// One excerpt on its way.
struct Reader {
    shared: Arc<Shared>,
    grant: Grant,
    partition: u16,
    /// The time for each part.
    timeout: Duration,
    filter: Filter,
    sender: mpsc::Sender<Bytes>,
}

pub(super) async fn handle(shared: &Arc<Shared>, call: &Call, form: &str) -> HandlerResult {
    let database = match Query(form).text("db")? {
        Some(_) => {
            Some(Database::new(number::<u64>(form, "db")?).ok_or_else(|| Problem::bad_request("db is 0 to 15"))?)
        }
        None => None,
    };
    let prefix = prefix_of(Scope::Database(database.unwrap_or_default()), Query(form))?.into_owned();
    let (space, guard, grant) = (database.map(KeySpace::Database), &shared.options.guard, call.grant().clone());
    // A token that reaches the main key space reaches all databases, too.
    guard.require_space(&grant, space.unwrap_or_default()).map_err(Problem::forbidden)?;
    guard.require(grant.may_below(Role::Read, &prefix)).map_err(Problem::forbidden)?;
    let (partition, timeout) = (number(form, "partition")?, call.timeout(&shared.options)?);
    call.redirect(shared)?;
    let (sender, receiver) = mpsc::channel(1);
    let (shared, filter) = (Arc::clone(shared), Filter::new(space, prefix));
    let reader = Reader { shared, grant, partition, timeout, filter, sender };
    // The first part comes before the status, so a client that is refused can try another gateway.
    let first = reader.read(None).await?;
    client_tasks::spawn(reader.run(first));
    let messages =
        stream::unfold(receiver, async |mut receiver| Some((Ok::<_, Infallible>(receiver.recv().await?), receiver)));
    let mut response = warp::reply::stream(messages).into_response();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    Ok(response)
}

impl Reader {
    async fn run(mut self, first: (Answer, Charge)) {
        let shared = Arc::clone(&self.shared);
        let sending = async {
            let last = self.send_parts(first).await.map_or_else(Excerpt::BrokenOff, |()| Excerpt::Whole);
            _ = self.send(&last, None).await;
        };
        tokio::select! {
            () = sending => {}
            () = shared.abort.cancelled() => {}
        }
    }

    async fn send_parts(&mut self, (mut answer, mut charge): (Answer, Charge)) -> Result<(), String> {
        self.send(&Excerpt::Of(answer.cluster, answer.partitions), None).await?;
        let (mut filter_charge, mut reached, mut stalled_bytes) = (self.shared.pool.charge(Purpose::Request), None, 0);
        loop {
            let (part, cursor) = match answer.progress {
                Progress::More(part, cursor) => (part, Some(cursor)),
                Progress::Whole(part, _) => (part, None),
                Progress::OtherPrimary => return Err("it got another primary".to_owned()),
                Progress::Overrun => return Err(TOO_FAST.to_owned()),
            };
            // The scan goes on only in a part that has all changes.
            let has_caught_up = cursor.as_ref().is_none_or(|cursor| cursor.reached != reached);
            stalled_bytes = if has_caught_up { 0 } else { stalled_bytes + part.changes.len().max(PART_BYTES) };
            if stalled_bytes > STALLED_BYTES_MAX {
                return Err(TOO_FAST.to_owned());
            }
            let parts = self.filter.take(&part, has_caught_up)?;
            drop(part);
            let part_charge = Arc::new(charge);
            for part in parts {
                self.send(&Excerpt::Part(part), Some(Arc::clone(&part_charge))).await?;
            }
            drop(part_charge);
            let Some(cursor) = cursor else { return Ok(()) };
            filter_charge.resize(self.filter.bytes()).map_err(|_| "the gateway had no memory for it")?;
            (answer, charge) = self.read(Some(&cursor)).await.map_err(|problem| problem.detail().to_owned())?;
            reached = cursor.reached;
        }
    }

    async fn read(&self, cursor: Option<&Cursor>) -> Result<(Answer, Charge), Problem> {
        let (answer, charge) = read_part(&self.shared, self.partition, cursor, self.timeout).await?;
        self.shared.options.guard.confirm(&self.grant).map_err(Problem::refused)?;
        Ok((codec::decode(&answer).map_err(|_| Problem::internal())?, charge))
    }

    /// Waits until the client has taken the message before this one. `charge` lasts until it has taken this one.
    async fn send(&self, message: &Excerpt, charge: Option<Arc<Charge>>) -> Result<(), String> {
        let encoded = snapshot::encoded(message);
        let framed = [&(encoded.len() as u32).to_le_bytes()[..], &encoded].concat();
        drop(encoded);
        self.sender.send(tie(framed.into(), charge)).await.map_err(|_| "the client has gone".to_owned())
    }
}
