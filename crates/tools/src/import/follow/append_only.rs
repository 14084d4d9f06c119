//! Imports an append-only file of Redis: the folder with a manifest that Redis 7 and later write, or the one file of Redis 6.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use jumpgate_rdb::commands::CommandReader;
use jumpgate_rdb::manifest;
use jumpgate_requests::follower::Follower;
use jumpgate_types::base::text;
use tokio::task::spawn_blocking;

use super::databases::{Databases, Stop};
use crate::Failure;
use crate::import::rdb::Snapshot;

const PIECE_BYTES: u64 = 1 << 20;

/// Whether `path` names an append-only file, its manifest, or their folder.
pub(in crate::import) fn is_append_only(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending == "aof") || !manifests_at(path).is_empty()
}

/// Whether the file at `path` begins as an RDB file.
pub(in crate::import) fn is_snapshot(path: &Path) -> bool {
    File::open(path).and_then(|file| begins_with_snapshot(&file)).unwrap_or(false)
}

fn begins_with_snapshot(file: &File) -> io::Result<bool> {
    let mut start = Vec::new();
    file.take(10).read_to_end(&mut start).map(|_| jumpgate_rdb::begins(&start))
}

fn manifests_at(path: &Path) -> Vec<PathBuf> {
    let in_folder = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    // Redis writes a new manifest under a name that begins with `temp-`.
    let is_manifest = |path: &PathBuf| {
        path.extension().is_some_and(|ending| ending == "manifest")
            && path.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(b"temp-"))
    };
    in_folder.chain([path.to_owned()]).filter(is_manifest).collect()
}

/// The files of which `path` consists, in their order.
fn parts(path: &Path) -> Result<Vec<PathBuf>, String> {
    let is_part = [".base.aof", ".incr.aof"].iter().any(|ending| path.to_string_lossy().ends_with(ending));
    match &manifests_at(path)[..] {
        [] if is_part => Err("it is only a part of an append-only file; name its folder".to_owned()),
        [] => Ok(vec![path.to_owned()]),
        [manifest] => {
            let bytes = fs::read(manifest).map_err(|error| unreadable(manifest, &error))?;
            let names = manifest::parts(&text::read(&bytes).map_err(|error| format!("its manifest: {error}"))?)?;
            Ok(names.into_iter().map(|name| manifest.with_file_name(name)).collect())
        }
        _ => Err("it has several manifests; name one of them".to_owned()),
    }
}

fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("cannot read {}: {error}", path.display())
}

/// Imports all of `path`: an append-only file if it `has_commands`, or else an RDB file.
/// After a failure the databases are empty again.
pub(super) async fn replay(path: &Path, has_commands: bool, mut databases: Databases) -> Result<(), Failure> {
    let started = Instant::now();
    let replayed = replay_parts(path, has_commands, &mut databases).await;
    databases.bar.finish_and_clear();
    let is_ours = databases.follower.marks().values().all(|mark| databases.follower.recognizes(mark).1);
    let released = if is_ours { databases.release(replayed.is_ok()).await } else { Ok(0) };
    let keys = replayed.and(released).map_err(|stop| match stop {
        Stop::Failed(failure) => failure,
        Stop::Refused(why) => databases.failure(why),
        Stop::Rewound => databases.failure("the cluster has lost its last writes; import it again"),
    })?;
    databases.finish(format!("imported {keys} keys in {:.2?}", started.elapsed()))
}

async fn replay_parts(path: &Path, has_commands: bool, databases: &mut Databases) -> Result<(), Stop> {
    let open = |path: PathBuf| File::open(&path).map_err(|error| unreadable(&path, &error));
    let mut files: Vec<File> =
        parts(path).and_then(|parts| parts.into_iter().map(open).collect()).map_err(Stop::Refused)?;
    let cannot = |error: io::Error| Stop::Refused(unreadable(path, &error));
    databases.read_marks().await?;
    let first = files[0].try_clone().map_err(cannot)?;
    let mut snapshot_bytes = 0;
    if begins_with_snapshot(&first).map_err(cannot)? {
        let checked = databases.while_marking(spawn_blocking(move || Snapshot::check(first))).await?;
        let snapshot = checked.expect("checking doesn't panic").map_err(Stop::Refused)?;
        snapshot_bytes = snapshot.bytes;
        databases.load(snapshot.into()).await?;
    } else {
        databases.send_to_all(Follower::empty).await?;
    }
    if !has_commands {
        return Ok(());
    }
    files[0].seek(SeekFrom::Start(snapshot_bytes)).map_err(cannot)?;
    let bytes: u64 = files.iter().filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    let style = ProgressStyle::with_template("{bar:30} {bytes} of {total_bytes} of commands, {eta} left");
    databases.bar =
        ProgressBar::new(bytes.saturating_sub(snapshot_bytes)).with_style(style.expect("the template is a constant"));
    databases.bar.enable_steady_tick(Duration::from_millis(100));
    for (later_parts, file) in files.iter().rev().enumerate().rev() {
        databases.follower.begin_at(None, 0, 0);
        let mut reader = CommandReader::default();
        loop {
            let mut piece = Vec::new();
            if file.take(PIECE_BYTES).read_to_end(&mut piece).map_err(cannot)? == 0 {
                break;
            }
            reader.push(&piece);
            while databases.apply(&mut reader).await? {}
            databases.bar.inc(piece.len() as u64);
        }
        match (reader.unused_bytes() > 0 || databases.follower.is_in_transaction(), later_parts) {
            (false, _) => {}
            // Redis does the same after a crash.
            (true, 0) => databases.tell("its last command or transaction is incomplete, and is left out"),
            (true, _) => return Err(Stop::Refused("a part that isn't the last one is cut off".to_owned())),
        }
    }
    Ok(())
}
