//! Snapshots for tests: a node of 16 cores and 64 GiB with low usage, and functions that bring its VMs into any state.

use crate::model::{
    Amount, Balloon, Capabilities, Capability, ClusterView, Cores, CpuSample, CpuUsage, CpuView,
    HostView, Membership, MemoryNeed, MemoryView, Mib, Moment, OwnerSettings, Power, Reading,
    Snapshot, Source, Unselected, VmId, VmName, VmView,
};
use crate::pve::levers::lever_states;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time of the snapshots.
pub(crate) const NOW: Moment = Moment::from_millis(1_800_000_000_000);

/// A node with these VMs, on which a fifth of each resource is used.
pub(crate) fn node(vms: impl IntoIterator<Item = VmView>) -> Snapshot {
    Snapshot {
        at: NOW,
        node: "pve1".parse().unwrap(),
        cluster: ClusterView {
            quorate: Reading::known(true, NOW, Source::Proc),
            pause: None,
            others: Reading::known(Vec::new(), NOW, Source::Proc),
            by_hand: Vec::new(),
        },
        host: HostView {
            cpus: Cores::whole(16),
            cpu_used: Reading::known(Cores::from_f64(3.2), NOW, Source::Proc),
            memory_total: Mib::gib(64),
            memory_available: Reading::known(Mib::gib(48), NOW, Source::Proc),
            unselected: Reading::known(Unselected::default(), NOW, Source::ConfigFile),
        },
        hints: Vec::new(),
        limits: BTreeMap::new(),
        spent: BTreeMap::new(),
        vms: vms
            .into_iter()
            .map(|vm| (vm.id, vm))
            .collect::<BTreeMap<_, _>>(),
    }
}

/// A running VM with 8 cores, of which 2 are plugged and 1 is used, and with 4 of 16 GiB, of which 3.5 GiB are needed.
pub(crate) fn vm(id: u32) -> VmView {
    VmView {
        id: VmId::try_from(id).unwrap(),
        name: VmName::new("web"),
        uuid: None,
        owner: "pve1".parse().unwrap(),
        tags: vec!["autoscale".into()],
        member: Membership::default(),
        power: Power::Running,
        template: false,
        lock: None,
        uptime: Reading::known(Duration::from_secs(3600), NOW, Source::Proc),
        unreadable: None,
        owner_settings: OwnerSettings {
            max_vcpus: 8,
            vcpus: Some(2),
            memory: Mib::gib(16),
            ..OwnerSettings::default()
        },
        can: can(8, 16 * 1024),
        levers: Vec::new(),
        cpu: CpuView {
            ceiling: 8,
            configured: 2,
            vcpus: Reading::known(2, NOW, Source::Qemu),
            idle: 0,
            limit: Reading::known(None, NOW, Source::Cgroup),
            usage: cpu_usage(1.0),
        },
        memory: MemoryView {
            configured: Mib::gib(16),
            ceiling: Reading::known(Mib::gib(16), NOW, Source::Qemu),
            balloon: Balloon {
                device: true,
                configured: Some(Mib::gib(4)),
                most: None,
                shares: Some(0),
                actual: Reading::known(Mib::gib(4), NOW, Source::Qemu),
            },
            resident: Reading::known(Mib::gib(4), NOW, Source::Cgroup),
            // Large enough to confirm any memory need that the guest reports.
            touched: Reading::known(Mib::gib(1024), NOW, Source::Cgroup),
            peak: None,
            spike: None,
            cache_misses: None,
            huge_pages_free: Mib::ZERO,
            bound_free: None,
            pinned: false,
            offline: Some(Mib::ZERO),
            need: memory_need(3550),
            killed: None,
        },
        answers: BTreeMap::new(),
        running_changes: Vec::new(),
        pending: Vec::new(),
        hold: None,
        fails_over: false,
        resumed: false,
        set_by_agent: Vec::new(),
        container: None,
    }
}

/// The capabilities of a VM with `cores` cores and a balloon of at most `mib`, without memory hotplug.
pub(crate) fn can(cores: u32, mib: u64) -> Capabilities {
    let memory = |mib| Amount::Memory(Mib(mib));
    Capabilities {
        vcpus: now(Amount::vcpus(1), Amount::vcpus(cores)),
        cpulimit: now(Amount::Cpu(Cores::milli(100)), Amount::vcpus(cores)),
        balloon: now(memory(16), memory(mib)),
        dimm: Capability::blocked_by("the VM was started without memory hotplug"),
        container: BTreeMap::new(),
        sizes: [].into(),
        disagreements: Vec::new(),
    }
}

/// A lever that can grow and shrink.
pub(crate) fn now(least: Amount, most: Amount) -> Capability {
    Capability::Now {
        least,
        most,
        shrinks: true,
    }
}

/// Adds memory hotplug to the VM: modules of 512 MiB, up to `mib`.
pub(crate) fn with_modules(mut vm: VmView, mib: u64) -> VmView {
    vm.can.sizes = (2..=mib / 512).map(|n| Mib(n * 512)).collect();
    vm.can.dimm = now(Amount::Memory(Mib(1024)), Amount::Memory(Mib(mib)));
    vm
}

/// CPU usage that was constant for five seconds.
pub(crate) fn cpu_usage(cores: f64) -> Reading<CpuUsage> {
    let mean = Cores::from_f64(cores);
    let second = CpuSample {
        span: Duration::from_secs(1),
        mean,
    };
    let usage = CpuUsage {
        mean,
        samples: vec![second; 5],
        throttled: None,
        waiting: None,
        more_can_wait: false,
        busiest_vcpu: None,
        qemu_threads: None,
    };
    Reading::known(usage, NOW, Source::Cgroup)
}

/// The memory need of a guest without a shortage.
pub(crate) fn memory_need(mib: u64) -> Reading<MemoryNeed> {
    let need = MemoryNeed {
        need: Mib(mib),
        includes_cache: false,
        available: None,
        pressure: false,
        out_of_memory: false,
    };
    Reading::known(need, NOW, Source::Guest)
}

/// Fills in the lever states of all VMs, as the observer does.
pub(crate) fn with_levers(mut snapshot: Snapshot) -> Snapshot {
    for vm in snapshot.vms.values_mut() {
        vm.levers = lever_states(vm, snapshot.at);
    }
    snapshot
}

/// The same snapshot, `span` later, with the new time in every reading.
pub(crate) fn later(mut snapshot: Snapshot, span: Duration) -> Snapshot {
    fn renew<T: Clone>(reading: &mut Reading<T>, now: Moment) {
        if let Reading::Known { at, .. } = reading {
            *at = now;
        }
    }
    let now = snapshot.at + span;
    snapshot.at = now;
    renew(&mut snapshot.cluster.quorate, now);
    renew(&mut snapshot.host.cpu_used, now);
    renew(&mut snapshot.host.memory_available, now);
    renew(&mut snapshot.host.unselected, now);
    for vm in snapshot.vms.values_mut() {
        renew(&mut vm.cpu.vcpus, now);
        renew(&mut vm.cpu.limit, now);
        renew(&mut vm.cpu.usage, now);
        renew(&mut vm.memory.ceiling, now);
        renew(&mut vm.memory.balloon.actual, now);
        renew(&mut vm.memory.resident, now);
        renew(&mut vm.memory.need, now);
    }
    snapshot
}
