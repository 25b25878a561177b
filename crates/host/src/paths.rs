//! The paths of all files. Every system path is relative to one root, so that tests, the demo and a rescue system can
//! run the whole agent on another tree.

use std::io;
use std::path::{Path, PathBuf};

use vm_autoscale_model::{GuestKind, NodeName, VmId};

/// The port of `vm-autoscale-web.service`.
pub const WEB_PORT: u16 = 9808;

/// The paths that the agent uses, under one root (`/` on a real node).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Layout {
    root: PathBuf,
}

impl Layout {
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Whether the root is `/`, the tree of the running system.
    pub fn is_system(&self) -> bool {
        self.root == Path::new("/")
    }

    fn below_root(&self, relative: &str) -> PathBuf {
        self.root.join(relative)
    }
}

/// Paths of Proxmox VE and the kernel.
impl Layout {
    /// The cluster file system.
    pub fn pve(&self) -> PathBuf {
        self.below_root("etc/pve")
    }

    /// The link to this node's directory.
    pub fn pve_local(&self) -> PathBuf {
        self.below_root("etc/pve/local")
    }

    /// The list of all guests of the cluster.
    pub fn vmlist(&self) -> PathBuf {
        self.below_root("etc/pve/.vmlist")
    }

    /// The list of the cluster's nodes.
    pub fn members(&self) -> PathBuf {
        self.below_root("etc/pve/.members")
    }

    /// The last status that pvestatd of each node reported.
    pub fn rrd(&self) -> PathBuf {
        self.below_root("etc/pve/.rrd")
    }

    /// Users, their permissions, and the VMs of each resource pool.
    pub fn user_config(&self) -> PathBuf {
        self.below_root("etc/pve/user.cfg")
    }

    /// The marks of the released guests of `select.vms`, one file `<vmid>.json` each.
    pub fn released_dir(&self) -> PathBuf {
        self.below_root("etc/pve/vm-autoscale/released")
    }

    /// The datacenter options, which include the registered tags.
    pub fn datacenter_config(&self) -> PathBuf {
        self.below_root("etc/pve/datacenter.cfg")
    }

    /// The change counters of the cluster file system.
    pub fn version(&self) -> PathBuf {
        self.below_root("etc/pve/.version")
    }

    /// The directory of `node` in the cluster file system.
    fn node_dir(&self, node: &NodeName) -> PathBuf {
        self.below_root("etc/pve/nodes").join(node.as_str())
    }

    /// The configuration of `vm` while it belongs to `node`.
    pub fn vm_config(&self, node: &NodeName, vm: VmId) -> PathBuf {
        self.node_dir(node).join("qemu-server").join(format!("{vm}.conf"))
    }

    /// The configuration of the container `vm` while it belongs to `node`.
    pub fn container_config(&self, node: &NodeName, vm: VmId) -> PathBuf {
        self.node_dir(node).join("lxc").join(format!("{vm}.conf"))
    }

    /// The kernel's process file system.
    pub fn proc(&self) -> PathBuf {
        self.below_root("proc")
    }

    /// The kernel's sysfs, with devices and control groups.
    pub fn sys(&self) -> PathBuf {
        self.below_root("sys")
    }

    /// The control group that contains all VMs (QemuServer.pm: vm_start_nolock).
    pub fn qemu_slice(&self) -> PathBuf {
        self.below_root("sys/fs/cgroup/qemu.slice")
    }

    /// The control group of `vm`, a systemd scope.
    pub fn scope(&self, vm: VmId) -> PathBuf {
        self.qemu_slice().join(format!("{vm}.scope"))
    }

    /// The control group of the container `vm`, which holds its limits (pve-container: LXC.pm).
    pub fn container_group(&self, vm: VmId) -> PathBuf {
        self.container_groups().join(vm.to_string())
    }

    /// The control group that holds those of all containers.
    pub fn container_groups(&self) -> PathBuf {
        self.below_root("sys/fs/cgroup/lxc")
    }

    /// The file with the process ID of the VM's QEMU.
    pub fn pid_file(&self, vm: VmId) -> PathBuf {
        self.below_root("run/qemu-server").join(format!("{vm}.pid"))
    }

    /// The file that Proxmox VE locks while it changes the guest (QemuConfig.pm and LXC/Config.pm: config_file_lock).
    pub fn config_lock(&self, kind: GuestKind, vm: VmId) -> PathBuf {
        match kind {
            GuestKind::Qemu => self.vm_locks().join(format!("lock-{vm}.conf")),
            GuestKind::Lxc => self.below_root(&format!("run/lock/lxc/pve-config-{vm}.lock")),
        }
    }

    /// The directory of those files for VMs.
    pub fn vm_locks(&self) -> PathBuf {
        self.below_root("var/lock/qemu-server")
    }

    /// The socket of the VM's QEMU monitor.
    pub fn qmp_socket(&self, vm: VmId) -> PathBuf {
        self.below_root("run/qemu-server").join(format!("{vm}.qmp"))
    }

    /// The socket of the VM's guest agent.
    pub fn guest_agent_socket(&self, vm: VmId) -> PathBuf {
        self.qmp_socket(vm).with_extension("qga")
    }

    /// The socket of pvedaemon on a simulated node. On a real node, pvedaemon listens on 127.0.0.1:85.
    pub fn pvedaemon_socket(&self) -> Option<PathBuf> {
        (!self.is_system()).then(|| self.below_root("run/pvedaemon.sock"))
    }

