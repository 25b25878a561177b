//! Reads sets of traces. Each set is a folder.

use std::path::{Path, PathBuf};

use vm_autoscale_backtest::trace::Trace;

/// A folder of traces.
#[derive(Debug, Clone)]
pub(crate) struct Set {
    pub(crate) name: String,
    pub(crate) traces: Vec<Trace>,
}

/// The sets in `folder`, by name.
pub(crate) fn read_sets(folder: &Path) -> Result<Vec<Set>, String> {
    let folders = entries(folder)?.into_iter().filter(|path| path.is_dir());
    folders.map(|path| read_set(&path)).collect()
}

fn read_set(folder: &Path) -> Result<Set, String> {
    let files = entries(folder)?.into_iter();
    let files = files.filter(|path| path.extension().is_some_and(|ending| ending == "csv"));
    Ok(Set {
        name: name(folder),
        traces: files
            .map(|path| read_trace(&path))
            .collect::<Result<_, _>>()?,
    })
}

fn read_trace(file: &Path) -> Result<Trace, String> {
    let text = std::fs::read_to_string(file).map_err(|e| format!("{}: {e}", file.display()))?;
    Trace::parse(&name(file), &text).map_err(|e| format!("{}: {e}", file.display()))
}

fn name(path: &Path) -> String {
    path.file_stem()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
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
