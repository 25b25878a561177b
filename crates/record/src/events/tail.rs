//! Reads new events of the history: those that were added since the last call, also across a change of files and a
//! restart.

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::str::FromStr;
use std::time::UNIX_EPOCH;

use super::{current_file, rotated_file};

/// The number of bytes that are read at a time. An event has a few hundred.
const AT_ONCE: u64 = 1 << 20;

/// The position after an event: the file and the offset. As text, this is the event's ID in the API.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventCursor {
    inode: u64,
    /// The time at which the file was created, in milliseconds since 1970, because a new file can get the inode of a
    /// deleted one. Zero if the file system does not store it.
    created: u64,
    offset: u64,
}

impl EventCursor {
    fn file(&self) -> (u64, u64) {
        (self.inode, self.created)
    }
}

impl fmt::Display for EventCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.inode, self.created, self.offset)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not the id of an event")]
pub struct InvalidEventId;

impl FromStr for EventCursor {
    type Err = InvalidEventId;

    fn from_str(text: &str) -> Result<Self, InvalidEventId> {
        let numbers: Result<Vec<u64>, _> = text.split('-').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[inode, created, offset]) => Ok(Self { inode, created, offset }),
            _ => Err(InvalidEventId),
        }
    }
}

/// The result of [`since`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewEvents {
    /// The events as JSON objects, each with its end position.
    pub lines: Vec<(EventCursor, String)>,
    /// The position for the next call; `None` while there is no history.
    pub end: Option<EventCursor>,
    /// Whether events are missing, because the file of the given position was deleted.
    pub lost: bool,
}

/// The end of the history in `directory`; `None` if there is no history.
pub fn end(directory: &Path) -> io::Result<Option<EventCursor>> {
    Ok(open(&current_file(directory))?.map(|(place, _)| place))
}

/// Reads the events after `place`, up to a megabyte of each file. Without `place`, reading starts at the beginning of
/// the newer file.
pub fn since(directory: &Path, place: Option<EventCursor>) -> io::Result<NewEvents> {
    let mut files = Vec::new();
    for path in [rotated_file(directory), current_file(directory)] {
        files.extend(open(&path)?);
    }
    let Some((newest, _)) = files.last() else {
        return Ok(NewEvents { lines: Vec::new(), end: None, lost: false });
    };

    // If neither file contains `place` any more, events are lost, and reading continues at the end.
    let newest = *newest;
    let is_in = |place: &EventCursor, end: &EventCursor| {
        place.file() == end.file() && place.offset <= end.offset
    };
    let known = place.filter(|place| files.iter().any(|(end, _)| is_in(place, end)));
    let mut at = match (place, known) {
        (_, Some(known)) => known,
        (Some(_), None) => newest,
        (None, _) => EventCursor { offset: 0, ..newest },
    };
    let lost = place.is_some() && known.is_none();

    let mut lines = Vec::new();
    let first = at.file();
    for (end, file) in files.iter_mut().skip_while(|(end, _)| end.file() != first) {
        if end.file() != at.file() {
            at = EventCursor { offset: 0, ..*end };
        }
        let mut bytes = Vec::new();
        file.seek(SeekFrom::Start(at.offset))?;
        file.take(AT_ONCE).read_to_end(&mut bytes)?;
        let is_read = at.offset + bytes.len() as u64 >= end.offset;
        // An incomplete line is read in the next call. At the end of the older file it stays incomplete, and is skipped.
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            if let Some(text) = line.strip_suffix(b"\n") {
                at.offset += line.len() as u64;
                lines.push((at, String::from_utf8_lossy(text).into_owned()));
            }
        }

        // Do not move on to the newer file before this one is read completely.
        if !is_read {
            break;
        }
    }
    Ok(NewEvents { lines, end: Some(at), lost })
}

/// Opens the file at `path` and returns its current end; `None` if the file does not exist.
fn open(path: &Path) -> io::Result<Option<(EventCursor, File)>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(e),
    };
    let found = file.metadata()?;
    let created = found.created().ok();
    let created = created.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let place = EventCursor {
        inode: found.ino(),
        created: created.map_or(0, |since| since.as_millis() as u64),
        offset: found.len(),
    };
    Ok(Some((place, file)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::io::Write;

    fn add(directory: &Path, text: &str) {
        let mut file = fs::OpenOptions::new();
        let mut file = file.create(true).append(true).open(current_file(directory)).unwrap();
        file.write_all(text.as_bytes()).unwrap();
    }

    fn texts(added: &NewEvents) -> Vec<&str> {
        added.lines.iter().map(|(_, text)| text.as_str()).collect()
    }

    #[test]
    fn a_reader_goes_on_where_it_was_also_over_a_change_of_files() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path();
        let nothing = since(directory, None).unwrap();
        assert_eq!((nothing.end, nothing.lost), (None, false));
        add(directory, "1\n2\n3");
        let first = since(directory, nothing.end).unwrap();
        assert_eq!(texts(&first), ["1", "2"], "3 is not whole yet");
        add(directory, "\n");
        fs::rename(current_file(directory), rotated_file(directory)).unwrap();
        add(directory, "4\n");
        let second = since(directory, first.end).unwrap();
        assert_eq!(texts(&second), ["3", "4"]);
        // The ID of any event is a valid start position.
        let id: EventCursor = first.lines[0].0.to_string().parse().unwrap();
        assert_eq!(texts(&since(directory, Some(id)).unwrap()), ["2", "3", "4"]);
        assert_eq!(since(directory, second.end).unwrap().lines, []);
    }

    #[test]
    fn a_torn_line_at_the_end_of_the_older_file_costs_no_later_event() {
        let dir = tempfile::tempdir().unwrap();
        add(dir.path(), "1\ntor");
        let first = since(dir.path(), None).unwrap();
        fs::rename(current_file(dir.path()), rotated_file(dir.path())).unwrap();
        add(dir.path(), "2\n");
        assert_eq!(texts(&since(dir.path(), first.end).unwrap()), ["2"]);
    }

    #[test]
    fn a_place_that_is_gone_is_reported_and_the_reader_goes_on_at_the_end() {
        let dir = tempfile::tempdir().unwrap();
        add(dir.path(), "1\n");
        let now = end(dir.path()).unwrap().unwrap();
        let gone = EventCursor { inode: now.inode + 1, ..now };
        let deleted_with_the_same_inode =
            EventCursor { created: now.created + 1, offset: 0, ..now };
        for place in [gone, deleted_with_the_same_inode] {
            let added = since(dir.path(), Some(place)).unwrap();
            assert_eq!((added.lines.len(), added.lost), (0, true));
            assert_eq!(added.end, Some(now));
        }
        for bad in ["", "7", "1-2", "a-b-c", "-1-2", "1-2-3-4"] {
            assert_eq!(bad.parse::<EventCursor>(), Err(InvalidEventId), "{bad}");
        }
    }
}
