//! Edits single options in the text of a VM's configuration, for what `qm set` cannot do: keep a value out of its log, and
//! defer a value that it would apply at once. The layout is that of QemuServer.pm: write_vm_config.

use std::fmt;

use super::value::list;
use super::{Section, header, key_value};

/// The lines of a VM's configuration file. They can hold secrets.
#[derive(Clone, Default)]
pub struct ConfigLines {
    active: Vec<String>,
    pending: Vec<String>,
    /// The snapshots and other sections, verbatim.
    rest: String,
}

impl ConfigLines {
    pub fn new(text: &str) -> Self {
        let mut lines = Self::default();
        let mut section = Section::Active;
        for line in text.split_terminator('\n') {
            if line.starts_with('[') {
                section = header(line.trim_end());
            }
            match section {
                Section::Other => lines.rest.extend([line, "\n"]),
                _ if line.is_empty() || line.starts_with('[') => {}
                Section::Active => lines.active.push(line.to_owned()),
                Section::Pending => lines.pending.push(line.to_owned()),
            }
        }
        lines
    }

    /// The present value of `option`.
    pub fn active(&self, option: &str) -> Option<&str> {
        value_in(&self.active, option)
    }

    pub fn at_next_start(&self, option: &str) -> Option<&str> {
        let is_deleted = self.deleted().any(|name| name.trim_start_matches('!') == option);
        let active = if is_deleted { None } else { value_in(&self.active, option) };
        value_in(&self.pending, option).or(active)
    }

    /// Whether `option` has more than one active line.
    pub fn has_several(&self, option: &str) -> bool {
        let pairs = self.active.iter().filter_map(|line| key_value(line));
        pairs.filter(|(key, _)| *key == option).count() > 1
    }

    /// The lines of the notes, as they are encoded in the file.
    pub fn notes(&self) -> impl Iterator<Item = &str> {
        let is_notes = |line: &&str| line.starts_with('#') || line.starts_with("description:");
        self.active.iter().map(String::as_str).filter(is_notes)
    }

    /// The options of the snapshot that was last taken or rolled back to (AbstractConfig.pm: snapshot_rollback).
    pub fn parent(&self) -> Option<Self> {
        self.section(&format!("[{}]", self.active("parent")?))
    }

    /// The options of each snapshot, with its `snaptime`.
    pub fn snapshots(&self) -> impl Iterator<Item = (String, Self)> {
        let headers = self.rest.lines().filter(|line| line.starts_with('['));
        headers.filter_map(|header| {
            let section = self.section(header.trim_end())?;
            Some((section.active("snaptime")?.to_owned(), section))
        })
    }

    fn section(&self, header: &str) -> Option<Self> {
        let mut lines = self.rest.lines();
        lines.find(|line| line.trim_end() == header)?;
        let section = lines.take_while(|line| !line.starts_with('['));
        Some(Self { active: section.map(str::to_owned).collect(), ..Self::default() })
    }

    /// The names of the present and the pending options.
    pub fn options(&self) -> impl Iterator<Item = &str> {
        let lines = self.active.iter().chain(&self.pending);
        lines.filter_map(|line| Some(key_value(line)?.0))
    }

    /// Sets or deletes `option` now, and drops its pending value.
    pub fn set_now(&mut self, option: &str, value: Option<&str>) {
        set_in(&mut self.active, option, value);
        self.set_pending(option, value);
    }

    /// Sets or deletes `option` from the next start on.
    pub fn set_pending(&mut self, option: &str, value: Option<&str>) {
        let differs = value_in(&self.active, option) != value;
        let others = self.deleted().filter(|name| name.trim_start_matches('!') != option);
        let mut deleted: Vec<&str> = others.collect();
        deleted.extend((differs && value.is_none()).then_some(option));
        let deleted = (!deleted.is_empty()).then(|| deleted.join(","));
        set_in(&mut self.pending, "delete", deleted.as_deref());
        set_in(&mut self.pending, option, if differs { value } else { None });
    }

    fn deleted(&self) -> impl Iterator<Item = &str> {
        list(value_in(&self.pending, "delete").unwrap_or_default())
    }

    pub fn text(&self) -> String {
        let mut text = self.active.join("\n") + "\n";
        if !self.pending.is_empty() {
            text += &format!("\n[PENDING]\n{}\n", self.pending.join("\n"));
        }
        if !self.rest.is_empty() {
            text.extend(["\n", &self.rest]);
        }
        text
    }
}

impl fmt::Debug for ConfigLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConfigLines").finish_non_exhaustive()
    }
}

/// If an option has several lines, the last one counts.
fn value_in<'a>(lines: &'a [String], option: &str) -> Option<&'a str> {
    let candidates = lines.iter().filter(|line| line.starts_with(option));
    let mut pairs = candidates.filter_map(|line| key_value(line));
    Some(pairs.rfind(|(key, _)| *key == option)?.1)
}

fn set_in(lines: &mut Vec<String>, option: &str, value: Option<&str>) {
    if value_in(lines, option) == value {
        return;
    }
    lines.retain(|line| key_value(line).is_none_or(|(key, _)| key != option));
    if let Some(value) = value {
        let is_later = |line: &String| key_value(line).is_some_and(|(key, _)| key > option);
        let place = lines.iter().position(is_later).unwrap_or(lines.len());
        lines.insert(place, format!("{option}: {value}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_values_come_and_go_beside_notes_snapshots_and_those_of_others() {
        for others in ["", "\n[PENDING]\ndelete: !net1\n"] {
            let text = format!(
                "#cores: 9\ncores: 4\nvcpus: 2\n{others}\n[a]\ncores: 1\n\n[b]\nvcpus: 1\n"
            );
            let mut lines = ConfigLines::new(&text);
            lines.set_pending("cores", Some("2"));
            lines.set_pending("vcpus", None);
            let config = crate::VmConfig::parse(&lines.text());
            assert_eq!((config.cores, config.vcpus), (4, Some(2)));
            assert_eq!((config.next().cores, config.next().vcpus), (2, None));
            assert_eq!(lines.at_next_start("vcpus"), None);
            lines.set_pending("cores", Some("4"));
            lines.set_now("vcpus", Some("2"));
            assert_eq!(lines.text(), text);
        }
    }
}
