//! `jumpgate locate`: shows where a key is stored.

use clap::Args;
use jumpgate_types::api::Location;
use jumpgate_types::api::json::Keyed;

use super::output::Output;
use super::{Failure, KeyOptions, Target};

/// The arguments of `locate`.
#[derive(Debug, Args)]
#[command(after_help = "\
Clients don't need this, because any node takes any request. It shows which nodes would have to fail for a key to be lost.

Examples:
  jumpgate locate users/ada
  jumpgate locate celery --db 0
  jumpgate locate users/ada --json | jq -r .primary")]
pub struct Locate {
    /// The key, whether or not it has a value
    pub key: String,
    /// Print the answer as JSON
    #[arg(long)]
    pub json: bool,
    /// Which keys it means.
    #[command(flatten)]
    pub keys: KeyOptions,
    /// The cluster.
    #[command(flatten)]
    pub target: Target,
}

impl Locate {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let key = self.keys.key(&self.key)?;
        let location = self.target.client()?.locate(&key).await?;
        let mut output = Output::new();
        if self.json {
            output
                .line(serde_json::to_string(&Keyed::location(&key, location)).expect("a location has a JSON form"))?;
        } else {
            for line in told(&self.keys.printable(key.name()), &location) {
                output.line(line)?;
            }
        }
        output.flush()
    }
}

fn told(name: &str, location: &Location) -> Vec<String> {
    let slot = location.hash_slot.map_or_else(String::new, |slot| format!(", hash slot {slot}"));
    let mut lines = vec![format!("{name} is in partition {}{slot}", location.partition)];
    lines.push(match (&location.primary, location.lost) {
        (Some(primary), _) => format!("led by  {primary}"),
        (None, true) => "led by  no node: no copy is left".to_owned(),
        (None, false) => "led by  no node at the moment".to_owned(),
    });
    let names = |names: &[String]| if names.is_empty() { "no node".to_owned() } else { names.join(", ") };
    lines.push(format!("in sync {}", names(&location.in_sync)));
    if !location.learners.is_empty() {
        lines.push(format!("filling {}", names(&location.learners)));
    }
    lines.push(format!("belongs to {}", names(&location.owners)));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_is_printed_as_text() {
        let mut location = Location {
            key: "a".to_owned(),
            hash_slot: None,
            partition: 7,
            primary: Some("n2".to_owned()),
            in_sync: vec!["n1".to_owned(), "n2".to_owned()],
            learners: vec!["n3".to_owned()],
            owners: vec!["n2".to_owned(), "n1".to_owned()],
            lost: false,
        };
        let lines = ["a is in partition 7", "led by  n2", "in sync n1, n2", "filling n3", "belongs to n2, n1"];
        assert_eq!(told("a", &location), lines);
        location.hash_slot = Some(15_495);
        assert_eq!(told("a", &location)[0], "a is in partition 7, hash slot 15495");
        location = Location { primary: None, in_sync: vec![], learners: vec![], lost: true, ..location };
        assert_eq!(told("a", &location)[1..3], ["led by  no node: no copy is left", "in sync no node"]);
    }
}
