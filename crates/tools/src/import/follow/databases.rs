//! The databases that follow one source: sends them their batches, loads their snapshot, and lets them go.

use std::cell::Cell;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use indicatif::ProgressBar;
use jumpgate_client::client::{Client, ClientError};
use jumpgate_commands::args::Args;
use jumpgate_commands::follow::{Batch, NOT_APPLIED};
use jumpgate_commands::functions::Library;
use jumpgate_commands::renames::{Renames, Resolved};
use jumpgate_rdb::commands::{CommandReader, describe};
use jumpgate_requests::follower::{Aside, Follower, can_split};
use jumpgate_types::api::follow::{BatchAnswer, Mark};
use jumpgate_types::api::{Database, KeySpace};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::libraries::{Action, Libraries};
use super::short_strings::{Group, ShortStrings};
use crate::clock::unix_ms;
use crate::failure::{explain, is_unknown_scope};
use crate::import::lines::Outlet;
use crate::import::rdb::Snapshot;
use crate::import::redis_keys::Choice;
use crate::import::report::Report;
use crate::import::{Importer, verify};
use crate::output::{Output, note, one_line};
use crate::{Failure, MergeUpload};

/// How often each database gets a new mark, even without commands.
const MARK_EVERY: Duration = Duration::from_secs(1);
/// A process has ended if its marks don't change for this long.
const SILENCE: Duration = Duration::from_secs(3);
/// The pause before a batch is sent again.
const PAUSE: Duration = Duration::from_millis(200);

/// Why batches are no longer sent.
pub(super) enum Stop {
    /// A database has an earlier mark than this process has written, as after a power cut.
    Rewound,
    /// A command can't be applied, and would fail again at the next attempt.
    Refused(String),
    Failed(Failure),
}

impl<T: Into<Failure>> From<T> for Stop {
    fn from(failure: T) -> Self {
        Self::Failed(failure.into())
    }
}

pub(super) struct Databases {
    /// The source's name in messages.
    name: String,
    client: Client,
    pub(super) follower: Follower,
    /// Shows the progress on a terminal.
    pub(super) bar: ProgressBar,
    /// Whether a batch is sent again for as long as the cluster doesn't answer.
    pub(super) is_patient: bool,
    /// The time of day at a primary, less that of this machine.
    pub(super) clock_ahead_ms: Cell<i64>,
    /// Whether the source has asked for an acknowledgement.
    pub(super) is_asked: bool,
    /// The names that the source's commands have.
    pub(super) renames: Renames,
    pub(super) libraries: Libraries,
    choice: Choice,
    importing: (u16, MergeUpload),
    marks_due_at: Instant,
    has_told_of_split: bool,
}

impl Databases {
    /// `importing` has the concurrency and the hook of the snapshot's import.
    pub(super) fn new(
        name: String,
        client: Client,
        follower: Follower,
        choice: Choice,
        importing: (u16, MergeUpload),
    ) -> Self {
        let (bar, marks_due_at) = (ProgressBar::hidden(), Instant::now());
        Self {
            name,
            client,
            follower,
            bar,
            is_patient: false,
            clock_ahead_ms: Cell::new(0),
            is_asked: false,
            renames: Renames::default(),
            libraries: Libraries::default(),
            choice,
            importing,
            marks_due_at,
            has_told_of_split: false,
        }
    }

    /// Prints a line about the source.
    pub(super) fn tell(&self, text: &str) {
        self.bar.suspend(|| note(&one_line(&format!("{}: {text}", self.name))));
    }

    /// An error about the source.
    pub(super) fn failure(&self, text: impl std::fmt::Display) -> Failure {
        Failure::Failed(format!("{}: {text}", self.name))
    }

    /// Reads the marks that an earlier process, or this one, has left for this source.
    pub(super) async fn read_marks(&mut self) -> Result<(), Stop> {
        let mut others = Vec::new();
        for database in self.follower.candidates() {
            let mark = self.read_mark(database).await?.0.filter(|mark| self.follower.recognizes(mark).0);
            others.extend(mark.clone().filter(|mark| !self.follower.recognizes(mark).1).map(|mark| (database, mark)));
            self.follower.on_mark(database, mark);
        }
        if let Some((database, before)) = others.pop() {
            sleep(SILENCE).await;
            if self.read_mark(database).await?.0 != Some(before) {
                return Err(self.failure("another `jumpgate import` is reading it into this cluster").into());
            }
        }
        Ok(())
    }

