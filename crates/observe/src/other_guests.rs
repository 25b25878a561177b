//! The resources of running guests that `decide` does not see: guests that are not selected, and guests with an
//! unreadable configuration.
//!
//! One unreadable guest does not make the sum unknown. It counts with the most that it can use, according to its QEMU
//! process and control group, or to its last known configuration. `doctor` lists these guests.

use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    AutoBallooned, Cores, GuestKind, MemoryDemand, Mib, NextStart, NodeName, Percent, RunPhase,
    Unselected, VmId,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::cgroup::{Cgroup, MemoryUse};
use vm_autoscale_pve::container::ContainerRunState;
use vm_autoscale_pve::{ContainerCgroup, qmp};

use super::files::GuestEntry;
use super::reader::{Depth, FileId, READ_EVERY, file_id};
use super::running::RunningVm;

/// One reading of such a guest.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct OtherReading {
    pub(super) resources: Unselected,
    pub(super) runs: bool,
    /// The memory that a VM which runs, or may run, has according to its configuration.
    size: Option<Mib>,
    /// Whether such a VM has a balloon that can return memory to the node.
    has_balloon: bool,
    /// The `memory` of a running container.
    container_limit: Mib,
    /// Whether the guest is a VM that has just started or migrated in.
    pub(super) is_starting: bool,
    /// Whether QEMU is pinning the untouched memory.
    is_pinning: bool,
    /// Whether the guest ran before its QEMU process started.
    is_resumed: bool,
    /// The memory that a running auto-ballooned VM occupies above its `balloon`.
    pub(super) above_minimum: Option<Mib>,
    /// The part of its `memory` that such a VM does not occupy.
    below_size: Mib,
}

/// The state of one such guest between readings.
#[derive(Debug, Default)]
pub(super) struct OtherGuest {
    pid_file: Option<FileId>,
    read: Option<(Duration, OtherReading)>,
    /// The VM that was found with this pid file, and the time of that.
    found: Option<(Duration, RunningVm)>,
    /// Whether the guest is known to have executed in that process.
    has_executed: bool,
}

impl OtherGuest {
    /// The resources of the guest. They are read every few seconds, and at every tick during a start. `at` is the
    /// time since the observer started.
    pub(super) fn read_resources(
        &mut self,
        layout: &Layout,
        vm: VmId,
        listed: &GuestEntry,
        at: Duration,
        depth: Depth,
    ) -> OtherReading {
        let pid_file = file_id(&layout.pid_file(vm));
        let is_same = pid_file == std::mem::replace(&mut self.pid_file, pid_file);
        if let Some((then, reading)) = self.read
            && is_same
            && depth != Depth::All
            && !reading.is_starting
            && at.saturating_sub(then) < READ_EVERY
        {
            return reading;
        }
        if !is_same {
            self.found = None;
            self.has_executed = false;
        }
        let resources = self.resources(layout, vm, listed, at);
        let mut reading = OtherReading {
            resources,
            runs: runs(layout, vm, listed.kind, resources),
            ..OtherReading::default()
        };
        reading.size = if reading.runs { configured_size(listed) } else { None };
        if reading.runs && listed.kind == GuestKind::Lxc {
            reading.container_limit = configured_maximum(listed).untouched;
        }
        if reading.runs
            && let Some((found_at, running)) = &self.found
            && let Ok(config) = &listed.config
        {
            reading.is_resumed = running.process.is_resumed();
            let uptime = running.uptime.saturating_add(at.saturating_sub(*found_at));
            let phase = RunPhase::of(config.lock.as_deref(), uptime, || {
                self.has_executed = self.has_executed || has_executed(layout, vm);
                self.has_executed
            });
            // A VM that has long been running is not asked when its backup begins.
            self.has_executed |= phase == RunPhase::Running;
            match phase {
                RunPhase::OnlyBackup => reading = OtherReading::default(),
                _ => reading.add_memory(config, &running.group, phase, uptime),
            }
        }
        self.read = Some((at, reading));
        reading
    }

