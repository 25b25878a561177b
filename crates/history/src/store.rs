//! The database of samples: adds the minutes of the recorder. The ledger has a database of its own (`segments`).

mod file;
mod levels;
pub(super) mod limits;
mod migration;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use rusqlite::{Connection, ErrorCode, OptionalExtension, Transaction, params};

use super::rollup::{roll_up, truncate};
use super::usage::{Limits, Row};
use file::check;
pub(super) use file::set_aside;
pub(super) use levels::{DAY, LEVELS, Level};
pub(super) use migration::migrate;
use vm_autoscale_model::{GuestKind, Identity, Mib, VmId, VmName, VmView};

/// The version of the tables (`PRAGMA user_version`).
pub(super) const VERSION: i64 = 2;
/// The time that a statement waits for another process that writes, such as `sqlite3`.
pub(super) const BUSY: Duration = Duration::from_secs(2);

/// The kind of a guest, from a column of the table `guest`.
pub(super) fn kind(column: &str) -> GuestKind {
    if column == GuestKind::Lxc.key() { GuestKind::Lxc } else { GuestKind::Qemu }
}

/// Reads a row with the columns [`Level::columns`], without the limits. Unknown values are NULL in the table, and have
/// 0 seconds in [`Row`].
pub(super) fn row(columns: &rusqlite::Row<'_>) -> rusqlite::Result<Row> {
    let get =
        |index| Ok::<i64, rusqlite::Error>(columns.get::<_, Option<i64>>(index)?.unwrap_or(0));
    let usage = |first| {
        Ok::<_, rusqlite::Error>(super::usage::Usage {
            seconds: get(first)?,
            need: get(first + 1)?,
            busy: get(first + 2)?,
            peak: get(first + 3)?,
            has: get(first + 4)?,
        })
    };
    Ok(Row { cpu: usage(0)?, memory: usage(5)?, throttled: get(10)?, limits: Limits::default() })
}

/// A VM. The uuid distinguishes it from a later VM with the same number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Guest {
    pub(super) vmid: VmId,
    pub(super) kind: GuestKind,
    /// The UUID of the firmware, or the hardware address of a container; `None` if there is none.
    pub(super) uuid: Option<String>,
    /// The `uid` in `meta`, which Proxmox VE 9.3 gives to each guest.
    pub(super) uid: Option<String>,
    pub(super) name: String,
}

impl From<&VmView> for Guest {
    fn from(vm: &VmView) -> Self {
        Self::new(vm.id, vm.kind(), vm.uuid.clone(), &vm.name).with_uid(vm.uid.clone())
    }
}

impl Guest {
    pub fn new(vmid: VmId, kind: GuestKind, uuid: Option<String>, name: &VmName) -> Self {
        let name = name.to_string();
        Self { vmid, kind, uuid, uid: None, name }
    }

    /// The same guest with its `uid`, which outlasts a change of the `uuid`.
    #[must_use]
    pub fn with_uid(self, uid: Option<String>) -> Self {
        Self { uid, ..self }
    }

    /// The UUID of the firmware, or the hardware address of a container.
    pub fn uuid(&self) -> Option<&str> {
        self.uuid.as_deref()
    }

    /// Whether this is the same VM as `other`. If one has no uuid, the number and the kind are compared.
    pub(super) fn is(&self, other: &Self) -> bool {
        let [own, others] = [self, other].map(|of| Identity::new(&of.uuid, &of.uid));
        let is_same = own.is_same(others).unwrap_or(self.kind == other.kind);
        self.vmid == other.vmid && is_same
    }
}

/// The samples of all guests in one minute.
#[derive(Debug, Clone)]
pub(super) struct Batch {
    /// The start of the minute, in seconds since 1970.
    pub(super) t: i64,
    pub(super) rows: Vec<(Guest, Row)>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    #[error(
        "the database was written by a newer version of vm-autoscale (format {0}, this one knows {VERSION})"
    )]
    Newer(i64),
    #[error("damaged: {0}")]
    Damaged(String),
    #[error("{0}")]
    Sql(#[from] rusqlite::Error),
    #[error("{0}")]
    Io(#[from] io::Error),
}

impl StoreError {
    pub(super) fn is_damage(&self) -> bool {
        let code = match self {
            Self::Damaged(_) => return true,
            Self::Sql(error) => error.sqlite_error_code(),
            _ => None,
        };
        matches!(code, Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase))
    }
}

/// The database, open for writing.
#[derive(Debug)]
pub(super) struct Store {
    pub(super) db: Connection,
    /// The inode of the file. It shows whether another file has replaced it.
    inode: u64,
    /// The last written minute.
    last: Option<i64>,
    /// The last used rows of the table `guest`.
    guests: BTreeMap<VmId, (Guest, i64)>,
}

impl Store {
    /// Whether the database has a row for each VM of `batch`.
    pub(super) fn has_all_guests(&self, batch: &Batch) -> bool {
        let is_known = |guest: &Guest| matches!(self.guests.get(&guest.vmid), Some((known, _)) if known == guest);
        batch.rows.iter().all(|(guest, _)| is_known(guest))
    }

