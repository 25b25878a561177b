//! Recognizes the file of another autoscaler, so that `check-config` recommends the import instead of listing faults.

use std::collections::BTreeMap;

use super::fault::ConfigLayer;
use super::parse::{Node, Value, tree};
use super::report::Diagnostics;

/// A tool whose configuration can be converted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::Display)]
pub enum OldTool {
    /// The predecessor.
    #[strum(serialize = "proxmox-vm-autoscale")]
    Vms,
    /// The tool for containers of the same author.
    #[strum(serialize = "proxmox-lxc-autoscale")]
    Containers,
}

impl OldTool {
    /// The tool whose configuration is in `bytes`.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        // The faults are not shown, so the report needs no known keys.
        let report = Diagnostics::new(BTreeMap::new);
        Self::from_tree(&tree(str::from_utf8(bytes).ok()?, ConfigLayer::Node, &report)?)
    }

    /// The tool that reads the file `root`.
    pub fn from_tree(root: &Node) -> Option<Self> {
        let Value::Map(entries) = &root.value else {
            return None;
        };
        let has = |name: &&str| entries.iter().any(|entry| entry.key.starts_with(name));
        let mut tools = [Self::Vms, Self::Containers].into_iter();
        tools.find(|tool| tool.sections().iter().any(has))
    }

    /// The names, or the beginnings of the names, of the top-level sections that identify the tool's file.
    pub fn sections(self) -> &'static [&'static str] {
        match self {
            Self::Vms => {
                &["scaling_thresholds", "scaling_limits", "proxmox_hosts", "virtual_machines"]
            }
            Self::Containers => &["DEFAULT", "TIER_"],
        }
    }

    pub fn service(self) -> &'static str {
        match self {
            Self::Vms => "vm_autoscale",
            Self::Containers => "lxc_autoscale",
        }
    }
}
