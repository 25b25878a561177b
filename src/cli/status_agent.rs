//! `vm-autoscale status --agent`: the agent's own figures.

use std::time::Duration;

use super::output::OutputFormat;
use super::status::{read_state, warn_if_inactive};
use super::{CommandResult, show};
use crate::diagnose::inactivity_reason;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Figures, Moment, counted, span};
use vm_autoscale_record::State;

pub(super) fn run(layout: &Layout, format: OutputFormat) -> CommandResult {
    let state = read_state(layout)?;
    let now = clock::now();
    warn_if_inactive(&state, format);
    let shown = show(format, &state.agent, || text(&state, now));
    Ok(shown.or_attention(inactivity_reason(&state, now).is_some()))
}

fn text(state: &State, now: Moment) -> String {
    let figures = &state.agent.figures;
    let mut text = inactivity_reason(state, now).map_or(String::new(), |why| why + "\n");
    let rows = work_rows(state, now).into_iter();
    for (name, value) in rows.chain(reading_rows(figures)) {
        text += &format!("{name:15} {value}\n");
    }
    if figures.failures.is_empty() {
        return text + "\nNo failures since the agent started.\n";
    }
    text += "\nFailures since the agent started:\n";
    for (boundary, failures) in &figures.failures {
        let count = failures.count;
        let ago = span(now.since(failures.last));
        let count = counted(count, "time");
        text += &format!("  {boundary:23}  {count}, last {ago} ago: {}\n", failures.why);
    }
    text
}

/// The rows about the process of the agent, its ticks and its slots.
fn work_rows(state: &State, now: Moment) -> [(&'static str, String); 4] {
    let agent = &state.agent;
    let figures = &state.agent.figures;
    let Figures { ticks, slots, .. } = figures;
    let runs = now.since(agent.since);
    let percent = 100.0 * figures.cpu.as_secs_f64() / runs.as_secs_f64().max(1.0);
    [
        ("agent", format!("{}, process {}, running for {}", agent.version, agent.pid, span(runs))),
        ("uses", format!("{percent:.1} % of a core on average, {} of memory", figures.resident)),
        (
            "ticks",
            format!(
                "{}, {} missed; duration {} on average, {} at most",
                ticks.count,
                ticks.missed,
                milliseconds(ticks.mean),
                milliseconds(ticks.longest)
            ),
        ),
        (
            "slots",
            format!(
                "{} of {} run `qm`; {} more changes wait for a lock, for QEMU or for a guest",
                slots.taken, slots.all, slots.waiting
            ),
        ),
    ]
}

/// The rows about the age of the readings, and about the sources that do not answer.
fn reading_rows(figures: &Figures) -> [(&'static str, String); 2] {
    let Figures { oldest_reading, silent, .. } = figures;
    let age = |age: Option<Duration>| age.map_or("none".to_owned(), |age| seconds(age) + " old");
    [
        (
            "oldest reading",
            format!("CPU {}, memory {}", age(oldest_reading.cpu), age(oldest_reading.memory)),
        ),
        (
            "without answer",
            format!(
                "the process files of {}, the QEMU monitors of {}{}",
                counted(silent.processes, "VM"),
                counted(silent.monitors, "VM"),
                if silent.etc_pve { ", /etc/pve" } else { "" }
            ),
        ),
    ]
}

fn milliseconds(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1000.0)
}

fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}
