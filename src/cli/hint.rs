//! `vm-autoscale hint VMID --cpu 6 --for 30m`: informs the agent about the size that a VM will need soon. `hint VMID`
//! lists the hints.

use std::time::Duration;

use hyper::Method;
use serde_json::json;

use super::limits::size;
use super::output::OutputFormat;
use super::times::span_from;
use super::{CommandResult, agent, print_stderr, show};
use vm_autoscale_api::Hinted;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Cores, GuestKind, Hint, Mib, VmId, span};

#[derive(Debug, clap::Args)]
// Without this, clap creates a group for the struct that contains every argument.
#[group(skip)]
#[command(group = clap::ArgGroup::new("least").args(["cpu", "memory"]).multiple(true))]
pub(super) struct Args {
    /// The guest. Without options, the command shows its active hints
    #[arg(value_name = "VMID")]
    pub(super) vm: VmId,
    /// The minimum number of cores
    #[arg(long, value_name = "CORES", value_parser = cores)]
    cpu: Option<Cores>,
    /// The minimum memory: 12GiB, 512MiB
    #[arg(long, value_name = "SIZE", value_parser = size::<Mib>)]
    memory: Option<Mib>,
    /// How long the hint is valid: 90s, 30m, 2h
    #[arg(long = "for", value_name = "SPAN", value_parser = span_from, default_value = "30m", requires = "least")]
    lasts: Duration,
    /// The reason, for `explain` and `history`
    #[arg(
        long,
        value_name = "TEXT",
        default_value = "",
        hide_default_value = true,
        requires = "least"
    )]
    reason: String,
    /// Withdraw the hints of this VM
    #[arg(long, conflicts_with_all = ["cpu", "memory", "lasts", "reason"])]
    withdraw: bool,
}

fn cores(text: &str) -> Result<Cores, String> {
    match text.parse::<f64>() {
        Ok(cores) if cores > 0.0 && cores.is_finite() => Ok(Cores::from_f64(cores)),
        _ => Err("expected a number of cores, such as 4 or 0.5".to_owned()),
    }
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let path = agent::path(layout, args.vm, "hints");
    let (method, fields) = match (args.withdraw, args.cpu, args.memory) {
        (true, ..) => (Method::DELETE, json!({})),
        (false, None, None) => (Method::GET, json!({})),
        _ => {
            let seconds = args.lasts.as_secs();
            let reason = &args.reason;
            let fields =
                json!({ "for": seconds, "reason": reason, "cpu": args.cpu, "memory": args.memory });
            (Method::POST, fields)
        }
    };
    let hinted: Hinted = agent::send_command(layout, method, &path, fields)?;
    let kind = agent::kind(layout, args.vm);
    for why in &hinted.refused {
        print_stderr(format_args!("WARN a part of the hint is not stored: {why}"));
    }
    Ok(show(format, &hinted, || text(kind, &hinted)))
}

fn text(kind: GuestKind, hinted: &Hinted) -> String {
    let vm = hinted.vmid;
    if hinted.hints.is_empty() {
        return format!("{kind} {vm} has no hint.\n");
    }
    let now = clock::now();
    let line = |hint: &Hint| {
        let left = span(hint.until.since(now));
        format!(
            "{kind} {vm} gets at least {} for {left}, if its mode is auto and the node has the capacity.\n",
            hint.at_least
        )
    };
    let lines: String = hinted.hints.iter().map(line).collect();
    format!("{lines}To see the decision: vm-autoscale explain {vm}\n")
}
