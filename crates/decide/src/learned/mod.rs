//! The state that decisions keep between ticks and restarts: cooldowns, low readings, failures, policies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{
    ChangeResult, Format, Identity, LastBoot, LearnedState, Method, Moment, Outcome, Resource,
    Size, Snapshot, Stored, VmId, VmView,
};

mod backoff;
mod balloon;
mod boots;
mod cache_growth;
mod just_stopped;
mod kills;
mod lead;
mod load_memory;
mod manual_edit_hold;
mod node_usage;
mod offline_vcpus;
mod recent_need;
mod resource;
mod rise;
mod transfer;
pub(crate) mod virtio_mem;

pub(crate) use backoff::Failures;
pub use balloon::BALLOON_STEP;
pub(crate) use balloon::{BalloonState, boots, has_ceiling, size_at_start, size_for_file};
pub(crate) use cache_growth::CacheReads;
pub(crate) use load_memory::{Activity, NeedOfLoad};
pub(crate) use manual_edit_hold::ManualEditHold;
pub(crate) use resource::{ReachedCap, ResourceLearned};
pub(crate) use rise::Rise;
pub use transfer::LEARNED_MAX;

/// The time without shrinks after a container needed the memory that was taken from it. It can grow meanwhile.
const HOLD_AFTER_UNDO: Duration = Duration::from_secs(24 * 3600);

/// Clocks of two nodes that differ by less count as equal: chrony keeps them within milliseconds, and corosync and Ceph
/// warn at much smaller differences.
const CLOCKS_AGREE: Duration = Duration::from_secs(60);

/// The state of all VMs that decisions keep.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Learned {
    version: u32,
    #[serde(default)]
    decided: Moment,
    vms: BTreeMap<VmId, VmLearned>,
    /// The last decision that reclaimed memory.
    #[serde(skip)]
    was_reduced: BTreeMap<Resource, Moment>,
    /// The memory that managed VMs occupied or that was available at the last decision.
    #[serde(skip)]
    memory: Option<(Size, Moment)>,
    /// The last decision during which a command gave memory to a VM.
    #[serde(skip)]
    committed: Option<Moment>,
    /// The guests whose arrival on this node is noted.
    #[serde(skip)]
    arrived: BTreeSet<VmId>,
    #[serde(skip)]
    pub(super) just_stopped: just_stopped::JustStopped,
    /// The rise of the memory that is in use on the node.
    #[serde(skip)]
    pub(super) node_usage: node_usage::NodeUsage,
}

impl Default for Learned {
    fn default() -> Self {
        Self {
            version: Format::Learned.version(),
            decided: Moment::default(),
            vms: BTreeMap::new(),
            was_reduced: BTreeMap::new(),
            memory: None,
            committed: None,
            arrived: BTreeSet::new(),
            just_stopped: just_stopped::JustStopped::default(),
            node_usage: node_usage::NodeUsage::default(),
        }
    }
}

/// The state of one VM. It moves with the VM to another node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct VmLearned {
    /// The UUID of the guest that was observed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    uuid: Option<String>,
    /// The `uid` in `meta`, which Proxmox VE 9.3 gives to each guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    uid: Option<String>,
    cpu: ResourceLearned,
    memory: ResourceLearned,
    /// The failed scale-ups.
    #[serde(default)]
    #[serde(rename = "levers")]
    methods: BTreeMap<Method, Failures>,
    /// The failed shrinks. They do not delay a scale-up.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    shrinks: BTreeMap<Method, Failures>,
    /// The methods that an admin moved by hand.
    #[serde(default)]
    holds: BTreeMap<Method, ManualEditHold>,
    /// The end of the time without memory shrinks, after a container needed all its memory or a shrink was undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "hurt_until")]
    keep_memory_until: Option<Moment>,
}

impl Stored for Learned {
    const FORMAT: Format = Format::Learned;
}

impl Learned {
    /// The state of one resource of one VM; empty if nothing was learned.
    pub(super) fn state(&self, vm: VmId, resource: Resource) -> &ResourceLearned {
        static EMPTY: LazyLock<ResourceLearned> = LazyLock::new(ResourceLearned::default);
        match (self.vms.get(&vm), resource) {
            (Some(vm), Resource::Cpu) => &vm.cpu,
            (Some(vm), Resource::Memory) => &vm.memory,
            (None, _) => &EMPTY,
        }
    }

    pub(super) fn state_mut(&mut self, vm: VmId, resource: Resource) -> &mut ResourceLearned {
        self.vms.entry(vm).or_default().state_mut(resource)
    }

