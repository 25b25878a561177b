//! `get …/rrddata`: the history of a VM that pvestatd recorded.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::failure::{Done, EARLY, Failure};
use super::resources::RoundRobin;
use super::session::Session;
use super::store;

/// The timeframes of `rrddata`: the seconds between two points, and the number of points (pve-cluster 9.0.3).
const TIMEFRAMES: [(&str, u64, u64); 5] = [
    ("hour", 60, 60),
    ("day", 60, 1440),
    ("week", 1800, 336),
    ("month", 1800, 1440),
    ("year", 21_600, 1460),
];

/// The means or maxima for a timeframe. Real nodes store a binary file. The simulated node stores a file with the same name and
/// one JSON object in each line, each with its `time`. A point without data has only its `time`.
pub(super) fn data(
    session: &Session,
    vmid: u32,
    timeframe: Option<String>,
    cf: Option<String>,
) -> Done<Value> {
    let consolidate: fn(&[f64]) -> f64 = match cf.as_deref() {
        None | Some("AVERAGE") => |values| values.iter().sum::<f64>() / values.len() as f64,
        Some("MAX") => |values| values.iter().copied().fold(0.0, f64::max),
        Some(other) => {
            let why =
                format!("value '{other}' does not have a value in the enumeration 'AVERAGE, MAX'");
            return Err(Failure::parameters(vec![("cf".to_owned(), why)], EARLY));
        }
    };
    let refused =
        |why: &str| Failure::parameters(vec![("timeframe".to_owned(), why.to_owned())], EARLY);
    let Some(timeframe) = timeframe else {
        return Err(refused("property is missing and it is not optional"));
    };
    let Some((_, step, count)) = TIMEFRAMES.into_iter().find(|(word, ..)| *word == timeframe)
    else {
        return Err(refused(&format!(
            "value '{timeframe}' does not have a value in the enumeration 'hour, day, week, month, year'"
        )));
    };
    let container = format!("etc/pve/nodes/{}/lxc/{vmid}.conf", session.node());
    if session.read(container).is_none() {
        store::load(session, vmid)?;
    }
    let lines = session.read(format!("var/lib/rrdcached/db/pve-vm-9.0/{vmid}")).unwrap_or_default();
    let points: Vec<Map<String, Value>> =
        lines.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let time = |point: &Map<String, Value>| point.get("time").and_then(Value::as_u64);
    let rrd = RoundRobin::read(session);
    let seen = rrd.node(session.node()).and_then(|fields| fields.get(2)?.parse::<u64>().ok());
    let newest = points.iter().filter_map(time).max();
    let end = seen.max(newest).unwrap_or(0) / step * step;
    let start = end.saturating_sub((count - 1) * step);
    let mut within: BTreeMap<u64, Vec<&Map<String, Value>>> = BTreeMap::new();
    for point in &points {
        let at = time(point).map(|at| at / step * step);
        within.entry(at.unwrap_or(0)).or_default().push(point);
    }
    let at = |time| joined(time, within.get(&time).map_or(&[], Vec::as_slice), consolidate);
    Ok((0..count).map(|index| at(start + index * step)).collect())
}

/// One point with each number that `points` contain.
fn joined(time: u64, points: &[&Map<String, Value>], consolidate: fn(&[f64]) -> f64) -> Value {
    let mut numbers: BTreeMap<&str, Vec<f64>> = BTreeMap::new();
    for (name, value) in points.iter().flat_map(|point| point.iter()) {
        if let Some(value) = value.as_f64() {
            numbers.entry(name).or_default().push(value);
        }
    }
    let field = |(name, values): (&str, Vec<f64>)| (name.to_owned(), json!(consolidate(&values)));
    let mut entry: Map<String, Value> = numbers.into_iter().map(field).collect();
    entry.insert("time".to_owned(), json!(time));
    Value::Object(entry)
}
