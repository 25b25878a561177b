//! Prepares a VM for growth while it runs: hotplug, NUMA, and a higher maximum of cores with the same number of vCPUs.

use super::{Context, Daemon, queue, records};
use vm_autoscale_act::Executor;
use vm_autoscale_api::{Answer, ApiProblem, Prepared, ProblemCode, Request};
use vm_autoscale_cluster::{self as cluster, Mounted};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::{NodeName, Settings, VmId, VmSettings};
use vm_autoscale_observe::{inspect, inspect_for_owner};
use vm_autoscale_pve::{Datacenter, VmConfig, pmxcfs, set_command};

pub(super) fn start(daemon: &mut dyn Daemon, request: Request, vm: VmId, dry_run: bool) {
    let Context {
        layout,
        node,
        settings,
        executor,
    } = daemon.context();
    let work = async move {
        let executor = (!dry_run).then_some(&executor);
        match prepare(executor, &layout, &node, &settings, vm).await {
            Ok(prepared) => Ok(Answer::Prepared(prepared)),
            Err(why) => Err(ApiProblem::new(ProblemCode::Failed, why)),
        }
    };
    if dry_run {
        return queue::spawn(daemon, work, |daemon, result| {
            queue::finish(daemon, request, result)
        });
    }
    let Some(request) = queue::when_free(daemon, request, vm) else {
        return;
    };
    if let Some(why) = daemon.not_quorate() {
        let problem = ApiProblem::new(ProblemCode::Unavailable, why);
        return queue::finish(daemon, request, Err(problem));
    }
    records::record_start(daemon, &request);
    queue::spawn_setting_options(daemon, vm, work, |daemon, result| match result {
        Ok(Answer::Prepared(Prepared { done: true, .. })) => {
            queue::finish_after_decision(daemon, request, result, |_, _| true)
        }
        _ => queue::finish(daemon, request, result),
    });
}

/// Returns the settings that `vm` needs to grow while it runs. `executor` makes them; without an executor they are only
/// shown.
///
/// # Errors
/// The VM is not on this node or cannot be read, or `qm` failed. The error is a sentence for the user.
pub(super) async fn prepare(
    executor: Option<&Executor>,
    layout: &Layout,
    node: &NodeName,
    settings: &Settings,
    vm: VmId,
) -> Result<Prepared, String> {
    let (own, guest, fails_over) = read_shared(layout, node, settings, vm).await?;
    let found = inspect_for_owner(layout, node, vm, &own, Some(guest.owner), fails_over).await?;
    if found.config.container.is_some() {
        return Err(format!(
            "CT {vm} is a container; its limits can change without preparation"
        ));
    }
    let advice = found.advice;
    let set = advice.settings();
    let mut prepared = Prepared {
        vmid: vm,
        command: (!set.is_empty()).then(|| set_command(vm, &set)),
        done: false,
        pending: found.pending,
        set,
        reasons: advice.lines.into_iter().map(|line| line.why).collect(),
        not_advised: advice.not_advised,
        not_known: advice.not_known,
        start: advice.start,
    };

    // Set the options, then read back which of them wait for a power cycle.
    if let Some(executor) = executor
        && !prepared.set.is_empty()
    {
        let set = executor.stage(vm, guest, &prepared.set, false).await;
        set.map_err(|e| e.to_string())?;
        prepared.done = true;
        let ran = set_command(vm, &prepared.set);
        let unread = |why| format!("`{ran}` succeeded, but the pending options are unknown: {why}");
        let found = inspect(layout, node, vm, &own, fails_over).await;
        prepared.pending = found.map_err(unread)?.pending;
    }
    Ok(prepared)
}

/// The settings of `vm`, or those that it would have if it were managed, and whether high availability may start it on
/// another node.
async fn read_shared(
    layout: &Layout,
    node: &NodeName,
    settings: &Settings,
    vm: VmId,
) -> Result<(VmSettings, cluster::OwnedConfig, bool), String> {
    let (layout, node) = (layout.clone(), node.clone());
    let read = pools::PREPARE.run(move || {
        let text = pmxcfs::read_vm_config(&layout, &node, vm)?;
        let datacenter = Datacenter::read(&layout)?;
        let guest = cluster::OwnedConfig::read(&Mounted::new(layout.clone()), &node, vm);
        let fails_over = cluster::may_fail_over(&Mounted::new(layout), vm);
        Ok::<_, pmxcfs::PmxcfsError>((text, guest, datacenter, fails_over))
    });
    let read = read
        .await
        .map_err(|e| format!("cannot read /etc/pve: {e}"))?;
    let (text, guest, datacenter, fails_over) = read.map_err(|e| e.to_string())?;
    let config = text.map(|text| VmConfig::parse(&text)).unwrap_or_default();
    let own = settings.after_opt_in(&datacenter.candidate(vm, &config))?;
    Ok((own.clone(), guest.map_err(|e| e.to_string())?, fails_over))
}
