//! Tests of the growth that a VM of 8 GiB gets at its boot.

use super::*;
use vm_autoscale_model::{Capability, CapabilityCause, VirtioMem};

/// A VM that has 4 GiB plugged and may have 16 GiB, after it has needed each of these MiB for a minute.
fn after_needs(needs: &[u64]) -> Harness {
    let mut vm = vm(101);
    let (memory, most) = (Mib::gib(8), Mib::gib(8));
    (vm.configured_options.memory, vm.configured_options.virtio_mem) = (memory, most);
    (vm.configured_options.balloon, vm.configured_options.shares) = (None, None);
    (vm.memory.balloon.configured, vm.memory.balloon.shares) = (None, None);
    vm.memory.configured = memory;
    vm.memory.total = Reading::known(memory, NOW, Source::Qemu);
    vm.memory.balloon.actual = vm.memory.total.clone();
    vm.memory.touched = Reading::known(Mib::gib(12), NOW, Source::Cgroup);
    vm.memory.virtio_mem = Some(VirtioMem { most, requested: Mib::gib(4), plugged: Mib::gib(4) });
    vm.can.balloon = can(8, memory.0).balloon;
    vm.can.virtio_mem = Some(can(8, 2 * memory.0).balloon);
    let mut harness = Harness::with_vms([vm]);
    harness.profile().memory.max = Some(Mib::gib(16));
    for need in needs {
        harness.vm(101).memory.need = memory_need(*need);
        harness.snapshot = later(harness.snapshot, Duration::from_secs(60));
        harness.tick();
    }
    harness
}

/// The MiB that the VM gets when it is started a week later, before its guest has reported anything.
fn size_at_boot(mut harness: Harness) -> Option<f64> {
    harness.snapshot = later(harness.snapshot, Duration::from_secs(7 * 24 * 3600));
    let at = harness.snapshot.at;
    let vm = harness.vm(101);
    vm.uptime = Reading::known(Duration::from_secs(1), at, Source::Proc);
    vm.memory.resident = Reading::known(Mib(100), at, Source::Cgroup);
    vm.memory.virtio_mem = Some(VirtioMem { most: Mib::gib(8), ..VirtioMem::default() });
    vm.can.balloon = Capability::blocked_by(CapabilityCause::NoDriver);
    vm.can.virtio_mem = Some(vm.can.balloon.clone());
    let changes = harness.tick().changes;
    let plug = changes.iter().find(|it| it.method == Method::VirtioMem);
    plug.map(|change| change.to.value())
}

#[test]
fn a_vm_boots_with_its_recent_need_although_its_services_have_ended_first() {
    let size = size_at_boot(after_needs(&[10_000, 10_000, 500])).unwrap();
    assert!((10_500.0..13_500.0).contains(&size), "{size}");
}

#[test]
fn a_need_of_long_ago_and_one_that_fits_give_no_growth() {
    let long_ago = [&[10_000][..], &[3000; 21]].concat();
    assert_eq!(size_at_boot(after_needs(&long_ago)), None);
    assert_eq!(size_at_boot(after_needs(&[6500])), None);
}

#[test]
fn the_growth_at_a_boot_keeps_to_the_maximum_the_mode_and_the_memory_of_the_node() {
    let mut harness = after_needs(&[10_000]);
    harness.profile().memory.max = Some(Mib::gib(9));
    assert_eq!(size_at_boot(harness), Some(9216.0));

    let mut harness = after_needs(&[10_000]);
    harness.profile().mode = vm_autoscale_model::Mode::Recommend;
    assert_eq!(size_at_boot(harness), None);

    let mut harness = after_needs(&[10_000]);
    harness.snapshot.host.memory_available = Reading::known(Mib::gib(4), NOW, Source::Proc);
    assert_eq!(size_at_boot(harness), None);
}
