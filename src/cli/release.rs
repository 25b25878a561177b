//! `vm-autoscale release GUEST…`: the daemon restores the guests' configured sizes and stops managing them.
//!
//! A guest loses its opt-in tags, and a guest of `select.vms` gets a mark in /etc/pve. Every daemon of the cluster sees
//! that at its next tick. `manage` opts the guest in again.

mod capacity;
mod preparation;
mod requested;
mod stop;

use std::cell::LazyCell;

use hyper::Method;
use serde::Serialize;
use serde_json::{Value, json};

use super::each_guest::for_each_guest;
use super::output::OutputFormat;
use super::selection::{Selected, SelectedGuest, Selection};
use super::status::read_state;
use super::{
    CommandResult, Exit, Failure, agent, block_on, etc_pve, other_nodes, print_stderr,
    print_wrapped, show, words,
};
use crate::commands::offline::ToRelease;
use crate::commands::release_many::Batch;
use crate::commands::{NodeLock, offline};
use vm_autoscale_api::text::released;
use vm_autoscale_api::{ReleaseRequested, Released, Reply};
use vm_autoscale_host::khugepaged;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, VmId, counted, order};
use vm_autoscale_record::logging;

const AFTER_HELP: &str = "The emergency stop is `vm-autoscale release --all`: it pauses the node until all guests are released. A guest stays \
    released until `vm-autoscale manage`, even if select.vms lists it. The settings of `prepare` stay without --undo-prepare. A VM whose configured size \
    does not fit into the node stays managed until enough memory is free, and so does a guest while it uses its growth; the exit code is then 3.";

#[derive(Debug, clap::Args)]
// Without this, clap creates a group for the struct that contains every argument.
#[group(skip)]
#[command(group = Selection::required(), after_help = AFTER_HELP)]
pub(super) struct Args {
    #[command(flatten)]
    pub(super) selection: Selection,
    /// Also release guests of other nodes; a node that is down does so when it is back. With --all: every guest of the cluster
    #[arg(long, conflicts_with = "cancel")]
    cluster: bool,
    /// Do not wait for free memory on the node, or for the end of a guest's growth; the node's OOM killer can then end VMs
    #[arg(long, conflicts_with = "cancel")]
    force: bool,
    /// Also revert the options that `prepare` has set; a running VM then needs a power cycle (`qm reboot`)
    #[arg(long, conflicts_with_all = ["cancel", "cluster"])]
    undo_prepare: bool,
    /// Cancel a release that is not finished
    #[arg(long, conflicts_with = "offline")]
    pub(super) cancel: bool,
    /// Run without the agent; the agent must be stopped
    #[arg(long)]
    pub(super) offline: bool,
    /// Only print the VMs of this node whose memory is reclaimed; for the removal of the package
    #[arg(long, hide = true, requires = "all")]
    list_reduced: bool,
}

impl Args {
    /// The VMID, if the command is about just one guest. The JSON output is then an object, not a list.
    pub(super) fn single(&self) -> Option<VmId> {
        if !self.cluster { self.selection.single() } else { None }
    }
}

/// The result of the command for one guest.
#[derive(Serialize, schemars::JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "ReleaseResult")]
pub(super) enum GuestResult {
    /// The guest is released.
    Released(Released),
    /// The agent of another node was asked to release the guest.
    Requested {
        kind: GuestKind,
        /// Whether that agent had not finished the release when the command ended.
        open: bool,
        #[serde(flatten)]
        request: ReleaseRequested,
    },
}

/// How far the command got with one guest.
enum Progress {
    Ended(GuestResult),
    /// The release waits for memory of the node.
    LacksMemory,
}

impl GuestResult {
    fn text(&self, is_alone: bool) -> String {
        match self {
            Self::Released(released) => released::text(released, is_alone),
            Self::Requested { kind, request, .. } => format!(
                "{kind} {}: the agent of node {} is asked to release the guest\n",
                request.vmid, request.node
            ),
        }
    }

    fn needs_attention(&self) -> bool {
        matches!(self, Self::Released(released) if !released.attention.is_empty())
    }
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    if args.list_reduced {
        let node = vm_autoscale_pve::node_name(layout)?;
        let reduced: Vec<_> = block_on(offline::reduced_vms(layout, &node))??.into_keys().collect();
        return Ok(show(format, &reduced, || reduced.iter().map(|vm| format!("{vm}\n")).collect()));
    }
    let _log = args.offline.then(|| logging::to_journal(layout));
    let lock = args.offline.then(|| NodeLock::take(layout)).transpose()?;
    let offline = lock.as_ref();
    let Some(vm) = args.single() else {
        return if args.cancel {
            cancel_many(args, layout, format)
        } else {
            release_many(args, offline, layout, format)
        };
    };
    let kind = match offline {
        Some(_) => etc_pve::kind(layout, vm),
        None => agent::kind(layout, vm),
    };
    if args.cancel {
        let cancelled = cancel(vm, kind, layout)?;
        return Ok(show(format, &cancelled, || cancelled_line(kind, vm)));
    }
    let is_only_prepared = || Ok(block_on(Batch::read(layout, true))??.only_prepared.contains(&vm));
    let Progress::Ended(result) = release(vm, kind, args, offline, layout, is_only_prepared)?
    else {
        let advice = capacity::advice(layout, &[vm], offline.is_some());
        return Err(Failure::attention(advice));
    };
    Ok(show(format, &result, || result.text(true)).or_attention(result.needs_attention()))
}

