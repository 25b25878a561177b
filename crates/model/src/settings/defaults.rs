//! The built-in settings.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{
    Budgets, Caps, Cooldown, CpuMethod, CpuSettings, FailoverFit, GuestAgentUse, HistoryLimits,
    HostLimits, MemoryMethod, MemoryOvercommit, MemorySettings, MetricsSettings, Mode, PolicyKind,
    ResourceSettings, Settings, Shrink, VmSettings,
};
use crate::settings::select::{Select, TrustTags};
use crate::{Allow, Argv, LedgerSettings, Mib, Percent, Zone};

impl Default for Settings {
    fn default() -> Self {
        let profile = VmSettings::default();
        Self {
            check_interval: Duration::from_secs(1),
            record_in_notes: true,
            zone: Zone::default(),
            select: Select {
                tags: vec!["autoscale".to_owned()],
                trust_tags: TrustTags::Any,
                vms: Vec::new(),
                exclude: Vec::new(),
            },
            profiles: BTreeMap::from([(profile.profile.clone(), profile)]),
            vms: BTreeMap::new(),
            host: HostLimits {
                max_cpu: Percent::whole(90),
                cpu_overcommit: None,
                max_memory: Percent::whole(90),
                is_max_memory_written: false,
                reserve_memory: Mib::gib(2),
                is_reserve_written: false,
                memory_overcommit: MemoryOvercommit::Auto,
                failover_fit: FailoverFit::Ha,
            },
            history: HistoryLimits { max_size: Mib(512), all_guests: true },
            metrics: MetricsSettings::default(),
            ledger: LedgerSettings::default(),
            hooks: BTreeMap::new(),
        }
    }
}

impl Default for VmSettings {
    fn default() -> Self {
        Self {
            profile: "default".to_owned(),
            mode: Mode::Auto,
            policy: PolicyKind::Adaptive,
            command: Argv::default(),
            cpu: CpuSettings {
                min: None,
                max: None,
                method: CpuMethod::Auto,
                rule: ResourceSettings::new(
                    Percent::whole(25),
                    Percent::whole(80),
                    Percent::whole(20),
                ),
            },
            memory: MemorySettings {
                min: None,
                max: None,
                method: MemoryMethod::Auto,
                unplug: false,
                grow_for_cache: false,
                rule: ResourceSettings {
                    patience: Duration::from_secs(1800),
                    ..ResourceSettings::new(
                        Percent::whole(15),
                        Percent::whole(85),
                        Percent::whole(25),
                    )
                },
            },
            shrink: Shrink::Auto,
            relative: crate::RelativeLimits::default(),
            ambiguous: crate::AmbiguousLimits::default(),
            guest_agent: GuestAgentUse::Auto,
            chosen: crate::Chosen::ByTag,
            has_own_cpu_max: false,
            prepare: false,
            watch_first: Duration::from_secs(3600),
            hand_hold: Duration::from_secs(3600),
            cooldown: Cooldown { up: Duration::from_secs(1), down: Duration::from_secs(300) },
            changes: Caps::default(),
            budget: Budgets::default(),
            allow: Allow::default(),
            priority: 100,
            schedule: Vec::new(),
        }
    }
}
