//! The arguments that give a VM more slots for vCPUs than its `cores`.
//!
//! `args` end the command line, and QEMU merges all `-smp` options. So ours replaces the topology, while the number of vCPUs at the
//! start still comes from `cores`, `sockets` and `vcpus` (QemuServer.pm: config_to_command). The CPU hotplug of Proxmox VE would need
//! `cores` as its ceiling, and each later edit of `cores` would then be ambiguous.
//!
//! QEMU gives a virtio disk one queue for each vCPU at its start. The target of a migration starts with the grown number, and would
//! refuse the state of the disks, so the words fix the queues too.

use std::fmt;

use crate::ladder::DimmLimits;
use crate::start_rules::{CPU_HOTPLUG_SINCE, VCPUS_MAX};
use crate::{Hotplug, VmConfig};

/// With this many slots, `cores` can rise a lot before the words must follow. They cost the guest about 10 MiB.
const USUAL_SLOTS: u32 = 32;

/// Our words for vCPUs in the `args` of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VcpuSlots {
    sockets: u32,
    cores: u32,
    /// The configured vCPUs when the words were written, which is the number of queues of each disk.
    pub size: u32,
    pub filling: Filling,
}

/// The slots that have a vCPU when the VM starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Filling {
    /// Those of the configured size. The agent plugs the others.
    Configured,
    /// All. A CPU limit holds the VM at its configured size.
    All,
}

/// An option that does not go with the slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conflict {
    Architecture,
    /// The guest is not Linux.
    System,
    /// `hidden=1` in `cpu`, or `kvm=off` in `args`.
    HiddenKvm,
    /// `acpi: 0`, encrypted memory, or a machine type before 2.7.
    NoHotplug,
    /// `hotplug` with `cpu`.
    CpuHotplug,
    /// `vcpus` beside [`Filling::All`].
    Vcpus,
    /// `numaN`.
    CustomNuma,
    /// This option in `args`.
    Argument(&'static str),
    /// See [`VmConfig::has_broken_args`].
    BrokenArgs,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Architecture => "spare vCPU slots work only on x86_64",
            Self::System => "only Linux (ostype: l26) is known to use new vCPUs",
            Self::HiddenKvm => "Linux takes no new vCPU while KVM is hidden (hidden=1, kvm=off)",
            Self::NoHotplug => {
                "a VM with `acpi: 0`, encrypted memory or a machine type before 2.7 takes no new vCPU"
            }
            Self::CpuHotplug => "a VM with `cpu` in hotplug cannot migrate from spare vCPU slots",
            Self::Vcpus => "`vcpus` does not go with more vCPUs behind a CPU limit",
            Self::CustomNuma => "the VM's NUMA topology (numa0 to numa7) has a fixed number of cores",
            Self::Argument(name) => {
                return write!(f, "`-{name}` in args does not go with spare vCPU slots");
            }
            Self::BrokenArgs => "a quote in args does not end, so Proxmox VE ignores that option",
        })
    }
}

/// The option of `config` that does not go with slots of this `filling`, if there is one.
pub fn conflict(config: &VmConfig, filling: Filling) -> Option<Conflict> {
    if let Some(name) = config.args.first_of(&["smp", "numa", "readconfig"]) {
        return Some(Conflict::Argument(name));
    }
    let plugs = filling == Filling::Configured;
    let is_linux = config.is_linux() || config.has_unknown_system();
    let hides_kvm = config.hides_kvm || config.args.has("cpu", "kvm=off");
    let is_old = config.machine_version().is_some_and(|version| version < CPU_HOTPLUG_SINCE);
    let lacks_hotplug = config.lacks_acpi || config.confidential || is_old;
    let options = [
        (!config.is_x86(DimmLimits::default()), Conflict::Architecture),
        (plugs && !is_linux, Conflict::System),
        (plugs && hides_kvm, Conflict::HiddenKvm),
        (plugs && lacks_hotplug, Conflict::NoHotplug),
        (!plugs && config.vcpus.is_some(), Conflict::Vcpus),
        (config.has_custom_numa(), Conflict::CustomNuma),
        (config.has_broken_args, Conflict::BrokenArgs),
        (config.hotplug.contains(&Hotplug::Cpu), Conflict::CpuHotplug),
    ];
    options.into_iter().find_map(|(has, conflict)| has.then_some(conflict))
}

impl VcpuSlots {
    /// The slots with which a VM with `config` can have `most` vCPUs. No node has more than `largest_node` CPUs, so no `cores` that
    /// Proxmox VE would start needs more slots than that.
    pub fn new(config: &VmConfig, most: u32, filling: Filling, largest_node: Option<u32>) -> Self {
        let count = match filling {
            Filling::Configured => {
                let generous = most.saturating_mul(2).max(USUAL_SLOTS);
                generous.min(largest_node.unwrap_or(u32::MAX))
            }
            Filling::All => most,
        };
        Self::with_count(config, count, filling)
    }

