//! The command line of `jumpgate`. The commands that only talk to a running cluster are in [`jumpgate_tools`].
//!
//! | exit code | means |
//! |---|---|
//! | 0 | done; also if the reader of stdout closes it, and after Ctrl-C in an endless command |
//! | 1 | failed |
//! | 2 | wrong usage or configuration |
//! | 3 | no such key |
//! | 4 | a write with `--create` or `--if-match` failed for another reason than its condition; or a write with `--old` happened, but the old value is lost |
//!
//! | file | commands |
//! |---|---|
//! | `serve`, `dev`, `single` | the server: one node of a cluster, a whole cluster on loopback, or one node alone |
//! | `redis_names` | the program under the names `redis-server` and `redis-cli` |
//! | `overview` | the groups of commands in `--help` |
//! | `local` | `--url local` |
//! | `check` | `check`: what is wrong with a configuration and its files |
//! | `service` | the user and the variables of the systemd unit, for `check` |
//! | `secret` | `secret`: a new secret for a cluster |
//! | `token` | `token`: a token for a client |
//! | `cert` | `cert`: certificates for a cluster's nodes and gateways |
//! | `plan` | `plan`: places the copies as the nodes would |
//! | `drill` | the configuration of the nodes that `drill` starts |
//! | `files` | the format of stored files, for exports and backups |
//! | `completions` | `completions`: completions for a shell |

mod cert;
mod check;
mod completions;
mod dev;
mod drill;
mod files;
mod local;
mod overview;
mod plan;
mod redis_names;
mod secret;
mod serve;
mod service;
mod single;
mod token;

pub use cert::Cert;
pub use check::Check;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
pub use completions::Completions;
pub use dev::Dev;
use futures_util::future::LocalBoxFuture;
use jumpgate_gateway::files::imported_record;
pub use jumpgate_tools::{
    AcceptLoss, Add, Append, Backup, Bench, Delete, DeleteSetAside, Drill, Export, Failure, Get, Health, Import, Init,
    KeyOptions, Kubernetes, List, Locate, Members, Node, NodeCommand, Operating, Put, Recover, Reload, Status, Target,
    Top, Touch, Transfer, UnsafeRecover, Upgrade, Watch,
};
use jumpgate_tools::{Tool as _, run_backup, run_drill, run_export, run_import, without_passwords};
pub use plan::Plan;
pub use redis_names::RedisName;
pub use secret::Secret;
pub use serve::Serve;
pub use single::Single;
pub use token::Token;

/// The whole command line.
#[derive(Debug, Parser)]
#[non_exhaustive]
#[allow(clippy::large_enum_variant, reason = "there is one for each process")]
#[command(
    name = "jumpgate",
    version,
    about = "A distributed in-memory key-value datastore for Redis and HTTP clients that survives losing half of its servers",
    after_help = "\
Examples:
  jumpgate dev                         a cluster of three nodes on this machine, nothing to configure
  jumpgate single                      one node at port 6379, in the place of a Redis for development and tests
  jumpgate put greeting hello          store a value
  jumpgate get greeting                read it back
  jumpgate list --db 0                 the keys of a Redis application in database 0
  jumpgate watch --db 0                see their changes as they happen
  jumpgate top                         see what fills the memory, and which keys are busy
  jumpgate status                      see the nodes and what they hold
  jumpgate node drain n2               move a node's copies to others before it stops for long

Commands take keys as they are. In a URL, a + after the ? means a space, so write %2B; and curl resolves .. in a
path unless it is told --path-as-is.

Exit codes: 0 done, 1 failed, 2 wrong usage or configuration, 3 no such key, 4 a write with a condition failed for another reason.
`jumpgate help COMMAND` shows a command's options and examples."
)]
pub enum CommandLine {
    /// Run one node at port 6379, for development and tests
    Single(Single),
    /// A command of the released enum, which gets no more variants.
    #[command(flatten)]
    Command(Command),
    /// Scale a StatefulSet, store its Secrets, or follow its zones and primary; the Helm chart runs this
    Kubernetes(Kubernetes),
    /// Let all nodes read their cluster.toml again, without a restart
    Reload(Reload),
    /// Show the largest keys, the memory by prefix, and the busiest keys
    Top(Top),
    /// The program was called under one of Redis' names.
    #[command(skip)]
    RedisName(RedisName),
}