    /// Writes minutes and the rollups that are due, in one transaction. `most` is the largest size of the database.
    pub(super) fn add(&mut self, minutes: &[Batch], most: Mib) -> Result<(), StoreError> {
        let added = self.try_add(minutes, most);
        if added.is_err() {
            // The cache can have the IDs of rows that were rolled back with the transaction.
            self.guests.clear();
        }
        added
    }

    fn try_add(&mut self, minutes: &[Batch], most: Mib) -> Result<(), StoreError> {
        let mut last = self.last;
        let mut day_ended = false;
        let tx = self.db.transaction()?;
        for batch in minutes {
            add_minute(&tx, &mut self.guests, batch)?;
            day_ended |= roll_up(&tx, last, batch.t, most)?;
            last = Some(batch.t);
        }
        tx.commit()?;
        self.last = last;
        if !day_ended {
            return Ok(());
        }
        let rows = minutes.iter().flat_map(|batch| &batch.rows);
        let present: BTreeSet<VmId> = rows.map(|(guest, _)| guest.vmid).collect();
        self.guests.retain(|vm, _| present.contains(vm));
        let done =
            truncate(&self.db, most).map_err(StoreError::from).and_then(|()| check(&self.db));
        match done {
            Err(error) if error.is_damage() => Err(error),
            // The minutes are committed. If this returned an error, the caller would add them a second time.
            _ => Ok(()),
        }
    }
}

/// Adds a minute. If the minute exists already, both are joined: the agent was restarted, or the clock was set back.
fn add_minute(
    tx: &Transaction<'_>,
    guests: &mut BTreeMap<VmId, (Guest, i64)>,
    batch: &Batch,
) -> rusqlite::Result<()> {
    let columns = LEVELS[0].columns();
    let mut find =
        tx.prepare(&format!("SELECT {columns} FROM minute WHERE t = ?1 AND guest = ?2"))?;
    let mut put =
        tx.prepare("REPLACE INTO minute VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11)")?;
    for (guest, new) in &batch.rows {
        // The cache saves a query for each guest and minute.
        let id = match guests.get(&guest.vmid) {
            Some((known, id)) if known == guest => *id,
            _ => {
                let id = guest_id(tx, guest, batch.t)?;
                guests.insert(guest.vmid, (guest.clone(), id));
                id
            }
        };
        // `REPLACE` would lose the seconds that this minute has already.
        let before = find.query_row([batch.t, id], row).optional()?;
        let Row { cpu, memory, throttled, limits } = match before {
            Some(before) => Row::join(&[before, *new]),
            None => *new,
        };
        let [c, m] = [cpu, memory].map(|usage| (usage.seconds, null_if_unmeasured(usage.seconds)));
        put.execute(params![
            batch.t,
            id,
            c.0,
            c.1(cpu.need),
            c.1(cpu.peak),
            c.1(cpu.has),
            m.0,
            m.1(memory.need),
            m.1(memory.peak),
            m.1(memory.has),
            throttled,
        ])?;
        limits::add(tx, id, batch.t, limits)?;
    }
    Ok(())
}

/// The value of a column: NULL if there are no known seconds.
pub(super) fn null_if_unmeasured(seconds: i64) -> impl Fn(i64) -> Option<i64> {
    move |value| (seconds > 0).then_some(value)
}

/// The row ID in the table `guest` of the last VM with the number `vm`, and that VM.
pub(super) fn last_guest(db: &Connection, vm: VmId) -> rusqlite::Result<Option<(i64, Guest)>> {
    let query =
        "SELECT id, kind, uuid, name, uid FROM guest WHERE vmid = ?1 ORDER BY id DESC LIMIT 1";
    let guest = |row: &rusqlite::Row<'_>| {
        let guest = Guest {
            vmid: vm,
            kind: kind(&row.get::<_, String>(1)?),
            uuid: row.get(2)?,
            uid: row.get(4)?,
            name: row.get(3)?,
        };
        Ok((row.get(0)?, guest))
    };
    db.query_row(query, [vm.get()], guest).optional()
}

/// The row of `guest`. A new VM gets a new row.
pub(super) fn guest_id(tx: &Transaction<'_>, guest: &Guest, now: i64) -> rusqlite::Result<i64> {
    let Guest { vmid, kind, uuid, uid, name } = guest;
    match last_guest(tx, *vmid)? {
        Some((id, known)) if known.is(guest) => {
            tx.execute(
                "UPDATE guest SET name = ?2, uuid = ifnull(?3, uuid), kind = ?4, uid = ?5 WHERE id = ?1",
                params![id, name, uuid, kind.key(), uid],
            )?;
            Ok(id)
        }
        _ => {
            tx.execute(
                "INSERT INTO guest (vmid, kind, uuid, name, since, uid) VALUES (?1, ?2, ?3, ?4, ?5, ?6)",
                params![vmid.get(), kind.key(), uuid, name, now, uid],
            )?;
            Ok(tx.last_insert_rowid())
        }
    }
}
