//! Checks whether Proxmox VE and QEMU start a VM with a given configuration on a given node.
//!
//! Each rule in the table has its source: a line of qemu-server (9.2.6) or a part of QEMU. An unknown result is an
//! obstacle of its own kind, so that the agent never advises a configuration that may not start. The rules have no
//! side effects.

use serde::Serialize;

use super::config_file::{Hotplug, Hugepages, VmConfig};
use super::ladder::{DimmLimits, Ladder};
use super::vcpu_slots::{Filling, VcpuSlots};
use vm_autoscale_model::{CapabilityCause, Mib, Resource};

/// The first machine version into which vCPUs can be plugged (QemuServer.pm:3385).
pub(super) const CPU_HOTPLUG_SINCE: (u32, u32) = (2, 7);
/// The largest number of vCPUs of QEMU's `-machine pc` (hw/i386/pc_piix.c: max_cpus). More vCPUs need an interrupt
/// remapping that Proxmox VE does not configure by itself (hw/i386/x86-common.c: x86_cpus_init).
pub(super) const VCPUS_MAX: u32 = 255;
/// The 32-bit CPU models. They have at most 36 address bits, too few for the `maxmem` that Proxmox VE passes (QEMU:
/// hw/i386/pc.c: pc_memory_init, "phys-bits too low").
const MODELS_OF_32_BITS: [&str; 9] =
    ["486", "athlon", "coreduo", "kvm32", "pentium", "pentium2", "pentium3", "qemu32", "n270"];

/// The properties of a node that matter for the start of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StartNode {
    /// The number of logical CPUs, if known.
    pub cpus: Option<u32>,
    pub limits: DimmLimits,
}

/// The reason why a start fails or may fail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "start", rename_all = "snake_case")]
pub enum Obstacle {
    /// Proxmox VE or QEMU refuses the start.
    Refused {
        /// The reason, as the end of a sentence.
        why: String,
    },
    /// Whether the VM starts is unknown.
    Unknown {
        /// The reason, as the end of a sentence.
        why: String,
    },
    /// The start has a condition that the configuration does not show, and that the admin of such a VM has arranged.
    Condition {
        /// The condition, as the end of a sentence.
        why: String,
    },
}

impl Obstacle {
    pub fn why(&self) -> &str {
        match self {
            Self::Refused { why } | Self::Unknown { why } | Self::Condition { why } => why,
        }
    }
}

type Rule = fn(&VmConfig, StartNode) -> Option<Obstacle>;

/// The rules about the vCPUs, with their sources.
const CPU_RULES: [(&str, Rule); 5] = [
    ("CPUConfig.pm: print_cpu_device; QEMU: x86_cpu_pre_plug", devices_in_slots),
    ("QemuServer.pm:3383; QEMU: smp_parse", cpu_count),
    ("CPUConfig.pm:675; QemuServer.pm:3385", cpu_hotplug),
    ("QemuServer.pm:3852 and after: args come last", cpu_args),
    ("QEMU: target/i386/sev.c, kvm/tdx.c", confidential_vcpus),
];

const MEMORY_RULES: [(&str, Rule); 9] = [
    ("Memory.pm: config, get_max_mem", memory_hotplug),
    ("Memory.pm: config; QEMU: hw/core/numa.c", numa),
    ("Memory.pm: config, foreach_dimm", ladder),
    ("QemuServer.pm:1458; QEMU: hw/mem/memory-device.c", vhost),
    ("QemuServer.pm: config_to_command: args come last", memory_args),
    ("QEMU: hw/i386/pc.c: pc_memory_init", cpu_model),
    ("Memory.pm: hugepages_allocate", huge_pages),
    ("QEMU: target/i386/sev.c, kvm/tdx.c", confidential_dimms),
    ("QEMU: hw/mem/memory-device.c; hw/i386/pc.c", virtio_mem),
];

/// All obstacles to a start of `config` on `node`; empty if the VM starts.
pub fn obstacles(config: &VmConfig, node: StartNode) -> Vec<Obstacle> {
    let of = |resource| obstacles_of(resource, config, node);
    Resource::ALL.into_iter().flat_map(of).collect()
}

