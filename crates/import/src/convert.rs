//! Converts the keys of the predecessor (version 1.7.2, and the older keys that this version accepts).

use std::collections::BTreeSet;

use super::draft::{Draft, Value, from, list};
use super::old::{Flag, Number, Words};
use super::report::{Line, LineResult};
use super::{ImportError, Options, channels, machines};
use vm_autoscale_config::{Section, Spanned};

/// Defaults of the predecessor, in seconds and cycles.
const CHECK_INTERVAL: f64 = 300.0;
const SCALE_COOLDOWN: f64 = 300.0;
const LOW_CYCLES: f64 = 2.0;
/// The maximum wait of both agents, in seconds.
const DAY: f64 = 86_400.0;

/// The new file and the report.
#[derive(Default)]
pub(super) struct Converter {
    pub(super) draft: Draft,
    pub(super) lines: Vec<Line>,
}

/// Converts the old file from its root section.
pub(super) fn convert(
    mut root: Section<'_>,
    options: &Options,
    converter: &mut Converter,
) -> Result<(), ImportError> {
    limits(&mut root, converter);
    mode(&mut root, converter);
    hotplug(&mut root, converter);
    thresholds(&mut root, converter);
    cooldown(&mut root, converter);
    host_limits(root.section("host_limits"), converter);
    channels::convert(&mut root, options, converter);
    let hosts = machines::hosts(root.section("proxmox_hosts").secret(), converter);
    machines::convert(root.section("virtual_machines"), hosts, options, converter)?;
    without_equivalent(&mut root, converter);
    root.finish();
    Ok(())
}

impl Converter {
    /// Adds the value `old`, if there is one, to the new file at the key `new`.
    pub(super) fn value<T>(
        &mut self,
        old: Option<&Spanned<T>>,
        new: &str,
        text: impl FnOnce(&T) -> String,
        why: Option<&str>,
    ) {
        if let Some(old) = old {
            self.draft.add(Value::new(new, text(&old.value), from(old)).new_meaning(why));
        }
    }

    /// Adds a report line for a setting without a value in the new file.
    pub(super) fn line(
        &mut self,
        line: usize,
        result: LineResult,
        old: &str,
        why: impl Into<String>,
    ) {
        self.lines.push(Line {
            line: Some(line),
            result,
            old: old.to_owned(),
            new: None,
            value: None,
            why: Some(why.into()),
        });
    }

    /// Reports a part of the old file whose meaning is not clear. The new file then only recommends changes.
    pub(super) fn not_understood(&mut self, line: usize, old: &str, why: impl Into<String>) {
        self.line(line, LineResult::LeftOut, old, why);
        self.draft.doubt();
    }

