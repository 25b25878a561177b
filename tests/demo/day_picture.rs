//! The generated day as text: two charts, a line for each VM, and the bill at the end. The functions have no side
//! effects.

use std::time::Duration;

use anstyle::{AnsiColor, Style};
use vm_autoscale_backtest::bill::{Bill, unit};
use vm_autoscale_model::Resource;
use vm_autoscale_model::present::span;

use super::day::{Day, DayVm, MINUTES, Way};
use super::screen::styled;

/// The width of a chart in columns. Each column has 20 minutes.
const WIDTH: usize = 72;
const COLUMN: usize = MINUTES / WIDTH;

const BOLD: Style = Style::new().bold();
const DIM: Style = Style::new().dimmed();
const WANTED: Style = AnsiColor::Green.on_default();
const GIVEN: Style = AnsiColor::Blue.on_default();

/// The largest share of the time in which the agent's VMs may be short, as in the goals of `tests/suites/decisions`: the agent
/// needs some seconds after a rise.
const HARDLY_SHORT: f64 = 0.001;

/// The day until `minute`. It runs `speed` times as fast as in reality.
pub(crate) fn picture(day: &Day, minute: usize, speed: f64) -> String {
    let heading =
        format!("Not the default: six billed VMs, generated loads, {speed:.0} times as fast");
    let mut text = format!(
        "{}{:>w$}\n {} wanted   {} given beyond that   · what fixed sizes would hold beyond that\n",
        styled(BOLD, &heading),
        clock(minute),
        styled(WANTED, "█"),
        styled(GIVEN, "░"),
        w = WIDTH + 5 - heading.chars().count(),
    );
    text += &chart(day, Resource::Cpu, minute, 5);
    text += &chart(day, Resource::Memory, minute, 4);
    text += &format!(
        "     {}\n",
        (0..24)
            .step_by(4)
            .map(|hour| format!("{:<12}", format!("{hour}:00")))
            .collect::<String>()
            .trim_end()
    );
    let columns = "wants given fixed  saved  short";
    text += &format!(
        "{:<12}{:<19}{:<16}{:<19}since 0:00\n",
        "", "CPU, cores now", "since 0:00", "memory, GiB now"
    );
    text += &format!(
        "{}\n",
        styled(BOLD, format_args!("{:<11} {columns}    {columns}", "VM"))
    );
    for vm in &day.vms {
        let name = format!("{} {}", vm.id, vm.name);
        text += &row(&name, &[vm], minute);
    }
    text + &row("all six", &day.vms.iter().collect::<Vec<_>>(), minute)
}

fn clock(minute: usize) -> String {
    format!("{}:{:02}", minute / 60, minute % 60)
}

/// The sums over `vms` in a minute, in cores or GiB: demand, allocation, and fixed sizes.
fn sums<'a>(
    vms: impl IntoIterator<Item = &'a DayVm>,
    resource: Resource,
    minute: usize,
) -> [f64; 3] {
    let mut sums = [0.0; 3];
    for vm in vms {
        let sizing = vm.sizing(resource);
        let values = [sizing.wanted(minute), sizing.given(minute), sizing.fixed];
        for (sum, value) in sums.iter_mut().zip(values) {
            *sum += value / unit(resource);
        }
    }
    sums
}

/// The chart of all VMs together. Areas are core-hours or GiB-hours, because each column shows the mean of its minutes.
fn chart(day: &Day, resource: Resource, minute: usize, height: usize) -> String {
    let (title, what) = match resource {
        Resource::Cpu => ("CPU", "cores"),
        Resource::Memory => ("Memory", "GiB"),
    };
    let [wanted, given, fixed] = sums(&day.vms, resource, minute.saturating_sub(1));
    let mut text = format!(
        "{title} of all six: {wanted:.0} {what} wanted, {given:.0} given, {fixed:.0} at fixed sizes\n"
    );
    let past = minute.div_ceil(COLUMN);
    let columns: Vec<[f64; 2]> = (0..past)
        .map(|column| {
            let minutes = column * COLUMN..((column + 1) * COLUMN).min(minute.max(1));
            let count = minutes.len().max(1) as f64;
            minutes.fold([0.0; 2], |[wanted, given], minute| {
                let now = sums(&day.vms, resource, minute);
                [wanted + now[0] / count, given + now[1] / count]
            })
        })
        .collect();
    for row in (0..height).rev() {
        let top = match row + 1 == height {
            true => format!("{fixed:>4.0}"),
            false => " ".repeat(4),
        };
        let rows = |value: f64| value / fixed * height as f64 - row as f64;
        let signs = columns
            .iter()
            .map(|[wanted, given]| sign(rows(*wanted), rows(*given)));
        text += &format!("{top} {}\n", runs(&signs.collect::<Vec<_>>()));
    }
    text
}