/// The obstacles that depend on the options of `resource`.
pub(super) fn obstacles_of(
    resource: Resource,
    config: &VmConfig,
    node: StartNode,
) -> Vec<Obstacle> {
    let rules: &[(&str, Rule)] = match resource {
        Resource::Cpu => &CPU_RULES,
        Resource::Memory => &MEMORY_RULES,
    };
    let found = rules.iter().filter_map(|(_, rule)| rule(config, node));
    found.collect()
}

/// A node that refuses only what all nodes refuse. For unknown address bits few would be assumed.
pub const ANY_NODE: StartNode = StartNode {
    cpus: None,
    limits: DimmLimits { address_bits: Some(u64::BITS), vhost_regions: None, is_arm: false },
};

/// The reason why no node starts `config`, if there is one.
pub fn refusal(config: &VmConfig) -> Option<String> {
    obstacles(config, ANY_NODE).into_iter().find_map(|obstacle| match obstacle {
        Obstacle::Refused { why } => Some(why),
        Obstacle::Unknown { .. } | Obstacle::Condition { .. } => None,
    })
}

fn refused(why: impl Into<String>) -> Option<Obstacle> {
    Some(Obstacle::Refused { why: why.into() })
}

fn unknown(why: impl Into<String>) -> Option<Obstacle> {
    Some(Obstacle::Unknown { why: why.into() })
}

fn condition(why: impl Into<String>) -> Option<Obstacle> {
    Some(Obstacle::Condition { why: why.into() })
}

fn plugs(config: &VmConfig, feature: Hotplug) -> bool {
    config.hotplug.contains(&feature)
}

fn cpu_count(config: &VmConfig, node: StartNode) -> Option<Obstacle> {
    let most = config.all_cores();
    let slots =
        if !config.has_broken_args { config.vcpu_slots.map(VcpuSlots::count) } else { None };
    match slots {
        Some(slots) if config.plugged_vcpus() > slots || config.numa && most > slots => {
            return refused(format!("it has more cores than the {slots} vCPU slots in args"));
        }
        None if config.plugged_vcpus() > most => {
            return refused(format!("vcpus is more than sockets × cores ({most})"));
        }
        _ => {}
    }
    if most > VCPUS_MAX {
        return unknown(format!(
            "more than {VCPUS_MAX} vCPUs depend on the machine type and its interrupt controller"
        ));
    }
    match node.cpus {
        Some(cpus) if most > cpus => refused(format!(
            "the node has {cpus} CPUs, and Proxmox VE does not start a VM with more vCPUs"
        )),
        Some(_) => None,
        None => unknown(
            "the node's CPUs are not known, and Proxmox VE does not start a VM with more vCPUs",
        ),
    }
}

fn cpu_hotplug(config: &VmConfig, node: StartNode) -> Option<Obstacle> {
    if !plugs(config, Hotplug::Cpu) {
        return None;
    }
    if !config.is_x86(node.limits) {
        let why = CapabilityCause::VcpusNeedX86.to_string();
        return if config.plugged_vcpus() > 1 { refused(why) } else { unknown(why) };
    }
    match config.machine_version() {
        Some(version) if version < CPU_HOTPLUG_SINCE => {
            unknown("Proxmox VE does not plug single vCPUs into a machine type before 2.7")
        }
        _ => None,
    }
}

/// Proxmox VE plugs each vCPU with the model and the topology of the configuration. Options in `args` come last and
/// override these, so that the plugged vCPUs do not match ("invalid CPU type", "APIC ID … exists").
fn cpu_args(config: &VmConfig, _: StartNode) -> Option<Obstacle> {
    let names = ["cpu", "smp", "machine", "M", "accel", "numa", "readconfig"];
    let option = config.args.first_of(&names)?;
    plugs(config, Hotplug::Cpu)
        .then(|| format!("args sets -{option}, which is incompatible with vCPU hotplug"))
        .and_then(unknown)
}

/// With CPU hotplug, Proxmox VE adds each vCPU but the first as a device. Our slots can lack its socket, or have it filled.
fn devices_in_slots(config: &VmConfig, _: StartNode) -> Option<Obstacle> {
    let slots = config.vcpu_slots?;
    let vcpus = config.vcpus.unwrap_or(config.all_cores());
    let last_fitting = if slots.filling == Filling::All { 1 } else { config.cores };
    (plugs(config, Hotplug::Cpu) && vcpus > last_fitting)
        .then_some("`cpu` in hotplug does not go with the vCPU slots in args")
        .and_then(refused)
}

