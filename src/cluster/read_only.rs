//! The shared files for a dry run, which runs the rounds of the daemon but must not write.

use super::files::{FilesError, SharedFiles};

/// Reads the shared files, and discards each change.
#[derive(Debug)]
pub struct ReadOnly<F>(pub F);

impl<F: SharedFiles> SharedFiles for ReadOnly<F> {
    fn read(&self, path: &str) -> Result<Option<String>, FilesError> {
        self.0.read(path)
    }

    fn read_settled(&self, path: &str) -> Result<Option<String>, FilesError> {
        self.0.read_settled(path)
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        self.0.list(directory)
    }

    fn quorate(&self) -> Result<bool, FilesError> {
        self.0.quorate()
    }

    fn replace(&self, _path: &str, _text: &str) -> Result<(), FilesError> {
        Ok(())
    }

    fn remove(&self, _path: &str) -> Result<bool, FilesError> {
        Ok(false)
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
