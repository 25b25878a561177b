//! Brings the tree of an old file into the one form that the conversion reads: each key once, no key without a value,
//! lists as lists, and one section for all containers.

use std::collections::BTreeMap;
use std::mem::take;

use super::containers::{DEFAULT, IGNORED, MEMBERS, is_for_all};
use super::convert::Converter;
use super::report::LineResult;
use vm_autoscale_config::OldTool;
use vm_autoscale_config::tree::{Entry, Node, Value};

/// The beginnings of the keys of `DEFAULT` that also count at the top level, where the samples of
/// proxmox-lxc-autoscale show most of them. None of them can cause a change.
const ALSO_AT_THE_TOP: [&str; 7] =
    [IGNORED, "gotify_", "smtp_", "uptime_kuma_", "ssh_", "proxmox_", "use_remote_proxmox"];

pub(super) fn tidy(mut root: Node, tool: OldTool, converter: &mut Converter) -> Node {
    if let OldTool::Containers = tool
        && let Value::Map(entries) = &mut root.value
    {
        join_defaults(entries);
    }
    tidy_node(&mut root, converter);
    root
}

/// Joins the sections for all containers, and their keys at the top level, into the first of these sections.
fn join_defaults(entries: &mut Vec<Entry>) {
    let mut first = None;
    let mut inside = Vec::new();
    let mut outside = Vec::new();
    for mut entry in take(entries) {
        let is_outside = ALSO_AT_THE_TOP.iter().any(|key| entry.key.starts_with(key));
        match &mut entry.value.value {
            Value::Map(own) if is_for_all(&entry.key) => {
                inside.append(own);
                first.get_or_insert(entry);
            }
            _ if is_outside => outside.push(entry),
            _ => entries.push(entry),
        }
    }
    let new = |entry: &Entry| Entry { key: DEFAULT.to_owned(), ..entry.clone() };
    if let Some(mut section) = first.or_else(|| outside.first().map(new)) {
        inside.append(&mut outside);
        section.value.value = Value::Map(inside);
        entries.insert(0, section);
    }
}

/// The parser limits the depth of the tree, and so of this recursion.
fn tidy_node(node: &mut Node, converter: &mut Converter) {
    match &mut node.value {
        Value::Map(entries) => {
            for entry in entries.iter_mut() {
                tidy_node(&mut entry.value, converter);
                match entry.key.as_str() {
                    "proxmox_hosts" | "virtual_machines" => numbered(&mut entry.value),
                    "email_recipient" | "smtp_to" => recipients(&mut entry.value),
                    key if key == IGNORED || MEMBERS.contains(&key) => ids(&mut entry.value),
                    _ => {}
                }
            }
            *entries = each_key_once(take(entries), converter);
            entries.retain(|entry| entry.value.value != Value::Null);
        }
        Value::List(items) => items.iter_mut().for_each(|item| tidy_node(item, converter)),
        Value::Null | Value::Scalar(_) => {}
    }
}

/// Keeps the last value of each key, as the old tools did, and joins the lists of ignored containers. The report does
/// not show the key, which can be a misplaced secret.
fn each_key_once(entries: Vec<Entry>, converter: &mut Converter) -> Vec<Entry> {
    let mut kept: Vec<Entry> = Vec::new();
    let mut positions = BTreeMap::new();
    for mut entry in entries {
        let position = *positions.entry(entry.key.clone()).or_insert(kept.len());
        let Some(earlier) = kept.get_mut(position) else {
            kept.push(entry);
            continue;
        };
        let line = earlier.place.line;
        let later = entry.place.line;
        match (&mut earlier.value.value, &mut entry.value.value) {
            (Value::List(all), Value::List(more)) if entry.key == IGNORED => {
                all.append(more);
                continue;
            }
            (before, now) if is_empty(before) || is_same(before, now) => {
                let why = format!("line {later} has this key again");
                converter.line(line, LineResult::NotNeeded, "", why);
            }
            _ => {
                let why =
                    format!("line {later} has this key again with another value, which is used");
                converter.not_understood(line, "", why);
            }
        }
        *earlier = entry;
    }
    kept
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Scalar(text) => text.is_empty(),
        Value::List(items) => items.is_empty(),
        Value::Map(entries) => entries.is_empty(),
    }
}

/// Whether two values are equal except for their places.
fn is_same(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::List(one), Value::List(other)) => {
            let same = |(a, b): (&Node, &Node)| is_same(&a.value, &b.value);
            one.len() == other.len() && one.iter().zip(other).all(same)
        }
        (Value::Map(one), Value::Map(other)) => {
            let same = |(a, b): (&Entry, &Entry)| {
                a.key == b.key && is_same(&a.value.value, &b.value.value)
            };
            one.len() == other.len() && one.iter().zip(other).all(same)
        }
        _ => one == other,
    }
}

/// Turns a list into a section with the numbers of the items as keys.
fn numbered(node: &mut Node) {
    if let Value::List(items) = &mut node.value {
        let entry = |(number, value): (usize, Node)| Entry {
            key: number.to_string(),
            place: value.place,
            value,
        };
        node.value = Value::Map(take(items).into_iter().enumerate().map(entry).collect());
    }
}

/// Makes a list of recipients, also of a text with commas.
fn recipients(node: &mut Node) {
    match &mut node.value {
        Value::Scalar(_) => node.value = Value::List(parts(node, ",")),
        Value::List(items) => items.retain(|item| item.value != Value::Null),
        Value::Null | Value::Map(_) => {}
    }
}

/// Makes a list of VMIDs, also of `104`, `104, 105` and `104 105`. The set-up script of proxmox-lxc-autoscale writes an
/// empty item for an empty list.
fn ids(node: &mut Node) {
    let ids = |node: &Node| parts(node, ",; \t\n[]\"'");
    node.value = Value::List(match &node.value {
        Value::Null | Value::Scalar(_) => ids(node),
        Value::List(items) => items.iter().flat_map(ids).collect(),
        Value::Map(_) => return,
    });
}

/// The parts of a text between the `separators`, without empty ones. A list or a section is one part.
fn parts(node: &Node, separators: &str) -> Vec<Node> {
    let text = match &node.value {
        Value::Scalar(text) => text,
        Value::Null => return Vec::new(),
        Value::List(_) | Value::Map(_) => return vec![node.clone()],
    };
    let part = |text: &str| Node {
        place: node.place,
        end: node.end,
        value: Value::Scalar(text.to_owned()),
    };
    let parts = text.split(|c: char| separators.contains(c)).map(str::trim);
    parts.filter(|text| !text.is_empty()).map(part).collect()
}
