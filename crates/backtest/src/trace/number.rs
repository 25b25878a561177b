//! Parses numbers with a decimal point or comma, with separators of thousands, and with a unit after them.

use super::{DecimalMark, Place, TraceError};

/// The content of a cell.
#[derive(Debug, PartialEq)]
pub(super) enum Cell<'a> {
    /// A number, and the text after it.
    Number(f64, &'a str),
    /// The file has no value here.
    Missing,
    /// A number such as `1,234`, while the decimal mark of the file is not known.
    Undecided,
    Invalid,
}

/// Parses the numbers of one file, and learns its decimal mark from them.
#[derive(Default)]
pub(super) struct Numbers {
    mark: Option<DecimalMark>,
    /// The first cell that was [`Cell::Undecided`].
    undecided: Option<(Place, String)>,
    /// Whether a point is a decimal mark in this format, unless a cell shows otherwise.
    pub(super) prefers_point: bool,
}

/// What tools and spreadsheets write for a missing value.
const MISSING: [&str; 11] =
    ["", "-", "--", "nan", "-nan", "na", "n/a", "null", "none", "undefined", "no data"];

impl Numbers {
    pub(super) fn new(mark: Option<DecimalMark>) -> Self {
        Self { mark, ..Self::default() }
    }

    /// Parses `text`. If `is_small`, the number cannot reach 1000, so `1,234` has decimals.
    pub(super) fn read<'a>(&mut self, place: Place, text: &'a str, is_small: bool) -> Cell<'a> {
        if (self.mark == Some(DecimalMark::Point) || !text.contains('.'))
            && let Ok(number) = text.parse::<f64>()
            && number.is_finite()
        {
            return Cell::Number(number, "");
        }
        // The errors of a spreadsheet, such as `#DIV/0!`, begin with `#`.
        if text.starts_with('#') || MISSING.iter().any(|word| word.eq_ignore_ascii_case(text)) {
            return Cell::Missing;
        }
        let end = text.rfind(|c: char| c.is_ascii_digit()).map_or(0, |at| at + 1);
        let (number, unit) = text.split_at(end);
        let readings = [DecimalMark::Point, DecimalMark::Comma].map(|mark| parse(number, mark));
        let (value, shown) = match (readings, self.mark) {
            ([None, None], _) => return Cell::Invalid,
            ([Some(point), None], _) => (point, Some(DecimalMark::Point)),
            ([None, Some(comma)], _) => (comma, Some(DecimalMark::Comma)),
            ([Some(point), Some(comma)], _) if point == comma => (point, None),
            ([Some(point), Some(comma)], _) if is_small => {
                if point < comma {
                    (point, Some(DecimalMark::Point))
                } else {
                    (comma, Some(DecimalMark::Comma))
                }
            }
            ([Some(point), _], Some(DecimalMark::Point)) => (point, None),
            ([_, Some(comma)], Some(DecimalMark::Comma)) => (comma, None),
            (_, None) => {
                self.prefers_point &= !number.contains(',');
                self.undecided.get_or_insert_with(|| (place, text.to_owned()));
                return Cell::Undecided;
            }
        };
        self.mark = self.mark.or(shown);
        Cell::Number(value, unit.trim_start_matches('.').trim())
    }

    pub(super) fn has_undecided(&self) -> bool {
        self.undecided.is_some()
    }

    /// The parser for a second reading, which knows the decimal mark.
    pub(super) fn settled(self) -> Result<Self, TraceError> {
        let usual = self.prefers_point.then_some(DecimalMark::Point);
        match (self.mark.or(usual), self.undecided) {
            (None, Some((place, got))) => Err(TraceError::DecimalMark { place, got }),
            (mark, _) => Ok(Self::new(mark)),
        }
    }
}

/// The value of `text`, if it is a number with the decimal mark `mark`.
fn parse(text: &str, mark: DecimalMark) -> Option<f64> {
    let (decimal, thousands) = match mark {
        DecimalMark::Point => ('.', ','),
        DecimalMark::Comma => (',', '.'),
    };
    let (whole, decimals) = text.split_once(decimal).unwrap_or((text, ""));
    let is_separator = |c: char| c == thousands || c.is_whitespace() || matches!(c, '\'' | '’');
    let mut groups = whole.split(is_separator);
    let mut plain = groups.next()?.to_owned();
    let can_have_groups = (1..=3).contains(&plain.len()) && !plain.starts_with('0');
    for group in groups {
        if !can_have_groups || group.len() != 3 || !group.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        plain += group;
    }
    if !decimals.is_empty() {
        plain.push('.');
        plain += decimals;
    }
    plain.parse().ok().filter(|number: &f64| number.is_finite())
}
