//! The new file: values with their keys, each with its place in the old file.

use std::collections::BTreeMap;
use std::path::Path;

use super::SecretFile;
use super::report::{Line, LineResult};
use vm_autoscale_config::{self as config, Fault, LoadError, Spanned};
use vm_autoscale_model::sanitize;
use vm_autoscale_notify as notify;

/// The maximum length of the old file's name in a comment.
const NAME_LENGTH: usize = 200;

/// The key that decides whether the agent changes guests, and its value if the agent does not.
const MODE: &str = "profiles.default.mode";
const RECOMMEND: &str = "recommend";

/// The order of the sections.
const SECTIONS: [&str; 5] = ["select", "profiles", "vms", "host", "notify"];

/// The comments above sections.
const ABOVE: [(&str, &[&str]); 4] = [
    (
        "select",
        &[
            "The guests of the old file. VMs and containers with one of these tags are also managed; tags: [] turns that off.",
        ],
    ),
    ("profiles.default", &["For every managed VM and container."]),
    (
        "profiles.imported",
        &[
            "The limits and the rule of the old file, for its guests only. The rule grows above high and shrinks below low, in steps.",
            "Remove policy and cooldown to use the default policy, which grows within seconds and shrinks to the recent peak.",
        ],
    ),
    (
        "profiles.imported.memory",
        &["high and low are percentages of the guest's memory, without page cache."],
    ),
];

/// The line and the key in the old file. A default has no line.
pub(super) type OldKey = (Option<usize>, String);

pub(super) fn from<T>(written: &Spanned<T>) -> OldKey {
    (Some(written.place.line), written.path.clone())
}

/// A value of the new file.
#[derive(Debug, Clone)]
pub(super) struct Value {
    /// The full path of the key: `profiles.default.cpu.max`.
    key: String,
    /// The value as YAML text.
    text: String,
    from: OldKey,
    result: LineResult,
    why: Option<String>,
    /// Whether the report shows the value.
    shown: bool,
    /// Whether the value is a copy of one in another section.
    is_inherited: bool,
    /// The file, if the value is a secret.
    secret: Option<SecretFile>,
}

impl Value {
    /// A value with the same meaning in both files.
    pub(super) fn new(key: impl Into<String>, text: impl Into<String>, from: OldKey) -> Self {
        Self {
            key: key.into(),
            text: text.into(),
            from,
            result: LineResult::Carried,
            why: None,
            shown: true,
            is_inherited: false,
            secret: None,
        }
    }

    /// Marks the value as having a new meaning, if there is an explanation.
    pub(super) fn new_meaning<'w>(mut self, why: impl Into<Option<&'w str>>) -> Self {
        if let Some(why) = why.into() {
            self.result = LineResult::NewMeaning;
            self.why = Some(why.to_owned());
        }
        self
    }

    pub(super) fn with_explanation(mut self, why: &str) -> Self {
        self.why = Some(why.to_owned());
        self
    }

    /// Marks the value as incomplete: an admin has to do what `why` says.
    pub(super) fn incomplete(self, why: &str) -> Self {
        Self { result: LineResult::LeftOut, ..self.with_explanation(why) }
    }

    /// Hides the value in the report.
    pub(super) fn hidden(mut self) -> Self {
        self.shown = false;
        self
    }

    /// Adds the file with the secret.
    pub(super) fn with_secret(mut self, secret: SecretFile) -> Self {
        self.secret = Some(secret);
        self
    }
}

#[derive(Debug, Default)]
pub(super) struct Draft {
    values: Vec<Value>,
    /// The comments after the names of sections.
    section_comments: BTreeMap<String, String>,
    /// Whether a part of the old file was not understood.
    in_doubt: bool,
}

impl Draft {
    pub(super) fn add(&mut self, value: Value) {
        self.values.push(value);
    }

    /// Notes that a part of the old file was not understood. That part may have kept the old tool from a change, so
    /// the new file gets `mode: recommend`.
    pub(super) fn doubt(&mut self) {
        self.in_doubt = true;
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.in_doubt
    }

