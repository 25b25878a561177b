//! Reads and writes the configuration file of a VM as Proxmox VE does.
//!
//! The file has lines `key: value`, followed by sections with names in brackets: the values that wait for a power cycle
//! (`[PENDING]`), special sections, and snapshots. Unknown options and invalid lines are ignored with a warning, and
//! are therefore lost at the next write. Source: `qemu-server: src/PVE/QemuServer.pm: parse_vm_config,
//! write_vm_config`; `pve-guest-common: src/PVE/AbstractConfig.pm: *_pending*`. This module must not access files.

pub(crate) mod schema;

use std::collections::BTreeMap;
use std::fmt;

/// The options with their values, in the order in which Proxmox VE writes them.
pub(crate) type Keys = BTreeMap<String, String>;

/// The options that wait for deletion, each with whether the deletion is forced.
pub(crate) type PendingDeletes = BTreeMap<String, bool>;

/// The configuration of one VM. The decoded notes are stored as `description`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct VmConfig {
    /// The options of the running VM, as far as Proxmox VE knows them.
    pub(crate) active: Keys,
    /// The values for the next power cycle. `delete` lists the options that will be deleted.
    pub(crate) pending: Keys,
    /// The sections `[special:NAME]`.
    pub(crate) special: BTreeMap<String, Keys>,
    /// The snapshots, each with its own copy of the configuration.
    pub(crate) snapshots: BTreeMap<String, Keys>,
}

enum Place {
    Active,
    Pending,
    Special(String),
    Snapshot(String),
    Skipped,
}

impl VmConfig {
    /// Parses the text of a configuration file. The second value contains the warnings that Proxmox VE prints to
    /// stderr.
    pub(crate) fn parse(vmid: u32, text: &str) -> (Self, Vec<String>) {
        let mut config = Self::default();
        let mut warnings = Vec::new();
        let mut place = Place::Active;
        for line in text.split('\n').filter(|line| !line.trim().is_empty()) {
            if let Some(name) = section_name(line) {
                place = config.open_section(vmid, name, &mut warnings);
            } else if let Some(keys) = config.keys_at(&place) {
                let pending = matches!(place, Place::Pending);
                let informative = matches!(place, Place::Special(_));
                if let Err(warning) = read_line(keys, line, pending, informative) {
                    warnings.push(format!("vm {vmid} - {warning}"));
                }
            }
        }
        config.each_section(|keys| {
            if let Some(description) = keys.get_mut("description") {
                description.truncate(description.trim_end().len());
            }
        });
        (config, warnings)
    }

    fn open_section(&mut self, vmid: u32, name: &str, warnings: &mut Vec<String>) -> Place {
        let lower = name.to_ascii_lowercase();
        if lower == "pending" {
            return Place::Pending;
        }
        if let Some(special @ ("cloudinit" | "fleecing")) = lower.strip_prefix("special:") {
            self.special.entry(special.to_owned()).or_default();
            return Place::Special(special.to_owned());
        }
        if is_snapshot_name(&lower) {
            self.snapshots.entry(name.to_owned()).or_default();
            return Place::Snapshot(name.to_owned());
        }
        warnings.push(format!("vm {vmid} - skipping unknown section: '{name}'"));
        Place::Skipped
    }

    fn keys_at(&mut self, place: &Place) -> Option<&mut Keys> {
        match place {
            Place::Active => Some(&mut self.active),
            Place::Pending => Some(&mut self.pending),
            Place::Special(name) => self.special.get_mut(name),
            Place::Snapshot(name) => self.snapshots.get_mut(name),
            Place::Skipped => None,
        }
    }

    fn each_section(&mut self, mut change: impl FnMut(&mut Keys)) {
        change(&mut self.active);
        change(&mut self.pending);
        self.special.values_mut().chain(self.snapshots.values_mut()).for_each(change);
    }

