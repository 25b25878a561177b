//! A backtest as one HTML page without scripts and external files. The template is `page.html`.

use minijinja::{Environment, Error, Value, context};

use super::plot::plot;
use super::text::{length, percent, round, share_of_peak};
use super::{Comparison, Report, SizingMethod, Summary, VmReport};
use vm_autoscale_model::present::counted;
use vm_autoscale_model::{Resource, sanitize};

/// The columns of the tables.
const HEADS: [&str; 5] = ["Allocated", "Slack", "Unmet", "Time short", "Changes"];

/// The page. `origin` is the sentence about the node and the time of the backtest.
///
/// # Errors
/// The template cannot be rendered.
pub fn page(report: &Report, origin: &str) -> Result<String, Error> {
    let title = match report.vms.as_slice() {
        [vm] => format!("Backtest of {}", name(vm)),
        vms => format!("Backtest of {} VMs", vms.len()),
    };
    let values = context! {
        title,
        origin,
        style => Value::from_safe_string(include_str!("page.css").to_owned()),
        length => length(&report.total),
        heads => HEADS.to_vec(),
        total => figures(&report.total),
        vms => report.vms.iter().map(vm).collect::<Vec<Value>>(),
        notes => report.notes.clone(),
    };
    Environment::new().render_named_str("page.html", include_str!("page.html"), values)
}

fn name(vm: &VmReport) -> String {
    sanitize(&vm.trace, 80)
}

fn vm(vm: &VmReport) -> Value {
    let mut plots = vec![context! {
        resource => "CPU",
        max => counted(vm.max_cores, "core"),
        ..plot(&vm.demand.0, &vm.cpu, 1.0, |top| counted(top, "core"))
    }];
    if let (Some(demand), Some(max)) = (&vm.demand.1, vm.max_memory_mib) {
        plots.push(context! {
            resource => "Memory",
            max => format!("{} GiB", round(max / 1024.0)),
            ..plot(demand, &vm.memory, 1.0 / 1024.0, |top| format!("{top} GiB"))
        });
    }
    context! { name => name(vm), plots, figures => figures(&vm.summary) }
}

/// The figures of CPU and, if the history has it, of memory.
fn figures(summary: &Summary) -> Vec<Value> {
    let all = [Some(&summary.cpu), summary.memory.as_ref()];
    all.into_iter().flatten().map(resource).collect()
}

fn resource(comparison: &Comparison) -> Value {
    let (name, unit) = match comparison.resource {
        Resource::Cpu => ("CPU", "CPU, core-hours"),
        Resource::Memory => ("memory", "Memory, GiB-hours"),
    };
    let row = |way: SizingMethod| {
        let bill = comparison.bill(way);
        let amounts = [bill.allocated, bill.slack, bill.unmet].map(round);
        let short = percent(bill.short, bill.hours);
        let cells = [&amounts[..], &[short, bill.changes.to_string()]].concat();
        context! { way => long_name(way), cells }
    };
    let agent = comparison.bill(SizingMethod::Agent);
    context! {
        name,
        unit,
        of_peak => format!("{:.0} %", share_of_peak(comparison)),
        short => percent(agent.short, agent.hours),
        rows => SizingMethod::ALL.map(row).to_vec(),
    }
}

fn long_name(way: SizingMethod) -> &'static str {
    match way {
        SizingMethod::Agent => "vm-autoscale",
        SizingMethod::Predecessor => "the rule of proxmox-vm-autoscale 1.7.2",
        SizingMethod::FixedAtPeak => "fixed at the peak",
        SizingMethod::FixedAtMax => "fixed at the maximum",
    }
}
