//! The definition of memory pressure on recordings of real containers, with one row a second.

use std::collections::BTreeMap;
use std::path::Path;

use super::*;

/// The rows of a recording, as the agent reads them from the files of a control group.
fn readings(name: &str) -> Vec<(Duration, ContainerMemory)> {
    let folder =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/data/recordings/containers");
    let text = fs::read_to_string(folder.join(format!("{name}.csv"))).unwrap();
    let (heading, rows) = text.split_once('\n').unwrap();
    let container = Container::stopped();
    let read = |row: &str| {
        let row = BTreeMap::from_iter(heading.split(',').zip(row.split(',')));
        let lines = |prefix: &str| -> String {
            let own =
                row.iter().filter_map(|(key, value)| Some((key.strip_prefix(prefix)?, value)));
            own.map(|(key, value)| format!("{key} {value}\n")).collect()
        };
        for file in ["memory.max", "memory.high", "memory.current", "memory.swap.current"] {
            container.write(file, row[file]);
        }
        container.write("memory.stat", &lines(""));
        container.write("memory.events.local", &lines("local."));
        let stalled = row["pressure.some_us"];
        container.write(
            "memory.pressure",
            &format!("some avg10=0.00 avg60=0.00 avg300=0.00 total={stalled}\n"),
        );
        let memory = ContainerCgroup::new(&container.layout(), container.vm).memory();
        (Duration::from_secs_f64(row["time_s"].parse().unwrap()), memory.unwrap())
    };
    rows.lines().map(read).collect()
}

/// The first second at which the container is under pressure, if it is read at every `step`th row from `first` on.
fn first_shortage(
    readings: &[(Duration, ContainerMemory)],
    first: usize,
    step: usize,
) -> Option<u64> {
    let (mut watched, mut point) = (WatchedContainer::default(), OwnClock::start().now());
    let mut read = readings.iter().skip(first).step_by(step);
    let under_pressure = read.find(|(at, memory)| {
        point.at = *at;
        watched.compare(*memory, point).under_pressure
    });
    under_pressure.map(|(at, _)| at.as_secs())
}

#[test]
fn ordinary_work_is_no_pressure_however_often_it_is_read() {
    for name in [
        "cron-job",
        "tar-first-pass",
        "one-reread",
        "tar-second-pass",
        "redis-background-save",
        // More memory for the container would not have helped.
        "killed-by-the-node",
        // The database rereads less than `tar` does, and waits no longer. Hence the report cuts no container.
        "postgresql-cut",
    ] {
        let readings = readings(name);
        for step in [1, 2, 5, 10] {
            for first in 0..step {
                assert_eq!(first_shortage(&readings, first, step), None, "{name}, every {step} s");
            }
        }
    }
}

#[test]
fn a_real_shortage_is_seen_in_its_first_second_and_also_between_slow_readings() {
    for (name, second) in [
        ("job-killed-after-cut", 5),
        ("redis-stalls-at-its-limit", 4),
        ("fast-rise-with-swap", 4),
        ("loan-killed", 11),
    ] {
        let readings = readings(name);
        assert_eq!(first_shortage(&readings, 0, 1), Some(second), "{name}");
        assert!(first_shortage(&readings, 1, 5).is_some(), "{name}");
    }
}
