//! Makes a trace of the collected values: applies units, sizes and the step, and makes a note of each assumption.

use std::time::Duration;

use vm_autoscale_config::{CORES, MEMORY, Scalar};
use vm_autoscale_model::{Cores, Mib, Moment, Resource, milliseconds};

use super::collector::{Collector, Point, Series};
use super::error::{noun, quoted, word};
use super::names::Fit;
use super::preamble::Preamble;
use super::{DAY_MS, Demand, LONGEST_DAYS, Options, Trace, TraceError, Unit, sar};

/// A need of up to this many times the ceiling is an error of measurement, and gets no note.
const TOLERATED: f64 = 1.05;
/// If most values are above this many times the ceiling, their unit is wrong.
const IMPLAUSIBLE: f64 = 2.0;
/// In the agent's own form, a value that lasts longer than this and than two steps gets a note.
const LONG_HOLD_MS: i64 = 3_600_000;

/// The trace of the values in `collector`, and the notes.
pub(super) fn trace(
    name: &str,
    collector: Collector,
    preamble: &Preamble,
) -> Result<(Trace, Vec<String>), TraceError> {
    let options = collector.options;
    let mut notes: Vec<String> = collector.times.notes().collect();
    notes.extend(collector.footer.map(|place| format!("{place} has no time and is left out.")));
    let [cpu, memory, cpu_size, memory_size] = collector.series;
    let names = collector.names;

    let cpu = match chosen(Resource::Cpu, cpu)? {
        Some(cpu) => cpu,
        None if names.is_empty() => return Err(TraceError::Empty),
        None => {
            return Err(TraceError::NoColumn { resource: Resource::Cpu, names });
        }
    };
    let memory = chosen(Resource::Memory, memory)?;
    if memory.is_none() && !options.omits_memory() {
        if options.memory_column.is_some() {
            return Err(TraceError::NoColumn { resource: Resource::Memory, names });
        }
        if names.len() > 1 {
            notes.push("found no column for memory; --memory-column selects one.".to_owned());
        }
    }

    let cpu = Usage::new(Resource::Cpu, cpu, cpu_size, preamble.max_cores, options, &mut notes)?;
    let mut cpu = cpu.ok_or(TraceError::Empty)?;
    let mut memory = match memory {
        Some(memory) => Usage::new(
            Resource::Memory,
            memory,
            memory_size,
            preamble.max_memory,
            options,
            &mut notes,
        )?,
        None => None,
    };

    let step = options.step.map(|step| milliseconds(step).clamp(1, LONGEST_DAYS * DAY_MS + 1));
    let holds = step.is_none() && preamble.step.is_some();
    if let Some(memory) =
        memory.as_mut().filter(|memory| !holds && take_turns(&cpu.points, &memory.points))
    {
        cpu.points.retain(Point::is_known);
        memory.points.retain(Point::is_known);
    }
    let first_known =
        |usage: &Usage| usage.points.iter().find(|point| point.is_known()).map(|point| point.at);
    let begin = memory.iter().chain([&cpu]).filter_map(first_known).min().unwrap_or(0);
    let timing = Timing { begin, step: step.or(preamble.step), holds };
    let trace = Trace {
        name: name.to_owned(),
        begin: Moment::from_millis(begin),
        max_cores: Cores::from_f64(cpu.ceiling),
        max_memory: memory.as_ref().map(|memory| Mib::from_f64(memory.ceiling)),
        cpu: cpu.demand(timing, &mut notes)?,
        memory: memory.map(|memory| memory.demand(timing, &mut notes)).transpose()?,
    };
    // CPU and memory often have the same note.
    let is_first = |(index, note): &(usize, &String)| !notes[..*index].contains(note);
    let notes = notes.iter().enumerate().filter(is_first).map(|(_, note)| note.clone());
    Ok((trace, notes.collect()))
}

