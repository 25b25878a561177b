//! Converts the file of proxmox-lxc-autoscale. Its first versions had an INI file, which [`is_first_format`]
//! recognizes.
//!
//! That tool scales every container of the node. `DEFAULT` has the rule for all of them, a section `TIER_…` the rule
//! for some.

use std::collections::{BTreeMap, BTreeSet};

use super::Options;
use super::channels;
use super::convert::{Converter, listed, memory_text, percent};
use super::draft::{Draft, Value, from};
use super::old::{Number, Words};
use super::report::{Line, LineResult};
use vm_autoscale::config::{Section, Spanned};
use vm_autoscale::model::VmId;

/// The section with the rule for all containers.
pub(super) const DEFAULT: &str = "DEFAULT";
/// The prefixes of the names of the other sections.
const TIER: &str = "TIER_";
const GROUP: &str = "HORIZONTAL_SCALING_GROUP_";
/// The maximum number of sections.
const SECTIONS: usize = 256;

/// The reason why thresholds of memory have a new meaning.
const TMPFS: &str =
    "percentage of the container's memory; files in a tmpfs count as used, page cache does not";
const STEPS: &str = "the agent chooses the size of a step";
const BOOST: &str = "the default policy, adaptive, grows to the need at once and shrinks again: remove policy: threshold";
const ON_NODE: &str = "the agent runs on the node";
const NIGHT: &str = "the agent reclaims unused resources at all hours; profiles.default.schedule can set other \
    limits by time of day";

/// The profile of the new file that applies to all containers.
const FOR_ALL: &str = "profiles.default";
/// The old key, the new key and the value that the old tool uses if `DEFAULT` does not set it.
const BUILT_IN: [(&str, &str, &str); 4] = [
    ("max_cores", "cpu.max", "4"),
    ("min_memory", "memory.min", "512MiB"),
    ("memory_upper_threshold", "memory.high", "80%"),
    ("memory_lower_threshold", "memory.low", "20%"),
];

/// Keys of `DEFAULT` and of the tiers that have no equivalent in the new file.
const OF_A_RULE: [(&str, LineResult, &str); 12] = [
    ("core_min_increment", LineResult::NotNeeded, STEPS),
    ("core_max_increment", LineResult::NotNeeded, STEPS),
    ("memory_min_increment", LineResult::NotNeeded, STEPS),
    ("min_decrease_chunk", LineResult::NotNeeded, STEPS),
    (
        "cpu_pinning",
        LineResult::NotAvailable,
        "the agent does not bind containers to CPUs",
    ),
    ("scaling_mode", LineResult::NotNeeded, BOOST),
    ("boost_factor", LineResult::NotNeeded, BOOST),
    ("boost_fallback_factor", LineResult::NotNeeded, BOOST),
    ("boost_duration", LineResult::NotNeeded, BOOST),
    ("saturation_threshold", LineResult::NotNeeded, BOOST),
    ("consecutive_samples", LineResult::NotNeeded, BOOST),
    (
        "memory_exclude_cache",
        LineResult::NotNeeded,
        "page cache never counts as used, as with `true`",
    ),
];

/// Further keys of `DEFAULT` that have no equivalent in the new file.
const OF_ALL: [(&str, LineResult, &str); 22] = [
    (
        "poll_interval",
        LineResult::NotNeeded,
        "the agent measures and decides every second",
    ),
    ("behaviour", LineResult::NotNeeded, STEPS),
    ("cpu_scale_divisor", LineResult::NotNeeded, STEPS),
    ("memory_scale_factor", LineResult::NotNeeded, STEPS),
    ("energy_mode", LineResult::NotAvailable, NIGHT),
    ("off_peak_start", LineResult::NotAvailable, NIGHT),
    ("off_peak_end", LineResult::NotAvailable, NIGHT),
    ("timezone", LineResult::NotAvailable, NIGHT),
    (
        "log_file",
        LineResult::NotNeeded,
        "the agent logs to the journal: journalctl -u vm-autoscale",
    ),
    (
        "lock_file",
        LineResult::NotNeeded,
        "systemd starts one agent only",
    ),
    (
        "backup_dir",
        LineResult::NotNeeded,
        "`vm-autoscale release VMID` restores the settings of a container",
    ),
    (
        "timeout_extended",
        LineResult::NotNeeded,
        "every command has a time limit",
    ),
    ("backend", LineResult::NotNeeded, ON_NODE),
    ("use_remote_proxmox", LineResult::NotNeeded, ON_NODE),
    (
        "proxmox_host",
        LineResult::NewMeaning,
        "the new file selects the containers of this node: if this host is another node, run the import there",
    ),
    ("ssh_user", LineResult::NotNeeded, ON_NODE),
    ("ssh_password", LineResult::NotNeeded, ON_NODE),
    ("ssh_key_path", LineResult::NotNeeded, ON_NODE),
    ("ssh_port", LineResult::NotNeeded, ON_NODE),
    ("ssh_host_key_policy", LineResult::NotNeeded, ON_NODE),
    ("ssh_known_hosts", LineResult::NotNeeded, ON_NODE),
    ("ssh_timeout", LineResult::NotNeeded, ON_NODE),
];

