//! The observer: reads /etc/pve, the node and all managed guests.

mod sources;
mod visits;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::Notify;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    AutoBallooned, Boundary, Candidate, Cores, FailoverFit, HostView, Limits, MemoryDemand,
    MemoryNeed, Mib, NodeName, OtherNode, Percent, Power, Reading, RunningChange, Selection,
    Settings, Source, UnresponsiveParts, Unselected, VmId, VmRef, VmView,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_options::ladder::DimmLimits;
use vm_autoscale_pve::{CommandLimits, Datacenter, GuestResources, Pvesh, hardware};
use vm_autoscale_schedule::visits::Visits;

use super::arrivals::Arrivals;
use super::assemble::{DaemonInputs, Readings};
use super::clock::{OwnClock, TimePoint};
use super::container::{ContainerReading, WatchedContainer};
use super::files::{Files, GuestEntry, Listing, OptionalFiles, ReadSizes};
use super::late::Undelivered;
use super::monitors::Monitors;
use super::node::Node;
use super::other_guests::{OtherGuest, OtherReading};
use super::reader::{Depth, Numbers, Reader, ReaderResult};
use super::survey::LocalGuest;
use super::vm::{NodeFacts, Subject, VmTracker};
use super::workers::Workers;
use vm_autoscale_host::Job;

/// The state of the observer between readings.
#[derive(Debug)]
pub struct Observer {
    layout: Arc<Layout>,
    node: NodeName,
    clock: OwnClock,
    dimm_limits: DimmLimits,
    files: Arc<Mutex<Files>>,
    listing: Job<Listing>,
    read_sizes: ReadSizes,
    /// The last answer of /etc/pve: its time, whether it accepts writes, and the other nodes.
    answer: Option<(Instant, Reading<bool>, Reading<Vec<OtherNode>>)>,
    /// The guests at the last successful reading of /etc/pve.
    listed: Arc<BTreeMap<VmId, GuestEntry>>,
    /// The pools and registered tags at the last successful reading of /etc/pve.
    datacenter: Datacenter,
    /// See [`Self::also_read`].
    also_read: BTreeSet<VmId>,
    /// The managed VMs of this node.
    watched: BTreeMap<VmId, VmTracker>,
    /// The managed containers of this node.
    containers: Workers<VmId, WatchedContainer, ContainerReading>,
    container_ids: Vec<VmId>,
    /// Whether a container was under memory pressure at the last sample.
    has_container_under_pressure: bool,
    /// Notified when a container waits for memory.
    alarm: Arc<Notify>,
    /// The readers of the VMs.
    readers: Workers<VmId, Reader, ReaderResult>,
    undelivered: Undelivered,
    /// The guests of this node that `decide` does not see, their resources, and whether they run.
    other_guests: Workers<VmId, OtherGuest, OtherReading>,
    other_resources: BTreeMap<VmId, OtherReading>,
    arrivals: Arrivals,
    /// `ballooning-target` at the last reading of /etc/pve.
    ballooning_target: Percent,
    monitors: Monitors,
    visits: Visits,
    /// The VMs that somebody else may have changed since the last tick.
    stirred: BTreeSet<VmId>,
    /// The failures since the last call of `take_failures`.
    failures: Vec<(Boundary, String)>,
    host: Node,
    /// The runtime for work that continues between the calls.
    background: Handle,
    pvesh: Pvesh,
    fallback: Job<Result<Vec<GuestResources>, String>>,
    fallback_started_at: Option<Instant>,
}

impl Observer {
    /// Creates an observer for `node`. The present runtime runs its queries to QEMU and `pvesh`.
    pub fn new(layout: Layout, node: NodeName, read_sizes: ReadSizes) -> Self {
        Self {
            clock: OwnClock::start(),
            dimm_limits: hardware::dimm_limits(&layout),
            files: Arc::new(Mutex::new(Files::new(layout.clone()))),
            listing: Job::default(),
            read_sizes,
            answer: None,
            listed: Arc::default(),
            datacenter: Datacenter::default(),
            also_read: BTreeSet::new(),
            watched: BTreeMap::new(),
            containers: Workers::default(),
            container_ids: Vec::new(),
            has_container_under_pressure: false,
            alarm: Arc::default(),
            readers: Workers::default(),
            undelivered: Undelivered::default(),
            other_guests: Workers::default(),
            other_resources: BTreeMap::new(),
            arrivals: Arrivals::default(),
            ballooning_target: AutoBallooned::DEFAULT_TARGET,
            monitors: Monitors::new(Handle::current()),
            visits: Visits::default(),
            stirred: BTreeSet::new(),
            failures: Vec::new(),
            host: Node::default(),
            background: Handle::current(),
            pvesh: Pvesh::new(&layout, CommandLimits::default()),
            fallback: Job::default(),
            fallback_started_at: None,
            layout: Arc::new(layout),
            node,
        }
    }

