//! Creates, recognises and removes the test VM.
//!
//! The proof that a VM is a test VM is a word with its own VMID in `args`. Only root can set that option, a clone has
//! another VMID, and `qm create` writes it together with the VM. A name or a tag could be copied, and a file with the VMID
//! could outlive the VM. A VM that has got other options, such as a disk, is never removed.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::ops::RangeInclusive;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};

use super::datacenter::enforced_vmids;
use super::guest;
use vm_autoscale_cluster::{Mounted, mark_released};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{EXCLUDING_TAG, Finding, Mib, NodeName, Subject, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_options::virtio_mem::{Device, USUAL_ADDRESS_BITS};
use vm_autoscale_pve::{CommandLimits, Members, VmList, command, error, pmxcfs};

pub(crate) const MEMORY: Mib = Mib(1024);
/// Far from the next free VMID, for which an admin can have prepared permissions and firewall rules: `qm destroy` deletes
/// those (API2/Qemu.pm: destroy_vm).
const VMIDS: RangeInclusive<u32> = 990_000..=999_999;
/// Without the option `balloon`, the VM has a balloon that pvestatd leaves alone (AutoBalloon.pm: compute_alg1).
const OPTIONS: [(&str, &str); 8] = [
    ("name", "vm-autoscale-self-test"),
    ("tags", EXCLUDING_TAG),
    ("ostype", "l26"),
    ("cores", "2"),
    ("vcpus", "1"),
    ("hotplug", "cpu"),
    ("serial0", "socket"),
    ("vga", "none"),
];
/// The other keys in the file of a test VM: those with computed values, and those that Proxmox VE adds.
const OTHER_KEYS: &str = "args kvm memory boot lock meta smbios1 vmgenid vmstatestorage [PENDING] \
    parent snapstate snaptime vmstate runningcpu runningmachine running-nets-host-mtu";
/// The name of the test's own snapshot. `qm destroy` removes its volume (QemuServer.pm: destroy_vm).
const SNAPSHOT: &str = "self-test";

/// What the configuration of a guest says about its origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    SelfTest,
    /// A test VM that has got other options or another snapshot.
    Edited,
    Other,
}

impl Origin {
    pub(super) fn of(vm: VmId, config: &str) -> Self {
        let is_proof = |line: &str| line.starts_with("args:") && line.contains(&proof(vm));
        let is_expected = |line: &str| {
            let key = line.split(':').next().unwrap_or(line);
            let mut keys = OTHER_KEYS.split(' ').chain(OPTIONS.map(|(key, _)| key));
            line.is_empty()
                || line.starts_with('#')
                || line == format!("[{SNAPSHOT}]")
                || keys.any(|known| known == key)
        };
        match config.lines().any(is_proof) {
            true if config.lines().all(is_expected) => Self::SelfTest,
            true => Self::Edited,
            false => Self::Other,
        }
    }

    /// `None` if `node` has no guest `vm`.
    fn read(layout: &Layout, node: &NodeName, vm: VmId) -> Result<Option<Self>> {
        Ok(pmxcfs::read_vm_config(layout, node, vm)?.map(|config| Self::of(vm, &config)))
    }
}

/// The VMIDs for a test VM: [`VMIDS`], or as many at the end of the range that the datacenter enforces.
fn vmids(layout: &Layout) -> Result<RangeInclusive<u32>> {
    let at_end = |all: RangeInclusive<u32>| {
        all.end().saturating_sub(VMIDS.end() - VMIDS.start()).max(*all.start())..=*all.end()
    };
    Ok(enforced_vmids(layout)?.map_or(VMIDS, at_end))
}

fn proof(vm: VmId) -> String {
    format!(" vm_autoscale_self_test={vm} ")
}

fn lock_path(layout: &Layout) -> PathBuf {
    layout.run_dir().join("self-test.lock")
}

/// The guests of `node` with this `origin`.
fn find(layout: &Layout, node: &NodeName, origin: Origin) -> Result<Vec<VmId>> {
    let vmids = vmids(layout)?;
    let mut found = Vec::new();
    for (vm, guest) in VmList::read(layout)?.vms() {
        let is_candidate = guest.node == *node && vmids.contains(&vm.get());
        if is_candidate && Origin::read(layout, node, vm)? == Some(origin) {
            found.push(vm);
        }
    }
    Ok(found)
}

/// The warnings of `doctor` about test VMs whose self-test no longer runs.
pub(crate) fn leftover_warnings(layout: &Layout, node: &NodeName) -> Vec<Finding> {
    let runs = || File::open(lock_path(layout)).is_ok_and(|lock| lock.try_lock_shared().is_err());
    let mut warnings = Vec::new();
    for (origin, advice) in [
        (Origin::SelfTest, "; the next self-test removes it, or run"),
        (Origin::Edited, ", and was edited since; if you do not need it, run"),
    ] {
        // Other checks report the files that cannot be read.
        let vms = find(layout, node, origin).unwrap_or_default();
        if vms.is_empty() || runs() {
            continue;
        }
        for vm in vms {
            let text = format!(
                "VM {vm} is left over from a self-test{advice} `qm stop {vm} && qm destroy {vm}`"
            );
            warnings.push(Finding::new(Subject::guest(vm), text));
        }
    }
    warnings
}