/// Whether `text` is the INI file of the first versions.
pub(super) fn is_first_format(text: &str) -> bool {
    text.lines().any(|line| line.trim() == "[DEFAULT]")
}

/// Converts the old file from its root section.
pub(super) fn convert(root: &Section<'_>, options: &Options) -> (Draft, Vec<Line>) {
    let mut converter = Converter::default();
    new_rule(&mut converter);
    let (mut members, mut ignored) = (Vec::new(), Vec::new());
    // YAML does not read `null` as a name.
    let mut profiles = BTreeSet::from(["default", "null"].map(str::to_owned));
    for (name, section) in root.subsections::<Words>("NAME", SECTIONS) {
        let (line, name) = (name.place.line, name.value.0.as_str());
        if name == DEFAULT {
            ignored = for_all(section.secret(), options, &mut converter);
        } else if let Some(tier) = name.strip_prefix(TIER) {
            let profile = profile_name(tier, &mut profiles);
            let ids = for_tier(section, name, &profile, &mut converter).into_iter();
            members.extend(ids.map(|id| (id, profile.clone())));
        } else if name.starts_with(GROUP) {
            let why = "the agent does not clone, start or stop containers";
            converter.line(line, LineResult::NotAvailable, name, why);
        } else {
            let why = "proxmox-lxc-autoscale has no such section";
            converter.line(line, LineResult::LeftOut, name, why);
        }
    }
    // The containers keep the built-in values of the old tool.
    for (old, new, value) in BUILT_IN {
        let new = format!("{FOR_ALL}.{new}");
        if !converter.draft.has(&new) {
            converter.draft.add(Value::new(
                new,
                value,
                (None, format!("default of DEFAULT.{old}")),
            ));
        }
    }
    let in_tiers = || members.iter().map(|(id, _)| id.value).collect();
    let mut selected = options.containers.clone().unwrap_or_else(in_tiers);
    selected.retain(|id| ignored.iter().all(|ignored| ignored.value != *id));
    assign_profiles(&members, &selected, &mut converter);
    select(selected, &ignored, &mut converter);
    (converter.draft, converter.lines)
}

/// Adds settings for the built-in behaviour of the old tool.
fn new_rule(converter: &mut Converter) {
    let mut always = |key: &str, text: &str, old: &str, why: &str| {
        let value = Value::new(
            format!("profiles.default.{key}"),
            text,
            (None, old.to_owned()),
        );
        converter.draft.add(value.with_explanation(why));
    };
    let why = "grows above high and shrinks below low, in steps; the default policy, adaptive, grows to the need at once";
    always(
        "policy",
        "threshold",
        "the default rule of the old tool",
        why,
    );
    let why = "changes the option `cores`; with `auto`, only containers with a `cpulimit` get more or less CPU";
    always("cpu.method", "vcpus", "the old tool changed cores", why);
    let why = "a container gets at most the memory of its own configuration, which the old tool may have reduced: check it \
        for each container before you start the agent. profiles.default.memory.max allows more";
    converter.lines.push(Line {
        line: None,
        result: LineResult::NewMeaning,
        old: "maximum of memory".to_owned(),
        new: None,
        value: None,
        why: Some(why.to_owned()),
    });
}

/// A name for the profile of a tier that no other profile has.
fn profile_name(tier: &str, taken: &mut BTreeSet<String>) -> String {
    let allowed = |c: char| match c.to_ascii_lowercase() {
        c if c.is_ascii_alphanumeric() || "_-+".contains(c) => c,
        _ => '-',
    };
    let mut name: String = tier.chars().map(allowed).collect();
    while name.is_empty() || !taken.insert(name.clone()) {
        name += "-tier";
    }
    name
}

