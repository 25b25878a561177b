//! The record as the releases before 0.7.0 have it: one entry for each option instead of editions.
//!
//! Such a record is converted when it is read. Each new record has these keys too, because a node with an earlier release can get
//! the guest. That release drops the editions when it writes the record.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::file::{
    GuestFile, Values, agree, are_same, number, option_named, options, parse, text, top,
};
use crate::record::{Edition, History, PreparedOption, Record, SizeChange};
use vm_autoscale_model::{Method, Mib, Resource, SizeOption};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Keys {
    /// Whether the guest agent brings plugged vCPUs online.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    onlines_vcpus: bool,
    /// The configured sizes and their ceilings.
    sizes: Option<(Sizes, Sizes)>,
    /// The same before each edit, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    earlier_sizes: Vec<(Sizes, Sizes)>,
    /// Whether the agent has written pending values that are no repair.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    was_corrected: bool,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    resized: BTreeMap<Resource, SizeChange>,
    /// The record that applies as soon as the guest has these values.
    #[serde(skip_serializing_if = "Option::is_none")]
    planned: Option<(Values, Box<Record>)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Sizes {
    vcpus: u32,
    memory: Mib,
}

impl Sizes {
    fn get(self, resource: Resource) -> f64 {
        match resource {
            Resource::Cpu => self.vcpus.into(),
            Resource::Memory => self.memory.as_f64(),
        }
    }
}

impl Keys {
    /// Whether `rightsize` or a correction has written to the guest.
    pub(crate) fn has_commands(&self) -> bool {
        self.was_corrected || !self.resized.is_empty() || self.planned.is_some()
    }

    pub(crate) fn last_rightsize(&self, resource: Resource) -> Option<&SizeChange> {
        self.resized.get(&resource)
    }
}

/// The histories of a `record` that has none.
pub(crate) fn read(record: &mut Record, file: &GuestFile<'_>) -> BTreeMap<Resource, History> {
    if let Some((values, planned)) = record.legacy.planned.take()
        && are_same(&values, &file.next(crate::file::resource_of(&values)))
    {
        (record.options, record.is_undone) = (planned.options, planned.is_undone);
        (record.deflate_on_oom, record.legacy) = (planned.deflate_on_oom, planned.legacy);
    }
    let history = |resource| Some((resource, history(record, file, resource)?));
    Resource::ALL.into_iter().filter_map(history).collect()
}

fn history(record: &Record, file: &GuestFile<'_>, resource: Resource) -> Option<History> {
    let rightsize = record.legacy.resized.get(&resource);
    let is_recorded = |option: SizeOption| record.options.contains_key(option.name());
    if rightsize.is_none() && !options(resource).into_iter().any(is_recorded) {
        return None;
    }
    let mut now = file.next(resource);
    for (option, value) in &mut now {
        if let Some(written) = (record.written.get(option.name())).filter(|it| it.is_overwritten) {
            value.clone_from(&written.to);
        }
    }
    let mut plain = now.clone();
    for (option, value) in &mut plain {
        if let Some(prepared) = record.options.get(option.name()) {
            value.clone_from(&prepared.before);
        }
    }

    let mut history = History::new(file);
    let sides = rightsize.into_iter().flat_map(|it| [&it.before, &it.after]);
    let sides = sides.map(|it| Edition::new(file, it.plain.clone(), it.written.clone()));
    let sides = Vec::from_iter(sides.filter(Edition::is_prepared));
    sides.iter().for_each(|side| history.push(side.clone()));
    for (size, ceiling) in &record.legacy.earlier_sizes {
        let plain = file.resized(&plain, resource.amount(size.get(resource)));
        history.push(edition(record, file, plain, Some(ceiling.get(resource))));
    }

    let ceiling = record.legacy.sizes.map(|(_, it)| it.get(resource));
    let mut newest = edition(record, file, plain, ceiling);
    for (option, value) in &mut newest.written {
        let prepared = record.options.get(option.name());
        if prepared.is_some_and(|it| {
            now[option]
                .as_ref()
                .is_some_and(|now| it.values.contains(now))
        }) {
            value.clone_from(&now[option]);
        }
    }
    // An edit can have stayed a ceiling, and is then among the earlier values.
    if let Some((size, _)) = record.legacy.sizes.filter(|_| newest.holder.is_some()) {
        newest.size = Some(resource.amount(size.get(resource).min(newest.amount())));
    }
    // A rollback can have undone or redone a `rightsize`.
    let side = sides.into_iter().find(|side| are_same(&side.written, &now));
    let mut newest = side.unwrap_or(newest);
    newest.rightsize = rightsize.cloned();
    history.push(newest.clone());
    if record.is_undone {
        history.push(newest.unprepared(file, newest.plain.clone()));
    }

    let (running, newest) = (file.running(resource), history.editions.pop()?);
    history.is_pending = !agree(&running, &now, top(&now)) && are_same(&now, &newest.written);
    if history.is_pending {
        let mut earlier = history.editions.iter().rev();
        let earlier = earlier.find(|it| agree(&it.written, &running, top(&now)));
        history.push(earlier.cloned().unwrap_or_else(|| Edition {
            is_interim: true,
            ..newest.followed_by(file, newest.plain.clone(), running)
        }));
    }
    history.push(newest);
    Some(history)
}

/// The preparation for the `plain` values. The record has each value that was ever written, so those for the size and the `ceiling`
/// are chosen.
fn edition(record: &Record, file: &GuestFile<'_>, plain: Values, ceiling: Option<f64>) -> Edition {
    let mut written = plain.clone();
    for (option, value) in &mut written {
        let Some(prepared) = record.options.get(option.name()) else {
            continue;
        };
        let is_top = *option == top(&plain);
        let wanted = match (option, ceiling) {
            (SizeOption::Cores, Some(vcpus)) => vcpus / f64::from(file.sockets()),
            (SizeOption::Memory, Some(memory)) => memory,
            _ if is_top => f64::INFINITY,
            _ => file.held_at(&plain),
        };
        let mut values = Vec::from_iter(&prepared.values);
        values.sort_by_key(|text| parse(*option, Some(text)));
        let is_enough = |text: &&&String| text.parse().is_ok_and(|value: f64| value >= wanted);
        *value = match ceiling.filter(|_| is_top) {
            Some(_) => Some(wanted.ceil().to_string()),
            None => (values.iter().find(is_enough).or(values.last())).map(|text| (*text).clone()),
        };
    }
    Edition::new(file, plain, written)
}

/// Derives the keys of the earlier releases from the histories of `record`.
pub(crate) fn write(record: &mut Record, file: &GuestFile<'_>) {
    record
        .options
        .retain(|name, _| option_named(name).is_none());
    let mut keys = Keys {
        was_corrected: true,
        ..Keys::default()
    };
    let mut sizes = Resource::ALL.map(|resource| {
        let now = file.next(resource);
        (file.held_at(&now), file.ceiling(&now))
    });
    for (resource, sizes) in Resource::ALL.into_iter().zip(&mut sizes) {
        let Some(history) = record.histories.as_ref().and_then(|all| all.get(&resource)) else {
            continue;
        };
        let mut editions = history.editions.iter().rev();
        let rightsize = history.editions.last().and_then(|it| it.rightsize.clone());
        keys.resized.extend(rightsize.map(|it| (resource, it)));
        let Some(edition) = editions.find(|it| !record.is_undone || it.is_prepared()) else {
            continue;
        };
        *sizes = (edition.amount(), file.ceiling(&edition.written));
        for option in edition.differences(&edition.plain) {
            let both = [edition].into_iter().chain(history.running());
            let both = both.filter(|it| number(&it.written, option) != number(&it.plain, option));
            let values = both.filter_map(|it| text(&it.written, option).map(str::to_owned));
            let prepared = PreparedOption {
                before: edition.plain[&option].clone(),
                values: values.collect(),
            };
            record.options.insert(option.name().to_owned(), prepared);
        }
    }
    let [(vcpus, most_vcpus), (memory, most_memory)] = sizes;
    let sizes = |vcpus: f64, memory: f64| Sizes {
        vcpus: vcpus.ceil() as u32,
        memory: Mib::from_f64(memory),
    };
    keys.sizes = (!record.options.is_empty())
        .then(|| (sizes(vcpus, memory), sizes(most_vcpus, most_memory)));
    let cpu = record.ranges.get(&Resource::Cpu);
    keys.onlines_vcpus = !record.is_undone && cpu.is_some_and(|it| it.method == Method::Vcpus);
    record.legacy = keys;
}
