//! The message about releases for which the node lacks memory.

use crate::cli::status::read_state;
use crate::cli::{etc_pve, words};
use crate::commands::{Shortfall, offline, shortfall, sizes_in};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::VmId;

/// Says what the `waiting` VMs lack, which VMs to stop or migrate, and who serves the waiting ones meanwhile.
pub(super) fn advice(layout: &Layout, waiting: &[VmId], is_offline: bool) -> String {
    let state = read_state(layout).ok().filter(|_| !is_offline);
    let (files, vms, sizes) = (layout.clone(), waiting.to_vec(), sizes_in(state.as_ref()));
    let read = etc_pve::with_deadline(move || {
        let node = vm_autoscale_pve::node_name(&files).map_err(|e| e.to_string())?;
        let reserve = offline::reserve_memory(&files).map_err(|e| e.to_string())?;
        shortfall(&files, &node, reserve, &sizes, &vms)
    });
    let (subject, size, them) = match waiting {
        [vm] => (format!("VM {vm} is"), "its owner's size", "it"),
        _ => (
            format!("VMs {} are", words::ranges(waiting)),
            "their owners' sizes",
            "them",
        ),
    };
    let lack = match read.flatten() {
        Ok(Shortfall { lacks, to_move }) if !to_move.is_empty() => {
            let names = Vec::from_iter(to_move.iter().map(ToString::to_string)).join(", ");
            format!(
                "the node lacks {lacks} of memory for {size}. Stop or migrate {names}, or other guests of that size"
            )
        }
        Ok(_) => {
            format!("`make-room` holds the memory for {size}, or the node lacked it a moment ago")
        }
        Err(why) => {
            format!("the node has too little memory for {size}. Stop or migrate guests ({why})")
        }
    };
    let meanwhile = match state {
        None => format!(
            "Without the agent, nothing gives {them} more memory: `systemctl start vm-autoscale` serves {them}, and \
             finishes the release when there is room"
        ),
        Some(state) if state.pause.is_some() => format!(
            "The agent finishes the release when there is room. During the pause it gives {them} no more memory: \
             `vm-autoscale resume` ends the pause"
        ),
        Some(_) => format!(
            "The agent serves {them} as before, and finishes the release when there is room"
        ),
    };
    format!(
        "{subject} not released yet: {lack}. {meanwhile}. --force gives the memory back at once; the node's OOM killer can \
         then end VMs."
    )
}
