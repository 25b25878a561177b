//! The message that every channel sends: subject, plain text and HTML, for one event or as a digest of many.

mod weekly;

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::tz::TimeZone;
use minijinja::Value;
use minijinja::value::Serde;
use serde::Serialize;
use serde_json::json;

use super::queue::{Batch, Item};
use super::settings::Templates;
use super::template::{TemplateError, TemplateFormat, render};
use super::topic::scale_up;
use super::wording::{headline, line, sentence, time, title};
use vm_autoscale_model::{
    Event, EventKind, GuestKind, Moment, NodeName, Resource, Severity, Topic, VmId, VmName, VmRef,
    Zone, counted,
};
use vm_autoscale_present::advice;
use vm_autoscale_present::weekly::in_one_line;

/// The number of events that a digest lists in its text. It counts the others.
const LISTED: usize = 40;
/// The longest subject, in characters. Phones show about 40, mail programs about 120.
const SUBJECT: usize = 150;

/// The message for one channel. Only `repeat` differs between attempts.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Message {
    /// The identifier. It is the same for each attempt, also after a restart, so that receivers recognize a repeated
    /// message.
    pub id: String,
    /// Whether an earlier attempt may have delivered the message.
    pub repeat: bool,
    /// The time of the newest event.
    pub at: Moment,
    /// The sending node.
    pub node: NodeName,
    /// The highest severity of its events.
    pub severity: Severity,
    /// The subject, one line.
    pub subject: String,
    /// Plain text, with lines of any length.
    pub text: String,
    /// The text as an HTML document.
    #[serde(skip)]
    pub html: String,
    /// A shorter text for push services, if `text` is too long for a phone.
    #[serde(skip)]
    pub brief: Option<String>,
    /// The events, oldest first.
    pub events: Vec<MessageEvent>,
    /// The number of events that were dropped because too many were waiting, by severity.
    pub dropped: BTreeMap<Severity, u32>,
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MessageEvent {
    /// The number of the event: the same for each attempt, also after a restart.
    pub id: u64,
    pub topic: Topic,
    pub severity: Severity,
    /// The event in one line.
    pub headline: String,
    /// The recommended action.
    pub advice: String,
    /// The number of further events with the same meaning, which were left out.
    pub more: u32,
    /// The event with its figures.
    #[serde(flatten)]
    pub event: Event,
}

impl MessageEvent {
    fn new(item: &Item) -> Self {
        let event = Event::clone(&item.event);
        Self {
            id: item.id,
            topic: event.kind.topic(),
            severity: event.severity(),
            headline: headline(&event),
            advice: advice(&event),
            more: item.more,
            event,
        }
    }

    /// The event in a digest. A sentence that asks for a step stays whole, because the step is at its end.
    fn listed(&self) -> String {
        let waits = matches!(&self.event.kind, EventKind::Command(record) if record.is_pending);
        if waits || self.severity >= Severity::Warning {
            sentence(&self.event)
        } else {
            self.headline.clone()
        }
    }
}

impl Message {
    /// The message for `batch`, with times in `zone` and the admin's `templates`.
    pub(super) fn compose(
        batch: &Batch,
        node: &NodeName,
        zone: &TimeZone,
        templates: &Templates,
    ) -> Result<Self, TemplateError> {
        let events: Vec<MessageEvent> = batch.items.iter().map(MessageEvent::new).collect();
        let severities = events.iter().map(|entry| entry.severity);
        let severity = severities.chain(batch.dropped.keys().copied()).max();
        let times = events.iter().map(|entry| entry.event.at);
        let message = Self {
            id: format!("{}-{node}", batch.items.first().map_or(0, |item| item.id)),
            repeat: batch.repeat,
            at: times.max().unwrap_or_default(),
            node: node.clone(),
            severity: severity.unwrap_or(Severity::Info),
            subject: String::new(),
            text: String::new(),
            html: String::new(),
            brief: None,
            events,
            dropped: batch.dropped.clone(),
        };
        let subject = message.built_in_subject();
        message.finish(subject, zone, templates)
    }

    /// The message for `event`, which has been in no queue.
    pub(super) fn of_event(
        event: &Event,
        node: &NodeName,
        zone: &TimeZone,
        templates: &Templates,
    ) -> Result<Self, TemplateError> {
        let item = Item {
            id: event.at.as_millis().unsigned_abs(),
            more: 0,
            important: false,
            event: Arc::new(event.clone()),
        };
        let batch = Batch { items: vec![item], ..Batch::default() };
        Self::compose(&batch, node, zone, templates)
    }

    /// The text for a push service.
    pub(super) fn push_text(&self) -> &str {
        self.brief.as_deref().unwrap_or(&self.text)
    }

