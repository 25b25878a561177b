//! `vm-autoscale release VMID`: the daemon restores the VM's own settings and stops managing the VM.
//!
//! The VM loses its opt-in tags, which every daemon of the cluster sees at its next tick. Adding a tag opts the VM in
//! again.

use hyper::Method;
use serde::Serialize;
use serde_json::{Value, json};

use super::output::OutputFormat;
use super::{
    CommandResult, Exit, Failure, agent, block_on, etc_pve, print_stderr, print_wrapped, show,
};
use crate::commands::{NodeLock, offline};
use vm_autoscale_api::{ReleaseRequested, Released, Reply};
use vm_autoscale_host::NodeMemory;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, Mib, NodeName, VmId};
use vm_autoscale_pve::{QemuProcess, VmConfig, VmList, pmxcfs};
use vm_autoscale_record::logging;

#[derive(Debug, clap::Args)]
// Without this, clap creates a group for the struct that contains every argument.
#[group(skip)]
#[command(group = clap::ArgGroup::new("which").args(["vm", "all"]).required(true))]
pub(super) struct Args {
    /// The VM's number
    #[arg(value_name = "VMID")]
    pub(super) vm: Option<VmId>,
    /// Every VM of this node that is managed, or that an agent has changed
    #[arg(long, conflicts_with = "cancel")]
    pub(super) all: bool,
    /// With --all: the VMs of every node of the cluster
    #[arg(long, requires = "all")]
    cluster: bool,
    /// Cancel a release that is not finished
    #[arg(long, conflicts_with = "offline")]
    pub(super) cancel: bool,
    /// Run without the agent; the agent must be stopped
    #[arg(long)]
    pub(super) offline: bool,
}

/// The result of the command for one guest.
#[derive(Serialize)]
#[serde(untagged)]
enum GuestResult {
    /// The guest is released.
    Released(Released),
    /// The agent of another node will release the guest.
    Requested {
        kind: GuestKind,
        #[serde(flatten)]
        request: ReleaseRequested,
    },
}

impl GuestResult {
    fn text(&self) -> String {
        match self {
            Self::Released(released) => text(released),
            Self::Requested { kind, request } => format!(
                "{kind} {}: the agent of node {} will release the guest as soon as that agent runs\n",
                request.vmid, request.node
            ),
        }
    }

    fn needs_attention(&self) -> bool {
        matches!(self, Self::Released(released) if !released.attention.is_empty())
    }
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let _log = args.offline.then(|| logging::to_journal(layout));
    let lock = args.offline.then(|| NodeLock::take(layout)).transpose()?;
    let offline = lock.as_ref();
    match args.vm {
        Some(vm) if args.cancel => cancel(vm, layout, format),
        Some(vm) => {
            let result = release(vm, offline, layout)?;
            Ok(show(format, &result, || result.text()).or_attention(result.needs_attention()))
        }
        None => release_all(args, offline, layout, format),
    }
}

/// Releases each VM in turn. A VM that cannot be released does not stop the others; the exit code is the worst of all.
fn release_all(
    args: &Args,
    offline: Option<&NodeLock>,
    layout: &Layout,
    format: OutputFormat,
) -> CommandResult {
    let node = vm_autoscale_pve::node_name(layout)?;
    let mut guests = offline::managed_or_changed(layout)?;
    guests.retain(|(.., owner)| args.cluster || *owner == node);
    let (mut results, mut exits) = (Vec::new(), Vec::new());
    for (vm, _, owner) in &guests {
        // The owner of a VM releases it, so a VM of another node needs a request.
        let result = match *owner == node {
            true => release(*vm, offline, layout),
            false => request_remote_release(*vm, offline, layout),
        };
        // A person sees each result at once. A program gets one list at the end.
        exits.push(Exit::from(result.map(|result| {
            let shown = match format {
                OutputFormat::Text => print_wrapped(&result.text()),
                _ => Exit::Done,
            };
            let exit = shown.or_attention(result.needs_attention());
            results.push(result);
            exit
        })));
    }
    if guests.is_empty() {
        let place = match args.cluster {
            true => "the cluster",
            false => "this node",
        };
        let text = format!("no VM of {place} is managed, and no agent has changed one\n");
        return Ok(show(format, &results, || text));
    }
    exits.push(show(format, &results, String::new));

    // The restored sizes together can exceed the memory of the node.
    let layout = layout.clone();
    match etc_pve::with_deadline(move || overfull(&layout, &node)) {
        Ok(None) => {}
        Ok(Some(warning)) => print_stderr(warning),
        Err(why) => print_stderr(format_args!(
            "WARN it is unknown whether the running VMs fit into the memory of this node: {why}"
        )),
    }
    let mut worst = [Exit::Failed, Exit::Attention].into_iter();
    Ok(worst
        .find(|exit| exits.contains(exit))
        .unwrap_or(Exit::Done))
}

