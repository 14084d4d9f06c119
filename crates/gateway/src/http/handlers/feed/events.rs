//! The events for one client of the feed, for both WebSockets and server-sent events.
//!
//! ```text
//! no cursor ──────────────────────────────────────────────────────────────────────────▶ live ─▶ changes
//! a cursor ─▶ missed changes, a part at a time ─┬─ all are kept ──────────────────────▶ live ─▶ changes
//!                                               └─ some are gone ─▶ gap ─▶ snapshot ──▶ live ─▶ changes
//! since=0 ─────────────────────────────────────────────────────────▶ gap ─▶ snapshot ──▶ live ─▶ changes
//! ```
//!
//! The subscription begins first, so it collects the changes that are committed during the catch-up. Each part or page
//! is fetched after the client has taken the previous one, which limits the memory. A client whose next event doesn't
//! fit into the pool is disconnected, and resumes later.
//!
//! Events before `live` carry the client's old cursor. So if the connection breaks before `live`, the catch-up starts
//! over.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use jumpgate_types::api::json::{EventJson, FeedMessage};
use jumpgate_types::api::{self, Error, EventKind, FeedCursor, FeedEvent, Item, Key, Operation, Scope};
use jumpgate_types::base::{Blob, PartitionId, Version};

use super::hidden::HiddenCollections;
use super::text::{EventText, PIECE_BYTES, VALUE_PIECE_BYTES};
use crate::http::problem::Problem;
use crate::http::request::target::Query;
use crate::pool::{Charge, Refusal};
use crate::service::{FeedEnd, FeedItem, FeedSubscription};
use crate::shared::Shared;
use crate::shared::unread::reserve_answer;
use crate::telemetry::traffic::CutOff;

/// Stands for a cursor, and asks for the present keys first. Releases up to 0.6.0 refuse it.
const FROM_SNAPSHOT: &str = "0";
/// Keys on one page of a snapshot.
const SNAPSHOT_LIMIT: u32 = 1000;
/// The most changes sent between two pages of a snapshot: as many as a subscription can hold.
const PASSED_MAX: usize = 1 << 14;
/// The time-out for one page or part.
const PART_TIMEOUT: Duration = Duration::from_secs(15);

/// The client's parameters.
pub(crate) struct Parameters {
    scope: Scope,
    pub(crate) prefix: Vec<u8>,
    pub(crate) values: bool,
    /// Whether the client knows the messages about collections.
    collections: bool,
    since: Option<Since>,
}

#[derive(Clone)]
struct Since {
    text: String,
    /// `None` for [`FROM_SNAPSHOT`].
    cursor: Option<FeedCursor>,
}

impl Parameters {
    /// Reads the parameters. `last`, a cursor from a header, takes precedence over `since=`.
    pub(crate) fn read(scope: Scope, query: Query<'_>, last: Option<&str>) -> Result<Self, Problem> {
        let prefix = query.bytes("prefix")?.unwrap_or_default().into_owned();
        if prefix.len() > scope.name_bytes_max() {
            return Err(Problem::bad_request("the prefix is longer than any key can be".to_owned()));
        }
        let given = query.text("since")?;
        let text = last.or(given.as_deref()).filter(|text| !text.is_empty());
        let since = text.map(|text| {
            let cursor = if text == FROM_SNAPSHOT { None } else { Some(FeedCursor::from_text(text)) };
            let cursor = cursor.transpose().map_err(|error| Problem::bad_request(error.to_string()))?;
            Ok::<_, Problem>(Since { text: text.to_owned(), cursor })
        });
        let (values, collections) = (query.switch("values")?, query.switch("collections")?);
        Ok(Self { scope, prefix, values, collections, since: since.transpose()? })
    }
}

/// Why the feed ends.
#[derive(Debug)]
pub(crate) enum End {
    /// The subscription ended.
    Feed(FeedEnd),
    /// The missed changes aren't available now, or the pool has no room for an event. The client should try again.
    Later(String),
    /// The token was removed.
    Revoked,
}

impl std::fmt::Display for End {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Feed(end) => end.fmt(f),
            Self::Revoked => f.write_str("the token that opened this feed is not valid any more"),
            Self::Later(why) => write!(f, "try again: {why}"),
        }
    }
}

impl From<Error> for End {
    fn from(error: Error) -> Self {
        Self::Later(error.to_string())
    }
}

impl From<Refusal> for End {
    fn from(refusal: Refusal) -> Self {
        Error::from(refusal).into()
    }
}

enum Stage {
    Missed { remaining: Vec<u64> },
    Snapshot { after: Option<Key> },
    Live,
}

