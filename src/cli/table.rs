//! Tables for the terminal. Columns have the width of their content; the last column is cut at the edge, or continues
//! on lines of its own.

use std::sync::OnceLock;

use anstyle::Style;
use textwrap::core::Word;
use textwrap::{Options, WordSeparator, WordSplitter};

use vm_autoscale_model::sanitize;

/// The space between two columns.
const PADDING: usize = 2;

#[derive(Debug, Clone)]
pub(super) struct Cell {
    text: String,
    style: Style,
}

impl Cell {
    pub(super) fn new(text: impl Into<String>, style: Style) -> Self {
        Self { text: text.into(), style }
    }
}

impl<T: std::fmt::Display> From<T> for Cell {
    fn from(value: T) -> Self {
        Self::new(value.to_string(), Style::new())
    }
}

/// A table with headings.
pub(super) struct Table {
    widest: Vec<usize>,
    rows: Vec<Vec<Cell>>,
    /// Whether a text of the last column that does not fit goes below its row.
    keeps_last: bool,
}

/// The indent of a text below its row.
const BELOW: usize = 6;
/// Narrower terminals have no space for texts below their rows.
const NARROWEST: usize = 60;

impl Table {
    /// A table with these headings and maximum widths.
    pub(super) fn new(columns: &[(&str, usize)]) -> Self {
        let heading = |(text, _): &(&str, usize)| Cell::new(*text, Style::new().bold());
        Self {
            widest: columns.iter().map(|(_, widest)| *widest).collect(),
            rows: vec![columns.iter().map(heading).collect()],
            keeps_last: false,
        }
    }

    /// Puts a text of the last column below its row if it does not fit, instead of cutting it.
    pub(super) fn keep_last(mut self) -> Self {
        self.keeps_last = true;
        self
    }

    /// Adds a row, one cell for each column.
    pub(super) fn row(&mut self, cells: Vec<Cell>) {
        self.rows.push(cells);
    }

    /// The table as styled text, with lines of at most `width` characters.
    pub(super) fn render(&self, width: usize) -> String {
        let widths: Vec<usize> = (0..self.widest.len()).map(|i| self.width_of(i)).collect();
        let (heading, rows) = self.rows.split_at(1);
        let heading = heading.iter().map(|row| line(row, &widths, width));
        let rows = rows.iter().map(|row| self.lines(row, &widths, width));
        heading.chain(rows).collect()
    }

    /// The line of a row, and the lines of its last text if that does not fit.
    fn lines(&self, row: &[Cell], widths: &[usize], width: usize) -> String {
        if !self.keeps_last {
            return line(row, widths, width);
        }
        let Some((last, others)) = row.split_last() else {
            return line(row, widths, width);
        };
        let taken = widths[..others.len()].iter().filter(|width| **width > 0);
        let space = width.saturating_sub(taken.map(|width| width + PADDING).sum());
        if width < NARROWEST || last.text.chars().count() <= space {
            return line(row, widths, width);
        }
        let text = sanitize(&last.text, usize::MAX);
        let style = last.style;
        let below = wrapped(&text, width - BELOW);
        let below = below.lines().map(|line| format!("{:BELOW$}{style}{line}{style:#}\n", ""));
        line(others, widths, width) + &below.collect::<String>()
    }

    fn width_of(&self, column: usize) -> usize {
        let cells = self.rows.iter().filter_map(|row| row.get(column));
        let longest = cells.map(|cell| cell.text.chars().count()).max();
        longest.unwrap_or(0).min(self.widest[column])
    }
}

fn line(row: &[Cell], widths: &[usize], mut space: usize) -> String {
    let mut line = String::new();
    let mut padding = 0;
    // An empty column needs no space.
    for (cell, width) in row.iter().zip(widths).filter(|(_, width)| **width > 0) {
        let most = (*width).min(space);
        if most == 0 {
            break;
        }
        let style = cell.style;
        let text = cut(&cell.text, most);
        if !text.is_empty() {
            line += &" ".repeat(padding);
            line += &format!("{style}{text}{style:#}");
            padding = 0;
        }
        // The space is written before the next text, so that no line ends in blanks.
        padding += most - text.chars().count() + PADDING;
        space = space.saturating_sub(width + PADDING);
    }
    line.push('\n');
    line
}

/// `text` in at most `most` characters. A number at the cut is left out, because a part of it would read as another number.
pub(super) fn cut(text: &str, most: usize) -> String {
    let shown = sanitize(text, most);
    if text.chars().count() <= most {
        return shown;
    }
    let kept = shown.trim_end_matches(|c: char| c.is_ascii_digit() || "… .,/–(".contains(c));
    format!("{kept}…")
}

