//! The origin of each setting, and the effective settings of a VM at a given time.

use std::fmt;

use serde::Serialize;

use super::fault::{ConfigLayer, Place};
use super::file::File;
use super::resolve::{DEFAULT_PROFILE, layers, origin, without_windows};
use super::windows::{self, WindowLayer};
use vm_autoscale_model::{Days, Moment, Overrides, TimeOfDay, VmId, Window, Zone};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, schemars::JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Origin {
    BuiltIn,
    /// The VM's tag.
    Tag,
    File {
        /// The key: `profiles.big.cpu.max`.
        path: String,
        #[serde(flatten)]
        place: Place,
    },
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BuiltIn => f.pad("built-in default"),
            Self::Tag => f.pad("tag of the VM"),
            Self::File { path, place } => {
                let whose = match place.layer {
                    ConfigLayer::Node => "",
                    ConfigLayer::Cluster => "the cluster's ",
                };
                f.pad(&format!("{whose}{path}, line {}", place.line))
            }
        }
    }
}

/// An effective value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, schemars::JsonSchema)]
pub struct Effective {
    /// The key: `cpu.max`, or the full path for settings of the node: `host.max_cpu`.
    pub key: String,
    /// The value in the notation of the file.
    pub value: String,
    pub from: Origin,
}

/// The effective settings of a VM at one time.
#[derive(Debug, Clone, PartialEq)]
pub struct EffectiveVm {
    pub settings: Vec<Effective>,
    /// The windows of the schedule, open and closed ones.
    pub windows: Vec<EffectiveWindow>,
}

/// A window of the schedule.
#[derive(Debug, Clone, PartialEq, Serialize, schemars::JsonSchema)]
#[serde(into = "PrintedWindow")]
#[schemars(with = "PrintedWindow")]
pub struct EffectiveWindow {
    /// The window with its effective settings.
    pub window: Window,
    /// The time at which an open window closes.
    pub open_until: Option<Moment>,
    /// The place of the window.
    pub from: Origin,
}

/// A window in the output for programs, where `from` is the origin, as for each setting.
#[derive(Serialize, schemars::JsonSchema)]
struct PrintedWindow {
    /// The name in the configuration.
    name: String,
    /// The days on which the window opens.
    days: Days,
    /// The time at which the window opens.
    opens: TimeOfDay,
    /// The time at which the window closes.
    to: TimeOfDay,
    /// The settings while the window is open.
    sets: Overrides,
    /// The end of the window, if it is open.
    open_until: Option<Moment>,
    /// The place of the window.
    from: Origin,
}

impl From<EffectiveWindow> for PrintedWindow {
    fn from(of: EffectiveWindow) -> Self {
        Self {
            name: of.window.name,
            days: of.window.days,
            opens: of.window.from,
            to: of.window.to,
            sets: of.window.sets,
            open_until: of.open_until,
            from: of.from,
        }
    }
}

/// The origins of all effective values.
#[derive(Debug, Clone)]
pub struct Provenance {
    file: File,
    zone: Zone,
    node: Vec<Effective>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("there is no profile {0:?}")]
pub struct NoProfile(String);

impl Provenance {
    pub(super) fn new(file: File, zone: Zone, node: Vec<Effective>) -> Self {
        Self { file, zone, node }
    }

    /// Adds settings of the node.
    pub(super) fn extended(mut self, node: Vec<Effective>) -> Self {
        self.node.extend(node);
        self
    }

    /// The settings of the node itself.
    pub fn node(&self) -> &[Effective] {
        &self.node
    }

    /// The settings of the VM `id` with `profile` while no window is open.
    pub fn without_windows(&self, id: VmId, profile: &str) -> Vec<Effective> {
        let own = self.file.vms.get(&id);
        let layers = layers(&self.file, profile, own.map(|vm| &vm.layer));
        without_windows(profile, &layers).trace
    }

    /// The settings of the VM `id` at the time `now` with their origins; the first one is the profile.
    ///
    /// `tagged` is the profile that the VM's tag selects. A profile in the VM's section takes precedence.
    pub fn vm(
        &self,
        id: VmId,
        tagged: Option<&str>,
        now: Moment,
    ) -> Result<EffectiveVm, NoProfile> {
        let own = self.file.vms.get(&id);
        let written = own.and_then(|vm| vm.profile.as_ref());
        let profile =
            written.map(|profile| profile.value.0.as_str()).or(tagged).unwrap_or(DEFAULT_PROFILE);
        if profile != DEFAULT_PROFILE && !self.file.profiles.contains_key(profile) {
            return Err(NoProfile(profile.to_owned()));
        }
        let from = match (written, tagged) {
            (None, Some(_)) => Origin::Tag,
            _ => origin(written),
        };
        let mut all =
            vec![Effective { key: "profile".to_owned(), value: profile.to_owned(), from }];

        // Only open windows affect the values, but the schedule also lists the closed ones.
        let layers = layers(&self.file, profile, own.map(|vm| &vm.layer));
        let open = |window: &WindowLayer| window.is_open(now, &self.zone);
        all.extend(without_windows(profile, &windows::opened(&layers, open)).trace);
        let scheduled = |(written, window): (&WindowLayer, Window)| EffectiveWindow {
            open_until: window.open_until(now, &self.zone),
            from: Origin::File { path: written.path.clone(), place: written.place },
            window,
        };
        let windows = windows::in_effect(profile, &layers);
        let windows = windows.into_iter().map(scheduled).collect();
        Ok(EffectiveVm { settings: all, windows })
    }
}
