//! The texts of an event in a message: headline, sentence and advice.
//!
//! The sentences come from `present`. This module shortens text from outside to one line without control characters.

use jiff::tz::TimeZone;
use serde_json::Value;

use crate::model::{Event, EventKind, Moment, Outcome, sanitize};

/// The maximum length of a text from outside, in characters. An error of `qm` has one or two lines.
const TEXT: usize = 600;
/// The maximum length of a headline.
const HEADLINE: usize = 120;
/// The maximum length of a list in an event, such as the tags of a VM.
const LIST: usize = 64;

/// The sentence of an event, with its figures.
pub(super) fn sentence(event: &Event) -> String {
    line(&event.to_string(), TEXT)
}

/// The sentence, cut to the length of a subject.
pub(super) fn headline(event: &Event) -> String {
    line(&event.to_string(), HEADLINE)
}

/// The recommended action for an event.
pub(super) fn advice(event: &Event) -> String {
    let vm = event.vm.as_ref().map(|vm| vm.id.to_string());
    let vm = vm.as_deref().unwrap_or("VMID");
    match &event.kind {
        EventKind::Changed(done) => match &done.outcome {
            Outcome::Applied => format!("no action is needed; `vm-autoscale explain {vm}` shows the decision."),
            Outcome::Partial(_) => format!("`vm-autoscale doctor {vm}` shows why the change is incomplete."),
            Outcome::Pending(_) => format!(
                "shut the VM down and start it again; `vm-autoscale prepare {vm}` shows settings that allow such a change \
                 without a power cycle."
            ),
            Outcome::Refused(_) | Outcome::Skipped(_) => {
                format!("`vm-autoscale doctor {vm}` shows the obstacle. The agent tries again later.")
            }
            Outcome::Undone(_) => "the agent reclaims no more memory of this container for a day.".to_owned(),
            Outcome::Unknown(_) => {
                let program = done.change.lever.guest().program();
                format!("check the VM: `{program} status {vm} --verbose`, `vm-autoscale explain {vm}`.")
            }
        },
        EventKind::WantsMore { .. } | EventKind::ProgramKilled { .. } => {
            format!("`vm-autoscale explain {vm}` shows the limit.")
        }
        EventKind::BreakerOpened { .. } => format!("`vm-autoscale doctor {vm}` shows the obstacle."),
        EventKind::Degraded { .. } if event.vm.is_some() => {
            format!("`vm-autoscale doctor {vm}` shows what to repair.")
        }
        EventKind::Degraded { .. } => "`vm-autoscale doctor` shows what to repair.".to_owned(),
        EventKind::HostLimit { .. } => "move a VM to another node, shut down VMs that are not needed, or raise the limits \
             under host: in /etc/vm-autoscale/config.yaml. `vm-autoscale status` shows the allocation of each VM."
            .to_owned(),
        EventKind::ConfigRejected { .. } => {
            "correct the file; `vm-autoscale check-config` shows every fault with its line.".to_owned()
        }
        EventKind::Daily(day) if day.faults > 0 => {
            "`vm-autoscale status --cluster` shows every node with its agent, and every VM.".to_owned()
        }
        EventKind::Stopped { .. } => {
            "the agent changes no VM until it runs again: `systemctl start vm-autoscale`.".to_owned()
        }
        EventKind::TakenOver { .. }
        | EventKind::ByHand { .. }
        | EventKind::Released { .. }
        | EventKind::Command(_)
        | EventKind::ConfigLoaded { .. }
        | EventKind::Recovered { .. }
        | EventKind::Daily(_)
        | EventKind::Started { .. } => "no action is needed.".to_owned(),
    }
}

/// `text` as one line of at most `max` characters, without control characters: it cannot add a header or a line.
pub(super) fn line(text: &str, max: usize) -> String {
    // The text can have a megabyte, so only its beginning is processed.
    let start: String = text.chars().take(4 * max).collect();
    let words: Vec<&str> = start.split_whitespace().collect();
    sanitize(&words.join(" "), max)
}

/// A local time: `2026-11-24 11:20:10 +01:00`.
pub(super) fn time(at: Moment, zone: &TimeZone) -> String {
    match jiff::Timestamp::from_millisecond(at.as_millis()) {
        Ok(time) => {
            let local = time.to_zoned_datetime(zone.clone());
            local.strftime("%Y-%m-%d %H:%M:%S %:z").to_string()
        }
        Err(_) => at.to_string(),
    }
}

/// The event with each text cut to the length that a message shows, so that a waiting event is small.
pub(super) fn bounded(event: &Event) -> Event {
    fn cut(value: &mut Value) {
        match value {
            Value::String(text) => *text = line(text, TEXT),
            Value::Array(items) => {
                items.truncate(LIST);
                items.iter_mut().for_each(cut);
            }
            Value::Object(fields) => fields.values_mut().for_each(cut),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    let bounded = serde_json::to_value(event).and_then(|mut value| {
        cut(&mut value);
        serde_json::from_value(value)
    });
    // Cannot fail: the spool and the history store events in this form.
    bounded.unwrap_or_else(|_| event.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_outside_becomes_one_clean_line_of_limited_length() {
        assert_eq!(
            line(
                "unable to\n\tplug\r\nBcc: all@example.com\x1b[2J\u{202e}",
                TEXT
            ),
            "unable to plug Bcc: all@example.com?[2J?"
        );
        let megabyte = "x".repeat(1 << 20);
        assert_eq!(line(&megabyte, TEXT).chars().count(), TEXT);
    }
}
