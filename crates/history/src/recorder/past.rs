//! Writes the samples of a past time at once.

use std::io;
use std::path::Path;

use super::sample::Sums;
use super::{MINUTE_MS, Sample};
use crate::store::{Batch, Store};
use vm_autoscale_model::{Mib, Moment};

/// Adds the samples of consecutive `spans`, from the minute of `begin` on, to the database at `path`, whose largest size
/// is `most`. Each span has its length in minutes. Only where minutes are no longer kept, it may be a whole quarter of an
/// hour. Unlike the [`Recorder`](super::Recorder), the function waits for the disk and drops nothing.
pub fn write_past(
    path: &Path,
    most: Mib,
    begin: Moment,
    spans: impl Iterator<Item = (i64, Vec<Sample>)>,
) -> io::Result<()> {
    let mut t = begin.as_millis().div_euclid(MINUTE_MS) * 60;
    let mut store = Store::open(path, t).map_err(io::Error::other)?;
    let mut batches = Vec::new();
    for (minutes, samples) in spans {
        let row = |sample: Sample| {
            let mut sums = Sums::default();
            sums.add(&sample, minutes * MINUTE_MS);
            (sample.guest, sums.row())
        };
        let rows = samples.into_iter().map(row).collect();
        batches.push(Batch { t, rows });
        t += minutes * 60;
    }
    store.add(&batches, most).map_err(io::Error::other)
}
