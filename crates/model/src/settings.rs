//! The settings in the form that the program uses: typed, checked and with all defaults.

pub(crate) mod ambiguous_limit;
mod damping;
mod defaults;
pub(crate) mod exclusion;
mod guest_agent;
pub(crate) mod hint;
pub(crate) mod hook;
pub(crate) mod ledger;
pub(crate) mod limit_value;
pub(crate) mod limits;
pub(crate) mod program;
pub(crate) mod schedule;
pub(crate) mod select;
mod shrink;
pub(crate) mod user_settings;

pub use damping::{Damping, Rate};
pub use guest_agent::GuestAgentUse;
pub use shrink::Shrink;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Allow, Argv, Budget, Cores, Hook, LedgerSettings, Mib, Percent, Ratio, VmId};
use schedule::{Window, Zone};
use select::{Candidate, Select};

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Settings {
    /// The time between two decisions.
    pub check_interval: Duration,
    /// Whether the agent keeps a line with the configured options in the notes of a guest. The default is not serialised, so
    /// that the digest of the settings equals that of a node whose release lacks the key.
    #[serde(skip_serializing_if = "Clone::clone")]
    pub record_in_notes: bool,
    /// The time zone of schedules: the time zone of the node when the configuration was read.
    pub zone: Zone,
    /// The rules that select the managed VMs.
    pub select: Select,
    /// Settings by profile; `default` is always there.
    pub profiles: BTreeMap<String, VmSettings>,
    /// VMs that have a section of their own.
    pub vms: BTreeMap<VmId, VmEntry>,
    pub host: HostLimits,
    /// The disk space for samples.
    pub history: HistoryLimits,
    pub metrics: MetricsSettings,
    /// The currency and the prices of the ledger.
    pub ledger: LedgerSettings,
    /// The hints of signed requests, by the name of the hook.
    pub hooks: BTreeMap<String, Hook>,
}

/// The export of metrics, once a minute.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct MetricsSettings {
    /// Write to the directory that Debian's prometheus-node-exporter reads.
    pub textfile: bool,
    /// Send to the InfluxDB servers of the datacenter.
    pub pve_servers: bool,
}

/// The disk space for samples.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct HistoryLimits {
    /// The largest size of the database. The oldest samples are deleted first.
    pub max_size: Mib,
    /// Whether unmanaged guests are sampled too. The default is not serialised, as with [`Settings::record_in_notes`].
    #[serde(skip_serializing_if = "Clone::clone")]
    pub all_guests: bool,
}

/// The section of a single guest, combined with each profile that it can use.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct VmEntry {
    /// The profile in the section. Without one, the tag selects the profile.
    pub profile: Option<String>,
    /// The effective settings for each profile. An error says why the section and the profile do not fit.
    pub by_profile: BTreeMap<String, Result<Box<VmSettings>, String>>,
}

/// Whether a guest is managed.
#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a selection is matched at once, and never stored")]
pub enum Selection<'a> {
    /// The guest did not opt in, or is excluded.
    No,
    /// The guest is managed with these settings.
    Managed(Cow<'a, VmSettings>),
    /// The guest opted in, but its settings are invalid, with the reason.
    Unusable(String),
}

/// The effective settings of one VM.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct VmSettings {
    pub profile: String,
    /// The effect of decisions.
    pub mode: Mode,
    pub policy: PolicyKind,
    /// The program of the policy `command`; empty with any other.
    #[serde(skip_serializing_if = "is_none")]
    pub command: Argv,
    pub cpu: CpuSettings,
    pub memory: MemorySettings,
    /// The limits that are percentages of the guest's size. Each applies where `cpu` or `memory` has no size for it.
    #[serde(skip_serializing_if = "crate::RelativeLimits::is_empty")]
    pub relative: crate::RelativeLimits,
    /// The limits for which [`Self::for_guest`] has switched a resource off.
    #[serde(skip)]
    pub ambiguous: crate::AmbiguousLimits,
    /// How the guest was chosen.
    #[serde(skip)]
    pub chosen: crate::Chosen,
    /// Whether `manage` has set `cpu.max` for this very guest.
    #[serde(skip)]
    pub has_own_cpu_max: bool,
    /// Whether the agent sets the options that the guest needs for its limits. The default is not serialised, as with
    /// [`Settings::record_in_notes`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub prepare: bool,
    /// When a resource whose own setting is `auto` goes below the configured size.
    #[serde(skip_serializing_if = "Shrink::is_auto")]
    pub shrink: Shrink,
    /// The use of the QEMU guest agent.
    #[serde(skip_serializing_if = "GuestAgentUse::is_auto")]
    pub guest_agent: GuestAgentUse,
    /// The time before the first shrink.
    pub watch_first: Duration,
    /// The time for which the agent keeps a value that an admin set by hand.
    pub hand_hold: Duration,
    /// The least time between changes.
    pub cooldown: Cooldown,
    /// The caps on the number of changes.
    pub changes: Caps,
    /// The resource use per day and per month after which the VM stops growing.
    pub budget: Budgets,
    /// The ranges in which users can set limits.
    pub allow: Allow,
    /// The priority when the node has too little capacity; higher numbers come first.
    pub priority: u32,
    /// The schedule. Use [`VmSettings::scheduled_at`] for the settings at a certain time.
    pub schedule: Vec<Window>,
}

