//! Converts a record of format 1, which has one entry for each option. Since 0.7.0, it also has the editions.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::Preparation;
use crate::file::{
    GuestFile, Values, agree, are_same, option_named, options, parse, resource_of, top,
};
use crate::record::{Edition, History, Record, SizeChange};
use crate::state::State;
use vm_autoscale_model::{Mib, Resource, SizeOption};

/// The keys that only format 1 has.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Keys {
    /// The configured sizes and their ceilings.
    sizes: Option<(Sizes, Sizes)>,
    /// The same before each edit, oldest first.
    earlier_sizes: Vec<(Sizes, Sizes)>,
    resized: BTreeMap<Resource, SizeChange>,
    /// The record that applies as soon as the guest has these values.
    planned: Option<(Values, Value)>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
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

/// The record that has the text `json` in format 1, for the guest with this `file`.
pub fn migrate(json: &str, file: GuestFile<'_>) -> serde_json::Result<Record> {
    let mut record: Record = serde_json::from_str(json)?;
    if record.histories.is_empty() {
        add_histories(&mut record, serde_json::from_str(json)?, &file)?;
        accept_edits(&mut record, file);
    }
    let is_feature = |name: &String| option_named(name).is_none();
    record.options.retain(|name, _| is_feature(name));
    if let Some(intent) = &mut record.intent {
        intent.record.options.retain(|name, _| is_feature(name));
    }
    Ok(record)
}

fn add_histories(
    record: &mut Record,
    mut keys: Keys,
    file: &GuestFile<'_>,
) -> serde_json::Result<()> {
    if let Some((values, planned)) = keys.planned.take()
        && are_same(&values, &file.next(resource_of(&values)))
    {
        keys = Keys::deserialize(&planned)?;
        let planned = Record::deserialize(&planned)?;
        record.options = planned.options;
        record.is_undone = planned.is_undone;
        record.deflate_on_oom = planned.deflate_on_oom;
    }
    let history = |resource| Some((resource, history(record, &keys, file, resource)?));
    record.histories = Resource::ALL.into_iter().filter_map(history).collect();
    Ok(())
}

/// Takes each difference between `record` and the `file` as seen, so that an upgrade resizes nothing.
fn accept_edits(record: &mut Record, file: GuestFile<'_>) {
    let preparation = Preparation::new(file, record.clone());
    for (resource, history) in &mut record.histories {
        if let State::Edited(edit) = preparation.state(*resource) {
            history.push(edit.as_is.clone());
        }
    }
}

fn history(
    record: &Record,
    keys: &Keys,
    file: &GuestFile<'_>,
    resource: Resource,
) -> Option<History> {
    let rightsize = keys.resized.get(&resource);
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
    for (size, ceiling) in &keys.earlier_sizes {
        let plain = file.resized(&plain, resource.amount(size.get(resource)));
        history.push(edition(record, file, plain, Some(ceiling.get(resource))));
    }

    let ceiling = keys.sizes.map(|(_, it)| it.get(resource));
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
    if let Some((size, _)) = keys.sizes.filter(|_| newest.holder.is_some()) {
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
