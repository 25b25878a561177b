//! Checks several keys together: faults for settings that contradict each other, and warnings for settings that are
//! valid but probably not intended.
//!
//! A finding is reported once, for the section that sets one of the values, and not for sections that inherit it.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::fault::Place;
use super::file::File;
use super::keys;
use super::provenance::{Effective, Origin};
use super::report::Diagnostics;
use super::resolve::Resolved;
use super::section::{Spanned, SpannedList};
use super::units::Scalar;
use vm_autoscale_model::{
    Cores, CpuMethod, MemoryMethod, Method, Mib, Percent, PolicyKind, ResourceSettings, VmPattern,
};

/// If the range between `low` and `high` is smaller, the size changes too often.
const DEAD_BAND: Percent = Percent::whole(10);
/// The memory of a VM with memory hotplug that cannot be unplugged (`Mem.pm`: static memory).
const STATIC_MEMORY: Mib = Mib::gib(1);

/// Two values that contradict each other.
#[derive(PartialEq)]
pub(super) struct Conflict {
    small: Effective,
    large: Effective,
    /// The words between the smaller and the larger value, and in the opposite order.
    relation: [&'static str; 2],
    profile: String,
}

/// Both values can be equal.
const AT_MOST: [&str; 2] = ["is above", "is below"];
/// The first value must be below the second.
const BELOW: [&str; 2] = ["is not below", "is not above"];

/// The conflicts in the settings of a VM or a profile.
pub(super) fn conflicts(resolved: &Resolved) -> Vec<Conflict> {
    let settings = &resolved.settings;
    let cpu = &settings.cpu;
    let memory = &settings.memory;
    let shares = settings.relative;
    let pairs = [
        (
            ordered(cpu.min, cpu.max) && ordered(shares.cpu_min, shares.cpu_max),
            "cpu.min",
            "cpu.max",
            AT_MOST,
        ),
        (cpu.rule.low < cpu.rule.high, "cpu.low", "cpu.high", BELOW),
        (
            ordered(memory.min, memory.max) && ordered(shares.memory_min, shares.memory_max),
            "memory.min",
            "memory.max",
            AT_MOST,
        ),
        (memory.rule.low < memory.rule.high, "memory.low", "memory.high", BELOW),
    ];
    let wrong = pairs.into_iter().filter(|(fine, ..)| !fine);
    let conflict = |(_, small, large, relation)| {
        Some(Conflict {
            small: resolved.effective(small)?.clone(),
            large: resolved.effective(large)?.clone(),
            relation,
            profile: settings.profile.clone(),
        })
    };
    wrong.filter_map(conflict).collect()
}

/// Whether the minimum is not above the maximum, if both are set.
fn ordered<T: PartialOrd>(min: Option<T>, max: Option<T>) -> bool {
    min.zip(max).is_none_or(|(min, max)| min <= max)
}

/// The conflict in words, for messages without the file.
impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { small, large, .. } = self;
        let broken = self.relation[0];
        write!(f, "{} {} {broken} {} {}", small.key, small.value, large.key, large.value)
    }
}

impl Conflict {
    /// Whether a window set one of the values.
    pub(super) fn is_of_a_window(&self) -> bool {
        window_of(&self.small).or(window_of(&self.large)).is_some()
    }

    /// The place of the faulty value and the message; `None` if `owner` set neither value.
    ///
    /// Also `None` if one of the values has a fault of its own, because the other value may then be compared with a
    /// default.
    fn locate_fault(&self, owner: &str, report: &Diagnostics) -> Option<(Place, &str, String)> {
        let profile = format!("profiles.{}.", self.profile);
        let layers = [owner, &profile, "profiles.default."];
        let at_fault = |value: &Effective| {
            let window = window_of(value).is_some_and(|window| report.has_fault_in(window));
            window || layers.iter().any(|layer| report.is_at_fault(layer, &value.key))
        };
        if at_fault(&self.small) || at_fault(&self.large) {
            return None;
        }
        let (blamed, word, other) = match written_by(&self.small, owner) {
            Some(_) => (&self.small, self.relation[0], &self.large),
            None => (&self.large, self.relation[1], &self.small),
        };
        let (path, place) = written_by(blamed, owner)?;
        let value = &blamed.value;
        let key = &other.key;
        let limit = &other.value;
        let from = &other.from;
        let message = format!("{value} {word} {key}, which is {limit} ({from})");
        Some((place, path, message))
    }
}

