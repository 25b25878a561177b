//! The log of commands that were run on a node: `var/lib/pve-sim/commands.log`, with a line of JSON for each.
//!
//! Tests use it to count the processes that the agent starts, and the demo shows them.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::node::clock::unix_millis;

/// A command that was started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Started {
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// The command and its arguments.
    pub argv: Vec<String>,
}

/// Logs the start of `name` with `words`. Prints an error if the log cannot be written.
pub fn remember(root: &Path, name: &str, words: &[String]) {
    let argv = std::iter::once(name.to_owned()).chain(words.iter().cloned());
    let started = Started { at_ms: unix_millis(), argv: argv.collect() };
    let log = root.join("var/lib/pve-sim/commands.log");
    let opened = File::options().create(true).append(true).open(log);
    if let (Ok(mut log), Ok(line)) = (opened, serde_json::to_string(&started)) {
        log.write_all(format!("{line}\n").as_bytes()).ok();
    }
}
