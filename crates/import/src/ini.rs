//! Reads the INI file of the first versions of proxmox-lxc-autoscale into the tree of its later YAML file. That tool
//! used Python's `configparser`. The report needs the line of each value, which INI libraries do not keep.

use super::convert::Converter;
use vm_autoscale_config::tree::{Entry, Node, Value};
use vm_autoscale_config::{ConfigLayer, Place};

/// The maximum length of the name of a section or a key, in bytes.
const NAME: usize = 128;

pub(super) fn is_ini(text: &str) -> bool {
    let mut lines = text.split(['\n', '\r']);
    lines.any(|line| content(line) == "[DEFAULT]")
}

/// The sections of the file. Lines that are not understood are reported.
pub(super) fn read(text: &str, converter: &mut Converter) -> Node {
    let mut sections: Vec<Entry> = Vec::new();
    // The indentation of the last key. A line with more continues its value.
    let mut indent = usize::MAX;
    let text = text.replace("\r\n", "\n");
    for (number, whole) in (1..).zip(text.split(['\n', '\r'])) {
        let line = content(whole);
        if line.is_empty() {
            continue;
        }
        let own_indent = whole.len() - whole.trim_start().len();
        let header = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        let pair = line.split_once(['=', ':']);
        let keys = match sections.last_mut().map(|section| &mut section.value.value) {
            Some(Value::Map(keys)) => Some(keys),
            _ => None,
        };
        match (header, pair, keys) {
            (Some(name), ..) if name.len() <= NAME => {
                sections.push(entry(name.trim(), number, Value::Map(Vec::new())));
                indent = usize::MAX;
            }
            (None, Some((key, value)), Some(keys)) if key.len() <= NAME => {
                let value = match unquoted(value.trim()) {
                    "" => Value::Null,
                    text => Value::Scalar(text.to_owned()),
                };
                keys.push(entry(&key.trim().to_ascii_lowercase(), number, value));
                indent = own_indent;
            }
            (None, None, Some(keys)) if own_indent > indent => {
                match keys.last_mut().map(|key| &mut key.value.value) {
                    Some(Value::Scalar(text)) => text.extend([" ", line]),
                    Some(empty) => *empty = Value::Scalar(line.to_owned()),
                    None => {}
                }
            }
            _ => {
                let why = "expected [SECTION], or KEY = VALUE below a section";
                converter.not_understood(number, "", why);
            }
        }
    }
    entry("", 1, Value::Map(sections)).value
}

/// The line without its comment and the blanks around it. Published files have comments after values.
fn content(line: &str) -> &str {
    let line = line.trim_start_matches('\u{feff}').trim();
    let is_comment = |(at, mark): &(usize, &str)| {
        *at == 0 || (*mark == "#" && line[..*at].ends_with(char::is_whitespace))
    };
    let comment = line.match_indices(['#', ';']).find(is_comment);
    comment.map_or(line, |(at, _)| line[..at].trim_end())
}

fn unquoted(value: &str) -> &str {
    let inside = |quote: char| value.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(value)
}

fn entry(key: &str, line: usize, value: Value) -> Entry {
    let place = Place { layer: ConfigLayer::Node, line, column: 1 };
    Entry { key: key.to_owned(), place, value: Node { place, end: line, value } }
}