/// The outcomes of a release of many guests.
#[derive(Default)]
struct Summary {
    results: Vec<GuestResult>,
    /// The guests whose release the agent has not finished.
    unfinished: Vec<VmId>,
    /// Those of them for which the node lacks memory.
    lack_memory: Vec<VmId>,
    failed: Vec<VmId>,
    /// The number of selected guests that needed no release.
    unmanaged: usize,
    /// The number of arguments and guests that this node cannot serve.
    not_here: usize,
}

impl Summary {
    fn released(&self) -> impl Iterator<Item = &Released> {
        self.results.iter().filter_map(|result| match result {
            GuestResult::Released(released) => Some(released),
            GuestResult::Requested { .. } => None,
        })
    }

    /// Waits briefly for the releases on other nodes, and counts those that are still open as unfinished.
    fn await_other_nodes(&mut self, layout: &Layout) {
        let requests = self.results.iter().filter_map(|result| match result {
            GuestResult::Requested { request, .. } => Some((request.vmid, request.node.clone())),
            GuestResult::Released(_) => None,
        });
        let still_open = requested::wait(layout, requests.collect());
        for result in &mut self.results {
            if let GuestResult::Requested { request, open, .. } = result {
                *open = still_open.contains(&request.vmid);
            }
        }
        self.unfinished.extend(still_open);
    }

    fn text(&self) -> String {
        let is_done = |it: &&GuestResult| matches!(it, GuestResult::Requested { open: false, .. });
        let elsewhere = self.results.iter().filter(is_done).count();
        let released = self.released().count() + elsewhere;
        let mut text = format!("\n{} released", counted(released, "guest"));
        for (count, state) in [
            (elsewhere, "of them on other nodes"),
            (self.unmanaged, "not managed"),
            (self.not_here, "not found on this node"),
        ] {
            if count > 0 {
                text += &format!(", {count} {state}");
            }
        }
        text += ".\n";
        let warned = self.released().filter(|it| !it.attention.is_empty());
        for (state, guests) in [
            ("Released with a warning", &warned.map(|it| it.vmid).collect::<Vec<_>>()),
            ("Not released yet", &self.unfinished),
            ("Failed", &self.failed),
        ] {
            if !guests.is_empty() {
                let guests: Vec<_> = guests.iter().map(VmId::to_string).collect();
                text += &format!("{state}: {}\n", guests.join(", "));
            }
        }
        if self.released().any(|guest| guest.listed) {
            text += "The guests of select.vms stay released until `vm-autoscale manage`.\n";
        }
        let prepared = self.released().filter(|guest| !guest.prepared.is_empty());
        let prepared: Vec<_> = prepared.map(|guest| guest.vmid).collect();
        if !prepared.is_empty() {
            text += &format!(
                "The options that `prepare` has set stay. To revert them too:\n  vm-autoscale prepare {} --undo\n",
                words::ranges(&prepared)
            );
        }
        text
    }

    /// The worst exit code of all guests, and of the output.
    fn exit(&self, shown: Exit) -> Exit {
        if self.not_here > 0 || !self.failed.is_empty() {
            return Exit::Failed;
        }
        let has_warning = self.results.iter().any(GuestResult::needs_attention);
        shown.or_attention(has_warning || !self.unfinished.is_empty())
    }
}

/// Prints why this node cannot serve some parts of `selected`. Returns their number.
fn report_not_here(selected: &Selected) -> usize {
    let messages = selected.not_here();
    messages.iter().for_each(print_stderr);
    messages.len()
}

