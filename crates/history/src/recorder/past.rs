//! Writes the samples of a past time at once.

use std::io;
use std::path::Path;

use super::sample::Sums;
use super::{MINUTE_MS, Sample};
use crate::store::{Batch, Store};
use vm_autoscale_model::{Mib, Moment};

/// The number of minutes in one transaction.
const AT_ONCE: usize = 1440;

/// Adds the samples of consecutive `minutes`, from that of `begin` on, to the database at `path`, whose largest size is
/// `most`. Unlike the [`Recorder`](super::Recorder), the function waits for the disk and drops no minute.
///
/// # Errors
/// The database cannot be written.
pub fn write_past(
    path: &Path,
    most: Mib,
    begin: Moment,
    minutes: impl Iterator<Item = Vec<Sample>>,
) -> io::Result<()> {
    let first = begin.as_millis().div_euclid(MINUTE_MS);
    let mut store = Store::open(path, first * 60).map_err(io::Error::other)?;
    let row = |sample: Sample| {
        let mut sums = Sums::default();
        sums.add(&sample, MINUTE_MS);
        (sample.guest, sums.row())
    };
    let batch = |(minute, samples): (i64, Vec<Sample>)| Batch {
        t: minute * 60,
        rows: samples.into_iter().map(row).collect(),
    };
    let mut batches = (first..).zip(minutes).map(batch).peekable();
    while batches.peek().is_some() {
        let part = Vec::from_iter(batches.by_ref().take(AT_ONCE));
        store.add(&part, most).map_err(io::Error::other)?;
    }
    Ok(())
}
