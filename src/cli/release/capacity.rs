//! The message about releases for which the node lacks memory.

use crate::cli::status::read_state;
use crate::cli::{etc_pve, words};
use crate::commands::{account_without_daemon, offline};
use vm_autoscale_cluster::{Mounted, OwnedConfig};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Mib, VmId, VmRef};
use vm_autoscale_plans::released_size;

/// The memory that the node lacks for the release of all `waiting` VMs, and a few VMs whose stop or migration frees it.
/// Blocks.
fn shortfall(layout: &Layout, waiting: &[VmId]) -> Result<(Mib, Vec<VmRef>), String> {
    let node = vm_autoscale_pve::node_name(layout).map_err(|e| e.to_string())?;
    let (settings, _) = offline::settings_for_release(layout).map_err(|e| e.to_string())?;
    let mut account = account_without_daemon(layout, &node, &settings)?;
    account.count_balloons(&crate::cli::block_on(offline::still_reduced_vms(layout, &node))??);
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

/// Says what the `waiting` VMs lack, which VMs to stop or migrate, and what happens to the waiting ones meanwhile.
pub(super) fn advice(layout: &Layout, waiting: &[VmId], is_offline: bool) -> String {
    let state = if !is_offline { read_state(layout).ok() } else { None };
    let files = layout.clone();
    let vms = waiting.to_vec();
    let read = etc_pve::with_deadline(move || shortfall(&files, &vms));
    let (subject, size, them) = match waiting {
        [vm] => (format!("VM {vm} is"), "its configured size", "it"),
        _ => (format!("VMs {} are", words::ranges(waiting)), "their configured sizes", "them"),
    };
    let lack = match read.flatten() {
        Ok((lacks, to_move)) if !to_move.is_empty() => {
            let names = to_move.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
            format!(
                "the node lacks {lacks} of memory for {size}. Stop or migrate {names}, or other guests of that size"
            )
        }
        Ok(_) => {
            format!(
                "`make-room` has reserved the memory for {size}, or the node lacked it a moment ago"
            )
        }
        Err(why) => {
            format!("the node has too little memory for {size}. Stop or migrate guests ({why})")
        }
    };
    let meanwhile = match state {
        None => format!(
            "Without the agent, nothing gives {them} more memory: `systemctl start vm-autoscale` scales {them} again, and \
             finishes the release when enough memory is free"
        ),
        Some(state) if state.pause.is_some() => String::from(
            "The agent finishes the release when enough memory is free. During the pause it reclaims only growth: \
             `vm-autoscale resume` ends the pause",
        ),
        Some(_) => format!(
            "The agent keeps scaling {them}, and finishes the release when enough memory is free"
        ),
    };
    format!(
        "{subject} not released yet: {lack}. {meanwhile}. --force gives the memory back at once; the node's OOM killer can \
         then end VMs."
    )
}