    /// The resources of the guest; zero if it does not run. A guest with an unreadable pid file counts as running.
    /// While the control group of a VM exists, its process is not looked up again.
    fn resources(
        &mut self,
        layout: &Layout,
        vm: VmId,
        listed: &GuestEntry,
        at: Duration,
    ) -> Unselected {
        if listed.kind == GuestKind::Lxc {
            // Containers share the CPUs of the node, so no CPU is allocated to them.
            let memory = configured_maximum(listed).untouched;
            let untouched = growth_capacity(&ContainerCgroup::new(layout, vm), memory);
            return Unselected { cores: Cores::ZERO, untouched };
        }
        let config = listed.config.as_ref().ok().filter(|config| config.size_problem.is_none());
        let configured = |config: &VmConfig, used| Unselected {
            cores: config.cores_given(),
            untouched: unoccupied_memory(used, config, config.is_pinned(), config.memory_given()),
        };
        if let Some(config) = config
            && let Some((_, running)) = &self.found
            && let Ok(used) = running.group.memory()
        {
            return configured(config, Some(used));
        }
        self.found = None;
        let running = match RunningVm::find(layout, vm) {
            Ok(None) => return Unselected::default(),
            found => found.ok().flatten(),
        };
        let Some(config) = config else {
            return by_process(layout, vm, running.as_ref(), listed.last_config());
        };
        self.found = running.map(|running| (at, running));
        configured(config, Cgroup::new(layout, vm).memory().ok())
    }
}

impl OtherReading {
    /// The reading of a guest whose process does not answer.
    pub(super) fn late(listed: &GuestEntry) -> Self {
        Self {
            resources: configured_maximum(listed),
            size: configured_size(listed),
            ..Self::default()
        }
    }

    /// Adds what the balloon, the start and the auto-ballooning of a running VM mean for the node.
    fn add_memory(&mut self, config: &VmConfig, group: &Cgroup, phase: RunPhase, uptime: Duration) {
        self.has_balloon = config.has_balloon() && !config.is_pinned();
        let may_start = phase == RunPhase::Starting;
        let is_auto_ballooned = config.auto_ballooning().can_lower() && !config.is_pinned();
        if !may_start && !is_auto_ballooned {
            return;
        }
        let Ok(used) = group.memory() else { return };
        self.is_starting = may_start;
        if uptime < MemoryDemand::BOOT && (config.is_windows() || config.pins_for_device()) {
            self.is_pinning = config.pins_for_device();
            let has_all = config.is_pinned() && !self.is_pinning;
            self.resources.untouched =
                unoccupied_memory(Some(used), config, has_all, config.memory);
        }
        let above_minimum = used.occupied(config).saturating_sub(config.memory_given());
        self.below_size = config.memory.saturating_sub(used.occupied(config));
        self.above_minimum = is_auto_ballooned.then_some(above_minimum);
    }
}

/// The resources of the `guests` and of the `arrivals` together. `target` is the node's `ballooning-target`.
pub(super) fn sum(
    guests: &BTreeMap<VmId, OtherReading>,
    arrivals: Vec<(VmId, Mib)>,
    target: Percent,
) -> (Unselected, MemoryDemand) {
    let mut all = Unselected::default();
    let mut demand = MemoryDemand::default();
    let mut sum = AutoBallooned { target, ..AutoBallooned::default() };
    for (vm, guest) in guests {
        all.cores = all.cores + guest.resources.cores;
        all.untouched = all.untouched + guest.resources.untouched;
        demand.running.extend(guest.runs.then_some(*vm));
        demand.largest_container = demand.largest_container.max(guest.container_limit);
        if let Some(size) = guest.size {
            let above_minimum = guest.above_minimum.unwrap_or_default();
            demand.sizes.insert(*vm, size + above_minimum);
            demand.has_balloons |= guest.has_balloon;
        }
        if guest.is_starting {
            demand.starting = demand.starting + guest.resources.untouched;
            demand.arrived.extend(guest.is_resumed.then_some(*vm));
        }
        if let Some(above_minimum) = guest.above_minimum {
            sum.add(*vm, above_minimum, guest.below_size);
        }
        if guest.is_pinning {
            demand.pinning = demand.pinning + guest.resources.untouched;
        }
    }
    for (vm, untouched) in arrivals {
        all.untouched = all.untouched + untouched;
        demand.starting = demand.starting + untouched;
        demand.running.insert(vm);
    }
    demand.auto_ballooned = Some(sum);
    (all, demand)
}

