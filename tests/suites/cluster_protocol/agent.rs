//! One agent: the tick of the daemon, with simulated readings and a simulated `qm`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale::daemon::learn_from_cluster;
use vm_autoscale_cluster::{
    AgentReport, AppliedChange, Member, Round, SharedFiles, authorize, record_intent,
};
use vm_autoscale_decide::{self as decide, Learned, VmLearned};
use vm_autoscale_methods::method_states;
use vm_autoscale_model::{
    Amount, Balloon, Capabilities, Capability, Change, ChangeResult, Cores, CpuSample, CpuUsage,
    CpuView, Day, HostView, Membership, MemoryView, Mib, Moment, NodeName, Outcome, Power, Reading,
    Resource, Settings, Source, Unselected, VmId, VmView,
};
use vm_autoscale_observe::{DaemonInputs, Readings};
use vm_autoscale_options::VmConfig;
use vm_autoscale_schedule::ticks::{Schedule, VirtualRunner};

use crate::handle::Handle;
use crate::world::{NODES, World};

/// A change whose effect this agent has verified.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Verified {
    pub(crate) done: ChangeResult,
    /// Whether the agent has since had a round in which it could store the change.
    pub(crate) is_stored: bool,
    /// Whether the VM had left and was taken over before the agent's next round, because the agent was stopped.
    pub(crate) overtaken: bool,
}

/// The agent of one node. Dropping it is a crash.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(crate) node: usize,
    name: NodeName,
    member: Member,
    pub(crate) learned: Learned,
    started: Moment,
    pub(crate) schedule: Schedule,
    notes: Vec<AppliedChange>,
    /// The changes that the agent made and verified, by VM.
    pub(crate) verified: BTreeMap<VmId, Verified>,
    pub(crate) settings: Settings,
    /// The days that the agent reported.
    pub(crate) days: Vec<Day>,
}

impl Agent {
    /// Starts with the state on the node's own disk.
    pub(crate) fn start(node: usize, stored: Learned, settings: Settings, now: Moment) -> Self {
        let name: NodeName = NODES[node].parse().unwrap();
        Self {
            node,
            member: Member::new(name.clone()),
            name,
            learned: stored,
            started: now,
            schedule: Schedule::default(),
            notes: Vec::new(),
            verified: BTreeMap::new(),
            settings,
            days: Vec::new(),
        }
    }

    /// One tick. Returns false when the process was killed in the middle of it.
    pub(crate) fn tick(&mut self, world: &RefCell<World>) -> bool {
        let files = Handle { world, node: self.node };
        let Some(readings) = self.observe(world, &files) else {
            return !world.borrow().fate[self.node].dead;
        };
        let quorate = readings.is_quorate();
        let vms = readings.presence();
        let round = Round {
            now: readings.at,
            at: Duration::from_millis(world.borrow().now_ms),
            quorate,
            vms: vms.clone(),
            notes: std::mem::take(&mut self.notes),
            report: hourly_report(self.started),
        };
        for (vm, verified) in self.verified.iter_mut().filter(|(_, v)| !v.is_stored && quorate) {
            let facts = world.borrow().agreed_facts(vm.get());
            verified.overtaken |= facts.is_some_and(|facts| facts.owner != self.name);
        }
        let view = self.member.round(&files, round);
        if world.borrow().fate[self.node].dead {
            return false;
        }
        // If the round fails, the agent changes nothing.
        let Ok(view) = view else { return true };
        self.days.extend(view.day.clone());
        learn_from_cluster(&mut self.learned, &view, &self.name, readings.at);
        for verified in self.verified.values_mut() {
            verified.is_stored |= quorate && !world.borrow().is_frozen(self.node);
        }
        let snapshot = readings.assemble(view.findings(&vms, None));
        let mut plan = decide::plan(&snapshot, &mut self.learned, &self.settings, snapshot.at);
        let mut changes = VirtualRunner::default();
        self.schedule.begin_changes(&mut plan, &mut changes);
        while let Some(change) = changes.end_if_begun_by(changes.now) {
            if !self.carry_out(world, &files, change) {
                return false;
            }
        }
        true
    }

    fn carry_out(&mut self, world: &RefCell<World>, files: &Handle<'_>, change: Change) -> bool {
        let now = Moment::from_millis(world.borrow().clock_ms(self.node));
        let options = [("vcpus", (change.to.value() as u32).to_string())];
        let cleared = authorize(files, &self.name, change.vm, now)
            .and_then(|_| record_intent(files, &self.name, change.vm, &options, now));
        if world.borrow().fate[self.node].dead {
            return false;
        }
        let outcome = match cleared {
            Err(why) => Outcome::Skipped(why.to_string().into()),
            Ok(_) => {
                let Amount::Cpu(to) = change.to else { unreachable!("only CPU is scaled here") };
                // `qm` is a separate process: it finishes even when the agent dies.
                match world.borrow_mut().qm_set_vcpus(self.node, change.vm.get(), to.ceil()) {
                    Ok(()) => Outcome::Applied,
                    Err(why) => Outcome::Skipped(why.into()),
                }
            }
        };
        let dies_now = world.borrow_mut().dice.chance(1);
        world.borrow_mut().fate[self.node].dead |=
            dies_now && world.borrow().fate[self.node].operations_left.is_some();
        if world.borrow().fate[self.node].dead {
            return false;
        }
        let at = Moment::from_millis(world.borrow().clock_ms(self.node));
        let now = Reading::known(change.to, at, Source::Qemu);
        let done = ChangeResult { change, outcome, now, at, took: Duration::from_secs(1) };
        self.learned.record_outcome(&done);
        self.schedule.record_end(&done);
        if done.outcome.moved() {
            let vm = done.change.vm;
            self.notes.push(AppliedChange {
                done: done.clone(),
                learned: self.learned.vm_state(vm).and_then(VmLearned::packed),
            });
            self.verified.insert(vm, Verified { done, is_stored: false, overtaken: false });
        }
        true
    }

