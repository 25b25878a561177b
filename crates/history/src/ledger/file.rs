//! The ledger as a file: the time at which it begins, and its backup.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use jiff::civil::DateTime;

use crate::LEDGER_FILE;
use crate::reader::Reader;
use vm_autoscale_model::{Moment, Zone};

/// The first write of a new ledger has the time of the tick whose write found the damage, at most this much earlier.
const WRITE_DELAY: Duration = Duration::from_secs(60);

impl Reader {
    /// The second of the first record; `None` before the agent has written one.
    pub(super) fn begins(&self) -> rusqlite::Result<Option<Moment>> {
        let query = "SELECT min(t) FROM (SELECT t FROM origin UNION ALL SELECT min(t) FROM ledger)";
        let first: Option<i64> = self.db.query_row(query, [], |row| row.get(0))?;
        Ok(first.map(|ms| Moment::from_millis(ms / 1000 * 1000)))
    }

    /// The name of the damaged file that this ledger has replaced. A ledger that was written before the damage is a
    /// restored backup.
    pub(super) fn damaged_predecessor(&self) -> Option<String> {
        let time =
            |query| self.db.query_row(query, [], |row| row.get(0)).ok().map(Moment::from_millis);
        let created =
            time("SELECT t FROM origin").or_else(|| time("SELECT 1000 * min(since) FROM guest"));
        let renamed_at = |name: &str| {
            let time = name.strip_prefix(LEDGER_FILE)?.strip_prefix(".damaged-")?;
            Zone::default().moment(DateTime::strptime("%Y-%m-%dT%H%M%S", time).ok()?)
        };
        let files = fs::read_dir(Path::new(self.db.path()?).parent()?).ok()?;
        let names = files.filter_map(|file| file.ok()?.file_name().into_string().ok());
        names
            .filter(|name| {
                renamed_at(name)
                    .is_some_and(|at| created.is_none_or(|created| at <= created + WRITE_DELAY))
            })
            .max()
    }

    /// Writes a consistent copy of the database to the new file `to`. The agent can write meanwhile.
    ///
    /// # Errors
    /// `to` exists or cannot be written, or the database cannot be read. No partial copy stays.
    pub fn back_up(&self, to: &Path) -> io::Result<()> {
        // SQLite gives some relative names, such as `:memory:`, another meaning.
        let to = std::path::absolute(to)?;
        let name = to.to_str().ok_or_else(|| io::Error::other("the path is not UTF-8"))?;
        let file = OpenOptions::new().write(true).create_new(true).mode(0o640).open(&to)?;
        let copied = self.db.execute("VACUUM INTO ?1", [name]).map_err(io::Error::other);
        copied.and_then(|_| file.sync_all()).inspect_err(|_| {
            // The first error is the one to report.
            let _ = fs::remove_file(&to);
        })
    }
}
