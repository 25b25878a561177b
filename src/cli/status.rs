//! `vm-autoscale status`: every managed VM on one screen.

mod next_step;
mod steps;

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};

use anstyle::{AnsiColor, Style};

use super::output::OutputFormat;
use super::table::{Cell, Table, terminal_width, width_of_terminal};
use super::words::{self, Tone};
use super::{
    CommandResult, Exit, Failure, agent, ended, print_stderr, samples, sleep, status_agent,
    status_cluster, write,
};
use crate::diagnose::{holds, inactivity_reason, unread_edit};
use vm_autoscale_cluster::pause;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{NodeMemory, clock};
use vm_autoscale_model::{
    ChangeResult, GuestKind, MemoryCapacity, Mib, Moment, Outcome, Problem, Viewer, VmId, counted,
    how_to_begin, span,
};
use vm_autoscale_present::ranges;
use vm_autoscale_record::{State, VmState};

pub(super) use next_step::unmet_need;
pub(super) use steps::steps;

/// From this number of columns on, the table has the methods, and reasons are whole sentences.
const WIDE: usize = 180;
/// From this number of columns on, the table has the maximums and the last change.
const MEDIUM: usize = 110;
/// The width of the table in a pipe or a file, which is usually read on a terminal later.
const WITHOUT_TERMINAL: usize = 100;
/// The longest name in a table that is not wide.
const NAME: usize = 16;

/// The CPU and memory that each VM needed in the last day, as sparklines.
type LastDay = BTreeMap<VmId, [String; 2]>;

#[derive(Debug, Default, clap::Args)]
pub(super) struct Args {
    /// Print the status again after every decision, until Ctrl-C
    #[arg(long, short)]
    watch: bool,
    /// Show the agent and the problems of every node, and the last change of each guest
    #[arg(long, conflicts_with = "watch")]
    pub(super) cluster: bool,
    /// Show statistics about the agent itself: its resource use, its timing and its errors
    #[arg(long, conflicts_with_all = ["watch", "cluster"])]
    agent: bool,
    /// Print only what this user may see. For the API
    #[arg(long, hide = true, requires = "cluster")]
    viewer: Option<Viewer>,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    if args.cluster {
        return status_cluster::run(args.viewer.as_ref(), layout, format);
    }
    if args.agent {
        return status_agent::run(layout, format);
    }
    loop {
        let state = read_state(layout)?;
        warn_if_inactive(&state, format);
        if args.watch && format == OutputFormat::Text && io::stdout().is_terminal() {
            // Cursor to the top left, clear the screen. Written past anstream, which strips sequences with NO_COLOR.
            let _ = io::stdout().write_all(b"\x1b[H\x1b[J");
        }
        let width = width_of_terminal().unwrap_or(WITHOUT_TERMINAL);
        let printed = write_screen(&state, layout, format, width);
        if !args.watch || printed.is_err() {
            return Ok(ended(printed).or_attention(needs_attention(&state, clock::now())));
        }
        sleep(state.agent.check_interval);
    }
}

/// Prints the state of a single run, in a pipe with all reasons. The exit code shows whether the state needs attention.
pub(super) fn print(state: &State, layout: &Layout, format: OutputFormat) -> Exit {
    let printed = write_screen(state, layout, format, terminal_width());
    ended(printed).or_attention(needs_attention(state, clock::now()))
}

fn write_screen(
    state: &State,
    layout: &Layout,
    format: OutputFormat,
    width: usize,
) -> io::Result<()> {
    write(format, state, || {
        let last_day = match width {
            WIDE.. => samples::last_day(layout, state),
            _ => LastDay::new(),
        };
        let mut text = unread_edit(layout, state).map(|line| line + "\n").unwrap_or_default();
        text += &screen(state, clock::now(), width, &last_day);
        text.extend(merged_by_ksm(layout));
        text
    })
}

/// The line about KSM, if it saves enough to explain why the agent counts less free memory than the node shows.
fn merged_by_ksm(layout: &Layout) -> Option<String> {
    let merged = NodeMemory::merged(&layout.sys()).filter(|merged| *merged >= Mib::gib(1))?;
    Some(format!(
        "KSM saves {merged}. That memory counts as committed, because a write separates the pages again.\n"
    ))
}

