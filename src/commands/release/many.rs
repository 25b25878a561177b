//! The release of several guests: which ones it covers, their order, and what the node lacks for those that wait.

use std::collections::BTreeSet;

use crate::commands::account_without_daemon;
use crate::commands::offline::{self, ToRelease};
use vm_autoscale_cluster::{Mounted, OwnedConfig};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::{GuestKind, Mib, NodeName, VmId, VmRef};
use vm_autoscale_plans::released_size;
use vm_autoscale_pve::VmList;

/// The guests of the cluster that a release can cover.
pub(crate) struct Batch {
    pub(crate) node: NodeName,
    pub(crate) guests: Vec<ToRelease>,
    /// Those that have options of `prepare`, but nothing to release, as after an earlier release.
    pub(crate) only_prepared: BTreeSet<VmId>,
}

impl Batch {
    /// The guests that are managed or were changed, and for `undo_prepare` also the prepared VMs of this node.
    pub(crate) async fn read(layout: &Layout, undo_prepare: bool) -> anyhow::Result<Self> {
        let node = vm_autoscale_pve::node_name(layout)?;
        let mut guests = offline::managed_or_changed(layout).await.map_err(anyhow::Error::msg)?;
        let mut only_prepared = BTreeSet::new();
        if undo_prepare {
            let files = layout.clone();
            let owner = node.clone();
            only_prepared = pools::PLANS.run(move || prepared_vms(&files, &owner)).await??;
            only_prepared.retain(|vm| guests.iter().all(|guest| guest.vm != *vm));
        }
        let to_undo =
            |&vm| ToRelease { vm, kind: GuestKind::Qemu, node: node.clone(), is_copy: false };
        guests.extend(only_prepared.iter().map(to_undo));
        guests.sort_by_key(|guest| turn(guest, &node));
        Ok(Self { node, guests, only_prepared })
    }

    /// The groups of guests that are released together, in their order.
    pub(crate) fn turns(&self) -> impl Iterator<Item = &[ToRelease]> {
        self.guests.chunk_by(|a, b| turn(a, &self.node) == turn(b, &self.node))
    }

    /// The number of guests on this node.
    pub(crate) fn here(&self) -> usize {
        self.guests.iter().filter(|guest| guest.node == self.node).count()
    }
}

/// The guests of other nodes come first, so that their agents work meanwhile, and a slow release here does not delay them.
fn turn(guest: &ToRelease, node: &NodeName) -> (bool, bool) {
    (guest.node == *node, !guest.is_copy)
}

/// The VMs of `node` that have options of `prepare`, managed or not. Blocks.
fn prepared_vms(layout: &Layout, node: &NodeName) -> anyhow::Result<BTreeSet<VmId>> {
    let files = Mounted::new(layout.clone()).for_one_pass();
    // The undo reports a record that cannot be read.
    let has_options = |guest: OwnedConfig| {
        guest
            .preparation(&files)
            .map_or(true, |preparation| !preparation.undo().1.restored.is_empty())
    };
    let list = VmList::read(layout)?;
    let own = list
        .valid_guests()
        .filter(|(_, guest)| guest.node == *node && guest.kind != Some(GuestKind::Lxc));
    Ok(own
        .map(|(vm, _)| vm)
        .filter(|vm| OwnedConfig::read(&files, node, *vm).is_ok_and(has_options))
        .collect())
}

/// The memory that the node lacks for the release of all `waiting` VMs, and a few VMs whose stop or migration frees it.
/// Blocks.
pub(crate) async fn shortfall(
    layout: &Layout,
    waiting: &[VmId],
) -> Result<(Mib, Vec<VmRef>), String> {
    let node = vm_autoscale_pve::node_name(layout).map_err(|e| e.to_string())?;
    let (settings, _) = offline::settings_for_release(layout).map_err(|e| e.to_string())?;
    let mut account = account_without_daemon(layout, &node, &settings)?;
    account.count_balloons(&offline::still_reduced_vms(layout, &node).await?);
    let files = Mounted::new(layout.clone());
    let read = |vm| OwnedConfig::read(&files, &node, vm).map_err(|e| e.to_string());
    for vm in waiting {
        account.commit(*vm, released_size(&read(*vm)?).unwrap_or_default());
    }
    let (lacks, to_move) = account.shortfall();
    let named = |id| {
        let config = read(id).map(|guest| guest.config).unwrap_or_default();
        VmRef { id, kind: config.kind(), name: config.name, tags: config.tags }
    };
    Ok((lacks, to_move.into_iter().map(named).collect()))
}
