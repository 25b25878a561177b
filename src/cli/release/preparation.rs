//! `release --undo-prepare`: the undo of `prepare` that follows the release of a VM.

use hyper::Method;
use serde_json::json;

use crate::cli::{Failure, agent, block_on, etc_pve};
use crate::commands::{NodeLock, PrepareOrder, offline};
use vm_autoscale_api::text::released::add_undo;
use vm_autoscale_api::{Prepared, Released};
use vm_autoscale_cluster::{Mounted, OwnedConfig};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, NodeName, VmId};
use vm_autoscale_pve::VmList;

/// The VMs of `node` that have options of `prepare`, managed or not.
pub(super) fn prepared_vms(layout: &Layout, node: &NodeName) -> Result<Vec<VmId>, Failure> {
    let layout = layout.clone();
    let node = node.clone();
    etc_pve::with_deadline(move || {
        let files = Mounted::new(layout.clone()).for_one_pass();
        // The undo reports a record that cannot be read.
        let has_options = |guest: OwnedConfig| {
            guest
                .preparation(&files)
                .map_or(true, |preparation| !preparation.undo().1.restored.is_empty())
        };
        let list = VmList::read(&layout).map_err(|why| why.to_string())?;
        let own = list
            .valid_guests()
            .filter(|(_, guest)| guest.node == node && guest.kind != Some(GuestKind::Lxc));
        Ok(own
            .map(|(vm, _)| vm)
            .filter(|vm| OwnedConfig::read(&files, &node, *vm).is_ok_and(has_options))
            .collect())
    })?
}

/// Whether `vm` has options of `prepare`, but nothing to release, as after an earlier release.
pub(super) fn is_only_prepared(layout: &Layout, vm: VmId) -> Result<bool, Failure> {
    let node = vm_autoscale_pve::node_name(layout)?;
    let needs_release =
        block_on(offline::managed_or_changed(layout))??.iter().any(|guest| guest.vm == vm);
    Ok(!needs_release && prepared_vms(layout, &node)?.contains(&vm))
}

/// Undoes the preparation of the `released` VM, and adds the result.
pub(super) fn undo(released: &mut Released, offline: Option<&NodeLock>, layout: &Layout) {
    let undo = run(released.vmid, offline, layout);
    add_undo(released, undo.map_err(|failure| failure.message));
}

fn run(vm: VmId, offline: Option<&NodeLock>, layout: &Layout) -> Result<Prepared, Failure> {
    match offline {
        Some(lock) => {
            Ok(block_on(offline::prepare(lock, layout, PrepareOrder::for_limits(vm), true))??)
        }
        None => agent::send_command(
            layout,
            Method::POST,
            &format!("guests/qemu/{vm}/prepare"),
            json!({ "undo": true }),
        ),
    }
}
