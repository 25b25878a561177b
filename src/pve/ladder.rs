//! The memory sizes that a VM with memory hotplug can have. Proxmox VE plugs modules of fixed sizes in a fixed order
//! (qemu-server: Memory.pm: foreach_dimm, get_max_mem).

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use super::config_file::{AddressBits, Hugepages, VmConfig};
use crate::host::ReadError;
use crate::host::file::read_lines;
use crate::model::{Mib, lock};
use crate::paths::Layout;

/// The memory that is not in modules (Memory.pm: $STATICMEM).
const STATIC: Mib = Mib(1024);
/// The size of the first modules. With huge pages of 1 GiB, it is twice as large.
pub const SMALLEST_MODULE: Mib = Mib(512);
/// The number of modules of one size. After that, the size doubles.
const PER_SIZE: usize = 32;
/// The number of memory slots with which QEMU is started.
const SLOTS: usize = 255;
/// The largest memory that Proxmox VE gives to a VM.
const MOST: Mib = Mib(4_194_304);
/// The number of address bits that Proxmox VE assumes for CPU models other than the node's own.
const COMMON_BITS: u32 = 40;
/// The number of address bits if those of the node cannot be read.
const FALLBACK_BITS: u32 = 36;

/// The ladder of one VM: its possible memory sizes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ladder {
    fixed: Mib,
    first: Mib,
    most: Mib,
}

impl Ladder {
    /// The ladder of a VM with this configuration, on a node whose CPUs have `host_bits` address bits.
    pub fn for_config(config: &VmConfig, host_bits: Option<u32>) -> Self {
        let (fixed, first) = match config.hugepages {
            Some(Hugepages::Gib1) => (
                Mib(STATIC.0.saturating_mul(config.sockets.into())),
                Mib(SMALLEST_MODULE.0 * 2),
            ),
            _ => (STATIC, SMALLEST_MODULE),
        };
        let host = host_bits.unwrap_or(FALLBACK_BITS);
        let bits = match config.address_bits {
            AddressBits::Common => host.min(COMMON_BITS),
            AddressBits::Host => host,
            AddressBits::Exactly(bits) => bits,
        };
        // Proxmox VE rounds the bits down to an even number, and uses half of the address space.
        let reach = 1u64
            .checked_shl((bits & !1).saturating_sub(21))
            .unwrap_or(MOST.0);
        Self {
            fixed,
            first,
            most: Mib(reach.min(MOST.0)),
        }
    }

    /// The memory of the VM without modules.
    pub fn fixed(&self) -> Mib {
        self.fixed
    }

    /// The possible sizes in ascending order, from no module to the maximum.
    pub fn sizes(&self) -> impl Iterator<Item = Mib> + use<> {
        let (mut total, first, most) = (self.fixed, self.first, self.most);
        let plugged = (0..SLOTS).map(move |slot| {
            total = total + Mib(first.0 << (slot / PER_SIZE));
            total
        });
        std::iter::once(self.fixed)
            .chain(plugged)
            .take_while(move |size| *size <= most)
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

/// The address bits of the node's CPUs, from /proc/cpuinfo. Only the entry of the first CPU is read, as Proxmox VE does
/// (qemu-server: Helpers.pm: get_host_phys_address_bits): on a node with 768 CPUs, the file has more than a mebibyte.
///
/// # Errors
/// When the address bits cannot be read.
pub fn host_address_bits(layout: &Layout) -> Result<u32, ReadError> {
    let path = layout.proc().join("cpuinfo");
    let mut bits = None;
    read_lines(&path, |line| {
        let Some(rest) = line.strip_prefix("address sizes") else {
            return ControlFlow::Continue(());
        };
        let number = rest.trim_start_matches([' ', '\t', ':']).split(' ').next();
        bits = number.and_then(|bits| bits.parse().ok());
        ControlFlow::Break(())
    })?;
    bits.ok_or_else(|| {
        ReadError::content(&path, "expected a line 'address sizes : N bits physical'")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ladder(config: &str) -> Ladder {
        Ladder::for_config(&VmConfig::parse(config), Some(46))
    }

    #[test]
    fn sizes_are_those_of_pves_table() {
        let sizes: Vec<u64> = ladder("memory: 2048\ncpu: host\n")
            .sizes()
            .map(|m| m.0)
            .collect();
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
            assert_eq!(sizes[after], total, "{after} modules");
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
            Ladder::for_config(&VmConfig::parse(config), bits)
                .sizes()
                .last()
                .unwrap()
                .0
        };
        assert!(most("cpu: host\n", Some(39)) <= 131_072);
        assert_eq!(most("cpu: kvm64\n", Some(46)), 508_928);
        assert_eq!(
            most("cpu: kvm64,phys-bits=host\n", Some(39)),
            115_712 + 3 * 4096
        );
        assert_eq!(
            most("cpu: kvm64,phys-bits=36\n", Some(46)),
            17_408 + 15 * 1024
        );
        assert_eq!(most("memory: 512\n", None), 17_408 + 15 * 1024);
    }

    #[test]
    fn the_address_bits_of_a_node_with_768_cpus_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        std::fs::create_dir_all(layout.proc()).unwrap();
        let flags = "fpu vme de pse tsc msr pae mce cx8 apic ".repeat(40);
        let one = |n: u32| {
            format!(
                "processor\t: {n}\nflags\t\t: {flags}\naddress sizes\t: 52 bits physical, 57 bits virtual\n\n"
            )
        };
        let text: String = (0..768).map(one).collect();
        assert!(text.len() > 1 << 20);
        let path = layout.proc().join("cpuinfo");
        std::fs::write(&path, text).unwrap();
        assert_eq!(host_address_bits(&layout).unwrap(), 52);
        std::fs::write(&path, "processor\t: 0\n").unwrap();
        let why = host_address_bits(&layout).unwrap_err().to_string();
        assert!(why.contains("address sizes"), "{why}");
    }

    #[test]
    fn huge_pages_of_1_gib_begin_with_1_gib_for_each_socket() {
        let sizes: Vec<u64> = ladder("sockets: 2\nhugepages: 1024\n")
            .sizes()
            .take(3)
            .map(|m| m.0)
            .collect();
        assert_eq!(sizes, [2048, 3072, 4096]);
    }
}
