//! Brings a database to the present version. One of version 1 can lack each table and column that is added here.

use rusqlite::{Connection, TransactionBehavior, params};

use super::{DAY, VERSION, limits};
use crate::reader::collect;
use crate::{pressure_events, segments};
use vm_autoscale_model::{Mib, is_little_available};

/// Converts `db`, which has the samples or the ledger. Another process may do the same at the same time.
pub(crate) fn migrate(db: &mut Connection) -> rusqlite::Result<()> {
    let tx = db.transaction_with_behavior(TransactionBehavior::Immediate)?;
    if !tx.column_exists(None, "guest", "uid")? {
        tx.execute_batch("ALTER TABLE guest ADD COLUMN uid TEXT")?;
    }
    if tx.table_exists(None, "ledger")? {
        tx.execute_batch(segments::LABELS)?;
    } else {
        tx.execute_batch(limits::TABLE)?;
        tx.execute_batch(pressure_events::TABLE)?;
        drop_false_pressure(&tx)?;
    }
    tx.pragma_update(None, "user_version", VERSION)?;
    tx.commit()
}

/// The kind `pressure` stood for any rise of a paging counter, however much memory was available. It stays for the days on which
/// the samples do not show ample memory.
fn drop_false_pressure(db: &Connection) -> rusqlite::Result<()> {
    let mut select = db.prepare("SELECT guest, day, size FROM sign WHERE kind = 'pressure'")?;
    let found = select.query_map([], |row| <(i64, i64, f64)>::try_from(row))?;
    for (guest, day, size) in found.collect::<Result<Vec<_>, _>>()? {
        let mut rows = Vec::new();
        collect(db, guest, 2, day * DAY, (day + 1) * DAY, &mut rows)?;
        let known = rows.iter().filter(|(_, row)| row.memory.seconds > 0);
        let peak = known.map(|(_, row)| Mib(row.memory.peak.unsigned_abs())).max();
        let is_ample = |peak| !is_little_available(peak, Mib::from_f64(size).saturating_sub(peak));
        if peak.is_some_and(is_ample) {
            let delete = "DELETE FROM sign WHERE guest = ?1 AND day = ?2 AND kind = 'pressure'";
            db.execute(delete, params![guest, day])?;
        }
    }
    Ok(())
}
