//! Turns verdicts into events: a problem is reported once when it has lasted, and once when it ends.

mod absence;
mod container_kills;
mod earlier;
mod host_kills;
mod ordinary;
mod shortages;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use vm_autoscale_model::failover::FailoverRisk;
use vm_autoscale_model::report::{GuestNeed, NeedReport};
use vm_autoscale_model::{
    Event, EventKind, Hold, Moment, Plan, Problem, ProblemEnd, ProgramAnswer, Reason, Resource,
    Selection, Settings, Snapshot, Verdict, VmId, VmRef, VmView,
};
use vm_autoscale_present as present;
use vm_autoscale_present::event;
use vm_autoscale_present::{rightsize_problem, way_to_grow};

use super::state::LastingProblem;
use absence::{Absence, absence};
use container_kills::{ContainerKills, Counters};
use earlier::EarlierProblems;
use host_kills::{HostKills, Kill};
use ordinary::{is_ordinary, is_under_pressure};
use shortages::{Shortages, Warned};

/// The shortest time between two events about processes that the node has killed in a container.
const KILLS_EVERY: Duration = Duration::from_secs(60);
/// The time that a shortage must last before it is reported.
const SUSTAINED: Duration = Duration::from_secs(60);
/// The time that a VM must be unmeasurable before it is reported: longer than a start, a stop or a migration takes.
const UNMEASURED: Duration = Duration::from_secs(20);
/// The time that a VM must miss its configured size before it is reported. A short backup is no problem.
const KEPT_SMALL: Duration = Duration::from_secs(600);
/// The time that a node gets after its boot to join the cluster.
const JOINS_WITHIN: Duration = Duration::from_secs(180);
/// If a problem returns within this time after its end, it counts as recurring. A recurring problem ends only after it
/// was absent for as long.
const RECURRENCE_WINDOW: Duration = Duration::from_secs(3600);
/// The age at which a skipped change is no longer wanted. The change is decided again in each tick, so an older one is
/// obsolete.
const SKIP_VALID: Duration = Duration::from_secs(30);

/// The problems that were found in one tick, each with its VM.
type TickProblems = BTreeMap<Problem, (Option<VmRef>, EventKind)>;

/// A problem that has not ended.
#[derive(Debug, Clone)]
struct Ongoing {
    vm: Option<VmRef>,
    since: Moment,
    last_found: Moment,
    /// The first evaluation after that time.
    gone: Option<Moment>,
    reported: bool,
    /// Whether the problem returned less than [`RECURRENCE_WINDOW`] after its end.
    returned: bool,
    kind: EventKind,
}

impl Ongoing {
    fn sentence(&self) -> String {
        let guest = self.vm.as_ref().map(|vm| vm.kind).unwrap_or_default();
        event::sentence(&self.kind, guest)
    }
}

/// The problems that exist now.
#[derive(Debug, Default)]
pub struct ProblemTracker {
    problems: BTreeMap<Problem, Ongoing>,
    earlier: EarlierProblems,
    /// The end times of problems that were reported.
    ended: BTreeMap<Problem, Moment>,
    /// The changes that were decided but not made: the reason, and the last time.
    skipped: BTreeMap<(VmId, Resource), (String, Moment)>,
    /// The problems that other parts of the agent found, with the reason.
    noted: BTreeMap<Problem, String>,
    shortages: Shortages,
    logged: crate::HourlyWarnings,
    host_kills: HostKills,
    container_kills: ContainerKills,
    /// The verdicts about the guests of this node, managed or not.
    report: Option<Arc<NeedReport>>,
    /// Whether the cluster was seen without quorum since [`Problem::Quorum`] began. Otherwise /etc/pve was unreadable.
    has_lost_quorum: bool,
    booted: Option<Moment>,
    evaluated: Moment,
}

impl ProblemTracker {
    /// A tracker that does not repeat the problems that are open at the end of `events`.
    pub fn resume(events: &[Event]) -> Self {
        Self {
            earlier: EarlierProblems::in_events(events),
            shortages: Shortages::in_events(events),
            ..Self::default()
        }
    }

    /// Stores that a change of `resource` of `vm` was not made at `at`, because of `why`.
    pub fn note_skipped(&mut self, vm: VmId, resource: Resource, why: &str, at: Moment) {
        self.skipped.insert((vm, resource), (why.to_owned(), at));
    }

