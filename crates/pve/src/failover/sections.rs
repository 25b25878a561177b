//! The format of `storage.cfg`, `ha/rules.cfg` and similar files (pve-common: SectionConfig.pm).

/// `KIND: NAME` with its indented options. A resource mapping has only a name.
#[derive(Debug)]
pub(super) struct Section<'a> {
    pub(super) kind: &'a str,
    pub(super) name: &'a str,
    pub(super) options: Vec<(&'a str, &'a str)>,
}

pub(super) fn sections(text: &str) -> Vec<Section<'_>> {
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
    pub(super) fn get(&self, key: &str) -> &'a str {
        self.options.iter().rfind(|it| it.0 == key).map_or("", |it| it.1)
    }

    pub(super) fn is_set(&self, key: &str) -> bool {
        is_true(self.get(key))
    }

    pub(super) fn list(&self, key: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.get(key).split([',', ';', ' ']).filter(|it| !it.is_empty())
    }
}

pub(super) fn is_true(value: &str) -> bool {
    matches!(value, "1" | "yes" | "on" | "true")
}

/// The value of `key` in `a=1,b=2`.
pub(super) fn property<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.split(',').find_map(|it| it.trim().strip_prefix(key)?.strip_prefix('='))
}
