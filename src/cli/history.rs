//! `vm-autoscale history [VMID]`: the events of this node, oldest first, or the samples of a VM.

use std::time::Duration;

use super::output::OutputFormat;
use super::times::{TimeRange, When, span_from};
use super::{CommandResult, agent, etc_pve, print_stderr, samples, show};
use vm_autoscale_api::MOST_EVENTS;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::present::counted;
use vm_autoscale_model::{Event, VmId, Zone};
use vm_autoscale_record::events;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Only events of this VM
    #[arg(value_name = "VMID")]
    vm: Option<VmId>,
    /// The number of events to show, from the newest back
    #[arg(long, short = 'n', value_name = "COUNT", default_value_t = 50)]
    last: usize,
    /// Only events of this time span before now: 90s, 15m, 2h, 7d
    #[arg(long, value_name = "SPAN", value_parser = read_since, conflicts_with = "from")]
    since: Option<When>,
    /// Only events from this time on: 03:00, 2026-12-30, "2026-12-30 03:00"
    #[arg(long, value_name = "TIME", value_parser = When::read)]
    from: Option<When>,
    /// Only events up to this time
    #[arg(long, value_name = "TIME", value_parser = When::read)]
    to: Option<When>,
    /// Show the need and the allocation of the VM instead of events: of one day, or from --since or --from on
    #[arg(long, requires = "vm", conflicts_with = "last")]
    samples: bool,
    /// The time span of one sample: 1m, 15m, 1h, 1d
    #[arg(long, value_name = "SPAN", value_parser = span_from, requires = "samples")]
    step: Option<Duration>,
}

/// `--since` also takes a time, unless the text is a span.
fn read_since(text: &str) -> Result<When, String> {
    (span_from(text).map(When::Ago)).or_else(|why| When::read(text).map_err(|_| why))
}

/// Without a start, the samples of this time span are shown.
const DAY: Duration = Duration::from_secs(86_400);

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    // Times are read in the zone in which they are printed.
    let (now, zone) = (clock::now(), Zone::from(jiff::tz::TimeZone::system()));
    let range = TimeRange::new(args.from.or(args.since), args.to, now, &zone)?;
    if let (true, Some(vm)) = (args.samples, args.vm) {
        let to = range.to.map_or(now, |to| to.min(now));
        let from = range.from.unwrap_or(to - DAY);
        return samples::show_samples(vm, from..to, args.step, layout, format);
    }
    let mut events = match from_agent(args, range, layout) {
        Some(events) => events,
        None => from_files(args, range, layout)?,
    };
    if let Some(why) = args
        .vm
        .filter(|_| events.is_empty())
        .and_then(|vm| etc_pve::no_such_vm(layout, vm))
    {
        return Err(why.into());
    }
    let last = events.split_off(events.len().saturating_sub(args.last));
    let shown = show(format, &events::with_texts(&last), || text(&last));
    if !events.is_empty() {
        // On standard error, so that programs can parse standard output.
        let more = args.last.max(1).saturating_mul(10);
        print_stderr(format_args!(
            "earlier events are not shown; to see more: --last {more}"
        ));
    }
    Ok(shown)
}

/// The wanted events from the daemon, and one more if there are earlier ones.
fn from_agent(args: &Args, range: TimeRange, layout: &Layout) -> Option<Vec<Event>> {
    let last = u64::try_from(args.last)
        .ok()
        .filter(|last| *last < MOST_EVENTS)?;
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
        args.vm
            .is_none_or(|vm| event.vm.as_ref().is_some_and(|of| of.id == vm))
            && range.contains(event.at)
    });
    Ok(events)
}

fn text(events: &[Event]) -> String {
    if events.is_empty() {
        return "No events.\n".to_owned();
    }
    events
        .iter()
        .map(|event| format!("{}  {:<7}  {event}\n", event.at, event.severity()))
        .collect()
}
