//! Reads a mapping of the file, key by key. The keys that the code reads are the known keys: there is no other list.
//!
//! ```text
//! let max = section.ranged("max", Mib(16)..=Mib::gib(4096));   // Option<Spanned<Mib>>
//! let method = section.value::<MemoryMethod>("method");
//! let tags = section.list::<Tag>("tags");                      // Option<SpannedList<Tag>>
//! let port: Option<u32> = section.get("port");                 // without the place
//! let cooldown = section.section("cooldown");                  // empty if the file does not have the section
//! for (name, profile) in section.section("profiles").subsections::<ProfileName>("NAME", 64) { … }
//! section.finish();                                            // reports all other keys as faults
//! ```
//!
//! After a fault, the reading continues as if the key were missing. A section or list without a value is empty, because
//! people comment out all children of a key.

mod spanned;

use std::ops::RangeInclusive;

pub use spanned::{Spanned, SpannedList, ValueOrSection};

use super::fault::{ConfigLayer, Fault, FaultKind, Place};
use super::form::{Form, KeySpec};
use super::parse::{Entry, Node, Value};
use super::provenance::{Effective, Origin};
use super::report::{Diagnostics, QUOTE, Unknown, path_of};
use super::units::{Scalar, WrittenLimit};
use vm_autoscale_model::{LimitValue, sanitize};

/// A mapping of the file.
pub struct Section<'a> {
    entries: &'a [Entry],
    place: Place,
    path: String,
    pattern: String,
    secret: bool,
    report: &'a Diagnostics,
    queried_keys: Vec<&'static str>,
}

impl<'a> Section<'a> {
    pub fn root(node: &'a Node, report: &'a Diagnostics) -> Self {
        let empty = Self {
            entries: &[],
            place: node.place,
            path: String::new(),
            pattern: String::new(),
            secret: false,
            report,
            queried_keys: Vec::new(),
        };
        empty.with_entries_of(Some(node))
    }

    /// Marks the section as secret: its lines and values are never shown.
    pub fn secret(mut self) -> Self {
        self.secret = true;
        for layer in [ConfigLayer::Node, ConfigLayer::Cluster] {
            let own = |entry: &&Entry| entry.place.layer == layer;
            let entries = || self.entries.iter().filter(own);
            let first = entries().map(|entry| entry.place.line).min();
            let last = entries().map(|entry| entry.value.end).max();
            if let Some(mut first) = first
                && let Some(last) = last
            {
                if self.place.layer == layer {
                    first = first.min(self.place.line);
                }
                self.report.hide(layer, first..=last);
            }
        }
        self
    }

    /// The value of `key`; `None` if the key is missing or faulty.
    pub fn value<T: Scalar>(&mut self, key: &'static str) -> Option<Spanned<T>> {
        let node = self.lookup_key(key, T::expected, || Form::Value(T::form()))?;
        self.scalar(node, self.key_path(key), &T::expected())
    }

    /// The value of `key` within `range`; `None` if the key is missing or faulty.
    pub fn ranged<T: Scalar + PartialOrd>(
        &mut self,
        key: &'static str,
        range: RangeInclusive<T>,
    ) -> Option<Spanned<T>> {
        self.within(key, &range, |value| range.contains(value))
    }

    /// The value of `key`: a percentage, or a size within `range`.
    pub(super) fn bound<T: Scalar + Copy + PartialOrd>(
        &mut self,
        key: &'static str,
        range: RangeInclusive<T>,
    ) -> Option<Spanned<WrittenLimit<T>>> {
        self.within(key, &range, |limit: &WrittenLimit<T>| match &limit.bound {
            LimitValue::Size(size) => range.contains(size),
            LimitValue::Percentage(_) => true,
        })
    }

    fn within<T: Scalar>(
        &mut self,
        key: &'static str,
        range: &RangeInclusive<impl Scalar>,
        fits: impl Fn(&T) -> bool,
    ) -> Option<Spanned<T>> {
        let limits = || format!("{} to {}", range.start().show(), range.end().show());
        let expected = || format!("{}, {}", T::expected(), limits());
        let node = self.lookup_key(key, expected, || Form::Value(T::form()))?;
        let written: Spanned<T> = self.scalar(node, self.key_path(key), &expected())?;
        if fits(&written.value) {
            return Some(written);
        }
        let shown = written.value.show();
        let message = self.mismatch_message(&format!("expected {}", limits()), &shown);
        self.report.fault(node.place, &written.path, message, None);
        None
    }

