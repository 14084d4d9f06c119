//! The commands of `jumpgate` that talk to a running cluster, as its clients. The program parses their arguments and runs
//! them as a [`Tool`]. [`run_export`], [`run_backup`], [`run_import`] and [`run_drill`] also take what only the server knows.
//!
//! Results go to stdout. Everything else goes to stderr, one line each that begins with `jumpgate: `. A pipe gets plain
//! lines, a terminal gets tables and progress bars. Control characters of keys and values are escaped on a terminal.
//!
//! | file | commands |
//! |---|---|
//! | `values`, `delete` | `get`, `put`; `delete` |
//! | `change` | `touch`, `add`, `append` |
//! | `list`, `watch` | `list`; `watch` |
//! | `members` | `members`: those of a collection |
//! | `status`, `locate` | `status`, `health`; `locate` |
//! | `top` | `top`: the largest and the busiest keys |
//! | `reload` | `reload` |
//! | `admin` | `node`, `transfer`, `init`, `unsafe-recover`, `accept-loss` |
//! | `recover` | `recover`, which chooses among the last three |
//! | `rivals` | how `init` and `recover` avoid a second cluster, and end one |
//! | `kept` | `delete-set-aside` |
//! | `upgrade` | `upgrade` |
//! | `kubernetes` | `kubernetes`: scales a StatefulSet, for the Helm chart |
//! | `backup` | `backup`: all keys in a dated file, each partition at one moment |
//! | `export`, `import` | all values as lines of JSON, or in Redis' formats; `import` also restores a backup |
//! | `redis_cli` | the program under the name `redis-cli`: sends one command |
//! | `bench` | `bench`: measures throughput and latency of a running cluster |
//! | `drill` | `drill`: kills as many nodes as the cluster survives, under load, and compares every key |
//!
//! | file | what they share |
//! |---|---|
//! | `tool` | how the program runs them |
//! | `target` | the options that all of them have |
//! | `files` | what `export`, `backup` and `import` need to know of files |
//! | `key_options` | `--db` and `--binary` |
//! | `other_spaces` | where the keys are, if a command finds none |
//! | `operation`, `moving` | an operation's plan, question and report; waiting until copies have moved |
//! | `pairs` | the part of `status` that shows how the nodes hear each other |
//! | `memory_limits` | what commands say about each node's limit of memory |
//! | `compat` | what only the upgrade of a cluster below level 4 needs |
//! | `memory_estimate` | how much memory a node accounts for a record |
//! | `failure`, `output`, `signals` | exit codes; stdout and stderr; Ctrl-C |
//! | `subprocess` | runs another program |
//! | `sink`, `atomic_file` | stdout or a file; files that appear complete |
//! | `clock` | the time of day |
//! | `harness` | starts and breaks nodes, for drills and tests |

mod admin;
mod atomic_file;
mod backup;
mod bench;
mod change;
mod clock;
mod compat;
mod delete;
mod drill;
mod export;
mod failure;
mod files;
#[doc(hidden)]
pub mod harness;
mod import;
mod kept;
mod key_options;
mod kubernetes;
mod list;
mod locate;
mod members;
mod memory_estimate;
mod memory_limits;
mod moving;
mod operation;
mod other_spaces;
mod output;
mod pairs;
mod recover;
mod redis_cli;
mod reload;
mod rivals;
mod secret_arguments;
mod signals;
mod sink;
mod status;
mod subprocess;
mod target;
mod tool;
mod top;
mod upgrade;
mod values;
mod watch;

pub use admin::{AcceptLoss, Init, Node, NodeCommand, Transfer, UnsafeRecover};
pub use atomic_file::AtomicFile;
pub use backup::{Backup, run_backup};
pub use bench::Bench;
pub use change::{Add, Append, Touch};
pub use delete::Delete;
pub use drill::{ClusterFile, Drill, run_drill};
pub use export::{CheckLibrary, Export, run_export};
pub use failure::Failure;
pub use files::{FileBackup, MergeUpload, NewFileBackup};
pub use import::{Import, run_import};
pub use kept::DeleteSetAside;
pub use key_options::KeyOptions;
pub use kubernetes::Kubernetes;
pub use list::List;
pub use locate::Locate;
pub use members::Members;
pub use memory_limits::memory_limits_by_node;
pub use operation::Operating;
pub use output::{Output, keep_stdout_private, note, one_line, printable};
pub use recover::Recover;
pub use redis_cli::run_redis_cli;
pub use reload::Reload;
pub use secret_arguments::{hide_secret_arguments, without_passwords};
pub use status::{Health, Status};
pub use subprocess::run_to_end;
pub use target::Target;
pub use tool::Tool;
pub use top::Top;
pub use upgrade::Upgrade;
pub use values::{Get, Put};
pub use watch::Watch;

/// Entry points for the fuzz targets in `fuzz/`.
#[cfg(fuzzing)]
pub mod fuzzing {
    /// Reads the input of an import in pieces of this size. Returns each record or error as text.
    #[must_use]
    pub fn import(input: &[u8], piece_bytes: usize) -> Vec<String> {
        super::import::found_in_pieces(input, piece_bytes)
    }

    /// Reads an RDB file. Returns how many things it has, or what is wrong with it.
    ///
    /// # Errors
    /// The message for the user.
    pub fn rdb(input: &[u8]) -> Result<usize, String> {
        super::import::found_in_rdb(input)
    }

    /// Reads a backup as an import does. With `is_sealed` its checksums are made right first. Returns the number of its records, or
    /// what is wrong with it.
    ///
    /// # Errors
    /// The message for the user.
    pub fn backup(input: &[u8], is_sealed: bool, files: super::NewFileBackup) -> Result<usize, String> {
        let input = if is_sealed { super::backup::file::sealed(input) } else { input.to_vec() };
        super::import::found_in_backup(input, files)
    }

    /// Prints `input` as a binary key and reads it back, and reads it as an argument of `--binary`.
    pub fn key_escapes(input: &[u8]) {
        super::key_options::check_escapes(input);
    }
}