    /// What the agent has seen of the last boot of `vm`.
    pub fn last_boot(&self, vm: VmId) -> LastBoot {
        self.state(vm, Resource::Memory).boots.last
    }

    /// A state that has nothing but the last `boots` of some VMs.
    pub fn with_boots(boots: impl IntoIterator<Item = (VmId, LastBoot)>) -> Self {
        let mut learned = Self::default();
        for (vm, boot) in boots {
            learned.state_mut(vm, Resource::Memory).boots.last = boot;
        }
        learned
    }

    /// Adds each VM that has migrated in without being managed to the [`Self::possibly_reduced`], once. The agent of its last node can have
    /// reclaimed memory, which only QEMU knows.
    pub(super) fn note_arrivals(&mut self, snapshot: &Snapshot) {
        let arrived = &snapshot.host.demand.arrived;
        let is_examined = |vm: &VmId| snapshot.vms.get(vm).is_some_and(|vm| vm.resumed);
        self.arrived.retain(|vm| arrived.contains(vm) || is_examined(vm));
        for vm in arrived {
            if self.arrived.insert(*vm) {
                for resource in Resource::ALL {
                    self.state_mut(*vm, resource).was_automatic.take_if(|was| !*was);
                }
            }
        }
    }

    /// Observes `vm` anew if it has another UUID: Proxmox VE gives the number of a deleted guest to the next one. Holds
    /// and cooldowns stay, because a person can also edit the UUID.
    pub(super) fn track_identity(&mut self, vm: &VmView) {
        let known = self.vms.entry(vm.id).or_default();
        let is_other = !known.identity().can_be(vm.identity());
        if vm.identity().is_known() {
            known.uuid.clone_from(&vm.uuid);
            known.uid.clone_from(&vm.uid);
        }
        if is_other {
            known.cpu.forget_measurements();
            known.memory.forget_measurements();
        }
    }

    /// The end of the back-off, if `method` is not used at `now` for a scale-up (`grows`) or a shrink.
    pub fn backs_off_until(
        &self,
        vm: VmId,
        method: Method,
        grows: bool,
        now: Moment,
    ) -> Option<Moment> {
        self.failures(vm, method, grows)?.backoff_end(now)
    }

    /// The failed scale-ups (`grows`) or shrinks of `method`.
    pub(super) fn failures(&self, vm: VmId, method: Method, grows: bool) -> Option<&Failures> {
        let vm = self.vms.get(&vm)?;
        let failures = if grows { &vm.methods } else { &vm.shrinks };
        failures.get(&method)
    }

    /// Forgets the failures of `vm` from before its start or migration at `started`, which can have removed their cause.
    pub(super) fn forget_failures_before(&mut self, vm: VmId, started: Moment) {
        if let Some(vm) = self.vms.get_mut(&vm) {
            for by_method in [&mut vm.methods, &mut vm.shrinks] {
                by_method.retain(|_, failures| !failures.ended_before(started));
            }
        }
    }

    /// Lets the next shrink of `method` follow at once.
    pub(super) fn forget_failed_shrinks(&mut self, vm: VmId, method: Method) {
        if let Some(vm) = self.vms.get_mut(&vm) {
            vm.shrinks.remove(&method);
        }
    }

    /// Stores that the agent reclaims `resource` from a VM.
    pub(super) fn record_reclaiming(&mut self, resource: Resource, now: Moment) {
        self.was_reduced.insert(resource, now);
    }

    /// Whether the agent reclaimed `resource` from any VM less than `span` ago.
    pub(super) fn was_reduced(&self, resource: Resource, span: Duration, now: Moment) -> bool {
        self.was_reduced.get(&resource).is_some_and(|at| now.since(*at) < span)
    }

    /// Whether a guest has needed memory that the node did not have, `during` these times.
    pub(super) fn has_waited(
        &self,
        during: std::ops::RangeInclusive<Moment>,
        time: impl Fn(&ResourceLearned) -> Option<Moment>,
    ) -> bool {
        let mut waits = self.vms.keys().filter_map(|vm| time(self.state(*vm, Resource::Memory)));
        waits.any(|at| during.contains(&at))
    }

    /// Stores the `memory` for managed VMs. Returns how far it has fallen since a decision of the last two seconds.
    pub(super) fn fall_of_memory(&mut self, memory: Size, now: Moment) -> Size {
        let before = self.memory.replace((memory, now));
        let before = before.filter(|(_, at)| *at < now && now.since(*at) <= Duration::from_secs(2));
        before.map_or(Size::ZERO, |(had, _)| (had - memory).max(Size::ZERO))
    }

