//! The texts of an event in a message: headline and sentence.
//!
//! The sentences come from `present`. This module shortens text from outside to one line without control characters.

use jiff::tz::TimeZone;
use serde_json::Value;

use super::topic::is_weekly;
use vm_autoscale_model::{Event, Moment, sanitize};
use vm_autoscale_present::event;

/// The maximum length of a text from outside, in characters. An error of `qm` has one or two lines.
const TEXT: usize = 600;
/// The maximum length of a headline.
const HEADLINE: usize = 120;
/// The maximum length of a list in an event, such as the tags of a VM.
const LIST: usize = 64;

/// The sentence of an event, with its figures.
pub(super) fn sentence(event: &Event) -> String {
    line(&event::line(event), TEXT)
}

/// The sentence, cut to [`HEADLINE`] characters.
pub(super) fn headline(event: &Event) -> String {
    line(&event::line(event), HEADLINE)
}

/// The heading of a message about one event: its sentence, or a few other words if the sentence is too long for that.
pub(super) fn title(event: &Event) -> String {
    let sentence = sentence(event);
    if sentence.chars().count() <= HEADLINE {
        return sentence;
    }
    let guest = event.vm.as_ref().map(|vm| format!("{vm}: "));
    line(&(guest.unwrap_or_default() + &event::title(&event.kind)), HEADLINE)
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
    fn truncate_texts(value: &mut Value) {
        match value {
            Value::String(text) => *text = line(text, TEXT),
            Value::Array(items) => {
                items.truncate(LIST);
                items.iter_mut().for_each(truncate_texts);
            }
            Value::Object(fields) => fields.values_mut().for_each(truncate_texts),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    // The summary limits its own lists, and its commands must stay whole.
    if is_weekly(event) {
        return event.clone();
    }
    let bounded = serde_json::to_value(event).and_then(|mut value| {
        truncate_texts(&mut value);
        serde_json::from_value(value)
    });
    // Cannot fail: the spool and the history store events in this form.
    bounded.unwrap_or_else(|_| event.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{degraded, refused};

    #[test]
    fn a_title_is_the_whole_sentence_or_none_of_it() {
        let short = refused(101, "no");
        assert_eq!(title(&short), sentence(&short));
        let long = refused(101, &"no ".repeat(50));
        assert_eq!(title(&long), "VM 101 (web): change of CPU refused");
    }

    #[test]
    fn the_title_of_a_long_problem_names_it_in_words() {
        let event = degraded("vm-101-cpu-unmeasured", &"no ".repeat(50));
        assert!(title(&event).ends_with("CPU cannot be measured or changed"));
    }

    #[test]
    fn text_from_outside_becomes_one_clean_line_of_limited_length() {
        assert_eq!(
            line("unable to\n\tplug\r\nBcc: all@example.com\x1b[2J\u{202e}", TEXT),
            "unable to plug Bcc: all@example.com?[2J?"
        );
        let megabyte = "x".repeat(1 << 20);
        assert_eq!(line(&megabyte, TEXT).chars().count(), TEXT);
    }
}
