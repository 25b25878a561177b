//! The cause of a failed `qm` or `pvesh` command, derived from its error text.
//!
//! The exit codes of these Perl programs show only success or failure, so the text is the only source. Each recorded
//! text has a test. Unknown texts become [`Cause::Other`].

use std::time::Duration;

use super::command::{CommandOutput, Termination};
use vm_autoscale_model::sanitize;

/// The length limit of the command's error text in a message.
const WORDS_MAX: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{command} failed after {:.1} s: {cause}", elapsed.as_secs_f64())]
pub struct CommandError {
    /// The command as typed in a shell.
    pub command: String,
    pub cause: Cause,
    pub elapsed: Duration,
}

/// The cause of a failed command. The text is the second half of a sentence: the error, and the remedy if it is not
/// obvious.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    /// The VM does not exist, or its configuration is on another node.
    #[error("the guest has no configuration on this node")]
    NotOnThisNode,
    /// The configuration is locked by another operation (`backup`, `migrate`, …).
    #[error("the guest is locked ({0}); changes are possible after the lock is released")]
    Locked(String),
    /// Another command held the VM's lock file for longer than the ten seconds that Proxmox VE waits.
    #[error("another operation on this guest holds its lock file")]
    LockTimeout,
    /// QEMU did not answer in time: QEMU hangs, or serves another client.
    #[error("QEMU did not answer in time")]
    QmpTimeout,
    /// QEMU could not be reached, or closed the connection during the change.
    #[error("QEMU cannot be reached: {0}")]
    QmpUnreachable(String),
    #[error("the guest is not running")]
    VmNotRunning,
    #[error("/etc/pve cannot be written: the cluster has no quorum")]
    NoQuorum,
    /// QEMU or the guest refused the change of `option`. The value stays pending.
    #[error("{option} was refused: {message}")]
    Hotplug {
        option: String,
        /// The error text of Proxmox VE.
        message: String,
    },
    #[error(
        "the number of vCPUs in QEMU differs from the configuration; write QEMU's number as vcpus into the file, or \
         power-cycle the VM"
    )]
    VcpuMismatch,
    #[error("the configuration was changed by somebody else in the meantime")]
    ChecksumMismatch,
    #[error("not accepted: {0}")]
    BadParameter(String),
    /// Another process killed the command. The effects of the command are unknown.
    #[error("the command was killed by signal {0}; its effects are unknown")]
    Killed(i32),
    #[error("the command did not end in time and was killed; its effects are unknown")]
    TimedOut,
    #[error("the exit status of the command is lost ({0}); its effects are unknown")]
    StatusLost(String),
    #[error("the command could not be started: {0}")]
    NotStarted(String),
    #[error("the command's output cannot be understood: {0}")]
    BadOutput(String),
    /// Any other error, with the error text of the command.
    #[error("{0}")]
    Other(String),
}

impl Cause {
    /// Whether Proxmox VE declined the command because the situation changed after the agent's last check.
    pub fn is_declined(&self) -> bool {
        matches!(
            self,
            Self::NotOnThisNode
                | Self::Locked(_)
                | Self::LockTimeout
                | Self::NoQuorum
                | Self::ChecksumMismatch
        )
    }

    pub fn retryable(&self) -> bool {
        matches!(self, Self::LockTimeout | Self::QmpTimeout)
    }
}

/// Returns `done` if the command succeeded. Warnings on stderr with exit code 0 are not errors.
pub fn check(done: CommandOutput) -> Result<CommandOutput, CommandError> {
    let cause = match &done.ended {
        Termination::Exited(0) => return Ok(done),
        Termination::Exited(code) => cause_of(&done.stderr, *code),
        Termination::Signalled(signal) => Cause::Killed(*signal),
        Termination::TimedOut => Cause::TimedOut,
        Termination::WaitFailed(why) => Cause::StatusLost(sanitize(why, WORDS_MAX)),
        Termination::SpawnFailed(why) => Cause::NotStarted(sanitize(why, WORDS_MAX)),
    };
    Err(failed(&done, cause))
}

pub fn failed(done: &CommandOutput, cause: Cause) -> CommandError {
    CommandError {
        command: sanitize(&done.command_line(), WORDS_MAX),
        cause,
        elapsed: done.elapsed,
    }
}

