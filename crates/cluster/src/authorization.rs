//! The last check before a change. It reads all conditions again, immediately before `qm set`.
//!
//! A race of milliseconds remains. `qm` covers it: it refuses to change a VM on another node or with a lock.

use vm_autoscale_model::{Moment, NodeName, OutcomeCause, SizeOption, VmId};
use vm_autoscale_options::{VmConfig, read_notes, start_rules};

use super::baseline::Baseline;
use super::edits::Edit;
use super::facts::{FactsError, VmFacts};
use super::files::{FilesError, SharedFiles, config_path, container_path};
use super::ha::HaStatus;
use super::notes::UnknownLine;
use super::pause;
use super::preparation_records::{is_prepared, overwrite_pending};

/// The permission for one change.
#[derive(Debug, Clone, PartialEq)]
pub struct Authorization {
    /// The present configuration of the VM.
    pub config: VmConfig,
    /// The configured options if this is the first change of the VM. They are already stored for `release`.
    pub new_baseline: Option<Baseline>,
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct IntentResult {
    /// The options that a person changed since the last comparison. They are part of the baseline now.
    pub edits: Vec<Edit>,
    /// The digest with which the command fails after another edit; see [`config_digest`].
    pub digest: Option<String>,
}

/// The reason for which a decided change is not made. This is not a failure: the situation changed after the decision.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The shared data of the VM are not usable.
    #[error(transparent)]
    Facts(#[from] FactsError),
    /// The guest is a copy, and the only record of its configured options cannot be read.
    #[error(transparent)]
    Line(#[from] UnknownLine),
    /// The state of the VM or of the cluster forbids the change: a lock, a pause, a migration.
    #[error("{0}")]
    State(OutcomeCause),
}

/// Checks whether `node` may change `vm` at `now`. Stores the configured options before the first change of the VM.
///
/// # Errors
/// [`Denied`]: nothing may be changed.
pub fn authorize(
    files: &impl SharedFiles,
    node: &NodeName,
    vm: VmId,
    now: Moment,
) -> Result<Authorization, Denied> {
    authorize_with(files, node, vm, now, true)
}

/// The same as [`authorize`] for a change that a pause does not forbid.
///
/// # Errors
/// [`Denied`]: nothing may be changed.
pub fn authorize_in_pause(
    files: &impl SharedFiles,
    node: &NodeName,
    vm: VmId,
    now: Moment,
) -> Result<Authorization, Denied> {
    authorize_with(files, node, vm, now, false)
}

fn authorize_with(
    files: &impl SharedFiles,
    node: &NodeName,
    vm: VmId,
    now: Moment,
    obeys_pause: bool,
) -> Result<Authorization, Denied> {
    if !files.quorate()? {
        return Err(FilesError::NoQuorum.into());
    }
    if obeys_pause && let Some(pause) = pause::for_cluster(files)? {
        return Err(Denied::State(OutcomeCause::ClusterPaused(pause.by)));
    }
    if let Some(state) = HaStatus::read(files)?.blocking_state(vm) {
        return Err(Denied::State(OutcomeCause::HaState(state)));
    }

    // The shared data must belong to this VM, not to an earlier one with its VMID, and must name this node.
    let facts = VmFacts::read(files, vm)?;
    let (config, text) = unlocked_config_with_text(files, node, vm)?;
    let notes = read_notes(&text).unwrap_or_default();
    let new_baseline = match facts {
        Some(facts) if !facts.matches_config(&config) => {
            return Err(Denied::State(OutcomeCause::EarlierGuest));
        }
        Some(facts) if facts.owner == *node => None,
        Some(facts) => return Err(Denied::State(OutcomeCause::OtherOwner(facts.owner))),
        None => {
            // The settings must be stored before the first change.
            let facts = VmFacts::with_sources(files, (node, vm), &config, &notes, now)?;
            facts.write(files, vm)?;
            Some(facts.baseline)
        }
    };
    Ok(Authorization { config, new_baseline })
}

/// Stores that `qm set` is about to run with `options` on `vm`. No change of a VM with shared data starts without this
/// write-ahead.
///
/// # Errors
/// [`Denied`]: nothing may be changed.
pub fn record_intent(
    files: &impl SharedFiles,
    node: &NodeName,
    vm: VmId,
    options: &[(&str, String)],
    now: Moment,
) -> Result<IntentResult, Denied> {
    let (config, text) = unlocked_config_with_text(files, node, vm)?;
    let digest = config_digest(&text);
    let ours = overwrite_pending(files, vm, (&config, &text), options)?;
    let Some(mut facts) = VmFacts::find(files, node, vm, &text)? else {
        return Ok(IntentResult { digest, ..IntentResult::default() });
    };
    // An admin can release a VM before the agent of this node has taken it over.
    if facts.owner != *node {
        facts = facts.with_owner(node.clone(), now);
    }
    let is = config.configured_options();
    facts.baseline.forget_old_values(now);
    let mut edits = facts.accept(&text, now);
    edits.retain(|edit| !is_prepared(files, vm, edit));
    let next = config.next().configured_options();
    let mut of_owner = options.to_vec();
    of_owner.retain(|(name, _)| !ours.iter().any(|other| other == name));
    facts.baseline.adopt_pending(&is, &next, &of_owner);
    facts.baseline.record_intent(&is, options, now);
    if VmConfig::has_options(&text, &[(SizeOption::Cpulimit.name(), "0".to_owned())]) {
        facts.baseline.note_zero_cpulimit();
    }
    facts.write(files, vm)?;
    Ok(IntentResult { edits, digest })
}

/// Writes `size` as the active value of `option` into the configuration of `vm`, which must still be `expected`. The caller
/// holds the VM's lock. Returns false, and writes nothing, if the file is not UTF-8, if the pending value is not the agent's, if an
/// admin has written the active value, or if the VM would no longer start with its other pending values.
///
/// # Errors
/// [`Denied`]: the file is unchanged.
pub fn write_size(
    files: &impl SharedFiles,
    (node, vm): (&NodeName, VmId),
    expected: &VmConfig,
    option: SizeOption,
    size: u64,
) -> Result<bool, Denied> {
    let (config, text) = unlocked_config_with_text(files, node, vm)?;
    if config != *expected {
        return Err(Denied::State(OutcomeCause::ConfigChanged));
    }
    let is_agents = VmFacts::read(files, vm)?.is_some_and(|facts| {
        let edits = facts.baseline.edits(&config.configured_options(), false);
        facts.left_pending(&text).contains(&option)
            && edits.iter().all(|edit| edit.option != option)
    });
    let new = VmConfig::text_with(&text, option.name(), size);
    let starts = |active: &VmConfig| {
        let mut next = config.next().clone();
        match option {
            SizeOption::Vcpus => next.vcpus = active.vcpus,
            _ => next.memory = active.memory,
        }
        start_rules::refusal(&next).is_none()
    };
    if !is_verbatim(&text) || !is_agents || (starts(&config) && !starts(&VmConfig::parse(&new))) {
        return Ok(false);
    }
    files.replace(&config_path(node, vm), &new)?;
    Ok(true)
}

/// Whether `text` has the same bytes as the file from which it was read.
pub(super) fn is_verbatim(text: &str) -> bool {
    !text.contains(char::REPLACEMENT_CHARACTER)
}

/// The digest by which Proxmox VE detects a concurrent change of the configuration (QemuServer.pm: parse_vm_config).
/// `None` if the file is not UTF-8: `text` then differs from the file, and Proxmox VE would refuse its digest every time.
pub fn config_digest(text: &str) -> Option<String> {
    is_verbatim(text).then(|| sha1_smol::Sha1::from(text).digest().to_string())
}

/// Adds the values of `options` to the baseline of `vm`, because the admin requested them through the agent.
pub fn adopt_requested_values(
    files: &impl SharedFiles,
    node: &NodeName,
    vm: VmId,
    options: &[&str],
) -> Result<(), Denied> {
    let config = unlocked_config(files, node, vm)?;
    let facts = VmFacts::read(files, vm)?;
    let Some(mut facts) = facts.filter(|facts| facts.matches_config(&config)) else {
        return Ok(());
    };
    facts.baseline.adopt_configured_options(&config.configured_options(), options);
    Ok(facts.write(files, vm)?)
}

/// The configuration of a VM that is on `node` and not locked.
pub(super) fn unlocked_config(
    files: &impl SharedFiles,
    node: &NodeName,
    vm: VmId,
) -> Result<VmConfig, Denied> {
    unlocked_config_with_text(files, node, vm).map(|(config, _)| config)
}

/// Like [`unlocked_config`], with the text of the file.
pub(super) fn unlocked_config_with_text(
    files: &impl SharedFiles,
    node: &NodeName,
    vm: VmId,
) -> Result<(VmConfig, String), Denied> {
    let text = read_config_text(files, node, vm)?;
    let config = VmConfig::parse(&text);
    if let Some(lock) = config.lock {
        return Err(Denied::State(OutcomeCause::Locked(lock)));
    }
    match config.fault(vm) {
        Some(problem) => Err(Denied::State(OutcomeCause::ConfigUnreadable(problem))),
        None => Ok((config, text)),
    }
}

/// The configuration of a VM or a container on `node`, also if it is locked.
pub fn read_config_text(
    files: &impl SharedFiles,
    node: &NodeName,
    vm: VmId,
) -> Result<String, Denied> {
    // A number belongs to one guest, either a VM or a container.
    let container = container_path(node, vm);
    let text = match files.read(&container)? {
        None => match files.read_settled(&config_path(node, vm))? {
            None => files.read_settled(&container)?,
            text => text,
        },
        text => text,
    };
    text.ok_or_else(|| Denied::State(OutcomeCause::LeftNode(node.clone())))
}
