//! The memory sizes that a VM with memory hotplug can have. Proxmox VE plugs DIMMs of fixed sizes in a fixed order
//! (qemu-server: Memory.pm: foreach_dimm, get_max_mem). For a VM with a vhost device, the node's kernel limits their number.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::config_file::{AddressBits, Hugepages, VmConfig};
use vm_autoscale_model::{Mib, lock};

/// The memory that is not in DIMMs (Memory.pm: $STATICMEM).
const STATIC: Mib = Mib(1024);
/// The size of the first DIMMs. With huge pages of 1 GiB, it is twice as large.
pub const SMALLEST_DIMM: Mib = Mib(512);
/// The number of DIMMs of one size. After that, the size doubles.
const PER_SIZE: usize = 32;
/// The number of memory slots with which QEMU is started.
const SLOTS: usize = 255;
/// The largest memory that Proxmox VE gives to a VM.
const MOST: Mib = Mib(4_194_304);
/// The number of address bits that Proxmox VE assumes for CPU models other than the node's own.
const COMMON_BITS: u32 = 40;
/// The number of address bits if those of the node cannot be read.
const FALLBACK_BITS: u32 = 36;
/// The number of memory regions of a vhost device unless the admin changes it (Linux: drivers/vhost/vhost.c:
/// max_mem_regions). QEMU needs one for each DIMM, and refuses a DIMM when none is left, at the start as well as
/// later (QEMU: hw/mem/memory-device.c: memory_device_check_addable).
const VHOST_REGIONS: u32 = 64;
/// The regions that are left to the pieces into which the firmware cuts the first mebibyte. The boot memory of each
/// socket takes one more. The number is a margin, not a measurement.
const REGIONS_OF_FIRMWARE: u32 = 7;
/// The regions that are left to the memory of each passed-through device. This is a margin, too.
const REGIONS_OF_DEVICE: u32 = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DimmLimits {
    pub address_bits: Option<u32>,
    /// The number of memory regions of a vhost device, if known.
    pub vhost_regions: Option<u32>,
    pub is_arm: bool,
}

impl DimmLimits {
    pub(super) fn with_default_regions(self) -> Self {
        Self { vhost_regions: None, ..self }
    }

    /// The largest safe memory of a VM with `config`, if the regions of vhost allow less than Proxmox VE does.
    pub(super) fn most_by_vhost(self, config: &VmConfig) -> Option<Mib> {
        let safe = Some(Ladder::on_node(config, self)).filter(|ladder| ladder.slots < SLOTS);
        let safe = safe?.largest();
        (safe < Ladder::for_config(config, self.address_bits).largest()).then_some(safe)
    }