/// The path of the window that set this value.
fn window_of(value: &Effective) -> Option<&str> {
    const SCHEDULE: &str = ".schedule.";
    let Origin::File { path, .. } = &value.from else {
        return None;
    };
    let name = path.find(SCHEDULE)? + SCHEDULE.len();
    let rest = path.get(name..)?;
    // Names and keys can have dots.
    let key = format!(".{}", value.key);
    rest.strip_suffix(key.as_str()).and_then(|window| path.get(..name + window.len()))
}

/// Reports conflicts as faults, or as warnings if another profile `may_fit` the section of the VM.
pub(super) fn report(conflicts: &[Conflict], owner: &str, may_fit: bool, report: &Diagnostics) {
    for (place, path, message) in conflicts.iter().filter_map(|c| c.locate_fault(owner, report)) {
        let hint = "this section is valid only with another profile: add the key \"profile\"";
        if may_fit {
            report.warn(place, path, message, Some(hint))
        } else {
            report.fault(place, path, message, None)
        }
    }
}

/// Reports settings that are valid but probably not intended.
pub(super) fn warnings(resolved: &Resolved, owner: &str, report: &Diagnostics) {
    // Warn at the first key that `owner` sets itself. Inherited values cause no warning here.
    let rules = warning_rules(resolved);
    for (_, keys, message, hint) in rules.into_iter().filter(|(wrong, ..)| *wrong) {
        let mut written = keys.iter().filter_map(|key| resolved.effective(key));
        if let Some((path, place)) = written.find_map(|value| written_by(value, owner)) {
            report.warn(place, path, message, Some(hint));
        }
    }
}

/// A condition, the keys involved, a message and a hint.
type WarningRule = (bool, &'static [&'static str], &'static str, &'static str);

/// The rules for warnings, with their conditions evaluated for `resolved`.
fn warning_rules(resolved: &Resolved) -> [WarningRule; 7] {
    let settings = &resolved.settings;
    let cpu = &settings.cpu;
    let memory = &settings.memory;
    let narrow = |rule: &ResourceSettings| rule.low < rule.high && rule.high - rule.low < DEAD_BAND;
    let part = |cores: Option<Cores>| cores.is_some_and(|c| !c.as_milli().is_multiple_of(1000));
    let wait = &settings.cooldown;

    [
        (
            narrow(&cpu.rule),
            &["cpu.low", "cpu.high"],
            "less than 10 points between cpu.low and cpu.high",
            "the size would change too often; use a larger range",
        ),
        (
            narrow(&memory.rule),
            &["memory.low", "memory.high"],
            "less than 10 points between memory.low and memory.high",
            "the size would change too often; use a larger range",
        ),
        (
            memory.method == MemoryMethod::Dimm && memory.min.is_some_and(|m| m < STATIC_MEMORY),
            &["memory.min", "memory.method"],
            "with DIMMs, a VM has at least 1GiB",
            "write 1GiB or more, or use the method balloon",
        ),
        (
            cpu.method == CpuMethod::Vcpus && (part(cpu.min) || part(cpu.max)),
            &["cpu.min", "cpu.max", "cpu.method"],
            "a VM cannot have a fraction of a vCPU",
            "write whole numbers, or use the method cpulimit",
        ),
        (
            cpu.method == CpuMethod::Cpulimit
                && cpu.max.is_some_and(|max| max > Method::CPULIMIT_MAX),
            &["cpu.max", "cpu.method"],
            "the maximum of cpulimit in Proxmox VE is 128",
            "write 128 or less, or use the method vcpus",
        ),
        (
            wait.down < wait.up,
            &["cooldown.down", "cooldown.up"],
            "the VM would wait longer to grow than to shrink",
            "shorten the wait before growing: a VM that is too small slows down",
        ),
        (
            wait.down == Duration::ZERO,
            &["cooldown.down"],
            "without a wait before shrinking, the size changes with each burst",
            "write some minutes, such as 5m",
        ),
    ]
}

