//! Tries each recommended size with the plan of `rightsize`, so that no screen suggests the command for a guest that it would
//! leave out. The report has no copy of the plan's rules.

use std::cell::LazyCell;
use std::sync::Arc;

use super::assess::rightsize_command;
use super::read_datacenter;
use vm_autoscale_cluster::{Mounted, OwnedConfig};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::report::{GuestNeed, NeedReport, NoAdvice};
use vm_autoscale_model::{GuestKind, MemoryAccount, NodeName, Resource, Settings};
use vm_autoscale_observe::{VmReadings, read_container};
use vm_autoscale_plans::{CommandReadings, GuestCommand, Inputs, Needed, Refusal, Rightsize};
use vm_autoscale_preparation::Resize;

/// Withdraws the advice for those guests of `node` that `rightsize` would leave out. `account` may block. Advice stays if a
/// reading fails, because the command reads everything again.
pub async fn preview_rightsize(
    report: &mut NeedReport,
    (layout, node): (Layout, NodeName),
    settings: Arc<Settings>,
    account: impl FnOnce(&Layout, &NodeName, &Settings) -> Option<MemoryAccount> + Send + 'static,
) {
    let mut guests = report.guests.clone();
    let preview = move || {
        let files = Mounted::new(layout.clone()).for_one_pass();
        let account = LazyCell::new(|| account(&layout, &node, &settings));
        let ids: Vec<_> = guests.iter().filter(|it| has_advice(it)).map(|it| it.vmid).collect();
        let datacenter = LazyCell::new(|| read_datacenter(&layout, &ids).unwrap_or_default());
        for need in guests.iter_mut().filter(|it| it.node == node && has_advice(it)) {
            let Ok(guest) = OwnedConfig::read(&files, &node, need.vmid) else {
                continue;
            };
            let places = files.start_nodes(&node, guest.vm);
            let left_out = |size, memory| {
                let mut command = Rightsize::new(guest.vm, [Resize::To(size)], true);
                let plan = command.plan(&Inputs {
                    files: &files,
                    guest: &guest,
                    settings: &settings,
                    datacenter: Ok(datacenter.clone()),
                    places: places.clone(),
                    readings: &readings(&layout, &guest, memory),
                });
                plan.map(|_| command.set.left_out.pop().map(|it| it.why))
            };
            for (resource, own) in
                [(Resource::Cpu, &mut need.cpu), (Resource::Memory, &mut need.memory)]
            {
                let Some(size) = own.advised.map(|size| resource.amount(size)) else {
                    continue;
                };
                match left_out(size, None) {
                    Ok(Some(why)) => (own.advised, own.left_out) = (None, Some(why)),
                    // The plan's sentence has the node's free memory, which a user of the guest may not see.
                    Err(Refusal::Needs(Needed::Memory))
                        if matches!(left_out(size, account.clone()), Ok(Some(_))) =>
                    {
                        own.advised = None;
                        own.no_advice = Some(NoAdvice::NoCapacity);
                    }
                    _ => {}
                }
            }
            if !has_advice(need) {
                need.next.retain(|next| next.command != rightsize_command(guest.vm));
            }
        }
        guests
    };
    if report.guests.iter().any(has_advice)
        && let Ok(guests) = pools::NEEDS.run(preview).await
    {
        report.guests = guests;
        report.sort_and_sum();
    }
}

fn has_advice(guest: &GuestNeed) -> bool {
    guest.cpu.advised.or(guest.memory.advised).is_some()
}

/// The readings of a running `guest`. QEMU is not asked again, because the recommended size covers the present need.
fn readings(
    layout: &Layout,
    guest: &OwnedConfig,
    memory: Option<MemoryAccount>,
) -> CommandReadings {
    let is_container = guest.config.kind() == GuestKind::Lxc;
    CommandReadings {
        vm: Some(Ok(VmReadings {
            at: guest.at,
            answers: Some(Err("the monitor was not asked".to_owned())),
            vcpus: None,
            deflates_on_oom: false,
            may_be_booting: false,
            offline: None,
        })),
        container: is_container.then(|| Ok(read_container(layout, guest.vm, &guest.config))),
        memory: memory.map(Ok),
    }
}
