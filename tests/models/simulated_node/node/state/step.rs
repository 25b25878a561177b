//! One step of the simulation: shares out the CPU, advances the guests, allocates their memory, and runs
//! pvestatd's auto-ballooning.

use super::*;
use crate::node::ballooning::{self, Participant};
use crate::node::cpu::{CpuDemand, share_out};
use crate::node::huge_pages::REFILLS;
use crate::node::machine::MIB;
use crate::node::memory::Usage;

impl Node {
    /// Advances the model to the present. Returns the running VMs, whose files are then outdated.
    pub(crate) fn advance(&mut self) -> Result<Vec<u32>> {
        let now = self.now();
        let dt = now - self.at;
        self.at = now;
        self.step_began_ms = unix_millis();
        self.obey_control()?;
        self.attend_arrivals(now);
        self.move_vms(now, dt);
        self.end_those_that_quit();
        self.find_capacity(dt);
        self.follow_huge_pages(dt);
        let pvestatd_runs = !self.scenario.node.shares_etc_pve && self.power.is_some();
        if pvestatd_runs && now - self.ballooned_at >= self.scenario.ballooning.every_s {
            self.ballooned_at = now;
            self.balloon();
            for (id, container) in &self.containers {
                // A test can damage the configuration.
                if let Ok(config) = self.container_config(*id) {
                    container.rebalance(&self.layout, &config, self.scenario.node.cpus)?;
                }
            }
            self.write_rrd()?;
        }
        Ok(self.vms.keys().copied().collect())
    }

    fn move_vms(&mut self, now: f64, dt: f64) {
        let unix_s = (unix_millis() / 1000).saturating_add_signed(self.clock_ahead_s);
        for vm in self.vms.values_mut() {
            vm.quota = files::quota(&self.layout, vm.id).unwrap_or(vm.quota);
        }
        let with_device = self.vms.values().filter(|vm| vm.machine.virtio_mem.is_some());
        for id in Vec::from_iter(with_device.map(|vm| vm.id)) {
            let lock = self.config(id).ok().and_then(|mut config| config.remove("lock"));
            if let Some(vm) = self.vms.get_mut(&id) {
                // The job begins after the freeze.
                let from = vm.backs_up_from.unwrap_or(now + 1.0);
                vm.backs_up_from = (lock.as_deref() == Some("backup")).then_some(from);
            }
            if let Some(device) =
                self.vms.get_mut(&id).and_then(|vm| vm.machine.virtio_mem.as_mut())
            {
                device.is_busy =
                    matches!(lock.as_deref(), Some("migrate" | "snapshot" | "suspending"));
            }
        }
        let swap = self.scenario.node.swap_mib as f64;
        for container in self.containers.values_mut() {
            container.read_limits(&self.layout, swap);
        }
        let of_vms = self.vms.values().map(|vm| vm.cpu_demand(now));
        let of_containers = self.containers.values().map(|ct| ct.cpu_demand(now));
        let cpu_demands: Vec<CpuDemand> = of_vms.chain(of_containers).collect();
        let node = &self.scenario.node;
        let shares = share_out(f64::from(node.cpus) - node.base_cpu, &cpu_demands);
        for (vm, (cpu_demand, used)) in self.vms.values_mut().zip(cpu_demands.iter().zip(&shares)) {
            vm.advance(now, dt, *cpu_demand, *used);
            vm.unix_s = Some(unix_s);
            vm.report(now);
        }
        let rest = cpu_demands.iter().zip(&shares).skip(self.vms.len());
        for (container, (cpu_demand, used)) in self.containers.values_mut().zip(rest) {
            container.advance(now, dt, *cpu_demand, *used);
        }
        let mut used: f64 = shares.iter().sum();
        for vm in self.vms.values_mut() {
            used += vm.poll(f64::from(node.cpus) - node.base_cpu - used, dt);
        }
        let used = used + self.real.values().map(|vm| vm.cpu_used).sum::<f64>();
        let wanted: f64 = cpu_demands
            .iter()
            .map(|cpu_demand| cpu_demand.runnable.min(cpu_demand.limit.unwrap_or(f64::INFINITY)))
            .sum();
        self.host.advance(node, used, wanted, dt);
    }

