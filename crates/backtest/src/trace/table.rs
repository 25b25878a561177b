//! Reads CSV as spreadsheets, Grafana, `sadf -d` and database clients write it.

use std::io::{Read, Take};

use csv::{Reader, ReaderBuilder, StringRecord};

use vm_autoscale_model::Resource;

use super::collector::Collector;
use super::section::{Header, Section, cell};
use super::{LARGEST_ROW_MIB, Options, Place, TimeUnit, TraceError, Unit, encoding, names, sar};

/// A comma comes after the separators with which it can be a decimal mark.
const SEPARATORS: [u8; 5] = *b"\t;|, ";

/// Passes the values of the tables in `text` to `collector`.
pub(super) fn read(text: &str, collector: &mut Collector) -> Result<(), TraceError> {
    let options = collector.options;
    let start = Start::find(text, options).ok_or(TraceError::NoTimeColumn)?;
    collector.numbers.prefers_point = start.separator == b',';
    let mut rows = Rows::new(text, start.offset, start.separator);
    let mut table = Table { header: start.numbered, section: None, footer: None };
    let mut row = StringRecord::new();
    // `sadf` writes a restart before the header.
    for (_, line) in encoding::head(&text[..start.offset]) {
        sar::is_event(&line.split(';').collect(), collector);
    }
    while let Some(place) = rows.next(&mut row)? {
        table.read(place, &row, collector)?;
    }
    table.end_section(collector);
    // The names of a header without rows are for the message.
    if let Some(header) = table.header {
        Section::new(header, collector);
    }
    Ok(())
}

/// The first row of the table.
struct Start {
    offset: usize,
    separator: u8,
    /// The header of a table whose columns are selected by their numbers.
    numbered: Option<Header>,
}

impl Start {
    fn find(text: &str, options: &Options) -> Option<Self> {
        let is_numbered =
            options.time_column.as_ref().is_some_and(|name| name.parse::<usize>().is_ok());
        let mut best = None;
        let mut row = StringRecord::new();
        for (offset, line) in encoding::head(text) {
            for separator in SEPARATORS {
                if !line.as_bytes().contains(&separator)
                    || !matches!(Rows::new(line, 0, separator).next(&mut row), Ok(Some(_)))
                {
                    continue;
                }
                let header = if is_numbered {
                    numbered_header(&row, options)
                } else {
                    header(&row, options)
                };
                let Some(header) = header else { continue };
                // A title can look like a header: `Date;2026-12-31`, `CPU over time`, `# time, CPU and memory`.
                let is_like_title =
                    separator == b' ' || line.starts_with('#') && !sar::is_header(&header);
                let doubt = (is_like_title, !header.has_usage(options) && !sar::is_header(&header));
                if best.as_ref().is_none_or(|(least, _)| doubt < *least) {
                    let numbered = is_numbered.then_some(header);
                    best = Some((doubt, Self { offset, separator, numbered }));
                }
                if doubt == (false, false) {
                    return best.map(|(_, start)| start);
                }
            }
        }
        // Words with spaces between them are a header only if they name a usage.
        let is_header = |((_, lacks_usage), start): &((bool, bool), Self)| {
            start.separator != b' ' || !lacks_usage
        };
        best.filter(is_header).map(|(_, start)| start)
    }
}

/// The header in `row`, if the row names a column of times and has a further column.
fn header(row: &StringRecord, options: &Options) -> Option<Header> {
    let names = (0..row.len()).map(|column| cell(row, column).trim_start_matches(['#', ' ']));
    let is_table = names.clone().filter(|name| !name.is_empty()).count() > 1;
    if is_table { Header::new(names, options) } else { None }
}

/// The header `1`, `2`, … for a table whose first row is `row`.
fn numbered_header(row: &StringRecord, options: &Options) -> Option<Header> {
    let names: Vec<String> = (1..=row.len()).map(|number| number.to_string()).collect();
    let header = Header::new(names.iter().map(String::as_str), options)?;
    let has_time = cell(row, header.time).starts_with(|c: char| c.is_ascii_digit());
    (has_time && !cell(row, 0).starts_with('#')).then_some(header)
}

/// The state between two rows.
struct Table {
    /// A header that has had no row with a time yet.
    header: Option<Header>,
    section: Option<Section>,
    /// The first row without a time in this section, and its cell. Only the rows at the end can be without one.
    footer: Option<(Place, String)>,
}

