//! `vm-autoscale report`: compares the size of every guest with its need.

mod failover;
mod text;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use super::output::OutputFormat;
use super::progress::Progress;
use super::selection::{Selected, Selection};
use super::{
    CommandResult, Exit, Failure, agent, block_on, print, print_stderr, read_active_settings, show,
    table,
};
use crate::commands::account_without_daemon;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::report::{NeedReport, UnansweredNode};
use vm_autoscale_model::{self as model, NodeName, Settings, VmId};
use vm_autoscale_observe::LocalGuest;
use vm_autoscale_pve::{Datacenter, Members, node_name, ssh};
use vm_autoscale_report::{csv, page, preview_rightsize, reads_guest_agent, this_node, words};

/// Show which guests are starved or oversized, and their recommended sizes
///
/// Compares the size of every VM and container on this node with what it needs, and changes nothing. A starved guest
/// needs more than it has; an oversized one has much more memory than it needs. Name one guest to see the reasons and
/// what to do. With --cluster, the report also says whether the cluster can lose a node.
///
/// CPU usage comes from the last 30 days of Proxmox VE's statistics. The agent measures memory itself, without page cache.
/// A smaller size is provisional until there is a week of data, and is never below a recorded peak or a minimum that you
/// set. Containers get no smaller limit, and excluded guests no recommendation.
///
/// The exit code is 3 if a guest is starved or a node does not answer.
#[derive(Debug, Default, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Include the other nodes, through the SSH access that Proxmox VE sets up between them
    #[arg(long)]
    cluster: bool,
    /// Read /proc/meminfo once through the QEMU guest agent of each Linux VM without balloon statistics
    #[arg(long, conflicts_with = "cluster")]
    guest_agent: bool,
    /// Print comma-separated values
    #[arg(long)]
    csv: bool,
    /// Also write the report to FILE as one HTML page, with charts
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    if args.csv && format != OutputFormat::Text {
        return Err("--csv and --output-format name two formats; give only one of them".into());
    }
    let mut selected = args.selection.resolve(layout)?;
    let mut report = make(args, layout, &selected)?;
    if args.selection.is_whole_node() && !args.csv {
        failover::add(&mut report, layout, &node_name(layout)?, args.cluster);
    }
    if args.cluster || !(args.guest_agent || args.selection.is_whole_node()) {
        selected.elsewhere.clear();
    }
    let left_out = selected.not_here();
    left_out.iter().for_each(print_stderr);
    if !left_out.is_empty() && report.guests.is_empty() && report.unanswered.is_empty() {
        return Ok(Exit::Failed);
    }

    let exit = if args.csv {
        words::omissions(&report).iter().for_each(print_stderr);
        print(&csv(&report))
    } else {
        show(format, &report, || match report.guests.as_slice() {
            [guest] if !args.selection.is_whole_node() => text::one_guest(&report, guest),
            _ => text::all_guests(&report, table::terminal_width()),
        })
    };
    if let Some(file) = &args.html {
        std::fs::write(file, page(&report)?)
            .map_err(|e| format!("the page cannot be written to {file:?}: {e}"))?;
    }
    Ok(if left_out.is_empty() {
        exit.or_attention(report.totals.starved > 0 || !report.unanswered.is_empty())
    } else {
        Exit::Failed
    })
}

/// The report about all guests of this node.
pub(super) fn of_this_node(layout: &Layout) -> Result<NeedReport, Failure> {
    let args = Args::default();
    make(&args, layout, &args.selection.resolve(layout)?)
}

/// The report about the selected guests, without the advice that `rightsize` would not follow.
fn make(args: &Args, layout: &Layout, selected: &Selected) -> Result<NeedReport, Failure> {
    let mut report = assess(args, layout, selected)?;
    let here = (layout.clone(), node_name(layout)?);
    let settings = Arc::new(read_active_settings(layout).unwrap_or_default());
    block_on(preview_rightsize(&mut report, here, settings, |layout, node, settings| {
        account_without_daemon(layout, node, settings).ok()
    }))?;
    Ok(report)
}