/// Reduces `batch` to the selected guests. Returns the summary of those that it leaves out.
fn select(args: &Args, batch: &mut Batch, layout: &Layout) -> Result<Summary, Failure> {
    let guests = &mut batch.guests;
    let mut summary = Summary::default();
    if !args.selection.all {
        let mut selected = args.selection.resolve(layout)?;
        let ids: Vec<_> =
            selected.here.iter().chain(&selected.elsewhere).map(|guest| guest.id).collect();
        guests.retain(|guest| ids.contains(&guest.vm));
        summary.unmanaged = ids.len() - guests.len();
        let is_left_out =
            |guest: &SelectedGuest| !args.cluster && guests.iter().any(|it| it.vm == guest.id);
        selected.elsewhere.retain(is_left_out);
        summary.not_here = report_not_here(&selected);
    }
    let all = guests.len();
    guests.retain(|guest| args.cluster || guest.node == batch.node);
    if args.selection.all && all > guests.len() && !other_nodes::is_relayed() {
        print_stderr(format_args!(
            "this leaves {} on other nodes alone; `vm-autoscale release --all --cluster` releases them too",
            counted(all - guests.len(), "guest")
        ));
    }
    Ok(summary)
}

/// Releases each selected guest that is managed or was changed. A failure does not stop the others.
fn release_many(
    args: &Args,
    offline: Option<&NodeLock>,
    layout: &Layout,
    format: OutputFormat,
) -> CommandResult {
    let mut batch = block_on(Batch::read(layout, args.undo_prepare))??;
    let mut summary = select(args, &mut batch, layout)?;
    let stops_all = args.selection.all && offline.is_none();
    if batch.guests.is_empty() && args.selection.all {
        stop::end(layout);
        let place = if args.cluster { "the cluster" } else { "this node" };
        let text = format!("no VM of {place} is managed, and no agent has changed one\n");
        let is_restored = restore_khugepaged(layout, format);
        return Ok(show(format, &summary.results, || text).or_attention(!is_restored));
    }

    let release_one = |&ToRelease { vm, kind, node: ref owner, .. }: &ToRelease| {
        // Only a guest's own node releases it, so a guest of another node needs a request.
        let result = if *owner == batch.node {
            release(vm, kind, args, offline, layout, || Ok(batch.only_prepared.contains(&vm)))
        } else {
            request_remote_release(vm, kind, args.force, offline, layout).map(Progress::Ended)
        };
        (vm, kind, result)
    };
    // A person sees the progress. A program gets one list at the end.
    let print = |_: &ToRelease, (_, _, result): &(VmId, GuestKind, Result<Progress, Failure>)| {
        if let Ok(Progress::Ended(result)) = result
            && let OutputFormat::Text = format
        {
            print_wrapped(&result.text(false));
        }
    };
    if stops_all && batch.here() > 1 {
        stop::begin(layout);
    }
    let results: Vec<_> = batch
        .turns()
        .flat_map(|guests| for_each_guest(guests, offline.is_some(), release_one, print))
        .collect();
    if stops_all {
        stop::end(layout);
    }

    // An earlier release can have ended meanwhile, and the agent then refuses another.
    let left = LazyCell::new(|| block_on(offline::managed_or_changed(layout)).flatten());
    let is_released = |vm| left.as_ref().is_ok_and(|left| left.iter().all(|it| it.vm != vm));
    for (vm, kind, result) in results {
        match result {
            Ok(Progress::LacksMemory) => {
                summary.unfinished.push(vm);
                summary.lack_memory.push(vm);
            }
            Ok(Progress::Ended(result)) => summary.results.push(result),
            Err(failure) if failure.exit == Exit::Attention => {
                print_stderr(failure.message);
                summary.unfinished.push(vm);
            }
            Err(_) if !batch.only_prepared.contains(&vm) && is_released(vm) => {
                summary.unmanaged += 1;
            }
            Err(failure) => {
                // Without an agent, all guests fail for the same reason.
                if summary.failed.is_empty() || offline.is_some() || !agent::is_absent(layout) {
                    print_stderr(format_args!("{kind} {vm} is not released: {}", failure.message));
                }
                summary.failed.push(vm);
            }
        }
    }
    // A guest that is not released still relies on the setting. The releases on other nodes do not count yet.
    let has_released_all =
        args.selection.all && summary.unfinished.is_empty() && summary.failed.is_empty();
    let needs_attention = has_released_all && !restore_khugepaged(layout, format);
    summary.await_other_nodes(layout);
    let shown = show(format, &summary.results, || summary.text()).or_attention(needs_attention);
    if !summary.lack_memory.is_empty() {
        print_stderr(capacity::advice(layout, &summary.lack_memory, offline.is_some()));
    }
    Ok(summary.exit(shown))
}

/// Undoes the agent's settings of khugepaged on this node. Returns false, and says why, if they stay.
fn restore_khugepaged(layout: &Layout, format: OutputFormat) -> bool {
    let restored = khugepaged::restore(layout);
    match &restored {
        Ok(true) if format == OutputFormat::Text => {
            print_wrapped("khugepaged has its default settings again.\n");
        }
        Ok(_) => {}
        Err(why) => print_stderr(format_args!(
            "khugepaged is not restored: {why}; the next reboot of the node restores it"
        )),
    }
    restored.is_ok()
}