    /// Stores whether `problem` exists, which another part of the agent detects: the reason, or `None` without the
    /// problem.
    pub fn set_problem(&mut self, problem: Problem, why: Option<String>) {
        match why {
            Some(why) => self.noted.insert(problem, why),
            None => self.noted.remove(&problem),
        };
    }

    pub fn note_boot(&mut self, at: Moment) {
        self.booted = Some(at);
    }

    /// Stores the present verdicts about the guests of this node.
    pub fn note_report(&mut self, report: Option<Arc<NeedReport>>) {
        self.report = report;
    }

    /// Stores the kernel's `count` of OOM kills among the VMs, and the `running` VMs of this node with their uptimes. `guest`
    /// describes a VM that is still on this node.
    pub fn note_host_kills(
        &mut self,
        now: Moment,
        count: Option<u64>,
        running: BTreeMap<VmId, Option<Duration>>,
        guest: impl Fn(VmId) -> Option<VmRef>,
    ) {
        for victim in self.host_kills.follow(now, count, running, guest) {
            self.begin_anew(&Problem::Killed(victim));
        }
    }

    /// Stores the kernel's counters `oom` and `oom_kill`: their `total` for all containers, and what `read` gives for each of
    /// those that are `running`. `guest` describes a container.
    pub fn note_container_kills(
        &mut self,
        now: Moment,
        total: Counters,
        running: impl Iterator<Item = VmId>,
        read: impl Fn(VmId) -> Option<Counters>,
        guest: impl Fn(VmId) -> VmRef,
    ) {
        for victim in self.container_kills.follow(now, total, running, read) {
            let kill = Kill::in_container(guest(victim), now);
            // The OOM killer can end many processes within seconds.
            let earlier = self.host_kills.recent.get(&Some(victim));
            if earlier.is_none_or(|earlier| now.since(earlier.at) >= KILLS_EVERY) {
                self.host_kills.recent.insert(Some(victim), kill);
                self.begin_anew(&Problem::Killed(Some(victim)));
            }
        }
    }

    /// Has `problem` reported although it lasts: each kill is reported, also the second one of a guest.
    fn begin_anew(&mut self, problem: &Problem) {
        self.problems.remove(problem);
        self.ended.remove(problem);
        self.earlier.confirm(problem);
    }

    /// Compares an evaluation with the earlier ones, and returns the events to report.
    pub fn events(&mut self, snapshot: &Snapshot, plan: &Plan, settings: &Settings) -> Vec<Event> {
        let now = snapshot.at;
        self.follow_clock(now);
        let found = self.find(snapshot, plan, settings);
        let event =
            |vm: Option<VmRef>, kind| Event { at: now, node: snapshot.node.clone(), vm, kind };
        let ended = self.ended(&found, snapshot, plan).into_iter();
        let earlier = self.earlier.ended(self.problems.keys(), snapshot, plan);
        let ended = ended.chain(earlier).chain(self.shortages(snapshot, plan));
        let mut events: Vec<Event> = ended.map(|(vm, kind)| event(vm, kind)).collect();

        // Report each problem once, after it has lasted long enough.
        let is_paused = snapshot.cluster.pause.is_some();
        let is_joining = self.booted.is_some_and(|at| now.since(at) < JOINS_WITHIN);
        for (what, (vm, kind)) in found {
            // A guest problem can turn into a node problem.
            if vm.is_none()
                && let Some(problem) = self.problems.get_mut(&what)
            {
                problem.vm = None;
            }
            let delay = if may_be_booting(&what, snapshot) {
                VmView::LONGEST_BOOT
            } else if is_joining && what == Problem::Quorum {
                JOINS_WITHIN
            } else if is_paused && matches!(what, Problem::KeptSmall(_, Resource::Memory)) {
                // Only the admin can end a pause, and the guest's OOM killer can end a process within seconds.
                Duration::ZERO
            } else {
                report_delay(&what)
            };
            // A program can be killed long before this counts as a problem.
            if let Problem::UnconfirmedNeed(id) = &what
                && let Some(guest) = &vm
                && !self.problems.contains_key(&what)
                && self.logged.is_new(&what.to_string())
            {
                tracing::info!(VMID = id.get(), "{guest}: {}", event::sentence(&kind, guest.kind));
            }
            let returned = self.ended.contains_key(&what);
            let problem = self.problems.entry(what.clone()).or_insert_with(|| Ongoing {
                vm,
                since: now,
                last_found: now,
                gone: None,
                reported: false,
                returned,
                kind: kind.clone(),
            });
            problem.kind = kind;
            problem.last_found = now;
            problem.gone = None;
            if !problem.reported && now.since(problem.since) >= delay {
                problem.reported = true;
                match self.earlier.confirm(&what) {
                    Some(reported) => problem.since = problem.since.min(reported),
                    None if !self.shortages.admits(problem.vm.as_ref(), &problem.kind, now) => {}
                    None => events.push(event(problem.vm.clone(), problem.kind.clone())),
                }
            }
        }
        events
    }

