//! The rollups of minutes into quarters of an hour, hours and days, and the removal of old rows.

use rusqlite::{Connection, Transaction, params};

use super::store::{DAY, LEVELS, Level, limits, null_if_unmeasured, row};
use super::usage::Row;
use vm_autoscale_model::Mib;

/// Writes the rollups that are due at the minute `t`, and deletes old rows. `last` is the last written minute. Returns
/// whether a day has ended.
pub(super) fn roll_up(
    tx: &Transaction<'_>,
    last: Option<i64>,
    t: i64,
    most: Mib,
) -> rusqlite::Result<bool> {
    for level in &LEVELS[1..] {
        if let Some(last) = last.filter(|last| level.batch_span(*last) != level.batch_span(t)) {
            roll_span(tx, level, last)?;
        }
        // After the clock was set back, the rollup of this span may exist already and must be updated.
        let start = level.start(t);
        if is_rolled_up(tx, level, start)? {
            roll(tx, level, start)?;
        }
    }

    // Delete old minutes once an hour, and old quarters and hours once a day.
    let has_ended = |level: &Level| last.is_some_and(|last| level.start(last) != level.start(t));
    if has_ended(&LEVELS[2]) {
        delete_old_rows(tx, &LEVELS[0], t)?;
    }
    let day_ended = has_ended(&LEVELS[3]);
    if day_ended {
        delete_old_rows(tx, &LEVELS[1], t)?;
        delete_old_rows(tx, &LEVELS[2], t)?;
        limits::thin_out(tx, t)?;
        shrink(tx, most)?;
    }
    Ok(day_ended)
}

/// Writes the rows of `level` that are rolled up together with the minute `t`.
pub(super) fn roll_span(tx: &Transaction<'_>, level: &Level, t: i64) -> rusqlite::Result<()> {
    let mut starts = level.batch_span(t).step_by(level.step as usize);
    starts.try_for_each(|start| roll(tx, level, start))
}

/// Whether `level` has a row that starts at `start`.
fn is_rolled_up(tx: &Transaction<'_>, level: &Level, start: i64) -> rusqlite::Result<bool> {
    let table = level.table;
    let query = format!(
        "SELECT EXISTS (SELECT 1 FROM guest CROSS JOIN {table} ON {table}.guest = guest.id WHERE t = ?1)"
    );
    tx.query_row(&query, [start], |row| row.get(0))
}

/// Writes the rows of `level` that start at `start`, from the rows of the finer level. An existing row is replaced
/// unless it covers more time: after the clock was set far back, its finer rows are deleted already.
fn roll(tx: &Transaction<'_>, level: &Level, start: i64) -> rusqlite::Result<()> {
    // Quarters are built from minutes. Both hours and days are built from quarters.
    let finer = &LEVELS[usize::from(level.step > 900)];
    let columns = finer.columns();
    let table = level.table;
    let parts = level.parts;
    let mut select = tx.prepare(&format!("SELECT {columns}, guest FROM {parts}"))?;
    let mut put = tx.prepare(&format!(
        "REPLACE INTO {table} SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13
            WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE guest = ?1 AND t = ?2 AND cpu_s + mem_s > ?3 + ?8)"
    ))?;

    // The rows are sorted by guest. `of` collects those of one guest, and is written when that guest's rows end.
    let mut selected = select.query([start, start + level.step])?;
    let mut of: (i64, Vec<Row>) = (0, Vec::new());
    loop {
        let next = match selected.next()? {
            Some(found) => Some((found.get::<_, i64>(11)?, row(found)?)),
            None => None,
        };
        if next.is_none_or(|(guest, _)| guest != of.0) && !of.1.is_empty() {
            let Row { cpu, memory, throttled, .. } = Row::join(&of.1);
            let c = null_if_unmeasured(cpu.seconds);
            let m = null_if_unmeasured(memory.seconds);
            put.execute(params![
                of.0,
                start,
                cpu.seconds,
                c(cpu.need),
                c(cpu.busy),
                c(cpu.peak),
                c(cpu.has),
                memory.seconds,
                m(memory.need),
                m(memory.busy),
                m(memory.peak),
                m(memory.has),
                throttled,
            ])?;
            of.1.clear();
        }
        let Some((guest, part)) = next else {
            return Ok(());
        };
        of.0 = guest;
        of.1.push(part);
    }
}

/// Deletes the old rows of `level`. One call deletes at most two days, so that a clock that is wrong for a short time
/// does not delete the whole history.
fn delete_old_rows(tx: &Transaction<'_>, level: &Level, now: i64) -> rusqlite::Result<()> {
    let Some(keep) = level.keep else {
        return Ok(());
    };
    let table = level.table;
    let limit = now - keep;
    if level.step == 60 {
        let hours = 2 * 3600;
        tx.execute(
            "DELETE FROM minute WHERE t < min(?1, ?2 + (SELECT min(t) FROM minute))",
            [limit, hours],
        )?;
        return Ok(());
    }
    let mut ids = tx.prepare("SELECT id FROM guest")?;
    let mut delete = tx.prepare(&format!(
        "DELETE FROM {table} WHERE guest = ?3 AND t < min(?1, ?2 + (SELECT min(t) FROM {table} WHERE guest = ?3))"
    ))?;
    for id in ids.query_map([], |row| row.get::<_, i64>(0))? {
        delete.execute([limit, 2 * DAY, id?])?;
    }
    Ok(())
}

/// Returns free pages to the file system until the file is not larger than `most`. Other free pages stay for new rows.
pub(super) fn truncate(db: &Connection, most: Mib) -> rusqlite::Result<()> {
    let excess = pragma(db, "page_count")? - pages(db, most)?;
    if excess > 0 {
        // Each step frees one page.
        let mut vacuum = db.prepare(&format!("PRAGMA incremental_vacuum({excess})"))?;
        let mut steps = vacuum.query([])?;
        while steps.next()?.is_some() {}
    }
    Ok(())
}

fn pragma(db: &Connection, name: &str) -> rusqlite::Result<i64> {
    db.query_row(&format!("PRAGMA {name}"), [], |row| row.get(0))
}

/// The number of pages in `size`.
fn pages(db: &Connection, size: Mib) -> rusqlite::Result<i64> {
    Ok(i64::try_from(size.bytes()).unwrap_or(i64::MAX) / pragma(db, "page_size")?)
}

/// Deletes the oldest quarters of an hour and then the oldest hours, a week at a time, until the database is not larger
/// than `most`.
fn shrink(tx: &Transaction<'_>, most: Mib) -> rusqlite::Result<()> {
    let most = pages(tx, most)?;
    for level in &LEVELS[1..3] {
        while pragma(tx, "page_count")? - pragma(tx, "freelist_count")? > most {
            let table = level.table;
            let oldest = format!("DELETE FROM {table} WHERE t < ?1 + (SELECT min(t) FROM {table})");
            if tx.execute(&oldest, [7 * DAY])? == 0 {
                break;
            }
        }
    }
    Ok(())
}
