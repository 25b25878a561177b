//! The pause: the agent changes nothing until an admin resumes it, on one node or in the whole cluster.

use std::io;
use std::path::Path;

use vm_autoscale_host::ReadError;
use vm_autoscale_host::file::read_text_up_to;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{DecodeError, Format, Moment, Pause, REASON_MAX, Stored, sanitize};

use super::files::{FilesError, PAUSE, SharedFiles, check_format};
use super::mounted::file_existed;

/// The largest part of a pause file that is read, in bytes.
const FILE_BYTES: u64 = 16 << 10;

/// The pause of the whole cluster. A file that cannot be parsed also counts as a pause.
pub fn for_cluster(files: &impl SharedFiles) -> Result<Option<Pause>, FilesError> {
    let text = files.read(PAUSE)?;
    Ok(text
        .map(|text| Pause { cluster: true, ..parse_pause(&text, "/etc/pve/vm-autoscale/pause") }))
}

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

/// The pause of this node, from its own disk or from the spare of that file.
pub fn for_node(layout: &Layout) -> io::Result<Option<Pause>> {
    // The spare comes first: a node that has one can have a broken disk.
    let [path, spare] = layout.with_spare(layout.pause_file());
    match in_file(&spare) {
        Ok(Some(pause)) => Ok(Some(pause)),
        in_spare => in_file(&path)?.map_or(in_spare, |pause| Ok(Some(pause))),
    }
}

fn in_file(path: &Path) -> io::Result<Option<Pause>> {
    let name = path.display().to_string();
    let pause = |text: &str| Pause { cluster: false, ..parse_pause(text, &name) };
    match read_text_up_to(path, FILE_BYTES) {
        Ok(text) => Ok(Some(pause(&text))),
        // A file that is too large also counts as a pause.
        Err(ReadError::TooLarge { .. }) => Ok(Some(pause(""))),
        Err(ReadError::Io { error, .. }) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(ReadError::Io { error, .. }) => Err(error),
        Err(e) => Err(io::Error::other(e)),
    }
}

/// The pause that applies to this node: a file that cannot be read also counts as a pause.
pub fn effective_for_node(layout: &Layout) -> Option<Pause> {
    for_node(layout).unwrap_or_else(|e| {
        let by = format!("the unreadable file {} ({e})", layout.pause_file().display());
        Some(assumed_pause(&by))
    })
}

/// Pauses this node. Returns the error of the disk if the pause is only in memory, until the node reboots.
pub fn pause_node(layout: &Layout, pause: &Pause) -> io::Result<Option<io::Error>> {
    let save = |path: &Path| vm_autoscale_host::save(path, pause);
    let refusal = layout.write_or_spare(layout.pause_file(), save)?;
    if refusal.is_none() {
        let [_, spare] = layout.with_spare(layout.pause_file());
        // A spare that stays only hides the new author and reason.
        let _ = vm_autoscale_host::remove_stored(&spare, Format::Pause);
    }
    Ok(refusal)
}

/// Resumes this node. Returns whether it was paused.
///
/// # Errors
/// The file cannot be removed: the pause continues.
pub fn resume_node(layout: &Layout) -> io::Result<bool> {
    let remove = |path: &Path| file_existed(vm_autoscale_host::remove_stored(path, Format::Pause));
    let [path, spare] = layout.with_spare(layout.pause_file());
    Ok(remove(&path)? | remove(&spare)?)
}

/// The pause that the agent assumes because of a file. Its `description` is longer than the name of a user.
fn assumed_pause(description: &str) -> Pause {
    Pause { by: sanitize(description, REASON_MAX), ..Pause::new("", Moment::default(), "", false) }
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
        let layout = Layout::new(dir.path());
        assert_eq!(for_node(&layout).unwrap(), None);
        let pause = Pause::new(
            "root@pam",
            Moment::from_millis(1_800_000_000_000),
            "maintenance\u{1b}[2J",
            false,
        );
        pause_node(&layout, &pause).unwrap();
        let seen = for_node(&layout).unwrap().unwrap();
        assert_eq!((seen.by.as_str(), seen.reason.as_str()), ("root@pam", "maintenance?[2J"));
        assert!(resume_node(&layout).unwrap());
        assert!(!resume_node(&layout).unwrap(), "nothing is left to take back");
        assert_eq!(for_node(&layout).unwrap(), None);
    }

    #[test]
    fn an_unreadable_file_is_named_with_its_whole_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let by = effective_for_node(&Layout::new(file.path())).unwrap().by;
        assert!(by.ends_with("(os error 20))"), "{by}");
    }

    #[test]
    fn a_pause_file_that_makes_no_sense_is_still_a_pause() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let path = layout.pause_file();
        std::fs::create_dir_all(layout.data_dir()).unwrap();
        for text in ["", "{\"by\": ", "touched by hand"] {
            std::fs::write(&path, text).unwrap();
            assert!(for_node(&layout).unwrap().unwrap().by.contains("pause.json"), "{text:?}");
        }
    }
}
