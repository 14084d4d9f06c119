//! The options that all client commands share: the cluster, the credentials, and the time.

use std::env;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use jumpgate_client::client::{Client, ClientCertificate, Credentials};
use jumpgate_types::base::{parse_duration, text};

use super::Failure;

/// The gateways of the first three nodes of `jumpgate dev`.
const DEFAULT_URLS: [&str; 3] = ["http://127.0.0.1:7401", "http://127.0.0.1:7402", "http://127.0.0.1:7403"];

/// The longest time that an option accepts: a century, so that no sum of a clock and a time overflows.
const TIME_MAX: Duration = Duration::from_secs(100 * 366 * 24 * 60 * 60);

/// The variables with a token, if no option gives one.
const TOKEN: &str = "JUMPGATE_TOKEN";
const TOKEN_FILE: &str = "JUMPGATE_TOKEN_FILE";

/// The cluster, and the client's credentials.
#[derive(Clone, Debug, Args)]
pub struct Target {
    /// Gateways of the cluster, separated by commas; the next one is tried if one doesn't answer. `local` is the node on
    /// this machine, or in this container
    #[arg(
        long = "url",
        value_name = "URL",
        env = "JUMPGATE_URL",
        value_delimiter = ',',
        default_values = DEFAULT_URLS,
        help_heading = "Cluster"
    )]
    pub urls: Vec<String>,
    /// The authority's certificate, for gateways at https://
    #[arg(long, value_name = "FILE", env = "JUMPGATE_CACERT", value_parser = path_or_none(), help_heading = "Cluster")]
    pub cacert: Option<PathBuf>,
    /// A certificate to show to gateways that ask for one
    #[arg(long, value_name = "FILE", env = "JUMPGATE_CLIENT_CERT", value_parser = path_or_none(), help_heading = "Cluster")]
    pub client_cert: Option<PathBuf>,
    /// The key of that certificate, unless it is in the same file
    #[arg(long, value_name = "FILE", env = "JUMPGATE_CLIENT_KEY", value_parser = path_or_none(), help_heading = "Cluster")]
    pub client_key: Option<PathBuf>,
    /// The token. The shell's history keeps it, so prefer --token-file [env:
    /// JUMPGATE_TOKEN]
    #[arg(long, value_name = "TOKEN", conflicts_with = "token_file", help_heading = "Cluster")]
    pub token: Option<Secret>,
    /// A file that holds the token [env: JUMPGATE_TOKEN_FILE]
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    pub token_file: Option<PathBuf>,
    /// How long to try before giving up
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = duration, help_heading = "Cluster")]
    pub timeout: Duration,
}

/// Parses a path. It may be empty, because an empty variable counts as not set.
fn path_or_none() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

/// The path of an option, unless it is empty.
fn given(path: Option<&PathBuf>) -> Option<&Path> {
    path.map(PathBuf::as_path).filter(|path| !path.as_os_str().is_empty())
}

/// All that a client needs to get in.
pub(super) struct Login {
    credentials: Credentials,
    certificate: Option<ClientCertificate>,
}

impl Target {
    /// The client's token and certificate, and the authority that it trusts.
    pub(super) fn credentials(&self) -> Result<Login, Failure> {
        let authority = given(self.cacert.as_ref()).map(|path| read(path, "--cacert")).transpose()?;
        Ok(Login { credentials: Credentials { token: self.token()?, authority }, certificate: self.certificate()? })
    }

    fn certificate(&self) -> Result<Option<ClientCertificate>, Failure> {
        let key = given(self.client_key.as_ref()).map(|path| read(path, "--client-key")).transpose()?;
        let Some(path) = given(self.client_cert.as_ref()) else {
            return if key.is_some() {
                Err(Failure::Usage("--client-key needs --client-cert".to_owned()))
            } else {
                Ok(None)
            };
        };
        let certificate = read(path, "--client-cert")?;
        let parsed = ClientCertificate::from_pem(&certificate, key.as_ref().unwrap_or(&certificate));
        parsed.map(Some).map_err(|error| Failure::Usage(format!("{error}; check --client-cert and --client-key")))
    }