    /// The valid items of the list `key`; `None` if the key is missing, or has a single value or a section.
    pub fn list<T: Scalar>(&mut self, key: &'static str) -> Option<SpannedList<T>> {
        let expected = || format!("a list, each item {}", T::expected());
        let node = self.lookup_key(key, expected, || Form::List(T::form()))?;
        let path = self.key_path(key);
        let items = match &node.value {
            Value::Null => &[][..],
            Value::List(items) => items,
            Value::Scalar(text) => {
                let hint = T::read(text).is_ok() && !self.secret;
                let hint = hint.then(|| format!("write [{}]", sanitize(text, QUOTE)));
                self.wrong_kind(node, &path, "a list", hint.as_deref());
                return None;
            }
            Value::Map(_) => {
                self.wrong_kind(node, &path, "a list", None);
                return None;
            }
        };
        let item = |item| self.scalar(item, path.clone(), &T::expected());
        Some(Spanned {
            value: items.iter().filter_map(item).collect(),
            place: node.place,
            path: path.clone(),
        })
    }

    /// As [`Self::value`], without the place.
    pub fn get<T: Scalar>(&mut self, key: &'static str) -> Option<T> {
        self.value(key).map(|written| written.value)
    }

    /// As [`Self::ranged`], without the place.
    pub fn get_within<T: Scalar + PartialOrd>(
        &mut self,
        key: &'static str,
        range: RangeInclusive<T>,
    ) -> Option<T> {
        self.ranged(key, range).map(|written| written.value)
    }

    /// The value of `key`; a missing key is a fault.
    pub fn required<T: Scalar>(&mut self, key: &'static str) -> Option<T> {
        let value = self.get(key);
        if value.is_none() {
            self.fault(key, format!("expected {}", T::expected()));
        }
        value
    }

    /// As [`Self::list`], without the places.
    pub fn items<T: Scalar, C: FromIterator<T>>(&mut self, key: &'static str) -> Option<C> {
        let items = self.list(key)?.value.into_iter();
        Some(items.map(|item| item.value).collect())
    }

    /// The section `key`, empty if the key is missing.
    pub fn section(&mut self, key: &'static str) -> Section<'a> {
        let node = self.lookup_key(key, || "a section".to_owned(), || Form::Section);
        self.child(key, key, node)
    }

    /// The full path of the section: `profiles.default.policy`.
    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// The entries of this section, each a section with a free name. `placeholder` is the name in documentation. More
    /// than `most` entries are a fault.
    pub fn subsections<K: Scalar>(
        &self,
        placeholder: &str,
        most: usize,
    ) -> Vec<(Spanned<K>, Section<'a>)> {
        let mut found = Vec::new();
        for (name, entry) in self.names::<K>(most) {
            let mut child = self.child(&name.value.show(), placeholder, Some(&entry.value));
            child.place = entry.place;
            found.push((name, child));
        }
        found
    }

    pub fn place(&self) -> Place {
        self.place
    }

    /// The entries with a valid name. More than `most` entries are a fault.
    fn names<K: Scalar>(&self, most: usize) -> Vec<(Spanned<K>, &'a Entry)> {
        if let Some(entry) = self.entries.get(most) {
            let message = format!("more than {most} entries");
            self.report.fault(entry.place, &self.path, message, None);
        }
        let name = |entry: &'a Entry| {
            let node = Node {
                place: entry.place,
                end: entry.place.line,
                value: Value::Scalar(entry.key.clone()),
            };
            let name = self.scalar::<K>(&node, self.path.clone(), &K::expected())?;
            Some((name, entry))
        };
        self.entries.iter().take(most).filter_map(name).collect()
    }

