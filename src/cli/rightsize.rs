//! `vm-autoscale rightsize GUEST…`: shows, sets or reverts the recommended sizes.

mod text;

use hyper::Method;
use serde::Serialize;
use serde_json::json;

use super::output::OutputFormat;
use super::progress::Progress;
use super::selection::{SelectedGuest, Selection};
use super::{CommandResult, Exit, Failure, agent, block_on, print_stderr, report, show};
use crate::commands::rightsize::without_daemon;
use vm_autoscale_api::{LeftOut, SizesSet};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::report::{GuestNeed, NoAdvice, ResourceNeed, SizeVerdict};
use vm_autoscale_model::{Command, Cores, GuestKind, Mib, Resource, VmId, is_worth_a_cut, order};
use vm_autoscale_record::logging;
use vm_autoscale_report::words;

/// Show or set the sizes that the report recommends
///
/// Oversized guests get less memory, and starved guests get more memory or cores. This changes the configured size. The
/// guests need not be managed, and the agent need not run. Excluded guests are left out.
///
/// A guest gets a smaller size only if 7 days of data show that the size is enough. It stays above every known peak and every
/// minimum, and a VM keeps at least half of its memory. A container shrinks only if you name it, and changes at once.
///
/// A running VM shrinks at its next power cycle (`qm reboot`), shutdown or crash. It grows at once if hotplug or its balloon
/// allows that. The agent never reboots a guest.
///
/// Without --yes, the exit code is 3 if there is a size to set. With --undo, it is 3 if a guest keeps its size.
#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = Selection::required())]
pub(super) struct Args {
    #[command(flatten)]
    pub(super) selection: Selection,
    /// Set the sizes; without this option they are only shown
    #[arg(long)]
    yes: bool,
    /// Also remove idle cores, although they cost the node nothing
    #[arg(long)]
    idle_cores: bool,
    /// Restore the earlier sizes, before or after the power cycle; needs no --yes
    #[arg(long, conflicts_with = "idle_cores")]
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
}

#[derive(Debug, Serialize, schemars::JsonSchema)]
pub(super) struct RightsizedGuests {
    /// The result for each guest that did not fail.
    guests: Vec<RightsizedGuest>,
    /// One message for each guest or argument that failed.
    failures: Vec<String>,
}

#[derive(Debug, Serialize, schemars::JsonSchema)]
struct RightsizedGuest {
    #[serde(flatten)]
    set: SizesSet,
    name: String,
    /// The occupied memory that the node gets back.
    freed_mib: Mib,
    /// The guest's entry in the report, on which the sizes are based; null for an undo.
    need: Option<GuestNeed>,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let selected = args.selection.resolve(layout)?;
    let mut result = RightsizedGuests { guests: Vec::new(), failures: selected.not_here() };
    let _log = args.offline.then(|| logging::to_journal(layout));
    let needs = if args.undo {
        None
    } else {
        Some(report::assess(&Default::default(), layout, &selected)?)
    };

    let progress = Progress::new(selected.here.len(), "guest");
    for (done, guest) in selected.here.iter().enumerate() {
        progress.show(done);
        let mut all = needs.iter().flat_map(|report| &report.guests);
        let need = all.find(|need| need.vmid == guest.id);
        let set = match need {
            Some(need) => set_advised(args, layout, guest, need),
            None if args.undo => undo(args, layout, guest),
            None => Err("the report has no entry for it".into()),
        };
        match set {
            Ok(set) => result.guests.push(RightsizedGuest {
                freed_mib: match (need, set.memory) {
                    (Some(need), Some(change)) if change.to < change.from => need.freed_mib,
                    _ => Mib::ZERO,
                },
                set,
                name: guest.name.clone(),
                need: need.cloned(),
            }),
            Err(failure) => result.failures.push(format!("{guest}: {}", failure.message)),
        }
    }
    progress.end();

    result.failures.iter().for_each(print_stderr);
    let notes = needs.map(|report| report.notes).unwrap_or_default();
    let shown = show(format, &result, || text::text(args, &result, &notes));
    let needs_attention = |RightsizedGuest { set, .. }: &RightsizedGuest| {
        if args.undo {
            !set.left_out.is_empty()
        } else {
            !args.yes && set.changes().next().is_some()
        }
    };
    Ok(if result.failures.is_empty() {
        shown.or_attention(result.guests.iter().any(needs_attention))
    } else {
        Exit::Failed
    })
}

