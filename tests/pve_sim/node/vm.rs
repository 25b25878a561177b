//! One running VM: its QEMU, its guest, its load and the counters of its control group, which advance together.

use anyhow::Result;

use super::cpu::{Claim, CpuStat, Pressure};
use super::files::Quota;
use super::guest::{Guest, Reaction};
use super::load::Demand;
use super::machine::{Config, MIB, Machine};
use super::scenario::{GuestSpec, Load, MonitorState};

/// The memory of QEMU itself in MiB. The recorded process had 170 MiB more than its guest.
const EMULATOR_MIB: f64 = 170.0;

/// The behaviour of a VM, which is not part of its configuration and is kept over a power cycle.
#[derive(Debug, Clone, Default)]
pub(crate) struct Habits {
    /// The load.
    pub(crate) load: Load,
    /// The behaviour of the guest.
    pub(crate) guest: GuestSpec,
}

/// A VM with a QEMU process.
#[derive(Debug)]
pub(crate) struct Vm {
    /// The VMID.
    pub(crate) id: u32,
    /// The process ID.
    pub(crate) pid: u32,
    /// The start, in seconds of the node.
    pub(crate) started: f64,
    /// The name in the active configuration.
    pub(crate) name: String,
    /// QEMU.
    pub(crate) machine: Machine,
    /// The guest.
    pub(crate) guest: Guest,
    /// The demand of the guest.
    pub(crate) demand: Demand,
    /// The start of the demand, in seconds of the node.
    pub(crate) demand_since: f64,
    /// The behaviour of the QEMU monitor.
    pub(crate) monitor: MonitorState,
    /// The events that are not sent to a client yet.
    pub(crate) events: Vec<serde_json::Value>,
    /// Whether QEMU must quit.
    pub(crate) quitting: bool,
    /// The quota and the weight of the control group at the last reading.
    pub(crate) quota: Quota,
    /// The CPU counters of the control group.
    pub(crate) cpu_stat: CpuStat,
    /// The CPU pressure of the control group.
    pub(crate) cpu_pressure: Pressure,
    /// The memory pressure.
    pub(crate) memory_pressure: Pressure,
    /// The I/O pressure.
    pub(crate) io_pressure: Pressure,
    /// The CPU usage in the last step, in cores.
    pub(crate) cpu_used: f64,
    /// The CPU demand in the last step, in cores.
    pub(crate) cpu_wanted: f64,
    /// The unmet CPU demand in core-seconds.
    pub(crate) cpu_short_core_s: f64,
    /// The number of seconds in which more than a twentieth of the CPU demand was unmet.
    pub(crate) cpu_short_s: f64,
    /// The CPU time of QEMU's own threads, in seconds.
    pub(crate) emulator_s: f64,
}

impl Vm {
    /// Starts QEMU with `config`. The guest has already run for `age` seconds.
    pub(crate) fn start(
        id: u32,
        config: &Config,
        habits: &Habits,
        (pid, host_cpus): (u32, u32),
        (now, age): (f64, f64),
    ) -> Result<Self> {
        let mut machine = Machine::start(config, pid, host_cpus)?;
        let demand = Demand::new(&habits.load)?;
        let mut guest = Guest::settled(habits.guest.clone(), &mut machine, &demand);
        // The names of all versions of Windows begin with a w, and no other name does.
        guest.is_windows = config.get("ostype").is_some_and(|os| os.starts_with('w'));
        Ok(Self {
            id,
            pid,
            started: now - age,
            name: config
                .get("name")
                .cloned()
                .unwrap_or_else(|| format!("VM {id}")),
            machine,
            guest,
            demand,
            demand_since: now,
            monitor: MonitorState::Answers,
            events: Vec::new(),
            quitting: false,
            quota: Quota::default(),
            cpu_stat: CpuStat::default(),
            cpu_pressure: Pressure::default(),
            memory_pressure: Pressure::default(),
            io_pressure: Pressure::default(),
            cpu_used: 0.0,
            cpu_wanted: 0.0,
            cpu_short_core_s: 0.0,
            cpu_short_s: 0.0,
            emulator_s: 0.0,
        })
    }