    /// Moves all stored times back with a clock that was set back, so that each problem keeps its age.
    fn follow_clock(&mut self, now: Moment) {
        let back = std::mem::replace(&mut self.evaluated, now).since(now);
        self.times().for_each(|at| *at = *at - back);
    }

    /// Moves all stored times with a clock that was set forward by `advance`.
    pub fn postpone(&mut self, advance: Duration) {
        self.times().for_each(|at| *at = *at + advance);
    }

    fn times(&mut self) -> impl Iterator<Item = &mut Moment> {
        let ongoing = self
            .problems
            .values_mut()
            .flat_map(|p| [&mut p.since, &mut p.last_found].into_iter().chain(&mut p.gone));
        let skipped = self.skipped.values_mut().map(|(_, at)| at);
        ongoing.chain(skipped).chain(self.ended.values_mut()).chain(&mut self.earlier.started)
    }

    /// The warnings about guests that have lacked memory or lost a program.
    fn shortages(&mut self, snapshot: &Snapshot, plan: &Plan) -> Vec<(Option<VmRef>, EventKind)> {
        self.shortages.retain(snapshot.at, |vm| snapshot.vms.contains_key(&vm));
        let obstacle = plan.account.as_ref().map(|it| it.counts_on.obstacle).unwrap_or_default();
        let warning = |vm: &VmView| {
            let verdict = plan.verdict(vm.id, Resource::Memory)?;
            let assessed = self.report.as_ref().and_then(|report| report.guest(vm.id));
            let event = self.shortages.follow(vm, verdict, obstacle, assessed, snapshot.at)?;
            Some((Some(vm_ref(vm)), event))
        };
        snapshot.vms.values().filter(|vm| vm.owner == snapshot.node).filter_map(warning).collect()
    }

    /// Whether `problem` was reported and has not ended.
    pub fn is_reported(&self, problem: &Problem) -> bool {
        self.problems.get(problem).is_some_and(|it| it.reported)
    }

    /// The problems that were reported and have not ended. Another node can be off on purpose, so that is only an event.
    pub fn lasting_problems(&self) -> Vec<LastingProblem> {
        let reported = self.problems.iter().filter(|(_, problem)| problem.reported);
        let reported = reported.filter(|(what, _)| !matches!(what, Problem::NodeOffline(_)));
        let lasting = |(what, problem): (&Problem, &Ongoing)| LastingProblem {
            what: what.to_string(),
            vm: problem.vm.as_ref().map(|vm| vm.id),
            since: problem.since,
            comes_and_goes: problem.returned,
            why: problem.sentence(),
        };
        let mut problems: Vec<_> = reported.map(lasting).collect();
        // A lasting problem already shows a shortage that has had no other warning.
        let is_shown = |warned: &&Warned| {
            !problems.iter().any(|it| {
                it.vm == Some(warned.vm.id)
                    && warned.is_only_limit
                    && Problem::from(it.what.clone()).resource() == Some(Resource::Memory)
            })
        };
        let shortages = self.shortages.shown().filter(is_shown).map(|warned| LastingProblem {
            what: Problem::Shortage(warned.vm.id).to_string(),
            vm: Some(warned.vm.id),
            since: warned.at,
            comes_and_goes: false,
            why: warned.why.clone(),
        });
        let shortages: Vec<_> = shortages.collect();
        problems.extend(shortages);
        // Up to 0.3.0, this name stood for every obstacle to a failover.
        let general = Problem::Failover(FailoverRisk::Memory);
        let is_failover =
            |it: &&LastingProblem| matches!(Problem::from(it.what.clone()), Problem::Failover(_));
        let other = if !self.is_reported(&general) {
            problems.iter().find(is_failover).cloned()
        } else {
            None
        };
        problems.extend(other.map(|other| LastingProblem { what: general.to_string(), ..other }));
        problems
    }

