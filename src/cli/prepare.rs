//! `vm-autoscale prepare VMID [--yes]`: changes the settings that prevent a VM from growing while it runs: hotplug,
//! NUMA, and the maximum number of cores. The number of vCPUs stays the same.

use hyper::Method;
use serde_json::json;

use super::output::OutputFormat;
use super::{CommandResult, agent, block_on, show};
use crate::commands::offline;
use vm_autoscale_api::Prepared;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Start, VmId};
use vm_autoscale_record::logging;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The VM's number
    #[arg(value_name = "VMID")]
    pub(super) vm: VmId,
    /// Change the settings; without this option they are only shown
    #[arg(long)]
    pub(super) yes: bool,
    /// Whether no daemon runs.
    #[arg(skip)]
    pub(super) offline: bool,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let path = agent::path(layout, args.vm, "prepare");
    let prepared: Prepared = match args.yes {
        true if args.offline => {
            let _log = logging::to_journal(layout);
            block_on(offline::prepare(layout, args.vm))??
        }
        true => agent::send_command(layout, Method::POST, &path, json!({}))?,
        // Showing the settings needs no agent.
        false => block_on(offline::show_preparation(layout, args.vm))??,
    };
    let unfinished = !prepared.pending.is_empty() || !(prepared.done || prepared.set.is_empty());
    let attention = unfinished || matches!(prepared.start, Start::Refused | Start::Unknown);
    Ok(show(format, &prepared, || text(&prepared)).or_attention(attention))
}

fn text(prepared: &Prepared) -> String {
    let vm = prepared.vmid;
    let mut text = match &prepared.command {
        None if prepared.start != Start::Starts => format!("VM {vm}: no setting can be advised.\n"),
        None => format!("VM {vm} is ready: no setting has to be changed.\n"),
        Some(command) if prepared.done => format!("done: {command}\n"),
        Some(command) => format!(
            "{command}\nNothing was changed. `vm-autoscale prepare {vm} --yes` changes these settings.\n"
        ),
    };
    for (setting, why) in prepared.set.iter().zip(&prepared.reasons) {
        text += &format!("  {} {}: {why}\n", setting.option, setting.value);
    }
    for why in &prepared.not_advised {
        text += &format!("Not advised: {why}.\n");
    }
    for why in &prepared.not_known {
        text += &format!("Unknown: {why}.\n");
    }
    if !prepared.pending.is_empty() {
        text += &format!(
            "Waits for a power cycle (qm reboot {vm}; a reboot inside the guest is not enough): {}\n",
            prepared.pending.join(", ")
        );
    }
    text
}
