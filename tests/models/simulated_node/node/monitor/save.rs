//! The commands with which Proxmox VE saves a VM. Source: `pve-qemu: savevm-async.c`; recording: `savevm.txt`.

use serde_json::{Value, json};

use super::{Failure, Reply, set_running};
use crate::node::machine::MIB;
use crate::node::vm::Vm;

/// The MiB that a save writes in a second.
const WRITES: f64 = 2000.0;
/// QEMU saves a running guest only while its memory leaves this much of the volume.
const MARGIN: u64 = 100 * MIB;
/// The seconds until a cancelled save has closed its volume.
const CLOSES_AFTER_S: f64 = 0.3;

/// The state of the last save.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) enum Save {
    #[default]
    Done,
    Active {
        since: f64,
        until: f64,
        fits: bool,
    },
    /// A save without a volume stops the guest, and its end `resumes` it.
    Completed {
        resumes: bool,
    },
    Cancelled {
        until: f64,
    },
    /// No command leaves this state.
    Failed,
}

impl Save {
    fn at(self, now: f64) -> Self {
        match self {
            Self::Active { until, fits: true, .. } if until <= now => {
                Self::Completed { resumes: false }
            }
            Self::Active { until, .. } if until <= now => Self::Failed,
            Self::Cancelled { until } if until <= now => Self::Done,
            _ => self,
        }
    }
}

pub(super) fn start(vm: &mut Vm, arguments: &Value, now: f64) -> Reply {
    if vm.machine.save.at(now) != Save::Done {
        return Err(Failure::generic("VM snapshot already started\n"));
    }
    let Some(path) = arguments["statefile"].as_str() else {
        let resumes = vm.machine.running;
        set_running(vm, false);
        vm.machine.save = Save::Completed { resumes };
        return Ok(json!({}));
    };
    let Ok(volume) = std::fs::metadata(path).map(|file| file.len()) else {
        vm.machine.save = Save::Failed;
        return Err(Failure::generic(format!("failed to open '{path}'")));
    };
    let plugged = vm.machine.virtio_mem.as_ref().map_or(0, |it| it.plugged);
    let used = vm.guest.memory(&vm.machine).resident;
    // A stopped guest is saved before QEMU answers again. A running one needs two passes. A busy one rewrites a fifth of its memory for each
    // core in every pass, until the throttle stops it: never by default, and otherwise after three further passes.
    let (written, lasts) = if vm.machine.ram() + plugged + MARGIN < volume {
        let written = match (vm.cpu_used >= 1.0, vm.machine.throttles_at_once) {
            (false, _) => 2.0 * used,
            (true, false) => f64::INFINITY,
            (true, true) => used * (1.0 + 3.0 * (vm.cpu_used / 5.0).min(1.0)),
        };
        (written, written.min((volume / MIB) as f64) / WRITES)
    } else {
        (used, 0.0)
    };
    vm.machine.save =
        Save::Active { since: now, until: now + lasts, fits: written <= (volume / MIB) as f64 };
    Ok(json!({}))
}

/// `migrate-set-parameters`.
pub(super) fn set_parameters(vm: &mut Vm, arguments: &Value) -> Reply {
    if let Some(initial) = arguments["cpu-throttle-initial"].as_u64() {
        vm.machine.throttles_at_once = initial == 99;
    }
    Ok(json!({}))
}

pub(super) fn query(vm: &Vm, now: f64) -> Value {
    match vm.machine.save.at(now) {
        Save::Done => json!({}),
        Save::Active { since, .. } => {
            json!({"status": "active", "bytes": ((now - since) * WRITES) as u64 * MIB, "total-time": 1})
        }
        Save::Completed { .. } => json!({"status": "completed", "bytes": MIB, "total-time": 1}),
        Save::Cancelled { .. } => json!({"bytes": MIB}),
        Save::Failed => json!({
            "status": "failed", "bytes": MIB, "total-time": 1, "error": "qemu_savevm_state_complete_precopy error -5",
        }),
    }
}

pub(super) fn end(vm: &mut Vm, now: f64) -> Reply {
    match vm.machine.save.at(now) {
        Save::Done => return Err(Failure::generic("VM snapshot not started\n")),
        Save::Active { .. } => {
            let until = now + CLOSES_AFTER_S;
            vm.machine.save = Save::Cancelled { until };
        }
        Save::Completed { resumes } => {
            set_running(vm, resumes || vm.machine.running);
            vm.machine.save = Save::Done;
        }
        // QEMU crashes (pve-qemu: debian/changelog, 11.1.3-3).
        Save::Cancelled { .. } => vm.quitting = true,
        Save::Failed => {}
    }
    Ok(json!({}))
}
