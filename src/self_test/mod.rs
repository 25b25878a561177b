//! `doctor --self-test`: scales a throwaway VM with the agent's own code, and checks each result inside the guest.
//!
//! The VM boots the node's kernel with this program as its only process: [`initramfs`] packs it, and [`guest`] runs in
//! it. [`vm`] creates, recognises and removes the VM. The test also works without the daemon, which takes part
//! only in the snapshot.

mod datacenter;
pub(crate) mod guest;
mod initramfs;
#[cfg(test)]
mod tests;
mod vm;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde::Serialize;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout};

use crate::commands::account_without_daemon;
use datacenter::storage_for_disks;
use guest::GuestState;
use vm::TestVms;
pub(crate) use vm::{MEMORY, leftover_warnings};
use vm_autoscale_act::{Executor, SaveGuard};
use vm_autoscale_decide::BALLOON_FREES;
use vm_autoscale_host::file::read_text;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    Amount, Change, Method, Mib, NodeName, Reason, Settings, VmId, counted, sanitize,
};
use vm_autoscale_pve::{Cgroup, CommandLimits, Pvesh, Qm, pmxcfs, qmp};

/// The memory of the VM, its QEMU process and its initramfs.
const NEEDED: Mib = Mib(MEMORY.0 + 256);
/// The memory that the test reclaims and returns.
const RECLAIMED: Mib = Mib(512);
/// The memory that the test plugs through virtio-mem. The guest does not touch it.
const PLUGGED: Mib = Mib(512);
/// The free space that the snapshot needs on its storage. It writes a quarter of that.
const SNAPSHOT_SPACE: Mib = Mib(4096);
/// The time limit for the boot, which is slow without KVM.
const BOOTS_WITHIN: Duration = Duration::from_secs(300);
/// The time limit for the guest to show a change that QEMU has accepted.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(60);

/// The result of the self-test. It has no names and no addresses.
#[derive(Debug, Default, Serialize, schemars::JsonSchema)]
pub(crate) struct SelfTestReport {
    /// The version of vm-autoscale.
    pub(crate) version: String,
    /// The version of Proxmox VE, if it could be read.
    pub(crate) pve: Option<String>,
    /// The version of QEMU, if the VM has started.
    pub(crate) qemu: Option<String>,
    /// The release of the node's kernel.
    pub(crate) kernel: String,
    /// Whether the node has KVM. Otherwise QEMU emulates the CPU.
    pub(crate) kvm: bool,
    /// The MiB a second that the balloon reclaimed, if the test got that far.
    balloon_mib_per_second: Option<u64>,
    /// The steps in their order. Empty without `--yes`.
    pub(crate) steps: Vec<SelfTestStep>,
}

#[derive(Debug, Serialize, schemars::JsonSchema)]
pub(crate) struct SelfTestStep {
    pub(crate) name: &'static str,
    pub(crate) result: StepResult,
    pub(crate) message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum StepResult {
    Pass,
    Warn,
    Fail,
}

/// One run of the self-test.
pub(crate) struct SelfTest<'a> {
    pub(crate) layout: &'a Layout,
    pub(crate) node: &'a NodeName,
    pub(crate) settings: &'a Settings,
    /// The free memory by the daemon's account, which includes `make-room`. `None` without a daemon.
    pub(crate) free_in_daemon: Option<Mib>,
    /// Whether the daemon runs, and so enlarges the volume of the snapshot.
    pub(crate) has_daemon: bool,
    /// Set by a signal. A running `qm` is awaited, because killing it can leave a locked VM behind.
    pub(crate) is_interrupted: &'a AtomicBool,
    /// Called with the name of each step that begins.
    pub(crate) announce: fn(&str),
    pub(crate) report: SelfTestReport,
}

