//! Reads JSON: `rrddata` of Proxmox VE, range queries of Prometheus, and the history and trends of Zabbix.
//!
//! The file can have several documents. No tree is built, because it would need many times the memory of the text.

use std::collections::BTreeMap;
use std::fmt;

use csv::StringRecord;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::collector::Collector;
use super::section::{Header, Section};
use super::{LARGEST_ROW_MIB, Place, TimeUnit, TraceError};

/// The deepest list of rows: in `data`, in `result`, and in a list of such answers.
const DEEPEST: usize = 5;
/// The number of keys that the rows can have together.
const MOST_KEYS: usize = 1000;

/// Whether `text` begins like an object or a list of objects, and not like a title in brackets.
pub(super) fn matches(text: &str) -> bool {
    let mut start = documents(text).chars().filter(|c| !c.is_whitespace());
    matches!(
        (start.next(), start.next()),
        (Some('{'), Some('"' | '}') | None) | (Some('['), Some('{' | '[' | ']') | None)
    )
}

/// Passes the values in `text` to `collector`.
pub(super) fn read(text: &str, collector: &mut Collector) -> Result<(), TraceError> {
    collector.numbers.prefers_point = true;
    let mut reader = Reader { collector, entries: 0, keys: Vec::new(), section: None };
    for document in serde_json::Deserializer::from_str(documents(text)).into_iter() {
        reader.read(document.map_err(invalid)?, 0)?;
    }
    if reader.keys.is_empty() || reader.section.is_some() {
        Ok(())
    } else {
        Err(TraceError::NoTimeColumn)
    }
}

/// `text` without the comments above it, and without the fence of a block of code.
fn documents(mut text: &str) -> &str {
    while ["#", "//", "```"].iter().any(|start| text.starts_with(start)) {
        text = text.split_once('\n').map_or("", |(_, rest)| rest);
    }
    text.trim_end().trim_end_matches("```")
}

fn invalid(error: serde_json::Error) -> TraceError {
    TraceError::Json(error.to_string())
}

/// The keys of an object that is not a row.
#[derive(Deserialize)]
struct Envelope<'a> {
    #[serde(borrow)]
    data: Option<&'a RawValue>,
    result: Option<&'a RawValue>,
    error: Option<&'a RawValue>,
    /// The labels of a series of Prometheus.
    metric: Option<&'a RawValue>,
    /// Its pairs of a time and a value.
    values: Option<&'a RawValue>,
}

struct Reader<'r, 'a> {
    collector: &'r mut Collector<'a>,
    entries: u32,
    /// The keys of all rows so far. `rrddata` omits the keys of missing values.
    keys: Vec<String>,
    section: Option<Section>,
}

impl Reader<'_, '_> {
    fn read(&mut self, json: &RawValue, depth: usize) -> Result<(), TraceError> {
        if depth > DEEPEST {
            return Err(TraceError::NoTimeColumn);
        }
        if json.get().starts_with('[') {
            return for_each(json, |item| self.read(item, depth + 1));
        }
        if !json.get().starts_with('{') {
            return Err(TraceError::NoTimeColumn);
        }
        let envelope: Envelope = serde_json::from_str(json.get()).map_err(invalid)?;
        let inner = envelope.data.or(envelope.result);
        let inner = inner.filter(|inner| inner.get().starts_with(['[', '{']));
        match (envelope.metric.zip(envelope.values), inner, envelope.error) {
            (Some((labels, values)), ..) => self.read_series(labels, values),
            (_, Some(inner), _) => self.read(inner, depth + 1),
            (.., Some(error)) if depth == 0 => Err(TraceError::FailedQuery(error.get().to_owned())),
            _ => self.read_row(json),
        }
    }

    /// Parses the next entry, if it is not too large.
    fn entry<'j, T: Deserialize<'j>>(&self, json: &'j RawValue) -> Result<(Place, T), TraceError> {
        let place = Place::Entry(self.entries + 1);
        if json.get().len() as u64 > LARGEST_ROW_MIB << 20 {
            return Err(TraceError::RowTooLarge(place));
        }
        let parsed = serde_json::from_str(json.get());
        Ok((place, parsed.map_err(|e| TraceError::Json(format!("{e} of {place}")))?))
    }

    /// Reads a series of Prometheus. Its name is the one that Prometheus shows: `name{label="value"}`.
    fn read_series(&mut self, labels: &RawValue, values: &RawValue) -> Result<(), TraceError> {
        let (_, mut labels): (_, BTreeMap<String, String>) = self.entry(labels)?;
        let mut name = labels.remove("__name__").unwrap_or_default();
        let labels: Vec<String> =
            labels.iter().map(|(key, value)| format!("{key}={value:?}")).collect();
        if !labels.is_empty() || name.is_empty() {
            name += &format!("{{{}}}", labels.join(", "));
        }
        self.collector.offer(&name);
        let role = self.collector.role(&name);
        for_each(values, |pair| {
            if let Some(role) = role {
                let (place, (time, value)) = self.entry::<(&RawValue, &RawValue)>(pair)?;
                let when = self.collector.time(place, &text(time), Some(TimeUnit::S))?;
                self.collector.add_cell(role, place, when, &text(value))?;
            }
            self.entries += 1;
            Ok(())
        })
    }

    fn read_row(&mut self, json: &RawValue) -> Result<(), TraceError> {
        let (place, object): (_, BTreeMap<String, &RawValue>) = self.entry(json)?;
        self.entries += 1;
        let known = self.keys.len();
        for key in object.keys() {
            if !self.keys.contains(key) {
                self.keys.push(key.clone());
            }
            if self.keys.len() > MOST_KEYS {
                return Err(TraceError::TooManyKeys(place, MOST_KEYS));
            }
        }
        if self.keys.len() > known {
            let header = Header::new(self.keys.iter().map(String::as_str), self.collector.options);
            self.section = header.map(|header| Section::new(header, self.collector));
        }
        let section = self.section.as_ref().ok_or(TraceError::NoTimeColumn)?;
        let cells = self.keys.iter().map(|key| object.get(key).map(|value| text(value)));
        let row: StringRecord = cells.map(Option::unwrap_or_default).collect();
        section.read(place, &row, self.collector)
    }
}

/// A value as the text of a cell.
fn text(json: &RawValue) -> String {
    /// The host in the real-time export of Zabbix.
    #[derive(Deserialize)]
    struct Host {
        host: String,
    }

    let json = json.get();
    let text = match json.as_bytes().first() {
        Some(b'"') => serde_json::from_str(json).ok(),
        Some(b'{') => serde_json::from_str(json).ok().map(|Host { host }| host),
        _ => None,
    };
    text.unwrap_or_else(|| json.to_owned())
}

/// Calls `read` for each item of `list`, until it fails.
fn for_each<'j>(
    list: &'j RawValue,
    read: impl FnMut(&'j RawValue) -> Result<(), TraceError>,
) -> Result<(), TraceError> {
    struct Items<'f, F>(F, &'f mut Option<TraceError>);

    impl<'j, F: FnMut(&'j RawValue) -> Result<(), TraceError>> Visitor<'j> for Items<'_, F> {
        type Value = ();

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list")
        }

        fn visit_seq<A: SeqAccess<'j>>(mut self, mut items: A) -> Result<(), A::Error> {
            while self.1.is_none()
                && let Some(item) = items.next_element()?
            {
                *self.1 = self.0(item).err();
            }
            Ok(())
        }
    }

    let mut fault = None;
    let parsed =
        serde_json::Deserializer::from_str(list.get()).deserialize_seq(Items(read, &mut fault));
    fault.map_or(parsed.map_err(invalid), Err)
}
