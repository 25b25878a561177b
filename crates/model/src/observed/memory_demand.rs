//! The demands on the node's memory that the views of the managed guests do not show.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Mib, Percent, VmId, VmView};

/// The demands on the node's memory beside those of the managed guests.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct MemoryDemand {
    /// The part of [`Unselected::untouched`](crate::Unselected::untouched) that belongs to VMs that have just started
    /// or are migrating in.
    pub starting: Mib,
    /// The part of that memory which QEMU is pinning for a passed-through device, within seconds.
    #[serde(skip)]
    pub pinning: Mib,
    /// The guests that run or are migrating in, and are not among the managed guests of this node.
    pub running: BTreeSet<VmId>,
    /// Those of them that have migrated in or were resumed in the last minutes.
    #[serde(skip)]
    pub arrived: BTreeSet<VmId>,
    /// The memory with which each running VM of this node that is not managed is counted.
    #[serde(skip)]
    pub sizes: BTreeMap<VmId, Mib>,
    /// Whether one of these VMs has a balloon that can return memory to the node.
    #[serde(skip)]
    pub has_balloons: bool,
    /// The largest `memory` of a running container that is not managed.
    #[serde(skip)]
    pub largest_container: Mib,
    /// The VMs of this node, whether they run or not.
    #[serde(skip)]
    pub starts: BTreeMap<VmId, NextStart>,
    /// The sizes that commands are giving to running VMs, and that the readings may not show yet.
    #[serde(skip)]
    pub committed: BTreeMap<VmId, Mib>,
    /// The memory that admins have requested with `make-room`.
    pub requests: Vec<MakeRoomRequest>,
    /// The part of the available memory that is in the ZFS ARC.
    pub arc: Mib,
    /// Whether khugepaged takes back what balloons have freed.
    #[serde(skip)]
    pub refills_huge_pages: bool,
    /// Whether the agent cannot protect the snapshot of a grown VM now.
    #[serde(skip)]
    pub are_saves_unguarded: bool,
    pub swapped: Mib,
    /// Whether the node has swapped out or stalled on memory in the last seconds.
    pub is_strained: bool,
    /// The auto-ballooned VMs that did not opt in, and pvestatd's target. `None` is the same as the default.
    pub auto_ballooned: Option<AutoBallooned>,
}

impl MemoryDemand {
    /// The time after its start in which a VM can have all its `memory`, whatever its `balloon`. Windows writes to all of
    /// it then.
    pub const BOOT: Duration = Duration::from_secs(60);

    /// The fraction of its untouched memory that a booting VM fills at 400 MiB a second, while its balloon takes 200.
    pub const FILLS_BEFORE_BALLOON: f64 = 2.0 / 3.0;
}

/// The memory of a VM from its next start on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NextStart {
    /// The size with which it starts.
    pub size: Mib,
    /// Its `memory`, if only the balloon holds it at that size.
    pub ceiling: Option<Mib>,
    /// Whether it has `deflate-on-oom`.
    pub deflates: bool,
    /// Whether it starts with the node, or has a ceiling above its size.
    pub is_expected: bool,
    /// Whether QEMU takes all of its memory from the node at once.
    pub pins_memory: bool,
}

/// What the agent has seen of the last boot of a VM. It tells how much of a ceiling the VM takes without asking.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(tag = "seen", rename_all = "snake_case")]
pub enum LastBoot {
    /// Nothing.
    #[default]
    Unknown,
    /// The balloon driver has not answered.
    NoDriver,
    /// The VM already ran with a ceiling and a working driver when the agent first saw it.
    Missed,
    /// The VM has booted with a working driver.
    Measured {
        /// The memory that the boot has touched.
        touched: Mib,
        /// The `memory` of the VM at that boot.
        memory: Mib,
    },
}

impl LastBoot {
    /// A guest that touches this fraction clears all of its memory, as Linux does with `init_on_free=1`.
    const NEARLY_ALL: f64 = 0.9;

    pub fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }

    /// Whether the balloon driver is known to work.
    pub fn has_driver(self) -> bool {
        matches!(self, Self::Missed | Self::Measured { .. })
    }

    /// The most that the VM can take of a `ceiling` without asking: what it touches while it boots, and all if it `deflates` on OOM.
    pub fn unasked(self, ceiling: Mib, deflates: bool) -> Mib {
        Mib::from_f64(ceiling.as_f64() * self.fraction(deflates))
    }

    /// The highest ceiling with which the VM can take no more than `unasked`.
    pub fn highest_ceiling(self, unasked: Mib, deflates: bool) -> Mib {
        Mib::from_f64(unasked.as_f64() / self.fraction(deflates))
    }

    fn fraction(self, deflates: bool) -> f64 {
        match self {
            Self::Missed if !deflates => MemoryDemand::FILLS_BEFORE_BALLOON,
            Self::Measured { touched, memory }
                if !deflates && touched.as_f64() < memory.as_f64() * Self::NEARLY_ALL =>
            {
                touched.as_f64().max(1.0) / memory.as_f64()
            }
            _ => 1.0,
        }
    }
}

/// What the QEMU process of a VM means for the node's memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunPhase {
    /// `vzdump` has started the process to read the disks of a stopped VM (VZDump/QemuServer.pm:
    /// enforce_vm_running_for_backup). It occupies about 40 MiB, and the VM counts as stopped.
    OnlyBackup,
    /// The guest is about to touch its memory.
    Starting,
    /// The guest has had the time to boot.
    Running,
}

impl RunPhase {
    /// The phase of a VM with this `lock`, whose process has run for `uptime`. A backup in stop mode boots the guest under
    /// its lock, so only `has_executed` tells it from the backup of a stopped VM.
    pub fn of(lock: Option<&str>, uptime: Duration, has_executed: impl FnOnce() -> bool) -> Self {
        if lock == Some("backup") && !has_executed() {
            Self::OnlyBackup
        } else if uptime < VmView::LONGEST_BOOT {
            Self::Starting
        } else {
            Self::Running
        }
    }
}

/// Memory that is held free for a start. It counts as a VM that has started and touched nothing yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct MakeRoomRequest {
    pub memory: Mib,
    /// The guest that is to start. While it runs on this node, the guest counts instead of the request.
    pub vm: Option<VmId>,
}

/// The running VMs that did not opt in and whose balloons pvestatd moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct AutoBallooned {
    /// The memory usage of the node above which pvestatd shrinks them: `ballooning-target`.
    pub target: Percent,
    pub vms: u32,
    /// The memory that they occupy above their `balloon`.
    pub above_minimum: Mib,
    /// The part of their `memory` that they do not occupy.
    #[serde(skip)]
    pub below_size: Mib,
    /// The one that occupies the most above its `balloon`, with that amount.
    #[serde(skip)]
    pub largest: Option<(Mib, VmId)>,
}

impl AutoBallooned {
    /// The target of a node whose configuration has none (pvestatd.pm: auto_balloning).
    pub const DEFAULT_TARGET: Percent = Percent::whole(80);

    /// Adds a VM that occupies this much more than its `balloon`, and this much less than its `memory`.
    pub fn add(&mut self, vm: VmId, above_minimum: Mib, below_size: Mib) {
        self.vms += 1;
        self.above_minimum = self.above_minimum + above_minimum;
        self.below_size = self.below_size + below_size;
        self.largest = self.largest.max(Some((above_minimum, vm)));
    }
}

impl Default for AutoBallooned {
    fn default() -> Self {
        Self {
            target: Self::DEFAULT_TARGET,
            vms: 0,
            above_minimum: Mib::ZERO,
            below_size: Mib::ZERO,
            largest: None,
        }
    }
}
