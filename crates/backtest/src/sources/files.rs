//! Histories from trace files.

use std::path::{Path, PathBuf};

use super::{MethodOverrides, Sources, check_unique};
use crate::run::History;
use crate::trace::{self, Options, Trace};
use vm_autoscale_config::DEFAULT_PROFILE;
use vm_autoscale_host::map_in_parallel;
use vm_autoscale_model::{Settings, VmEntry, VmId, VmSettings, sanitize};

/// Reads the traces in `files`. `profile` replaces the profile of each VM.
pub fn from_files(
    files: &[PathBuf],
    options: &Options,
    profile: Option<&str>,
    methods: MethodOverrides,
    settings: &Settings,
) -> Result<Sources, String> {
    check_unique(files, |file| printable_name(file))?;
    let mut sources = Sources { histories: Vec::new(), notes: Vec::new() };
    for trace in map_in_parallel(files, |file| read_trace(file, options)) {
        let (trace, assumptions) = trace?;
        let name = sanitize(&trace.name, 80);
        sources.notes.extend(assumptions.iter().map(|note| format!("{name}: {note}")));
        let (own, note) = sized_by(&trace.name, profile, settings)?;
        let history = History::new(trace, &methods.applied_to(own.clone()));
        sources.histories.push(history);
        sources.notes.extend(note);
    }
    Ok(sources)
}

/// The name of a file without control characters.
pub fn printable_name(file: &Path) -> String {
    sanitize(&file.display().to_string(), 400)
}

/// The trace in `file`, and the notes about it.
fn read_trace(file: &Path, options: &Options) -> Result<(Trace, Vec<String>), String> {
    let name = file.file_stem().unwrap_or_default().to_string_lossy();
    let read = trace::contents(file).and_then(|bytes| Trace::read(&name, bytes, options));
    read.map_err(|why| format!("{}: {why}", printable_name(file)))
}

/// The settings for the trace `name` with the profile `asked` or else the VM's own profile; and a note if they are the
/// settings of a VM.
fn sized_by<'a>(
    name: &str,
    asked: Option<&str>,
    settings: &'a Settings,
) -> Result<(&'a VmSettings, Option<String>), String> {
    let vm = vm_called(name, settings);
    let own = vm.and_then(|(_, entry)| entry.profile.as_deref());
    let profile = asked.or(own).unwrap_or(DEFAULT_PROFILE);
    let missing = || no_profile(profile, settings);
    let Some((id, entry)) = vm else {
        let own = settings.profiles.get(profile).ok_or_else(missing)?;
        return Ok((own, None));
    };
    match entry.by_profile.get(profile) {
        Some(Ok(own)) => Ok((
            own,
            Some(format!(
                "{}: uses the settings of VM {id} with the profile {profile}, up to the ceilings of the trace.",
                sanitize(name, 80)
            )),
        )),
        Some(Err(why)) => Err(format!("VM {id}: {why}")),
        None => Err(missing()),
    }
}

/// The VM whose number is at the beginning of `name`, if the configuration has a section for that VM.
fn vm_called<'a>(name: &str, settings: &'a Settings) -> Option<(VmId, &'a VmEntry)> {
    let end = name.find(|c: char| !c.is_ascii_digit());
    let id: VmId = name[..end.unwrap_or(name.len())].parse().ok()?;
    Some((id, settings.vms.get(&id)?))
}

fn no_profile(name: &str, settings: &Settings) -> String {
    let names: Vec<&str> = settings.profiles.keys().map(String::as_str).collect();
    let names = names.join(", ");
    format!("there is no profile {name:?}; the configuration has: {names}")
}