/// The series, unless other columns fit as well.
fn chosen(resource: Resource, series: Option<Series>) -> Result<Option<Series>, TraceError> {
    match series {
        Some(series) if !series.rivals.is_empty() => Err(TraceError::SeveralColumns {
            resource,
            names: [vec![series.name], series.rivals].concat(),
        }),
        series => Ok(series),
    }
}

/// Whether the two series were measured at different times. In a table of both, an empty cell is then no interruption.
fn take_turns(one: &[Point], other: &[Point]) -> bool {
    let known = |points: &[Point]| points.iter().filter(|point| point.is_known()).count();
    let is_shared = |point: &&Point| {
        let same_time = other.binary_search_by_key(&point.at, |point| point.at);
        point.is_known() && same_time.is_ok_and(|index| other[index].is_known())
    };
    2 * one.iter().filter(is_shared).count() < known(one).min(known(other))
}

/// How long the values last.
#[derive(Clone, Copy)]
struct Timing {
    /// The first time with a value.
    begin: i64,
    /// The step, if the file or an option states it.
    step: Option<i64>,
    /// Whether a value lasts until the next line however late it is, as in the agent's own form.
    holds: bool,
}

/// The usage of one resource in cores or mebibytes, in time order.
struct Usage {
    resource: Resource,
    points: Vec<Point>,
    ceiling: f64,
}

impl Usage {
    /// `size` has the guest's size over time, and `stated` is its size in the head of the file. `None` if the series has no
    /// usable value.
    fn new(
        resource: Resource,
        mut series: Series,
        size: Option<Series>,
        stated: Option<f64>,
        options: &Options,
        notes: &mut Vec<String>,
    ) -> Result<Option<Self>, TraceError> {
        let (asked_unit, asked_size) = match resource {
            Resource::Cpu => (options.cpu_unit, options.max_cores.map(Cores::as_f64)),
            Resource::Memory => (options.memory_unit, options.max_memory.map(Mib::as_f64)),
        };
        let column = quoted(&series.name);
        let size = size.filter(|size| size.rivals.is_empty());
        let (rrd_names, rrd_unit) = match resource {
            Resource::Cpu => (("cpu", "maxcpu"), "ratio"),
            Resource::Memory => (("mem", "maxmem"), "bytes"),
        };
        let is_rrd = size
            .as_ref()
            .is_some_and(|size| (series.name.as_str(), size.name.as_str()) == rrd_names);
        if is_rrd {
            series.unit = series.unit.or(Unit::named(resource, rrd_unit));
            // Proxmox VE records 0 until it has a measurement.
            let zeros = series.points.iter_mut().filter(|point| point.value == 0.0);
            zeros.for_each(|point| point.value = f64::NAN);
        }
        sort(&mut series, notes)?;
        let Some(first) = series.points.iter().copied().find(Point::is_known) else {
            notes.push(format!("{column} has no values, so {} is left out.", noun(resource)));
            return Ok(None);
        };
        let unclear = || TraceError::Unit { resource, column: series.name.clone() };
        let first_unit = first.unit.or(series.unit).ok_or_else(unclear)?;

        let sizes = Sizes::new(resource, size);
        let ceiling =
            asked_size.or(stated).or(sizes.largest()).ok_or(TraceError::Size(resource))?;
        let size_at = |at| sizes.at(at).or(stated).unwrap_or(ceiling);
        // The largest value as the file has it, and its amount.
        let mut peak = (first, 0.0);
        let mut exceeds_size = false;
        for point in series.points.iter_mut().filter(|point| point.is_known()) {
            // Zero is the same in every unit.
            let unit = point.unit.or(series.unit).or((point.value == 0.0).then_some(first_unit));
            let amount = unit.ok_or_else(unclear)?.convert(point.value, size_at(point.at));
            if amount > peak.1 {
                peak = (*point, amount);
            }
            exceeds_size |= is_rrd && amount > size_at(point.at);
            point.value = amount;
        }
        if exceeds_size && resource == Resource::Memory {
            notes.push(format!(
                "memory is left out: {column} is above \"maxmem\", so it is the memory of the QEMU process and not the need of \
                 the guest."
            ));
            return Ok(None);
        }
        if is_rrd && resource == Resource::Memory {
            notes.push(format!("memory is read from {column}; for a VM it includes page cache, so the real need is lower."));
        } else if series.name == sar::BUSY {
            notes.push(format!(
                "CPU is the time that is not idle, iowait or steal, of {}.",
                amount(resource, size_at(peak.0.at))
            ));
        } else if series.fit != Fit::Exact || first_unit.is_percentage() {
            let unit = match first.unit {
                Some(unit) if !unit.is_percentage() => "the units of its cells".to_owned(),
                _ => first_unit.explained(),
            };
            notes.push(format!("{} is read from {column}, in {unit}.", noun(resource)));
        }

        series.points.shrink_to_fit();
        let usage = Self { resource, points: series.points, ceiling };
        usage.check_size(&column, peak, asked_unit.is_some(), notes)?;
        Ok(Some(usage))
    }

