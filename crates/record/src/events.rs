//! Stores events on the node, one JSON object per line. An interrupted write damages only its own line.
//!
//! The command `history` reads these files, and so can `jq`. There are two files of limited size. When the newer one is
//! full, it replaces the older one.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::ControlFlow;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::Serialize;

mod latest;
mod tail;

pub use latest::{Search, latest};
pub use tail::{EventCursor, InvalidEventId, NewEvents, end, since};

use super::{HourlyWarnings, ProblemTracker, VmState};
use vm_autoscale_host::ReadError;
use vm_autoscale_host::file::read_lines;
use vm_autoscale_model::{
    ChangeResult, DecodeError, Event, EventKind, Resource, Stored, VmId, counted,
};
use vm_autoscale_present::event;

/// The size limit of one file: about 20,000 events. Both files together contain up to twice as many.
const FULL: u64 = 8 << 20;

#[derive(Debug)]
pub struct EventLog {
    directory: PathBuf,
    warnings: HourlyWarnings,
    /// Whether the file is known to end with a complete line.
    whole: bool,
}

impl EventLog {
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), warnings: HourlyWarnings::default(), whole: false }
    }

    /// Adds an event. If the write fails, for example because the disk is full, the agent continues without the history
    /// and logs a warning.
    pub fn add(&mut self, event: &Event) -> io::Result<()> {
        let added = self.append(event);
        self.whole = added.is_ok();
        if let Err(e) = &added {
            let path = current_file(&self.directory);
            let path = path.display();
            self.warnings.warn(&format!("cannot write {path}: {e}; `history` will have a gap"));
        }
        added
    }

    fn append(&self, event: &Event) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        let path = current_file(&self.directory);
        if fs::metadata(&path).is_ok_and(|file| file.len() >= FULL) {
            fs::rename(&path, rotated_file(&self.directory))?;
        }
        let mut line = Vec::new();
        if !self.whole && ends_torn(&path) {
            line.push(b'\n');
        }
        line.extend(event.encode()?.into_bytes());
        line.push(b'\n');
        // The whole line is one write, so that after a crash only the last line of the file can be incomplete.
        OpenOptions::new().create(true).append(true).mode(0o640).open(path)?.write_all(&line)
    }
}

/// Whether the last line of `path` is incomplete.
fn ends_torn(path: &Path) -> bool {
    let last_byte = || {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::End(-1))?;
        let mut last = [0];
        file.read_exact(&mut last)?;
        io::Result::Ok(last[0])
    };
    // A missing or empty file has no incomplete line.
    last_byte().is_ok_and(|last| last != b'\n')
}

/// The numbers of lines that are no events for this version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Skipped {
    /// Lines that cannot be parsed.
    pub damaged: usize,
    /// Lines of an unknown format.
    pub unknown: usize,
}

/// Reads the events in `directory`, oldest first.
///
/// # Errors
/// When a file exists but cannot be read. Without files, the history is empty.
pub fn read(directory: &Path) -> io::Result<(Vec<Event>, Skipped)> {
    let mut events = Vec::new();
    let mut skipped = Skipped::default();
    for path in [rotated_file(directory), current_file(directory)] {
        let read = read_lines(&path, |line| {
            match Event::decode(line) {
                Ok(event) => events.push(event),
                Err(DecodeError::Damaged(_)) => skipped.damaged += 1,
                Err(DecodeError::Unknown(_)) => skipped.unknown += 1,
            }
            ControlFlow::Continue(())
        });
        match read {
            Err(ReadError::Io { error, .. }) if error.kind() == io::ErrorKind::NotFound => {}
            Err(ReadError::Io { error, .. }) => return Err(error),
            Err(e) => return Err(io::Error::other(e)),
            Ok(()) => {}
        }
    }
    Ok((events, skipped))
}

/// What a daemon that has just started takes over from the events of earlier processes.
#[derive(Debug, Default)]
pub struct Resumed {
    /// The last change of each resource of each VM.
    pub last_changes: BTreeMap<(VmId, Resource), ChangeResult>,
    /// A tracker that knows the open problems.
    pub problems: ProblemTracker,
}