/// Converts `DEFAULT`. Returns the containers that are not scaled.
fn for_all(
    mut section: Section<'_>,
    options: &Options,
    converter: &mut Converter,
) -> Vec<Spanned<VmId>> {
    rule(&mut section, FOR_ALL, converter);
    let reserved = section.ranged("reserve_cpu_percent", Number(0.0)..=Number(99.0));
    let most = |reserved: &Number| format!("{}%", 100.0 - reserved.0);
    let why = "limits growth only; containers and VMs can still shrink";
    converter.value(reserved.as_ref(), "host.max_cpu", most, Some(why));
    let reserved = section.value::<Number>("reserve_memory_mb");
    converter.value(reserved.as_ref(), "host.reserve_memory", memory_text, None);
    let ignored = section.list::<VmId>("ignore_lxc");
    channels::convert_lxc_channels(&mut section, options, converter);
    without_equivalent(&mut section, &OF_ALL, converter);
    let api = section.section("proxmox_api");
    if !api.is_empty() {
        converter.line(
            api.place().line,
            LineResult::NotNeeded,
            "DEFAULT.proxmox_api",
            ON_NODE,
        );
    }
    section.finish();
    ignored.map(|ignored| ignored.value).unwrap_or_default()
}

/// Converts a tier to a profile. Returns its containers.
fn for_tier(
    mut section: Section<'_>,
    name: &str,
    profile: &str,
    converter: &mut Converter,
) -> Vec<Spanned<VmId>> {
    let owner = format!("profiles.{profile}");
    converter.draft.comment_section(owner.clone(), name);
    rule(&mut section, &owner, converter);
    let containers = section.list::<VmId>("lxc_containers");
    section.finish();
    containers.map(|list| list.value).unwrap_or_default()
}

/// Gives each `selected` container the profile of its last tier, as the old tool did.
fn assign_profiles(
    members: &[(Spanned<VmId>, String)],
    selected: &[VmId],
    converter: &mut Converter,
) {
    let last: BTreeMap<_, _> = members
        .iter()
        .map(|(id, profile)| (id.value, profile))
        .collect();
    for (id, profile) in members {
        let unused = if !selected.contains(&id.value) {
            "is in ignore_lxc, or is not a container of this node"
        } else if last.get(&id.value) != Some(&profile) {
            "is also in a later tier, which applies"
        } else if !converter.draft.has(&format!("profiles.{profile}")) {
            "keeps the default profile: the tier has no limits or thresholds"
        } else {
            converter.draft.add(Value::new(
                format!("vms.{}.profile", id.value),
                profile,
                from(id),
            ));
            continue;
        };
        converter.line(
            id.place.line,
            LineResult::NotNeeded,
            &id.path,
            format!("{} {unused}", id.value),
        );
    }
}

/// Converts thresholds and limits for the profile `owner`.
fn rule(section: &mut Section<'_>, owner: &str, converter: &mut Converter) {
    type Text = fn(&Number) -> String;
    let cores: Text = |cores| cores.0.to_string();
    let keys: [(&'static str, &str, Text, Option<&str>); 7] = [
        ("cpu_upper_threshold", "cpu.high", percent, None),
        ("cpu_lower_threshold", "cpu.low", percent, None),
        (
            "memory_upper_threshold",
            "memory.high",
            percent,
            Some(TMPFS),
        ),
        ("memory_lower_threshold", "memory.low", percent, Some(TMPFS)),
        ("min_cores", "cpu.min", cores, None),
        ("max_cores", "cpu.max", cores, None),
        ("min_memory", "memory.min", memory_text, None),
    ];
    for (old, new, text, why) in keys {
        let written = section.value::<Number>(old);
        let new = format!("{owner}.{new}");
        converter.value(written.as_ref(), &new, text, why);
    }
    without_equivalent(section, &OF_A_RULE, converter);
}

fn without_equivalent(
    section: &mut Section<'_>,
    keys: &[(&'static str, LineResult, &str)],
    converter: &mut Converter,
) {
    for (key, result, why) in keys {
        if let Some(written) = section.value::<Words>(key) {
            converter.line(written.place.line, *result, &written.path, *why);
        }
    }
}

/// Selects the containers by number: the old tool scaled all but the ignored ones.
fn select(mut selected: Vec<VmId>, ignored: &[Spanned<VmId>], converter: &mut Converter) {
    selected.sort_unstable();
    selected.dedup();
    let why = "the old tool scaled every container of the node; this agent scales the containers of this list, and those \
        with one of the tags";
    let all = || (None, "all containers of the node".to_owned());
    let tags = Value::new("select.tags", "[autoscale]", all());
    converter.draft.add(tags.new_meaning(why));
    if !selected.is_empty() {
        let ids = listed(&selected, VmId::to_string);
        converter.draft.add(Value::new("select.vms", ids, all()));
    }
    if let Some(first) = ignored.first() {
        let ids = listed(ignored, |id| id.value.to_string());
        converter
            .draft
            .add(Value::new("select.exclude", ids, from(first)));
    }
}
