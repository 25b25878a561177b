//! Finds stored files whose format this version does not know. The agent neither uses nor changes them.

use std::fs;
use std::path::PathBuf;

use vm_autoscale_host::check_format;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Finding, Format, Subject};

/// The files, and the directories of files, in the data directory of the node.
const ON_THE_NODE: [(&str, Format); 10] = [
    ("history.1.jsonl", Format::Event),
    ("history.jsonl", Format::Event),
    ("spool", Format::Spool),
    ("memory.json", Format::Learned),
    ("memory.log", Format::LearnedLine),
    ("pause.json", Format::Pause),
    ("cluster-config.json", Format::ConfigCopy),
    ("commands.json", Format::Commands),
    ("releases", Format::Release),
    ("lowered", Format::Lowered),
];

/// The same in `/etc/pve/vm-autoscale`.
const SHARED: [(&str, Format); 9] = [
    ("prepared", Format::Preparation),
    ("vms", Format::Facts),
    ("nodes", Format::Report),
    ("users", Format::UserSettings),
    ("releases", Format::ReleaseRequest),
    ("pause", Format::Pause),
    ("sweep.json", Format::Sweep),
    ("weekly", Format::NodeWeek),
    ("weekly.json", Format::LastWeek),
];

/// One sentence for each file that has an unknown format.
pub(super) fn unknown_formats(layout: &Layout) -> Vec<Finding> {
    let own = ON_THE_NODE.map(|(name, format)| (layout.data_dir().join(name), format));
    let shared =
        SHARED.map(|(name, format)| (layout.pve().join("vm-autoscale").join(name), format));
    let mut found = Vec::new();
    for (place, format) in own.into_iter().chain(shared) {
        for file in files(place) {
            if let Err(unknown) = check_format(&file, format) {
                // The file of a guest is named after its number.
                let vm = file.file_stem().and_then(|name| name.to_str()?.parse().ok());
                let text = format!("{} cannot be used: {unknown}", file.display());
                found.push(Finding::new(vm.map_or(Subject::Node, Subject::guest), text));
            }
        }
    }
    found
}

/// The sorted files in `place`, or `place` itself if it is no directory.
fn files(place: PathBuf) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(&place) else {
        return vec![place];
    };
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.sort();
    files
}
