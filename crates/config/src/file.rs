//! Reads the whole file: the sections, with the keys of the table in `keys`.

use std::collections::BTreeMap;

use super::fault::ConfigLayer;
use super::form::KeySpec;
use super::hooks::{self, Hooks};
use super::keys::{self, Values};
use super::ledger::{self, Ledger};
use super::load::NotifySection;
use super::parse;
use super::report::Diagnostics;
use super::section::{Section, Spanned, SpannedList};
use super::units::{ProfileName, Scalar, Tag};
use super::windows::{self, WindowLayer};
use vm_autoscale_model::{PolicyKind, Settings, TrustTags, VmId, VmPattern, VmSettings};

/// The maximum number of profiles.
const PROFILES: usize = 64;
/// The maximum number of VMs. Each section of a VM is resolved over each profile; the clusters of Proxmox VE are
/// smaller.
pub const MOST_VMS: usize = 4096;

/// The content of the file, without defaults.
#[derive(Debug, Clone)]
pub(super) struct File {
    pub(super) node: Values<Settings>,
    pub(super) select: Select,
    pub(super) ledger: Ledger,
    pub(super) hooks: Hooks,
    pub(super) profiles: BTreeMap<String, Layer>,
    pub(super) vms: BTreeMap<VmId, VmLayer>,
}

#[derive(Debug, Clone)]
pub(super) struct Select {
    pub(super) tags: Option<SpannedList<Tag>>,
    pub(super) trust_tags: Option<Spanned<TrustTags>>,
    pub(super) vms: Option<SpannedList<VmPattern>>,
    pub(super) exclude: Option<SpannedList<VmPattern>>,
}

/// The section of a VM: the profile, and the settings that override the profile.
#[derive(Debug, Clone)]
pub(super) struct VmLayer {
    pub(super) profile: Option<Spanned<ProfileName>>,
    pub(super) layer: Layer,
}

/// The settings of a profile or of a VM's section.
#[derive(Debug, Clone, Default)]
pub(super) struct Layer {
    pub(super) values: Values<VmSettings>,
    pub(super) windows: Vec<WindowLayer>,
}

impl File {
    /// The settings of all profiles and VMs.
    pub(super) fn layers(&self) -> impl Iterator<Item = &Layer> {
        let own = self.vms.values().map(|vm| &vm.layer);
        self.profiles.values().chain(own)
    }

    /// The policies that the file names, without duplicates.
    pub(super) fn policies(&self) -> Vec<PolicyKind> {
        let all = self.layers().flat_map(|layer| {
            let windows = layer.windows.iter().map(|window| &window.layer.values);
            windows.chain([&layer.values])
        });
        let mut policies = Vec::new();
        for policy in all.filter_map(|values| values.get("policy")) {
            // If a program fails, the policy adaptive decides.
            let policy = PolicyKind::read(&policy.value.shown).unwrap_or(PolicyKind::Adaptive);
            if !policies.contains(&policy) {
                policies.push(policy);
            }
        }
        policies
    }
}

/// The maximum number of combinations. A VM's section without a profile is resolved over each profile, because the VM's
/// tag selects one.
const COMBINATIONS: usize = 32_768;

/// Reads the file from its root section. `N` reads the section `notify`.
pub(super) fn read<N: NotifySection>(mut root: Section<'_>) -> (File, N) {
    let mut file = File {
        node: keys::read(&mut root, &keys::NODE),
        select: select(root.section("select")),
        ledger: ledger::read(root.section("ledger")),
        hooks: hooks::read(root.section("hooks")),
        profiles: root
            .section("profiles")
            .subsections::<ProfileName>("NAME", PROFILES)
            .into_iter()
            .map(|(name, mut section)| {
                let layer = layer(&mut section);
                section.finish();
                (name.value.0, layer)
            })
            .collect(),
        vms: root
            .section("vms")
            .subsections::<VmId>("VMID", MOST_VMS)
            .into_iter()
            .map(|(id, section)| (id.value, vm(section)))
            .collect(),
    };

    // A VM's section without a profile is resolved over every profile, so limit that work.
    let open = file.vms.values().filter(|vm| vm.profile.is_none()).count();
    let profiles = file.profiles.len();
    if open * profiles > COMBINATIONS {
        let message = format!(
            "too many combinations of {open} sections without the key \"profile\" and {profiles} profiles: add the key \
             \"profile\" to each section"
        );
        root.fault("vms", message);
        file.vms.clear();
    }

    let notify = N::read(root.section("notify"));
    root.finish();
    (file, notify)
}

fn select(mut section: Section<'_>) -> Select {
    let select = Select {
        tags: section.list("tags"),
        trust_tags: section.value("trust_tags"),
        vms: section.list("vms"),
        exclude: section.list("exclude"),
    };
    section.finish();
    select
}

fn vm(mut section: Section<'_>) -> VmLayer {
    let vm = VmLayer { profile: section.value("profile"), layer: layer(&mut section) };
    section.finish();
    vm
}

fn layer(section: &mut Section<'_>) -> Layer {
    Layer { values: keys::read(section, &keys::VM), windows: windows::read(section) }
}

/// A file with all sections except `notify`.
const EVERY_SECTION: &str = "profiles: {default: {policy: {}, schedule: {a: {}}}}\nvms: {100: {policy: {}, schedule: {a: {}}}}\nledger: {prices: {default: {2026-01-01: {}}}}\nhooks: {ci: {}}\nnotify: ";

/// All keys of the file with their expected values: `profiles.NAME.cpu.max` → `a number of cores …`.
pub fn known_keys<N: NotifySection>() -> BTreeMap<String, KeySpec> {
    let report = Diagnostics::key_collector();
    let text = format!("{EVERY_SECTION}{}", N::every_section());
    if let Some(node) = parse::tree(&text, ConfigLayer::Node, &report) {
        read::<N>(Section::root(&node, &report));
    }
    report.keys()
}
