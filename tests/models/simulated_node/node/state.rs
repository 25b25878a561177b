//! The state of the node: starts and stops its guests, and updates the files.

mod arrivals;
mod step;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, bail};
use tokio::task::AbortHandle;

use super::clock::unix_millis;
use super::container::Container;
use super::host::{Host, VERSION, arcstats, cpuinfo};
use super::layout::Layout;
use super::machine::Config;
use super::pmxcfs::{self, Registry};
use super::real::RealVm;
use super::scenario::{MonitorState, Scenario};
use super::start::{VHOST_REGIONS, VHOST_REGIONS_FILE};
use super::vm::{Beginning, Habits, Vm};
use super::{files, power};
use crate::faults::read_plain;
use crate::ha::Manager;
use crate::vmconf::VmConfig;
use arrivals::Arrivals;

/// The uptime of the node at the start of the simulation, in seconds.
const UP_ALREADY: f64 = 100_000.0;
/// The first process ID.
const FIRST_PID: u32 = 20_000;
/// The number of IDs for the threads of one VM.
const PIDS_PER_VM: u32 = 1000;

/// The state of the node.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) layout: Layout,
    pub(crate) scenario: Scenario,
    pub(crate) habits: BTreeMap<u32, Habits>,
    pub(crate) vms: BTreeMap<u32, Vm>,
    pub(crate) containers: BTreeMap<u32, Container>,
    /// The VMs with a real QEMU.
    pub(crate) real: BTreeMap<u32, RealVm>,
    pub(crate) quorate: bool,
    pub(crate) writable: bool,
    /// How far the node's clock was set, in seconds. QEMU follows it.
    pub(crate) clock_ahead_s: i64,
    pub(crate) commands: u64,
    sockets: BTreeMap<u32, AbortHandle>,
    /// The tasks that serve the sockets of the guest agents.
    pub(crate) guest_agents: BTreeMap<u32, AbortHandle>,
    pub(crate) registry: Registry,
    pub(crate) host: Host,
    /// The VMs that the OOM killer has ended, in their order.
    pub(crate) killed: Vec<u32>,
    pub(crate) arrivals: Arrivals,
    ha: Manager,
    /// The lock of [`power::on`]; `None` while the node is off.
    power: Option<fs::File>,
    began: Instant,
    began_unix_s: u64,
    /// The boot of the node, in seconds since the start of the simulation.
    booted_at: f64,
    /// The start of pmxcfs, in seconds since 1970.
    mounted_unix_s: u64,
    pub(crate) at: f64,
    /// The start of the last step, in milliseconds since 1970.
    pub(crate) step_began_ms: u64,
    ballooned_at: f64,
    next_pid: u32,
}

impl Node {
    /// Creates the node: writes the missing configuration files, and starts the VMs that run from the start.
    pub(crate) fn new(layout: Layout, scenario: Scenario) -> Result<Self> {
        let mut node = Self {
            habits: BTreeMap::new(),
            vms: BTreeMap::new(),
            containers: BTreeMap::new(),
            real: BTreeMap::new(),
            quorate: true,
            writable: true,
            clock_ahead_s: 0,
            commands: 0,
            sockets: BTreeMap::new(),
            guest_agents: BTreeMap::new(),
            registry: Registry::default(),
            host: Host::new(&scenario.node, UP_ALREADY),
            killed: Vec::new(),
            arrivals: Arrivals::default(),
            ha: Manager::default(),
            power: Some(power::on(&layout)?),
            began: Instant::now(),
            began_unix_s: unix_millis() / 1000,
            booted_at: -UP_ALREADY,
            mounted_unix_s: unix_millis() / 1000,
            at: 0.0,
            step_began_ms: unix_millis(),
            ballooned_at: 0.0,
            next_pid: FIRST_PID,
            layout,
            scenario,
        };
        node.write_configs()?;
        node.layout.replace("proc/cpuinfo", &cpuinfo(&node.scenario.node))?;
        node.layout.replace("proc/version", VERSION)?;
        let regions = node.layout.path(VHOST_REGIONS_FILE);
        if let Some(folder) = regions.parent().filter(|_| !regions.exists()) {
            fs::create_dir_all(folder)?;
            fs::write(&regions, format!("{VHOST_REGIONS}\n"))?;
        }
        if node.scenario.node.arc.is_some() {
            fs::create_dir_all(node.layout.path("proc/spl/kstat/zfs"))?;
        }
        for (id, spec) in node.scenario.vms.clone() {
            let habits = Habits { load: spec.load, guest: spec.guest };
            node.habits.insert(id, habits);
            if spec.running {
                let age_s = spec.uptime_s;
                node.start(id, Beginning::Settled { age_s })?;
                if let Some(vm) = node.vms.get_mut(&id) {
                    vm.monitor = spec.monitor;
                    vm.machine.running = !spec.paused;
                }
            }
        }
        for (id, spec) in node.scenario.containers.clone() {
            if spec.running {
                node.start_container(id)?;
            }
        }
        node.write_members()?;
        // The node has been up for a while, so pvestatd has reported.
        if !node.scenario.node.shares_etc_pve {
            node.write_rrd()?;
        }
        Ok(node)
    }

