//! The shared files for a dry run, which runs the rounds of the daemon but must not write.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::files::{FilesError, SharedFiles};

/// The changes of a dry run, by path. Without them, the dry run would find each arrival and each edit again and again.
#[derive(Debug, Default)]
pub struct DryRunChanges(RefCell<BTreeMap<String, FileChange>>);

/// The texts of a file; `None` stands for a missing file.
#[derive(Debug)]
struct FileChange {
    before: Option<String>,
    after: Option<String>,
}

/// Reads the shared files. A change stays in memory until another process changes the file.
#[derive(Debug)]
pub struct ReadOnly<'a, F> {
    /// The real files.
    pub files: F,
    /// The changes so far.
    pub unwritten: &'a DryRunChanges,
}

impl<F: SharedFiles> ReadOnly<'_, F> {
    fn with_change(&self, path: &str, real: Option<String>) -> Option<String> {
        match self.unwritten.0.borrow().get(path) {
            Some(change) if change.before == real => change.after.clone(),
            _ => real,
        }
    }

    /// Returns whether the file existed.
    fn note_change(&self, path: &str, after: Option<String>) -> Result<bool, FilesError> {
        let before = self.files.read(path)?;
        let existed = self.with_change(path, before.clone()).is_some();
        let mut changes = self.unwritten.0.borrow_mut();
        changes.insert(path.to_owned(), FileChange { before, after });
        Ok(existed)
    }
}

impl<F: SharedFiles> SharedFiles for ReadOnly<'_, F> {
    fn read(&self, path: &str) -> Result<Option<String>, FilesError> {
        Ok(self.with_change(path, self.files.read(path)?))
    }

    fn read_settled(&self, path: &str) -> Result<Option<String>, FilesError> {
        Ok(self.with_change(path, self.files.read_settled(path)?))
    }

    /// Lists the real files.
    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        self.files.list(directory)
    }

    fn quorate(&self) -> Result<bool, FilesError> {
        self.files.quorate()
    }

    fn replace(&self, path: &str, text: &str) -> Result<(), FilesError> {
        self.note_change(path, Some(text.to_owned())).map(drop)
    }

    fn remove(&self, path: &str) -> Result<bool, FilesError> {
        self.note_change(path, None)
    }

    /// The caller gets no lock.
    fn make_dir(&self, _path: &str) -> Result<bool, FilesError> {
        Ok(false)
    }

    fn remove_dir(&self, _path: &str) -> Result<bool, FilesError> {
        Ok(false)
    }

    fn ask_to_expire(&self, _path: &str) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Mounted;
    use vm_autoscale_host::paths::Layout;

    #[test]
    fn only_the_dry_run_sees_its_change_and_a_real_change_replaces_it() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        std::fs::create_dir_all(layout.pve()).unwrap();
        std::fs::write(layout.version(), "{}").unwrap();
        let (files, unwritten) = (Mounted::new(layout), &DryRunChanges::default());
        let (dry, path) = (ReadOnly { files, unwritten }, "vm-autoscale/file");
        dry.replace(path, "dry run").unwrap();
        assert_eq!(dry.read(path).unwrap().unwrap(), "dry run");
        assert_eq!(dry.files.read(path), Ok(None));
        dry.files.replace(path, "daemon").unwrap();
        assert_eq!(dry.read(path).unwrap().unwrap(), "daemon");
    }
}
