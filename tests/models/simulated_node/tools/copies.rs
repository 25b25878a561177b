//! `qm snapshot`, `rollback`, `clone` and `template`: their effects on configuration files. A simulated VM has no disks.
//! [`saves`] has the snapshots with RAM.
//!
//! Source: `pve-guest-common: src/PVE/AbstractConfig.pm: snapshot_create, snapshot_rollback`; `qemu-server:
//! src/PVE/QemuConfig.pm: __snapshot_rollback_hook`, `API2/Qemu.pm: clone_vm`.

use std::time::{Duration, SystemTime};

use super::failure::{Done, Failure};
use super::options::{self, Parsed, Spec, Takes, spec};
use super::session::Session;
use super::update::check_config_lock;
use super::{power, saves, store};
use crate::vmconf::{Keys, VmConfig};

/// The options that pass neither into a snapshot nor out of it. The notes of a snapshot are its own.
const NOT_IN_SNAPSHOTS: [&str; 5] = ["description", "lock", "snapstate", "snaptime", "vmstate"];

/// Saves the active options under a name.
pub(crate) fn snapshot(session: &Session, args: &[String]) -> Done<u8> {
    let specs = [spec("description", Takes::Value), spec("vmstate", Takes::Flag)];
    let (vmid, name, mut parsed) = parse(session, &specs, args)?;
    let lock = store::lock(session, vmid)?;
    let mut config = unlocked(session, vmid)?;
    if config.snapshots.contains_key(&name) {
        let why = format!("snapshot name '{name}' already used");
        return Err(Failure::died(why));
    }
    let mut saved = passed_on(&config.active);
    saved.insert("snaptime".to_owned(), since_1970().as_secs().to_string());
    saved.extend(notes(parsed.take("description")));
    if parsed.take_flag("vmstate") && store::running_pid(session, vmid).is_some() {
        return saves::snapshot(session, (vmid, lock), config, (name, saved)).map(|()| 0);
    }
    config.snapshots.insert(name.clone(), saved);
    config.active.insert("parent".to_owned(), name);
    store::write(session, vmid, &config).map(|()| 0)
}

/// Stops the VM and gives it the options of a snapshot. It keeps its present notes and loses its pending values.
pub(crate) fn rollback(session: &Session, args: &[String]) -> Done<u8> {
    let (vmid, name, _) = parse(session, &[], args)?;
    let mut restored = passed_on(saved(&unlocked(session, vmid)?, &name)?);
    power::change(session, "stop", vmid, false)?;
    let _lock = store::lock(session, vmid)?;
    let mut config = unlocked(session, vmid)?;
    restored.extend(notes(config.active.remove("description")));
    restored.insert("parent".to_owned(), name);
    renew_generation(&mut restored);
    config.active = restored;
    config.pending.clear();
    store::write(session, vmid, &config).map(|()| 0)
}

/// Creates a VM with the options of another one or of its snapshot, and with identifiers of its own.
pub(crate) fn clone(session: &Session, args: &[String]) -> Done<u8> {
    let specs = ["description", "name", "snapname"].map(|name| spec(name, Takes::Value));
    let (vmid, new, mut parsed) = parse(session, &specs, args)?;
    let new = options::vmid(&new).map_err(|why| Failure::parameter("newid", why))?;
    let _lock = store::lock(session, vmid)?;
    let source = unlocked(session, vmid)?;
    if store::local_vms(session).contains(&new) {
        let why = format!("unable to create VM {new}: config file already exists");
        return Err(Failure::died(why));
    }
    let mut active = match parsed.take("snapname") {
        Some(name) => saved(&source, &name)?.clone(),
        None => source.active,
    };
    for key in ["parent", "snapstate", "snaptime", "template", "vmstate"] {
        active.remove(key);
    }
    let of_source = active.get("name").cloned().unwrap_or(vmid.to_string());
    let name = parsed.take("name");
    let name = name.unwrap_or_else(|| format!("Copy-of-VM-{of_source}"));
    active.insert("name".to_owned(), name);
    active.extend(notes(parsed.take("description")));
    renew_generation(&mut active);
    renew_hardware(&mut active);
    let config = VmConfig { active, ..VmConfig::default() };
    store::write(session, new, &config).map(|()| 0)
}