    /// Sets `mode: recommend`, unless the old file did.
    fn recommend(&mut self) {
        if self.values.iter().any(Value::is_recommend) {
            return;
        }
        self.values.retain(|value| value.key != MODE);
        let why = "a setting that could not be converted may have prevented changes in the old tool: check the new file, \
            then set mode: auto";
        let from = (None, "a setting was left out".to_owned());
        self.add(Value::new(MODE, RECOMMEND, from).new_meaning(why));
    }

    /// Replaces the section `key` with a copy at each of the sections `owners`.
    pub(super) fn distribute(&mut self, key: &str, owners: &[String]) {
        let below = format!("{key}.");
        let values = self.take(|value| value.key.starts_with(&below));
        for owner in owners {
            self.values.extend(
                values
                    .iter()
                    .map(|value| Value { key: value.key.replacen(key, owner, 1), ..value.clone() }),
            );
        }
    }

    /// Copies the values of the section `key` that the section `heir` lacks to it. The copies get no line in the report.
    pub(super) fn inherit(&mut self, key: &str, heir: &str) {
        let below = format!("{key}.");
        let values = self.values.iter().filter(|value| value.key.starts_with(&below));
        let copies = values.map(|value| Value {
            key: value.key.replacen(key, heir, 1),
            is_inherited: true,
            ..value.clone()
        });
        let copies: Vec<_> = copies.filter(|copy| !self.has(&copy.key)).collect();
        self.values.extend(copies);
    }

    /// Removes the values that `is_meant` selects, but never `mode: recommend`.
    fn take(&mut self, is_meant: impl Fn(&Value) -> bool) -> Vec<Value> {
        let goes = |value: &mut Value| is_meant(value) && !value.is_recommend();
        self.values.extract_if(.., goes).collect()
    }

    /// Whether the file has a value at `key` or below it.
    pub(super) fn has(&self, key: &str) -> bool {
        let mut rests = self.values.iter().filter_map(|value| value.key.strip_prefix(key));
        rests.any(|rest| rest.is_empty() || rest.starts_with('.'))
    }

    /// Adds the old key as a comment after the name of the section `key`.
    pub(super) fn comment_section(&mut self, key: String, from: &str) {
        self.section_comments.insert(key, from.to_owned());
    }

    /// The text of the file. Values with a fault are removed and reported in `lines`.
    pub(super) fn finish(&mut self, old: &Path, lines: &mut Vec<Line>) -> String {
        loop {
            if self.in_doubt {
                self.recommend();
            }
            let text = self.render(old);
            let faults = match config::read::<notify::Settings>(text.as_bytes(), old) {
                Ok(_) => return text,
                Err(LoadError::Invalid(invalid)) => invalid.faults,
                Err(_) => Vec::new(),
            };
            let before = self.values.len();
            for fault in &faults {
                self.remove(fault, lines);
            }
            // If no value was removed, the remaining faults cannot be assigned: remove all values.
            if self.values.len() == before {
                let rest = self.take(|_| true);
                if rest.is_empty() {
                    return text;
                }
                self.doubt();
                let why = "does not fit the rest of the new file";
                lines.extend(rest.iter().map(|value| value.left_out(why)));
            }
        }
    }

    /// Removes the value with the fault. A notification channel is removed as a whole.
    fn remove(&mut self, fault: &Fault, lines: &mut Vec<Line>) {
        let mut parts = fault.path.splitn(4, '.');
        let whole = match [parts.next(), parts.next(), parts.next()] {
            [Some("notify"), Some("channels"), Some(name)] => format!("notify.channels.{name}"),
            _ => fault.path.clone(),
        };
        let below = format!("{whole}.");
        let message = match &fault.hint {
            Some(hint) => format!("{}; {hint}", fault.message),
            None => fault.message.clone(),
        };
        let gone = self.take(|value| value.key == whole || value.key.starts_with(&below));
        if !whole.starts_with("notify.") {
            self.doubt();
        }
        let why = if whole == fault.path {
            message
        } else {
            format!("invalid channel: {}: {message}", fault.path)
        };
        lines.extend(gone.iter().map(|value| value.left_out(&why)));
    }

