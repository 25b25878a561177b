//! `vm-autoscale limits VMID --cpu 2..8`: sets limits for a guest, within the range that its profile allows.
//! `limits VMID` shows them.

use std::time::Duration;

use hyper::Method;
use serde_json::json;

use super::output::OutputFormat;
use super::times::span_from;
use super::{CommandResult, agent, show};
use vm_autoscale_api::LimitsSet;
use vm_autoscale_config::Scalar;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    AllowedLimits, Amount, Cores, GuestKind, Mib, RequestedLimits, Span, UserLimit, VmId,
};

#[derive(Debug, clap::Args)]
// Without this, clap creates a group for the struct that contains every argument.
#[group(skip)]
#[command(group = clap::ArgGroup::new("sizes").args(["cpu", "memory"]).multiple(true))]
pub(super) struct Args {
    /// The VM's number; without options, the command shows the limits that users set, and those that they can set
    #[arg(value_name = "VMID")]
    pub(super) vm: VmId,
    /// The minimum and the maximum number of cores: 2..8, or one of them: 2.. or ..8
    #[arg(long, value_name = "MIN..MAX", value_parser = limits::<Cores>)]
    cpu: Option<RequestedLimits<Cores>>,
    /// The minimum and the maximum memory: 4GiB..16GiB, or one of them
    #[arg(long, value_name = "MIN..MAX", value_parser = limits::<Mib>)]
    memory: Option<RequestedLimits<Mib>>,
    /// How long the limits are valid: 90m, 12h; without it, until they are removed
    #[arg(long = "for", value_name = "SPAN", value_parser = span_from, requires = "sizes")]
    lasts: Option<Duration>,
    /// Remove the limits that users set for this VM
    #[arg(long, conflicts_with_all = ["cpu", "memory", "lasts"])]
    remove: bool,
}

/// Reads `MIN..MAX`, `MIN..` or `..MAX`.
pub(super) fn limits<T: Scalar>(text: &str) -> Result<RequestedLimits<T>, String> {
    let size = |text: &str| match text.trim() {
        "" => Ok(None),
        text => T::read(text)
            .map(Some)
            .map_err(|hint| hint.unwrap_or_else(|| format!("expected {}", T::expected()))),
    };
    let (min, max) = text
        .split_once("..")
        .ok_or_else(|| "expected MIN..MAX, MIN.. or ..MAX".to_owned())?;
    let (min, max) = (size(min)?, size(max)?);
    Ok(RequestedLimits { min, max })
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let path = agent::path(layout, args.vm, "limits");
    let (method, fields) = match (args.remove, args.cpu, args.memory) {
        (true, ..) => (Method::DELETE, json!({})),
        (false, None, None) => (Method::GET, json!({})),
        (false, cpu, memory) => {
            let until = args.lasts.map(|lasts| clock::now() + lasts);
            let fields = json!({ "cpu": cpu, "memory": memory, "until": until });
            (Method::PUT, fields)
        }
    };
    let limited: LimitsSet = agent::send_command(layout, method, &path, fields)?;
    let kind = agent::kind(layout, args.vm);
    Ok(show(format, &limited, || text(kind, &limited)))
}

fn text(kind: GuestKind, limited: &LimitsSet) -> String {
    let (vm, limits, allow) = (limited.vmid, &limited.limits, &limited.allow);
    let mut lines = Vec::new();
    if !limits.admin.is_empty() {
        lines.push(format!("Set with manage: {}", limits.admin));
    }
    lines.extend(limits.cpu.as_ref().map(|limit| set(limit, "CPU")));
    lines.extend(limits.memory.as_ref().map(|limit| set(limit, "Memory")));
    if lines.is_empty() {
        lines.push(format!("{kind} {vm} has the limits of the configuration."));
    }
    lines.extend(allowed(&allow.cpu, "cpu"));
    lines.extend(allowed(&allow.memory, "memory"));
    if allow.is_nothing() {
        lines.push("The guest's profile does not allow users to set limits.".to_owned());
    }
    lines.join("\n") + "\n"
}

/// `CPU: at most 8 cores, set by alice@pve`
fn set<T: Copy + Into<Amount>>(limit: &UserLimit<T>, resource: &str) -> String {
    format!("{resource}: {limit}, set by {}", limit.by)
}

/// A line for each limit that users can set.
fn allowed<T: Copy + Into<Amount>>(allowed: &AllowedLimits<T>, key: &str) -> Vec<String> {
    let line = |word: &str, range: Option<Span<T>>| {
        let Span { least, most } = range?;
        let [least, most]: [Amount; 2] = [least.into(), most.into()];
        Some(format!(
            "Users can set {key}.{word} from {least} to {most}."
        ))
    };
    let lines = [line("min", allowed.min), line("max", allowed.max)];
    lines.into_iter().flatten().collect()
}
