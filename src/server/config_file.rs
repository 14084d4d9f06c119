//! A node's cluster.toml on the disk, and the environment that overrides it.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use jumpgate_types::base::text;

use crate::config::Config;

/// The file with which a node has started.
pub(crate) struct ConfigFile {
    path: PathBuf,
    /// What the file said at the start without the environment; `None` if it was incomplete without.
    at_start: Option<Config>,
}

impl ConfigFile {
    /// The file at `path`, which has `text`.
    pub(crate) fn new(path: &Path, text: &str) -> Self {
        Self { path: path.to_owned(), at_start: without_environment(text) }
    }

    /// The text of the configuration at `path`, however it was saved.
    pub(crate) fn read_text(path: &Path) -> Result<String, String> {
        let name = path.display();
        let bytes = std::fs::read(path).map_err(|error| format!("cannot read the configuration {name}: {error}"))?;
        let text = text::read(&bytes).map_err(|error| format!("{name}:{}: {error}", error.line()))?;
        Ok(text.into_owned())
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The configuration as the file of `node` has it now, and a warning for each edit that a variable overrides.
    pub(super) fn read_again(&self, node: &str) -> Result<(Config, Vec<String>), String> {
        let name = self.path.display().to_string();
        // Docker binds a single file by its inode, and most editors save to a new one.
        if self.path.metadata().is_ok_and(|file| file.nlink() == 0 && file.is_file()) {
            return Err(format!(
                "{name} was replaced outside of this container, which still has the former file. Restart the container, and \
                 from then on write into the file, as `cp new.toml cluster.toml` does"
            ));
        }
        let text = Self::read_text(&self.path)?;
        let (config, _) = Config::parse(&name, &text, environment()).map_err(|error| error.to_string())?;
        config.node(node).map_err(|error| format!("{name}: {error}"))?;
        let edits = self.at_start.as_ref().zip(without_environment(&text)).map(|(before, now)| before.changes_to(&now));
        let overridden = edits.into_iter().flatten().filter_map(|edit| {
            let variable = overriding_variable(&edit.setting)?;
            Some(format!("{} in {name} has no effect, because the variable {variable} overrides it", edit.setting))
        });
        Ok((config, overridden.collect()))
    }
}

/// The process's environment variables. Those that aren't UTF-8 can't be settings, and are skipped.
pub(crate) fn environment() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

fn without_environment(text: &str) -> Option<Config> {
    Config::parse("", text, std::iter::empty()).ok().map(|(config, _)| config)
}

/// The variable that is set for a `setting` such as `[limits] memory`.
fn overriding_variable(setting: &str) -> Option<String> {
    let own = format!("JUMPGATE_{}", setting.replace(['[', ']'], "").replace([' ', '.'], "_")).to_uppercase();
    let of_log = (setting == "[cluster] log_level").then(|| "RUST_LOG".to_owned());
    of_log.into_iter().chain([own]).find(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
}