/// The effect of decisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum Mode {
    /// Show need and allocation only.
    Observe,
    /// Also show recommended changes.
    Recommend,
    /// Make the changes.
    Auto,
}

/// The policies, by their name in the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum PolicyKind {
    /// Grow to the need at once, and shrink to the recent peak when the excess is worth a change.
    Adaptive,
    /// Grow by a step above `high`, and shrink by a step below `low`.
    Threshold,
    /// Ask the admin's program [`VmSettings::command`]. Without an answer `adaptive` decides.
    Command,
}

fn is_none(command: &Argv) -> bool {
    command.is_empty()
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct CpuSettings {
    /// The minimum; `None` means one core.
    pub min: Option<Cores>,
    /// The maximum; `None` means the CPU in the VM's configuration.
    pub max: Option<Cores>,
    pub method: CpuMethod,
    /// Thresholds.
    #[serde(flatten)]
    pub rule: ResourceSettings,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MemorySettings {
    /// The minimum; `None` means a quarter of `memory`, but at least 1 GiB and at least the VM's own `balloon`.
    pub min: Option<Mib>,
    /// The maximum; `None` means the memory in the VM's configuration.
    pub max: Option<Mib>,
    pub method: MemoryMethod,
    /// Whether DIMMs are unplugged, too.
    pub unplug: bool,
    /// Whether the guest grows above its configured size for its page cache.
    pub grow_for_cache: bool,
    /// Thresholds.
    #[serde(flatten)]
    pub rule: ResourceSettings,
}

/// The thresholds of usage, and the free amount above the need.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ResourceSettings {
    /// The upper threshold, as a percentage of the allocation.
    pub high: Percent,
    /// The lower threshold, as a percentage of the allocation.
    pub low: Percent,
    /// The free amount above the need after each change, as a percentage of the need. For memory it is at least the margin.
    pub headroom: Percent,
    /// The time for which the policy `adaptive` leaves one unused core or GiB to a VM after the window of its peak: the
    /// price of a change, which costs about a second of the node's CPU and a replicated write. Twice the excess stays for
    /// half the time. docs/dev/benchmarks.md has figures for several values.
    pub patience: Duration,
    /// Whether the policy `adaptive` grows the VM before daily peaks.
    pub predict: bool,
    /// When the resource goes below the configured size.
    #[serde(skip_serializing_if = "Shrink::is_auto")]
    pub shrink: Shrink,
    /// The damping of the policy `threshold`.
    pub damping: Damping,
}

impl ResourceSettings {
    /// These thresholds and this headroom, with the built-in values for the rest.
    pub const fn new(headroom: Percent, high: Percent, low: Percent) -> Self {
        Self {
            high,
            low,
            headroom,
            patience: Duration::from_secs(3600),
            predict: false,
            shrink: Shrink::Auto,
            damping: Damping::BUILT_IN,
        }
    }
}

/// The number of changes that the agent remembers for one resource of one VM. No cap is higher.
pub const MOST_CHANGES: u32 = 96;

/// The largest number of changes of one resource of one VM; `None` means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Default)]
pub struct Caps {
    /// In any hour.
    pub per_hour: Option<u32>,
    /// In any 24 hours.
    pub per_day: Option<u32>,
}

/// The resource use after which a VM stops growing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Default)]
pub struct Budgets {
    /// In core-hours.
    pub cpu: Budget,
    /// In GiB-hours.
    pub memory: Budget,
}

/// Methods for CPU.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
#[derive(strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum CpuMethod {
    /// The vCPUs of a VM, and a CPU limit that the admin has set.
    Auto,
    /// vCPUs only.
    Vcpus,
    /// The CPU limit only.
    Cpulimit,
    /// CPU is not changed.
    Off,
}

