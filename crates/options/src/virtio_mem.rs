//! The arguments that give a VM a virtio-mem device. Proxmox VE has no option for it, so they go into `args`.
//!
//! QEMU keeps an address range for memory devices. It begins at most 3 GiB above the size of `memory` and ends a little above `maxmem`
//! (hw/i386/pc.c: pc_memory_init). The device lies at the end of that range, so that `memory` can rise without a change of the
//! arguments, and so that DIMMs cannot move it, which would break a migration. Its slot is one that qemu-server leaves free (PCI.pm).

use std::fmt;

use crate::ladder::DimmLimits;
use crate::start_rules::has_narrow_model;
use crate::{AddressBits, Hotplug, VmConfig};
use vm_autoscale_model::{Mib, VirtioMem};

/// The ID of the device in QEMU.
pub const ID: &str = "vmas";
/// The address bits that are assumed for a node that does not report its own. Desktop CPUs of Intel have no more.
pub const USUAL_ADDRESS_BITS: u32 = 39;
/// Each `maxmem` with the address bits that it needs, the smallest first. It leaves room for the PCI range, and for the 255 GiB that QEMU adds for the
/// slots of memory hotplug.
const MAXMEM: [(u32, Mib); 2] = [(USUAL_ADDRESS_BITS, Mib::gib(128)), (40, Mib::gib(512))];
/// The most by which the range for devices begins above `memory`: the hole below 4 GiB, and the alignment.
const HOLE: Mib = Mib::gib(3);
/// Linux uses only whole memory blocks of the device. They have this size, except in a [large guest](VirtioMem::LARGE_GUEST).
const BLOCK: Mib = Mib(128);
const LARGE_BLOCK: Mib = VirtioMem::LARGE_BLOCK;

/// The device in the `args` of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Device {
    maxmem: Mib,
    /// The most that can be plugged.
    pub size: Mib,
    /// The queues of each virtio disk, which versions 0.7 and 0.8 have written beside the device. QEMU must get the same words
    /// for as long as the VM runs.
    pub queues: Option<u32>,
}

/// What the nodes to which a VM can move allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Support {
    /// The address bits of the narrowest node.
    pub address_bits: u32,
    /// Whether the caller may change `args`, which Proxmox VE allows only to root.
    pub may_change_args: bool,
}

impl Default for Support {
    fn default() -> Self {
        Self { address_bits: USUAL_ADDRESS_BITS, may_change_args: true }
    }
}

/// An option that does not go with the device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conflict {
    /// The guest is not Linux on x86.
    System,
    /// `kvm: 0`.
    /// Emulation can corrupt a saved or migrated guest that has a second block of RAM.
    Emulation,
    /// `virtiofsN`.
    /// virtiofs hangs when it reads into plugged memory.
    Virtiofs,
    /// Huge pages, passthrough, encryption, or `args` that lock memory.
    Pinned,
    /// `hotplug` with `memory`.
    MemoryHotplug,
    /// `numaN` with `hostnodes`.
    /// Plugged memory would not be bound to those NUMA nodes.
    Bound,
    /// This word in `args`.
    /// It can change the layout of the memory, or take the slot of the device.
    Argument(&'static str),
    /// See [`VmConfig::has_broken_args`].
    BrokenArgs,
    /// `cpu` has too few address bits, or an unknown number.
    /// The device could lie beyond the addresses of that CPU.
    AddressBits,
    /// `memory` reaches into the address range of the device.
    Memory,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::System => "only Linux on x86_64 (ostype: l26) is known to use virtio-mem",
            Self::Emulation => "with `kvm: 0`, virtio-mem can corrupt a saved or migrated guest",
            Self::Virtiofs => "virtiofs hangs when it reads into the memory of virtio-mem",
            Self::Pinned => {
                "virtio-mem does not go with huge pages, passthrough, or encrypted or locked memory"
            }
            Self::MemoryHotplug => "virtio-mem does not go with memory hotplug",
            Self::Bound => {
                "the memory of virtio-mem would not be bound to the VM's NUMA nodes of the host"
            }
            Self::Argument(word) => {
                return write!(f, "`{word}` in args does not go with virtio-mem");
            }
            Self::BrokenArgs => "a quote in args does not end, so Proxmox VE ignores that option",
            Self::AddressBits => {
                "the CPU of the VM or of a node may have too few address bits for virtio-mem"
            }
            Self::Memory => "the VM's memory leaves no address range for virtio-mem",
        })
    }
}