    /// The reason why vhost allows no more than `most`, with the remedy, as the end of a sentence.
    pub(super) fn explain_vhost(self, most: Mib) -> String {
        let regions = match self.vhost_regions {
            Some(regions) => format!("the node has {regions}"),
            None => format!("the node's limit is unknown, so {VHOST_REGIONS} are assumed"),
        };
        format!(
            "with a virtio network card, each DIMM takes a memory region of vhost ({regions}), and QEMU may \
             not start with more than {most}; to allow more, write `options vhost max_mem_regions=509` into \
             /etc/modprobe.d/vhost.conf on every node and reboot the nodes"
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ladder {
    fixed: Mib,
    first: Mib,
    most: Mib,
    slots: usize,
}

impl Ladder {
    /// All sizes that Proxmox VE accepts for a VM with this configuration, on a node whose CPUs have `host_bits` address bits.
    pub fn for_config(config: &VmConfig, host_bits: Option<u32>) -> Self {
        let (fixed, first) = match config.hugepages {
            Some(Hugepages::Gib1) => {
                (Mib(STATIC.0.saturating_mul(config.sockets.into())), Mib(SMALLEST_DIMM.0 * 2))
            }
            _ => (STATIC, SMALLEST_DIMM),
        };
        let host = host_bits.unwrap_or(FALLBACK_BITS);
        let bits = match config.address_bits {
            AddressBits::Common => host.min(COMMON_BITS),
            AddressBits::Host => host,
            AddressBits::Exactly(bits) => bits,
        };
        // Proxmox VE rounds the bits down to an even number, and uses half of the address space.
        let reach = 1u64.checked_shl((bits & !1).saturating_sub(21)).unwrap_or(MOST.0);
        Self { fixed, first, most: Mib(reach.min(MOST.0)), slots: SLOTS }
    }

    /// The sizes that QEMU accepts too, while the VM runs and at its next start with its pending values.
    pub fn on_node(config: &VmConfig, limits: DimmLimits) -> Self {
        let mut ladder = Self::for_config(config, limits.address_bits);
        let regions = limits.vhost_regions.unwrap_or(VHOST_REGIONS);
        for config in [config, config.next()] {
            if config.vhost {
                let devices = config.pci_devices.max(config.passthrough.into());
                let free = regions
                    .saturating_sub(REGIONS_OF_FIRMWARE)
                    .saturating_sub(config.sockets)
                    .saturating_sub(devices.saturating_mul(REGIONS_OF_DEVICE));
                ladder.slots = ladder.slots.min(free as usize);
            }
        }
        ladder
    }

    /// The same ladder with at least the DIMMs that a VM of `memory` has, so that the VM can give them back.
    pub fn including(self, memory: Mib) -> Self {
        let all = Self { slots: SLOTS, ..self };
        Self { slots: self.slots.max(all.dimms(memory)).min(SLOTS), ..self }
    }

    /// The number of DIMMs with which the VM has at least `memory`.
    pub fn dimms(&self, memory: Mib) -> usize {
        self.sizes().take_while(|size| *size < memory).count()
    }

    pub fn largest(&self) -> Mib {
        self.sizes().last().unwrap_or(self.fixed)
    }

    /// The memory of the VM without DIMMs.
    pub fn fixed(&self) -> Mib {
        self.fixed
    }

    /// The possible sizes in ascending order, from no DIMM to the maximum.
    pub fn sizes(&self) -> impl Iterator<Item = Mib> + use<> {
        let mut total = self.fixed;
        let first = self.first;
        let most = self.most;
        let plugged = (0..self.slots).map(move |slot| {
            total = total + Mib(first.0 << (slot / PER_SIZE));
            total
        });
        std::iter::once(self.fixed).chain(plugged).take_while(move |size| *size <= most)
    }

    /// [`Self::sizes`] as a list that all VMs with this ladder share. Most nodes have one or two ladders.
    pub fn shared_sizes(&self) -> Arc<[Mib]> {
        static LISTS: Mutex<BTreeMap<Ladder, Arc<[Mib]>>> = Mutex::new(BTreeMap::new());
        // The map is consistent even after a panic.
        let mut lists = lock(&LISTS);
        if let Some(list) = lists.get(self) {
            return Arc::clone(list);
        }
        lists.retain(|_, list| Arc::strong_count(list) > 1);
        Arc::clone(lists.entry(self.clone()).or_insert(self.sizes().collect()))
    }

    /// The smallest size of at least `memory`, to which Proxmox VE rounds up when a VM grows; `None` above the maximum.
    pub fn at_least(&self, memory: Mib) -> Option<Mib> {
        self.sizes().find(|size| *size >= memory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ladder(config: &str) -> Ladder {
        Ladder::for_config(&VmConfig::parse(config), Some(46))
    }

    #[test]
    fn sizes_are_those_of_pves_table() {
        let sizes: Vec<u64> = ladder("memory: 2048\ncpu: host\n").sizes().map(|m| m.0).collect();
        assert_eq!(sizes[..3], [1024, 1536, 2048]);
        for (after, total) in [
            (32, 17_408),
            (64, 50_176),
            (96, 115_712),
            (128, 246_784),
            (160, 508_928),
            (192, 1_033_216),
            (224, 2_081_792),
            (255, 4_178_944 - 65_536),
        ] {
            assert_eq!(sizes[after], total, "{after} DIMMs");
        }
    }

    #[test]
    fn an_unaligned_size_is_rounded_up_as_pve_does_when_it_grows() {
        // Recorded in 14-memory-odd-2100.txt.
        for memory in [2100, 2560] {
            let size = ladder("memory: 2048\n").at_least(Mib(memory));
            assert_eq!(size, Some(Mib(2560)), "{memory}");
        }
    }

    #[test]
    fn the_cpus_address_bits_bound_it() {
        let most = |config: &str, bits| {
            Ladder::for_config(&VmConfig::parse(config), bits).sizes().last().unwrap().0
        };
        assert!(most("cpu: host\n", Some(39)) <= 131_072);
        assert_eq!(most("cpu: kvm64\n", Some(46)), 508_928);
        assert_eq!(most("cpu: kvm64,phys-bits=host\n", Some(39)), 115_712 + 3 * 4096);
        assert_eq!(most("cpu: kvm64,phys-bits=36\n", Some(46)), 17_408 + 15 * 1024);
        assert_eq!(most("memory: 512\n", None), 17_408 + 15 * 1024);
    }

    #[test]
    fn the_regions_of_vhost_bound_it() {
        let card = "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0\n";
        let on_node = |config: &str, vhost_regions| {
            let limits = DimmLimits { address_bits: Some(46), vhost_regions, is_arm: false };
            Ladder::on_node(&VmConfig::parse(config), limits)
        };
        for (config, regions, gib) in [
            (card.to_owned(), Some(64), 41),
            (card.to_owned(), None, 41),
            (card.to_owned(), Some(509), 497),
            (card.to_owned(), Some(0), 1),
            (format!("{card}sockets: 4\n"), Some(64), 38),
            (format!("{card}hostpci0: 1\nhostpci1: 2\n"), Some(64), 25),
            (format!("cores: 1\n[PENDING]\n{card}"), Some(64), 41),
            (card.replace("virtio", "e1000"), Some(64), 497),
        ] {
            let largest = on_node(&config, regions).largest();
            assert_eq!(largest, Mib::gib(gib), "{config}{regions:?}");
        }
        for (has, largest) in [(8, 41), (43, 43)] {
            let ladder = on_node(card, Some(64)).including(Mib::gib(has));
            assert_eq!(ladder.largest(), Mib::gib(largest));
        }
    }

    #[test]
    fn huge_pages_of_1_gib_begin_with_1_gib_for_each_socket() {
        let sizes: Vec<u64> =
            ladder("sockets: 2\nhugepages: 1024\n").sizes().take(3).map(|m| m.0).collect();
        assert_eq!(sizes, [2048, 3072, 4096]);
    }
}
