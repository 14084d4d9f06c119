//! Fetches the snapshots of a cluster's partitions into a file, one part at a time.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::Duration;

use bincode::Decode;
use indicatif::{BinaryBytes, ProgressBar, ProgressStyle};
use jumpgate_backup::snapshot::{self, Answer, Cursor, Excerpt, PART_BYTES, Progress};
use jumpgate_client::client::Client;
use jumpgate_types::api::Database;
use jumpgate_types::base::ClusterId;
use jumpgate_types::codec;

use super::file::{BackupFile, Flaw, SnapshotOffset};
use crate::Failure;
use crate::clock::unix_ms;
use crate::failure::is_unknown_scope;
use crate::sink::cannot_write;

/// The most attempts at the snapshot of one partition.
const ATTEMPTS_MAX: usize = 20;
/// The pause before another attempt. The cause of the last failure, such as a burst of writes, may pass meanwhile.
const PAUSE: Duration = Duration::from_millis(200);
/// A snapshot starts over after this many bytes of changes without a new record.
const STALLED_BYTES_MAX: usize = 256 << 20;
const TOO_FAST: &str = "it changed faster than it could be read; try it nearer to the cluster, or at less load";
const TICK: Duration = Duration::from_millis(100);

/// Reads one cluster.
pub(crate) struct Fetcher<'a> {
    client: &'a Client,
    /// Where the file is, for messages.
    folder: &'a Path,
    /// The cluster's id and its number of partitions, from the first answer.
    cluster: Option<(ClusterId, u16)>,
    pub(crate) bar: ProgressBar,
    bytes: u64,
}

impl<'a> Fetcher<'a> {
    pub(crate) fn new(client: &'a Client, folder: &'a Path) -> Self {
        let style = ProgressStyle::with_template("{bar:30} {pos} of {len} partitions, {msg}, {elapsed}");
        let bar = ProgressBar::new(1).with_style(style.expect("the template is a constant"));
        bar.enable_steady_tick(TICK);
        Self { client, folder, cluster: None, bar, bytes: 0 }
    }

    /// Whether the cluster has this partition. Before the first answer, only partition 0 is known.
    pub(crate) fn has(&self, partition: u16) -> bool {
        partition < self.cluster.map_or(1, |(_, partitions)| partitions)
    }

    /// Adds the snapshot of `partition` to `file`, unless it is empty, and returns the result of `check`. `check` must
    /// read the whole snapshot.
    pub(crate) async fn fetch<T>(
        &mut self,
        partition: u16,
        file: &mut BackupFile<&File>,
        mut check: impl FnMut(&mut BackupFile<&File>, SnapshotOffset) -> Result<T, Flaw>,
    ) -> Result<Option<T>, Failure> {
        let (snapshot, mut why) = (file.next_snapshot(), "");
        for attempt in 0..ATTEMPTS_MAX {
            if attempt > 0 {
                file.discard(snapshot);
                tokio::time::sleep(PAUSE).await;
            }
            let (mut cursor, mut stalled_bytes) = (None::<Cursor>, 0);
            why = loop {
                match self.ask(partition, cursor.as_ref()).await? {
                    Progress::More(..) if stalled_bytes > STALLED_BYTES_MAX => break TOO_FAST,
                    Progress::More(part, next) => {
                        let is_stalled = cursor.is_some_and(|last| last.reached == next.reached);
                        stalled_bytes = if is_stalled { stalled_bytes + part.changes.len().max(PART_BYTES) } else { 0 };
                        file.add_part(part, unix_ms()).map_err(|error| self.cannot_write(&error))?;
                        cursor = Some(next);
                    }
                    Progress::Whole(_, digest) if digest.records == 0 => {
                        file.discard(snapshot);
                        return Ok(None);
                    }
                    Progress::Whole(part, digest) => {
                        let written =
                            file.add_part(part, unix_ms()).and_then(|()| file.end_snapshot(partition, digest));
                        written.map_err(|error| self.cannot_write(&error))?;
                        match check(file, snapshot) {
                            Ok(checked) => return Ok(Some(checked)),
                            // Try again: a repair changes a table without an effect, so the digest may differ.
                            Err(Flaw::Wrong(_)) => break "its image differed from its digest",
                            Err(flaw) => return Err(unreadable(self.folder, &flaw)),
                        }
                    }
                    Progress::OtherPrimary => break "it got another primary",
                    Progress::Overrun => break TOO_FAST,
                }
            };
        }
        Err(given_up(partition, why))
    }

