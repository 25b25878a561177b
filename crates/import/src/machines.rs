//! Converts the hosts and the virtual machines of the predecessor.

use std::collections::BTreeSet;

use super::convert::{CACHE, Converter, OLD_LIMITS, listed, percent};
use super::draft::Value;
use super::old::{Flag, Number, Words};
use super::report::{Line, LineResult};
use super::{ImportError, Options};
use vm_autoscale_config::{MOST_VMS, Section, Spanned};
use vm_autoscale_model::{VmId, sanitize};

/// The maximum number of hosts.
const HOSTS: usize = 256;

/// The maximum length of a host's name in a message.
const NAME: usize = 60;

/// The keys for the login of the old agent.
const SSH: [&str; 4] = ["ssh_user", "ssh_password", "ssh_key", "ssh_port"];

pub(super) struct Host {
    name: String,
    address: Option<String>,
}

impl Host {
    fn is(&self, node: &str) -> bool {
        let address = self.address.as_deref();
        first_label(&self.name) == first_label(node)
            || address.is_some_and(|address| is_address_of(node, address))
    }
}

fn first_label(name: &str) -> String {
    name.split('.').next().unwrap_or(name).to_ascii_lowercase()
}

/// Whether `address` names the node `node`, on which the command runs.
pub(super) fn is_address_of(node: &str, address: &str) -> bool {
    matches!(address, "localhost" | "127.0.0.1" | "::1")
        || first_label(address) == first_label(node)
}

/// Reads the names of the hosts and reports their other keys.
pub(super) fn hosts(section: Section<'_>, converter: &mut Converter) -> Vec<Host> {
    let mut hosts = Vec::new();
    for (index, mut section) in section.subsections::<u32>("N", HOSTS) {
        let name = section.value::<Words>("name");
        let address = section.value::<Words>("host");
        let ssh: Vec<_> =
            SSH.into_iter().filter(|key| section.value::<Words>(key).is_some()).collect();
        let mut why = "the agent runs on the node and does not use SSH".to_owned();
        if !ssh.is_empty() {
            why += &format!("; no longer used: {}", ssh.join(", "));
        }
        if !section.is_empty() {
            let old = format!("proxmox_hosts.{}", index.value);
            converter.line(section.place().line, LineResult::NotNeeded, &old, why);
        }
        if let Some(name) = name {
            hosts
                .push(Host { name: name.value.0, address: address.map(|address| address.value.0) });
        }
        section.finish();
    }
    hosts
}

/// A virtual machine of the old file, with its section.
struct Machine<'a> {
    id: Spanned<VmId>,
    host: Option<String>,
    path: String,
    section: Section<'a>,
}

/// Converts the virtual machines of this node, or of the hosts that `--host` names.
pub(super) fn convert(
    section: Section<'_>,
    hosts: Vec<Host>,
    options: &Options,
    converter: &mut Converter,
) -> Result<(), ImportError> {
    let mut machines = Vec::new();
    for (index, mut section) in section.subsections::<u32>("N", MOST_VMS) {
        let id = section.value::<VmId>("vm_id");
        let host = section.value::<Words>("proxmox_host");
        match id {
            Some(id) => machines.push(Machine {
                id,
                host: host.map(|host| host.value.0),
                path: format!("virtual_machines.{}", index.value),
                section,
            }),
            None if section.is_at_fault() => {}
            None => section.fault("vm_id", "the VMID is missing"),
        }
    }

    // Convert each VM of this node once, and report the entries that are skipped.
    let here = cluster_node_names(&hosts, options)?;
    let mut selected: Vec<Spanned<VmId>> = Vec::new();
    let mut seen = BTreeSet::new();
    for mut machine in machines {
        let place = machine.section.place().line;
        match other_host(&machine, &hosts, &here) {
            Some((result, why)) => converter.line(place, result, &machine.path, why),
            None if !seen.insert(machine.id.value) => {
                let why =
                    format!("VM {} is listed twice; the first entry is used", machine.id.value);
                converter.not_understood(place, &machine.path, why);
            }
            None => {
                if convert_one(&mut machine, converter) {
                    machine.section.finish();
                    selected.push(machine.id);
                }
            }
        }
    }
    select(&selected, converter);
    Ok(())
}

/// The hosts whose VMs are converted: those of `--host`, else the one that matches this node, else the only host.
fn cluster_node_names(hosts: &[Host], options: &Options) -> Result<BTreeSet<String>, ImportError> {
    let known: BTreeSet<String> = hosts.iter().map(|host| host.name.clone()).collect();
    let known: Vec<String> = known.into_iter().collect();
    if let Some(asked) = options.hosts.iter().find(|asked| !known.contains(asked)) {
        return Err(ImportError::NoHost { asked: asked.clone(), known: printable_names(&known) });
    }
    if !options.hosts.is_empty() {
        return Ok(options.hosts.iter().cloned().collect());
    }
    let node = options.node.as_deref();
    let named: BTreeSet<String> = hosts
        .iter()
        .filter(|host| node.is_some_and(|node| host.is(node)))
        .map(|host| host.name.clone())
        .collect();
    match (named.len(), known.as_slice()) {
        (1, _) => Ok(named),
        (_, [] | [_]) => Ok(known.into_iter().collect()),
        _ => Err(ImportError::WhichHost(printable_names(&known))),
    }
}

