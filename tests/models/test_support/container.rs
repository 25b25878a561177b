//! Describes a container before its node starts, and reads its real state.

use std::collections::BTreeMap;

use super::command::Command;
use super::scenario::{ContainerSpec, Curve, Load, Scenario};
use super::truth::ContainerTruth;
use super::{Node, Run};

/// The description of a container. The defaults are 2 CPUs, 2 GiB without swap, the tag `autoscale`, and an idle
/// service.
#[derive(Debug, Clone)]
pub struct Ct {
    id: u32,
    keys: BTreeMap<String, String>,
    raw: String,
    spec: ContainerSpec,
}

impl Ct {
    /// A container with the default options.
    pub fn new(id: u32) -> Self {
        let ct =
            Self { id, keys: BTreeMap::new(), raw: String::new(), spec: ContainerSpec::default() };
        ct.set("arch", "amd64")
            .set("cores", 2)
            .set("hostname", format!("ct{id}"))
            .set("memory", 2048)
            .set(
                "net0",
                format!("name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:{:02X},type=veth", id % 256),
            )
            .set("ostype", "debian")
            .set("rootfs", format!("local-lvm:vm-{id}-disk-0,size=8G"))
            .set("swap", 0)
            .set("tags", "autoscale")
            .set("unprivileged", 1)
    }

    /// Sets an option of the active configuration.
    pub fn set(mut self, key: &str, value: impl ToString) -> Self {
        self.keys.insert(key.to_owned(), value.to_string());
        self
    }

    /// Removes an option.
    pub fn without(mut self, key: &str) -> Self {
        self.keys.remove(key);
        self
    }

    /// Adds a raw line for LXC.
    pub fn raw(mut self, line: &str) -> Self {
        self.raw += &format!("{line}\n");
        self
    }

    /// Changes the load.
    pub fn load(mut self, change: impl FnOnce(&mut Load)) -> Self {
        change(&mut self.spec.load);
        self
    }

    /// Sets the CPU demand in cores and the memory of the processes in MiB, with few files.
    pub fn uses(self, cpu: f64, memory_mib: f64) -> Self {
        self.load(|load| {
            (load.cpu, load.memory_mib) = (Curve::Constant(cpu), Curve::Constant(memory_mib));
            load.files_mib = 50.0;
        })
    }

    /// The container does not run.
    pub fn stopped(mut self) -> Self {
        self.spec.running = false;
        self
    }

    /// The container runs on a Proxmox VE that does not set `memory.high`.
    pub fn without_soft_limit(mut self) -> Self {
        self.spec.soft_limit = false;
        self
    }

    /// The VMID.
    pub fn id(&self) -> u32 {
        self.id
    }

    /// The load of the processes.
    pub fn wants(&self) -> Load {
        self.spec.load.clone()
    }

    /// The text of the configuration file.
    pub fn config(&self) -> String {
        let lines = self.keys.iter().map(|(key, value)| format!("{key}: {value}\n"));
        lines.collect::<String>() + &self.raw
    }

    /// Adds the container to `scenario`.
    pub fn on(self, scenario: &mut Scenario) {
        let spec = ContainerSpec { config: self.config(), ..self.spec };
        scenario.containers.insert(self.id, spec);
    }
}

impl Node {
    /// A node with these containers and without VMs.
    pub fn with_containers(containers: impl IntoIterator<Item = Ct>) -> Self {
        Self::shaped(|scenario| containers.into_iter().for_each(|ct| ct.on(scenario)), [])
    }

    /// The real state of a running container.
    #[track_caller]
    pub fn ct(&self, id: u32) -> ContainerTruth {
        let truth = self.truth_now().containers.remove(&id);
        truth.unwrap_or_else(|| panic!("CT {id} does not run"))
    }

    /// The text of the container's configuration file on this node.
    #[track_caller]
    pub fn ct_conf(&self, id: u32) -> String {
        super::settle::commands(self.root());
        self.read(&format!("etc/pve/local/lxc/{id}.conf"))
    }

    /// Changes the load of a container.
    pub fn load_ct(&self, id: u32, change: impl FnOnce(&mut Load)) {
        let load = {
            let mut scenario = self.scenario.borrow_mut();
            let spec = scenario.containers.entry(id).or_default();
            change(&mut spec.load);
            spec.load.clone()
        };
        self.control(&Command::Load { vm: id, load });
    }

    /// Runs `pct` of the node.
    pub fn pct<A: AsRef<str>>(&self, arguments: impl IntoIterator<Item = A>) -> Run {
        self.tool("usr/sbin/pct", arguments)
    }
}
