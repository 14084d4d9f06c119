//! Asks a node how much memory it may use.

use jumpgate_types::api::MemoryLimits;
use serde::Deserialize;

use super::exchange::Call;
use super::{Client, ClientError};

#[derive(Deserialize)]
struct LimitsJson {
    memory: Option<MemoryLimits>,
}

impl Client {
    /// The limits of the answering node; `None` if it tells none. Nodes before release 0.4.0 answer 404.
    ///
    /// # Errors
    /// If no gateway answered in time, or one refused.
    pub async fn memory_limits(&self) -> Result<Option<MemoryLimits>, ClientError> {
        self.read_json(&Call::read("/v1/limits".to_owned())).await.map(|(limits, _): (LimitsJson, _)| limits.memory)
    }
}

#[cfg(test)]
mod tests {
    use super::super::GatewayUrl;
    use super::*;

    #[test]
    fn a_client_asks_no_other_node_with_less_encryption() {
        let plain = Client::new(vec!["http://n1:7501".to_owned()]).expect("a client");
        assert_eq!(plain.of_gateway("http://n2:7501").expect("a client").last_url(), "http://n2:7501");
        assert!(plain.of_gateway("").is_none() && plain.of_gateway("https://n2:7501").is_none());
        let secure = plain.of_only(GatewayUrl::parse("https://n1:7501").expect("a URL"));
        assert!(secure.of_gateway("http://n2:7501").is_none());
    }
}
