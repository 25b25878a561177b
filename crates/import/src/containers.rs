//! Converts the file of proxmox-lxc-autoscale.
//!
//! That tool scales every container of the node. `DEFAULT` has the rule for all of them, a section `TIER_…` the rule
//! for some.

use std::collections::{BTreeMap, BTreeSet};

use super::convert::{Converter, listed, memory_text, percent};
use super::draft::{Value, from};
use super::machines::is_address_of;
use super::old::{Flag, Number, Words};
use super::report::{Line, LineResult};
use super::{Options, channels};
use vm_autoscale_config::{Scalar, Section, Spanned};
use vm_autoscale_model::VmId;

/// The section with the rule for all containers.
pub(super) const DEFAULT: &str = "DEFAULT";
/// Its key for the containers that are not scaled.
pub(super) const IGNORED: &str = "ignore_lxc";
/// The key for the containers of a tier, and its name in the INI file.
pub(super) const MEMBERS: [&str; 2] = ["lxc_containers", "nodes"];
/// The prefixes of the names of the other sections.
const TIER: &str = "TIER_";
const GROUP: &str = "HORIZONTAL_SCALING_GROUP_";
/// The maximum number of sections.
const SECTIONS: usize = 1024;
/// The number of profiles that the new file can have beside `default` and `imported`. The set-up script of the old tool writes a tier
/// for each container, so a file can have more tiers.
const PROFILES: usize = 62;
/// The maximum length of the part of a profile's name that comes from its tier.
const NAME: usize = 60;

/// The reason why thresholds of memory have a new meaning.
const TMPFS: &str =
    "percentage of the container's memory; files in a tmpfs count as used, page cache does not";
const STEPS: &str = "the agent chooses the size of a step";
const BOOST: &str = "the default policy, adaptive, grows to the need at once and shrinks again: remove policy: threshold";
const UNDONE: &str = "the old tool never went below a container's configured size, but this agent can: set min for these \
    containers, then set mode: auto";
const UNENFORCED: &str = "the old tool did not enforce this maximum";
const DISKS: &str = "the agent does not grow disks";
const ON_NODE: &str = "the agent runs on the node";
const NIGHT: &str = "the agent reclaims unused resources at all hours; profiles.imported.schedule can set other \
    limits by time of day";

/// The profile for the containers of the old file. `default` would also give their limits to each guest that opts in later.
const IMPORTED: &str = "imported";
const FOR_ALL: &str = "profiles.imported";
/// The old key, the new key and the value that the old tool uses if `DEFAULT` does not set it.
const BUILT_IN: [(&str, &str, &str); 4] = [
    ("max_cores", "cpu.max", "4"),
    ("min_memory", "memory.min", "512MiB"),
    ("memory_upper_threshold", "memory.high", "80%"),
    ("memory_lower_threshold", "memory.low", "20%"),
];