    /// The value or the section of `key`.
    pub fn value_or_section<T: Scalar>(
        &mut self,
        key: &'static str,
    ) -> Option<ValueOrSection<'a, T>> {
        let node = self.lookup_key(key, T::expected, || Form::Value(T::form()))?;
        self.read_scalar(node, key, key)
    }

    /// The entries of the section `key`, each a value or a section with a free name.
    pub fn values_or_sections<K: Scalar, T: Scalar>(
        &mut self,
        key: &'static str,
        placeholder: &str,
        most: usize,
    ) -> Vec<(K, ValueOrSection<'a, T>)> {
        let whole = self.section(key);
        whole
            .names::<K>(most)
            .into_iter()
            .filter_map(|(name, entry)| {
                let given = whole.read_scalar(&entry.value, &name.value.show(), placeholder)?;
                Some((name.value, given))
            })
            .collect()
    }

    fn read_scalar<T: Scalar>(
        &self,
        node: &'a Node,
        key: &str,
        placeholder: &str,
    ) -> Option<ValueOrSection<'a, T>> {
        match &node.value {
            Value::Map(_) => {
                Some(ValueOrSection::Section(self.child(key, placeholder, Some(node))))
            }
            _ => self.scalar(node, self.key_path(key), &T::expected()).map(ValueOrSection::Value),
        }
    }

    /// Reports a fault of `key`, at the place of the key or else of the section. Only the first fault of a key is
    /// reported.
    pub fn fault(&self, key: &str, message: impl Into<String>) {
        if self.report.has_fault_in(&self.key_path(key)) {
            return;
        }
        let entry = self.entries.iter().find(|entry| entry.key == key);
        let place = entry.map_or(self.place, |entry| entry.value.place);
        self.report.fault(place, &self.key_path(key), message, None);
    }

    pub fn fault_at(&self, place: Place, path: &str, message: &str) {
        self.report.fault(place, path, message, None);
    }

    /// Lists `value` as the value of `key` among the active settings of the node, also in a secret section.
    pub fn show(&self, key: &str, value: String) {
        let entry = self.entries.iter().find(|entry| entry.key == key);
        let key = self.key_path(key);
        let from = entry.map_or(Origin::BuiltIn, |entry| Origin::File {
            path: key.clone(),
            place: entry.value.place,
        });
        self.report.show(Effective { key, value, from });
    }

    /// The text of `key` if it has a single value. The key does not become a known key.
    pub fn text(&self, key: &str) -> Option<&'a str> {
        let entry = self.entries.iter().find(|entry| entry.key == key)?;
        match &entry.value.value {
            Value::Scalar(text) => Some(text),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }
    }

    pub fn is_at_fault(&self) -> bool {
        self.report.has_fault_in(&self.path)
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether `key` is written as `{}`. A key whose children are all commented out is not.
    pub fn has_empty_map(&self, key: &str) -> bool {
        let entry = self.entries.iter().find(|entry| entry.key == key);
        entry.is_some_and(|entry| matches!(&entry.value.value, Value::Map(map) if map.is_empty()))
    }

    /// Reports all keys that were not read as unknown.
    pub fn finish(self) {
        let unknown = |entry: &&Entry| !self.queried_keys.contains(&entry.key.as_str());
        for entry in self.entries.iter().filter(unknown) {
            self.report.unknown(Unknown {
                place: entry.place,
                path: self.path.clone(),
                pattern: self.pattern.clone(),
                key: entry.key.clone(),
                siblings: self.queried_keys.clone(),
                secret: self.secret,
            });
        }
    }

    /// Marks `key` as known, and finds it.
    fn lookup_key(
        &mut self,
        key: &'static str,
        expects: impl FnOnce() -> String,
        form: impl FnOnce() -> Form,
    ) -> Option<&'a Node> {
        self.queried_keys.push(key);
        let spec = || KeySpec { expects: expects(), form: form() };
        self.report.register_key(|| path_of(&self.pattern, key), spec);
        let entry = self.entries.iter().find(|entry| entry.key == key)?;
        Some(&entry.value)
    }

    fn key_path(&self, key: &str) -> String {
        path_of(&self.path, key)
    }

    fn child(&self, key: &str, placeholder: &str, node: Option<&'a Node>) -> Section<'a> {
        let empty = Section {
            entries: &[],
            place: node.map_or(self.place, |node| node.place),
            path: self.key_path(key),
            pattern: path_of(&self.pattern, placeholder),
            secret: self.secret,
            report: self.report,
            queried_keys: Vec::new(),
        };
        empty.with_entries_of(node)
    }

    fn with_entries_of(mut self, node: Option<&'a Node>) -> Self {
        let expected = "a section with keys and values";
        match node.map(|node| (&node.value, node)) {
            None | Some((Value::Null, _)) => {}
            Some((Value::Map(entries), _)) => self.entries = entries,
            Some((Value::Scalar(text), node)) => {
                let hint = if text.contains(':') {
                    Some("add a space after the colon".to_owned())
                } else {
                    self.report.form_of_section(&self.path, &self.pattern)
                };
                let message = self.mismatch_message(&format!("expected {expected}"), text);
                let fault = Fault::new(node.place, &self.path, message, hint.as_deref());
                self.report.add_fault(fault.with_kind(FaultKind::TextForSection));
            }
            Some((_, node)) => self.wrong_kind(node, &self.path, expected, None),
        }
        self
    }

    fn scalar<T: Scalar>(&self, node: &Node, path: String, expected: &str) -> Option<Spanned<T>> {
        let Value::Scalar(text) = &node.value else {
            let hint =
                matches!(node.value, Value::Null).then_some("remove the key to get its default");
            self.wrong_kind(node, &path, expected, hint);
            return None;
        };
        match T::read(text) {
            Ok(value) => Some(Spanned { value, place: node.place, path }),
            Err(hint) => {
                let message = self.mismatch_message(&format!("expected {expected}"), text);
                let hint = if !self.secret { hint } else { None };
                self.report.fault(node.place, &path, message, hint.as_deref());
                None
            }
        }
    }

    fn mismatch_message(&self, expected: &str, text: &str) -> String {
        if self.secret {
            expected.to_owned()
        } else {
            format!("{expected}, got {:?}", sanitize(text, QUOTE))
        }
    }

    fn wrong_kind(&self, node: &Node, path: &str, expected: &str, hint: Option<&str>) {
        let expected = format!("expected {expected}");
        let message = match &node.value {
            Value::Null => format!("{expected}, got nothing"),
            Value::Scalar(text) => self.mismatch_message(&expected, text),
            Value::List(_) => format!("{expected}, got a list"),
            Value::Map(_) => format!("{expected}, got a section"),
        };
        self.report.fault(node.place, path, message, hint);
    }
}