fn memory_args(config: &VmConfig, _: StartNode) -> Option<Obstacle> {
    // Memory hotplug needs NUMA, whose nodes list the CPUs of the configuration, not those of `-smp`.
    let option = memory_argument(config).or(config.args.first_of(&["smp"]));
    if !plugs(config, Hotplug::Memory) {
        return None;
    }
    let option = option?;
    unknown(format!("args sets -{option}, which may be incompatible with memory hotplug"))
}

/// Whether neither the CPU nor `args` can prevent a start with `memory` in place of the configured size. QEMU refuses memory
/// beyond the address bits of the CPU (hw/i386/pc.c: pc_memory_init); the usual 40 bits hold 512 GiB and the PCI range.
pub fn can_start_larger(config: &VmConfig, memory: Mib, node: StartNode) -> bool {
    let is_narrow = config.custom_cpu
        || matches!(config.address_bits, crate::AddressBits::Exactly(..40))
        || has_narrow_model(config);
    config.is_x86(node.limits)
        && memory <= Mib::gib(512)
        && !is_narrow
        && memory_argument(config).is_none()
}

/// Whether the VM has a 32-bit CPU model.
pub(crate) fn has_narrow_model(config: &VmConfig) -> bool {
    let of_args = config.args.options().filter(|option| option.name == "cpu");
    let of_args = of_args.filter_map(|option| option.value.split(',').next()).last();
    let model = of_args.or(config.cpu_model.as_deref());
    model.is_some_and(|model| MODELS_OF_32_BITS.contains(&model))
}

/// The first option of `args` that can change the size, the layout or the address bits of the memory.
fn memory_argument(config: &VmConfig) -> Option<&'static str> {
    let names = ["m", "numa", "readconfig", "cpu", "machine", "M"];
    let backend = config.args.has("object", "memory-backend").then_some("object");
    config.args.first_of(&names).or(backend)
}

fn virtio_mem(config: &VmConfig, node: StartNode) -> Option<Obstacle> {
    refused(config.virtio_mem?.refusal(config, node.limits)?.to_string())
}

/// Whether `args` can name the size of `resource`, which must then agree with the options of Proxmox VE.
pub(super) fn is_sized_by_args(config: &VmConfig, resource: Resource) -> bool {
    let own = match resource {
        Resource::Cpu => "smp",
        Resource::Memory if config.args.has("object", "memory-backend") => return true,
        Resource::Memory => "m",
    };
    config.args.first_of(&[own, "numa", "readconfig"]).is_some()
}

fn memory_hotplug(config: &VmConfig, node: StartNode) -> Option<Obstacle> {
    if !plugs(config, Hotplug::Memory) {
        return None;
    }
    if !config.is_x86(node.limits) {
        return unknown("DIMMs are known to start on x86_64 only");
    }
    if !config.numa {
        return refused("memory hotplug needs numa: 1");
    }
    if config.has_custom_numa() {
        return refused(
            "memory hotplug does not work with a custom NUMA topology (numa0 to numa7)",
        );
    }
    if config.virtiofs {
        return refused("memory hotplug does not work together with virtiofs");
    }
    if config.custom_cpu {
        return unknown("the address bits of a custom CPU model are not known");
    }
    match node.limits.address_bits {
        None => {
            unknown("the address bits of the node's CPUs are not known, and they limit the memory")
        }
        Some(_) => None,
    }
}

/// Proxmox VE splits the boot memory evenly among the sockets, and QEMU accepts whole parts only.
fn numa(config: &VmConfig, node: StartNode) -> Option<Obstacle> {
    if config.hugepages.is_some() && !config.numa {
        return refused("huge pages need numa: 1");
    }
    if !config.numa {
        return None;
    }
    if config.has_custom_numa() {
        return custom_numa(config);
    }
    let boot = if plugs(config, Hotplug::Memory) {
        Ladder::for_config(config, node.limits.address_bits).fixed()
    } else {
        config.memory
    };
    (!boot.0.is_multiple_of(u64::from(config.sockets.max(1))))
        .then(|| format!("{boot} cannot be split evenly among {} sockets", config.sockets))
        .and_then(refused)
}

