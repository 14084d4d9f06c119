//! Lists and stores the libraries that Redis clients load by `FUNCTION LOAD`. A cluster needs level 4 for that.

use bytes::Bytes;
use jumpgate_types::api::json::from_base64;
use serde::Deserialize;

use super::exchange::{Call, Safety};
use super::strings::post;
use super::{Client, ClientError};

#[derive(Deserialize)]
struct LibrariesJson {
    libraries: Vec<LibraryJson>,
}

#[derive(Deserialize)]
struct LibraryJson {
    library: String,
    #[serde(deserialize_with = "code")]
    value: Bytes,
}

fn code<'de, D: serde::Deserializer<'de>>(text: D) -> Result<Bytes, D::Error> {
    from_base64(&String::deserialize(text)?).map(Bytes::from).map_err(serde::de::Error::custom)
}

impl Client {
    /// The name and the code of each library.
    ///
    /// # Errors
    /// If the request was refused, or did not happen in time.
    pub async fn libraries(&self) -> Result<Vec<(String, Bytes)>, ClientError> {
        let (LibrariesJson { libraries }, _) = self.read_json(&Call::read("/v1/functions".to_owned())).await?;
        Ok(libraries.into_iter().map(|it| (it.library, it.value)).collect())
    }

    /// Stores the library with this `code`. Returns false if one with its name is there, and `replaces` is false.
    ///
    /// # Errors
    /// If the request was refused, did not happen in time, or may have happened.
    pub async fn store_library(&self, code: Bytes, replaces: bool) -> Result<bool, ClientError> {
        let call = post(format!("/v1/functions?create={}", !replaces), code.into(), Safety::Write);
        let reply = self.call(&call, self.timeout).await?;
        match reply.status.is_success().then_some(true).ok_or_else(|| reply.refusal()) {
            Err(error) if error.is_problem("exists") => Ok(false),
            stored => stored,
        }
    }
}
