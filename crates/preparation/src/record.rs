//! The record of what `prepare` and `rightsize` have written to a guest, `/etc/pve/vm-autoscale/prepared/<vmid>.json`.
//!
//! The record is written before the guest changes, so a command that is killed can be repeated or undone. It outlasts a release and
//! an undo, because a snapshot can bring earlier values back. It holds only a digest of `args`, which can hold secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::awaited::{Awaited, as_stored};
use crate::file::{GuestFile, Values, parse, resource_of};
use crate::withheld::Withheld;
use vm_autoscale_model::{
    AdminLimits, Amount, Format, Method, Moment, Resource, SizeOption, SizeValue, Stored, VmId,
};
use vm_autoscale_options::config_file::ConfigLines;

/// The stored record of one guest.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// Distinguishes the guest from a later one with the same VMID.
    pub(crate) uuid: Option<String>,
    pub(crate) uid: Option<String>,
    /// The creation time of the VM, which its clones have too.
    #[serde(default)]
    pub(crate) created: Option<u64>,
    /// The sizes that versions up to 0.8 have overwritten, the newest last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) overwritten: Vec<Layers>,
    /// Whether the VM has been converted, or found to have none of them.
    #[serde(default)]
    pub(crate) is_compared: bool,
    /// The `vmgenid` at the last write. A rollback and a restore replace it.
    #[serde(default)]
    pub(crate) generation: Option<String>,
    /// The last `rightsize` of each resource, or its undo.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) resized: BTreeMap<Resource, SizeChange>,
    /// `hotplug`, `numa` and `balloon`, if `prepare` has changed them.
    pub(crate) options: BTreeMap<String, PreparedOption>,
    /// The admin's `cpulimit` from before the preparation for `cpu.method: cpulimit`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cpulimit_before: Option<String>,
    /// Whether the admin has put `cpu` into `hotplug` after the VM had got its slots. Only a command takes it out again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_own_cpu_hotplug: bool,
    /// Whether `prepare` added `deflate-on-oom` to `args`.
    pub(crate) deflate_on_oom: bool,
    /// Whether the last command was `prepare --undo`.
    #[serde(default)]
    pub(crate) is_undone: bool,
    /// Whether the agent has taken memory hotplug back, because the guest did not use its DIMMs. Only a command sets it again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_failed_dimms: bool,
    /// The last value of each option that was written to the file without `qm`.
    #[serde(default)]
    pub(crate) written: BTreeMap<String, Written>,
    /// The limits of the last finished preparation. They outlast an undo.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) ranges: BTreeMap<Resource, PreparedRange>,
    #[serde(default, skip_serializing_if = "Awaited::is_empty")]
    pub(crate) awaited: Awaited,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) withheld: Option<Box<Withheld>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) for_clones: Option<ForClones>,
    /// A change that has begun.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) intent: Option<Box<Intent>>,
}

/// What a prepared template passes on to its clones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForClones {
    /// The template itself, which its notes name.
    pub template: VmId,
    /// Its own limits that are percentages, and its maximum for the CPU. Those of a profile apply to a clone anyway.
    pub limits: AdminLimits,
}

/// The record that applies as soon as the guest has these values at its next start.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Intent {
    pub(crate) values: BTreeMap<String, Option<String>>,
    pub(crate) record: Record,
    /// The new sizes, which the baseline may still lack.
    #[serde(default)]
    pub(crate) sizes: Vec<Values>,
}

impl Intent {
    pub(crate) fn is_in(&self, file: &GuestFile<'_>) -> bool {
        let mut values = self.values.iter();
        values.all(|(name, value)| as_stored(name, file.lines.at_next_start(name)) == *value)
    }
}

/// One change by `rightsize` or its undo.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct SizeChange {
    pub(crate) at: Moment,
    pub(crate) from: Amount,
    pub(crate) to: Amount,
    pub(crate) before: Layers,
    pub(crate) after: Layers,
    pub(crate) is_undo: bool,
}

/// The options of one resource in the file, and as the admin has chosen them. They differ only if a preparation has overwritten them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layers {
    #[serde(rename = "actual")]
    pub(crate) written: Values,
    pub(crate) plain: Values,
}

impl Layers {
    pub(crate) fn plain(values: Values) -> Self {
        Self { written: values.clone(), plain: values }
    }

