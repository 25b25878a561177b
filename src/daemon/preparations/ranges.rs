//! Keeps the requested and the reachable range of each managed guest, and writes their changes to the journal. This is also the one
//! loop that changes the options of a VM by itself: it starts the repairs, the corrections and the preparations that are due.
//!
//! A guest is assessed when something has changed on which its ranges depend. That uses the readings of the last tick, and
//! reads /etc/pve in a thread of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::{Discriminant, discriminant};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::logged_figure::LoggedFigure;
use super::next_start::{is_free, state_of};
use crate::commands::{Context, Daemon, GUESTS_AT_ONCE, assess};
use crate::daemon::agent::Agent;
use vm_autoscale_host::pools;
use vm_autoscale_model::{
    CapabilityCause, ConfiguredOptions, CountsOn, FailedPlug, GuestKind, Hindrance, LastBoot,
    MemoryAccount, Mib, Power, Reason, Resource, ScalingRange, Selection, Settings, Snapshot,
    UserLimits, VmId, VmView,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_plans::{Assessment, Due, Prepare};
use vm_autoscale_present as present;
use vm_autoscale_present::{overridden_by_manage, stays_released};
use vm_autoscale_record::{HourlyWarnings, State, without_numbers};

/// The most guests in one pass, so that it ends within its time limit on a large node.
const AT_A_TIME: usize = 32;
/// The most repairs and corrections that start in one tick.
const CORRECTIONS_AT_A_TIME: usize = 4;
/// The pause after a failed assessment or preparation, and before a guest with a hindrance is assessed again. A hindrance also depends on
/// the other nodes and on the schedule.
const AGAIN_AFTER: Duration = Duration::from_secs(60);
/// The pause after a failed correction, which another edit or the start of the VM can have crossed.
const CORRECT_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// The ranges of the managed guests of this node.
#[derive(Default)]
pub(super) struct Ranges {
    guests: BTreeMap<VmId, GuestRanges>,
    /// The settings of the last tick.
    settings: Option<Arc<Settings>>,
    is_running: bool,
    /// The VMs whose preparation runs.
    preparing: BTreeSet<VmId>,
    /// The newly managed guests without a range. They share one line in the journal, after those of the other guests.
    without_range: BTreeSet<VmId>,
    /// The guests whose section has no effect, as far as the journal has them.
    unused_sections: BTreeSet<VmId>,
    /// See [`State::released`].
    released: BTreeSet<VmId>,
    /// The notes of preparations that the journal has. One that does not name its guest comes once for all.
    notes: BTreeSet<String>,
    pub(super) logged: HourlyWarnings,
}

/// A repair that is due.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Repair {
    Plain,
    /// The guest may not bring DIMMs online.
    DoubtsDimms,
}

#[derive(Default)]
struct GuestRanges {
    /// The facts of the last assessment; `None` if it is outdated.
    facts: Option<Facts>,
    again: Option<Instant>,
    ranges: Arc<[ScalingRange]>,
    /// The last line of each resource in the journal.
    logged: BTreeMap<Resource, String>,
    counts_on: LoggedFigure,
    /// See [`Assessment::has_own_limits`].
    has_own_limits: bool,
    /// Whether the guest was managed at the start of the agent, which would otherwise log two lines for each guest.
    is_from_start: bool,
    /// The time since which a range is unknown, as that of the memory is during a boot, or depends on a boot that is not measured.
    unknown_since: Option<Instant>,
    due: Option<Due>,
    repair: Option<Repair>,
    failed: Option<Instant>,
}

impl GuestRanges {
    /// Updates the memory that `vm` can count on. That follows the needs of all guests, and is no reason for a new assessment.
    fn follow_node(&mut self, vm: &VmView, node: &CountsOn, now: Instant) {
        let memory = self.ranges.iter().position(|range| range.counts_on().is_some());
        let Some(index) = memory else { return };
        let Some(&most) = node.managed.get(&vm.id) else { return };
        let mut range = &self.ranges[index];
        let figure = most.min(Mib::from_f64(range.max));
        let is_outdated = match range.hindrance {
            Some(Hindrance::NodeLacksMemory { obstacle, .. }) => obstacle != node.obstacle,
            _ => false,
        };
        if is_outdated || range.counts_on() != Some(figure) {
            let ranges = Arc::make_mut(&mut self.ranges);
            ranges[index].note_node(vm.id, most, node.obstacle, self.has_own_limits);
            range = &ranges[index];
        }
        let uses = vm.memory.need.value().map(|it| it.need);
        if self.counts_on.is_news(figure, uses.unwrap_or_default(), now) {
            log(vm.kind(), vm.id, &[range]);
        }
    }
}