    /// Converts the limits of CPU and memory in `section` for the new section `owner`. Limits in `converted` were set
    /// before and are left out.
    pub(super) fn limits(
        &mut self,
        section: &mut Section<'_>,
        keys: [&'static str; 4],
        owner: &str,
        converted: &mut BTreeSet<&'static str>,
    ) {
        for (old, new) in keys.into_iter().zip(LIMITS) {
            let Some(written) = section.value::<Number>(old) else {
                continue;
            };
            if !converted.insert(new) {
                let why = "the same key under scaling_limits is used";
                self.line(written.place.line, LineResult::LeftOut, old, why);
                continue;
            }
            let text = match new {
                "cpu.min" | "cpu.max" => |number: &Number| number.0.to_string(),
                _ => memory_text,
            };
            self.value(Some(&written), &format!("{owner}.{new}"), text, None);
        }
    }

    /// Converts a pair of thresholds for the new section `owner`.
    fn thresholds(&mut self, mut section: Section<'_>, owner: &str, why: Option<&str>) {
        for key in ["high", "low"] {
            let old = section.value::<Number>(key);
            self.value(old.as_ref(), &format!("{owner}.{key}"), percent, why);
        }
        section.finish();
    }
}

/// The keys of limits in the new file.
const LIMITS: [&str; 4] = ["cpu.min", "cpu.max", "memory.min", "memory.max"];
/// The same keys in the old section `scaling_limits`.
pub(super) const OLD_LIMITS: [&str; 4] = ["min_cores", "max_cores", "min_ram_mb", "max_ram_mb"];
/// For the same keys, the built-in value of the predecessor (vm_manager.py) and that of this agent, where they differ.
const BUILT_IN_LIMITS: [Option<(&str, &str)>; 4] = [
    None,
    Some(("8 cores", "the VM's configured cores")),
    Some(("512MiB", "a quarter of the VM's memory, at least its balloon and 1GiB")),
    Some(("16GiB", "the VM's configured memory")),
];

/// The reason why thresholds of memory have a new meaning.
pub(super) const CACHE: &str = "percentage of the guest's memory, without page cache; the old rule counted page cache as \
    used, and its percentage was of the configured memory";

pub(super) fn percent(number: &Number) -> String {
    format!("{}%", number.0)
}

/// The old file has mebibytes, as `qm` does.
pub(super) fn memory_text(number: &Number) -> String {
    match number.0 {
        mib if mib > 0.0 && mib % 1024.0 == 0.0 => format!("{}GiB", mib / 1024.0),
        mib => format!("{mib}MiB"),
    }
}

fn limits(root: &mut Section<'_>, converter: &mut Converter) {
    let owner = "profiles.imported";
    let mut converted = BTreeSet::new();
    let mut section = root.section("scaling_limits");
    converter.limits(&mut section, OLD_LIMITS, owner, &mut converted);
    section.finish();
    let flat = ["min_cores", "max_cores", "min_ram", "max_ram"];
    converter.limits(root, flat, owner, &mut converted);

    // The built-in limits are not converted: they would shrink each larger VM, and plug DIMMs into each smaller one.
    for ((old, new), built_in) in OLD_LIMITS.into_iter().zip(LIMITS).zip(BUILT_IN_LIMITS) {
        if converted.contains(new) {
            continue;
        }
        let Some((before, now)) = built_in else {
            continue;
        };
        converter.lines.push(Line {
            line: None,
            result: LineResult::NewMeaning,
            old: format!("default of scaling_limits.{old}"),
            new: None,
            value: None,
            why: Some(format!(
                "the old agent used {before}; without {owner}.{new}, this agent uses {now}"
            )),
        });
    }
}

fn mode(root: &mut Section<'_>, converter: &mut Converter) {
    let mode = |dry_run: &Flag| if dry_run.0 { "recommend" } else { "auto" }.to_owned();
    let dry_run = root.value::<Flag>("dry_run");
    let why = "`vm-autoscale status` shows the changes, and `vm-autoscale apply VMID` makes them";
    let why = dry_run.as_ref().and_then(|dry_run| dry_run.value.0.then_some(why));
    converter.value(dry_run.as_ref(), "profiles.default.mode", mode, why);
}

fn thresholds(root: &mut Section<'_>, converter: &mut Converter) {
    let why = "one or more steps of one core or 512MiB; the default policy, adaptive, grows to the need at once";
    let origin = (None, "the only rule of the old agent".to_owned());
    let policy = Value::new("profiles.imported.policy", "threshold", origin);
    converter.draft.add(policy.with_explanation(why));
    let mut section = root.section("scaling_thresholds");
    converter.thresholds(section.section("cpu"), "profiles.imported.cpu", None);
    converter.thresholds(section.section("ram"), "profiles.imported.memory", Some(CACHE));
    section.finish();
}

fn hotplug(root: &mut Section<'_>, converter: &mut Converter) {
    let hotplug = root.value::<Flag>("auto_configure_hotplug");
    let why = "the agent sets CPU hotplug and virtio-mem or a ceiling once, instead of memory hotplug; each VM then needs one power cycle";
    let why = hotplug.as_ref().filter(|it| it.value.0).map(|_| why);
    converter.value(hotplug.as_ref(), "profiles.imported.prepare", |flag| flag.0.to_string(), why);
}

/// Converts the waits. The old agent measured once in `check_interval` and then changed one step at most; it waited
/// `scale_cooldown` after a change; and it shrank after `scale_down_after_cycles` low measurements in a row. This agent
/// measures every second and grows at once, so only the wait before a shrink remains.
fn cooldown(root: &mut Section<'_>, converter: &mut Converter) {
    let seconds = || Number(0.0)..=Number(DAY);
    let interval = root.ranged("check_interval", seconds());
    let cooldown = root.ranged("scale_cooldown", seconds());
    let cycles = root.ranged("scale_down_after_cycles", Number(1.0)..=Number(100.0));
    let or = |written: &Option<Spanned<Number>>, default| {
        written.as_ref().map_or(default, |written| written.value.0)
    };
    let every = or(&interval, CHECK_INTERVAL);
    let after_change = every.max(or(&cooldown, SCALE_COOLDOWN)).ceil();
    let down = (every * or(&cycles, LOW_CYCLES)).max(after_change).min(DAY).ceil();

    // Attribute the wait to the first of its old keys that the file sets.
    let written = [&cooldown, &interval, &cycles].into_iter().flatten().next();
    let from = "maximum of scale_cooldown and scale_down_after_cycles × check_interval";
    let from = (written.map(|written| written.place.line), from.to_owned());
    let wait = Value::new("profiles.imported.cooldown.down", format!("{down}s"), from);
    let why = "only a shrink waits; the old defaults are check_interval 300, scale_cooldown 300 and scale_down_after_cycles 2";
    converter.draft.add(wait.new_meaning(why));

    // Report the old keys whose meaning has changed.
    if let Some(interval) = interval {
        let why = "the agent measures and decides every second; profiles.imported.cooldown.down sets the time before a shrink";
        converter.line(interval.place.line, LineResult::NewMeaning, &interval.path, why);
    }
    if let Some(cycles) = cycles {
        let why = "included in profiles.imported.cooldown.down, which is a time since the last change and not a number of measurements";
        converter.line(cycles.place.line, LineResult::NewMeaning, &cycles.path, why);
    }
}

fn host_limits(mut section: Section<'_>, converter: &mut Converter) {
    let why = "limits growth only; VMs can still shrink. In addition, 2GiB stay available (host.reserve_memory)";
    for (old, new) in
        [("max_host_cpu_percent", "host.max_cpu"), ("max_host_ram_percent", "host.max_memory")]
    {
        let written = section.value::<Number>(old);
        converter.value(written.as_ref(), new, percent, Some(why));
    }
    section.finish();
}

/// Reports keys without an equivalent.
fn without_equivalent(root: &mut Section<'_>, converter: &mut Converter) {
    for key in ["ssh_host_key_policy", "ssh_known_hosts"] {
        if let Some(written) = root.value::<Words>(key) {
            let why = "the agent runs on the node and does not use SSH";
            converter.line(written.place.line, LineResult::NotNeeded, key, why);
        }
    }
    let log = root.section("logging");
    if !log.is_empty() {
        let why = "the agent logs to the journal: journalctl -u vm-autoscale";
        converter.line(log.place().line, LineResult::NotNeeded, "logging", why);
    }
    for (key, why) in [
        (
            "billing",
            "always on: `vm-autoscale ledger` has the use of each VM, and its cost if `ledger.prices` is set (docs/ledger.md)",
        ),
        (
            "metrics",
            "always on: `vm-autoscale metrics` prints them for Prometheus; docs/metrics.md has the ways to collect them",
        ),
    ] {
        let mut section = root.section(key);
        let on = section.value::<Flag>("enabled").is_some_and(|on| on.value.0);
        if !section.is_empty() {
            let why =
                if on { why.to_owned() } else { format!("turned off in the old file; {why}") };
            converter.line(section.place().line, LineResult::NotNeeded, key, why);
        }
    }
}

/// A YAML list of `items`.
pub(super) fn listed<T>(items: &[T], text: impl Fn(&T) -> String) -> String {
    list(&items.iter().map(text).collect::<Vec<_>>())
}
