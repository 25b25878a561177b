//! What `prepare` and `rightsize` have done to a guest, and how its options change next. The crate is pure.
//!
//! A preparation adds words to `args`, and switches *features* such as `hotplug`. It replaces no size, so an edit of `cores`, `sockets`
//! or `memory` needs no interpretation. A command and a repair both yield a [`Change`], which one writer applies.
//!
//! Only our record, our line in the notes and our words in `args` are evidence. A VM that merely has the values of a prepared one is
//! plain, because a fleet from one template has many such likenesses.
//!
//! Up to version 0.8, a preparation overwrote `cores` or `memory`. The module `overwritten` converts such VMs.

mod awaited;
mod change;
mod commands;
mod file;
mod line;
mod migration;
mod next_start;
mod overwritten;
mod record;
mod resize;
mod sizes;
mod vcpus;
mod withheld;

use std::collections::BTreeMap;

use line::Line;
use record::PreparedOption;
use vm_autoscale_model::{AdminLimits, Identity, Resource, SizeOption, VmId};
use vm_autoscale_options::OwnArgs;

pub use change::{Applied, Change};
pub use file::GuestFile;
pub use line::place_of_line;
pub use migration::migrate;
pub use next_start::{Circumstances, Conflict, NextStart, Repair};
pub use overwritten::OldCores;
pub use record::{ForClones, PreparedRange, Record};
pub use resize::{Resize, ResizeLimits, ResizeOutcome, ResizePlan};

/// The limits for which each resource is prepared.
pub type Ranges = BTreeMap<Resource, PreparedRange>;

/// A guest with its record.
#[derive(Debug, Clone)]
pub struct Preparation<'a> {
    file: GuestFile<'a>,
    /// The record as it is stored. It can belong to an earlier guest with this VMID.
    stored: Record,
    /// The record of this guest, from any source.
    record: Record,
    source: Source,
    line: Line,
}

/// Where the record of a guest comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    Record,
    /// The record of a change that was killed after it had written the file.
    Intent,
    /// The line in the notes of a copy.
    Notes,
}

impl<'a> Preparation<'a> {
    /// The guest with this `file`, for whose VMID this record is `stored`.
    pub fn new(file: GuestFile<'a>, stored: Record) -> Self {
        let line = Line::read(&file);
        let (record, source) = own_record(&file, &stored, &line);
        Self { file, stored, record, source, line }
    }

    /// Whether the VM has our devices or overwritten sizes at its next start.
    fn has_range(&self) -> bool {
        self.file.config.next().own_args() != OwnArgs::default()
            || Resource::ALL.iter().any(|resource| self.overwritten(*resource).is_some())
    }

    /// Whether an undo has been the last word, so that `hotplug` and `args` are the admin's whatever they contain.
    fn is_undone(&self) -> bool {
        self.record.is_undone && !self.has_range()
    }

    /// The options beside `args` that have a value of `prepare` at the next start.
    fn features(&self) -> impl Iterator<Item = (&String, &PreparedOption)> {
        self.record.options.iter().filter(|(name, option)| {
            let value = self.file.configured_at_start(name);
            value != option.before && option.has(value.as_deref()) && !self.is_undone()
        })
    }

    fn feature(&self, name: &str) -> Option<&PreparedOption> {
        self.features().find_map(|(feature, option)| (feature == name).then_some(option))
    }

    /// Whether the VM has `deflate-on-oom` from `prepare` at its next start.
    fn deflates(&self) -> bool {
        self.record.deflate_on_oom
            && !self.is_undone()
            && self.file.config.next().deflate_on_oom == Some(true)
    }

    /// Whether the guest has a value of `prepare` at its next start.
    pub fn is_prepared(&self) -> bool {
        self.has_range() || self.features().next().is_some()
    }

    /// The options whose pending values this program has written.
    pub fn own_pending(&self) -> Vec<&str> {
        let mut names = self.record.own_pending(self.file.lines);
        if self.restores_vcpus() && !names.contains(&"vcpus") {
            names.push("vcpus");
        }
        names
    }

    /// Whether the configured `vcpus` of a VM with our slots are pending.
    fn restores_vcpus(&self) -> bool {
        let config = self.file.config;
        config.is_plugged_by_agent()
            && config.is_pending(SizeOption::Vcpus.name())
            && config.next().vcpus == self.file.configured.vcpus
    }

    /// The options whose pending values are a new size of `rightsize` or of an undo.
    pub fn pending_sizes(&self) -> Vec<&str> {
        self.record.pending_sizes(self.file.lines)
    }

    /// Whether the pending value of the option `name` is one of this program.
    fn waits_for(&self, name: &str) -> bool {
        let config = self.file.config;
        let has_new_args = self.deflates() || config.own_args() != config.next().own_args();
        config.is_pending(name)
            && (self.own_pending().contains(&name)
                || self.feature(name).is_some()
                || name == "args" && has_new_args)
    }

    /// Whether a value of `prepare`, `rightsize`, an undo or a repair waits for a power cycle.
    pub fn waits_for_power_cycle(&self) -> bool {
        let pending = self.file.config.pending_changes(&self.file.configured);
        pending.iter().any(|name| self.waits_for(name))
    }

    /// The limits for which the VM was last prepared. After an undo, none counts as blocked, so that none is tried again.
    pub fn ranges(&self) -> Ranges {
        let mut ranges = self.record.ranges.clone();
        for range in ranges.values_mut() {
            range.was_blocked &= !self.record.is_undone;
        }
        ranges
    }

    /// The template that a new clone names in its notes.
    pub fn template(&self) -> Option<VmId> {
        let is_new_clone = self.source == Source::Notes && !self.file.config.template;
        if is_new_clone { self.line.template } else { None }
    }

    /// The limits that a new clone gets from the record of its [template](Self::template). Users with few permissions can write notes,
    /// so the creation time, which only a copy shares, must confirm them.
    pub fn inherited(&self, template: &Record) -> Option<AdminLimits> {
        let created = self.file.config.created;
        let for_clones = template.for_clones?;
        (created.is_some() && created == template.created).then_some(for_clones.limits)
    }
}

fn is_of(record: &Record, file: &GuestFile<'_>) -> bool {
    Identity::new(&record.uuid, &record.uid).can_be(file.config.identity())
}

/// The record of the guest with this `file` and this `line`, and its source.
fn own_record(file: &GuestFile<'_>, stored: &Record, line: &Line) -> (Record, Source) {
    let mut record = if is_of(stored, file) { stored.clone() } else { Record::default() };
    let mut source = Source::Record;
    if let Some(intent) = record.intent.take()
        && intent.is_in(file)
    {
        record = intent.record;
        source = Source::Intent;
    }
    if record.is_empty() && line.text().is_some() {
        record.options.clone_from(&line.features);
        record.deflate_on_oom = line.deflate_on_oom;
        source = Source::Notes;
    }
    // A backup can be older than all that the record knows.
    for layers in &line.overwritten {
        if !record.overwritten.contains(layers)
            && (source == Source::Notes || !record.is_compared_with(file))
        {
            record.overwritten.insert(0, layers.clone());
        }
    }
    record.uuid.clone_from(&file.config.uuid);
    record.uid.clone_from(&file.config.uid);
    record.created = file.config.created;
    (record, source)
}
