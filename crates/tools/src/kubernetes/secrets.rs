//! Stores the chart's Secrets where Helm can't read them back, as with Argo CD.
//!
//! There the chart draws new random values at each sync. So it only *proposes* its Secrets, and a random value is stored
//! only if the Secret doesn't have that key yet.

use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::Value;

use super::api::Api;
use crate::Failure;
use crate::output::note;

/// The key of the tokens file. Each token that the chart makes has a line there, which begins with the token's own key.
const TOKENS: &str = "tokens";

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
        if let Some((proposed, earlier)) = text_of(&secret["data"][TOKENS]).zip(text_of(&stored[TOKENS])) {
            let earlier_line = |line: &str| {
                let start = kept.iter().map(|key| format!("{key} ")).find(|start| line.starts_with(start))?;
                earlier.lines().find(|line| line.starts_with(&start))
            };
            let lines: Vec<&str> = proposed.lines().map(|line| earlier_line(line).unwrap_or(line)).collect();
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
    fn random_values_and_their_lines_stay_and_given_ones_change() {
        let secret = |password: &str, admin: &str, further: &str| {
            let tokens = format!("admin-token admin {admin}\npassword write {password}\n{further}");
            json!({"data": {"password": password, "admin-token": admin, "tokens": BASE64_STANDARD.encode(tokens)}})
        };
        let proposal = || Proposal { secret: secret("p2", "a2", "web read w"), random: vec!["admin-token".to_owned()] };
        assert_eq!(proposal().keeping(&secret("p1", "a1", "old read o")), secret("p2", "a1", "web read w"));
        assert_eq!(proposal().keeping(&json!({})), secret("p2", "a2", "web read w"));
    }
}