/// [`MemoryDemand::starts`] of the `listed` guests on `node`.
pub(super) fn starts(
    listed: &BTreeMap<VmId, GuestEntry>,
    node: &NodeName,
) -> BTreeMap<VmId, NextStart> {
    let here = listed.iter().filter(|(_, guest)| guest.owner == *node);
    here.filter_map(|(vm, guest)| Some((*vm, guest.last_config()?.next_start()?))).collect()
}

/// Whether QEMU confirms that the guest has executed. Blocks. The query has its own thread, since the caller's can belong to
/// a runtime.
fn has_executed(layout: &Layout, vm: VmId) -> bool {
    let socket = layout.qmp_socket(vm);
    let query = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        let status = runtime.block_on(qmp::query_status(&socket));
        if status.is_err() {
            runtime.block_on(qmp::collect_late_answers());
        }
        status.ok()
    };
    let thread = std::thread::Builder::new().spawn(query).ok();
    thread.and_then(|it| it.join().ok()?).is_some_and(|status| status.has_executed())
}

/// The memory that the configuration gives to a VM; `None` for a container.
fn configured_size(listed: &GuestEntry) -> Option<Mib> {
    let config = listed.last_config()?;
    (listed.kind == GuestKind::Qemu)
        .then(|| if config.is_pinned() { config.memory } else { config.memory_given() })
}

/// Whether a guest with these `resources` runs. Those of a container do not tell it.
fn runs(layout: &Layout, vm: VmId, kind: GuestKind, resources: Unselected) -> bool {
    match kind {
        GuestKind::Qemu => resources.cores > Cores::ZERO,
        GuestKind::Lxc => {
            matches!(ContainerCgroup::new(layout, vm).run_state(), Ok(ContainerRunState::Runs))
        }
    }
}

/// The most that a guest can use according to its configuration. This counts if its process does not answer.
fn configured_maximum(listed: &GuestEntry) -> Unselected {
    let config = listed.last_config().cloned().unwrap_or_default();
    Unselected { cores: config.cores_given(), untouched: config.memory_given() }
}

/// The memory that a container may allocate before the agent can react; all of its `memory` if this cannot be read.
pub(super) fn growth_capacity(group: &ContainerCgroup, memory: Mib) -> Mib {
    group.growth_capacity().unwrap_or_else(|_| match group.run_state() {
        Ok(ContainerRunState::Stopped) => Mib::ZERO,
        _ => memory,
    })
}

/// The resources of a VM with an unreadable configuration.
fn by_process(
    layout: &Layout,
    vm: VmId,
    running: Option<&RunningVm>,
    last: Option<&VmConfig>,
) -> Unselected {
    let process = running.map(|running| &running.process);
    let vcpus =
        running.and_then(RunningVm::vcpus).or(last.map(VmConfig::plugged_vcpus)).unwrap_or(0);
    let limit = Cgroup::new(layout, vm).cpu_limit().ok().flatten();
    let cores = Cores::whole(vcpus);
    let launch = process.and_then(|process| process.launch().ok());
    let launch = launch.unwrap_or_default();
    let may_use = match launch.memory {
        Some(memory) if !launch.grows => Some(memory),
        // The address space of the process contains all memory of the guest.
        _ => process.and_then(|process| process.address_space().ok()),
    };
    let may_use = may_use.or(last.map(|config| config.memory));
    let pinned = launch.pinned || (process.is_none() && last.is_some_and(VmConfig::is_pinned));
    // If neither the process nor any configuration is readable, no memory is reserved for the guest beyond what it
    // already occupies.
    let config = last.cloned().unwrap_or_default();
    Unselected {
        cores: limit.map_or(cores, |limit| limit.min(cores)),
        untouched: unoccupied_memory(
            Cgroup::new(layout, vm).memory().ok(),
            &config,
            pinned,
            may_use.unwrap_or(Mib::ZERO),
        ),
    }
}

