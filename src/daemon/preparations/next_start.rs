//! The check that the agent makes after each change of a guest's configuration. In a managed VM, it orders a repair of its own
//! values where they no longer fit the next start. It reports all conflicts as one problem, also for a VM that `prepare` or
//! `rightsize` has changed without an opt-in. It also finds the pending power cycles that `status` lists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::corrections;
use super::ranges::Repair;
use crate::commands::{Context, Daemon};
use crate::daemon::agent::Agent;
use vm_autoscale_cluster::{Aftermath, GuestState, Mounted};
use vm_autoscale_host::pools;
use vm_autoscale_model::{GuestAgentUse, Mib, Problem, Reason, Selection, VmId};
use vm_autoscale_options::{Hotplug, VmConfig};
use vm_autoscale_preparation::NextStart;
use vm_autoscale_pve::hardware;
use vm_autoscale_record::{ReducedCopy, VmState};

/// The most VMs in one check, so that it ends within its time limit on a large node.
const AT_A_TIME: usize = 32;
/// The pause before a VM with a finding is checked again, although its configuration is the same.
const AGAIN_AFTER: Duration = Duration::from_secs(10);
/// A guest that lacks this much of its memory has left a DIMM offline.
const OFFLINE: Mib = Mib(384);

/// The configurations of the last checks.
#[derive(Default)]
pub(super) struct NextStarts {
    checked: BTreeMap<VmId, Checked>,
    /// The last result for each guest.
    found: BTreeMap<VmId, Aftermath>,
    is_running: bool,
}

impl NextStarts {
    /// The guests with values of this program that wait for a power cycle.
    pub(super) fn power_cycles(&self) -> Vec<VmId> {
        let waiting = self.found.iter().filter(|(_, found)| found.waits);
        waiting.map(|(vm, _)| *vm).collect()
    }

    /// The prepared VMs of this node.
    pub(super) fn prepared_vms(&self) -> Vec<VmId> {
        let prepared = self.found.iter().filter(|(_, found)| found.is_prepared);
        prepared.map(|(vm, _)| *vm).collect()
    }

    /// The clones of scaled-down guests whose configured size is recorded only in their notes.
    pub(super) fn reduced_copies(&self) -> Vec<ReducedCopy> {
        let copy = |(vm, found): (&VmId, &Aftermath)| {
            let command = found.restore_command.clone()?;
            Some(ReducedCopy { vmid: *vm, command })
        };
        self.found.iter().filter_map(copy).collect()
    }
}

struct Checked {
    config: Arc<VmConfig>,
    state: GuestState,
    /// Whether the VM got memory hotplug while it was stopped, and has not run since.
    has_untried_dimms: bool,
    again: Option<Instant>,
}

/// Starts the check of the VMs whose configuration has changed. A tick without a change reads nothing.
pub(super) fn check_changed(agent: &mut Agent) {
    if agent.state().is_none()
        || agent.not_quorate().is_some()
        || agent.preparations.next_starts.is_running
    {
        return;
    }
    let mut checked = std::mem::take(&mut agent.preparations.next_starts.checked);
    let due = find_due(agent, &mut checked);
    for (vm, _) in checked.extract_if(.., |vm, _| !agent.guests().is_here(*vm)).collect::<Vec<_>>()
    {
        agent.set_problem(Problem::NextStart(vm), None);
        agent.preparations.next_starts.found.remove(&vm);
    }
    agent.preparations.next_starts.checked = checked;
    if due.is_empty() {
        return;
    }

    let Context { layout, node, .. } = agent.context();
    let vms = due.clone();
    let work = pools::NEXT_START.run(move || {
        let hardware = hardware::start_node(&layout);
        let files = Mounted::new(layout.clone()).for_one_pass();
        let check = |(vm, state)| {
            let found = Aftermath::read(&files, &node, hardware, vm, state).ok()?;
            let needs_correction = corrections::is_needed(&found, &layout);
            Some((found, needs_correction))
        };
        vms.into_iter().map(check).collect::<Vec<_>>()
    });
    agent.preparations.next_starts.is_running = true;
    agent.preparations.tasks.spawn(work, |agent, found| {
        agent.preparations.next_starts.is_running = false;
        let mut found = found.unwrap_or_default().into_iter();
        for (vm, state) in due {
            let (found, needs_correction) = found.next().flatten().unzip();
            // The loop of the ranges corrects a managed VM, unless it is locked.
            let is_in_loop = state.is_managed
                && found.as_ref().is_none_or(|found| !found.is_hibernated_with_pending);
            follow_up(agent, vm, state, found);
            if needs_correction == Some(true) && !is_in_loop {
                corrections::start(agent, vm);
            }
        }
    });
}

