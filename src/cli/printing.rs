//! Prints data, sentences and failures, and turns the result of the printing into an exit code.

use std::io::{self, Write};

use serde::Serialize;

use super::output::OutputFormat;
use super::{Exit, table};

/// Prints why a command failed. Returns the exit code.
pub(super) fn fail(why: impl std::fmt::Display) -> Exit {
    print_stderr(why);
    Exit::Failed
}

/// Prints `data` in `format`; the format text prints what `text` returns.
pub(super) fn show(
    format: OutputFormat,
    data: &impl Serialize,
    text: impl FnOnce() -> String,
) -> Exit {
    ended(write(format, data, text))
}

/// Writes `data` to standard output in `format`; the format text writes what `text` returns.
///
/// # Errors
/// Standard output cannot be written to; `BrokenPipe` if the reader has closed it.
pub(super) fn write(
    format: OutputFormat,
    data: &impl Serialize,
    text: impl FnOnce() -> String,
) -> io::Result<()> {
    let mut out = anstream::stdout().lock();
    format.print(&mut out, data, |out| out.write_all(table::for_terminal(&text()).as_bytes()))?;
    out.flush()
}

/// Prints sentences, wrapped for the terminal.
pub(super) fn print_wrapped(text: &str) -> Exit {
    print(&table::for_terminal(text))
}

/// Prints `text` as it is, for programs.
pub(super) fn print(text: &str) -> Exit {
    let mut out = anstream::stdout().lock();
    ended(out.write_all(text.as_bytes()).and_then(|()| out.flush()))
}

/// The exit code after printing. A closed pipe is no failure: `status | head`.
pub(super) fn ended(printed: io::Result<()>) -> Exit {
    match printed {
        Ok(()) => Exit::Done,
        Err(e) if e.kind() == io::ErrorKind::BrokenPipe => Exit::Done,
        Err(e) => fail(format_args!("cannot print: {e}")),
    }
}

/// Prints a message on standard error. A message that cannot be printed is lost.
pub(super) fn print_stderr(message: impl std::fmt::Display) {
    let text = table::for_terminal(&format!("vm-autoscale: {message}\n"));
    let _ = write!(anstream::stderr(), "{text}");
}
