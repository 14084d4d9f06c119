//! `jumpgate check`: says what is wrong with a configuration and its files, without starting a node.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Args;
use jumpgate_tools::{Output, note, one_line};
use jumpgate_types::api::ZoneStatus;
use jumpgate_types::base::Slot;
use tracing::Level;

use super::Failure;
use super::serve::{FILE, environment, file_parser, read_text};
use super::service::Service;
use crate::config::Config;
use crate::logging::{self, LogFormat};
use crate::server;

/// The arguments of `check`.
#[derive(Debug, Args)]
#[command(after_help = "\
It reads what `jumpgate serve` reads: the configuration, the variables JUMPGATE_*, and the secret, tokens, certificates, keys and
folder for kept data that these name. Run it as the node's user, in the node's working directory and container. For the systemd
unit's /etc/jumpgate/cluster.toml it does that by itself, if root runs it, and also reads /etc/jumpgate/node. It binds no port
and looks up no name, so it works beside a running node. The exit code is 0 if there are at most warnings, and 2 if
something is wrong.

Examples:
  jumpgate check                                   all nodes of cluster.toml
  jumpgate check --config /etc/jumpgate/cluster.toml --node n1     on a server that has only the files of n1
  JUMPGATE_LIMITS_MEMORY=4GiB jumpgate check       with a setting that overrides the file")]
pub struct Check {
    /// The cluster's configuration
    #[arg(long, value_name = "FILE", default_value = FILE, env = "JUMPGATE_CONFIG", value_parser = file_parser())]
    config: PathBuf,
    /// Check the files of this node only, instead of those of all nodes
    #[arg(long, value_name = "NODE", env = "JUMPGATE_NODE")]
    node: Option<String>,
    /// The nodes start with --insecure, so they need no secret
    #[arg(long)]
    insecure: bool,
}

/// Messages in the order in which they were found. Nodes share files, so each is kept once.
#[derive(Default)]
struct Messages(Vec<String>);

impl Messages {
    fn add(&mut self, messages: impl IntoIterator<Item = impl ToString>) {
        for message in messages.into_iter().map(|message| one_line(&message.to_string())) {
            if !self.0.contains(&message) {
                self.0.push(message);
            }
        }
    }
}

impl Check {
    /// Prints every problem and warning.
    ///
    /// # Errors
    /// If there is a problem.
    pub fn run(mut self) -> Result<(), Failure> {
        let name = self.config.display().to_string();
        let (service, mut variables) = (Service::of(&self.config)?, BTreeMap::new());
        if let Some(service) = &service {
            self.config = std::path::absolute(&self.config).unwrap_or(self.config);
            note(&Service::enter()?);
            variables.extend(service.variables.iter().cloned());
        }
        variables.extend(environment());
        self.node = self.node.or_else(|| variables.get("JUMPGATE_NODE").cloned());
        let mut examined = Config::examine(&name, &read_text(&self.config)?, variables.clone().into_iter());
        let (mut problems, mut warnings, mut checked) = (Messages::default(), Messages::default(), Vec::new());
        if let Some((service, config)) = service.zip(examined.rest.as_mut()) {
            warnings.add(service.doubts(config));
            Service::omit_unprepared_folders(config);
        }
        problems.add(examined.errors);
        if let Some(Err(why)) = variables.get("JUMPGATE_LOG_FORMAT").map(|word| word.parse::<LogFormat>()) {
            problems.add([format!("environment variable JUMPGATE_LOG_FORMAT: {why}")]);
        }
        warnings.add(examined.warnings);
        warnings.add(logging::filter(Level::INFO).1);
        if let Some(config) = &examined.rest {
            for slot in self.slots(config, &mut problems) {
                let (obstacles, logged) = logging::with_warnings(|| server::obstacles(config, slot, self.insecure));
                problems.add(obstacles);
                warnings.add(logged);
                checked.push(config.nodes[slot.index()].id.as_str());
            }
        }
        warnings.0.iter().for_each(|warning| note(&format!("warning: {warning}")));
        problems.0.iter().for_each(|problem| note(problem));
        let unchecked = if checked.is_empty() { "; the files that it names are not checked yet" } else { "" };
        match problems.0.len() {
            0 => {
                let mut output = Output::new();
                let mut zones = examined.rest.iter().flat_map(Config::zones).filter(ZoneStatus::can_be_lost);
                zones.try_for_each(|zone| output.line(zone.to_string()))?;
                output.line(one_line(&format!("{name} and its files are fine for {}", checked.join(", "))))?;
                output.flush()
            }
            1 => Err(Failure::Usage(format!("{name} has 1 problem{unchecked}"))),
            count => Err(Failure::Usage(format!("{name} has {count} problems{unchecked}"))),
        }
    }

    /// The nodes whose files are checked.
    fn slots(&self, config: &Config, problems: &mut Messages) -> Vec<Slot> {
        match self.node.as_deref().filter(|node| !node.is_empty()) {
            Some(node) => config.node(node).map_err(|error| problems.add([error])).into_iter().collect(),
            None => (0..config.nodes.len()).map(|slot| Slot(slot as u8)).collect(),
        }
    }
}