/// The memory of the nodes must add up to `memory` (Memory.pm:437). Their cores are not checked.
fn custom_numa(config: &VmConfig) -> Option<Obstacle> {
    let total: Option<Mib> = config.numa_nodes.values().copied().sum();
    match total.filter(|total| *total != config.memory) {
        Some(total) => refused(format!(
            "its NUMA topology (numa0 to numa7) has {total}, which does not match a memory of {}",
            config.memory
        )),
        None => condition("a custom NUMA topology must fit the VM's cores and memory exactly"),
    }
}

fn ladder(config: &VmConfig, node: StartNode) -> Option<Obstacle> {
    if !plugs(config, Hotplug::Memory) {
        return None;
    }
    let ladder = Ladder::for_config(config, node.limits.address_bits);
    match ladder.at_least(config.memory) {
        Some(size) if size == config.memory => None,
        Some(size) => refused(format!(
            "with memory hotplug Proxmox VE does not start a VM of {}; the next size is {size}",
            config.memory
        )),
        None => {
            refused(format!("{} is more than the address bits of the CPU allow", config.memory))
        }
    }
}

/// The start certainly fails if the DIMMs alone take all regions. Below that, it depends on the VM's other memory.
fn vhost(config: &VmConfig, node: StartNode) -> Option<Obstacle> {
    if !plugs(config, Hotplug::Memory) {
        return None;
    }
    let most = node.limits.most_by_vhost(config);
    let most = most.filter(|most| *most < config.memory)?;
    let dimms = Ladder::for_config(config, node.limits.address_bits).dimms(config.memory);
    let why = node.limits.explain_vhost(most);
    match node.limits.vhost_regions {
        Some(regions) if dimms >= regions as usize => refused(why),
        _ => unknown(why),
    }
}

fn cpu_model(config: &VmConfig, _: StartNode) -> Option<Obstacle> {
    let model = config.cpu_model.as_deref()?;
    let narrow = MODELS_OF_32_BITS.contains(&model) && plugs(config, Hotplug::Memory);
    narrow
        .then(|| {
            format!("the CPU model {model} cannot address the range that memory hotplug reserves")
        })
        .and_then(refused)
}

fn huge_pages(config: &VmConfig, _: StartNode) -> Option<Obstacle> {
    let size = match config.hugepages? {
        Hugepages::Gib1 => Mib(1024),
        Hugepages::Any | Hugepages::Mib2 => Mib(2),
    };
    if !config.memory.0.is_multiple_of(size.0) {
        return refused(format!("{} is not a multiple of its huge pages", config.memory));
    }
    let needed = if plugs(config, Hotplug::Memory) {
        format!("{} with DIMMs", config.memory)
    } else {
        config.memory.to_string()
    };
    condition(format!("each NUMA node of the host needs enough free huge pages for {needed}"))
}

fn confidential_vcpus(config: &VmConfig, _: StartNode) -> Option<Obstacle> {
    confidential(config, Hotplug::Cpu)
}

fn confidential_dimms(config: &VmConfig, _: StartNode) -> Option<Obstacle> {
    confidential(config, Hotplug::Memory)
}

