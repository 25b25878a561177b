//! The format of `storage.cfg`, `ha/rules.cfg` and similar files (pve-common: SectionConfig.pm).

use vm_autoscale_host::ReadError;
use vm_autoscale_host::file::{LIST_MAX, read_text_up_to, unless_missing};
use vm_autoscale_host::paths::Layout;

/// `KIND: NAME` with its indented options. A resource mapping has only a name.
#[derive(Debug)]
pub struct Section<'a> {
    pub kind: &'a str,
    pub name: &'a str,
    pub options: Vec<(&'a str, &'a str)>,
}

pub fn sections(text: &str) -> Vec<Section<'_>> {
    let mut sections: Vec<Section<'_>> = Vec::new();
    for line in text.lines() {
        let is_option = line.starts_with([' ', '\t']);
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if is_option && let Some(section) = sections.last_mut() {
            // An option without a value is a flag that is set.
            let (key, value) = line.split_once([' ', '\t']).unwrap_or((line, "1"));
            section.options.push((key, value.trim()));
        } else {
            let (kind, name) = line.split_once(':').unwrap_or((line, line));
            sections.push(Section { kind, name: name.trim(), options: Vec::new() });
        }
    }
    sections
}

impl<'a> Section<'a> {
    /// The value of an option; empty if it is not set.
    pub fn get(&self, key: &str) -> &'a str {
        self.options.iter().rfind(|it| it.0 == key).map_or("", |it| it.1)
    }

    pub fn is_set(&self, key: &str) -> bool {
        is_true(self.get(key))
    }

    pub fn list(&self, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.get(key).split([',', ';', ' ']).filter(|it| !it.is_empty())
    }
}

pub fn is_true(value: &str) -> bool {
    matches!(value, "1" | "yes" | "on" | "true")
}

/// The value of `key` in `a=1,b=2`.
pub fn property<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.split(',').find_map(|it| it.trim().strip_prefix(key)?.strip_prefix('='))
}

/// The storage that exists also without an entry (Plugin.pm: parse_config).
pub const LOCAL: &str = "dir: local\n\tpath /var/lib/vz\n\tcontent images\n";

/// The text of a file below /etc/pve; empty if it does not exist. A file is missing for a moment while it is replaced, so
/// it is read twice.
pub fn read_optional(layout: &Layout, name: &str) -> Result<String, ReadError> {
    let read = || unless_missing(read_text_up_to(&layout.pve().join(name), LIST_MAX));
    match read()? {
        Some(text) => Ok(text),
        None => Ok(read()?.unwrap_or_default()),
    }
}