/// Whether there is a warning, or a VM needs more than its limit. Conditions that last only seconds do not count.
fn needs_attention(state: &State, now: Moment) -> bool {
    !warnings(state, now).is_empty() || state.vms.iter().any(is_at_limit)
}

/// The daemon's state. If the daemon does not answer: the last state that it wrote to its file.
pub(super) fn read_state(layout: &Layout) -> Result<State, Failure> {
    if let Some(state) = agent::read(layout, "node") {
        return Ok(state);
    }
    let path = layout.state_file();
    match State::read(&path) {
        Ok(mut state) => {
            // Without a daemon, only the file shows a `pause --offline`.
            if !state.has_process()
                && let Some(pause) = pause::effective_for_node(layout)
            {
                state.pause = Some(pause);
            }
            Ok(state)
        }
        Err(e) if e.kind() == io::ErrorKind::NotFound => Err(Failure::attention(
            "the agent does not run and changes nothing: `systemctl start vm-autoscale`; `journalctl -u vm-autoscale` \
             shows why it stopped",
        )),
        Err(e) => Err(format!("{} cannot be read: {e}", path.display()).into()),
    }
}

/// Warns on standard error that the data for programs is old. Text has the warning in its first line.
pub(super) fn warn_if_inactive(state: &State, format: OutputFormat) {
    if format != OutputFormat::Text
        && let Some(why) = inactivity_reason(state, clock::now())
    {
        print_stderr(why);
    }
}

/// Whether a VM needs more than its maximum, or more than QEMU can give it before a power cycle.
pub(super) fn is_at_limit(vm: &VmState) -> bool {
    unmet_need(&vm.cpu).or(unmet_need(&vm.memory)).is_some()
}

/// The node in one line, for `top`. The memory is left out if the line would be longer than `width`.
pub(super) fn summary(state: &State, width: usize) -> String {
    let start = guests_and_cpu(state);
    let whole = format!("{start}, {}", available_memory(state));
    if whole.len() <= width { whole } else { start }
}

/// The managed guests of this node. The state also lists those of other nodes, but has no readings of them.
pub(super) fn own_guests(state: &State) -> impl Iterator<Item = &VmState> {
    state.vms.iter().filter(|vm| vm.node == state.node)
}

fn available_memory(state: &State) -> String {
    format!("{} of {} available", state.host.memory_available, state.host.memory_total)
}

fn guests_and_cpu(state: &State) -> String {
    let host = &state.host;
    let (containers, vms): (Vec<_>, Vec<_>) =
        own_guests(state).partition(|vm| vm.kind == GuestKind::Lxc);
    let managed = match (vms.len(), containers.len()) {
        (vms, 0) => counted(vms, "VM"),
        (0, containers) => counted(containers, "container"),
        (vms, containers) => {
            format!("{} and {}", counted(vms, "VM"), counted(containers, "container"))
        }
    };
    format!("{}: {managed} managed, {} of {} cores used", state.node, host.cpu_used, host.cpus)
}

/// The lines above the list of `top`: the warnings, and how to begin if no VM is managed.
pub(super) fn notices(state: &State, now: Moment) -> Vec<String> {
    let mut lines = warnings(state, now);
    if state.vms.is_empty() {
        lines.push(nothing_managed());
    }
    lines
}

fn nothing_managed() -> String {
    format!("No guest is managed. {}.", how_to_begin("VMID"))
}

/// The conditions that need attention, one line each.
fn warnings(state: &State, now: Moment) -> Vec<String> {
    [agent_warnings(state, now), problem_lines(state)].concat()
}

fn problem_lines(state: &State) -> Vec<String> {
    let mut lines = Vec::new();
    for problem in &state.problems {
        match Problem::from(problem.what.clone()) {
            // The guest can be unmanaged, and then has no row.
            Problem::Killed(Some(vm)) | Problem::Rightsized(vm) | Problem::Shortage(vm) => {
                lines.push(format!("Guest {vm}: {}", problem.why))
            }
            Problem::Killed(None) | Problem::SaveGuard => {
                lines.push(format!("Node {}: {}", state.node, problem.why))
            }
            _ => {}
        }
    }
    if !state.problems.is_empty() {
        let problems = counted(state.distinct_problems().len(), "problem");
        lines.push(format!("{problems}: see `vm-autoscale doctor`"));
    }
    lines
}

