//! Parses the values of single options. Each error says what was expected.

use std::collections::BTreeSet;

use super::{AddressBits, Hotplug, Hugepages};
use vm_autoscale_model::{Cores, Mib, numbers, sanitize};

/// The default of `hotplug`, also the meaning of `hotplug: 1`: neither vCPUs nor memory (QemuServer.pm:
/// parse_hotplug_features).
pub(super) const HOTPLUG_DEFAULT: [Hotplug; 3] = [Hotplug::Network, Hotplug::Disk, Hotplug::Usb];

/// Parses an integer as Proxmox VE does: digits only, no sign.
fn integer(text: &str) -> Option<u64> {
    let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    digits.then(|| text.parse().ok()).flatten()
}

/// Parses a number of at least 1: `cores`, `sockets`, `smp`, `vcpus`.
pub(super) fn count(text: &str) -> Result<u32, &'static str> {
    integer(text)
        .and_then(|n| u32::try_from(n).ok())
        .filter(|n| *n >= 1)
        .ok_or("expected a whole number from 1")
}

/// Parses `balloon`: mebibytes, 0 allowed.
pub(super) fn mib(text: &str) -> Result<Mib, &'static str> {
    integer(text).map(Mib).ok_or("expected a whole number of MiB")
}

/// Parses `memory`: mebibytes, with or without `current=`, at least 16 (Memory.pm: $memory_fmt).
pub(super) fn memory(text: &str) -> Result<Mib, &'static str> {
    let number = text.strip_prefix("current=").unwrap_or(text);
    integer(number)
        .filter(|n| *n >= 16)
        .map(Mib)
        .ok_or("expected a whole number of MiB, 16 at least, such as 4096 or current=4096")
}

/// Parses `shares`: 0 to 50000.
pub(super) fn shares(text: &str) -> Result<u32, &'static str> {
    integer(text)
        .and_then(|n| u32::try_from(n).ok())
        .filter(|n| *n <= 50_000)
        .ok_or("expected a whole number from 0 to 50000")
}

/// Parses `cpulimit`: 0 to 128 cores with decimals; 0 means no limit.
pub(super) fn cpulimit(text: &str) -> Result<Option<Cores>, &'static str> {
    let digit = |c: char| c.is_ascii_digit();
    let expected = "expected a number of cores from 0 to 128";
    if text.starts_with(digit) && text.ends_with(digit) {
        limit_up_to(text, 128.0, expected)
    } else {
        Err(expected)
    }
}

/// Parses 0 to `most` cores with decimals; 0 means no limit. The error is `expected`.
pub(super) fn limit_up_to(
    text: &str,
    most: f64,
    expected: &'static str,
) -> Result<Option<Cores>, &'static str> {
    let decimal = text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    let cores = text.parse::<f64>().ok();
    let cores = cores.filter(|n| decimal && (0.0..=most).contains(n));
    let cores = cores.ok_or(expected)?;
    Ok((cores > 0.0).then(|| Cores::from_f64(cores)))
}

/// Parses a boolean in any form that Proxmox VE accepts (QemuServer.pm: check_type).
pub(super) fn boolean(text: &str) -> Result<bool, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "on" | "yes" | "true" => Ok(true),
        "0" | "off" | "no" | "false" => Ok(false),
        _ => Err("expected 1 or 0"),
    }
}

/// The items of a list, with any separator that Proxmox VE accepts (ParseUtils: split_list).
pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| matches!(c, ',' | ';' | '\0') || c.is_whitespace())
        .filter(|item| !item.is_empty())
}

/// Parses `hotplug`: a list of features, `0` for none, `1` for the default.
pub(super) fn hotplug(text: &str) -> Result<BTreeSet<Hotplug>, &'static str> {
    match text {
        "0" => return Ok(BTreeSet::new()),
        "1" => return Ok(HOTPLUG_DEFAULT.into()),
        _ => {}
    }
    let features: Result<_, _> = list(text).map(str::parse::<Hotplug>).collect();
    features
        .map_err(|_| "expected a list of network, disk, cpu, memory, usb and cloudinit, or 0, or 1")
}

pub(super) fn hugepages(text: &str) -> Result<Hugepages, &'static str> {
    match text {
        "any" => Ok(Hugepages::Any),
        "2" => Ok(Hugepages::Mib2),
        "1024" => Ok(Hugepages::Gib1),
        _ => Err("expected any, 2 or 1024"),
    }
}

/// Parses a single word: `ostype`, `lock`. Unknown words are accepted, since an unknown lock also locks the VM.
pub(super) fn word(text: &str) -> Result<String, &'static str> {
    let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
    if (1..=40).contains(&text.len()) && text.bytes().all(plain) {
        Ok(text.to_owned())
    } else {
        Err("expected one word")
    }
}

/// The machine type in `machine`, if given. The other properties are valid without it (Machine.pm: $machine_fmt).
pub(super) fn machine(text: &str) -> Option<String> {
    default_property(text, "type").map(|machine| sanitize(machine, 60))
}

/// Whether the network card in a `netN` option uses vhost: its model is virtio, and it is on a bridge (QemuServer.pm:
/// print_netdev_full). The model can also be the name of the address, as in `virtio=BC:24:11:00:00:01`.
pub(super) fn uses_vhost(text: &str) -> bool {
    let has = |name: &str| text.split(',').any(|part| part.trim().starts_with(name));
    (has("virtio=") || default_property(text, "model") == Some("virtio")) && has("bridge=")
}

