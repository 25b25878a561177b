//! One running VM: its QEMU, its guest, its load and the counters of its control group, which advance together.

use anyhow::Result;

use super::cpu::{CpuDemand, CpuStat, Pressure};
use super::files::{ContainerCpuLimit, Written};
use super::guest::{Guest, Phase, Reaction};
use super::load::Demand;
use super::machine::{Config, Incoming, MIB, Machine};
use super::reaction::{Delays, TOUCHES_MIB_PER_S};
use super::scenario::{GuestSpec, Load, MonitorState};

/// The memory of QEMU itself in MiB. The recorded process had 170 MiB more than its guest.
const EMULATOR_MIB: f64 = 170.0;
/// The memory of a QEMU whose guest has never run, in MiB, as measured for a VM of 8 GiB.
const PRELAUNCH_MIB: u64 = 40;

/// The behaviour of a VM, which is not part of its configuration and is kept over a power cycle.
#[derive(Debug, Clone, Default)]
pub(crate) struct Habits {
    /// The load.
    pub(crate) load: Load,
    /// The behaviour of the guest.
    pub(crate) guest: GuestSpec,
}

/// The seconds by which the control group of a migration's target precedes its pid file, as recorded.
const PID_FILE_AFTER_S: f64 = 1.0;

/// The state of the guest when QEMU starts.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Beginning {
    /// The guest boots.
    Boot,
    /// The guest does not run, and boots when it is resumed.
    Prelaunch,
    /// The guest has run on this node for `age_s` seconds.
    Settled { age_s: f64 },
    /// The guest has run on another node, and is here at once.
    Received,
    /// The guest still runs on another node, with `balloon_mib` or else the size in its configuration. virtio-mem has
    /// the part above its `memory`.
    Incoming { mib_per_s: f64, balloon_mib: Option<u64>, last_vcpu: u32 },
}

impl Beginning {
    /// The uptime of QEMU in seconds.
    pub(crate) fn age_s(self) -> f64 {
        match self {
            Self::Settled { age_s } => age_s,
            _ => 0.0,
        }
    }

    /// The end of QEMU's command line (`qemu-server: QemuServer/StateFile.pm: statefile_cmdline_option`).
    pub(crate) fn options(self) -> &'static [&'static str] {
        match self {
            Self::Boot | Self::Settled { .. } => &[],
            Self::Prelaunch => &["-S"],
            Self::Received | Self::Incoming { .. } => &["-incoming", "defer", "-S"],
        }
    }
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
    /// Whether QEMU has the port for a guest agent, and the guest has the program.
    pub(crate) has_guest_agent: bool,
    /// The path of the file that the guest agent has opened.
    pub(crate) open_file: Option<String>,
    /// The time from which QEMU writes a backup, in seconds of the node. Only a VM with virtio-mem has it.
    pub(crate) backs_up_from: Option<f64>,
    /// The demand of the guest.
    pub(crate) demand: Demand,
    /// The huge pages that the balloon has partly discarded.
    pub(crate) holes: super::huge_pages::Holes,
    /// The start of the demand, in seconds of the node.
    pub(crate) demand_since: f64,
    /// The behaviour of the QEMU monitor.
    pub(crate) monitor: MonitorState,
    /// The events that are not sent to a client yet.
    pub(crate) events: Vec<serde_json::Value>,
    /// Whether QEMU must quit.
    pub(crate) quitting: bool,
    /// The quota and the weight of the control group at the last reading.
    pub(crate) quota: ContainerCpuLimit,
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
    /// The seconds for which KVM has polled for all vCPUs, also for unplugged ones.
    pub(crate) polled_s: f64,
    /// The share of the VM's memory that the node has swapped out.
    pub(crate) swapped_fraction: f64,
    /// The node's clock at the last step; `None` before the first one.
    pub(crate) unix_s: Option<u64>,
    /// The state of its files.
    pub(crate) written: Written,
}

