//! Parses YAML text to a tree with the place of each node.
//!
//! A syntax error, a second document, too deep nesting or an unusable alias ends the parsing. After other faults the
//! parsing continues, so that all faults are reported at once. Scalars stay text, because the key decides their type.

use std::collections::BTreeMap;

use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError, Span};

use super::fault::{ConfigLayer, Place};
use super::report::Report;

/// The maximum depth. The schema needs six levels.
const MAX_DEPTH: usize = 32;
/// The maximum number of nodes that all aliases together can add. Without it, a small file could need unlimited memory.
const MAX_COPIES: usize = 10_000;

/// A value and its place.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// The start of the node.
    pub place: Place,
    /// The last line of the node.
    pub end: usize,
    /// The content.
    pub value: Value,
}

/// The content of a node.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// Nothing, `~` or `null`.
    Null,
    /// Text, quoted or not.
    Scalar(String),
    /// A sequence.
    List(Vec<Node>),
    /// A mapping, in the order of the file.
    Map(Vec<Entry>),
}

/// A key and its value.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The key.
    pub key: String,
    /// The start of the key.
    pub place: Place,
    /// The value.
    pub value: Node,
}

impl Node {
    fn count(&self) -> usize {
        1 + match &self.value {
            Value::Null | Value::Scalar(_) => 0,
            Value::List(items) => items.iter().map(Self::count).sum(),
            Value::Map(entries) => entries.iter().map(|entry| entry.value.count()).sum(),
        }
    }

    fn depth(&self) -> usize {
        let inner = match &self.value {
            Value::Null | Value::Scalar(_) => return 0,
            Value::List(items) => items.iter().map(Self::depth).max(),
            Value::Map(entries) => entries.iter().map(|entry| entry.value.depth()).max(),
        };
        1 + inner.unwrap_or(0)
    }
}

/// The tree of `text`. An empty text is [`Value::Null`]. `None` after a fault that ends the parsing; `report` has the
/// fault.
pub fn tree(text: &str, layer: ConfigLayer, report: &Report) -> Option<Node> {
    let root = document(text, layer, report);
    if root.is_none() {
        report.stop_at_last_fault();
    }
    root
}

fn document(text: &str, layer: ConfigLayer, report: &Report) -> Option<Node> {
    let mut reader = Reader {
        events: Parser::new_from_str(text),
        report,
        layer,
        anchors: BTreeMap::new(),
        kept: 0,
        copies: 0,
    };
    let mut root = None;
    loop {
        let step = reader.next()?;
        match &step.event {
            Event::StreamEnd => break,
            Event::DocumentStart(..) if root.is_some() => {
                let hint = "remove the line --- and what follows it";
                report.fault(step.place, "", "a second document", Some(hint));
                return None;
            }
            Event::StreamStart | Event::DocumentStart(..) | Event::DocumentEnd => {}
            _ => root = Some(reader.node(step, 0)?),
        }
    }
    Some(root.unwrap_or(Node {
        place: Place {
            layer,
            line: 1,
            column: 1,
        },
        end: 1,
        value: Value::Null,
    }))
}

/// An event of the YAML parser, with its place and its last line.
struct Step<'t> {
    event: Event<'t>,
    place: Place,
    end: usize,
}

struct Reader<'r, I> {
    events: I,
    report: &'r Report,
    layer: ConfigLayer,
    /// The node of each anchor; `None` if the node is too large for an alias.
    anchors: BTreeMap<usize, Option<Node>>,
    /// The number of nodes that are kept for anchors.
    kept: usize,
    copies: usize,
}