/// Parses the address bits in `cpu`: `phys-bits` if given, else by whether the CPU model is the node's own (Memory.pm:
/// get_max_mem).
pub(super) fn address_bits(text: &str) -> Result<AddressBits, &'static str> {
    let named = |key: &str| {
        let pairs = text.split(',').filter_map(|part| part.split_once('='));
        pairs.filter(|(name, _)| name.trim() == key).map(|(_, value)| value.trim()).next_back()
    };
    match named("phys-bits") {
        Some("host") => Ok(AddressBits::Host),
        Some(bits) => integer(bits)
            .and_then(|bits| u32::try_from(bits).ok())
            .filter(|bits| (8..=64).contains(bits))
            .map(AddressBits::Exactly)
            .ok_or("expected phys-bits to be host, or a number from 8 to 64"),
        None => Ok(match default_property(text, "cputype") {
            Some("host" | "max") => AddressBits::Host,
            _ => AddressBits::Common,
        }),
    }
}

/// The CPU model in `cpu`, if given.
pub(super) fn cpu_model(text: &str) -> Option<String> {
    default_property(text, "cputype").map(|model| sanitize(model, 60))
}

pub(super) fn hides_kvm(text: &str) -> bool {
    let mut hidden = text.split(',').filter_map(|part| part.trim().strip_prefix("hidden="));
    hidden.any(|value| boolean(value) == Ok(true))
}

/// The number of CPUs in a list such as `0,5,8-11` (`affinity`).
pub fn cpu_count(text: &str) -> Result<u32, &'static str> {
    const EXPECTED: &str = "expected a list of CPUs such as 0,5,8-11";
    let cpus = numbers(text, ',').ok_or(EXPECTED)?;
    u32::try_from(cpus.len()).map_err(|_| EXPECTED)
}

/// The `memory` of a `numaN` option.
pub(super) fn numa_memory(text: &str) -> Option<Mib> {
    let mut parts = text.split(',').map(str::trim);
    mib(parts.find_map(|part| part.strip_prefix("memory="))?).ok()
}

/// The NUMA nodes of the host in `hostnodes` of a `numaN` option, if its policy is `bind`.
pub(super) fn bound_nodes(text: &str) -> BTreeSet<u64> {
    let mut parts = text.split(',').map(str::trim);
    if !parts.any(|part| part == "policy=bind") {
        return BTreeSet::new();
    }
    let mut parts = text.split(',').filter_map(|part| part.trim().strip_prefix("hostnodes="));
    parts.next().and_then(|nodes| numbers(nodes, ';')).unwrap_or_default()
}

/// The UUID in `smbios1`, in lower case; `None` if it is missing or malformed.
pub(super) fn uuid(text: &str) -> Option<String> {
    let mut pairs = text.split(',').filter_map(|part| part.split_once('='));
    let (_, uuid) = pairs.find(|(name, _)| name.trim() == "uuid")?;
    well_formed_uuid(uuid)
}

/// `text` in lower case, if it is a UUID.
pub(super) fn well_formed_uuid(text: &str) -> Option<String> {
    let uuid = text.trim();
    let well_formed = uuid.len() == 36 && uuid.bytes().all(|b| b.is_ascii_hexdigit() || b == b'-');
    well_formed.then(|| uuid.to_ascii_lowercase())
}

/// The `uid` in `meta`: 20 characters of base 32. It is invalid if it is given twice (GuestIdentity.pm: parse_identity).
pub(super) fn uid(text: &str) -> Option<String> {
    let mut uids = text.split(',').filter_map(|part| part.trim().strip_prefix("uid="));
    let uid = uids.next()?;
    let well_formed =
        uid.len() == 20 && uid.bytes().all(|b| matches!(b, b'a'..=b'z' | b'2'..=b'7'));
    (well_formed && uids.next().is_none()).then(|| uid.to_owned())
}

/// The creation time in `meta`: `creation-qemu=10.2.2,ctime=1795499580` (QemuServer/MetaInfo.pm).
pub(super) fn created(text: &str) -> Option<u64> {
    let mut parts = text.split(',').map(str::trim);
    parts.find_map(|part| part.strip_prefix("ctime=")?.parse().ok())
}

/// Whether `agent` is enabled: `1`, `enabled=1`, with or without further properties. Unlike the type of `machine` and
/// `cpu`, this value is required (Agent.pm: $agent_fmt).
pub(super) fn agent(text: &str) -> Result<bool, &'static str> {
    boolean(default_property(text, "enabled").ok_or("expected 1 or 0")?)
}

/// The value of the property `key` in `a,b=c`. The first part without a `=` belongs to `key`, and empty parts
/// do not count (JSONSchema.pm: parse_property_string).
fn default_property<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.split(',').find_map(|part| match part.split_once('=') {
        Some((name, value)) => (name.trim() == key).then_some(value.trim()),
        None => Some(part.trim()).filter(|value| !value.is_empty()),
    })
}

/// The items of a list such as `tags`, with unchanged spelling.
pub(super) fn list_as_written(text: &str) -> Vec<String> {
    list(text).map(str::to_owned).collect()
}

/// Parses `tags`: sorted, in lower case, without duplicates.
pub(super) fn tags(text: &str) -> Result<Vec<String>, &'static str> {
    if list(text).all(is_tag) { Ok(well_formed_tags(text)) } else { Err("expected a list of tags") }
}

/// The tags of a list that are well formed: sorted, in lower case, without duplicates.
pub(super) fn well_formed_tags(text: &str) -> Vec<String> {
    let tags = list(text).filter(|tag| is_tag(tag));
    let tags: BTreeSet<String> = tags.map(str::to_ascii_lowercase).collect();
    tags.into_iter().collect()
}

/// A tag is `[a-z0-9_][a-z0-9_+.-]*` in any case (JSONSchema.pm: PVE_TAG_RE).
fn is_tag(tag: &str) -> bool {
    let first = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    let further = |b: u8| first(b) || matches!(b, b'-' | b'+' | b'.');
    tag.bytes().next().is_some_and(first) && tag.bytes().all(further)
}
