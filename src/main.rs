//! The executable of the agent and its commands. It passes the command line to the library.

use std::process::ExitCode;

fn main() -> ExitCode {
    vm_autoscale::cli::main(std::env::args_os())
}
