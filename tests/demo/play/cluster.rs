//! The cluster of `play --nodes`: a node and an agent under each of several root directories, and high availability.
//!
//! Each node has its own `/etc/pve` with the files that pmxcfs generates. All other entries there are links into one shared
//! directory, so the cluster needs neither root nor FUSE. It has no delays and no partitions: a node fails by losing its power.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::time::{Instant, sleep};

use super::super::testbed::{TemporaryDir, Testbed, within_20_s};
use super::{past, remote};
use pve_sim::ha::{HaState, Manager};
use pve_sim::node::clock::unix_millis;
use pve_sim::node::command::Command;
use pve_sim::node::pmxcfs::set_writable;
use pve_sim::node::scenario::{ContainerSpec, Load, NodeSpec, OtherSpec, Scenario, VmSpec};

/// The factor by which high availability is faster than in Proxmox VE.
const HA_SPEED: f64 = 10.0;
/// The time between two rounds of its manager: ten seconds in Proxmox VE.
const HA_ROUND: Duration = Duration::from_secs(1);
pub(crate) const VMS_OF_A_NODE: usize = 6;
/// The VMs of each node: the name, and the need in cores and in MiB. Their page caches fill the rest of their 8 GiB.
const VMS: [(&str, f64, f64); VMS_OF_A_NODE] = [
    ("web", 1.0, 1800.0),
    ("db", 1.5, 3400.0),
    ("app", 0.8, 2400.0),
    ("mail", 0.4, 1500.0),
    ("files", 0.3, 900.0),
    ("wiki", 0.1, 1000.0),
];
/// The entries of /etc/pve that differ between the nodes, besides the generated files.
const OWN_LINKS: [&str; 3] = ["local", "qemu-server", "lxc"];

/// The running nodes with their agents.
#[derive(Debug)]
pub(crate) struct Cluster {
    nodes: BTreeMap<String, Testbed>,
    online: BTreeMap<String, bool>,
    ha: Manager,
    began: Instant,
    // The directory is dropped last, after the processes that use it.
    dir: TemporaryDir,
}

