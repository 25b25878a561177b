//! Advises options of a VM's configuration that allow the VM to grow further. Each option has its reason, and each
//! option that is not advised has one, too.
//!
//! The module applies each step to a copy of the configuration that the VM has at its next start. It advises the step
//! only if its resource has no [`Obstacle`] on any node where the VM may start. The functions have no side effects.

mod ceiling;
mod costs;
pub mod deflation;
mod doubt;
pub mod resize;
pub mod terraform;
mod vcpus;
mod virtio_mem;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::OwnArgs;
use super::config_file::{Hotplug, VmConfig};
use super::ladder::{DimmLimits, Ladder};
use super::start_rules::{Obstacle, StartNode, obstacles_of};
use super::vcpu_slots::{Filling, VcpuSlots};
use super::virtio_mem::Support;
pub use vcpus::hotplug_by_hand;
pub use vcpus::slots_for;
pub use virtio_mem::{DeviceChange, PlainMemory, VirtioMemUse};
use vm_autoscale_model::{
    ConfiguredOptions, Cores, CpuMethod, GrowthRange, MemoryMethod, Mib, Resource, Setting, Span,
    Start, VmId, VmSettings,
};

/// The largest size that the VM should be able to reach. The advised options depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TargetSize {
    pub cpu: Cores,
    pub memory: Mib,
    /// The number of logical CPUs of the node. Proxmox VE starts no VM with more vCPUs.
    pub host_cpus: u32,
}

/// The nodes on which a VM may start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartNodes {
    pub here: StartNode,
    /// The other nodes on which high availability may start the VM, by name; empty if it starts on this node only.
    pub others: Vec<(String, StartNode)>,
    /// The CPUs of each other node of the cluster that has reported them, by name.
    pub cpus_elsewhere: BTreeMap<String, u32>,
    /// The memory of the smallest of this node and the `others`; `None` if it is unknown for any.
    pub memory: Option<Mib>,
    /// The highest ceiling that this node can hold beside its other VMs; `None` if that was not checked.
    pub ceiling: Option<Mib>,
    /// What all nodes of the cluster allow, since the VM can migrate to each of them.
    pub virtio_mem: Support,
}

impl StartNodes {
    /// This node only, with the number of CPUs from `wish`.
    pub fn this_node(wish: TargetSize, limits: DimmLimits) -> Self {
        let here = StartNode { cpus: Some(wish.host_cpus), limits };
        Self {
            here,
            others: Vec::new(),
            cpus_elsewhere: BTreeMap::new(),
            memory: None,
            ceiling: None,
            virtio_mem: Support::default(),
        }
    }

    fn nodes(&self) -> impl Iterator<Item = (Option<&str>, StartNode)> {
        let others = self.others.iter().map(|(name, node)| (Some(name.as_str()), *node));
        std::iter::once((None, self.here)).chain(others)
    }

    /// The number of CPUs of the smallest node; `None` if the number is unknown for any node.
    pub fn cpus(&self) -> Option<u32> {
        self.nodes().map(|(_, node)| node.cpus).min().flatten()
    }

    /// The number of CPUs of the largest node of the cluster, as far as it is known.
    fn most_cpus(&self) -> Option<u32> {
        self.cpus_elsewhere.values().copied().chain(self.here.cpus).max()
    }

    /// The obstacles to a start on any of the nodes, certain refusals first.
    fn start_obstacles(&self, config: &VmConfig) -> Vec<Obstacle> {
        self.obstacles_of(&Resource::ALL, config)
    }

    /// Those that depend on the options of `resources`.
    fn obstacles_of(&self, resources: &[Resource], config: &VmConfig) -> Vec<Obstacle> {
        let on = |(name, node): (Option<&str>, StartNode)| {
            let found = resources.iter().flat_map(|it| obstacles_of(*it, config, node));
            let named = found.map(|obstacle| on_node(obstacle, name));
            named.collect::<Vec<_>>()
        };
        let mut found: Vec<Obstacle> = self.nodes().flat_map(on).collect();
        found.sort_by_key(|obstacle| match obstacle {
            Obstacle::Refused { .. } => 0,
            Obstacle::Unknown { .. } => 1,
            Obstacle::Condition { .. } => 2,
        });
        found
    }
}

