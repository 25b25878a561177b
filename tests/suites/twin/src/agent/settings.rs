//! The settings of the agent: those of the README on an ordinary day, and a profile for each tag on the others.

use std::path::Path;

use vm_autoscale_config::{NotifySection, Section};
use vm_autoscale_model::{
    CpuMethod, MemoryMethod, Mode, Percent, Percentage, PolicyKind, Settings, Shrink, VmEntry,
    VmSettings,
};

use crate::day::{Day, Listing, System};
use crate::world::vm_id;

/// The VM that the README's files let grow.
const EXAMPLE: u32 = 117;

pub(super) fn of(day: &Day) -> Settings {
    if day.is_ordinary() {
        return from_readme(day);
    }
    let mut settings = with_profiles();
    // The admin has asked for a ceiling in each Linux VM that cannot have virtio-mem.
    let mut with_ceiling = settings.profiles.clone();
    for profile in with_ceiling.values_mut() {
        if profile.memory.method == MemoryMethod::Auto {
            profile.memory.method = MemoryMethod::Balloon;
        }
    }
    let by_profile = with_ceiling.into_iter().map(|(name, own)| (name, Ok(Box::new(own))));
    let entry = VmEntry { profile: None, by_profile: by_profile.collect() };
    let vms =
        day.guests.iter().filter(|guest| guest.system == System::Linux && guest.plugs.is_none());
    settings.vms.extend(vms.map(|guest| (vm_id(guest.id), entry.clone())));
    settings
}

/// The README's files have no section `notify`.
struct NoChannels;

impl NotifySection for NoChannels {
    fn every_section() -> String {
        "{}".to_owned()
    }

    fn is_one_value(_: &[&str]) -> bool {
        false
    }

    fn read(_: Section<'_>) -> Self {
        Self
    }
}

/// The file of the quick start, and the one with which all guests share the node.
fn readme_files() -> [Settings; 2] {
    let mut blocks = include_str!("../../../../../README.md").split("```yaml\n").skip(1);
    std::array::from_fn(|_| {
        let (text, _) = blocks.next().unwrap().split_once("```").unwrap();
        let read = vm_autoscale_config::read::<NoChannels>(text.as_bytes(), Path::new("README.md"));
        read.unwrap().settings
    })
}

/// The README's settings with the VMIDs of `day`.
fn from_readme(day: &Day) -> Settings {
    let [mut settings, sharing] = readme_files();
    let has = |listing| day.guests.iter().any(|guest| guest.listing == Some(listing));
    let example = if has(Listing::Shares) { &sharing } else { &settings };
    let grows = example.vms[&vm_id(EXAMPLE)].clone();
    let shares = VmEntry {
        profile: None,
        by_profile: [("default".to_owned(), Ok(Box::new(sharing.profiles["default"].clone())))]
            .into(),
    };

    if let Some(percent) = day.max_memory {
        settings.host.max_memory = Percent::whole(percent as u32);
        settings.host.is_max_memory_written = true;
    }
    settings.vms.clear();
    for guest in &day.guests {
        match guest.listing {
            Some(Listing::Grows) => settings.vms.insert(vm_id(guest.id), grows.clone()),
            Some(Listing::Shares) => settings.vms.insert(vm_id(guest.id), shares.clone()),
            Some(Listing::Pattern) | None => None,
        };
    }
    settings.select.vms = if has(Listing::Shares) || has(Listing::Pattern) {
        sharing.select.vms
    } else {
        settings.vms.keys().map(|vm| (*vm).into()).collect()
    };
    settings
}

fn with_profiles() -> Settings {
    let mut settings = Settings::default();
    let mut large = settings.profiles["default"].clone();
    let twice = Percentage::try_from("200%".to_owned()).ok();
    (large.profile, large.relative.cpu_max, large.relative.memory_max) =
        ("large".to_owned(), twice, twice);
    large.memory.grow_for_cache = true;
    let by_threshold = VmSettings {
        profile: "threshold".to_owned(),
        policy: PolicyKind::Threshold,
        ..large.clone()
    };
    settings.profiles.insert(by_threshold.profile.clone(), by_threshold);
    let mut preparing =
        VmSettings { profile: "preparing".to_owned(), prepare: true, ..large.clone() };
    preparing.cpu.rule.shrink = Shrink::Always;
    settings.profiles.extend([large, preparing].map(|own| (own.profile.clone(), own)));
    let mut shrinking = settings.profiles["default"].clone();
    (shrinking.profile, shrinking.shrink) = ("shrinking".to_owned(), Shrink::Always);
    settings.profiles.insert(shrinking.profile.clone(), shrinking);
    let mut fixed = settings.profiles["default"].clone();
    let recommending =
        VmSettings { profile: "recommending".to_owned(), mode: Mode::Recommend, ..fixed.clone() };
    fixed.profile = "fixed".to_owned();
    fixed.cpu.method = CpuMethod::Off;
    fixed.memory.method = MemoryMethod::Off;
    settings.profiles.extend([recommending, fixed].map(|own| (own.profile.clone(), own)));
    settings
}
