//! Warns about the guests whose scaling depends on their node; see [`SelectionDifferences`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::commands::{Context, Daemon};
use crate::daemon::agent::Agent;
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
pub(super) fn compare_if_due(agent: &mut Agent) {
    if agent.state().is_none() || agent.not_quorate().is_some() || agent.commands.is_closed {
        return;
    }
    let Context { layout, settings, .. } = agent.context();
    let prepared = agent.preparations.next_starts.prepared_vms();
    let last = &mut agent.preparations.selections.last;
    if last.as_ref().is_some_and(|(at, used, vms)| {
        at.elapsed() < EVERY && Arc::ptr_eq(used, &settings) && *vms == prepared
    }) {
        return;
    }
    *last = Some((Instant::now(), Arc::clone(&settings), prepared));
    let guests: Vec<_> = agent
        .guests()
        .local_guests()
        .filter_map(|guest| Some((guest.id, guest.config.ok()?)))
        .collect();
    let work = pools::SELECTION.run(move || {
        let guests = guests.iter().map(|(vm, config)| (*vm, &**config));
        SelectionDifferences::find::<vm_autoscale_notify::Settings>(&layout, &settings, guests)
    });
    // Other parts report the files that cannot be read.
    agent.preparations.tasks.spawn(work, |agent, found| {
        if let Ok(Some(found)) = found {
            report(agent, found);
        }
    });
}

fn report(agent: &mut Agent, mut found: SelectionDifferences) {
    let prepared = agent.preparations.next_starts.prepared_vms();
    let warning = found.warning();
    let last = &mut agent.preparations.selections;
    if warning != last.logged
        && let Some(warning) = warning.as_ref()
    {
        tracing::warn!("{warning}");
    }
    last.logged = warning;
    found.only_there.retain(|vm, _| prepared.contains(vm));
    for vm in std::mem::replace(&mut last.not_selected, found.only_there.keys().copied().collect())
    {
        agent.set_problem(Problem::NotSelected(vm), None);
    }
    for (vm, node) in found.only_there {
        agent.set_problem(Problem::NotSelected(vm), Some(present::selected_only_there(&node)));
    }
}
