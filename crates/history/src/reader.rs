//! Queries on a read-only connection. The daemon may write at the same time, or not run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use rusqlite::{Connection, OpenFlags};

use super::store::limits::{self, LimitsSince};
use super::store::{BUSY, Guest, LEVELS, VERSION, last_guest, migrate, row};
use super::usage::Row;
use vm_autoscale_host::clock;
use vm_autoscale_model::{Moment, VmId};

#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// The agent has not created the database yet.
    #[error("{} does not exist: a running agent creates it within a minute", .0.display())]
    Missing(PathBuf),
    #[error("{} was written by a newer version of vm-autoscale", .0.display())]
    Newer(PathBuf),
    #[error("{} cannot be read: {why}", path.display())]
    Unreadable { path: PathBuf, why: rusqlite::Error },
    /// The database has no samples of the VM.
    #[error(
        "there are no samples of guest {0} on this node: the agent samples a running guest within two minutes, unless the guest is unmanaged and history.all_guests is off"
    )]
    NoSamples(VmId),
    /// The query is not valid. The text is the reason.
    #[error("{0}")]
    Query(String),
}

/// The database, open for reading.
#[derive(Debug)]
pub struct Reader {
    pub(super) db: Connection,
    path: PathBuf,
    only: Option<Guest>,
}

impl Reader {
    /// Opens the database at `path`. One of an earlier version is converted first.
    pub fn open(path: &Path) -> Result<Self, HistoryError> {
        if matches!(path.try_exists(), Ok(false)) {
            return Err(HistoryError::Missing(path.to_owned()));
        }
        let path = path.to_owned();
        let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let opened = Connection::open_with_flags(&path, flags).and_then(|db| {
            db.busy_timeout(BUSY)?;
            let version: i64 = db.query_row("PRAGMA user_version", [], |row| row.get(0))?;
            if (1..VERSION).contains(&version) {
                let mut writer = Connection::open(&path)?;
                writer.busy_timeout(BUSY)?;
                migrate(&mut writer)?;
                return Ok((db, VERSION));
            }
            Ok((db, version))
        });
        match opened {
            Ok((db, VERSION)) => Ok(Self { db, path, only: None }),
            // The agent is creating the tables.
            Ok((_, 0)) => Err(HistoryError::Missing(path)),
            Ok(_) => Err(HistoryError::Newer(path)),
            Err(why) => Err(HistoryError::Unreadable { path, why }),
        }
    }

    /// With a `guest`, the reader finds no samples of other guests that had its number.
    #[must_use]
    pub fn restricted_to(self, guest: Option<Guest>) -> Self {
        Self { only: guest, ..self }
    }

    /// The time since which `guest` has its number, rounded up to seconds: `now` if only other guests with this number
    /// are recorded, and `None` if no other one is.
    pub fn vmid_assigned_at(
        &self,
        guest: &Guest,
        now: Moment,
    ) -> Result<Option<Moment>, HistoryError> {
        let query =
            "SELECT count(*) FILTER (WHERE uuid IS NOT ?2), max(since) FILTER (WHERE uuid IS ?2)
            FROM guest WHERE vmid = ?1";
        let read = |row: &rusqlite::Row<'_>| <(i64, Option<i64>)>::try_from(row);
        let found = self.db.query_row(query, (guest.vmid.get(), guest.uuid()), read);
        let (others, since) = found.map_err(|why| self.unreadable(why))?;
        let since = since.map_or(now, |since| Moment::from_millis((since + 1) * 1000));
        Ok((others > 0).then_some(since))
    }

    /// The start of the newest minute, in seconds since 1970. A later minute than now is from a clock that was ahead,
    /// and does not count.
    pub(super) fn newest(&self) -> Result<Option<i64>, HistoryError> {
        let query = "SELECT max(t) FROM minute WHERE t <= ?1";
        let newest = self.db.query_row(query, [seconds(clock::now())], |row| row.get(0));
        newest.map_err(|why| self.unreadable(why))
    }

