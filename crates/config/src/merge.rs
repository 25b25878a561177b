//! Merges two files: the file of the node overrides the file of the cluster, key by key.

use super::fault::Fault;
use super::load::NotifySection;
use super::parse::{Entry, Node, Value};

/// Merges `own` over `below`. Sections are merged. Values, lists, windows and the sections for which
/// [`NotifySection::is_one_value`] is true are replaced as a whole. Each replaced value gets a note in `overridden`.
pub(super) fn merge_over<N: NotifySection>(
    own: Node,
    below: Node,
    overridden: &mut Vec<Fault>,
) -> Node {
    merged::<N>(own, below, &[], overridden)
}

fn merged<N: NotifySection>(
    own: Node,
    below: Node,
    path: &[&str],
    overridden: &mut Vec<Fault>,
) -> Node {
    // If all keys of a section are commented out, the section sets nothing.
    if below.value == Value::Null {
        return own;
    }
    if own.value == Value::Null {
        return match below.value {
            Value::Map(_) => below,
            _ => own,
        };
    }
    let (Value::Map(entries), Value::Map(mut rest), false) =
        (own.value.clone(), below.value, is_replaced_whole::<N>(path))
    else {
        let message = format!(
            "has no effect on this node, because line {} of its own file overrides it",
            own.place.line
        );
        overridden.push(Fault::new(below.place, &path.join("."), message, None));
        return own;
    };
    let mut all: Vec<Entry> = Vec::with_capacity(entries.len() + rest.len());
    for mut entry in entries {
        if let Some(at) = rest.iter().position(|below| below.key == entry.key) {
            let below = rest.remove(at);
            let path: Vec<&str> = path.iter().copied().chain([entry.key.as_str()]).collect();
            entry.value = merged::<N>(entry.value, below.value, &path, overridden);
        }
        all.push(entry);
    }
    all.append(&mut rest);
    Node { value: Value::Map(all), ..own }
}

fn is_replaced_whole<N: NotifySection>(path: &[&str]) -> bool {
    match path {
        ["profiles" | "vms", _, "schedule", _] => true,
        ["notify", below @ ..] => N::is_one_value(below),
        _ => false,
    }
}
