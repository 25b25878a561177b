//! Parses the comment above the header: the step, and the maximum sizes of the VM.

use std::ops::RangeInclusive;

use vm_autoscale_config::{CORES, MEMORY};

use super::{DAY_MS, LONGEST_DAYS, Place, TraceError, encoding};

/// The values of `# step_s=60 max_cores=16 max_memory_mib=32768`. An export of another tool has none.
#[derive(Default)]
pub(super) struct Preamble {
    /// In milliseconds.
    pub(super) step: Option<i64>,
    pub(super) max_cores: Option<f64>,
    /// In mebibytes.
    pub(super) max_memory: Option<f64>,
}

impl Preamble {
    /// The values in the comments at the beginning of `text`. If a key is repeated, the first value counts.
    pub(super) fn parse(text: &str) -> Result<Self, TraceError> {
        let mut preamble = Self::default();
        for ((_, line), number) in encoding::head(text).zip(1..) {
            // A spreadsheet can put the comment in quotes.
            if !line.trim_start_matches([' ', '"']).starts_with('#') {
                continue;
            }
            let place = Place::Line(number);
            let line = line.to_lowercase();
            let read = |key, range, hint| value(place, &line, key, range, hint);
            let longest = (LONGEST_DAYS * DAY_MS / 1000) as f64;
            let step = read("step_s", 0.001..=longest, "")?;
            let cores = read("max_cores", 0.001..=CORES.end().as_f64(), "")?;
            let memory = read("max_memory_mib", 1.0..=MEMORY.end().as_f64(), " (MiB)")?;
            preamble = Self {
                step: preamble.step.or(step.map(|s| (s * 1000.0).round() as i64)),
                max_cores: preamble.max_cores.or(cores),
                max_memory: preamble.max_memory.or(memory),
            };
        }
        Ok(preamble)
    }
}

/// The number after `key=` in `line`.
fn value(
    place: Place,
    line: &str,
    key: &'static str,
    range: RangeInclusive<f64>,
    unit: &str,
) -> Result<Option<f64>, TraceError> {
    let mut after_key = line.match_indices(key).filter_map(|(at, _)| {
        let is_word = !line[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_');
        let rest = line[at + key.len()..].trim_start().strip_prefix('=');
        if is_word { rest.map(str::trim_start) } else { None }
    });
    let Some(rest) = after_key.next() else {
        return Ok(None);
    };
    // A comma before a digit stays in the value, so that `8,192` is refused and not read as 8.
    let ends_value = |(at, c): &(usize, char)| match c {
        ',' => !rest[at + 1..].starts_with(|c: char| c.is_ascii_digit()),
        _ => c.is_whitespace() || matches!(c, ';' | '"' | '|'),
    };
    let end = rest.char_indices().find(ends_value);
    let text = end.map_or(rest, |(at, _)| &rest[..at]);
    match text.parse() {
        Ok(number) if range.contains(&number) => Ok(Some(number)),
        _ => Err(TraceError::Preamble {
            place,
            key,
            expected: format!("a number from {} to {}{unit}", range.start(), range.end()),
            got: text.to_owned(),
        }),
    }
}
