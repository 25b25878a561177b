//! Computes the effective settings: the section of a VM overrides the profile, which overrides the profile `default`,
//! which overrides the built-in defaults. The origin of each value is kept.

use std::collections::{BTreeMap, BTreeSet};

use super::check::{self, Conflict};
use super::file::{File, Layer, VmLayer};
use super::keys::{self, Key, Values};
use super::provenance::{Effective, Origin, Provenance};
use super::report::Diagnostics;
use super::section::{Spanned, SpannedList};
use super::units::{Scalar, Tag, nearest};
use super::{hooks, windows};
use vm_autoscale_model::{PolicyKind, Select, Settings, TrustTags, VmEntry, VmId, VmSettings};

/// The profile below all other profiles.
pub const DEFAULT_PROFILE: &str = "default";

/// The settings of a VM or a profile, with the origin of each value.
pub(super) struct Resolved {
    pub(super) settings: VmSettings,
    pub(super) trace: Vec<Effective>,
}

/// The settings of the file with defaults. Conflicts are reported.
pub(super) fn settings(file: File, report: &Diagnostics) -> (Settings, Provenance) {
    let mut settings = Settings::default();
    let built_in = std::mem::take(&mut settings.select.tags);
    let mut trace = apply_layers(&keys::NODE, &[&file.node], &mut settings);
    // `trace` has the order of the file, in which `select` is between the interval and the limits of the node.
    let host = trace.split_off(1);
    settings.select = select(&file, &mut trace, built_in, settings.select.trust_tags);
    trace.extend(host);
    settings.ledger = file.ledger.settings(&mut trace);
    settings.hooks = hooks::settings(&file.hooks, &mut trace);
    settings.zone = windows::zone(&file, report);
    let policies = file.policies();
    settings.profiles = profiles(&file, &policies, report);
    let vms = file.vms.iter();
    settings.vms = vms.map(|(id, vm)| (*id, entry(&file, &policies, (*id, vm), report))).collect();
    check::selection(&file, report);
    windows::check(&file, report);
    let zone = settings.zone.clone();
    (settings, Provenance::new(file, zone, trace))
}

fn select(
    file: &File,
    trace: &mut Vec<Effective>,
    tags: Vec<String>,
    trust_tags: TrustTags,
) -> Select {
    let written = &file.select;
    let tags = tags.into_iter().map(Tag).collect();
    let tags = list("select.tags", written.tags.as_ref(), tags, trace);
    let trust = written.trust_tags.as_ref();
    let trust_tags = trust.map_or(trust_tags, |trust| trust.value);
    trace.push(Effective {
        key: "select.trust_tags".to_owned(),
        value: trust_tags.show(),
        from: origin(trust),
    });
    let vms = list("select.vms", written.vms.as_ref(), Vec::new(), trace);
    let exclude = written.exclude.as_ref();
    let exclude = list("select.exclude", exclude, Vec::new(), trace);
    Select { tags: tags.into_iter().map(|tag| tag.0).collect(), trust_tags, vms, exclude }
}

fn profiles(
    file: &File,
    policies: &[PolicyKind],
    report: &Diagnostics,
) -> BTreeMap<String, VmSettings> {
    let profile = |name: &str| {
        let (resolved, conflicts) = resolve(file, name, None);
        let owner = format!("profiles.{name}.");
        check::report(&conflicts, &owner, false, report);
        check::warnings(&resolved, &owner, report);
        check::unread_keys(policies, &resolved, &owner, name != DEFAULT_PROFILE, report);
        (name.to_owned(), resolved.settings)
    };
    profile_names(file).into_iter().map(profile).collect()
}

/// All profiles, always with `default`.
fn profile_names(file: &File) -> BTreeSet<&str> {
    let names = file.profiles.keys().map(String::as_str);
    names.chain([DEFAULT_PROFILE]).collect()
}

