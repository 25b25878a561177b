//! Gives the state of the modelled node to the real decision, and carries out its changes.

use std::time::Duration;

use vm_autoscale_decide::{Learned, memory_margin, plan};
use vm_autoscale_fixture as fixture;
use vm_autoscale_levers::lever_state;
use vm_autoscale_model::ticks::{Schedule, VirtualRunner};
use vm_autoscale_model::{
    Amount, Change, ChangeResult, Cores, CpuMethod, Lever, MemoryNeed, Mib, Moment, Outcome, Power,
    Reading, RunningChange, Settings, Shrink, Snapshot, Source, VmView,
};

use super::{BOOT, Counts, Guest, Node, QEMU, State};

/// The number of the first VM.
const FIRST: u32 = 100;
/// The seconds until a change is live.
const UNTIL_LIVE: usize = 2;
/// The seconds between two statistics of a guest.
const STATISTICS: usize = 2;
/// The daemon decides every second. To save time, the model has this check interval in seconds while nothing is urgent.
const CALM_TICK: usize = 60;
/// The same while guests wait for room, or give way in steps.
const BUSY_TICK: usize = 10;
/// A fall of the available memory by this share of the node causes a tick.
const NOTABLE_FALL: f64 = 0.004;

/// The agent of the node.
pub(super) struct Agent<'a> {
    guests: &'a [Guest],
    snapshot: Snapshot,
    settings: Settings,
    learned: Learned,
    schedule: Schedule,
    changes: VirtualRunner,
    /// The vCPUs of each guest.
    vcpus: Vec<u32>,
    /// The guests that wanted more at the last tick.
    wanting: Vec<bool>,
    /// The second of the last tick, and the memory that was available then.
    last_tick: (usize, f64),
    /// The second at which the last change was live.
    last_change: usize,
}

impl<'a> Agent<'a> {
    pub(super) fn new(
        node: &Node,
        guests: &'a [Guest],
        shrink: Shrink,
        deflate_on_oom: bool,
    ) -> Self {
        let views = (FIRST..)
            .zip(guests)
            .map(|(id, guest)| view(id, guest, deflate_on_oom));
        let mut snapshot = fixture::node(views);
        snapshot.host.memory_total = Mib::from_f64(node.memory);
        snapshot.host.cpus = Cores::whole(1024);
        let mut settings = Settings::default();
        for own in settings.profiles.values_mut() {
            own.shrink = shrink;
            if guests.iter().all(|guest| guest.cores.is_none()) {
                own.cpu.method = CpuMethod::Off;
            }
        }
        Self {
            guests,
            snapshot,
            settings,
            learned: Learned::default(),
            schedule: Schedule::new(span(CALM_TICK)),
            changes: VirtualRunner::default(),
            vcpus: guests.iter().map(|guest| guest.vcpus).collect(),
            wanting: vec![false; guests.len()],
            last_tick: (0, 0.0),
            last_change: 0,
        }
    }

    /// Decides if a tick is due in `second`, and applies the changes that are live in the next second.
    pub(super) fn advance(
        &mut self,
        second: usize,
        states: &mut [State],
        available: f64,
        counts: &mut Counts,
    ) {
        if second.is_multiple_of(STATISTICS) && self.is_due(second, states, available) {
            self.observe(second, states, available);
            self.decide(second);
            self.last_tick = (second, available);
        }
        while let Some(begun) = (second + 1).checked_sub(UNTIL_LIVE)
            && let Some(change) = self.changes.end_if_begun_by(span(begun))
        {
            self.finish(second + 1, change, states, counts);
        }
    }

    /// Whether the schedule has a tick in `second`, or one of the ticks that the long check interval leaves out matters.
    fn is_due(&mut self, second: usize, states: &[State], available: f64) -> bool {
        let (mut is_new, mut waits) = (false, false);
        for (index, (guest, state)) in self.guests.iter().zip(states).enumerate() {
            let vcpus = self.vcpus[index];
            let is_busy = (guest.cores.as_ref()).is_some_and(|cores| cores[second] >= vcpus as f32);
            let is_tight = state.has - state.need < memory_margin(Mib(state.need as u64)).as_f64();
            let wants = (is_tight && state.has < guest.memory) || (is_busy && vcpus < guest.vcpus);
            let wants = wants && state.uptime.is_some();
            let has_started = state.uptime.is_some_and(|uptime| uptime < STATISTICS);
            is_new |= has_started || (wants && !self.wanting[index]);
            waits |= wants;
            self.wanting[index] = wants;
        }
        let (last, was_available) = self.last_tick;
        let is_busy = waits || second - self.last_change <= BUSY_TICK;
        let has_slot = |is_urgent| self.changes.has_slot(is_urgent);
        self.schedule.is_due(span(second), has_slot)
            || is_new
            || (is_busy && second - last >= BUSY_TICK)
            || was_available - available > self.snapshot.host.memory_total.as_f64() * NOTABLE_FALL
    }

