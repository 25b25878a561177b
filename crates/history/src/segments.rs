//! The database of the ledger: stores segments, and adds up the resource use of each VM in the current day and month.
//!
//! The ledger has its own database, so it survives if the samples are deleted or damaged.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::{Connection, OptionalExtension, Transaction, params};

use super::meter::Segment;
use super::reader::{HistoryError, Reader};
use super::store::{Guest, Store, StoreError, guest_id, kind};
use vm_autoscale_model::{BudgetUse, Consumption, Moment, PeriodConsumption, VmId, VmView, Zone};

/// The key starts with the time, because the segments of the current day, which are written again and again, then share
/// a few pages.
pub(super) const TABLE: &str = "
CREATE TABLE ledger (guest INTEGER, t INTEGER, steady INTEGER, ms INTEGER, plan TEXT,
  cpu_ms INTEGER, core_us INTEGER, mem_ms INTEGER, mib_ms INTEGER, open INTEGER, PRIMARY KEY (t, guest, steady)) WITHOUT ROWID;
CREATE INDEX ledger_of_guest ON ledger (guest, t);
";
/// `label` has the pool and the tags of each segment, and `origin` the time of the first write.
pub(super) const LABELS: &str = "
CREATE TABLE IF NOT EXISTS label (guest INTEGER, t INTEGER, steady INTEGER, pool TEXT, tags TEXT NOT NULL,
  PRIMARY KEY (guest, t, steady)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS origin (t INTEGER NOT NULL);
";
const WRITE_LABELS: &str = "INSERT OR IGNORE INTO label VALUES (?1, ?2, ?3, ?4, ?5)";
const WRITE_ORIGIN: &str =
    "INSERT INTO origin SELECT ifnull((SELECT 1000 * min(since) FROM guest), ?1)
  WHERE NOT EXISTS (SELECT 1 FROM origin)";
/// Inserts or updates a segment. Unlike `REPLACE`, an update does not write the index, because it changes no key.
const WRITE: &str =
    "INSERT INTO ledger VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10) ON CONFLICT DO UPDATE
  SET ms = ?4, plan = ?5, cpu_ms = ?6, core_us = ?7, mem_ms = ?8, mib_ms = ?9, open = ?10";

/// The resource use on this node in the current day and month, with the VM that had the number last.
#[derive(Debug, Default)]
pub struct LocalBudgetUse(pub(super) BTreeMap<VmId, (Guest, BudgetUse)>);

impl LocalBudgetUse {
    /// The resource use of each of `vms`, without that of earlier guests with the same number.
    pub fn by_vm(&self, vms: &BTreeMap<VmId, VmView>) -> BTreeMap<VmId, BudgetUse> {
        let of = |(id, vm): (&VmId, &VmView)| {
            let (guest, spent) = self.0.get(id)?;
            guest.is(&Guest::from(vm)).then_some((*id, *spent))
        };
        vms.iter().filter_map(of).collect()
    }
}

impl Reader {
    /// The resource use in the day and the month of `now`. The reader must have opened the ledger.
    pub fn spent(&self, now: Moment, zone: &Zone) -> Result<LocalBudgetUse, HistoryError> {
        spent(&self.db, now, zone).map_err(|why| self.unreadable(why))
    }
}

/// The segments that changed since the previous page.
#[derive(Debug, Clone)]
pub(super) struct Page {
    pub(super) now: Moment,
    pub(super) zone: Zone,
    pub(super) segments: Vec<Segment>,
    /// Whether this is the first page since the start of the agent.
    pub(super) first: bool,
}

impl Page {
    /// Adds the segments of the previous page that this page does not contain.
    pub(super) fn with_previous_page(mut self, before: Option<Self>) -> Self {
        let Some(before) = before else { return self };
        let newer: BTreeSet<(VmId, i64, i64)> = self.segments.iter().map(Segment::key).collect();
        let older = before.segments.into_iter();
        let older = older.filter(|segment| !newer.contains(&segment.key()));
        self.segments.splice(..0, older);
        self.first |= before.first;
        self
    }
}

impl Store {
    /// Writes a page in one transaction. A page can be written again. Returns the resource use of all VMs in the current
    /// day and month.
    pub(super) fn charge(&mut self, page: &Page) -> Result<LocalBudgetUse, StoreError> {
        let now = page.now.as_millis();
        let tx = self.db.transaction()?;
        tx.execute(WRITE_ORIGIN, [now])?;
        let mut here = BTreeSet::new();
        for segment in &page.segments {
            let id = ledger_guest_id(&tx, &segment.guest, now / 1000)?;
            let [cpu, memory] = segment.charges;
            let Segment { t, steady, ms, plan, labels, open, .. } = segment;
            tx.prepare(WRITE)?.execute(params![
                id, t, steady, ms, plan, cpu.ms, cpu.sum, memory.ms, memory.sum, open
            ])?;
            tx.execute(WRITE_LABELS, params![id, t, steady, labels.pool, labels.tags.join(";")])?;
            here.insert(id);
        }
        if page.first {
            end_interruptions_of_absent_vms(&tx, &here, now)?;
        }
        let spent = spent(&tx, page.now, &page.zone)?;
        tx.commit()?;
        Ok(spent)
    }
}

/// The row of `guest` to which its segments belong. A segment that is written again must get the same row, also if
/// another VM has the VMID by now. Otherwise it is charged twice.
fn ledger_guest_id(tx: &Transaction<'_>, guest: &Guest, now: i64) -> rusqlite::Result<i64> {
    let known = "UPDATE guest SET name = ?3, kind = ?4, uuid = ifnull(?2, uuid), uid = ?5 WHERE id = (SELECT id FROM guest
        WHERE vmid = ?1 AND ifnull(uid = ?5, uuid IS ?2 AND (uuid IS NOT NULL OR kind = ?4))
        ORDER BY uid = ?5 DESC, iif(uuid IS NULL, id, -id) LIMIT 1) RETURNING id";
    let values = params![guest.vmid.get(), guest.uuid, guest.name, guest.kind.key(), guest.uid];
    let known = tx.query_row(known, values, |row| row.get(0)).optional()?;
    known.map_or_else(|| guest_id(tx, guest, now), Ok)
}

