//! The recommended size, on public traces: each guest is sized from the beginning of its trace, and judged on the
//! rest.

use std::collections::BTreeMap;

use vm_autoscale_backtest::trace::{Demand, Trace};
use vm_autoscale_model::{
    GuestKind, Mib, Resource, is_worth_a_cut, least_after_one_cut, sufficient_size,
};

use crate::lab::sets;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// A size is good if the guest is short for at most this fraction of the time.
const SHORT: f64 = 0.001;

/// The results of some guests. The arrays are for CPU and memory.
#[derive(Default)]
struct Score {
    guests: u32,
    good: u32,
    configured: [f64; 2],
    /// The sizes if each oversized guest is reduced, and all others stay as they are.
    reduced: [f64; 2],
}

impl Score {
    fn of<'a>(traces: impl IntoIterator<Item = &'a Trace>) -> Self {
        let mut score = Self::default();
        for trace in traces {
            let cpu = (Resource::Cpu, &trace.cpu, trace.max_cores.as_f64());
            let memory = trace.memory.as_ref().zip(trace.max_memory);
            let memory = memory.map(|(demand, max)| (Resource::Memory, demand, max.as_f64()));
            let mut is_good = true;
            for (resource, demand, configured) in [cpu].into_iter().chain(memory) {
                let (size, short) = size_and_shortage(resource, demand, demand.end() / 2);
                is_good &= short <= SHORT;
                score.configured[resource as usize] += configured;
                score.reduced[resource as usize] += size.min(configured);
            }
            score.guests += 1;
            score.good += u32::from(is_good);
        }
        score
    }

    fn print(&self, name: &str) {
        let [cpu, memory] = [0, 1].map(|index| match self.configured[index] {
            0.0 => "-".to_owned(),
            all => format!("{:.0} %", 100.0 * (1.0 - self.reduced[index] / all)),
        });
        let Self { guests, good, .. } = self;
        let share = 100.0 * f64::from(*good) / f64::from(*guests);
        println!("{name:<26}{guests:>7}{good:>6}{share:>7.1} %{cpu:>13}{memory:>13}");
    }
}

/// The size from `demand` up to `middle`, and the fraction of the rest in which that size is too small.
fn size_and_shortage(resource: Resource, demand: &Demand, middle: i64) -> (f64, f64) {
    let first = demand.pieces().filter(|piece| piece.end <= middle);
    // The records of a node have one value a minute.
    let mut minutes: BTreeMap<i64, Vec<f64>> = BTreeMap::new();
    for piece in first {
        minutes.entry(piece.start / 60_000).or_default().push(piece.value);
    }
    let mean = |values: &Vec<f64>| values.iter().sum::<f64>() / values.len() as f64;
    let peak = minutes.values().map(mean).fold(0.0, f64::max);
    let size = sufficient_size(GuestKind::Qemu, resource.amount(peak)).value();
    (size, shortage(demand, middle, size))
}

/// The part of the time after `middle` in which `demand` is above `size`.
fn shortage(demand: &Demand, middle: i64, size: f64) -> f64 {
    let short = demand.pieces().filter(|piece| piece.end > middle && piece.value > size);
    let short: i64 = short.map(|piece| piece.end - piece.start).sum();
    short as f64 / (demand.end() - middle) as f64
}

#[test]
#[ignore = "needs the public traces"]
fn a_size_from_one_half_of_the_past_does_for_the_other_half() {
    let sets = sets::read_sets(&sets::folder().unwrap()).unwrap();
    println!("{:<26} guests  good    share  fewer vCPUs  less memory", "");
    for set in &sets {
        Score::of(&set.traces).print(&set.name);
    }
    let sized_from = |hours: i64| {
        let all = sets.iter().flat_map(|set| &set.traces);
        Score::of(all.filter(|trace| trace.cpu.end() / 2 >= hours * HOUR_MS))
    };
    sized_from(0).print("all");
    sized_from(24).print("sized from a day or more");
    // The shortest traces would be sized from half an hour, which says little about any guest.
    let judged = sized_from(1);
    judged.print("sized from an hour or more");
    assert!(judged.guests > 200 && judged.good * 100 >= judged.guests * 95);
    assert!(judged.reduced[1] <= 0.85 * judged.configured[1]);
}

