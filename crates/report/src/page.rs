//! A report as one HTML page without scripts and external files. The template is `page.html`.

use minijinja::{Environment, Error, Value, context};

use super::words;
use vm_autoscale_model::Resource;
use vm_autoscale_model::report::{GuestNeed, NeedReport, PeakSource, ResourceNeed};

/// The height of a chart in its own units. Each value is one unit wide.
const HEIGHT: f64 = 100.0;

pub fn page(report: &NeedReport) -> Result<String, Error> {
    let totals = &report.totals;
    let failover = report.failover.as_ref().map(|failover| {
        let nodes = failover.nodes.iter();
        let nodes =
            nodes.map(|it| vec![it.node.to_string(), it.ha.text.clone(), it.all.text.clone()]);
        context! { summary => failover.summary.clone(), nodes => nodes.collect::<Vec<_>>() }
    });
    let values = context! {
        failover,
        subject => words::subject(report),
        counts => words::counts(report),
        summary => words::summary(report),
        omissions => words::omissions(report),
        at => report.at.to_string(),
        version => env!("CARGO_PKG_VERSION"),
        starved => totals.starved,
        excess => words::gib(totals.excess_mib),
        freed => words::gib(totals.freed_mib),
        live => words::gib(totals.freed_live_mib),
        guests => report.guests.iter().map(guest).collect::<Vec<_>>(),
    };
    Environment::new().render_named_str("page.html", include_str!("page.html"), values)
}

fn guest(guest: &GuestNeed) -> Value {
    let next = guest
        .next
        .iter()
        .map(|next| context! { command => next.command.clone(), effect => next.effect.clone() });
    context! {
        vmid => guest.vmid.get(),
        kind => guest.kind.to_string(),
        name => guest.name.to_string(),
        node => guest.node.to_string(),
        managed => guest.managed,
        verdict => guest.shown_verdict().to_string(),
        verdict_word => guest.verdict_word(),
        resources => Resource::ALL.map(|r| resource(r, guest.resource(r))).to_vec(),
        remarks => words::remarks(guest),
        next => next.collect::<Vec<_>>(),
    }
}

fn resource(resource: Resource, need: &ResourceNeed) -> Value {
    let top =
        [need.has, need.peak, need.size].into_iter().flatten().fold(f64::MIN_POSITIVE, f64::max);
    let y = |value: f64| format!("{:.1}", HEIGHT * (1.0 - value / top));
    let is_now = need.peak_source == Some(PeakSource::Now);
    // A single reading is one bar at the right edge.
    let values =
        if is_now { [vec![None; 19], vec![need.peak]].concat() } else { need.chart.clone() };
    let bars = values.iter().enumerate();
    let bars =
        bars.filter_map(|(x, value)| Some(format!("M{x} {HEIGHT}V{}h1V{HEIGHT}z", y((*value)?))));
    let amount = |value: Option<f64>| {
        value.map_or_else(String::new, |value| resource.amount(need.shown(value)).to_string())
    };
    let size = if need.size != need.has { need.size } else { None };
    context! {
        name => resource.to_string(),
        verdict => need.verdict.to_string(),
        has => amount(need.has),
        peak => amount(need.peak),
        size => amount(size),
        is_now,
        provisional => need.provisional,
        time => words::time(need.days),
        width => values.len(),
        bars => bars.collect::<String>(),
        has_y => need.has.map(y).unwrap_or_default(),
        size_y => size.map(y).unwrap_or_default(),
        reasons => words::reasons(resource, need),
    }
}