    fn write_configs(&self) -> Result<()> {
        let own = self.scenario.vms.iter();
        let own = own.filter_map(|(id, spec)| {
            let dir = self.layout.configs();
            spec.config.as_ref().map(|text| (dir, *id, text))
        });
        let others = self.scenario.elsewhere.iter().flat_map(|(node, vms)| {
            let dir = self.layout.path(&format!("etc/pve/nodes/{node}/qemu-server"));
            vms.iter().map(move |(id, text)| (dir.clone(), *id, text))
        });
        let containers = self.scenario.containers.iter();
        let containers =
            containers.map(|(id, spec)| (self.layout.container_configs(), *id, &spec.config));
        for (dir, id, text) in own.chain(others).chain(containers) {
            let file = dir.join(format!("{id}.conf"));
            if !file.exists() {
                fs::create_dir_all(&dir)?;
                self.layout.replace_at(&file, text)?;
            }
        }
        Ok(())
    }

    /// The seconds since the start of the simulation.
    pub(crate) fn now(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }

    /// A running VM.
    pub(crate) fn vm_mut(&mut self, id: u32) -> Option<&mut Vm> {
        self.vms.get_mut(&id)
    }

    /// The active part of a VM's configuration file.
    pub(crate) fn config(&self, id: u32) -> Result<Config> {
        read_config(id, &self.config_file(id))
    }

    fn config_file(&self, id: u32) -> PathBuf {
        self.layout.configs().join(format!("{id}.conf"))
    }

    /// Starts QEMU for a stopped VM of this node.
    pub(crate) fn start(&mut self, id: u32, beginning: Beginning) -> Result<()> {
        self.start_from(id, &self.config_file(id), beginning)
    }

    /// Starts QEMU with the configuration in `file`.
    fn start_from(&mut self, id: u32, file: &Path, beginning: Beginning) -> Result<()> {
        if self.power.is_none() {
            bail!("the node is off");
        }
        if self.vms.contains_key(&id) || self.real.contains_key(&id) {
            bail!("VM {id} already running");
        }
        let config = read_config(id, file)?;
        let spec = self.scenario.vms.get(&id).and_then(|spec| spec.real.as_ref());
        if let Some(spec) = spec {
            let uptime = self.now() - self.booted_at;
            let at = (self.scenario.node.cpus, uptime, beginning);
            let vm = RealVm::start(&self.layout, id, &config, spec, at)?;
            self.real.insert(id, vm);
            return Ok(());
        }
        let habits = self.habits.entry(id).or_default().clone();
        let pid = self.next_pid;
        self.next_pid += PIDS_PER_VM;
        let now = self.now();
        let cpus = self.scenario.node.cpus;
        let mut vm = Vm::start(id, &config, &habits, (pid, cpus), (now, beginning))?;
        let regions = read_plain(self.layout.path(VHOST_REGIONS_FILE)).unwrap_or_default();
        let regions = regions.trim().parse().unwrap_or(VHOST_REGIONS);
        vm.machine.connect_vhost(&config, regions)?;
        files::appear(&self.layout, &vm, &config, beginning.options())?;
        files::refresh(&self.layout, &mut vm, self.booted_at)?;
        self.vms.insert(id, vm);
        Ok(())
    }

