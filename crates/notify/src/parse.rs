//! Reads the section `notify`, except for the keys of each channel type. The section can contain secrets, so no message
//! shows its lines or values, and `check-config` lists only words from fixed lists.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::{Component, PathBuf};
use std::time::Duration;

use strum::VariantArray;

use super::HEARTBEAT;
use super::channel::{Kind, Type};
use super::heartbeat::Heartbeat;
use super::message::examples;
use super::preset::Preset;
use super::pve::Pve;
use super::secret::{Secret, SecretSource};
use super::settings::{ChannelSettings, Route, Settings, Templates};
use super::smtp::SmtpTls;
use super::webhook::HttpMethod;
use super::weekly::Weekly;
use vm_autoscale_config::{
    ConfigLayer, NotifySection, Scalar, Section, Tag, ValueOrSection, choices,
};
use vm_autoscale_model::{Severity, Topic};

/// The maximum number of channels.
const CHANNELS: usize = 32;
/// The maximum number of headers or fields.
const VALUES: usize = 64;
const GATHER: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(300);
const REPEAT_AFTER: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(86_400);
/// The upper limit is one message each second.
const MAX_PER_HOUR: RangeInclusive<u32> = 1..=3_600;
const TIMEOUT: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(120);

/// The folder for secrets of the cluster's file: only root can read it, on every node (pve-cluster: cfs-utils.c:
/// path_is_private).
const SHARED_SECRETS: &str = "/etc/pve/priv/vm-autoscale";
const NOT_HERE: &str = "the user of the web interface can read the cluster's file, so it must not contain secrets: \
    expected file: with a path under /etc/pve/priv/vm-autoscale";

choices!(Type, HttpMethod, SmtpTls);

impl NotifySection for Settings {
    fn every_section() -> String {
        // Keys of other channel types are unknown, which does not matter here.
        let below = "token: {}, password: {}, url: {}, signature: {secret: {}}, headers: {x: {}}, fields: {x: {}}";
        let words = Type::VARIANTS.iter().map(<&str>::from);
        let channels = words.map(|word| format!("{word}: {{type: {word}, {below}}}, "));
        let channels: String = channels.collect();
        format!("{{channels: {{{channels}}}, heartbeat: {{url: {{}}}}}}")
    }

    fn is_one_value(path: &[&str]) -> bool {
        matches!(path, ["heartbeat"] | ["channels", _])
    }

    fn read(section: Section<'_>) -> Self {
        let mut section = section.secret();
        let built_in = Self::default();
        let gather = section.get_within("gather", GATHER);
        let repeat_after = section.get_within("repeat_after", REPEAT_AFTER);
        let weekly: Option<Weekly> = section.get("weekly");
        if let Some(weekly) = weekly {
            section.show("weekly", weekly.show());
        }
        let channels = section.section("channels").subsections::<Name>("NAME", CHANNELS);
        let channels = channels.into_iter();
        let channels =
            channels.filter_map(|(name, section)| Some((name.value.0, channel(section)?)));
        let mut channels: BTreeMap<_, _> = channels.collect();
        if channels.is_empty() && !section.has_empty_map("channels") {
            channels.insert(Type::Pve.show(), default_channel());
        }
        let settings = Self {
            channels,
            heartbeat: Heartbeat::read(section.section("heartbeat")),
            gather: gather.unwrap_or(built_in.gather),
            repeat_after: repeat_after.unwrap_or(built_in.repeat_after),
            weekly: weekly.unwrap_or(built_in.weekly),
        };
        section.finish();
        settings
    }
}

/// The channel of a node without any. It leaves out the weekly summary, which it would take away from a node that has a channel for it.
fn default_channel() -> ChannelSettings {
    let mut channel = ChannelSettings::new(Kind::Pve(Pve::default()));
    channel.route.events.extend(Topic::VARIANTS);
    channel.route.events.remove(&Topic::Weekly);
    channel
}

