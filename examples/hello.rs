//! Stores a value that expires, and reads it.
//!
//! Start a cluster with `jumpgate dev`, then: `cargo run --example hello`

use std::time::Duration;

use jumpgate::api::{Consistency, Key};
use jumpgate::client::{Client, PutOptions};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // Any nodes of the cluster. If one fails, the client asks the next.
    let client = Client::new(vec!["http://127.0.0.1:7401".into(), "http://127.0.0.1:7402".into()])?;
    let key: Key = "greeting".parse()?;

    let options = PutOptions { ttl: Some(Duration::from_secs(60)), ..PutOptions::default() };
    client.put(&key, "hello".into(), &options).await?;

    if let Some(value) = client.get(&key, Consistency::Linearizable).await? {
        println!("{key} is {}", String::from_utf8_lossy(&value.bytes));
    }
    Ok(())
}
