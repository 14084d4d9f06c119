//! Keeps the labels of one pod, so that a Service leads to the primary of a database.
//!
//! Each pod runs this beside its node, and changes only its own labels. The Service selects the pods with [`IN_SERVICE`],
//! which every pod has when it is made. So no pod has to be let in: the others step aside for the primary.
//!
//! ```text
//!                     its node is the primary             another pod has been a good primary for 3 s
//! Place::Primary ◀──────────────────────────▶ Place::Inside ◀─────────────────────────────────────────▶ Place::Aside
//! ```
//!
//! - A pod stays aside only while it sees another pod that answers, is ready, isn't being deleted, and has both labels.
//!   At any doubt it steps in, and its node forwards. One living labeller is thus enough to give the Service an endpoint.
//! - Two pods never step aside for each other, even if they disagree about the primary: each gives up [`IS_PRIMARY`]
//!   for [`STEADY_FOR`] before it leaves.
//! - A labeller that starts steps in. While it can't start, its pod isn't ready, and is in no Service for clients.
//!
//! Labels can't change while the API server is down. Neither can the endpoints of any Service.

use std::time::{Duration, Instant};

use clap::Args;
use jumpgate_client::client::Client;
use jumpgate_types::api::{Database, Key, KeySpace};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::api::{self, Api};
use super::following::{LOOK_EVERY, Teller, client_of, reason};
use crate::signals::Signals;
use crate::{Failure, Target};

/// The label that the Service selects. The chart has this name too.
const IN_SERVICE: &str = "jumpgate/in-primary-service";
/// The label of a pod that stays in the Service, so that others may leave it.
const IS_PRIMARY: &str = "jumpgate/primary";
/// The time for every machine to learn of the primary's endpoint, before the other endpoints go.
const STEADY_FOR: Duration = Duration::from_secs(3);
/// Between two looks, the primary is asked so often whether it serves. That costs it little, and Kubernetes nothing.
const PROBES_PER_LOOK: u32 = 5;
/// A later answer is a doubt. A false one costs only some forwarding.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// The labeller writes its pod's labels again after this time, in case an operator or a controller
/// has changed them.
const WRITE_EVERY: Duration = Duration::from_secs(30);

/// The arguments of `kubernetes label`.
#[derive(Debug, Args)]
pub(super) struct Label {
    /// This pod. --url is the headless service of its StatefulSet
    pod: String,
    /// The database to whose primary the Service leads
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u8).range(..i64::from(Database::COUNT)))]
    db: u8,
    #[command(flatten)]
    target: Target,
}

/// What one look has shown.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Seen {
    /// This pod's node is the primary.
    Own,
    /// The pod with this name is the primary, and takes the Service's connections.
    Other(String),
    /// Neither is certain, for this reason.
    Doubt(String),
}

/// Where a pod stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Primary,
    Inside,
    Aside,
}

/// Decides a pod's place from what it sees.
#[derive(Default)]
struct Standing {
    /// The other pod that was the primary at each look since that time.
    steady: Option<(String, Instant)>,
}

impl Label {
    /// Runs until it gets a signal. No failure ends it, because its pod would then not be ready.
    pub(super) async fn keep(&self, api: &Api) -> Result<(), Failure> {
        let (mut signals, client) = (Signals::new()?, self.client()?);
        let key = Database::new(self.db)
            .and_then(|database| Key::in_space(KeySpace::Database(database), b"any").ok())
            .ok_or_else(|| Failure::Usage(format!("there is no database {}", self.db)))?;
        tokio::select! {
            () = signals.next() => {}
            () = self.follow(api, client, &key) => {}
        }
        Ok(())
    }

    fn client(&self) -> Result<Client, Failure> {
        Ok(self.target.client()?.with_timeout(ANSWERS_WITHIN))
    }

    async fn follow(&self, api: &Api, mut client: Client, key: &Key) {
        let (mut standing, mut teller) = (Standing::default(), Teller::default());
        let mut written: Option<(Place, Instant)> = None;
        let mut seen = Seen::Doubt("it has just started".to_owned());
        loop {
            let place = standing.place(&seen, Instant::now());
            if written.is_none_or(|(last, at)| last != place || at.elapsed() >= WRITE_EVERY) {
                // A slow admission webhook delays the change. Giving it up would drop it, which is right only for a step
                // aside that has lost its reason.
                let result = tokio::select! {
                    result = api.label_pod(&self.pod, place.labels()) => result,
                    changed = self.until_changed(api, &client, key, &seen), if place == Place::Aside => {
                        (seen, written) = (changed, None);
                        continue;
                    }
                };
                written = match result {
                    Ok(()) => {
                        teller.tell(place.describe(&seen));
                        if written.is_none_or(|(last, _)| last == Place::Primary) {
                            // The time without the primary's label begins only now.
                            standing = Standing::default();
                        }
                        Some((place, Instant::now()))
                    }
                    Err(why) => {
                        teller.tell(format!("the labels may be wrong: {}", reason(why)));
                        // The pod may still have the primary's label, so the time without it hasn't begun.
                        standing = Standing::default();
                        None
                    }
                };
            }
            let next = async {
                match &seen {
                    Seen::Other(primary) => watch(&client, primary).await?,
                    Seen::Own => sleep(LOOK_EVERY).await,
                    Seen::Doubt(_) => {
                        sleep(LOOK_EVERY).await;
                        // The cause may be a token or an authority that has changed.
                        client = self.client()?;
                    }
                }
                self.look(api, &client, key).await
            };
            seen = next.await.unwrap_or_else(|why| Seen::Doubt(reason(why)));
        }
    }