    /// The report lines of the values. A value whose old key is empty has no report line.
    pub(super) fn lines(&self) -> impl Iterator<Item = Line> {
        let shown = |value: &&Value| !value.from.1.is_empty() && !value.is_inherited;
        self.values.iter().filter(shown).map(Value::line)
    }

    pub(super) fn secrets(&self) -> Vec<SecretFile> {
        let secrets = self.values.iter().filter_map(|value| value.secret.clone());
        secrets.collect()
    }

    fn render(&self, old: &Path) -> String {
        let mut text = format!(
            "# Converted by `vm-autoscale import-config` from {}. Comments have the old keys.\n",
            sanitize(&old.display().to_string(), NAME_LENGTH)
        );
        for section in SECTIONS {
            let below = format!("{section}.");
            let values = self.values.iter().filter(|value| value.key.starts_with(&below));
            let values: Vec<_> = values.collect();
            if !values.is_empty() {
                text.push('\n');
                self.section(&mut text, section, &values);
            }
        }
        text
    }

    /// Writes the section `key`; `values` are all values below it.
    fn section(&self, text: &mut String, key: &str, values: &[&Value]) {
        let indent = "  ".repeat(key.matches('.').count());
        let above = ABOVE.iter().find(|(section, _)| *section == key);
        for line in above.map_or(&[][..], |(_, lines)| lines) {
            *text += &format!("{indent}# {line}\n");
        }
        let name = key.rsplit('.').next().unwrap_or(key);
        match self.section_comments.get(key) {
            Some(from) => *text += &format!("{indent}{name}:  # {from}\n"),
            None => *text += &format!("{indent}{name}:\n"),
        }

        // Group the values by the next part of their key, in the order of first appearance.
        // The keys of all values begin with the key of the section and a dot.
        let start = key.len() + 1;
        let mut order: Vec<&str> = Vec::new();
        let mut children: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
        for value in values {
            let dot = value.key.get(start..).and_then(|rest| rest.find('.'));
            let end = dot.map_or(value.key.len(), |dot| start + dot);
            let child = &value.key[..end];
            let group = children.entry(child).or_default();
            if group.is_empty() {
                order.push(child);
            }
            group.push(value);
        }

        for child in order {
            match children.get(child).map(Vec::as_slice) {
                Some([value, ..]) if value.key == child => value.write(text, &indent),
                Some(values) => self.section(text, child, values),
                None => {}
            }
        }
    }
}

impl Value {
    fn is_recommend(&self) -> bool {
        self.key == MODE && self.text == RECOMMEND
    }

    fn write(&self, text: &mut String, indent: &str) {
        let name = self.key.rsplit('.').next().unwrap_or(&self.key);
        *text += &format!("{indent}  {name}: {}", self.text);
        // Values below `vms` and `select` get no comment with their old key.
        if !self.key.starts_with("vms.") && !self.key.starts_with("select.") {
            *text += &format!("  # {}", self.from.1);
        }
        text.push('\n');
    }

    fn line(&self) -> Line {
        Line {
            line: self.from.0,
            result: self.result,
            old: self.from.1.clone(),
            new: Some(self.key.clone()),
            value: self.shown.then(|| self.text.clone()),
            why: self.why.clone(),
        }
    }

    fn left_out(&self, why: &str) -> Line {
        Line { result: LineResult::LeftOut, value: None, why: Some(why.to_owned()), ..self.line() }
    }
}

/// `text` as a double-quoted YAML string.
pub(super) fn quoted(text: &str) -> String {
    let mut quoted = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            ' '..='~' => quoted.push(c),
            c if c.is_alphanumeric() => quoted.push(c),
            c => quoted += &format!("\\U{:08x}", u32::from(c)),
        }
    }
    quoted.push('"');
    quoted
}

/// A YAML list in brackets, with twelve items in each line.
pub(super) fn list(items: &[String]) -> String {
    let rows: Vec<String> = items.chunks(12).map(|row| row.join(", ")).collect();
    format!("[{}]", rows.join(",\n    "))
}