impl CommandLine {
    /// Parses the command line of this process. Exits if it is wrong, or asks for help.
    #[must_use]
    pub fn of_process() -> Self {
        crate::server::allow_subcommands();
        RedisName::of_process().map_or_else(parse_or_exit, Self::RedisName)
    }

    /// Runs the command, outside of any runtime.
    ///
    /// # Errors
    /// The message for the user, with the exit code.
    pub fn run(self) -> Result<(), Failure> {
        match self {
            Self::Single(single) => single.run(),
            Self::Command(command) => run(command),
            Self::Kubernetes(kubernetes) => run_client(kubernetes.execute(), || {}),
            Self::Reload(reload) => run_client(Box::pin(plan::reload_and_check_zones(reload)), || {}),
            Self::Top(top) => run_client(top.execute(), || {}),
            Self::RedisName(name) => name.run(),
        }
    }
}

/// A command line with one of the commands in [`Command`]. [`CommandLine`] has all.
#[derive(Debug, Parser)]
#[command(name = "jumpgate", version)]
pub struct Arguments {
    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

impl Arguments {
    /// Parses the arguments of this process. Exits if they are wrong, or ask for help.
    #[must_use]
    pub fn of_process() -> Self {
        parse_or_exit()
    }
}

fn parse_or_exit<T: CommandFactory + FromArgMatches>() -> T {
    let matches = overview::with_groups(local::accept_in(T::command())).try_get_matches();
    matches.and_then(|mut matches| T::from_arg_matches_mut(&mut matches)).unwrap_or_else(|error| {
        let text = error.to_string();
        match without_passwords(&text) {
            masked if masked == text => error.exit(),
            masked => clap::Error::raw(error.kind(), masked.trim_start_matches("error: ")).exit(),
        }
    })
}

/// The commands.
#[derive(Debug, Subcommand)]
#[allow(
    clippy::large_enum_variant,
    reason = "there is one for each process, and a box would change a released variant"
)]
pub enum Command {
    /// Run one node of a cluster
    Serve(Serve),
    /// Run a whole cluster on this machine, with nothing to configure
    Dev(Dev),
    /// Say what is wrong with a configuration and its files, without starting a node
    Check(Check),
    /// Make a secret for the nodes of a cluster
    Secret(Secret),
    /// Make a token for a client
    Token(Token),
    /// Make certificates for the nodes and gateways of a cluster
    Cert(Cert),
    /// Print completions of commands and options for a shell
    Completions(Completions),
    /// A command that talks to a running cluster.
    #[command(flatten)]
    Client(ClientCommand),
}

/// The commands that talk to a running cluster.
#[derive(Debug, Subcommand)]
pub enum ClientCommand {
    /// Write a key's value to stdout
    Get(Get),
    /// Store a value
    Put(Put),
    /// Remove a key and its value, or all keys with a prefix
    Delete(Delete),
    /// Give a value a new time to live, without sending it again
    Touch(Touch),
    /// Add to a counter, and write its new number to stdout
    Add(Add),
    /// Append to a value
    Append(Append),
    /// List keys
    List(List),
    /// Print the members of a hash, list, set, sorted set or stream
    Members(Members),
    /// Show where a key is stored
    Locate(Locate),
    /// Print changes as they happen
    Watch(Watch),
    /// Show the nodes, their roles and their data
    Status(Status),
    /// Show what adding or removing a node would move
    Plan(Plan),
    /// Add, drain or remove a node
    Node(Node),
    /// Make another node the leader
    Transfer(Transfer),
    /// Let a cluster go on that waits for nodes or data that are gone
    Recover(Recover),
    /// Found a cluster without nodes that will never come
    Init(Init),
    /// Continue without a lost majority
    UnsafeRecover(UnsafeRecover),
    /// Make lost partitions usable again, empty
    AcceptLoss(AcceptLoss),
    /// Delete the kept files that a node has set aside
    DeleteSetAside(DeleteSetAside),
    /// Show each node's release, and finish an upgrade
    Upgrade(Upgrade),
    /// Save all keys in a dated file, each database at one moment
    Backup(Backup),
    /// Restore a backup, or store the values of an export, of a table, or of a Redis or its RDB file
    Import(Import),
    /// Write all values as lines of JSON, or for a Redis: as its commands or its RDB file
    Export(Export),
    /// Check that a node is ready, for health checks of containers
    Health(Health),
    /// Measure throughput and latency of a cluster
    Bench(Bench),
    /// Kill as many nodes as the cluster survives, and compare every key
    Drill(Drill),
}

