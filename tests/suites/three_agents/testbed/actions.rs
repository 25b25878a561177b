//! The actions and faults that affect guests, agents and nodes: loads, migrations, kills and losses of power.

use super::*;
use crate::support::command::Command;
use crate::support::scenario::Load;

impl Testbed {
    /// Lets `vm`, which is on `node`, want so many cores.
    pub(crate) fn set_load(&self, node: usize, vm: u32, cores: f64) {
        self.set_wish(vm, cores);
        self.describe(node, vm);
    }

    /// Sets the CPU demand of `vm` at its next start, in cores.
    pub(crate) fn set_wish(&self, vm: u32, cores: f64) {
        self.specs.borrow_mut().get_mut(&vm).unwrap().load.cpu = cores.into();
    }

    /// Tells `node` the load of `vm` and how its guest behaves.
    fn describe(&self, node: usize, vm: u32) {
        let VmSpec { load, guest, .. } = self.specs.borrow()[&vm].clone();
        let load = Load { cpu: load.cpu, ..Load::default() };
        self.node(node).control(&Command::Guest { vm, guest });
        self.node(node).control(&Command::Load { vm, load });
    }

    /// Moves `vm` live, in the order in which PVE does it (qemu-server: QemuMigrate.pm).
    pub(crate) fn migrate(&self, vm: u32, to: usize) {
        let from = self.served.owner(vm).unwrap();
        let (here, there) = (config(NODES[from], vm), config(NODES[to], vm));
        // The lock is held to the end, so that no `qm` of the node runs in between.
        let _lock = self.node(from).lock_config(vm);
        let (source, target) = (self.node(from), self.node(to));
        let text = source.read(&here);
        replace(&source.path(&here), &format!("{text}lock: migrate\n")).unwrap();
        fs::rename(source.path(&here), source.path(&there)).unwrap();
        eventually("the target hears of it", || target.path(&there).exists());
        self.describe(to, vm);
        target.control(&Command::Receive { vm });
        source.control(&Command::Stop { vm });
        let _lock = self.node(to).lock_config(vm);
        replace(&target.path(&there), &text).unwrap();
    }

    /// Moves a container by a restart, in the order in which PVE does it (pve-container: LXC/Migrate.pm). The container
    /// has this load on the target.
    pub(crate) fn restart_on(&self, to: usize, ct: u32, load: Load) {
        let from = self.served.owner(ct).unwrap();
        let [here, there] = [from, to].map(|node| container_config(NODES[node], ct));
        let (source, target) = (self.node(from), self.node(to));
        let text = source.read(&here);
        replace(&source.path(&here), &format!("lock: migrate\n{text}")).unwrap();
        source.control(&Command::Stop { vm: ct });
        fs::rename(source.path(&here), source.path(&there)).unwrap();
        eventually("the target hears of it", || target.path(&there).exists());
        replace(&target.path(&there), &text).unwrap();
        target.control(&Command::Start { vm: ct });
        target.control(&Command::Load { vm: ct, load });
    }

    /// Starts a VM whose configuration is on `node`.
    fn run(&self, node: usize, vm: u32) {
        self.describe(node, vm);
        self.node(node).control(&Command::Start { vm });
    }

    /// Destroys a VM, as `qm destroy` does.
    pub(crate) fn destroy(&self, vm: u32) {
        let node = self.served.owner(vm).unwrap();
        let _lock = self.node(node).lock_config(vm);
        self.node(node).control(&Command::Stop { vm });
        fs::remove_file(self.node(node).path(&config(NODES[node], vm))).unwrap();
    }

    /// Makes a VM on `node` and starts it.
    pub(crate) fn create(&self, node: usize, vm: &Vm) {
        let path = self.node(node).path(&config(NODES[node], vm.id()));
        replace(&path, &vm.config()).unwrap();
        self.specs.borrow_mut().extend([vm.clone().into_spec()]);
        self.run(node, vm.id());
    }

    /// Stops the agent of `node`, as an upgrade does.
    pub(crate) fn stop_agent(&self, node: usize) {
        let agent = self.machines[node].agent.take();
        assert!(agent.expect("an agent runs there").stop().success());
    }

    /// Kills the agent of `node`, as the kernel does when memory runs out.
    pub(crate) fn kill_agent(&self, node: usize) {
        let agent = self.machines[node].agent.take();
        agent.expect("an agent runs there").crash();
    }

    /// The node loses power, with its agent and its VMs.
    pub(crate) fn power_off(&self, node: usize) {
        self.kill_agent(node);
        for vm in self.node(node).truth().vms.into_keys() {
            self.node(node).control(&Command::Stop { vm });
        }
        self.served.rewire(|fs| fs.set_up(node, false));
    }

    /// The node comes back, with no VM of its own.
    pub(crate) fn power_on(&self, node: usize) {
        self.served.rewire(|fs| fs.set_up(node, true));
        self.start(node);
    }

    /// Takes `vm` over from a node that is down and starts it on another, as HA's manager does (pve-ha-manager:
    /// Env/PVE2.pm: steal_service).
    pub(crate) fn recover(&self, vm: u32, to: usize) {
        let from = self.served.owner(vm).unwrap();
        let [here, there] = [from, to].map(|node| self.node(to).path(&config(NODES[node], vm)));
        fs::rename(here, there).unwrap();
        self.run(to, vm);
    }
}
