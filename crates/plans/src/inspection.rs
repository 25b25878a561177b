//! What the methods of one guest can do, and the settings that would extend them.

use serde::Serialize;

use vm_autoscale_model::{
    Capabilities, Capability, CapabilityCause, ConfiguredOptions, GuestKind, Limits, Mib, Power,
    Resource, VmId, VmName, VmSettings,
};
use vm_autoscale_observe::{ContainerReadings, VmReadings};
use vm_autoscale_options::advice::{VirtioMemUse, growth_range};
use vm_autoscale_options::{
    Advice, Hotplug, Methods, StartNodes, TargetSize, VmConfig, advise, container_capabilities,
};
use vm_autoscale_pve::{Running, capabilities};

/// The remark about a VM with auto-ballooning.
pub const AUTO_BALLOONING: &str =
    "Proxmox VE also changes the balloon (shares is not 0), until the agent changes it";

#[derive(Debug, Clone, Serialize, schemars::JsonSchema)]
pub struct Inspection {
    /// The number of the guest. The output contains it already.
    #[serde(skip)]
    pub vmid: VmId,
    pub kind: GuestKind,
    pub name: VmName,
    /// Whether the guest runs on this node.
    pub running: bool,
    #[serde(flatten)]
    pub can: Capabilities,
    /// The settings that give the methods more range after a power cycle. The guest starts with each of them. Settings
    /// that already wait for a power cycle are not repeated.
    pub advice: Advice,
    /// The options that already wait for a power cycle.
    pub pending: Vec<String>,
    /// The present need of the guest, or the reason why it is unknown.
    #[serde(skip)]
    pub need: Result<Mib, String>,
    /// See [`VmReadings::allocated`].
    #[serde(skip)]
    pub balloon: Option<Mib>,
    /// Remarks about the guest, as sentences.
    pub hints: Vec<String>,
    #[serde(skip)]
    pub config: VmConfig,
    /// The readings of a VM from which all this follows.
    #[serde(skip)]
    pub readings: Option<VmReadings>,
}

impl Inspection {
    /// Whether the guest is a Windows whose balloon service may be still to start.
    pub fn is_windows_booting(&self) -> bool {
        self.config.is_windows() && self.readings.as_ref().is_some_and(|it| it.may_be_booting)
    }

    /// What a container with `config` can do while it runs on this node. That needs no reading of the container.
    pub fn of_container(vm: VmId, config: VmConfig, places: &StartNodes) -> Self {
        let cpus = places.here.cpus.unwrap_or(config.cores);
        let node = (cpus, places.memory.unwrap_or(Mib(u64::MAX)));
        let readings = ContainerReadings {
            power: Power::Running,
            can: Capabilities {
                container: container_capabilities(&config, config.configured_options().cores, node),
                ..Capabilities::none(CapabilityCause::OnlyForVms)
            },
            need: Err(CapabilityCause::NotRead.into()),
            most_used: None,
            limit: Err(CapabilityCause::NotRead.into()),
        };
        Self::of_read_container(readings, vm, config)
    }

    /// The inspection of a container with these `readings`.
    pub fn of_read_container(readings: ContainerReadings, vm: VmId, config: VmConfig) -> Self {
        let stopped = || CapabilityCause::NotRunning.into();
        Self {
            vmid: vm,
            kind: config.kind(),
            name: config.name.clone(),
            running: readings.power == Power::Running,
            can: readings.can,
            advice: Advice::default(),
            pending: config.pending.clone(),
            need: readings.need.and_then(|need| need.ok_or_else(stopped)),
            balloon: None,
            hints: Vec::new(),
            readings: None,
            config,
        }
    }

    /// The inspection of the VM `vm` with this `config`, the limits in `own` and the `configured` sizes. It must start
    /// on each of the `places`.
    pub fn of_vm(
        readings: &VmReadings,
        vm: VmId,
        config: VmConfig,
        own: &VmSettings,
        configured: &ConfiguredOptions,
        places: &StartNodes,
    ) -> Self {
        let runs = readings.runs();
        let listed_vcpus = || Some(readings.answered()?.vcpus.as_ref().ok()?.len() as u32);
        let running = readings.answers.as_ref().map(|answers| Running {
            answers: answers.as_ref().map_err(String::as_str),
            vcpus: readings.vcpus.or_else(listed_vcpus),
            now: readings.at,
            dimm_limits: places.here.limits,
        });
        let known = readings.with_known_system(&config);
        let next = known.next_as_configured(configured);
        let limits = Limits::widest(own, &next.configured_options());
        let wish = TargetSize {
            cpu: limits.cpu_max,
            memory: limits.memory_max,
            // The settings that the capabilities name must start on each node, too.
            host_cpus: places.cpus().unwrap_or(1),
        };
        // A node that is offline takes no slots from a running VM.
        let has_slots = config.has_vcpu_hotplug() && config.most_vcpus() > 1;
        let host_cpus = match (places.cpus(), places.here.cpus) {
            (None, Some(here)) if has_slots => here,
            _ => wish.host_cpus,
        };
        let can = capabilities(&config, running, TargetSize { host_cpus, ..wish });
        let automatic =
            runs && config.auto_ballooning().can_lower() && can.balloon.obstacle().is_none();

        let has_device = runs && config.has_balloon() && config.pinned_because().is_none();
        let advice = advice(
            vm,
            &next,
            places,
            wish,
            Methods::wanted_by(own, configured),
            has_device.then_some(&can.balloon),
        );
        Self {
            vmid: vm,
            kind: config.kind(),
            name: config.name.clone(),
            running: runs,
            can,
            advice,
            pending: config.pending_changes(configured),
            hints: readings
                .own_cache(&config)
                .into_iter()
                .chain(automatic.then(|| AUTO_BALLOONING.to_owned()))
                .collect(),
            need: readings.need(&config),
            balloon: readings.allocated(),
            readings: Some(readings.clone()),
            config,
        }
    }
}

/// The advice for a VM that starts with `next`. `balloon` tells whether its
/// driver answers, if that can be seen.
fn advice(
    vm: VmId,
    next: &VmConfig,
    places: &StartNodes,
    wish: TargetSize,
    mut methods: Methods,
    balloon: Option<&Capability>,
) -> Advice {
    let silence = balloon.and_then(Capability::obstacle);
    let needs_driver = if next.is_windows() {
        // Only its statistics show whether Windows boots with its DIMMs.
        methods.dimms && !methods.ceiling && !next.hotplug.contains(&Hotplug::Memory)
    } else {
        methods.ceiling || methods.virtio_mem == VirtioMemUse::Required
    };
    let silence = if needs_driver && wish.memory > next.memory { silence } else { None };
    if silence.is_some() {
        methods.ceiling = false;
        methods.dimms = false;
        methods.virtio_mem = VirtioMemUse::Ignored;
    }
    let mut advice = advise(vm, next, places, wish, methods);
    if let Some(why) = silence {
        let what = "more memory, until the balloon driver answers";
        advice.refuse(Resource::Memory, what, why.to_string());
    }
    let prepared = advice.applied_to(next);
    advice.growth = growth_range(&prepared, places, wish, methods);
    advice.growth_at_next_start = growth_range(next, places, wish, methods);
    advice
}
