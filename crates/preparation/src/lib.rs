//! What `prepare` and `rightsize` have done to a guest, and how its options change next. The crate is pure.
//!
//! A preparation raises `cores` or `memory` to a *ceiling*, and lets a *holder* keep the VM at its size: `vcpus`, `cpulimit`, or
//! `balloon` with `shares: 0`. Each set of values that this program writes is an *edition*, which also has the admin's plain values.
//!
//! [`Preparation::new`] compares the file with these editions, and gives each resource one state. All questions are answered from
//! that state. A command, an edit and a repair differ only in the edition that they want, and one writer turns the difference into
//! a [`Change`].
//!
//! A virtio-mem device needs no edition, because it replaces no value of the admin.
//!
//! Only our record, our line in the notes and our device in `args` are evidence. A VM that merely has the values of a prepared one is plain, because a
//! fleet from one template has many such likenesses.

mod awaited;
mod change;
mod commands;
mod file;
mod line;
mod migration;
mod next_start;
mod record;
mod resize;
mod sizes;
mod state;
mod withheld;

use std::collections::BTreeMap;

use line::Line;
use record::{History, PreparedOption};
use state::{Classified, Evidence, Source, State};
use vm_autoscale_model::{AdminLimits, Identity, Resource, VmId};

pub use change::{Applied, Change, Notes};
pub use commands::SizeEdit;
pub use file::GuestFile;
pub use line::place_of_line;
pub use migration::migrate;
pub use next_start::{Circumstances, Conflict, NextStart, Repair};
pub use record::{ForClones, PreparedRange, Record};
pub use resize::{Resize, ResizeLimits, ResizeOutcome, ResizePlan};

/// The limits for which each resource is prepared.
pub type Ranges = BTreeMap<Resource, PreparedRange>;

/// A guest with the state of each resource.
#[derive(Debug, Clone)]
pub struct Preparation<'a> {
    file: GuestFile<'a>,
    /// The record as it is stored. It can belong to an earlier guest with this VMID.
    stored: Record,
    /// The record of this guest, with histories from any source.
    record: Record,
    source: Source,
    /// The template that the notes name.
    template: Option<VmId>,
    cpu: Classified,
    memory: Classified,
}

impl<'a> Preparation<'a> {
    /// Classifies the guest with this `file`, for whose VMID this record is `stored`.
    pub fn new(file: GuestFile<'a>, stored: Record) -> Self {
        let line = Line::read(&file);
        let (record, source) = own_record(&file, &stored, &line);
        let [cpu, memory] = Resource::ALL.map(|resource| {
            let history = record.histories.get(&resource);
            let evidence = Evidence {
                file: &file,
                record: &record,
                source,
                history: history.unwrap_or(&NO_HISTORY),
                noted: line.editions.get(&resource).map_or(&[], Vec::as_slice),
                resource,
            };
            evidence.classify()
        });
        Self {
            file,
            stored,
            record,
            source,
            template: line.template,
            cpu,
            memory,
        }
    }

    fn classified(&self, resource: Resource) -> &Classified {
        match resource {
            Resource::Cpu => &self.cpu,
            Resource::Memory => &self.memory,
        }
    }

    /// The history of `resource` before the file was compared with it.
    fn stored_history(&self, resource: Resource) -> Option<&History> {
        self.record.histories.get(&resource)
    }

    fn state(&self, resource: Resource) -> &State {
        &self.classified(resource).state
    }

    /// Whether an undo has been the last word, so that `hotplug` and `args` are the admin's whatever they contain.
    fn is_undone(&self) -> bool {
        self.record.is_undone && !Resource::ALL.iter().any(|it| self.state(*it).is_prepared())
    }

    /// The options beside the sizes that have a value of `prepare` at the next start.
    fn features(&self) -> impl Iterator<Item = (&String, &PreparedOption)> {
        self.record.options.iter().filter(|(name, option)| {
            let value = self.file.lines.at_next_start(name);
            value.is_some_and(|value| option.values.contains(value)) && !self.is_undone()
        })
    }

    /// Whether the VM has `deflate-on-oom` from `prepare` at its next start.
    fn deflates(&self) -> bool {
        self.record.deflate_on_oom
            && !self.is_undone()
            && self.file.config.next().deflate_on_oom == Some(true)
    }

    /// Whether the guest has a value of `prepare` at its next start.
    pub fn is_prepared(&self) -> bool {
        Resource::ALL.iter().any(|it| self.state(*it).is_prepared())
            || self.features().next().is_some()
            || self.has_virtio_mem()
    }

    /// Whether the VM has our virtio-mem device at its next start.
    pub fn has_virtio_mem(&self) -> bool {
        self.file.config.next().virtio_mem.is_some()
    }