impl Vm {
    /// Starts QEMU with `config`.
    pub(crate) fn start(
        id: u32,
        config: &Config,
        habits: &Habits,
        (pid, host_cpus): (u32, u32),
        (now, beginning): (f64, Beginning),
    ) -> Result<Self> {
        let mut machine = Machine::start(config, pid, host_cpus)?;
        let demand = Demand::new(&habits.load)?;
        // The names of all versions of Windows begin with a w, and no other name does.
        let is_windows = config.get("ostype").is_some_and(|os| os.starts_with('w'));
        if let Beginning::Incoming { mib_per_s, balloon_mib, last_vcpu } = beginning {
            if let Some(mib) = balloon_mib {
                machine.set_balloon(mib.saturating_mul(MIB));
                let growth = mib.saturating_mul(MIB).saturating_sub(machine.ram());
                if let Some(device) = &mut machine.virtio_mem {
                    (device.requested, device.plugged, device.is_told_to_online) =
                        (growth, growth, true);
                }
            }
            let age_s = -PID_FILE_AFTER_S;
            (machine.incoming, machine.running) =
                (Some(Incoming { last_vcpu, mib_per_s, age_s }), false);
        }
        if let Beginning::Prelaunch = beginning {
            (machine.prelaunch, machine.running) = (true, false);
        }
        if let Some(balloon) = &mut machine.balloon {
            balloon.delays = Delays(id as usize);
        }
        let spec = habits.guest.clone();
        let mut guest = match beginning {
            Beginning::Boot | Beginning::Prelaunch => {
                Guest::booting(spec, is_windows, &mut machine)
            }
            _ => Guest::settled(spec, &mut machine, &demand),
        };
        guest.is_windows = is_windows;
        Ok(Self {
            id,
            pid,
            started: now - beginning.age_s(),
            name: config.get("name").cloned().unwrap_or_else(|| format!("VM {id}")),
            machine,
            guest,
            demand,
            demand_since: now,
            monitor: MonitorState::Answers,
            events: Vec::new(),
            has_guest_agent: habits.guest.guest_agent
                && config.get("agent").is_some_and(|agent| {
                    agent.split(',').any(|part| matches!(part, "1" | "enabled=1"))
                }),
            quitting: false,
            open_file: None,
            backs_up_from: None,
            holes: Default::default(),
            quota: ContainerCpuLimit::default(),
            cpu_stat: CpuStat::default(),
            cpu_pressure: Pressure::default(),
            memory_pressure: Pressure::default(),
            io_pressure: Pressure::default(),
            cpu_used: 0.0,
            cpu_wanted: 0.0,
            cpu_short_core_s: 0.0,
            cpu_short_s: 0.0,
            emulator_s: 0.0,
            polled_s: 0.0,
            swapped_fraction: 0.0,
            unix_s: None,
            written: Written::default(),
        })
    }

    /// The CPU demand of the guest without any limits, in cores.
    fn wanted_cpu(&self, now: f64) -> f64 {
        let cpu = self.demand.cpu(now - self.demand_since);
        let cpu = self.demand.threads.map_or(cpu, |threads| cpu.min(f64::from(threads)));
        // A paused or hung guest has no demand, and a killed service has less.
        let executes = self.machine.running && self.guest.phase != Phase::Hung;
        match (executes, self.guest.is_struck(now)) {
            (false, _) => 0.0,
            (true, true) => cpu * 0.3,
            (true, false) => cpu,
        }
    }

    /// The demand for CPU time of the node.
    pub(crate) fn cpu_demand(&self, now: f64) -> CpuDemand {
        let vcpus = f64::from(self.machine.online_vcpus());
        let own = if self.machine.running { self.demand.emulator_cpu } else { 0.0 };
        CpuDemand {
            runnable: self.wanted_cpu(now).min(vcpus) + own,
            limit: self.quota.limit,
            weight: self.quota.weight,
        }
    }

    /// Simulates `dt` seconds, in which the VM had this demand and used `used` cores.
    pub(crate) fn advance(&mut self, now: f64, dt: f64, cpu_demand: CpuDemand, used: f64) {
        let age = now - self.demand_since;
        if let Some(incoming) = &mut self.machine.incoming {
            // The step in which QEMU started began before it.
            incoming.age_s += dt.min((now - self.started).max(0.0));
        }
        let had = self.guest.anonymous + self.guest.shared;
        let balloon = self.machine.actual();
        for reaction in self.guest.advance(&mut self.machine, &self.demand, (now, dt, age)) {
            self.events.push(event(&reaction));
        }
        self.cpu_wanted = self.wanted_cpu(now);
        self.cpu_stat.advance(cpu_demand, used, self.quota.period, dt);
        let own = used.min(self.demand.emulator_cpu);
        self.emulator_s += own * dt;
        self.cpu_used = used - own;
        self.spread(cpu_demand.runnable - used, dt);
        let allocated = (self.guest.anonymous + self.guest.shared - had).max(0.0);
        self.work_on_memory(
            allocated + balloon.abs_diff(self.machine.actual()) as f64 / MIB as f64,
            dt,
        );
        let missing = (self.cpu_wanted - self.cpu_used).max(0.0);
        self.cpu_short_core_s += missing * dt;
        if missing > self.cpu_wanted * 0.05 && missing > 0.02 {
            self.cpu_short_s += dt;
        }
        let held_back = (cpu_demand.runnable - used).max(0.0) / cpu_demand.runnable.max(1e-9);
        self.cpu_pressure.advance(held_back, held_back, dt);
        // The scope has no I/O limit, so the node sees no such stall.
        self.io_pressure.advance(0.0, 0.0, dt);
    }

