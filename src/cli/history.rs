//! `vm-autoscale history [VMID]`: the events of this node, or of a guest on all nodes, oldest first; or the samples of a
//! guest.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::output::OutputFormat;
use super::status::read_state;
use super::times::{TimeRange, When, span_from};
use super::{CommandResult, agent, block_on, etc_pve, other_nodes, print_stderr, samples, show};
use vm_autoscale_api::MOST_EVENTS;
use vm_autoscale_cluster::report_path;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Event, NodeName, VmId, Zone, counted};
use vm_autoscale_present::event;
use vm_autoscale_pve::ssh;
use vm_autoscale_record::events;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Only events of this guest, from all nodes
    #[arg(value_name = "VMID")]
    vm: Option<VmId>,
    /// The number of events to show, from the newest back
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = 50)]
    last: usize,
    /// Only events of the last SPAN: 90s, 15m, 2h, 7d
    #[arg(long, value_name = "SPAN", value_parser = read_since, conflicts_with = "from")]
    since: Option<When>,
    /// Only events from this time on: 03:00, 2026-12-30, "2026-12-30 03:00"
    #[arg(long, value_name = "TIME", value_parser = When::read)]
    from: Option<When>,
    /// Only events up to this time
    #[arg(long, value_name = "TIME", value_parser = When::read)]
    to: Option<When>,
    /// Show what the guest needed and had, instead of events. Without --since or --from: the last 24 hours
    #[arg(long, requires = "vm", conflicts_with = "last")]
    samples: bool,
    /// The time span of one sample: 1m, 15m, 1h, 1d
    #[arg(long, value_name = "SPAN", value_parser = span_from, requires = "samples")]
    step: Option<Duration>,
}

/// `--since` also takes a time, unless the text is a span.
fn read_since(text: &str) -> Result<When, String> {
    span_from(text).map(When::Ago).or_else(|why| When::read(text).map_err(|_| why))
}

/// Without a start, the samples of this time span are shown.
const DAY: Duration = Duration::from_secs(86_400);
/// The time limit for the events of another node.
const OTHERS_WITHIN: Duration = Duration::from_secs(15);

/// The events that the other nodes have about a guest.
#[derive(Debug, Default)]
pub(super) struct Elsewhere {
    pub(super) events: Vec<Event>,
    /// Whether a node has not answered.
    pub(super) is_incomplete: bool,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    // Times are read in the zone in which they are printed.
    let now = clock::now();
    let zone = Zone::from(jiff::tz::TimeZone::system());
    let range = TimeRange::new(args.from.or(args.since), args.to, now, &zone)?;
    if args.samples
        && let Some(vm) = args.vm
    {
        let to = range.to.map_or(now, |to| to.min(now));
        let from = range.from.unwrap_or(to - DAY);
        return samples::show_samples(vm, from..to, args.step, layout, format);
    }
    let mut events = match from_agent(args, range, layout) {
        Some(events) => events,
        None => from_files(args, range, layout)?,
    };
    // A node that asks for events asks all nodes itself.
    let asks = if !other_nodes::is_relayed() { args.vm } else { None };
    let more = args.last.saturating_add(1);
    let elsewhere = asks.map(|vm| from_other_nodes(vm, range, more, layout));
    let elsewhere = elsewhere.unwrap_or_default();
    let has_moved = !elsewhere.events.is_empty();
    if has_moved {
        events.extend(elsewhere.events);
        events.sort_by_key(|event| event.at);
    }
    if events.is_empty()
        && !other_nodes::is_relayed()
        && let Some(why) = args.vm.and_then(|vm| etc_pve::no_such_vm(layout, vm))
    {
        return Err(why.into());
    }
    let last = events.split_off(events.len().saturating_sub(args.last));
    let shown = show(format, &events::with_texts(&last), || {
        match (last.is_empty(), elsewhere.is_incomplete) {
            (true, true) => "No events on the nodes that answered.\n".to_owned(),
            _ => text(&last, has_moved),
        }
    });
    if !events.is_empty() {
        // On standard error, so that programs can parse standard output.
        let more = args.last.max(1).saturating_mul(10);
        print_stderr(format_args!("earlier events are not shown; to see more: --last {more}"));
    }
    Ok(shown.or_attention(elsewhere.is_incomplete))
}

