//! The hidden line in the notes of a prepared VM, which its clones and backups carry. It has what our words in `args` do not say.
//!
//! ```text
//! <!-- vm-autoscale prepared version=1; hotplug=/network,disk,memory,usb; numa=/1; template=9000 -->
//! ```
//!
//! The admin's value is before each slash. [Overwritten sizes](crate::overwritten) are a part such as `cores=2/4 vcpus=/2 cpulimit=/`.
//! The line has no colon, which would turn notes into a YAML mapping.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::file::{GuestFile, Values, option_named, options, text};
use crate::record::{Layers, PreparedOption};
use vm_autoscale_model::{Resource, VmId};

const BEGIN: &str = "<!-- vm-autoscale prepared ";
const VERSION: &str = "version=1";
const END: &str = " -->";
const TEMPLATE: &str = "template=";
const DEFLATES: &str = "deflate-on-oom";

#[derive(Debug, Clone, Default)]
pub(crate) struct Line {
    pub(crate) overwritten: Vec<Layers>,
    pub(crate) features: BTreeMap<String, PreparedOption>,
    pub(crate) deflate_on_oom: bool,
    /// The VMID of a template whose record has limits for its clones.
    pub(crate) template: Option<VmId>,
}

/// The place of the hidden line of a preparation in `notes`.
pub fn place_of_line(notes: &str) -> Option<Range<usize>> {
    let start = notes.find(BEGIN)?;
    let rest = notes[start + BEGIN.len()..].split(['\n', '<']).next()?;
    Some(start..start + BEGIN.len() + rest.find(END)? + END.len())
}

/// Whether `value` can stand in the line, and be written from there to a configuration file.
fn is_simple(value: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ",.=".contains(c);
    value.len() <= 64 && value.chars().all(is_allowed)
}

fn word(name: &str, plain: Option<&str>, written: Option<&str>) -> String {
    let [plain, written] = [plain, written].map(Option::unwrap_or_default);
    format!("{name}={plain}/{written}")
}

/// Reads a [`word`].
fn pair(word: &str) -> Option<(&str, [Option<String>; 2])> {
    let (name, values) = word.split_once('=')?;
    let values: [&str; 2] = values.split_once('/')?.into();
    let read = |value: &str| (!value.is_empty()).then(|| value.to_owned());
    values.into_iter().all(is_simple).then(|| (name, values.map(read)))
}

impl Line {
    pub(crate) fn read(file: &GuestFile<'_>) -> Self {
        let mut line = Self::default();
        if !file.is_vm() {
            return line;
        }
        let content = file.lines.notes().find_map(|notes| {
            let content = notes[place_of_line(notes)?].strip_prefix(BEGIN)?;
            content.strip_suffix(END)?.strip_prefix(VERSION)?.strip_prefix(';')
        });
        let parts = content.unwrap_or_default().split(';');
        for part in parts.take(8).map(str::trim) {
            line.deflate_on_oom |= part == DEFLATES;
            line.template = line.template.or_else(|| part.strip_prefix(TEMPLATE)?.parse().ok());
            match pair(part) {
                Some((name, [before, value])) if is_feature(name, before.as_deref()) => {
                    let values = [value.unwrap_or_default()].into();
                    line.features.insert(name.to_owned(), PreparedOption { before, values });
                }
                _ => line.overwritten.extend(overwritten(file, part)),
            }
        }
        line
    }

    /// The text; `None` if nothing is prepared.
    pub(crate) fn text(&self) -> Option<String> {
        let mut parts = Vec::new();
        for layers in &self.overwritten {
            let words = options(layers.resource()).map(|option| {
                word(option.name(), text(&layers.plain, option), text(&layers.written, option))
            });
            parts.push(words.join(" "));
        }
        for (name, option) in &self.features {
            let value = option.values.first().map(String::as_str);
            let word = word(name, option.before.as_deref(), value);
            parts.extend(pair(&word).is_some().then_some(word.clone()));
        }
        parts.extend(self.deflate_on_oom.then(|| DEFLATES.to_owned()));
        parts.extend(self.template.map(|template| format!("{TEMPLATE}{template}")));
        (!parts.is_empty()).then(|| format!("{BEGIN}{VERSION}; {}{END}", parts.join("; ")))
    }
}

/// Whether `prepare` can have changed the option `name` from the value `before`.
fn is_feature(name: &str, before: Option<&str>) -> bool {
    matches!((name, before), ("hotplug" | "numa", _) | ("balloon", Some("0")))
}

/// The overwritten sizes in one `part` of the line. Users with few permissions can write notes, so the plain values count only if they
/// are valid and give the VM no more than the written ones.
fn overwritten(file: &GuestFile<'_>, part: &str) -> Option<Layers> {
    let mut plain = Values::new();
    let mut written = Values::new();
    for (name, [before, after]) in part.split(' ').filter_map(pair) {
        plain.insert(option_named(name)?, before);
        written.insert(option_named(name)?, after);
    }
    let has_all = |resource| options(resource).iter().all(|it| plain.contains_key(it));
    let is_valid = Resource::ALL.into_iter().any(has_all)
        && plain.len() == 3
        && plain != written
        && [&plain, &written].iter().all(|values| {
            let lines = values.iter().filter_map(|(option, value)| {
                Some(format!("{}: {}\n", option.name(), value.as_ref()?))
            });
            let config = vm_autoscale_options::VmConfig::parse(&lines.collect::<String>());
            config.problems.is_empty()
        })
        && file.ceiling(&plain) <= file.ceiling(&written)
        && file.held_at(&plain) <= file.held_at(&written);
    is_valid.then_some(Layers { written, plain })
}