    /// The readings that the real observer would take.
    fn observe(&self, world: &RefCell<World>, files: &Handle<'_>) -> Option<Readings> {
        let quorate = files.quorate().ok()?;
        let list = files.read(".vmlist").ok()??;
        let list: vm_autoscale_pve::VmList = serde_json::from_str(&list).ok()?;
        let now = Moment::from_millis(world.borrow().clock_ms(self.node));
        let mut vms = BTreeMap::new();
        for (vm, guest) in list.vms() {
            let path = vm_autoscale_cluster::config_path(&guest.node, vm);
            let Ok(Some(text)) = files.read(&path) else {
                continue;
            };
            let running = world.borrow().running(self.node, vm.get());
            let config = VmConfig::parse(&text);
            vms.insert(vm, view(running, vm, &guest.node, &config, now));
        }
        Some(readings(&self.name, quorate, vms, now))
    }
}

/// The readings of a node with capacity for all VMs.
pub(crate) fn readings(
    node: &NodeName,
    quorate: bool,
    vms: BTreeMap<VmId, VmView>,
    now: Moment,
) -> Readings {
    Readings {
        at: now,
        node: node.clone(),
        quorate: Reading::known(quorate, now, Source::ConfigFile),
        others: Reading::known(Vec::new(), now, Source::ConfigFile),
        host: HostView {
            cpus: Cores::whole(64),
            cpu_used: Reading::known(Cores::whole(4), now, Source::Proc),
            memory_total: Mib::gib(64),
            memory_available: Reading::known(Mib::gib(48), now, Source::Proc),
            unselected: Reading::known(Unselected::default(), now, Source::ConfigFile),
            demand: Default::default(),
        },
        vms,
        added: DaemonInputs::default(),
    }
}

/// A VM's QEMU on the observing node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Running {
    pub(crate) vcpus: u32,
    /// Cores that it uses.
    pub(crate) uses: f64,
}

/// A VM as the observer shows it: `guest` if it runs here.
pub(crate) fn view(
    guest: Option<Running>,
    vm: VmId,
    owner: &NodeName,
    config: &VmConfig,
    now: Moment,
) -> VmView {
    let known = |cores: f64| {
        let mean = Cores::from_f64(cores);
        let second = CpuSample { span: Duration::from_secs(1), mean };
        let usage = CpuUsage {
            mean,
            samples: vec![second; 5],
            throttled: None,
            waiting: None,
            more_can_wait: false,
            busiest_vcpu: None,
            qemu_threads: None,
            polled: Cores::ZERO,
        };
        Reading::known(usage, now, Source::Cgroup)
    };
    let unknown = "not here";
    let mut view = VmView {
        id: vm,
        name: config.name.clone(),
        uuid: None,
        uid: None,
        owner: owner.clone(),
        tags: config.tags.clone(),
        member: Membership::default(),
        power: if guest.is_some() { Power::Running } else { Power::Stopped },
        template: false,
        lock: config.lock.clone(),
        uptime: Reading::unknown(unknown),
        unreadable: None,
        can: Capabilities {
            vcpus: Capability::Now {
                least: Amount::vcpus(1),
                most: Amount::vcpus(config.max_vcpus()),
                shrinks: true,
            },
            ..Capabilities::none("not part of the model")
        },
        configured_options: config.configured_options(),
        methods: Vec::new(),
        cpu: CpuView {
            most_vcpus: config.max_vcpus(),
            configured: config.plugged_vcpus(),
            vcpus: guest
                .map_or(Reading::unknown(unknown), |g| Reading::known(g.vcpus, now, Source::Qemu)),
            idle: 0,
            is_booting: false,
            is_known_to_online: true,
            limit: Reading::known(None, now, Source::Cgroup),
            usage: guest.map_or(Reading::unknown(unknown), |g| known(g.uses)),
        },
        memory: MemoryView {
            configured: config.memory,
            total: Reading::unknown(unknown),
            balloon: Balloon {
                is_filled_at_boot: false,
                deflates_on_oom: false,
                device: false,
                configured: None,
                most: None,
                shares: None,
                actual: Reading::unknown(unknown),
            },
            resident: Reading::unknown(unknown),
            touched: Reading::unknown(unknown),
            peak: None,
            spike: None,
            cache_misses: None,
            virtio_mem: None,
            guest_total: None,
            huge_pages_free: Mib::ZERO,
            bound_free: None,
            pinned: false,
            offline: Some(Mib::ZERO),
            need: Reading::unknown(unknown),
            killed: None,
        },
        answers: BTreeMap::new(),
        running_changes: Vec::new(),
        pending: Vec::new(),
        hold: None,
        fails_over: false,
        resumed: false,
        set_by_agent: Vec::new(),
        container: None,
    };
    view.methods = method_states(&view, now);
    view
}

/// The CPU allocation that the facts record.
pub(crate) const CPU: Resource = Resource::Cpu;

/// The report of an agent that writes it once an hour, so that reports do not hide the writes of the protocol.
pub(crate) fn hourly_report(started: Moment) -> AgentReport {
    let mut report = AgentReport::new("1.0.0", started, "same".to_owned(), None);
    report.set_interval(Duration::from_secs(3600));
    report
}