    /// The CPU demand of the guest without any limits, in cores.
    fn wanted_cpu(&self, now: f64) -> f64 {
        let cpu = self.demand.cpu(now - self.demand_since);
        let cpu = self
            .demand
            .threads
            .map_or(cpu, |threads| cpu.min(f64::from(threads)));
        // A paused guest has no demand, and a killed service has less.
        match (self.machine.running, self.guest.down_until) {
            (false, _) => 0.0,
            (true, Some(until)) if now < until => cpu * 0.3,
            (true, _) => cpu,
        }
    }

    /// The demand for CPU time of the node.
    pub(crate) fn claim(&self, now: f64) -> Claim {
        let vcpus = f64::from(self.machine.online_vcpus());
        let own = if self.machine.running {
            self.demand.emulator_cpu
        } else {
            0.0
        };
        Claim {
            runnable: self.wanted_cpu(now).min(vcpus) + own,
            limit: self.quota.limit,
            weight: self.quota.weight,
        }
    }

    /// Simulates `dt` seconds, in which the VM had this demand and used `used` cores.
    pub(crate) fn advance(&mut self, now: f64, dt: f64, claim: Claim, used: f64) {
        let age = now - self.demand_since;
        for reaction in self
            .guest
            .advance(&mut self.machine, &self.demand, (now, dt, age))
        {
            self.events.push(event(&reaction));
        }
        self.cpu_wanted = self.wanted_cpu(now);
        self.cpu_stat.advance(claim, used, self.quota.period, dt);
        let own = used.min(self.demand.emulator_cpu);
        self.emulator_s += own * dt;
        self.cpu_used = used - own;
        self.spread(claim.runnable - used, dt);
        let missing = (self.cpu_wanted - self.cpu_used).max(0.0);
        self.cpu_short_core_s += missing * dt;
        if missing > self.cpu_wanted * 0.05 && missing > 0.02 {
            self.cpu_short_s += dt;
        }
        let held_back = (claim.runnable - used).max(0.0) / claim.runnable.max(1e-9);
        self.cpu_pressure.advance(held_back, held_back, dt);
        // The scope has no memory or I/O limit, so the node sees no stall of either kind.
        self.memory_pressure.advance(0.0, 0.0, dt);
        self.io_pressure.advance(0.0, 0.0, dt);
    }

    /// Distributes the CPU time of `dt` seconds among the vCPU threads: evenly, or among as many as the load has
    /// threads. The unmet demand counts as waiting time of these threads.
    fn spread(&mut self, missing: f64, dt: f64) {
        let threads = self.demand.threads.unwrap_or(u32::MAX) as usize;
        let busy = threads.min(self.machine.online_vcpus() as usize).max(1);
        let each = self.cpu_used / busy as f64 * dt;
        let waited = missing.max(0.0) / busy as f64 * dt;
        let online = self.machine.vcpus.iter_mut().filter(|vcpu| vcpu.online);
        for vcpu in online.take(busy) {
            vcpu.used_s += each;
            vcpu.waited_s += waited;
        }
    }

    /// The memory that is charged to the control group, in bytes, without huge pages.
    pub(crate) fn charged(&self) -> u64 {
        let guest = if self.machine.hugepages {
            0.0
        } else {
            self.guest.memory(&self.machine).resident
        };
        ((guest + EMULATOR_MIB) * MIB as f64) as u64 / 4096 * 4096
    }

    /// The largest `memory.current` so far, in bytes.
    pub(crate) fn peak(&self) -> u64 {
        let most = ((self.guest.peak + EMULATOR_MIB) * MIB as f64) as u64 / 4096 * 4096;
        match self.machine.hugepages {
            true => self.charged(),
            false => most.max(self.charged()),
        }
    }

    /// The memory of the node that the VM occupies, in bytes.
    pub(crate) fn resident(&self) -> u64 {
        let huge = if self.machine.hugepages {
            self.machine.ram()
        } else {
            0
        };
        self.charged() + huge
    }
}

/// The QMP event for `reaction`.
fn event(reaction: &Reaction) -> serde_json::Value {
    let (name, device) = match reaction {
        Reaction::Released(device) => ("DEVICE_DELETED", device),
        Reaction::Refused(device) => ("DEVICE_UNPLUG_GUEST_ERROR", device),
    };
    serde_json::json!({
        "event": name,
        "data": {"device": device, "path": format!("/machine/peripheral/{device}")},
    })
}
