//! Notes on disk about the commands that are making a change. If the agent is killed, its next start records these
//! commands as failed, so that the history names the author of each change.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use crate::host::{self, LoadResult, OnDamage};
use crate::model::Event;
use crate::paths::Layout;

/// The history entry that each running command gets if it never ends, by the number of the command.
pub(super) struct RunningCommands {
    file: PathBuf,
    entries: BTreeMap<u64, Event>,
}

impl RunningCommands {
    pub(super) fn new(layout: &Layout) -> Self {
        Self {
            file: layout.data_dir().join("commands.json"),
            entries: BTreeMap::new(),
        }
    }

    /// Reads the entries that an earlier process left. Each stays in the file until [`Self::end`].
    pub(super) fn read_interrupted(&mut self) -> io::Result<Vec<Event>> {
        match host::load(&self.file, OnDamage::SetAside, |_| true)? {
            LoadResult::Value(entries) => self.entries = entries,
            LoadResult::Missing => {}
            LoadResult::SetAside(aside, why) => {
                return Err(io::Error::other(format!("{}: {why}", aside.display())));
            }
        }
        Ok(self.entries.values().cloned().collect())
    }

    /// Stores `entry` for the command `id`.
    pub(super) fn begin(&mut self, id: u64, entry: Event) -> io::Result<()> {
        self.entries.insert(id, entry);
        host::save(&self.file, &self.entries)
    }

    /// Removes the entry of the command `id`, if it has one.
    pub(super) fn end(&mut self, id: u64) -> io::Result<()> {
        match self.entries.remove(&id) {
            Some(_) => host::save(&self.file, &self.entries),
            None => Ok(()),
        }
    }
}