    /// A test message for the channel `name`.
    pub(super) fn test(
        name: &str,
        node: &NodeName,
        at: Moment,
        zone: &TimeZone,
        templates: &Templates,
    ) -> Result<Self, TemplateError> {
        let nothing = Self::compose(&Batch::default(), node, zone, &Templates::default())?;
        let message = Self { id: format!("test-{}-{node}", at.as_millis()), at, ..nothing };
        let subject = format!("[{node}] Test: the channel {name} works");
        message.finish(subject, zone, templates)
    }

    /// Adds the texts, from the admin's templates if there are any.
    fn finish(
        mut self,
        subject: String,
        zone: &TimeZone,
        templates: &Templates,
    ) -> Result<Self, TemplateError> {
        self.subject = subject;
        self.text = self.built_in_text(zone);
        if let Some(template) = &templates.subject {
            let subject = render(template, TemplateFormat::Text, self.values())?;
            self.subject = line(&subject, SUBJECT);
        }
        if let Some(template) = &templates.text {
            self.text = render(template, TemplateFormat::Text, self.values())?;
        }
        (self.html, self.brief) = match (&templates.text, self.week()) {
            (Some(_), _) => (render(PLAIN_HTML, TemplateFormat::Html, self.values())?, None),
            (None, Some(week)) => {
                let page = self.weekly_page(week, &Zone::from(zone.clone()));
                let html = render(weekly::HTML, TemplateFormat::Html, page)?;
                (html, Some(self.weekly_brief(week)))
            }
            (None, None) => (render(MAIL_HTML, TemplateFormat::Html, self.page(zone))?, None),
        };
        Ok(self)
    }

    fn built_in_subject(&self) -> String {
        if let Some(week) = self.week() {
            let subject = format!("[{}] Weekly summary: {}", self.place(week), in_one_line(week));
            return line(&subject, SUBJECT);
        }
        let subject = match self.events.as_slice() {
            [entry] if self.dropped.is_empty() => title(&entry.event),
            _ if let Some(rise) = self.rise() => rise,
            events => {
                let mut counts = self.dropped.clone();
                for entry in events {
                    *counts.entry(entry.severity).or_default() += 1 + entry.more;
                }
                let total: u32 = counts.values().sum();
                format!("{}: {}", counted(total, "event"), listed(&counts))
            }
        };
        line(&format!("[{}] {subject}", self.node), SUBJECT)
    }

    /// `VM 101 (web) has grown: CPU 2 cores → 8 cores`, if all events are scale-ups of one guest.
    fn rise(&self) -> Option<String> {
        let guest = self.events.first()?.event.vm.as_ref()?;
        let steps = self
            .events
            .iter()
            .map(|entry| scale_up(&entry.event).filter(|step| step.vm == guest.id));
        let steps: Vec<_> = steps.collect::<Option<_>>()?;
        if !self.dropped.is_empty() {
            return None;
        }
        let sizes = Resource::ALL.into_iter().filter_map(|resource| {
            let own = || steps.iter().filter(|step| step.method.resource() == resource);
            Some(format!("{resource} {} → {}", own().next()?.from, own().next_back()?.to))
        });
        Some(format!("{guest} has grown: {}", sizes.collect::<Vec<_>>().join(", ")))
    }

    fn built_in_text(&self, zone: &TimeZone) -> String {
        if let Some(week) = self.week() {
            return self.weekly_text(week, &Zone::from(zone.clone()));
        }
        let mut lines = Vec::new();
        if let [entry] = self.events.as_slice()
            && self.dropped.is_empty()
        {
            let sentence = sentence(&entry.event);
            // A short sentence is in the subject.
            lines.extend((sentence != entry.headline).then_some(sentence));
            lines.push(format!("When: {}", time(entry.event.at, zone)));
            lines.push(format!("Node: {}", entry.event.node));
            lines.push(format!("\nWhat you can do: {}", entry.advice));
        } else {
            for entry in self.by_weight() {
                let at = time(entry.event.at, zone);
                let more = repeated(entry.more);
                lines.push(format!("{at} {}: {}{more}", entry.severity, entry.listed()));
            }
        }
        let notes = self.notes();
        if !notes.is_empty() && !lines.is_empty() {
            lines.push(String::new());
        }
        lines.extend(notes);
        lines.join("\n") + "\n"
    }

    /// The events that a digest lists: sorted by severity, then by age.
    fn by_weight(&self) -> Vec<&MessageEvent> {
        let mut events: Vec<&MessageEvent> = self.events.iter().collect();
        events.sort_by_key(|entry| (std::cmp::Reverse(entry.severity), entry.id));
        events.truncate(LISTED);
        events
    }