fn on_node(obstacle: Obstacle, name: Option<&str>) -> Obstacle {
    let Some(name) = name else { return obstacle };
    let with =
        |why: &str| format!("on node {name}, where high availability may start the VM: {why}");
    match &obstacle {
        Obstacle::Refused { why } => Obstacle::Refused { why: with(why) },
        Obstacle::Unknown { why } => Obstacle::Unknown { why: with(why) },
        Obstacle::Condition { why } => Obstacle::Condition { why: with(why) },
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, schemars::JsonSchema)]
pub struct AdvisedOption {
    #[serde(flatten)]
    pub setting: Setting,
    pub why: String,
}

/// The advised options, and the reasons for those that are not advised.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, schemars::JsonSchema)]
pub struct Advice {
    /// The advised options, each at most once.
    pub lines: Vec<AdvisedOption>,
    /// The reasons why further options are not advised, one sentence each.
    pub not_advised: Vec<String>,
    /// The resources for which options are advised.
    #[serde(skip)]
    pub resources: BTreeSet<Resource>,
    /// The first reason in `not_advised` for each resource.
    #[serde(skip)]
    pub obstacles: BTreeMap<Resource, String>,
    /// The new slots for vCPUs in `args`.
    #[serde(skip)]
    pub vcpu_slots: Option<VcpuSlots>,
    /// The change of the virtio-mem device. It is none of the `lines`, since `args` can hold secrets.
    #[serde(skip)]
    pub virtio_mem: Option<DeviceChange>,
    /// The options that replace the VM's ceiling, before the `lines` apply.
    #[serde(skip)]
    pub plain_memory: Option<PlainMemory>,
    /// The effects that are unknown until they are tried, one sentence each.
    pub not_known: Vec<String>,
    /// The disadvantages of the advised options, one sentence each.
    #[serde(skip)]
    pub costs: Vec<String>,
    /// Whether the VM starts without the advised options.
    pub start: Start,
    /// How far the VM can grow with the advised options, if the caller has added it: see [`growth_range`].
    #[serde(skip)]
    pub growth: GrowthRange,
    /// The same without the advised options.
    #[serde(skip)]
    pub growth_at_next_start: GrowthRange,
}

impl Advice {
    /// The options and values without the reasons.
    pub fn settings(&self) -> Vec<Setting> {
        self.lines.iter().map(|line| line.setting.clone()).collect()
    }

    pub fn applied_to(&self, config: &VmConfig) -> VmConfig {
        let settings: Vec<_> = self.lines.iter().map(|line| &line.setting).collect();
        let mut config = virtio_mem::without_ceiling(config, self.plain_memory).with(&settings);
        config.set_own_args(self.own_args(config.own_args()));
        config
    }

    /// Our words in `args` after the advice, for a VM that has these `before`.
    pub fn own_args(&self, before: OwnArgs) -> OwnArgs {
        OwnArgs {
            virtio_mem: self.virtio_mem.map_or(before.virtio_mem, DeviceChange::device),
            vcpu_slots: self.vcpu_slots.or(before.vcpu_slots),
        }
    }

    /// Notes that `what`, which would let `resource` grow further, is not advised.
    pub fn refuse(&mut self, resource: Resource, what: &str, why: String) {
        self.not_advised.push(format!("the VM does not get {what}, because {why}"));
        self.obstacles.entry(resource).or_insert(why);
    }

    fn add_step(&mut self, step: Vec<AdvisedOption>) {
        for line in step {
            match self.lines.iter_mut().find(|l| l.setting.option == line.setting.option) {
                // A later step starts from the values of the earlier steps, so its value includes theirs.
                Some(earlier) => {
                    earlier.why = format!("{}; {}", earlier.why, line.why);
                    earlier.setting = line.setting;
                }
                None => self.lines.push(line),
            }
        }
    }
}