    /// Stores whether a command `commits` memory now. Returns whether one has done so in the last minutes.
    pub(super) fn follows_command(&mut self, commits: bool, now: Moment) -> bool {
        self.committed = commits.then_some(now).or(self.committed);
        self.committed.is_some_and(|at| at <= now && now.since(at) < VmView::LONGEST_BOOT)
    }

    /// Stores the outcome of a change. Returns the end of the back-off if repeated failures start one now.
    pub fn record_outcome(&mut self, done: &ChangeResult) -> Option<Moment> {
        let change = &done.change;
        let vm = match done.outcome {
            // A skip must not create a state for a VM that has just left the node.
            Outcome::Skipped(_) => self.vms.get_mut(&change.vm)?,
            _ => self.vms.entry(change.vm).or_default(),
        };
        vm.state_mut(change.method.resource()).record_change(done);
        match done.outcome {
            Outcome::Skipped(_) => None,
            Outcome::Undone(_) => {
                vm.keep_memory_until = Some(done.at + HOLD_AFTER_UNDO);
                None
            }
            _ if change.grows() => vm.methods.entry(change.method).or_default().record(done),
            _ => vm.shrinks.entry(change.method).or_default().record(done),
        }
    }

    /// Stores that the container `vm` keeps its memory until `until`, also after a restart of the agent.
    pub(super) fn keep_memory(&mut self, vm: VmId, until: Moment) {
        let known = &mut self.vms.entry(vm).or_default().keep_memory_until;
        *known = (*known).max(Some(until));
    }

    /// The end of the time without memory shrinks of the container `vm`.
    pub(super) fn keep_memory_until(&self, vm: VmId, now: Moment) -> Option<Moment> {
        let until = self.vms.get(&vm)?.keep_memory_until?;
        (until > now).then_some(until)
    }

    /// Starts the cooldown of `resource` at `at`, unless a later change is known.
    pub fn start_cool_down(&mut self, vm: VmId, resource: Resource, at: Moment) {
        let resource = self.state_mut(vm, resource);
        resource.last_change = resource.last_change.max(Some(at));
    }

    /// Starts a decision at `now`. Times in the future come from a clock that was set back since; they are replaced by
    /// `now`, so that each cooldown ends.
    pub(super) fn begin(&mut self, now: Moment) {
        let was_set_back = self.decided > now + CLOCKS_AGREE;
        self.decided = now;
        self.was_reduced.retain(|_, at| *at <= now);
        for vm in self.vms.values_mut() {
            for resource in [&mut vm.cpu, &mut vm.memory] {
                resource.last_change = resource.last_change.map(|at| at.min(now));
                resource.refused = resource.refused.map(|at| at.min(now));
                for minute in resource.changes.iter_mut().rev().take_while(|at| **at > now.minute())
                {
                    *minute = now.minute();
                }
                if was_set_back {
                    resource.forget_policies();
                }
            }
            for hold in vm.holds.values_mut() {
                hold.at = hold.at.min(now);
            }
            vm.keep_memory_until = vm.keep_memory_until.map(|at| at.min(now + HOLD_AFTER_UNDO));
            for failed in vm.methods.values_mut().chain(vm.shrinks.values_mut()) {
                failed.limit_times(now);
            }
        }
    }

    /// Moves all cooldowns, holds, back-offs and counted changes later by `advance`, the time by which the clock was set
    /// forward, so that none of them ends early.
    pub fn postpone(&mut self, advance: Duration) {
        let later = |at: &mut Option<Moment>| *at = at.map(|at| at + advance);
        let minutes = i64::try_from(advance.as_secs() / 60).unwrap_or(0);
        for vm in self.vms.values_mut() {
            for resource in [&mut vm.cpu, &mut vm.memory] {
                later(&mut resource.last_change);
                later(&mut resource.last_shrink);
                later(&mut resource.undone);
                later(&mut resource.refused);
                later(&mut resource.keep_cache_until);
                if let Some(growth) = &mut resource.cache_growth {
                    growth.until = growth.until + advance;
                }
                resource.changes.iter_mut().for_each(|at| *at += minutes);
            }
            for hold in vm.holds.values_mut() {
                hold.at = hold.at + advance;
            }
            later(&mut vm.keep_memory_until);
            for failures in vm.methods.values_mut().chain(vm.shrinks.values_mut()) {
                failures.postpone(advance);
            }
        }
    }

    pub fn decided(&self) -> Moment {
        self.decided
    }

    /// The VMs with a stored state.
    pub fn vms(&self) -> impl Iterator<Item = VmId> {
        self.vms.keys().copied()
    }