    /// Compares the values with the ceiling. A need can be above it, but a wrong unit is more likely.
    fn check_size(
        &self,
        column: &str,
        (written, peak): (Point, f64),
        is_unit_asked: bool,
        notes: &mut Vec<String>,
    ) -> Result<(), TraceError> {
        let Self { resource, ceiling, .. } = *self;
        let option = word(resource);
        let most = amount(resource, peak);
        if resource == Resource::Memory && peak < MEMORY.start().as_f64() && !is_unit_asked {
            notes.push(format!("{column} is at most {most}; if it has another unit, such as GiB, give --{option}-unit."));
        }
        if peak <= ceiling * TOLERATED {
            return Ok(());
        }
        let mut excess =
            format!("{column} reaches {most}, above the ceiling of {}", amount(resource, ceiling));
        let fits = |unit: &Unit| unit.convert(written.value, ceiling) <= ceiling * TOLERATED;
        if written.unit.is_none()
            && let Some(unit) = Unit::all(resource).find(fits)
        {
            excess += &format!("; if it is in {0}, give --{option}-unit {0}", unit.name());
        }
        let known = self.points.iter().filter(|point| point.is_known());
        let far_above = known.clone().filter(|point| point.value > ceiling * IMPLAUSIBLE).count();
        if peak > largest_guest(resource) * TOLERATED {
            return Err(TraceError::AboveCeiling { place: written.place, excess });
        }
        if 2 * far_above > known.count() && !is_unit_asked {
            excess += &format!("; if the unit is right, confirm it with --{option}-unit");
            return Err(TraceError::AboveCeiling { place: written.place, excess });
        }
        notes.push(excess + ".");
        Ok(())
    }

    /// The need over time. The time after an empty cell, and in an interruption between samples, has no need.
    fn demand(self, timing: Timing, notes: &mut Vec<String>) -> Result<Demand, TraceError> {
        let step = match timing.step {
            Some(step) => step,
            None => {
                let step = self.usual_distance().ok_or(TraceError::Step)?;
                notes.push(format!(
                    "a value lasts {}, the usual time between two; --step gives another.",
                    span(step)
                ));
                step
            }
        };
        let capacity = self.points.len();
        let mut demand = Demand {
            starts: Vec::with_capacity(capacity),
            ends: Vec::with_capacity(capacity),
            values: Vec::with_capacity(capacity),
        };
        let mut held = 0;
        for (index, point) in self.points.iter().enumerate().filter(|(_, point)| point.is_known()) {
            let lasts = match self.points.get(index + 1).map(|next| next.at - point.at) {
                // Samples are not exactly one step apart.
                Some(distance) if timing.holds || distance <= step + step / 2 => distance,
                _ => step,
            };
            let start = point.at - timing.begin;
            if lasts > LONGEST_DAYS * DAY_MS - start {
                return Err(TraceError::TooLong(point.place));
            }
            if lasts > LONG_HOLD_MS.max(2 * step) {
                held += lasts - step;
            }
            demand.starts.push(start);
            demand.ends.push(start + lasts);
            demand.values.push(point.value);
        }
        if held > 0 {
            notes.push(format!(
                "for {}, the need is that of a line long before; if these times are gaps, give --step {}.",
                span(held),
                span(step)
            ));
        }
        let known: i64 = demand.pieces().map(|piece| piece.end - piece.start).sum();
        let last = self.points.last().map_or(0, |point| point.at - timing.begin + step);
        let before = self.points.first().map_or(0, |point| timing.begin - point.at).max(0);
        let unknown = before + last - known;
        if unknown >= step {
            notes.push(format!(
                "{} is left out for {}, because it has no value.",
                noun(self.resource),
                span(unknown)
            ));
        }
        Ok(demand)
    }

