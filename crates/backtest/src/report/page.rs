//! A backtest as one HTML page without scripts and external files. The template is `page.html`.

use minijinja::{Environment, Error, Value, context};

use super::plot::plot;
use super::{BacktestReport, SizingMethod, VmReport, overview};
use vm_autoscale_model::{Resource, counted, sanitize};

/// The columns of [`overview::ways`].
const WAY_HEADS: [&str; 6] = [
    "Average GiB",
    "Starved of memory",
    "Memory changes",
    "Average cores",
    "Starved of CPU",
    "CPU changes",
];
/// The columns of [`overview::guest_cells`].
const GUEST_HEADS: [&str; 8] = [
    "GiB today",
    "GiB with agent",
    "GiB shrunk",
    "Cores today",
    "Cores with agent",
    "Cores shrunk",
    "Starved today",
    "Scales live",
];

/// The page. `origin` is the sentence about the node and the time of the backtest.
pub fn page(report: &BacktestReport, origin: &str) -> Result<String, Error> {
    let guests = overview::sorted(&report.vms);
    let values = context! {
        title => format!("Backtest of {}", overview::subject(&guests)),
        origin,
        style => Value::from_safe_string(include_str!("page.css").to_owned()),
        conclusions => with_code(&overview::conclusions(&guests)),
        way_heads => WAY_HEADS.to_vec(),
        guest_heads => GUEST_HEADS.to_vec(),
        ways => ways(&guests),
        vms => guests.iter().copied().map(guest).collect::<Vec<Value>>(),
        notes => with_code(&report.notes),
    };
    Environment::new().render_named_str("page.html", include_str!("page.html"), values)
}

/// The parts of each sentence: every second one stood between backticks.
fn with_code(sentences: &[String]) -> Vec<Vec<String>> {
    let parts = |sentence: &String| sentence.split('`').map(str::to_owned).collect();
    sentences.iter().map(parts).collect()
}

fn guest(vm: &VmReport) -> Value {
    let plots = Resource::ALL.into_iter().filter_map(|resource| {
        let course = vm.course(resource)?;
        let (name, plot) = match resource {
            Resource::Cpu => ("CPU", plot(&course, 1.0, |top| counted(top, "core"))),
            Resource::Memory => ("Memory", plot(&course, 1.0 / 1024.0, |top| format!("{top} GiB"))),
        };
        Some(context! { resource => name, max => resource.amount(course.max).to_string(), ..plot })
    });
    context! {
        name => sanitize(&vm.trace, 80),
        cells => overview::guest_cells(vm),
        plots => plots.collect::<Vec<Value>>(),
        ways => ways(&[vm]),
    }
}

fn ways(guests: &[&VmReport]) -> Vec<Value> {
    let row = |(way, cells): (SizingMethod, Vec<String>)| {
        let name = match way {
            SizingMethod::Predecessor => "the rule of proxmox-vm-autoscale 1.7.2",
            way => way.name(),
        };
        context! { name, cells, is_agent => way == SizingMethod::Agent }
    };
    overview::ways(guests).into_iter().map(row).collect()
}
