//! `vm-autoscale apply [VMID]`: the daemon makes the recommended change of a VM whose mode is `observe` or `recommend`.
//! Without a VMID, the command shows all recommendations.

use hyper::Method;
use serde_json::json;

use super::output::OutputFormat;
use super::status::{read_state, warn_if_inactive};
use super::{CommandResult, Exit, agent, show};
use crate::diagnose::inactivity_reason;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{ChangeResult, Outcome, VmId};
use vm_autoscale_present::change;
use vm_autoscale_present::sufficient_sizes;
use vm_autoscale_record::{Recommendation, VmState};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The VM's number; without it, show the recommendations and change nothing
    #[arg(value_name = "VMID")]
    pub(super) vm: Option<VmId>,
    /// Only this resource
    #[arg(long, value_name = "RESOURCE", value_parser = ["cpu", "memory"], requires = "vm")]
    only: Option<String>,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let Some(vm) = args.vm else {
        return recommendations(layout, format);
    };
    let path = agent::path(layout, vm, "apply");
    let fields = json!({ "resource": args.only });
    let changes: Vec<ChangeResult> = agent::send_command(layout, Method::POST, &path, fields)?;
    let line = |done: &ChangeResult| {
        format!("{} {}: {}\n", done.change.method.guest(), done.change.vm, change::result(done))
    };
    let shown = show(format, &changes, || changes.iter().map(line).collect());
    if changes.iter().all(|done| done.outcome == Outcome::Applied) {
        Ok(shown)
    } else {
        Ok(Exit::Failed)
    }
}

/// Shows the changes that the daemon recommends and does not make itself.
fn recommendations(layout: &Layout, format: OutputFormat) -> CommandResult {
    let state = read_state(layout)?;
    warn_if_inactive(&state, format);
    let warning = inactivity_reason(&state, clock::now());
    let all = state.vms.iter().flat_map(VmState::recommendations);
    let all: Vec<Recommendation> = all.collect();
    let shown = show(format, &all, || {
        let first = warning.iter().map(|why| format!("{why}\n"));
        let rest = match all.as_slice() {
            [] => "No change is recommended.\n".to_owned(),
            all => all.iter().map(line).collect(),
        };
        first.collect::<String>() + &rest
    });
    Ok(shown.or_attention(warning.is_some()))
}

fn line(one: &Recommendation) -> String {
    let change = &one.change;
    let why = change::why(&one.change);
    let vm = change.vm;
    let name = &change.name;
    let kind = change.method.guest();
    let range = sufficient_sizes(kind, one.lower, one.upper, one.first_step);
    let range = range.map_or(String::new(), |range| format!("  enough: {range}\n"));
    format!("{kind} {vm} ({name}): {change}: {why}\n{range}  vm-autoscale apply {vm}\n")
}