    /// The active value of an option.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.active.get(key).map(String::as_str)
    }

    /// An active whole number; `None` if the option is missing.
    pub(crate) fn number(&self, key: &str) -> Option<u64> {
        self.get(key)?.parse().ok()
    }

    /// Whether an active boolean is true.
    pub(crate) fn flag(&self, key: &str) -> bool {
        self.get(key) == Some("1")
    }

    /// The number of sockets, and of cores per socket; each is at least 1.
    pub(crate) fn topology(&self) -> (u64, u64) {
        let sockets = self.number("sockets").or_else(|| self.number("smp")).unwrap_or(1).max(1);
        (sockets, self.number("cores").unwrap_or(1).max(1))
    }

    /// The active memory in MiB; 512 if it is not configured.
    pub(crate) fn memory_mib(&self) -> u64 {
        self.get("memory").and_then(schema::current_memory).unwrap_or(512)
    }

    /// Whether `feature` (`cpu`, `memory`, …) can be changed while the VM runs.
    pub(crate) fn hotplugs(&self, feature: &str) -> bool {
        schema::hotplug_features(self.get("hotplug").unwrap_or("1"))
            .is_ok_and(|features| features.contains(&feature))
    }

    /// The options that wait for deletion.
    pub(crate) fn pending_deletes(&self) -> PendingDeletes {
        let list = self.pending.get("delete").map(String::as_str).unwrap_or_default();
        schema::split_list(list)
            .map(|entry| match entry.strip_prefix('!') {
                Some(option) => (option.to_owned(), true),
                None => (entry.to_owned(), false),
            })
            .collect()
    }

    /// Replaces the list of options that wait for deletion.
    pub(crate) fn set_pending_deletes(&mut self, deletes: &PendingDeletes) {
        if deletes.is_empty() {
            self.pending.remove("delete");
            return;
        }
        let entries = deletes
            .iter()
            .map(|(option, force)| if *force { format!("!{option}") } else { option.clone() });
        self.pending.insert("delete".to_owned(), entries.collect::<Vec<_>>().join(","));
    }

    /// Removes one option from the list of options that wait for deletion.
    pub(crate) fn forget_pending_delete(&mut self, option: &str) {
        let mut deletes = self.pending_deletes();
        if deletes.remove(option).is_some() {
            self.set_pending_deletes(&deletes);
        }
    }

    /// Removes pending values that would change nothing. Returns whether there were any.
    pub(crate) fn cleanup_pending(&mut self) -> bool {
        let before = self.pending.clone();
        let active = &self.active;
        self.pending
            .retain(|option, value| option == "delete" || active.get(option) != Some(value));
        let mut deletes = self.pending_deletes();
        deletes.retain(|option, _| self.active.contains_key(option));
        self.set_pending_deletes(&deletes);
        self.pending != before
    }

    /// The values after the next power cycle, which `qm config` prints without `--current`.
    pub(crate) fn with_pending(&self) -> Keys {
        let mut keys = self.active.clone();
        keys.extend(
            self.pending
                .iter()
                .filter(|(option, _)| *option != "delete")
                .map(|(k, v)| (k.clone(), v.clone())),
        );
        for option in self.pending_deletes().keys() {
            // Proxmox VE checks whether the value is true in Perl, so a 0 is not deleted.
            if keys.get(option).is_some_and(|value| value != "0") {
                keys.remove(option);
            }
        }
        keys
    }

    /// `smp` is the old name of `sockets`. Proxmox VE renames it when it writes the file, and then removes `cores`.
    fn without_smp(&self) -> Keys {
        let mut keys = self.active.clone();
        if let Some(smp) = keys.remove("smp")
            && !keys.contains_key("sockets")
        {
            keys.insert("sockets".to_owned(), smp);
            keys.remove("cores");
        }
        keys
    }
}

impl fmt::Display for VmConfig {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_keys(out, &self.without_smp(), false)?;
        if !self.pending.is_empty() {
            write!(out, "\n[PENDING]\n")?;
            write_keys(out, &self.pending, true)?;
        }
        for (name, keys) in &self.special {
            write!(out, "\n[special:{name}]\n")?;
            write_keys(out, keys, false)?;
        }
        for (name, keys) in &self.snapshots {
            write!(out, "\n[{name}]\n")?;
            write_keys(out, keys, false)?;
        }
        Ok(())
    }
}

