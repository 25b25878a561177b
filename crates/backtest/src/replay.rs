//! Runs the decision code of the daemon over a history: policies, gates, cooldowns, limits and methods.
//!
//! The need is constant between two samples of the trace. Ticks and changes follow the daemon's [`Schedule`], but no
//! sample of a guest under pressure brings a tick forward. A tick gets CPU usage as means over seconds and memory usage at
//! the time of the tick, both limited by the allocation, and no data of the future. A change is effective after the time
//! that its method needs; then the decision code gets the result, as in the daemon.
//!
//! Most ticks change nothing. While the size fits, the replay runs only the ticks that end a peak. Otherwise it runs the
//! first ticks of each time span of constant usage, and then the last one. If this tick decides nothing, the ticks before
//! it would not have decided either. If it decides, the replay restores the state before the time span and searches the
//! first tick that decides.

mod calm;

use std::io::Write;
use std::time::Duration;

use vm_autoscale_decide::{self as decide, Learned};
use vm_autoscale_model::{
    ConfiguredOptions, GuestKind, Method, Moment, Plan, PolicyKind, ProgramQuestion, Reason,
    Resource, Settings, VmSettings, milliseconds,
};
use vm_autoscale_pve::dialog::Dialog;
use vm_autoscale_schedule::ticks::{Schedule, VirtualRunner};

use super::bill::{Grid, SizeHistory};
use super::meter::Meter;
use super::snapshots::{self, Origin, SimulatedNode};
use super::trace::Demand;
use super::{limits, method_times};
use calm::SteadyConditions;

/// The longest time span for one tick. Policies that use the time of day have longer periods.
const LONGEST_SPAN: Duration = Duration::from_secs(300);

/// The longest time span for one tick while the size fits. An outlook does not contain the shrink that follows a later drop
/// of the usage, so the span is shorter than the shortest window of `adaptive`.
const LONGEST_CALM_SPAN: Duration = Duration::from_secs(25 * 60);

/// The time after a change of CPU usage or allocation until `threshold` has a new mean: it ignores up to two seconds, and
/// measures for three.
const SETTLES: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
pub struct Replay<'a> {
    pub kind: GuestKind,
    pub resource: Resource,
    pub settings: &'a Settings,
    pub own: &'a VmSettings,
    /// The start of the need, for the windows of a schedule.
    pub begin: Moment,
}

impl Replay<'_> {
    /// The allocations of the agent for `demand`.
    pub fn size_history(&self, demand: &Demand) -> SizeHistory {
        self.size_history_from(demand, self.start(demand))
    }

    /// The allocations for a VM with the size `start` at the beginning.
    pub fn size_history_from(&self, demand: &Demand, start: f64) -> SizeHistory {
        self.run(demand, self.origin(start)).0
    }

    /// A guest with the size `start`, whose configured size is its maximum.
    pub(super) fn origin(&self, start: f64) -> Origin {
        let configured = limits::configured(self.own);
        Origin {
            configured: ConfiguredOptions {
                kind: self.kind,
                cores: self.own.cpu.max.map(|_| configured.max_vcpus),
                ..configured
            },
            size: start,
            shrinks: true,
        }
    }

    /// The allocations, and the failure of the policy program if it failed.
    pub(super) fn run(&self, demand: &Demand, origin: Origin) -> (SizeHistory, Option<String>) {
        self.run_with(demand, origin, self.longest_span())
    }

    /// A policy program is queried at every tick, because its rule is unknown.
    fn longest_span(&self) -> Duration {
        match self.own.policy {
            PolicyKind::Command => Duration::ZERO,
            PolicyKind::Adaptive | PolicyKind::Threshold => LONGEST_SPAN,
        }
    }

    /// The size at the start, within the limits at that time.
    pub fn start(&self, demand: &Demand) -> f64 {
        let active = self.own.scheduled_at(self.begin, &self.settings.zone);
        Grid::from_settings(self.resource, &active.settings).start(self.resource, demand)
    }

    /// The time from a decision until the guest has the new size.
    pub fn until_live(&self) -> Duration {
        let usual = match (self.kind, self.resource) {
            (GuestKind::Qemu, Resource::Cpu) => Method::Vcpus,
            (GuestKind::Qemu, Resource::Memory) => Method::Balloon,
            (GuestKind::Lxc, Resource::Cpu) => Method::ContainerCpuLimit,
            (GuestKind::Lxc, Resource::Memory) => Method::Limit,
        };
        method_times::until_live(snapshots::method(self.guest(), self.own).unwrap_or(usual))
    }

    fn guest(&self) -> (GuestKind, Resource) {
        (self.kind, self.resource)
    }

    /// The allocations, if one tick covers at most `longest_span` of constant usage.
    fn run_with(
        &self,
        demand: &Demand,
        origin: Origin,
        longest_span: Duration,
    ) -> (SizeHistory, Option<String>) {
        let settings = snapshots::settings(self.settings, self.own, self.guest());
        let grid = Grid::within_limits(self.resource, self.own);
        let Some(snapshots) = SimulatedNode::new(self.resource, grid, origin, self.own) else {
            return (SizeHistory::new(), None);
        };
        let calm_settings = Settings { check_interval: LONGEST_CALM_SPAN, ..settings.clone() };
        let held = snapshots.allocated_size();
        let run = Run {
            replay: self,
            tick: milliseconds(settings.check_interval).max(1),
            settings: &settings,
            calm_settings: &calm_settings,
            snapshots,
            demand,
            meter: Meter::new(demand),
            learned: Learned::default(),
            allocations: vec![(0, held)],
            held,
            last_tick: None,
            schedule: Schedule::default(),
            changes: VirtualRunner::default(),
            calm: None,
            constant: (0, 0),
            window_changes: None,
            program: None,
        };
        run.run_until(demand.end(), milliseconds(longest_span))
    }
}