/// Requests the release of a VM from the agent of the VM's node.
fn request_remote_release(
    vm: VmId,
    kind: GuestKind,
    force: bool,
    offline: Option<&NodeLock>,
    layout: &Layout,
) -> Result<GuestResult, Failure> {
    let request: ReleaseRequested = if let Some(lock) = offline {
        block_on(offline::request_release(lock, layout, vm, kind, force))??
    } else {
        let fields = json!(order::RemoteRelease { vmid: vm, force });
        agent::send_command(layout, Method::POST, "cluster/releases", fields)?
    };
    Ok(GuestResult::Requested { kind, open: true, request })
}

fn release(
    vm: VmId,
    kind: GuestKind,
    args: &Args,
    offline: Option<&NodeLock>,
    layout: &Layout,
    is_only_prepared: impl Fn() -> Result<bool, Failure>,
) -> Result<Progress, Failure> {
    let force = args.force;
    let reply = match offline {
        Some(lock) => {
            block_on(offline::release(lock, layout, vm, kind, force))?.map_err(Failure::from)
        }
        None => agent::send(
            layout,
            Method::POST,
            &path(kind, vm),
            json!(order::Release { force, ..Default::default() }),
        ),
    };
    let mut reply = match reply {
        Err(_) if args.undo_prepare && is_only_prepared()? => {
            Reply::Done(Released::unchanged(vm, kind))
        }
        reply => reply?,
    };
    if args.undo_prepare && kind == GuestKind::Qemu {
        match &mut reply {
            Reply::Done(released) => preparation::undo(released, offline, layout),
            Reply::Waiting(_) => print_stderr(format_args!(
                "VM {vm} stays prepared for now; repeat the command when its release has finished"
            )),
        }
    }
    let waiting = match reply {
        Reply::Done(released) => return Ok(Progress::Ended(GuestResult::Released(released))),
        Reply::Waiting(waiting) if waiting.lacks.is_some() => return Ok(Progress::LacksMemory),
        Reply::Waiting(waiting) => waiting,
    };
    if waiting.growth.is_some() {
        let meanwhile = match offline {
            Some(_) => {
                "Without the agent, it can get a neighbour killed, and its snapshots with RAM can fail. `systemctl start vm-autoscale` \
                        finishes the release when the guest needs less"
            }
            None => {
                "The agent keeps scaling it, and finishes the release when the guest needs less"
            }
        };
        return Err(Failure::attention(format!(
            "{kind} {vm} is not released yet: {}. {meanwhile}, or has stopped. --force leaves the growth in place",
            waiting.why
        )));
    }
    let steps = match kind {
        GuestKind::Lxc => " (memory is taken from a container in small steps)",
        GuestKind::Qemu => "",
    };
    Err(Failure::attention(format!(
        "{kind} {vm} is not released yet: {}{steps}; the agent retries and makes no other change to the guest. \
         `vm-autoscale release {vm} --cancel` cancels the release",
        waiting.why
    )))
}

fn path(kind: GuestKind, vm: VmId) -> String {
    format!("guests/{}/{vm}/release", kind.key())
}

fn cancel(vm: VmId, kind: GuestKind, layout: &Layout) -> Result<Value, Failure> {
    agent::send_command(layout, Method::DELETE, &path(kind, vm), json!({}))
}

fn cancelled_line(kind: GuestKind, vm: VmId) -> String {
    format!("the release of {kind} {vm} is cancelled: the agent manages the guest again\n")
}

/// Cancels the unfinished releases of the selected guests.
fn cancel_many(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let selected = args.selection.resolve(layout)?;
    let mut open = read_state(layout)?.releases;
    open.retain(|release| selected.here.iter().any(|guest| guest.id == release.vmid));
    let mut failures = report_not_here(&selected);
    let mut cancelled = Vec::new();
    let mut text = String::new();
    for release in open {
        match cancel(release.vmid, release.kind, layout) {
            Ok(answer) => {
                cancelled.push(answer);
                text += &cancelled_line(release.kind, release.vmid);
            }
            Err(failure) => {
                print_stderr(failure.message);
                failures += 1;
            }
        }
    }
    text += &format!("{} cancelled.\n", counted(cancelled.len(), "release"));
    let shown = show(format, &cancelled, || text);
    Ok(if failures > 0 { Exit::Failed } else { shown })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_release_without_a_vmid_suggests_all() {
        let words = ["vm-autoscale", "release"];
        let reported = crate::cli::command().try_get_matches_from(words).unwrap_err();
        assert!(reported.to_string().contains("|--all>"), "{reported}");
    }
}
