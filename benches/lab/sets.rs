//! Reads sets of public traces, which are not in the repository. Each set is a folder.

use std::path::{Path, PathBuf};

use vm_autoscale_backtest::trace::Trace;

/// The series on which the goals are checked, by set.
const SELECTION: [(&str, &[&str]); 4] = [
    (
        "cluster-1s",
        &["1-0-10000-17-node6", "1-0-100000-15-node7", "6-0-50000-49-node5", "7-0-50000-58-node6"],
    ),
    ("servers-60s", &["server-1-6", "server-3-3"]),
    (
        "services-60s",
        &[
            "adservice-5f6585d649-fnmft-8",
            "emailservice-55fdc5b988-f6xth-88",
            "ts-gateway-service-6f6cfc45b-d9pnv-144",
            "ts-order-service-5b67c48447-fj8b7-64",
            "ts-payment-service-7fc6f5476f-cr76x-32",
            "ts-station-service-7f4f5f6f77-5qb6j-40",
        ],
    ),
    (
        "vms-300s",
        &[
            "aws-rds-cc0c53",
            "bitbrains-636",
            "planetlab-20110303-00",
            "planetlab-20110303-03",
            "planetlab-20110303-05",
            "planetlab-20110303-08",
            "planetlab-20110303-14",
            "planetlab-20110303-16",
            "planetlab-20110303-21",
            "planetlab-20110303-27",
        ],
    ),
];
/// A calm server, and the lines of its first five days with the two lines before them.
const CALM: (&str, usize) = ("servers-60s/server-1-7.csv", 5 * 1440 + 2);

/// The folder of the sets: `VM_AUTOSCALE_TRACES`, or `../shared/traces` beside the repository.
pub fn folder() -> Result<PathBuf, String> {
    let beside = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/traces");
    let folder = std::env::var_os("VM_AUTOSCALE_TRACES").map_or_else(beside, PathBuf::from);
    if folder.is_dir() {
        Ok(folder)
    } else {
        Err(format!(
            "the public traces are not in {}: name their folder in VM_AUTOSCALE_TRACES",
            folder.display()
        ))
    }
}

/// The selection from the sets in `folder`. The set `calm-servers-60s` comes first.
pub fn read_selection(folder: &Path) -> Result<Vec<Set>, String> {
    let mut sets = vec![Set {
        name: "calm-servers-60s".to_owned(),
        traces: vec![read_trace(&folder.join(CALM.0), CALM.1)?],
    }];
    for (set, series) in SELECTION {
        let read = |name| read_trace(&folder.join(format!("{set}/{name}.csv")), usize::MAX);
        sets.push(Set {
            name: set.to_owned(),
            traces: series.iter().map(read).collect::<Result<_, _>>()?,
        });
    }
    Ok(sets)
}

/// A folder of traces.
#[derive(Debug, Clone)]
pub struct Set {
    pub name: String,
    pub traces: Vec<Trace>,
}

/// The sets in `folder`, by name.
pub fn read_sets(folder: &Path) -> Result<Vec<Set>, String> {
    let folders = entries(folder)?.into_iter().filter(|path| path.is_dir());
    folders.map(|path| read_set(&path)).collect()
}

fn read_set(folder: &Path) -> Result<Set, String> {
    let files = entries(folder)?.into_iter();
    let files = files.filter(|path| path.extension().is_some_and(|ending| ending == "csv"));
    Ok(Set {
        name: name(folder),
        traces: files.map(|path| read_trace(&path, usize::MAX)).collect::<Result<_, _>>()?,
    })
}

/// The trace in the first `lines` of `file`.
fn read_trace(file: &Path, lines: usize) -> Result<Trace, String> {
    let text = std::fs::read_to_string(file).map_err(|e| format!("{}: {e}", file.display()))?;
    let text: String = text.split_inclusive('\n').take(lines).collect();
    Trace::parse(&name(file), &text).map_err(|e| format!("{}: {e}", file.display()))
}

fn name(path: &Path) -> String {
    path.file_stem().unwrap_or_default().to_string_lossy().into_owned()
}

fn entries(folder: &Path) -> Result<Vec<PathBuf>, String> {
    let failed = |e: std::io::Error| format!("{}: {e}", folder.display());
    let entries = std::fs::read_dir(folder).map_err(failed)?;
    let mut paths = entries
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<Result<Vec<_>, _>>()
        .map_err(failed)?;
    paths.sort();
    Ok(paths)
}