/// The methods for which advice is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Methods {
    pub vcpus: bool,
    /// More vCPUs, behind a CPU limit.
    pub cpu_limit: bool,
    /// Whether the settings name the CPU's method, so that a VM that is not known to take our words gets them too.
    pub is_cpu_method_named: bool,
    pub dimms: bool,
    pub balloon: bool,
    /// Memory above the balloon, up to a ceiling of the admin. With it, DIMMs count only in a VM that has memory hotplug already.
    pub ceiling: bool,
    pub virtio_mem: VirtioMemUse,
    /// The options without the ceiling that a required device replaces, if `prepare` has given the VM one.
    pub plain_memory: Option<PlainMemory>,
}

impl Methods {
    /// The methods that must be able to grow, according to the settings, in a VM with the `configured` options.
    pub fn wanted_by(own: &VmSettings, configured: &ConfiguredOptions) -> Self {
        let is_required = own.memory.method == MemoryMethod::VirtioMem;
        Self {
            virtio_mem: match own.memory.method {
                MemoryMethod::Auto => VirtioMemUse::Preferred,
                MemoryMethod::VirtioMem => VirtioMemUse::Required,
                MemoryMethod::Balloon | MemoryMethod::Dimm => VirtioMemUse::Excluded,
                MemoryMethod::Off => VirtioMemUse::Ignored,
            },
            plain_memory: if is_required { configured.before_prepare.memory } else { None },
            vcpus: matches!(own.cpu.method, CpuMethod::Auto | CpuMethod::Vcpus),
            cpu_limit: own.cpu.method == CpuMethod::Cpulimit,
            is_cpu_method_named: own.cpu.method != CpuMethod::Auto,
            dimms: matches!(own.memory.method, MemoryMethod::Auto | MemoryMethod::Dimm),
            // The balloon device also reports how much memory the guest needs, whichever method moves.
            balloon: own.memory.method != MemoryMethod::Off,
            ceiling: matches!(own.memory.method, MemoryMethod::Auto | MemoryMethod::Balloon),
        }
    }

    pub const NONE: Self = Self {
        vcpus: false,
        cpu_limit: false,
        is_cpu_method_named: false,
        dimms: false,
        balloon: false,
        ceiling: false,
        virtio_mem: VirtioMemUse::Ignored,
        plain_memory: None,
    };
    pub const DIMMS: Self = Self { dimms: true, ..Self::NONE };
    pub const BALLOON: Self = Self { balloon: true, ..Self::NONE };
}

/// Advises the options with which `methods` let `vm` reach `wish`. `config` is the configuration at its next start.
pub fn advise(
    vm: VmId,
    config: &VmConfig,
    places: &StartNodes,
    wish: TargetSize,
    methods: Methods,
) -> Advice {
    Adviser::new(Some(vm), config, places).advise(wish, methods)
}

/// The advice without its commands.
pub fn advice_for(
    config: &VmConfig,
    places: &StartNodes,
    wish: TargetSize,
    methods: Methods,
) -> Advice {
    Adviser::new(None, config, places).advise(wish, methods)
}

/// Collects the advice for one VM.
struct Adviser<'a> {
    /// `None` if no sentence is wanted.
    vm: Option<VmId>,
    advice: Advice,
    /// Each accepted step changes this copy, so later steps are checked together with the earlier ones.
    config: VmConfig,
    places: &'a StartNodes,
}

impl<'a> Adviser<'a> {
    fn new(vm: Option<VmId>, config: &VmConfig, places: &'a StartNodes) -> Self {
        Self { vm, advice: Advice::default(), config: config.clone(), places }
    }

    /// The command with which the admin makes `settings`, which no preparation does. `None` if the VM may not start with them.
    fn by_hand(&self, resource: Resource, settings: &[Setting]) -> Option<String> {
        let vm = self.vm?;
        let mut config = self.config.with(&settings.iter().collect::<Vec<_>>());
        config.with_pending = None;
        let starts = self.places.obstacles_of(&[resource], &config).is_empty();
        (starts && !settings.is_empty()).then(|| format!("`{}`", set_command(vm, settings)))
    }