impl Table {
    fn read(
        &mut self,
        place: Place,
        row: &StringRecord,
        collector: &mut Collector,
    ) -> Result<(), TraceError> {
        let current = self.header.as_ref().or(self.section.as_ref().map(|section| &section.header));
        let time_column = current.map(|header| header.time);
        let first = cell(row, 0);
        let is_cell_error = first.ends_with(['!', '?']) && !first.contains(' ') || first == "#N/A";
        let is_comment = first.starts_with('#') && !is_cell_error || first.starts_with("```");
        let time = time_column.map_or("", |column| cell(row, column));
        let is_digit = |c: char| c.is_ascii_digit();
        let has_time = time.starts_with(is_digit) || time.contains(is_digit) && row.len() > 1;

        if has_time && !is_comment {
            if let Some(header) = self.header.take() {
                self.section = Some(Section::new(header, collector));
                self.footer = None;
            }
            let Some(section) = self.section.as_ref().filter(|section| section.has_values()) else {
                return Ok(());
            };
            if let Some((place, got)) = self.footer.take() {
                return Err(TraceError::Time { place, got });
            }
            if sar::is_event(row, collector) {
                return Ok(());
            }
            return section.read(place, row, collector);
        }

        let header = header(row, collector.options);
        if let Some(header) =
            header.filter(|header| !is_comment || current.is_none() || sar::is_header(header))
        {
            self.end_section(collector);
            self.header = Some(header);
        } else if is_comment
            || !row.as_slice().contains(char::is_alphanumeric) && self.header.is_none()
        {
            // An empty row, or a rule between rows.
        } else if !row.as_slice().contains(is_digit)
            && let Some(header) = self.header.as_mut()
        {
            add_units(header, row);
        } else if self.header.is_some() && row.len() > 1 {
            // The row has values, and must not vanish like a title.
            self.section = self.header.take().map(|header| Section::new(header, collector));
            self.footer = Some((place, time.to_owned()));
        } else {
            self.footer.get_or_insert_with(|| (place, time.to_owned()));
        }
        Ok(())
    }

    fn end_section(&mut self, collector: &mut Collector) {
        let footer = self.footer.take().map(|(place, _)| place);
        if self.section.take().is_some_and(|section| section.has_values()) {
            collector.footer = collector.footer.or(footer);
        }
    }
}

/// Adds the units in the row below a header to the names.
fn add_units(header: &mut Header, row: &StringRecord) {
    for (column, name) in header.names.iter_mut().enumerate().take(row.len()) {
        let unit = cell(row, column).trim_matches(['(', ')', '[', ']']);
        let word = unit.to_lowercase();
        let is_unit = if column == header.time {
            TimeUnit::named(&word).is_some()
        } else {
            Resource::ALL.iter().any(|resource| Unit::named(*resource, unit).is_some())
        };
        if is_unit && !names::words(name).contains(&word) {
            *name = format!("{name} ({unit})");
        }
    }
}

/// The rows of a text, each of a limited size.
struct Rows<'a> {
    text: &'a str,
    reader: Reader<Take<&'a [u8]>>,
    separator: u8,
    /// The number of lines before `text`.
    skipped: u64,
}

impl<'a> Rows<'a> {
    fn new(text: &'a str, offset: usize, separator: u8) -> Self {
        let (before, text) = text.split_at(offset);
        let mut builder = ReaderBuilder::new();
        builder.delimiter(separator).has_headers(false).flexible(true);
        Self {
            text,
            reader: builder.from_reader(text.as_bytes().take(0)),
            separator,
            skipped: before.matches('\n').count() as u64,
        }
    }

    /// Reads the next row into `row`, and returns its place; `None` at the end.
    fn next(&mut self, row: &mut StringRecord) -> Result<Option<Place>, TraceError> {
        let start = self.reader.position().clone();
        self.reader.get_mut().set_limit(LARGEST_ROW_MIB << 20);
        let has_row = self.reader.read_record(row);
        let read =
            &self.text.as_bytes()[start.byte() as usize..self.reader.position().byte() as usize];
        let empty_lines = read.iter().take_while(|byte| **byte == b'\n').count();
        let place = Place::Line((self.skipped + start.line() + empty_lines as u64) as u32);
        if self.reader.get_ref().limit() == 0 {
            return Err(TraceError::RowTooLarge(place));
        }
        if !has_row.map_err(|_| TraceError::NotText)? {
            return Ok(None);
        }
        // An open quote would take all later lines into its cell.
        let is_multiline = self.reader.position().line() > start.line() + empty_lines as u64 + 1;
        if is_multiline && read.iter().filter(|byte| **byte == b'"').count() % 2 == 1 {
            return Err(TraceError::OpenQuote(place));
        }
        if self.separator == b' ' {
            *row = row.iter().filter(|cell| !cell.is_empty()).collect();
        }
        Ok(Some(place))
    }
}