fn set_advised(
    args: &Args,
    layout: &Layout,
    guest: &SelectedGuest,
    need: &GuestNeed,
) -> Result<SizesSet, Failure> {
    if need.excluded {
        let mut set = SizesSet::unchanged(guest.id, guest.kind);
        let why = "select.exclude or the tag no-autoscale excludes it".to_owned();
        set.left_out.push(LeftOut { resource: Resource::Memory, why });
        return Ok(set);
    }
    let may_cut = guest.kind == GuestKind::Qemu || args.selection.names(guest);
    let lower_limit = (may_cut && gains_nothing(&need.memory)).then(|| lower_limit(&need.memory));
    let idle = need.cpu.least;
    let idle = if args.idle_cores && may_cut && gains_nothing(&need.cpu) { idle } else { None };
    let cpu = need.cpu.advised.or(idle);
    let cpu = cpu.map(|cores| Cores::from_f64(cores).ceil());
    let memory = need.memory.advised.or(lower_limit.clone().and_then(Result::ok));
    let memory = memory.map(Mib::from_f64);
    let command = |dry_run| Command::Rightsize {
        vmid: guest.id,
        order: order::Rightsize { cpu, memory, dry_run },
    };
    let mut set = match (cpu, memory) {
        (None, None) => SizesSet::unchanged(guest.id, guest.kind),
        // Only the daemon knows all memory that is committed, so it also makes the preview.
        _ if !args.offline => {
            let fields = json!(order::Rightsize { cpu, memory, dry_run: !args.yes });
            agent::send_command(layout, Method::POST, &path(guest), fields)?
        }
        _ => here(layout, guest.id, command(!args.yes))?,
    };
    let changes_cpu = args.idle_cores || need.cpu.is_starved();
    let is_asked_for = |resource: &Resource| *resource == Resource::Memory || changes_cpu;
    for resource in Resource::ALL.into_iter().filter(is_asked_for) {
        let own = need.resource(resource);
        let why = match (resource, &lower_limit) {
            (Resource::Memory, Some(lower)) => lower.clone().err(),
            _ if !may_cut && gains_nothing(own) => Some(
                "a lower limit frees nothing, so a container shrinks only if you name it"
                    .to_owned(),
            ),
            _ => reason_for_no_size(resource, own),
        };
        set.left_out.extend(why.map(|why| LeftOut { resource, why }));
    }
    Ok(set)
}

/// Whether a smaller size would be enough, and would free nothing.
fn gains_nothing(need: &ResourceNeed) -> bool {
    need.no_advice == Some(NoAdvice::GainsNothing)
}

/// The memory for a container that the admin wants to cut, or the reason why it keeps its limit.
fn lower_limit(need: &ResourceNeed) -> Result<f64, String> {
    if let Some(from) = need.holds_from {
        return Err(format!(
            "a smaller size needs a week of data, which it will have on {}",
            words::day(from)
        ));
    }
    let sizes = need.configured.zip(need.least);
    match sizes.filter(|(size, least)| is_worth_a_cut(Resource::Memory, *size, *least)) {
        Some((_, least)) => Ok(least),
        None => Err(floors(Resource::Memory, need).unwrap_or_else(|| {
            "with its page cache, it has used most of its limit since its start".to_owned()
        })),
    }
}

/// The minimum and the earlier peak that forbid a cut, if there are any.
fn floors(resource: Resource, need: &ResourceNeed) -> Option<String> {
    Some(words::floors(resource, need).join("; ")).filter(|text| !text.is_empty())
}

/// The reason why the report advises no size, unless the size fits or the guest only has idle cores.
fn reason_for_no_size(resource: Resource, need: &ResourceNeed) -> Option<String> {
    match (resource, need.verdict) {
        _ if need.advised.is_some() || gains_nothing(need) => None,
        (Resource::Memory, SizeVerdict::Stopped) => Some("it does not run".to_owned()),
        (Resource::Memory, SizeVerdict::Unknown) => Some(match need.missing.last() {
            Some(why) => format!("its need is unknown: {why}"),
            None => "its need is unknown".to_owned(),
        }),
        _ => words::no_advice(resource, need).or_else(|| floors(resource, need)),
    }
}

/// A guest with nothing to take back gets no command, and so no event.
fn undo(args: &Args, layout: &Layout, guest: &SelectedGuest) -> Result<SizesSet, Failure> {
    let command = |dry_run| Command::UndoRightsize {
        vmid: guest.id,
        order: order::UndoRightsize { resource: None, dry_run },
    };
    let shown = here(layout, guest.id, command(true))?;
    if shown.changes().next().is_none() {
        return Ok(shown);
    }
    if args.offline {
        here(layout, guest.id, command(false))
    } else {
        agent::send_command(layout, Method::DELETE, &path(guest), json!({}))
    }
}

fn here(layout: &Layout, vm: VmId, command: Command) -> Result<SizesSet, Failure> {
    Ok(block_on(without_daemon(layout, vm, command))??)
}

fn path(guest: &SelectedGuest) -> String {
    format!("guests/{}/{}/rightsize", guest.kind.key(), guest.id)
}
