//! `jumpgate completions`: prints completions of commands and options for a shell.

use clap::{Args, CommandFactory as _};
use clap_complete::Shell;
use jumpgate_tools::Output;

use super::{CommandLine, Failure};

/// The arguments of `completions`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  jumpgate completions bash > /etc/bash_completion.d/jumpgate
  jumpgate completions zsh > ~/.zfunc/_jumpgate            with ~/.zfunc in fpath
  jumpgate completions fish > ~/.config/fish/completions/jumpgate.fish")]
pub struct Completions {
    /// The shell
    #[arg(value_enum)]
    pub shell: Shell,
}

impl Completions {
    /// Writes the completions to stdout.
    ///
    /// # Errors
    /// If stdout can't be written.
    pub fn run(self) -> Result<(), Failure> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut CommandLine::command(), "jumpgate", &mut script);
        let mut output = Output::new();
        output.bytes(&script)?;
        output.flush()
    }
}
