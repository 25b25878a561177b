//! Parses YAML text to a tree with the place of each node.
//!
//! A syntax error, a second document, too deep nesting or an unusable alias ends the parsing. After other faults the
//! parsing continues, so that all faults are reported at once. Scalars stay text, because the key decides their type.

use std::collections::BTreeMap;

use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError, Span};

use super::fault::{ConfigLayer, Place};
use super::load::SIZE_MAX;
use super::report::{Diagnostics, is_special_space};

/// The maximum depth. The schema needs six levels.
const MAX_DEPTH: usize = 32;
/// The maximum length of a key, in characters. The path of each value and fault below a key repeats the key.
const MAX_KEY: usize = 128;
/// The most that all aliases together can add. Without it, a small file could need unlimited memory.
const MAX_COPIES: Size = Size { nodes: 10_000, bytes: SIZE_MAX as usize };

/// The size of a part of the tree.
#[derive(Clone, Copy, Default)]
struct Size {
    nodes: usize,
    /// The length of all keys and scalars.
    bytes: usize,
}

impl Size {
    fn plus(self, other: Self) -> Self {
        Self { nodes: self.nodes + other.nodes, bytes: self.bytes + other.bytes }
    }

    fn is_within(self, most: Self) -> bool {
        self.nodes <= most.nodes && self.bytes <= most.bytes
    }
}

/// A value and its place.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// The start of the node.
    pub place: Place,
    /// The last line of the node.
    pub end: usize,
    pub value: Value,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// Nothing, `~` or `null`.
    Null,
    /// Text, quoted or not.
    Scalar(String),
    List(Vec<Node>),
    /// A mapping, in the order of the file.
    Map(Vec<Entry>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    pub key: String,
    /// The start of the key.
    pub place: Place,
    pub value: Node,
}

impl Node {
    /// As [`tree`], for the file of another tool: a mapping keeps all entries that have the same key.
    pub fn with_duplicates(text: &str, report: &Diagnostics) -> Option<Self> {
        read(text, ConfigLayer::Node, Duplicates::Keep, report)
    }

