//! What the jobs that look again and again have in common.

use std::time::Duration;

use jumpgate_client::client::Client;

use crate::Failure;
use crate::output::{note, one_line};

/// The pause between two looks.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Writes a job's log, without repeating a line at each look.
#[derive(Default)]
pub(super) struct Teller {
    told: String,
}

impl Teller {
    pub(super) fn tell(&mut self, text: String) {
        if text != self.told {
            note(&one_line(&text));
            self.told = text;
        }
    }
}

/// The message of a failure that a job outlasts.
pub(super) fn reason(failure: Failure) -> String {
    match failure {
        Failure::Failed(why) | Failure::Usage(why) | Failure::NotFound(why) | Failure::Undecided(why) => why,
        Failure::StdoutClosed => "stdout is closed".to_owned(),
    }
}

/// A client of one pod behind the headless service of `client`.
pub(super) fn client_of(client: &Client, pod: &str) -> Result<Client, Failure> {
    let url = client.last_url().replacen("://", &format!("://{pod}."), 1);
    client.of_gateway(&url).ok_or_else(|| Failure::Usage(format!("{url} is no URL; --url names the headless service")))
}
