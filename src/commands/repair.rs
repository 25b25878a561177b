//! Repairs that the agent starts itself: they revert the pending values that an interrupted change left, and update
//! the configuration after a change that needed no command.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::{Daemon, queue};
use vm_autoscale_model::{EventKind, FileUpdate, VmId};
use vm_autoscale_record::{HourlyWarnings, without_numbers};

/// The pause between two repairs of a guest.
const REPAIR_AGAIN: Duration = Duration::from_secs(60);

/// The recent repairs.
#[derive(Default)]
pub(super) struct Repairs {
    started: BTreeMap<VmId, Instant>,
    /// The last failures to update a file.
    unrecorded: BTreeMap<VmId, Instant>,
    results: HourlyWarnings,
}

/// Repairs `vm`, unless a command is working on the guest or its last repair is recent.
pub(crate) fn repair(daemon: &mut dyn Daemon, vm: VmId) {
    let is_reserved = daemon.activity().is_reserved(vm);
    let started = &mut daemon.queue().repairs.started;
    started.retain(|_, at| at.elapsed() < REPAIR_AGAIN);
    if is_reserved || started.contains_key(&vm) {
        return;
    }
    started.insert(vm, Instant::now());
    let executor = daemon.context().executor;
    // The executor reads the values again, because the finding can be some seconds old.
    let work = async move { executor.revert_interrupted(vm).await };
    queue::spawn_setting_options(daemon, vm, work, move |daemon, result| {
        let result = result.unwrap_or_else(String::from);
        let results = &mut daemon.queue().repairs.results;
        if !result.is_empty() && results.is_new(&format!("{vm} {}", without_numbers(&result))) {
            let kind = daemon.kind_of(vm);
            tracing::info!(
                VMID = vm.get(),
                "{kind} {vm}: an interrupted change had left a pending value: {result}"
            );
        }
    });
}

/// Makes `update` in the file of `vm`, unless a command is working on the guest or the last attempt has just failed.
pub(crate) fn update_file(daemon: &mut dyn Daemon, vm: VmId, update: FileUpdate) {
    // Auto-ballooning must end while the balloon still moves.
    let waits = !update.ends_auto_ballooning() && daemon.activity().is_changing(vm);
    let is_busy = daemon.activity().is_reserved(vm) || waits;
    let failed = &mut daemon.queue().repairs.unrecorded;
    failed.retain(|_, at| at.elapsed() < REPAIR_AGAIN);
    if is_busy || failed.contains_key(&vm) {
        return;
    }
    let executor = daemon.context().executor;
    // The file update is not urgent, so a resize goes first.
    let Some(slot) = executor.free_slot(false) else {
        return;
    };
    let tags = daemon.guests().vm_ref(vm).tags;
    let work = async move { executor.update_file(vm, update, &tags, slot).await };
    queue::spawn_setting_options(daemon, vm, work, move |daemon, recorded| {
        if let Some(baseline) = recorded.new_baseline {
            let what = baseline.to_string();
            daemon.record_event(Some(vm), EventKind::BaselineStored { what });
        }
        let Err(why) = recorded.result else { return };
        let kind = daemon.kind_of(vm);
        let repairs = &mut daemon.queue().repairs;
        repairs.unrecorded.insert(vm, Instant::now());
        if repairs.results.is_new(&format!("{vm} {}", without_numbers(&why.to_string()))) {
            tracing::info!(
                VMID = vm.get(),
                "{kind} {vm}: cannot update its configuration after a change of its size: {why}; the agent tries again every minute"
            );
        }
    });
}
