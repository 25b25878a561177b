//! Merges two files: the file of the node overrides the file of the cluster, key by key.

use super::load::NotifySection;
use super::parse::{Entry, Node, Value};

/// Merges `own` over `below`. Sections are merged. Values, lists, windows and the sections for which
/// [`NotifySection::is_one_value`] is true are replaced as a whole.
pub(super) fn merge_over<N: NotifySection>(own: Node, below: Node) -> Node {
    merged(own, below, &[], &is_replaced_whole::<N>)
}

fn merged(
    own: Node,
    below: Node,
    path: &[&str],
    is_replaced_whole: &dyn Fn(&[&str]) -> bool,
) -> Node {
    // If all keys of a section are commented out, the section sets nothing.
    if own.value == Value::Null {
        return match below.value {
            Value::Map(_) => below,
            _ => own,
        };
    }
    if is_replaced_whole(path) {
        return own;
    }
    let (Value::Map(entries), Value::Map(mut rest)) = (own.value.clone(), below.value) else {
        return own;
    };
    let mut all: Vec<Entry> = Vec::with_capacity(entries.len() + rest.len());
    for mut entry in entries {
        if let Some(at) = rest.iter().position(|below| below.key == entry.key) {
            let below = rest.remove(at);
            let path: Vec<&str> = path.iter().copied().chain([entry.key.as_str()]).collect();
            entry.value = merged(entry.value, below.value, &path, is_replaced_whole);
        }
        all.push(entry);
    }
    all.append(&mut rest);
    Node {
        value: Value::Map(all),
        ..own
    }
}

fn is_replaced_whole<N: NotifySection>(path: &[&str]) -> bool {
    match path {
        ["profiles" | "vms", _, "schedule", _] => true,
        ["notify", below @ ..] => N::is_one_value(below),
        _ => false,
    }
}