    /// The mark of `database`, or else the number of its keys.
    async fn read_mark(&self, database: Database) -> Result<(Option<Mark>, u64), Stop> {
        Ok(match self.send(database, &Batch::default()).await.map_err(|error| self.stop_for(error, None))? {
            BatchAnswer::OtherMark(mark) => (mark, 0),
            BatchAnswer::Applied { keys, .. } | BatchAnswer::Occupied(keys) => (None, keys),
        })
    }

    /// The places of these databases of the source that don't follow yet. Refuses those that can't.
    pub(super) async fn free_places(&self, numbers: impl Iterator<Item = u64>) -> Result<Vec<Database>, Stop> {
        let mut places = Vec::new();
        for number in numbers {
            let place = self.follower.place_of(number).map_err(|why| self.failure(why))?;
            let Some(database) = place.filter(|place| !self.follower.marks().contains_key(place)) else { continue };
            match self.read_mark(database).await? {
                (None, 0) => places.push(database),
                (None, keys) => return Err(self.refusal(database, BatchAnswer::Occupied(keys))),
                (mark, _) => return Err(self.refusal(database, BatchAnswer::OtherMark(mark))),
            }
        }
        Ok(places)
    }

    /// Replaces the keys of all databases by those of `snapshot`.
    pub(super) async fn load(&mut self, snapshot: Arc<Snapshot>) -> Result<(), Stop> {
        let new = self.free_places(snapshot.counts.keys().copied()).await?;
        self.follower.begin_at(None, 0, 0);
        self.send_to_all(Follower::empty).await?;
        self.claim(new).await?;
        for code in &snapshot.libraries {
            self.store_library(code.clone().into()).await?;
        }
        let (choice, (concurrency, merge_upload)) = (self.choice, self.importing);
        let (sender, groups) = mpsc::channel(1);
        let mut chunks = Outlet::spawn(move |mut outlet| {
            let mut strings = ShortStrings::new(sender);
            let result = snapshot.import(&mut outlet, choice, |found, others| strings.sort(found, others));
            strings.flush();
            outlet.finish(result);
        });
        let report = Report::new(self.name.clone(), None, false);
        let mut importer =
            Importer { keeps_expired: true, ..Importer::new(self.client.clone(), report, concurrency, merge_upload) };
        let bar = importer.report.bar.clone();
        let others = async {
            importer.store_all(&mut chunks).await;
            // After a failure the reader would wait for room in this channel.
            chunks.close();
            Ok(())
        };
        let stored = tokio::try_join!(self.store_strings(groups, &bar), others);
        bar.finish_and_clear();
        importer.stored += stored?.0;
        importer.report.ended_early()?;
        if importer.failed + importer.report.lost() > 0 {
            return Err(self.failure("not all keys of its snapshot can be stored; see above").into());
        }
        // No key expires meanwhile, so only a loss in the cluster makes them fewer.
        if self.send_to_all(Follower::sign_of_life).await? < importer.stored {
            return Err(self.failure("the cluster has lost keys while its snapshot was loaded").into());
        }
        self.tell(&format!("loaded {} keys in {:.2?}", importer.stored, importer.started.elapsed()));
        // Until the marks have their place, a process that is killed would have to load the snapshot again.
        self.marks_due_at = Instant::now();
        Ok(())
    }

    /// Applies the commands of [`ShortStrings`], and returns the number of strings.
    async fn store_strings(&mut self, mut groups: mpsc::Receiver<Group>, bar: &ProgressBar) -> Result<u64, Stop> {
        let mut stored = 0;
        while let Some(group) = self.while_marking(groups.recv()).await? {
            let count = group.len() as u64 - 1;
            for command in group {
                self.follower.take(command, 1).map_err(Stop::Refused)?;
                if self.follower.is_full() {
                    self.send_round().await?;
                }
            }
            bar.inc(count);
            stored += count;
        }
        self.send_round().await.map(|()| stored)
    }