/// Wraps lines that are longer than `width` characters. The continuation is indented like the text after the label of
/// the line.
pub fn wrapped(text: &str, width: usize) -> String {
    text.lines().map(|line| wrap(line, width)).collect()
}

fn wrap(line: &str, width: usize) -> String {
    // A command on a line of its own stays whole, so that it can be copied.
    let is_command = COMMANDS.iter().any(|c| {
        let arguments = line.trim_start().strip_prefix(c);
        arguments.is_some_and(|arguments| !arguments.starts_with(' '))
    });
    if is_command {
        return format!("{line}\n");
    }
    let indent = " ".repeat(indent(line).min(width / 2));
    let options = Options::new(width)
        .subsequent_indent(&indent)
        .break_words(false)
        .word_splitter(WordSplitter::NoHyphenation)
        .word_separator(WordSeparator::Custom(words));
    textwrap::fill(line, options) + "\n"
}

/// The beginnings of the command lines that an admin copies.
const COMMANDS: [&str; 5] = ["for vm in ", "qm ", "pct ", "pvesh ", "vm-autoscale "];

/// The words of `line`. A command between backticks is one word.
fn words(line: &str) -> Box<dyn Iterator<Item = Word<'_>> + '_> {
    let mut in_command = false;
    let parts = line.split_inclusive(move |c| {
        in_command ^= c == '`';
        c == ' ' && !in_command
    });
    Box::new(parts.map(Word::from))
}

/// The indent of the text after a label: the end of the last two or more blanks in the first 32 characters.
fn indent(line: &str) -> usize {
    // The labels of `doctor` have a single blank after them.
    if let Some(label) = ["  PASS ", "  WARN ", "  FAIL ", "  note "]
        .into_iter()
        .find(|label| line.strip_prefix(*label).is_some_and(|text| !text.starts_with(' ')))
    {
        return label.len();
    }
    let start: Vec<char> = line.chars().take(32).collect();
    let padding = start.windows(3).rposition(|w| w[0] == ' ' && w[1] == ' ' && w[2] != ' ');
    padding.map_or(0, |at| at + 2)
}

/// Wraps `text` for the terminal. Without a terminal the lines stay whole, for programs such as `grep`.
pub fn for_terminal(text: &str) -> String {
    width_of_terminal().map_or_else(|| text.to_owned(), |width| wrapped(text, width))
}

/// The width of the terminal; without a terminal no limit, so that a pipe gets whole lines.
pub(super) fn terminal_width() -> usize {
    width_of_terminal().unwrap_or(usize::MAX)
}

/// The width of the terminal on another node, if this process prints for that node.
static RELAYED_WIDTH: OnceLock<Option<usize>> = OnceLock::new();

/// Lets all output fit a terminal of another node. `None` means that there is no terminal.
pub(super) fn set_width_of_terminal(width: Option<usize>) {
    RELAYED_WIDTH.get_or_init(|| width);
}

/// The width of the terminal, if there is one.
pub(super) fn width_of_terminal() -> Option<usize> {
    if let Some(width) = RELAYED_WIDTH.get() {
        return *width;
    }
    let columns = std::env::var("COLUMNS").ok().and_then(|c| c.parse().ok());
    let size = terminal_size::terminal_size_of(std::io::stdout());
    columns.or(size.map(|(width, _)| usize::from(width.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_is_cut_inside_a_number() {
        assert_eq!(cut("wants 20.25 GiB", 15), "wants 20.25 GiB");
        for most in 6..=13 {
            assert_eq!(cut("wants 20.25 GiB", most), "wants…");
        }
        assert_eq!(cut("0.25–0.5", 7), "…");
    }

    #[test]
    fn long_lines_break_between_words_and_keep_their_indent() {
        let text = "VM 101\n  acts when  the cool-down ends, in 12 s\n";
        assert_eq!(
            wrapped(text, 30),
            "VM 101\n  acts when  the cool-down\n             ends, in 12 s\n"
        );
    }

    #[test]
    fn commands_stay_whole_and_colours_take_no_space() {
        let text = "to undo: `vm-autoscale release 101`\n  qm set 101 --vcpus 2\n\x1b[1mone two\x1b[0m three\n";
        assert_eq!(
            wrapped(text, 13),
            "to undo:\n`vm-autoscale release 101`\n  qm set 101 --vcpus 2\n\x1b[1mone two\x1b[0m three\n"
        );
        assert_eq!(wrapped("qm  not a command\n", 13), "qm  not a\n    command\n");
    }
}
