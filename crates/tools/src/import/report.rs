//! The output of a running import: its progress, and messages about its source.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use jumpgate_types::api::Key;

use super::lines::{Content, Line};
use super::record::Record;
use crate::Failure;
use crate::key_options::space_name;
use crate::output::{note, one_line};

/// How often the progress bar is updated.
const TICK: Duration = Duration::from_millis(100);
/// An import names so many losses, and so many remarks on a Redis or a backup. A dry run names all.
const NAMED_MAX: u64 = 100;

pub(super) struct Report {
    /// The name of the source.
    pub(super) name: String,
    pub(super) bar: ProgressBar,
    /// The source has keys instead of lines.
    has_keys: bool,
    /// If the source is a backup: about how much memory its chosen keys take.
    pub(super) backup_bytes: Option<u64>,
    named_max: u64,
    notes: u64,
    /// The things that can't be kept.
    lost: u64,
    /// Why the source has ended early, and in which line; 0 for none.
    failure: Option<(u64, Failure)>,
}

impl Report {
    pub(super) fn new(name: String, bytes_total: Option<u64>, names_all: bool) -> Self {
        let (bar, template) = match bytes_total {
            Some(bytes) => (ProgressBar::new(bytes), "{bar:30} {bytes} of {total_bytes}, {msg}, {eta} left"),
            None => (ProgressBar::new_spinner(), "{spinner} {bytes}, {msg}"),
        };
        bar.set_style(style(template));
        bar.enable_steady_tick(TICK);
        let named_max = if names_all { u64::MAX } else { NAMED_MAX };
        Self { name, bar, has_keys: false, backup_bytes: None, named_max, notes: 0, lost: 0, failure: None }
    }

    /// Shows what a line has to tell. Returns its record, or why it has none that can be read.
    pub(super) fn take(&mut self, Line { number, content, progress }: Line) -> Option<Result<Record, String>> {
        self.bar.inc(progress);
        match content {
            Content::Record(record) => return Some(Ok(*record)),
            Content::Bad(reason) => return Some(Err(reason)),
            Content::Note(text) => {
                self.notes += 1;
                self.tell_some(self.notes, number, &text);
            }
            Content::Lost(text) => {
                self.lost += 1;
                self.tell_some(self.lost, number, &text);
            }
            Content::Checked => self.bar.set_message("checking"),
            Content::Keys { keys } => {
                self.has_keys = true;
                self.bar.set_style(style("{bar:30} {percent} % of {len}: {msg}, {eta} left"));
                self.bar.set_length(keys);
                self.bar.reset();
            }
            Content::Backup { memory_bytes } => self.backup_bytes = Some(memory_bytes),
            Content::Failed(failure) => self.failure = Some((number, failure)),
        }
        None
    }

    pub(super) fn tell(&self, number: u64, text: &str) {
        let place = if self.has_keys { String::new() } else { format!(":{number}") };
        let message = one_line(&format!("{}{place}: {text}", self.name));
        self.bar.suspend(|| note(&message));
    }

    /// A text about a record, with its key if there is no line to find it by.
    pub(super) fn about(&self, key: &Key, text: &str) -> String {
        if self.has_keys { format!("{key} in {}: {text}", space_name(key.space())) } else { text.to_owned() }
    }

    /// What the source consists of.
    pub(super) const fn unit(&self) -> &'static str {
        if self.has_keys { "key" } else { "line" }
    }

    /// Such as "3 lines".
    pub(super) fn count(&self, count: u64) -> String {
        format!("{count} {}{}", self.unit(), if count == 1 { "" } else { "s" })
    }

    /// Why the source has ended early, if it has.
    pub(super) fn ended_early(&self) -> Result<(), Failure> {
        let Some((number, failure)) = &self.failure else { return Ok(()) };
        let place = if *number == 0 { self.name.clone() } else { format!("{}:{number}", self.name) };
        Err(match failure {
            Failure::Failed(reason) => Failure::Failed(format!("{place}: {reason}")),
            Failure::Usage(reason) => Failure::Usage(format!("{place}: {reason}")),
            other => other.clone(),
        })
    }

    pub(super) const fn lost(&self) -> u64 {
        self.lost
    }

    fn tell_some(&self, nth: u64, number: u64, text: &str) {
        if nth <= self.named_max || !self.has_keys {
            self.tell(number, text);
        } else if nth == self.named_max + 1 {
            self.tell(number, "there is more of this kind; --dry-run names all");
        }
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the template is a constant")
}