/// The events for one client: those that it missed, then live ones.
pub(crate) struct EventStream {
    shared: Arc<Shared>,
    subscription: FeedSubscription,
    parameters: Parameters,
    stage: Stage,
    ready: VecDeque<EventText>,
    /// The memory of the page or part in `ready`.
    charge: Option<Charge>,
    /// How many waiting changes are passed on before the next page of a snapshot.
    passes: usize,
    /// The last change of each partition that was sent before `live`.
    last_sent: HashMap<PartitionId, Version>,
    hidden: HiddenCollections,
}

impl Drop for EventStream {
    fn drop(&mut self) {
        self.shared.options.traffic.viewers.remove();
    }
}

impl EventStream {
    pub(crate) fn new(shared: &Arc<Shared>, subscription: FeedSubscription, parameters: Parameters) -> Self {
        shared.options.traffic.viewers.add();
        shared.options.traffic.viewers_begun.add();
        let mut events = Self {
            shared: Arc::clone(shared),
            subscription,
            stage: Stage::Missed { remaining: Vec::new() },
            ready: VecDeque::new(),
            charge: None,
            passes: 0,
            last_sent: HashMap::new(),
            hidden: HiddenCollections::new(&shared.pool),
            parameters,
        };
        if events.parameters.since.is_none() {
            events.go_live();
        }
        events
    }

    /// The next event. Dropping the future loses nothing.
    pub(super) async fn next(&mut self) -> Result<EventText, End> {
        self.find_next().await.map_err(|end| self.cut_off(end))
    }

    /// Counts that the feed ends for this reason, and returns it.
    pub(crate) fn cut_off(&self, end: End) -> End {
        self.shared.options.traffic.on_cut_off(match end {
            End::Feed(FeedEnd::TooSlow { .. }) => CutOff::TooSlow,
            End::Feed(FeedEnd::Interrupted) => CutOff::Interrupted,
            End::Feed(FeedEnd::Closed) => CutOff::ShuttingDown,
            End::Later(_) => CutOff::CatchUp,
            End::Revoked => CutOff::Revoked,
        });
        end
    }

    /// The next event if it is available at once.
    pub(super) fn next_ready(&mut self) -> Option<Result<EventText, End>> {
        let is_there = !self.ready.is_empty() || matches!(self.stage, Stage::Live);
        if is_there { self.next().now_or_never() } else { None }
    }