/// Ends the interruption of each VM that left this node while the agent did not run. `here` has the VMs that are still on the
/// node.
fn end_interruptions_of_absent_vms(
    tx: &Transaction<'_>,
    here: &BTreeSet<i64>,
    now: i64,
) -> rusqlite::Result<()> {
    let ids: Vec<i64> = tx
        .prepare("SELECT id FROM guest")?
        .query_map([], |row| row.get(0))?
        .collect::<Result<_, _>>()?;
    for id in ids.into_iter().filter(|id| !here.contains(id)) {
        let last = "SELECT open, plan FROM ledger WHERE guest = ?1 ORDER BY t DESC LIMIT 1";
        let last: Option<(bool, String)> =
            tx.prepare(last)?.query_row([id], |row| Ok((row.get(0)?, row.get(1)?))).optional()?;
        if let Some((true, plan)) = last {
            tx.execute(
                "REPLACE INTO ledger VALUES (?1, ?2, 0, 0, ?3, 0, 0, 0, 0, 0)",
                params![id, now, plan],
            )?;
        }
    }
    Ok(())
}

/// The resource use of each VM on this node in the day and the month of `now`, also of VMs that have left the node.
fn spent(db: &Connection, now: Moment, zone: &Zone) -> rusqlite::Result<LocalBudgetUse> {
    let Some([month, next_month, day, next_day]) = periods(now, zone) else {
        return Ok(LocalBudgetUse::default());
    };
    // If several VMs had the same VMID, the newest is the last row and replaces the others in the map.
    let sums = "SELECT g.vmid, g.kind, g.uuid, g.name, sum(core_us), sum(mib_ms),
          sum(iif(t >= ?3 AND t < ?4, core_us, 0)), sum(iif(t >= ?3 AND t < ?4, mib_ms, 0)), g.uid
        FROM ledger CROSS JOIN guest g ON g.id = ledger.guest WHERE t >= ?1 AND t < ?2 AND plan != ''
        GROUP BY g.id ORDER BY g.id";
    let since = |until, core_us: i64, mib_ms: i64| PeriodConsumption {
        until,
        used: Consumption { core_ms: core_us / 1000, mib_s: mib_ms / 1000 },
    };
    let mut select = db.prepare(sums)?;
    let times = [month, next_month, day, next_day].map(Moment::as_millis);
    let rows = select.query_map(times, |row| {
        let vmid = VmId::try_from(row.get::<_, u32>(0)?);
        let guest = Guest {
            vmid: vmid.map_err(|_| rusqlite::Error::IntegralValueOutOfRange(0, 0))?,
            kind: kind(&row.get::<_, String>(1)?),
            uuid: row.get(2)?,
            uid: row.get(8)?,
            name: row.get(3)?,
        };
        let spent = BudgetUse {
            day: since(next_day, row.get(6)?, row.get(7)?),
            month: since(next_month, row.get(4)?, row.get(5)?),
        };
        Ok((guest.vmid, (guest, spent)))
    })?;
    rows.collect::<Result<_, _>>().map(LocalBudgetUse)
}

/// The start and the end of the month of `now`, and those of its day.
fn periods(now: Moment, zone: &Zone) -> Option<[Moment; 4]> {
    let today = zone.date(now)?;
    let next_month = today.last_of_month().tomorrow().ok()?;
    let days = [today.first_of_month(), next_month, today, today.tomorrow().ok()?];
    let [month, next_month, day, next_day] = days.map(|day| zone.start_of(day));
    Some([month?, next_month?, day?, next_day?])
}
