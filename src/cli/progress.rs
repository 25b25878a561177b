//! The progress of a long run, on standard error.

use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use vm_autoscale_model::counted;

/// A shorter run shows no progress.
const SHORT: Duration = Duration::from_secs(1);

/// Shows `12 of 40 VMs` on a terminal.
pub(super) struct Progress {
    started: Instant,
    all: usize,
    what: &'static str,
    shown: AtomicUsize,
}

impl Progress {
    /// The progress of `all` items; `what` names one of them.
    pub(super) fn new(all: usize, what: &'static str) -> Self {
        Self { started: Instant::now(), all, what, shown: AtomicUsize::new(0) }
    }

    /// Shows the number of finished items. Threads may report their numbers out of order.
    pub(super) fn show(&self, done: usize) {
        let is_long = self.started.elapsed() >= SHORT;
        if is_long && done > self.shown.fetch_max(done, Ordering::Relaxed) {
            rewrite_line(&format!("{done} of {}", counted(self.all, self.what)));
        }
    }

    /// Removes the line.
    pub(super) fn end(self) {
        if self.shown.into_inner() > 0 {
            rewrite_line("");
        }
    }
}

/// Replaces the line of the cursor. Errors are ignored, because the progress is not essential.
fn rewrite_line(text: &str) {
    let mut err = std::io::stderr().lock();
    if err.is_terminal() {
        let _ = write!(err, "\r\x1b[K{text}").and_then(|()| err.flush());
    }
}