    fn advise(mut self, wish: TargetSize, methods: Methods) -> Advice {
        if !self.config.bound_to.is_empty() {
            let nodes: Vec<String> = self.config.bound_to.iter().map(u64::to_string).collect();
            self.advice.not_known.push(format!(
                "whether the NUMA nodes {} of the host, to which the VM is bound, have enough memory at its next start",
                nodes.join(", ")
            ));
        }

        let before = self.config.clone();
        repair(&mut self.advice, &mut self.config, self.places);
        match self.places.start_obstacles(&self.config).first() {
            Some(Obstacle::Refused { why }) => {
                self.advice.start = Start::Refused;
                let why = format!("the VM does not start with its current settings: {why}");
                self.advice.obstacles.extend(Resource::ALL.map(|resource| (resource, why.clone())));
                self.advice.not_advised.push(why);
                return self.advice;
            }
            Some(Obstacle::Unknown { why }) => {
                self.advice.start = Start::Unknown;
                self.advice.not_advised.push(format!(
                    "it is unknown whether the VM starts with its current settings: {why}"
                ));
            }
            Some(Obstacle::Condition { .. }) | None => {}
        }

        self.advise_vcpus(wish, methods);
        self.advise_memory(wish, methods);
        if methods.balloon && !self.config.has_balloon() {
            let step = balloon_step(&self.config);
            self.attempt("a balloon", None, step);
        }
        self.advice.costs = costs::of(&before, &self.config);
        self.advice
    }

    /// Where the balloon may serve, DIMMs are not advised: nothing shows whether the guest would bring them online.
    fn advise_memory(&mut self, wish: TargetSize, methods: Methods) {
        if methods.choose_virtio_mem(&self.config) {
            return self.advise_virtio_mem(wish, methods);
        }
        if methods.virtio_mem != VirtioMemUse::Ignored {
            self.remove_virtio_mem();
        }
        let had_dimms = self.config.hotplug.contains(&Hotplug::Memory);
        if methods.ceiling {
            self.name_ceiling(wish, methods);
        } else if methods.dimms {
            let step = self.dimm_step(wish);
            self.attempt("memory hotplug", Some(Resource::Memory), step);
        }
        if !methods.dimms || !self.config.hotplug.contains(&Hotplug::Memory) {
            return;
        }
        if !had_dimms {
            let ladder = Ladder::for_config(&self.config, self.places.here.limits.address_bits);
            let fixed = ladder.fixed();
            self.advice.not_known.push(if self.config.is_windows() {
                format!(
                    "whether this Windows uses DIMMs; if not, it has only {fixed} after the power cycle, and the agent takes memory \
                     hotplug back from a managed VM as soon as the balloon service reports that"
                )
            } else {
                format!(
                    "whether the guest brings DIMMs online; if /sys/devices/system/memory/auto_online_blocks in the \
                     guest says \"offline\" and no udev rule does it, the guest has only {fixed} after the power cycle (remedy: \
                     the kernel option memhp_default_state=online)"
                )
            });
        }
        name_vhost_limit(&mut self.advice, &self.config, self.places, wish);
    }

    /// Whether `step` has options for `resource`, and would be advised.
    fn would_take(&self, resource: Resource, step: MissingOptions) -> bool {
        self.check(Some(resource), step).is_ok_and(|(step, _)| !step.is_empty())
    }

    /// A step that changes `resource`, with the configuration after it, if no obstacle of that resource is left on any node.
    fn check(
        &self,
        resource: Option<Resource>,
        step: MissingOptions,
    ) -> Result<(Vec<AdvisedOption>, VmConfig), String> {
        step.and_then(|step| {
            let settings: Vec<&Setting> = step.iter().map(|line| &line.setting).collect();
            let next = self.config.with(&settings);
            let obstacles = if !step.is_empty() {
                resource.map(|it| self.places.obstacles_of(&[it], &next))
            } else {
                None
            };
            if let Some(obstacle) = obstacles.iter().flatten().next() {
                return Err(obstacle.why().to_owned());
            }
            Ok((step, next))
        })
    }