    /// Removes the problems that have ended, and returns the events for those that were reported.
    fn ended(
        &mut self,
        found: &TickProblems,
        snapshot: &Snapshot,
        plan: &Plan,
    ) -> Vec<(Option<VmRef>, EventKind)> {
        let now = snapshot.at;
        let mut events = Vec::new();
        self.ended.retain(|_, at| now.since(*at) < RECURRENCE_WINDOW);
        self.has_lost_quorum &= self.problems.contains_key(&Problem::Quorum);
        self.has_lost_quorum |= snapshot.cluster.quorate.get() == Some(false);
        let ended = &mut self.ended;
        let has_lost_quorum = self.has_lost_quorum;
        let report = self.report.as_deref();
        self.problems.retain(|what, problem| {
            if found.contains_key(what) {
                return true;
            }
            let gone = *problem.gone.get_or_insert(now);
            let absent = now.since(problem.last_found);
            let absence = absence(what, problem.vm.as_ref(), snapshot, plan);
            // A problem does not return after a release, a move or the undo of `rightsize`.
            let can_return = match (what, &absence) {
                (Problem::Rightsized(vm), _) => report
                    .and_then(|report| report.guest(*vm))
                    .is_some_and(|guest| guest.rightsized.is_some()),
                (Problem::HostFull(_), _) => true,
                (_, Absence::NotJudged(ProblemEnd::NotManaged | ProblemEnd::Moved)) => false,
                _ => true,
            };
            let damped =
                problem.reported && problem.returned && can_return && absent < RECURRENCE_WINDOW;
            // A single contrary reading, such as a second of less load, does not end a shortage.
            let interrupted = absent < report_delay(what) / 6;
            if damped || interrupted {
                return true;
            }
            let why = match absence {
                Absence::Hidden if problem.reported => return true,
                // This problem concerns the node. After the VM has left, the node has capacity again.
                Absence::NotJudged(_) if matches!(what, Problem::HostFull(_)) => None,
                Absence::Solved if *what == Problem::Quorum && !has_lost_quorum => {
                    Some(ProblemEnd::EtcPveAnswers)
                }
                Absence::Solved if lacks_method(what, plan) => Some(ProblemEnd::OtherObstacle),
                Absence::Hidden | Absence::Solved => None,
                Absence::Replaced => Some(ProblemEnd::OtherObstacle),
                Absence::NotJudged(why) => Some(why),
            };
            if problem.reported {
                ended.insert(what.clone(), now);
                let kind = EventKind::Recovered {
                    what: what.clone(),
                    after: gone.since(problem.since),
                    why,
                };
                events.push((problem.vm.clone(), kind));
            }
            false
        });
        events
    }

    /// A guest that need not be managed, as the report describes it.
    fn unmanaged(&self, id: VmId) -> VmRef {
        let guest = self.report.as_ref().and_then(|report| report.guest(id));
        VmRef {
            id,
            name: guest.map(|guest| guest.name.clone()).unwrap_or_default(),
            tags: guest.map(|guest| guest.tags.clone()).unwrap_or_default(),
            kind: guest.map(|guest| guest.kind).unwrap_or_default(),
        }
    }