/// Each function returns `None` if a fault ended the parsing. The report has the fault.
impl<'t, I: Iterator<Item = Result<(Event<'t>, Span), ScanError>>> Reader<'_, I> {
    fn next(&mut self) -> Option<Step<'t>> {
        match self.events.next()? {
            Ok((event, span)) => Some(Step {
                event,
                place: place(self.layer, span.start),
                end: span.end.line(),
            }),
            Err(error) => {
                let (message, hint) = explain(&error);
                let place = place(self.layer, *error.marker());
                self.report.fault(place, "", message, hint);
                None
            }
        }
    }

    /// The node that starts with `step`, at this depth.
    fn node(&mut self, step: Step<'t>, depth: usize) -> Option<Node> {
        let place = step.place;
        if step
            .event
            .tag()
            .is_some_and(|tag| !tag.is_yaml_core_schema())
        {
            let message = "tags such as !name are not used in this file";
            self.report.fault(place, "", message, None);
        }
        let begins_block = matches!(
            step.event,
            Event::SequenceStart(..) | Event::MappingStart(..)
        );
        if begins_block && depth >= MAX_DEPTH {
            self.report.fault(place, "", "nested too deeply", None);
            return None;
        }

        let (value, end, anchor) = match step.event {
            Event::Alias(anchor) => return self.alias(anchor, place, depth),
            Event::Scalar(text, style, anchor, _) => {
                let plain = style == ScalarStyle::Plain;
                let value = match &*text {
                    "" | "~" | "null" | "Null" | "NULL" if plain => Value::Null,
                    _ => Value::Scalar(text.into_owned()),
                };
                (value, step.end, anchor)
            }
            Event::SequenceStart(_, anchor, _) => {
                let (items, end) = self.items(depth + 1)?;
                (Value::List(items), end, anchor)
            }
            Event::MappingStart(_, anchor, _) => {
                let (entries, end) = self.entries(depth + 1)?;
                (Value::Map(entries), end, anchor)
            }
            // The parser sends no other event here.
            _ => (Value::Null, step.end, 0),
        };

        // A block ends no earlier than its last child. The parser can report a later end: the start of the next node.
        let last = match &value {
            Value::List(items) => items.last().map(|item| item.end),
            Value::Map(entries) => entries.iter().map(|entry| entry.value.end).max(),
            Value::Null | Value::Scalar(_) => None,
        };
        let end = end.max(last.unwrap_or(0));
        let node = Node { place, end, value };

        // Keep a copy for later aliases, within the limit. The anchor 0 means that the node has none.
        if anchor != 0 {
            let count = node.count();
            let fits = self.kept + count <= MAX_COPIES;
            self.anchors.insert(anchor, fits.then(|| node.clone()));
            self.kept += if fits { count } else { 0 };
        }
        Some(node)
    }

    fn items(&mut self, depth: usize) -> Option<(Vec<Node>, usize)> {
        let mut items = Vec::new();
        loop {
            let step = self.next()?;
            if let Event::SequenceEnd = step.event {
                return Some((items, step.end));
            }
            items.push(self.node(step, depth)?);
        }
    }

    fn entries(&mut self, depth: usize) -> Option<(Vec<Entry>, usize)> {
        let mut entries: Vec<Entry> = Vec::new();
        // The keys so far, and their lines.
        let mut lines = BTreeMap::new();
        // The entries of `<<`, which come after the mapping's own entries.
        let mut merged = Vec::new();
        let end = loop {
            let step = self.next()?;
            let (text, merge) = match &step.event {
                Event::MappingEnd => break step.end,
                Event::Scalar(text, style, ..) => {
                    let merge = *style == ScalarStyle::Plain && text == "<<";
                    (Some(text.to_string()), merge)
                }
                _ => (None, false),
            };
            let Node { place, value, .. } = self.node(step, depth)?;
            let key = text.or(match value {
                Value::Scalar(text) => Some(text),
                _ => None,
            });
            if key.is_none() {
                self.report
                    .fault(place, "", "expected a plain word as key", None);
            }

            let step = self.next()?;
            let value = self.node(step, depth)?;
            match key {
                Some(_) if merge => self.merge(value, place, &mut merged),
                Some(key) => match lines.get(&key) {
                    Some(line) => {
                        // No reader sees the discarded section, so none hides its secrets.
                        if key == "notify" {
                            self.report.hide(self.layer, place.line..=value.end);
                        }
                        self.report.duplicate(place, &key, *line);
                    }
                    None => {
                        lines.insert(key.clone(), place.line);
                        entries.push(Entry { key, place, value });
                    }
                },
                None => {}
            }
        };

        // A key of the mapping itself takes precedence over a merged key.
        for entry in merged {
            if lines.insert(entry.key.clone(), entry.place.line).is_none() {
                entries.push(entry);
            }
        }
        Some((entries, end))
    }

    fn alias(&mut self, anchor: usize, at: Place, depth: usize) -> Option<Node> {
        let message = match self.anchors.get(&anchor).cloned() {
            None => "an alias inside of its own anchor",
            Some(node) => {
                self.copies += node.as_ref().map_or(0, Node::count);
                let fits =
                    |node: &Node| self.copies <= MAX_COPIES && depth + node.depth() <= MAX_DEPTH;
                if let Some(node) = node.filter(fits) {
                    return Some(node);
                }
                "aliases make the file too large"
            }
        };
        self.report.fault(at, "", message, None);
        None
    }

    /// Adds the entries of `<<` to `merged`: the entries of a mapping, or of a list of mappings.
    fn merge(&self, node: Node, place: Place, merged: &mut Vec<Entry>) {
        match node.value {
            Value::Map(entries) => merged.extend(entries),
            Value::List(items) => {
                items
                    .into_iter()
                    .for_each(|item| self.merge(item, place, merged));
            }
            Value::Null | Value::Scalar(_) => {
                let message = "<< expects a mapping such as *name";
                self.report.fault(place, "", message, None);
            }
        }
    }
}

/// The parser counts lines from 1 and columns from 0.
fn place(layer: ConfigLayer, marker: granit_parser::Marker) -> Place {
    Place {
        layer,
        line: marker.line(),
        column: marker.col() + 1,
    }
}

/// The message of the parser, which never quotes the text, and a hint about the usual cause.
fn explain(error: &ScanError) -> (String, Option<&'static str>) {
    let hint = match error.kind() {
        ErrorKind::TabInIndentation
        | ErrorKind::TabNotAllowed
        | ErrorKind::TabInBlockIndentation
        | ErrorKind::TabInPlainScalar => Some("indent with spaces, not with tabs"),
        ErrorKind::MappingValueNotAllowed
        | ErrorKind::MappingKeyNotAllowed
        | ErrorKind::ExpectedBlockMappingKey
        | ErrorKind::ExpectedBlockSequenceEntry
        | ErrorKind::BlockSequenceEntryNotAllowed
        | ErrorKind::ExpectedDocumentStart
        | ErrorKind::InvalidIndentation => {
            Some("check the indentation of this line and of the one above it")
        }
        ErrorKind::SimpleKeyExpected | ErrorKind::InvalidSimpleKey => {
            Some("a key ends in a colon and a space")
        }
        ErrorKind::UnclosedQuotedScalar => Some("close the quote"),
        ErrorKind::UnexpectedEofFlowMapping
        | ErrorKind::UnexpectedEofFlowSequence
        | ErrorKind::ExpectedFlowMappingSeparator
        | ErrorKind::ExpectedFlowSequenceSeparator
        | ErrorKind::UnclosedFlowCollection { .. } => {
            Some("separate with commas and close the bracket")
        }
        ErrorKind::UnexpectedCharacter { .. } => Some("put the value into quotes"),
        _ => None,
    };
    (format!("not valid YAML: {}", error.kind()), hint)
}