    /// Whether `prepare` has given the VM a `memory` that only its balloon keeps from it at its next start.
    pub fn has_memory_ceiling(&self) -> bool {
        let edition = self.memory.state.edition();
        let ceiling = self.file.ceiling(&edition.written);
        self.file.held_at(&edition.written) < ceiling
            && self.file.ceiling(&edition.plain) != ceiling
    }

    /// The options whose pending values this program has written.
    pub fn own_pending(&self) -> Vec<&str> {
        self.record.own_pending(self.file.lines)
    }

    /// Those of them that `prepare`, `rightsize` or an undo has written, and not a repair.
    pub fn pending_of_editions(&self) -> Vec<&str> {
        self.record.pending_of_editions(self.file.lines)
    }

    /// Whether the pending value of the option `name` is one of this program.
    fn waits_for(&self, name: &str) -> bool {
        let is_of_edition = |state: &State| {
            let edition = state.edition();
            let own = edition.differences(&edition.plain);
            !matches!(state, State::Incomplete(_)) && own.iter().any(|it| it.name() == name)
        };
        self.file.config.is_pending(name)
            && (self.own_pending().contains(&name)
                || Resource::ALL
                    .iter()
                    .any(|it| is_of_edition(self.state(*it)))
                || self.features().any(|(feature, _)| feature == name)
                || name == "args"
                    && (self.deflates()
                        || self.file.config.virtio_mem != self.file.config.next().virtio_mem))
    }

    /// Whether a value of `prepare`, `rightsize`, an undo or a repair waits for a power cycle.
    pub fn waits_for_power_cycle(&self) -> bool {
        let pending = self.file.config.pending_changes(&self.file.configured);
        pending.iter().any(|name| self.waits_for(name))
    }

    /// The limits for which the VM was last prepared. After an undo, none counts as blocked or lowered, so that none is tried again.
    pub fn ranges(&self) -> Ranges {
        let mut ranges = self.record.ranges.clone();
        for range in ranges.values_mut().filter(|_| self.record.is_undone) {
            (range.was_blocked, range.lowered) = (false, None);
        }
        ranges
    }

    /// The template that a new clone names in its notes.
    pub fn template(&self) -> Option<VmId> {
        self.template
            .filter(|_| self.source == Source::Notes && !self.file.config.template)
    }

    /// The limits that a new clone gets from the record of its [template](Self::template). Users with few permissions can write notes,
    /// so the creation time, which only a copy shares, must confirm them.
    pub fn inherited(&self, template: &Record) -> Option<AdminLimits> {
        let created = self.file.config.created;
        let limits = template.for_clones.map(|for_clones| for_clones.limits);
        limits.filter(|_| created.is_some() && created == template.created)
    }

    /// Whether the guest has no evidence of a preparation, but all values of one in the record of an `other` VM that was created at
    /// the same time. It can be the clone of a snapshot, which has no notes.
    pub fn looks_like(&self, other: &Record) -> bool {
        let (file, created) = (&self.file, self.file.config.created);
        let is_like = |(resource, history): (&Resource, &History)| {
            let mut editions = history.editions.iter();
            self.classified(*resource).history.editions.is_empty()
                && editions.any(|edition| {
                    edition.has_ceiling(file)
                        && file::are_same(&edition.written, &file.next(*resource))
                })
        };
        created.is_some() && created == other.created && other.histories.iter().any(is_like)
    }
}

static NO_HISTORY: History = History {
    editions: Vec::new(),
    is_pending: false,
    generation: None,
    snapshots: Vec::new(),
};

fn is_of(record: &Record, file: &GuestFile<'_>) -> bool {
    Identity::new(&record.uuid, &record.uid).can_be(file.config.identity())
}

/// The record of the guest with this `file` and this `line`, and the source of its histories.
fn own_record(file: &GuestFile<'_>, stored: &Record, line: &Line) -> (Record, Source) {
    let mut record = if is_of(stored, file) {
        stored.clone()
    } else {
        Record::default()
    };
    let mut source = Source::Record;
    if let Some(intent) = record.intent.take()
        && (intent.values.iter())
            .all(|(name, value)| awaited::as_stored(name, file.lines.at_next_start(name)) == *value)
    {
        (record, source) = (intent.record, Source::Intent);
    }
    let histories = &mut record.histories;
    if histories.is_empty() && record.options.is_empty() && line.text().is_some() {
        for (resource, editions) in &line.editions {
            histories
                .entry(*resource)
                .or_insert_with(|| History::new(file))
                .editions
                .clone_from(editions);
        }
        record.options.clone_from(&line.features);
        (record.deflate_on_oom, source) = (line.deflate_on_oom, Source::Notes);
    }
    record.uuid.clone_from(&file.config.uuid);
    record.uid.clone_from(&file.config.uid);
    record.created = file.config.created;
    (record, source)
}