    /// Compares `snapshot` with the databases, and names the keys that differ.
    pub(super) async fn compare(&mut self, snapshot: Arc<Snapshot>) -> Result<Result<(), Failure>, Stop> {
        let choice = self.choice;
        let chunks = Outlet::spawn(move |mut outlet| {
            let result = snapshot.import(&mut outlet, choice, |found, keys| keys.take(found));
            outlet.finish(result);
        });
        let spaces: Vec<KeySpace> = self.follower.marks().keys().copied().map(KeySpace::Database).collect();
        let report = Report::new(self.name.clone(), None, false);
        self.while_marking(verify::run(&self.client.clone(), report, chunks, &spaces)).await
    }

    /// Waits for `work`. Meanwhile the marks change, so that no other process takes the databases over.
    pub(super) async fn while_marking<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Stop> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                done = &mut work => return Ok(done),
                () = sleep_until(self.marks_due_at) => {}
            }
            self.send_to_all(Follower::sign_of_life).await?;
            self.marks_due_at = Instant::now() + MARK_EVERY;
        }
    }

    /// Applies the complete commands in `reader`, up to the size of one round. Returns whether more may be there.
    pub(super) async fn apply(&mut self, reader: &mut CommandReader) -> Result<bool, Stop> {
        while !self.follower.is_full()
            && let Some((words, bytes)) = reader.next_command().map_err(Stop::Refused)?
        {
            let words = match self.renames.resolve(Args::of(&words, KeySpace::Main)) {
                Resolved::Renamed(own) => own,
                Resolved::Usual | Resolved::Removed => words,
            };
            match self.follower.take(words, bytes).map_err(Stop::Refused)? {
                Some(Aside::Acknowledge) => self.is_asked = true,
                Some(Aside::Library(code)) => self.store_library(code.0).await?,
                Some(Aside::SplitTransaction) if !std::mem::replace(&mut self.has_told_of_split, true) => {
                    self.tell("a transaction writes to several databases; here each database gets its part by itself");
                }
                _ => {}
            }
        }
        let has_more = self.follower.is_full();
        self.send_round().await.map(|()| has_more)
    }

    async fn send_round(&mut self) -> Result<(), Stop> {
        let moves_all = Instant::now() >= self.marks_due_at;
        self.claim(self.follower.unclaimed()).await?;
        let round = self.follower.round(moves_all);
        self.send_all(round).await?;
        if moves_all {
            self.marks_due_at = Instant::now() + MARK_EVERY;
        }
        Ok(())
    }

    async fn store_library(&mut self, code: Bytes) -> Result<(), Stop> {
        let name = Library::name_in(&code)
            .map_err(|failure| Stop::Refused(format!("a library can't be stored: {}", failure.detail)))?;
        let refused = |error| Stop::Refused(format!("the library {name} can't be stored: {}", explain(&error)));
        // If a create finds the name taken after all, the library is judged again.
        loop {
            let all = self.repeating(true, || self.client.libraries()).await.map_err(refused)?;
            let present = all.iter().find(|(other, _)| *other == name).map(|(_, code)| code);
            let replaces = match self.libraries.decide(&name, &code, present) {
                Action::Create => false,
                Action::Replace => true,
                Action::Nothing => return Ok(()),
                Action::LeaveOut if self.libraries.stops_at_conflict => {
                    return Err(Stop::Refused(format!(
                        "the cluster has other code under the name of the library {name}. Delete that library, or add --replace to \
                         overwrite it"
                    )));
                }
                Action::LeaveOut => {
                    self.tell(&format!("the library {name} is left out: the cluster has one of that name"));
                    return Ok(());
                }
            };
            if self.repeating(true, || self.client.store_library(code.clone(), replaces)).await.map_err(refused)? {
                self.tell(&format!("the library {name} is stored"));
                return Ok(());
            }
        }
    }

    /// Prints the `result` of an import whose databases are complete. Fails if a library was left out.
    pub(super) fn finish(&self, result: String) -> Result<(), Failure> {
        let mut output = Output::new();
        let told = output.line(result).and_then(|()| output.flush());
        let names: Vec<&str> = self.libraries.left_out.iter().map(String::as_str).collect();
        if names.is_empty() {
            return told;
        }
        Err(self.failure(format!(
            "{} libraries are left out, because the cluster has other code under their names: {}; the rest is stored. \
             FUNCTION LOAD REPLACE overwrites a library",
            names.len(),
            names.join(", ")
        )))
    }

    async fn claim(&mut self, databases: Vec<Database>) -> Result<(), Stop> {
        for database in databases {
            let batch = self.follower.claim(database);
            self.send_all(vec![(database, batch)]).await?;
        }
        Ok(())
    }

    /// Lets all databases go, with their keys or without. Returns the number of their keys.
    pub(super) async fn release(&mut self, keeps_keys: bool) -> Result<u64, Stop> {
        let last = if keeps_keys { Follower::sign_of_life } else { Follower::empty };
        self.send_to_all(|follower, database| Batch { next: None, ..last(follower, database) }).await
    }

    /// Sends each database the batch that `batch_for` makes. Returns the number of their keys.
    pub(super) async fn send_to_all(
        &mut self,
        batch_for: impl Fn(&mut Follower, Database) -> Batch,
    ) -> Result<u64, Stop> {
        let databases: Vec<Database> = self.follower.marks().keys().copied().collect();
        let batches =
            databases.into_iter().map(|database| (database, batch_for(&mut self.follower, database))).collect();
        self.send_all(batches).await
    }

    /// Sends batches for different databases at once. Returns the number of their keys.
    async fn send_all(&mut self, batches: Vec<(Database, Batch)>) -> Result<u64, Stop> {
        let answers = join_all(batches.iter().map(|(database, batch)| self.send(*database, batch))).await;
        let (mut all_keys, mut stop) = (0, None);
        for ((database, batch), answer) in batches.into_iter().zip(answers) {
            match self.maybe_send_in_parts(database, &batch, answer).await {
                Ok(BatchAnswer::Applied { keys, .. }) => {
                    self.follower.on_mark(database, batch.next);
                    all_keys += keys;
                }
                Ok(BatchAnswer::OtherMark(None)) => {
                    self.follower.on_mark(database, None);
                    stop = Some(self.refusal(database, BatchAnswer::OtherMark(None)));
                }
                Ok(other) => stop = stop.or(Some(self.refusal(database, other))),
                Err(error) => stop = Some(error),
            }
        }
        stop.map_or(Ok(all_keys), Err)
    }

    /// What it means that `database` has not applied a batch.
    fn refusal(&self, database: Database, answer: BatchAnswer) -> Stop {
        let why = match answer {
            BatchAnswer::OtherMark(Some(mark)) => match self.follower.recognizes(&mark) {
                (true, true) => return Stop::Rewound,
                (true, false) => "has been taken over by another `jumpgate import`".to_owned(),
                (false, _) => {
                    format!("follows {}; `jumpgate import --unfollow --db {database}` ends that", mark.source)
                }
            },
            BatchAnswer::Occupied(keys) => format!(
                "of the cluster has {keys} keys, and must be empty; run FLUSHDB there, or choose other databases with --from-db and --db"
            ),
            _ => "no longer follows: it was emptied, `import --unfollow` was run, or the cluster has lost its data"
                .to_owned(),
        };
        self.failure(format!("database {database} {why}")).into()
    }

    /// Sends `batch` again in parts, if its `answer` is an error. The commands of a batch share the time and the memory of one
    /// step, which may be enough for each of them alone.
    async fn maybe_send_in_parts(
        &mut self,
        database: Database,
        batch: &Batch,
        answer: Result<BatchAnswer, ClientError>,
    ) -> Result<BatchAnswer, Stop> {
        let error = match answer {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let Some(parts) = self.follower.split(batch) else { return Err(self.stop_for(error, Some(batch))) };
        for part in parts {
            let answer = self.send(database, &part).await;
            match Box::pin(self.maybe_send_in_parts(database, &part, answer)).await? {
                BatchAnswer::Applied { .. } if part.next != batch.next => self.follower.on_mark(database, part.next),
                // The whole has been applied after all. An empty batch with its mark fetches its answer.
                BatchAnswer::OtherMark(mark) if mark == batch.next => break,
                last => return Ok(last),
            }
        }
        let repeat = Batch { expected: batch.next.clone(), next: batch.next.clone(), ..Batch::default() };
        self.send(database, &repeat).await.map_err(|error| self.stop_for(error, None))
    }

    async fn send(&self, database: Database, batch: &Batch) -> Result<BatchAnswer, ClientError> {
        let body = Bytes::from(batch.to_body());
        let answer = self.repeating(!can_split(batch), || self.client.follow(database, body.clone())).await;
        if let Ok(BatchAnswer::Applied { unix_ms: there_ms, .. }) = answer {
            self.clock_ahead_ms.set(there_ms as i64 - unix_ms() as i64);
        }
        answer
    }

    /// What it means that a `batch`, which can't be split, has got `error`.
    fn stop_for(&self, error: ClientError, batch: Option<&Batch>) -> Stop {
        match error {
            ClientError::Refused { problem, .. } if matches!(problem.status, 409 | 413) => {
                // The primary names a command that fails, but none that exceeds the limits of its step.
                let unnamed = batch.filter(|_| !problem.detail.contains(NOT_APPLIED));
                Stop::Refused(match unnamed.map_or(&[][..], |batch| &batch.commands) {
                    [] => problem.detail,
                    [only] => format!("{} {NOT_APPLIED}: {}", describe(only), problem.detail),
                    [first, ..] => format!("the transaction of {} {NOT_APPLIED}: {}", describe(first), problem.detail),
                })
            }
            ClientError::Refused { problem, .. } if problem.status == 507 => {
                self.failure(format!("{}; raise [limits] memory", problem.detail)).into()
            }
            error => failure_of(error).into(),
        }
    }

    /// Sends a request. If it `may_wait`, it is repeated until the cluster gives an answer that waiting wouldn't change.
    async fn repeating<T, F>(&self, may_wait: bool, request: impl Fn() -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let mut has_told = false;
        loop {
            match request().await {
                Err(error) if self.is_patient && may_wait && may_pass(&error) => {
                    if !std::mem::replace(&mut has_told, true) {
                        self.tell(&format!("waiting for the cluster: {error}"));
                    }
                    sleep(PAUSE).await;
                }
                answer => return answer,
            }
        }
    }
}

