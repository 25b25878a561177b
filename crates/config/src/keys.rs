//! The key table. Each key of a profile, a VM, a window or the node has one row with its range, the policy that reads
//! the key, and the field that the key sets.
//!
//! The reader, the layers, the defaults, `known_keys` (for the schema and the manual page) and the check of unread keys
//! use these rows. A new key needs a row here and a field in `model::settings`.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use super::section::{Section, Spanned};
use super::units::{Scalar, WrittenLimit};
use vm_autoscale_model::{Cores, Mib, Percent, PolicyKind, Settings, VmSettings};

/// Usage is sampled every second, so shorter intervals are useless.
const INTERVAL: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3600);
/// The predecessor allowed up to a day.
const COOLDOWN: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(86_400);
/// The policy `adaptive` stores the peaks of a day.
const PATIENCE: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(86_400);
/// Kubernetes allows up to an hour.
const STABILIZATION: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(3600);
/// Kubernetes allows up to half an hour.
const RATE_PERIOD: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(1800);
/// The CPU limit has steps of a tenth of a core. The machine type q35 of QEMU has up to 4096 vCPUs.
pub const CORES: RangeInclusive<Cores> = Cores::milli(100)..=Cores::whole(4096);
/// The limits of Proxmox VE for the memory of a VM (`Mem.pm: $memory_fmt`, `get_max_mem`).
pub const MEMORY: RangeInclusive<Mib> = Mib(16)..=Mib::gib(4096);
const RESERVE: RangeInclusive<Mib> = Mib::ZERO..=Mib::gib(4096);
/// The last two days of a hundred VMs need 32 MiB.
const HISTORY: RangeInclusive<Mib> = Mib(32)..=Mib::gib(64);
const PERCENTAGE: RangeInclusive<Percent> = Percent::whole(0)..=Percent::whole(100);
const PRIORITY: RangeInclusive<u32> = 0..=1000;

/// Up to a month.
const WATCH: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(31 * 86_400);
/// The default of maximums, as `check-config` shows it.
const CONFIGURED: &str = "as the VM is configured";
/// The default of `memory.min`, as `check-config` shows it.
const QUARTER: &str =
    "a quarter of the VM's memory, at least its balloon and 1GiB (container: 256MiB)";

/// Reads the value of a key in a section.
type Read<S> =
    dyn Fn(&mut Section<'_>, &'static str) -> Option<Spanned<Assignment<S>>> + Send + Sync;
/// Functions to read and to set a field of `S`.
type Field<S, T> = (fn(&S) -> &T, fn(&mut S, T));

/// A type that a key can have.
pub(super) trait KeyValue: Scalar + Clone + Send + Sync + 'static {}
impl<T: Scalar + Clone + Send + Sync + 'static> KeyValue for T {}

/// A key that sets a field of `S`.
pub(super) struct Key<S> {
    /// The path below the section: `threshold.rate.up`.
    pub(super) name: &'static str,
    /// Whether a window can also set the key.
    in_window: bool,
    /// The policy that reads the key; `None` if all policies do.
    pub(super) only: Option<PolicyKind>,
    /// The default, in the notation of the file.
    pub(super) built_in: String,
    pub(super) read: Box<Read<S>>,
}

/// A value of the file with the function that sets it.
#[derive(Clone)]
pub(super) struct Assignment<S> {
    /// The value in the notation of the file.
    pub(super) shown: String,
    pub(super) set: Arc<dyn Fn(&mut S) + Send + Sync>,
}

impl<S> fmt::Debug for Assignment<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown)
    }
}

/// The values of one section by key.
pub(super) type Values<S> = BTreeMap<&'static str, Spanned<Assignment<S>>>;

impl<S: Default + 'static> Key<S> {
    fn new<T: KeyValue>(
        name: &'static str,
        built_in: String,
        read: impl Fn(&mut Section<'_>, &'static str) -> Option<Spanned<T>> + Send + Sync + 'static,
        set: fn(&mut S, T),
    ) -> Self {
        Self {
            name,
            in_window: false,
            only: None,
            built_in,
            read: Box::new(move |section, key| {
                let Spanned { value, place, path } = read(section, key)?;
                let shown = value.show();
                let set = Arc::new(move |target: &mut S| set(target, value.clone()));
                let value = Assignment { shown, set };
                Some(Spanned { value, place, path })
            }),
        }
    }

    /// A key with any value of its type.
    pub(super) fn any<T: KeyValue>(name: &'static str, (get, set): Field<S, T>) -> Self {
        let read = |section: &mut Section<'_>, key| section.value::<T>(key);
        Self::new(name, get(&S::default()).show(), read, set)
    }

    /// A key with values within `range`.
    fn with_range<T: KeyValue + PartialOrd>(
        name: &'static str,
        range: RangeInclusive<T>,
        (get, set): Field<S, T>,
    ) -> Self {
        let read = move |section: &mut Section<'_>, key| section.ranged(key, range.clone());
        Self::new(name, get(&S::default()).show(), read, set)
    }

    /// An optional limit within `range`. `built_in` describes the default.
    fn limit<T: KeyValue + Copy + PartialOrd>(
        name: &'static str,
        range: RangeInclusive<T>,
        built_in: &str,
        set: fn(&mut S, WrittenLimit<T>),
    ) -> Self {
        let read = move |section: &mut Section<'_>, key| section.bound(key, range.clone());
        Self::new(name, built_in.to_owned(), read, set)
    }

    fn also_in_windows(mut self) -> Self {
        self.in_window = true;
        self
    }

    fn only_for(mut self, policy: PolicyKind) -> Self {
        self.only = Some(policy);
        self
    }
}