    fn with_count(config: &VmConfig, count: u32, filling: Filling) -> Self {
        let count = count.min(VCPUS_MAX).max(config.all_cores());
        // Linux warns of a socket that spans NUMA nodes, so such a VM gets spare sockets.
        let has_numa_nodes = config.numa && config.sockets > 1;
        let cores = if has_numa_nodes { config.cores } else { count };
        Self {
            sockets: count.div_ceil(cores).min(VCPUS_MAX.max(count) / cores),
            cores,
            size: config.vcpus.unwrap_or(config.all_cores()),
            filling,
        }
    }

    /// These slots for a VM whose options have changed to `config`.
    #[must_use]
    pub fn fitted_to(self, config: &VmConfig) -> Self {
        Self::with_count(config, self.count(), self.filling)
    }

    /// The most vCPUs that the VM can have.
    pub fn count(self) -> u32 {
        self.sockets.saturating_mul(self.cores)
    }

    /// Our words in `args`, and the other arguments. Words that were edited belong to the admin.
    pub fn find(args: &str) -> Option<(Self, String)> {
        let (words, rest) = args.split_once("-smp ")?.1.split_once(' ')?;
        let number = |text: &str, key: &str| {
            let value = text.split_once(key)?.1.split([',', ' ']).next()?;
            value.parse::<u32>().ok()
        };
        let slots = Self {
            sockets: number(words, "sockets=")?,
            cores: number(words, "cores=")?,
            size: number(rest, "num_queues=")?,
            filling: if words.starts_with("cpus=") { Filling::All } else { Filling::Configured },
        };
        Some((slots, crate::args::without(args, &slots.to_string())?))
    }
}

impl fmt::Display for VcpuSlots {
    /// The words for `args`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sockets, cores, size, filling } = self;
        let count = self.count();
        f.write_str("-smp ")?;
        if *filling == Filling::All {
            write!(f, "cpus={count},")?;
        }
        write!(
            f,
            "sockets={sockets},cores={cores},maxcpus={count} -global virtio-scsi-pci.num_queues={size} \
             -global virtio-blk-pci.num-queues={size}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topology(options: &str, most: u32, filling: Filling, node: u32) -> String {
        let slots = VcpuSlots::new(&VmConfig::parse(options), most, filling, Some(node));
        let words = slots.to_string();
        assert_eq!(VcpuSlots::find(&words), Some((slots, String::new())));
        words.split(' ').nth(1).unwrap().to_owned()
    }

    #[test]
    fn a_vm_gets_twice_its_maximum_and_at_least_32_but_no_more_than_a_node_can_start() {
        for (options, most, node, expected) in [
            ("cores: 2", 4, 64, "sockets=1,cores=32,maxcpus=32"),
            ("cores: 2", 24, 64, "sockets=1,cores=48,maxcpus=48"),
            ("cores: 2", 4, 8, "sockets=1,cores=8,maxcpus=8"),
            ("cores: 2", 200, 512, "sockets=1,cores=255,maxcpus=255"),
            ("cores: 3\nsockets: 2", 8, 16, "sockets=1,cores=16,maxcpus=16"),
            ("cores: 3\nsockets: 2\nnuma: 1", 8, 16, "sockets=6,cores=3,maxcpus=18"),
            ("cores: 4\nsockets: 2\nnuma: 1", 200, 512, "sockets=63,cores=4,maxcpus=252"),
        ] {
            assert_eq!(topology(options, most, Filling::Configured, node), expected);
        }
        assert_eq!(topology("cores: 2", 4, Filling::All, 64), "cpus=4,sockets=1,cores=4,maxcpus=4");
    }

    #[test]
    fn the_admins_own_smp_is_a_conflict_and_not_our_words() {
        let ours = VcpuSlots::new(&VmConfig::parse("cores: 2"), 4, Filling::Configured, None);
        for (args, has_slots) in [
            ("-smp sockets=1,cores=32,maxcpus=32".to_owned(), false),
            (format!("{ours},x"), false),
            (format!("{ours} -smp 4"), true),
        ] {
            let config = VmConfig::parse(&format!("cores: 2\nargs: {args}"));
            assert_eq!(config.vcpu_slots.is_some(), has_slots, "{args}");
            assert_eq!(conflict(&config, Filling::Configured), Some(Conflict::Argument("smp")));
            assert_eq!(config.most_vcpus(), 2);
        }
    }
}
