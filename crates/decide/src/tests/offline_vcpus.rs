//! Tests of guests that boot, or leave plugged vCPUs offline.

use super::*;
use vm_autoscale_model::OutcomeCause;

/// A VM that uses all of its one vCPU.
fn busy() -> Harness {
    let mut vm = vm(101);
    vm.configured_options.vcpus = Some(1);
    vm.cpu.usage = wants_four();
    vm.set_by_agent.push(Method::Vcpus);
    Harness::with_vms([vm])
}

/// The minute and the direction of each change of vCPUs within `minutes`, for a guest that `ignores` them or not.
fn plugs(harness: &mut Harness, minutes: u64, ignores: bool) -> Vec<(u64, bool)> {
    let mut found = Vec::new();
    for tick in 0..minutes * 12 {
        let at = harness.snapshot.at;
        harness.vm(101).uptime = Reading::known(Duration::from_secs(86_400), at, Source::Proc);
        for change in harness.tick().changes.into_iter().filter(|it| it.method == Method::Vcpus) {
            let plugged = change.to.value() as u32;
            let cpu = &mut harness.vm(101).cpu;
            cpu.vcpus = Reading::known(plugged, at, Source::Qemu);
            cpu.idle = if ignores { plugged - 1 } else { 0 };
            let outcome = match cpu.idle {
                0 => Outcome::Applied,
                _ => Outcome::Partial(OutcomeCause::VcpusOffline { plugged, running: 1 }),
            };
            found.push((tick / 12, change.grows()));
            let now = Reading::known(change.to, at, Source::Qemu);
            harness.learned.record_outcome(&ChangeResult {
                change,
                outcome,
                now,
                at,
                took: Duration::ZERO,
            });
        }
        harness.snapshot = later(harness.snapshot.clone(), TICK);
    }
    found
}

#[test]
fn an_ignored_plug_is_taken_back_and_tried_again_until_the_guest_uses_it() {
    let mut harness = busy();
    let expected = [0, 2, 12].map(|minute| [(minute, true), (minute, false)]);
    assert_eq!(plugs(&mut harness, 40, true), expected.concat());
    assert!(harness.tick().verdicts[0].leaves_vcpus_offline);

    assert_eq!(plugs(&mut harness, 5, false).first(), Some(&(2, true)));
    assert!(!harness.tick().verdicts[0].leaves_vcpus_offline);
}

#[test]
fn offline_vcpus_of_an_earlier_agent_are_unplugged_but_not_those_of_the_admin() {
    for (configured, expected) in [(1, vec![(1, false)]), (8, vec![])] {
        let mut harness = busy();
        let vm = harness.vm(101);
        vm.configured_options.vcpus = Some(configured);
        vm.cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
        vm.cpu.idle = 7;
        assert_eq!(plugs(&mut harness, 2, true), expected);
    }
}

#[test]
fn a_boot_alone_plugs_nothing() {
    let mut harness = busy();
    harness.vm(101).cpu.is_booting = true;
    assert_eq!(plugs(&mut harness, 1, false), []);
    let cpu = &mut harness.vm(101).cpu;
    cpu.is_booting = false;
    cpu.usage = cpu.usage.clone().map(|_| cpu_usage(0.05).value().unwrap().clone());
    assert_eq!(plugs(&mut harness, 5, false), []);
}