impl<S> Assignment<S> {
    pub(super) fn set(&self, settings: &mut S) {
        (self.set)(settings);
    }
}

/// The functions to read and to set the field at a path.
macro_rules! field {
    ($($path:ident).+) => {
        (|settings| &settings.$($path).+, |settings, value| settings.$($path).+ = value)
    };
}

/// The function to set the optional limit at a path.
macro_rules! limit {
    ($($path:ident).+, $percentage:ident $(, $bare:ident)?) => {
        |settings, limit| {
            (settings.$($path).+, settings.relative.$percentage) = limit.bound.split();
            $(settings.relative.$bare = limit.bare;)?
        }
    };
}

/// The keys of a profile and of a VM.
pub(super) static VM: LazyLock<Vec<Key<VmSettings>>> = LazyLock::new(|| {
    use PolicyKind::{Adaptive, Threshold};
    type Vm = Key<VmSettings>;
    vec![
        Vm::any("mode", field!(mode)).also_in_windows(),
        super::policy::key().also_in_windows(),
        Vm::limit("cpu.min", CORES, "1", limit!(cpu.min, cpu_min)).also_in_windows(),
        Vm::limit("cpu.max", CORES, CONFIGURED, limit!(cpu.max, cpu_max)).also_in_windows(),
        Vm::with_range("cpu.headroom", PERCENTAGE, field!(cpu.rule.headroom)),
        Vm::with_range("cpu.high", PERCENTAGE, field!(cpu.rule.high)).only_for(Threshold),
        Vm::with_range("cpu.low", PERCENTAGE, field!(cpu.rule.low)).only_for(Threshold),
        Vm::with_range("cpu.patience", PATIENCE, field!(cpu.rule.patience)).only_for(Adaptive),
        Vm::any("cpu.predict", field!(cpu.rule.predict)).only_for(Adaptive),
        Vm::any("cpu.shrink", field!(cpu.rule.shrink)),
        Vm::any("cpu.method", field!(cpu.method)),
        Vm::limit("memory.min", MEMORY, QUARTER, limit!(memory.min, memory_min, bare_memory_min))
            .also_in_windows(),
        Vm::limit(
            "memory.max",
            MEMORY,
            CONFIGURED,
            limit!(memory.max, memory_max, bare_memory_max),
        )
        .also_in_windows(),
        Vm::with_range("memory.headroom", PERCENTAGE, field!(memory.rule.headroom)),
        Vm::with_range("memory.high", PERCENTAGE, field!(memory.rule.high)).only_for(Threshold),
        Vm::with_range("memory.low", PERCENTAGE, field!(memory.rule.low)).only_for(Threshold),
        Vm::with_range("memory.patience", PATIENCE, field!(memory.rule.patience))
            .only_for(Adaptive),
        Vm::any("memory.predict", field!(memory.rule.predict)).only_for(Adaptive),
        Vm::any("memory.shrink", field!(memory.rule.shrink)),
        Vm::any("memory.method", field!(memory.method)),
        Vm::any("memory.unplug", field!(memory.unplug)),
        Vm::any("memory.grow_for_cache", field!(memory.grow_for_cache)),
        Vm::any("prepare", field!(prepare)),
        Vm::any("shrink", field!(shrink)),
        Vm::with_range("watch_first", WATCH, field!(watch_first)),
        Vm::with_range("hand_hold", WATCH, field!(hand_hold)),
        Vm::any("guest_agent", field!(guest_agent)),
        Vm::with_range("cooldown.up", COOLDOWN, field!(cooldown.up)),
        Vm::with_range("cooldown.down", COOLDOWN, field!(cooldown.down)),
        // These settings apply to both resources: `resolve` copies them to the rule for memory.
        Vm::with_range("threshold.tolerance", PERCENTAGE, field!(cpu.rule.damping.tolerance))
            .only_for(Threshold),
        Vm::with_range("threshold.stabilization.up", STABILIZATION, field!(cpu.rule.damping.up))
            .only_for(Threshold),
        Vm::with_range(
            "threshold.stabilization.down",
            STABILIZATION,
            field!(cpu.rule.damping.down),
        )
        .only_for(Threshold),
        Vm::any("threshold.rate.up", field!(cpu.rule.damping.rate.up)).only_for(Threshold),
        Vm::any("threshold.rate.down", field!(cpu.rule.damping.rate.down)).only_for(Threshold),
        Vm::with_range("threshold.rate.period", RATE_PERIOD, field!(cpu.rule.damping.rate.period))
            .only_for(Threshold),
        Vm::any("changes.per_hour", field!(changes.per_hour)),
        Vm::any("changes.per_day", field!(changes.per_day)),
        Vm::any("budget.cpu.per_day", field!(budget.cpu.per_day)),
        Vm::any("budget.cpu.per_month", field!(budget.cpu.per_month)),
        Vm::any("budget.memory.per_day", field!(budget.memory.per_day)),
        Vm::any("budget.memory.per_month", field!(budget.memory.per_month)),
        Vm::any("allow.cpu.min", field!(allow.cpu.min)),
        Vm::any("allow.cpu.max", field!(allow.cpu.max)),
        Vm::any("allow.memory.min", field!(allow.memory.min)),
        Vm::any("allow.memory.max", field!(allow.memory.max)),
        Vm::with_range("priority", PRIORITY, field!(priority)),
    ]
});