/// Reads one channel; `None` if a required key is missing or faulty.
fn channel(mut section: Section<'_>) -> Option<ChannelSettings> {
    // The type decides which other keys are valid.
    if let Some(preset) = section.text("type").and_then(Preset::named) {
        let name = preset.name;
        let hint = format!("{name} is a preset: write type: webhook and preset: {name}");
        section.fault("type", hint);
        return None;
    }
    let channel_type: Type = section.required("type")?;
    let kind = Kind::read(channel_type, &mut section);
    let severities = section.items("severities");
    let events = section.items("events");
    let mut built_in = Route::default().severities;
    // A channel that names its topics also wants their notices, such as those of `command`.
    built_in.extend(events.is_some().then_some(Severity::Notice));
    let route = Route {
        severities: severities.unwrap_or(built_in),
        events: events.unwrap_or_default(),
        tags: section.items::<Tag, Vec<_>>("tags").into_iter().flatten().map(|tag| tag.0).collect(),
        vms: section.items("vms").unwrap_or_default(),
    };
    section.show("type", channel_type.show());
    section.show("severities", listed(&route.severities));
    if !route.events.is_empty() {
        section.show("events", listed(&route.events));
    }
    let max_per_hour = section.get_within("max_per_hour", MAX_PER_HOUR);
    let timeout = section.get_within("timeout", TIMEOUT);
    let templates = Templates { subject: section.get("subject"), text: section.get("text") };
    check(&templates, &section);
    section.finish();

    // A faulty `kind` returns only here, so that the faults of the other keys are reported too.
    let built_in = ChannelSettings::new(kind?);
    Some(ChannelSettings {
        route,
        max_per_hour: max_per_hour.unwrap_or(built_in.max_per_hour),
        timeout: timeout.unwrap_or(built_in.timeout),
        templates,
        ..built_in
    })
}

/// `words` as a list in the notation of the file.
fn listed<T: Scalar>(words: &BTreeSet<T>) -> String {
    let words: Vec<_> = words.iter().map(Scalar::show).collect();
    format!("[{}]", words.join(", "))
}

/// Renders the templates with examples, and reports faulty templates.
fn check(templates: &Templates, section: &Section<'_>) {
    let subject = templates.subject.clone();
    let text = templates.text.clone();
    for (key, subject, text) in [("subject", subject, None), ("text", None, text)] {
        if let Err(error) = examples(&Templates { subject, text }) {
            section.fault(key, format!("the template {error}"));
        }
    }
}

/// Reads a secret: the text itself, `{file: …}` or `{credential: …}`.
pub(super) fn secret(section: &mut Section<'_>, key: &'static str) -> Option<SecretSource> {
    let given = section.value_or_section::<String>(key)?;
    source(section, given)
}

/// Reads a section of secrets with free names.
pub(super) fn secrets(
    section: &mut Section<'_>,
    key: &'static str,
) -> BTreeMap<String, SecretSource> {
    let values = section.values_or_sections::<String, String>(key, "NAME", VALUES);
    let values = values.into_iter();
    values.filter_map(|(name, given)| Some((name, source(section, given)?))).collect()
}

fn source(section: &Section<'_>, given: ValueOrSection<'_, String>) -> Option<SecretSource> {
    let mut section = match given {
        ValueOrSection::Value(text) if text.place.layer == ConfigLayer::Cluster => {
            section.fault_at(text.place, &text.path, NOT_HERE);
            return None;
        }
        ValueOrSection::Value(text) => return Some(SecretSource::Inline(Secret::new(text.value))),
        ValueOrSection::Section(section) => section,
    };

    // The cluster's file may refer only to files below `SHARED_SECRETS`.
    let shared = section.place().layer == ConfigLayer::Cluster;
    let file: Option<PathBuf> = section.get("file");
    let inside = |file: &PathBuf| {
        let climbs = file.components().any(|part| part == Component::ParentDir);
        file.starts_with(SHARED_SECRETS) && !climbs
    };
    if shared && file.as_ref().is_some_and(|file| !inside(file)) {
        section.fault("file", NOT_HERE);
    }
    let credential = section.get("credential").map(|CredentialName(name)| name);
    let source = match (file, credential) {
        (Some(file), None) => Some(SecretSource::File(file)),
        (None, Some(_)) if shared => {
            section.fault("credential", NOT_HERE);
            None
        }
        (None, Some(name)) => Some(SecretSource::Credential(name)),
        _ if section.is_at_fault() => None,
        _ => {
            section.fault("file", "expected either file: with a path or credential: with a name");
            None
        }
    };
    section.finish();
    source
}

/// The name of a channel.
struct Name(String);

impl Scalar for Name {
    fn expected() -> String {
        format!("a name of lower-case letters, digits and -, not {HEARTBEAT}")
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        let fits = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        let fits = (1..=32).contains(&text.len()) && text.bytes().all(fits) && text != HEARTBEAT;
        fits.then(|| Self(text.to_owned())).ok_or(None)
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}

/// The name of a credential, which is the name of a file in one directory (`systemd.exec(5)`, `LoadCredential=`).
struct CredentialName(String);

impl Scalar for CredentialName {
    fn expected() -> String {
        "the name of a credential: letters, digits and _ - .".to_owned()
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        let fits = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-' | b'.');
        let fits = (1..=255).contains(&text.len()) && text.bytes().all(fits);
        let fits = fits && !matches!(text, "." | "..");
        fits.then(|| Self(text.to_owned())).ok_or(None)
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}
