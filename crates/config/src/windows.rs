//! The windows in the section `schedule` of a profile or a VM, and their faults.

use std::collections::BTreeSet;

use super::fault::Place;
use super::file::{File, Layer};
use super::form::ValueForm;
use super::provenance::Origin;
use super::report::Diagnostics;
use super::section::{Section, Spanned, SpannedList};
use super::units::{self, Scalar};
use super::{keys, resolve};
use vm_autoscale_model::{
    Days, LimitValue, Moment, Overrides, RelativeLimits, TimeOfDay, Window, Zone,
};

/// The maximum number of windows in a section.
const WINDOWS: usize = 32;

/// A window of the file: its times, and the settings that override the section of the window.
#[derive(Debug, Clone)]
pub(super) struct WindowLayer {
    pub(super) name: String,
    pub(super) place: Place,
    /// `profiles.default.schedule.office`.
    pub(super) path: String,
    days: Days,
    from: TimeOfDay,
    to: TimeOfDay,
    pub(super) layer: Layer,
}

impl WindowLayer {
    /// The window with its effective settings `sets`.
    pub(super) fn window(&self, sets: Overrides) -> Window {
        Window { name: self.name.clone(), days: self.days, from: self.from, to: self.to, sets }
    }

    pub(super) fn is_open(&self, now: Moment, zone: &Zone) -> bool {
        let window = self.window(Overrides::default());
        window.open_until(now, zone).is_some()
    }
}

/// The windows in `section`. A window with faulty times is ignored.
pub(super) fn read(section: &mut Section<'_>) -> Vec<WindowLayer> {
    let entries = section.section("schedule").subsections::<WindowName>("NAME", WINDOWS);
    entries.into_iter().filter_map(|(name, section)| window(&name, section)).collect()
}

fn window(name: &Spanned<WindowName>, mut section: Section<'_>) -> Option<WindowLayer> {
    let place = section.place();
    let days: Option<SpannedList<Days>> = section.list("days");
    let from: Option<Spanned<TimeOfDay>> = section.value("from");
    let to: Option<Spanned<TimeOfDay>> = section.value("to");
    let mut values = keys::read_window(&mut section);

    // Report all faults of the window before giving up on it.
    if values.get("policy").is_some_and(|policy| policy.value.is_command()) {
        section.fault("policy", "a window can have a policy, but not a program");
        values.remove("policy");
    }
    if from.is_none() {
        section.fault("from", "the time at which the window opens is missing: \"08:00\"");
    }
    if to.is_none() {
        section.fault("to", "the time at which the window closes is missing: \"18:00\"");
    }
    if from.as_ref().zip(to.as_ref()).is_some_and(|(from, to)| from.value == to.value) {
        let message = "the same as \"from\"; a whole day is from \"00:00\" to \"24:00\"";
        section.fault("to", message);
    }
    let sound = !section.is_at_fault();
    section.finish();

    let all = |days: SpannedList<Days>| {
        let named = days.value.iter().map(|day| day.value);
        named.fold(Days::NONE, Days::and)
    };
    let (from, to) = from.zip(to)?;
    sound.then(|| WindowLayer {
        name: name.value.0.clone(),
        place,
        path: format!("{}.{}", name.path, name.value.0),
        days: days.map_or(Days::ALL, all),
        from: from.value,
        to: to.value,
        layer: Layer { values, windows: Vec::new() },
    })
}

/// The layers with their `open` windows. A window overrides its own layer only.
pub(super) fn opened<'a>(
    layers: &[&'a Layer],
    open: impl Fn(&WindowLayer) -> bool,
) -> Vec<&'a Layer> {
    let mut all = Vec::with_capacity(layers.len());
    for layer in layers {
        let windows = layer.windows.iter().filter(|window| open(window));
        all.extend(windows.map(|window| &window.layer));
        all.push(*layer);
    }
    all
}