    async fn find_next(&mut self) -> Result<EventText, End> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                return Ok(event);
            }
            match &self.stage {
                Stage::Live => {
                    self.release_page();
                    let item = self.subscription.next().await.map_err(End::Feed)?;
                    if let Some(event) = self.on_item(&item, item.cursor.as_ref())? {
                        return Ok(event);
                    }
                }
                Stage::Missed { remaining } => {
                    let remaining = remaining.clone();
                    self.release_page();
                    self.fetch_missed(remaining).await?;
                }
                Stage::Snapshot { after } => {
                    let after = after.clone();
                    // The client has taken the previous page.
                    self.release_page();
                    // Send waiting changes between pages, or the subscription would overflow during a long snapshot.
                    // They are older than the next page.
                    if self.passes > 0
                        && let Some(item) = self.subscription.next().now_or_never()
                    {
                        self.passes -= 1;
                        let item = item.map_err(End::Feed)?;
                        let cursor = self.parameters.since.as_ref().map(|since| since.text.clone());
                        let event = self.on_item(&item, &cursor.unwrap_or_default())?;
                        self.ready.extend(event);
                        continue;
                    }
                    self.passes = PASSED_MAX;
                    self.fetch_page(after).await?;
                }
            }
        }
    }

    fn release_page(&mut self) {
        if self.charge.take().is_some() {
            self.ready.shrink_to_fit();
        }
    }

    /// The event for a change from the subscription. Long values and keys are charged to the pool until they are sent.
    fn on_item(&mut self, item: &FeedItem, cursor: &str) -> Result<Option<EventText>, End> {
        let event = &item.event;
        let was_sent = self.last_sent.get(&event.partition).is_some_and(|last_sent| event.version <= *last_sent);
        let Some(mut text) = (if was_sent { None } else { self.message_of(event, cursor) }) else { return Ok(None) };
        if !text.value.is_empty() {
            text.value = self.shared.sent_values.charge_once(text.value)?;
        }
        if text.head.len() > 2 * PIECE_BYTES {
            text.head = reserve_answer(&self.shared.pool, text.head.len())?.attach_to(text.head);
        }
        Ok(Some(text))
    }

    /// The message about a change, if the client gets one.
    fn message_of(&mut self, event: &FeedEvent, cursor: &str) -> Option<EventText> {
        if !self.wants_key(&event.key) {
            return None;
        }
        let collection = event.collection().filter(|_| self.parameters.collections);
        let mut long_value = None;
        let json = if collection != event.collection() {
            let delete = || FeedEvent { kind: EventKind::Delete, value: None, content_type: None, ..event.clone() };
            self.hidden.on_collection(&event.key).then(|| EventJson::of(&delete(), false))?
        } else {
            if event.kind == EventKind::Put {
                self.hidden.on_string(&event.key);
            }
            let has_value = self.parameters.values && collection.is_none();
            long_value = event.value.as_ref().filter(|value| has_value && is_long(value)).map(|value| value.0.clone());
            EventJson::of(event, self.parameters.values && long_value.is_none())
        };
        Some(EventText::new(FeedMessage::new(&event.key, json.with_cursor(cursor.to_owned()), collection), long_value))
    }

    fn wants_key(&self, key: &Key) -> bool {
        self.parameters.scope.shows(key, &self.parameters.prefix)
    }

    async fn fetch_missed(&mut self, remaining: Vec<u64>) -> Result<(), End> {
        let Some(since) = self.parameters.since.clone() else {
            self.go_live();
            return Ok(());
        };
        let Some(cursor) = &since.cursor else {
            self.begin_snapshot("a snapshot of the present keys follows");
            return Ok(());
        };
        let charge = self.reserve_page().await?;
        let fetching = tokio::time::timeout(PART_TIMEOUT, self.shared.core.feed_since(cursor, remaining));
        let part = fetching.await.map_err(|_| later())??;
        if part.gap {
            self.begin_snapshot("some changes since the cursor are no longer kept; a snapshot follows");
            return Ok(());
        }
        for event in part.events {
            let last_sent = self.last_sent.entry(event.partition).or_default();
            *last_sent = event.version.max(*last_sent);
            let message = self.message_of(&event, &since.text);
            self.ready.extend(message);
        }
        self.settle(charge)?;
        if part.remaining.is_empty() {
            self.go_live();
        } else {
            self.stage = Stage::Missed { remaining: part.remaining };
        }
        Ok(())
    }

    fn begin_snapshot(&mut self, why: &str) {
        self.ready.push_back(notice(EventJson::notice("gap", Some(why.to_owned()))));
        self.stage = Stage::Snapshot { after: None };
        // These changes are older than the snapshot, and must not hide later ones.
        self.last_sent.clear();
    }

    async fn fetch_page(&mut self, after: Option<Key>) -> Result<(), End> {
        let prefix = Blob::from(self.parameters.scope.stored_prefix(&self.parameters.prefix));
        let values = self.parameters.values;
        let charge = self.reserve_page().await?;
        let operation = Operation::List { prefix, after, limit: SNAPSHOT_LIMIT, values };
        let api::Response::Page(page) = self.shared.submit(operation, PART_TIMEOUT).await? else { return Err(later()) };
        // Without a quorum a page may lack keys, and the client would take them for deleted.
        if page.degraded {
            return Err(Error::NoQuorum("a snapshot could be incomplete".to_owned()).into());
        }
        for item in page.items {
            if self.wants_key(&item.key) && (self.parameters.collections || item.collection().is_none()) {
                self.hidden.on_string(&item.key);
                self.ready.push_back(snapshot(item));
            }
        }
        self.settle(charge)?;
        // Internal keys, with the chunks of all files, sort last.
        let wants_rest = |after: &Key| !after.is_reserved() || self.wants_key(after);
        match page.next_after.filter(wants_rest) {
            Some(after) => self.stage = Stage::Snapshot { after: Some(after) },
            None => self.go_live(),
        }
        Ok(())
    }

    fn reserve_page(&self) -> impl Future<Output = Result<Charge, Error>> {
        self.shared.pages.reserve(SNAPSHOT_LIMIT, self.parameters.values, PART_TIMEOUT)
    }

    /// Keeps as much of `charge` as the events in `ready` need.
    fn settle(&mut self, mut charge: Charge) -> Result<(), End> {
        let bytes = self.ready.iter().map(EventText::held_bytes).sum();
        self.shared.pages.settle(&mut charge, self.parameters.values, bytes).inspect_err(|_| self.ready.clear())?;
        self.charge = Some(charge);
        Ok(())
    }

    fn go_live(&mut self) {
        let cursor = self.subscription.cursor().as_ref().to_owned();
        self.ready.push_back(notice(EventJson::notice("live", None).with_cursor(cursor)));
        self.stage = Stage::Live;
    }
}

/// An event that isn't about a key.
pub(super) fn notice(json: EventJson) -> EventText {
    EventText::new(FeedMessage::notice(json), None)
}

fn snapshot(mut item: Item) -> EventText {
    let collection = item.collection();
    let long_value = item.value.take_if(|value| collection.is_none() && is_long(value));
    EventText::new(FeedMessage::new(&item.key, EventJson::snapshot(&item), collection), long_value.map(|value| value.0))
}

fn is_long(value: &Blob) -> bool {
    value.len() > VALUE_PIECE_BYTES
}

fn later() -> End {
    End::Later(Error::DeadlineBefore("the missed changes could not be collected in time".to_owned()).to_string())
}
