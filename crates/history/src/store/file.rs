//! The files of the databases: creates, opens and checks them, and renames damaged ones.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rusqlite::Connection;

use super::{BUSY, LEVELS, Store, StoreError, VERSION, migrate};
use crate::rollup::roll_span;
use crate::segments;
use vm_autoscale_host::clock;

/// The name and the definition of a table.
type Table = (&'static str, String);

const GUEST: &str =
    "CREATE TABLE guest (id INTEGER PRIMARY KEY, vmid INTEGER NOT NULL, kind TEXT NOT NULL,
  uuid TEXT, name TEXT NOT NULL, since INTEGER NOT NULL)";
/// `cpu` and `mem` are sums over `cpu_s` and `mem_s` seconds, in thousandths of a core and in MiB: `cpu / cpu_s` is a
/// mean.
const MINUTE: &str = "CREATE TABLE minute (t INTEGER, guest INTEGER,
  cpu_s INTEGER, cpu INTEGER, cpu_peak INTEGER, cpu_has INTEGER, mem_s INTEGER, mem INTEGER, mem_peak INTEGER,
  mem_has INTEGER, throttled INTEGER, PRIMARY KEY (t, guest)) WITHOUT ROWID";

impl Store {
    /// Opens the samples at `path`, or creates the database. `now` is in seconds since 1970.
    pub(crate) fn open(path: &Path, now: i64) -> Result<Self, StoreError> {
        let mut tables = vec![("guest", GUEST.to_owned()), ("minute", MINUTE.to_owned())];
        tables.extend(LEVELS[1..].iter().map(|level| {
            let table = level.table;
let columns = level.columns().replace(',', " INTEGER,");
            let definition = format!(
                "CREATE TABLE {table} (guest INTEGER, t INTEGER, {columns} INTEGER, PRIMARY KEY (guest, t)) WITHOUT ROWID"
            );
            (table, definition)
        }));
        let mut store = Self::open_file(path, &tables)?;
        let last = "SELECT max(t) FROM minute WHERE t <= ?1";
        store.last = store.db.query_row(last, [now], |row| row.get(0))?;

        // Minutes after `now` mean that the clock is behind. No later minute would trigger their rollups, so write them now.
        let newest = "SELECT max(t) FROM minute WHERE t > ?1";
        if let Some(newest) = store.db.query_row(newest, [now], |row| row.get(0))? {
            let tx = store.db.transaction()?;
            for level in &LEVELS[1..] {
                roll_span(&tx, level, newest)?;
            }
            tx.commit()?;
        }
        Ok(store)
    }

    /// Opens the ledger at `path`, or creates the database.
    pub(crate) fn open_ledger(path: &Path) -> Result<Self, StoreError> {
        let ledger = ("ledger", segments::TABLE.to_owned());
        Self::open_file(path, &[("guest", GUEST.to_owned()), ledger])
    }

    fn open_file(path: &Path, tables: &[Table]) -> Result<Self, StoreError> {
        if let Some(directory) = path.parent() {
            fs::create_dir_all(directory)?;
        }
        let file = OpenOptions::new().create(true).append(true).mode(0o640).open(path)?;
        let inode = file.metadata()?.ino();
        // The file must be closed before SQLite opens it, because closing releases all locks of this process on the
        // file. Another program could then delete the log (sqlite.org: howtocorrupt.html, 2.2).
        drop(file);

        let mut db = Connection::open(path)?;
        db.busy_timeout(BUSY)?;
        let version: i64 = db.query_row("PRAGMA user_version", [], |row| row.get(0))?;
        if version > VERSION {
            return Err(StoreError::Newer(version));
        }
        db.execute_batch(
            "PRAGMA auto_vacuum = INCREMENTAL; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;
             PRAGMA cache_size = -500; PRAGMA journal_size_limit = 8000000;",
        )?;

        // Only a new database gets its tables. In any other, a missing table is damage.
        let mut missing = Vec::new();
        for (name, _) in tables {
            if !db.table_exists(None, *name)? {
                missing.push(*name);
            }
        }
        match missing.first() {
            Some(_) if version == 0 && missing.len() == tables.len() => create(&mut db, tables)?,
            Some(name) => {
                return Err(StoreError::Damaged(format!("the database has no table {name}")));
            }
            None => check(&db)?,
        }
        // A new database and a copy that was made by `sqlite3 FILE .dump` have no version.
        if version < VERSION {
            migrate(&mut db)?;
        }
        Ok(Self { db, inode, last: None, guests: BTreeMap::new() })
    }

    /// Whether `path` is still this file.
    pub(crate) fn is_at(&self, path: &Path) -> bool {
        fs::metadata(path).is_ok_and(|file| file.ino() == self.inode)
    }
}

fn create(db: &mut Connection, tables: &[Table]) -> rusqlite::Result<()> {
    let tx = db.transaction()?;
    for (_, definition) in tables {
        tx.execute_batch(definition)?;
    }
    tx.commit()
}

/// Looks for damaged pages, also in old rows that nothing else reads. Reads the whole file.
pub(super) fn check(db: &Connection) -> Result<(), StoreError> {
    let found: String = db.query_row("PRAGMA quick_check(1)", [], |row| row.get(0))?;
    match found.as_str() {
        "ok" => Ok(()),
        _ => Err(StoreError::Damaged(found)),
    }
}

/// Renames a damaged database and its log, and returns the new name. The name has the time, so that earlier copies
/// stay.
pub(crate) fn set_aside(path: &Path) -> io::Result<PathBuf> {
    // 2026-12-23T063501
    let now = clock::now().rfc3339().replace(':', "");
    let now: String = now.chars().take(17).collect();
    let aside = with_suffix(path, &format!(".damaged-{now}"));
    // The database is the last, because SQLite would add the log of an old database to a new one.
    for part in ["-wal", "-shm", ""] {
        match fs::rename(with_suffix(path, part), with_suffix(&aside, part)) {
            Err(e) if part.is_empty() || e.kind() != io::ErrorKind::NotFound => return Err(e),
            _ => {}
        }
    }
    Ok(aside)
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}