/// The conditions that hold the agent back, one line each.
pub(super) fn agent_warnings(state: &State, now: Moment) -> Vec<String> {
    let mut lines = Vec::new();
    lines.extend(inactivity_reason(state, now));
    lines.extend(holds(state, now).into_iter().map(String::from));
    if let Some(why) = &state.agent.config_rejected {
        lines.push(format!(
            "The configuration file is faulty; the previous one stays active: {why}"
        ));
    }
    lines
}

/// The whole screen, for a terminal of `width` columns, with colours.
fn screen(state: &State, now: Moment, width: usize, last_day: &LastDay) -> String {
    let warning = style(Tone::Waits);
    // What holds the whole agent back comes before the steps for guests.
    let mut notices = agent_warnings(state, now);
    notices.extend(steps(state, |_| true));
    notices.extend(problem_lines(state));
    notices.extend(steps::unscaled(state));
    notices.extend(state.vms.is_empty().then(nothing_managed));
    let lines = notices.iter().map(|notice| format!("{warning}{notice}{warning:#}\n"));
    let mut text: String = lines.collect();
    text += &format!("{}\nMemory: {}", guests_and_cpu(state), available_memory(state));
    text += &match state.host.memory_committed {
        Mib::ZERO => "\n".to_owned(),
        committed => format!("; {committed} committed but not yet used\n"),
    };
    text.extend(state.host.capacity.map(free_for_starts));
    let own = own_guests(state).count();
    if own > 0 {
        text += &guest_table(state, now, width, last_day);
    }
    if state.vms.len() > own {
        let others = counted(state.vms.len() - own, "managed guest");
        text += &format!("On other nodes: {others}; see `vm-autoscale status --cluster`.\n");
    }
    text
}

/// The table of this node's guests, with its legend. Guests without a range share one line.
fn guest_table(state: &State, now: Moment, width: usize, last_day: &LastDay) -> String {
    let (mut plain, mut guests): (Vec<_>, Vec<_>) =
        own_guests(state).partition(|vm| next_step::is_plain(state, vm, now));
    // A row is no longer than the shared line.
    if plain.len() == 1 {
        guests = own_guests(state).collect();
        plain.clear();
    }
    let mut text = String::from("\n");
    if !guests.is_empty() {
        let table = match width {
            ..MEDIUM => narrow_table(state, &guests, now),
            MEDIUM..WIDE => medium_table(state, &guests, now),
            _ => wide_table(state, &guests, now, last_day),
        };
        let legend = "1/4 means: needs 1, has 4 (cores or GiB). More: vm-autoscale explain VMID";
        let dim = Style::new().dimmed();
        text += &format!("{}\n{dim}{legend}{dim:#}\n", table.render(width));
    }
    if !plain.is_empty() {
        let plain: Vec<_> = plain.iter().map(|vm| vm.vmid).collect();
        text += &format!("Without a range, at their configured sizes: {}\n", ranges(&plain));
    }
    text
}

/// The line about the memory with which guests can start.
fn free_for_starts(capacity: MemoryCapacity) -> String {
    let now = capacity.can_start;
    let later = capacity.can_start_after_reclaiming;
    let mut line = format!("Free for starting guests: {now} now");
    if later > now {
        line += &format!(", {later} with ballooning");
    }
    if capacity.lacks > Mib::ZERO {
        line += &format!("; the node lacks {}", capacity.lacks);
    }
    line.extend(
        capacity.overcommit.filter(|figure| figure.is_near()).map(|figure| format!("\n{figure}")),
    );
    line + "\n"
}

fn narrow_table(state: &State, guests: &[&VmState], now: Moment) -> Table {
    let mut table = Table::new(&[
        ("VMID", 12),
        ("NAME", NAME),
        ("CPU", usize::MAX),
        ("MEMORY", usize::MAX),
        ("NEXT STEP", usize::MAX),
    ])
    .keep_last();
    for vm in guests {
        let (tone, next) = next_step::short(state, vm, now);
        table.row(vec![
            vm.kind.number(vm.vmid).into(),
            shortened(vm.name.as_str(), NAME).into(),
            words::need_and_has(&vm.cpu).into(),
            words::need_and_has(&vm.memory).into(),
            Cell::new(next, style(tone)),
        ]);
    }
    table
}

