//! Warns about the guests whose scaling depends on their node; see [`SelectionDifferences`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Context, Daemon, queue};
use vm_autoscale_cluster::SelectionDifferences;
use vm_autoscale_host::pools;
use vm_autoscale_model::{Problem, Settings, VmId};
use vm_autoscale_present as present;

/// The time between two comparisons, unless the settings or the prepared VMs of the node have changed.
const EVERY: Duration = Duration::from_secs(60);

/// The last comparison, and what it has found.
#[derive(Default)]
pub(super) struct Selections {
    last: Option<(Instant, Arc<Settings>, Vec<VmId>)>,
    /// The last warning in the journal about guests that only this node manages.
    logged: Option<String>,
    /// The prepared VMs that only another node would manage.
    not_selected: BTreeSet<VmId>,
}

/// Compares the rules of this node with those of the others, if that is due.
pub(super) fn compare_if_due(daemon: &mut dyn Daemon) {
    if daemon.state().is_none() || daemon.not_quorate().is_some() || daemon.queue().is_closed {
        return;
    }
    let Context { layout, settings, .. } = daemon.context();
    let prepared = daemon.queue().prepared_vms();
    let last = &mut daemon.queue().selections.last;
    if last.as_ref().is_some_and(|(at, used, vms)| {
        at.elapsed() < EVERY && Arc::ptr_eq(used, &settings) && *vms == prepared
    }) {
        return;
    }
    *last = Some((Instant::now(), Arc::clone(&settings), prepared));
    let guests: Vec<_> = daemon
        .guests()
        .local_guests()
        .filter_map(|guest| Some((guest.id, guest.config.ok()?)))
        .collect();
    let work = pools::SELECTION.run(move || {
        let guests = guests.iter().map(|(vm, config)| (*vm, &**config));
        SelectionDifferences::find::<vm_autoscale_notify::Settings>(&layout, &settings, guests)
    });
    // Other parts report the files that cannot be read.
    queue::spawn(daemon, work, |daemon, found| {
        if let Ok(Some(found)) = found {
            report(daemon, found);
        }
    });
}

fn report(daemon: &mut dyn Daemon, mut found: SelectionDifferences) {
    let prepared = daemon.queue().prepared_vms();
    let warning = found.warning();
    let last = &mut daemon.queue().selections;
    if warning != last.logged
        && let Some(warning) = warning.as_ref()
    {
        tracing::warn!("{warning}");
    }
    last.logged = warning;
    found.only_there.retain(|vm, _| prepared.contains(vm));
    for vm in std::mem::replace(&mut last.not_selected, found.only_there.keys().copied().collect())
    {
        daemon.set_problem(Problem::NotSelected(vm), None);
    }
    for (vm, node) in found.only_there {
        daemon.set_problem(Problem::NotSelected(vm), Some(present::selected_only_there(&node)));
    }
}
