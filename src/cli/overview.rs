//! The list of commands in `jumpgate --help`, in groups. Clap itself has only one heading for subcommands.

use std::fmt::Write as _;

use clap::Command;

/// Each heading with its commands, in the order in which a new user meets them.
const GROUPS: [(&str, &[&str]); 7] = [
    ("Run servers", &["single", "dev", "serve", "redis-server"]),
    (
        "Read and write keys",
        &["get", "put", "delete", "touch", "add", "append", "list", "members", "watch", "redis-cli"],
    ),
    ("Look into a cluster", &["status", "top", "locate", "health", "bench", "drill"]),
    ("Change a cluster", &["reload", "node", "plan", "transfer", "upgrade", "kubernetes"]),
    ("Move data", &["backup", "import", "export"]),
    ("Recover", &["recover", "init", "unsafe-recover", "accept-loss", "delete-set-aside"]),
    ("Set up", &["check", "secret", "token", "cert", "completions"]),
];
/// `redis_names` takes these before clap sees the arguments.
const REDIS_NAMES: [(&str, &str); 2] = [
    ("redis-server", "Run one node in the place of Redis, with its redis.conf, options and files"),
    ("redis-cli", "Send one command to a Redis port"),
];

/// `program` with a help that lists its commands in groups.
pub(super) fn with_groups(program: Command) -> Command {
    let about = |name: &str| match program.find_subcommand(name) {
        Some(command) => command.get_about().map(ToString::to_string),
        None => REDIS_NAMES.iter().find(|(known, _)| *known == name).map(|(_, about)| (*about).to_owned()),
    };
    let style = *program.get_styles().get_header();
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        _ = writeln!(template, "\n{style}{heading}:{style:#}");
        for (name, about) in names.iter().filter_map(|name| Some((name, about(name)?))) {
            _ = writeln!(template, "  {name:<17} {about}");
        }
    }
    _ = write!(template, "\n{style}Options:{style:#}\n{{options}}{{after-help}}");
    program.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::CommandLine;

    #[test]
    fn every_command_is_in_one_group() {
        let program = CommandLine::command();
        let mut all: Vec<&str> = program.get_subcommands().map(Command::get_name).collect();
        all.extend(REDIS_NAMES.map(|(name, _)| name));
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, all);
    }
}