/// Makes a template of a stopped VM without snapshots.
pub(crate) fn template(session: &Session, args: &[String]) -> Done<u8> {
    let mut parsed = options::parse(&[], args, |complaint| session.warn(complaint))?;
    let [text] = options::positional(&mut parsed)?;
    let vmid = options::check_config_values(&parsed.options, &text)?;
    let _lock = store::lock(session, vmid)?;
    let mut config = unlocked(session, vmid)?;
    if !config.snapshots.is_empty() {
        let why = "unable to create template, because VM contains snapshots";
        return Err(Failure::died(why));
    }
    if store::running_pid(session, vmid).is_some() {
        let why = "you can't convert a VM to template if VM is running";
        return Err(Failure::died(why));
    }
    config.active.insert("template".to_owned(), "1".to_owned());
    store::write(session, vmid, &config).map(|()| 0)
}

/// Parses a VMID, a second word, and the options.
fn parse(session: &Session, specs: &[Spec], args: &[String]) -> Done<(u32, String, Parsed)> {
    let mut parsed = options::parse(specs, args, |complaint| session.warn(complaint))?;
    let [text, word] = options::positional(&mut parsed)?;
    let vmid = options::check_config_values(&parsed.options, &text)?;
    Ok((vmid, word, parsed))
}

fn unlocked(session: &Session, vmid: u32) -> Done<VmConfig> {
    let (config, _) = store::load(session, vmid)?;
    check_config_lock(&config).map(|()| config)
}

fn saved<'a>(config: &'a VmConfig, name: &str) -> Done<&'a Keys> {
    let missing = || Failure::died(format!("snapshot '{name}' does not exist"));
    config.snapshots.get(name).ok_or_else(missing)
}

fn passed_on(keys: &Keys) -> Keys {
    let mut keys = keys.clone();
    keys.retain(|key, _| !NOT_IN_SNAPSHOTS.contains(&key.as_str()));
    keys
}

fn notes(text: Option<String>) -> Option<(String, String)> {
    text.map(|text| ("description".to_owned(), text))
}

fn renew_generation(keys: &mut Keys) {
    if let Some(generation) = keys.get_mut("vmgenid").filter(|id| *id != "0") {
        *generation = uuid("vmgenid");
    }
}

/// Replaces the UUID of the firmware and the addresses of the network cards.
fn renew_hardware(keys: &mut Keys) {
    let firmware = keys.entry("smbios1".to_owned()).or_default();
    let own = format!("uuid={}", uuid("smbios1"));
    let others = firmware.split(',');
    let others = others.filter(|part| !part.is_empty() && !part.starts_with("uuid="));
    let parts: Vec<&str> = others.chain([own.as_str()]).collect();
    *firmware = parts.join(",");
    for (key, card) in keys.iter_mut().filter(|(key, _)| key.starts_with("net")) {
        let digits = random_digits(key).to_uppercase();
        let new = format!("BC:24:11:{}:{}:{}", &digits[..2], &digits[2..4], &digits[4..6]);
        let mut words = card.split([',', '=']);
        let old = words.find(|word| word.matches(':').count() == 5);
        if let Some(old) = old.map(str::to_owned) {
            *card = card.replace(&old, &new);
        }
    }
}

fn uuid(purpose: &str) -> String {
    let digits = random_digits(purpose);
    let groups = [0..8, 8..12, 12..16, 16..20, 20..32].map(|range| &digits[range]);
    groups.join("-")
}

/// Forty hexadecimal digits that differ for each purpose and in each run.
fn random_digits(purpose: &str) -> String {
    store::digest(format!("{purpose} {} {:?}", std::process::id(), since_1970()))
}

#[expect(clippy::disallowed_methods, reason = "the time of a snapshot, as PVE writes it")]
fn since_1970() -> Duration {
    let now = SystemTime::now();
    now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}
