//! `vm-autoscale explain VMID`: how much of its configured size a guest has, and the last decision about it.

mod size;

use std::io;

use super::output::OutputFormat;
use super::status::{agent_warnings, is_at_limit, read_state, steps, unmet_need, warn_if_inactive};
use super::table::wrapped;
use super::times::TimeRange;
use super::{CommandResult, Failure, agent, etc_pve, history, manage, print_stderr, show, words};
use crate::diagnose::inactivity_reason;
use vm_autoscale_cluster::{LastChange, Mounted, OwnedConfig, VmFacts};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    Actor, Amount, Cores, Event, EventKind, GuestKind, Moment, Outlook, Problem, Reading, VmId,
    sanitize, span,
};
use vm_autoscale_plans::AUTO_BALLOONING;
use vm_autoscale_present::event;
use vm_autoscale_present::{
    adaptive_rule, cache_rule, quorum_problem, resting_rule, sufficient_sizes,
};
use vm_autoscale_record::{ResourceState, State, VmState, events};

/// The columns and lines of a small terminal, without the line of the prompt.
const SCREEN: (usize, usize) = (80, 23);
/// The number of events of another node among which the last changes are looked for.
const EVENTS_ELSEWHERE: usize = 200;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The VM's number
    #[arg(value_name = "VMID")]
    pub(super) vm: VmId,
    /// Also print the general rule by which the guest grows and shrinks
    #[arg(long)]
    rule: bool,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let state = read_state(layout)?;
    let now = clock::now();
    let id = args.vm;
    // The state of an agent that has stopped deciding can lack a managed VM, so that case gets a warning.
    let Some(vm) = state.vm(id) else {
        let kind = etc_pve::kind(layout, id);
        let why = format!("{kind} {id} {}", manage::why_unmanaged(layout, id));
        let Some(warning) = inactivity_reason(&state, now) else {
            return Err(why.into());
        };
        print_stderr(warning);
        return Err(Failure::attention(why));
    };
    warn_if_inactive(&state, format);
    // The explanation is useful without the history too.
    let mut changes = changes_of(layout, vm);
    if let Err(e) = &changes {
        print_stderr(format_args!("the history cannot be read: {e}"));
    }
    let has_etc_pve = !state.agent.figures.silent.etc_pve && etc_pve::check_answers(layout).is_ok();
    let earlier = match &mut changes {
        Ok(changes) if has_etc_pve => add_earlier_nodes(changes, &state, id, layout),
        _ => Earlier::default(),
    };
    let changes = changes.as_deref().ok();
    let explanation = events::VmWithChanges::new(vm, changes);
    let shown = show(format, &explanation, || {
        let more = if args.rule {
            rules(vm)
        } else {
            format!("More: `vm-autoscale explain {id} --rule`, `vm-autoscale history {id}`\n")
        };
        let configured = has_etc_pve.then(|| configured_options(layout, vm));
        text_with(
            &state,
            vm,
            configured.flatten().as_ref(),
            changes.unwrap_or_default(),
            &earlier.shared,
            now,
        ) + &more
    });
    // Scripts learn from the exit code whether an admin should look at the VM.
    let needs_attention = inactivity_reason(&state, now).is_some()
        || earlier.is_incomplete
        || is_at_limit(vm)
        || state.problems.iter().any(|p| p.vm == Some(id));
    Ok(shown.or_attention(needs_attention))
}

/// The sizes of `vm` without the changes of the agent; `None` if they cannot be read.
fn configured_options(layout: &Layout, vm: &VmState) -> Option<size::Configured> {
    let files = Mounted::new(layout.clone());
    let node = vm.node.clone();
    let id = vm.vmid;
    let read = move || {
        let guest = OwnedConfig::read(&files, &node, id).ok()?;
        Some(size::Configured {
            options: guest.configured,
            overhead: guest.known_preparation(&files).overhead().unwrap_or_default(),
        })
    };
    etc_pve::read_with_deadline(layout, read).ok()?
}

/// The interruptions in the history of a guest that has moved between nodes.
#[derive(Debug, Default)]
struct Earlier {
    /// Whether a node has not answered.
    is_incomplete: bool,
    /// The last changes in the shared data of which no event was found, as after the failure of their node.
    shared: Vec<LastChange>,
}