/// What the ranges of a guest depend on, besides the settings.
#[derive(PartialEq)]
struct Facts {
    config: SameConfig,
    configured: ConfiguredOptions,
    limits: Option<UserLimits>,
    obstacles: [Option<Discriminant<CapabilityCause>>; 3],
    leaves_vcpus_offline: bool,
    offline_memory: Option<Mib>,
    is_ceiling_too_high: bool,
    /// Whether a ceiling on this node counts in full, because its VM is new and has not booted yet.
    awaits_boot: bool,
    last_boot: Option<LastBoot>,
    failed_plug: Option<FailedPlug>,
}

/// A configuration that is cheap to compare as long as the observer has not read it again.
struct SameConfig(Arc<VmConfig>);

impl PartialEq for SameConfig {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
    }
}

impl Ranges {
    /// Adds the ranges to the guests in `state`.
    pub(super) fn fill_in(&self, state: &mut State) {
        state.released = self.released.iter().copied().collect();
        for vm in &mut state.vms {
            if let Some(guest) = self.guests.get(&vm.vmid) {
                vm.ranges = Arc::clone(&guest.ranges);
                let [cpu, memory] = Resource::ALL.map(|resource| vm.missing_step(resource));
                vm.cpu.acts_when = cpu.or(vm.cpu.acts_when.take());
                vm.memory.acts_when = memory.or(vm.memory.acts_when.take());
            }
        }
    }

    /// Stores the `repair` that `vm` needs. Returns whether that is news.
    pub(super) fn order_repair(&mut self, vm: VmId, repair: Option<Repair>) -> bool {
        let guest = self.guests.get_mut(&vm);
        guest.is_some_and(|guest| {
            std::mem::replace(&mut guest.repair, repair).is_none() && repair.is_some()
        })
    }

    /// Whether the journal lacks this `note` of a preparation. From now on, it counts as logged.
    pub(super) fn is_new_note(&mut self, note: &str) -> bool {
        self.notes.insert(note.to_owned())
    }

    pub(super) fn outdate(&mut self, vm: VmId) {
        if let Some(guest) = self.guests.get_mut(&vm) {
            guest.facts = None;
        }
    }
}