impl SelfTest<'_> {
    /// Runs the test if it `is_confirmed`, and otherwise only checks that it could run.
    ///
    /// # Errors
    /// The test cannot begin, and has created no VM. Later failures are steps of the report.
    pub(crate) async fn run(mut self, is_confirmed: bool) -> Result<SelfTestReport> {
        let vms = TestVms::lock(self.layout, self.node)?;
        ensure!(
            pmxcfs::quorate(self.layout)?,
            "the cluster has no quorum, so no VM can be created: see `pvecm status`"
        );
        if is_confirmed {
            for vm in vms.leftovers()? {
                (self.announce)(&format!("remove VM {vm} of an earlier self-test"));
                vms.remove(vm).await?;
                // That figure still counts the removed VM.
                self.free_in_daemon = None;
            }
        }
        let kernel = self.read_node().await?;
        self.check_memory()?;
        if !is_confirmed {
            return Ok(self.report);
        }
        let archive = initramfs::build(self.layout, &self.report.kernel).await?;
        let vm = vms.free_vmid()?;

        let tested = async {
            self.begin("create the VM")?;
            vms.create(vm, &kernel, &archive, self.report.kvm).await?;
            self.end(StepResult::Pass, format!("VM {vm}, without disk or network"));
            self.begin("boot")?;
            vms.qm("start", vm, &[]).await?;
            self.scale(&vms, vm).await
        };
        if let Err(why) = tested.await {
            self.end(StepResult::Fail, format!("{why:#}"));
        }
        // An interruption does not skip this step.
        let _ = self.begin("clean up");
        match vms.remove(vm).await {
            Ok(()) => self.end(StepResult::Pass, "no test VM is left".to_owned()),
            Err(why) => self.end(StepResult::Fail, format!("{why:#}")),
        }
        Ok(self.report)
    }

    /// Notes the versions, and returns the file of the running kernel.
    async fn read_node(&mut self) -> Result<PathBuf> {
        let release = read_text(&self.layout.proc().join("sys/kernel/osrelease"))?;
        let root = self.layout.root();
        let release = release.trim();
        let kernel = root.join(format!("boot/vmlinuz-{release}"));
        ensure!(
            kernel.exists(),
            "the test VM boots the node's running kernel, but {} is missing: install that kernel again, or reboot the node",
            kernel.display()
        );
        let pvesh = Pvesh::new(self.layout, CommandLimits::default());
        self.report.version = env!("CARGO_PKG_VERSION").to_owned();
        self.report.pve = pvesh.version().await.ok();
        self.report.kernel = release.to_owned();
        self.report.kvm = root.join("dev/kvm").exists();
        Ok(kernel)
    }

    /// Refuses if the agent would have to reclaim memory from other guests for the VM.
    fn check_memory(&self) -> Result<()> {
        let account = account_without_daemon(self.layout, self.node, self.settings)
            .map_err(|why| anyhow!("the node's free memory is unknown: {why}"))?;
        let in_daemon = self.free_in_daemon.map(|free| NEEDED.saturating_sub(free));
        let lacks = account.lacks(NEEDED).max(in_daemon).unwrap_or(Mib::ZERO);
        ensure!(
            lacks == Mib::ZERO,
            "the test VM needs {NEEDED} of memory that is not committed to other guests, and the node lacks {lacks}: stop \
             or migrate a guest, or run the test on another node"
        );
        Ok(())
    }

    /// Changes the started VM. The vCPU comes last, because QEMU without KVM can crash after it has removed one.
    async fn scale(&mut self, vms: &TestVms<'_>, vm: VmId) -> Result<()> {
        let booted = self.await_guest(vm, BOOTS_WITHIN, |_| true).await;
        // QEMU can be too busy to answer directly after its start. A report of a failed boot needs the version too.
        self.report.qemu = qmp::query_version(&self.layout.qmp_socket(vm)).await.ok();
        let booted = booted?;
        self.end(StepResult::Pass, describe(booted));
        let mut reduced = booted;
        let mut plugged = booted;
        let mut grown = booted;
        plugged.memory = booted.memory + PLUGGED;
        reduced.memory = booted.memory.saturating_sub(RECLAIMED);
        grown.cpus += 1;

        let [all, less, more] =
            [MEMORY, MEMORY.saturating_sub(RECLAIMED), MEMORY + PLUGGED].map(Amount::Memory);
        let cgroup = Cgroup::new(self.layout, vm);
        self.begin("reclaim memory")?;
        let before = cgroup.memory()?.without_cache();
        let (seen, took) = self.change(vm, Method::Balloon, [all, less], reduced).await?;

        self.begin("balloon speed")?;
        let freed = Mib(before.saturating_sub(cgroup.memory()?.without_cache()) >> 20);
        let speed = balloon_speed(booted.memory, seen.memory, took);
        self.report.balloon_mib_per_second = Some(speed);
        let (result, message) = judge_balloon(speed, freed);
        self.end(result, message);

        let [one, two] = [1, 2].map(Amount::vcpus);
        for (name, method, sizes, expected) in [
            ("return memory", Method::Balloon, [less, all], booted),
            ("plug memory", Method::VirtioMem, [all, more], plugged),
            ("unplug memory", Method::VirtioMem, [more, all], booted),
            ("add a vCPU", Method::Vcpus, [one, two], grown),
            ("remove a vCPU", Method::Vcpus, [two, one], booted),
        ] {
            self.begin(name)?;
            self.change(vm, method, sizes, expected).await?;
            if sizes == [all, more] {
                self.begin("snapshot with RAM")?;
                let (result, message) = self.snapshot(vms, vm).await?;
                self.end(result, message);
            }
        }
        Ok(())
    }

    /// Takes a snapshot of the grown VM. The guard refuses or cancels it unless it has enlarged the volume in time.
    async fn snapshot(&self, vms: &TestVms<'_>, vm: VmId) -> Result<(StepResult, String)> {
        // Real VMs are saved to the storage of a disk (QemuConfig.pm: find_vmstate_storage).
        let storage = storage_for_disks(self.layout, self.node)?;
        let Some((storage, _)) = storage.filter(|(_, free)| *free >= SNAPSHOT_SPACE) else {
            let why = format!("skipped: no storage for VM disks has {SNAPSHOT_SPACE} free");
            return Ok((StepResult::Warn, why));
        };
        if let Err(why) = qmp::save_status(&self.layout.qmp_socket(vm)).await {
            return Ok((StepResult::Warn, format!("skipped: {why}")));
        }
        let guard = (!self.has_daemon).then(|| SaveGuard::start(self.layout, self.node, Some(vm)));
        let guard = guard.transpose().context("cannot watch the locks of VMs")?;
        let taken = vms.snapshot(vm, &storage).await;
        if let Some(guard) = guard {
            guard.stop().await;
        }
        if self.has_daemon {
            taken.map_err(|why| anyhow!("{why}; see `journalctl -u vm-autoscale VMID={vm}`"))?;
        } else {
            taken?;
        }
        Ok((StepResult::Pass, "the grown VM was saved".to_owned()))
    }

    /// Makes a change, and ends the step when the guest is as `expected`. Returns what the guest saw, and the time until then.
    async fn change(
        &mut self,
        vm: VmId,
        method: Method,
        [from, to]: [Amount; 2],
        expected: GuestState,
    ) -> Result<(GuestState, Duration)> {
        let qm = Qm::new(self.layout, CommandLimits::default());
        let executor = Executor::new(self.layout.clone(), self.node.clone(), qm.clone());
        let name = Default::default();
        let reason = Reason::Fits;
        let change = Change { vm, name, method, from, to, reason };
        let began = Instant::now();
        let outcome = executor.change_unrecorded(&qm, &change).await;
        ensure!(outcome.is_on_course(), "{outcome}");
        let seen = self.await_guest(vm, FOLLOWS_WITHIN, |state| state.is_about(expected));
        let seen = seen.await?;
        let took = began.elapsed();
        let message = format!("{} after {:.1} s", describe(seen), took.as_secs_f64());
        self.end(StepResult::Pass, message);
        Ok((seen, took))
    }

    /// Reads the guest's console until its state `is_expected`. QEMU drops the output while nobody is connected, so a new
    /// connection gets no old lines.
    async fn await_guest(
        &self,
        vm: VmId,
        limit: Duration,
        is_expected: impl Fn(GuestState) -> bool,
    ) -> Result<GuestState> {
        let socket = self.layout.qmp_socket(vm).with_extension("serial0");
        let console = UnixStream::connect(socket).await;
        let console = console.context("cannot open the VM's serial console")?;
        let mut lines = BufReader::new(console).split(b'\n');
        let began = Instant::now();
        let mut last = "the guest printed nothing".to_owned();
        while began.elapsed() < limit {
            self.check_interruption()?;
            let Ok(line) = timeout(guest::REPORTS_EVERY, lines.next_segment()).await else {
                continue;
            };
            let line = line?.with_context(|| format!("the VM has stopped; {last}"))?;
            let line = sanitize(String::from_utf8_lossy(&line).trim(), 200);
            last = match serde_json::from_str::<guest::Message>(&line) {
                Ok(Ok(state)) if is_expected(state) => return Ok(state),
                Ok(Ok(state)) => describe(state),
                Ok(Err(why)) => bail!("in the guest: {why}"),
                Err(_) => format!("the guest's last line was: {line}"),
            };
        }
        bail!("not done after {} s; {last}", limit.as_secs())
    }

    fn check_interruption(&self) -> Result<()> {
        ensure!(!self.is_interrupted.load(Ordering::Relaxed), "interrupted");
        Ok(())
    }

    /// Adds a step to the report. Fails after an interruption.
    fn begin(&mut self, name: &'static str) -> Result<()> {
        (self.announce)(name);
        self.report.steps.push(SelfTestStep {
            name,
            result: StepResult::Fail,
            message: String::new(),
        });
        self.check_interruption()
    }

    /// Gives the last step its result.
    fn end(&mut self, result: StepResult, message: String) {
        if let Some(step) = self.report.steps.last_mut() {
            step.result = result;
            step.message = without_name(&message, self.node);
        }
    }
}