/// Reads the events for a daemon that has just started.
pub fn resume(directory: &Path) -> io::Result<Resumed> {
    let (events, skipped) = read(directory)?;
    if skipped.unknown > 0 {
        tracing::warn!(
            "the history in {} has {} of an unknown format; only the version that wrote them shows them",
            directory.display(),
            counted(skipped.unknown, "event")
        );
    }
    let problems = ProblemTracker::resume(&events);
    let changes = events.into_iter().filter_map(|event| match event.kind {
        EventKind::Changed(done) => Some(((done.change.vm, done.change.method.resource()), *done)),
        _ => None,
    });
    Ok(Resumed { last_changes: changes.collect(), problems })
}

/// The number of changes of a VM in its [`VmWithChanges`].
pub const CHANGES: usize = 5;

/// An event with its sentence, for programs that show events to people.
#[derive(Debug, Serialize, schemars::JsonSchema)]
pub struct EventWithText<'a> {
    #[serde(flatten)]
    event: &'a Event,
    text: String,
}

/// Adds the sentence to each of `events`.
pub fn with_texts(events: &[Event]) -> Vec<EventWithText<'_>> {
    let with_text = |event| EventWithText { event, text: event::line(event) };
    events.iter().map(with_text).collect()
}

/// One VM with its last changes, as `explain` shows it.
#[derive(Debug, Serialize, schemars::JsonSchema)]
pub struct VmWithChanges<'a> {
    #[serde(flatten)]
    pub vm: &'a VmState,
    /// The last changes of the VM, oldest first.
    pub changes: Vec<EventWithText<'a>>,
    /// `unavailable` if the changes cannot be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<&'static str>,
}

impl<'a> VmWithChanges<'a> {
    /// The VM with its last changes. `changes` is `None` if they cannot be read.
    pub fn new(vm: &'a VmState, changes: Option<&'a [Event]>) -> Self {
        Self {
            vm,
            changes: with_texts(changes.unwrap_or_default()),
            history: changes.is_none().then_some("unavailable"),
        }
    }
}

/// The last events of `vm` whose kind `take` accepts, oldest first.
pub fn vm_events(
    directory: &Path,
    vm: VmId,
    take: impl Fn(&EventKind) -> bool,
    last: usize,
) -> io::Result<Vec<Event>> {
    let search = Search { vm: Some(vm), last, ..Search::default() };
    latest(directory, &search, take)
}

fn current_file(directory: &Path) -> PathBuf {
    directory.join("history.jsonl")
}

fn rotated_file(directory: &Path) -> PathBuf {
    directory.join("history.1.jsonl")
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_model::{EventKind, Moment};

    fn event(n: i64) -> Event {
        Event {
            at: Moment::from_millis(n),
            node: "pve1".parse().unwrap(),
            vm: None,
            kind: EventKind::Stopped { why: "SIGTERM".into() },
        }
    }

    #[test]
    fn events_come_back_in_order_and_a_torn_line_costs_itself_only() {
        let dir = tempfile::tempdir().unwrap();
        let mut history = EventLog::new(dir.path());
        history.add(&event(1)).unwrap();
        let mut file = OpenOptions::new().append(true).open(current_file(dir.path())).unwrap();
        file.write_all(b"{\"at\":\"1970-01-").unwrap();
        // The next process continues the same file.
        let mut history = EventLog::new(dir.path());
        history.add(&event(2)).unwrap();
        let (events, skipped) = read(dir.path()).unwrap();
        assert_eq!((events, skipped.damaged), (vec![event(1), event(2)], 1));
    }

    #[test]
    fn a_full_file_makes_room_and_the_one_before_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let mut history = EventLog::new(dir.path());
        history.add(&event(1)).unwrap();
        OpenOptions::new()
            .write(true)
            .open(current_file(dir.path()))
            .unwrap()
            .set_len(FULL)
            .unwrap();
        history.add(&event(2)).unwrap();
        let (events, _) = read(dir.path()).unwrap();
        assert_eq!(events, [event(1), event(2)]);
        assert!(fs::metadata(current_file(dir.path())).unwrap().len() < 1000);
    }
}
