//! Notes on disk about the commands that are making a change. If the agent is killed, its next start records these
//! commands as failed, so that the events name the author of each change.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{self as host, LoadResult, OnDamage};
use vm_autoscale_model::{Event, Format, Stored};

/// The event that each running command gets if it never ends, by the number of the command.
pub(super) struct RunningCommands {
    file: PathBuf,
    entries: Entries,
    /// The directory in which the first release's `release` left its event for the daemon.
    left: PathBuf,
}

/// The content of the file. Its keys are the numbers of the commands, and `format`.
#[derive(Default, Serialize, Deserialize)]
#[serde(try_from = "BTreeMap<String, Value>")]
struct Entries(BTreeMap<u64, Event>);

impl Stored for Entries {
    const FORMAT: Format = Format::Commands;
}

impl TryFrom<BTreeMap<String, Value>> for Entries {
    type Error = serde_json::Error;

    fn try_from(keys: BTreeMap<String, Value>) -> serde_json::Result<Self> {
        let mut entries = BTreeMap::new();
        for (key, entry) in keys {
            if let Ok(id) = key.parse() {
                entries.insert(id, serde_json::from_value(entry)?);
            }
        }
        Ok(Self(entries))
    }
}

impl RunningCommands {
    pub(super) fn new(layout: &Layout) -> Self {
        Self {
            file: layout.data_dir().join("commands.json"),
            entries: Entries::default(),
            left: layout.data_dir().join("left"),
        }
    }

    /// Reads the entries that an earlier process left. Each stays in the file until [`Self::end`].
    pub(super) fn read_interrupted(&mut self) -> io::Result<Vec<Event>> {
        match host::load(&self.file, OnDamage::SetAside)
            .map_err(|e| io::Error::other(format!("{}: {e}", self.file.display())))?
        {
            LoadResult::Value(entries) => self.entries = entries,
            LoadResult::Missing => {}
            LoadResult::SetAside(aside, why) => {
                return Err(io::Error::other(format!("{}: {why}", aside.display())));
            }
        }
        Ok(self.entries.0.values().cloned().collect())
    }

    /// The events of releases that the first release has made but not recorded, each with its file.
    pub(super) fn read_left(&self) -> Vec<(PathBuf, Event)> {
        let files = fs::read_dir(&self.left).into_iter().flatten().flatten();
        let read = |path: PathBuf| match host::load(&path, OnDamage::Fail) {
            Ok(LoadResult::Value(event)) => Some((path, event)),
            Ok(_) => None,
            Err(e) => {
                tracing::warn!("{} cannot be read: {e}", path.display());
                None
            }
        };
        files.map(|file| file.path()).filter_map(read).collect()
    }

    /// Stores `entry` for the command `id`.
    pub(super) fn begin(&mut self, id: u64, entry: Event) -> io::Result<()> {
        self.entries.0.insert(id, entry);
        host::save(&self.file, &self.entries)
    }

    /// Removes the entry of the command `id`, if it has one.
    pub(super) fn end(&mut self, id: u64) -> io::Result<()> {
        match self.entries.0.remove(&id) {
            Some(_) => host::save(&self.file, &self.entries),
            None => Ok(()),
        }
    }
}
