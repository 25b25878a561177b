//! The texts that an event stores as its detail.

use vm_autoscale_model::{Actor, ChangeResult, ConfiguredOptions, GuestKind, Hint, NodeName, VmId};

/// The result of a `prepare` that changed nothing.
pub const NOTHING_TO_SET: &str = "there was nothing to set";
/// The result of a `resume` that changed nothing.
pub const NOT_PAUSED: &str = "no pause was active";
/// The result of a command that was still waiting when the agent stopped.
pub const NOT_STARTED: &str = "the agent stopped before the command began; run the command again";
/// The result of a command whose end the agent did not see.
pub const INTERRUPTED: &str =
    "the agent ended while the command ran; the command may have taken effect";

/// The state of a release during its first attempt.
pub const RELEASE_RUNS: &str = "the guest's settings are being restored";
/// A release waits for the end of a slow change.
pub const RELEASE_BEHIND_CHANGE: &str = "a change of the guest is still in progress";
/// The state of a release that was still waiting when the agent stopped.
pub const RELEASE_POSTPONED: &str =
    "the agent is stopping, and continues the release at its next start";
/// The result of a `release` that a newer `release` of the same guest replaced.
pub const RELEASE_REPLACED: &str = "a newer release command replaced this one";

/// The reason why a command is refused during the release of its guest.
pub fn being_released(kind: GuestKind, vm: VmId) -> String {
    format!(
        "{kind} {vm} is being released: `vm-autoscale release {vm} --cancel` cancels the release"
    )
}

/// The result of an `apply`: `vCPUs 1 → 4 applied, balloon 4 GiB → 6 GiB refused: the guest is locked`.
pub fn applied(changes: &[ChangeResult]) -> String {
    let each = changes.iter().map(|done| format!("{} {}", done.change, done.outcome));
    each.collect::<Vec<_>>().join(", ")
}

/// The result of a `release` that was passed on to the agent of `node`.
pub fn release_requested(node: &NodeName) -> String {
    format!("sent to the agent of node {node}")
}

/// The result of a `release` that the user `by` cancelled before its first attempt.
pub fn release_cancelled(by: &Actor) -> String {
    format!("{by} cancelled the release")
}

/// The `valid` hints of a VM after a command: `at least 6 cores until 2026-12-18 19:00:00`. The reasons for `refused` sizes follow.
pub fn hints(valid: &[Hint], refused: &[String]) -> String {
    if valid.is_empty() {
        return "the guest has no hint".to_owned();
    }
    let each = valid.iter().map(|hint| format!("at least {} until {}", hint.at_least, hint.until));
    let refused = refused.iter().map(|why| format!("not stored: {why}"));
    each.chain(refused).collect::<Vec<_>>().join(", ")
}

/// The origin of a configuration: the node's `own` file over the file `shared` in /etc/pve.
pub fn layered_files(own: &str, shared: &str) -> String {
    format!("{own} over /etc/pve/{shared}")
}

/// The warning about a VM that looks like a copy of the VM `from`, which has the configured options `own`. It continues the name.
pub fn likely_copy(own: &ConfiguredOptions, from: VmId) -> String {
    format!(
        "has the sizes that an agent set in VM {from}, and they count as its configured ones; if it is a copy of that VM, set {own}"
    )
}
