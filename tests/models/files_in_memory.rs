//! /etc/pve in memory.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use vm_autoscale_cluster::{FilesError, SharedFiles};

#[derive(Debug, Default)]
pub(crate) struct Files {
    texts: RefCell<BTreeMap<String, String>>,
    locks: RefCell<BTreeSet<String>>,
    pub(crate) lacks_quorum: bool,
    /// Rises with each write.
    pub(crate) version: Cell<u64>,
}

impl Files {
    pub(crate) fn get(&self, path: &str) -> Option<String> {
        self.texts.borrow().get(path).cloned()
    }

    /// Writes or removes a file, as a node with quorum does. Returns whether the file existed.
    pub(crate) fn put(&self, path: &str, text: Option<&str>) -> bool {
        self.version.set(self.version.get() + 1);
        let mut texts = self.texts.borrow_mut();
        match text {
            Some(text) => texts.insert(path.to_owned(), text.to_owned()).is_some(),
            None => texts.remove(path).is_some(),
        }
    }

    fn check_quorum(&self) -> Result<(), FilesError> {
        if self.lacks_quorum { Err(FilesError::NoQuorum) } else { Ok(()) }
    }
}

impl SharedFiles for Files {
    fn read(&self, path: &str) -> Result<Option<String>, FilesError> {
        Ok(self.get(path))
    }

    fn read_settled(&self, path: &str) -> Result<Option<String>, FilesError> {
        Ok(self.get(path))
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        let texts = self.texts.borrow();
        let names = texts.keys().filter_map(|path| {
            let below = path.strip_prefix(directory)?.strip_prefix('/')?;
            below.split('/').next().map(str::to_owned)
        });
        Ok(BTreeSet::from_iter(names).into_iter().collect())
    }

    fn replace(&self, path: &str, text: &str) -> Result<(), FilesError> {
        self.check_quorum()?;
        self.put(path, Some(text));
        Ok(())
    }

    fn remove(&self, path: &str) -> Result<bool, FilesError> {
        self.check_quorum()?;
        Ok(self.put(path, None))
    }

    fn make_dir(&self, path: &str) -> Result<bool, FilesError> {
        self.check_quorum()?;
        Ok(self.locks.borrow_mut().insert(path.to_owned()))
    }

    fn remove_dir(&self, path: &str) -> Result<bool, FilesError> {
        self.check_quorum()?;
        Ok(self.locks.borrow_mut().remove(path))
    }

    fn ask_to_expire(&self, _: &str) {}

    fn quorate(&self) -> Result<bool, FilesError> {
        Ok(!self.lacks_quorum)
    }
}