fn confidential(config: &VmConfig, feature: Hotplug) -> Option<Obstacle> {
    (config.confidential && plugs(config, feature))
        .then_some(
            "a guest with encrypted memory (amd-sev, intel-tdx) may not support CPU or memory hotplug",
        )
        .and_then(unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: StartNode = StartNode {
        cpus: Some(6),
        limits: DimmLimits { address_bits: Some(46), vhost_regions: Some(64), is_arm: false },
    };

    fn against(config: &str) -> Vec<String> {
        let found = obstacles(&VmConfig::parse(config), NODE);
        found.iter().map(|obstacle| obstacle.why().to_owned()).collect()
    }

    #[test]
    fn a_configuration_that_starts_has_no_obstacles() {
        for config in [
            "memory: 2100\ncores: 6\n",
            "hotplug: cpu,memory\nnuma: 1\nmemory: 2560\ncores: 4\nvcpus: 1\n",
            "args: -device vfio-pci,host=01:00.0\ncores: 2\n",
            "args: -cpu host,kvm=off\ncores: 2\n",
            "arch: aarch64\nmemory: 4096\n",
        ] {
            assert_eq!(against(config), Vec::<String>::new(), "{config}");
        }
    }

    #[test]
    fn each_kind_that_does_not_start_is_named() {
        for (config, part) in [
            ("arch: aarch64\nhotplug: cpu\n", "x86_64 only"),
            ("machine: virt\nhotplug: cpu\n", "x86_64 only"),
            ("sockets: 4\ncores: 2\n", "6 CPUs"),
            ("cores: 2\nvcpus: 3\n", "more than sockets"),
            ("hotplug: cpu\nargs: -cpu host,kvm=off\n", "-cpu"),
            ("hotplug: cpu\nargs: --smp=4\n", "-smp"),
            ("hotplug: memory\nnuma: 1\nmemory: 2048\nargs: -smp 4\n", "-smp"),
            ("hotplug: memory\nmemory: 2048\n", "numa: 1"),
            ("hotplug: memory\nnuma: 1\nmemory: 2100\n", "next size"),
            ("hotplug: memory\nnuma: 1\nmemory: 512\n", "next size"),
            ("hotplug: memory\nnuma: 1\nmemory: 1048576\n", "address bits"),
            ("hotplug: memory\nnuma: 1\nmemory: 2048\nnuma0: cpus=0,memory=2048\n", "numa0"),
            ("hotplug: memory\nnuma: 1\nmemory: 2048\nvirtiofs0: x\n", "virtiofs"),
            ("hotplug: memory\nnuma: 1\nmemory: 2048\nsockets: 3\n", "evenly"),
            ("hotplug: memory\nnuma: 1\nmemory: 2048\ncpu: kvm32\n", "kvm32"),
            ("hotplug: memory\nnuma: 1\nmemory: 2048\ncpu: custom-x\n", "custom CPU model"),
            ("hugepages: 2\nmemory: 2048\n", "numa: 1"),
            ("hotplug: cpu\namd-sev: type=std\n", "encrypted"),
            ("hotplug: cpu\nmachine: pc-i440fx-2.6\n", "before 2.7"),
        ] {
            let found = against(config);
            assert!(found.iter().any(|why| why.contains(part)), "{config}: {found:?}");
        }
    }

    #[test]
    fn more_dimms_than_vhost_has_regions_do_not_start() {
        let found = |gib: u64, vhost_regions| {
            let text = format!(
                "hotplug: memory\nnuma: 1\nnet0: virtio,bridge=vmbr0\nmemory: {}\n",
                Mib::gib(gib).0
            );
            let limits = DimmLimits { vhost_regions, ..NODE.limits };
            obstacles(&VmConfig::parse(&text), StartNode { limits, ..NODE })
        };
        assert_eq!(found(41, Some(64)), []);
        assert!(matches!(found(42, Some(64))[..], [Obstacle::Unknown { .. }]));
        assert!(matches!(found(49, Some(64))[..], [Obstacle::Refused { .. }]));
        assert!(matches!(found(65, None)[..], [Obstacle::Unknown { .. }]));
        assert_eq!(found(65, Some(509)), []);
    }

    #[test]
    fn only_a_size_that_no_node_starts_is_refused_for_all_nodes() {
        let config =
            |mib: u64| VmConfig::parse(&format!("hotplug: memory\nnuma: 1\nmemory: {mib}\n"));
        assert_eq!(refusal(&config(66_560)), None);
        assert!(refusal(&config(65_536)).unwrap().contains("next size"));
        assert!(refusal(&config(1_033_216)).unwrap().contains("address bits"));
    }

    #[test]
    fn a_numa_topology_must_add_up_to_the_memory() {
        let nodes = "numa0: cpus=0,memory=2048\nnuma1: cpus=1,memory=2048\n";
        let refusal = |rest: &str| refusal(&VmConfig::parse(&format!("{nodes}{rest}")));
        assert_eq!(refusal("numa: 1\nmemory: 4096\n"), None);
        assert_eq!(refusal("memory: 8192\n"), None, "it is not in use");
        assert_eq!(
            refusal("numa: 1\nmemory: 8192\n").unwrap(),
            "its NUMA topology (numa0 to numa7) has 4 GiB, which does not match a memory of 8 GiB"
        );
    }

    #[test]
    fn unknown_properties_of_the_node_are_obstacles_to_a_start() {
        let blind = StartNode {
            cpus: None,
            limits: DimmLimits { address_bits: None, vhost_regions: None, is_arm: false },
        };
        let config = VmConfig::parse("hotplug: memory\nnuma: 1\nmemory: 2048\n");
        let unknown = |o: &Obstacle| matches!(o, Obstacle::Unknown { .. });
        assert_eq!(obstacles(&config, blind).iter().filter(|o| unknown(o)).count(), 2);
    }
}
