//! The check that the agent makes after each change of a managed VM's configuration: it repairs its own values where they no
//! longer fit the next start, and reports the other conflicts as one problem.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Context, Daemon, queue};
use vm_autoscale_cluster::{Mounted, NextStart, OwnedConfig, Repair};
use vm_autoscale_host::pools;
use vm_autoscale_model::{GuestAgentUse, GuestKind, Mib, Problem, Selection, VmId};
use vm_autoscale_pve::{Hotplug, VmConfig};
use vm_autoscale_record::{HourlyWarnings, VmState};

/// The most VMs in one check, so that it ends within its time limit on a large node.
const AT_A_TIME: usize = 32;
/// The pause before a VM with a finding is checked again, although its configuration is the same.
const AGAIN_AFTER: Duration = Duration::from_secs(10);
/// A guest that lacks this much of its memory has left a module offline.
const OFFLINE: Mib = Mib(384);

/// The configurations of the last checks.
#[derive(Default)]
pub(super) struct NextStarts {
    checked: BTreeMap<VmId, Checked>,
    is_running: bool,
    failures: HourlyWarnings,
}

struct Checked {
    config: Arc<VmConfig>,
    doubts_modules: bool,
    /// Whether the VM got memory hotplug while it was stopped, and has not run since.
    has_untried_modules: bool,
    again: Option<Instant>,
}

/// Starts the check of the VMs whose configuration has changed. A tick without a change reads nothing.
pub(super) fn check_changed(daemon: &mut dyn Daemon) {
    if daemon.state().is_none()
        || daemon.not_quorate().is_some()
        || daemon.queue().next_starts.is_running
    {
        return;
    }
    let mut checked = std::mem::take(&mut daemon.queue().next_starts.checked);
    let due = find_due(daemon, &mut checked);
    for (vm, _) in checked
        .extract_if(.., |vm, _| !is_served(daemon, *vm))
        .collect::<Vec<_>>()
    {
        daemon.set_problem(Problem::NextStart(vm), None);
    }
    daemon.queue().next_starts.checked = checked;
    if due.is_empty() {
        return;
    }

    let Context { layout, node, .. } = daemon.context();
    let vms = due.clone();
    let work = pools::NEXT_START.run(move || {
        let files = Mounted::new(layout);
        let check = |(vm, doubts)| {
            OwnedConfig::read(&files, &node, vm)
                .ok()?
                .next_start(&files, doubts)
                .ok()
        };
        Vec::from_iter(vms.into_iter().map(check))
    });
    daemon.queue().next_starts.is_running = true;
    queue::spawn(daemon, work, |daemon, found| {
        daemon.queue().next_starts.is_running = false;
        let mut found = found.unwrap_or_default().into_iter();
        for (vm, doubts_modules) in due {
            follow_up(daemon, vm, doubts_modules, found.next().flatten());
        }
    });
}

/// The state of `vm`, if the agent of this node manages it.
fn state_of(daemon: &dyn Daemon, vm: VmId) -> Option<&VmState> {
    let state = daemon.state()?;
    let place = state.vms.binary_search_by_key(&vm, |it| it.vmid).ok()?;
    state.vms.get(place).filter(|it| it.node == state.node)
}

fn is_served(daemon: &dyn Daemon, vm: VmId) -> bool {
    state_of(daemon, vm).is_some()
}

fn is_free(daemon: &dyn Daemon, vm: VmId) -> bool {
    !daemon.activity().is_changing(vm) && !daemon.activity().is_reserved(vm)
}

/// The VMs to check, each with the doubt about its modules. They count as `checked` from now on.
fn find_due(daemon: &dyn Daemon, checked: &mut BTreeMap<VmId, Checked>) -> Vec<(VmId, bool)> {
    let (mut due, now) = (Vec::new(), Instant::now());
    let settings = daemon.context().settings;
    for guest in daemon
        .guests()
        .local_guests()
        .filter(|it| it.kind == GuestKind::Qemu)
    {
        let (vm, Ok(config), Some(state)) = (guest.id, guest.config, state_of(daemon, guest.id))
        else {
            continue;
        };
        let last = checked.get(&vm);
        let has_modules = |config: &VmConfig| config.hotplug.contains(&Hotplug::Memory);
        let has = state
            .memory
            .allocation
            .get()
            .map(|has| Mib::from_f64(has.value()));
        let has_untried_modules = has_modules(&config)
            && has.is_none()
            && last.is_some_and(|last| last.has_untried_modules || !has_modules(&last.config));
        // The guest agent brings modules online only after the boot.
        let needs_guest_agent = || {
            let selection = daemon
                .guests()
                .candidate(vm)
                .map(|guest| settings.selection(&guest));
            matches!(selection, Some(Selection::Managed(own)) if own.guest_agent == GuestAgentUse::Online)
        };
        let is_offline = state.memory.target.is_none()
            && has.is_some_and(|has| has + OFFLINE < config.memory_given());
        let doubts_modules =
            has_modules(&config) && (has_untried_modules || is_offline || needs_guest_agent());

        let is_checked = last.is_some_and(|last| {
            (Arc::ptr_eq(&last.config, &config) || last.config == config)
                && last.doubts_modules == doubts_modules
                && last.has_untried_modules == has_untried_modules
                && last.again.is_none_or(|again| now < again)
        });
        if !is_checked && due.len() < AT_A_TIME && config.lock.is_none() && is_free(daemon, vm) {
            due.push((vm, doubts_modules));
            let again = None;
            checked.insert(
                vm,
                Checked {
                    config,
                    doubts_modules,
                    has_untried_modules,
                    again,
                },
            );
        }
    }
    due
}

/// Reports and repairs what a check has `found`. Other parts report the files that a check cannot read.
fn follow_up(daemon: &mut dyn Daemon, vm: VmId, doubts_modules: bool, found: Option<NextStart>) {
    if found
        .as_ref()
        .is_none_or(|found| *found != NextStart::default())
        && let Some(checked) = daemon.queue().next_starts.checked.get_mut(&vm)
    {
        checked.again = Some(Instant::now() + AGAIN_AFTER);
    }
    let Some(found) = found else { return };
    // A repair ends before the problem has lasted long enough for a report.
    let sentences = found.sentences(vm);
    daemon.set_problem(
        Problem::NextStart(vm),
        (!sentences.is_empty()).then(|| sentences.join("; ")),
    );

    let is_paused = daemon.state().is_none_or(|state| state.pause.is_some());
    if found.repairs.is_empty() || is_paused || daemon.queue().is_closed || !is_free(daemon, vm) {
        return;
    }
    let executor = daemon.context().executor;
    let work = async move { executor.repair_next_start(vm, doubts_modules).await };
    queue::spawn_setting_options(daemon, vm, work, move |daemon, result| match result {
        Ok(repairs) => log(vm, &repairs),
        Err(why) => {
            let failures = &mut daemon.queue().next_starts.failures;
            failures.warn(&format!(
                "VM {vm}: the agent cannot repair its values for the next start: {why}"
            ));
        }
    });
}

/// Writes the `repairs` that were made to the journal.
pub(super) fn log(vm: VmId, repairs: &[Repair]) {
    for repair in repairs.iter().filter(|it| !matches!(it, Repair::Undo(..))) {
        tracing::info!(
            VMID = vm.get(),
            "VM {vm}: {repair}; the configuration is repaired"
        );
    }
}