    /// The problems of this tick.
    fn find(&mut self, snapshot: &Snapshot, plan: &Plan, settings: &Settings) -> TickProblems {
        let now = snapshot.at;
        let vm_ref = |id: VmId| snapshot.vms.get(&id).map(vm_ref);
        let kind = |id: VmId| snapshot.vms.get(&id).map(VmView::kind).unwrap_or_default();
        let mut found = TickProblems::new();
        let mut degraded = |problem: Problem, vm: Option<VmRef>, why: String| {
            let what = problem.clone();
            found.insert(problem, (vm, EventKind::Degraded { what, why }));
        };

        // Problems of the cluster and the node.
        if let Some(why) = present::quorum_problem(&snapshot.cluster.quorate) {
            degraded(Problem::Quorum, None, why);
        }
        if let Some(pause) = &snapshot.cluster.pause
            && pause.is_in_doubt()
        {
            degraded(Problem::Pause, None, present::possible_pause(&pause.by));
        }
        for (problem, why) in &self.noted {
            match problem {
                Problem::NextStart(vm) | Problem::NotSelected(vm) => {
                    let guest = vm_ref(*vm).unwrap_or_else(|| self.unmanaged(*vm));
                    degraded(problem.clone(), Some(guest), why.clone());
                }
                _ => degraded(problem.clone(), None, why.clone()),
            }
        }

        // Problems of single VMs.
        let report = self.report.as_deref();
        for guest in report.iter().flat_map(|report| &report.guests) {
            if let Some(why) = rightsize_problem(guest, now) {
                let vm = self.unmanaged(guest.vmid);
                degraded(Problem::Rightsized(guest.vmid), Some(vm), why);
            }
        }
        for (victim, kill) in &self.host_kills.recent {
            degraded(Problem::Killed(*victim), kill.vm.clone(), kill.why.clone());
        }
        for vm in snapshot.vms.values() {
            if let Some(Hold::HandOver { why }) = &vm.hold
                && vm.owner == snapshot.node
            {
                degraded(Problem::Facts(vm.id), vm_ref(vm.id), present::unchanged(why));
            }
        }
        for vm in snapshot.vms.values() {
            if let Some(why) = program_problem(vm, settings) {
                degraded(Problem::Program(vm.id), vm_ref(vm.id), why);
            }
        }
        // A change that was skipped right after a clock step has the new time, so `postpone` moves it into the future.
        self.skipped.retain(|_, (_, at)| now.since(*at).max(at.since(now)) < SKIP_VALID);
        for ((vm, resource), (why, _)) in &self.skipped {
            let why = present::blocked_change(kind(*vm), *resource, why);
            degraded(Problem::ChangeBlocked(*vm, *resource), vm_ref(*vm), why);
        }

        // Problems that the decisions reveal.
        for verdict in &plan.verdicts {
            if verdict.leaves_vcpus_offline {
                let is_windows = snapshot.vms.get(&verdict.vm).is_some_and(VmView::is_windows);
                let why = vm_autoscale_model::offline_vcpus(verdict.vm, is_windows);
                degraded(Problem::OfflineVcpus(verdict.vm), vm_ref(verdict.vm), why);
            }
            if let Some(why) = present::kept_small(kind(verdict.vm), verdict) {
                degraded(Problem::KeptSmall(verdict.vm, verdict.resource), vm_ref(verdict.vm), why);
            }
        }
        for verdict in &plan.verdicts {
            let assessed = || report.and_then(|report| report.guest(verdict.vm));
            let problem = match snapshot.vms.get(&verdict.vm) {
                Some(vm) if is_ordinary(verdict, vm, settings) => {
                    let what = Problem::AtMax(verdict.vm, verdict.resource);
                    is_under_pressure(verdict, vm).then(|| shortage(what, verdict, assessed()))
                }
                _ => problem(verdict, settings, assessed),
            };
            if let Some((what, kind)) = problem {
                found.insert(what, (vm_ref(verdict.vm), kind));
            }
        }
        if let Some(full) = &plan.full {
            let resource = Resource::Memory;
            let (vm, why) = match found.remove(&Problem::HostFull(resource)) {
                Some((vm, EventKind::HostLimit { why, .. })) => (vm, format!("{why}; {full}")),
                _ => (None, full.to_string()),
            };
            // The users of one guest must not read about another guest.
            let vm = if full.migration.is_none() { vm } else { None };
            found.insert(Problem::HostFull(resource), (vm, EventKind::HostLimit { resource, why }));
        }
        found
    }
}

fn vm_ref(vm: &VmView) -> VmRef {
    VmRef { id: vm.id, name: vm.name.clone(), tags: vm.tags.clone(), kind: vm.kind() }
}

/// Whether `problem` has ended although its guest still has no method, as when new options wait for a power cycle.
fn lacks_method(problem: &Problem, plan: &Plan) -> bool {
    let Problem::Unmeasured(vm, resource) = problem else { return false };
    plan.verdict(*vm, *resource).is_some_and(|verdict| verdict.method.is_none())
}

