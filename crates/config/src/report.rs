//! Collects findings while a file is read: faults, warnings, known keys, and lines that must not be shown.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::fault::{ConfigLayer, Fault, FaultKind, Place, Source, SourceFile, lines};
use super::form::{Form, KeySpec};
use super::load::Text;
use super::provenance::Effective;
use super::units::nearest;
use vm_autoscale_model::sanitize;

/// The maximum length of a quote from the file in a message.
pub(super) const QUOTE: usize = 60;
/// The number of unknown keys with a hint. Each is compared with all known keys, which would take seconds for a large
/// file of another program.
const HINTS: usize = 500;

/// The findings about a file.
pub struct Diagnostics {
    /// Lists all keys that a file can have.
    schema: fn() -> BTreeMap<String, KeySpec>,
    every_key: OnceCell<BTreeMap<String, KeySpec>>,
    findings: RefCell<Findings>,
}

#[derive(Default)]
struct Findings {
    faults: Vec<Fault>,
    /// The paths of the faults.
    at_fault: BTreeSet<String>,
    warnings: Vec<Fault>,
    unknown: Vec<Unknown>,
    /// The values that the readers of sections want to be listed.
    shown: Vec<Effective>,
    /// The keys that were read; `None` if they are not collected.
    keys: Option<BTreeMap<String, KeySpec>>,
    /// Lines that are never shown.
    hidden: Vec<(ConfigLayer, RangeInclusive<usize>)>,
    /// The place of a syntax error, which ended the reading.
    broken: Option<Place>,
}

/// An unknown key. Its hint is made at the end, from all known keys.
pub(super) struct Unknown {
    pub(super) place: Place,
    pub(super) path: String,
    /// The section's path with placeholders.
    pub(super) pattern: String,
    pub(super) key: String,
    /// The known keys of the same section.
    pub(super) siblings: Vec<&'static str>,
    pub(super) secret: bool,
}

pub struct ReadResult {
    /// The faults, in the order of the lines.
    pub faults: Vec<Fault>,
    pub(super) warnings: Vec<Fault>,
    pub(super) source: Source,
}

impl Diagnostics {
    /// A report for a file with the keys in `schema`.
    pub fn new(schema: fn() -> BTreeMap<String, KeySpec>) -> Self {
        Self { schema, every_key: OnceCell::new(), findings: RefCell::default() }
    }

    /// A report that collects the keys that are read.
    pub(super) fn key_collector() -> Self {
        let report = Self::new(BTreeMap::new);
        report.findings.borrow_mut().keys = Some(BTreeMap::new());
        report
    }

    /// All keys that a file can have.
    fn every_key(&self) -> &BTreeMap<String, KeySpec> {
        self.every_key.get_or_init(self.schema)
    }

    /// Adds a fault of the kind [`FaultKind::Other`].
    pub(super) fn fault(
        &self,
        place: Place,
        path: &str,
        message: impl Into<String>,
        hint: Option<&str>,
    ) {
        self.add_fault(Fault::new(place, path, message, hint));
    }

    pub(super) fn add_fault(&self, fault: Fault) {
        let mut findings = self.findings.borrow_mut();
        findings.at_fault.insert(fault.path.clone());
        findings.faults.push(fault);
    }

    /// Adds a warning about a setting that is probably not intended.
    pub(super) fn warn(
        &self,
        place: Place,
        path: &str,
        message: impl Into<String>,
        hint: Option<&str>,
    ) {
        let warning = Fault::new(place, path, message, hint);
        self.findings.borrow_mut().warnings.push(warning);
    }

    /// The way to write the section at the path `name`, which is `pattern` with placeholders, if it has keys of its own.
    pub(super) fn form_of_section(&self, name: &str, pattern: &str) -> Option<String> {
        const SHOWN: usize = 4;
        let prefix = format!("{pattern}.");
        let keys = self
            .every_key()
            .iter()
            .filter_map(|(path, spec)| Some((path.strip_prefix(&prefix)?, spec)));
        let keys: Vec<_> =
            keys.filter(|(key, spec)| !key.contains('.') && spec.form != Form::Section).collect();
        let (first, spec) = keys.first()?;
        let pairs: Vec<_> = keys.iter().take(SHOWN).map(|(key, _)| format!("{key}: …")).collect();
        let more = if keys.len() > SHOWN { ", …" } else { "" };
        Some(format!(
            "write `{}: {{{}{more}}}`, where {first} is {}",
            last(name),
            pairs.join(", "),
            spec.expects
        ))
    }

