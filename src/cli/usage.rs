//! Prints the help, or the fault in the arguments, instead of running a command.

use std::io::Write;
use std::process::ExitCode;

use clap::error::ErrorKind;

use super::{command, table};

/// Prints `error`, wrapped for the terminal. Without a command, the help lists the commands.
pub(super) fn print_clap_error(error: &clap::Error) -> ExitCode {
    // If the message cannot be printed, the error is ignored, because there is no other output for it.
    let _ = if error.use_stderr() {
        let text = match error.kind() {
            ErrorKind::MissingSubcommand => command().render_help(),
            _ => error.render(),
        };
        let text = table::for_terminal(&text.ansi().to_string());
        write!(anstream::stderr(), "{text}")
    } else {
        error.print()
    };
    ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2))
}