    /// Lets KVM poll for the idle vCPUs for `dt` seconds. Returns the cores that this takes of the `idle` ones of the node: polling ends when
    /// another task wants the CPU.
    pub(crate) fn poll(&mut self, idle: f64, dt: f64) -> f64 {
        let vcpus = f64::from(self.machine.online_vcpus());
        if !self.machine.running || vcpus == 0.0 {
            return 0.0;
        }
        let halted = self.quota.limit.map_or(vcpus, |limit| limit.min(vcpus)) - self.cpu_used;
        let polled = (halted * self.demand.halt_polling).min(idle).max(0.0);
        self.cpu_stat.usage += polled * dt * 1e6;
        self.polled_s += polled * dt;
        for vcpu in self.machine.vcpus.iter_mut().filter(|vcpu| vcpu.online) {
            vcpu.used_s += polled / vcpus * dt;
            vcpu.polled_s += polled / vcpus * dt;
        }
        polled
    }

    /// Lets the guest send its statistics if they are due.
    pub(crate) fn report(&mut self, now: f64) {
        if let Some(unix_s) = self.unix_s {
            self.guest.report(&mut self.machine, now, unix_s);
        }
    }

    /// Gives the first vCPU the time that `mib` of memory or a boot have taken, as far as the load's CPU demand does not cover it.
    ///
    /// The control group does not count this time. A load can take gibibytes in one step, which would look like a demand for many cores.
    fn work_on_memory(&mut self, mib: f64, dt: f64) {
        let boots = self.machine.running && self.guest.is_booting();
        let work_s = if boots { dt } else { mib / TOUCHES_MIB_PER_S };
        if let Some(vcpu) = self.machine.vcpus.first_mut() {
            vcpu.used_s += (work_s - self.cpu_used * dt).max(0.0);
        }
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

    /// The memory of a migration that has not arrived yet, in MiB; `None` without a migration.
    pub(crate) fn outstanding_mib(&self) -> Option<u64> {
        let received = self.machine.incoming?.received_mib();
        Some((self.guest.memory(&self.machine).resident - received).ceil() as u64)
    }

    /// The memory that QEMU and the guest have touched, in bytes, without huge pages. It is in memory or in swap.
    pub(crate) fn touched(&self) -> u64 {
        if self.machine.prelaunch {
            return PRELAUNCH_MIB * MIB;
        }
        let resident = self.guest.memory(&self.machine).resident;
        let guest = match self.machine.incoming {
            _ if self.machine.hugepages => 0.0,
            Some(incoming) => resident.min(incoming.received_mib()),
            None => resident,
        };
        ((guest + self.holes.refilled + EMULATOR_MIB) * MIB as f64) as u64 / 4096 * 4096
    }

    /// The memory that the node has swapped out, in bytes.
    pub(crate) fn swapped(&self) -> u64 {
        (self.touched() as f64 * self.swapped_fraction) as u64 / 4096 * 4096
    }

    /// The memory that is charged to the control group, in bytes, without huge pages.
    pub(crate) fn charged(&self) -> u64 {
        self.touched().saturating_sub(self.swapped())
    }

    /// The largest `memory.current` so far, in bytes.
    pub(crate) fn peak(&self) -> u64 {
        let most = ((self.guest.peak + EMULATOR_MIB) * MIB as f64) as u64 / 4096 * 4096;
        if self.machine.hugepages || self.machine.prelaunch {
            self.charged()
        } else {
            most.max(self.charged())
        }
    }

    /// The memory in huge pages, in bytes.
    pub(crate) fn in_huge_pages(&self) -> u64 {
        if self.machine.hugepages { self.machine.ram() } else { 0 }
    }

    /// The memory of the node that the VM occupies, in bytes.
    pub(crate) fn resident(&self) -> u64 {
        self.charged() + self.in_huge_pages()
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