/// Adds the changes that other nodes have made to `vm`, if its shared data show that it has moved.
fn add_earlier_nodes(
    changes: &mut Vec<Event>,
    state: &State,
    vm: VmId,
    layout: &Layout,
) -> Earlier {
    let files = Mounted::new(layout.clone());
    let facts = etc_pve::with_deadline(move || VmFacts::read(&files, vm).ok().flatten());
    let has_moved = |facts: &VmFacts| facts.term > 1 || facts.owner != state.node;
    let Some(facts) = facts.ok().flatten().filter(has_moved) else {
        return Earlier::default();
    };
    let always = TimeRange { from: None, to: None };
    let elsewhere = history::from_other_nodes(vm, always, EVENTS_ELSEWHERE, layout);
    let mut found = elsewhere.events;
    found.retain(|event| matches!(event.kind, EventKind::Changed(_)));
    let mut shared: Vec<_> = facts.changes.into_values().collect();
    shared.retain(|it| it.node != state.node && found.iter().all(|event| event.node != it.node));
    changes.extend(found);
    changes.sort_by_key(|event| event.at);
    changes.drain(..changes.len().saturating_sub(events::CHANGES));
    Earlier { is_incomplete: elsewhere.is_incomplete, shared }
}

/// The last changes of a VM on this node, oldest first.
pub(super) fn changes_of(layout: &Layout, vm: &VmState) -> io::Result<Vec<Event>> {
    /// The fields of [`events::VmWithChanges`] that are not in the state.
    #[derive(serde::Deserialize)]
    struct RecentChanges {
        changes: Vec<Event>,
        history: Option<String>,
    }
    let path = format!("guests/{}/{}", vm.kind.key(), vm.vmid);
    if let Some(RecentChanges { changes, history: None }) = agent::read(layout, &path) {
        return Ok(changes);
    }
    let is_change = |kind: &EventKind| matches!(kind, EventKind::Changed(_));
    events::vm_events(&layout.data_dir(), vm.vmid, is_change, events::CHANGES)
}

/// The explanation as text. It lists as many of the `changes` as fit on the screen, and at least the last one.
pub(super) fn text(state: &State, vm: &VmState, changes: &[Event], now: Moment) -> String {
    text_with(state, vm, None, changes, &[], now)
}

/// As [`text`], with what only /etc/pve has: the `configured` sizes, and the changes in the `shared` data.
fn text_with(
    state: &State,
    vm: &VmState,
    configured: Option<&size::Configured>,
    changes: &[Event],
    shared: &[LastChange],
    now: Moment,
) -> String {
    let age = span(now.since(state.at));
    let mut lines = agent_warnings(state, now);
    lines.extend(quorum_problem(&state.quorate));
    lines.extend(steps(state, |other| other == vm.vmid));
    let own = state.problems.iter().filter(|p| p.vm == Some(vm.vmid));
    // The lines of a resource at its limit say the same as its problem.
    let own = own.filter(|problem| match Problem::from(problem.what.clone()) {
        Problem::AtMax(_, resource) | Problem::AtCeiling(_, resource) => {
            unmet_need(vm.resource(resource)).is_none()
        }
        _ => true,
    });
    lines.extend(own.map(|problem| format!("Problem: {}", problem.why)));
    lines.push(format!("{} {} ({}) on {}, decided {age} ago", vm.kind, vm.vmid, vm.name, vm.node));
    lines.extend(size::lines(vm, configured, changes));
    lines.extend(override_lines(vm, now));
    for resource in [&vm.cpu, &vm.memory] {
        lines.push(String::new());
        lines.extend(resource_lines(vm, resource, now));
    }
    if vm.auto_ballooning {
        lines.push(format!("  note       {AUTO_BALLOONING}"));
    }
    let disagreements = vm.can.disagreements.iter();
    lines.extend(disagreements.map(|note| format!("Note: {note}")));
    if !vm.pending.is_empty() {
        let pending = vm.pending.join(", ");
        lines.push(format!("Waits for a {}: {pending}", vm.kind.restart()));
    }
    lines.push(String::new());
    if changes.is_empty() && shared.is_empty() {
        lines.push("No change so far.".to_owned());
    }
    let first_change = lines.len();
    let recorded = changes.iter().map(|event| {
        let sentence = event::sentence(&event.kind, vm.kind);
        (event.at, &event.node, sentence)
    });
    let shared = shared.iter().map(|it| {
        let sentence = format!("{} {} → {}", it.method.resource(), it.from, it.to);
        (it.at, &it.node, sentence)
    });
    let mut all: Vec<_> = recorded.chain(shared).collect();
    all.sort_by_key(|(at, ..)| *at);
    for (at, node, sentence) in all {
        let ago = span(now.since(at)) + " ago";
        lines.push(if *node == vm.node {
            format!("{ago:<11}  {sentence}")
        } else {
            format!("{ago:<11}  on {node}: {sentence}")
        });
    }
    let height = |lines: &[String]| wrapped(&lines.join("\n"), SCREEN.0).lines().count();
    // The last line of the screen names further commands.
    while lines.len() > first_change + 1 && height(&lines) >= SCREEN.1 {
        lines.remove(first_change);
    }
    // Some words come from guests and their users. Without control characters they cannot move the cursor.
    lines.iter().map(|line| sanitize(line, 1000) + "\n").collect()
}