/// The exclusive right to create and remove the test VMs of a node.
pub(super) struct TestVms<'a> {
    layout: &'a Layout,
    node: &'a NodeName,
    lock: File,
}

impl<'a> TestVms<'a> {
    pub(super) fn lock(layout: &'a Layout, node: &'a NodeName) -> Result<Self> {
        let path = lock_path(layout);
        let mut options = File::options();
        options.read(true).append(true).create(true).mode(0o600);
        let directory = DirBuilder::new().recursive(true).mode(0o700).create(layout.run_dir());
        let lock = directory.and_then(|()| options.open(&path));
        let lock = lock.with_context(|| format!("cannot open {}", path.display()))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { layout, node, lock }),
            Err(TryLockError::WouldBlock) => {
                bail!("another self-test is running on this node: wait until it has ended")
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn leftovers(&self) -> Result<Vec<VmId>> {
        find(self.layout, self.node, Origin::SelfTest)
    }

    /// Each node searches from another number, so that all nodes of a cluster can run the test at once.
    pub(super) fn free_vmid(&self) -> Result<VmId> {
        let guests = VmList::read(self.layout)?;
        let members = Members::read(self.layout)?;
        let position = members.nodes.keys().position(|node| node == self.node);
        let vmids = vmids(self.layout)?;
        let numbers = vmids.clone().rev().skip(10 * position.unwrap_or(0));
        let free = numbers.flat_map(VmId::try_from).find(|vm| !guests.has(*vm));
        free.with_context(|| format!("no VMID from {} to {} is free", vmids.start(), vmids.end()))
    }

    fn initramfs(&self) -> PathBuf {
        self.layout.run_dir().join("self-test.cpio")
    }

    /// Fails if another guest has got the VMID meanwhile (AbstractConfig.pm: create_and_lock_config).
    pub(super) async fn create(
        &self,
        vm: VmId,
        kernel: &Path,
        archive: &[u8],
        kvm: bool,
    ) -> Result<()> {
        let initramfs = self.initramfs();
        fs::write(&initramfs, archive).context("cannot write the initramfs to /run")?;
        // The excluding tag alone does not take a guest with limits out of `select.vms`.
        mark_released(&Mounted::new(self.layout.clone()), vm, true)?;
        let append = format!("rdinit={}{}{}", guest::INIT, proof(vm), guest::KERNEL_OPTIONS);
        let kernel = kernel.display();
        let initramfs = initramfs.display();
        let device = Device::for_growth(
            &VmConfig::parse(&format!("memory: {}", MEMORY.0)),
            super::PLUGGED,
            USUAL_ADDRESS_BITS,
        );
        let device = device.map_err(|why| anyhow!("{why}"))?;
        let args = format!("{device} -kernel '{kernel}' -initrd '{initramfs}' -append '{append}'");
        let memory = MEMORY.0.to_string();
        let kvm = if kvm { "1" } else { "0" };
        let computed = [("kvm", kvm), ("memory", &memory), ("args", &args)];
        self.qm("create", vm, &[&OPTIONS[..], &computed].concat()).await
    }

    /// Removes the files of the test, and `vm` if it is a test VM.
    pub(super) async fn remove(&self, vm: VmId) -> Result<()> {
        // The file is missing after a reboot.
        let _ = fs::remove_file(self.initramfs());
        let unmark = || mark_released(&Mounted::new(self.layout.clone()), vm, false);
        for verb in ["stop", "destroy"] {
            match Origin::read(self.layout, self.node, vm)? {
                Some(Origin::SelfTest) => self.qm(verb, vm, &[]).await.map_err(|why| {
                    anyhow!(
                        "{why}. Remove the test VM later with `qm stop {vm} && qm destroy {vm}`"
                    )
                })?,
                None if !VmList::read(self.layout)?.has(vm) => break,
                _ => {
                    unmark()?;
                    bail!(
                        "guest {vm} was not removed, because it is not a VM as the self-test creates it: see `qm config {vm}`"
                    );
                }
            }
        }
        Ok(unmark()?)
    }

    /// Takes a snapshot with RAM to `storage`.
    pub(super) async fn snapshot(&self, vm: VmId, storage: &str) -> Result<()> {
        self.qm("set", vm, &[("vmstatestorage", storage)]).await?;
        let words = [SNAPSHOT, "--vmstate=1"].map(str::to_owned);
        self.run("snapshot", vm, &words).await
    }

    pub(super) async fn qm(&self, verb: &str, vm: VmId, options: &[(&str, &str)]) -> Result<()> {
        let words = options.iter().map(|(key, value)| format!("--{key}={value}"));
        self.run(verb, vm, &words.collect::<Vec<_>>()).await
    }

    /// The command shares the lock, so no other self-test begins while the `qm` of a killed one is at work.
    async fn run(&self, verb: &str, vm: VmId, words: &[String]) -> Result<()> {
        let args = [&[verb.to_owned(), vm.to_string()], words].concat();
        let qm = self.layout.qm();
        let limit = CommandLimits::default().change;
        let done =
            command::run_holding(&qm, &args, self.lock.try_clone(), limit, std::future::pending());
        error::check(done.await)
            .map_err(|error| anyhow!("`qm {verb} {vm}` failed: {}", error.cause))?;
        Ok(())
    }
}