/// The state of `vm`, if the agent of this node manages it.
pub(super) fn state_of(agent: &Agent, vm: VmId) -> Option<&VmState> {
    let state = agent.state()?;
    let place = state.vms.binary_search_by_key(&vm, |it| it.vmid).ok()?;
    state.vms.get(place).filter(|it| it.node == state.node)
}

pub(super) fn is_free(agent: &Agent, vm: VmId) -> bool {
    !agent.activity().is_changing(vm) && !agent.activity().is_reserved(vm)
}

/// The guests to check, each with its state. They count as `checked` from now on.
fn find_due(agent: &Agent, checked: &mut BTreeMap<VmId, Checked>) -> Vec<(VmId, GuestState)> {
    let mut due = Vec::new();
    let now = Instant::now();
    let settings = agent.context().settings;
    let others: BTreeSet<_> = agent.guests().running_others().map(|(_, vm)| vm.id).collect();
    for guest in agent.guests().local_guests() {
        let vm = guest.id;
        let Ok(config) = guest.config else { continue };
        let last = checked.get(&vm);
        let managed = state_of(agent, vm);
        let has_dimms = |config: &VmConfig| config.hotplug.contains(&Hotplug::Memory);
        let has = managed.and_then(|state| state.memory.allocation.get());
        let has = has.map(|has| Mib::from_f64(has.value()));
        let has_untried_dimms = has_dimms(&config)
            && managed.is_some()
            && has.is_none()
            && last.is_some_and(|last| last.has_untried_dimms || !has_dimms(&last.config));
        // The guest agent brings DIMMs online only after the boot.
        let needs_guest_agent = || {
            let selection = agent.guests().candidate(vm).map(|guest| settings.selection(&guest));
            matches!(selection, Some(Selection::Managed(own)) if own.guest_agent == GuestAgentUse::Online)
        };
        let is_offline = managed.is_some_and(|state| state.memory.target.is_none())
            && has.is_some_and(|has| has + OFFLINE < config.memory_given());
        let state = GuestState {
            is_managed: managed.is_some(),
            runs: managed
                .map_or(others.contains(&vm), |state| state.memory.reason != Reason::NotRunning),
            doubts_dimms: has_dimms(&config)
                && (has_untried_dimms || is_offline || needs_guest_agent()),
        };

        let is_checked = last.is_some_and(|last| {
            (Arc::ptr_eq(&last.config, &config) || last.config == config)
                && last.state == state
                && last.has_untried_dimms == has_untried_dimms
                && last.again.is_none_or(|again| now < again)
        });
        if !is_checked
            && due.len() < AT_A_TIME
            && (config.lock.is_none() || config.is_hibernated())
            && is_free(agent, vm)
        {
            due.push((vm, state));
            let again = None;
            checked.insert(vm, Checked { config, state, has_untried_dimms, again });
        }
    }
    due
}

/// Reports what a check has `found`. Other parts report the files that a check cannot read.
fn follow_up(agent: &mut Agent, vm: VmId, state: GuestState, found: Option<Aftermath>) {
    if found.as_ref().is_none_or(|found| found.next_start != NextStart::default())
        && let Some(checked) = agent.preparations.next_starts.checked.get_mut(&vm)
    {
        checked.again = Some(Instant::now() + AGAIN_AFTER);
    }
    if !agent.guests().is_here(vm) {
        return;
    }
    let Some(aftermath) = found else {
        return;
    };
    let found = aftermath.next_start.clone();
    agent.preparations.next_starts.found.insert(vm, aftermath);
    // Set the problem even if a repair follows: a successful one clears it before it is reported.
    let sentences = found.sentences(vm);
    agent
        .set_problem(Problem::NextStart(vm), (!sentences.is_empty()).then(|| sentences.join("; ")));

    if state.is_managed {
        let kind = if state.doubts_dimms { Repair::DoubtsDimms } else { Repair::Plain };
        let repair = (!found.repairs.is_empty()).then_some(kind);
        agent.commands.needs_decision |= agent.preparations.ranges.order_repair(vm, repair);
    }
}
