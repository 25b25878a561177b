//! The arguments that give a VM a virtio-mem device. Proxmox VE has no option for it, so they go into `args`.
//!
//! QEMU keeps an address range for memory devices. It begins at most 3 GiB above the size of `memory` and ends a little above `maxmem`
//! (hw/i386/pc.c: pc_memory_init). The device lies at the end of that range, so that `memory` can rise without a change of the
//! arguments, and so that DIMMs cannot move it, which would break a migration. Its slot is one that qemu-server leaves free (PCI.pm).

use std::fmt;

use crate::ladder::DimmLimits;
use crate::start_rules::{has_narrow_model, memory_argument};
use crate::{AddressBits, Hotplug, VmConfig};
use vm_autoscale_model::Mib;

/// The ID of the device in QEMU.
pub(crate) const ID: &str = "vmas";
/// The address bits that are assumed for a node that does not report its own. Desktop CPUs of Intel have no more.
pub const USUAL_ADDRESS_BITS: u32 = 39;
/// Each `maxmem` with the address bits that it needs. It leaves room for the PCI range, and for the 255 GiB that QEMU adds for the
/// slots of memory hotplug.
const MAXMEM: [(u32, Mib); 2] = [(40, Mib::gib(512)), (USUAL_ADDRESS_BITS, Mib::gib(128))];
/// The most by which the range for devices begins above `memory`: the hole below 4 GiB, and the alignment.
const HOLE: Mib = Mib::gib(3);
/// Linux uses only whole memory blocks of the device. They have 128 MiB, and up to 2 GiB from about 64 GiB of boot memory on
/// (arch/x86/mm/init_64.c: probe_memory_block_size).
const BLOCK: Mib = Mib(128);
const LARGE_BLOCK: Mib = Mib::gib(2);
const LARGE_GUEST: Mib = Mib::gib(60);

/// The device in the `args` of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Device {
    maxmem: Mib,
    /// The most that can be plugged.
    pub size: Mib,
}

/// What the nodes to which a VM can move allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Support {
    /// The address bits of the narrowest node.
    pub address_bits: u32,
    /// Whether `memory.method: auto` may add a device. That waits until each agent counts plugged memory.
    pub is_default: bool,
}

impl Default for Support {
    fn default() -> Self {
        Self {
            address_bits: USUAL_ADDRESS_BITS,
            is_default: true,
        }
    }
}

/// An option that does not go with the device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Conflict {
    /// The guest is not Linux on x86.
    System,
    /// `kvm: 0`.
    Emulation,
    /// `virtiofsN`.
    Virtiofs,
    /// Huge pages, passthrough, encryption, or `args` that lock memory.
    Pinned,
    /// `hotplug` with `memory`.
    MemoryHotplug,
    /// `numaN` with `hostnodes`.
    Bound,
    /// This word in `args`.
    Argument(&'static str),
    /// `cpu` has too few address bits, or an unknown number.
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
                return write!(f, "`{word}` in args may not go with virtio-mem");
            }
            Self::AddressBits => "the VM's CPU may have too few address bits for virtio-mem",
            Self::Memory => "the VM's memory leaves no address range for virtio-mem",
        })
    }
}

