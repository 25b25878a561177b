//! The faults of a file: the place, the expected value, and what to write. All faults are reported at once.
//!
//! The journal gets one line for each fault; a terminal also gets the source line. Neither shows lines or values of a
//! section that can contain secrets.

use std::fmt;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use annotate_snippets::{AnnotationKind, Group, Level, Renderer, Snippet};
use anstyle::{AnsiColor, Style};
use serde::Serialize;

use vm_autoscale_model::sanitize;

/// The number of faults that are shown; further faults are counted.
pub const SHOWN: usize = 50;

/// The layer of a file. The file of the node overrides the file of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ConfigLayer {
    /// The settings of this node: /etc/vm-autoscale/config.yaml.
    Node,
    /// The settings of all nodes: /etc/pve/vm-autoscale/config.yaml.
    Cluster,
}

/// A position in a file. Line and column start at 1; the column counts characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, schemars::JsonSchema)]
pub struct Place {
    /// The file.
    #[serde(rename = "scope")]
    pub layer: ConfigLayer,
    pub line: usize,
    pub column: usize,
}

/// A fault, or a warning about a setting that is probably not intended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, schemars::JsonSchema)]
pub struct Fault {
    #[serde(flatten)]
    pub place: Place,
    /// The full path of the key: `profiles.default.cpu.max`. Empty for the whole file.
    pub path: String,
    /// The fault, without values of a section that can contain secrets.
    pub message: String,
    /// The correction, if known.
    pub hint: Option<String>,
    /// The kind, for code that treats some faults differently.
    #[serde(skip)]
    pub kind: FaultKind,
}

/// The kinds of faults that the import of another tool's file distinguishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// The key is unknown, and the hint names the typing error.
    MistypedKey,
    /// The key is unknown, and a hint can name the keys of other sections.
    UnknownKey,
    /// A text is in the place of a section. The message can quote the text.
    TextForSection,
    Other,
}

impl Fault {
    /// A fault of the kind [`FaultKind::Other`].
    pub fn new(place: Place, path: &str, message: impl Into<String>, hint: Option<&str>) -> Self {
        Self {
            place,
            path: path.to_owned(),
            message: message.into(),
            hint: hint.map(str::to_owned),
            kind: FaultKind::Other,
        }
    }

    pub(super) fn with_kind(self, kind: FaultKind) -> Self {
        Self { kind, ..self }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: ", self.place.line, self.place.column)?;
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path)?;
        }
        f.write_str(&self.message)?;
        match &self.hint {
            Some(hint) => write!(f, "; {hint}"),
            None => Ok(()),
        }
    }
}

/// The text of a configuration file, and the lines that are never shown.
#[derive(Clone)]
pub(super) struct SourceFile {
    pub(super) layer: ConfigLayer,
    pub(super) file: PathBuf,
    pub(super) text: String,
    pub(super) hidden: Vec<RangeInclusive<usize>>,
}

/// The files of the configuration: the file of the node, and the file of the cluster if there is one.
///
/// The `Debug` form is empty, because the text can contain secrets.
#[derive(Clone, Default)]
pub struct Source {
    files: Vec<SourceFile>,
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Source(…)")
    }
}

impl Source {
    pub(super) fn new(files: Vec<SourceFile>) -> Self {
        Self { files }
    }

    /// A file that is not text and therefore not shown.
    pub(super) fn without_text(file: &Path) -> Self {
        Self::new(vec![SourceFile {
            layer: ConfigLayer::Node,
            file: file.to_owned(),
            text: String::new(),
            hidden: Vec::new(),
        }])
    }

    fn source_file(&self, place: Place) -> Option<&SourceFile> {
        self.files.iter().find(|file| file.layer == place.layer)
    }

    /// The first place at which the files contain `text`.
    pub fn place_of(&self, text: &str) -> Option<Place> {
        let in_file = |file: &SourceFile| {
            let mut lines = (1..).zip(lines(&file.text));
            lines.find_map(|(line, words)| {
                let (before, _) = words.split_once(text)?;
                Some(Place { layer: file.layer, line, column: before.chars().count() + 1 })
            })
        };
        self.files.iter().find_map(in_file)
    }

    pub fn file(&self, place: Place) -> Option<&Path> {
        self.source_file(place).map(|file| file.file.as_path())
    }

    /// The fault with its source line and a caret below the place, for a terminal. The text has ANSI styles, which the
    /// writer removes if they are not supported.
    pub fn render(&self, fault: &Fault, color: AnsiColor) -> String {
        let bold = Style::new().bold();
        let file = self.file(fault.place).unwrap_or(Path::new(""));
        let excerpt = self.excerpt(fault.place, color).unwrap_or_default();
        format!("{bold}{}:{bold:#}{fault}\n{excerpt}", file.display())
    }

    /// The line of `place`, unless it can contain secrets.
    fn excerpt(&self, place: Place, color: AnsiColor) -> Option<String> {
        let source = self.source_file(place)?;
        if source.hidden.iter().any(|lines| lines.contains(&place.line)) {
            return None;
        }
        let line = lines(&source.text).nth(place.line.checked_sub(1)?)?;
        let line = sanitize(&line.trim_end().replace('\t', " "), usize::MAX);
        let before = line.chars().take(place.column.saturating_sub(1));
        let at = before.map(char::len_utf8).sum();
        let snippet = Snippet::source(&line)
            .line_start(place.line)
            .annotation(AnnotationKind::Primary.span(at..at));
        let renderer = Renderer::styled().error(color.on_default().bold());
        Some(renderer.render(&[Group::with_level(Level::ERROR).element(snippet)]) + "\n")
    }
}

/// The lines of a text as in YAML, where a single carriage return also ends a line.
pub(super) fn lines(text: &str) -> impl Iterator<Item = &str> {
    let ended = ["\r\n", "\n", "\r"].into_iter().find_map(|end| text.strip_suffix(end));
    let lines = ended.unwrap_or(text).split("\r\n");
    lines.flat_map(|part| part.split(['\n', '\r']))
}

/// A configuration file that cannot be used. Prints one line for each fault.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(
        "{}: no such file. Create the file (an empty file is valid and means all defaults), or name another file",
        .0.display()
    )]
    Missing(PathBuf),
    /// The path is not a regular file, or the file is too large.
    #[error("{}: {why}", .file.display())]
    Unfit { file: PathBuf, why: String },
    #[error("{}: cannot be read: {source}", .file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    #[error(transparent)]
    Invalid(Invalid),
    /// The file of the cluster has faults.
    #[error(transparent)]
    Cluster(Invalid),
}

impl LoadError {
    /// The faults in the order of their lines; none if the file could not be read.
    pub fn faults(&self) -> &[Fault] {
        match self {
            Self::Invalid(invalid) | Self::Cluster(invalid) => &invalid.faults,
            _ => &[],
        }
    }
}

/// A configuration file with faults.
#[derive(Debug, thiserror::Error)]
pub struct Invalid {
    /// The file; the file of the node if both files together have faults.
    pub file: PathBuf,
    /// At least one, in the order of their lines.
    pub faults: Vec<Fault>,
    /// The text of the files.
    pub source_text: Source,
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, fault) in self.faults.iter().take(SHOWN).enumerate() {
            let end = if n == 0 { "" } else { "\n" };
            let file = self.source_text.file(fault.place).unwrap_or(&self.file);
            write!(f, "{end}{}:{fault}", file.display())?;
        }
        match self.faults.len().checked_sub(SHOWN) {
            Some(more @ 1..) => write!(f, "\n{}: and {more} more", self.file.display()),
            _ => Ok(()),
        }
    }
}
