//! `pct`: `set`, `config`, `pending`, `unlock` and `exec` of containers.
//!
//! Source: `pve-container: src/PVE/API2/LXC/Config.pm: update_vm`; `src/PVE/LXC/Config.pm: update_pct_config,
//! vmconfig_hotplug_pending`; `pve-common: src/PVE/CGroup.pm`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;

use super::failure::{DIE, Done, EARLY, Failure};
use super::options::{self, Spec, Takes, spec};
use super::qm::{pending_lines, shown};
use super::session::Session;
use super::update::unique_tags;
use super::{lxcfs, store};
use crate::faults::Point;
use crate::node::container::{CUT, soft_limit};
use crate::vmconf::schema::split_list;
use crate::vmconf::{Keys, VmConfig, comment_lines, decode_text, is_key};

/// The options with numbers, and the smallest and the largest value of each (Config.pm: $confdesc).
const NUMBERS: [(&str, f64, f64); 6] = [
    ("cores", 1.0, 8192.0),
    ("cpulimit", 0.0, 8192.0),
    ("cpuunits", 0.0, 500_000.0),
    ("memory", 16.0, f64::INFINITY),
    ("swap", 0.0, f64::INFINITY),
    ("tty", 0.0, 6.0),
];
/// The options that change only in the configuration while the container runs ($LXC_FASTPLUG_OPTIONS).
const FAST: [&str; 6] = ["cores", "description", "hostname", "lock", "onboot", "tags"];
/// The options that a running container gets at its next start.
const AT_START: [&str; 2] = ["features", "tty"];
/// The length limit of the notes, in characters.
const NOTES_MAX: usize = 8192;
/// The exit code after the kernel refused a value. `errno` is then EINVAL.
const INVALID: u8 = 22;

/// Runs one command line.
pub(crate) fn run(session: &Session, args: &[String]) -> Done<u8> {
    let done = match args.split_first() {
        Some((word, rest)) if word == "set" => set(session, rest),
        Some((word, rest)) if word == "config" => config(session, rest),
        Some((word, rest)) if word == "pending" => pending(session, rest),
        Some((word, rest)) if word == "unlock" => unlock(session, rest),
        Some((word, rest)) if word == "exec" => lxcfs::exec(session, rest),
        _ => {
            session.warn("ERROR: unknown command\nUSAGE: pct <COMMAND> [ARGS] [OPTIONS]\n");
            return Ok(DIE);
        }
    };
    done.map_err(|failure| match failure {
        Failure::BadRequest { .. } => {
            session.warn(&format!("{}pct set <vmid> [OPTIONS]\n", failure.text()));
            Failure::Injected(failure.code())
        }
        other => other,
    })
}

/// A configuration file: the active and pending options, the raw lines, and the unchanged text of the snapshots.
#[derive(Debug, Default)]
struct CtConf {
    options: VmConfig,
    raw: Vec<String>,
    snapshots: String,
}

impl CtConf {
    /// Parses a file. `skip` gets each line that Proxmox VE does not understand, and loses at the next write.
    fn parse(text: &str, mut skip: impl FnMut(&str)) -> Self {
        let mut conf = Self::default();
        let mut section = "";
        for line in text.split_terminator('\n') {
            if line.starts_with('[') {
                section = line;
            }
            let keys = match section {
                "" => &mut conf.options.active,
                "[pve:pending]" => &mut conf.options.pending,
                _ => {
                    conf.snapshots += &format!("{line}\n");
                    continue;
                }
            };
            if let Some(comment) = line.strip_prefix('#') {
                // Unlike `qm`, `pct` keeps the white space at the end of the notes.
                let notes = keys.entry("description".to_owned()).or_default();
                *notes += &format!("{}\n", decode_text(comment));
            } else if line.starts_with("lxc.") {
                conf.raw.push(line.to_owned());
            } else if let Some((key, value)) = key_value(line) {
                keys.insert(key.to_owned(), value.to_owned());
            } else if line != section && !line.trim().is_empty() {
                skip(line);
            }
        }
        conf
    }

    fn text(&self) -> String {
        let lines = |keys: &Keys| {
            let notes = keys.get("description");
            let mut text = comment_lines(notes.map_or("", String::as_str));
            for (key, value) in keys.iter().filter(|(key, _)| *key != "description") {
                // Writing to a string cannot fail.
                let _ = writeln!(text, "{key}: {value}");
            }
            text
        };
        let mut text = lines(&self.options.active) + &self.raw_lines();
        if !self.options.pending.is_empty() {
            text += "\n[pve:pending]\n";
            text += &lines(&self.options.pending);
        }
        if !self.snapshots.is_empty() {
            text += "\n";
            text += &self.snapshots;
        }
        text
    }

    fn raw_lines(&self) -> String {
        self.raw.iter().map(|line| format!("{line}\n")).collect()
    }
}

/// Splits the line of an option. Unlike the keys of a VM, those of a container contain no `-`.
fn key_value(line: &str) -> Option<(&str, &str)> {
    let (key, value) = line.split_once(':')?;
    (is_key(key) && !key.contains('-') && !value.is_empty()).then(|| (key, value.trim()))
}

