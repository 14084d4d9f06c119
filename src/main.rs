//! The `jumpgate` program: reads the command line, runs the command, and ends with its exit code.

use std::process::ExitCode;

use jumpgate::cli::CommandLine;

/// Values of all sizes come and go for months, so the allocator must keep fragmentation low.
#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: jumpgate::allocator::Allocator = jumpgate::allocator::Allocator;

fn main() -> ExitCode {
    #[cfg(feature = "mimalloc")]
    #[allow(unsafe_code, reason = "no other thread runs yet")]
    unsafe {
        jumpgate::allocator::delay_purges();
    }
    let command_line = CommandLine::of_process();
    #[allow(unsafe_code, reason = "no other thread runs yet")]
    unsafe {
        jumpgate_tools::hide_secret_arguments();
    }
    match command_line.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}
