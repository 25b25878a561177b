//! The reports of the node: `.rrd` in the format of pvestatd, and the real state for the tests.

use std::fs;
use std::path::Path;

use anyhow::Result;

use super::clock::unix_millis;
use super::guest::Phase;
use super::machine::{Balloon, Config, MIB};
use super::scenario::OtherSpec;
use super::start::memory_mib;
use super::state::Node;
use super::truth::{NodeTruth, Truth, VmTruth};
use super::vm::Vm;

/// The size and the usage of the node's disk in bytes, as recorded. They never change.
const DISK: &str = "270553174016:24056369152";

impl Node {
    /// Writes `.rrd`: the status of the node and its VMs that pvestatd broadcasts.
    pub(crate) fn write_rrd(&self) -> Result<()> {
        let now = unix_millis() / 1000;
        let spec = &self.scenario.node;
        let total = spec.memory_mib * MIB;
        let free = self.host.memory_free_kib(spec) * 1024;
        let mut text = format!(
            "pve-node-9.0/{}:{}::{now}:{:.2}:{}:{:.6}:0:{total}:{}:0:0:{DISK}:0:0:{free}:{}:{:.2}:0.00:0.00:0.00:0.00\n",
            spec.name,
            self.host.uptime_s as u64,
            self.host.cpu_used,
            spec.cpus,
            self.host.cpu_used / f64::from(spec.cpus),
            total - free,
            self.host.memory.arc as u64 * MIB,
            self.host.cpu_pressure.avg10().0,
        );
        text += &format!("pve-storage-9.0/{}/local:{now}:{DISK}\n", spec.name);
        for id in self.registry.of_node(&spec.name) {
            if let Ok(config) = self.config(id) {
                text += &rrd_line(id, &config, self.vms.get(&id), (self.at, now));
            }
        }
        match &spec.broadcasts {
            Some(dir) => {
                self.layout.replace_at(&dir.join(&spec.name), &text)?;
                for name in self.scenario.others.keys() {
                    text += &broadcast(&dir.join(name)).unwrap_or_default();
                }
            }
            None => {
                for (name, other) in &self.scenario.others {
                    text += &other_line(name, other, now);
                }
                text.extend(
                    self.vms
                        .values()
                        .filter(|vm| vm.machine.incoming.is_some())
                        .map(|vm| line_of_source(vm, now)),
                );
            }
        }
        self.make_up(".rrd", &text)
    }

    /// The present real state of the node.
    pub(crate) fn truth(&self) -> Truth {
        let spec = &self.scenario.node;
        Truth {
            at_ms: self.step_began_ms,
            commands: self.commands,
            vms: self.vms.iter().map(|(id, vm)| (*id, vm_truth(vm))).collect(),
            containers: self
                .containers
                .iter()
                .map(|(id, container)| (*id, container.truth()))
                .collect(),
            node: NodeTruth {
                cpus: spec.cpus,
                cpu_used: self.host.cpu_used,
                memory_mib: spec.memory_mib,
                memory_free_mib: self.host.memory_free_kib(spec) / 1024,
                memory_available_mib: self.host.memory.available(spec) as u64,
                overflow_mib: self.host.memory.overflow(spec) as u64,
                swap_used_mib: spec.swap_mib - self.host.memory.swap_free(spec) as u64,
                arc_mib: self.host.memory.arc as u64,
                killed: self.killed.clone(),
                failed_starts: self.arrivals.failed.clone(),
                writable: self.quorate && self.writable,
            },
        }
    }
}

/// The lines that another node has sent. pmxcfs keeps them for five minutes (`pve-cluster: status.c: cfs_rrd_dump`).
fn broadcast(file: &Path) -> Option<String> {
    let age = file.metadata().ok()?.modified().ok()?.elapsed();
    let is_fresh = age.unwrap_or_default().as_secs() < 300;
    is_fresh.then(|| fs::read_to_string(file).ok())?
}

/// The line of another node, of which only the free resources matter here; empty if the node is offline.
fn other_line(name: &str, other: &OtherSpec, now: u64) -> String {
    if !other.online {
        return String::new();
    }
    let (total, free) = (other.memory_mib * MIB, other.memory_free_mib * MIB);
    format!(
        "pve-node-9.0/{name}:86400::{now}:0.50:{}:0.050000:0:{total}:{}:0:0:{DISK}:0:0:{free}:0:0.00:0.00:0.00:0.00:0.00\n",
        other.cpus,
        total - free,
    )
}