    /// Whether there is a fault at `path` or below it.
    pub(super) fn has_fault_in(&self, path: &str) -> bool {
        let below = format!("{path}.");
        let at_fault = &self.findings.borrow().at_fault;
        let mut after = at_fault.range(below.clone()..);
        at_fault.contains(path) || after.next().is_some_and(|fault| fault.starts_with(&below))
    }

    /// Whether there is a fault at `key` in the section `owner`, which ends with a dot.
    pub(super) fn is_at_fault(&self, owner: &str, key: &str) -> bool {
        let path = format!("{owner}{key}");
        self.findings.borrow().at_fault.contains(&path)
    }

    /// Notes that the last fault has ended the parsing.
    pub(super) fn stop_at_last_fault(&self) {
        let mut findings = self.findings.borrow_mut();
        findings.broken = findings.faults.last().map(|fault| fault.place);
    }

    /// Adds a duplicate key of a mapping.
    pub(super) fn duplicate(&self, place: Place, key: &str, first: usize) {
        // An unknown key is not shown, because it could be a misplaced secret.
        let mut known = self.every_key().keys();
        let named = known.any(|path| last(path) == key) || key.parse::<u32>().is_ok();
        let key = if named { format!(" {key:?}") } else { String::new() };
        let message = format!("duplicate key{key}, already on line {first}");
        self.fault(place, "", message, None);
    }

    /// Adds a known key with its expected value.
    pub(super) fn register_key(
        &self,
        pattern: impl FnOnce() -> String,
        key: impl FnOnce() -> KeySpec,
    ) {
        if let Some(keys) = &mut self.findings.borrow_mut().keys {
            keys.insert(pattern(), key());
        }
    }

    pub(super) fn unknown(&self, unknown: Unknown) {
        self.findings.borrow_mut().unknown.push(unknown);
    }

    /// Adds a value to the listed settings of the node.
    pub(super) fn show(&self, value: Effective) {
        self.findings.borrow_mut().shown.push(value);
    }

    /// Takes the values of [`Self::show`].
    pub(super) fn take_shown(&self) -> Vec<Effective> {
        std::mem::take(&mut self.findings.borrow_mut().shown)
    }

    /// Adds lines that are never shown.
    pub(super) fn hide(&self, layer: ConfigLayer, lines: RangeInclusive<usize>) {
        self.findings.borrow_mut().hidden.push((layer, lines));
    }

    /// The keys that were read, with their expected values.
    pub(super) fn keys(self) -> BTreeMap<String, KeySpec> {
        self.findings.into_inner().keys.unwrap_or_default()
    }

    /// All findings, in the order of the lines.
    pub fn finish(self, texts: &[Text<'_>]) -> ReadResult {
        let Findings { mut faults, mut warnings, mut unknown, hidden, broken, .. } =
            self.findings.take();

        // Turn unknown keys into faults. Only the first `HINTS` of them are compared with the known keys.
        unknown.sort_by_key(|unknown| unknown.place);
        let unknown = unknown.into_iter().enumerate();
        let keys = |at| (at < HINTS).then(|| self.every_key());
        faults.extend(unknown.map(|(at, unknown)| unknown.explain(keys(at))));

        for text in texts {
            let all: Vec<&str> = lines(text.text).collect();
            let spaces = special_spaces(&all);
            let findings = faults.iter_mut().chain(&mut warnings);
            for finding in findings.filter(|finding| finding.place.layer == text.layer) {
                let is_syntax = broken == Some(finding.place);
                finding.place = clamp_to_last_line(&all, finding.place);
                // The parser can notice a syntax error several lines after its cause.
                let line = finding.place.line;
                let first = if is_syntax { 0 } else { line };
                if let Some((_, hint)) = spaces.range(first..=line).next_back() {
                    finding.hint = Some(hint.clone());
                    if finding.kind == FaultKind::UnknownKey {
                        finding.kind = FaultKind::MistypedKey;
                    }
                }
            }
        }
        faults.sort_by_key(|fault| fault.place);
        warnings.sort_by_key(|fault| fault.place);

        // Keep the texts for excerpts, with the ranges of lines that must not be shown.
        let source_file = |text: &Text<'_>| {
            let own = hidden.iter().filter(|(layer, _)| *layer == text.layer);
            let mut hidden: Vec<_> = own.map(|(_, lines)| lines.clone()).collect();
            // Without a tree, the beginning and the end of a section with secrets are unknown.
            let read = broken.filter(|place| place.layer == text.layer);
            let mut read = lines(text.text).take(read.map_or(0, |place| place.line));
            if read.any(|line| line.contains("notify")) {
                hidden.push(1..=usize::MAX);
            }
            SourceFile {
                layer: text.layer,
                file: text.file.to_owned(),
                text: text.text.to_owned(),
                hidden,
            }
        };
        let source = Source::new(texts.iter().map(source_file).collect());
        ReadResult { faults, warnings, source }
    }
}

