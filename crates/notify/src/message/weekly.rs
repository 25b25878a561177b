//! The weekly summary as a message: text and HTML for a mail, and a few lines for push services.

use minijinja::Value;
use minijinja::value::Serde;
use serde_json::json;

use super::{Message, color};
use vm_autoscale_model::weekly::Week;
use vm_autoscale_model::{EventKind, Severity, Zone};
use vm_autoscale_present::weekly::{WeekRow, WeekSection, brief, scope, sections};

/// The HTML of the mail.
pub(super) const HTML: &str = include_str!("weekly.html");

impl Message {
    /// The summary, if the message is one.
    pub(super) fn week(&self) -> Option<&Week> {
        match self.events.as_slice() {
            [entry] => match &entry.event.kind {
                EventKind::Weekly(week) => Some(week),
                _ => None,
            },
            _ => None,
        }
    }

    /// The cluster, or the single node.
    pub(super) fn place<'a>(&'a self, week: &'a Week) -> &'a str {
        week.cluster.as_deref().unwrap_or(self.node.as_str())
    }

    pub(super) fn weekly_text(&self, week: &Week, zone: &Zone) -> String {
        let mut parts = vec![format!("{}.\n", scope(week, zone))];
        parts.extend(sections(week, zone).iter().map(section_text));
        parts.extend(self.notes().into_iter().map(|note| note + "\n"));
        parts.join("\n")
    }

    pub(super) fn weekly_brief(&self, week: &Week) -> String {
        [brief(week), self.notes()].concat().join("\n") + "\n"
    }

    /// The values for [`HTML`].
    pub(super) fn weekly_page(&self, week: &Week, zone: &Zone) -> Value {
        Value::from(Serde(json!({
            "subject": &self.subject,
            "place": self.place(week),
            "scope": scope(week, zone),
            "sections": sections(week, zone),
            "calm": color(Severity::Notice),
            "alert": color(Severity::Warning),
            "notes": self.notes(),
            "node": &self.node,
            "version": env!("CARGO_PKG_VERSION"),
        })))
    }
}

fn section_text(section: &WeekSection) -> String {
    let mut lines = vec![section.title.to_uppercase(), section.lead.clone()];
    for WeekRow { name, text, command } in &section.rows {
        lines.push(if name.is_empty() { format!("- {text}") } else { format!("- {name}: {text}") });
        lines.extend(command.iter().map(|command| format!("    {command}")));
    }
    lines.extend(section.notes.iter().cloned());
    let commands = section.commands.iter();
    lines.extend(commands.map(|command| format!("Next: {command}")));
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests;
