//! What the text and the page both show: the list of guests, the table of the ways of sizing, and the conclusions.
//!
//! All amounts are means over the history, so that they compare with the sizes that the guests have.

use super::SizingMethod::{self, Agent, Predecessor, Prepared, Shrinking, Today};
use super::VmReport;
use crate::bill::Bill;
use vm_autoscale_model::{GuestKind, Resource, counted, sanitize};

/// A guest is starved if today's size is too small for this fraction of the time.
const STARVED: f64 = 0.02;
/// The most guests that the conclusions name.
const NAMED: usize = 4;
/// Memory comes first, because only memory can be freed.
const RESOURCES: [Resource; 2] = [Resource::Memory, Resource::Cpu];

/// The sums of one way of sizing over some guests.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Total {
    /// The sum of the mean allocations, in cores or GiB.
    mean: f64,
    bill: Bill,
}

impl Total {
    /// The sums of those `guests` whose history has `resource`. `None` if there are none, or if one lacks `way`.
    fn of(guests: &[&VmReport], resource: Resource, way: SizingMethod) -> Option<Self> {
        let mut total = None::<Self>;
        for comparison in guests.iter().filter_map(|vm| vm.summary.of(resource)) {
            let bill = comparison.bills.get(&way)?;
            let total = total.get_or_insert_default();
            total.mean += bill.allocated / bill.hours.max(f64::EPSILON);
            total.bill.add_up(bill);
        }
        total
    }

    /// The fraction of the time with a shortage.
    fn starved_time(&self) -> f64 {
        self.bill.short / self.bill.hours.max(f64::EPSILON)
    }
}

fn mean(guests: &[&VmReport], resource: Resource, way: SizingMethod) -> f64 {
    Total::of(guests, resource, way).map_or(0.0, |total| total.mean)
}

fn starved_time(vm: &VmReport, resource: Resource, way: SizingMethod) -> f64 {
    Total::of(&[vm], resource, way).map_or(0.0, |total| total.starved_time())
}

/// The resource that `vm` lacks longest with today's size, and the fraction of the time.
fn worst_shortage(vm: &VmReport) -> (Resource, f64) {
    let [memory, cpu] = RESOURCES.map(|resource| (resource, starved_time(vm, resource, Today)));
    if memory.1 > cpu.1 { memory } else { cpu }
}

/// Whether the agent would have given `vm` another size than today's at any time.
pub(super) fn is_resized(vm: &VmReport) -> bool {
    RESOURCES.into_iter().any(|resource| {
        Total::of(&[vm], resource, Agent).is_some_and(|agent| {
            agent.bill.changes > 0 || (agent.mean - mean(&[vm], resource, Today)).abs() > 1e-6
        })
    })
}

/// The starved guests first, then those that could give up the most memory, then the most CPU.
pub(super) fn sorted(vms: &[VmReport]) -> Vec<&VmReport> {
    let rank = |vm: &VmReport| {
        let [memory, cpu] = RESOURCES.map(|of| mean(&[vm], of, Today) - mean(&[vm], of, Shrinking));
        let starved = Some(worst_shortage(vm).1).filter(|fraction| *fraction >= STARVED);
        [starved.unwrap_or(0.0), memory, cpu].map(|value| (-1000.0 * value).round() as i64)
    };
    let mut guests: Vec<_> = vms.iter().collect();
    guests.sort_by_cached_key(|vm| rank(vm));
    guests
}

/// `18 guests over 7 days`, or the name of a single guest. The time is that of the longest history.
pub(super) fn subject(guests: &[&VmReport]) -> String {
    let length = match guests.iter().map(|vm| vm.summary.hours).fold(0.0, f64::max) {
        hours if hours >= 96.0 => format!("{:.0} days", hours / 24.0),
        hours => format!("{} h", round(hours)),
    };
    match guests {
        [vm] => format!("{} over {length}", sanitize(&vm.trace, 60)),
        _ => format!("{} guests over {length}", guests.len()),
    }
}

/// The cells of `vm` in the list: for memory and for CPU the size today, with the agent and with `shrink: always`; then
/// the time starved today, and the methods.
pub(super) fn guest_cells(vm: &VmReport) -> Vec<String> {
    let size = |resource, way| {
        Total::of(&[vm], resource, way).map_or("?".to_owned(), |total| format!("{:.1}", total.mean))
    };
    let mut cells = RESOURCES.map(|of| [Today, Agent, Shrinking].map(|way| size(of, way))).concat();
    let has = |resource| vm.methods.iter().any(|method| method.resource() == resource);
    let live = match RESOURCES.map(has) {
        [true, true] => "both",
        [true, false] => "memory",
        [false, true] => "CPU",
        [false, false] => "none",
    };
    cells.extend([percent(worst_shortage(vm).1), live.to_owned()]);
    cells
}

/// The ways of sizing, each with three cells for memory and three for CPU: the mean, the time starved and the number of
/// changes. A variant of the agent that makes no difference is left out.
pub(super) fn ways(guests: &[&VmReport]) -> Vec<(SizingMethod, Vec<String>)> {
    let totals = |way| RESOURCES.map(|resource| Total::of(guests, resource, way));
    let is_shown = |way: &SizingMethod| match *way {
        Shrinking => totals(Shrinking) != totals(Agent),
        Prepared => totals(Prepared) != totals(Shrinking),
        way => totals(way) != [None, None],
    };
    let cells = |total: Option<Total>| match total {
        Some(of) => [round(of.mean), percent(of.starved_time()), of.bill.changes.to_string()],
        None => ["?"; 3].map(str::to_owned),
    };
    let ways = [Today, Agent, Shrinking, Prepared, Predecessor];
    let row = |way| (way, totals(way).map(cells).concat());
    ways.into_iter().filter(is_shown).map(row).collect()
}

