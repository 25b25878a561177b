//! The bad days of a node: reboots, failovers, migrations, backups, overload, and scripts that run before a start.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::time::Duration;

use super::command::{Command, HaState};
use super::scenario::OtherSpec;
use super::{Daemon, Node, Vm, eventually};

/// The time of a `qm` on the overloaded node of the recordings.
pub const SLOW_QM: Duration = Duration::from_secs(17);
/// The average speed of the recorded migration.
pub const MIGRATION_MIB_PER_S: f64 = 228.0;
/// The pause between two starts after a reboot (`pve-manager: PVE/API2/Nodes.pm: startall`).
const APART_S: f64 = 3.0;

impl Node {
    /// The VMs that the OOM killer of the node has ended, in their order.
    pub fn killed(&self) -> Vec<u32> {
        self.truth_now().node.killed
    }

    /// Waits until the guest of `vm` has loaded its balloon driver. The test fails at once if the VM cannot start or is killed.
    #[track_caller]
    pub fn await_boot(&self, vm: u32) {
        eventually(&format!("VM {vm} has booted"), || {
            let truth = self.truth_now();
            let failure = truth.node.failed_starts.get(&vm);
            let running = truth.vms.get(&vm);
            let is_gone = failure.is_some() || truth.node.killed.contains(&vm);
            assert!(running.is_some() || !is_gone, "VM {vm}: {:?}", truth.node);
            running.is_some_and(|vm| !vm.booting)
        });
    }

    /// Reboots the guest of `vm` from inside, without waiting for its boot.
    pub fn reboot_inside(&self, vm: u32) {
        self.control(&Command::Reboot { vm });
    }

    /// Reboots the node with its agent, and returns the new agent, which is started before the first guest. The guests then
    /// start one after the other, with the sizes in their files.
    pub fn reboot(&self, daemon: Daemon) -> Daemon {
        daemon.stop();
        self.power_cycle();
        let daemon = self.daemon();
        daemon.eventually("the agent has decided", |_| true);
        self.start_all();
        daemon
    }

    /// The first half of a reboot: all guests end, and the node comes up without them. No agent must run.
    pub fn power_cycle(&self) {
        self.control(&Command::PowerOff);
        self.control(&Command::PowerOn);
    }

    /// The second half: begins to start the guests that ran before.
    pub fn start_all(&self) {
        self.control(&Command::StartAll { apart_s: APART_S });
    }

    /// Creates `vm` on the other node `node`, from where it can migrate or fail over.
    pub fn place_on(&self, node: &str, vm: Vm) {
        let (vm, spec) = vm.into_spec();
        let file = format!("etc/pve/nodes/{node}/qemu-server/{vm}.conf");
        self.write(&file, spec.config.as_ref().unwrap());
        self.set_load(vm, |load| *load = spec.load);
        self.behave(vm, |guest| *guest = spec.guest);
    }

    /// Puts a guest under high availability, or changes its state there.
    pub fn set_ha(&self, vm: u32, state: HaState) {
        let moves = matches!(state, HaState::Migrate | HaState::Relocate);
        let scenario = self.scenario.borrow().clone();
        let target = if self.truth().vms.contains_key(&vm) {
            scenario.others.into_keys().next()
        } else {
            Some(scenario.node.name)
        };
        let target = target.filter(|_| moves);
        self.control(&Command::Ha { vm, state, target });
    }

    /// The other node `node` fails, and high availability starts its `vms` here, all at once. Does not wait for their boot.
    pub fn take_over(&self, node: &str, vms: &[u32]) {
        let is = OtherSpec { online: false, ..OtherSpec::default() };
        let node = node.to_owned();
        self.control(&Command::Other { node, is });
        for &vm in vms {
            self.set_ha(vm, HaState::Fence);
        }
        for &vm in vms {
            self.control(&Command::Recover { vm });
            self.set_ha(vm, HaState::Started);
        }
    }

    /// Begins the live migration of `vm` to this node, and waits for its QEMU. The configuration file stays on the other node.
    /// `balloon_mib` is the balloon's target there, if it is not the one in the file.
    #[track_caller]
    pub fn begin_migration(&self, vm: u32, mib_per_s: f64, balloon_mib: Option<u64>) {
        self.control(&Command::Incoming { vm, mib_per_s, balloon_mib, last_vcpu: 0 });
        self.await_boot(vm);
    }

    /// Waits for the memory of `vm`, moves its file to this node, and lets the guest run here. The file is still locked.
    #[track_caller]
    pub fn switch_over(&self, vm: u32) {
        eventually("the memory has arrived", || self.vm(vm).outstanding_mib == Some(0));
        self.control(&Command::SwitchOver { vm });
    }

    /// Migrates `vm` from another node to this one, at the recorded speed, and unlocks it.
    #[track_caller]
    pub fn migrate_in(&self, vm: u32) {
        self.begin_migration(vm, MIGRATION_MIB_PER_S, None);
        self.switch_over(vm);
        self.set_conf(vm, "lock", None);
    }

    /// Begins the backup of `vm`, and waits for its QEMU. That of a stopped VM stays in `prelaunch`.
    #[track_caller]
    pub fn begin_backup(&self, vm: u32) {
        self.control(&Command::BeginBackup { vm });
        eventually(&format!("VM {vm} has a QEMU"), || {
            let truth = self.truth_now();
            assert_eq!(truth.node.failed_starts.get(&vm), None);
            self.path(&format!("run/qemu-server/{vm}.qmp")).exists()
        });
    }

    /// Ends the backup of `vm`, and a QEMU that is still in `prelaunch`.
    #[track_caller]
    pub fn end_backup(&self, vm: u32) {
        self.control(&Command::EndBackup { vm });
    }

    /// Makes each later `qm`, `pct` and `pvesh` slower by `time`, such as [`SLOW_QM`].
    pub fn slow_commands(&self, time: Duration) {
        let seconds = time.as_secs_f64();
        self.control(&Command::Overload { seconds });
    }

    /// Installs a script, and returns its volume for the option `hookscript`. The script finds `vm-autoscale` and `qm` of this
    /// node in its `PATH`.
    pub fn snippet(&self, name: &str, text: &str) -> String {
        let file = format!("var/lib/vz/snippets/{name}");
        self.write(&file, text);
        fs::set_permissions(self.path(&file), fs::Permissions::from_mode(0o755)).unwrap();
        let agent = self.path("usr/bin/vm-autoscale");
        if !agent.exists() {
            symlink(super::programs::simulator(), agent).unwrap();
        }
        format!("local:snippets/{name}")
    }
}
