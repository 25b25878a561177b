//! The recommended size: the fixed size that a guest needs without the agent.
//!
//! A fixed size cannot follow a rise, so its headroom is larger than that of a policy. The values were chosen on public
//! traces; docs/dev/measurements.md has the results.

use crate::{Amount, Cores, GuestKind, Mib, Percent, Resource};

/// The headroom of CPU. Its peaks vary much more than those of memory, and an idle vCPU costs the node nothing.
const CPU_HEADROOM: Percent = Percent::whole(100);
/// The headroom of memory.
const MEMORY_HEADROOM: Percent = Percent::whole(40);
/// The step of a container's memory, and its least headroom.
const CONTAINER_STEP: Mib = Mib(128);
/// The smallest step of a VM's memory, and its least headroom.
const VM_STEP: Mib = Mib(512);
/// The memory with which a VM boots if it has memory hotplug.
const VM_LEAST: Mib = Mib::gib(1);
/// The number of DIMMs after which Proxmox VE doubles their size (QemuServer/Memory.pm: foreach_dimm).
const DIMMS_OF_A_SIZE: u64 = 32;

/// The recommended size: `peak` with headroom, rounded up to a size that `qm set` or `pct set` accepts. The peak of
/// CPU is the mean of the busiest minute, and that of memory is the highest reading.
///
/// The result ignores the present size of the guest and the size of its node.
pub fn sufficient_size(kind: GuestKind, peak: Amount) -> Amount {
    match peak {
        Amount::Cpu(peak) => {
            let wanted = Cores::from_f64(peak.as_f64() * (1.0 + CPU_HEADROOM.fraction()));
            Amount::Cpu(Cores::whole(wanted.ceil().max(1)))
        }
        Amount::Memory(peak) => {
            let headroom = Mib::from_f64(MEMORY_HEADROOM.share_of(peak.as_f64()));
            let wanted = |least: Mib| peak.0.saturating_add(headroom.max(least).0);
            Amount::Memory(Mib(match kind {
                GuestKind::Qemu => in_whole_dimms(wanted(VM_STEP)),
                GuestKind::Lxc => round_up(wanted(CONTAINER_STEP), CONTAINER_STEP.0),
            }))
        }
    }
}

/// The least memory that one cut leaves to a VM of this `size`. Java, Node.js and databases size themselves by the total
/// memory, and no reading shows how little of it they can take.
pub fn least_after_one_cut(size: Mib) -> Mib {
    Mib(size.0.div_ceil(2))
}

/// Whether a cut of `resource` from `size` to `smaller` is worth a change. Both are in cores or MiB.
pub fn is_worth_a_cut(resource: Resource, size: f64, smaller: f64) -> bool {
    let (fraction, least) = match resource {
        Resource::Cpu => (0.5, 2.0),
        Resource::Memory => (0.25, 1024.0),
    };
    size - smaller >= (size * fraction).max(least)
}

/// The smallest size from `mib` on at which a DIMM ends. A VM with memory hotplug accepts no other size.
fn in_whole_dimms(mib: u64) -> u64 {
    let mut start = VM_LEAST.0;
    let mut dimm = VM_STEP.0;
    loop {
        let end = start.saturating_add(dimm.saturating_mul(DIMMS_OF_A_SIZE));
        if mib <= end {
            return start.saturating_add(round_up(mib.saturating_sub(start), dimm));
        }
        start = end;
        dimm *= 2;
    }
}

fn round_up(value: u64, step: u64) -> u64 {
    value.div_ceil(step).saturating_mul(step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_is_twice_the_peak_in_whole_cores() {
        let size = |peak: f64| sufficient_size(GuestKind::Qemu, Resource::Cpu.amount(peak)).value();
        assert_eq!([0.0, 0.5, 0.51, 2.935].map(size), [1.0, 1.0, 2.0, 6.0]);
    }

    #[test]
    fn the_memory_of_a_vm_ends_with_a_dimm() {
        let size = |peak| sufficient_size(GuestKind::Qemu, Amount::Memory(Mib(peak))).value();
        let gib = [0, 600, 1600, 12_400, 12_500, 35_900].map(|peak| size(peak) / 1024.0);
        assert_eq!(gib, [1.0, 1.5, 2.5, 17.0, 18.0, 51.0]);
        assert_eq!(size(u64::MAX), u64::MAX as f64);
    }

    #[test]
    fn a_small_container_gets_a_small_size() {
        let size = |peak| sufficient_size(GuestKind::Lxc, Amount::Memory(Mib(peak))).value();
        assert_eq!([120, 300, 1900].map(size), [256.0, 512.0, 2688.0]);
    }
}
