//! Starts three nodes with their agents and VMs, and reads their state.

mod actions;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use serde_json::Value;

use super::NODES;
use super::mount::Mount;
use super::served::{Hang, Served, now_ms};
use crate::support::container::Ct;
use crate::support::scenario::VmSpec;
use crate::support::{Daemon, Node, Scratch, Vm, eventually};

/// The settings of the cluster, under /etc/pve.
pub(crate) const SETTINGS_FILE: &str = "vm-autoscale/config.yaml";
/// Short waits, and no scaling of memory: one resource is enough for these tests.
const SETTINGS: &str = "\
check_interval: 1s
profiles:
  default: {cpu: {max: 16}, memory: {min: 4GiB, max: 4GiB}, cooldown: {up: 5s, down: 5s}, watch_first: 0s, hand_hold: 0s}
";
/// The cooldown of these settings, in milliseconds.
pub(crate) const COOLDOWN_MS: u64 = 5_000;

/// A cluster at work.
#[derive(Debug)]
pub(crate) struct Testbed {
    pub(crate) served: Arc<Served>,
    machines: Vec<Machine>,
    /// The CPU load and the guest's behaviour of each VM. Both move with the VM.
    specs: RefCell<BTreeMap<u32, VmSpec>>,
}

/// One node. The fields are dropped in this order.
#[derive(Debug)]
struct Machine {
    agent: RefCell<Option<Daemon>>,
    _etc_pve: Mount,
    node: Node,
}

/// A `qm set` that was begun.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Set {
    /// When, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    /// Which VM.
    pub(crate) vm: u32,
    /// On which node.
    pub(crate) node: usize,
}

impl Testbed {
    /// A cluster with these VMs, by node, and no agents yet.
    pub(crate) fn with(vms: [Vec<Vm>; NODES.len()]) -> Self {
        Self::with_containers(vms, Vec::new())
    }

    /// The same with these containers on the first node.
    pub(crate) fn with_containers(vms: [Vec<Vm>; NODES.len()], containers: Vec<Ct>) -> Self {
        own_mounts().unwrap_or_else(|why| panic!("no FUSE mount here: {why}"));
        let served = Arc::new(Served::default());
        let mut roots = Vec::new();
        for node in 0..NODES.len() {
            let root = Scratch::new();
            let at = root.path().join("etc/pve");
            fs::create_dir_all(&at).unwrap();
            match Mount::new(&served, node, &at) {
                Ok(mount) => roots.push((root, mount)),
                Err(why) => panic!("mounting {}: {why}", at.display()),
            }
        }
        let mut machines = Vec::new();
        let mut specs = BTreeMap::new();
        let mut containers = Some(containers);
        for (((root, mount), name), vms) in roots.into_iter().zip(NODES).zip(vms) {
            for vm in &vms {
                let path = root.path().join(config(name, vm.id()));
                replace(&path, &vm.config()).unwrap();
                specs.extend([vm.clone().into_spec()]);
            }
            let containers = containers.take().unwrap_or_default();
            for ct in &containers {
                let path = root.path().join(container_config(name, ct.id()));
                replace(&path, &ct.config()).unwrap();
            }
            let shape = |scenario: &mut crate::support::scenario::Scenario| {
                containers.into_iter().for_each(|ct| ct.on(scenario));
                scenario.node.name = name.to_owned();
                scenario.node.shares_etc_pve = true;
                // Capacity for all VMs on any node.
                scenario.node.cpus = 64;
                scenario.node.memory_mib = 128 * 1024;
            };
            machines.push(Machine {
                agent: RefCell::new(None),
                _etc_pve: mount,
                node: Node::under(root, &[], shape, vms),
            });
        }
        let testbed = Self { served, machines, specs: RefCell::new(specs) };
        testbed.change_settings(|_| SETTINGS.to_owned());
        testbed
    }

    /// The simulated node.
    pub(crate) fn node(&self, node: usize) -> &Node {
        &self.machines[node].node
    }

    /// Replaces a file in /etc/pve, as seen on `node`.
    pub(crate) fn put(&self, node: usize, path: &str, text: &str) {
        replace(&self.node(node).path("etc/pve").join(path), text).unwrap();
    }

    /// Changes the settings of the cluster, on a node that answers.
    pub(crate) fn change_settings(&self, change: impl FnOnce(&str) -> String) {
        let able = (0..NODES.len()).find(|node| self.served.is_able(*node));
        let old = self.served.agreed(SETTINGS_FILE).unwrap_or_default();
        let new = change(&old);
        self.put(able.unwrap(), SETTINGS_FILE, &new);
        for node in (0..NODES.len()).filter(|node| self.served.is_able(*node)) {
            let file = self.node(node).path("etc/pve").join(SETTINGS_FILE);
            eventually("the node hears of it", || {
                fs::read_to_string(&file).is_ok_and(|text| text == new)
            });
        }
    }

    /// Starts the agents of all nodes, and waits until each has made its first decision.
    pub(crate) fn start_all(&self) {
        for node in 0..NODES.len() {
            self.start(node);
        }
        for node in 0..NODES.len() {
            eventually("the agent decides", || self.state(node).is_some());
        }
    }

    /// Starts the agent of `node`.
    pub(crate) fn start(&self, node: usize) {
        // Only the settings in the cluster's file apply.
        self.node(node).write_config("");
        let daemon = self.node(node).daemon();
        self.machines[node].agent.replace(Some(daemon));
    }

