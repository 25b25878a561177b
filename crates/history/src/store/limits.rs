//! The limits of each VM over time: one row for each change, because the rows of samples would become a third larger.

use rusqlite::{Connection, OptionalExtension, Row, Transaction, params};

use super::DAY;
use crate::usage::{Limits, with_known};

pub(super) const TABLE: &str = "CREATE TABLE IF NOT EXISTS limits (guest INTEGER, t INTEGER,
  cpu_min INTEGER, cpu_max INTEGER, mem_min INTEGER, mem_max INTEGER, PRIMARY KEY (guest, t)) WITHOUT ROWID";
/// After this time, the last limits of each day are sufficient.
const EACH_CHANGE: i64 = 35 * DAY;

/// The minute of a change, and the limits from then on.
pub(crate) type LimitsSince = (i64, Limits);

fn read_row(row: &Row<'_>) -> rusqlite::Result<LimitsSince> {
    let limits = [row.get(1)?, row.get(2)?, row.get(3)?, row.get(4)?];
    Ok((row.get(0)?, limits))
}

/// Adds the limits of the VM `guest` in the minute `t` if they have changed. An unknown limit keeps its last value: a
/// VM that does not run has the same limits.
pub(super) fn add(tx: &Transaction<'_>, guest: i64, t: i64, now: Limits) -> rusqlite::Result<()> {
    if now == Limits::default() {
        return Ok(());
    }
    let last = "SELECT t, cpu_min, cpu_max, mem_min, mem_max FROM limits
        WHERE guest = ?1 AND t <= ?2 ORDER BY t DESC LIMIT 1";
    let last = tx.query_row(last, [guest, t], read_row).optional()?;
    let last = last.map(|(_, limits)| limits).unwrap_or_default();
    let new = with_known(now, last);
    if new != last {
        let [cpu_min, cpu_max, mem_min, mem_max] = new;
        tx.execute(
            "REPLACE INTO limits VALUES (?1, ?2, ?3, ?4, ?5, ?6)",
            params![guest, t, cpu_min, cpu_max, mem_min, mem_max],
        )?;
    }
    Ok(())
}

/// The changes of the limits of the VM `guest` before `to`, oldest first.
pub(crate) fn changes_before(
    db: &Connection,
    guest: i64,
    to: i64,
) -> rusqlite::Result<Vec<LimitsSince>> {
    let all = "SELECT t, cpu_min, cpu_max, mem_min, mem_max FROM limits WHERE guest = ?1 AND t < ?2 ORDER BY t";
    let mut select = db.prepare(all)?;
    let rows = select.query_map([guest, to], read_row)?;
    rows.collect()
}

/// Deletes all but the last limits of each old day.
pub(crate) fn thin_out(tx: &Transaction<'_>, now: i64) -> rusqlite::Result<()> {
    let old = "DELETE FROM limits WHERE t < ?1 AND EXISTS (SELECT 1 FROM limits AS later
        WHERE later.guest = limits.guest AND later.t > limits.t AND later.t / 86400 = limits.t / 86400)";
    tx.execute(old, [now - EACH_CHANGE])?;
    Ok(())
}