/// One character of a chart. `wanted` and `given` are the filled parts of its row: 0 is the bottom, and 1 the top.
fn sign(wanted: f64, given: f64) -> (char, Style) {
    const EIGHTHS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let eighths = (wanted.clamp(0.0, 1.0) * 8.0).round() as usize;
    if eighths > 0 {
        (EIGHTHS[eighths], WANTED)
    } else if given >= 0.5 {
        ('░', GIVEN)
    } else {
        ('·', DIM)
    }
}

/// Joins characters to text, with one style for neighbours of the same colour.
fn runs(signs: &[(char, Style)]) -> String {
    let runs = signs.chunk_by(|a, b| a.1 == b.1);
    runs.map(|run| {
        styled(
            run[0].1,
            run.iter().map(|(sign, _)| sign).collect::<String>(),
        )
    })
    .collect()
}

/// The line for some VMs: their values in a minute, and their bill until then.
fn row(name: &str, vms: &[&DayVm], minute: usize) -> String {
    let half = |resource| {
        let [wanted, given, fixed] = sums(vms.iter().copied(), resource, minute.saturating_sub(1));
        let bill = |way| {
            let mut sum = Bill::default();
            for vm in vms {
                sum.add_up(&vm.sizing(resource).bill(way, minute));
            }
            sum
        };
        let (agent, fixed_bill) = (bill(Way::Agent), bill(Way::Fixed));
        let (saved, short) = (saved(&agent, &fixed_bill), short(&agent));
        let digits = usize::from(resource == Resource::Cpu);
        format!("{wanted:>5.digits$} {given:>5.0} {fixed:>5.0} {saved:>5} {short:>6}")
    };
    format!(
        "{name:<11} {}    {}\n",
        half(Resource::Cpu),
        half(Resource::Memory)
    )
}

/// Whether the VMs had less CPU and memory than with fixed sizes, and were hardly ever short.
pub(crate) fn is_better_than_fixed(day: &Day) -> bool {
    [Resource::Cpu, Resource::Memory]
        .into_iter()
        .all(|resource| {
            let bill = |way| day.bill(resource, way, MINUTES);
            is_better(&bill(Way::Agent), &bill(Way::Fixed))
        })
}

fn is_better(agent: &Bill, fixed: &Bill) -> bool {
    agent.allocated < fixed.allocated && agent.short <= agent.hours * HARDLY_SHORT
}

/// The bill of the whole day for each way of sizing.
pub(crate) fn bill(day: &Day) -> String {
    let columns = "  held  saved   short";
    let mut text = format!(
        "{}\n{:<26}{:<27}memory, GiB-hours\n{:<24}{columns}     {columns}\n",
        styled(
            BOLD,
            "The bill of the day: billed VMs shrink whenever they need less"
        ),
        "",
        "CPU, core-hours",
        "",
    );
    for (name, way) in [
        ("vm-autoscale", Way::Agent),
        ("good fixed sizes", Way::Fixed),
        ("proxmox-vm-autoscale", Way::Predecessor),
    ] {
        let figures_of = |resource| {
            let (bill, fixed) = (
                day.bill(resource, way, MINUTES),
                day.bill(resource, Way::Fixed, MINUTES),
            );
            format!(
                "{:>6.0} {} {:>7}",
                bill.allocated,
                saved(&bill, &fixed),
                short(&bill)
            )
        };
        text += &format!(
            "{name:<24}{}     {}\n",
            figures_of(Resource::Cpu),
            figures_of(Resource::Memory)
        );
    }
    text + "\nshort: the time in which a VM wanted more than it had, all VMs together. A fixed\n\
            size is the one that `backtest` advises for the day's peak.\n"
}

/// The saved part compared with fixed sizes.
fn saved(bill: &Bill, fixed: &Bill) -> String {
    format!(
        "{:>4.0} %",
        100.0 * (1.0 - bill.allocated / fixed.allocated.max(1e-9))
    )
}

/// The time in which the demand was larger than the allocation.
fn short(bill: &Bill) -> String {
    let time = Duration::from_secs_f64(bill.short * 3600.0);
    if time.is_zero() {
        "-".to_owned()
    } else {
        span(time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bill_that_holds_as_much_as_fixed_sizes_or_is_often_short_is_no_better() {
        let bill = |allocated, short| Bill {
            hours: 24.0,
            allocated,
            short,
            ..Bill::default()
        };
        let fixed = bill(100.0, 0.0);
        assert!(is_better(&bill(60.0, 0.01), &fixed));
        assert!(!is_better(&bill(100.0, 0.0), &fixed));
        assert!(!is_better(&bill(60.0, 0.1), &fixed));
    }
}