    /// The state that the agent of `node` reports.
    pub(crate) fn state(&self, node: usize) -> Option<Value> {
        self.machines[node].agent.borrow().as_ref()?.state()
    }

    /// The log of the agent of `node` so far.
    pub(crate) fn log(&self, node: usize) -> String {
        let agent = self.machines[node].agent.borrow();
        agent.as_ref().map(Daemon::log).unwrap_or_default()
    }

    /// The output of `status --cluster` on `node`, without the time.
    pub(crate) fn overview(&self, node: usize) -> Value {
        let arguments = ["status", "--cluster", "--output-format", "json"];
        let mut shown = self.node(node).agent(arguments).json();
        shown.as_object_mut().unwrap().remove("at");
        shown
    }

    /// When the agent of `node` decided last, in milliseconds since 1970; 0 before the first time.
    pub(crate) fn decided_at_ms(&self, node: usize) -> u64 {
        let state = self.state(node).unwrap_or_default();
        let at = state["at"].as_str().map(milliseconds);
        at.unwrap_or(0)
    }

    /// Why the agent of `node` does or does not change the CPU of `vm`, in its words; empty if it does not know the VM.
    ///
    /// A test must wait for a reason that depends on the load. On a busy machine the simulated node writes its counters late,
    /// so a full VM can seem to fit for one tick.
    pub(crate) fn why(&self, node: usize, vm: u32) -> String {
        let state = self.state(node).unwrap_or_default();
        let mut vms = state["vms"].as_array().into_iter().flatten();
        let of_vm = vms.find(|one| one["vmid"] == vm);
        let why = of_vm.and_then(|one| one["cpu"]["why"].as_str());
        why.unwrap_or_default().to_owned()
    }

    /// Whether the agent of `node` finds that `vm` has enough, and has not changed the VM for longer than a cooldown.
    pub(crate) fn has_settled(&self, node: usize, vm: u32) -> bool {
        let last = self.sets(vm).last().map_or(0, |set| set.at_ms);
        self.why(node, vm) == "has enough for its need" && now_ms() > last + COOLDOWN_MS + 1_000
    }

    /// Whether the agents agree on everything, and find nothing amiss.
    pub(crate) fn is_in_order(&self) -> bool {
        let first = self.overview(0);
        let all = ["nodes", "vms"].map(|what| first[what].as_array().cloned().unwrap());
        let calm = |one: &Value| one["attention"].as_array().is_some_and(Vec::is_empty);
        all.concat().iter().all(calm) && (1..NODES.len()).all(|node| self.overview(node) == first)
    }

    /// The agents' shared data about `vm`.
    pub(crate) fn facts(&self, vm: u32) -> Option<Value> {
        let text = self.served.agreed(&format!("vm-autoscale/vms/{vm}.json"))?;
        Some(serde_json::from_str(&text).unwrap())
    }

    /// vCPUs of `vm` on `node`; none if it does not run there.
    pub(crate) fn vcpus(&self, node: usize, vm: u32) -> u32 {
        let running = self.node(node).running_vm(vm);
        running.map_or(0, |vm| vm.vcpus_online)
    }

    /// Every `qm set` of `vm` that was begun so far, in order of time.
    pub(crate) fn sets(&self, vm: u32) -> Vec<Set> {
        let all = (0..NODES.len()).flat_map(|node| self.sets_on(node));
        let mut sets: Vec<Set> = all.filter(|set| set.vm == vm).collect();
        sets.sort_by_key(|set| set.at_ms);
        sets
    }

    /// Every `qm set` that was begun on `node` so far.
    pub(crate) fn sets_on(&self, node: usize) -> Vec<Set> {
        let set = |(at_ms, argv): (u64, Vec<String>)| {
            (argv[0] == "qm" && argv[1] == "set").then(|| Set {
                at_ms,
                vm: argv[2].parse().unwrap(),
                node,
            })
        };
        let commands = self.node(node).commands_with_times();
        commands.into_iter().filter_map(set).collect()
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        // A process that waits for an answer cannot even be killed.
        for node in 0..NODES.len() {
            self.served.hang(node, Hang::None);
        }
    }
}

/// A VM of 16 cores with one vCPU and this load.
pub(crate) fn busy(id: u32, cores: f64) -> Vm {
    let memory_stays = Vm::new(id).balloon(4096).set("shares", 0);
    memory_stays.cores(16).vcpus(1).cpu(cores)
}

/// A timestamp from a file, in milliseconds since 1970.
pub(crate) fn milliseconds(moment: &str) -> u64 {
    let moment: jiff::Timestamp = moment.parse().unwrap();
    u64::try_from(moment.as_millisecond()).unwrap()
}

/// A VM's configuration file.
pub(crate) fn config(node: &str, vm: u32) -> String {
    format!("etc/pve/nodes/{node}/qemu-server/{vm}.conf")
}

/// A container's configuration file.
pub(crate) fn container_config(node: &str, ct: u32) -> String {
    format!("etc/pve/nodes/{node}/lxc/{ct}.conf")
}

/// Replaces a file as all programs do in /etc/pve.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap())?;
    let temporary = path.with_extension("tmp.by-test");
    fs::write(&temporary, text)?;
    fs::rename(&temporary, path)
}

/// Gives this thread and its children their own mounts, which end with the thread.
fn own_mounts() -> io::Result<()> {
    if !Path::new("/dev/fuse").exists() {
        return Err(io::Error::other("there is no /dev/fuse"));
    }
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none = None::<&str>;
    let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
    Ok(mount(none, "/", none, private, none)?)
}
