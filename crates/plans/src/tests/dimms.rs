//! The options of a Windows VM of 4 GiB that grows by DIMMs.

use vm_autoscale_model::{CpuMethod, DimmsUndone};
use vm_autoscale_options::Hotplug;

use super::proxmox::ORIGINAL;
use super::*;

impl Node {
    fn windows(more: &str) -> Self {
        let config = ORIGINAL.replace("l26", "win11") + more;
        Self::with_range(&config).with_method(MemoryMethod::Dimm)
    }

    /// A running VM with the admin's memory hotplug, which the agent has raised to 6 GiB.
    fn with_dimms() -> Self {
        let this = Self::windows("hotplug: memory\nnuma: 1\n");
        this.scale("memory=6144");
        this
    }

    /// The `memory` in the file now and at the next start, and the configured one.
    fn memory(&self) -> [u64; 3] {
        let guest = self.guest();
        [guest.config.memory, guest.config.next().memory, guest.configured.memory].map(|it| it.0)
    }

    fn gets_dimms(&self) -> bool {
        (self.guest().config.next().hotplug).contains(&Hotplug::Memory)
    }

    fn vm_readings(&mut self) -> &mut VmReadings {
        self.readings.vm.as_mut().unwrap().as_mut().unwrap()
    }
}

#[test]
fn a_running_vm_keeps_its_dimms_and_boots_without_them() {
    let node = Node::with_dimms();
    node.settle();
    assert_eq!(node.memory(), [6144, 4096, 4096]);
    node.scale("memory=7168");
    node.settle();
    assert_eq!(node.memory(), [7168, 4096, 4096]);
    let guest = node.guest();
    let preparation = guest.preparation(&node.files).unwrap();
    assert!(!preparation.waits_for_power_cycle() && node.findings().is_empty());
    assert_eq!(node.power_cycle(), [""; 0]);
    node.settle();
    assert_eq!(node.memory(), [4096; 3]);
}

#[test]
fn a_stopped_vm_loses_its_dimms_unless_it_has_a_saved_state() {
    let node = Node::with_dimms().stopped();
    node.set("vmstate", "local:vm-101-state-suspend");
    node.settle();
    assert_eq!(node.memory(), [6144, 6144, 4096]);

    let node = Node::with_dimms().stopped();
    node.settle();
    assert_eq!(node.memory(), [4096; 3]);
}

#[test]
fn a_balloon_above_the_configured_memory_goes_with_the_dimms_when_the_vm_stops() {
    let node = Node::with_dimms();
    node.scale("shares=0 balloon=5120");
    node.settle();
    assert_eq!(node.memory(), [6144, 6144, 4096]);
    let node = node.stopped();
    node.settle();
    let config = node.guest().config;
    assert_eq!((node.memory(), config.balloon, config.shares), ([4096; 3], None, None));
}

#[test]
fn a_snapshot_and_a_backup_come_back_with_the_dimms_only_for_a_saved_state() {
    let taken = || {
        let node = Node::with_dimms();
        node.settle();
        node.snapshot("s1");
        let backup = node.backup();
        node.power_cycle();
        node.settle();
        (node, backup)
    };
    // A rollback to a snapshot with RAM leaves the VM running.
    let (node, _) = taken();
    node.roll_back("s1");
    node.settle();
    assert_eq!(node.memory(), [6144, 4096, 4096]);

    let node = taken().0.stopped();
    node.roll_back("s1");
    node.settle();
    assert_eq!(node.memory(), [4096; 3]);

    let (node, backup) = taken();
    let node = node.stopped();
    node.restore(&backup);
    node.settle();
    assert_eq!(node.memory(), [4096; 3]);
}

#[test]
fn the_admins_memory_stays_and_declines_no_preparation() {
    let node = Node::with_dimms();
    node.settle();
    // Windows releases no DIMM, so a smaller size stays pending.
    assert!(node.qm("memory=5120"));
    node.settle();
    assert_eq!(node.memory(), [6144, 5120, 4096]);

    node.set("memory", "8192");
    node.settle();
    assert_eq!(node.memory(), [8192; 3]);
    let guest = node.guest();
    assert!(!guest.preparation(&node.files).unwrap().is_declined(Resource::Memory));
}

#[test]
fn a_boot_without_the_dimms_undoes_only_the_memory_options_until_a_command_sets_them() {
    let mut node = Node::windows("").automatic();
    node.settings.profiles.get_mut("default").unwrap().cpu.method = CpuMethod::Cpulimit;
    node.settle();
    node.power_cycle();
    node.vm_readings().offline = Some(Mib::ZERO);
    node.settle();
    assert!(node.gets_dimms());

    node.vm_readings().offline = Some(Mib(3072));
    let (command, _) = node.run(Prepare::automatic(vm(), Due::Correction, false));
    assert_eq!(command.dimms_undone, Some(DimmsUndone { has: Mib(1024) }));
    node.settle();
    node.power_cycle();
    node.vm_readings().offline = Some(Mib::ZERO);
    node.settle();
    let lines = node.guest().lines;
    let options = ["hotplug", "numa", "cpulimit"].map(|name| lines.at_next_start(name));
    assert_eq!(options, [None, None, Some("2")]);

    node.run(Prepare::new(PrepareOrder::for_limits(vm()), false));
    assert!(node.gets_dimms());
}

#[test]
fn neither_ignored_growth_nor_the_admins_own_hotplug_is_undone() {
    let mut grown = Node::windows("").automatic();
    grown.settle();
    grown.power_cycle();
    grown.scale("memory=6144");
    grown.vm_readings().offline = Some(Mib(2048));
    let mut admins = Node::windows("hotplug: memory\nnuma: 1\n").automatic();
    admins.vm_readings().offline = Some(Mib(3072));
    for node in [grown, admins] {
        node.settle();
        assert!(node.gets_dimms());
    }
}

#[test]
fn a_running_windows_gets_memory_hotplug_only_once_it_reports_its_memory() {
    let mut node = Node::windows("").automatic();
    let answers = node.vm_readings().answers.as_mut().unwrap();
    answers.as_mut().unwrap().guest_stats = Ok(Some(GuestStats::default()));
    node.settle();
    assert!(!node.gets_dimms());
    let node = node.answering(Mib(4096));
    node.settle();
    assert!(node.gets_dimms());
}