fn describe(GuestState { cpus, memory }: GuestState) -> String {
    format!("the guest sees {} and {memory}", counted(cpus, "CPU"))
}

/// The MiB a second that the guest has lost. The step ends when the guest is near its target, so it has lost less than [`RECLAIMED`].
fn balloon_speed(before: Mib, after: Mib, took: Duration) -> u64 {
    (before.saturating_sub(after).as_f64() / took.as_secs_f64()) as u64
}

/// Compares the `speed` in MiB a second, and the memory that was `freed` on the node, with the failover's assumptions.
fn judge_balloon(speed: u64, freed: Mib) -> (StepResult, String) {
    let measured = format!("{speed} MiB/s, and the node got {freed} back");
    let doubt = if freed.0 < RECLAIMED.0 / 2 {
        format!("the node gets all {RECLAIMED}")
    } else if (speed as f64) < BALLOON_FREES {
        format!("a balloon frees {BALLOON_FREES} MiB/s")
    } else {
        return (StepResult::Pass, measured);
    };
    let warning = format!(
        "{measured}. The failover answer \"yes, with ballooning\" assumes that {doubt}, so do not rely on it for this node"
    );
    (StepResult::Warn, warning)
}

/// Replaces the name of the node, which errors of Proxmox VE can have. Many nodes are named `pve`.
fn without_name(text: &str, node: &NodeName) -> String {
    let ends_word = |letter: char| !letter.is_alphanumeric() && letter != '-';
    let replace = |word: &str| {
        if word.trim_end_matches(ends_word) == node.as_str() {
            word.replace(node.as_str(), "NODE")
        } else {
            word.to_owned()
        }
    };
    let text: String = text.split_inclusive(ends_word).map(replace).collect();
    text.replace("/etc/NODE", "/etc/pve")
}
