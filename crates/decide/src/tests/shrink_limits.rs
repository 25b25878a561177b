//! Tests of the limits of a shrink that is due at once, because the VM is above its maximum.

use super::methods::{hungry, memory};
use super::*;
use vm_autoscale_model::{MemoryMethod, MethodObstacle};

/// The verdict for the memory of `vm` under a maximum of 1 GiB, after enough low readings.
fn above_maximum(vm: VmView, method: MemoryMethod) -> (Option<Amount>, Reason) {
    let mut harness = Harness::with_vms([vm]);
    let own = &mut harness.profile().memory;
    (own.max, own.method, own.unplug) = (Some(Mib::gib(1)), method, true);
    harness.step();
    let verdict = harness.tick().verdicts.remove(1);
    (verdict.target, verdict.reason)
}

#[test]
fn a_guest_keeps_its_reserve() {
    for (need, expected) in [(3072, Some(memory(3584))), (3584, None)] {
        let (target, reason) = above_maximum(hungry(need), MemoryMethod::Balloon);
        assert_eq!(target, expected, "{reason:?}");
    }
}

#[test]
fn a_locked_vm_does_not_shrink() {
    let mut locked = hungry(500);
    locked.lock = Some("backup".into());
    let (_, reason) = above_maximum(locked, MemoryMethod::Balloon);
    assert!(matches!(reason, Reason::Locked { .. }), "{reason:?}");
}

#[test]
fn dimms_are_unplugged_only_down_to_the_balloon_minimum() {
    let with_minimum = |mib| {
        let mut vm = hungry(500);
        let balloon = &mut vm.memory.balloon;
        (balloon.configured, balloon.shares) = (Some(Mib(mib)), None);
        above_maximum(vm, MemoryMethod::Dimm)
    };
    assert_eq!(with_minimum(3000).0, Some(memory(3072)));
    let obstacle = MethodObstacle::BalloonMinimum(Mib(4000));
    assert_eq!(with_minimum(4000), (None, obstacle.into()));
}