/// The option of `config` that does not go with the device, if there is one.
pub fn conflict(config: &VmConfig, node: DimmLimits) -> Option<Conflict> {
    let args = &config.args;
    let is_linux = config.is_linux() || config.has_unknown_system();
    let options = [
        (!is_linux || !config.is_x86(node), Conflict::System),
        (config.is_emulated, Conflict::Emulation),
        (config.virtiofs || args.has("device", "vhost-user-fs"), Conflict::Virtiofs),
        (config.pinned_because().is_some(), Conflict::Pinned),
        (config.hotplug.contains(&Hotplug::Memory), Conflict::MemoryHotplug),
        (!config.bound_to.is_empty(), Conflict::Bound),
        (config.has_broken_args, Conflict::BrokenArgs),
        (args.has("device", "bus=pci.2"), Conflict::Argument("bus=pci.2")),
        (args.has("cpu", "phys-bits="), Conflict::Argument("phys-bits")),
        (args.first_of(&["m"]).is_some(), Conflict::Argument("-m")),
        (args.first_of(&["numa"]).is_some(), Conflict::Argument("-numa")),
        (args.first_of(&["machine", "M"]).is_some(), Conflict::Argument("-machine")),
        (args.first_of(&["readconfig"]).is_some(), Conflict::Argument("-readconfig")),
        (config.custom_cpu, Conflict::AddressBits),
    ];
    let first = options.into_iter().find_map(|(has, conflict)| has.then_some(conflict));
    first.or_else(|| config.virtio_mem?.refusal(config, node))
}

/// The address bits of a VM with `config` on a node that has `of_node`.
fn address_bits(config: &VmConfig, of_node: u32) -> u32 {
    match config.address_bits {
        _ if has_narrow_model(config) => 36,
        AddressBits::Exactly(bits) => bits.min(of_node),
        AddressBits::Common | AddressBits::Host => of_node,
    }
}

impl Device {
    /// The device that lets a VM with `config` grow by `growth`, or as far as `node_bits` address bits allow. `memory` can then at least
    /// double. It has the smallest `maxmem` that suffices, so that the VM also starts on a node that is not known yet.
    pub fn for_growth(config: &VmConfig, growth: Mib, node_bits: u32) -> Result<Self, Conflict> {
        let block = if config.memory < VirtioMem::LARGE_GUEST { BLOCK } else { LARGE_BLOCK };
        let wanted = Mib(growth.0.next_multiple_of(block.0));
        let within = |maxmem: Mib| {
            let left = maxmem.saturating_sub(config.memory + config.memory + HOLE);
            Self {
                maxmem,
                size: wanted.min(Mib(left.0 / LARGE_BLOCK.0 * LARGE_BLOCK.0)),
                queues: config.virtio_mem.and_then(|device| device.queues),
            }
        };
        let bits = address_bits(config, node_bits);
        let possible = MAXMEM.into_iter().filter(|(least, _)| bits >= *least);
        let devices = possible.map(|(_, maxmem)| within(maxmem));
        let device = devices.min_by_key(|device| wanted.saturating_sub(device.size));
        match device {
            None => Err(Conflict::AddressBits),
            Some(device) if device.size == Mib::ZERO => Err(Conflict::Memory),
            Some(device) => Ok(device),
        }
    }

    /// The device with a smaller `maxmem` that should replace this one on `node`: one of the same size, or else one with which the VM
    /// starts there at all.
    pub fn narrowed(self, config: &VmConfig, node: DimmLimits) -> Option<Self> {
        let narrow = Self::for_growth(config, self.size, USUAL_ADDRESS_BITS).ok()?;
        let is_better = narrow.size >= self.size || self.refusal(config, node).is_some();
        (is_better && narrow.maxmem < self.maxmem && narrow.refusal(config, node).is_none())
            .then_some(narrow)
    }

    /// The device without its queues, for a VM whose vCPU slots have their own.
    #[must_use]
    pub fn without_queues(self) -> Self {
        Self { queues: None, ..self }
    }

    fn address(self) -> Mib {
        Mib(self.maxmem.saturating_sub(self.size).0 / LARGE_BLOCK.0 * LARGE_BLOCK.0)
    }

    /// The reason why QEMU would not start `config` with this device on `node`.
    pub(crate) fn refusal(self, config: &VmConfig, node: DimmLimits) -> Option<Conflict> {
        let bits = address_bits(config, node.address_bits.unwrap_or(u32::MAX));
        if MAXMEM.iter().all(|(least, most)| bits < *least || self.maxmem > *most) {
            return Some(Conflict::AddressBits);
        }
        (config.memory + HOLE > self.address()).then_some(Conflict::Memory)
    }

    /// Our device in `args`, and the other arguments. A device whose words were edited belongs to the admin.
    pub fn find(args: &str) -> Option<(Self, String)> {
        let number = |before: &str, unit: char| {
            args.split_once(before)?.1.split_once(unit)?.0.parse::<u32>().ok()
        };
        let device = Self {
            maxmem: Mib::gib(number("-m maxmem=", 'G')?.into()),
            size: Mib(number(&format!("id={ID}-mem,size="), 'M')?.into()),
            queues: number("unplugged-inaccessible=off -global virtio-scsi-pci.num_queues=", ' '),
        };
        Some((device, crate::args::without(args, &device.to_string())?))
    }
}

