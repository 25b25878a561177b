//! A VM that grows through virtio-mem, from the README's file.

use crate::scenario::Curve;
use crate::{Daemon, Node, Vm, eventually};

/// The range of VM 101. The policy shrinks it within seconds.
pub const FILE: &str = "\
select: {vms: [101]}
vms: {101: {prepare: true, cpu: {method: off}, memory: {min: 100%, max: 300%}}}
profiles:
  default:
    watch_first: 0s
    cooldown: {down: 2s}
    policy: threshold
    threshold: {stabilization: {down: 3s}}
    memory: {high: 90%, low: 70%}
";

/// A stock VM 101 of 4 GiB.
pub fn stock() -> Vm {
    Vm::stock(101).memory(4096).uses_memory(800.0)
}

impl Node {
    /// Starts an agent with [`FILE`], and power-cycles VM 101 once it is prepared.
    pub fn with_virtio_mem(&self) -> Daemon {
        self.write_config(FILE);
        let daemon = self.daemon();
        daemon.says("Run `qm reboot 101`.");
        self.qm(["reboot", "101"]).succeeded();
        self.await_boot(101);
        daemon
    }

    /// Waits until the guest of VM 101 has passed the test of its device.
    pub fn await_test_of_virtio_mem(&self) {
        eventually("the test is plugged", || self.vm(101).plugged_mib > 0);
        eventually("the test is over", || self.vm(101).requested_mib == 0);
    }

    /// Lets the programs of VM 101 take `mib` in steps, each of which leaves the guest a little memory.
    pub fn rise_to(&self, mib: f64) {
        eventually("the programs have their memory", || {
            let vm = self.vm(101);
            assert_eq!(vm.oom_kills, 0);
            assert!(
                vm.plugged_mib < 64 || vm.balloon_mib == vm.memory_mib,
                "the balloon offsets plugged memory: {vm:?}"
            );
            let next = (vm.memory_used_mib + (vm.available_mib - 150.0).max(0.0)).min(mib);
            self.set_load(101, |load| load.memory_mib = Curve::Constant(next));
            vm.memory_used_mib >= mib
        });
    }

    /// Ends these programs.
    pub fn fall(&self) {
        self.set_load(101, |load| load.memory_mib = Curve::Constant(800.0));
    }
}