fn path(session: &Session, vmid: u32) -> String {
    format!("nodes/{}/lxc/{vmid}.conf", session.node())
}

/// The configuration, and the digest of its file.
fn load(session: &Session, vmid: u32) -> Done<(CtConf, String)> {
    let path = path(session, vmid);
    let text = session.read(format!("etc/pve/{path}"));
    let text = text.ok_or_else(|| Failure::Died {
        message: format!("Configuration file '{path}' does not exist"),
        code: EARLY,
    })?;
    let skip = |line: &str| session.warn(&format!("vm {vmid} - unable to parse config: {line}\n"));
    let conf = CtConf::parse(&text, skip);
    // Config.pm: is_valid_lxc_conf_key.
    let keys = conf.raw.iter().filter_map(|line| line.split([':', '=', ' ']).next());
    for key in keys.filter(|key| key.starts_with("lxc.cgroup.")) {
        session.warn(&format!(
            "vm {vmid} - {key} is deprecated, this will be a hard error in the future!\n"
        ));
    }
    Ok((conf, store::digest(&text)))
}

/// The container that `args` names.
fn named_id(session: &Session, args: &[String]) -> Done<u32> {
    let mut parsed = options::parse(&[], args, |complaint| session.warn(complaint))?;
    let [text] = options::positional(&mut parsed)?;
    options::vmid(&text).map_err(|why| Failure::parameter("vmid", why))
}

/// The configuration of that container.
fn named(session: &Session, args: &[String]) -> Done<CtConf> {
    Ok(load(session, named_id(session, args)?)?.0)
}

/// Removes the lock in the configuration (CLI/pct.pm: unlock).
fn unlock(session: &Session, args: &[String]) -> Done<u8> {
    let vmid = named_id(session, args)?;
    let _lock = store::lock_file(session, &format!("run/lock/lxc/pve-config-{vmid}.lock"))?;
    let (mut conf, _) = load(session, vmid)?;
    conf.options.active.remove("lock");
    store::replace(session, &path(session, vmid), &conf.text())?;
    Ok(0)
}

fn config(session: &Session, args: &[String]) -> Done<u8> {
    let conf = named(session, args)?;
    for (key, value) in conf.options.with_pending() {
        session.print(&format!("{key}: {}\n", shown(&key, &value)));
    }
    session.print(&conf.raw_lines());
    Ok(0)
}

fn pending(session: &Session, args: &[String]) -> Done<u8> {
    session.print(&pending_lines(&named(session, args)?.options));
    Ok(0)
}

fn specs() -> Vec<Spec> {
    let numbers = NUMBERS.iter().map(|(name, ..)| *name);
    let values =
        numbers.chain(["description", "digest", "features", "hostname", "lock", "onboot", "tags"]);
    let mut specs: Vec<Spec> = values.map(|name| spec(name, Takes::Value)).collect();
    specs.extend(["delete", "revert"].map(|name| spec(name, Takes::List)));
    specs
}

/// Checks the numbers with the schema of Proxmox VE.
fn check(options: &BTreeMap<String, String>) -> Done<()> {
    let mut errors = Vec::new();
    for (name, least, most) in NUMBERS {
        let Some(value) = options.get(name) else {
            continue;
        };
        let is_whole = value.bytes().all(|b| b.is_ascii_digit());
        let number = value.parse::<f64>().ok();
        let kind = if name == "cpulimit" { "number" } else { "integer" };
        let why = match number.filter(|_| is_whole || kind == "number") {
            None => format!("type check ('{kind}') failed - got '{value}'"),
            Some(number) if number < least => format!("value must have a minimum value of {least}"),
            Some(number) if number > most => format!("value must have a maximum value of {most}"),
            Some(_) => continue,
        };
        errors.push((name.to_owned(), why));
    }
    let notes = options.get("description");
    if notes.is_some_and(|notes| notes.chars().count() > NOTES_MAX) {
        let why = format!("value may only be {NOTES_MAX} characters long");
        errors.push(("description".to_owned(), why));
    }
    if errors.is_empty() { Ok(()) } else { Err(Failure::parameters(errors, EARLY)) }
}