/// The cause of a failure, derived from the command's stderr.
fn cause_of(stderr: &str, code: i32) -> Cause {
    let locked = ["VM is locked (", "CT is locked ("];
    if let Some(lock) = locked.iter().find_map(|text| between(stderr, text, ")")) {
        return Cause::Locked(sanitize(lock, 40));
    }
    if stderr.contains("can't lock file") && stderr.contains("got timeout") {
        return Cause::LockTimeout;
    }
    // The first text is from qm, the second from pct (pve-common: Tools.pm: assert_if_modified).
    let modified = ["checksum mismatch", "detected modified configuration"];
    if modified.iter().any(|text| stderr.contains(text)) {
        return Cause::ChecksumMismatch;
    }
    if between(stderr, "Configuration file '", "' does not exist").is_some() {
        return Cause::NotOnThisNode;
    }

    // Without quorum, /etc/pve is read-only.
    let pve_file_refused = between(stderr, "unable to open file '", "' - Permission denied")
        .is_some_and(|path| path.contains("/etc/pve/"));
    if pve_file_refused || stderr.contains("no quorum") {
        return Cause::NoQuorum;
    }
    if let Some((option, message)) = hotplug_problem(stderr) {
        return running_vm_problem(&message).unwrap_or(Cause::Hotplug { option, message });
    }
    if let Some(cause) = running_vm_problem(stderr) {
        return cause;
    }
    let words = error_summary(stderr.lines());
    // A valid value that cannot be applied now also has the status 400 (LXC/Config.pm: vmconfig_hotplug_pending;
    // QemuServer.pm: vmconfig_apply_pending).
    let not_applied = ["unable to hotplug", "unable to apply pending change"];
    if not_applied.iter().any(|text| stderr.contains(text)) {
        Cause::Other(words)
    } else if stderr.lines().any(|line| line.starts_with("400 "))
        || words.contains("balloon value too")
    {
        Cause::BadParameter(words)
    } else if words.is_empty() {
        Cause::Other(format!("exit code {code} without a message"))
    } else {
        Cause::Other(words)
    }
}

/// The errors of QEMU that can occur alone or after `hotplug problem - `.
fn running_vm_problem(text: &str) -> Option<Cause> {
    let qmp = text.contains("qmp command") || text.contains("qmp socket");
    if qmp && text.contains("timeout") {
        return Some(Cause::QmpTimeout);
    }
    if qmp {
        // "… failed - unable to connect to VM 101 qmp socket - Connection refused": the reason is the last part.
        let words = error_summary(text.lines());
        let reason = words.rsplit(" - ").next().unwrap_or(&words);
        return Some(Cause::QmpUnreachable(reason.to_owned()));
    }
    if text.contains("does not match its configuration") {
        return Some(Cause::VcpuMismatch);
    }
    let stopped = between(text, "VM ", " not running")
        .is_some_and(|id| !id.is_empty() && id.bytes().all(|b| b.is_ascii_digit()));
    stopped.then_some(Cause::VmNotRunning)
}

/// The option and the error text of the first `OPTION: hotplug problem - …`.
///
/// The text can continue in the next line, where Proxmox VE repeats the option: `vcpus: error unplugging cpu2`.
fn hotplug_problem(stderr: &str) -> Option<(String, String)> {
    let (before, after) = stderr.split_once(": hotplug problem - ")?;
    let option = sanitize(before.lines().last().unwrap_or(before).trim(), 40);
    let lines = after.lines().take_while(|line| !line.contains(": hotplug problem - "));
    let words = error_summary(lines);
    let repeated = format!("{option}: ");
    let message = words.strip_prefix(&repeated).unwrap_or(&words).to_owned();
    Some((option, message))
}

/// The informative lines, joined and safe to print.
fn error_summary<'a>(lines: impl Iterator<Item = &'a str>) -> String {
    const NOISE: [&str; 6] = [
        "400 Parameter verification failed.",
        "qm set <",
        "qm config <",
        "pct set <",
        "pvesh ",
        "trying to acquire lock...",
    ];
    let relevant: Vec<&str> = lines
        .map(str::trim)
        .filter(|line| !line.is_empty() && !NOISE.iter().any(|noise| line.starts_with(noise)))
        .collect();
    sanitize(&relevant.join("; "), WORDS_MAX)
}

/// The text between the first `start` and the next `end`, on one line.
fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    text.lines().find_map(|line| {
        let (_, rest) = line.split_once(start)?;
        rest.split_once(end).map(|(inner, _)| inner)
    })
}

#[cfg(test)]
mod tests;