/// The state of a replay. Times are in milliseconds since the start.
struct Run<'a> {
    replay: &'a Replay<'a>,
    settings: &'a Settings,
    /// The settings for a tick after a long span, which must not count as an interruption in the measurements.
    calm_settings: &'a Settings,
    tick: i64,
    snapshots: SimulatedNode,
    demand: &'a Demand,
    meter: Meter<'a>,
    learned: Learned,
    allocations: SizeHistory,
    /// The allocation.
    held: f64,
    /// The time of the last tick.
    last_tick: Option<i64>,
    schedule: Schedule,
    changes: VirtualRunner,
    /// The conditions under which the VM keeps its size, by the last tick.
    calm: Option<SteadyConditions>,
    /// The end of the current constant usage, and the time after which ticks can be skipped.
    constant: (i64, i64),
    /// The next time at which a window of the schedule opens or closes, if it was computed.
    window_changes: Option<i64>,
    /// The running policy program, or its failure.
    program: Option<Result<Dialog, String>>,
}

impl Run<'_> {
    fn run_until(mut self, end: i64, longest_span: i64) -> (SizeHistory, Option<String>) {
        loop {
            let next = self.next_tick();
            if next >= end {
                return (self.allocations, self.program.and_then(Result::err));
            }
            let mut plan = if let Some(tick) = self.next_calm_tick(end, longest_span) {
                self.decide_with(self.calm_settings, tick)
            } else {
                let last = self.last_tick_of_span(next, longest_span).min(end - 1);
                self.advance(next, next + (last - next).max(0) / self.tick * self.tick)
            };
            let decided = span(self.last_tick.unwrap_or(next));
            let was_idle = self.live().is_none();
            self.changes.now = decided;
            self.schedule.begin_changes(&mut plan, &mut self.changes);
            self.schedule.record_tick(decided, span(self.tick));
            if was_idle && let Some((change, _)) = self.changes.running().first() {
                self.snapshots.begin(change);
            }
        }
    }

    /// The time at which the change in progress is effective.
    fn live(&self) -> Option<i64> {
        let (change, begun) = self.changes.running().first()?;
        Some(milliseconds(*begun + method_times::until_live(change.method)))
    }

    /// The next regular tick, or the earlier one that follows the end of a change.
    fn next_tick(&self) -> i64 {
        let regular = milliseconds(self.schedule.regular_tick());
        self.live().map_or(regular, |live| live.min(regular))
    }

    /// The next tick that matters before `end`, if the VM keeps its size until then.
    fn next_calm_tick(&self, end: i64, longest_span: i64) -> Option<i64> {
        let (last_tick, (changed, _)) = self.last_tick.zip(self.allocations.last())?;
        let is_settled = last_tick >= changed + self.tick + milliseconds(SETTLES);
        // An outlook contains neither daily peaks nor the windows of a schedule.
        let own = self.replay.own;
        let uses_clock =
            own.cpu.rule.predict || own.memory.rule.predict || !own.schedule.is_empty();
        if self.live().is_some() || !is_settled || uses_clock || longest_span <= self.tick {
            return None;
        }
        let latest = (last_tick + milliseconds(LONGEST_CALM_SPAN)).min(end - 1);
        self.calm.as_ref()?.next_tick(self.demand, last_tick, latest, self.tick)
    }

    /// The last tick from `next` on with the same usage, allocation and limits.
    fn last_tick_of_span(&mut self, next: i64, longest_span: i64) -> i64 {
        let Some(last_tick) = self.last_tick else {
            return next;
        };
        if self.live().is_some() || longest_span <= self.tick {
            return next;
        }
        let constant = match self.replay.resource {
            // The mean until the end of the constant usage is the same.
            Resource::Cpu => self.meter.constant_until(last_tick),
            // A reading at the end is different.
            Resource::Memory => self.meter.constant_until(next) - 1,
        };
        if self.constant.0 != constant {
            // The first tick with another usage or allocation always runs.
            let first = match (self.replay.own.policy, self.replay.resource) {
                (PolicyKind::Threshold, Resource::Cpu) => milliseconds(SETTLES),
                _ => self.tick,
            };
            self.constant = (constant, next + first);
        }
        if next < self.constant.1 {
            return next;
        }
        // Spans end at multiples of the longest span, because policies that use the time of day change at such times.
        let aligned = (last_tick / longest_span + 1) * longest_span;
        constant.min(aligned).min(self.before_window_changes(next))
    }

    /// The last time with the same limits as at `next`.
    fn before_window_changes(&mut self, next: i64) -> i64 {
        if self.replay.own.schedule.is_empty() {
            return i64::MAX;
        }
        if self.window_changes.is_none_or(|at| at <= next) {
            let changes = self.replay.own.changes_at(self.moment(next), &self.settings.zone);
            self.window_changes = changes.map(|at| at.as_millis() - self.replay.begin.as_millis());
        }
        self.window_changes.map_or(i64::MAX, |at| at - 1)
    }

    fn moment(&self, at: i64) -> Moment {
        self.replay.begin + span(at)
    }

    /// Continues to the first tick from `next` to `last` that decides something, or to `last`. Returns the plan of that
    /// tick.
    fn advance(&mut self, next: i64, last: i64) -> Plan {
        if last <= next {
            return self.decide_at(next);
        }

        // Try to skip the whole span with one decision at its end.
        let before = (self.learned.clone(), self.last_tick);
        let plan = self.decide_at(last);
        if is_quiet(&plan) {
            return plan;
        }

        // Search the first tick that decides, from the state before the time span.
        let mut quiet = next - self.tick;
        let mut decides = last;
        while decides - quiet > self.tick {
            let middle = quiet + (decides - quiet) / self.tick / 2 * self.tick;
            (self.learned, self.last_tick) = before.clone();
            if is_quiet(&self.decide_at(middle)) { quiet = middle } else { decides = middle }
        }
        (self.learned, self.last_tick) = before;
        if quiet >= next {
            self.decide_at(quiet);
        }
        self.decide_at(decides)
    }

    /// Runs the tick at `now` with the measurements since the last tick.
    fn decide_at(&mut self, now: i64) -> Plan {
        self.decide_with(self.settings, now)
    }

    fn decide_with(&mut self, settings: &Settings, now: i64) -> Plan {
        let last_tick = self.last_tick.unwrap_or(now);
        let resource = self.replay.resource;
        self.meter.clear();
        let mut measured = last_tick;
        if let Some(live) = self.live().filter(|live| *live <= now)
            && let Some(change) = self.changes.end_if_begun_by(span(now))
        {
            if resource == Resource::Cpu {
                self.meter.cpu(last_tick, live, self.held);
                self.meter.forget_throttling();
            }
            measured = live;
            let done = self.snapshots.apply(change, self.moment(live));
            self.learned.record_outcome(&done);
            self.held = self.snapshots.allocated_size();
            self.allocations.push((live, self.held));
            self.constant = (0, 0);
        }
        match resource {
            Resource::Cpu => self.meter.cpu(measured, now, self.held),
            Resource::Memory => self.meter.memory(now, self.held),
        }
        self.last_tick = Some(now);
        let at = self.moment(now);
        let snapshot = self.snapshots.snapshot(at, &self.meter);
        let plan = decide::plan(snapshot, &mut self.learned, settings, at);
        let calm = |verdict| SteadyConditions::from_verdict(verdict, self.held, self.replay.begin);
        self.calm = plan.verdicts.iter().find_map(calm);
        for question in &plan.questions {
            self.store_program_answer(question);
        }
        plan
    }

    /// Asks the policy program. The next tick uses the answer, as in the daemon.
    fn store_program_answer(&mut self, question: &ProgramQuestion) {
        // Without a reader, the line is lost.
        let log = |line: &str| drop(writeln!(std::io::stderr(), "{line}"));
        let start = || Dialog::start(&question.program, log);
        let answer = match self.program.get_or_insert_with(start) {
            Ok(dialog) => dialog.query_program(question),
            Err(why) => Err(why.clone()),
        };
        if let Err(why) = &answer {
            self.program = Some(Err(why.clone()));
        }
        self.snapshots.record_answer(question, answer);
    }
}

/// The time from the start until the millisecond `at`.
fn span(at: i64) -> Duration {
    Duration::from_millis(u64::try_from(at).unwrap_or(0))
}

/// Whether a plan changes nothing and does not wait for a second low reading.
fn is_quiet(plan: &Plan) -> bool {
    let mut reasons = plan.verdicts.iter().map(|verdict| &verdict.reason);
    plan.changes.is_empty() && reasons.all(|reason| *reason != Reason::FirstLowReading)
}

#[cfg(test)]
mod tests;