/// One line for each open window, hint and limit that overrides the settings of `vm`.
fn override_lines(vm: &VmState, now: Moment) -> Vec<String> {
    let mut lines = Vec::new();
    for window in &vm.windows {
        let ends = span(window.until.since(now));
        let name = &window.name;
        lines.push(format!("The schedule window {name} is open for another {ends}"));
    }
    for hint in &vm.hints {
        let ends = span(hint.until.since(now));
        let reason = match hint.reason.as_str() {
            "" => String::new(),
            reason => format!(" (“{reason}”)"),
        };
        lines.push(format!(
            "Hint by {}: at least {} for another {ends}{reason}",
            hint.by, hint.at_least
        ));
    }
    if !vm.limits.admin.is_empty() {
        lines.push(format!("Limits by `manage`: {}", vm.limits.admin));
    }
    let limits = |by: &Actor, limits: String| format!("Limits by {by}: {limits}");
    let cpu = &vm.limits.cpu;
    let memory = &vm.limits.memory;
    lines.extend(cpu.as_ref().map(|cpu| limits(&cpu.by, cpu.to_string())));
    lines.extend(memory.as_ref().map(|memory| limits(&memory.by, memory.to_string())));
    lines
}

fn resource_lines(vm: &VmState, state: &ResourceState, now: Moment) -> Vec<String> {
    let mut title = state.resource.to_string();
    if let Some(method) = state.method {
        title += &format!(", changed by {}", method.label());
    }
    match state.min.zip(state.max) {
        Some((min, max)) if min == max => title += &format!("; minimum and maximum are {max}"),
        Some((min, max)) if is_relevant_minimum(vm, min) => {
            title += &format!(" between {min} and {max}")
        }
        Some((_, max)) => title += &format!(" up to {max}"),
        None => {}
    }
    let decision = match (state.target, state.recommended) {
        (Some(target), _) => {
            format!("change to {target}: {}", words::reason_text(vm.kind, state, now))
        }
        _ => words::reason_text(vm.kind, state, now),
    };
    let mut lines = vec![
        title,
        format!("  needs      {}", reading(&state.need, now)),
        format!("  has        {}", reading(&state.allocation, now)),
    ];
    // A size that another line names is not repeated.
    let named = [state.allocation.get(), state.target, state.recommended];
    if let Some(wanted) = state.wanted
        && !named.contains(&state.wanted)
        && unmet_need(state).is_none()
    {
        lines.push(format!("  policy     asks for {wanted}"));
    }
    for bound in state.bounds.iter().filter(|bound| bound.overrules) {
        lines.push(format!("  rule       {bound}"));
    }
    let outlook = if state.recommended.is_some() { state.outlook.as_ref() } else { None };
    let range = |outlook: &Outlook| {
        sufficient_sizes(vm.kind, outlook.lower, outlook.upper, state.is_first_step())
    };
    if let Some(range) = outlook.and_then(range) {
        lines.push(format!("  enough     {range}"));
    }
    for peak in &state.peaks {
        lines.push(format!("  peak       {peak}"));
    }
    if let Some(cache) = &state.small_cache {
        lines.push(format!("  cache      {}", cache.sentence()));
    }
    lines.push(format!("  decision   {decision}"));
    lines.push(format!("  acts when  {}", words::acts_when(vm, state, now)));
    lines
}

/// Whether to show `min`. By default only the memory of VMs shrinks, so the other default minimums would mislead.
fn is_relevant_minimum(vm: &VmState, min: Amount) -> bool {
    match min {
        Amount::Cpu(cores) => cores > Cores::whole(1),
        Amount::Memory(_) => vm.kind == GuestKind::Qemu || vm.configured_memory.is_some(),
    }
}

/// The general rule for each resource.
fn rules(vm: &VmState) -> String {
    let paragraph = |state: &ResourceState| {
        let adaptive = state.outlook.as_ref().and_then(|next| next.window.zip(next.patience));
        let rule = match (cache_rule(&state.reason).or(resting_rule(&state.reason)), adaptive) {
            (Some(rule), _) => rule.to_owned(),
            (None, Some((window, patience))) => adaptive_rule(state.resource, window, patience),
            (None, None) if state.wanted.is_none() => {
                "No policy runs, for the reason in the decision above.".to_owned()
            }
            (None, None) => format!(
                "The thresholds or the program of the policy decide: `vm-autoscale check-config --vm {}` shows them.",
                vm.vmid
            ),
        };
        format!("\nThe rule for {}\n  {rule}\n", state.resource)
    };
    [&vm.cpu, &vm.memory].map(paragraph).concat()
}

fn reading(reading: &Reading<Amount>, now: Moment) -> String {
    match reading {
        Reading::Known { value, at, source } => {
            format!("{value} ({source}, {} ago)", span(now.since(*at)))
        }
        Reading::Unknown(why) => format!("unknown: {why}"),
    }
}

#[cfg(test)]
mod tests;
