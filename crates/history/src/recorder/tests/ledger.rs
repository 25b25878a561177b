//! Tests of the allocations that the recorder passes to the ledger.

use super::*;

/// The allocation of `vm` at [`NOW`]; `None` if the ledger does not count the VM.
fn seen(vm: &VmView) -> Option<RunningVm> {
    RunningVm::new(vm, &node([]), &Settings::default(), OLDEST_READING)
}

#[test]
fn the_ledger_counts_the_allocation_of_running_vms_of_this_node() {
    const MEMORY: Option<i64> = Some(4096);
    type Case = (&'static str, fn(&mut VmView), Option<[Option<i64>; 2]>);
    fn vcpus(vm: &mut VmView, count: u32, age: u64) {
        let at = NOW - Duration::from_secs(age);
        vm.cpu.vcpus = Reading::known(count, at, Source::Qemu);
    }
    let cases: [Case; 10] = [
        ("running", |_| {}, Some([Some(2000), MEMORY])),
        ("stopped", |vm| vm.power = Power::Stopped, None),
        ("suspended", |vm| vm.power = Power::Suspended("paused".to_owned()), None),
        ("on another node", |vm| vm.owner = "pve2".parse().unwrap(), None),
        (
            "unknown whether it runs",
            |vm| vm.power = Power::Unknown("no answer".to_owned()),
            Some([None, None]),
        ),
        (
            "a limit of 1.5 cores with 4 vCPUs",
            |vm| {
                vcpus(vm, 4, 0);
                vm.cpu.limit = Reading::known(Some(Cores::milli(1500)), NOW, Source::Cgroup);
            },
            Some([Some(1500), MEMORY]),
        ),
        (
            "2 of 4 vCPUs are not online",
            |vm| {
                vcpus(vm, 4, 0);
                vm.cpu.idle = 2;
            },
            Some([Some(2000), MEMORY]),
        ),
        (
            "a container without a CPU limit on 16 cores",
            |vm| {
                vm.container = Some(ContainerView::default());
                vcpus(vm, 16, 0);
                vm.memory.balloon.device = false;
                vm.memory.total = Reading::known(Mib(2048), NOW, Source::Cgroup);
            },
            Some([Some(16_000), Some(2048)]),
        ),
        ("a reading of 10 s", |vm| vcpus(vm, 2, 10), Some([Some(2000), MEMORY])),
        ("a reading of 11 s", |vm| vcpus(vm, 2, 11), Some([None, MEMORY])),
    ];
    for (what, change, expected) in cases {
        let mut vm = vm(101);
        change(&mut vm);
        assert_eq!(seen(&vm).map(|seen| seen.allocations), expected, "{what}");
    }
}

#[test]
fn the_resource_use_is_unknown_while_the_database_cannot_be_written() {
    let (_dir, path) = file();
    let zone = Zone::default();
    let mut meter = Meter::default();
    let now = ClockTimes { steady: 0, wall: NOW.as_millis() };
    meter.record(now, LONGEST, &zone, seen(&vm(101)).into_iter().collect());
    let page = Page { now: NOW, zone, segments: meter.take_changed_segments(), first: true };
    let mut writer = Writer::new(path.clone());
    writer.page = Some(page.clone());
    writer.write(MOST).unwrap();
    assert_eq!(writer.spent.lock().unwrap().0.len(), 1);
    let ledger = path.with_file_name(LEDGER_FILE);
    fs::remove_file(&ledger).unwrap();
    fs::create_dir(&ledger).unwrap();
    writer.page = Some(page);
    assert!(writer.write(MOST).is_err());
    assert!(writer.spent.lock().unwrap().0.is_empty());
}