/// Follows the tick that has read `snapshot`. A tick without a change reads nothing.
pub(super) fn follow(agent: &mut Agent, snapshot: &Snapshot) {
    if agent.state().is_none()
        || agent.commands.is_closed
        || snapshot.cluster.quorate.get().is_none()
    {
        return;
    }
    let context = agent.context();
    let account = context.last_account();
    let mut ranges = std::mem::take(&mut agent.preparations.ranges);
    let earlier = ranges.settings.replace(Arc::clone(&context.settings));
    if earlier.as_ref().is_none_or(|earlier| !Arc::ptr_eq(earlier, &context.settings)) {
        warn_of_overrides(agent, snapshot, earlier.as_deref(), &context.settings);
        ranges.guests.values_mut().for_each(|guest| guest.facts = None);
    }
    warn_of_unused_sections(agent, &context.settings, &mut ranges.unused_sections);
    log_released(agent, &context.settings, &mut ranges.released);
    ranges.guests.retain(|vm, _| snapshot.vms.get(vm).is_some_and(|vm| vm.owner == snapshot.node));

    let now = Instant::now();
    let mut to_assess = Vec::new();
    let mut to_start = Vec::new();
    for vm in snapshot.vms.values().filter(|vm| vm.owner == snapshot.node) {
        let new = || GuestRanges { is_from_start: earlier.is_none(), ..GuestRanges::default() };
        let guest = ranges.guests.entry(vm.id).or_insert_with(new);
        if let Some(account) = &account {
            guest.follow_node(vm, &account.counts_on, now);
        }
        if !is_free(agent, vm.id) || matches!(vm.power, Power::Unknown(_)) {
            continue;
        }
        let may_start = |due: &Due| {
            let (pause, has_turn) = match due {
                Due::Preparation => (AGAIN_AFTER, ranges.preparing.len() < GUESTS_AT_ONCE),
                Due::Repair | Due::Correction => {
                    (CORRECT_AGAIN_AFTER, to_start.len() < CORRECTIONS_AT_A_TIME)
                }
            };
            has_turn
                && guest.failed.is_none_or(|failed| now >= failed + pause)
                && may_prepare(vm, *due, snapshot)
        };
        let mut due = guest.due.into_iter().chain(guest.repair.map(|_| Due::Repair));
        if let Some(due) = due.find(may_start) {
            if due == Due::Preparation {
                ranges.preparing.insert(vm.id);
            }
            to_start.push((vm.id, due, guest.repair == Some(Repair::DoubtsDimms)));
            continue;
        }
        let facts = facts(agent, vm, snapshot, account.as_ref());
        let is_due = facts != guest.facts || guest.again.is_some_and(|again| now >= again);
        if is_due && !ranges.is_running && to_assess.len() < AT_A_TIME {
            let readings = agent.guests().vm_readings(vm.id);
            if readings.is_some() || vm.kind() == GuestKind::Lxc {
                guest.facts = facts;
                guest.again = Some(now + AGAIN_AFTER);
                to_assess.push((vm.id, readings));
            }
        }
    }
    ranges.is_running |= !to_assess.is_empty();
    if !ranges.is_running && ranges.preparing.is_empty() {
        log_without_range(std::mem::take(&mut ranges.without_range));
    }
    agent.preparations.ranges = ranges;
    for (vm, due, doubts_dimms) in to_start {
        start(agent, vm, due, doubts_dimms);
    }
    if to_assess.is_empty() {
        return;
    }

    let Context { files, node, settings, .. } = context;
    let files = files.for_one_pass();
    // Other parts report the files and the settings that cannot be used.
    let assess = move |(vm, readings)| {
        let account = || account.clone().ok_or_else(String::new);
        Some((vm, assess(&files, &node, &settings, vm, readings, account).ok()?))
    };
    let work =
        pools::RANGES.run(move || to_assess.into_iter().filter_map(assess).collect::<Vec<_>>());
    agent.preparations.tasks.spawn(work, |agent, found| {
        agent.preparations.ranges.is_running = false;
        let mut found = found.unwrap_or_default();
        // What the admin must do comes first.
        found.sort_by_key(|(_, it)| !it.reach.ranges.iter().any(|range| range.needs_attention));
        for (vm, assessment) in found {
            accept(agent, vm, assessment);
        }
    });
}

fn facts(
    agent: &Agent,
    vm: &VmView,
    snapshot: &Snapshot,
    account: Option<&MemoryAccount>,
) -> Option<Facts> {
    let is_ceiling_too_high = account.is_some_and(|account| {
        account.is_ceiling_too_high(
            vm.id,
            vm.configured_options.most_memory(),
            vm.memory.balloon.deflates_on_oom,
        )
    });
    Some(Facts {
        config: SameConfig(Arc::clone(agent.guests().config(vm.id)?)),
        configured: vm.configured_options,
        limits: snapshot.limits.get(&vm.id).cloned(),
        obstacles: [&vm.can.vcpus, &vm.can.balloon, &vm.can.dimm]
            .map(|can| can.obstacle().map(discriminant)),
        leaves_vcpus_offline: agent.state()?.leaves_vcpus_offline(vm.id),
        offline_memory: vm.memory.offline,
        last_boot: account.map(|account| account.last_boot(vm.id)),
        awaits_boot: account
            .is_some_and(|account| account.boots.values().any(LastBoot::is_unknown))
            && is_ceiling_too_high,
        failed_plug: account.and_then(|account| account.failed_plugs.get(&vm.id).copied()),
        is_ceiling_too_high,
    })
}