    pub(super) fn unreadable(&self, why: rusqlite::Error) -> HistoryError {
        HistoryError::Unreadable { path: self.path.clone(), why }
    }

    /// The rows of `vm` from `from` to `to`, with their start, in seconds since 1970. Each row covers
    /// `LEVELS[level].step` seconds. The time that is not rolled up yet comes in shorter rows, of a quarter of an hour
    /// at least if `level` is not the minutes.
    pub(super) fn rows(
        &self,
        vm: VmId,
        level: usize,
        from: i64,
        to: i64,
    ) -> Result<Vec<(i64, Row)>, HistoryError> {
        let (guest, _) = self.guest(vm)?;
        let mut rows = Vec::new();
        let read = collect(&self.db, guest, level, from, to, &mut rows);
        read.map_err(|why| self.unreadable(why))?;
        if level == 0 {
            return Ok(rows);
        }
        let mut joined: BTreeMap<i64, Vec<Row>> = BTreeMap::new();
        for (t, row) in rows {
            joined.entry(LEVELS[1].start(t)).or_default().push(row);
        }
        let joined = joined.into_iter();
        Ok(joined.map(|(t, parts)| (t, Row::join(&parts))).collect())
    }

    /// The changes of the limits of `vm` before `to`, oldest first.
    pub(super) fn limits(&self, vm: VmId, to: i64) -> Result<Vec<LimitsSince>, HistoryError> {
        let (guest, _) = self.guest(vm)?;
        limits::changes_before(&self.db, guest, to).map_err(|why| self.unreadable(why))
    }

    /// The row ID in the table `guest` of the last VM with the number `vm`, and that VM.
    pub(super) fn guest(&self, vm: VmId) -> Result<(i64, Guest), HistoryError> {
        let guest = last_guest(&self.db, vm).map_err(|why| self.unreadable(why))?;
        let guest = guest.filter(|(_, last)| self.only.as_ref().is_none_or(|only| last.is(only)));
        guest.ok_or(HistoryError::NoSamples(vm))
    }
}

/// Adds the rows of the VM `guest` to `rows`: see [`Reader::rows`].
pub(super) fn collect(
    db: &Connection,
    guest: i64,
    level: usize,
    from: i64,
    to: i64,
    rows: &mut Vec<(i64, Row)>,
) -> rusqlite::Result<()> {
    let table = LEVELS[level].table;
    let columns = LEVELS[level].columns();
    // The span that contains the last minute is rolled up when the next span starts.
    let closed = match level {
        0 => to,
        _ => {
            let last = "SELECT max(t) FROM minute WHERE t < ?1";
            let until = to.max(seconds(clock::now()) + 1);
            let last: Option<i64> = db.query_row(last, [until], |row| row.get(0))?;
            last.map_or(to, |last| LEVELS[level].batch_span(last).start).min(to)
        }
    };

    // The minutes of all VMs are sorted by time. A search for each one is faster than reading those of all VMs.
    let each_minute = "WITH RECURSIVE span(t) AS (
              SELECT max((?2 + 59) / 60 * 60, (SELECT min(t) FROM minute))
              UNION ALL SELECT t + 60 FROM span WHERE t + 60 < ?3 AND t < (SELECT max(t) FROM minute))";
    let (with, from_table) = match level {
        0 => (each_minute, "span CROSS JOIN minute USING (t)"),
        _ => ("", table),
    };
    let query = format!(
        "{with} SELECT {columns}, t FROM {from_table} WHERE guest = ?1 AND t >= ?2 AND t < ?3 ORDER BY t"
    );
    let mut select = db.prepare(&query)?;
    for found in
        select.query_map([guest, from, closed], |found| Ok((found.get(11)?, row(found)?)))?
    {
        rows.push(found?);
    }

    // The time that is not rolled up yet comes from the next finer level.
    if closed < to {
        collect(db, guest, level - 1, from.max(closed), to, rows)?;
    }
    Ok(())
}

/// Converts a time to seconds since 1970.
pub(super) fn seconds(moment: Moment) -> i64 {
    moment.as_millis().div_euclid(1000)
}