    /// Starts a stopped container.
    pub(crate) fn start_container(&mut self, id: u32) -> Result<()> {
        let spec = self.scenario.containers.get(&id).cloned();
        let spec = spec.unwrap_or_default();
        let config = self.container_config(id)?;
        let start = (self.now(), self.scenario.node.cpus);
        let container = Container::start(&self.layout, id, (&config, &spec), start)?;
        self.containers.insert(id, container);
        Ok(())
    }

    /// Whether the guest with this number is a container on this node.
    pub(crate) fn is_container(&self, id: u32) -> bool {
        let file = self.layout.container_configs().join(format!("{id}.conf"));
        file.exists()
    }

    /// The active part of a container's configuration file.
    fn container_config(&self, id: u32) -> Result<Config> {
        let file = self.layout.container_configs().join(format!("{id}.conf"));
        let text = read_plain(&file).with_context(|| format!("{}", file.display()))?;
        let active = text.lines().take_while(|line| !line.starts_with('['));
        let pairs = active.filter_map(|line| line.split_once(": "));
        Ok(pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect())
    }

    /// Ends a QEMU or a container.
    pub(crate) fn stop(&mut self, id: u32) {
        if let Some(container) = self.containers.remove(&id) {
            container.stop(&self.layout);
        }
        if let Some(handle) = self.sockets.remove(&id) {
            handle.abort();
        }
        if let Some(handle) = self.guest_agents.remove(&id) {
            handle.abort();
            std::fs::remove_file(self.layout.runtime(id, "qga")).ok();
        }
        if let Some(vm) = self.vms.remove(&id) {
            files::vanish(&self.layout, &vm);
        }
        if let Some(vm) = self.real.remove(&id) {
            vm.stop(&self.layout);
        }
    }

    /// Ends all VMs, when the node ends.
    pub(crate) fn shut_down(&mut self) {
        let running = self.vms.keys().chain(self.real.keys());
        for id in running.copied().collect::<Vec<_>>() {
            self.stop(id);
        }
    }

    /// Closes the sockets that must not exist, and returns the missing ones.
    pub(crate) fn socket_changes(&mut self) -> Vec<(u32, PathBuf)> {
        let mut missing = Vec::new();
        for (id, vm) in &self.vms {
            let path = self.layout.runtime(*id, "qmp");
            let refuses = vm.monitor == MonitorState::Refuses;
            match self.sockets.get(id) {
                // The socket file stays, so that connections are refused.
                Some(_) if refuses => {
                    if let Some(handle) = self.sockets.remove(id) {
                        handle.abort();
                    }
                }
                None if !refuses => missing.push((*id, path)),
                _ => {}
            }
        }
        missing
    }

    /// The sockets of guest agents that nothing serves yet.
    pub(crate) fn missing_guest_agents(&self) -> Vec<(u32, PathBuf)> {
        let missing = self
            .vms
            .values()
            .filter(|vm| vm.has_guest_agent && !self.guest_agents.contains_key(&vm.id));
        missing.map(|vm| (vm.id, self.layout.runtime(vm.id, "qga"))).collect()
    }

    /// Stores the task that serves a socket.
    pub(crate) fn keep_socket(&mut self, id: u32, handle: AbortHandle) {
        self.sockets.insert(id, handle);
    }

    /// Writes the files of the VM `id`, if it runs.
    pub(crate) fn write_vm(&mut self, id: u32) -> Result<()> {
        let refresh = |vm| files::refresh(&self.layout, vm, self.booted_at);
        self.vms.get_mut(&id).map_or(Ok(()), refresh)
    }

