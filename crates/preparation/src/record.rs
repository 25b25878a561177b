//! The record of what `prepare` and `rightsize` have written to a guest, `/etc/pve/vm-autoscale/prepared/<vmid>.json`.
//!
//! The record is written before the guest changes, so a command that is killed can be repeated or undone. It outlasts a release and
//! an undo, because a snapshot can bring earlier values back. It holds only a digest of `args`, which can hold secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::awaited::Awaited;
use crate::file::{GuestFile, Values, agree, are_same, number, options, parse, resource_of, top};
use crate::withheld::Withheld;
use vm_autoscale_model::{
    AdminLimits, Amount, Format, LastBoot, Method, Moment, Resource, SizeOption, SizeValue, Stored,
    VmId,
};
use vm_autoscale_pve::config_file::ConfigLines;

/// The number of editions that a rollback is compared with.
const MOST_EDITIONS: usize = 16;

/// The stored record of one guest.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Record {
    /// Distinguishes the guest from a later one with the same VMID.
    pub(crate) uuid: Option<String>,
    pub(crate) uid: Option<String>,
    /// The creation time of the VM, which its clones have too.
    #[serde(default)]
    pub(crate) created: Option<u64>,
    #[serde(default)]
    pub(crate) histories: BTreeMap<Resource, History>,
    /// `hotplug` and `numa`, if `prepare` has set them.
    pub(crate) options: BTreeMap<String, PreparedOption>,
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

/// What a template that is prepared for percentages passes on to its clones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForClones {
    /// The template itself, which its notes name.
    pub template: VmId,
    /// Its own limits that are percentages. Those of a profile apply to a clone anyway.
    pub limits: AdminLimits,
}

/// The record that applies as soon as the guest has these values at its next start.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Intent {
    pub(crate) values: BTreeMap<String, Option<String>>,
    pub(crate) record: Record,
}

/// The values that one resource has had.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct History {
    /// The newest one is last.
    pub(crate) editions: Vec<Edition>,
    /// Whether the newest edition waits for a power cycle. The VM then runs with the one before it.
    pub(crate) is_pending: bool,
    /// The `vmgenid` with which the VM had the newest edition. A rollback and a restore replace it.
    pub(crate) generation: Option<String>,
    /// The editions in the VM's snapshots. A snapshot that is missing here is newer than the last change of this history.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) snapshots: Vec<Snapshots>,
}

/// The snapshots that have the same edition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Snapshots {
    /// The `snaptime` of each.
    times: BTreeSet<String>,
    /// `None` if it is unknown.
    edition: Option<Edition>,
}

/// The options of one resource, as the admin has chosen them and as this program has written them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Edition {
    /// The values without a preparation.
    pub(crate) plain: Values,
    /// The values with it. They equal `plain` in a guest that is not prepared.
    pub(crate) written: Values,
    /// The configured size, without the overhead of a ceiling; `None` for a container with all CPUs of its node.
    pub(crate) size: Option<Amount>,
    /// The option by which the preparation holds the VM at that size.
    pub(crate) holder: Option<SizeOption>,
    /// The sockets, to which `cores` refers.
    pub(crate) sockets: u32,
    /// Whether the values were meant only for the time until a power cycle.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_interim: bool,
    /// The last `rightsize` up to this edition, or its undo.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) rightsize: Option<SizeChange>,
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

/// The values of an [`Edition`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layers {
    #[serde(rename = "actual")]
    pub(crate) written: Values,
    pub(crate) plain: Values,
}

/// An option that `prepare` has set.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct PreparedOption {
    /// The value without `prepare`; `None` if the option was not set.
    pub(crate) before: Option<String>,
    /// The values of each `prepare` since then.
    #[serde(rename = "staged")]
    pub(crate) values: BTreeSet<String>,
}

/// A value that was written without `qm`. `None` means that the option is not set.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Written {
    /// The active value beside it.
    pub(crate) from: Option<String>,
    pub(crate) to: Option<String>,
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
    /// If the ceiling had to be lowered: the VMs whose boots were not measured then. A measurement can make room for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lowered: Option<BTreeMap<VmId, LastBoot>>,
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

    /// The options whose pending values in `lines` this program has written.
    pub(crate) fn own_pending<'a>(&'a self, lines: &ConfigLines) -> Vec<&'a str> {
        let waits = |(name, written): &(&String, &Written)| {
            let next = lines.at_next_start(name);
            next != lines.active(name) && next == written.to.as_deref()
        };
        Vec::from_iter((self.written.iter().filter(waits)).map(|(name, _)| name.as_str()))
    }

    /// Those of them that belong to an edition, and not to a repair.
    pub(crate) fn pending_of_editions<'a>(&'a self, lines: &ConfigLines) -> Vec<&'a str> {
        let is_of_edition = |name: &str| {
            let newest = self.histories.values().filter_map(|it| it.editions.last());
            let mut values = newest.flat_map(|edition| &edition.written);
            values.any(|(option, value)| {
                option.name() == name && value.as_deref() == lines.at_next_start(name)
            })
        };
        let mut names = self.own_pending(lines);
        names.retain(|name| is_of_edition(name));
        names
    }

    /// Stores that a command of the agent is about to set the options with these `names` in a guest with `lines`. Returns those
    /// whose pending values belong to an edition, so that a repair writes them again.
    pub fn mark_overwritten(&mut self, lines: &ConfigLines, names: &[&str]) -> Vec<String> {
        let pending = self.pending_of_editions(lines).into_iter();
        let marked = Vec::from_iter(pending.filter(|it| names.contains(it)).map(str::to_owned));
        // The configured `vcpus` and `memory` of a grown VM wait for no new edition. A mark would outlast them, and hide the admin's next edit.
        let is_for_boot = |option: &SizeOption| {
            let history = self.histories.get(&option.method().resource());
            history.is_some_and(|history| !history.is_pending)
        };
        let for_boot = [SizeOption::Vcpus, SizeOption::Memory]
            .into_iter()
            .filter(is_for_boot);
        let for_boot = Vec::from_iter(for_boot.map(SizeOption::name));
        for (name, written) in &mut self.written {
            written.is_overwritten |= marked.contains(name) && !for_boot.contains(&name.as_str());
        }
        marked
    }
}

