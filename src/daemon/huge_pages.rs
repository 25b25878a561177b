//! Prepares [`khugepaged`] as soon as a VM is managed, sets it when the agent first reclaims memory from one, and restores it when the node has no managed guest left.

use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{khugepaged, pools};
use vm_autoscale_model::{Amount, Change, GuestKind, Plan, SetBy, Snapshot, VmView};

/// What a tick asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Prepare,
    StopRefills,
    Restore,
}

/// The step of the last tick, which a steady tick does not repeat.
#[derive(Debug, Default)]
pub(super) struct HugePages(Option<Step>);

impl HugePages {
    /// Begins the step that `plan` needs. Does not wait.
    pub(super) fn follow(&mut self, layout: &Layout, snapshot: &Snapshot, plan: &Plan) {
        let step = step_for(snapshot, plan);
        let last = std::mem::replace(&mut self.0, step);
        if let Some(step) = step.filter(|step| Some(*step) != last) {
            tokio::spawn(make(step, layout.clone()));
        }
    }
}

fn step_for(snapshot: &Snapshot, plan: &Plan) -> Option<Step> {
    let mut here = snapshot.vms.values().filter(|vm| vm.owner == snapshot.node);
    if here.clone().next().is_none() {
        // The list of guests can be incomplete while /etc/pve does not answer.
        return (snapshot.cluster.quorate.get() == Some(true)).then_some(Step::Restore);
    }
    if here.clone().any(|vm| inflates_balloon(vm, plan)) {
        return Some(Step::StopRefills);
    }
    here.any(|vm| vm.kind() == GuestKind::Qemu).then_some(Step::Prepare)
}

/// Whether the agent holds `vm` below its `memory`, or is about to. The ceiling of a preparation counts too.
fn inflates_balloon(vm: &VmView, plan: &Plan) -> bool {
    let memory = vm.memory.configured;
    let has_ceiling = vm.configured_options.before_prepare.memory.is_some();
    let is_held = plan.live.targets.get(&vm.id).is_some_and(|target| {
        target.size < memory && (target.set_by == SetBy::Agent || has_ceiling)
    });
    let shrinks = |change: &Change| {
        let ends_below = matches!(change.to, Amount::Memory(to) if to < memory);
        change.vm == vm.id && change.method.moves_balloon() && !change.grows() && ends_below
    };
    vm.kind() == GuestKind::Qemu && (is_held || plan.changes.iter().any(shrinks))
}

async fn make(step: Step, layout: Layout) {
    let made = pools::KHUGEPAGED.run(move || match step {
        Step::Prepare => khugepaged::keep_huge_pages_whole(&layout).map(|()| false),
        Step::StopRefills => khugepaged::stop_refills(&layout),
        Step::Restore => khugepaged::restore(&layout),
    });
    match (step, made.await.map_err(std::io::Error::other).flatten()) {
        // `StopRefills` tries again, and reports a failure.
        (Step::Prepare, _) | (_, Ok(false)) => {}
        (Step::StopRefills, Ok(true)) => tracing::info!(
            "khugepaged now has max_ptes_none 0, so that reclaimed memory stays free; `vm-autoscale release --all` restores it"
        ),
        (Step::Restore, Ok(true)) => {
            tracing::info!("khugepaged has its default settings again, because no guest is managed")
        }
        (Step::StopRefills, Err(why)) => tracing::warn!(
            "khugepaged can take back reclaimed memory: {why}; see /usr/share/doc/vm-autoscale/docs/overcommit.md"
        ),
        (Step::Restore, Err(why)) => tracing::warn!(
            "khugepaged is not restored: {why}; `vm-autoscale release --all` tries again"
        ),
    }
}