    /// Writes all other files.
    pub(crate) fn write(&mut self) -> Result<()> {
        let layout = &self.layout;
        for container in self.containers.values() {
            container.write(layout)?;
        }
        // If QEMU has ended, the VM is stopped.
        let up = self.at - self.booted_at;
        let ended =
            |(id, vm): (&u32, &mut RealVm)| vm.refresh(&self.layout, up).is_err().then_some(*id);
        for id in self.real.iter_mut().filter_map(ended).collect::<Vec<_>>() {
            if let Some(mut vm) = self.real.remove(&id) {
                if let Some(end) = vm.own_end() {
                    // A test prints the log of the node if it fails.
                    eprintln!("{end}");
                }
                vm.stop(&self.layout);
            }
        }
        let layout = &self.layout;
        let spec = &self.scenario.node;
        let boot = (self.began_unix_s).saturating_add_signed(self.booted_at as i64);
        layout.replace("proc/stat", &self.host.stat(spec, boot))?;
        layout.update("proc/meminfo", self.host.meminfo(spec))?;
        let huge_pages = "sys/kernel/mm/transparent_hugepage";
        layout.update(&format!("{huge_pages}/enabled"), "always [madvise] never\n".to_owned())?;
        layout.update(
            &format!("{huge_pages}/khugepaged/max_ptes_none"),
            format!("{}\n", spec.max_ptes_none),
        )?;
        layout.update("proc/vmstat", self.host.vmstat())?;
        let events = "sys/fs/cgroup/qemu.slice/memory.events";
        layout.update(events, self.host.events_of_vms())?;
        layout.replace("proc/uptime", &self.host.uptime(spec))?;
        layout.update("proc/loadavg", self.host.loadavg())?;
        for (name, pressure) in [
            ("cpu", &self.host.cpu_pressure),
            ("memory", &self.host.memory_pressure),
            ("io", &self.host.io_pressure),
        ] {
            layout.update(&format!("proc/pressure/{name}"), pressure.text())?;
        }
        if let Some(text) = arcstats(spec, self.host.memory.arc) {
            layout.update("proc/spl/kstat/zfs/arcstats", text)?;
        }
        if !spec.shares_etc_pve && self.registry.refresh(layout) {
            let version = self.registry.version(&spec.name, self.mounted_unix_s);
            // In pmxcfs, either file can be a second old. Only a mount can show that: see tests/suites/three_agents.
            self.make_up(".vmlist", &self.registry.vmlist())?;
            self.make_up(".version", &version)?;
        }
        let truth = serde_json::to_string(&self.truth())?;
        layout.replace_at(&layout.state("truth.json"), &truth)
    }

    /// Replaces a file of /etc/pve that pmxcfs generates, also while /etc/pve is not writable.
    pub(crate) fn make_up(&self, name: &str, text: &str) -> Result<()> {
        let dir = self.layout.path("etc/pve");
        if nix::unistd::Uid::effective().is_root() {
            return self.layout.replace_at(&dir.join(name), text);
        }
        // For other users, the permissions of the directory apply.
        let mode = dir.metadata()?.permissions();
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755))?;
        let replaced = self.layout.replace_at(&dir.join(name), text);
        fs::set_permissions(&dir, mode)?;
        replaced
    }

    /// Writes `.members`, and sets the permissions for the present quorum.
    pub(crate) fn write_members(&self) -> Result<()> {
        let spec = &self.scenario.node;
        if spec.shares_etc_pve {
            return Ok(());
        }
        let text = pmxcfs::members(spec, &self.nodes(), self.quorate);
        self.make_up(".members", &text)?;
        pmxcfs::set_writable(&self.layout.path("etc/pve"), self.quorate && self.writable)
    }

    /// All nodes of the cluster, each with whether it is online.
    fn nodes(&self) -> BTreeMap<String, bool> {
        let scenario = &self.scenario;
        let silent = scenario.elsewhere.keys().chain([&scenario.node.name]);
        let others = scenario.others.iter();
        (silent.map(|name| (name.clone(), true)))
            .chain(others.map(|(name, other)| (name.clone(), other.online)))
            .collect()
    }
}

/// The active part of the configuration of VM `id` in `file`.
fn read_config(id: u32, file: &Path) -> Result<Config> {
    let text = read_plain(file).with_context(|| format!("{}", file.display()))?;
    Ok(VmConfig::parse(id, &text).0.active)
}
