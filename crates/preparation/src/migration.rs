//! Converts the records of versions up to 0.8. Format 1 has one entry for each option. Since 0.7.0, it also has the sets of values that
//! each resource has had, and format 2 has only those.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::file::{GuestFile, Values, are_same, option_named, options, parse, resource_of, top};
use crate::record::{Layers, Record, SizeChange};
use vm_autoscale_model::{Mib, Resource, SizeOption};

/// The keys that only earlier formats have.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Keys {
    histories: BTreeMap<Resource, History>,
    /// The configured sizes and their ceilings.
    sizes: Option<(Sizes, Sizes)>,
    /// The same before each edit, oldest first.
    earlier_sizes: Vec<(Sizes, Sizes)>,
    /// The record that applies as soon as the guest has these values.
    planned: Option<(Values, Value)>,
}

#[derive(Debug, Deserialize)]
struct History {
    /// The newest one is last.
    editions: Vec<Edition>,
}

#[derive(Debug, Deserialize)]
struct Edition {
    plain: Values,
    written: Values,
    #[serde(default)]
    rightsize: Option<SizeChange>,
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

/// The record that has the text `json` in an earlier format, for the guest with this `file`.
pub fn migrate(json: &str, file: GuestFile<'_>) -> serde_json::Result<Record> {
    from_value(&serde_json::from_str(json)?, &file)
}

fn from_value(json: &Value, file: &GuestFile<'_>) -> serde_json::Result<Record> {
    let mut record = Record::deserialize(json)?;
    let keys = Keys::deserialize(json)?;
    if record.intent.take().is_some_and(|intent| intent.is_in(file)) {
        return from_value(&json["intent"]["record"], file);
    }
    if let Some((values, planned)) = &keys.planned
        && are_same(values, &file.next(resource_of(values)))
    {
        return from_value(planned, file);
    }

    let mut overwritten = Vec::new();
    if keys.histories.is_empty() {
        for resource in Resource::ALL {
            overwritten.extend(from_options(&record, &keys, file, resource));
        }
    }
    for (resource, history) in keys.histories {
        let rightsize = history.editions.last().and_then(|edition| edition.rightsize.clone());
        record.resized.remove(&resource);
        record.resized.extend(rightsize.map(|step| (resource, step)));
        overwritten.extend(
            history
                .editions
                .into_iter()
                .map(|Edition { plain, written, .. }| Layers { written, plain }),
        );
    }
    overwritten.retain(|layers| !are_same(&layers.plain, &layers.written));
    record.overwritten = overwritten;
    record.options.retain(|name, _| option_named(name).is_none());
    record.generation.clone_from(&file.config.generation);
    for (name, written) in &mut record.written {
        written.configured = option_named(name).and_then(|option| file.configured.get(option));
    }
    Ok(record)
}

/// The overwritten sizes of `resource` in a `record` that has an entry for each option, the newest last.
fn from_options(
    record: &Record,
    keys: &Keys,
    file: &GuestFile<'_>,
    resource: Resource,
) -> Vec<Layers> {
    let mut now = file.next(resource);
    for (option, value) in &mut now {
        if let Some(written) =
            record.written.get(option.name()).filter(|written| written.is_overwritten)
        {
            value.clone_from(&written.to);
        }
    }
    let mut plain = now.clone();
    let mut written = now.clone();
    for option in options(resource) {
        if let Some(prepared) = record.options.get(option.name()) {
            plain.insert(option, prepared.before.clone());
            if !prepared.has(now[&option].as_deref()) {
                written.insert(option, prepared.values.last().cloned());
            }
        }
    }

    let mut all = Vec::new();
    for (size, ceiling) in keys.earlier_sizes.iter().chain(&keys.sizes) {
        let plain = file.resized(&plain, resource.amount(size.get(resource)));
        all.push(with_ceiling(record, file, plain, ceiling.get(resource)));
    }
    all.push(Layers { written, plain });
    // A rollback can have undone or redone a `rightsize`.
    if let Some(step) = record.resized.get(&resource) {
        all.extend([step.before.clone(), step.after.clone()]);
    }
    all
}

/// The preparation for the `plain` values. The record has each value that was ever written, so those for the size and the `ceiling`
/// are chosen.
fn with_ceiling(record: &Record, file: &GuestFile<'_>, plain: Values, ceiling: f64) -> Layers {
    let mut written = plain.clone();
    for (option, value) in &mut written {
        let Some(prepared) = record.options.get(option.name()) else {
            continue;
        };
        let sockets = if *option == SizeOption::Cores { file.config.next().sockets } else { 1 };
        let mut values: Vec<&String> = prepared.values.iter().collect();
        values.sort_by_key(|text| parse(*option, Some(text)));
        let is_enough =
            |text: &&&String| text.parse().is_ok_and(|value: f64| value >= file.held_at(&plain));
        *value = if *option == top(&plain) {
            Some((ceiling / f64::from(sockets)).ceil().to_string())
        } else {
            values.iter().find(is_enough).or(values.last()).map(|text| (*text).clone())
        };
    }
    Layers { written, plain }
}