/// The `last` events of `vm` in `range` on each other node. Names the nodes that do not answer on standard error.
pub(super) fn from_other_nodes(
    vm: VmId,
    range: TimeRange,
    last: usize,
    layout: &Layout,
) -> Elsewhere {
    let mut found = Elsewhere::default();
    // The events of this node need no /etc/pve.
    if read_state(layout).is_ok_and(|state| state.agent.figures.silent.etc_pve) {
        print_stderr("/etc/pve does not answer, so other nodes are not asked for their events");
        return found;
    }
    let Ok((mut members, list)) = other_nodes::lists(layout) else {
        return found;
    };
    members.nodes.remove(&members.nodename);
    let mut words = vec!["history".to_owned(), vm.to_string(), format!("--last={last}")];
    for (name, end) in [("from", range.from), ("to", range.to)] {
        words.extend(end.map(|end| format!("--{name}={}", end.rfc3339())));
    }
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    let nodes: Vec<_> = members.nodes.into_iter().collect();
    let asked = ssh::ask_nodes_within::<Vec<Value>>(
        layout,
        nodes,
        &words,
        OTHERS_WITHIN,
        super::print_stderr,
    );
    // A node on which no agent has ever run has no events.
    let can_have_events = |node: &NodeName| {
        let report = layout.pve().join(report_path(node));
        list.get(vm).is_some_and(|guest| guest.node == *node)
            || etc_pve::with_deadline(move || report.exists()).unwrap_or(true)
    };
    for (node, answer) in block_on(asked).unwrap_or_default() {
        let why = match answer {
            Ok(events) => {
                let known: Vec<_> = events.iter().flat_map(Event::deserialize).collect();
                let unknown = events.len() - known.len();
                found.events.extend(known);
                if unknown == 0 {
                    continue;
                }
                let unknown = counted(unknown, "event");
                format!("node {node} has {unknown} of an unknown format: run the command there")
            }
            Err(_) if !can_have_events(&node) => continue,
            Err(why) => format!("node {node} did not answer, so its events are missing: {why}"),
        };
        print_stderr(why);
        found.is_incomplete = true;
    }
    found
}

/// The wanted events from the daemon, and one more if there are earlier ones.
fn from_agent(args: &Args, range: TimeRange, layout: &Layout) -> Option<Vec<Event>> {
    let last = u64::try_from(args.last).ok().filter(|last| *last < MOST_EVENTS)?;
    let mut route = format!("events?last={}", last + 1);
    for (name, end) in [("from", range.from), ("to", range.to)] {
        route.extend(end.map(|end| format!("&{name}={}", end.rfc3339())));
    }
    match args.vm {
        Some(vm) => agent::read(layout, &agent::path(layout, vm, &route)),
        None => agent::read(layout, &route),
    }
}

/// The wanted events and all earlier ones, from the files.
fn from_files(args: &Args, range: TimeRange, layout: &Layout) -> Result<Vec<Event>, String> {
    let directory = layout.data_dir();
    let unreadable = |e| format!("the history in {} cannot be read: {e}", directory.display());
    let (mut events, skipped) = events::read(&directory).map_err(unreadable)?;
    if skipped.damaged > 0 {
        let lines = counted(skipped.damaged, "damaged line");
        print_stderr(format_args!("the history has {lines}, not shown here"));
    }
    if skipped.unknown > 0 {
        let unknown = counted(skipped.unknown, "event");
        print_stderr(format_args!(
            "the history has {unknown} of an unknown format; only the version that wrote them shows them"
        ));
    }
    events.retain(|event| {
        args.vm.is_none_or(|vm| event.vm.as_ref().is_some_and(|of| of.id == vm))
            && range.contains(event.at)
    });
    Ok(events)
}

/// One line for each event; `with_nodes` adds a column for the node.
fn text(events: &[Event], with_nodes: bool) -> String {
    if events.is_empty() {
        return "No events.\n".to_owned();
    }
    let names = events.iter().map(|event| event.node.as_str().len());
    let width = names.max().unwrap_or(0);
    let line = |event: &Event| {
        let node =
            if with_nodes { format!("{:<width$}  ", event.node.as_str()) } else { String::new() };
        format!("{}  {node}{:<7}  {}\n", event.at, event.severity(), event::line(event))
    };
    events.iter().map(line).collect()
}
