//! The one reader of a guest that the observer does not follow: finds it in the kernel, and interprets the answers of its monitor.
//!
//! A [command](super::inspect) reads a guest once, the [survey](super::survey) once for each sample, and
//! [the node's account](super::other_guests) keeps what it has found, because it reads every few seconds.

use std::time::Duration;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{CapabilityCause, GuestKind, MemoryNeed, Moment, Power, Reading, VmId};
use vm_autoscale_pve::qmp::{Answers, MemorySize};
use vm_autoscale_pve::{Cgroup, ContainerCgroup, QemuProcess};

use super::container::container_power;
use super::guest::{self, StatsTracker};

/// A guest that runs on this node.
pub(super) enum Running {
    Vm(RunningVm),
    Container(ContainerCgroup),
}

impl Running {
    /// Finds the guest `id`. The error is the state of a guest that is not seen running. Blocks.
    pub(super) fn find(layout: &Layout, id: VmId, kind: GuestKind) -> Result<Self, Power> {
        match kind {
            GuestKind::Qemu => {
                let found = RunningVm::find(layout, id).map_err(Power::Unknown)?;
                found.map(Self::Vm).ok_or(Power::Stopped)
            }
            GuestKind::Lxc => {
                let group = ContainerCgroup::new(layout, id);
                match container_power(layout, id, &group) {
                    Power::Running => Ok(Self::Container(group)),
                    power => Err(power),
                }
            }
        }
    }
}

/// A VM that has a process.
#[derive(Debug)]
pub(super) struct RunningVm {
    pub(super) process: QemuProcess,
    /// Its control group, whose files stay open.
    pub(super) group: Cgroup,
    /// The uptime of the process when it was found. An unreadable one counts as long.
    pub(super) uptime: Duration,
}

impl RunningVm {
    /// `None` if `vm` has no process. Blocks.
    pub(super) fn find(layout: &Layout, vm: VmId) -> Result<Option<Self>, String> {
        let process = QemuProcess::find(layout, vm).map_err(|e| e.to_string())?;
        Ok(process.map(|process| Self {
            uptime: process.uptime().unwrap_or(Duration::MAX),
            group: Cgroup::new(layout, vm),
            process,
        }))
    }

    /// The number of vCPU threads, if QEMU names them. Blocks.
    pub(super) fn vcpus(&self) -> Option<u32> {
        let count = self.process.vcpu_threads().ok()?.len() as u32;
        (count > 0).then_some(count)
    }
}

/// The need of the guest whose monitor gave these `answers` at the time `at`. Without QEMU's `memory`, it includes DIMMs that
/// the guest has not brought online.
pub(super) fn memory_need(
    answers: &Answers,
    memory: Option<MemorySize>,
    at: Moment,
    tracker: &mut StatsTracker,
) -> Result<MemoryNeed, String> {
    let both = answers.allocated()?.zip(answers.guest_stats.clone()?);
    let (allocated, stats) = both.ok_or(CapabilityCause::NoBalloonDevice)?;
    match guest::need((allocated, memory), &stats, at, tracker) {
        Reading::Known { value, .. } => Ok(value),
        Reading::Unknown(why) => Err(why),
    }
}
