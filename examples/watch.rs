//! Prints every change of the keys with a prefix.
//!
//! Start a cluster with `jumpgate dev`, then: `cargo run --example watch -- user/`

use jumpgate::client::Client;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::new(vec!["http://127.0.0.1:7401".into(), "http://127.0.0.1:7402".into()])?;
    let prefix = std::env::args().nth(1).unwrap_or_default();

    let mut feed = client.watch(&prefix, false, None).await?;
    loop {
        let event = feed.next().await?;
        if let Some(key) = event.key {
            println!("{} {key}", event.kind);
        }
    }
}