/// `name` in at most `most` characters. Long names often differ only at the end, so the middle is left out.
fn shortened(name: &str, most: usize) -> String {
    let length = name.chars().count();
    if length <= most {
        return name.to_owned();
    }
    let end = name.chars().skip(length - most / 2);
    name.chars().take((most - 1) / 2).chain(['…']).chain(end).collect()
}

fn medium_table(state: &State, guests: &[&VmState], now: Moment) -> Table {
    let mut table = Table::new(&[
        ("VMID", 12),
        ("NAME", NAME),
        ("CPU", usize::MAX),
        ("MAX", usize::MAX),
        ("MEMORY", usize::MAX),
        ("MAX", usize::MAX),
        ("CHANGED", usize::MAX),
        ("NEXT STEP", usize::MAX),
    ])
    .keep_last();
    for vm in guests {
        let changed = newest(vm).map_or(Cell::from("-"), |done| {
            let ago = span(now.since(done.at));
            let text = match &done.outcome {
                Outcome::Applied => format!("{ago} ago"),
                other => format!("{} {ago} ago", other.word()),
            };
            Cell::new(text, style(tone_of(done)))
        });
        let (tone, next) = next_step::short(state, vm, now);
        table.row(vec![
            vm.kind.number(vm.vmid).into(),
            shortened(vm.name.as_str(), NAME).into(),
            words::need_and_has(&vm.cpu).into(),
            words::maximum(&vm.cpu).into(),
            words::need_and_has(&vm.memory).into(),
            words::maximum(&vm.memory).into(),
            changed,
            Cell::new(next, style(tone)),
        ]);
    }
    table
}

fn wide_table(state: &State, guests: &[&VmState], now: Moment, last_day: &LastDay) -> Table {
    // The table omits a column of width 0, so the rows need no special case.
    let day = if last_day.is_empty() { ("", 0) } else { ("LAST 24 h", 12) };
    let mut table = Table::new(&[
        ("VMID", 12),
        ("NAME", 24),
        ("CPU need/has", 14),
        day,
        ("MAX", 10),
        ("METHOD", 8),
        ("MEMORY need/has", 16),
        day,
        ("MAX", 12),
        ("METHOD", 12),
        ("LAST CHANGE", 44),
        ("NEXT STEP", usize::MAX),
    ])
    .keep_last();
    for vm in guests {
        let mut cells: Vec<Cell> =
            vec![vm.kind.number(vm.vmid).into(), shortened(vm.name.as_str(), 24).into()];
        let needed = last_day.get(&vm.vmid).cloned().unwrap_or_default();
        for (resource, needed) in [&vm.cpu, &vm.memory].into_iter().zip(needed) {
            let method = resource.method.map_or("-", |method| method.label());
            cells.push(words::need_and_has(resource).into());
            cells.push(needed.into());
            cells.push(words::maximum(resource).into());
            cells.push(method.into());
        }
        cells.push(newest(vm).map_or(Cell::from("-"), |done| {
            Cell::new(last_change(done, now), style(tone_of(done)))
        }));
        let (tone, next) = next_step::long(state, vm, now);
        cells.push(Cell::new(next, style(tone)));
        table.row(cells);
    }
    table
}

/// `vCPUs 1 → 4, applied 5 min ago`.
pub(super) fn last_change(done: &ChangeResult, now: Moment) -> String {
    let word = done.outcome.word();
    let ago = span(now.since(done.at));
    format!("{}, {word} {ago} ago", done.change)
}

fn newest(vm: &VmState) -> Option<&ChangeResult> {
    let changes = [&vm.cpu.last, &vm.memory.last].into_iter().flatten();
    changes.max_by_key(|done| done.at)
}

/// The tone of a finished change.
pub(super) fn tone_of(done: &ChangeResult) -> Tone {
    match done.outcome {
        Outcome::Applied => Tone::Calm,
        Outcome::Partial(_) | Outcome::Pending(_) => Tone::Waits,
        _ => Tone::Stuck,
    }
}

/// The colour of a tone.
fn style(tone: Tone) -> Style {
    match tone {
        Tone::Calm => Style::new(),
        Tone::Acts => AnsiColor::Cyan.on_default(),
        Tone::Waits => AnsiColor::Yellow.on_default(),
        Tone::Stuck => AnsiColor::Red.on_default(),
    }
}

#[cfg(test)]
mod tests;