impl fmt::Display for Device {
    /// The words for `args`. `reserve=off` keeps the node from counting memory that is not plugged. Linux before 5.16 refuses the device
    /// without `unplugged-inaccessible=off`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "-m maxmem={}G -object memory-backend-ram,id={ID}-mem,size={}M,reserve=off -device virtio-mem-pci,id={ID},memdev={ID}-mem,\
             bus=pci.2,addr=0x1e,memaddr={:#x},unplugged-inaccessible=off",
            self.maxmem.0 / 1024,
            self.size.0,
            self.address().bytes(),
        )?;
        self.queues.map_or(Ok(()), |queues| {
            write!(f, " -global virtio-scsi-pci.num_queues={queues} -global virtio-blk-pci.num-queues={queues}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: DimmLimits =
        DimmLimits { address_bits: Some(46), vhost_regions: None, is_arm: false };

    fn device(options: &str, growth: u64, address_bits: u32) -> Result<Device, Conflict> {
        Device::for_growth(&VmConfig::parse(options), Mib(growth), address_bits)
    }

    #[test]
    fn maxmem_is_the_smallest_that_suffices_and_that_the_cpu_allows() {
        let maxmem = |options, bits| device(options, 4096, bits).map(|it| it.maxmem.0 / 1024);
        assert_eq!(maxmem("memory: 4096", 46), Ok(128));
        assert_eq!(maxmem("memory: 65536", 46), Ok(512));
        assert_eq!(maxmem("memory: 65536", 39), Err(Conflict::Memory));
        assert_eq!(maxmem("memory: 65536\ncpu: host,phys-bits=39", 46), Err(Conflict::Memory));
        assert_eq!(maxmem("memory: 4096", 36), Err(Conflict::AddressBits));
        for narrow in ["cpu: kvm32", "args: -cpu kvm32,+sse3"] {
            assert_eq!(maxmem(narrow, 46), Err(Conflict::AddressBits));
        }
    }

    #[test]
    fn a_wide_device_is_narrowed_unless_it_would_lose_a_range_that_the_node_allows() {
        let narrowed = |memory: u64, size: u64, bits| {
            let wide = Device { maxmem: Mib::gib(512), size: Mib::gib(size), queues: None };
            let node = DimmLimits { address_bits: Some(bits), ..NODE };
            let config = VmConfig::parse(&format!("memory: {}", memory * 1024));
            wide.narrowed(&config, node).map(|it| it.size.0 / 1024)
        };
        assert_eq!(narrowed(4, 4, 46), Some(4));
        assert_eq!(narrowed(48, 48, 46), None);
        assert_eq!(narrowed(48, 48, 39), Some(28));
        assert_eq!(narrowed(64, 64, 39), None);
    }

    #[test]
    fn the_arguments_of_the_admin_survive_each_change() {
        let [small, large] = [4000, 8192].map(|growth| device("memory: 4096", growth, 46).unwrap());
        assert_eq!(small.size, Mib(4096));
        let large = Device { queues: Some(4), ..large };
        let replaced_in = |args: Option<&str>, virtio_mem| {
            crate::OwnArgs { virtio_mem, vcpu_slots: None }.written_to(args)
        };
        for own in [None, Some("-fw_cfg 'name=opt/a,string=b  c' -no-hpet")] {
            let first = replaced_in(own, Some(small));
            let second = replaced_in(first.as_deref(), Some(large)).unwrap();
            let config = VmConfig::parse(&format!("memory: 4096\nostype: l26\nargs: {second}"));
            assert_eq!((config.virtio_mem, conflict(&config, NODE)), (Some(large), None));
            assert_eq!(replaced_in(Some(&second), None).as_deref(), own);
        }
        assert_eq!(Device::find(&format!("{small},node=1")), None);
    }

    #[test]
    fn options_that_do_not_go_with_the_device_are_found() {
        let device = device("memory: 4096", 4096, 46).unwrap();
        for (more, expected) in [
            (" -overcommit mem-lock=on", Conflict::Pinned),
            (" -numa node", Conflict::Argument("-numa")),
            (" -cpu host,phys-bits=36", Conflict::Argument("phys-bits")),
            (" -fw_cfg 'name=a", Conflict::BrokenArgs),
            (" -device vhost-user-fs-pci,tag=a", Conflict::Virtiofs),
            ("\nvirtiofs0: share", Conflict::Virtiofs),
            ("\nhostpci0: 01:00.0", Conflict::Pinned),
            ("\nhugepages: 2", Conflict::Pinned),
            ("\nhotplug: memory", Conflict::MemoryHotplug),
            ("\nkvm: 0", Conflict::Emulation),
            ("\nostype: win11", Conflict::System),
            ("\ncpu: host,phys-bits=38", Conflict::AddressBits),
            ("\nmemory: 520000", Conflict::Memory),
        ] {
            let config = VmConfig::parse(&format!("args: {device}{more}"));
            assert_eq!(conflict(&config, NODE), Some(expected), "{more}");
        }
    }
}