    /// Whether the credentials can be read again, to follow their renewal. A pipe can't.
    pub(super) fn has_only_regular_files(&self) -> bool {
        let token_file = self.token_file.clone().or_else(|| env::var_os(TOKEN_FILE).map(PathBuf::from));
        let paths = [&token_file, &self.cacert, &self.client_cert, &self.client_key];
        paths.into_iter().filter_map(|path| given(path.as_ref())).all(Path::is_file)
    }

    /// The token. An option counts more than the environment. An empty variable counts as not set.
    fn token(&self) -> Result<Option<String>, Failure> {
        let variable = |name: &str| env::var_os(name).filter(|value| !value.is_empty());
        if let Some(Secret(token)) = &self.token {
            return Ok(Some(token.clone()));
        }
        if let Some(path) = &self.token_file {
            return token_in(path, "--token-file").map(Some);
        }
        if let Some(token) = variable(TOKEN) {
            let token = token.into_string().map_err(|_| Failure::Usage(format!("{TOKEN} is not text")))?;
            return Ok(Some(token.trim().to_owned()));
        }
        variable(TOKEN_FILE).map(|path| token_in(Path::new(&path), TOKEN_FILE)).transpose()
    }

    /// A client of that cluster.
    #[doc(hidden)]
    pub fn client(&self) -> Result<Client, Failure> {
        self.client_of(self.gateways(), &self.credentials()?)
    }

    /// The URLs of its gateways.
    pub(super) fn gateways(&self) -> Vec<String> {
        let urls: Vec<String> = self.urls.iter().filter(|url| !url.trim().is_empty()).cloned().collect();
        // An empty variable counts as not set, because Compose files pass on variables like that.
        if urls.is_empty() { DEFAULT_URLS.map(str::to_owned).to_vec() } else { urls }
    }

    /// A client of these gateways. A command with several clients reads the credentials once, because they may come from a
    /// pipe.
    pub(super) fn client_of(&self, urls: Vec<String>, login: &Login) -> Result<Client, Failure> {
        let client = match &login.certificate {
            Some(certificate) => Client::with_certificate(urls, &login.credentials, certificate),
            None => Client::with_credentials(urls, &login.credentials),
        };
        Ok(client?.with_timeout(self.timeout))
    }
}

/// Text that is never printed.
#[derive(Clone)]
pub struct Secret(pub(super) String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl std::str::FromStr for Secret {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(Self(text.trim().to_owned()))
    }
}

/// The bytes of the file that an option names.
pub(super) fn read(path: &Path, option: &str) -> Result<Vec<u8>, Failure> {
    fs::read(path).map_err(|error| {
        Failure::Usage(format!("cannot read {}, which {option} names: {error}", text::file_name(path)))
    })
}

/// The token in a file: its first word, so that line ends don't matter.
fn token_in(path: &Path, option: &str) -> Result<String, Failure> {
    let unusable = |problem: String| Failure::Usage(format!("{}, which {option} names: {problem}", path.display()));
    let bytes = read(path, option)?;
    let text = text::read(&bytes).map_err(|error| unusable(error.to_string()))?;
    first_word(&text).map(str::to_owned).ok_or_else(|| unusable("it holds no token".to_owned()))
}

/// The first word outside of comments. A comment is a `#` with a space after it, because a token may begin with `#`.
fn first_word(text: &str) -> Option<&str> {
    let is_comment =
        |line: &&str| line.trim_start().strip_prefix('#').is_some_and(|rest| rest.trim() != rest || rest.is_empty());
    text.lines().filter(|line| !is_comment(line)).find_map(|line| line.split_whitespace().next())
}

/// A positive time, such as `30s`.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    match parse_duration(text) {
        Ok(duration) if duration.is_zero() => Err("it must be more than nothing".to_owned()),
        Ok(duration) if duration > TIME_MAX => Err("it must be 100 years at most".to_owned()),
        Ok(duration) => Ok(duration),
        Err(error) => Err(format!("{error}; write it like 250ms, 30s or 2h")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_the_first_word_that_is_no_comment() {
        for text in ["jgt_1\r\n", "# for the shop\n\n  jgt_1  # ours\n", "#\njgt_1"] {
            assert_eq!(first_word(text), Some("jgt_1"), "{text:?}");
        }
        assert_eq!(first_word("#chosen\n"), Some("#chosen"));
        assert_eq!(first_word("# nothing\n"), None);
    }
}
