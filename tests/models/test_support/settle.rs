//! Lets a change end before a test looks at its traces.
//!
//! A change shows in the guest first, then in its file, and then in the agent's log. A test that has waited for the first would fail now
//! and then if it asserted one of the others at once. So outside of [`eventually`](crate::eventually), the helpers that read these wait
//! for the running commands.

use std::cell::Cell;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use super::node::usual_delays;
use super::scenario::STATE_DIR;
use super::scratch::processes_that_name;
use super::{POLL_INTERVAL, pause};

/// An agent that changes many guests always has a command running.
const LONGEST: Duration = Duration::from_secs(3);
/// The time in which the agent reads a change back and writes its line.
const LOGS_WITHIN: Duration = Duration::from_millis(150);

thread_local! {
    static IS_POLLING: Cell<bool> = const { Cell::new(false) };
}

/// Runs one `check` of a condition, during which nothing waits for a change to end.
pub(super) fn polling(check: impl FnOnce() -> bool) -> bool {
    let before = IS_POLLING.replace(true);
    let is_so = check();
    IS_POLLING.set(before);
    is_so
}

/// Waits until no `qm` or `pct` runs on the node under `root`. A test that makes these slow or faulty wants to see a change half done,
/// and does not wait.
pub(super) fn commands(root: &Path) {
    if IS_POLLING.get() || std::thread::panicking() {
        return;
    }
    let state = root.join(STATE_DIR);
    let delays = fs::read_to_string(state.join("delays.yaml")).unwrap_or_default();
    if state.join("faults.yaml").exists() || delays != usual_delays() {
        return;
    }
    let until = Instant::now() + LONGEST;
    let mut has_waited = false;
    while !processes_that_name(&root.join("usr/sbin")).is_empty() && Instant::now() < until {
        has_waited = true;
        pause(POLL_INTERVAL);
    }
    if has_waited {
        pause(LOGS_WITHIN);
    }
}

/// The same, and then for the lines about the last change.
pub(super) fn log(root: &Path) {
    commands(root);
    if !IS_POLLING.get() {
        pause(LOGS_WITHIN);
    }
}