impl Cluster {
    /// Starts the nodes `pve1`, `pve2` and so on. All VMs are under high availability; the containers are not.
    /// With `samples`, the agents start with a history of their own.
    pub(crate) async fn start(count: u32, samples: bool) -> Result<Self> {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            online: (1..=count).map(|number| (name(number), true)).collect(),
            ha: Manager::default(),
            began: Instant::now(),
            dir: TemporaryDir::new()?,
        };
        let broadcasts = cluster.dir.path().join("broadcasts");
        fs::create_dir(&broadcasts)?;
        for dir in ["ha", "nodes", "priv", "vm-autoscale"] {
            fs::create_dir_all(cluster.shared().join(dir))?;
        }
        for number in 1..=count {
            for (id, _) in vms(number) {
                let service = format!("vm:{id}");
                (cluster.ha).set(&service, &name(number), HaState::Started, None);
            }
        }
        cluster.manage().await?;
        for number in 1..=count {
            let root = cluster.dir.path().join(name(number));
            fs::create_dir_all(root.join("etc/pve"))?;
            cluster.share(&root)?;
            let scenario = scenario(number, count, &broadcasts);
            let testbed = Testbed::under(root, &scenario, |root| {
                remote::install(root)?;
                past::write(root, &scenario, samples)
            });
            cluster.nodes.insert(name(number), testbed.await?);
        }
        // A node broadcasts its status with each change of the members. The second time, it has heard all others.
        cluster.announce().await?;
        cluster.announce().await?;
        // The first answer about failover is to know the peaks of all guests.
        let reports = cluster.shared().join("vm-autoscale/nodes");
        let offers = |number| {
            let report = fs::read_to_string(reports.join(format!("{}.json", name(number))));
            report.is_ok_and(|text| text.contains("\"offer\""))
        };
        within_20_s(|| (1..=count).all(offers)).await;
        Ok(cluster)
    }

    /// The root directory of the first node.
    pub(crate) fn first_root(&self) -> PathBuf {
        self.dir.path().join(name(1))
    }

    /// Carries out `power` and runs high availability. Ends only with an error.
    pub(crate) async fn run(&mut self) -> Result<()> {
        let mut next_round = Instant::now();
        loop {
            for name in Vec::from_iter(self.nodes.keys().cloned()) {
                let root = self.dir.path().join(&name);
                self.share(&root)?;
                if let Some(on) = remote::wish(&root) {
                    self.switch(&name, on).await?;
                    remote::grant(&root)?;
                }
            }
            if Instant::now() >= next_round {
                next_round = Instant::now() + HA_ROUND;
                self.manage().await?;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    fn shared(&self) -> PathBuf {
        self.dir.path().join("etc-pve")
    }

    fn is_quorate(&self) -> bool {
        self.online.values().filter(|online| **online).count() * 2 > self.online.len()
    }

    /// Moves files that were created directly in a node's /etc/pve to the shared directory, and links the shared entries.
    fn share(&self, root: &Path) -> Result<()> {
        let (own, shared) = (root.join("etc/pve"), self.shared());
        for entry in fs::read_dir(&own)?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_own = name.starts_with('.') || OWN_LINKS.contains(&name.as_str());
            if !is_own && entry.file_type().is_ok_and(|kind| !kind.is_symlink()) {
                // An editor can have renamed its temporary file meanwhile.
                fs::rename(entry.path(), shared.join(name)).ok();
            }
        }
        for entry in fs::read_dir(&shared)?.flatten() {
            // Most links exist already.
            symlink(entry.path(), own.join(entry.file_name())).ok();
        }
        Ok(())
    }

    /// Switches a node on or off.
    async fn switch(&mut self, name: &str, on: bool) -> Result<()> {
        if self.online.insert(name.to_owned(), on) == Some(on) {
            return Ok(());
        }
        let node = self.nodes.get_mut(name).context("no such node")?;
        remote::mark(node.root(), on)?;
        if !on {
            node.kill_agent().await?;
            node.order(&Command::PowerOff).await?;
            return self.announce().await;
        }
        node.order(&Command::PowerOn).await?;
        self.announce().await?;
        let node = self.nodes.get_mut(name).context("no such node")?;
        node.start_agent().await?;
        node.order(&Command::StartAll { apart_s: 3.0 }).await
    }

    /// Tells each running node the members and the quorum.
    async fn announce(&self) -> Result<()> {
        let quorate = self.is_quorate();
        set_writable(&self.shared(), quorate)?;
        for (name, testbed) in self.nodes.iter().filter(|(name, _)| self.online[*name]) {
            for (node, &online) in self.online.iter().filter(|(other, _)| *other != name) {
                let is = OtherSpec { online, ..OtherSpec::default() };
                let node = node.clone();
                testbed.order(&Command::Other { node, is }).await?;
            }
            testbed.order(&Command::Quorum { quorate }).await?;
        }
        Ok(())
    }

    /// One round of the manager of high availability.
    async fn manage(&mut self) -> Result<()> {
        if !self.is_quorate() {
            return Ok(());
        }
        let now = self.began.elapsed().as_secs_f64() * HA_SPEED;
        let recovered = self.ha.round(&self.online, now);
        self.ha.write(&self.shared(), unix_millis() / 1000)?;
        for (service, node) in recovered {
            let vm = service.trim_start_matches("vm:").parse()?;
            // The user can have removed or moved the configuration. That must not end the cluster.
            if let Err(error) = self.nodes[&node].order(&Command::Recover { vm }).await {
                eprintln!("pve-sim: {service} cannot be recovered: {error:#}");
                self.ha.set(&service, &node, HaState::Error, None);
            }
        }
        Ok(())
    }
}

fn name(number: u32) -> String {
    format!("pve{number}")
}

/// The node `number` of `count`. Its 64 GiB hold its own VMs, but not the full caches of three more.
fn scenario(number: u32, count: u32, broadcasts: &Path) -> Scenario {
    let others = || (1..=count).filter(move |other| *other != number);
    // The node knows the loads of all VMs that can come to it.
    let foreign = others().flat_map(vms).map(|(id, vm)| {
        let (config, running) = (None, false);
        (id, VmSpec { config, running, ..vm })
    });
    let [.., high, low] = std::process::id().to_be_bytes();
    Scenario {
        node: NodeSpec {
            name: name(number),
            cpus: 32,
            oom_killer: true,
            cluster: Some("demo".to_owned()),
            // The addresses are on this machine, and differ between clusters.
            subnet: format!("127.{}.{low}", high | 0x80),
            broadcasts: Some(broadcasts.to_owned()),
            max_ptes_none: 0,
            ..NodeSpec::default()
        },
        vms: vms(number).chain(foreign).collect(),
        containers: [container(number)].into(),
        others: (others().map(|other| (name(other), OtherSpec::default()))).collect(),
        ..Scenario::default()
    }
}

fn vms(node: u32) -> impl Iterator<Item = (u32, VmSpec)> {
    let vm = move |(id, (name, cores, mib)): (u32, (&str, f64, f64))| {
        let vm = VmSpec {
            config: Some(format!(
                "agent: 1\ncores: 4\nmemory: 8192\nname: {name}{node}\nonboot: 1\nostype: l26\n"
            )),
            load: Load {
                cpu: cores.into(),
                memory_mib: mib.into(),
                files_mib: 8192.0 - mib,
                ..Load::default()
            },
            ..VmSpec::default()
        };
        (id, vm)
    };
    (node * 100 + 1..).zip(VMS).map(vm)
}

fn container(node: u32) -> (u32, ContainerSpec) {
    let id = node * 100 + 50;
    let config = format!(
        "arch: amd64\ncores: 2\nhostname: dns{node}\nmemory: 1024\nonboot: 1\nostype: debian\n\
         rootfs: local-zfs:subvol-{id}-disk-0,size=8G\nswap: 512\nunprivileged: 1\n"
    );
    let container = ContainerSpec { config, ..ContainerSpec::default() };
    (id, container)
}