/// The results against today's sizes, the urgent first. `guests` are sorted.
pub(super) fn conclusions(guests: &[&VmReport]) -> Vec<String> {
    let starved: Vec<_> = guests.iter().filter(|vm| worst_shortage(vm).1 >= STARVED).collect();
    let mut sentences: Vec<_> = starved.iter().take(NAMED).map(|vm| starvation(vm)).collect();
    if starved.len() > NAMED {
        sentences.push(format!("In all, {} guests are starved.", starved.len()));
    }
    sentences.extend(RESOURCES.into_iter().filter_map(|resource| change(guests, resource)));
    sentences.extend(gain_of_prepare(guests));
    if guests.iter().any(|vm| vm.kind.is_none()) {
        let assumed = "A trace is simulated as a VM with hotplug and ballooning, and its ceiling counts as today's size. It has `shrink: always`, \
                       unless the configuration has `when_needed`.";
        sentences.push(assumed.to_owned());
    } else {
        sentences.push("For the recommended sizes, run `vm-autoscale report`.".to_owned());
    }
    sentences
}

fn starvation(vm: &VmReport) -> String {
    let (resource, today) = worst_shortage(vm);
    let has_method = vm.methods.iter().any(|method| method.resource() == resource);
    let helps = |way| starved_time(vm, resource, way) < today / 2.0;
    let max = format!("a higher `{}.max`", resource.key());
    let remedy = match vm.kind {
        _ if helps(Agent) => "The agent would give it more".to_owned(),
        _ if helps(Prepared) => "The agent would give it more after `prepare`".to_owned(),
        None => "It needs a higher ceiling".to_owned(),
        Some(GuestKind::Lxc) if has_method => format!("The agent needs {max} to give it more"),
        Some(_) => "The agent would not give it more; it needs a larger configured size".to_owned(),
    };
    let name = sanitize(&vm.trace, 40);
    let today = percent(today);
    format!("{name} is starved: it had too little {resource} for {today} of the time. {remedy}.")
}

/// What the agent would change about `resource`, and what the node would gain.
fn change(guests: &[&VmReport], resource: Resource) -> Option<String> {
    let today = Total::of(guests, resource, Today)?.mean;
    let compared = |way| match (100.0 * (mean(guests, resource, way) / today - 1.0)).round() {
        more if more > 0.0 => format!("{more} % more than today"),
        less if less < 0.0 => format!("{} % less than today", -less),
        _ => "the same as today".to_owned(),
    };
    let name = match resource {
        Resource::Cpu => "CPU",
        Resource::Memory => "Memory",
    };
    let mut text = format!("{name}: {}", compared(Agent));
    if compared(Shrinking) != compared(Agent) {
        text += &format!(" with your settings; {} with `shrink: always`", compared(Shrinking));
    }
    // The unused part of a container's limit occupies nothing.
    let vms: Vec<_> = guests.iter().copied().filter(|vm| vm.kind != Some(GuestKind::Lxc)).collect();
    let spare = |of: &[&VmReport]| mean(of, resource, Today) - mean(of, resource, Shrinking);
    text += &match resource {
        _ if spare(guests) < 0.05 => ".".to_owned(),
        Resource::Cpu => ". Fewer idle cores free no CPU time.".to_owned(),
        Resource::Memory if spare(&vms) < 0.05 => {
            ". A container's lower limit frees no memory.".to_owned()
        }
        Resource::Memory => format!(". That frees up to {} GiB on average.", round(spare(&vms))),
    };
    Some(text)
}

fn gain_of_prepare(guests: &[&VmReport]) -> Option<String> {
    let gain = |resource: Resource| {
        let gains = |vm: &&&VmReport| {
            let [now, then] = [&vm.methods, &vm.methods_after_prepare]
                .map(|methods| methods.iter().any(|method| method.resource() == resource));
            then && !now
        };
        let count = guests.iter().filter(gains).count();
        (count > 0).then(|| format!("the {resource} of {}", counted(count, "VM")))
    };
    let gains = RESOURCES.into_iter().filter_map(gain).collect::<Vec<_>>().join(" and ");
    (!gains.is_empty()).then(|| {
        format!(
            "After `vm-autoscale prepare` and a power cycle, the agent could also change {gains}."
        )
    })
}

/// `value` with at most two decimals below 10, one below 100, and none from 100 on.
pub(super) fn round(value: f64) -> String {
    match value {
        value if value == 0.0 || value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}").trim_end_matches(".0").to_owned(),
        value if value < 0.005 => "<0.01".to_owned(),
        value => format!("{value:.2}").trim_end_matches('0').trim_end_matches('.').to_owned(),
    }
}

fn percent(fraction: f64) -> String {
    format!("{} %", round(100.0 * fraction))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_value_is_not_shown_as_zero() {
        assert_eq!(
            [0.0, 0.001, 0.05, 4.5, 12.04, 99.96, 1234.5].map(round).join(" "),
            "0 <0.01 0.05 4.5 12 100 1234"
        );
    }
}