    /// Sentences about the message itself.
    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let mut note = |text: String| notes.push(text);
        if self.events.is_empty() {
            note("This is a test, sent by `vm-autoscale notify-test`.".to_owned());
        }
        if let Some(hidden @ 1..) = self.events.len().checked_sub(LISTED) {
            note(format!(
                "{hidden} more events are not listed here; `vm-autoscale history` shows all events."
            ));
        }
        if !self.dropped.is_empty() {
            let dropped = listed(&self.dropped);
            note(format!(
                "Not included: {dropped}, because too many events were waiting; `vm-autoscale history` shows all events."
            ));
        }
        if let [MessageEvent { more: more @ 1.., .. }] = self.events.as_slice() {
            let events = counted(more, "similar event");
            note(format!("{events} since the last message about this."));
        }
        if self.repeat {
            note(
                "This message may be a duplicate: an earlier attempt was not confirmed.".to_owned(),
            );
        }
        notes
    }

    /// The values for the admin's templates.
    pub(super) fn values(&self) -> Value {
        let single = match self.events.as_slice() {
            [entry] => Some(entry),
            _ => None,
        };
        let vm: Option<&VmRef> = single.and_then(|entry| entry.event.vm.as_ref());
        Value::from(Serde(json!({
            "id": &self.id,
            "repeat": self.repeat,
            "at": self.at,
            "node": &self.node,
            "severity": self.severity,
            "priority": self.severity as u8 + 1,
            "subject": &self.subject,
            "text": &self.text,
            "events": &self.events,
            "dropped": self.dropped.values().sum::<u32>(),
            "topic": single.map(|entry| entry.topic),
            "headline": single.map(|entry| entry.headline.as_str()),
            "advice": single.map(|entry| entry.advice.as_str()),
            "vmid": vm.map(|vm| VmId::get(vm.id)),
            "vm_name": vm.map(|vm| vm.name.as_str()),
        })))
    }

    /// The values for the HTML page.
    fn page(&self, zone: &TimeZone) -> Value {
        let single = self.events.len() == 1 && self.dropped.is_empty();
        let row = |entry: &MessageEvent| {
            json!({
                "headline": if single { title(&entry.event) } else { entry.listed() },
                "sentence": sentence(&entry.event),
                "advice": &entry.advice,
                "at": time(entry.event.at, zone),
                "severity": entry.severity,
                "color": color(entry.severity),
                "more": repeated(entry.more),
            })
        };
        Value::from(Serde(json!({
            "single": single,
            "rows": self.by_weight().into_iter().map(row).collect::<Vec<_>>(),
            "subject": &self.subject,
            "severity": self.severity,
            "color": color(self.severity),
            "node": &self.node,
            "notes": self.notes(),
            "version": env!("CARGO_PKG_VERSION"),
        })))
    }
}

/// The HTML of a mail. Mail programs render tables and inline styles only.
const MAIL_HTML: &str = include_str!("mail.html");

/// The HTML around a text from the admin's template.
const PLAIN_HTML: &str = "<!DOCTYPE html>\n<html><body><pre style=\"white-space:pre-wrap\">{{ text }}</pre></body></html>\n";

/// Colours with enough contrast on white.
fn color(severity: Severity) -> &'static str {
    match severity {
        Severity::Info => "#2f7d4f",
        Severity::Notice => "#2b6cb0",
        Severity::Warning => "#975a16",
        Severity::Error => "#c53030",
    }
}

/// `3 errors, 12 warnings`, the severest first.
fn listed(counts: &BTreeMap<Severity, u32>) -> String {
    let part = |(severity, count): (&Severity, &u32)| match severity {
        Severity::Info => format!("{count} info"),
        _ => counted(count, &severity.to_string()),
    };
    counts.iter().rev().map(part).collect::<Vec<_>>().join(", ")
}

fn repeated(more: u32) -> String {
    match more {
        0 => String::new(),
        _ => format!(" (and {})", counted(more, "similar event")),
    }
}

/// Example messages for the check of a template: a message about a VM, a message about the node, a digest, and a test.
pub(super) fn examples(templates: &Templates) -> Result<Vec<Message>, TemplateError> {
    // Cannot fail: a valid VMID and a valid name of a node.
    let Ok(id) = VmId::try_from(101) else { return Ok(Vec::new()) };
    let Ok(node) = "pve1".parse::<NodeName>() else { return Ok(Vec::new()) };
    let web = VmRef { id, name: VmName::new("web"), tags: Vec::new(), kind: GuestKind::Qemu };
    let item = |vm: Option<&VmRef>| Item {
        id: 1,
        more: 0,
        important: true,
        event: Arc::new(Event {
            at: Moment::default(),
            node: node.clone(),
            vm: vm.cloned(),
            kind: EventKind::HostLimit { resource: Resource::Memory, why: "an example".to_owned() },
        }),
    };
    let zone = TimeZone::UTC;
    let batches = [vec![item(Some(&web))], vec![item(None)], vec![item(Some(&web)), item(None)]];
    let messages = batches.into_iter().map(|items| {
        let batch = Batch { items, ..Batch::default() };
        Message::compose(&batch, &node, &zone, templates)
    });
    let test = Message::test("example", &node, Moment::default(), &zone, templates);
    messages.chain([test]).collect()
}

#[cfg(test)]
mod tests;
