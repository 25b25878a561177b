//! Brings plugged vCPUs online through the guest agent, and the memory of virtio-mem. With `guest_agent: online`, DIMMs
//! follow too, and so do the vCPUs that the guest's admin has taken offline.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    Amount, Change, GuestAgentUse, GuestKind, Method, Mib, Mode, NodeName, Power, Reason, Resource,
    Selection, Settings, Snapshot, VmId, VmView, lock,
};
use vm_autoscale_pve::guest_agent::{GuestAgentError, GuestAgents, Plugged};

use crate::guest::ONLINE_TIMEOUT_AT_BOOT;

/// The pauses before the calls after a plug. The guest lists a new device only when it has handled the ACPI event.
pub(super) const AFTER_PLUG: [Duration; 3] =
    [Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(3)];
/// The time between two attempts to reach the guest agent of a booting guest.
const WHILE_BOOTING: Duration = Duration::from_secs(2);
/// The same for memory, which the services of the guest can need at once.
const FOR_MEMORY: Duration = Duration::from_millis(500);
/// The time between two calls to a guest that leaves something offline.
const AGAIN_AFTER: Duration = Duration::from_secs(30);

/// Calls guest agents in tasks of their own. Clones share their state.
#[derive(Debug, Clone)]
pub(super) struct Onliner {
    agents: GuestAgents,
    /// The VMs whose guest agent may be used now.
    allowed: Arc<Mutex<BTreeMap<VmId, Calls>>>,
}

#[derive(Debug, Default)]
struct Calls {
    last: Option<Instant>,
    /// Whether the VM has `guest_agent: online`.
    is_explicit: bool,
    /// The plugged vCPUs at the last tick at which the guest could be called.
    vcpus: Option<u32>,
    /// Whether a failure is in the journal.
    has_failed: bool,
    /// The time until which a task tries to bring the memory of virtio-mem online.
    tries_memory_until: Option<Instant>,
}

impl Onliner {
    pub(super) fn new(layout: &Layout, node: &NodeName) -> Self {
        Self { agents: GuestAgents::new(layout.clone(), node.clone()), allowed: Arc::default() }
    }

    /// Notes which VMs have the setting, and calls those in the mode `auto` that leave something offline, as after
    /// each of their boots.
    pub(super) fn follow(&self, snapshot: &Snapshot, settings: &Settings) {
        let mut allowed = lock(&self.allowed);
        let mut before = std::mem::take(&mut *allowed);
        // A call changes no file, so it needs no quorum. But a pause must be known.
        if snapshot.cluster.pause.is_some() || snapshot.cluster.quorate.get().is_none() {
            return;
        }
        let here = snapshot.vms.values().filter(|vm| vm.owner == snapshot.node);
        for vm in here.filter(|vm| vm.kind() == GuestKind::Qemu && vm.power == Power::Running) {
            // A guest that has opted out is here only while it gets back what the agent has taken.
            let own = match settings.after_opt_in(&vm.candidate()) {
                Ok(own) if own.guest_agent.onlines_vcpus() => own,
                _ => continue,
            };
            let calls = allowed.entry(vm.id).or_insert(before.remove(&vm.id).unwrap_or_default());
            calls.is_explicit = own.guest_agent == GuestAgentUse::Online;
            let is_auto = || {
                own.scheduled_at(snapshot.at, &settings.zone).settings.mode == Mode::Auto
                    && settings.selection(&vm.candidate()) != Selection::No
            };
            let is_free = vm.lock.is_none() && vm.hold.is_none() && vm.running_changes.is_empty();
            let is_due = calls.last.is_none_or(|last| last.elapsed() >= AGAIN_AFTER);
            let offline = [
                (calls.is_explicit && vm.memory.offline > Some(Mib::ZERO))
                    .then_some(Plugged::Memory),
                unused_vcpus(vm, calls.is_explicit),
            ];
            // It takes a while until a vCPU that an admin has plugged counts as offline.
            // A reading counts only when a call can follow it, so that no plug is missed.
            let vcpus = if is_free && !vm.cpu.is_booting { vm.cpu.vcpus.get() } else { None };
            let earlier = vcpus.and_then(|vcpus| calls.vcpus.replace(vcpus));
            if let Some(earlier) = earlier
                && vcpus > Some(earlier)
                && !vm.set_by_agent.contains(&Method::Vcpus)
                && is_auto()
            {
                let steps = AFTER_PLUG.map(|pause| (pause, Plugged::VcpusFrom(earlier)));
                tokio::spawn(self.clone().call(vm.id, steps.into()));
            }
            if is_free && is_due && offline != [None, None] && is_auto() {
                calls.last = Some(Instant::now());
                let now = offline.into_iter().flatten().map(|plugged| (Duration::ZERO, plugged));
                tokio::spawn(self.clone().call(vm.id, now.collect()));
            }
        }
    }