fn set(session: &Session, args: &[String]) -> Done<u8> {
    let mut parsed = options::parse(&specs(), args, |complaint| session.warn(complaint))?;
    let [text] = options::positional(&mut parsed)?;
    let vmid = options::vmid(&text).map_err(|why| Failure::parameter("vmid", why))?;
    check(&parsed.options)?;
    let digest = parsed.take("digest");
    if parsed.options.is_empty() {
        return Err(Failure::died("no options specified"));
    }
    let delete = parsed.take("delete").unwrap_or_default();
    let revert = parsed.take("revert").unwrap_or_default();
    let _lock = store::lock_file(session, &format!("run/lock/lxc/pve-config-{vmid}.lock"))?;
    session.reach(Point::Locked)?;
    let (mut conf, is) = load(session, vmid)?;
    let keys = &mut conf.options;
    if let Some(lock) = keys.get("lock") {
        return Err(Failure::died(format!("CT is locked ({lock})")));
    }
    if digest.is_some_and(|digest| digest != is) {
        let why = "detected modified configuration - file changed by other user? Try again.";
        return Err(Failure::died(why));
    }
    if let Some(option) = split_list(&delete).find(|option| parsed.options.contains_key(*option)) {
        let why = format!("you can't use '-{option}' and -delete {option}' at the same time");
        return Err(Failure::parameter("delete", why));
    }
    for option in split_list(&revert) {
        keys.pending.remove(option);
        keys.forget_pending_delete(option);
    }
    let group = Group { session, vmid };
    let running = group.exists();
    let mut errors = Vec::new();
    for option in split_list(&delete) {
        if !keys.active.contains_key(option) {
            session
                .warn(&format!("cannot delete '{option}' - not set in current configuration!\n"));
            continue;
        }
        let output = match option {
            "memory" | "rootfs" | "ostype" => {
                let why = format!("unable to delete required option '{option}'");
                return Err(Failure::died(why));
            }
            _ if running && AT_START.contains(&option) => {
                let mut deletes = keys.pending_deletes();
                deletes.insert(option.to_owned(), false);
                keys.set_pending_deletes(&deletes);
                continue;
            }
            "cpulimit" if running => group.write("cpu.max", "max 100000"),
            "swap" if running => group.write("memory.swap.max", "0"),
            _ => Ok(()),
        };
        match output {
            Ok(()) => {
                keys.active.remove(option);
            }
            Err(refusal) => errors.push((option.to_owned(), refusal)),
        }
    }
    for (option, value) in parsed.options {
        let value = match option.as_str() {
            "tags" => unique_tags(session, &value),
            _ => value,
        };
        keys.pending.remove(&option);
        keys.forget_pending_delete(&option);
        // Proxmox VE ignores values that equal the configuration (AbstractConfig.pm: cleanup_pending).
        if keys.active.get(&option) == Some(&value) {
            continue;
        }
        if running && AT_START.contains(&option.as_str()) {
            keys.pending.insert(option, value);
            continue;
        }
        let output = if running && !FAST.contains(&option.as_str()) {
            group.hotplug(&option, &value)
        } else {
            Ok(())
        };
        match output {
            Ok(()) => {
                keys.active.insert(option, value);
            }
            Err(refusal) => errors.push((option, refusal)),
        }
    }
    if let Some(code) = errors.last().map(|(_, refusal)| refusal.code) {
        let errors = errors.into_iter().map(|(option, refusal)| {
            let message = format!("unable to hotplug {option}: {}\n", refusal.why);
            (option, message)
        });
        return Err(Failure::parameters(errors.collect(), code));
    }
    super::identity::register(session, &path(session, vmid), &mut conf.options.active);
    store::replace(session, &path(session, vmid), &conf.text())?;
    Ok(0)
}

/// The reason why a value did not reach the control group, and the exit code that follows.
struct Refusal {
    why: String,
    code: u8,
}

/// The control group of a container.
struct Group<'a> {
    session: &'a Session,
    vmid: u32,
}

impl Group<'_> {
    /// The path of a file, relative to the root directory of the node.
    fn file(&self, name: &str) -> String {
        format!("sys/fs/cgroup/lxc/{}/{name}", self.vmid)
    }

    fn exists(&self) -> bool {
        self.session.path(self.file("")).is_dir()
    }

    /// Applies a new value to a running container.
    fn hotplug(&self, option: &str, value: &str) -> Result<(), Refusal> {
        let number: f64 = value.parse().unwrap_or(0.0);
        let mib = |mib: f64| ((mib * 1024.0 * 1024.0) as u64).to_string();
        match option {
            "cpulimit" => {
                let quota = (100_000.0 * number) as u64;
                // The kernel does not accept a quota of less than a millisecond (measured).
                if quota < 1000 {
                    let file = self.file("cpu.max");
                    return Err(Refusal {
                        why: format!("closing file '/{file}' failed - Invalid argument"),
                        code: INVALID,
                    });
                }
                self.write("cpu.max", &format!("{quota} 100000"))
            }
            "cpuunits" => self.write("cpu.weight", value),
            "memory" => {
                // A scenario can ask for a Proxmox VE that sets no soft limit.
                let soft = self.session.read(self.file("memory.high"));
                if soft.unwrap_or_default().trim() != "max" {
                    self.write("memory.high", &soft_limit(number as u64).to_string())?;
                }
                let used = self.session.read(self.file("memory.current"));
                let used = used.and_then(|bytes| bytes.trim().parse::<f64>().ok());
                if used > Some(number * 1024.0 * 1024.0) {
                    self.write(CUT, &mib(number))?;
                }
                self.write("memory.max", &mib(number))
            }
            "swap" => self.write("memory.swap.max", &mib(number)),
            _ => Ok(()),
        }
    }

    fn write(&self, name: &str, value: &str) -> Result<(), Refusal> {
        let file = self.file(name);
        fs::write(self.session.path(&file), format!("{value}\n")).map_err(|error| {
            let why = store::system_text(&error);
            Refusal { why: format!("unable to open file '/{file}' - {why}"), code: DIE }
        })
    }
}