    /// Places the memory of the guests. While some does not fit, the OOM killer ends the QEMU with the most memory plus
    /// `oom_score_adj` thousandths of the node, whichever VM has allocated last (Linux: `mm/oom_kill.c: oom_badness`).
    fn find_capacity(&mut self, dt: f64) {
        let stalled = self.place_memory(dt);
        while self.scenario.node.oom_killer
            && self.host.memory.overflow(&self.scenario.node) >= 1.0
            && let Some(id) = self.oom_victim()
        {
            self.stop(id);
            self.killed.push(id);
            self.host.oom_kills += 1;
            self.place_memory(0.0);
        }
        // The node counts every stalled task, also one that waits at the limit of its container beside free memory.
        let of_containers = self.containers.values().map(|ct| ct.stalled);
        let of_any_task = of_containers.fold(stalled, f64::max);
        let pressure = &mut self.host.memory_pressure;
        pressure.advance(of_any_task, of_any_task / 2.0, dt);
        for vm in self.vms.values_mut() {
            vm.swapped_fraction = self.host.memory.swapped_fraction();
            vm.memory_pressure.advance(stalled, stalled / 2.0, dt);
        }
    }

    fn oom_victim(&self) -> Option<u32> {
        let badness = |vm: &&crate::node::vm::Vm| {
            let file = self.layout.path(&format!("proc/{}/oom_score_adj", vm.pid));
            let score = std::fs::read_to_string(file).unwrap_or_default();
            let score: i64 = score.trim().parse().unwrap_or(0);
            (vm.touched() / MIB) as i64 + score * self.scenario.node.memory_mib as i64 / 1000
        };
        self.vms.values().max_by_key(badness).map(|vm| vm.id)
    }

    /// The kernel splits partly discarded huge pages when it has no free memory left (Linux: `mm/huge_memory.c: deferred_split_scan`).
    fn follow_huge_pages(&mut self, dt: f64) {
        let spec = &self.scenario.node;
        let mut free = self.host.memory.free(spec);
        // The agent can have written the file.
        let setting = "sys/kernel/mm/transparent_hugepage/khugepaged/max_ptes_none";
        let most = std::fs::read_to_string(self.layout.path(setting)).unwrap_or_default();
        let mut refills = if most.trim() == "0" { 0.0 } else { REFILLS * dt };
        self.host.discarded = 0.0;
        for vm in self.vms.values_mut().filter(|vm| !vm.machine.hugepages) {
            vm.holes.follow(vm.machine.actual(), vm.guest.memory(&vm.machine).resident);
            vm.holes.discarded = vm.holes.discarded.min(free);
            free -= vm.holes.discarded;
            refills -= vm.holes.refill(refills);
            self.host.discarded += vm.holes.discarded;
        }
    }

    fn place_memory(&mut self, dt: f64) -> f64 {
        let mib = |bytes: u64| bytes as f64 / MIB as f64;
        let huge: u64 = self.vms.values().map(Vm::in_huge_pages).sum();
        let real: u64 = self.real.values().map(|vm| vm.resident).sum();
        let containers = || self.containers.values();
        let of_containers: u64 = containers().map(|ct| ct.resident_kib() * 1024).sum();
        let usage = Usage {
            swappable: mib(self.vms.values().map(Vm::touched).sum()),
            fixed: mib(huge + real + of_containers),
            cache_of_containers: containers().map(|ct| ct.memory.cache).sum(),
            swap_of_containers: containers().map(|ct| ct.memory.swapped).sum(),
        };
        self.host.memory.advance(&self.scenario.node, usage, dt)
    }

    fn end_those_that_quit(&mut self) {
        let quitting = self.vms.values().filter(|vm| vm.quitting);
        for id in quitting.map(|vm| vm.id).collect::<Vec<_>>() {
            self.stop(id);
        }
    }

    /// Runs one round of pvestatd's auto-ballooning.
    fn balloon(&mut self) {
        let spec = &self.scenario.node;
        let total = (spec.memory_mib * MIB) as i64;
        let used = total - (self.host.memory_free_kib(spec) * 1024) as i64;
        let goal = total * self.scenario.ballooning.target_percent as i64 / 100 - used;
        let participants: Vec<Participant> =
            self.vms.values().filter_map(|vm| participant(vm, &self.config(vm.id).ok()?)).collect();
        for (id, size) in ballooning::targets(goal, &participants) {
            if let Some(vm) = self.vms.get_mut(&id) {
                vm.machine.set_balloon(size as u64);
            }
        }
    }
}

/// The VM with its limits, if pvestatd moves its balloon.
fn participant(vm: &Vm, config: &Config) -> Option<Participant> {
    let number = |key: &str| config.get(key).and_then(|text| text.parse::<i64>().ok());
    let balloon = vm.machine.balloon.as_ref()?;
    let min = number("balloon").filter(|mib| *mib != 0)?;
    let shares = number("shares").unwrap_or(1000);
    let migrating = config.get("lock").is_some_and(|lock| lock == "migrate");
    if shares == 0 || migrating || vm.monitor != MonitorState::Answers {
        return None;
    }
    Some(Participant {
        vm: vm.id,
        balloon: vm.machine.actual() as i64,
        min: min * MIB as i64,
        max: vm.machine.ram() as i64,
        shares,
        free: balloon.reported().map(|stats| stats.free as i64),
    })
}
