//! Finds the last events of a kind. Reads the files from their end, because they are large and the wanted events are
//! mostly among the last.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::ControlFlow;
use std::path::Path;

use serde::Deserialize;

use super::{current_file, rotated_file};
use vm_autoscale_model::{Event, EventKind, Moment, Stored, VmId};

/// The number of bytes that are read at a time.
const BLOCK: u64 = 256 << 10;

/// The events that are wanted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Search {
    pub vm: Option<VmId>,
    /// No events of these VMs.
    pub hidden: BTreeSet<VmId>,
    /// Only events from this time on.
    pub from: Option<Moment>,
    /// Only events before this time.
    pub to: Option<Moment>,
    /// At most this number of events: the last ones.
    pub last: usize,
}

/// The parts of an event that decide whether it is wanted. Parsing them takes a fraction of the time for the whole
/// event.
#[derive(Deserialize)]
struct Head {
    at: Moment,
    vm: Option<HeadVm>,
}

#[derive(Deserialize)]
struct HeadVm {
    id: VmId,
}

impl Search {
    fn wants(&self, event: &Head) -> bool {
        let vm = event.vm.as_ref().map(|vm| vm.id);
        (self.vm.is_none() || self.vm == vm)
            && vm.is_none_or(|vm| !self.hidden.contains(&vm))
            && self.from.is_none_or(|from| from <= event.at)
            && self.to.is_none_or(|to| event.at < to)
    }
}

/// The last events that `search` wants and whose kind `take` accepts, oldest first.
///
/// # Errors
/// When a file exists but cannot be read. Without files, there are no events.
pub fn latest(
    directory: &Path,
    search: &Search,
    mut take: impl FnMut(&EventKind) -> bool,
) -> io::Result<Vec<Event>> {
    // Every event of the VM has this text. The search for it is faster than JSON.
    let text = search.vm.map_or(String::new(), |vm| format!("\"vm\":{{\"id\":{vm},"));
    let mut found = Vec::new();
    for path in [current_file(directory), rotated_file(directory)] {
        if found.len() >= search.last {
            break;
        }
        read_back(&path, |line| {
            let head = line.contains(&text).then(|| serde_json::from_str(line));
            // A damaged line is no event.
            if let Some(Ok(head)) = head
                && search.wants(&head)
                && let Ok(event) = Event::decode(line)
                && take(&event.kind)
            {
                found.push(event);
            }
            if found.len() < search.last {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
    }
    found.reverse();
    Ok(found)
}

/// Calls `take` for each line of `path`, the last one first, until it breaks.
fn read_back(path: &Path, mut take: impl FnMut(&str) -> ControlFlow<()>) -> io::Result<()> {
    let mut file = match File::open(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    let mut at = file.metadata()?.len();
    // The end of a line that begins in an earlier block.
    let mut rest = Vec::new();
    while at > 0 {
        let length = at.min(BLOCK);
        at -= length;
        file.seek(SeekFrom::Start(at))?;
        let mut bytes = Vec::with_capacity(length as usize + rest.len());
        (&mut file).take(length).read_to_end(&mut bytes)?;
        bytes.append(&mut rest);

        // The first line of a block can be incomplete, except at the start of the file.
        let first_end = bytes.iter().position(|byte| *byte == b'\n');
        let whole_from = match (at, first_end) {
            (0, _) => 0,
            (_, Some(end)) => end + 1,
            (_, None) => bytes.len(),
        };
        // The strict check of a whole block is several times faster than the lossy one.
        let block = &bytes[whole_from..];
        let text = str::from_utf8(block).map_or_else(|_| String::from_utf8_lossy(block), Cow::from);
        if text.rsplit('\n').try_for_each(&mut take).is_break() {
            return Ok(());
        }
        bytes.truncate(whole_from);
        rest = bytes;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::events::read;
    use vm_autoscale_model::{VmName, VmRef};

    /// Event `n` of 9,000: of VMs 100 to 109, and each eleventh of the node.
    fn event(n: u32) -> Event {
        let vm = VmRef {
            id: (100 + n % 10).try_into().unwrap(),
            name: VmName::new("web"),
            tags: Vec::new(),
            kind: vm_autoscale_model::GuestKind::Qemu,
        };
        let why = match n % 3 {
            0 => "short".to_owned(),
            _ => format!("a name in a text, \"vm\":{{\"id\":{},", n % 7),
        };
        Event {
            at: Moment::from_millis(i64::from(n) * 1000),
            node: "pve1".parse().unwrap(),
            vm: (!n.is_multiple_of(11)).then_some(vm),
            kind: match n % 2 {
                0 => EventKind::Stopped { why },
                _ => EventKind::Degraded { what: vm_autoscale_model::Problem::History, why },
            },
        }
    }

    fn write(path: &Path, numbers: std::ops::Range<u32>) {
        let line = |n| serde_json::to_string(&event(n)).unwrap() + "\n";
        fs::write(path, numbers.map(line).collect::<String>()).unwrap();
    }

    #[test]
    fn a_search_finds_the_same_events_as_reading_all_of_them() {
        let dir = tempfile::tempdir().unwrap();
        write(&rotated_file(dir.path()), 0..4000);
        write(&current_file(dir.path()), 4000..9000);
        assert!(fs::metadata(current_file(dir.path())).unwrap().len() > 2 * BLOCK);
        let (all, _) = read(dir.path()).unwrap();
        let at = |n: i64| Some(Moment::from_millis(n * 1000));
        let vm = |id: u32| id.try_into().unwrap();
        let search = Search { last: 50, ..Search::default() };
        let searches = [
            search.clone(),
            Search { last: 0, ..search.clone() },
            Search { last: usize::MAX, ..search.clone() },
            Search { vm: Some(vm(103)), last: 600, ..search.clone() },
            Search { hidden: (101..110).map(vm).collect(), last: 700, ..search.clone() },
            Search { from: at(3990), to: at(4010), ..search },
        ];
        let is_stop = |kind: &EventKind| matches!(kind, EventKind::Stopped { .. });
        for search in searches {
            let is_wanted = |event: &&Event| {
                let id = event.vm.as_ref().map(|vm| vm.id);
                is_stop(&event.kind)
                    && (search.vm.is_none() || search.vm == id)
                    && id.is_none_or(|id| !search.hidden.contains(&id))
                    && search.from.is_none_or(|from| event.at >= from)
                    && search.to.is_none_or(|to| event.at < to)
            };
            let mut expected: Vec<Event> = all.iter().filter(is_wanted).cloned().collect();
            let expected = expected.split_off(expected.len().saturating_sub(search.last));
            let found = latest(dir.path(), &search, is_stop).unwrap();
            assert!(found == expected, "{search:?}: {} events", found.len());
        }
    }

    #[test]
    fn the_older_file_is_not_read_for_events_that_the_newer_one_has() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(rotated_file(dir.path())).unwrap();
        write(&current_file(dir.path()), 0..200);
        let find = |last| {
            let search = Search { last, ..Search::default() };
            latest(dir.path(), &search, |_| true).map(|events| events.len())
        };
        assert_eq!(find(200).unwrap(), 200);
        assert!(find(201).is_err(), "it cannot be read");
    }
}