fn may_pass(error: &ClientError) -> bool {
    match error {
        ClientError::Refused { problem, .. } => {
            matches!(problem.status, 408 | 429 | 502..=504) && !is_unknown_scope(error)
        }
        _ => !error.is_usage(),
    }
}

fn failure_of(error: ClientError) -> Failure {
    if !is_unknown_scope(&error) {
        return error.into();
    }
    let text = "this needs a cluster of level 5: upgrade all nodes to release 0.5.0 or later, then run `jumpgate upgrade --finish`";
    Failure::Failed(text.to_owned())
}

/// `--unfollow`: removes the mark of `only` that database, or those of all.
pub(in crate::import) async fn unfollow(client: &Client, only: Option<Database>) -> Result<(), Failure> {
    let mut output = Output::new();
    let mut lines = Vec::new();
    for database in Database::all().filter(|database| only.is_none_or(|only| only == *database)) {
        let mut batch = Batch::default();
        // A follower that still runs may write another mark in between.
        while let BatchAnswer::OtherMark(mark) =
            client.follow(database, batch.to_body().into()).await.map_err(failure_of)?
        {
            batch.expected = mark;
        }
        lines.extend(batch.expected.map(|Mark { source, position, .. }| {
            let state = if position.is_some() { "it may lack the last writes there" } else { "its copy is incomplete" };
            one_line(&format!("database {database} no longer follows {source}, and takes writes; {state}"))
        }));
    }
    if lines.is_empty() {
        lines.push("no database follows a Redis".to_owned());
    }
    lines.into_iter().try_for_each(|line| output.line(line)).and_then(|()| output.flush())
}
