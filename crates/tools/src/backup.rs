//! `jumpgate backup`: saves a [snapshot](jumpgate_backup::snapshot) of each partition in one dated file.
//!
//! ```text
//! for each partition:  parts ─▶ FILE.new-… ─▶ read back, compared with the partition's digest
//! then:                supplements for files that have changed meanwhile
//!                      ─▶ synced ─▶ read from the disk ─▶ renamed ─▶ --then ─▶ noted in the cluster ─▶ old files deleted
//! ```
//!
//! | file | has |
//! |---|---|
//! | `file` | the format |
//! | `fetch` | fetches the parts of a snapshot, and starts it over if necessary |
//! | `spool` | reads a cluster's keys from snapshots, for exports and comparisons |
//! | `survey` | the keys in a backup, and which files are whole in it |
//! | `supplement` | completes the files that have changed while the snapshots were made |
//! | `folder` | the names of backups, and which ones stay |
//! | `hand_over` | the operator's command for each finished file |

pub(crate) mod fetch;
pub(crate) mod file;
pub(crate) mod folder;
mod hand_over;
pub(crate) mod spool;
mod supplement;
pub(crate) mod survey;

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use futures_util::future::LocalBoxFuture;
use indicatif::BinaryBytes;
use jumpgate_client::client::Client;
use jumpgate_types::api::Key;
use rustix::fs::{Advice, fadvise};

use self::fetch::{Fetcher, unreadable};
use self::file::{BackupFile, Head, Totals};
use self::folder::{Folder, Listed, Reason, reasons_to_stay, unsent_mark};
use self::hand_over::HandOver;
use self::supplement::Supplements;
use self::survey::{Selection, Survey};
use super::atomic_file::AtomicFile;
use super::clock::unix_ms;
use super::failure::explain;
use super::output::{Output, note, one_line};
use super::signals::Signals;
use super::sink::cannot_write;
use super::target::duration;
use super::{Failure, NewFileBackup, Target};

/// With `--every`, a backup that has failed is tried again after this time at the latest.
const AGAIN_AFTER: Duration = Duration::from_secs(60);

/// The arguments of `backup`.
#[derive(Debug, Args)]
#[command(after_help = "\
The file is named after the cluster and the time in UTC, such as store-20261229T020000Z.backup, and only you can read it. It gets that
name when it is complete, on disk, and checked. Its path is printed. `jumpgate import FILE` restores it.

Each database is in it at one moment, and so is each partition of the main key space. Jobs that are on their way to workers are in
their lists. An uploaded file that changes meanwhile is in it in one version. Clients go on, and a failover doesn't end it.
The cluster needs level 4 and a quorum, and a token needs the role read for all keys.

--retain never deletes the last backup from before the data shrank by half, nor the small one that shows this. Delete them when
you no longer need them. Give each cluster a folder or a name of its own.

--then runs a command without a shell; {} in it stands for the file, which is otherwise its last argument. If the command fails,
the cluster doesn't note the backup, so its alert fires. The exit code is 1 then; with --every the command is tried again each
minute. An empty FILE.unsent keeps --retain from deleting the file, until a later backup has handed it over too.

Examples:
  jumpgate backup /var/backups/jumpgate
  jumpgate backup /var/backups/jumpgate --then 'rclone copy {} s3:backups'
  jumpgate backup /var/backups/jumpgate --retain 14
  jumpgate backup /backups --retain 48 --every 1h       runs until it is stopped, as in a container
  gzip \"$(jumpgate backup .)\"                           import reads that too, and --retain leaves it alone")]
pub struct Backup {
    /// The folder for the file; it is made if it is missing
    folder: PathBuf,
    /// Afterwards delete this cluster's backups in the folder, but for the newest N
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    retain: Option<u32>,
    /// Go on, and take a backup whenever the newest one in the folder is this old
    #[arg(long, value_name = "TIME", value_parser = duration)]
    every: Option<Duration>,
    /// Hand each finished file to this command, for example to copy it to another site
    #[arg(long, value_name = "COMMAND", env = "JUMPGATE_BACKUP_THEN", hide_env_values = true)]
    then: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// Takes a backup, or one after the other.
///
/// # Errors
/// The message for the user, with the exit code.
#[must_use]
pub fn run_backup(backup: Backup, files: NewFileBackup) -> LocalBoxFuture<'static, Result<(), Failure>> {
    Box::pin(backup.run(files))
}

