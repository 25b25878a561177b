//! The message about releases for which the node lacks memory.

use crate::cli::status::read_state;
use crate::cli::{block_on, etc_pve, words};
use crate::commands::release_many::shortfall;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::VmId;

/// Says what the `waiting` VMs lack, which VMs to stop or migrate, and what happens to the waiting ones meanwhile.
pub(super) fn advice(layout: &Layout, waiting: &[VmId], is_offline: bool) -> String {
    let state = if !is_offline { read_state(layout).ok() } else { None };
    let files = layout.clone();
    let vms = waiting.to_vec();
    let read = etc_pve::with_deadline(move || block_on(shortfall(&files, &vms)).flatten());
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
