//! Tracks how far the agent has scaled each VM above its configured size. The file of such a VM has the larger value, so only a value
//! beyond that shows a wrong size.

use std::collections::BTreeMap;

use vm_autoscale_model::{Change, Resource};

use crate::day::{Event, PREPARING, What};
use crate::world::{Vm, World};

/// The targets of scale-ups, in MiB or vCPUs.
#[derive(Debug, Clone, Copy, Default)]
struct Targets {
    /// The highest one since the VM last had its configured size.
    present: i64,
    /// The highest one of the day. A snapshot or a backup can bring it back.
    highest: i64,
}

#[derive(Debug, Default)]
pub(super) struct ScaleUps(BTreeMap<(u32, Resource), Targets>);

impl ScaleUps {
    pub(super) fn record(&mut self, vm: &Vm<'_>, change: &Change) {
        let (resource, to) = (change.method.resource(), change.to.value() as i64);
        if vm.guest.tag == Some(PREPARING) && change.grows() && to > configured(vm, resource) {
            let targets = self.0.entry((vm.guest.id, resource)).or_default();
            targets.present = targets.present.max(to);
            targets.highest = targets.highest.max(to);
        }
    }

    /// Follows the rollbacks and restores among `events`.
    pub(super) fn follow(&mut self, events: &[Event]) {
        for event in events {
            let (vm, from) = match event.what {
                What::Rollback { vm, .. } => (vm, vm),
                What::Restore { vm, from } => (vm, from),
                _ => continue,
            };
            for resource in Resource::ALL {
                if let Some(&Targets { highest, .. }) = self.0.get(&(from, resource)) {
                    let present = highest;
                    self.0.insert((vm, resource), Targets { present, highest });
                }
            }
        }
    }

    /// Forgets the scale-ups of the VMs that are back at their configured size, unless a `qm` that `is_writing` can still store one.
    pub(super) fn forget_ended(&mut self, world: &World<'_>, is_writing: impl Fn(u32) -> bool) {
        for (&(id, resource), targets) in &mut self.0 {
            let vm = world.vm(id);
            let running = vm.qemu.as_ref().map_or(0, |qemu| match resource {
                Resource::Cpu => qemu.vcpus.into(),
                Resource::Memory => qemu.target_size(),
            });
            // Revert can still take a pending size back.
            let is_pending = |name| vm.configured.active(name) != vm.configured.at_next_start(name);
            if running.max(at_next_start(vm, resource)) <= configured(vm, resource)
                && !["memory", "cores"].into_iter().any(is_pending)
                && !is_writing(id)
            {
                targets.present = 0;
            }
        }
    }

    /// Whether the next start gives `vm` more of `resource` than its configured size and its scale-ups explain.
    pub(super) fn is_exceeded(&self, vm: &Vm<'_>, resource: Resource) -> bool {
        let targets = self.0.get(&(vm.guest.id, resource));
        let grown = targets.map_or(0, |targets| targets.present);
        at_next_start(vm, resource) > configured(vm, resource).max(grown)
    }
}

/// The configured size at the next start.
fn configured(vm: &Vm<'_>, resource: Resource) -> i64 {
    match resource {
        Resource::Cpu => vm.next_cores().into(),
        Resource::Memory => vm.next_size(),
    }
}

/// The most that `vm` gets after its next start without the agent.
fn at_next_start(vm: &Vm<'_>, resource: Resource) -> i64 {
    let next = vm.config.next();
    match resource {
        Resource::Cpu => next.plugged_vcpus().into(),
        Resource::Memory if next.auto_ballooning().can_lower() => next.memory.0 as i64,
        Resource::Memory => next.memory_given().0 as i64,
    }
}
