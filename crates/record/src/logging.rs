//! Logging: to the journal with structured fields under systemd, else to standard error.

mod journal;
mod queue;

use std::io::{self, IsTerminal};
use std::os::fd::AsFd;

use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::{format, time::FormatTime};
use tracing_subscriber::prelude::*;

use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;

use journal::{Journal, Journald};
use queue::{Lines, Stderr};

/// The log. Dropping it writes the last lines.
#[must_use]
pub struct Log(Option<Lines>);

impl Drop for Log {
    fn drop(&mut self) {
        if let Some(lines) = &self.0 {
            lines.finish();
        }
    }
}

/// Sets up logging for the process. `level` is the minimum level of the agent's lines.
pub fn start(level: Level) -> Log {
    let filter = Targets::new()
        .with_default(Level::WARN)
        .with_target("vm_autoscale", level);
    let journald = stderr_is_the_journal().then(Journald::connect).flatten();
    let (lines, is_journal) = match journald {
        Some(journald) => (Lines::for_sink(journald), true),
        None => (Lines::for_sink(Stderr), false),
    };
    // Without a thread there is no log. The agent needs threads too, and reports that error itself.
    let Ok(lines) = lines else { return Log(None) };
    let journal = is_journal.then(|| Journal(lines.clone()));
    let by_hand = (!is_journal).then(|| {
        tracing_subscriber::fmt::layer()
            .with_writer(lines.clone())
            .with_ansi(io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none())
            .with_target(false)
            .with_timer(UtcClock)
            // The message has all figures; the other fields are for the index of the journal.
            .fmt_fields(format::debug_fn(|writer, field, value| {
                match field.name() {
                    "message" => write!(writer, "{value:?}"),
                    _ => Ok(()),
                }
            }))
    });
    // A second call happens only in tests, which run several commands in one process.
    let _ = tracing_subscriber::registry()
        .with(filter)
        .with(journal)
        .with(by_hand)
        .try_init();
    Log(Some(lines))
}

/// Logs the work of a command without a daemon to the journal of the node.
pub fn to_journal(layout: &Layout) -> Log {
    // Another root directory has no journal.
    let journald = layout.is_system().then(Journald::connect).flatten();
    let lines = journald.and_then(|journald| Lines::for_sink(journald).ok());
    let filter = Targets::new().with_target("vm_autoscale", Level::INFO);
    let _ = tracing_subscriber::registry()
        .with(filter)
        .with(lines.clone().map(Journal))
        .try_init();
    Log(lines)
}

/// Whether standard error goes to the journal: `JOURNAL_STREAM` has the device and the inode of the journal.
fn stderr_is_the_journal() -> bool {
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else {
        return false;
    };
    let Ok(stat) = nix::sys::stat::fstat(io::stderr().as_fd()) else {
        return false;
    };
    stream == format!("{}:{}", stat.st_dev, stat.st_ino)
}

/// The wall clock, to the millisecond.
struct UtcClock;

impl FormatTime for UtcClock {
    fn format_time(&self, writer: &mut format::Writer<'_>) -> std::fmt::Result {
        writer.write_str(&clock::now().rfc3339())
    }
}
