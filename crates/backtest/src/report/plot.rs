//! The values of a plot in the page: the need as an area, the allocation as a line over it.

use minijinja::{Value, context};

use super::Course;
use crate::chart;

/// The place of the plot in the drawing of `page.html`.
const LEFT: f64 = 56.0;
const TOP: f64 = 8.0;
const WIDTH: f64 = 860.0;
const HEIGHT: f64 = 150.0;
/// The number of points from left to right: one for each unit of the width.
const POINTS: usize = 860;

/// Need and allocation over time. `scale` converts the amounts to the unit that `labelled` adds.
pub(super) fn plot(course: &Course<'_>, scale: f64, labelled: impl Fn(f64) -> String) -> Value {
    let demand = course.demand;
    let needed = chart::peak_needs(demand, POINTS);
    let points = |sizes| chart::size_points(sizes, demand.end(), POINTS);
    let given = points(course.given);
    let peaks = needed.iter().chain(&given).flatten();
    let top = round_up(peaks.copied().fold(0.0, f64::max) * scale);
    let y = |value: f64| TOP + HEIGHT * (1.0 - (value * scale / top).clamp(0.0, 1.0));
    let line = |quarter: u32| {
        let fraction = f64::from(quarter) / 4.0;
        let label = match quarter {
            4 => labelled(top),
            0 | 2 => (top * fraction).to_string(),
            _ => String::new(),
        };
        context! { y => TOP + HEIGHT * (1.0 - fraction), label }
    };
    let time = |(fraction, label): (f64, String)| context! { x => LEFT + WIDTH * fraction, label };
    context! {
        grid => (0..=4).map(line).collect::<Vec<Value>>(),
        times => times(demand.end()).into_iter().map(time).collect::<Vec<Value>>(),
        needed => area(&needed, y),
        given => steps(&given, y),
        shrinking => course.shrinking.map(|sizes| steps(&points(sizes), y)),
    }
}

fn x(index: usize) -> f64 {
    LEFT + WIDTH * index as f64 / POINTS as f64
}

/// A closed SVG path around each stretch of known values.
fn area(values: &[Option<f64>], y: impl Fn(f64) -> f64) -> String {
    let base = TOP + HEIGHT;
    let mut path = String::new();
    let mut end = 0;
    for stretch in values.split(Option::is_none) {
        let start = end;
        end += stretch.len() + 1;
        if stretch.is_empty() {
            continue;
        }
        path += &format!("M{:.1} {base}", x(start));
        for (index, value) in stretch.iter().flatten().enumerate() {
            path += &format!("V{:.1}H{:.1}", y(*value), x(start + index + 1));
        }
        path += &format!("V{base}Z");
    }
    path
}

/// An SVG path with a step at each change of the value.
fn steps(values: &[Option<f64>], y: impl Fn(f64) -> f64) -> String {
    let mut path = String::new();
    let mut before = None;
    let known = values.iter().enumerate();
    for (index, value) in known.filter_map(|(index, value)| Some((index, (*value)?))) {
        let x = x(index);
        let y = y(value);
        match before {
            None => path += &format!("M{x:.1} {y:.1}"),
            Some(before) if before != value => path += &format!("H{x:.1}V{y:.1}"),
            Some(_) => {}
        }
        before = Some(value);
    }
    path + &format!("H{:.1}", LEFT + WIDTH)
}

/// Rounds `value` up to the top of an axis: a number whose quarters have few digits.
fn round_up(value: f64) -> f64 {
    let power = 10f64.powf(value.max(1e-3).log10().floor());
    let steps = [1.0, 1.6, 2.0, 2.4, 3.2, 4.0, 6.0, 8.0];
    let step = steps.into_iter().find(|step| step * power >= value * 0.999);
    (step.unwrap_or(10.0) * power * 1000.0).round() / 1000.0
}

/// The labels of the time axis, at most nine, each with its place as a fraction of the axis. `end` is in milliseconds.
fn times(end: i64) -> Vec<(f64, String)> {
    let units = [("min", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
    let steps = [&[1, 5, 10, 30][..], &[1, 3, 6], &[1, 2, 7, 30, 90]];
    let all = units.into_iter().zip(steps);
    let mut all = all.flat_map(|(unit, steps)| steps.iter().map(move |step| (unit, *step)));
    let Some(((word, unit), step)) = all.find(|((_, unit), step)| end / (unit * step) <= 8) else {
        return Vec::new();
    };
    let label = |n: i64| {
        let fraction = (n * step * unit) as f64 / end.max(1) as f64;
        (fraction, format!("{} {word}", n * step))
    };
    (0..=end / (unit * step)).map(label).collect()
}