/// Whether nothing forbids a change of `vm`. A preparation waits for the end of a boot, so that it covers the memory too.
fn may_prepare(vm: &VmView, due: Due, snapshot: &Snapshot) -> bool {
    let cluster = &snapshot.cluster;
    cluster.quorate.get() == Some(true)
        && cluster.pause.is_none()
        && vm.lock.is_none()
        && vm.hold.is_none()
        && vm.unreadable.is_none()
        && matches!(vm.power, Power::Running | Power::Stopped)
        && (due != Due::Preparation || !vm.cpu.is_booting)
}

/// Makes the change that is `due` in `vm`.
fn start(agent: &mut Agent, vm: VmId, due: Due, doubts_dimms: bool) {
    let command = Prepare::automatic(vm, due, doubts_dimms);
    super::start_automatic(agent, vm, command, move |agent, failure| {
        let ranges = &mut agent.preparations.ranges;
        ranges.preparing.remove(&vm);
        if let Some(guest) = ranges.guests.get_mut(&vm) {
            guest.due = None;
            guest.repair = None;
            guest.failed = failure.as_ref().map(|_| Instant::now());
        }
        if let Some(why) = failure
            && ranges.logged.is_new(&format!("{vm} {}", without_numbers(&why)))
        {
            let failed = match due {
                Due::Repair => ": the agent cannot repair its values for the next start",
                Due::Correction | Due::Preparation => " is not prepared",
            };
            tracing::warn!(
                VMID = vm.get(),
                "VM {vm}{failed}: {why}; the agent tries again within a minute"
            );
        }
    });
}

/// Stores the `assessment` of `vm`, and logs the lines that have changed.
fn accept(agent: &mut Agent, vm: VmId, assessment: Assessment) {
    let kind = agent.kind_of(vm);
    let runs = state_of(agent, vm).is_some_and(|state| state.memory.reason != Reason::NotRunning);
    let Some(guest) = agent.preparations.ranges.guests.get_mut(&vm) else {
        return;
    };
    let Some(facts) = &guest.facts else {
        return;
    };
    guest.due = assessment.due();
    guest.has_own_limits = assessment.has_own_limits;
    let mut ranges = assessment.reach.ranges;
    if facts.leaves_vcpus_offline {
        ranges
            .iter_mut()
            .for_each(|range| range.note_offline_vcpus(vm, facts.config.0.is_windows()));
    }
    let now = Instant::now();
    let awaits_boot = facts.awaits_boot;
    let has_unknown = awaits_boot
        || ranges.iter().any(|range| matches!(range.hindrance, Some(Hindrance::Unknown { .. })));
    guest.unknown_since = has_unknown.then(|| guest.unknown_since.unwrap_or(now));
    // Good news waits for the other resource, so that a boot has one line.
    let waits = guest.unknown_since.is_some_and(|since| now < since + AGAIN_AFTER);

    let is_plain = ranges.iter().all(ScalingRange::is_plain);
    let is_new_and_plain =
        is_plain && runs && !waits && !guest.is_from_start && guest.logged.is_empty();
    let mut news = Vec::new();
    for range in &ranges {
        // A power cycle is not worth a line, a preparation has its own, and offline vCPUs are logged as a problem.
        let is_passing = match range.hindrance {
            Some(
                Hindrance::Unknown { .. } | Hindrance::PreparationDue | Hindrance::OfflineVcpus,
            ) => true,
            Some(Hindrance::CeilingTooHigh) if awaits_boot && waits => true,
            _ if guest.due == Some(Due::Correction) => true,
            _ => (!runs || waits) && !range.needs_attention,
        };
        if is_passing {
            continue;
        }
        // Another figure is news only by the rule of `LoggedFigure`.
        let line = match range.counts_on() {
            Some(_) => format!("{} to {}, {}", range.least, range.max, range.shrinks_always),
            None => range.text.clone(),
        };
        let is_news = match guest.logged.insert(range.resource, line.clone()) {
            Some(logged) => logged != line,
            None => {
                !guest.is_from_start && !is_plain || range.needs_attention || range.max > range.size
            }
        };
        if is_news && range.resource == Resource::Memory {
            guest.counts_on = LoggedFigure::new(range.counts_on());
        }
        news.extend(is_news.then_some(range));
    }
    log(kind, vm, &news);
    let has_hindrance = ranges.iter().any(|range| range.most < range.max);
    guest.again = if has_hindrance || waits { guest.again } else { None };
    guest.ranges = ranges.into();
    if is_new_and_plain {
        agent.preparations.ranges.without_range.insert(vm);
    }
}

