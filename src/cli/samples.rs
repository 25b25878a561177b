//! `vm-autoscale history --samples VMID` and `vm-autoscale trends VMID`: need and allocation of a VM over days and
//! months.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;

use super::output::OutputFormat;
use super::status::read_state;
use super::table::{Table, terminal_width};
use super::{CommandResult, Failure, agent, block_on, etc_pve, show, words};
use vm_autoscale_api::FromAllNodes;
use vm_autoscale_history::{
    self as history, Columns, HistoryError, Month, Reader, ResourceMonth, Series, Trend, Trends,
};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Moment, Resource, VmId, counted};
use vm_autoscale_record::State;
use vm_autoscale_report::one_guest;

/// The arguments of `trends`.
#[derive(Debug, clap::Args)]
pub(super) struct TrendsArgs {
    /// The VM's number
    #[arg(value_name = "VMID")]
    vm: VmId,
}

/// Shows the samples of `time`.
pub(super) fn show_samples(
    vm: VmId,
    time: std::ops::Range<Moment>,
    step: Option<Duration>,
    layout: &Layout,
    format: OutputFormat,
) -> CommandResult {
    let mut route = format!("history?from={}&to={}", time.start.rfc3339(), time.end.rfc3339());
    if let Some(step) = step {
        route += &format!("&step={}", step.as_secs());
    }
    let series =
        fetch_or_read(layout, vm, &route, |reader| reader.series(vm, time.start, time.end, step))?;
    let text = || match first_known(&series.data) {
        Some(first) => table(&series.data, first).render(terminal_width()),
        None => format!(
            "There are no samples of {vm} in this time; the agent records a managed guest once a minute.\n"
        ),
    };
    Ok(show(format, &series, text))
}

pub(super) fn trends(args: &TrendsArgs, layout: &Layout, format: OutputFormat) -> CommandResult {
    let trends = fetch_or_read(layout, args.vm, "trends", |reader| {
        // Without a state the maximum is unknown; the other trends do not need it.
        let state = read_state(layout).ok();
        let most = state.as_ref().map(|state| state.maximums_of(args.vm));
        let mut trends = reader.trends(args.vm, &most.unwrap_or_default(), clock::now())?;
        // The size is that of `report`, as in the daemon's answer.
        let is_managed = state.is_some_and(|state| state.vm(args.vm).is_some());
        let settings = super::read_active_settings(layout).unwrap_or_default().into();
        if let Ok(Some(guest)) = block_on(one_guest(layout, settings, args.vm, is_managed)) {
            trends.follow_report(&guest);
        }
        Ok(trends)
    })?;
    Ok(show(format, &trends, || text(&trends.data)))
}

/// The daemon's answer to `route` of `vm`. Without one, the result of `read` on the database.
fn fetch_or_read<T: DeserializeOwned + Send>(
    layout: &Layout,
    vm: VmId,
    route: &str,
    read: impl FnOnce(Reader) -> Result<T, HistoryError>,
) -> Result<FromAllNodes<T>, Failure> {
    // The daemon also answers for a VM of another node. Root has no login there, so that answer would be empty.
    let state = read_state(layout).ok();
    let own = state.as_ref().and_then(|state| state.vm(vm).filter(|own| own.node == state.node));
    let path = own.map(|own| format!("guests/{}/{vm}/{route}", own.kind.key()));
    if let Some(answer) = path.and_then(|path| agent::read(layout, &path)) {
        return Ok(answer);
    }
    let reader = reader(layout)?.restricted_to(etc_pve::present_guest(layout, vm));
    let data = read(reader).map_err(|why| no_samples_message(vm, layout, &why))?;
    Ok(FromAllNodes { data, missing: Vec::new() })
}

/// The reason why there is no data about `vm`: the cluster has no such VM, the VM is on another node, or `error`.
fn no_samples_message(vm: VmId, layout: &Layout, error: &HistoryError) -> String {
    let state = read_state(layout).ok();
    let known = state.as_ref().and_then(|state| state.vm(vm).zip(Some(&state.node)));
    match (error, known) {
        (HistoryError::NoSamples(_), Some((vm, here))) if vm.node != *here => {
            let kind = vm.kind;
            let id = vm.vmid;
            let node = &vm.node;
            format!("{kind} {id} is on node {node}: run the command there")
        }
        _ => etc_pve::no_such_vm(layout, vm).unwrap_or_else(|| error.to_string()),
    }
}

fn reader(layout: &Layout) -> Result<Reader, HistoryError> {
    Reader::open(&layout.data_dir().join(history::FILE))
}

/// The need of each VM in the last day, as a sparkline of twelve characters for each resource. Empty without a history.
pub(super) fn last_day(layout: &Layout, state: &State) -> BTreeMap<VmId, [String; 2]> {
    let Ok(reader) = reader(layout) else {
        return BTreeMap::new();
    };
    let from = state.at - Duration::from_secs(22 * 3600);
    let step = Duration::from_secs(7200);
    let lines = |vm: VmId| {
        let series = reader.series(vm, from, state.at, Some(step)).ok()?;
        Some((vm, [&series.cpu, &series.memory].map(|of| words::sparkline(&of.need))))
    };
    state.vms.iter().filter_map(|vm| lines(vm.vmid)).collect()
}

/// The index of the first span with a sample.
fn first_known(series: &Series) -> Option<usize> {
    (0..series.throttled.len()).find(|index| {
        let of =
            |columns: &Columns| columns.need[*index].is_some() || columns.has[*index].is_some();
        of(&series.cpu) || of(&series.memory)
    })
}