/// The part of `may_use` that the guest does not occupy yet. If its control group is not readable, it counts as
/// occupying nothing.
pub(super) fn unoccupied_memory(
    memory: Option<MemoryUse>,
    config: &VmConfig,
    pinned: bool,
    may_use: Mib,
) -> Mib {
    if pinned {
        return Mib::ZERO;
    }
    let occupied = memory.map_or(Mib::ZERO, |memory| memory.occupied(config));
    may_use.saturating_sub(occupied)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use super::*;
    use vm_autoscale_model::GuestKind;
    use vm_autoscale_model::NodeName;

    const MIB: u64 = 1 << 20;

    /// VM 300 on its own node: 2 vCPUs, 3072 MiB charged, of which 1024 MiB are file cache, and 9 GiB of address space.
    struct Testbed {
        _root: tempfile::TempDir,
        layout: Layout,
        vm: VmId,
        node: NodeName,
    }

    impl Testbed {
        fn new() -> Self {
            let root = tempfile::tempdir().unwrap();
            let testbed = Self {
                layout: Layout::new(root.path()),
                vm: VmId::try_from(300).unwrap(),
                node: "pve1".parse().unwrap(),
                _root: root,
            };
            let scope = testbed.layout.scope(testbed.vm);
            fs::create_dir_all(&scope).unwrap();
            fs::write(scope.join("memory.current"), format!("{}\n", 3072 * MIB)).unwrap();
            fs::write(scope.join("memory.stat"), format!("file {}\n", 1024 * MIB)).unwrap();
            fs::write(scope.join("cpu.max"), "max 100000\n").unwrap();
            let pid_file = testbed.layout.pid_file(testbed.vm);
            fs::create_dir_all(pid_file.parent().unwrap()).unwrap();
            fs::write(&pid_file, "7\n").unwrap();
            testbed.started_with("-m 8192");
            testbed
        }

        fn started_with(&self, arguments: &str) {
            let process = self.layout.proc().join("7");
            let pid_file = self.layout.pid_file(self.vm);
            let words = format!("/usr/bin/kvm -pidfile {} {arguments}", pid_file.display());
            let stat = |name: &str| {
                format!("7 ({name}) S 1 7 7 0 -1 0 0 0 0 0 9 1 0 0 20 0 3 0 500 {} 0\n", 9216 * MIB)
            };
            for thread in ["8", "9"] {
                let task = process.join("task").join(thread);
                fs::create_dir_all(&task).unwrap();
                fs::write(task.join("comm"), format!("CPU {thread}/KVM\n")).unwrap();
                fs::write(task.join("stat"), stat("CPU")).unwrap();
            }
            fs::write(process.join("cmdline"), words.replace(' ', "\0") + "\0").unwrap();
            fs::write(process.join("stat"), stat("kvm")).unwrap();
        }

        fn resources(&self, config: Result<&str, &str>, last: Option<&str>) -> (f64, u64) {
            let parse = |text: &str| Arc::new(VmConfig::parse(text));
            let listed = GuestEntry {
                owner: self.node.clone(),
                kind: GuestKind::Qemu,
                config: config.map(parse).map_err(str::to_owned),
                last: last.map(parse),
            };
            let resources =
                OtherGuest::default().resources(&self.layout, self.vm, &listed, Duration::ZERO);
            (resources.cores.as_f64(), resources.untouched.0)
        }
    }

    #[test]
    fn only_a_vm_with_a_working_balloon_could_share_its_memory() {
        let testbed = Testbed::new();
        for (options, shares) in [("", true), ("balloon: 0\n", false), ("hugepages: 2\n", false)] {
            let config = Arc::new(VmConfig::parse(&format!("memory: 8192\n{options}")));
            let listed = GuestEntry {
                owner: testbed.node.clone(),
                kind: GuestKind::Qemu,
                config: Ok(config),
                last: None,
            };
            let reading = OtherGuest::default().read_resources(
                &testbed.layout,
                testbed.vm,
                &listed,
                Duration::ZERO,
                Depth::All,
            );
            let (_, demand) =
                sum(&[(testbed.vm, reading)].into(), Vec::new(), AutoBallooned::default().target);
            assert_eq!(demand.has_balloons, shares, "{options}");
        }
    }

    #[test]
    fn the_untouched_memory_of_a_vm_counts_as_committed_to_that_vm() {
        let testbed = Testbed::new();
        for (config, left) in [
            ("memory: 8192\n", 6144),
            ("memory: 8192\nballoon: 0\n", 6144),
            ("memory: 8192\nballoon: 4096\n", 2048),
            ("memory: 1024\n", 0),
            ("memory: 8192\nvirtiofs0: data\n", 5120),
            ("memory: 8192\nhugepages: 2\n", 0),
            ("memory: 8192\nhostpci0: 0000:01:00.0\n", 0),
        ] {
            assert_eq!(testbed.resources(Ok(config), None).1, left, "{config}");
        }
        fs::remove_file(testbed.layout.scope(testbed.vm).join("memory.current")).unwrap();
        assert_eq!(
            testbed.resources(Ok("memory: 8192\n"), None).1,
            8192,
            "it may have touched nothing"
        );
        fs::remove_file(testbed.layout.pid_file(testbed.vm)).unwrap();
        assert_eq!(testbed.resources(Ok("memory: 8192\n"), None).1, 0, "it does not run");
    }

    #[test]
    fn a_container_whose_memory_cannot_be_read_counts_with_all_of_it() {
        let testbed = Testbed::new();
        let group = ContainerCgroup::new(&testbed.layout, testbed.vm);
        assert_eq!(growth_capacity(&group, Mib(4096)), Mib::ZERO, "it does not run");
        let folder = testbed.layout.container_group(testbed.vm);
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("cgroup.events"), "populated 1\nfrozen 0\n").unwrap();
        fs::write(folder.join("memory.stat"), "anon many\n").unwrap();
        assert_eq!(growth_capacity(&group, Mib(4096)), Mib(4096));
    }

    #[test]
    fn a_line_that_pve_drops_does_not_make_the_resources_of_a_vm_unknown() {
        let testbed = Testbed::new();
        for config in [
            "cores: 2  # x\nmemory: 8192\n",
            "memory: 8192  # x\n",
            "hostpci0 01:00.0\nmemory: 8192\n",
            "",
        ] {
            assert_eq!(testbed.resources(Ok(config), None), (2.0, 6144), "{config}");
        }
        testbed.started_with("-m 8192 -device vfio-pci,host=01:00.0");
        assert_eq!(testbed.resources(Ok("hostpci0 01:00.0\nmemory: 8192\n"), None), (2.0, 0));
    }

    #[test]
    fn a_vm_with_an_unreadable_configuration_counts_with_the_limits_of_its_process() {
        let testbed = Testbed::new();
        assert_eq!(testbed.resources(Err("EIO"), None), (2.0, 6144));
        testbed.started_with("-m size=1024,slots=255,maxmem=524288M");
        assert_eq!(
            testbed.resources(Err("EIO"), None),
            (2.0, 9216 - 2048),
            "DIMMs may have been plugged"
        );
        fs::write(testbed.layout.scope(testbed.vm).join("cpu.max"), "50000 100000\n").unwrap();
        assert_eq!(testbed.resources(Err("EIO"), None).0, 0.5);
        // The pid file cannot be read, so the last known configuration counts.
        fs::write(testbed.layout.pid_file(testbed.vm), "nonsense").unwrap();
        let last = "cores: 4\nmemory: 4096\n";
        assert_eq!(testbed.resources(Err("EIO"), Some(last)), (0.5, 2048));
        assert_eq!(
            testbed.resources(Err("EIO"), None),
            (0.0, 0),
            "what it occupies is not available anyway"
        );
    }
}