/// Methods for memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
#[derive(strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum MemoryMethod {
    /// The methods that the VM has. A new preparation uses virtio-mem where it can.
    Auto,
    /// The balloon only, with a ceiling for growth.
    Balloon,
    /// The balloon up to `memory`, and virtio-mem above it.
    #[serde(rename = "virtio-mem")]
    #[strum(serialize = "virtio-mem")]
    VirtioMem,
    /// DIMMs only.
    Dimm,
    /// Memory is not changed.
    Off,
}

impl MemoryMethod {
    /// Whether the agent may move the balloon.
    pub fn moves_balloon(self) -> bool {
        matches!(self, Self::Auto | Self::Balloon | Self::VirtioMem)
    }
}

/// The least time between changes of one resource of one VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Cooldown {
    /// The time before a scale-up.
    pub up: Duration,
    /// The time before a shrink, after a change in either direction.
    pub down: Duration,
}

/// The limits of the node. They apply to scale-ups; shrinks are always allowed.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct HostLimits {
    /// The largest CPU usage of the node.
    pub max_cpu: Percent,
    /// The largest number of vCPUs of running VMs, as a multiple of the node's CPUs; `None` means no limit.
    pub cpu_overcommit: Option<Ratio>,
    /// The largest memory usage of the node.
    pub max_memory: Percent,
    /// Whether the admin has written `max_memory`. Only then does it limit [`MemoryOvercommit::Auto`].
    #[serde(skip)]
    pub is_max_memory_written: bool,
    /// The value of the key. Use [`Self::reserve`].
    pub reserve_memory: Mib,
    /// Whether the admin has written `reserve_memory`.
    #[serde(skip)]
    pub is_reserve_written: bool,
    /// The limit of the committed memory.
    pub memory_overcommit: MemoryOvercommit,
    /// The VMs that grow only as far as another node could run them.
    pub failover_fit: FailoverFit,
}

/// How much memory may be committed for growth above the configured sizes.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub enum MemoryOvercommit {
    /// A guest in need gets memory that other VMs do not use. Any other growth has the ratio 1.
    #[serde(rename = "auto")]
    Auto,
    /// A multiple of the usable memory; `None` means no limit. No VM is reduced for a guest of the same priority.
    #[serde(untagged)]
    UpTo(Option<Ratio>),
}

impl MemoryOvercommit {
    /// The ratio for growth that reclaims nothing.
    pub fn ratio(self) -> Option<Ratio> {
        match self {
            Self::Auto => Some(Ratio::hundredths(100)),
            Self::UpTo(ratio) => ratio,
        }
    }
}

impl std::fmt::Display for MemoryOvercommit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::UpTo(None) => f.write_str("unlimited"),
            Self::UpTo(Some(ratio)) => ratio.fmt(f),
        }
    }
}

impl HostLimits {
    /// The memory that must stay available on a node that has `total`. The built-in reserve is at most a sixteenth of that, in steps of
    /// 128 MiB.
    pub fn reserve(&self, total: Mib) -> Mib {
        if self.is_reserve_written {
            self.reserve_memory
        } else {
            self.reserve_memory.min(Mib((total.0 / 16).next_multiple_of(128)))
        }
    }
}

/// The VMs that grow only as far as at least one other online node could run them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum FailoverFit {
    /// VMs that high availability restarts on another node if this node fails.
    Ha,
    /// All VMs, so that each can be migrated.
    All,
    Off,
}