impl Unknown {
    /// The fault, with a hint if the known `keys` are given.
    fn explain(self, keys: Option<&BTreeMap<String, KeySpec>>) -> Fault {
        let message = if self.secret {
            "unknown key".to_owned()
        } else {
            format!("unknown key {:?}", sanitize(&self.key, QUOTE))
        };
        let meant = keys
            .filter(|keys| !self.is_for_other_type(keys))
            .and_then(|_| nearest(&self.key, self.siblings.iter().copied()));
        let (kind, hint) = match meant {
            Some(meant) => (FaultKind::MistypedKey, Some(format!("did you mean {meant:?}?"))),
            None => (FaultKind::UnknownKey, keys.map(|keys| self.hint(keys))),
        };
        Fault::new(self.place, &self.path, message, hint.as_deref()).with_kind(kind)
    }

    /// Whether the section would know the key if it had another `type`.
    fn is_for_other_type(&self, keys: &BTreeMap<String, KeySpec>) -> bool {
        keys.contains_key(&path_of(&self.pattern, &self.key))
    }

    /// A hint: the section of this key, or all known keys of the section.
    fn hint(&self, keys: &BTreeMap<String, KeySpec>) -> String {
        let here = || format!("known keys: {}", self.siblings.join(", "));
        if self.is_for_other_type(keys) {
            return format!("this key is valid for another type; {}", here());
        }

        // The key can be misplaced: look for it in the sections below this one, then anywhere.
        let prefix = path_of(&self.pattern, "");
        let parents = || {
            let same = keys.keys().filter(|path| last(path) == self.key);
            same.map(|path| path.rsplit_once('.').map_or("", |(parent, _)| parent))
        };
        let below: Vec<_> = parents().filter_map(|p| p.strip_prefix(&prefix)).collect();
        if !below.is_empty() {
            // If several sections have this key, the nearest ones are probably meant.
            let depth = |section: &str| section.matches('.').count();
            let nearest = below.iter().map(|p| depth(p)).min();
            let near = below.iter().filter(|p| Some(depth(p)) == nearest);
            let sections: Vec<_> = near.map(|p| format!("{p:?}")).collect();
            let sections = sections.join(" or ");
            return format!("this key belongs under {sections}: check the indentation");
        }
        if let Some(parent) = parents().next() {
            return match parent {
                "" => "this key belongs at the top level: check the indentation".to_owned(),
                parent => format!("this key belongs under {parent:?}"),
            };
        }
        if self.siblings.is_empty() { "this section has no keys".to_owned() } else { here() }
    }
}

/// The path of `key` in the section at `pattern`.
pub(super) fn path_of(pattern: &str, key: &str) -> String {
    match pattern {
        "" => key.to_owned(),
        pattern => format!("{pattern}.{key}"),
    }
}

/// Whether `c` looks like a space, or like nothing, but is text for YAML. Text from a web page often has such characters.
pub(super) fn is_special_space(c: char) -> bool {
    (c.is_whitespace() && !c.is_ascii()) || matches!(c, '\u{200b}' | '\u{2060}')
}

/// A hint for each line that has a special space outside of its comment, by the number of the line.
fn special_spaces(lines: &[&str]) -> BTreeMap<usize, String> {
    let hint = |(number, line): (usize, &&str)| {
        let is_comment = line.trim_start_matches([' ', '\t']).starts_with('#');
        if is_comment {
            return None;
        }
        let content = line.split(" #").next()?;
        let mut characters = (1_usize..).zip(content.chars());
        let (column, space) = characters.find(|(_, c)| is_special_space(*c))?;
        let name = match space {
            '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
            _ => "a special space",
        };
        let code = u32::from(space);
        let hint = format!(
            "line {number} has {name} (U+{code:04X}) in column {column}: replace it with a normal space"
        );
        Some((number, hint))
    };
    (1..).zip(lines).filter_map(hint).collect()
}

/// Returns `place`, or the end of the last line if `place` is after that line.
fn clamp_to_last_line(lines: &[&str], place: Place) -> Place {
    if place.line <= lines.len().max(1) {
        return place;
    }
    Place {
        layer: place.layer,
        line: lines.len().max(1),
        column: lines.last().map_or(0, |line| line.chars().count()) + 1,
    }
}

fn last(path: &str) -> &str {
    path.rsplit_once('.').map_or(path, |(_, key)| key)
}
