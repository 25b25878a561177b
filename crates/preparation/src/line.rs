//! The hidden line in the notes of a prepared VM, which its clones and backups carry. Without a record or this line, a VM is plain.
//!
//! ```text
//! <!-- vm-autoscale prepared version=1; sockets=1 cores=2/4 vcpus=/2 cpulimit=/; hotplug=/network,disk,cpu,usb -->
//! ```
//!
//! Each part is an edition or another option, with the plain value before each slash. A copy has no pending values, so the
//! edition with which the VM runs comes before a pending one. The line has no colon, which would turn notes into a YAML mapping.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::file::{GuestFile, Values, option_named, options, text};
use crate::record::{Edition, PreparedOption};
use vm_autoscale_model::{Resource, VmId};

const BEGIN: &str = "<!-- vm-autoscale prepared ";
const VERSION: &str = "version=1";
const END: &str = " -->";
const TEMPLATE: &str = "template=";
const INTERIM: &str = "interim";
const DEFLATES: &str = "deflate-on-oom";
/// The options beside the sizes that `prepare` sets.
const FEATURES: [&str; 2] = ["hotplug", "numa"];

#[derive(Debug, Clone, Default)]
pub(crate) struct Line {
    pub(crate) editions: BTreeMap<Resource, Vec<Edition>>,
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
    (values.into_iter().all(is_simple)).then(|| (name, values.map(read)))
}

impl Line {
    pub(crate) fn read(file: &GuestFile<'_>) -> Self {
        let mut line = Self::default();
        let content = file.lines.notes().find_map(|notes| {
            let content = notes[place_of_line(notes)?].strip_prefix(BEGIN)?;
            content
                .strip_suffix(END)?
                .strip_prefix(VERSION)?
                .strip_prefix(';')
        });
        let parts = content
            .filter(|_| file.is_vm())
            .unwrap_or_default()
            .split(';');
        for part in parts.take(8).map(str::trim) {
            line.deflate_on_oom |= part == DEFLATES;
            line.template = line
                .template
                .or_else(|| part.strip_prefix(TEMPLATE)?.parse().ok());
            match pair(part) {
                Some((name, [before, value])) if FEATURES.contains(&name) => {
                    let values = value.into_iter().collect();
                    line.features
                        .insert(name.to_owned(), PreparedOption { before, values });
                }
                _ => {
                    if let Some(edition) = edition(file, part) {
                        let editions = line.editions.entry(edition.resource()).or_default();
                        editions.push(edition);
                    }
                }
            }
        }
        line
    }

    /// The text; `None` if nothing is prepared.
    pub(crate) fn text(&self) -> Option<String> {
        let mut parts = Vec::new();
        for edition in self.editions.values().flatten() {
            let mut words = vec![format!("sockets={}", edition.sockets)];
            words.extend(options(edition.resource()).map(|option| {
                let [plain, written] =
                    [&edition.plain, &edition.written].map(|it| text(it, option));
                word(option.name(), plain, written)
            }));
            words.extend(edition.is_interim.then(|| INTERIM.to_owned()));
            parts.push(words.join(" "));
        }
        for (name, option) in &self.features {
            let value = option.values.first().map(String::as_str);
            let word = word(name, option.before.as_deref(), value);
            parts.extend(pair(&word).is_some().then_some(word.clone()));
        }
        parts.extend(self.deflate_on_oom.then(|| DEFLATES.to_owned()));
        parts.extend(
            self.template
                .map(|template| format!("{TEMPLATE}{template}")),
        );
        (!parts.is_empty()).then(|| format!("{BEGIN}{VERSION}; {}{END}", parts.join("; ")))
    }
}

/// The edition in one `part` of the line. Users with few permissions can write notes, so its plain values count only if they are valid
/// and give the VM no more than the written ones.
fn edition(file: &GuestFile<'_>, part: &str) -> Option<Edition> {
    let mut words = part.split(' ');
    let sockets = words.next()?.strip_prefix("sockets=")?.parse().ok()?;
    let (mut plain, mut written) = (Values::new(), Values::new());
    for word in words.by_ref().take(3) {
        let (name, [before, after]) = pair(word)?;
        plain.insert(option_named(name)?, before);
        written.insert(option_named(name)?, after);
    }
    let has_all = |resource| options(resource).iter().all(|it| plain.contains_key(it));
    let is_valid = Resource::ALL.into_iter().any(has_all)
        && [&plain, &written].iter().all(|values| {
            let lines = values.iter().filter_map(|(option, value)| {
                Some(format!("{}: {}\n", option.name(), value.as_ref()?))
            });
            let config = vm_autoscale_pve::VmConfig::parse(&String::from_iter(lines));
            config.problems.is_empty()
        })
        && file.ceiling(&plain) <= file.ceiling(&written);
    let mut edition = is_valid.then(|| Edition::new(file, plain, written))?;
    if edition.resource() == Resource::Cpu && sockets != edition.sockets {
        let held = file.held_at(&edition.written).min(edition.amount());
        edition.size = Some(Resource::Cpu.amount(held));
    } else if edition.amount() > file.held_at(&edition.written) {
        return None;
    }
    (edition.sockets, edition.is_interim) = (sockets, words.next() == Some(INTERIM));
    Some(edition)
}