    pub(crate) fn resource(&self) -> Resource {
        resource_of(&self.written)
    }
}

/// An option that `prepare` has changed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PreparedOption {
    /// The value without `prepare`; `None` if the option was not set.
    pub(crate) before: Option<String>,
    /// The values of each `prepare` since then. An empty one is a deletion.
    #[serde(rename = "staged")]
    pub(crate) values: BTreeSet<String>,
}

impl PreparedOption {
    pub(crate) fn has(&self, value: Option<&str>) -> bool {
        self.values.contains(value.unwrap_or_default())
    }
}

/// A value that was written without `qm`. `None` means that the option is not set.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Written {
    /// The active value beside it.
    pub(crate) from: Option<String>,
    pub(crate) to: Option<String>,
    /// The value that the running guest has without the agent's scaling.
    #[serde(default)]
    pub(crate) configured: SizeValue,
    /// Whether `to` was pending, and a command of the agent has replaced it.
    pub(crate) is_overwritten: bool,
    /// The active values before `from`, which the agent may have seen last.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) earlier: Vec<Option<String>>,
}

/// The limits for which a resource was prepared. With `prepare: true`, the agent restores what a tool takes away.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PreparedRange {
    pub min: Option<Amount>,
    pub max: Option<Amount>,
    pub method: Method,
    /// Whether an obstacle, such as a silent balloon driver, prevented all growth.
    pub was_blocked: bool,
    /// The recent times at which the agent has prepared the VM for these limits again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub repeated: Vec<Moment>,
}

impl Stored for Record {
    const FORMAT: Format = Format::Preparation;
}

impl Record {
    /// Whether this program has changed `option` `from` one value `to` another, at once or with a power cycle. That is no manual edit.
    pub fn explains(&self, option: SizeOption, from: SizeValue, to: SizeValue) -> bool {
        let is = |value: SizeValue, text: &Option<String>| parse(option, text.as_deref()) == value;
        let explains = |entry: &Written| {
            let mut before = entry.earlier.iter().chain([&entry.from]);
            before.any(|text| is(from, text)) && (is(to, &entry.to) || is(to, &entry.from))
        };
        let intended = self.intent.as_ref().map(|intent| &intent.record);
        let mut records = [self].into_iter().chain(intended);
        records.any(|record| record.written.get(option.name()).is_some_and(explains))
    }

    /// Whether the record says nothing about the options.
    pub(crate) fn is_empty(&self) -> bool {
        self.overwritten.is_empty()
            && self.options.is_empty()
            && self.ranges.is_empty()
            && !self.is_undone
            && !self.is_compared
    }

    /// Whether no rollback or restore can have brought overwritten sizes back since they were last looked for.
    pub(crate) fn is_compared_with(&self, file: &GuestFile<'_>) -> bool {
        self.is_compared && self.generation == file.config.generation
    }

    /// The options whose pending values in `lines` this program has written.
    pub(crate) fn own_pending<'a>(&'a self, lines: &ConfigLines) -> Vec<&'a str> {
        let waits = |(name, written): &(&String, &Written)| {
            let next = lines.at_next_start(name);
            next != lines.active(name) && next == written.to.as_deref()
        };
        self.written.iter().filter(waits).map(|(name, _)| name.as_str()).collect()
    }

    /// Those of them that are a new size, and do not only take the agent's scaling back.
    pub(crate) fn pending_sizes<'a>(&'a self, lines: &ConfigLines) -> Vec<&'a str> {
        let is_new = |name: &&str| {
            let both = crate::file::option_named(name).zip(self.written.get(*name));
            both.is_some_and(|(option, written)| {
                parse(option, written.to.as_deref()) != written.configured
            })
        };
        self.own_pending(lines).into_iter().filter(is_new).collect()
    }

    /// Stores that a command of the agent is about to set the options with these `names` in a guest with `lines`. Returns those
    /// whose pending values are a new size, so that a repair writes them again.
    pub fn mark_overwritten(&mut self, lines: &ConfigLines, names: &[&str]) -> Vec<String> {
        let pending = self.pending_sizes(lines).into_iter();
        let marked: Vec<String> =
            pending.filter(|name| names.contains(name)).map(str::to_owned).collect();
        for (name, written) in &mut self.written {
            written.is_overwritten |= marked.contains(name);
        }
        marked
    }
}
