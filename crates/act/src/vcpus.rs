//! Plugs and unplugs the vCPUs of a VM through QEMU's monitor, where `qm set` cannot.
//!
//! The target of a migration starts with as many vCPUs as `vcpus` says, and exits if the source has one in a higher slot. Proxmox VE
//! then stops the source too. Too high a number is harmless. So the file is written before a plug, and after an unplug.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::guest_lock::{LOCK_TIMEOUT, lock_guest};
use crate::judge::CommandResult;
use crate::setter::Setter;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, OutcomeCause, VmId};
use vm_autoscale_pve::qmp::{VcpuSlot, query_vcpu_slots};

/// The time in which a guest must release a vCPU. `qm` waits as long (QemuServer.pm: qemu_cpu_hotplug).
const RELEASE_WITHIN: Duration = Duration::from_secs(6);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The vCPUs of one VM, whose lock is held.
pub(super) struct Vcpus<'a> {
    layout: &'a Layout,
    setter: &'a Setter,
    vm: VmId,
    lock: Arc<File>,
}

impl<'a> Vcpus<'a> {
    pub(super) async fn lock(
        layout: &'a Layout,
        setter: &'a Setter,
        vm: VmId,
    ) -> Result<Self, OutcomeCause> {
        let lock = lock_guest(layout, GuestKind::Qemu, vm, LOCK_TIMEOUT).await?;
        Ok(Self { layout, setter, vm, lock: Arc::new(lock) })
    }

    /// Gives the VM `count` vCPUs.
    pub(super) async fn set(&self, count: u32) -> CommandResult {
        let socket = self.layout.qmp_socket(self.vm);
        let slots = match query_vcpu_slots(&socket).await {
            Ok(slots) => slots,
            Err(why) => return CommandResult::NothingSet(why.into()),
        };
        let (occupied, mut free): (Vec<_>, Vec<_>) =
            (1..).zip(&slots).partition(|(_, slot)| slot.is_occupied());
        free.truncate((count as usize).saturating_sub(occupied.len()));
        let last = occupied.iter().chain(&free).map(|(number, _)| *number).max();
        if let Err(why) = self.write(last.unwrap_or(1)).await {
            return CommandResult::NothingSet(why);
        }

        let change = async {
            for (number, slot) in free {
                slot.plug(&socket, number).await?;
            }
            for (number, slot) in occupied.into_iter().skip(count as usize).rev() {
                unplug(&socket, slot, number).await?;
            }
            Ok::<(), String>(())
        };
        let changed = change.await;
        // If this fails, the file stays too high until a later decision.
        if let Err(why) = self.write_present().await {
            tracing::debug!("VM {}: its configuration does not have its vCPUs yet: {why}", self.vm);
        }
        changed.map_or_else(|why| CommandResult::Failed(why.into()), |()| CommandResult::Returned)
    }

    /// Writes the number of the highest occupied slot to the file.
    ///
    /// # Errors
    /// The file was not written, or it counts a lower slot that the guest has emptied by itself.
    pub(super) async fn write_present(&self) -> Result<(), OutcomeCause> {
        let slots = query_vcpu_slots(&self.layout.qmp_socket(self.vm)).await?;
        let last = slots.iter().rposition(VcpuSlot::is_occupied).unwrap_or(0);
        self.write(last as u32 + 1).await?;
        match slots.iter().take(last).position(|slot| !slot.is_occupied()) {
            Some(empty) => Err(format!(
                "the guest has ejected vCPU {}, and `vcpus` must still count it",
                empty + 1
            )
            .into()),
            None => Ok(()),
        }
    }

    async fn write(&self, count: u32) -> Result<(), OutcomeCause> {
        self.setter.write_vcpus(self.vm, count, Arc::clone(&self.lock)).await
    }
}

/// Waits until the guest has released the vCPU in `slot`, which has this `number`.
async fn unplug(socket: &Path, slot: &VcpuSlot, number: u32) -> Result<(), OutcomeCause> {
    let deadline = Instant::now() + RELEASE_WITHIN;
    slot.unplug(socket).await?;
    while Instant::now() < deadline {
        sleep(LOOK_EVERY).await;
        // The monitor can be busy for a moment.
        let slots = query_vcpu_slots(socket).await.unwrap_or_default();
        if slots.get(number as usize - 1).is_some_and(|slot| !slot.is_occupied()) {
            return Ok(());
        }
    }
    Err(format!("the guest has not released vCPU {number}").into())
}
