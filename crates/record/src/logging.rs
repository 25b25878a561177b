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

use journal::{Entry, Journal, Journald};
use queue::{Lines, Stderr};

/// The log. Dropping it writes the last lines.
#[must_use]
pub struct Log {
    journal: Option<Lines<Entry>>,
    stderr: Option<Lines<Vec<u8>>>,
}

impl Drop for Log {
    fn drop(&mut self) {
        self.journal.iter().for_each(Lines::finish);
        self.stderr.iter().for_each(Lines::finish);
    }
}

/// Sets up logging for the process. `level` is the minimum level of the agent's lines.
pub fn start(level: Level) -> Log {
    let filter = Targets::new().with_default(Level::WARN).with_target("vm_autoscale", level);
    // Without a thread there is no log. The agent needs threads too, and reports that error itself.
    let log = match stderr_is_the_journal().then(Journald::find).flatten() {
        Some(journald) => Log { journal: Lines::for_sink(journald).ok(), stderr: None },
        None => Log { journal: None, stderr: Lines::for_sink(Stderr).ok() },
    };
    let by_hand = log.stderr.clone().map(|lines| {
        tracing_subscriber::fmt::layer()
            .with_writer(lines)
            .with_ansi(io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none())
            .with_target(false)
            .with_timer(UtcClock)
            // The message has all figures; the other fields are for the index of the journal.
            .fmt_fields(format::debug_fn(|writer, field, value| match field.name() {
                "message" => write!(writer, "{value:?}"),
                _ => Ok(()),
            }))
    });
    // A second call happens only in tests, which run several commands in one process.
    let _ = tracing_subscriber::registry()
        .with(filter)
        .with(log.journal.clone().map(Journal))
        .with(by_hand)
        .try_init();
    log
}

/// Logs the work of a command without a daemon to the journal of the node.
pub fn to_journal(layout: &Layout) -> Log {
    // Another root directory has no journal.
    let journald = layout.is_system().then(Journald::find).flatten();
    let lines = journald.and_then(|journald| Lines::for_sink(journald).ok());
    let filter = Targets::new().with_target("vm_autoscale", Level::INFO);
    let _ = tracing_subscriber::registry().with(filter).with(lines.clone().map(Journal)).try_init();
    Log { journal: lines, stderr: None }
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