    /// Adds an excerpt of `partition` to `file`: the keys with `prefix` in `database`, or in all key spaces.
    pub(crate) async fn fetch_excerpt(
        &mut self,
        partition: u16,
        database: Option<Database>,
        prefix: &[u8],
        file: &mut BackupFile<&File>,
    ) -> Result<SnapshotOffset, Failure> {
        let (snapshot, mut why) = (file.next_snapshot(), String::new());
        for attempt in 0..ATTEMPTS_MAX {
            if attempt > 0 {
                file.discard(snapshot);
                tokio::time::sleep(PAUSE).await;
            }
            let mut messages = self.client.backup_excerpt(partition, database, prefix).await?;
            why = loop {
                let Some(bytes) = messages.next().await else { break "the gateway's answer broke off".to_owned() };
                self.show(partition, bytes.len());
                match self.decode(&bytes)? {
                    Excerpt::Of(cluster, partitions) => self.note_cluster(cluster, partitions)?,
                    Excerpt::Part(part) => file.add_part(part, unix_ms()).map_err(|error| self.cannot_write(&error))?,
                    Excerpt::Whole => {
                        return file.end_excerpt().map(|()| snapshot).map_err(|error| self.cannot_write(&error));
                    }
                    Excerpt::BrokenOff(why) => break why,
                }
            };
        }
        Err(given_up(partition, &why))
    }

    async fn ask(&mut self, partition: u16, cursor: Option<&Cursor>) -> Result<Progress, Failure> {
        let bytes = match self.client.backup_part(partition, cursor.map(snapshot::encoded).as_deref()).await {
            Err(error) if is_unknown_scope(&error) => return Err(needs_upgrade()),
            answer => answer?,
        };
        let Answer { cluster, partitions, progress } = self.decode(&bytes)?;
        self.note_cluster(cluster, partitions)?;
        self.show(partition, bytes.len());
        Ok(progress)
    }

    fn decode<T: Decode<()>>(&self, bytes: &[u8]) -> Result<T, Failure> {
        codec::decode(bytes).map_err(|error| {
            Failure::Failed(format!("{} has sent no part of a backup: {error}", self.client.last_url()))
        })
    }

    fn note_cluster(&mut self, cluster: ClusterId, partitions: u16) -> Result<(), Failure> {
        if *self.cluster.get_or_insert((cluster, partitions)) != (cluster, partitions) {
            let text = "another cluster answers than at first: all nodes were restarted, or --url names two clusters";
            return Err(Failure::Failed(text.to_owned()));
        }
        self.bar.set_length(partitions.into());
        Ok(())
    }

    fn show(&mut self, partition: u16, more_bytes: usize) {
        self.bytes += more_bytes as u64;
        self.bar.set_position(partition.into());
        self.bar.set_message(BinaryBytes(self.bytes).to_string());
    }

    fn cannot_write(&self, error: &io::Error) -> Failure {
        cannot_write(self.folder, error)
    }
}

impl Drop for Fetcher<'_> {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// The failure to read a file that was just written.
pub(crate) fn unreadable(folder: &Path, flaw: &Flaw) -> Failure {
    Failure::Failed(format!("what was written to {} doesn't read back: {flaw}", folder.display()))
}

fn given_up(partition: u16, why: &str) -> Failure {
    Failure::Failed(format!("partition {partition} was begun {ATTEMPTS_MAX} times. The last time, {why}"))
}

fn needs_upgrade() -> Failure {
    Failure::Failed(
        "this needs a cluster of level 4: upgrade all nodes to release 0.4.0 or later, then run `jumpgate upgrade --finish`. \
         `jumpgate export` works at any level"
            .to_owned(),
    )
}