impl History {
    /// The history of a guest with this `file` whose past is unknown.
    pub(crate) fn new(file: &GuestFile<'_>) -> Self {
        Self {
            snapshots: Self::default().snapshots_in(file),
            ..Self::default()
        }
    }

    /// The value of `snapshots` for those that are in `file` now. Store it with each change of the history.
    pub(crate) fn snapshots_in(&self, file: &GuestFile<'_>) -> Vec<Snapshots> {
        let mut all: Vec<Snapshots> = Vec::new();
        for (time, lines) in file.lines.snapshots() {
            let edition = self.edition_in(&lines);
            if let Some(same) = all.iter_mut().find(|it| it.edition.as_ref() == edition) {
                same.times.insert(time);
            } else {
                all.push(Snapshots {
                    times: BTreeSet::from([time]),
                    edition: edition.cloned(),
                });
            }
        }
        all
    }

    /// The edition with which the VM ran when `snapshot` was taken, if that is known.
    pub(crate) fn edition_in(&self, snapshot: &ConfigLines) -> Option<&Edition> {
        let time = snapshot.active("snaptime")?;
        if let Some(known) = self.snapshots.iter().find(|it| it.times.contains(time)) {
            return known.edition.as_ref();
        }
        // A snapshot keeps the `vmgenid` of its time (AbstractConfig.pm: __snapshot_copy_config). Another one shows a rollback that
        // the agent has missed.
        if snapshot.active("vmgenid") != self.generation.as_deref() {
            return None;
        }
        let newest = self.editions.last()?;
        let then = GuestFile::active_in(snapshot, newest.resource());
        // The agent can also have missed the power cycle that made the newest edition active.
        let running = self.running().filter(|_| !are_same(&then, &newest.written));
        let mut possible = running.into_iter().chain([newest]);
        possible.find(|edition| agree(&then, &edition.written, top(&then)))
    }

    /// Makes `edition` the newest one.
    pub(crate) fn push(&mut self, edition: Edition) {
        self.editions
            .retain(|other| (&other.written, &other.plain) != (&edition.written, &edition.plain));
        self.editions.push(edition);
        self.editions
            .drain(..self.editions.len().saturating_sub(MOST_EDITIONS));
    }

    /// The edition with which the VM runs while the newest one is pending.
    pub(crate) fn running(&self) -> Option<&Edition> {
        let earlier = self.editions.iter().nth_back(1);
        earlier.filter(|_| self.is_pending)
    }

    /// The edition with which the VM runs, whether a newer one is pending or not.
    pub(crate) fn active(&self) -> Option<&Edition> {
        self.running().or(self.editions.last())
    }
}

impl Edition {
    /// The edition in which the `plain` values of the guest with this `file` are replaced by the `written` ones.
    pub(crate) fn new(file: &GuestFile<'_>, plain: Values, written: Values) -> Self {
        let is_set = |option| number(&written, option).is_some_and(|value| value > 0);
        let holder = match resource_of(&written) {
            _ if are_same(&plain, &written) => None,
            Resource::Cpu if !agree(&plain, &written, SizeOption::Cpulimit) => {
                Some(SizeOption::Cpulimit)
            }
            Resource::Cpu => Some(SizeOption::Vcpus),
            Resource::Memory => {
                (number(&written, SizeOption::Shares) == Some(0)).then_some(SizeOption::Balloon)
            }
        };
        Self {
            size: file.size(&plain),
            holder: holder.filter(|option| is_set(*option)),
            sockets: file.sockets(),
            is_interim: false,
            rightsize: None,
            plain,
            written,
        }
    }

    /// The edition after this one, with other values.
    pub(crate) fn followed_by(&self, file: &GuestFile<'_>, plain: Values, written: Values) -> Self {
        Self {
            rightsize: self.rightsize.clone(),
            ..Self::new(file, plain, written)
        }
    }

    /// The edition after this one, with `values` and no preparation.
    pub(crate) fn unprepared(&self, file: &GuestFile<'_>, values: Values) -> Self {
        self.followed_by(file, values.clone(), values)
    }

    pub(crate) fn resource(&self) -> Resource {
        resource_of(&self.written)
    }

    pub(crate) fn is_prepared(&self) -> bool {
        !are_same(&self.plain, &self.written)
    }

    /// The size in cores or MiB.
    pub(crate) fn amount(&self) -> f64 {
        self.size.map_or(f64::INFINITY, Amount::value)
    }

    /// Whether the preparation keeps the VM with this `file` below its `cores` or `memory`.
    pub(crate) fn has_ceiling(&self, file: &GuestFile<'_>) -> bool {
        self.holder.is_some() && self.amount() < file.ceiling(&self.written)
    }

    /// The options in which `values` differ from the written ones.
    pub(crate) fn differences(&self, values: &Values) -> Vec<SizeOption> {
        let all = options(self.resource()).into_iter();
        Vec::from_iter(all.filter(|option| !agree(values, &self.written, *option)))
    }

    pub(crate) fn layers(&self) -> Layers {
        Layers {
            written: self.written.clone(),
            plain: self.plain.clone(),
        }
    }
}