/// The windows of `layers` with their effective settings: those that no higher layer overrides. The last window has
/// precedence.
pub(super) fn in_effect<'a>(profile: &str, layers: &[&'a Layer]) -> Vec<(&'a WindowLayer, Window)> {
    let windows = layers.iter().rev().flat_map(|layer| &layer.windows);
    let effect = |window: &'a WindowLayer| {
        let alone =
            resolve::without_windows(profile, &opened(layers, |open| open.path == window.path));
        let from_it = |key: &str| {
            let written = format!("{}.{key}", window.path);
            let value = alone.effective(key).map(|value| &value.from);
            matches!(value, Some(Origin::File { path, .. }) if *path == written)
        };
        let own = &alone.settings;
        let sets = Overrides {
            mode: from_it("mode").then_some(own.mode),
            policy: from_it("policy").then_some(own.policy),
            cpu_min: from_it("cpu.min").then_some(own.cpu.min).flatten(),
            cpu_max: from_it("cpu.max").then_some(own.cpu.max).flatten(),
            memory_min: from_it("memory.min").then_some(own.memory.min).flatten(),
            memory_max: from_it("memory.max").then_some(own.memory.max).flatten(),
            relative: RelativeLimits {
                cpu_min: from_it("cpu.min").then_some(own.relative.cpu_min).flatten(),
                cpu_max: from_it("cpu.max").then_some(own.relative.cpu_max).flatten(),
                memory_min: from_it("memory.min").then_some(own.relative.memory_min).flatten(),
                memory_max: from_it("memory.max").then_some(own.relative.memory_max).flatten(),
                bare_memory_min: from_it("memory.min")
                    .then_some(own.relative.bare_memory_min)
                    .flatten(),
                bare_memory_max: from_it("memory.max")
                    .then_some(own.relative.bare_memory_max)
                    .flatten(),
            },
        };
        (sets != Overrides::default()).then(|| (window, window.window(sets)))
    };
    windows.filter_map(effect).collect()
}

/// The sets of windows, by path, that are open at the same time.
pub(super) fn overlapping_windows<'a>(
    windows: &[(&'a WindowLayer, Window)],
) -> BTreeSet<BTreeSet<&'a str>> {
    let weeks: Vec<_> =
        windows.iter().map(|(written, window)| (written.path.as_str(), window.in_week())).collect();
    let parts = weeks.iter().flat_map(|(_, week)| week);
    // The set changes whenever a window opens or closes.
    let changes = parts.flat_map(|(opens, closes)| [*opens, *closes]);
    let open_at = |minute: u16| {
        let open = weeks.iter().filter(|(_, week)| {
            let mut parts = week.iter();
            parts.any(|(opens, closes)| (*opens..*closes).contains(&minute))
        });
        open.map(|(path, _)| *path).collect()
    };
    let sets = changes.map(open_at);
    sets.filter(|open: &BTreeSet<_>| !open.is_empty()).collect()
}

/// The time zone of the node. If it is unknown and there are windows, a warning is reported.
pub(super) fn zone(file: &File, report: &Diagnostics) -> Zone {
    let first = file.layers().flat_map(|layer| &layer.windows).next();
    let zone = jiff::tz::TimeZone::try_system();
    zone.map(Zone::from).unwrap_or_else(|why| {
        if let Some(window) = first {
            let message = format!("the time zone of the node is unknown ({why}): windows use UTC");
            let hint = "set it with timedatectl set-timezone";
            report.warn(window.place, &window.path, message, Some(hint));
        }
        Zone::default()
    })
}

/// Reports windows of a section that overlap and set the same key, and windows without effect.
pub(super) fn check(file: &File, report: &Diagnostics) {
    for layer in file.layers() {
        for (index, window) in layer.windows.iter().enumerate() {
            let values = &window.layer.values;
            if values.is_empty() || window.days == Days::NONE {
                let message = if values.is_empty() { "sets nothing" } else { "is open on no day" };
                let hint = "add days and one of mode, policy, cpu and memory, or remove the window";
                report.warn(window.place, &window.path, message, Some(hint));
            }
            let others = layer.windows[..index].iter();
            for other in others.filter(|other| overlap(window, other)) {
                let twice = |(key, _): &(&&str, _)| other.layer.values.contains_key(**key);
                for (_, value) in values.iter().filter(twice) {
                    let name = &other.name;
                    let message = format!(
                        "the window {name:?} sets the same key and is open at the same time"
                    );
                    let hint = "close one window when the other opens";
                    report.fault(value.place, &value.path, message, Some(hint));
                }
            }
        }
    }
}