    /// Brings online what `change` has plugged. Does not wait.
    pub(super) fn after(&self, change: &Change) {
        let plugged = match (change.method, change.from) {
            (Method::Vcpus, Amount::Cpu(from)) => Plugged::VcpusFrom(from.ceil()),
            (Method::Dimm, _) => Plugged::Memory,
            _ => return,
        };
        if change.grows()
            && let Some(calls) = lock(&self.allowed).get_mut(&change.vm)
        {
            calls.vcpus = None;
            let steps = AFTER_PLUG.map(|pause| (pause, plugged));
            let onliner = self.clone();
            let vm = change.vm;
            let boots = change.reason == Reason::JustStarted;
            tokio::spawn(async move {
                if boots {
                    onliner.await_guest_agent(vm, plugged).await;
                }
                onliner.call(vm, steps.into()).await;
            });
        }
    }

    /// Lets the guest of `vm` bring the memory of virtio-mem online for the rest of its boot. Waits for a guest agent that starts later
    /// than the driver.
    pub(super) async fn keep_memory_online(&self, vm: VmId) {
        let end = Instant::now() + ONLINE_TIMEOUT_AT_BOOT;
        let is_free = |calls: &&mut Calls| calls.tries_memory_until < Some(Instant::now());
        match lock(&self.allowed).get_mut(&vm).filter(is_free) {
            Some(calls) => calls.tries_memory_until = Some(end),
            None => return,
        }
        while Instant::now() < end && lock(&self.allowed).contains_key(&vm) {
            match self.agents.keep_memory_online(vm).await {
                Ok(()) => break,
                Err(GuestAgentError::Silent | GuestAgentError::Locked) => sleep(FOR_MEMORY).await,
                Err(why) => {
                    // If the memory stays offline, the VM's range says so.
                    tracing::debug!("VM {vm}: plugged memory may still be offline: {why}");
                    break;
                }
            }
        }
        if let Some(calls) = lock(&self.allowed).get_mut(&vm) {
            calls.tries_memory_until = None;
        }
    }

    fn is_allowed(&self, vm: VmId, resource: Resource) -> bool {
        lock(&self.allowed)
            .get(&vm)
            .is_some_and(|calls| calls.is_explicit || resource == Resource::Cpu)
    }

    /// Waits until the guest agent of a booting guest has answered a request to bring the `plugged` devices online.
    async fn await_guest_agent(&self, vm: VmId, plugged: Plugged) {
        let end = Instant::now() + ONLINE_TIMEOUT_AT_BOOT;
        while Instant::now() < end && self.is_allowed(vm, plugged.resource()) {
            match self.agents.bring_online(vm, plugged).await {
                Ok(_) | Err(GuestAgentError::Unsuitable) => return,
                Err(_) => sleep(WHILE_BOOTING).await,
            }
        }
    }

    /// Brings each resource online after its pause.
    async fn call(self, vm: VmId, steps: Vec<(Duration, Plugged)>) {
        for (pause, plugged) in steps {
            let resource = plugged.resource();
            sleep(pause).await;
            if !self.is_allowed(vm, resource) {
                return;
            }
            match self.agents.bring_online(vm, plugged).await {
                Ok(0) | Err(GuestAgentError::Locked | GuestAgentError::Unsuitable) => {}
                Ok(_) => {
                    tracing::debug!("VM {vm}: asked the guest agent to bring {resource} online")
                }
                Err(why) => {
                    if let Some(calls) = lock(&self.allowed).get_mut(&vm)
                        && !std::mem::replace(&mut calls.has_failed, true)
                    {
                        // A busy guest can carry the request out, and answer too late.
                        tracing::info!("VM {vm}: new {resource} may still be offline: {why}");
                    }
                }
            }
        }
    }
}

/// The vCPUs to bring online in a `vm` in which some have never run.
fn unused_vcpus(vm: &VmView, is_explicit: bool) -> Option<Plugged> {
    if vm.cpu.idle == 0 {
        return None;
    }
    if is_explicit {
        return Some(Plugged::VcpusFrom(0));
    }
    // Without CPU hotplug, only the guest's admin can have taken a vCPU offline. After a migration, such a vCPU has a new thread, and
    // looks like a plugged one.
    if vm.can.vcpus.obstacle().is_some() || vm.resumed {
        return None;
    }
    let first = vm.cpu.vcpus.get()?.saturating_sub(vm.cpu.idle);
    Some(Plugged::VcpusFrom(first))
}
