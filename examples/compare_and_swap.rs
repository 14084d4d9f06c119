//! Adds a line to a value without losing the lines that other programs add at the same time.
//!
//! Start a cluster with `jumpgate dev`, then: `cargo run --example compare_and_swap`

use jumpgate::api::{Consistency, Key, Match, Precondition};
use jumpgate::client::{Client, ClientError, PutOptions};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::new(vec!["http://127.0.0.1:7401".into(), "http://127.0.0.1:7402".into()])?;
    let key: Key = "visitors".parse()?;
    loop {
        let (mut lines, precondition) = match client.get(&key, Consistency::Linearizable).await? {
            Some(value) => {
                let same = Match::Versions(vec![value.version]);
                (value.bytes.to_vec(), Precondition { if_match: Some(same), if_none_match: None })
            }
            None => (Vec::new(), Precondition { if_match: None, if_none_match: Some(Match::Any) }),
        };
        lines.extend(format!("process {}\n", std::process::id()).into_bytes());

        match client.put(&key, lines.clone().into(), &PutOptions { precondition, ..PutOptions::default() }).await {
            Ok(_) => {
                print!("{}", String::from_utf8_lossy(&lines));
                return Ok(());
            }
            // Another program has written since the read.
            Err(ClientError::Refused { problem, .. }) if problem.status == 412 => {}
            Err(error) => return Err(error.into()),
        }
    }
}