/// The warning that the running VMs of the node can use more memory together than it has. Before their release, the
/// agent kept them below.
fn overfull(layout: &Layout, node: &NodeName) -> Option<String> {
    let total = NodeMemory::read(&layout.proc()).ok()?.total;
    let list = VmList::read(layout).ok()?;
    let given = |vm: VmId| {
        QemuProcess::find(layout, vm).ok()??;
        let text = pmxcfs::read_vm_config(layout, node, vm).ok()??;
        Some(VmConfig::parse(&text).memory_given())
    };
    let own = list.valid_guests().filter(|(_, guest)| guest.node == *node);
    let sum: Mib = own.filter_map(|(vm, _)| given(vm)).sum();
    (sum > total).then(|| {
        format!(
            "WARN the running VMs of this node can now use {sum} of memory together, but the node has {total}: move \
             or stop some VMs"
        )
    })
}

/// Requests the release of a VM from the agent of the VM's node.
fn request_remote_release(
    vm: VmId,
    offline: Option<&NodeLock>,
    layout: &Layout,
) -> Result<GuestResult, Failure> {
    let kind = etc_pve::kind(layout, vm);
    let request: ReleaseRequested = if let Some(lock) = offline {
        block_on(offline::request_release(lock, layout, vm, kind))??
    } else {
        let fields = json!({ "vmid": vm });
        agent::send_command(layout, Method::POST, "cluster/releases", fields)?
    };
    Ok(GuestResult::Requested { kind, request })
}

fn release(vm: VmId, offline: Option<&NodeLock>, layout: &Layout) -> Result<GuestResult, Failure> {
    let released: Released = if let Some(lock) = offline {
        block_on(offline::release(
            lock,
            layout,
            vm,
            etc_pve::kind(layout, vm),
        ))??
    } else {
        match agent::send(
            layout,
            Method::POST,
            &agent::path(layout, vm, "release"),
            json!({}),
        )? {
            Reply::Done(released) => released,
            Reply::Waiting(waiting) => {
                let kind = agent::kind(layout, vm);
                let steps = match kind {
                    GuestKind::Lxc => " (memory is taken from a container in small steps)",
                    GuestKind::Qemu => "",
                };
                return Err(Failure::attention(format!(
                    "{kind} {vm} is not released yet: {}{steps}; the agent retries and makes no other change to the guest. \
                     `vm-autoscale release {vm} --cancel` cancels the release",
                    waiting.why
                )));
            }
        }
    };
    Ok(GuestResult::Released(released))
}

fn cancel(vm: VmId, layout: &Layout, format: OutputFormat) -> CommandResult {
    let cancelled: Value = agent::send_command(
        layout,
        Method::DELETE,
        &agent::path(layout, vm, "release"),
        json!({}),
    )?;
    let kind = agent::kind(layout, vm);
    Ok(show(format, &cancelled, || {
        format!("the release of {kind} {vm} is cancelled: the agent manages the guest again\n")
    }))
}

fn text(released: &Released) -> String {
    let mut text = format!(
        "{} {} is no longer managed.\n",
        released.kind, released.vmid
    );
    for command in &released.commands {
        text += &format!("  {command}\n");
    }
    if let Some(line) = released.tags_line() {
        text += &format!("  {line}\n");
    }
    for warning in &released.attention {
        text += &format!("  WARN {warning}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_release_without_a_vmid_suggests_all() {
        let words = ["vm-autoscale", "release"];
        let reported = crate::cli::command()
            .try_get_matches_from(words)
            .unwrap_err();
        assert!(reported.to_string().contains("<VMID|--all>"), "{reported}");
    }
}
