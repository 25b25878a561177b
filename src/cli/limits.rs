//! `vm-autoscale limits VMID --max-cpu 8`: sets limits for a guest, within the range that its profile allows.
//! `limits VMID` shows them.

use std::time::Duration;

use hyper::Method;
use serde_json::json;

use super::output::OutputFormat;
use super::times::span_from;
use super::{CommandResult, Failure, agent, show};
use vm_autoscale_api::LimitsSet;
use vm_autoscale_config::Scalar;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    AllowedLimits, Amount, Cores, GuestKind, LimitValue, Mib, RequestedLimits, Span, UserLimit,
    VmId,
};

#[derive(Debug, clap::Args)]
// Without this, clap creates a group for the struct that contains every argument.
#[group(skip)]
#[command(group = clap::ArgGroup::new("sizes").args(ARGUMENTS).multiple(true))]
pub(super) struct Args {
    /// The guest. Without options, the command shows its limits and the range that users may choose from
    #[arg(value_name = "VMID")]
    pub(super) vm: VmId,
    /// The minimum number of cores
    #[arg(long, value_name = "CORES", value_parser = size::<Cores>, conflicts_with = "cpu")]
    min_cpu: Option<Cores>,
    /// The maximum number of cores
    #[arg(long, value_name = "CORES", value_parser = size::<Cores>, conflicts_with = "cpu")]
    max_cpu: Option<Cores>,
    /// The minimum memory, such as 4GiB
    #[arg(long, value_name = "SIZE", value_parser = size::<Mib>, conflicts_with = "memory")]
    min_memory: Option<Mib>,
    /// The maximum memory, such as 16GiB
    #[arg(long, value_name = "SIZE", value_parser = size::<Mib>, conflicts_with = "memory")]
    max_memory: Option<Mib>,
    /// Both CPU limits as a range: 2..8. An end that is left out is removed
    #[arg(long, value_name = "MIN..MAX", value_parser = limits::<Cores>, hide_short_help = true)]
    cpu: Option<RequestedLimits<Cores>>,
    /// Both memory limits as a range: 4GiB..16GiB
    #[arg(long, value_name = "MIN..MAX", value_parser = limits::<Mib>, hide_short_help = true)]
    memory: Option<RequestedLimits<Mib>>,
    /// How long both limits of the resource are valid: 90m, 12h; without it, until they are removed
    #[arg(long = "for", value_name = "SPAN", value_parser = span_from, requires = "sizes")]
    lasts: Option<Duration>,
    /// Remove the limits that users set for this VM
    #[arg(long, conflicts_with_all = ARGUMENTS, conflicts_with = "lasts")]
    remove: bool,
}

/// The arguments that set a limit.
pub(super) const ARGUMENTS: [&str; 6] =
    ["cpu", "memory", "min_cpu", "max_cpu", "min_memory", "max_memory"];

impl Args {
    /// The message about a minimum above its maximum.
    pub(super) fn contradiction(&self) -> Option<String> {
        let cpu =
            reversed("cpu", self.min_cpu.map(LimitValue::Size), self.max_cpu.map(LimitValue::Size));
        cpu.or(reversed(
            "memory",
            self.min_memory.map(LimitValue::Size),
            self.max_memory.map(LimitValue::Size),
        ))
    }
}

/// The message if `--min-RESOURCE` is above `--max-RESOURCE`.
pub(super) fn reversed<T: Scalar + Copy + Ord>(
    resource: &str,
    min: Option<LimitValue<T>>,
    max: Option<LimitValue<T>>,
) -> Option<String> {
    let (min, max) = min.zip(max).filter(|(min, max)| min.is_above(*max))?;
    let min = min.show();
    let max = max.show();
    Some(format!("--min-{resource} {min} is above --max-{resource} {max}; nothing was changed"))
}

/// The limits of one resource, from its `--min-…` and `--max-…`; `None` without either. The agent replaces both ends, so an
/// end that is not given is taken from the `stored` limits.
pub(super) fn from_ends<T>(
    min: Option<T>,
    max: Option<T>,
    stored: impl FnOnce() -> Result<Option<RequestedLimits<T>>, Failure>,
) -> Result<Option<RequestedLimits<T>>, Failure> {
    let stored = match (&min, &max) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => None,
        _ => stored()?,
    };
    let (min, max) = match stored {
        Some(stored) => (min.or(stored.min), max.or(stored.max)),
        None => (min, max),
    };
    Ok(Some(RequestedLimits { min, max }))
}

fn ends<T>(UserLimit { min, max, .. }: UserLimit<T>) -> RequestedLimits<T> {
    RequestedLimits { min, max }
}

/// Reads one size.
pub(super) fn size<T: Scalar>(text: &str) -> Result<T, String> {
    T::read(text.trim())
        .map_err(|hint| hint.unwrap_or_else(|| format!("expected {}", T::expected())))
}

/// Reads `MIN..MAX`, `MIN..` or `..MAX`.
pub(super) fn limits<T: Scalar>(text: &str) -> Result<RequestedLimits<T>, String> {
    let end = |text: &str| match text.trim() {
        "" => Ok(None),
        text => size(text).map(Some),
    };
    let (min, max) =
        text.split_once("..").ok_or_else(|| "expected MIN..MAX, MIN.. or ..MAX".to_owned())?;
    let min = end(min)?;
    let max = end(max)?;
    Ok(RequestedLimits { min, max })
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let path = agent::path(layout, args.vm, "limits");
    let stored = || agent::send_command::<LimitsSet>(layout, Method::GET, &path, json!({}));
    let cpu = from_ends(args.min_cpu, args.max_cpu, || Ok(stored()?.limits.cpu.map(ends)))?;
    let memory =
        from_ends(args.min_memory, args.max_memory, || Ok(stored()?.limits.memory.map(ends)))?;
    let cpu = cpu.or(args.cpu);
    let memory = memory.or(args.memory);
    let (method, fields) = match (args.remove, cpu, memory) {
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
    let vm = limited.vmid;
    let limits = &limited.limits;
    let allow = &limited.allow;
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
        lines.push(format!("The guest's profile does not allow users to set limits. An admin sets them under vms.{vm} in the configuration file."));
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
        Some(format!("Users can set {key}.{word} from {least} to {most}."))
    };
    let lines = [line("min", allowed.min), line("max", allowed.max)];
    lines.into_iter().flatten().collect()
}