    /// Looks until it sees something else than the other primary in `seen`.
    async fn until_changed(&self, api: &Api, client: &Client, key: &Key, seen: &Seen) -> Seen {
        let Seen::Other(primary) = seen else { return seen.clone() };
        loop {
            let next = async {
                watch(client, primary).await?;
                self.look(api, client, key).await
            };
            let next = next.await.unwrap_or_else(|why| Seen::Doubt(reason(why)));
            if next != *seen {
                return next;
            }
        }
    }

    async fn look(&self, api: &Api, client: &Client, key: &Key) -> Result<Seen, Failure> {
        let Some(primary) = client_of(client, &self.pod)?.locate(key).await?.primary else {
            return Ok(Seen::Doubt("the database has no primary".to_owned()));
        };
        if primary == self.pod {
            return Ok(Seen::Own);
        }
        client_of(client, &primary)?.ready().await?;
        let pod = promptly(api.pod(&primary)).await?.unwrap_or_default();
        Ok(Seen::of_pod(primary, &pod))
    }
}

impl Seen {
    /// What follows from Kubernetes' record of the primary's pod.
    fn of_pod(name: String, pod: &Value) -> Self {
        let has = |label: &str| pod["metadata"]["labels"][label] == "true";
        if !api::is_ready(pod) {
            Self::Doubt(format!("the pod of the primary {name} isn't ready, or is being deleted"))
        } else if has(IN_SERVICE) && has(IS_PRIMARY) {
            Self::Other(name)
        } else {
            Self::Doubt(format!("the pod of the primary {name} doesn't have its labels yet"))
        }
    }
}

impl Standing {
    fn place(&mut self, seen: &Seen, now: Instant) -> Place {
        let before = self.steady.take();
        match seen {
            Seen::Own => Place::Primary,
            Seen::Doubt(_) => Place::Inside,
            Seen::Other(primary) => {
                let since = before.filter(|(name, _)| name == primary).map_or(now, |(_, since)| since);
                self.steady = Some((primary.clone(), since));
                if now.duration_since(since) >= STEADY_FOR { Place::Aside } else { Place::Inside }
            }
        }
    }
}

impl Place {
    fn labels(self) -> Value {
        json!({IN_SERVICE: (self != Self::Aside).to_string(), IS_PRIMARY: (self == Self::Primary).to_string()})
    }

    fn describe(self, seen: &Seen) -> String {
        let place = if self == Self::Aside { "out of" } else { "in" };
        match seen {
            Seen::Own => format!("this pod is {place} the Service: it is the primary"),
            Seen::Other(primary) => format!("this pod is {place} the Service: {primary} is the primary"),
            Seen::Doubt(why) => format!("this pod is {place} the Service: {why}"),
        }
    }
}

/// Waits until the next look. Fails as soon as `primary` doesn't serve.
async fn watch(client: &Client, primary: &str) -> Result<(), Failure> {
    let client = client_of(client, primary)?;
    for _ in 0..PROBES_PER_LOOK {
        sleep(LOOK_EVERY / PROBES_PER_LOOK).await;
        client.ready().await?;
    }
    Ok(())
}

/// A question to Kubernetes that hangs must not keep the pod aside.
async fn promptly<T>(request: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let late = |_| Failure::Failed("Kubernetes didn't answer in time".to_owned());
    timeout(2 * ANSWERS_WITHIN, request).await.map_err(late)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_steps_aside_only_for_a_steady_primary_and_steps_in_at_once() {
        let other = |name: &str| Seen::Other(name.to_owned());
        let looks = [
            (0, Seen::Own, Place::Primary),
            (10, other("a"), Place::Inside),
            (12, other("a"), Place::Inside),
            (13, other("a"), Place::Aside),
            (14, other("b"), Place::Inside),
            (17, other("b"), Place::Aside),
            (18, Seen::Doubt(String::new()), Place::Inside),
            (19, other("b"), Place::Inside),
            (22, other("b"), Place::Aside),
            (23, Seen::Own, Place::Primary),
            (24, other("b"), Place::Inside),
        ];
        let (mut standing, start) = (Standing::default(), Instant::now());
        for (second, seen, place) in looks {
            assert_eq!(standing.place(&seen, start + Duration::from_secs(second)), place, "at {second} s");
        }
    }

    #[test]
    fn only_a_ready_pod_that_calls_itself_the_primary_is_relied_on() {
        let is_relied_on = |place: Place, ready: &str, deleted: Option<&str>| {
            let pod = json!({
                "metadata": {"labels": place.labels(), "deletionTimestamp": deleted},
                "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]},
            });
            Seen::of_pod("a".to_owned(), &pod) == Seen::Other("a".to_owned())
        };
        assert!(is_relied_on(Place::Primary, "True", None));
        assert!(!is_relied_on(Place::Primary, "False", None));
        assert!(!is_relied_on(Place::Primary, "True", Some("now")));
        assert!(!is_relied_on(Place::Inside, "True", None));
        assert!(!is_relied_on(Place::Aside, "True", None));
        assert!(matches!(Seen::of_pod("a".to_owned(), &Value::Null), Seen::Doubt(_)));
    }
}
