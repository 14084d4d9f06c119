//! Stores the chart's Secrets where Helm can't read them back, as with Argo CD.
//!
//! There the chart draws new random values at each sync. So it only *proposes* its Secrets, and a random value is stored
//! only if the Secret doesn't have that key yet.

use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use serde_json::Value;

use super::api::Api;
use crate::Failure;
use crate::output::note;

/// The key of the tokens file. Each token that the chart makes has a line there, which begins with the token's own key.
const TOKENS: &str = "tokens";
/// What stands before the hash that ends such a line.
const HASH: &str = " sha256:";

/// One Secret, as the chart has rendered it.
#[derive(Deserialize)]
struct Proposal {
    secret: Value,
    /// The keys whose values are random.
    random: Vec<String>,
}

/// Makes or updates each Secret that the file at `path` proposes.
pub(super) async fn store(api: &Api, path: &Path) -> Result<(), Failure> {
    let unusable = |why: String| Failure::Usage(format!("cannot read {}: {why}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| unusable(error.to_string()))?;
    // The parser's error may quote a secret.
    let proposals: Vec<Proposal> =
        serde_json::from_slice(&bytes).map_err(|_| unusable("it isn't the chart's list of Secrets".to_owned()))?;
    for proposal in proposals {
        let name = proposal.secret["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        if let Some(stored) = api.secret(&name).await? {
            api.patch_secret(&name, proposal.keeping(&stored)).await?;
            note(&format!("the Secret {name} keeps its random values"));
        } else {
            api.create_secret(proposal.secret).await?;
            note(&format!("the Secret {name} is made"));
        }
    }
    Ok(())
}

impl Proposal {
    /// The proposed Secret, with the random values that `stored` has already.
    fn keeping(self, stored: &Value) -> Value {
        let (mut secret, stored) = (self.secret, &stored["data"]);
        let kept: Vec<&String> = self.random.iter().filter(|key| stored[key].is_string()).collect();
        for key in &kept {
            secret["data"][key] = stored[key].clone();
        }
        if let Some(proposed) = text_of(&secret["data"][TOKENS]) {
            let with_kept_token = |line: &str| {
                let key = kept.iter().find(|key| line.split(' ').next() == Some(key))?;
                let (start, _) = line.split_once(HASH)?;
                let hash = digest(&SHA256, text_of(&stored[key])?.as_bytes());
                Some(hash.as_ref().iter().fold(format!("{start}{HASH}"), |line, byte| format!("{line}{byte:02x}")))
            };
            let lines =
                Vec::from_iter(proposed.lines().map(|line| with_kept_token(line).unwrap_or_else(|| line.to_owned())));
            secret["data"][TOKENS] = BASE64_STANDARD.encode(lines.join("\n")).into();
        }
        secret
    }
}

fn text_of(value: &Value) -> Option<String> {
    String::from_utf8(BASE64_STANDARD.decode(value.as_str()?).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_stored_random_value_stays_and_gets_its_line_and_a_given_one_changes() {
        const OF_ABC: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let secret = |password: &str, admin: &str, hash: &str| {
            let tokens = format!("admin-token admin sha256:{hash}\npassword write sha256:00\nweb read sha256:11");
            let [admin, tokens] = [admin, &tokens].map(|text| BASE64_STANDARD.encode(text));
            json!({"data": {"password": password, "admin-token": admin, "tokens": tokens}})
        };
        let proposal = || Proposal { secret: secret("new", "drawn", "22"), random: vec!["admin-token".to_owned()] };
        assert_eq!(proposal().keeping(&secret("old", "abc", "stale")), secret("new", "abc", OF_ABC));
        assert_eq!(proposal().keeping(&json!({})), secret("new", "drawn", "22"));
    }
}
