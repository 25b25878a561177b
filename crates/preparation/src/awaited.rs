//! The pending values that this program has written, until the VM has started with them.
//!
//! A value that is neither pending nor active has been dropped, by Revert or by a tool that sets the active value again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Preparation;
use vm_autoscale_model::Resource;
use vm_autoscale_options::VmConfig;
use vm_autoscale_options::config_file::ConfigLines;

/// The options that give a resource its range.
const fn options(resource: Resource) -> &'static [&'static str] {
    match resource {
        Resource::Cpu => &["args"],
        Resource::Memory => &["args", "numa", "hotplug"],
    }
}

/// The `value` of the option `name` as the record has it. `args` can hold secrets, so only its digest is stored.
pub(crate) fn as_stored(name: &str, value: Option<&str>) -> Option<String> {
    let value = value?;
    Some(if name == "args" {
        sha1_smol::Sha1::from(value).digest().to_string()
    } else {
        value.to_owned()
    })
}

/// The stored part.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Awaited {
    /// See [`as_stored`]; `None` is a pending deletion.
    values: BTreeMap<String, Option<String>>,
    /// The `vmgenid` beside these values. A rollback drops them too, but replaces it.
    generation: Option<String>,
    /// Whether our `args` were built from the active ones, and not from pending ones of the admin.
    follows_active_args: bool,
}

impl Awaited {
    pub(crate) fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    /// Forgets the values that a VM with `config` and `lines` has got, or has lost in a rollback.
    pub(crate) fn settle(&mut self, config: &VmConfig, lines: &ConfigLines) {
        self.values.retain(|name, value| as_stored(name, lines.active(name)) != *value);
        if self.is_empty() || self.generation != config.generation {
            *self = Self::default();
        }
    }

    /// Forgets the dropped values of `resource`, because a new preparation replaces them.
    pub(crate) fn forget_dropped(&mut self, resource: Resource, lines: &ConfigLines) {
        self.values.retain(|name, _| {
            !options(resource).contains(&name.as_str()) || is_pending(name, lines)
        });
    }

    /// Stores the values that a write has made pending, by changing the lines `before` to those `after`, which have this `config`.
    pub(crate) fn record_write(
        &mut self,
        before: &ConfigLines,
        after: &ConfigLines,
        config: &VmConfig,
    ) {
        if before.at_next_start("args") != after.at_next_start("args") {
            self.follows_active_args = !is_pending("args", before) || self.has_own_args(before);
        }
        for name in Resource::ALL.into_iter().flat_map(options) {
            let value = after.at_next_start(name);
            if value != before.at_next_start(name) {
                self.values.insert((*name).to_owned(), as_stored(name, value));
            }
        }
        self.generation.clone_from(&config.generation);
        self.settle(config, after);
    }

    /// Whether the pending `args` in `lines` differ from the active ones only by this program's words.
    pub(crate) fn has_own_args(&self, lines: &ConfigLines) -> bool {
        let pending = as_stored("args", lines.at_next_start("args"));
        self.follows_active_args
            && is_pending("args", lines)
            && self.values.get("args") == Some(&pending)
    }
}

fn is_pending(name: &str, lines: &ConfigLines) -> bool {
    lines.at_next_start(name) != lines.active(name)
}

impl Preparation<'_> {
    /// Whether the admin has taken the preparation of `resource` back, by an undo, by Revert, or with CPU hotplug.
    pub fn is_declined(&self, resource: Resource) -> bool {
        let mut awaited = self.record.awaited.clone();
        awaited.settle(self.file.config, self.file.lines);
        let is_dropped =
            |name: &&str| awaited.values.contains_key(*name) && !is_pending(name, self.file.lines);
        let has_own_hotplug = resource == Resource::Cpu && self.record.has_own_cpu_hotplug;
        self.record.is_undone || has_own_hotplug || options(resource).iter().any(is_dropped)
    }
}