    /// Samples the counters between ticks. This takes a few microseconds per guest.
    pub async fn sample(&mut self) {
        let watched: Vec<VmId> = self.watched.keys().copied().collect();
        for (vm, numbers) in self.read_numbers(watched, Depth::CpuTime).await {
            if let Some(watched) = self.watched.get_mut(&vm) {
                watched.sample(&numbers.cpu);
            }
        }
        let layout = Arc::clone(&self.layout);
        let point = self.clock.now();
        let containers = self.container_ids.iter().map(|vm| (*vm, ())).collect();
        let sample =
            move |vm, watched: &mut WatchedContainer, ()| watched.sample(&layout, vm, point);
        let seen = self.containers.run(containers, sample).await;
        self.has_container_under_pressure = self.add_container_readings(seen);
    }

    /// Notified when a container waits for memory. The next tick should then start at once.
    pub fn alarm(&self) -> Arc<Notify> {
        Arc::clone(&self.alarm)
    }

    /// Whether a container was under memory pressure at the last sample.
    pub fn has_container_under_pressure(&self) -> bool {
        self.has_container_under_pressure
    }

    /// Reads these `guests` like managed ones while they are on this node, even if the settings do not select them.
    pub fn also_read(&mut self, guests: impl Iterator<Item = VmId>) {
        self.also_read = guests.collect();
    }

    /// The configuration of `vm`, if it is readable. It is the same allocation until the file changes.
    pub fn config(&self, vm: VmId) -> Option<&Arc<VmConfig>> {
        self.listed.get(&vm)?.config.as_ref().ok()
    }

    /// Reads the memory of the guests that have little of it. Returns their needs.
    pub async fn tight_memory(&mut self) -> Vec<MemoryNeed> {
        let point = self.clock.now();
        let tight = self
            .watched
            .iter()
            .filter(|(vm, watched)| watched.is_tight() && !self.visits.is_quiet(**vm, point.at));
        let questions = tight.filter_map(|(vm, watched)| {
            Some(watched.question(*vm, watched.pid()?, !watched.names_vcpus(), point.own))
        });
        let awaited = self.monitors.start_due(&self.layout, questions.collect());
        self.monitors.wait_for(awaited).await;
        self.take_answers();
        let point = self.clock.now();
        let tight = self.watched.values().filter(|vm| vm.is_tight());
        tight.filter_map(|vm| vm.memory_need(point)).collect()
    }

    /// The last readings of the managed VM `vm`; `None` right after a change.
    pub fn vm_readings(&self, vm: VmId) -> Option<crate::VmReadings> {
        let config = self.config(vm)?;
        self.watched.get(&vm).unwrap_or(&VmTracker::default()).readings(config)
    }

    /// Drops the readings of a VM that was changed.
    pub fn changed(&mut self, vm: VmId) {
        self.undelivered.changed(vm, self.clock.elapsed());
        self.monitors.changed(vm);
        self.visits.expect_move(vm, self.clock.elapsed());
        if let Some(watched) = self.watched.get_mut(&vm) {
            watched.forget_answers();
        }
    }

    /// Reads `vm` in full with the next tick, because a command of Proxmox VE has worked on it.
    pub fn stir(&mut self, vm: VmId) {
        if let Some(watched) = self.watched.get_mut(&vm) {
            watched.doubt_sizes();
            self.visits.stir(vm, self.clock.elapsed());
            self.stirred.insert(vm);
        }
    }