fn write_keys(out: &mut fmt::Formatter<'_>, keys: &Keys, pending: bool) -> fmt::Result {
    match keys.get("description").map(String::as_str) {
        Some("") if pending => writeln!(out, "#")?,
        Some(description) => out.write_str(&comment_lines(description))?,
        None => {}
    }
    keys.iter()
        .filter(|(key, _)| *key != "description")
        .try_for_each(|(key, value)| writeln!(out, "{key}: {value}"))
}

/// The lines of a file that hold these notes. Perl's `split` drops empty lines at the end, and Perl takes `0` for no
/// notes.
pub(crate) fn comment_lines(notes: &str) -> String {
    if notes == "0" {
        return String::new();
    }
    let lines = notes.trim_end_matches('\n').split_terminator('\n');
    lines.map(|line| format!("#{}\n", encode_text(line))).collect()
}

fn section_name(line: &str) -> Option<&str> {
    let name = line.strip_prefix('[')?.trim_end().strip_suffix(']')?;
    (!name.contains(']')).then_some(name)
}

fn is_snapshot_name(lower: &str) -> bool {
    let rest = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '_' | '-');
    lower.len() >= 2
        && lower.starts_with(|c: char| c.is_ascii_lowercase())
        && lower.chars().all(rest)
}

fn read_line(keys: &mut Keys, line: &str, pending: bool, informative: bool) -> Result<(), String> {
    let unparsable = || format!("unable to parse config: {line}");
    if let Some(comment) = line.strip_prefix('#') {
        let description = keys.entry("description".to_owned()).or_default();
        description.push_str(&decode_text(comment));
        description.push('\n');
        return Ok(());
    }
    let (key, value) = line.split_once(':').ok_or_else(unparsable)?;
    if !is_key(key) {
        return Err(unparsable());
    }
    let value = value_after_colon(value).ok_or_else(unparsable)?;
    match key {
        "description" => keys.entry(key.to_owned()).or_default().push_str(&decode_text(value)),
        "delete" if !pending => {
            return Err("property 'delete' is only allowed in [PENDING]".to_owned());
        }
        "delete" | "args" | "snapstate" => {
            keys.insert(key.to_owned(), value.to_owned());
        }
        // Special sections are only informative, so their values are not checked.
        _ if informative => {
            keys.insert(key.to_owned(), value.to_owned());
        }
        _ => {
            let stored = schema::store_form(key, value)
                .map_err(|why| format!("unable to parse value of '{key}' - {why}"))?;
            let key = if key == "cdrom" { "ide2" } else { key };
            keys.insert(key.to_owned(), stored);
        }
    }
    Ok(())
}

/// Whether `key` has the form `[a-z][a-z_-]*[0-9]*`.
pub(crate) fn is_key(key: &str) -> bool {
    let stem = key.trim_end_matches(|c: char| c.is_ascii_digit());
    let inner = |c: char| c.is_ascii_lowercase() || matches!(c, '_' | '-');
    stem.starts_with(|c: char| c.is_ascii_lowercase()) && stem.chars().all(inner)
}

/// The trimmed value. A value that consists only of spaces becomes one space: `boot: ` is written as `boot:  `.
fn value_after_colon(rest: &str) -> Option<&str> {
    let trimmed = rest.trim();
    if trimmed.is_empty() {
        rest.char_indices().last().map(|(start, _)| &rest[start..])
    } else {
        Some(trimmed)
    }
}

/// Encodes control characters, `:`, `%` and all characters outside of ASCII as `%XX`.
pub(crate) fn encode_text(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        match byte {
            b'%' | b':' | 0..=0x1f | 0x7f..=0xff => encoded.push_str(&format!("%{byte:02X}")),
            _ => encoded.push(char::from(byte)),
        }
    }
    encoded
}

pub(crate) fn decode_text(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.as_bytes();
    while let Some((&first, tail)) = rest.split_first() {
        let code = tail.get(..2).and_then(|hex| std::str::from_utf8(hex).ok());
        match code.and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) if first == b'%' => {
                bytes.push(byte);
                rest = &tail[2..];
            }
            _ => {
                bytes.push(first);
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests;