#[test]
#[ignore = "needs the public traces"]
fn a_week_of_data_gives_more_good_sizes_than_a_day() {
    let sets = sets::read_sets(&sets::folder().unwrap()).unwrap();
    // The same guests in each row, with at least five days after the days of data.
    let traces = sets.iter().flat_map(|set| &set.traces);
    let traces = Vec::from_iter(traces.filter(|trace| trace.cpu.end() >= 12 * DAY_MS));
    let good = |resource: Resource, days: i64, allowed: f64| {
        let demands = traces.iter().filter_map(|trace| match resource {
            Resource::Cpu => Some(&trace.cpu),
            Resource::Memory => trace.memory.as_ref(),
        });
        let short = demands.map(|demand| size_and_shortage(resource, demand, days * DAY_MS).1);
        let short = Vec::from_iter(short);
        let good = short.iter().filter(|share| **share <= allowed).count();
        (good, short.len())
    };
    println!("days        good CPU sizes     good memory sizes    memory never short");
    for days in [1, 2, 3, 5, 7] {
        let columns = [(Resource::Cpu, SHORT), (Resource::Memory, SHORT), (Resource::Memory, 0.0)];
        let cells = columns.map(|(resource, allowed)| {
            let (good, all) = good(resource, days, allowed);
            let cell = format!("{good} of {all}, {:.0} %", 100.0 * good as f64 / all as f64);
            format!("{cell:>22}")
        });
        println!("{days:>4}{}", cells.concat());
    }
    for resource in Resource::ALL {
        let [(of_a_day, _), (of_a_week, all)] = [1, 7].map(|days| good(resource, days, SHORT));
        assert!(all >= 20 && of_a_week > of_a_day && of_a_week * 100 >= all * 85);
    }
}

#[test]
#[ignore = "needs the public traces"]
fn one_cut_after_a_week_is_safe_and_frees_memory() {
    let sets = sets::read_sets(&sets::folder().unwrap()).unwrap();
    let traces = sets.iter().flat_map(|set| &set.traces);
    let traces = traces.filter(|trace| trace.cpu.end() >= 12 * DAY_MS);
    let demands = Vec::from_iter(traces.filter_map(|trace| trace.memory.as_ref()));
    println!("configured   cut to                  cut  good  never short  less memory");
    // The traces have no configured size, so each VM gets a multiple of its highest need.
    for multiple in [1.5, 2.0, 4.0, 8.0] {
        for (name, takes_half) in [("peak with headroom", false), ("recommended size", true)] {
            let (mut cut, mut good, mut never, mut all, mut freed) = (0, 0, 0, 0.0, 0.0);
            for demand in &demands {
                let configured = (demand.peak() * multiple).ceil();
                let (mut size, _) = size_and_shortage(Resource::Memory, demand, 7 * DAY_MS);
                if takes_half {
                    size = size.max(least_after_one_cut(Mib::from_f64(configured)).as_f64());
                }
                if !is_worth_a_cut(Resource::Memory, configured, size) {
                    size = configured;
                }
                let short = shortage(demand, 7 * DAY_MS, size);
                cut += usize::from(size < configured);
                good += usize::from(short <= SHORT);
                never += usize::from(short == 0.0);
                (all, freed) = (all + configured, freed + configured - size);
            }
            let less = 100.0 * freed / all;
            println!("{multiple:>3} x peak   {name:<22}{cut:>5}{good:>6}{never:>13}{less:>11.0} %");
            if takes_half && multiple >= 2.0 {
                assert!(demands.len() >= 20 && never == demands.len() && less > 10.0);
            }
        }
    }
}