/// The option of `config` that does not go with the device, if there is one. The node matters only for the architecture.
pub fn conflict(config: &VmConfig, node: DimmLimits) -> Option<Conflict> {
    let args = config.args.as_deref().unwrap_or_default();
    let is_linux = config.is_linux() || config.has_unknown_system();
    let options = [
        (!is_linux || !config.is_x86(node), Conflict::System),
        (config.is_emulated, Conflict::Emulation),
        (config.virtiofs, Conflict::Virtiofs),
        (config.pinned_because().is_some(), Conflict::Pinned),
        (
            config.hotplug.contains(&Hotplug::Memory),
            Conflict::MemoryHotplug,
        ),
        (!config.bound_to.is_empty(), Conflict::Bound),
        (args.contains("bus=pci.2"), Conflict::Argument("bus=pci.2")),
        (config.custom_cpu, Conflict::AddressBits),
    ];
    let first = options
        .into_iter()
        .find_map(|(has, conflict)| has.then_some(conflict));
    (first.or_else(|| memory_argument(config).map(Conflict::Argument)))
        .or_else(|| config.virtio_mem?.refusal(config))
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
    /// The device that lets a VM with `config` grow by `growth`, or as far as its address bits allow. `memory` can then at least double.
    ///
    /// # Errors
    /// The address bits leave no room.
    pub fn for_growth(config: &VmConfig, growth: Mib, support: Support) -> Result<Self, Conflict> {
        let bits = address_bits(config, support.address_bits);
        let mut sizes = MAXMEM.into_iter();
        let (_, maxmem) = sizes
            .find(|(least, _)| bits >= *least)
            .ok_or(Conflict::AddressBits)?;
        let block = if config.memory < LARGE_GUEST {
            BLOCK
        } else {
            LARGE_BLOCK
        };
        let left = maxmem.saturating_sub(config.memory + config.memory + HOLE);
        let size = (growth.0.next_multiple_of(block.0)).min(left.0 / LARGE_BLOCK.0 * LARGE_BLOCK.0);
        (size > 0)
            .then_some(Self {
                maxmem,
                size: Mib(size),
            })
            .ok_or(Conflict::Memory)
    }

    fn address(self) -> Mib {
        Mib(self.maxmem.saturating_sub(self.size).0 / LARGE_BLOCK.0 * LARGE_BLOCK.0)
    }

    /// The reason why QEMU would not start `config` with this device.
    pub(crate) fn refusal(self, config: &VmConfig) -> Option<Conflict> {
        let bits = address_bits(config, u32::MAX);
        if MAXMEM
            .iter()
            .all(|(least, most)| bits < *least || self.maxmem > *most)
        {
            return Some(Conflict::AddressBits);
        }
        (config.memory + HOLE > self.address()).then_some(Conflict::Memory)
    }

    /// Our device in `args`, and the other arguments. A device whose words were edited belongs to the admin.
    pub fn find(args: &str) -> Option<(Self, String)> {
        let number = |before: &str, unit: char| {
            args.split_once(before)?
                .1
                .split_once(unit)?
                .0
                .parse::<u32>()
                .ok()
        };
        let device = Self {
            maxmem: Mib::gib(number("-m maxmem=", 'G')?.into()),
            size: Mib(number(&format!("id={ID}-mem,size="), 'M')?.into()),
        };
        let (before, after) = args.split_once(&device.to_string())?;
        let rest = format!("{before}{}", after.trim_start());
        (after.is_empty() || after.starts_with(' ')).then(|| (device, rest.trim_end().to_owned()))
    }

    /// `args` with `device` in place of our earlier one; `None` if nothing is left. It comes first, so that no quote of the admin can
    /// change its meaning.
    pub fn replaced_in(args: Option<&str>, device: Option<Self>) -> Option<String> {
        let args = args.unwrap_or_default();
        let rest = Self::find(args).map_or_else(|| args.to_owned(), |(_, rest)| rest);
        let device = device.map(|device| device.to_string()).unwrap_or_default();
        Some(format!("{device} {rest}").trim().to_owned()).filter(|args| !args.is_empty())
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
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: DimmLimits = DimmLimits {
        address_bits: Some(46),
        vhost_regions: None,
        is_arm: false,
    };

    fn device(options: &str, growth: u64, address_bits: u32) -> Result<Device, Conflict> {
        let support = Support {
            address_bits,
            is_default: true,
        };
        Device::for_growth(&VmConfig::parse(options), Mib(growth), support)
    }

    #[test]
    fn maxmem_follows_the_narrowest_node_and_the_cpu_of_the_vm() {
        let maxmem = |options, bits| device(options, 4096, bits).map(|it| it.maxmem.0 / 1024);
        assert_eq!(maxmem("memory: 4096", 46), Ok(512));
        assert_eq!(maxmem("memory: 4096", 39), Ok(128));
        assert_eq!(maxmem("memory: 4096\ncpu: host,phys-bits=39", 46), Ok(128));
        assert_eq!(maxmem("memory: 4096", 36), Err(Conflict::AddressBits));
        assert_eq!(
            maxmem("memory: 4096\ncpu: kvm32", 46),
            Err(Conflict::AddressBits)
        );
        assert_eq!(maxmem("memory: 65536", 39), Err(Conflict::Memory));
    }

    #[test]
    fn the_arguments_of_the_admin_survive_each_change() {
        let [small, large] = [4000, 8192].map(|growth| device("memory: 4096", growth, 46).unwrap());
        assert_eq!(small.size, Mib(4096));
        for own in [None, Some("-fw_cfg 'name=opt/a,string=b  c' -no-hpet")] {
            let first = Device::replaced_in(own, Some(small));
            let second = Device::replaced_in(first.as_deref(), Some(large)).unwrap();
            let config = VmConfig::parse(&format!("memory: 4096\nostype: l26\nargs: {second}"));
            assert_eq!(
                (config.virtio_mem, conflict(&config, NODE)),
                (Some(large), None)
            );
            assert_eq!(Device::replaced_in(Some(&second), None).as_deref(), own);
        }
        assert_eq!(Device::find(&format!("{small},node=1")), None);
    }

    #[test]
    fn options_that_do_not_go_with_the_device_are_found() {
        let device = device("memory: 4096", 4096, 46).unwrap();
        for (more, expected) in [
            (" -overcommit mem-lock=on", Conflict::Pinned),
            (" -numa node", Conflict::Argument("numa")),
            ("\nvirtiofs0: share", Conflict::Virtiofs),
            ("\nhostpci0: 01:00.0", Conflict::Pinned),
            ("\nhugepages: 2", Conflict::Pinned),
            ("\nhotplug: memory", Conflict::MemoryHotplug),
            ("\nkvm: 0", Conflict::Emulation),
            ("\nostype: win11", Conflict::System),
            ("\ncpu: host,phys-bits=39", Conflict::AddressBits),
            ("\nmemory: 520000", Conflict::Memory),
        ] {
            let config = VmConfig::parse(&format!("args: {device}{more}"));
            assert_eq!(conflict(&config, NODE), Some(expected), "{more}");
        }
    }
}
