//! `vm-autoscale history [VMID]`: the events of this node, oldest first, or the samples of a VM.

use std::time::Duration;

use super::output::OutputFormat;
use super::{CommandResult, agent, etc_pve, print_stderr, samples, show};
use vm_autoscale_api::MOST_EVENTS;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::present::counted;
use vm_autoscale_model::{Event, Moment, VmId};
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
    #[arg(long, value_name = "SPAN", value_parser = span_from)]
    since: Option<Duration>,
    /// Show the need and the allocation of the VM instead of events: of the last day, or of --since
    #[arg(long, requires = "vm", conflicts_with = "last")]
    samples: bool,
    /// The time span of one sample: 1m, 15m, 1h, 1d
    #[arg(long, value_name = "SPAN", value_parser = span_from, requires = "samples")]
    step: Option<Duration>,
}

/// Without --since, the samples of this time span are shown.
const DAY: Duration = Duration::from_secs(86_400);

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    if let (true, Some(vm)) = (args.samples, args.vm) {
        let span = args.since.unwrap_or(DAY);
        return samples::show_samples(vm, span, args.step, layout, format);
    }
    let from = args.since.map(|span| clock::now() - span);
    let mut events = match from_agent(args, from, layout) {
        Some(events) => events,
        None => from_files(args, from, layout)?,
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
fn from_agent(args: &Args, from: Option<Moment>, layout: &Layout) -> Option<Vec<Event>> {
    let last = u64::try_from(args.last)
        .ok()
        .filter(|last| *last < MOST_EVENTS)?;
    let mut route = format!("events?last={}", last + 1);
    if let Some(from) = from {
        route += &format!("&from={}", from.rfc3339());
    }
    match args.vm {
        Some(vm) => agent::read(layout, &agent::path(layout, vm, &route)),
        None => agent::read(layout, &route),
    }
}

/// The wanted events and all earlier ones, from the files.
fn from_files(args: &Args, from: Option<Moment>, layout: &Layout) -> Result<Vec<Event>, String> {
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
            && from.is_none_or(|from| event.at >= from)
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

/// Parses `90s`, `15m`, `2h` or `7d`. jiff parses all units but days, which have 24 hours here.
pub(super) fn span_from(text: &str) -> Result<Duration, String> {
    let days = text
        .strip_suffix('d')
        .and_then(|days| days.parse::<u64>().ok());
    if let Some(days) = days {
        return days
            .checked_mul(86_400)
            .map(Duration::from_secs)
            .ok_or_else(|| "too long".to_owned());
    }
    let expected = || "expected a time span such as 90s, 30m or 2h".to_owned();
    let span: jiff::SignedDuration = text.parse().map_err(|_| expected())?;
    Duration::try_from(span).map_err(|_| "a span cannot be negative".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_without_a_unit_is_refused_with_examples() {
        assert_eq!(span_from("2h"), Ok(Duration::from_secs(7200)));
        assert_eq!(span_from("7d"), Ok(7 * DAY));
        for wrong in ["2", "yesterday", ""] {
            let why = span_from(wrong).unwrap_err();
            assert_eq!(
                why, "expected a time span such as 90s, 30m or 2h",
                "{wrong:?}"
            );
        }
    }
}