    /// The properties by which `vm` is selected, if its configuration was readable.
    pub fn candidate(&self, vm: VmId) -> Option<Candidate<'_>> {
        let config = self.listed.get(&vm)?.last_config()?;
        Some(self.datacenter.candidate(vm, config))
    }

    /// See [`Datacenter::released`].
    pub fn released(&self) -> impl Iterator<Item = VmId> {
        self.datacenter.released()
    }

    pub fn vm_ref(&self, id: VmId) -> VmRef {
        let config = self.listed.get(&id).and_then(GuestEntry::last_config);
        VmRef {
            id,
            name: config.map(|c| c.name.clone()).unwrap_or_default(),
            tags: config.map(|c| c.tags.clone()).unwrap_or_default(),
            kind: config.map(VmConfig::kind).unwrap_or_default(),
        }
    }

    /// Whether `vm` exists in the cluster, according to the last readable list.
    pub fn exists(&self, vm: VmId) -> bool {
        self.listed.contains_key(&vm)
    }

    /// Whether `vm` is on this node, according to the last readable list.
    pub fn is_here(&self, vm: VmId) -> bool {
        self.listed.get(&vm).is_some_and(|vm| vm.owner == self.node)
    }

    /// All guests of this node but templates, according to the last readable list.
    pub fn local_guests(&self) -> impl Iterator<Item = LocalGuest> {
        let here = self.listed.iter().filter(|(_, it)| it.owner == self.node);
        here.filter(|(_, it)| it.last_config().is_none_or(|config| !config.template))
            .map(|(id, it)| LocalGuest { id: *id, kind: it.kind, config: it.config.clone() })
    }

    /// The running guests of this node that `decide` does not see.
    pub fn running_others(&self) -> impl Iterator<Item = (&VmConfig, Candidate<'_>)> {
        let running = self.other_resources.iter().filter(|(_, guest)| guest.runs);
        running
            .filter_map(|(vm, _)| Some((self.listed.get(vm)?.last_config()?, self.candidate(*vm)?)))
    }

    /// The parts that do not answer now.
    pub fn silent(&self) -> UnresponsiveParts {
        UnresponsiveParts {
            processes: self.readers.hanging_count()
                + self.containers.hanging_count()
                + self.other_guests.hanging_count(),
            monitors: self.monitors.silent(),
            etc_pve: !self.listing.is_idle() && self.valid_answer().is_none(),
        }
    }

    /// The time by which the node's clock was set forward since the last call, as far as the readings have shown it.
    pub fn take_clock_advance(&mut self) -> Duration {
        self.clock.take_advance()
    }

    /// The failures since the last call.
    pub fn take_failures(&mut self) -> Vec<(Boundary, String)> {
        std::mem::take(&mut self.failures)
    }

    /// Reads everything. `running_changes` are the changes that are not finished.
    ///
    /// The call does not wait for anything that hangs. Missing answers become unknown readings.
    pub async fn read(
        &mut self,
        settings: &Settings,
        running_changes: &BTreeMap<VmId, Vec<RunningChange>>,
    ) -> Readings {
        // 1. /etc/pve: the guests and their configurations.
        let (quorate, others) = self.read_files(settings).await;
        let selected_guests = self.selected_guests(settings);
        let own = self.own_configs(&selected_guests);
        // 2. The kernel, and the QEMU monitors that are due.
        let depth =
            if self.host.has_memory_moved(&self.layout) { Depth::All } else { Depth::Usual };
        let numbers = self.read_vms(&own, depth).await;
        let unselected = self.unselected(&own, depth).await;
        // 3. The views of the node and its guests.
        let point = self.clock.now();
        let host = self.view_of_host(point, unselected);
        let sys = self.layout.sys();
        let node = NodeFacts {
            sys: &sys,
            dimm_limits: self.dimm_limits,
            host_cpus: self.host.logical_cpus(),
        };
        self.read_containers(&own, point, &host).await;
        let mut vms = BTreeMap::new();
        for (vm, listed) in &selected_guests {
            let mut view = match own.get(vm) {
                Some(config) if config.container.is_some() => {
                    let late =
                        || unknown_power(*vm, listed, "the control group does not answer".into());
                    self.undelivered.take_view(*vm, config).unwrap_or_else(late)
                }
                Some(config) => {
                    let subject = Subject {
                        vm: *vm,
                        owner: &listed.owner,
                        config,
                        most: configured_maximum(
                            settings,
                            &self.datacenter.candidate(*vm, config),
                            config,
                        ),
                    };
                    self.view_of_vm(point, node, subject, numbers.get(vm))
                        .unwrap_or_else(|why| unknown_power(*vm, listed, why))
                }
                None => self.view_without_process(*vm, listed),
            };
            view.running_changes = running_changes.get(vm).cloned().unwrap_or_default();
            if let Some(config) = listed.last_config() {
                view.member = self.datacenter.member(*vm, config);
            }
            vms.insert(*vm, view);
        }
        self.start_fallback(&vms);
        Readings {
            at: point.now,
            node: self.node.clone(),
            quorate,
            others,
            host,
            vms,
            added: DaemonInputs::default(),
        }
    }

    /// The readable configurations of those `guests` that are on this node.
    fn own_configs(&self, guests: &BTreeMap<VmId, GuestEntry>) -> BTreeMap<VmId, Arc<VmConfig>> {
        guests
            .iter()
            .filter(|(_, listed)| listed.owner == self.node)
            .filter_map(|(vm, listed)| Some((*vm, Arc::clone(listed.config.as_ref().ok()?))))
            .collect()
    }

    /// Reads the processes and the monitors of the VMs in `own`, and forgets all other VMs.
    async fn read_vms(
        &mut self,
        own: &BTreeMap<VmId, Arc<VmConfig>>,
        depth: Depth,
    ) -> BTreeMap<VmId, Numbers> {
        let vms = own.iter().filter(|(_, config)| config.container.is_none());
        let vms: Vec<VmId> = vms.map(|(vm, _)| *vm).collect();
        self.watched.retain(|vm, _| vms.binary_search(vm).is_ok());
        self.undelivered.retain(|vm| own.contains_key(vm));
        for (vm, config) in own {
            if self.watched.get_mut(vm).is_some_and(|watched| watched.follow_config(config)) {
                self.stir(*vm);
            }
        }
        let numbers = self.read_numbers(vms, depth).await;
        self.stirred.clear();
        self.ask_all(&numbers).await;
        self.take_fallback();
        numbers
    }

    /// The view of the node. `unselected` are the resources of the guests that `decide` does not see.
    fn view_of_host(
        &mut self,
        point: TimePoint,
        (unselected, demand): (Unselected, MemoryDemand),
    ) -> HostView {
        let unselected = Reading::known(unselected, point.now, Source::ConfigFile);
        self.host.read_host(&self.layout, point.at, point.now, unselected, demand)
    }

    /// The view of a VM of this node from its `numbers`. An error is the reason why its files are not readable.
    fn view_of_vm(
        &mut self,
        point: TimePoint,
        node: NodeFacts<'_>,
        subject: Subject<'_>,
        numbers: Option<&Numbers>,
    ) -> Result<VmView, String> {
        let numbers =
            numbers.ok_or("the guest's files under /proc and /sys/fs/cgroup do not answer")?;
        let process = numbers.process.as_ref().map_err(String::clone)?;
        let watched = self.watched.entry(subject.vm).or_default();
        watched.follow_config(subject.config);
        Ok(watched.view(point, node, subject, &numbers.cpu, process.as_ref()))
    }

    /// A guest of which at most the configuration is known.
    fn view_without_process(&self, vm: VmId, listed: &GuestEntry) -> VmView {
        match &listed.config {
            Ok(_) => unknown_power(vm, listed, format!("runs on node {}", listed.owner)),
            Err(why) => {
                VmView { unreadable: Some(why.clone()), ..unknown_power(vm, listed, why.clone()) }
            }
        }
    }

    /// The guests that the settings select, on all nodes. A guest of this node whose configuration was never readable
    /// can have opted in, so it is one of them.
    fn selected_guests(&self, settings: &Settings) -> BTreeMap<VmId, GuestEntry> {
        let nothing = VmConfig::default();
        let selected = |vm: VmId, listed: &GuestEntry| {
            let config = listed.last_config();
            let candidate = self.datacenter.candidate(vm, config.unwrap_or(&nothing));
            let can_have_opted_in = config.is_none()
                && listed.owner == self.node
                && settings.exclusion(&candidate).is_none();
            can_have_opted_in
                || config.is_some() && listed.owner == self.node && self.also_read.contains(&vm)
                || settings.selection(&candidate) != Selection::No
        };
        self.listed
            .iter()
            .filter(|(vm, listed)| selected(**vm, listed))
            .map(|(vm, l)| (*vm, l.clone()))
            .collect()
    }
}

/// The optional parts of /etc/pve that `settings` need.
fn needed(settings: &Settings) -> OptionalFiles {
    OptionalFiles {
        other_nodes: settings.host.failover_fit != FailoverFit::Off,
        membership: settings.select.uses_membership(),
        released: !settings.select.vms.is_empty(),
    }
}

/// The maximum of a VM in the settings; zero if its settings are invalid.
fn configured_maximum(settings: &Settings, vm: &Candidate<'_>, config: &VmConfig) -> (Cores, Mib) {
    match settings.selection(vm) {
        Selection::Managed(own) => {
            let widest = Limits::widest(&own, &config.configured_options());
            (widest.cpu_max, widest.memory_max)
        }
        Selection::No | Selection::Unusable(_) => (Cores::ZERO, Mib::ZERO),
    }
}

/// A guest of which at most the configuration is known.
fn unknown_power(vm: VmId, listed: &GuestEntry, why: String) -> VmView {
    let nothing = VmConfig::default();
    let config = listed.last_config().unwrap_or(&nothing);
    crate::vm::unmeasured_view(vm, &listed.owner, config, Power::Unknown(why))
}
