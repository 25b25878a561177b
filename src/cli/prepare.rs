//! `vm-autoscale prepare GUEST…`: shows, sets or reverts the settings that let VMs reach their limits while they run.

pub(super) mod text;

use hyper::Method;
use serde::Serialize;
use serde_json::json;

use super::each_guest::for_each_guest;
use super::output::OutputFormat;
use super::selection::{SelectedGuest, Selection};
use super::{CommandResult, Exit, Failure, agent, block_on, print_stderr, show};
use crate::commands::{NodeLock, PrepareOrder, offline};
use vm_autoscale_api::Prepared;
use vm_autoscale_api::text::prepared::{Flags, has_fault};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::order;
use vm_autoscale_record::logging;

/// Show or set the options that let VMs grow while they run
///
/// A running VM cannot get more than QEMU was started with. If its maximum is above its configured size, a Linux VM gets spare
/// vCPU slots and a virtio-mem device in args, if it is known to take them. Its cores, sockets and memory stay as they are. Memory
/// hotplug is added only with memory.method: dimm. For any other VM, the command names the setting that lets it grow.
///
/// The guest agent brings new vCPUs and memory online; without it, most Linux guests need a udev rule for vCPUs, and Debian 12
/// the kernel option memhp_default_state=online for virtio-mem. With cpu.method: cpulimit, the VM starts
/// with all vCPUs of its maximum and a CPU limit at its present size instead. That needs nothing in the guest and also serves Windows, but the
/// guest is throttled, and licences can count all cores.
///
/// With several guests or --all, each VM gets only what its limits need. With a single VMID, the VM also gets vCPU slots and a
/// balloon device if no limit needs them. Containers need no preparation. For an excluded guest, only --undo works.
///
/// The changes are pending until the next power cycle (`qm reboot`), shutdown or crash. The agent never reboots a guest.
///
/// Side effects: only root can change args, Terraform needs the lines of --terraform, and a move to another cluster needs --undo
/// first. Take a snapshot with RAM of a VM with grown memory, or hibernate it, only while the agent runs.
///
/// The exit code is 3 while an option is missing or pending. With --yes, this applies only to a single VMID.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = Selection::required())]
pub(super) struct Args {
    #[command(flatten)]
    pub(super) selection: Selection,
    /// Change the settings; without this option they are only shown
    #[arg(long)]
    yes: bool,
    /// Also let Linux VMs take memory back from the balloon before their OOM killer ends a process. This adds to args, which only root@pam can change
    #[arg(long)]
    deflate_on_oom: bool,
    /// Print the lines for Terraform, also for guests whose tags and notes do not mention Terraform
    #[arg(long)]
    terraform: bool,
    /// Revert what prepare has changed, before or after the power cycle; needs no --yes
    #[arg(long, conflicts_with_all = ["deflate_on_oom", "terraform"])]
    undo: bool,
    /// Whether no daemon runs.
    #[arg(skip)]
    pub(super) offline: bool,
}

impl Args {
    /// Whether the command changes guests.
    pub(super) fn writes(&self) -> bool {
        self.yes || self.undo
    }

    fn flags(&self) -> Flags {
        Flags { yes: self.yes, terraform: self.terraform }
    }
}

/// The result of `prepare` for a selection other than one VMID.
#[derive(Debug, Serialize, schemars::JsonSchema)]
pub(super) struct PreparedGuests {
    /// The result for each guest that did not fail.
    guests: Vec<Prepared>,
    /// One message for each guest or argument that failed.
    failures: Vec<String>,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let selected = if args.undo {
        args.selection.resolve(layout)?
    } else {
        args.selection.resolve_for_change(layout)?
    };
    let mut failures = selected.not_here();
    let _log = args.offline.then(|| logging::to_journal(layout));
    if args.selection.single().is_some() {
        let mut results = prepare_all(args, layout, &selected.here)?;
        let prepared = results.pop().ok_or_else(|| failures.concat())??;
        let shown = show(format, &prepared, || text::of_one(args, &prepared));
        return Ok(shown.or_attention(needs_attention(args, &prepared)));
    }

    let mut guests = Vec::new();
    let results = prepare_all(args, layout, &selected.here)?;
    for (guest, result) in selected.here.iter().zip(results) {
        match result {
            Ok(prepared) => guests.push(prepared),
            Err(failure) => failures.push(format!("{guest}: {}", failure.message)),
        }
    }
    failures.iter().for_each(print_stderr);
    let result = PreparedGuests { guests, failures };
    let shown = show(format, &result, || text::of_many(args, &selected.here, &result));
    Ok(if result.failures.is_empty() {
        shown.or_attention(result.guests.iter().any(|it| needs_attention(args, it)))
    } else {
        Exit::Failed
    })
}

fn order(args: &Args, guest: &SelectedGuest) -> PrepareOrder {
    PrepareOrder {
        is_root: true,
        vm: guest.id,
        deflate_on_oom: args.deflate_on_oom,
        only_needed: args.selection.single().is_none() && !args.undo,
        limits: Default::default(),
    }
}

fn prepare_all(
    args: &Args,
    layout: &Layout,
    guests: &[SelectedGuest],
) -> Result<Vec<Result<Prepared, Failure>>, Failure> {
    if !args.writes() {
        // Showing the settings needs no agent.
        let requests = guests.iter().map(|guest| order(args, guest)).collect();
        let previews = block_on(offline::show_preparations(layout, requests))??;
        return Ok(previews.into_iter().map(|preview| Ok(preview?)).collect());
    }
    let is_alone = args.offline || args.deflate_on_oom;
    let prepare_one = |guest: &SelectedGuest| prepare(args, layout, guest);
    Ok(for_each_guest(guests, is_alone, prepare_one, |_, _| {}))
}

fn prepare(args: &Args, layout: &Layout, guest: &SelectedGuest) -> Result<Prepared, Failure> {
    let order = order(args, guest);
    if args.offline {
        let lock = NodeLock::take(layout)?;
        return Ok(block_on(offline::prepare(&lock, layout, order, args.undo))??);
    }
    let path = format!("guests/{}/{}/prepare", guest.kind.key(), guest.id);
    let fields = json!(order::Prepare {
        dry_run: false,
        undo: args.undo,
        deflate_on_oom: order.deflate_on_oom,
        only_needed: order.only_needed
    });
    agent::send_command(layout, Method::POST, &path, fields)
}

fn needs_attention(args: &Args, prepared: &Prepared) -> bool {
    let waits = !prepared.pending.is_empty();
    let is_unfinished = if args.writes() {
        // Scripts learn from the exit code whether their VM needs a power cycle.
        waits && !args.undo && args.selection.single().is_some()
    } else {
        waits || prepared.has_changes()
    };
    is_unfinished || has_fault(prepared)
}
