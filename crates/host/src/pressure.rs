//! Pressure stall information (PSI): how long tasks waited for a resource. The node and control groups use the same
//! format. The administrator can switch PSI off; the pressure is then unknown.

use std::path::Path;
use std::time::Duration;

use super::file::{ReadError, read_text};

/// Reads from a pressure file how long at least one task has waited, in total since the counter started.
pub fn time_stalled(path: &Path) -> Result<Duration, ReadError> {
    let text = read_text(path)?;
    parse_stalled(&text).ok_or_else(|| ReadError::content(path, "expected a line 'some'"))
}

/// The total of `some avg10=1.53 avg60=0.87 avg300=0.23 total=123456`, in microseconds.
pub fn parse_stalled(text: &str) -> Option<Duration> {
    let some = text.lines().find_map(|line| line.strip_prefix("some "))?;
    let total = some.split_whitespace().find_map(|field| field.strip_prefix("total="))?;
    total.parse().ok().map(Duration::from_micros)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_total_is_read_from_the_line_some() {
        let text = "full avg10=2.50 avg60=0.00 avg300=0.00 total=7\n\
                    some avg10=70.77 avg60=56.05 avg300=24.85 total=127826896\n";
        assert_eq!(parse_stalled(text), Some(Duration::from_micros(127_826_896)));
        for bad in ["", "some", "some avg10=x", "some total=x", "full total=1"] {
            assert_eq!(parse_stalled(bad), None, "{bad:?}");
        }
    }
}