    /// Advises `step` if it passes the [check](Self::check), and otherwise says why the VM does not get `name`.
    fn attempt(&mut self, name: &str, resource: Option<Resource>, step: MissingOptions) {
        match self.check(resource, step) {
            Ok((step, next)) => {
                if !step.is_empty() {
                    self.advice.resources.insert(resource.unwrap_or(Resource::Memory));
                }
                self.advice.add_step(step);
                self.config = next;
            }
            Err(why) => self.advice.refuse(resource.unwrap_or(Resource::Memory), name, why),
        }
    }
}

/// How far `methods` let a running VM with `config` grow towards `wish`.
pub fn growth_range(
    config: &VmConfig,
    places: &StartNodes,
    wish: TargetSize,
    methods: Methods,
) -> GrowthRange {
    let least = config.cores_given();
    let vcpus = if methods.vcpus && config.has_vcpu_hotplug() {
        config
            .useful_vcpus()
            .min(places.here.cpus.unwrap_or(u32::MAX))
            .min(wish.cpu.floor())
            .max(config.plugged_vcpus())
    } else {
        config.plugged_vcpus()
    };
    let most_cpu = if methods.vcpus || methods.cpu_limit {
        Cores::whole(vcpus).min(wish.cpu).max(least)
    } else {
        least
    };
    let size = config.configured_options().most_memory();
    let by_dimms = (methods.dimms && config.hotplug.contains(&Hotplug::Memory)).then(|| {
        let sizes = Ladder::on_node(config, places.here.limits).shared_sizes();
        sizes.iter().copied().rfind(|size| *size <= wish.memory)
    });
    let by_balloon = methods.ceiling.then_some(config.memory.min(wish.memory));
    let by_device = methods.most_by_virtio_mem(config, places).map(|most| most.min(wish.memory));
    let most =
        by_dimms.flatten().max(by_balloon).max(by_device).map_or(size, |most| most.max(size));
    GrowthRange {
        cpu: Some(Span { least, most: most_cpu }),
        memory: Some(Span { least: size, most }),
    }
}

/// Says where vhost ends the growth by DIMMs before `wish`, on this node or possibly on another one.
fn name_vhost_limit(advice: &mut Advice, config: &VmConfig, places: &StartNodes, wish: TargetSize) {
    let below_wish = |limits: DimmLimits| {
        let most = limits.most_by_vhost(config);
        most.filter(|most| *most < wish.memory)
    };
    let limits = places.here.limits;
    let here = below_wish(limits);
    if let Some(most) = here {
        let why = limits.explain_vhost(most);
        advice.refuse(Resource::Memory, &format!("memory above {most}"), why);
    }
    // Other nodes do not report their number of regions.
    if let Some(usual) = below_wish(limits.with_default_regions())
        && here.is_none_or(|most| most > usual)
        && !places.others.is_empty()
    {
        advice.not_known.push(format!(
            "whether max_mem_regions of vhost is also raised on the nodes where high availability may start the VM; \
             without that, the VM may not start there with more than {usual}"
        ));
    }
}

/// The options of a step, or the reason why there is no step. The list is empty if no option is missing.
type MissingOptions = Result<Vec<AdvisedOption>, String>;

fn line(option: &str, value: impl std::fmt::Display, why: &str) -> AdvisedOption {
    AdvisedOption { setting: Setting::new(option, value), why: why.to_owned() }
}