impl Settings {
    /// Whether `vm` is managed, and with which settings.
    ///
    /// A tag can only opt in and select a profile that the admin has written.
    pub fn selection(&self, vm: &Candidate<'_>) -> Selection<'_> {
        match self.exclusion(vm) {
            Some(_) => Selection::No,
            None => self.opt_in(vm),
        }
    }

    /// The selection of `vm` if nothing excluded it.
    pub(crate) fn opt_in(&self, vm: &Candidate<'_>) -> Selection<'_> {
        let tagged = self.tagged_profile(vm);
        if tagged.is_none() && self.select.listed(vm).is_none() {
            return Selection::No;
        }
        let mut own = match self.settings_of(vm.id, tagged) {
            Ok(own) => Cow::Borrowed(own),
            Err(why) => return Selection::Unusable(why),
        };
        if self.select.names(vm) {
            own.to_mut().chosen = crate::Chosen::ByName;
        } else if tagged.is_none() {
            own.to_mut().chosen = crate::Chosen::InGroup;
        }
        Selection::Managed(own)
    }

    /// The settings of `vm`. For a guest that did not opt in: those that it would have with a plain tag.
    pub fn after_opt_in(&self, vm: &Candidate<'_>) -> Result<Cow<'_, VmSettings>, String> {
        match self.selection(vm) {
            Selection::Managed(settings) => Ok(settings),
            Selection::Unusable(why) => Err(why),
            Selection::No => self.settings_of(vm.id, None).map(Cow::Borrowed),
        }
    }

    /// Whether only a release keeps `select.vms` from managing `vm`.
    pub fn is_released_but_listed(&self, vm: &Candidate<'_>) -> bool {
        let mut unreleased = vm.clone();
        unreleased.member.is_released = false;
        self.opt_in(vm) == Selection::No
            && self.exclusion(vm).is_none()
            && self.select.manages_by_list(&unreleased)
    }

    /// The warning about `vm` if it has a section that has no effect. An exclusion and a release are deliberate, and a
    /// minimum also applies to the recommended size of an unmanaged guest.
    pub fn unused_section(&self, vm: &Candidate<'_>) -> Option<String> {
        let id = vm.id;
        if !self.vms.contains_key(&id)
            || vm.member.is_released
            || self.exclusion(vm).is_some()
            || self.opt_in(vm) != Selection::No
        {
            return None;
        }
        let has_only_minimums = self.settings_of(id, None).is_ok_and(|own| {
            let ends = |it: &VmSettings| {
                (it.prepare, it.cpu.max, it.relative.cpu_max, it.memory.max, it.relative.memory_max)
            };
            own.has_minimum() && self.profiles.get(&own.profile).map(ends) == Some(ends(own))
        });
        (!has_only_minimums).then(|| {
            format!("has settings, but it is not managed, so they have no effect: add {id} to select.vms")
        })
    }

    /// The settings from the guest's own section, with the profile of the section or else of the tag.
    pub(crate) fn settings_of(
        &self,
        vm: VmId,
        tagged: Option<&str>,
    ) -> Result<&VmSettings, String> {
        let entry = self.vms.get(&vm);
        let profile =
            entry.and_then(|entry| entry.profile.as_deref()).or(tagged).unwrap_or("default");
        let missing = || format!("the tag selects the profile {profile:?}, which does not exist");
        match entry {
            None => self.profiles.get(profile).ok_or_else(missing),
            Some(entry) => match entry.by_profile.get(profile) {
                Some(Ok(settings)) => Ok(settings),
                Some(Err(why)) => Err(why.clone()),
                None => Err(missing()),
            },
        }
    }

    /// The profile that the trusted tags of `vm` select.
    pub fn tagged_profile<'t>(&self, vm: &'t Candidate<'_>) -> Option<&'t str> {
        self.profile_in_tags(self.select.trusted(vm))
    }

    /// The profile that `tags` select. A tag with a profile name has precedence over a plain tag, which selects
    /// `default`.
    fn profile_in_tags<'t>(&self, tags: &'t [String]) -> Option<&'t str> {
        let picked = || tags.iter().filter_map(|tag| self.profile_of_tag(tag));
        picked().find(|name| *name != "default").or(picked().next())
    }

    /// The profile that `tag` selects; `None` if the tag does not opt in.
    pub fn profile_of_tag<'t>(&self, tag: &'t str) -> Option<&'t str> {
        let rests = self.select.tags.iter();
        let mut rests = rests.filter_map(|own| tag.strip_prefix(own.as_str()));
        rests.find_map(|rest| match rest {
            "" => Some("default"),
            // An unrelated tag can begin with the same text, so the profile must exist.
            _ => rest.strip_prefix('-').filter(|profile| self.profiles.contains_key(*profile)),
        })
    }
}
