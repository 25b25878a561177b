//! The cluster log, in which `qm set` records its options with their values. `pct set` records nothing.
//!
//! pmxcfs puts the messages into a JSON document without escaping their backslashes, so one message can make the whole
//! log unreadable (recorded in `with-the-agent/`).

use std::fs::OpenOptions;
use std::io::Write;

use serde_json::{Value, json};

use super::failure::{Done, Failure};
use super::session::Session;

/// The messages as pmxcfs stores them, one in each line, the oldest first.
const FILE: &str = "var/lib/pve-sim/cluster.log";
/// The number of bytes after which pmxcfs cuts an entry.
const ENTRY_MAX: usize = 4096;

/// Adds a message. As on a real node, a failure does not stop the command.
pub(crate) fn add(session: &Session, message: &str) {
    let mut stored: String = message.chars().map(as_ascii).collect();
    stored.truncate(ENTRY_MAX);
    stored.push('\n');
    let path = session.path(FILE);
    let file = OpenOptions::new().create(true).append(true).open(path);
    file.and_then(|mut file| file.write_all(stored.as_bytes())).ok();
}

fn as_ascii(c: char) -> String {
    match c {
        '"' => "\\\"".to_owned(),
        _ if c.is_ascii_control() => format!("#{:03}", u32::from(c)),
        _ if c.is_ascii() => c.to_string(),
        _ => format!("\\u{:04x}", u32::from(c)),
    }
}

/// `/cluster/log`: the newest `most` entries, the newest first.
pub(crate) fn entries(session: &Session, most: Option<usize>) -> Done<Value> {
    let text = session.read(FILE).unwrap_or_default();
    let entry = |stored: &str| -> Done<Value> {
        let message: String = serde_json::from_str(&format!("\"{stored}\""))
            .map_err(|_| Failure::died(complaint(stored)))?;
        Ok(json!({ "user": "root@pam", "tag": "qm", "pri": 6, "msg": message }))
    };
    let newest = text.lines().rev().take(most.unwrap_or(usize::MAX));
    newest.map(entry).collect()
}

/// The beginning of the error of Perl's JSON parser about a message.
fn complaint(stored: &str) -> &'static str {
    match stored.rsplit_once("\\u") {
        Some((_, digits)) if digits.len() < 4 => "exactly four hexadecimal digits expected",
        _ => "illegal backslash escape sequence in string",
    }
}