fn printable_names(names: &[String]) -> Vec<String> {
    names.iter().map(|name| sanitize(name, NAME)).collect()
}

/// The reason why the import skips the VM; `None` if the host of the VM is in `here`.
fn other_host(
    machine: &Machine<'_>,
    hosts: &[Host],
    here: &BTreeSet<String>,
) -> Option<(LineResult, String)> {
    let id = machine.id.value;
    let Some(host) = &machine.host else {
        let why = format!(
            "VM {id} has no proxmox_host, so the old agent did not scale the VM; add the VM to select.vms if you need it"
        );
        return Some((LineResult::LeftOut, why));
    };
    if here.contains(host) {
        return None;
    }
    let name = sanitize(host, NAME);
    if hosts.iter().any(|known| known.name == *host) {
        let why = format!(
            "VM {id} belongs to host {name:?}: run this command there. If both are nodes of a cluster, add --host for each node"
        );
        return Some((LineResult::OtherHost, why));
    }
    let why = format!("proxmox_hosts has no host {name:?}, so the old agent did not scale VM {id}");
    Some((LineResult::LeftOut, why))
}

/// Converts a VM of this node. Returns whether the VM is managed.
fn convert_one(machine: &mut Machine<'_>, converter: &mut Converter) -> bool {
    let id = machine.id.value;
    let section = &mut machine.section;
    let mut on = |key| section.value::<Flag>(key).is_some_and(|flag| flag.value.0);
    let [enabled, cpu, ram] = ["scaling_enabled", "cpu_scaling", "ram_scaling"].map(&mut on);
    let mut thresholds = section.section("thresholds");
    let mut limits = section.section("scaling_limits");
    if !enabled {
        let why = format!("scaling_enabled is not true: VM {id} is not selected");
        converter.line(machine.id.place.line, LineResult::Carried, &machine.path, why);
        return false;
    }

    // Write the section `vms.ID`: the profile, the resources that are off, the thresholds and the limits.
    let owner = format!("vms.{id}");
    converter.draft.comment_section(owner.clone(), &machine.path);
    let value = |key: &str, text: &str, old: &str| {
        let from = (Some(machine.id.place.line), format!("{}{old}", machine.path));
        Value::new(format!("{owner}.{key}"), text, from)
    };
    converter.draft.add(value("profile", "imported", ""));
    for (scaled, old, new) in
        [(cpu, ".cpu_scaling", "cpu.method"), (ram, ".ram_scaling", "memory.method")]
    {
        if !scaled {
            converter
                .draft
                .add(value(new, "off", old).with_explanation("not true in the old file"));
        }
    }
    own_thresholds(&mut thresholds, &owner, converter);
    thresholds.finish();
    converter.limits(&mut limits, OLD_LIMITS, &owner, &mut BTreeSet::new());
    limits.finish();
    true
}

/// Converts the thresholds of a VM. The flat keys take precedence over the nested ones, as in the old agent.
fn own_thresholds(section: &mut Section<'_>, owner: &str, converter: &mut Converter) {
    for (resource, flat, new, why) in [
        ("cpu", ["cpu_high", "cpu_low"], "cpu", None),
        ("ram", ["ram_high", "ram_low"], "memory", Some(CACHE)),
    ] {
        let mut nested = section.section(resource);
        for (key, flat) in ["high", "low"].into_iter().zip(flat) {
            let flat = section.value::<Number>(flat);
            let nested = nested.value::<Number>(key);
            if let Some(flat) = &flat
                && let Some(nested) = &nested
            {
                let why = format!("{} is used", flat.path);
                converter.line(nested.place.line, LineResult::LeftOut, &nested.path, why);
            }
            let new = format!("{owner}.{new}.{key}");
            converter.value(flat.or(nested).as_ref(), &new, percent, why);
        }
        nested.finish();
    }
}

fn select(vms: &[Spanned<VmId>], converter: &mut Converter) {
    let why = "in addition to the VMs of the old file, VMs and containers with one of these tags are managed; tags: [] turns that off";
    let from = (None, "virtual_machines".to_owned());
    let tags = Value::new("select.tags", "[autoscale]", from);
    converter.draft.add(tags.new_meaning(why));
    if !vms.is_empty() {
        let ids = listed(vms, |id| id.value.to_string());
        // The report has a line for each VM.
        let all = Value::new("select.vms", ids, (None, String::new()));
        converter.draft.add(all);
    }
    for id in vms {
        converter.lines.push(Line {
            line: Some(id.place.line),
            result: LineResult::Carried,
            old: id.path.clone(),
            new: Some("select.vms".to_owned()),
            value: Some(id.value.to_string()),
            why: None,
        });
    }
}