/// The keys of the node, except for those of the sections `select`, `ledger`, `hooks` and `notify`.
pub(super) static NODE: LazyLock<Vec<Key<Settings>>> = LazyLock::new(|| {
    type Node = Key<Settings>;
    vec![
        Node::with_range("check_interval", INTERVAL, field!(check_interval)),
        Node::any("record_in_notes", field!(record_in_notes)),
        Node::with_range("host.max_cpu", PERCENTAGE, field!(host.max_cpu)),
        Node::any("host.cpu_overcommit", field!(host.cpu_overcommit)),
        Node::with_range(
            "host.max_memory",
            PERCENTAGE,
            (
                |settings| &settings.host.max_memory,
                |settings, most| {
                    settings.host.max_memory = most;
                    settings.host.is_max_memory_written = true;
                },
            ),
        ),
        Node::with_range(
            "host.reserve_memory",
            RESERVE,
            (
                |settings| &settings.host.reserve_memory,
                |settings, reserve| {
                    settings.host.reserve_memory = reserve;
                    settings.host.is_reserve_written = true;
                },
            ),
        ),
        Node::any("host.memory_overcommit", field!(host.memory_overcommit)),
        Node::any("host.failover_fit", field!(host.failover_fit)),
        Node::with_range("history.max_size", HISTORY, field!(history.max_size)),
        Node::any("history.all_guests", field!(history.all_guests)),
        Node::any("metrics.textfile", field!(metrics.textfile)),
        Node::any("metrics.pve_servers", field!(metrics.pve_servers)),
    ]
});

/// Reads the values of `keys` in `section` and below it.
pub(super) fn read<S: 'static>(section: &mut Section<'_>, keys: &[Key<S>]) -> Values<S> {
    let mut values = Values::new();
    let all: Vec<(&Key<S>, &'static str)> = keys.iter().map(|key| (key, key.name)).collect();
    read_below(section, &all, &mut values);
    values
}

/// Reads the section of a window.
pub(super) fn read_window(section: &mut Section<'_>) -> Values<VmSettings> {
    let mut values = Values::new();
    let keys = VM.iter().filter(|key| key.in_window);
    let keys: Vec<_> = keys.map(|key| (key, key.name)).collect();
    read_below(section, &keys, &mut values);
    values
}

/// Reads `keys`, each with the rest of its path. The keys of one section must be adjacent in `keys`.
fn read_below<S: 'static>(
    section: &mut Section<'_>,
    keys: &[(&Key<S>, &'static str)],
    values: &mut Values<S>,
) {
    let first = |path: &'static str| path.split_once('.').map_or(path, |(first, _)| first);
    // Each group is either one key of this section or all keys of one subsection.
    for same in keys.chunk_by(|(_, one), (_, other)| first(one) == first(other)) {
        let below: Vec<_> =
            same.iter().filter_map(|(key, path)| Some((*key, path.split_once('.')?.1))).collect();
        match (same, below.is_empty()) {
            ([(key, path)], true) => {
                if let Some(value) = (key.read)(section, path) {
                    values.insert(key.name, value);
                }
            }
            ([(_, path), ..], false) => {
                let mut child = section.section(first(path));
                read_below(&mut child, &below, values);
                child.finish();
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// `read_below` relies on this order.
    #[test]
    fn each_key_appears_once_and_beside_the_other_keys_of_its_section() {
        let names: Vec<&str> =
            VM.iter().map(|key| key.name).chain(NODE.iter().map(|key| key.name)).collect();
        let sections =
            names.iter().map(|name| name.rsplit_once('.').map_or("", |(section, _)| section));
        let mut runs: Vec<&str> = sections.filter(|section| !section.is_empty()).collect();
        runs.dedup();
        assert_eq!(runs.len(), runs.iter().collect::<BTreeSet<_>>().len(), "{runs:?}");
        assert_eq!(names.len(), names.iter().collect::<BTreeSet<_>>().len(), "{names:?}");
    }
}
