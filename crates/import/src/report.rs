//! The report about each setting of the old file.

use serde::Serialize;
use strum::VariantArray;

use vm_autoscale_config::{Fault, FaultKind};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[derive(strum::Display, strum::VariantArray)]
pub enum LineResult {
    /// The new file has the same setting.
    #[strum(serialize = "carried over")]
    Carried,
    /// The setting, or the behaviour that replaces it, has another meaning in this agent.
    #[strum(serialize = "new meaning")]
    NewMeaning,
    /// The agent does not need the setting.
    #[strum(serialize = "not needed")]
    NotNeeded,
    /// The agent has no such feature.
    #[strum(serialize = "not available")]
    NotAvailable,
    /// The setting belongs to another host.
    #[strum(serialize = "other host")]
    OtherHost,
    /// The setting was not converted: it is faulty or incomplete, or another setting overrides it.
    #[strum(serialize = "left out")]
    LeftOut,
}

/// The number of lines for each result: `12 carried over, 3 new meaning, 1 left out`.
pub fn counts(lines: &[Line]) -> String {
    let count = |result: &LineResult| lines.iter().filter(|line| line.result == *result).count();
    let counted = LineResult::VARIANTS.iter().map(|result| (count(result), result));
    let counted = counted.filter(|(number, _)| *number > 0);
    let counted: Vec<_> = counted.map(|(number, result)| format!("{number} {result}")).collect();
    if counted.is_empty() { "no settings".to_owned() } else { counted.join(", ") }
}

/// A line of the report, without secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, schemars::JsonSchema)]
#[schemars(rename = "ImportLine")]
pub struct Line {
    /// The line in the old file; `None` if no single line is the source, as for a default of the old tool.
    pub line: Option<usize>,
    pub result: LineResult,
    /// The old key, with numbers from 0 for list items, or a description of the source. Empty for a fault that has
    /// no key.
    pub old: String,
    /// The new key, if there is one.
    pub new: Option<String>,
    /// The new value, if it is not secret.
    pub value: Option<String>,
    pub why: Option<String>,
}

impl Line {
    pub(super) fn fault(mut fault: Fault) -> Self {
        match fault.kind {
            // The text can be a secret with the wrong indentation.
            FaultKind::TextForSection => {
                fault.message = "expected a section with keys and values".to_owned()
            }
            // The hint can name keys of the new file.
            FaultKind::UnknownKey => fault.hint = None,
            FaultKind::MistypedKey | FaultKind::Other => {}
        }
        let why = match fault.hint {
            Some(hint) => format!("{}; {hint}", fault.message),
            None => fault.message,
        };
        Self {
            line: Some(fault.place.line),
            result: LineResult::LeftOut,
            old: fault.path,
            new: None,
            value: None,
            why: Some(why),
        }
    }

    /// The line as text, without a line break.
    pub fn text(&self) -> String {
        let line = self.line.map_or_else(String::new, |line| format!("line {line}"));
        let mut text = format!("{:13}  {line:9}", self.result);
        if !self.old.is_empty() {
            text += &format!("  {}", self.old);
        }
        if let Some(new) = &self.new {
            text += &format!(" → {new}");
        }
        if let Some(value) = &self.value {
            text += &format!(": {value}");
        }
        if let Some(why) = &self.why {
            text += &format!("\n{:26}{why}", "");
        }
        text
    }
}