    fn observe(&mut self, second: usize, states: &[State], available: f64) {
        let now = moment(second);
        let mib = |mib: f64| Reading::known(Mib::from_f64(mib.max(0.0)), now, Source::Qemu);
        self.snapshot.at = now;
        self.snapshot.host.memory_available = mib(available);
        for (index, vm) in self.snapshot.vms.values_mut().enumerate() {
            let (guest, state) = (&self.guests[index], states[index]);
            let Some(uptime) = state.uptime else {
                vm.power = Power::Stopped;
                continue;
            };
            vm.power = Power::Running;
            vm.uptime = Reading::known(span(uptime), now, Source::Proc);
            vm.lock = state.is_locked.then(|| "backup".to_owned());
            let need = MemoryNeed {
                need: Mib::from_f64(state.need.min(state.has)),
                includes_cache: false,
                available: Some(Mib::from_f64((state.has - state.need).max(0.0))),
                pressure: state.is_short,
                out_of_memory: false,
            };
            vm.memory.need = match uptime < BOOT.0 {
                true => Reading::unknown("the guest boots"),
                false => Reading::known(need, now, Source::Guest),
            };
            vm.memory.ceiling = mib(guest.memory);
            vm.memory.balloon.actual = mib(state.has);
            vm.memory.resident = mib(state.occupies + QEMU);
            vm.memory.touched = mib(state.occupies + QEMU);
            vm.levers = vec![lever_state(vm, Lever::Balloon, now)];
            if let Some(cores) = &guest.cores {
                let vcpus = self.vcpus[index];
                vm.cpu.vcpus = Reading::known(vcpus, now, Source::Qemu);
                vm.cpu.limit = Reading::known(None, now, Source::Cgroup);
                vm.cpu.usage = fixture::cpu_usage(f64::from(cores[second]).min(vcpus.into()));
                if let Reading::Known { at, .. } = &mut vm.cpu.usage {
                    *at = now;
                }
                vm.levers.push(lever_state(vm, Lever::Vcpus, now));
            }
        }
    }

    fn decide(&mut self, second: usize) {
        let mut plan = plan(
            &self.snapshot,
            &mut self.learned,
            &self.settings,
            moment(second),
        );
        self.changes.now = span(second);
        self.schedule.begin_changes(&mut plan, &mut self.changes);
        self.schedule.record_tick(span(second), span(CALM_TICK));
        for (change, _) in self.changes.running() {
            if let Some(vm) = self.snapshot.vms.get_mut(&change.vm) {
                let Change {
                    lever, from, to, ..
                } = *change;
                vm.running_changes = vec![RunningChange { lever, from, to }];
            }
        }
    }

    fn finish(&mut self, second: usize, change: Change, states: &mut [State], counts: &mut Counts) {
        let Some(vm) = self.snapshot.vms.get_mut(&change.vm) else {
            return;
        };
        let index = (change.vm.get() - FIRST) as usize;
        match change.to {
            Amount::Memory(to) => {
                (vm.memory.balloon.configured, vm.memory.balloon.shares) = (Some(to), Some(0));
                states[index].target = to.as_f64();
                counts.memory_changes += 1;
            }
            Amount::Cpu(to) => {
                self.vcpus[index] = to.ceil();
                counts.cpu_changes += 1;
            }
        }
        vm.running_changes.clear();
        if !vm.set_by_agent.contains(&change.lever) {
            vm.set_by_agent.push(change.lever);
        }
        self.last_change = second;
        let done = ChangeResult {
            now: Reading::known(change.to, moment(second), Source::Qemu),
            change,
            outcome: Outcome::Applied,
            at: moment(second),
            took: Duration::from_secs(UNTIL_LIVE as u64),
        };
        self.learned.record_outcome(&done);
        self.schedule.record_end(&done);
    }
}

fn span(seconds: usize) -> Duration {
    Duration::from_secs(seconds as u64)
}

fn moment(second: usize) -> Moment {
    fixture::NOW + span(second)
}

/// The VM as its owner configured it.
fn view(id: u32, guest: &Guest, deflate_on_oom: bool) -> VmView {
    let (mut vm, memory) = (fixture::vm(id), Mib::from_f64(guest.memory));
    let owner = &mut vm.owner_settings;
    (owner.memory, owner.max_vcpus, owner.vcpus) = (memory, guest.vcpus, None);
    vm.can = fixture::can(guest.vcpus, memory.0);
    (vm.cpu.ceiling, vm.cpu.configured) = (guest.vcpus, guest.vcpus);
    vm.memory.configured = memory;
    let balloon = &mut vm.memory.balloon;
    (balloon.configured, balloon.shares, balloon.deflates_on_oom) = (None, None, deflate_on_oom);
    vm
}