/// A row for each span of `series`, from the index `first` on.
fn table(series: &Series, first: usize) -> Table {
    let mut table = Table::new(&[
        ("SINCE", 16),
        ("CPU need", 10),
        ("peak", 8),
        ("has", 8),
        ("throttled", 9),
        ("MEMORY need", 11),
        ("peak", 8),
        ("has", 8),
    ]);
    let cells = |resource: Resource, of: &Columns, index: usize| {
        [&of.need, &of.peak, &of.has].map(|values| amount(resource, values[index]))
    };
    for (index, at) in series.times().enumerate().skip(first) {
        let [need, peak, has] = cells(Resource::Cpu, &series.cpu, index);
        let throttled = match series.throttled[index] {
            0 => "-".to_owned(),
            seconds => format!("{seconds} s"),
        };
        let mut row = vec![minute(at), need, peak, has, throttled];
        row.extend(cells(Resource::Memory, &series.memory, index));
        table.row(row.into_iter().map(Into::into).collect());
    }
    table
}

/// A bare number in cores or GiB; `?` where it is unknown.
fn amount(resource: Resource, value: Option<f64>) -> String {
    value.map_or("?".to_owned(), |value| words::number(resource.amount(value)))
}

/// `2026-11-24 12:00`
fn minute(at: Moment) -> String {
    at.to_string().chars().take(16).collect::<String>().replace('T', " ")
}

fn text(trends: &Trends) -> String {
    let kind = trends.kind;
    let id = trends.vmid;
    if trends.months.is_empty() {
        return format!("{kind} {id} has no samples yet. The agent stores one a minute.\n");
    }
    let mut text = format!("{kind} {id}\n");
    for (resource, trend) in [(Resource::Cpu, &trends.cpu), (Resource::Memory, &trends.memory)] {
        text += &format!("\n{resource}\n");
        for (name, value) in lines(resource, trend) {
            text += &format!("  {name:<13}{value}\n");
        }
    }
    let mut table = Table::new(&[
        ("MONTH", 7),
        ("CPU need", 10),
        ("busy day", 9),
        ("has", 8),
        ("MEMORY need", 11),
        ("busy day", 9),
        ("has", 8),
    ]);
    for Month { month, cpu, memory } in &trends.months {
        let cells = |resource, of: &Option<ResourceMonth>| {
            let of = of.as_ref();
            [of.map(|of| of.need), of.map(|of| of.busy), of.map(|of| of.has)]
                .map(|value| amount(resource, value))
        };
        let mut row = vec![month.clone()];
        row.extend(cells(Resource::Cpu, cpu));
        row.extend(cells(Resource::Memory, memory));
        table.row(row.into_iter().map(Into::into).collect());
    }
    format!(
        "{text}\nAverages, in cores and GiB. A busy day is the 95th percentile of the days.\n{}",
        table.render(terminal_width())
    )
}

/// The lines of one resource.
fn lines(resource: Resource, trend: &Trend) -> Vec<(&'static str, String)> {
    let amount = |value: f64| resource.amount(value).to_string();
    // A slower rise adds less than a vCPU or a DIMM in a year.
    let noise = match resource {
        Resource::Cpu => 0.05,
        Resource::Memory => 32.0,
    };
    let growth = match trend.growth_per_month {
        None => "unknown: this needs 14 days of data".to_owned(),
        Some(growth) if growth.abs() < noise => "the need is steady".to_owned(),
        Some(growth) if growth < 0.0 => {
            format!("a busy day needs {} less each month", amount(-growth))
        }
        Some(growth) => format!("a busy day needs {} more each month", amount(growth)),
    };
    let mut lines = vec![("trend", growth)];
    // The date on which the growth reaches the maximum.
    if let Some(max) = trend.max {
        let when = match (trend.reaches_max, trend.growth_per_month) {
            (Some(at), _) => format!(
                ": a busy day needs the maximum from {} on",
                at.to_string().chars().take(10).collect::<String>()
            ),
            (None, Some(_)) => ": a busy day does not need it within a year".to_owned(),
            (None, None) => String::new(),
        };
        lines.push(("maximum", format!("{}{when}", amount(max))));
    }
    // The fixed size that would have been enough.
    if let Some(size) = &trend.fixed_size {
        let recommended = amount(size.for_all);
        let recommended = match (size.at_least, size.holds_from) {
            (true, _) => {
                format!(
                    "{recommended} or more: the guest is starved, which hides how much it needs"
                )
            }
            (false, Some(from)) => format!(
                "{recommended} as a fixed size; provisional until {}",
                vm_autoscale_report::words::day(from)
            ),
            (false, None) => format!("{recommended} as a fixed size"),
        };
        lines.push(("recommended", recommended));
        let days = match size.days {
            days if days < 1.0 => "less than a day".to_owned(),
            days => counted(days, "day"),
        };
        let had = format!("{} on average, measured over {days}", amount(size.had));
        lines.push(("had", had));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trend_within_the_noise_is_called_steady() {
        let growth = |per_month| {
            let trend = Trend {
                unit: "cores".into(),
                growth_per_month: Some(per_month),
                max: None,
                reaches_max: None,
                fixed_size: None,
            };
            lines(Resource::Cpu, &trend)[0].1.clone()
        };
        assert_eq!([0.0, -0.01].map(growth), ["the need is steady"; 2]);
        assert_eq!(growth(0.5), "a busy day needs 0.5 cores more each month");
    }

    #[test]
    fn without_a_known_growth_no_date_for_the_maximum_is_shown() {
        let maximum = |growth_per_month| {
            let trend = Trend {
                unit: "cores".into(),
                growth_per_month,
                max: Some(8.0),
                reaches_max: None,
                fixed_size: None,
            };
            lines(Resource::Cpu, &trend)[1].1.clone()
        };
        assert_eq!(maximum(None), "8 cores");
        assert_eq!(maximum(Some(0.1)), "8 cores: a busy day does not need it within a year");
    }
}