    /// The administrator's settings for the web server of Proxmox VE.
    pub fn pveproxy_defaults(&self) -> PathBuf {
        self.below_root("etc/default/pveproxy")
    }

    /// The socket of rrdcached, which has the records of all guests (pve-cluster: RRD.pm).
    pub fn rrdcached_socket(&self) -> PathBuf {
        self.below_root("run/rrdcached.sock")
    }

    /// The logs and the index of the node's tasks.
    pub fn tasks_dir(&self) -> PathBuf {
        self.below_root("var/log/pve/tasks")
    }

    /// The SSH client, with which root reaches the other nodes.
    pub fn ssh(&self) -> PathBuf {
        self.below_root("usr/bin/ssh")
    }

    /// The SSH host key of `node` (pve-cluster: SSHInfo.pm).
    pub fn ssh_known_hosts(&self, node: &NodeName) -> PathBuf {
        self.node_dir(node).join("ssh_known_hosts")
    }

    /// The command that changes a VM.
    pub fn qm(&self) -> PathBuf {
        self.below_root("usr/sbin/qm")
    }

    /// The command that changes a container.
    pub fn pct(&self) -> PathBuf {
        self.below_root("usr/sbin/pct")
    }

    /// The command that sends requests to the API of Proxmox VE.
    pub fn pvesh(&self) -> PathBuf {
        self.below_root("usr/bin/pvesh")
    }

    /// The interpreter for the libraries of Proxmox VE.
    pub fn perl(&self) -> PathBuf {
        self.below_root("usr/bin/perl")
    }
}

/// Paths of the agent.
impl Layout {
    /// The agent's configuration directory.
    pub fn config_dir(&self) -> PathBuf {
        self.below_root("etc/vm-autoscale")
    }

    /// The configuration file, which the administrator writes.
    pub fn config_file(&self) -> PathBuf {
        self.below_root("etc/vm-autoscale/config.yaml")
    }

    /// The directory for files that the agent needs only while it runs.
    pub fn run_dir(&self) -> PathBuf {
        self.below_root("run/vm-autoscale")
    }

    /// The current state of the daemon, which the commands read.
    pub fn state_file(&self) -> PathBuf {
        self.below_root("run/vm-autoscale/state.json")
    }

    /// The socket of the agent's API.
    pub fn api_socket(&self) -> PathBuf {
        self.below_root("run/vm-autoscale/api.sock")
    }

    /// The socket from which the web page's process reads the node's certificate.
    pub fn web_socket(&self) -> PathBuf {
        self.below_root("run/vm-autoscale/web.sock")
    }

    /// The directory for files that the agent keeps permanently.
    pub fn data_dir(&self) -> PathBuf {
        self.below_root("var/lib/vm-autoscale")
    }

    /// The two places of `path` in the data directory: itself, and its spare in the directory of [`Self::run_dir`]. The
    /// emergency stop uses the spare if the disk is full or read-only. It is in memory, and lasts until the node reboots.
    pub fn with_spare(&self, path: PathBuf) -> [PathBuf; 2] {
        let spare = self.run_dir().join(path.strip_prefix(self.data_dir()).unwrap_or(&path));
        [path, spare]
    }

    /// Calls `write` for `path` in the data directory, and for its spare if the system refuses that. Returns the refusal if
    /// the spare was written.
    pub fn write_or_spare(
        &self,
        path: PathBuf,
        write: impl Fn(&Path) -> io::Result<()>,
    ) -> io::Result<Option<io::Error>> {
        let [path, spare] = self.with_spare(path);
        match write(&path) {
            Err(error) if error.raw_os_error().is_some() && write(&spare).is_ok() => {
                Ok(Some(error))
            }
            written => written.map(|()| None),
        }
    }

    /// The metrics file for node_exporter, in the directory that Debian's package reads.
    pub fn metrics_file(&self) -> PathBuf {
        self.below_root("var/lib/prometheus/node-exporter/vm-autoscale.prom")
    }

    /// The directory of unfinished releases, one file each. It is on disk because releases continue after a restart of
    /// the daemon.
    pub fn releases_dir(&self) -> PathBuf {
        self.data_dir().join("releases")
    }

    /// The directory of containers whose soft memory limit is temporarily lowered, one file each. It is on disk because
    /// the agent may be killed in the meantime.
    pub fn lowered_dir(&self) -> PathBuf {
        self.data_dir().join("lowered")
    }

    /// The file that exists while changes on this node are paused. It is on disk because the pause continues after a
    /// reboot.
    pub fn pause_file(&self) -> PathBuf {
        self.below_root("var/lib/vm-autoscale/pause.json")
    }

    /// The last valid settings of the cluster. The agent uses them if the current ones cannot be read or are faulty.
    pub fn last_good_config(&self) -> PathBuf {
        self.below_root("var/lib/vm-autoscale/cluster-config.json")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_hangs_off_the_root() {
        let vm: VmId = "101".parse().unwrap();
        let node: NodeName = "pve1".parse().unwrap();
        let real = Layout::new("/");
        assert!(real.is_system());
        assert_eq!(
            real.vm_config(&node, vm),
            Path::new("/etc/pve/nodes/pve1/qemu-server/101.conf")
        );
        assert_eq!(real.scope(vm), Path::new("/sys/fs/cgroup/qemu.slice/101.scope"));
        let other = Layout::new("/tmp/node");
        assert!(!other.is_system());
        assert_eq!(other.qmp_socket(vm), Path::new("/tmp/node/run/qemu-server/101.qmp"));
        assert_eq!(other.qm(), Path::new("/tmp/node/usr/sbin/qm"));
    }
}