/// Corrects memory hotplug without NUMA, which prevents a start.
fn repair(advice: &mut Advice, config: &mut VmConfig, places: &StartNodes) {
    let mut step = Vec::new();
    let plugs = config.hotplug.contains(&Hotplug::Memory);
    if !config.numa && plugs {
        step.push(line("numa", 1, "without NUMA the VM does not start with memory hotplug"));
    }
    // Advise the repair only if the repaired configuration has no obstacle to a start.
    let settings: Vec<&Setting> = step.iter().map(|line| &line.setting).collect();
    let next = config.with(&settings);
    if !step.is_empty() && places.start_obstacles(&next).is_empty() {
        advice.start = Start::NeedsRepair;
        advice.add_step(step);
        *config = next;
    }
}

impl Adviser<'_> {
    /// Switches on DIMMs if the wish exceeds the VM's memory.
    fn dimm_step(&self, wish: TargetSize) -> MissingOptions {
        let config = &self.config;
        if config.hotplug.contains(&Hotplug::Memory) || wish.memory <= config.memory {
            return Ok(Vec::new());
        }
        // With memory hotplug, all memory above the first GiB is in DIMMs, from the start of the VM.
        if !config.is_linux() && !config.is_windows() {
            let why = "only Linux (ostype: l26) and Windows are known to use DIMMs";
            return Err(why.to_owned());
        }
        // Proxmox VE sets the balloon at each start. It would take the one GiB of a guest that leaves its DIMMs offline.
        if config.memory_given() < config.memory {
            let why = "with `balloon` below `memory`, a guest that leaves its DIMMs offline does not boot; delete `balloon` first";
            return Err(why.to_owned());
        }
        // A DIMM must be left for a scale-up.
        let limits = self.places.here.limits;
        let ladder = Ladder::for_config(config, limits.address_bits);
        let size = ladder.at_least(config.memory);
        if let Some(most) = limits.most_by_vhost(config)
            && size.is_some_and(|size| size >= most)
        {
            return Err(limits.explain_vhost(most));
        }
        let why = match config.pinned_because() {
            Some(_) if !config.has_balloon() => {
                let why =
                    "without a balloon device the guest does not report how much memory it needs";
                return Err(why.to_owned());
            }
            Some(pinned) => {
                format!(
                    "DIMMs can then be added while the VM runs, and the VM keeps them: {pinned}"
                )
            }
            None => "DIMMs can then be added while the VM runs".to_owned(),
        };
        let mut step = vec![line("hotplug", hotplug_with(config, Hotplug::Memory), &why)];
        if !config.numa {
            step.push(line("numa", 1, "Proxmox VE needs NUMA for memory hotplug"));
        }
        if let Some(size) = size.filter(|size| *size != config.memory) {
            let command = self.by_hand(Resource::Memory, &[Setting::new("memory", size.0)]);
            let remedy = command.map(|command| format!("; {command} sets the next one"));
            return Err(format!(
                "with memory hotplug, Proxmox VE starts only VMs of certain sizes{}",
                remedy.unwrap_or_default()
            ));
        }
        Ok(step)
    }
}

fn balloon_step(config: &VmConfig) -> MissingOptions {
    if let Some(why) = config.pinned_because() {
        return Err(why.to_string());
    }
    if config.args.has("device", "virtio-balloon") {
        return Err(
            "args has a balloon device of its own, and QEMU refuses a second one".to_owned()
        );
    }
    let why = "the VM gets a balloon device, which reports how much memory the guest needs";
    Ok(vec![line("delete", "balloon", why)])
}

fn hotplug_with(config: &VmConfig, more: Hotplug) -> String {
    let mut features = config.hotplug.clone();
    features.insert(more);
    hotplug_words(&features)
}

/// The value of `hotplug` for these `features`.
pub fn hotplug_words(features: &BTreeSet<Hotplug>) -> String {
    if features.is_empty() {
        return "0".to_owned();
    }
    let words: Vec<String> = features.iter().map(Hotplug::to_string).collect();
    words.join(",")
}

/// The command line with which an admin gives `vm` the settings `set`.
pub fn set_command(vm: VmId, set: &[Setting]) -> String {
    let words = set.iter().map(|s| format!(" --{} {}", s.option, s.value));
    format!("qm set {vm}{}", words.collect::<String>())
}

#[cfg(test)]
mod tests;