    /// The guests that the agent can have left below their configured size. A snapshot must have those of this node also after they
    /// have opted out.
    pub fn possibly_reduced(&self) -> impl Iterator<Item = VmId> {
        let is_open =
            |vm: &VmLearned| [&vm.cpu, &vm.memory].iter().any(|it| it.was_automatic != Some(false));
        self.vms.iter().filter(move |(_, vm)| is_open(vm)).map(|(id, _)| *id)
    }

    /// Restores the cooldowns and failures of `vm` from `later`, which was stored after the rest. The policies keep
    /// their state, unless it is that of another guest.
    pub fn resume(&mut self, vm: VmId, mut later: VmLearned) {
        let is_same = |known: &VmLearned| known.identity().can_be(later.identity());
        let known = self.vms.remove(&vm).filter(is_same).unwrap_or_default();
        later.cpu.take_policies(known.cpu);
        later.memory.take_policies(known.memory);
        self.vms.insert(vm, later);
    }

    pub fn vm_state(&self, vm: VmId) -> Option<&VmLearned> {
        self.vms.get(&vm)
    }

    /// Takes over the state of `vm` from the agent of another node, which wrote it at `written` by its own clock.
    ///
    /// Every cooldown starts again at `now`, so a wrong clock cannot shorten or extend it; this also covers a last
    /// change that the other agent could not store. Consecutive readings start again. The policies lose their state if
    /// `written` is more than a minute ahead of `now`.
    pub fn take_over(
        &mut self,
        vm: VmId,
        learned: Option<LearnedState>,
        written: Moment,
        now: Moment,
    ) {
        let mut own = learned.and_then(VmLearned::unpacked).unwrap_or_default();
        for resource in [&mut own.cpu, &mut own.memory] {
            resource.reset_readings();
            resource.refused = None;
            resource.continue_watch();
            resource.last_change = Some(now);
            resource.taken_over = Some(now);
            // Policy data with times ahead of this clock cannot be ordered with new measurements.
            if written > now + CLOCKS_AGREE {
                resource.forget_policies();
            }
        }
        self.vms.insert(vm, own);
    }

    /// The resources whose policy has begun and knows no daily peaks.
    pub fn without_peaks(&self) -> impl Iterator<Item = (VmId, Resource)> {
        let both = |(vm, state): (&VmId, &VmLearned)| {
            let lacks = |resource: &ResourceLearned| {
                let policy = resource.policy.as_ref();
                policy.is_some_and(|policy| !policy.knows_peaks())
            };
            let both =
                [(Resource::Cpu, lacks(&state.cpu)), (Resource::Memory, lacks(&state.memory))];
            let vm = *vm;
            both.into_iter().filter_map(move |(resource, lacks)| lacks.then_some((vm, resource)))
        };
        self.vms.iter().flat_map(both)
    }

    /// Gives a policy without daily peaks the needs of earlier quarters of an hour, oldest first, each with the second
    /// of the week at its start.
    pub fn learn_peaks(
        &mut self,
        vm: VmId,
        resource: Resource,
        peaks: impl Iterator<Item = (u32, Size)>,
    ) {
        let state = self.vms.get_mut(&vm).map(|vm| vm.state_mut(resource));
        if let Some(policy) = state.and_then(|state| state.policy.as_mut()) {
            policy.learn_peaks(peaks);
        }
    }

    /// Removes the state of VMs for which `known` is false: they no longer exist in the cluster.
    pub fn retain(&mut self, known: impl Fn(VmId) -> bool) {
        self.vms.retain(|id, _| known(*id));
    }
}

impl VmLearned {
    fn identity(&self) -> Identity<'_> {
        Identity::new(&self.uuid, &self.uid)
    }

    fn state_mut(&mut self, resource: Resource) -> &mut ResourceLearned {
        match resource {
            Resource::Cpu => &mut self.cpu,
            Resource::Memory => &mut self.memory,
        }
    }

    /// A copy without the state of the policies.
    pub fn without_policies(&self) -> Self {
        let without = |resource: &ResourceLearned| {
            let mut without = resource.clone();
            without.forget_policies();
            without
        };
        Self {
            uuid: self.uuid.clone(),
            uid: self.uid.clone(),
            cpu: without(&self.cpu),
            memory: without(&self.memory),
            methods: self.methods.clone(),
            shrinks: self.shrinks.clone(),
            holds: self.holds.clone(),
            keep_memory_until: self.keep_memory_until,
        }
    }
}

#[cfg(test)]
mod tests;