/// Keys of `DEFAULT` and of the tiers that have no equivalent in the new file.
const OF_A_RULE: &[(&str, LineResult, &str)] = &[
    ("poll_interval", LineResult::NotNeeded, "the agent measures and decides every second"),
    ("behaviour", LineResult::NotNeeded, STEPS),
    ("energy_mode", LineResult::NotAvailable, NIGHT),
    ("off_peak_start", LineResult::NotAvailable, NIGHT),
    ("off_peak_end", LineResult::NotAvailable, NIGHT),
    ("storage_upper_threshold", LineResult::NotAvailable, DISKS),
    ("storage_increment", LineResult::NotAvailable, DISKS),
    ("core_min_increment", LineResult::NotNeeded, STEPS),
    ("core_max_increment", LineResult::NotNeeded, STEPS),
    ("memory_min_increment", LineResult::NotNeeded, STEPS),
    ("min_decrease_chunk", LineResult::NotNeeded, STEPS),
    ("cpu_pinning", LineResult::NotAvailable, "the agent does not bind containers to CPUs"),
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
const OF_ALL: &[(&str, LineResult, &str)] = &[
    ("cpu_scale_divisor", LineResult::NotNeeded, STEPS),
    ("memory_scale_factor", LineResult::NotNeeded, STEPS),
    ("reserve_storage_mb", LineResult::NotAvailable, DISKS),
    ("timezone", LineResult::NotAvailable, NIGHT),
    (
        "log_file",
        LineResult::NotNeeded,
        "the agent logs to the journal: journalctl -u vm-autoscale",
    ),
    ("lock_file", LineResult::NotNeeded, "systemd starts one agent only"),
    (
        "backup_dir",
        LineResult::NotNeeded,
        "`vm-autoscale release VMID` restores the settings of a container",
    ),
    ("timeout_extended", LineResult::NotNeeded, "every command has a time limit"),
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

/// Whether the section `name` has the rule for all containers. Several published files call it `DEFAULTS`.
pub(super) fn is_for_all(name: &str) -> bool {
    matches!(name, DEFAULT | "DEFAULTS")
}

/// A section `TIER_…`.
struct Tier {
    profile: String,
    containers: Vec<Spanned<VmId>>,
}

/// Converts the old file from its root section.
pub(super) fn convert(
    root: &Section<'_>,
    is_ini: bool,
    options: &Options,
    converter: &mut Converter,
) {
    new_rule(converter);
    let mut tiers = Vec::new();
    let mut ignored = Vec::new();
    // YAML does not read `null` as a name.
    let mut profiles = BTreeSet::from(["default", IMPORTED, "null"].map(str::to_owned));
    for (name, section) in root.subsections::<Words>("NAME", SECTIONS) {
        let line = name.place.line;
        let name = name.value.0.as_str();
        if is_for_all(name) {
            ignored.extend(for_all(section.secret(), name, options, converter));
        } else if let Some(tier) = name.strip_prefix(TIER) {
            let profile = profile_name(tier, &mut profiles);
            tiers.push(for_tier(section, name, profile, converter));
        } else if name.starts_with(GROUP) {
            let why = "the agent does not clone, start or stop containers";
            converter.line(line, LineResult::NotAvailable, name, why);
        } else {
            let why = "proxmox-lxc-autoscale has no such section: settings belong below DEFAULT or TIER_NAME";
            converter.not_understood(line, name, why);
        }
    }
    // The containers keep the built-in values of the old tool. The versions with an INI file allowed more cores.
    for (old, new, value) in BUILT_IN {
        let new = format!("{FOR_ALL}.{new}");
        let is_known = !(is_ini && old == "max_cores");
        if is_known && !converter.draft.has(&new) {
            converter.draft.add(Value::new(
                new,
                value,
                (None, format!("default of DEFAULT.{old}")),
            ));
        }
    }
    let mut selected: BTreeSet<VmId> = match &options.containers {
        Some(containers) => containers.iter().copied().collect(),
        None => members(&tiers).map(|(id, _)| id).collect(),
    };
    for id in &ignored {
        selected.remove(&id.value);
    }
    assign_tiers(&tiers, &selected, converter);
    select(&selected.into_iter().collect::<Vec<_>>(), &ignored, converter);
}

/// Each container of each tier, with the profile of the tier.
fn members(tiers: &[Tier]) -> impl Iterator<Item = (VmId, &str)> {
    tiers.iter().flat_map(|tier| {
        let containers = tier.containers.iter();
        containers.map(|id| (id.value, tier.profile.as_str()))
    })
}

/// Adds settings for the built-in behaviour of the old tool.
fn new_rule(converter: &mut Converter) {
    let mut always = |key: &str, text: &str, old: &str, why: &str| {
        let value = Value::new(format!("{FOR_ALL}.{key}"), text, (None, old.to_owned()));
        converter.draft.add(value.with_explanation(why));
    };
    let why = "grows above high and shrinks below low, in steps; the default policy, adaptive, grows to the need at once";
    always("policy", "threshold", "the default rule of the old tool", why);
    let why = "changes the option `cores`; with `auto`, only containers with a `cpulimit` get more or less CPU";
    always("cpu.method", "vcpus", "the old tool changed cores", why);
    let why = "without max_memory, a container gets at most the memory of its own configuration, which the old tool may have reduced: \
        check it for each container before you start the agent. profiles.imported.memory.max allows more";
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
    let mut name: String = tier.chars().take(NAME).map(allowed).collect();
    while name.is_empty() || !taken.insert(name.clone()) {
        name += "-tier";
    }
    name
}

/// Converts `DEFAULT`. Returns the containers that are not scaled.
fn for_all(
    mut section: Section<'_>,
    name: &str,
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
    let ignored = section.list::<VmId>(IGNORED);
    channels::convert_lxc_channels(&mut section, options, converter);
    without_equivalent(&mut section, OF_ALL, converter);
    let api = section.section("proxmox_api");
    if !api.is_empty() {
        converter.line(
            api.place().line,
            LineResult::NotNeeded,
            &format!("{name}.proxmox_api"),
            ON_NODE,
        );
    }
    if remote_host(&section, &api).is_some_and(|host| !is_this_node(host, options)) {
        let why = "the old tool worked on a host that is not known to be this node, and the new file selects the \
            containers of this node: run the import on that host, and confirm its address with --host ADDRESS";
        converter.not_understood(section.place().line, name, why);
    }
    section.finish();
    ignored.map(|ignored| ignored.value).unwrap_or_default()
}

/// The host of the containers, if the old tool reached it through SSH or the API.
fn remote_host<'a>(section: &Section<'a>, api: &Section<'a>) -> Option<&'a str> {
    let over_ssh = section.text("use_remote_proxmox").map(Flag::read);
    match (section.text("backend"), over_ssh) {
        (Some("api"), _) => api.text("host"),
        (_, None | Some(Ok(Flag(false)))) => None,
        _ => section.text("proxmox_host"),
    }
}

fn is_this_node(host: &str, options: &Options) -> bool {
    let node = options.node.as_deref();
    options.hosts.iter().any(|name| name == host)
        || node.is_some_and(|node| is_address_of(node, host))
}

/// Converts a tier to a profile.
fn for_tier(
    mut section: Section<'_>,
    name: &str,
    profile: String,
    converter: &mut Converter,
) -> Tier {
    let owner = format!("profiles.{profile}");
    converter.draft.comment_section(owner.clone(), name);
    rule(&mut section, &owner, converter);
    let lists = MEMBERS.map(|key| section.list::<VmId>(key));
    section.finish();
    let containers = lists.into_iter().flatten().flat_map(|list| list.value);
    Tier { profile, containers: containers.collect() }
}

/// Gives each `selected` container the settings of its last tier, as the old tool did: as a profile, or in its own
/// section if there are more tiers than profiles.
fn assign_tiers(tiers: &[Tier], selected: &BTreeSet<VmId>, converter: &mut Converter) {
    let last: BTreeMap<_, _> = members(tiers).collect();
    let as_profiles = tiers.len() <= PROFILES;
    let mut without_profile = selected.clone();
    for Tier { profile, containers } in tiers {
        let key = format!("profiles.{profile}");
        let has_settings = converter.draft.has(&key);
        if has_settings && as_profiles {
            converter.draft.inherit(FOR_ALL, &key);
        }
        let mut owners = Vec::new();
        let mut seen = BTreeSet::new();
        for id in containers.iter().filter(|id| seen.insert(id.value)) {
            let unused = if !selected.contains(&id.value) {
                "is in ignore_lxc, or is not a container of this node"
            } else if last.get(&id.value) != Some(&profile.as_str()) {
                "is also in a later tier, which applies"
            } else if !has_settings {
                "keeps the profile imported: the tier has no limits or thresholds"
            } else if as_profiles {
                let key = format!("vms.{}.profile", id.value);
                converter.draft.add(Value::new(key, profile, from(id)));
                without_profile.remove(&id.value);
                continue;
            } else {
                owners.push(format!("vms.{}", id.value));
                continue;
            };
            let why = format!("{} {unused}", id.value);
            converter.line(id.place.line, LineResult::NotNeeded, &id.path, why);
        }
        if !as_profiles {
            converter.draft.distribute(&key, &owners);
        }
    }
    for id in without_profile {
        let value = Value::new(format!("vms.{id}.profile"), IMPORTED, (None, String::new()));
        converter.draft.add(value);
    }
}

/// Converts thresholds and limits for the profile `owner`.
fn rule(section: &mut Section<'_>, owner: &str, converter: &mut Converter) {
    type Text = fn(&Number) -> String;
    let cores: Text = |cores| cores.0.to_string();
    let keys: [(&'static str, &str, Text, Option<&str>); 8] = [
        ("cpu_upper_threshold", "cpu.high", percent, None),
        ("cpu_lower_threshold", "cpu.low", percent, None),
        ("memory_upper_threshold", "memory.high", percent, Some(TMPFS)),
        ("memory_lower_threshold", "memory.low", percent, Some(TMPFS)),
        ("min_cores", "cpu.min", cores, None),
        ("max_cores", "cpu.max", cores, None),
        ("min_memory", "memory.min", memory_text, None),
        ("max_memory", "memory.max", memory_text, Some(UNENFORCED)),
    ];
    for (old, new, text, why) in keys {
        let written = section.value::<Number>(old);
        let new = format!("{owner}.{new}");
        converter.value(written.as_ref(), &new, text, why);
    }
    scaling_mode(section, owner, converter);
    without_equivalent(section, OF_A_RULE, converter);
}

/// The mode `boost` only added resources for a while, so its containers must not shrink before an admin has set their minimum.
fn scaling_mode(section: &mut Section<'_>, owner: &str, converter: &mut Converter) {
    let Some(mode) = section.value::<Words>("scaling_mode") else {
        return;
    };
    match mode.value.0.to_ascii_lowercase().as_str() {
        "threshold" => {
            let why = "the new file has policy: threshold";
            converter.line(mode.place.line, LineResult::Carried, &mode.path, why);
        }
        "boost" => {
            let value = Value::new(format!("{owner}.mode"), "recommend", from(&mode));
            converter.draft.add(value.new_meaning(UNDONE));
        }
        _ => converter.not_understood(mode.place.line, &mode.path, "expected threshold or boost"),
    }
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
fn select(selected: &[VmId], ignored: &[Spanned<VmId>], converter: &mut Converter) {
    let why = "the old tool scaled every container of the node; this agent scales the containers of this list, and those \
        with one of the tags; the tag autoscale-imported gives a later container the same settings";
    let all = || (None, "all containers of the node".to_owned());
    let tags = Value::new("select.tags", "[autoscale]", all());
    converter.draft.add(tags.new_meaning(why));
    if !selected.is_empty() {
        let ids = listed(selected, VmId::to_string);
        converter.draft.add(Value::new("select.vms", ids, all()));
    }
    if let Some(first) = ignored.first() {
        let ids: BTreeSet<VmId> = ignored.iter().map(|id| id.value).collect();
        let ids = listed(&ids.into_iter().collect::<Vec<_>>(), VmId::to_string);
        converter.draft.add(Value::new("select.exclude", ids, from(first)));
    }
}