/// Reports keys that the active policy does not read. If the section is not `alone`, other profiles or VMs use its keys
/// with another policy: then all policies in the file, `named`, are considered.
pub(super) fn unread_keys(
    named: &[PolicyKind],
    resolved: &Resolved,
    owner: &str,
    alone: bool,
    report: &Diagnostics,
) {
    let settings = &resolved.settings;
    let windows = settings.schedule.iter().map(|window| window.sets.policy);
    let own = match settings.policy {
        // If the program fails, the policy adaptive decides.
        PolicyKind::Command => PolicyKind::Adaptive,
        own => own,
    };
    let mut policies: Vec<PolicyKind> = windows.flatten().chain([own]).collect();
    if !alone {
        policies.extend(named);
    }
    for key in keys::VM.iter() {
        if let Some(reader) = key.only.filter(|reader| !policies.contains(reader))
            && let Some(effective) = resolved.effective(key.name)
            && let Some((path, place)) = written_by(effective, owner)
        {
            let message = format!("the policy {own} does not read this key");
            let hint = format!("remove it, or write policy: {reader}");
            report.warn(place, path, message, Some(&hint));
        }
    }
}

/// Reports conflicts between the lists of `select` and the sections of `vms`. These are warnings, because `exclude`
/// takes precedence.
pub(super) fn selection(file: &File, report: &Diagnostics) {
    let vms = items(&file.select.vms);
    let exclude = items(&file.select.exclude);
    repeated(vms, report);
    repeated(exclude, report);
    let selected: BTreeSet<&VmPattern> = vms.iter().map(|vm| &vm.value).collect();
    for item in exclude {
        let excluded = &item.value;
        let (message, hint) = if selected.contains(excluded) {
            let message = format!("{excluded} is in both lists and therefore not managed");
            (message, "remove it from one of the lists")
        } else if let Some(id) = file.vms.keys().find(|id| excluded.includes_id(**id)) {
            let message = format!("VM {id} has a section under vms but is excluded");
            (message, "remove one of them")
        } else {
            continue;
        };
        report.warn(item.place, &item.path, message, Some(hint));
    }
    tags(file, report);
}

fn tags(file: &File, report: &Diagnostics) {
    let tags = items(&file.select.tags);
    repeated(tags, report);
    if let Some(list) = &file.select.tags
        && tags.is_empty()
        && items(&file.select.vms).is_empty()
    {
        let message = "no tags and no VMs are selected: no VM is managed";
        report.warn(list.place, &list.path, message, None);
    }
    let all: BTreeSet<&str> = tags.iter().map(|tag| tag.value.0.as_str()).collect();
    for tag in tags {
        let text = &tag.value.0;
        let mut prefixes = text.match_indices('-').map(|(end, _)| &text[..end]);
        if let Some(other) = prefixes.find(|prefix| all.contains(prefix)) {
            let message = format!("{text:?} can also mean {other:?} with a profile");
            let hint = format!("use a tag that does not begin with \"{other}-\"");
            report.warn(tag.place, &tag.path, message, Some(&hint));
        }
    }
}

fn items<T>(list: &Option<SpannedList<T>>) -> &[Spanned<T>] {
    list.as_ref().map_or(&[], |list| &list.value)
}

fn repeated<T: Scalar + Ord>(list: &[Spanned<T>], report: &Diagnostics) {
    let mut seen = BTreeSet::new();
    for item in list.iter().filter(|item| !seen.insert(&item.value)) {
        let message = format!("{} is listed twice", item.value.show());
        report.warn(item.place, &item.path, message, Some("remove one"));
    }
}

/// The place at which `owner` set this value, if it did.
fn written_by<'e>(effective: &'e Effective, owner: &str) -> Option<(&'e str, Place)> {
    match &effective.from {
        Origin::File { path, place } if path.starts_with(owner) => Some((path, *place)),
        _ => None,
    }
}

impl Resolved {
    pub(super) fn effective(&self, key: &str) -> Option<&Effective> {
        self.trace.iter().find(|effective| effective.key == key)
    }
}
