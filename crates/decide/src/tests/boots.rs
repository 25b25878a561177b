//! Tests of what the node counts for the ceiling of a VM of 4 GiB that may have 16.

use super::*;
use vm_autoscale_model::{Capability, CapabilityCause, LastBoot, NextStart};

fn prepared() -> Harness {
    let mut vm = vm(101);
    (vm.configured_options.balloon, vm.configured_options.shares) = (Some(Mib::gib(4)), Some(0));
    let id = vm.id;
    let mut harness = Harness::with_vms([vm]);
    let start = NextStart {
        size: Mib::gib(4),
        ceiling: Some(Mib::gib(16)),
        deflates: false,
        is_expected: true,
        pins_memory: false,
    };
    harness.snapshot.host.demand.starts.insert(id, start);
    harness
}

/// The MiB with which the VM counts after readings at these `uptimes`, in which it has touched `peak` MiB.
fn counted(harness: &mut Harness, uptimes: &[u64], peak: u64) -> u64 {
    let mut before = uptimes[0];
    for uptime in uptimes {
        harness.snapshot =
            later(harness.snapshot.clone(), Duration::from_secs(uptime - before + 1));
        let at = harness.snapshot.at;
        let vm = harness.vm(101);
        (vm.uptime, vm.memory.peak) =
            (Reading::known(Duration::from_secs(*uptime), at, Source::Proc), Some(Mib(peak)));
        harness.tick();
        before = *uptime;
    }
    let id = harness.vm(101).id;
    harness.tick().account.unwrap().peaks[&id].0
}

#[test]
fn a_ceiling_counts_whole_until_a_boot_has_shown_what_it_touches() {
    let mut harness = prepared();
    assert_eq!(counted(&mut harness, &[10], 5000), 16384);
    assert_eq!(counted(&mut harness, &[25], 5000), 5000);
    assert_eq!(counted(&mut harness, &[100], 9000), 5000, "later growth is no part of the boot");
    assert_eq!(counted(&mut harness, &[10, 25], 15500), 16384, "the guest clears its memory");
}

#[test]
fn a_vm_that_already_runs_with_its_driver_counts_two_thirds() {
    assert_eq!(counted(&mut prepared(), &[3600], 5000), 16384 * 2 / 3 + 1);
}

#[test]
fn a_silent_driver_is_remembered_but_a_reboot_is_no_silence() {
    let silence = |harness: &mut Harness| {
        harness.vm(101).can.balloon = Capability::No { why: CapabilityCause::NoDriver }
    };
    let mut harness = prepared();
    let id = harness.vm(101).id;
    silence(&mut harness);
    counted(&mut harness, &[10, 60], 5000);
    assert_eq!(harness.learned.last_boot(id), LastBoot::Unknown);
    counted(&mut harness, &[60, 135], 5000);
    let stored: Learned =
        serde_json::from_str(&serde_json::to_string(&harness.learned).unwrap()).unwrap();
    assert_eq!(stored.last_boot(id), LastBoot::NoDriver);

    let mut harness = prepared();
    counted(&mut harness, &[10, 25], 5000);
    silence(&mut harness);
    assert_eq!(counted(&mut harness, &[3600, 3800], 5000), 5000);
    assert_eq!(counted(&mut harness, &[3800, 4000], 5000), 16384);
}
