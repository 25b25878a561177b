//! The capabilities of each method of a running guest, and the settings that would extend them.

use crate::{Amount, CapabilityCause, Cores, Method, Mib};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The capability of one method of one guest, from the state of the running guest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(tag = "can", rename_all = "snake_case")]
pub enum Capability {
    /// The method moves while the guest runs.
    Now {
        /// The smallest size.
        least: Amount,
        /// The largest size.
        most: Amount,
        /// Whether the method can also shrink. Some guests release nothing.
        shrinks: bool,
    },
    /// The method moves after these settings are made and the guest was powered off and on.
    AfterPowerCycle {
        /// The reason why the method does not move now.
        why: CapabilityCause,
        /// The settings to make.
        set: Vec<Setting>,
    },
    /// The method does not move, and a power cycle does not change that.
    No { why: CapabilityCause },
}

/// Whether a VM starts with the settings that it has.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Start {
    /// No rule prevents the start.
    #[default]
    Starts,
    /// The VM starts only with the advised options.
    NeedsRepair,
    /// The VM does not start, and no option is advised.
    Refused,
    /// QEMU can refuse the start, and no option is advised.
    Unknown,
}

impl Capability {
    /// A method that does not move because of `why`.
    pub fn blocked_by(why: impl Into<CapabilityCause>) -> Self {
        Self::No { why: why.into() }
    }

    /// The reason why the method does not move now; `None` if it moves.
    pub fn obstacle(&self) -> Option<&CapabilityCause> {
        match self {
            Self::Now { .. } => None,
            Self::AfterPowerCycle { why, .. } | Self::No { why } => Some(why),
        }
    }

    /// Whether the method can shrink now.
    pub fn shrinks(&self) -> bool {
        matches!(self, Self::Now { shrinks: true, .. })
    }
}

/// An option of a VM and the value that it should have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Setting {
    pub option: String,
    pub value: String,
}

impl Setting {
    pub fn new(option: &str, value: impl fmt::Display) -> Self {
        Self { option: option.to_owned(), value: value.to_string() }
    }

    /// The option that the setting changes, and its value; `None` for `--delete`.
    pub fn target(&self) -> (&str, Option<&str>) {
        match self.option.as_str() {
            "delete" => (&self.value, None),
            option => (option, Some(&self.value)),
        }
    }
}

/// The capabilities of all methods of one guest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Capabilities {
    /// vCPUs, by hot-plug.
    pub vcpus: Capability,
    /// The CPU limit.
    pub cpulimit: Capability,
    /// The balloon.
    pub balloon: Capability,
    /// DIMMs, by hot-plug.
    pub dimm: Capability,
    /// The virtio-mem device; `None` if the VM runs without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtio_mem: Option<Capability>,
    /// The methods of a container. Empty for a VM.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub container: BTreeMap<Method, Capability>,
    /// The memory sizes that DIMMs can reach, in ascending order. Empty if DIMMs cannot be plugged.
    pub sizes: Arc<[Mib]>,
    /// Differences between the configuration and the running guest, as sentences. The running guest is right.
    pub disagreements: Vec<String>,
}

impl Capabilities {
    /// The methods of the guest's kind with their capabilities.
    pub fn methods(&self) -> Vec<(Method, &Capability)> {
        if !self.container.is_empty() {
            return self.container.iter().map(|(l, can)| (*l, can)).collect();
        }
        let mut methods = vec![
            (Method::Vcpus, &self.vcpus),
            (Method::Cpulimit, &self.cpulimit),
            (Method::Balloon, &self.balloon),
            (Method::Dimm, &self.dimm),
        ];
        methods.extend(self.virtio_mem.iter().map(|can| (Method::VirtioMem, can)));
        methods
    }

    /// The capabilities of a guest whose methods are unknown because of `why`.
    pub fn none(why: impl Into<CapabilityCause>) -> Self {
        let blocked = Capability::blocked_by(why);
        let no = || blocked.clone();
        Self {
            vcpus: no(),
            cpulimit: no(),
            balloon: no(),
            dimm: no(),
            virtio_mem: None,
            container: BTreeMap::new(),
            sizes: Arc::default(),
            disagreements: Vec::new(),
        }
    }
}

impl Amount {
    /// Whole vCPUs.
    pub fn vcpus(count: u32) -> Self {
        Self::Cpu(Cores::whole(count))
    }
}