    /// The median of the distances between the times.
    fn usual_distance(&self) -> Option<i64> {
        let mut distances: Vec<i64> =
            self.points.windows(2).map(|pair| pair[1].at - pair[0].at).collect();
        let middle = distances.len().checked_sub(1)? / 2;
        Some(*distances.select_nth_unstable(middle).1)
    }
}

/// Sorts the points by time, and removes repeated ones.
fn sort(series: &mut Series, notes: &mut Vec<String>) -> Result<(), TraceError> {
    let points = &mut series.points;
    if points.is_sorted_by(|one, next| one.at < next.at) {
        return Ok(());
    }
    if !points.is_sorted_by_key(|point| point.at) && !points.is_sorted_by_key(|point| -point.at) {
        notes.push("the times are not in order and were sorted.".to_owned());
    }
    points.sort_by_key(|point| (point.at, !point.is_known()));
    let differ = |pair: &&[Point]| {
        pair[0].at == pair[1].at
            && pair[1].is_known()
            && (pair[0].value, pair[0].unit) != (pair[1].value, pair[1].unit)
    };
    if let Some(pair) = points.windows(2).find(differ) {
        return Err(TraceError::SameTime {
            first: pair[0].place,
            second: pair[1].place,
            column: series.name.clone(),
        });
    }
    points.dedup_by_key(|point| point.at);
    Ok(())
}

/// The sizes of the guest in cores or mebibytes, with their times, in time order.
struct Sizes(Vec<(i64, f64)>);

impl Sizes {
    fn new(resource: Resource, series: Option<Series>) -> Self {
        let size = |series: &Series, point: &Point| {
            let size = point.unit.or(series.unit)?.convert(point.value, 0.0);
            (size >= 0.001 && size <= largest_guest(resource)).then_some((point.at, size))
        };
        let sizes = series
            .iter()
            .flat_map(|series| series.points.iter().filter_map(|point| size(series, point)));
        let mut sizes: Vec<_> = sizes.collect();
        sizes.sort_by_key(|(at, _)| *at);
        Self(sizes)
    }

    fn largest(&self) -> Option<f64> {
        self.0.iter().map(|(_, size)| *size).reduce(f64::max)
    }

    /// The last size until `time`, or else the first size.
    fn at(&self, time: i64) -> Option<f64> {
        let later = self.0.partition_point(|(at, _)| *at <= time);
        self.0.get(later.saturating_sub(1)).map(|(_, size)| *size)
    }
}

fn largest_guest(resource: Resource) -> f64 {
    match resource {
        Resource::Cpu => CORES.end().as_f64(),
        Resource::Memory => MEMORY.end().as_f64(),
    }
}

/// `30.5 cores`, `8192 MiB`.
fn amount(resource: Resource, value: f64) -> String {
    let rounded = (value * 100.0).round() / 100.0;
    let number = if rounded < 1e15 { rounded.to_string() } else { format!("{value:.1e}") };
    match resource {
        Resource::Cpu => vm_autoscale_model::counted(number, "core"),
        Resource::Memory => format!("{number} MiB"),
    }
}

/// A time in milliseconds as a text; from a second on, in whole seconds.
fn span(ms: i64) -> String {
    match ms.unsigned_abs() {
        ms @ ..1000 => Duration::from_millis(ms).show(),
        ms => Duration::from_secs((ms + 500) / 1000).show(),
    }
}
