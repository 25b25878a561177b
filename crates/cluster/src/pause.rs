//! The pause: the agent changes nothing until an admin resumes it, on one node or in the whole cluster.

use std::io;
use std::path::Path;

use vm_autoscale_host::ReadError;
use vm_autoscale_host::file::read_text_up_to;
use vm_autoscale_model::{DecodeError, Format, Moment, Pause, REASON_MAX, Stored, sanitize};

use super::files::{FilesError, PAUSE, SharedFiles, check_format};
use super::mounted::file_existed;

/// The largest part of a pause file that is read, in bytes.
const FILE_BYTES: u64 = 16 << 10;

/// The pause of the whole cluster. A file that cannot be parsed also counts as a pause.
///
/// # Errors
/// It is unknown whether there is a pause.
pub fn for_cluster(files: &impl SharedFiles) -> Result<Option<Pause>, FilesError> {
    let text = files.read(PAUSE)?;
    Ok(text.map(|text| Pause {
        cluster: true,
        ..parse_pause(&text, "/etc/pve/vm-autoscale/pause")
    }))
}

/// Pauses the whole cluster.
///
/// # Errors
/// The file cannot be written.
pub fn pause_cluster(files: &impl SharedFiles, pause: &Pause) -> Result<(), FilesError> {
    check_format(files, PAUSE, Format::Pause)?;
    files.replace(PAUSE, &(pause.encode()? + "\n"))
}

/// Resumes the cluster. Returns whether it was paused.
///
/// # Errors
/// The file cannot be removed: the pause continues.
pub fn resume_cluster(files: &impl SharedFiles) -> Result<bool, FilesError> {
    check_format(files, PAUSE, Format::Pause)?;
    files.remove(PAUSE)
}

/// The pause of this node, from the file `path` on its own disk.
///
/// # Errors
/// It is unknown whether there is a pause.
pub fn for_node(path: &Path) -> io::Result<Option<Pause>> {
    let name = path.display().to_string();
    let pause = |text: &str| Pause {
        cluster: false,
        ..parse_pause(text, &name)
    };
    match read_text_up_to(path, FILE_BYTES) {
        Ok(text) => Ok(Some(pause(&text))),
        // A file that is too large also counts as a pause.
        Err(ReadError::TooLarge { .. }) => Ok(Some(pause(""))),
        Err(ReadError::Io { error, .. }) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(ReadError::Io { error, .. }) => Err(error),
        Err(e) => Err(io::Error::other(e)),
    }
}

/// The pause that applies to this node: a file `path` that cannot be read also counts as a pause.
pub fn effective_for_node(path: &Path) -> Option<Pause> {
    for_node(path).unwrap_or_else(|e| {
        let by = format!("the unreadable file {} ({e})", path.display());
        Some(assumed_pause(&by))
    })
}

/// Pauses this node.
///
/// # Errors
/// The file cannot be written.
pub fn pause_node(path: &Path, pause: &Pause) -> io::Result<()> {
    vm_autoscale_host::save(path, pause)
}

/// Resumes this node. Returns whether it was paused.
///
/// # Errors
/// The file cannot be removed: the pause continues.
pub fn resume_node(path: &Path) -> io::Result<bool> {
    file_existed(vm_autoscale_host::remove_stored(path, Format::Pause))
}

/// The pause that the agent assumes because of a file. Its `description` is longer than the name of a user.
fn assumed_pause(description: &str) -> Pause {
    Pause {
        by: sanitize(description, REASON_MAX),
        ..Pause::new("", Moment::default(), "", false)
    }
}

fn parse_pause(text: &str, path: &str) -> Pause {
    match Pause::decode(text) {
        Ok(pause) => Pause::new(&pause.by, pause.since, &pause.reason, pause.cluster),
        Err(DecodeError::Unknown(_)) => {
            assumed_pause(&format!("the file {path}, which has an unknown format"))
        }
        Err(DecodeError::Damaged(_)) => assumed_pause(&format!("the file {path}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_stays_paused_until_it_is_resumed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pause.json");
        assert_eq!(for_node(&path).unwrap(), None);
        let pause = Pause::new(
            "root@pam",
            Moment::from_millis(1_800_000_000_000),
            "maintenance\u{1b}[2J",
            false,
        );
        pause_node(&path, &pause).unwrap();
        let seen = for_node(&path).unwrap().unwrap();
        assert_eq!(
            (seen.by.as_str(), seen.reason.as_str()),
            ("root@pam", "maintenance?[2J")
        );
        assert!(resume_node(&path).unwrap());
        assert!(!resume_node(&path).unwrap(), "nothing is left to take back");
        assert_eq!(for_node(&path).unwrap(), None);
    }

    #[test]
    fn an_unreadable_file_is_named_with_its_whole_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let by = effective_for_node(&file.path().join("pause.json"))
            .unwrap()
            .by;
        assert!(by.ends_with("(os error 20))"), "{by}");
    }

    #[test]
    fn a_pause_file_that_makes_no_sense_is_still_a_pause() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pause.json");
        for text in ["", "{\"by\": ", "touched by hand"] {
            std::fs::write(&path, text).unwrap();
            assert!(
                for_node(&path).unwrap().unwrap().by.contains("pause.json"),
                "{text:?}"
            );
        }
    }
}