/// The section of a VM over its profile, or over every profile that a tag can select.
fn entry(
    file: &File,
    policies: &[PolicyKind],
    (id, vm): (VmId, &VmLayer),
    report: &Diagnostics,
) -> VmEntry {
    let owner = format!("vms.{id}.");
    let named = vm.profile.as_ref().map(|profile| profile.value.0.as_str());
    let known = profile_names(file);
    if let Some(profile) = &vm.profile
        && !known.contains(profile.value.0.as_str())
    {
        let name = profile.value.0.as_str();
        let hint = match nearest(name, known.iter().copied()) {
            Some(meant) => format!("did you mean {meant:?}?"),
            None => format!("known: {}", known.iter().copied().collect::<Vec<_>>().join(", ")),
        };
        let message = format!("there is no profile {name:?}");
        report.fault(profile.place, &profile.path, message, Some(&hint));
    }

    // Resolve the section over each possible profile, but report only for the named or the default profile.
    let candidates = known.into_iter().filter(|name| named.is_none_or(|named| named == *name));
    let all = candidates.map(|name| (name, resolve(file, name, Some(&vm.layer))));
    let all: Vec<_> = all.collect();
    let usable = all.iter().any(|(_, (_, conflicts))| conflicts.is_empty());
    let mut by_profile = BTreeMap::new();
    for (name, (resolved, conflicts)) in all {
        if name == named.unwrap_or(DEFAULT_PROFILE) {
            check::warnings(&resolved, &owner, report);
            check::unread_keys(policies, &resolved, &owner, named.is_some(), report);
            // A tag can select another profile, which may fit.
            check::report(&conflicts, &owner, usable, report);
        }
        let settings = match conflicts.first() {
            None => Ok(Box::new(resolved.settings)),
            Some(conflict) => {
                Err(format!("the VM's section does not fit the profile {name:?}: {conflict}"))
            }
        };
        by_profile.insert(name.to_owned(), settings);
    }
    VmEntry { profile: named.map(str::to_owned), by_profile }
}

/// The layers of a VM with the profile `profile`. The first layer has precedence.
pub(super) fn layers<'a>(file: &'a File, profile: &str, own: Option<&'a Layer>) -> Vec<&'a Layer> {
    let named = (profile != DEFAULT_PROFILE).then(|| file.profiles.get(profile));
    own.into_iter().chain(named.flatten()).chain(file.profiles.get(DEFAULT_PROFILE)).collect()
}

/// The settings of `profile` with those of `own` above them, and their conflicts, also while windows are open.
fn resolve(file: &File, profile: &str, own: Option<&Layer>) -> (Resolved, Vec<Conflict>) {
    let layers = layers(file, profile, own);
    let mut resolved = without_windows(profile, &layers);
    let mut conflicts = check::conflicts(&resolved);
    let windows = windows::in_effect(profile, &layers);
    for open in windows::overlapping_windows(&windows) {
        let opened = windows::opened(&layers, |window| open.contains(window.path.as_str()));
        let more = check::conflicts(&without_windows(profile, &opened)).into_iter();
        let more = more.filter(Conflict::is_of_a_window);
        let new: Vec<_> = more.filter(|new| !conflicts.contains(new)).collect();
        conflicts.extend(new);
    }
    resolved.settings.schedule = windows.into_iter().map(|(_, window)| window).collect();
    (resolved, conflicts)
}

/// The settings of `layers` without their windows.
pub(super) fn without_windows(profile: &str, layers: &[&Layer]) -> Resolved {
    let mut settings = VmSettings { profile: profile.to_owned(), ..VmSettings::default() };
    let layers: Vec<_> = layers.iter().map(|layer| &layer.values).collect();
    let trace = apply_layers(&keys::VM, &layers, &mut settings);
    settings.memory.rule.damping = settings.cpu.rule.damping;
    Resolved { settings, trace }
}

/// Sets each key in `settings` from the first layer that has the key. Returns the values with their origins.
fn apply_layers<S: 'static>(
    keys: &'static [Key<S>],
    layers: &[&Values<S>],
    settings: &mut S,
) -> Vec<Effective> {
    let mut trace = Vec::with_capacity(keys.len());
    for key in keys {
        let written = layers.iter().find_map(|values| values.get(key.name));
        let value = match written {
            Some(written) => {
                written.value.set(settings);
                written.value.shown.clone()
            }
            None => key.built_in.clone(),
        };
        trace.push(Effective { key: key.name.to_owned(), value, from: origin(written) });
    }
    trace
}

fn list<T: Scalar + Clone>(
    key: &str,
    written: Option<&SpannedList<T>>,
    built_in: Vec<T>,
    trace: &mut Vec<Effective>,
) -> Vec<T> {
    let value =
        written.map_or(built_in, |list| list.value.iter().map(|item| item.value.clone()).collect());
    let shown: Vec<_> = value.iter().map(Scalar::show).collect();
    trace.push(Effective {
        key: key.to_owned(),
        value: format!("[{}]", shown.join(", ")),
        from: origin(written),
    });
    value
}

pub(super) fn origin<T>(written: Option<&Spanned<T>>) -> Origin {
    written.map_or(Origin::BuiltIn, |written| Origin::File {
        path: written.path.clone(),
        place: written.place,
    })
}
