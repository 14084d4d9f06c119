//! `backup --then`: hands a finished file to a command of the operator's.
//!
//! The image has no shell, so the command is split into words here. Messages name only its program: its arguments may have secrets.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use jumpgate_types::redis::unquoted_words;

use crate::Failure;
use crate::subprocess::run_to_end;

/// The word that stands for the file.
const FILE: &[u8] = b"{}";

/// A program and its arguments, of which at least one is [`FILE`].
pub(super) struct HandOver(OsString, Vec<Vec<u8>>);

impl HandOver {
    /// `None` for an empty command, as Compose passes on a variable that isn't set.
    pub(super) fn parse(command: Option<&str>) -> Result<Option<Self>, Failure> {
        let mut words = unquoted_words(command.unwrap_or_default().as_bytes()).ok_or_else(|| {
            Failure::Usage("--then: a quote isn't closed, or something follows it directly".to_owned())
        })?;
        if words.is_empty() {
            return Ok(None);
        }
        let program = OsString::from_vec(words.remove(0));
        if !words.iter().any(|word| word == FILE) {
            words.push(FILE.to_vec());
        }
        Ok(Some(Self(program, words)))
    }

    /// Runs the command for the file at `path`, and kills it after `patience`.
    pub(super) async fn run(&self, path: &Path, patience: Duration) -> Result<(), Failure> {
        let Self(program, words) = self;
        let mut command = Command::new(program);
        command.args(words.iter().map(|word| if word == FILE { path.as_os_str() } else { OsStr::from_bytes(word) }));
        // Scripts read the file's name from stdout.
        command.stdin(Stdio::null()).stdout(io::stderr()).env_remove("JUMPGATE_TOKEN");
        let why = match tokio::time::timeout(patience, run_to_end(&mut command)).await {
            Ok(Ok(status)) if status.success() => return Ok(()),
            Ok(Ok(status)) => format!("has ended with {status}"),
            Ok(Err(error)) => format!("can't be run: {error}"),
            Err(_) => "was killed, because the next backup is due".to_owned(),
        };
        let (path, program) = (path.display(), program.display());
        Err(Failure::Failed(format!("{path} is complete, but it was not handed over: {program} {why}")))
    }
}