    fn size(&self) -> Size {
        let one = |bytes| Size { nodes: 1, bytes };
        match &self.value {
            Value::Null => one(0),
            Value::Scalar(text) => one(text.len()),
            Value::List(items) => items.iter().map(Self::size).fold(one(0), Size::plus),
            Value::Map(entries) => {
                let keys = entries.iter().map(|entry| entry.key.len()).sum();
                let values = entries.iter().map(|entry| entry.value.size());
                values.fold(one(keys), Size::plus)
            }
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
pub fn tree(text: &str, layer: ConfigLayer, report: &Diagnostics) -> Option<Node> {
    read(text, layer, Duplicates::Refuse, report)
}

/// What happens to a key that its mapping already has.
#[derive(Clone, Copy, PartialEq)]
enum Duplicates {
    Refuse,
    Keep,
}

fn read(
    text: &str,
    layer: ConfigLayer,
    duplicates: Duplicates,
    report: &Diagnostics,
) -> Option<Node> {
    let root = document(text, layer, duplicates, report);
    if root.is_none() {
        report.stop_at_last_fault();
    }
    root
}

fn document(
    text: &str,
    layer: ConfigLayer,
    duplicates: Duplicates,
    report: &Diagnostics,
) -> Option<Node> {
    let mut reader = Reader {
        events: Parser::new_from_str(text),
        report,
        layer,
        anchors: BTreeMap::new(),
        duplicates,
        kept: Size::default(),
        copies: Size::default(),
    };
    let mut root = None;
    loop {
        let step = reader.next()?;
        match &step.event {
            Event::StreamEnd { .. } => break,
            Event::DocumentStart { .. } if root.is_some() => {
                let hint = "remove the line --- and what follows it";
                report.fault(step.place, "", "a second document", Some(hint));
                return None;
            }
            Event::StreamStart { .. } | Event::DocumentStart { .. } | Event::DocumentEnd { .. } => {
            }
            _ => root = Some(reader.node(step, 0)?),
        }
    }
    Some(root.unwrap_or(Node {
        place: Place { layer, line: 1, column: 1 },
        end: 1,
        value: Value::Null,
    }))
}

/// An event of the YAML parser, with its place and its last line.
struct ParserEvent<'t> {
    event: Event<'t>,
    place: Place,
    end: usize,
}

struct Reader<'r, I> {
    events: I,
    report: &'r Diagnostics,
    layer: ConfigLayer,
    /// The node of each anchor; `None` if the node is too large for an alias.
    anchors: BTreeMap<usize, Option<Node>>,
    duplicates: Duplicates,
    /// The size of the nodes that are kept for anchors.
    kept: Size,
    /// The size of the nodes that aliases have added.
    copies: Size,
}

/// Each function returns `None` if a fault ended the parsing. The report has the fault.
impl<'t, I: Iterator<Item = Result<(Event<'t>, Span), ScanError>>> Reader<'_, I> {
    fn next(&mut self) -> Option<ParserEvent<'t>> {
        match self.events.next()? {
            Ok((event, span)) => Some(ParserEvent {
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
    fn node(&mut self, step: ParserEvent<'t>, depth: usize) -> Option<Node> {
        let place = step.place;
        if step.event.tag().is_some_and(|tag| !tag.is_yaml_core_schema()) {
            let message = "tags such as !name are not used in this file";
            self.report.fault(place, "", message, None);
        }
        let begins_block =
            matches!(step.event, Event::SequenceStart { .. } | Event::MappingStart { .. });
        if begins_block && depth >= MAX_DEPTH {
            self.report.fault(place, "", "nested too deeply", None);
            return None;
        }

        let (value, end, anchor) = match step.event {
            Event::Alias { anchor_id, .. } => return self.alias(anchor_id, place, depth),
            Event::Scalar { value: text, style, anchor_id, .. } => {
                let plain = matches!(style, ScalarStyle::Plain { .. });
                if plain && text.trim_matches(is_special_space) != &*text {
                    // The report adds a hint that names the space.
                    let message = "the value begins or ends with an invisible character";
                    self.report.warn(place, "", message, None);
                }
                let value = match &*text {
                    "" | "~" | "null" | "Null" | "NULL" if plain => Value::Null,
                    _ => Value::Scalar(text.into_owned()),
                };
                (value, step.end, anchor_id)
            }
            Event::SequenceStart { anchor_id, .. } => {
                let (items, end) = self.items(depth + 1)?;
                (Value::List(items), end, anchor_id)
            }
            Event::MappingStart { anchor_id, .. } => {
                let (entries, end) = self.entries(depth + 1)?;
                (Value::Map(entries), end, anchor_id)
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
            let kept = self.kept.plus(node.size());
            let fits = kept.is_within(MAX_COPIES);
            self.anchors.insert(anchor, fits.then(|| node.clone()));
            if fits {
                self.kept = kept;
            }
        }
        Some(node)
    }

    fn items(&mut self, depth: usize) -> Option<(Vec<Node>, usize)> {
        let mut items = Vec::new();
        loop {
            let step = self.next()?;
            if let Event::SequenceEnd { .. } = step.event {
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
                Event::MappingEnd { .. } => break step.end,
                Event::Scalar { value, style, .. } => {
                    let merge = matches!(style, ScalarStyle::Plain { .. }) && value == "<<";
                    (Some(value.to_string()), merge)
                }
                _ => (None, false),
            };
            let Node { place, value, .. } = self.node(step, depth)?;
            let key = text.or(match value {
                Value::Scalar(text) => Some(text),
                _ => None,
            });
            if key.is_none() {
                self.report.fault(place, "", "expected a plain word as key", None);
            }

            let step = self.next()?;
            let value = self.node(step, depth)?;
            match key {
                Some(_) if merge => self.merge(value, place, &mut merged),
                Some(key) if key.chars().nth(MAX_KEY).is_some() => {
                    // No reader sees the discarded value, so none hides its secrets.
                    self.report.hide(self.layer, place.line..=value.end);
                    let message = format!("a key has at most {MAX_KEY} characters");
                    self.report.fault(place, "", message, None);
                }
                Some(key) => match lines.get(&key) {
                    Some(line) if self.duplicates == Duplicates::Refuse => {
                        // No reader sees the discarded section, so none hides its secrets.
                        if key == "notify" {
                            self.report.hide(self.layer, place.line..=value.end);
                        }
                        self.report.duplicate(place, &key, *line);
                    }
                    _ => {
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
        let Some(kept) = self.anchors.get(&anchor) else {
            let message = "an alias inside of its own anchor";
            self.report.fault(at, "", message, None);
            return None;
        };
        if let Some(node) = kept {
            self.copies = self.copies.plus(node.size());
            if self.copies.is_within(MAX_COPIES) && depth + node.depth() <= MAX_DEPTH {
                return Some(node.clone());
            }
        }
        let hint = format!(
            "together they can repeat {} values and {} MiB of text",
            MAX_COPIES.nodes,
            MAX_COPIES.bytes >> 20
        );
        let message = "aliases make the file too large";
        self.report.fault(at, "", message, Some(&hint));
        None
    }

    /// Adds the entries of `<<` to `merged`: the entries of a mapping, or of a list of mappings.
    fn merge(&self, node: Node, place: Place, merged: &mut Vec<Entry>) {
        match node.value {
            Value::Map(entries) => merged.extend(entries),
            Value::List(items) => {
                items.into_iter().for_each(|item| self.merge(item, place, merged));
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
    Place { layer, line: marker.line(), column: marker.col() + 1 }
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
        ErrorKind::UnexpectedCharacter { character: '`' } => {
            Some("remove the lines ``` of a copied code block, or put the value into quotes")
        }
        ErrorKind::UnexpectedCharacter { .. } => Some("put the value into quotes"),
        _ => None,
    };
    (format!("not valid YAML: {}", error.kind()), hint)
}