impl ClientCommand {
    /// Runs the command.
    ///
    /// # Errors
    /// The message for the user, with the exit code.
    #[must_use]
    pub fn run(self) -> LocalBoxFuture<'static, Result<(), Failure>> {
        match self {
            Self::Get(get) => get.execute(),
            Self::Put(put) => put.execute(),
            Self::Delete(delete) => delete.execute(),
            Self::Touch(touch) => touch.execute(),
            Self::Add(add) => add.execute(),
            Self::Append(append) => append.execute(),
            Self::List(list) => list.execute(),
            Self::Members(members) => members.execute(),
            Self::Locate(locate) => locate.execute(),
            Self::Watch(watch) => watch.execute(),
            Self::Status(status) => status.execute(),
            Self::Plan(plan) => Box::pin(plan.run()),
            Self::Node(node) => node.execute(),
            Self::Transfer(transfer) => transfer.execute(),
            Self::Recover(recover) => recover.execute(),
            Self::Init(init) => init.execute(),
            Self::UnsafeRecover(recover) => recover.execute(),
            Self::AcceptLoss(accept) => accept.execute(),
            Self::DeleteSetAside(delete) => delete.execute(),
            Self::Upgrade(upgrade) => upgrade.execute(),
            Self::Import(import) => run_import(import, imported_record, files::new_file_backup),
            Self::Export(export) => run_export(export, files::new_file_backup(), |code| {
                jumpgate_lua::LuaInterpreter::new().check_library_for_redis(code)
            }),
            Self::Backup(backup) => run_backup(backup, files::new_file_backup),
            Self::Health(health) => health.execute(),
            Self::Bench(bench) => bench.execute(),
            Self::Drill(drill) => run_drill(drill, drill::cluster_file),
        }
    }
}

fn run(command: Command) -> Result<(), Failure> {
    match command {
        // The server's commands have a runtime of their own, which fits the machine.
        Command::Serve(serve) => serve.run(),
        Command::Dev(dev) => dev.run(),
        Command::Check(check) => check.run(),
        Command::Secret(secret) => secret.run(),
        Command::Token(token) => token.run(),
        Command::Cert(cert) => cert.run(),
        Command::Completions(completions) => completions.run(),
        // An export may share a small container with its node. Its threads would keep 30 MiB of the answers that they have read.
        #[cfg(feature = "mimalloc")]
        Command::Client(export @ ClientCommand::Export(_)) => {
            run_client(export.run(), || crate::allocator::collect(false))
        }
        Command::Client(command) => run_client(command.run(), || {}),
    }
}

/// A client spends its time waiting: two threads let it encode while it sends. They call `on_idle` before they sleep.
fn run_client(command: impl Future<Output = Result<(), Failure>>, on_idle: fn()) -> Result<(), Failure> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).on_thread_park(on_idle).enable_all().build();
    let runtime = runtime.map_err(|error| Failure::Failed(format!("cannot start the runtime: {error}")))?;
    let result = runtime.block_on(command);
    // Don't wait for threads: one may still wait many seconds for a name server, and its answer isn't needed.
    runtime.shutdown_background();
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_definition_of_the_command_line_is_sound() {
        CommandLine::command().debug_assert();
    }

    #[test]
    fn every_command_teaches_with_examples() {
        teaches("jumpgate", &CommandLine::command());
    }

    /// Each command below `command` has an example of itself.
    fn teaches(path: &str, command: &clap::Command) {
        for command in command.get_subcommands() {
            let path = format!("{path} {}", command.get_name());
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(help.contains(&path), "{path} has no example");
            teaches(&path, command);
        }
    }
}
