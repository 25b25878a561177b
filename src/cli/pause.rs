//! `vm-autoscale pause` and `resume`: stops the scaling on the node or in the cluster. Reclaimed memory is still returned.

use hyper::Method;
use serde_json::json;

use super::output::OutputFormat;
use super::status::read_state;
use super::{CommandResult, agent, block_on, print_stderr, show};
use crate::commands::offline;
use vm_autoscale_api::{Paused, Resumed};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Pause, PauseScope};
use vm_autoscale_record::{VmState, logging};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Pause every node of the cluster, also nodes that are down now
    #[arg(long)]
    cluster: bool,
    /// The reason, which `status` and the history show
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,
    /// Run without the agent, and fail if it runs
    #[arg(long)]
    pub(super) offline: bool,
}

#[derive(Debug, clap::Args)]
pub(super) struct ResumeArgs {
    /// End the pause of the whole cluster
    #[arg(long)]
    cluster: bool,
    /// Run without the agent, and fail if it runs
    #[arg(long)]
    pub(super) offline: bool,
}

pub(super) fn pause(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let scope = scope(args.cluster);
    let reason = args.reason.clone();
    let paused: Paused = if args.offline {
        let _log = logging::to_journal(layout);
        block_on(offline::pause(layout, scope, reason))??
    } else {
        let fields = json!({ "reason": reason });
        agent::send_command(layout, Method::POST, &format!("{scope}/pause"), fields)?
    };
    if let Some(why) = &paused.until_reboot {
        print_stderr(format_args!(
            "WARN the pause ends with a reboot of the node, because it cannot be saved to disk: {why}"
        ));
    }
    Ok(show(format, &paused, || {
        let (what, resume) = names(&paused.pause);
        format!(
            "{what} is paused: no guest is scaled until `{resume}`; a change in progress will finish\n"
        ) + &below_their_size(layout)
    }))
}

/// The lines about the guests of this node from which the agent has reclaimed memory; none if the agent does not run.
fn below_their_size(layout: &Layout) -> String {
    let guests = read_state(layout).map(|state| state.vms).unwrap_or_default();
    let line = |vm: &VmState| {
        let has = vm.memory.allocation.get()?;
        let size = vm.configured_memory?;
        Some(format!("  {} {} ({}) has {has} of its {size}\n", vm.kind, vm.vmid, vm.name))
    };
    let lines: String = guests.iter().filter_map(line).collect();
    if lines.is_empty() {
        lines
    } else {
        format!(
            "Each of these guests still gets its configured size back when it needs it, and growth leaves first:\n{lines}\
             `vm-autoscale release VMID` restores the configured size, also during a pause.\n"
        )
    }
}

pub(super) fn resume(args: &ResumeArgs, layout: &Layout, format: OutputFormat) -> CommandResult {
    let scope = scope(args.cluster);
    let resumed: Resumed = if args.offline {
        let _log = logging::to_journal(layout);
        block_on(offline::resume(layout, scope))??
    } else {
        agent::send_command(layout, Method::POST, &format!("{scope}/resume"), json!({}))?
    };
    Ok(show(format, &resumed, || text(&resumed, scope)))
}

fn text(resumed: &Resumed, scope: PauseScope) -> String {
    let what = match scope {
        PauseScope::Cluster => "the cluster",
        PauseScope::Node => "this node",
    };
    let mut text = if resumed.was_paused {
        format!("{what} is resumed\n")
    } else {
        format!("{what} was not paused\n")
    };
    // A node can be paused twice: by itself and with its cluster.
    if let Some(pause) = &resumed.still {
        let (paused, resume) = names(pause);
        text += &format!("{paused} is still paused by {}: `{resume}`\n", pause.by);
    }
    text
}

fn scope(cluster: bool) -> PauseScope {
    if cluster { PauseScope::Cluster } else { PauseScope::Node }
}

/// The name of the paused scope, and the command that ends the pause.
fn names(pause: &Pause) -> (&'static str, &'static str) {
    if pause.cluster {
        ("the whole cluster", "vm-autoscale resume --cluster")
    } else {
        ("this node", "vm-autoscale resume")
    }
}