/// The line about a migrating `vm` from the node on which it still runs, up to its used memory.
fn line_of_source(vm: &Vm, now: u64) -> String {
    let memory = vm.guest.memory(&vm.machine);
    let used = (memory.total - memory.free) as u64 * MIB;
    let (id, name, cpus, all) = (vm.id, &vm.name, vm.machine.vcpus.len(), vm.machine.ram());
    format!(
        "pve-vm-9.0/{id}:3600:{name}:running:0:{now}:{cpus}:0.000000:{all}:{used}:0:0:0:0:0:0:{used}:0:0:0:0:0:0\n"
    )
}

/// A line of `.rrd` (`pvestatd.pm: $generate_rrd_string`).
fn rrd_line(id: u32, config: &Config, vm: Option<&Vm>, (at, now): (f64, u64)) -> String {
    let name = config.get("name").cloned().unwrap_or_else(|| format!("VM {id}"));
    let template = u8::from(config.get("template").is_some_and(|value| value == "1"));
    let number = |key: &str| config.get(key).and_then(|text| text.parse::<u32>().ok());
    let all = number("sockets").unwrap_or(1) * number("cores").unwrap_or(1);
    let cpus = number("vcpus").unwrap_or(all).max(1);
    let configured = memory_mib(config) * MIB;
    let Some(vm) = vm else {
        return format!(
            "pve-vm-9.0/{id}:0:{name}:stopped:{template}:{now}:{cpus}:U:{configured}:U:0:0:U:U:U:U:U:U:U:U:U:U:U\n"
        );
    };
    let status = vm.machine.run_state();
    let stats = vm.machine.balloon.as_ref().and_then(Balloon::reported);
    let resident = vm.charged();
    let used = stats.map_or(resident, |stats| stats.total - stats.free);
    let (some, full) = vm.cpu_pressure.avg10();
    format!(
        "pve-vm-9.0/{id}:{}:{name}:{status}:{template}:{now}:{cpus}:{:.6}:{}:{used}:0:0:0:0:0:0:{resident}:{some:.2}:{full:.2}:0:0:0:0\n",
        (at - vm.started) as u64,
        vm.cpu_used / f64::from(cpus),
        vm.machine.ram(),
    )
}

fn vm_truth(vm: &Vm) -> VmTruth {
    let machine = &vm.machine;
    let memory = vm.guest.memory(machine);
    let wanted = machine.balloon.as_ref().map_or(0, |balloon| balloon.wanted);
    VmTruth {
        name: vm.name.clone(),
        pid: vm.pid,
        executing: machine.running,
        booting: vm.guest.is_booting(),
        hung: vm.guest.phase == Phase::Hung,
        outstanding_mib: vm.outstanding_mib(),
        vcpus: machine.vcpus.len() as u32,
        vcpus_online: machine.online_vcpus(),
        vcpus_max: machine.max_vcpus(),
        cpu_limit: vm.quota.limit,
        cpu_wanted: vm.cpu_wanted,
        cpu_used: vm.cpu_used,
        cpu_short_core_s: vm.cpu_short_core_s,
        cpu_short_s: vm.cpu_short_s,
        memory_mib: machine.ram() / MIB,
        dimms: machine.dimms.iter().map(|dimm| (dimm.id.clone(), dimm.size / MIB)).collect(),
        balloon_mib: machine.actual() / MIB,
        balloon_target_mib: machine.ram().saturating_sub(wanted) / MIB,
        dimms_online_mib: (machine.dimms.iter().filter(|dimm| dimm.online))
            .map(|dimm| dimm.size / MIB)
            .sum(),
        plugged_mib: machine.plugged().0 / MIB,
        requested_mib: machine.virtio_mem.as_ref().map_or(0, |device| device.requested / MIB),
        open_requests: machine.requests.len(),
        memory_used_mib: vm.guest.anonymous + vm.guest.shared,
        total_mib: memory.total,
        available_mib: memory.available,
        cache_mib: vm.guest.cache,
        swapped_mib: vm.guest.swapped,
        major_faults: vm.guest.major_faults(),
        oom_kills: vm.guest.oom_kills,
        memory_short_s: vm.guest.short_s,
        resident_mib: vm.resident() / MIB,
    }
}