impl Backup {
    async fn run(self, files: NewFileBackup) -> Result<(), Failure> {
        let (mut client, mut signals) = (self.target.client()?, Signals::new()?);
        HandOver::parse(self.then.as_deref())?;
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&self.folder);
        made.map_err(|error| cannot_write(&self.folder, &error))?;
        let backups = async {
            let Some(every) = self.every else { return self.take_if_due(&client, files).await.map(drop) };
            loop {
                // The token or a certificate may have been renewed.
                if self.target.has_only_regular_files()
                    && let Ok(renewed) = self.target.client()
                {
                    client = renewed;
                }
                let pause = self.take_if_due(&client, files).await.unwrap_or_else(|failure| {
                    _ = failure.report();
                    every.min(AGAIN_AFTER)
                });
                tokio::time::sleep(pause).await;
            }
        };
        tokio::select! {
            result = backups => result,
            // This deletes the unfinished file.
            () = signals.next() => match self.every {
                Some(_) => Ok(()),
                None => Err(Failure::Failed("interrupted: the backup has not ended".to_owned())),
            },
        }
    }

    /// Takes a backup unless `--every` says that it is too early. Returns the time until the next one.
    async fn take_if_due(&self, client: &Client, files: NewFileBackup) -> Result<Duration, Failure> {
        let cluster = client.status().await?.name;
        let (folder, every) = (Folder::new(&self.folder, &cluster), self.every.unwrap_or_default());
        let cannot_list = |error: io::Error| Failure::Failed(format!("cannot read {}: {error}", self.folder.display()));
        let mut earlier = folder.delete_abandoned().and_then(|()| folder.backups()).map_err(cannot_list)?;
        if self.every.is_some() {
            // In a container without a shell, the log is the only listing of the folder.
            earlier.iter().for_each(|it| note(&format!("an earlier backup: {}", it.path.display())));
        }
        // Count from the last good backup, so that a container that restarts again and again doesn't replace all older
        // backups.
        let newest =
            earlier.iter().rev().filter(|it| it.totals.is_ok()).find_map(|it| Some((it, it.began_at.elapsed().ok()?)));
        if let Some((newest, left)) = newest.and_then(|(newest, age)| Some((newest, every.checked_sub(age)?))) {
            note(&format!("the next backup begins in {}", folder::age_text(left.as_millis() as u64)));
            // The process before this one may have been restarted because its command had failed.
            let due = Instant::now() + left;
            self.hand_over(&newest.path, due).await?;
            return Ok(due.saturating_duration_since(Instant::now()));
        }
        while folder.path_at(SystemTime::now()).exists() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let (began, path) = (Instant::now(), folder.path_at(SystemTime::now()));
        let (totals, bytes, elusive) =
            self.write(client, Head { cluster, began_at_ms: unix_ms() }, &path, files).await?;
        note(&format!("saved {} keys ({}) in {:.2?}", totals.keys, BinaryBytes(bytes), began.elapsed()));
        let mut output = Output::new();
        let told = output.line(path.display().to_string()).and_then(|()| output.flush());
        if let Some(first) = elusive.first() {
            return Err(Failure::Failed(format!(
                "the backup lacks {} files, such as {first}, which were replaced faster than they could be read. It has all other keys",
                elusive.len()
            )));
        }
        if HandOver::parse(self.then.as_deref())?.is_some() {
            let mark = unsent_mark(&path);
            fs::write(&mark, "").map_err(|error| cannot_write(&mark, &error))?;
        }
        let handed_over = self.hand_over(&path, began + every).await;
        if handed_over.is_ok()
            && let Err(error) = client.note_backup(began.elapsed(), totals.keys, bytes).await
        {
            note(&one_line(&format!(
                "the cluster hasn't noted this backup, so its status and alert don't know it: {}",
                explain(&error)
            )));
        }
        if handed_over.is_ok() {
            self.hand_over_unsent(&earlier, began + every).await;
        }
        // The new backup counts as the newest, even if the clock was set back.
        earlier.push(Listed { path, began_at: SystemTime::UNIX_EPOCH, totals: Ok(totals) });
        self.delete_old(earlier).and(handed_over).and(told).map(|()| every.saturating_sub(began.elapsed()))
    }

    /// Runs the command of `--then`. With `--every`, a failed one is repeated until the next backup is `due`.
    async fn hand_over(&self, path: &Path, due: Instant) -> Result<(), Failure> {
        let Some(command) = HandOver::parse(self.then.as_deref())? else { return Ok(()) };
        let left = || self.every.map_or(Duration::MAX, |_| due.saturating_duration_since(Instant::now()));
        loop {
            match command.run(path, left().max(AGAIN_AFTER)).await {
                Err(failure) if self.every.is_some() && left() > AGAIN_AFTER => _ = failure.report(),
                result => return result.inspect(|()| _ = fs::remove_file(unsent_mark(path))),
            }
            tokio::time::sleep(AGAIN_AFTER).await;
        }
    }

    /// Hands over those `earlier` backups for which the command has failed, the newest first, until the next backup is
    /// `due`.
    async fn hand_over_unsent(&self, earlier: &[Listed], due: Instant) {
        let Ok(Some(command)) = HandOver::parse(self.then.as_deref()) else { return };
        for Listed { path, .. } in earlier.iter().rev().filter(|backup| unsent_mark(&backup.path).exists()) {
            let left = self.every.map_or(Duration::MAX, |_| due.saturating_duration_since(Instant::now()));
            match command.run(path, left.max(AGAIN_AFTER)).await {
                Ok(()) => _ = fs::remove_file(unsent_mark(path)),
                Err(failure) => {
                    _ = failure.report();
                    return;
                }
            }
            if left <= AGAIN_AFTER {
                return;
            }
        }
    }

    /// Writes the file. Returns its totals, its size, and the uploaded files that changed too fast to be saved.
    async fn write(
        &self,
        client: &Client,
        head: Head,
        path: &Path,
        files: NewFileBackup,
    ) -> Result<(Totals, u64, Vec<Key>), Failure> {
        let cannot = |error| cannot_write(&self.folder, &error);
        let temporary = AtomicFile::beside(path, 0o600).map_err(cannot)?;
        // Errors are ignored: on a file system without locks, no other backup takes the file for abandoned either.
        _ = temporary.file().try_lock();
        let mut file = BackupFile::create(temporary.file(), head).map_err(cannot)?;
        let (mut fetcher, mut survey, all) =
            (Fetcher::new(client, &self.folder), Survey::default(), Selection::default());
        let mut partition = 0;
        while fetcher.has(partition) {
            let found = fetcher.fetch(partition, &mut file, |file, snapshot| Survey::of(file, snapshot, &all)).await?;
            survey.add(found.unwrap_or_default());
            partition += 1;
        }
        fetcher.bar.set_message("completing files");
        let elusive =
            Supplements { client, folder: &self.folder, file: &mut file, survey: &mut survey }.add_all(files).await?;
        fetcher.bar.set_message("checking");
        let files = survey.files(files(), &all);
        file.finish(survey.totals(&files)).map_err(cannot)?;
        let bytes = file.bytes();
        temporary.file().set_len(bytes).and_then(|()| temporary.file().sync_all()).map_err(cannot)?;
        // Drop the file from the page cache, so that the check reads it from the disk.
        _ = fadvise(temporary.file(), 0, None, Advice::DontNeed);
        let checked = BackupFile::open(temporary.file()).and_then(|mut file| file.check(&mut |_| {}));
        checked.map_err(|flaw| unreadable(&self.folder, &flaw))?;
        temporary.replace().map_err(cannot)?;
        drop(fetcher);
        files.broken.iter().for_each(|key| note(&one_line(&survey::lacks(key))));
        Ok((survey.totals(&files), bytes, elusive))
    }

    /// Deletes the `backups` that `--retain` doesn't keep, the oldest first, and reports if the data has shrunk.
    fn delete_old(&self, backups: Vec<Listed>) -> Result<(), Failure> {
        let (mut paths, mut totals, mut result) = (Vec::new(), Vec::new(), Ok(()));
        for Listed { path, began_at, totals: read } in backups {
            let read = read.map_err(|flaw| flaw.to_string());
            match read
                .and_then(|read| began_at.elapsed().map(|_| read).map_err(|_| "its time is in the future".to_owned()))
            {
                Ok(read) => {
                    paths.push(path);
                    totals.push(read);
                }
                Err(flaw) => {
                    note(&one_line(&format!("{}: {flaw}. It stays, and doesn't count as a backup", path.display())))
                }
            }
        }
        if let ([.., path, _], [.., before, now]) = (&paths[..], &totals[..])
            && (now.keys < before.keys.div_ceil(2) || now.bytes < before.bytes.div_ceil(2))
        {
            let (path, keys) = (path.display(), before.keys);
            note(&one_line(&format!(
                "warning: this backup has less than half the data of {path}, which has {keys} keys"
            )));
        }
        let Some(count) = self.retain else { return Ok(()) };
        for (path, reason) in paths.iter().zip(reasons_to_stay(&totals, count as usize)) {
            let name = path.display();
            if reason.is_none() && unsent_mark(path).exists() {
                note(&one_line(&format!("{name} stays: it was never handed over. Delete {name}.unsent to let it go")));
                continue;
            }
            match reason.map_or_else(|| fs::remove_file(path).map(|()| None), |reason| Ok(Some(reason))) {
                Ok(None) => note(&one_line(&format!("deleted {name}"))),
                Ok(Some(Reason::BeforeShrinking)) => {
                    note(&one_line(&format!("{name} stays: it is the last one from before the data shrank by half")));
                }
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    result =
                        Err(Failure::Failed(format!("the backup is complete, but {name} cannot be deleted: {error}")));
                }
                _ => {}
            }
        }
        result
    }
}
