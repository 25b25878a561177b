//! The part of a report that is about whole nodes: whether the cluster can lose one, and how many more guests fit.

use anstyle::{AnsiColor, Style};

use crate::cli::etc_pve;
use crate::cli::status::read_state;
use crate::cli::table::wrapped;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::NodeName;
use vm_autoscale_model::failover::{Failover, FailoverAnswer, MoreGuests, NodeMemory, Takeover};
use vm_autoscale_model::report::NeedReport;
use vm_autoscale_pve::nodes::other_online_nodes;

const BOLD: Style = Style::new().bold();
/// The width of a sentence.
const COLUMNS: usize = 80;

/// Adds the figures to a `report` that `node` has made about whole nodes. Only that of a cluster gets the answer itself.
pub(super) fn add(report: &mut NeedReport, layout: &Layout, node: &NodeName, of_cluster: bool) {
    report.set_overcommit(node, read_state(layout).ok().and_then(|state| state.host.capacity));
    let root = layout.clone();
    let now = report.at;
    let answer = etc_pve::with_deadline(move || vm_autoscale_failover::answer(&root, now));
    let failover = match answer.and_then(|answer| answer) {
        Ok(failover) => failover,
        Err(why) => {
            return report.notes.push(format!("The capacity for a failover is unknown: {why}."));
        }
    };
    let own = vm_autoscale_host::NodeMemory::read(&layout.proc()).ok();
    let own = own.map(|memory| (node.clone(), memory.total, memory.free()));
    let others = other_online_nodes(layout).unwrap_or_default().into_iter();
    let others =
        others.filter_map(|(node, it)| Some((node, it?.memory_total, it?.memory_available)));
    let listed = own.into_iter().chain(others).filter(|(node, ..)| report.nodes.contains(node));
    let mut nodes: Vec<_> =
        listed.map(|(node, total, available)| NodeMemory { node, total, available }).collect();
    nodes.sort_by(|one, other| one.node.cmp(&other.node));
    report.more_guests = MoreGuests::at_sufficient_sizes(&[&*report], &nodes, failover.as_ref());
    report.failover = if of_cluster { failover } else { None };
}

/// The text after the table of guests; empty if the report has no such figures.
pub(super) fn text(report: &NeedReport) -> String {
    let more = report.more_guests.as_ref().map_or_else(String::new, |more| format!("{more}\n"));
    let overcommit =
        report.overcommit.iter().filter(|it| it.memory.is_near()).map(|it| {
            match report.nodes.len() {
                1 => format!("{}.\n", it.memory),
                _ => format!("{}: {}.\n", it.node, it.memory),
            }
        });
    let more = overcommit.collect::<String>() + &more;
    match &report.failover {
        Some(failover) => format!("\n{}{more}{}", table(failover), remarks(failover)),
        None => more,
    }
}

/// One line for each node. Its reason is that of the HA guests, or else that of all guests.
fn table(failover: &Failover) -> String {
    let names = failover.nodes.iter().map(|loss| loss.node.as_str().len());
    let width = names.max().unwrap_or_default().max("NODE".len());
    let node = "NODE";
    let ha = "HA GUESTS";
    let all = "ALL GUESTS";
    let answers = failover.nodes.iter().map(|loss| loss.ha.words().len());
    let ha_width = answers.fold(ha.len(), usize::max);
    let mut text =
        format!("{BOLD}Can I lose a node?\n{node:<width$}  {ha:<ha_width$}  {all}{BOLD:#}\n");
    for loss in &failover.nodes {
        let ha = cell(&loss.ha, ha_width);
        let reason = [&loss.ha, &loss.all].into_iter().find_map(vm_autoscale_failover::reason);
        let offline = (!loss.online).then(|| "is offline".to_owned());
        let remark = offline.into_iter().chain(reason).collect::<Vec<_>>().join("; ");
        let all = if remark.is_empty() {
            cell(&loss.all, 0)
        } else {
            format!("{}  {remark}", cell(&loss.all, all.len()))
        };
        text += &format!("{:<width$}  {ha}  {all}\n", loss.node.as_str());
    }
    text + &wrapped(&failover.summary, COLUMNS)
}

fn cell(takeover: &Takeover, width: usize) -> String {
    let style = match takeover.answer {
        _ if takeover.unknown => AnsiColor::Yellow.on_default(),
        FailoverAnswer::Yes if takeover.guests == 0 => return format!("{:<width$}", "none"),
        FailoverAnswer::Yes => AnsiColor::Green.on_default(),
        FailoverAnswer::WithBallooning => AnsiColor::Cyan.on_default(),
        FailoverAnswer::No => AnsiColor::Red.on_default().bold(),
    };
    format!("{style}{:<width$}{style:#}", takeover.words())
}

fn remarks(failover: &Failover) -> String {
    failover.moves.iter().chain(&failover.notes).map(|note| wrapped(note, COLUMNS)).collect()
}
