//! The programs that survive their rise on a simulated node.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use vm_autoscale_support::scenario::{Curve, Ramp};
use vm_autoscale_support::{Daemon, Node, QUICK, Vm, eventually_within, pause};

use crate::{Guests, LIMIT, fill, for_each, growing};

/// The interval of the simulated node, which limits how soon its files show the time of a vCPU.
pub(super) const UPDATE_MS: u64 = 25;

/// Equal VMs with full page caches.
#[derive(Debug, Clone, Copy)]
struct Trial {
    vms: u32,
    mib: u64,
    /// The need before the rise, in percent of the configured size; `None` for a VM that the agent has reduced to its need.
    full: Option<u32>,
    /// In MiB a second.
    speed: f64,
    /// The seconds between the rises of two VMs.
    apart_s: f64,
}

pub(super) fn run(agents: &[PathBuf]) {
    let single = |mib, full, speed| Trial { vms: 10, mib, full, speed, apart_s: 1.3 };
    let crowd = |full| Trial { vms: 30, apart_s: 0.0, ..single(4096, Some(full), 1000.0) };
    let trials = [
        single(4096, Some(70), 500.0),
        single(4096, Some(70), 2000.0),
        single(2048, Some(70), 200.0),
        single(2048, Some(70), 1000.0),
        single(4096, None, 1000.0),
        crowd(40),
        crowd(70),
    ];
    println!("survivors with {agents:?}");
    for trial in trials {
        let survivors = for_each(agents, |agent| trial.survivors(agent));
        println!("{survivors:?} of {trial:?}");
    }
}

impl Trial {
    fn survivors(self, agent: &Path) -> usize {
        let size = self.mib as f64;
        let ((node, _daemon), rises_to) = match self.full {
            Some(full) => (self.filled(agent, full), size * 1.75),
            None => (self.reduced(agent), size * 0.9),
        };
        // Setting the loads takes a while, and each counts its time from its own start.
        let begins = Instant::now() + Duration::from_secs(6);
        let mut last_s: f64 = 0.0;
        for (index, (id, vm)) in node.truth().vms.iter().enumerate() {
            let has = (vm.balloon_mib + vm.plugged_mib) as f64;
            let amount = rises_to - (has - vm.available_mib);
            let ramp = Ramp {
                from: vm.memory_used_mib,
                to: vm.memory_used_mib + amount,
                over_s: amount / self.speed,
                after_s: (begins - Instant::now()).as_secs_f64() + self.apart_s * index as f64,
            };
            last_s = last_s.max(ramp.after_s + ramp.over_s);
            node.set_load(*id, |load| load.memory_mib = Curve::Ramp(ramp));
        }
        pause(Duration::from_secs_f64(last_s + 2.0));
        let vms = node.truth().vms;
        vms.values().filter(|vm| vm.oom_kills == 0).count()
    }

    /// VMs that can grow, and have come to rest at `full` percent.
    fn filled(self, agent: &Path, full: u32) -> (Node, Daemon) {
        let guests = Guests { mib: self.mib, ..Guests::of_4_gib(self.vms, 2) };
        let node = growing(agent, guests, UPDATE_MS);
        fill(&node, 101..101 + self.vms, full);
        let daemon = node.daemon_of(agent);
        pause(Duration::from_secs(20));
        assert!(node.truth().vms.values().all(|vm| vm.plugged_mib == 0));
        (node, daemon)
    }

    /// VMs without a range, which have 800 MiB more than they need.
    fn reduced(self, agent: &Path) -> (Node, Daemon) {
        let vm = |id| {
            let vm = Vm::stock(id).tags("autoscale").memory(self.mib).cpu(0.02);
            let vm = vm.guest(|guest| guest.balloon_mib_per_s = 1024.0);
            vm.uses_memory(900.0).load(|load| load.files_mib = 8192.0)
        };
        let node = Node::shaped(
            |scenario| scenario.node.update_ms = UPDATE_MS,
            (101..101 + self.vms).map(vm),
        );
        let shrinks = "    policy: threshold\n    threshold: {stabilization: {down: 0s}}\n";
        node.write_config(&format!(
            "{QUICK}{shrinks}    memory: {{min: 2GiB, high: 95%, low: 90%}}\n"
        ));
        let daemon = node.daemon_of(agent);
        eventually_within(LIMIT, "the VMs are reduced", || {
            node.truth().vms.values().all(|vm| vm.balloon_mib == 2048)
        });
        assert!(daemon.stop().success());
        node.write_config("profiles: {default: {shrink: always}}\n");
        let daemon = node.daemon_of(agent);
        pause(Duration::from_secs(15));
        assert!(node.truth().vms.values().all(|vm| vm.balloon_mib == 2048));
        (node, daemon)
    }
}