fn log_without_range(vms: BTreeSet<VmId>) {
    if !vms.is_empty() {
        let vms = present::ranges(&vms.into_iter().collect::<Vec<_>>());
        tracing::info!(
            "managed without a range, so at their configured sizes: {vms}; `cpu.max` or `memory.max` lets a guest grow"
        );
    }
}

/// Writes `ranges` to the journal, in one line if both have the same level.
fn log(kind: GuestKind, vm: VmId, ranges: &[&ScalingRange]) {
    let write = |needs_attention: bool, text: &str| {
        if needs_attention {
            tracing::warn!(VMID = vm.get(), "{kind} {vm}: {text}");
        } else {
            tracing::info!(VMID = vm.get(), "{kind} {vm}: {text}");
        }
    };
    match ranges {
        [cpu, memory] if cpu.needs_attention == memory.needs_attention => {
            write(cpu.needs_attention, &ScalingRange::joined(memory, cpu));
        }
        _ => ranges.iter().for_each(|range| write(range.needs_attention, &range.text)),
    }
}

/// Warns about each guest whose limits from `manage` override the new `settings`. An exception to a profile is what `manage` is
/// for, so a guest without a section counts only if these values differ from the `earlier` ones.
fn warn_of_overrides(
    agent: &Agent,
    snapshot: &Snapshot,
    earlier: Option<&Settings>,
    settings: &Settings,
) {
    let guests = agent.guests();
    for (vm, limits) in snapshot.limits.iter().filter(|(vm, _)| guests.is_here(**vm)) {
        let overridden = |settings: &Settings| match settings.selection(&guests.candidate(*vm)?) {
            Selection::Managed(own) => Some(limits.admin.overridden(&own)),
            _ => None,
        };
        let Some(values) = overridden(settings).filter(|values| !values.is_empty()) else {
            continue;
        };
        if settings.vms.contains_key(vm) || earlier.is_some_and(|it| overridden(it) != Some(values))
        {
            let line = overridden_by_manage(*vm, limits.admin, values);
            tracing::warn!(VMID = vm.get(), "{} {vm} {line}", agent.kind_of(*vm));
        }
    }
}

/// Warns once about each section under `vms` whose guest does not exist, or is on this node and not managed.
fn warn_of_unused_sections(agent: &Agent, settings: &Settings, warned: &mut BTreeSet<VmId>) {
    let guests = agent.guests();
    let earlier = std::mem::take(warned);
    for vm in settings.vms.keys().copied().filter(|vm| state_of(agent, *vm).is_none()) {
        let why = if guests.exists(vm) {
            let guest = if guests.is_here(vm) { guests.candidate(vm) } else { None };
            guest.and_then(|guest| settings.unused_section(&guest))
        } else {
            Some(
                "has settings, but this cluster has no such guest: correct or remove its section"
                    .to_owned(),
            )
        };
        let Some(why) = why else { continue };
        warned.insert(vm);
        if !earlier.contains(&vm) {
            tracing::warn!(VMID = vm.get(), "{} {vm} {why}", agent.kind_of(vm));
        }
    }
}

/// Logs each guest of this node that stays released although `select.vms` has it, once.
fn log_released(agent: &Agent, settings: &Settings, logged: &mut BTreeSet<VmId>) {
    let guests = agent.guests();
    let is_selected = |vm: &VmId| {
        guests.is_here(*vm)
            && guests.candidate(*vm).is_some_and(|guest| settings.is_released_but_listed(&guest))
    };
    let released: BTreeSet<_> = guests.released().filter(is_selected).collect();
    let new: Vec<_> = released.difference(logged).copied().collect();
    match new[..] {
        [] => {}
        [vm] => {
            tracing::info!(VMID = vm.get(), "{} {vm} {}", agent.kind_of(vm), stays_released(vm))
        }
        _ => tracing::info!("{}", present::stay_released(&new)),
    }
    *logged = released;
}