/// The verdicts and sizes of the selected guests. Other nodes are asked for theirs.
pub(super) fn assess(
    args: &Args,
    layout: &Layout,
    selected: &Selected,
) -> Result<NeedReport, Failure> {
    let node = node_name(layout)?;
    let is_all = args.selection.is_whole_node();
    let names_others = !is_all && !args.guest_agent && !selected.elsewhere.is_empty();
    let mut others = if args.cluster || names_others {
        Members::read(layout)?.nodes.into_iter().collect()
    } else {
        Vec::new()
    };
    others.retain(|(name, _)| {
        *name != node && (is_all || selected.elsewhere.iter().any(|guest| guest.node == *name))
    });
    let guests =
        selected.here.iter().map(|guest| LocalGuest::read(layout, &node, guest.id, guest.kind));
    let guests: Vec<LocalGuest> = guests.collect();
    let settings = read_active_settings(layout).ok().map(Arc::new);
    let ids: Vec<_> = guests.iter().map(|guest| guest.id).collect();
    let datacenter = vm_autoscale_report::read_datacenter(layout, &ids).unwrap_or_default();
    let managed = settings
        .as_ref()
        .map(|settings| managed(&datacenter, settings, &guests))
        .unwrap_or_default();

    let may_ask = |guest: &&LocalGuest| {
        args.guest_agent
            || settings
                .as_ref()
                .is_some_and(|settings| reads_guest_agent(guest, settings, &datacenter))
    };
    let by_guest_agent = guests.iter().filter(may_ask).map(|guest| guest.id).collect();
    let progress = Progress::new(guests.len(), "guest");
    let rules = settings.clone().unwrap_or_default();
    let here = this_node(layout, &node, rules, guests, &managed, &by_guest_agent, |done| {
        progress.show(done)
    });
    let (mut report, answers) = block_on(async {
        tokio::join!(
            here,
            ssh::ask_nodes::<NeedReport>(layout, others, &["report"], super::print_stderr)
        )
    })?;
    progress.end();
    report.notes.extend(sampling_note(layout, &node, settings.as_deref(), &report));
    for (node, answer) in answers {
        match answer {
            Ok(mut other) => {
                other.retain(|guest| {
                    is_all || selected.elsewhere.iter().any(|it| it.id == guest.vmid)
                });
                report.add(other);
            }
            Err(why) => report.unanswered.push(UnansweredNode { node, why }),
        }
    }
    Ok(report)
}

/// Those of `guests` that have opted in.
fn managed(datacenter: &Datacenter, settings: &Settings, guests: &[LocalGuest]) -> BTreeSet<VmId> {
    let has_opted_in = |guest: &&LocalGuest| {
        let candidate = guest.config.as_ref().map(|config| datacenter.candidate(guest.id, config));
        candidate.is_ok_and(|it| settings.selection(&it) != model::Selection::No)
    };
    guests.iter().filter(has_opted_in).map(|guest| guest.id).collect()
}

/// The remedy, if the data about memory is thin and will not grow by itself.
fn sampling_note(
    layout: &Layout,
    node: &NodeName,
    settings: Option<&Settings>,
    report: &NeedReport,
) -> Option<String> {
    let is_thin = report.guests.iter().any(|guest| guest.memory.provisional);
    Some(match settings {
        None => format!(
            "The settings of {node} cannot be read, so the report lacks their opt-ins, exclusions and minimums: see `vm-autoscale check-config`."
        ),
        Some(_) if !is_thin => return None,
        Some(settings) if !settings.history.all_guests => {
            format!("{node} samples only managed guests, because history.all_guests is off.")
        }
        Some(_) if agent::is_absent(layout) => {
            format!("{node} collects no memory samples until `systemctl start vm-autoscale`.")
        }
        Some(_) => return None,
    })
}