fn overlap(one: &WindowLayer, other: &WindowLayer) -> bool {
    let week = |window: &WindowLayer| window.window(Overrides::default()).in_week();
    let one = week(one);
    let other = week(other);
    let mut pairs = one.iter().flat_map(|one| other.iter().map(move |other| (one, other)));
    pairs.any(|((from, to), (opens, closes))| from < closes && opens < to)
}

struct WindowName(String);

impl Scalar for WindowName {
    fn expected() -> String {
        "a name in lower case: letters, digits and _ - + .".to_owned()
    }

    fn form() -> ValueForm {
        units::ProfileName::form()
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        units::ProfileName::read(text).map(|name| Self(name.0))
    }

    fn show(&self) -> String {
        self.0.clone()
    }
}

impl Scalar for TimeOfDay {
    fn expected() -> String {
        "a time of the day, \"00:00\" to \"24:00\"".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Pattern(r"^([01]?[0-9]|2[0-4]):[0-5][0-9]$")
    }

    /// `08:00`, `8:00`, `24:00`.
    fn read(text: &str) -> Result<Self, Option<String>> {
        let number = |text: &str| -> Option<u16> {
            let digits = (1..=2).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_digit());
            digits.then(|| text.parse().ok())?
        };
        let read = |hours: &str, minutes: &str| Self::new(number(hours)?, number(minutes)?);
        if let Some((hours, minutes)) = text.split_once(':') {
            return match minutes.len() {
                2 => read(hours, minutes).ok_or(None),
                _ => Err(None),
            };
        }
        let split = text.split_once(['.', 'h']).unwrap_or((text, "0"));
        let meant = read(split.0, if split.1.is_empty() { "0" } else { split.1 });
        Err(meant.map(|time| format!("write \"{time}\"")))
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl Scalar for Days {
    fn expected() -> String {
        "mon, tue, wed, thu, fri, sat, sun, weekdays or weekend".to_owned()
    }

    fn form() -> ValueForm {
        ValueForm::Words(DAYS.to_vec())
    }

    fn read(text: &str) -> Result<Self, Option<String>> {
        Self::named(text).ok_or_else(|| {
            let lower = text.to_lowercase();
            let short = lower.get(..3).filter(|short| DAYS.contains(short));
            let meant = short.or_else(|| units::nearest(&lower, DAYS));
            meant.map(|word| format!("did you mean {word}?"))
        })
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

const DAYS: [&str; 9] = ["mon", "tue", "wed", "thu", "fri", "sat", "sun", "weekdays", "weekend"];

/// The keys and values of `sets` in the notation of the file.
pub fn overrides_text(sets: &Overrides) -> String {
    fn key_value_text<T: Scalar>(key: &str, value: Option<T>) -> Option<String> {
        value.map(|value| format!("{key} {}", value.show()))
    }
    let sets = [
        key_value_text("mode", sets.mode),
        key_value_text("policy", sets.policy),
        key_value_text("cpu.min", LimitValue::join(sets.cpu_min, sets.relative.cpu_min)),
        key_value_text("cpu.max", LimitValue::join(sets.cpu_max, sets.relative.cpu_max)),
        key_value_text("memory.min", LimitValue::join(sets.memory_min, sets.relative.memory_min)),
        key_value_text("memory.max", LimitValue::join(sets.memory_max, sets.relative.memory_max)),
    ];
    let sets: Vec<String> = sets.into_iter().flatten().collect();
    sets.join(", ")
}