/// The time that a problem must last before it is reported.
fn report_delay(problem: &Problem) -> Duration {
    match problem {
        // The parts that report the last two problems have already waited.
        Problem::Quorum | Problem::Pause | Problem::History | Problem::PveApi => Duration::ZERO,
        Problem::SaveGuard => Duration::ZERO,
        Problem::Killed(_) | Problem::Rightsized(_) | Problem::OfflineVcpus(_) => Duration::ZERO,
        Problem::Unmeasured(..) | Problem::Unreadable(_) | Problem::NotSelected(_) => UNMEASURED,
        Problem::KeptSmall(..) => KEPT_SMALL,
        _ => SUSTAINED,
    }
}

/// Whether `problem` is only that a guest sends no statistics, although its QEMU answers. Each boot looks like this, also a
/// reboot in the same QEMU process.
fn may_be_booting(problem: &Problem, snapshot: &Snapshot) -> bool {
    let Problem::Unmeasured(vm, Resource::Memory) = problem else {
        return false;
    };
    snapshot.vms.get(vm).is_some_and(|vm| {
        let need = vm.memory.need.value();
        vm.memory.balloon.actual.value().is_some() && need.is_none_or(|need| need.includes_cache)
    })
}

/// The failure of the VM's policy program, if it does not answer. The reason of a decision can be another one.
fn program_problem(vm: &VmView, settings: &Settings) -> Option<String> {
    let why = vm.answers.values().find_map(|answer| match answer {
        ProgramAnswer::Failed { why, .. } => Some(why),
        ProgramAnswer::Wants { .. } | ProgramAnswer::Keeps { .. } => None,
    })?;
    let Selection::Managed(own) = settings.selection(&vm.candidate()) else {
        return None;
    };
    Some(present::failed_program(&own.command, why))
}

/// The problem `what` of a guest that is starved below its maximum, with the event.
fn shortage(
    what: Problem,
    verdict: &Verdict,
    assessed: Option<&GuestNeed>,
) -> (Problem, EventKind) {
    let why = present::starved_below_maximum(verdict, assessed);
    (what.clone(), EventKind::Degraded { what, why })
}

/// The problem that a verdict reports, if any, with the event.
fn problem<'a>(
    verdict: &Verdict,
    settings: &Settings,
    assessed: impl Fn() -> Option<&'a GuestNeed>,
) -> Option<(Problem, EventKind)> {
    let vm = verdict.vm;
    let resource = verdict.resource;
    let why = match verdict.reason {
        Reason::AtMax { .. } | Reason::AtCeiling { .. } => way_to_grow(verdict, assessed()),
        Reason::VcpusFollowMemory { .. } => {
            return Some(shortage(Problem::VcpusLackMemory(vm), verdict, assessed()));
        }
        _ => present::verdict_problem(verdict, &settings.host)?,
    };
    let (problem, needed) = match &verdict.reason {
        Reason::AtMax { max, wants, .. } => (Problem::AtMax(vm, resource), Some((*wants, *max))),
        Reason::AtCeiling { ceiling, wants } => {
            (Problem::AtCeiling(vm, resource), Some((*wants, *ceiling)))
        }
        Reason::NoFailoverFit { most, .. } => {
            let needed = (verdict.wanted?, *most);
            (Problem::NoFailoverFit(vm, resource), Some(needed))
        }
        Reason::MemoryNodesFull { .. } => {
            let needed = (verdict.wanted?, verdict.allocation.get()?);
            (Problem::AtCeiling(vm, resource), Some(needed))
        }
        Reason::HostFull { resource, .. } | Reason::WaitsForCapacity { resource, .. } => {
            let resource = *resource;
            let event = EventKind::HostLimit { resource, why };
            return Some((Problem::HostFull(resource), event));
        }
        // The VM has one problem, and not one for each resource.
        Reason::Unreadable { .. } | Reason::BadSettings { .. } if resource == Resource::Cpu => {
            (Problem::Unreadable(vm), None)
        }
        Reason::Unmeasured { .. } | Reason::NoMethod { .. } => {
            (Problem::Unmeasured(vm, resource), None)
        }
        Reason::UnconfirmedNeed { .. } => (Problem::UnconfirmedNeed(vm), None),
        _ => return None,
    };
    let event = match needed {
        Some((wants, limit)) => EventKind::WantsMore { resource, wants, limit, why },
        None => EventKind::Degraded { what: problem.clone(), why },
    };
    Some((problem, event))
}

#[cfg(test)]
mod tests;
