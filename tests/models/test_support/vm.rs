//! Describes a VM before its node starts.

use std::collections::BTreeMap;

use super::scenario::{Curve, GuestSpec, Load, MonitorState, VmSpec};

/// The description of a VM: its configuration file, its load and its guest.
///
/// The default is a well-prepared VM: 4 cores, of which 1 is plugged; 4 GiB, which the balloon can reduce to 1 GiB;
/// hotplug of CPU and memory; NUMA; the tag `autoscale`; and an idle Linux guest with a udev rule for vCPUs.
/// [`Vm::stock`] is a VM that nobody has adapted.
#[derive(Debug, Clone)]
pub struct Vm {
    id: u32,
    keys: BTreeMap<String, String>,
    sections: String,
    spec: VmSpec,
}

impl Vm {
    /// A VM with the default options.
    pub fn new(id: u32) -> Self {
        let vm =
            Self { id, keys: BTreeMap::new(), sections: String::new(), spec: VmSpec::default() };
        vm.set("name", format!("vm{id}"))
            .set("boot", "order=scsi0")
            .set("hotplug", "disk,network,usb,memory,cpu")
            .set("numa", 1)
            .set("ostype", "l26")
            .set("sockets", 1)
            .set("tags", "autoscale")
            .cores(4)
            .vcpus(1)
            .memory(4096)
            .balloon(1024)
            .guest(|guest| {
                guest.onlines_vcpus = true;
                guest.guest_agent = false;
            })
    }

    /// An unmanaged VM of 2 cores and 4 GiB as the wizard of Proxmox VE creates it, with a stock Debian and its guest agent.
    pub fn stock(id: u32) -> Self {
        let vm = Self::new(id).without_hotplug().without("balloon").tags("");
        vm.cores(2).set("agent", 1).guest(|guest| *guest = GuestSpec::default())
    }

    /// Sets an option of the active configuration.
    pub fn set(mut self, key: &str, value: impl ToString) -> Self {
        self.keys.insert(key.to_owned(), value.to_string());
        self
    }

    /// Removes an option.
    pub fn without(mut self, key: &str) -> Self {
        self.keys.remove(key);
        self
    }

    /// Adds text after the active configuration: `[PENDING]`, snapshots.
    pub fn section(mut self, text: &str) -> Self {
        self.sections += &format!("\n{text}\n");
        self
    }

    /// Sets the name.
    pub fn name(self, name: &str) -> Self {
        self.set("name", name)
    }

    /// Sets the cores of the only socket, which is the maximum number of vCPUs.
    pub fn cores(self, cores: u32) -> Self {
        self.set("cores", cores)
    }

    /// Sets the number of plugged vCPUs.
    pub fn vcpus(self, vcpus: u32) -> Self {
        self.set("vcpus", vcpus)
    }

    /// Sets the memory in MiB.
    pub fn memory(self, mib: u64) -> Self {
        self.set("memory", mib)
    }

    /// Sets the minimum of the balloon, or its target with `shares: 0`, in MiB; 0 removes the device.
    pub fn balloon(self, mib: u64) -> Self {
        self.set("balloon", mib)
    }

    /// Disables hotplug of CPU and memory, which is the default of Proxmox VE.
    pub fn without_hotplug(self) -> Self {
        self.without("hotplug").without("numa").without("vcpus")
    }

    /// Sets the tags, separated by semicolons; an empty text means no tags.
    pub fn tags(self, tags: &str) -> Self {
        if tags.is_empty() { self.without("tags") } else { self.set("tags", tags) }
    }

    /// Sets the CPU demand: a number of cores, or a curve.
    pub fn cpu(self, cores: impl Into<Curve>) -> Self {
        let cores = cores.into();
        self.load(|load| load.cpu = cores)
    }

    /// Sets the memory of the processes: a number of MiB, or a curve.
    pub fn uses_memory(self, mib: impl Into<Curve>) -> Self {
        let mib = mib.into();
        self.load(|load| load.memory_mib = mib)
    }

    /// Changes the load.
    pub fn load(mut self, change: impl FnOnce(&mut Load)) -> Self {
        change(&mut self.spec.load);
        self
    }

    /// Changes the behaviour of the guest.
    pub fn guest(mut self, change: impl FnOnce(&mut GuestSpec)) -> Self {
        change(&mut self.spec.guest);
        self
    }

    /// Sets the initial state of the QEMU monitor.
    pub fn monitor(mut self, state: MonitorState) -> Self {
        self.spec.monitor = state;
        self
    }

    /// Sets the uptime of the VM at the start of the node, in seconds.
    pub fn up_for(mut self, seconds: f64) -> Self {
        self.spec.uptime_s = seconds;
        self
    }

    /// Uses a real QEMU with a real Linux guest.
    pub fn real(mut self, turn: &super::guest::Turn) -> Self {
        self.spec.real = Some(turn.spec.clone());
        self.set("kvm", 0)
    }

    /// The VM does not run.
    pub fn stopped(mut self) -> Self {
        self.spec.running = false;
        self
    }

    /// The VM is paused from the start.
    pub fn paused(mut self) -> Self {
        self.spec.paused = true;
        self
    }

    /// The VM is a template.
    pub fn template(self) -> Self {
        self.set("template", 1).stopped()
    }

    /// The text of the configuration file, with the options in the order of Proxmox VE.
    pub fn config(&self) -> String {
        let lines = self.keys.iter().map(|(key, value)| format!("{key}: {value}\n"));
        lines.collect::<String>() + &self.sections
    }

    /// The VMID.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// The VMID, and the description for the scenario.
    pub fn into_spec(self) -> (u32, VmSpec) {
        let config = Some(self.config());
        (self.id, VmSpec { config, ..self.spec })
    }
}
