//! `backup --then`: hands a finished file to a command of the operator's.
//!
//! The image has no shell, so the command is split into words here. Messages name only its program: its arguments may have secrets.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use jumpgate_types::redis::unquoted_words;

use crate::Failure;
use crate::subprocess::run_to_end;

/// Stands for the file.
const FILE: &str = "{}";

/// A program and its arguments, of which at least one has [`FILE`].
pub(super) struct HandOver(String, Vec<String>);

impl HandOver {
    /// `None` for an empty command, as Compose passes on a variable that isn't set.
    pub(super) fn parse(command: Option<&str>) -> Result<Option<Self>, Failure> {
        let words = unquoted_words(command.unwrap_or_default().as_bytes()).ok_or_else(|| {
            Failure::Usage("--then: a quote isn't closed, or something follows it directly".to_owned())
        })?;
        let mut words: Vec<String> = words.iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect();
        if words.is_empty() {
            return Ok(None);
        }
        let program = words.remove(0);
        if !words.iter().any(|word| word.contains(FILE)) {
            words.push(FILE.to_owned());
        }
        Ok(Some(Self(program, words)))
    }

    /// Runs the command for the file at `path`, and kills it after `patience`.
    pub(super) async fn run(&self, path: &Path, patience: Duration) -> Result<(), Failure> {
        let Self(program, words) = self;
        let mut command = Command::new(program);
        command.args(words.iter().map(|word| Vec::from_iter(word.split(FILE).map(OsStr::new)).join(path.as_os_str())));
        // Scripts read the file's name from stdout.
        command.stdin(Stdio::null()).stdout(io::stderr()).env_remove("JUMPGATE_TOKEN");
        let why = match tokio::time::timeout(patience, run_to_end(&mut command)).await {
            Ok(Ok(status)) if status.success() => return Ok(()),
            Ok(Ok(status)) => format!("has ended with {status}"),
            Ok(Err(error)) => format!("can't be run: {error}"),
            Err(_) => "was killed, because the next backup is due".to_owned(),
        };
        let path = path.display();
        Err(Failure::Failed(format!("{path} is complete, but it was not handed over: {program} {why}")))
    }
}
